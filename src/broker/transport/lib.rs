//! The cluster plane: one QUIC listener per node, for all traffic between nodes.
//!
//! It carries bytes, and the [`Service`] interprets them. [`cert`] issues and checks the nodes'
//! certificates.
//!
//! Control connections carry Raft messages and requests, and bulk connections carry replicas and
//! snapshots. A node that runs a service dials one more connection for it. A connection that stays
//! open while it is unused is *pinned* (`link`). The first frame on each identifies the node and
//! its protocol versions (`hello`), and is checked against the certificate.
//!
//! # State it owns
//! The socket, the connections, the queues of Raft messages, the address book and the DNS cache.
//!
//! # Invariants
//! - A message, request or stream is only taken from a peer whose certificate names this cluster
//!   and the node that it claims to be, and whom the service admitted; [`PeerInfo`] is what was
//!   checked.
//! - All connections with one node and data directory lead to the same process (`incarnations`).
//! - No stream waits for another's flow control: windows of a control connection have room for all
//!   its streams at once. Within a connection, messages go before requests, replicas before
//!   snapshots.
//! - Memory is bounded per peer: messages by their queue, streams by windows. Requests and the
//!   windows of bulk connections (`windows`) have budgets that all peers share.
//!   A frame's length reserves at most 2 MiB before its bytes arrive.
//! - Every wait for a peer has a deadline: the caller's, the idle timeout, or a constant here.
//!
//! # What it must not do
//! Interpret what it carries, read a clock, or draw a random number other than from the seed. Keys
//! and secrets come from the system, and `quic::meter` reads the processor time for the metrics.
//! Nothing else that is observable depends on them.
//!
//! # References
//! RFC 9000, 9001, 9002 (QUIC); RFC 8446 (TLS 1.3).
#![cfg_attr(doc, doc = include_str!("README.md"))]

mod address_book;
mod backlog;
mod byte_stream;
mod cause;
pub mod cert;
mod congestion;
mod dial;
mod endpoint;
mod error;
mod figures;
mod frames;
mod handshake;
mod hello;
mod inbound;
mod incarnations;
mod link;
mod metrics;
mod mtu;
mod queue;
mod quic;
mod request;
mod resolve;
mod socket;
mod spare_ports;
mod spread;
mod stream;
#[cfg(test)]
mod tests;
mod tls;
mod traffic;
mod udp;
mod windows;

use std::{borrow::Cow, fmt, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_core::{
    base::{Clock, ClusterId, DirectoryId, NodeId},
    config::{Address, NodeConfig, PeerConfig},
};
use tokio::time::Instant;

pub use self::{
    endpoint::Transport,
    error::{CallError, ConnectError, NotServed, OpenError, RefuseError, StartError, StreamError},
    figures::{Figure, LinkStatus},
    frames::FrameBatch,
    hello::{Lane, VERSIONS},
    resolve::{Resolve, SystemResolver},
    socket::{Datagrams, Socket},
    spread::Options,
    stream::{Stream, StreamReceiver, StreamSender},
    traffic::Traffic,
};

/// How the transport runs.
#[derive(Debug, Clone)]
pub struct TransportConfig {
    /// The data directory that holds this node's vote and log.
    pub directory_id: DirectoryId,
    /// Where others reach this node.
    pub advertised: Address,
    /// What this node can do beyond the protocol's version, as bits.
    pub features: u64,
    /// How often a silent connection shows that it is alive.
    pub keep_alive: Duration,
    /// After how long without a sign of life a connection is given up.
    pub idle_timeout: Duration,
    /// How long one address may take to respond. Each later step of the handshake may take five
    /// times as long. DNS has its own timeout.
    pub connect_timeout: Duration,
    /// The first pause before another attempt.
    pub backoff_min: Duration,
    /// The longest.
    pub backoff_max: Duration,
    /// The largest Raft message.
    pub message_max_bytes: usize,
    /// The largest request or response.
    pub request_max_bytes: usize,
    /// What requests of all peers together may take while they are read.
    pub request_memory_bytes: usize,
}

impl TransportConfig {
    /// What a node's file says, with the rest as it should be.
    #[must_use]
    pub fn new(node: &NodeConfig, directory_id: DirectoryId) -> Self {
        let connect_timeout_ms = PeerConfig::resolve(node.layers(&(), &())).connect_timeout_ms;
        Self {
            directory_id,
            advertised: node.cluster_advertised_listener.clone(),
            features: 0,
            keep_alive: node.cluster_keep_alive,
            idle_timeout: node.cluster_idle_timeout,
            connect_timeout: Duration::from_millis(connect_timeout_ms.unsigned_abs().into()),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            message_max_bytes: 8 << 20,
            request_max_bytes: 16 << 20,
            request_memory_bytes: 64 << 20,
        }
    }

    /// The limit for each step of a handshake with a peer that has responded. Giving up on a slow
    /// peer would only make it repeat the work.
    const fn handshake_step_timeout(&self) -> Duration {
        self.connect_timeout.saturating_mul(5)
    }
}

/// What the transport stands on.
pub struct Seams {
    /// Where datagrams go.
    pub socket: Socket,
    /// Tells whether certificates are in their time.
    pub clock: Arc<dyn Clock>,
    /// Finds the addresses behind names.
    pub resolver: Arc<dyn Resolve>,
    /// Of pauses between attempts, and of QUIC's own random numbers.
    pub seed: u64,
}

impl fmt::Debug for Seams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seams").field("socket", &self.socket).finish_non_exhaustive()
    }
}

/// A peer at the other end of a connection, as certificate and first frame say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInfo {
    /// Its node id, certified.
    pub node_id: NodeId,
    /// Its cluster, certified: this node's own.
    pub cluster_id: ClusterId,
    /// The data directory that holds its vote and log: a wiped disk has another.
    pub directory_id: DirectoryId,
    /// The version of the protocol to speak with it.
    pub version: u32,
    /// What it can do beyond that, as bits.
    pub features: u64,
    /// The release that it runs.
    pub software: String,
    /// Where it says that it is reached.
    pub advertised: Option<Address>,
    /// Changes at each start of the node. `None` for an old node that dials before the migration.
    pub incarnation: Option<u64>,
    /// Where its datagrams come from.
    pub remote: SocketAddr,
    /// What the connection is for.
    pub lane: Lane,
}

/// Raft messages go by two ways, so that what keeps a leader in office never waits for entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MessageClass {
    /// Heartbeats, votes, and their answers: small, and early.
    Urgent,
    /// Entries, and whatever may be large.
    Log,
}

/// What a bidirectional stream is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StreamClass {
    /// Batches of partitions that are at the tail. First among its kind.
    Replica,
    /// Batches of partitions that catch up from disk.
    CatchUp,
    /// A snapshot of the metadata, or one call between replicas.
    Snapshot,
    /// Calls between partition leaders and the transaction or share coordinators. They go first.
    Transactions,
    /// A Kafka connection of a service, on the service lane.
    ServiceConnection,
    /// One request of a service and its response, on the service lane.
    ServiceCall,
}

impl StreamClass {
    const fn lane(self) -> Lane {
        match self {
            Self::Replica | Self::CatchUp | Self::Snapshot | Self::Transactions => Lane::Bulk,
            Self::ServiceConnection | Self::ServiceCall => Lane::Service,
        }
    }
}

/// Serves what peers send. Called on the runtime's threads: none of it may block.
pub trait Service: Send + Sync + 'static {
    /// Whether to talk to `peer` at all, which has shown a valid certificate of this cluster. The
    /// text of a refusal goes to both nodes' logs.
    ///
    /// # Errors
    /// Why not.
    fn admit(&self, peer: &PeerInfo) -> Result<(), Cow<'static, str>> {
        let _ = peer;
        Ok(())
    }

    /// A Raft message. Those of one class arrive in the order in which they were sent, with gaps.
    fn message(&self, from: &Arc<PeerInfo>, message: Bytes);

    /// A request. Dropped where the peer gives up or `deadline` passes.
    fn call(
        &self,
        from: Arc<PeerInfo>,
        request: Bytes,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, NotServed>>;

    /// A stream that a peer opened. The service owns it from here on.
    fn stream(&self, from: Arc<PeerInfo>, class: StreamClass, stream: Stream);

    /// This node's connection for control to `peer` is up.
    fn connected(&self, peer: &Arc<PeerInfo>) {
        let _ = peer;
    }

    /// This node's connection for control to `node` was lost, or did not come about.
    fn unreachable(&self, node: NodeId) {
        let _ = node;
    }
}
