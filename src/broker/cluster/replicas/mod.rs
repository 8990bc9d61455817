//! Calls between the replicas of a partition: status, copies of damaged ranges, compaction progress,
//! and lost objects of tiered storage.
//!
//! Each call has its own stream of the snapshot class, which uses the bulk connection at the lowest
//! priority and so delays neither heartbeats nor replication. The first byte of the request tells it
//! from a snapshot's header.

mod wire;

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_core::base::{LeaderEpoch, NodeId, Offset, TopicPartition, Workload};
use ottla_transport::{OpenError, Stream, StreamClass, StreamError};
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout, timeout_at},
};
use tracing::debug;

use super::{LocalNode, RaftPeers, snapshots};

/// The most replicas in one request or response. A listing of this length may be incomplete.
pub const REPLICA_STATES_MAX: usize = 10_000;
/// The limit on calls in flight to one peer. The connection's other streams are for replication.
const CALLS_PER_PEER: usize = 8;
/// Starts a request. A snapshot's header is protobuf, which never starts with a zero.
const CALL: &[u8] = &[0];
const REQUEST_MAX_BYTES: usize = 8 << 20;
/// A response may hold one batch of any size.
const RESPONSE_MAX_BYTES: usize = i32::MAX as usize;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const SERVE_TIMEOUT: Duration = Duration::from_secs(600);

/// The status of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaState {
    pub id: TopicPartition,
    pub log_start_offset: Offset,
    pub log_end_offset: Offset,
    pub high_watermark: Offset,
    pub last_epoch: Option<LeaderEpoch>,
    /// The damaged ranges, each with its cause.
    pub damaged: Vec<(Range<Offset>, String)>,
    /// If this is false despite damage, no reachable replica has an intact copy.
    pub is_repairing: bool,
    /// The offset that the log had reached before it lost its tail.
    pub lost_tail: Option<Offset>,
    /// Committed offsets that the leader lacks.
    pub conflict: Option<Range<Offset>>,
}

/// A range that a replica lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantedRange {
    pub id: TopicPartition,
    pub offsets: Range<Offset>,
    /// Below each offset, the replica's log matches that of the epoch's leader.
    pub history: Vec<(LeaderEpoch, Offset)>,
}

/// Requests the offset below which a replica is compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionQuery {
    pub id: TopicPartition,
    /// The replica must lead or follow in this epoch.
    pub leader_epoch: LeaderEpoch,
    /// The replica should compact up to here, whatever its dirty ratio.
    pub target: Offset,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaRequest {
    /// The status of these replicas, or of all that have a problem.
    States(Option<Vec<TopicPartition>>),
    /// Which parts of the range the replica can serve.
    Offer(WantedRange),
    /// The first batches of the range.
    Read(WantedRange),
    /// Gives up records that no replica has, within the ranges that an operator confirmed.
    AcceptLoss(TopicPartition, Vec<Range<Offset>>),
    Compacted(Vec<CompactionQuery>),
    /// The object of these evicted offsets is lost. A replica that has them should upload them again.
    LostObject(TopicPartition, Range<Offset>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaResponse {
    States(Vec<ReplicaState>),
    Offer {
        deleted_below: Offset,
        intact: Vec<Range<Offset>>,
    },
    /// All that the replica has from the start of the range up to `next`.
    Batches {
        records: Bytes,
        next: Offset,
    },
    Lost(Vec<Range<Offset>>),
    /// One offset for each query.
    Compacted(Vec<Offset>),
    /// The reason, for an operator.
    Rejected(String),
}

/// Why a call has no result.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaCallError {
    #[error("node {node} did not respond: {cause}")]
    Unreachable { node: NodeId, cause: NoResponse },
    #[error("node {node} rejected the request: {reason}")]
    Rejected { node: NodeId, reason: String },
    #[error(
        "node {node} has no loss to accept: its replica is intact, or was repaired from another"
    )]
    NothingLost { node: NodeId },
}

impl ReplicaCallError {
    /// The response of `node` does not fit the request.
    pub const fn malformed(node: NodeId) -> Self {
        Self::Unreachable { node, cause: NoResponse::Malformed }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum NoResponse {
    #[error("this node has no cluster listener")]
    NoTransport,
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error("the request timed out")]
    TimedOut,
    #[error("its response is malformed")]
    Malformed,
}

/// Serves a call. The future is dropped if the caller gives up.
type Serve = Box<dyn Fn(ReplicaRequest) -> BoxFuture<'static, ReplicaResponse> + Send + Sync>;

/// Calls the replicas of any node, and passes the calls for this node's to a handler.
pub struct ReplicaCalls {
    local: Arc<LocalNode>,
    handler: OnceLock<Serve>,
    /// Limits the calls in flight to each peer.
    permits: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl ReplicaCalls {
    pub(crate) fn new(local: Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self { local, handler: OnceLock::new(), permits: Mutex::default() })
    }

    /// Sets the handler for calls to this node's replicas. Only the first one has an effect.
    pub fn serve(&self, serve: Serve) {
        drop(self.handler.set(serve));
    }

    /// The status of some replicas on `node`, or of all that have a problem. Offline and absent
    /// replicas are omitted.
    pub(crate) async fn replica_states(
        self: &Arc<Self>,
        node: NodeId,
        partitions: Option<Vec<TopicPartition>>,
        deadline: Instant,
    ) -> Result<Vec<ReplicaState>, ReplicaCallError> {
        match self.call(node, ReplicaRequest::States(partitions), deadline).await? {
            ReplicaResponse::States(states) => Ok(states),
            _ => Err(ReplicaCallError::malformed(node)),
        }
    }

    /// Makes a replica give up its conflict and the damaged records that no other replica has, if
    /// they are within `confirmed`. Returns the lost offsets.
    pub async fn accept_loss(
        self: &Arc<Self>,
        node: NodeId,
        id: TopicPartition,
        confirmed: Vec<Range<Offset>>,
        deadline: Instant,
    ) -> Result<Vec<Range<Offset>>, ReplicaCallError> {
        match self.call(node, ReplicaRequest::AcceptLoss(id, confirmed), deadline).await? {
            ReplicaResponse::Lost(lost) if lost.is_empty() => {
                Err(ReplicaCallError::NothingLost { node })
            }
            ReplicaResponse::Lost(lost) => Ok(lost),
            _ => Err(ReplicaCallError::malformed(node)),
        }
    }

    /// Returns the response of `node`. Without one, the call may still take effect.
    pub async fn call(
        self: &Arc<Self>,
        node: NodeId,
        request: ReplicaRequest,
        deadline: Instant,
    ) -> Result<ReplicaResponse, ReplicaCallError> {
        let response = if node == self.local.node_id() {
            let calls = Arc::clone(self);
            let serve = async move { Ok(calls.handle_call(request).await) };
            timeout_at(deadline, self.local.runtimes().run(Workload::Data, serve)).await
        } else {
            timeout_at(deadline, self.send(node, request, deadline)).await
        };
        match response.unwrap_or(Err(NoResponse::TimedOut)) {
            Ok(ReplicaResponse::Rejected(reason)) => {
                Err(ReplicaCallError::Rejected { node, reason })
            }
            Ok(response) => Ok(response),
            Err(cause) => Err(ReplicaCallError::Unreachable { node, cause }),
        }
    }

    async fn send(
        &self,
        node: NodeId,
        request: ReplicaRequest,
        deadline: Instant,
    ) -> Result<ReplicaResponse, NoResponse> {
        let transport = self.local.transport().ok_or(NoResponse::NoTransport)?;
        let new = || Arc::new(Semaphore::new(CALLS_PER_PEER));
        let permits = Arc::clone(self.permits.lock().entry(node).or_insert_with(new));
        let _permit = permits.acquire().await;
        let mut stream = transport.open(node, StreamClass::Snapshot, deadline).await?;
        stream.sender.write_frame(&mut [Bytes::from_static(CALL), request.encode()]).await?;
        stream.sender.finish();
        let response = stream.receiver.read_frame(RESPONSE_MAX_BYTES).await?;
        response.and_then(ReplicaResponse::decode).ok_or(NoResponse::Malformed)
    }

    async fn handle_call(&self, request: ReplicaRequest) -> ReplicaResponse {
        match self.handler.get() {
            Some(serve) => serve(request).await,
            None => ReplicaResponse::Rejected("it is starting".to_owned()),
        }
    }

    /// Serves a stream of the snapshot class, which carries a call or a snapshot.
    pub(super) async fn accept(self: Arc<Self>, peers: Arc<RaftPeers>, mut stream: Stream) {
        let from = stream.peer.node_id;
        let first = timeout(REQUEST_TIMEOUT, stream.receiver.read_frame(REQUEST_MAX_BYTES)).await;
        let Ok(Ok(Some(first))) = first else {
            return debug!(%from, ?first, "a stream ended before its first frame");
        };
        if !first.starts_with(CALL) {
            return snapshots::receive(&self.local, &peers, stream, first).await;
        }
        let respond = async {
            let response = match ReplicaRequest::decode(first.slice(CALL.len()..)) {
                Some(request) => tokio::select! {
                    response = self.handle_call(request) => response,
                    // The caller has given up.
                    stopped = stream.sender.acknowledged() => return stopped,
                },
                None => ReplicaResponse::Rejected("it cannot decode the request".to_owned()),
            };
            stream.sender.write_frame(&mut [response.encode()]).await
        };
        match timeout(SERVE_TIMEOUT, respond).await {
            Ok(Ok(())) => stream.sender.finish(),
            failure => debug!(%from, ?failure, "cannot respond to a replica's call"),
        }
    }
}
