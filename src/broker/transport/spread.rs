//! Spreads replica streams over several bulk connections to a peer.
//!
//! A connection has one lock and a socket has one reader, and networks route by
//! UDP 4-tuple. One connection therefore uses one core, one NIC queue and one network path.
//!
//! Bulk connection 0 carries every other stream class. The extra connections are
//! dialed on first use, at the address of connection 0.
//! Each is dialed from a socket of its own, because the dialing follower is the side that receives
//! the records. If that socket gets no response, the listener's socket is used instead.

use std::{collections::BTreeMap, io, num::NonZeroUsize, sync::Arc, thread, time::Duration};

use ottla_core::{
    base::{LogLimit, NodeId, Runtimes, race},
    config::{BudgetConfig, NodeConfig},
};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::{
    Socket, StreamClass,
    endpoint::Shared,
    error::ConnectError,
    handshake::{self, Session},
    hello::{BULK_CONNECTIONS_MAX, Hello, Lane},
    quic::Endpoint,
    tls::Profile,
    windows::{self, Windows},
};

/// The default is one connection for this many cores.
const CORES_PER_CONNECTION: usize = 4;
/// How long a connection's own socket may get no response before the listener's is tried too.
const FALLBACK_DELAY: Duration = Duration::from_millis(250);

/// Settings of a transport beyond its [`TransportConfig`](super::TransportConfig).
#[derive(Debug, Clone)]
pub struct Options {
    /// Bulk connections to each peer, from 1 to 8.
    pub bulk_connections: u8,
    /// The sockets of bulk connections 1 and up. Those without one use the listener's.
    pub sockets: Vec<Socket>,
    /// Replaces the largest datagram size on every path, within 1,200 to 8,952 bytes.
    pub datagram_max_bytes: Option<u16>,
    /// Control connections run on the control runtime.
    pub runtimes: Runtimes,
    /// The budget for the windows of all bulk connections, in each direction.
    pub(crate) window_budget_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            bulk_connections: 1,
            sockets: Vec::new(),
            datagram_max_bytes: None,
            runtimes: Runtimes::default(),
            window_budget_bytes: windows::BUDGET_MAX_BYTES,
        }
    }
}

impl Options {
    /// Applies `ottla.cluster.replica.*`, and binds the extra sockets beside `listener`.
    /// With a simulated listener, nothing depends on the machine.
    pub fn for_node(config: &NodeConfig, listener: &Socket) -> io::Result<Self> {
        let bulk_connections = match config.replica_connections() {
            0 if listener.is_system() => {
                default_connections(thread::available_parallelism().map_or(1, NonZeroUsize::get))
            }
            configured => configured.max(1),
        };
        let mut sockets = Vec::new();
        if listener.is_system() {
            let mut address = listener.local_addr()?;
            address.set_port(0);
            for _ in 1..bulk_connections {
                sockets.push(Socket::bind(address)?);
            }
        }
        let window_budget_bytes =
            windows::budget_bytes(&BudgetConfig::resolve(config.layers(&(), &())));
        Ok(Self { bulk_connections, sockets, window_budget_bytes, ..Self::default() })
    }
}

fn default_connections(cores: usize) -> u8 {
    let connections = u8::try_from(cores.div_ceil(CORES_PER_CONNECTION)).unwrap_or(u8::MAX);
    connections.clamp(1, BULK_CONNECTIONS_MAX)
}

/// Counts a stream toward the load of a connection until it is dropped.
pub(super) type Lease = Arc<()>;

/// The extra endpoints of a node, and the load of its bulk connections.
pub(super) struct Spread {
    pub(super) connections: u8,
    /// Connection `n` is dialed from entry `n - 1`.
    pub(super) endpoints: Vec<Endpoint>,
    /// Of the connections that this node dials as a follower.
    pub(super) receive_windows: Windows,
    /// Of the connections that it accepts as a leader.
    pub(super) send_windows: Windows,
    /// One entry per connection, whose reference count is its load.
    leases: Mutex<BTreeMap<(NodeId, StreamClass), Vec<Lease>>>,
    fallbacks: LogLimit,
}

impl Spread {
    pub(super) fn new(options: &Options, endpoints: Vec<Endpoint>) -> Self {
        let connections = options.bulk_connections.clamp(1, BULK_CONNECTIONS_MAX);
        Self {
            connections,
            receive_windows: Windows::new(options.window_budget_bytes, connections),
            send_windows: Windows::new(options.window_budget_bytes, connections),
            endpoints,
            leases: Mutex::default(),
            fallbacks: LogLimit::default(),
        }
    }

    /// Picks the connection with the fewest streams of `class`, among those that fit in the budget
    /// for `peers`.
    fn lease(&self, node: NodeId, class: StreamClass, peers: usize) -> (u8, Lease) {
        let mut leases = self.leases.lock();
        let leases = leases
            .entry((node, class))
            .or_insert_with(|| (0..self.connections).map(|_| Lease::default()).collect());
        let usable = 0..self.receive_windows.connections(peers);
        let index = usable.min_by_key(|index| Arc::strong_count(&leases[usize::from(*index)]));
        let index = index.unwrap_or(0);
        (index, Arc::clone(&leases[usize::from(index)]))
    }
}

/// The connection for a new stream of `class` to `node`.
pub(super) async fn session(
    shared: &Arc<Shared>,
    node: NodeId,
    class: StreamClass,
) -> Result<(Arc<Session>, Option<Lease>), ConnectError> {
    let first = shared.link(node, class.lane()).session().await?;
    if !matches!(class, StreamClass::Replica | StreamClass::CatchUp) {
        return Ok((first, None));
    }
    let (index, lease) = shared.spread.lease(node, class, shared.peer_count());
    if index == 0 {
        return Ok((first, Some(lease)));
    }
    let link = shared.indexed_link(node, Lane::Bulk, index);
    match link.session().await {
        Ok(session) => Ok((session, Some(lease))),
        // Replication must not depend on a connection that only adds capacity.
        Err(_) if link.has_failed_dial() => Ok((first, Some(lease))),
        // It was just lost, and the caller's retry dials it again.
        Err(error) => Err(error),
    }
}

/// Dials bulk connection `index`, which is at least 1.
pub(super) async fn dial(
    shared: &Shared,
    node: NodeId,
    index: u8,
    profile: Profile,
) -> Result<Session, ConnectError> {
    let first = shared.first_bulk_session(node);
    let remote = first.ok_or(ConnectError::NoAddress(node))?.peer.remote;
    let own = shared.spread.endpoints.get(usize::from(index) - 1);
    let mut attempts = Vec::new();
    for (endpoint, is_listener) in [(own, false), (Some(&shared.endpoint), true)] {
        let Some(endpoint) = endpoint else { continue };
        attempts.push(async move {
            let connected = handshake::connect_from(shared, endpoint, remote, None, profile, || {});
            Ok::<_, ConnectError>((connected.await?.require(node)?, is_listener))
        });
    }
    let started = Instant::now();
    let (connected, is_listener) = race(attempts, FALLBACK_DELAY)
        .await
        .map_err(|mut errors| errors.pop().unwrap_or(ConnectError::NoAddress(node)))?;
    let mut hello = Hello { lane: Lane::Bulk, index, expects: Some(node), ..shared.hello() };
    if is_listener {
        // All of the peer's connections may share this socket's buffer.
        let connections = u64::from(shared.spread.connections);
        hello.receive_buffer_bytes = hello.receive_buffer_bytes.map(|bytes| bytes / connections);
        // If the second attempt was slow too, the cause is load and not a firewall.
        if own.is_some()
            && started.elapsed() < FALLBACK_DELAY * 3 / 2
            && let Some(more) = shared.spread.fallbacks.permits()
        {
            warn!(
                %node, %remote, more,
                "a peer did not respond to an ephemeral UDP port, so a replica connection shares \
                 the cluster port; for full throughput, allow that traffic in the firewall"
            );
        }
    }
    connected.introduce_as(shared, &hello).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_grows_with_the_cores() {
        assert_eq!([1, 2, 4, 8, 32, 4096].map(default_connections), [1, 1, 1, 2, 8, 8]);
    }
}
