//! The transport itself: what its users hold.

use std::{collections::BTreeMap, net::SocketAddr, ops::RangeInclusive, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::future::join_all;
use ottla_core::{
    base::{Clock, ClusterId, LogLimit, NodeId, Runtimes, Workload, dns::DnsCache},
    config::Address,
};
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

use super::{
    MessageClass, PeerInfo, Seams, Service, StreamClass, TransportConfig,
    address_book::AddressBook,
    backlog::Backlog,
    congestion,
    dial::{self, Candidate},
    error::{CallError, CloseCode, ConnectError, OpenError, RefuseError, StartError, TlsError},
    handshake::Session,
    hello::{Hello, Lane, VERSIONS},
    inbound,
    incarnations::Incarnations,
    link::{self, Link},
    metrics::Metrics,
    mtu::MtuLimits,
    quic::{Connection, Endpoint, Meter},
    request, resolve,
    spare_ports::SparePorts,
    spread::{self, Options, Spread},
    stream::{Class, Stream, StreamReceiver, StreamSender},
    tls::{self, Liveness, Tls},
    traffic::Traffics,
};
use crate::cert::{Credentials, Identity, Renewal};

/// How long the last packets of a stopping node may take.
const FAREWELL: Duration = Duration::from_secs(1);

/// One node's end of the cluster plane. Clones share it; it works until [`Transport::stop`].
#[derive(Clone)]
pub struct Transport {
    shared: Arc<Shared>,
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport").field("identity", &self.shared.identity).finish_non_exhaustive()
    }
}

pub(super) struct Shared {
    pub(super) config: TransportConfig,
    /// The listener.
    pub(super) endpoint: Endpoint,
    pub(super) spread: Spread,
    pub(super) spare_ports: SparePorts,
    pub(super) backlog: Backlog,
    mtu: MtuLimits,
    pub(super) tls: ArcSwap<Tls>,
    pub(super) dns: DnsCache,
    pub(super) service: Arc<dyn Service>,
    pub(super) metrics: Metrics,
    pub(super) meter: Meter,
    pub(super) runtimes: Runtimes,
    pub(super) traffic: Traffics,
    pub(super) rng: Mutex<SmallRng>,
    pub(super) request_memory: Arc<Semaphore>,
    pub(super) refusals: LogLimit,
    pub(super) incarnations: Incarnations,
    /// Whether the socket reaches IPv6 addresses.
    pub(super) is_ipv6: bool,
    /// What the kernel granted; `None` for a simulated socket.
    pub(super) receive_buffer_bytes: Option<u64>,
    identity: Identity,
    pub(super) incarnation: u64,
    pub(super) clock: Arc<dyn Clock>,
    peers: Mutex<Peers>,
    tasks: Mutex<JoinSet<()>>,
}

#[derive(Default)]
struct Peers {
    book: AddressBook,
    links: BTreeMap<ConnectionKey, Arc<Link>>,
    inbound: BTreeMap<ConnectionKey, Inbound>,
    stopped: bool,
}

/// The peer, the lane, and the connection's index in the lane.
type ConnectionKey = (NodeId, Lane, u8);

/// The keys of all connections with `node` in one direction.
const fn keys_of(node: NodeId) -> RangeInclusive<ConnectionKey> {
    (node, Lane::Control, 0)..=(node, Lane::Probe, 0)
}

/// A connection that a peer dialed.
struct Inbound {
    peer: Arc<PeerInfo>,
    connection: Connection,
}

impl Transport {
    /// Starts serving on the socket. No peer is dialed before [`Transport::set_peers`],
    /// [`Transport::call`] or the like. Must be called on the data runtime; metrics go to the
    /// recorder that is current here.
    ///
    /// # Errors
    /// If a socket or the credentials cannot be used.
    pub fn start(
        config: TransportConfig,
        credentials: &Credentials,
        seams: Seams,
        service: Arc<dyn Service>,
        mut options: Options,
    ) -> Result<Self, StartError> {
        let runtimes = options.runtimes.clone();
        let mtu = match options.datagram_max_bytes {
            Some(bytes) => MtuLimits::fixed(bytes),
            None if seams.socket.is_system() => MtuLimits::SYSTEM,
            None => MtuLimits::SIMULATED,
        };
        let liveness = Liveness { keep_alive: config.keep_alive, idle: config.idle_timeout };
        let tls = Tls::new(credentials, &seams.clock, liveness, mtu)?;
        let is_ipv6 = seams.socket.local_addr()?.is_ipv6();
        let spare_ports = SparePorts::new(&seams.socket);
        let buffers = seams.socket.buffers();
        seams.socket.report();
        let mut rng = SmallRng::seed_from_u64(seams.seed);
        // The address only matters for connections that override it anyway.
        let server = tls.server(SocketAddr::from(([0, 0, 0, 0], 0)), 1);
        let meter = Meter::default();
        let mut start = |index, server, socket| {
            let config = tls::endpoint(credentials, index, rng.random());
            Endpoint::start(config, server, socket, runtimes.clone(), meter.clone())
        };
        let endpoint = start(0, Some(server), seams.socket)?;
        let extra_sockets = options.sockets.drain(..).zip(1..);
        let extra_endpoints = extra_sockets.map(|(socket, index)| start(index, None, socket));
        let extra_endpoints = extra_endpoints.collect::<Result<_, _>>()?;
        let shared = Arc::new(Shared {
            spread: Spread::new(&options, extra_endpoints),
            spare_ports,
            backlog: Backlog::default(),
            mtu,
            request_memory: Arc::new(Semaphore::new(config.request_memory_bytes)),
            incarnations: Incarnations::new(config.keep_alive),
            config,
            endpoint,
            tls: ArcSwap::from_pointee(tls),
            dns: resolve::cached(seams.resolver),
            service,
            metrics: Metrics::new(),
            meter,
            runtimes,
            traffic: Traffics::default(),
            incarnation: rng.random(),
            rng: Mutex::new(rng),
            refusals: LogLimit::default(),
            is_ipv6,
            receive_buffer_bytes: buffers.map(|buffers| buffers.receive_bytes as u64),
            identity: credentials.identity(),
            clock: seams.clock,
            peers: Mutex::default(),
            tasks: Mutex::default(),
        });
        let accept = inbound::accept(Arc::clone(&shared));
        shared.runtimes.spawn(Workload::Control, &mut shared.tasks.lock(), accept);
        let report = congestion::report_senders(Arc::clone(&shared));
        shared.runtimes.spawn(Workload::Data, &mut shared.tasks.lock(), report);
        let transport = Self { shared };
        transport.renew_automatically(credentials);
        Ok(transport)
    }

    /// Renews a certificate that was issued from the cluster secret, until the transport stops.
    fn renew_automatically(&self, credentials: &Credentials) {
        let Some(renewal) = Renewal::of(credentials, Arc::clone(&self.shared.clock)) else {
            return;
        };
        let transport = self.clone();
        let renew = renewal.run(move |renewed| {
            if let Err(error) = transport.set_credentials(renewed) {
                tracing::error!(%error, "cannot use the renewed certificate");
            }
        });
        self.shared.runtimes.spawn(Workload::Control, &mut self.shared.tasks.lock(), renew);
    }

    /// Where the socket is bound.
    ///
    /// # Errors
    /// Where the system does not say.
    pub fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.shared.endpoint.local_addr()
    }

    /// Who this node is, as its certificate says.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.shared.identity
    }

    /// Replaces the peers and their addresses, and stays connected to all of them. Connections to
    /// former peers are closed.
    pub fn set_peers(&self, book: BTreeMap<NodeId, Vec<Address>>) {
        self.set_members(book, |_, _| true);
    }

    /// Like [`Self::set_peers`], but keeps only the pinned connections open while they are unused.
    pub fn set_members(
        &self,
        mut book: BTreeMap<NodeId, Vec<Address>>,
        is_pinned: impl Fn(NodeId, Lane) -> bool,
    ) {
        book.remove(&self.shared.node_id());
        let mut retired = Vec::new();
        let nodes: Vec<NodeId> = book.keys().copied().collect();
        {
            let mut peers = self.shared.peers.lock();
            let gone: Vec<NodeId> = peers
                .book
                .members
                .keys()
                .filter(|node| !book.contains_key(node))
                .copied()
                .collect();
            for node in gone {
                peers.book.forget(node);
                retired.extend(peers.links.extract_if(keys_of(node), |_, _| true));
            }
            // A new address is tried at once.
            for (node, addresses) in &book {
                if peers.book.members.get(node) != Some(addresses) {
                    peers.links.range(keys_of(*node)).for_each(|(_, link)| link.hint());
                }
            }
            peers.book.members = book;
        }
        for (_, link) in retired {
            link.retire();
        }
        for node in nodes {
            // Only a connection between voters is pinned in both lanes.
            let is_urgent = is_pinned(node, Lane::Bulk);
            for lane in [Lane::Control, Lane::Bulk] {
                if is_pinned(node, lane) {
                    self.shared.link(node, lane).pin(is_urgent);
                } else if let Some(link) = self.shared.peers.lock().links.get(&(node, lane, 0)) {
                    link.unpin();
                }
            }
        }
    }

    /// Whether `node` has just closed its control connection because it was stopping.
    pub fn has_peer_stopped(&self, node: NodeId) -> bool {
        let link = self.shared.peers.lock().links.get(&(node, Lane::Control, 0)).cloned();
        link.is_some_and(|link| link.has_peer_stopped())
    }

    /// Takes note of where a node is that need not be connected to now.
    pub fn learn(&self, node: NodeId, address: Address) {
        self.shared.address_book(|book| book.learn(node, address));
    }

    /// Sets the addresses at which to look for any peer that its other addresses do not reach.
    pub fn set_seeds(&self, seeds: Vec<Address>) {
        self.shared.address_book(|book| book.seeds = seeds);
    }

    /// Waits for the first DNS lookup of `address`, which has its own timeout. Call it before
    /// starting the deadline of [`Transport::discover`].
    pub async fn resolve_ahead(&self, address: &Address) {
        self.shared.dns.prime(&address.host, address.port).await;
    }

    /// The longest that a handshake with one address takes. A silent address fails much sooner.
    pub fn handshake_timeout(&self) -> Duration {
        self.shared.config.connect_timeout + 2 * self.shared.config.handshake_step_timeout()
    }

    /// Where `node` may be, best first. Names that do not resolve from this node come last.
    #[must_use]
    pub fn addresses(&self, node: NodeId) -> Vec<Address> {
        let mut addresses = Vec::new();
        for candidate in self.shared.candidates(node) {
            let address = match candidate {
                Candidate::Advertised(name) | Candidate::Discovered(name) => name,
                Candidate::Observed(at) => Address { host: at.ip().to_string(), port: at.port() },
                Candidate::Seeds(_) => continue,
            };
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses.sort_by_key(|name| self.shared.dns.is_unresolvable(&name.host, name.port));
        addresses
    }

    /// Learns who is at `address`, such as a seed, whose node id nobody knows yet. Afterwards that
    /// node can be called. It may be this node itself: see [`RefuseError::Oneself`].
    ///
    /// # Errors
    /// Where nobody answers, or nobody whom this node may talk to.
    pub async fn discover(
        &self,
        address: &Address,
        deadline: Instant,
    ) -> Result<Arc<PeerInfo>, ConnectError> {
        let late = || ConnectError::TimedOut { address: address.to_string() };
        timeout_at(deadline, dial::probe(&self.shared, address)).await.map_err(|_| late())?
    }

    /// Sends a Raft message. Never waits: it may be lost, and replaces older ones of its class
    /// where too many wait. False where some were lost for it, or `to` cannot be reached now, so
    /// that it most likely is: for Raft, the peer is unreachable.
    pub fn send(&self, to: NodeId, class: MessageClass, message: Bytes) -> bool {
        if message.len() > self.shared.config.message_max_bytes {
            tracing::error!(%to, bytes = message.len(), "a Raft message is too large to be sent");
            return false;
        }
        let Some(link) = self.shared.find_link(to) else { return false };
        let was_room = link.push(class, message);
        was_room && !matches!(link.state(), link::State::Down(_))
    }

    /// Sends a request and waits for its response. Fails at once where `to` cannot be reached now;
    /// whether to try again is the caller's business.
    ///
    /// # Errors
    /// See [`CallError::may_have_been_served`].
    pub async fn call(
        &self,
        to: NodeId,
        request: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        let max_bytes = self.shared.config.request_max_bytes;
        if request.len() > max_bytes {
            return Err(CallError::TooLarge(request.len()));
        }
        let link = self.shared.link(to, Lane::Control);
        let session = timeout_at(deadline, link.session()).await;
        let session = session.map_err(|_| CallError::NotSentInTime(to))??;
        request::call(&session, request, max_bytes, deadline).await
    }

    /// How many connections this node spreads its replica streams to one peer over.
    pub fn bulk_connections(&self) -> u8 {
        self.shared.spread.connections
    }

    /// Opens a stream on the lane of `class`. The peer learns of it with the first bytes that are
    /// written. A replica or catch-up stream uses the connection with the fewest of its class.
    ///
    /// # Errors
    /// Where `to` cannot be reached, or has no room for another stream before `deadline`.
    pub async fn open(
        &self,
        to: NodeId,
        class: StreamClass,
        deadline: Instant,
    ) -> Result<Stream, OpenError> {
        let opening = async {
            let (session, lease) = spread::session(&self.shared, to, class).await?;
            let (send, recv) = session.connection.open_bi().await.map_err(lost)?;
            let class = Class::Stream(class);
            let mut sender = StreamSender::new(send);
            sender.set_priority(class.priority());
            sender.write(&mut [Bytes::copy_from_slice(&[class.byte()])]).await?;
            let peer = Arc::clone(&session.peer);
            let mut receiver = StreamReceiver::leased(recv, lease);
            (sender._session, receiver._session) = (Some(Arc::clone(&session)), Some(session));
            Ok(Stream { peer, sender, receiver })
        };
        timeout_at(deadline, opening).await.map_err(|_| OpenError::TimedOut(to))?
    }

    /// The peers that are connected to this node for control, by their own dialing.
    #[must_use]
    pub fn inbound_peers(&self) -> Vec<Arc<PeerInfo>> {
        let peers = self.shared.peers.lock();
        let control = peers.inbound.iter().filter(|((_, lane, _), _)| *lane == Lane::Control);
        control.map(|(_, inbound)| Arc::clone(&inbound.peer)).collect()
    }

    /// Closes what `node` has dialed, such as after it was removed. Whether it may come back is
    /// decided by [`Service::admit`].
    pub fn disconnect(&self, node: NodeId, reason: &str) {
        let peers = self.shared.peers.lock();
        for (_, inbound) in peers.inbound.range(keys_of(node)) {
            inbound.connection.close(CloseCode::Refused.code(), reason.as_bytes());
        }
    }

    /// Uses other credentials of the same node for connections from now on. Those that are up stay.
    ///
    /// # Errors
    /// Where they cannot be used; the old ones stay in use.
    pub fn set_credentials(&self, credentials: &Credentials) -> Result<(), TlsError> {
        let shared = &self.shared;
        debug_assert_eq!(credentials.identity(), shared.identity, "the watch refuses others");
        let liveness =
            Liveness { keep_alive: shared.config.keep_alive, idle: shared.config.idle_timeout };
        shared.tls.store(Arc::new(Tls::new(credentials, &shared.clock, liveness, shared.mtu)?));
        Ok(())
    }

    /// Closes every connection and waits until the peers were told, for a second at most.
    pub async fn stop(&self) {
        let links = {
            let mut peers = self.shared.peers.lock();
            peers.stopped = true;
            std::mem::take(&mut peers.links)
        };
        let mut endpoints = self.shared.spare_ports.take_endpoints();
        endpoints.extend(self.shared.spread.endpoints.iter().cloned());
        endpoints.push(self.shared.endpoint.clone());
        for endpoint in &endpoints {
            endpoint.close(CloseCode::Stopped.code(), b"the node is stopping");
        }
        links.values().for_each(|link| link.retire());
        let _ = timeout(FAREWELL, join_all(endpoints.iter().map(Endpoint::wait_idle))).await;
        let mut tasks = std::mem::take(&mut *self.shared.tasks.lock());
        tasks.shutdown().await;
        self.shared.incarnations.clear();
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }
}

fn lost(error: quinn::ConnectionError) -> OpenError {
    OpenError::Stream(error.into())
}

impl Shared {
    pub(super) fn node_id(&self) -> NodeId {
        self.identity.node_id.expect("credentials name a node")
    }

    pub(super) fn cluster_id(&self) -> ClusterId {
        self.identity.cluster_id
    }

    /// What this node says of itself.
    pub(super) fn hello(&self) -> Hello {
        Hello {
            version_min: *VERSIONS.start(),
            version_max: *VERSIONS.end(),
            cluster_id: self.cluster_id(),
            node_id: self.node_id(),
            directory_id: self.config.directory_id,
            features: self.config.features,
            lane: Lane::Probe,
            expects: None,
            software: env!("CARGO_PKG_VERSION").to_owned(),
            advertised: Some(self.config.advertised.clone()),
            incarnation: Some(self.incarnation),
            receive_buffer_bytes: self.receive_buffer_bytes,
            index: 0,
            is_from_spare_port: false,
        }
    }

    /// Where to look for `node`, in the order in which to try.
    pub(super) fn candidates(&self, node: NodeId) -> Vec<Candidate> {
        let peers = self.peers.lock();
        let announced = [Lane::Control, Lane::Bulk]
            .iter()
            .filter_map(|lane| peers.inbound.get(&(node, *lane, 0))?.peer.advertised.clone());
        let book = &peers.book;
        let advertised = book.advertised(node, announced.collect());
        let mut candidates: Vec<_> = advertised.into_iter().map(Candidate::Advertised).collect();
        candidates.extend(book.observed(node).map(Candidate::Observed));
        candidates.extend(book.discovered(node).map(Candidate::Discovered));
        candidates.push(Candidate::Seeds(book.seeds_for(node)));
        candidates
    }

    /// Whether `remote` is known to belong to a node other than `node`.
    pub(super) fn is_other_node(&self, remote: SocketAddr, node: NodeId) -> bool {
        let peers = self.peers.lock();
        let connected = peers.inbound.values().filter(|inbound| inbound.peer.remote == remote);
        let connected: Vec<_> = connected.map(|inbound| inbound.peer.node_id).collect();
        peers.book.is_occupied(remote, node) || !(connected.is_empty() || connected.contains(&node))
    }

    pub(super) fn address_book<T>(&self, access: impl FnOnce(&mut AddressBook) -> T) -> T {
        access(&mut self.peers.lock().book)
    }

    /// The number of other members.
    pub(super) fn peer_count(&self) -> usize {
        self.peers.lock().book.members.len()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.peers.lock().stopped
    }

    /// The first link of each peer and lane, except for the service lane.
    pub(super) fn links(&self) -> Vec<Arc<Link>> {
        let is_listed = |link: &&Arc<Link>| link.index == 0 && link.lane != Lane::Service;
        self.peers.lock().links.values().filter(is_listed).cloned().collect()
    }

    /// The open bulk connections that this node dialed, each with its index.
    pub(super) fn dialed_bulk_connections(&self) -> Vec<(u8, Connection)> {
        let peers = self.peers.lock();
        let bulk = peers.links.values().filter(|link| link.lane == Lane::Bulk);
        bulk.filter_map(|link| match link.state() {
            link::State::Up(session) => Some((link.index, session.connection.clone())),
            _ => None,
        })
        .collect()
    }

    /// Bulk connection 0 to `node`, if it is up.
    pub(super) fn first_bulk_session(&self, node: NodeId) -> Option<Arc<Session>> {
        match self.peers.lock().links.get(&(node, Lane::Bulk, 0))?.state() {
            link::State::Up(session) => Some(session),
            _ => None,
        }
    }

    /// The way for Raft messages to a node that is known.
    fn find_link(self: &Arc<Self>, node: NodeId) -> Option<Arc<Link>> {
        let known = self.peers.lock().links.get(&(node, Lane::Control, 0)).cloned();
        known.or_else(|| {
            let is_named = |candidate: &Candidate| {
                matches!(candidate, Candidate::Advertised(_) | Candidate::Discovered(_))
            };
            let has_address = self.candidates(node).iter().any(is_named);
            has_address.then(|| self.link(node, Lane::Control))
        })
    }

    /// The first link of `lane` to `node`, which is created if necessary.
    pub(super) fn link(self: &Arc<Self>, node: NodeId, lane: Lane) -> Arc<Link> {
        self.indexed_link(node, lane, 0)
    }

    pub(super) fn indexed_link(self: &Arc<Self>, node: NodeId, lane: Lane, index: u8) -> Arc<Link> {
        let mut peers = self.peers.lock();
        if let Some(link) = peers.links.get(&(node, lane, index)) {
            return Arc::clone(link);
        }
        let link = Arc::new(Link::new(node, lane, index));
        if peers.stopped {
            link.retire();
        }
        peers.links.insert((node, lane, index), Arc::clone(&link));
        drop(peers);
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        // The connection's driver runs where the link dials.
        let workload = if lane == Lane::Control { Workload::Control } else { Workload::Data };
        self.runtimes.spawn(workload, &mut tasks, Arc::clone(&link).run(Arc::clone(self)));
        link
    }

    /// Refuses a second data directory under a node id while the first is connected.
    pub(super) fn check_duplicate(&self, peer: &PeerInfo) -> Result<(), RefuseError> {
        let peers = self.peers.lock();
        let lane = (peer.node_id, peer.lane, 0)..=(peer.node_id, peer.lane, u8::MAX);
        let other = peers.inbound.range(lane).map(|(_, inbound)| inbound).find(|inbound| {
            inbound.peer.directory_id != peer.directory_id
                && inbound.connection.close_reason().is_none()
        });
        let Some(connected) = other.map(|inbound| inbound.peer.directory_id) else { return Ok(()) };
        Err(RefuseError::Duplicate { node: peer.node_id, connected, found: peer.directory_id })
    }

    /// Registers a peer's connection, and closes the one that it replaces.
    pub(super) fn enter(&self, peer: &Arc<PeerInfo>, index: u8, connection: &Connection) {
        let key = (peer.node_id, peer.lane, index);
        let mut peers = self.peers.lock();
        let inbound = Inbound { peer: Arc::clone(peer), connection: connection.clone() };
        let older = peers.inbound.insert(key, inbound);
        peers.links.range(keys_of(peer.node_id)).for_each(|(_, link)| link.meet(peer));
        drop(peers);
        if let Some(older) = older {
            older.connection.close(CloseCode::Replaced.code(), b"replaced by a newer connection");
        }
    }

    pub(super) fn leave(&self, peer: &PeerInfo, index: u8, connection: &Connection) {
        let key = (peer.node_id, peer.lane, index);
        let mut peers = self.peers.lock();
        let is_current =
            |inbound: &Inbound| inbound.connection.stable_id() == connection.stable_id();
        if peers.inbound.get(&key).is_some_and(is_current) {
            peers.inbound.remove(&key);
        }
    }
}
