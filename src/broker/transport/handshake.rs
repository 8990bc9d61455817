//! Who is at the other end: certificates, then the first frame, each against the other.

use std::{any::Any, net::SocketAddr, sync::Arc};

use ottla_core::{base::NodeId, config::Address};
use quinn::ConnectionError;
use rustls::pki_types::CertificateDer;
use tokio::time::timeout;

use super::{
    PeerInfo, congestion,
    endpoint::Shared,
    error::{CloseCode, ConnectError, RefuseError, StreamError},
    hello::{HEAD_BYTES, Hello, HelloError, Lane, VERSIONS},
    incarnations,
    quic::{Connection, Endpoint, Flush, RecvStream},
    tls::Profile,
};
use crate::cert::{Identity, IdentityError};

/// A connection whose other end is known.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) connection: Connection,
    pub(super) peer: Arc<PeerInfo>,
}

/// A dialed connection whose other end has presented a node certificate of this cluster. No first
/// frame has been sent yet.
pub(super) struct Authenticated {
    /// The node that the certificate names.
    pub(super) node: NodeId,
    pub(super) is_from_spare_port: bool,
    connection: Connection,
    lane: Lane,
    /// For errors: the name that was dialed, and the address that it resolved to.
    address: String,
}

/// Connects from `endpoint` to `remote`, which `name` resolved to, and verifies the certificate. Calls
/// `on_response` once the peer has responded.
pub(super) async fn connect_from(
    shared: &Shared,
    endpoint: &Endpoint,
    remote: SocketAddr,
    name: Option<&Address>,
    profile: Profile,
    on_response: impl FnOnce(),
) -> Result<Authenticated, ConnectError> {
    let address = match name.map(Address::to_string) {
        Some(name) if name != remote.to_string() => format!("{name} ({remote})"),
        _ => remote.to_string(),
    };
    let config = shared.tls.load().client(remote, profile, shared.backlog.retransmission_factor());
    let connecting = match endpoint.connect(config, remote, super::tls::SERVER_NAME) {
        Ok(connecting) => connecting,
        Err(source) => return Err(ConnectError::Endpoint { address, source }),
    };
    let has_responded = tokio::select! {
        biased;
        () = connecting.responded() => true,
        () = connect_timeout(shared) => false,
    };
    if !has_responded {
        return Err(ConnectError::TimedOut { address });
    }
    on_response();
    let connection =
        match timeout(shared.config.handshake_step_timeout(), connecting.established()).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(ConnectionError::TimedOut)) | Err(_) => {
                return Err(ConnectError::TimedOut { address });
            }
            Ok(Err(source)) => return Err(ConnectError::Ended { address, source }),
        };
    match certified(shared, &connection) {
        Ok(node) => Ok(Authenticated {
            node,
            is_from_spare_port: false,
            connection,
            lane: profile.lane,
            address,
        }),
        Err(error) => Err(reject(&connection, address, error)),
    }
}

/// Sleeps in steps, so that a delay in scheduling this node does not count as the peer's silence.
async fn connect_timeout(shared: &Shared) {
    const STEPS: u32 = 5;
    for _ in 0..STEPS {
        shared.backlog.sleep(shared.config.connect_timeout / STEPS).await;
    }
}

impl Authenticated {
    /// Exchanges the first frames, which completes the handshake.
    pub(super) async fn introduce(
        self,
        shared: &Shared,
        expects: Option<NodeId>,
    ) -> Result<Session, ConnectError> {
        let Self { lane, is_from_spare_port, .. } = self;
        let hello = Hello { lane, expects, is_from_spare_port, ..shared.hello() };
        self.introduce_as(shared, &hello).await
    }

    /// Like [`Self::introduce`], with `ours` as this node's first frame.
    pub(super) async fn introduce_as(
        self,
        shared: &Shared,
        ours: &Hello,
    ) -> Result<Session, ConnectError> {
        let exchange = exchange_hellos(shared, &self.connection, self.node, ours);
        let exchanged = timeout(shared.config.handshake_step_timeout(), exchange).await;
        let session =
            exchanged.unwrap_or(Err(RefuseError::TooSlow)).map_err(|error| self.reject(error));
        session.inspect_err(|error| shared.incarnations.handle_dial_error(error))
    }

    /// Rejects the connection unless its certificate names `expected`.
    pub(super) fn require(self, expected: NodeId) -> Result<Self, ConnectError> {
        let found = self.node;
        if found == expected {
            return Ok(self);
        }
        Err(self.reject(RefuseError::WrongNode { expected, found }))
    }

    /// Closes the connection with a reason that the peer logs.
    fn reject(self, error: RefuseError) -> ConnectError {
        reject(&self.connection, self.address, error)
    }

    /// Closes the connection without making the peer log a warning.
    pub(super) fn abandon(self) {
        self.connection.close(CloseCode::NotNeeded.code(), b"looking for another node");
    }
}

fn reject(connection: &Connection, address: String, error: RefuseError) -> ConnectError {
    if let RefuseError::Ended(source) = error {
        return ConnectError::Ended { address, source };
    }
    refuse(connection, &error);
    match error {
        RefuseError::TooSlow => ConnectError::TimedOut { address },
        error => ConnectError::Refused { address, source: Arc::new(error) },
    }
}

/// The remote address of `connection`. A dual-stack socket reports IPv4 peers as mapped IPv6
/// addresses, which this undoes.
fn remote_address(connection: &Connection) -> SocketAddr {
    let mut remote = connection.remote_address();
    remote.set_ip(remote.ip().to_canonical());
    remote
}

/// Tells the other side why, so that its log says so too.
pub(super) fn refuse(connection: &Connection, error: &RefuseError) {
    connection.close(error.close_code().code(), error.to_string().as_bytes());
}

async fn exchange_hellos(
    shared: &Shared,
    connection: &Connection,
    certified: NodeId,
    ours: &Hello,
) -> Result<Session, RefuseError> {
    let (mut send, mut recv) = connection.open_bi().await.map_err(RefuseError::Ended)?;
    let ended = |_| RefuseError::Ended(reason(connection));
    send.write_all(&mut [ours.encode()], Flush::Later).await.map_err(ended)?;
    let theirs = read_hello(&mut recv).await?;
    if theirs.node_id == shared.node_id() && theirs.directory_id == shared.config.directory_id {
        return Err(RefuseError::Oneself(theirs.node_id));
    }
    let peer = Arc::new(check(shared, connection, certified, theirs, ours.lane)?);
    shared.incarnations.admit(&peer, connection).await?;
    Ok(Session { connection: connection.clone(), peer })
}

/// A peer that has completed the handshake on a connection that it dialed.
pub(super) struct Welcomed {
    pub(super) peer: Arc<PeerInfo>,
    /// The connection's index in its lane.
    pub(super) index: u8,
    /// Whether the connection comes from a port at which the peer can be dialed.
    pub(super) is_from_listener: bool,
}

/// The accepting side of the exchange.
pub(super) async fn welcome(
    shared: &Shared,
    connection: &Connection,
) -> Result<Welcomed, RefuseError> {
    let certified = certified(shared, connection)?;
    let (mut send, mut recv) = connection.accept_bi().await.map_err(RefuseError::Ended)?;
    let theirs = read_hello(&mut recv).await?;
    let found = shared.node_id();
    if let Some(expected) = theirs.expects.filter(|expected| *expected != found) {
        return Err(RefuseError::WrongNode { expected, found });
    }
    let (lane, index) = (theirs.lane, theirs.index);
    let is_from_listener = index == 0 && !theirs.is_from_spare_port;
    // A node that finds itself among its seeds is told so, and closes the connection.
    let is_oneself = theirs.node_id == found && theirs.directory_id == shared.config.directory_id;
    let peer = check(shared, connection, certified, theirs, lane)?;
    if !is_oneself {
        shared.check_duplicate(&peer)?;
        shared.service.admit(&peer).map_err(RefuseError::NotAdmitted)?;
        shared.incarnations.admit(&peer, connection).await?;
    } else if peer.incarnation != Some(shared.incarnation) {
        return Err(incarnations::rejection(&peer, &shared.config.advertised));
    }
    let ours = Hello { lane, ..shared.hello() };
    let ended = |_| RefuseError::Ended(reason(connection));
    send.write_all(&mut [ours.encode()], Flush::Later).await.map_err(ended)?;
    Ok(Welcomed { peer: Arc::new(peer), index, is_from_listener })
}

/// Whose certificate the other side has shown; its cluster is this one.
fn certified(shared: &Shared, connection: &Connection) -> Result<NodeId, RefuseError> {
    let shown: Option<Box<dyn Any>> = connection.peer_identity();
    let chain = shown.and_then(|shown| shown.downcast::<Vec<CertificateDer<'static>>>().ok());
    let chain = chain.ok_or(IdentityError::Missing)?;
    let identity = Identity::of_certificate(chain.first().ok_or(IdentityError::Missing)?)?;
    let expected = shared.cluster_id();
    if identity.cluster_id != expected {
        return Err(RefuseError::WrongCluster { found: identity.cluster_id, expected });
    }
    identity.node_id.ok_or(RefuseError::Certificate(IdentityError::Missing))
}

fn check(
    shared: &Shared,
    connection: &Connection,
    certified: NodeId,
    theirs: Hello,
    lane: Lane,
) -> Result<PeerInfo, RefuseError> {
    if theirs.node_id != certified || theirs.cluster_id != shared.cluster_id() {
        let (claimed, cluster) = (theirs.node_id, theirs.cluster_id);
        return Err(RefuseError::FalseClaim { claimed, cluster, certified });
    }
    if certified == shared.node_id() && theirs.directory_id != shared.config.directory_id {
        let (connected, found) = (shared.config.directory_id, theirs.directory_id);
        return Err(RefuseError::Duplicate { node: certified, connected, found });
    }
    let version = theirs.common_version(&VERSIONS).ok_or(RefuseError::Version {
        min: theirs.version_min,
        max: theirs.version_max,
        our_min: *VERSIONS.start(),
        our_max: *VERSIONS.end(),
    })?;
    // A peer that announces no size most likely has the same kernel settings as this node.
    if let Some(buffer_bytes) = theirs.receive_buffer_bytes.or(shared.receive_buffer_bytes) {
        congestion::fit_to_buffer(connection, buffer_bytes);
    }
    if lane == Lane::Service {
        super::tls::widen_for_services(connection);
    }
    Ok(PeerInfo {
        node_id: certified,
        cluster_id: theirs.cluster_id,
        directory_id: theirs.directory_id,
        version,
        features: theirs.features,
        software: theirs.software,
        advertised: theirs.advertised,
        incarnation: theirs.incarnation,
        remote: remote_address(connection),
        lane,
    })
}

async fn read_hello(recv: &mut RecvStream) -> Result<Hello, RefuseError> {
    let failed = |error| match error {
        StreamError::Connection(reason) => RefuseError::Ended(reason),
        _ => HelloError::Truncated.into(),
    };
    let mut head = [0; HEAD_BYTES];
    recv.read_exact(&mut head).await.map_err(failed)?;
    let mut message = vec![0; Hello::length(head)?];
    recv.read_exact(&mut message).await.map_err(failed)?;
    Ok(Hello::decode(&message)?)
}

/// Why a connection ended.
fn reason(connection: &Connection) -> ConnectionError {
    connection.close_reason().unwrap_or(ConnectionError::Reset)
}
