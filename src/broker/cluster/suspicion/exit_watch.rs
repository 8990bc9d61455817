//! Notices the exit of a broker's process as early as its clients do, without any traffic.
//!
//! The kernel closes a dead process's TCP connections, but nothing closes its QUIC connections. A
//! node therefore listens on the TCP port with the number of its cluster port, and holds a silent
//! connection to that port of each active broker. If one closes, the broker becomes suspect.
//!
//! The connections carry no data and are not authenticated, so they are only a hint: a probe over
//! QUIC ends the suspicion, and only silence fences a node. If the port is taken or blocked, a
//! client finds a killed leader's successor with its next metadata refresh.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use ottla_core::base::{BrokerEpoch, NodeId};
use ottla_metadata::{Broker, CLUSTER_LISTENER, MetadataImage};
use tokio::{
    io::AsyncReadExt as _,
    net::{TcpListener, TcpStream},
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, timeout},
};
use tracing::{debug, info};

use crate::{Contacts, LocalNode, view::Published};

/// A node that listens registers with this feature. No level of it is ever finalized, and every
/// release stores features that it does not know.
pub const EXIT_WATCH_FEATURE: &str = "ottla.exit.watch";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The bounds of the pause before a failed or closed connection is opened again.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(600);
/// The accepted connections that a node holds beyond two per registered node.
const SPARE_CONNECTIONS: usize = 16;

/// Reports the exits of other brokers to [`Contacts`].
pub struct ExitWatch {
    local: Arc<LocalNode>,
    contacts: Arc<Contacts>,
    /// Where the transport's socket is bound, unless it is simulated.
    system_address: OnceLock<SocketAddr>,
}

impl ExitWatch {
    pub(crate) fn new(local: Arc<LocalNode>, contacts: Arc<Contacts>) -> Arc<Self> {
        Arc::new(Self { local, contacts, system_address: OnceLock::new() })
    }

    /// Records that the transport uses a socket of the operating system. Once.
    pub fn set_system_address(&self, address: SocketAddr) {
        let _ = self.system_address.set(address);
    }

    /// Watches the other brokers in `tasks`. Returns whether they can watch this node.
    pub async fn start(self: &Arc<Self>, published: &Published, tasks: &mut JoinSet<()>) -> bool {
        // Without the failure detector, a suspect would not be fenced soon.
        let is_enabled = !self.local.config().suspicion_timeout.is_zero();
        let Some(&address) = self.system_address.get().filter(|_| is_enabled) else {
            return false;
        };
        tasks.spawn(Arc::clone(self).watch_brokers(published.clone()));
        // That broker may share this host, and must find its port free when it restarts.
        let bound = if is_client_port(&published.image(), address.port()) {
            Err(io::Error::other("a broker has a client listener with this port"))
        } else {
            TcpListener::bind(address).await
        };
        match bound {
            Ok(listener) => {
                tasks.spawn(hold_connections(listener, published.clone()));
                true
            }
            Err(error) => {
                info!(
                    %address, %error,
                    "cannot listen for TCP on the cluster port: if this node crashes, clients find \
                     the new leaders with their next metadata refresh"
                );
                false
            }
        }
    }

    /// Lets the watches run first if a connection has closed just before the caller's request
    /// arrived. The runtime may wake both together, and then starts with the later one.
    pub async fn yield_to_watches(&self) {
        if self.system_address.get().is_some() {
            tokio::task::yield_now().await;
        }
    }

    async fn watch_brokers(self: Arc<Self>, published: Published) {
        let mut tasks = JoinSet::new();
        let mut watches: BTreeMap<(NodeId, BrokerEpoch), AbortHandle> = BTreeMap::new();
        loop {
            let image = published.image();
            let mut outdated = std::mem::take(&mut watches);
            for broker in image.brokers().filter(|broker| broker.id != self.local.node_id()) {
                let Some((host, port)) = watched_address(broker) else { continue };
                let key = (broker.id, broker.epoch);
                let watch = outdated.remove(&key).unwrap_or_else(|| {
                    tasks.spawn(Arc::clone(&self).watch_broker(broker.id, host.to_owned(), port))
                });
                watches.insert(key, watch);
            }
            outdated.values().for_each(AbortHandle::abort);
            while tasks.try_join_next().is_some() {}
            let next = image.applied_index() + 1;
            drop(image);
            published.wait_for(next).await;
        }
    }

    async fn watch_broker(self: Arc<Self>, node: NodeId, host: String, port: u16) {
        // The controller has just unfenced it, so an earlier suspicion is outdated.
        self.contacts.handle_alive(node, Instant::now());
        let mut backoff = BACKOFF_MIN;
        loop {
            let started = Instant::now();
            match timeout(CONNECT_TIMEOUT, TcpStream::connect((host.as_str(), port))).await {
                Ok(Ok(mut stream)) => {
                    self.contacts.handle_listening(node);
                    // A node never writes, so any result means that the connection is over.
                    let _ = stream.read_u8().await;
                    self.contacts.handle_exit(node);
                    if started.elapsed() > 2 * CONNECT_TIMEOUT {
                        backoff = BACKOFF_MIN;
                    }
                }
                failure => debug!(%node, ?failure, "cannot connect to the cluster port over TCP"),
            }
            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
    }
}

fn watched_address(broker: &Broker) -> Option<(&str, u16)> {
    let listens = broker.features.iter().any(|feature| feature.name == EXIT_WATCH_FEATURE);
    let endpoint = broker.endpoint(CLUSTER_LISTENER).filter(|_| listens && broker.is_active())?;
    Some((endpoint.host.as_str(), u16::try_from(endpoint.port).ok()?))
}

fn is_client_port(image: &MetadataImage, port: u16) -> bool {
    let mut endpoints = image.brokers().flat_map(|broker| &broker.endpoints);
    endpoints.any(|one| one.name != CLUSTER_LISTENER && one.port == u32::from(port))
}

/// At the limit, closes the oldest connection, which may be that of a machine that lost power.
async fn hold_connections(listener: TcpListener, published: Published) {
    let mut tasks = JoinSet::new();
    let mut held: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(BACKOFF_MIN).await;
            continue;
        };
        held.retain(|task| !task.is_finished());
        let max = 2 * published.image().nodes().count() + SPARE_CONNECTIONS;
        if held.len() >= max
            && let Some(oldest) = held.pop_front()
        {
            oldest.abort();
        }
        while tasks.try_join_next().is_some() {}
        held.push_back(tasks.spawn(async move { drop(stream.read_u8().await) }));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn the_listener_closes_connections_that_send_data_or_exceed_its_limit() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let holder = tokio::spawn(hold_connections(listener, Published::new(Arc::default())));
        let mut streams = Vec::new();
        for _ in 0..=SPARE_CONNECTIONS {
            streams.push(TcpStream::connect(address).await.unwrap());
        }
        streams[0].read_u8().await.unwrap_err();
        streams[2].write_u8(0).await.unwrap();
        streams[2].read_u8().await.unwrap_err();
        assert_eq!(streams[1].try_read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        holder.abort();
        streams[1].read_u8().await.unwrap_err();
    }
}
