//! Finds a peer among its possible addresses.
//!
//! Names, and the addresses of each name, are raced as in Happy Eyeballs (RFC 8305). The order is:
//! the addresses that the peer advertises, the address of its last connection, the name under which
//! a probe found it, and finally the seeds.
//!
//! An address that has timed out is dialed from a spare port too (`spare_ports`).
//!
//! The race ends when the expected node has presented its certificate. Only the winner sends a
//! first frame, because a second one would make the peer replace the winning connection.

use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::Either;
use ottla_core::{
    base::{NodeId, race},
    config::Address,
};
use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::time::timeout;

use super::{
    PeerInfo,
    endpoint::Shared,
    error::{CloseCode, ConnectError, RefuseError},
    handshake::{Authenticated, Session, connect_from},
    hello::Lane,
    tls::Profile,
};

/// The head start of each name or address over the next one (RFC 8305, 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// Where to look for a peer.
pub(super) enum Candidate {
    /// The peer advertises this address, so another node there is a misconfiguration.
    Advertised(Address),
    /// The peer's last connection had this remote address.
    Observed(SocketAddr),
    /// A probe found the peer under this name, which may stand for several nodes.
    Discovered(Address),
    /// Any of these may be the peer.
    Seeds(Vec<Address>),
}

/// Connects to `node` at whichever of its candidate addresses responds first. Sets `has_responded`
/// once an advertised address has.
pub(super) async fn node(
    shared: &Shared,
    node: NodeId,
    profile: Profile,
    has_responded: &AtomicBool,
) -> Result<Session, ConnectError> {
    shared.incarnations.check_own()?;
    let search = Search { shared, node, profile, has_responded, tried: Mutex::default() };
    let mut attempts = Vec::new();
    for candidate in shared.candidates(node) {
        attempts.push(search.candidate(candidate));
    }
    let winner = race(attempts, ATTEMPT_DELAY).await.map_err(|errors| {
        most_useful(errors.into_iter().flatten().collect()).unwrap_or(ConnectError::NoAddress(node))
    })?;
    let session = winner.introduce(shared, Some(node)).await?;
    // Another peer may have rejected this process during the handshake.
    shared.incarnations.check_own().inspect_err(|_| {
        session.connection.close(CloseCode::NotNeeded.code(), b"this process is a copy");
    })?;
    shared.address_book(|book| book.record_connection(node, session.peer.remote));
    Ok(session)
}

/// Identifies the first node other than this one that responds under the name `address`.
pub(super) async fn probe(
    shared: &Shared,
    address: &Address,
) -> Result<Arc<PeerInfo>, ConnectError> {
    shared.dns.prime(&address.host, address.port).await;
    let mut attempts = Vec::new();
    for remote in resolve(shared, address).await? {
        attempts.push(async move {
            let connected =
                connect(shared, remote, Some(address), Profile::of(Lane::Probe), &|| {}).await?;
            connected.introduce(shared, None).await
        });
    }
    let session = race(attempts, ATTEMPT_DELAY).await;
    let session = session.map_err(|errors| most_useful(errors).unwrap_or(ConnectError::Stopped))?;
    session.connection.close(CloseCode::NotNeeded.code(), b"probe complete");
    shared.address_book(|book| book.record_discovery(session.peer.node_id, address.clone()));
    Ok(session.peer)
}

/// One attempt to connect to a node. Its methods fail with the errors that are worth reporting,
/// which may be none.
struct Search<'a> {
    shared: &'a Shared,
    node: NodeId,
    profile: Profile,
    has_responded: &'a AtomicBool,
    /// Fallbacks skip the addresses that this attempt has already dialed.
    tried: Mutex<BTreeSet<SocketAddr>>,
}

type Found = Result<Authenticated, Vec<ConnectError>>;

impl Search<'_> {
    async fn candidate(&self, candidate: Candidate) -> Found {
        let dns = &self.shared.dns;
        match candidate {
            Candidate::Advertised(name) => {
                dns.prime(&name.host, name.port).await;
                let mut attempts = Vec::new();
                for remote in resolve(self.shared, &name).await.map_err(|error| vec![error])? {
                    attempts.push(self.advertised(remote, &name));
                }
                race(attempts, ATTEMPT_DELAY).await
            }
            Candidate::Observed(remote) => self.fallback(remote, None).await,
            Candidate::Discovered(name) => self.fallback_name(&name).await,
            // All at the same time, so that the number of seeds does not lengthen an attempt.
            Candidate::Seeds(seeds) => {
                let mut attempts = Vec::new();
                for seed in &seeds {
                    attempts.push(self.fallback_name(seed));
                }
                // A seed that fails is probably another node, so its error would mislead.
                race(attempts, Duration::ZERO).await.map_err(|_| Vec::new())
            }
        }
    }

    async fn advertised(
        &self,
        remote: SocketAddr,
        name: &Address,
    ) -> Result<Authenticated, ConnectError> {
        self.tried.lock().insert(remote);
        let on_response = || self.has_responded.store(true, Relaxed);
        connect(self.shared, remote, Some(name), self.profile, &on_response)
            .await?
            .require(self.node)
    }

    async fn fallback_name(&self, name: &Address) -> Found {
        let mut attempts = Vec::new();
        for remote in resolve(self.shared, name).await.map_err(|error| vec![error])? {
            attempts.push(self.fallback(remote, Some(name)));
        }
        let found = race(attempts, Duration::ZERO).await;
        found.map_err(|errors| errors.into_iter().flatten().collect())
    }

    /// Dials an address that may belong to another node, which is then no error on either side.
    async fn fallback(&self, remote: SocketAddr, name: Option<&Address>) -> Found {
        if self.shared.is_other_node(remote, self.node) || !self.tried.lock().insert(remote) {
            return Err(Vec::new());
        }
        let connected = connect(self.shared, remote, name, self.profile, &|| {}).await;
        let connected = connected.map_err(|error| vec![error])?;
        if connected.node != self.node {
            self.shared.address_book(|book| book.record_occupant(connected.node, remote));
            connected.abandon();
            return Err(Vec::new());
        }
        Ok(connected)
    }
}

/// Connects to `remote`, which `name` resolved to. The cluster port is preferred, because every
/// firewall admits it and the peer recognizes a restart by it.
async fn connect(
    shared: &Shared,
    remote: SocketAddr,
    name: Option<&Address>,
    profile: Profile,
    on_response: &(impl Fn() + Sync),
) -> Result<Authenticated, ConnectError> {
    let spare_ports = &shared.spare_ports;
    let listener_works = AtomicBool::new(false);
    let on_listener_response = || {
        listener_works.store(true, Relaxed);
        spare_ports.record_response(remote);
        on_response();
    };
    let from_listener =
        || connect_from(shared, &shared.endpoint, remote, name, profile, &on_listener_response);
    // Not before a timeout, so that a peer that is merely slow gets no second handshake. If many are
    // silent, the cause is rarely one flow, so only some of their attempts test that.
    let factor = shared.backlog.factor();
    if !spare_ports.is_silent(remote) || !shared.rng.lock().random_ratio(1, factor) {
        let connected = from_listener().await;
        if !listener_works.load(Relaxed) {
            spare_ports.record_silence(remote);
        }
        return connected;
    }
    let head_start = shared.config.connect_timeout / 4;
    let first = async { from_listener().await.map_err(Some) };
    let second = async {
        if listener_works.load(Relaxed) {
            return Err(None);
        }
        let Some(endpoint) = spare_ports.endpoint(shared) else { return Err(None) };
        let spare = connect_from(shared, &endpoint, remote, name, profile, on_response).await;
        let mut spare = spare.map_err(Some)?;
        // The peer may just have started, between two retransmissions of the first attempt.
        if let Ok(Ok(preferred)) = timeout(head_start, from_listener()).await {
            spare.abandon();
            return Ok(preferred);
        }
        if !listener_works.load(Relaxed) {
            spare_ports.report_use(remote);
        }
        spare.is_from_spare_port = true;
        Ok::<_, Option<ConnectError>>(spare)
    };
    let attempts = vec![Either::Left(first), Either::Right(second)];
    race(attempts, head_start).await.map_err(|errors| {
        most_useful(errors.into_iter().flatten().collect()).unwrap_or(ConnectError::Stopped)
    })
}

/// The addresses of `name` that this node's socket can reach.
async fn resolve(shared: &Shared, name: &Address) -> Result<Vec<SocketAddr>, ConnectError> {
    let failed = |source| ConnectError::Resolve { address: name.to_string(), source };
    let mut found = shared.dns.addresses(&name.host, name.port).await.map_err(failed)?;
    found.retain(|address| shared.is_ipv6 || address.is_ipv4());
    if found.is_empty() {
        let reason = "it has only IPv6 addresses, but this node listens on IPv4: leave the host of \
                      ottla.cluster.listener empty to use both";
        return Err(failed(Arc::new(io::Error::new(io::ErrorKind::AddrNotAvailable, reason))));
    }
    Ok(found)
}

/// The first rejection, which needs an operator; otherwise the first error.
fn most_useful(errors: Vec<ConnectError>) -> Option<ConnectError> {
    errors.into_iter().min_by_key(|error| match error {
        ConnectError::Refused { source, .. } if matches!(**source, RefuseError::Oneself(_)) => 1,
        _ if error.is_refusal() => 0,
        _ => 2,
    })
}
