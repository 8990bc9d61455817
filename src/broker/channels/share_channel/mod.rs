//! Connects the share coordinator with partition leaders and group coordinators, over the cluster plane.
//!
//! A call is local if the other side is this node. The decisions are in
//! [`share::coordinator`](ottla_coordinators::share::coordinator); this module routes, retries,
//! and does the I/O for pruning and for dead letters.
//!
//! Nothing is sent while `share.version` is 0.

mod copies;
mod dead_letters;
mod peers;
mod skips;
mod throttle;
mod topics;
mod upkeep;
mod wire;

use std::{
    fmt,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};
use metrics::{Counter, counter, describe_counter};
use ottla_cluster::{ChannelCalls, Controllers, view::Published};
use ottla_coordinators::{
    coordinator::{self, Runtime},
    share::{
        ShareKey, StateError, StateOperation, StoredState,
        coordinator::{Caller, Config, Metrics, Request, ShareShard},
    },
};
use ottla_core::{
    base::{Clock, NodeId, PartitionIndex, TopicPartition},
    config::{NodeConfig, ShareCoordinatorConfig},
    protocol::ResponseError,
};
use ottla_limits::budget::{Budgets, Owner};
use ottla_metadata::{MetadataImage, SHARE_STATE_TOPIC};
use ottla_quorum::Handle;
use ottla_replication::{FetchError, Isolation, Partition, Partitions};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout, timeout_at},
};

pub use self::topics::state_topic;
use self::{
    copies::Omissions,
    peers::Peers,
    skips::Skips,
    throttle::Throttle,
    wire::{Call, Reply},
};
pub use ottla_coordinators::share::coordinator::Contents as ShareStates;

const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(200);

/// Validates a batch as if a producer had sent it, and commits it in a partition that this node leads.
pub type Append =
    Box<dyn Fn(TopicPartition, Bytes) -> BoxFuture<'static, Result<(), StateError>> + Send + Sync>;

/// Loads a share partition whose replica this node leads, unless it is loaded.
pub(crate) type Resume =
    Box<dyn Fn(ShareKey, &Arc<Partition>, Owner) -> Result<(), StateError> + Send + Sync>;

/// The parts of the node that the channel uses.
pub struct Routes {
    pub node: Arc<NodeConfig>,
    pub published: Published,
    pub partitions: Arc<Partitions>,
    pub quorum: Handle,
    pub controllers: Controllers,
    pub peer_calls: Arc<ChannelCalls>,
}

/// This node's share coordinator, and its routes to other nodes. Cheap to clone.
#[derive(Clone)]
pub struct ShareChannel(Arc<Shared>);

struct Shared {
    runtime: Runtime<ShareShard>,
    routes: Arc<Routes>,
    peers: Arc<Peers>,
    config: ShareCoordinatorConfig,
    clock: Arc<dyn Clock>,
    append: OnceLock<Append>,
    resume: OnceLock<Resume>,
    /// Held while this node creates a topic, so that concurrent calls send one request.
    creating: Mutex<()>,
    timeouts: Counter,
    omissions: Omissions,
    skips: Skips,
    throttle: Throttle,
}

impl Drop for Shared {
    /// The shards' tasks hold the node's partitions.
    fn drop(&mut self) {
        self.runtime.shut_down();
    }
}

impl fmt::Debug for ShareChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ShareChannel").field(&self.0.runtime).finish()
    }
}

impl ShareChannel {
    /// Creates the coordinator, without shards, and starts to serve other nodes.
    pub fn start(clock: Arc<dyn Clock>, budgets: Budgets, routes: Routes) -> Self {
        let config = ShareCoordinatorConfig::resolve(routes.node.layers(&(), &()));
        let limits = Config {
            updates_per_snapshot: config.updates_per_snapshot.unsigned_abs(),
            cold_snapshot_interval: millis(config.cold_snapshot_interval_ms),
            prune_interval: millis(config.prune_interval_ms),
        };
        let settings = coordinator::Settings {
            load_bytes: usize::try_from(config.load_buffer_bytes).unwrap_or(1),
            ..coordinator::Settings::default()
        };
        let (routes, metrics) = (Arc::new(routes), Metrics::new());
        let runtime = |shared: &Weak<Shared>| {
            let (shared, routes) = (Weak::clone(shared), Arc::clone(&routes));
            Runtime::with_outbox(
                settings,
                Arc::clone(&clock),
                move |index, epoch| {
                    ShareShard::new(limits, index, epoch, metrics.clone(), &budgets)
                },
                move |effect| {
                    upkeep::execute(Weak::clone(&shared), Arc::clone(&routes), effect).boxed()
                },
            )
        };
        describe_counter!(
            "ottla_share_state_timeouts_total",
            "Operations on share state for which this node found no working coordinator in time"
        );
        let shared = Arc::new_cyclic(|shared| Shared {
            runtime: runtime(shared),
            peers: Arc::new(Peers::new(Arc::clone(&routes.peer_calls))),
            routes: Arc::clone(&routes),
            config,
            clock: Arc::clone(&clock),
            append: OnceLock::new(),
            resume: OnceLock::new(),
            creating: Mutex::new(()),
            timeouts: counter!("ottla_share_state_timeouts_total"),
            omissions: Omissions::new(),
            skips: Skips::new(),
            throttle: Throttle::new(),
        });
        // Weak, because this holds the cluster.
        let weak = Arc::downgrade(&shared);
        let serve = move |request| serve(Weak::clone(&weak), request).boxed();
        shared.routes.peer_calls.serve(Arc::new(serve));
        Self(shared)
    }

    pub fn runtime(&self) -> &Runtime<ShareShard> {
        &self.0.runtime
    }

    /// Sets how this node appends dead letters. Only the first call has an effect.
    pub fn set_append(&self, append: Append) {
        drop(self.0.append.set(append));
    }

    /// Sets how this node resumes pending dead letters. Only the first call has an effect.
    pub(crate) fn set_resume(&self, resume: Resume) {
        drop(self.0.resume.set(resume));
    }

    /// Has the key's coordinator, on any node, apply `operation` and commit its outcome.
    ///
    /// It creates the state topic if necessary, and retries while the coordinator moves or loads, for
    /// at most `share.coordinator.write.timeout.ms`. After a retriable error, the outcome is unknown.
    /// Concurrent calls to one node share requests. The result has batches only for a read.
    pub async fn call(
        &self,
        key: &ShareKey,
        operation: StateOperation,
    ) -> Result<StoredState, StateError> {
        let deadline = Instant::now() + self.write_timeout();
        if self.0.routes.published.image().topic_by_name(SHARE_STATE_TOPIC).is_none() {
            let topic = state_topic(&self.0.routes.published.image(), &self.0.config);
            // Boxed, to keep the future of an acknowledgement small.
            if let Err(error) = Box::pin(self.create_topic(topic, deadline)).await {
                self.0.timeouts.increment(1);
                return Err(StateError { code: ResponseError::CoordinatorNotAvailable, ..error });
            }
        }
        match self.retry(key, Call::Operate(key.clone(), operation), deadline).await {
            Ok(Reply::State(state)) => Ok(state),
            Ok(_) => Err(ResponseError::UnknownServerError.into()),
            Err(error) if self.is_temporary(key, &error) => {
                self.0.timeouts.increment(1);
                let message = format!(
                    "The share coordinator did not respond in time ({}). Check that the partitions \
                     of {SHARE_STATE_TOPIC} have leaders and enough in-sync replicas.",
                    error.code
                );
                Err(StateError::new(ResponseError::CoordinatorNotAvailable, message))
            }
            Err(error) => Err(error),
        }
    }

    /// Applies a client's operation once. Fails unless this node is the key's coordinator.
    pub async fn call_here(
        &self,
        key: ShareKey,
        operation: StateOperation,
    ) -> Result<StoredState, StateError> {
        self.operate(key, operation, Caller::Client, self.write_timeout()).await
    }

    /// The end offset that counts for a share partition's lag, from the partition's leader on any node.
    pub async fn end_offset(&self, key: &ShareKey) -> Result<i64, StateError> {
        let (call, deadline) =
            (Call::EndOffset(key.topic_partition()), Instant::now() + self.write_timeout());
        match self.retry(key, call, deadline).await? {
            Reply::Offset(offset) => Ok(offset),
            _ => Err(ResponseError::UnknownServerError.into()),
        }
    }

    /// The committed state of each shard on this node, or `None` if it is loading or does not respond.
    pub async fn committed(&self) -> Vec<Option<ShareStates>> {
        let calls = self.runtime().partitions().into_iter().map(|shard| async move {
            let slot = Arc::new(OnceLock::new());
            let request = Request::Committed(Arc::clone(&slot));
            drop(self.runtime().call(shard, request, self.write_timeout()).await);
            slot.get().cloned()
        });
        let calls: Vec<_> = calls.collect();
        join_all(calls).await
    }

    fn write_timeout(&self) -> Duration {
        millis(self.0.config.write_timeout_ms)
    }

    /// Repeats a call about `key` until its outcome is final, or returns the last error.
    async fn retry(
        &self,
        key: &ShareKey,
        call: Call,
        deadline: Instant,
    ) -> Result<Reply, StateError> {
        let (published, mut backoff) = (&self.0.routes.published, MIN_BACKOFF);
        loop {
            let index = published.image().applied_index();
            match self.send(call.clone(), deadline).await {
                Err(error)
                    if self.is_temporary(key, &error) && Instant::now() + backoff < deadline => {}
                result => return result,
            }
            // Newer metadata may have a new leader.
            let _ = timeout(backoff, published.wait_for(index + 1)).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    fn is_temporary(&self, key: &ShareKey, error: &StateError) -> bool {
        use ResponseError as E;
        match error.code {
            // The other node's metadata may be older than the partition.
            E::UnknownTopicOrPartition => {
                self.0.routes.published.image().partition(key.topic_partition()).is_some()
            }
            code => matches!(
                code,
                E::NotCoordinator
                    | E::CoordinatorNotAvailable
                    | E::CoordinatorLoadInProgress
                    | E::LeaderNotAvailable
                    | E::NotLeaderOrFollower
                    | E::OffsetNotAvailable
                    | E::NetworkException
                    | E::RequestTimedOut
            ),
        }
    }

    /// Sends a call once, to the leader of the partition that it needs.
    async fn send(&self, call: Call, deadline: Instant) -> Result<Reply, StateError> {
        let routes = &self.0.routes;
        let (at, leader) = route(&routes.published.image(), &call)?;
        let reply = async {
            if leader == routes.node.node_id {
                return self.execute(call, self.write_timeout()).await;
            }
            let has_moved = |image: &MetadataImage| {
                image.partition(at).is_none_or(|partition| partition.leader != Some(leader))
            };
            tokio::select! {
                biased;
                reply = self.0.peers.call(leader, call, deadline) => reply,
                // A crashed leader would delay the retry until the deadline.
                () = routes.published.wait_until(has_moved) => {
                    Err(ResponseError::NotLeaderOrFollower.into())
                }
            }
        };
        let reply = timeout_at(deadline, reply).await;
        reply.unwrap_or_else(|_| Err(ResponseError::RequestTimedOut.into()))
    }

    /// Performs a call on this node. An operation waits at most `wait` for its commit.
    async fn execute(&self, call: Call, wait: Duration) -> Result<Reply, StateError> {
        match call {
            Call::Operate(key, operation) => {
                self.operate(key, operation, Caller::Node, wait).await.map(Reply::State)
            }
            Call::EndOffset(at) => {
                // As in Kafka, the lag includes open transactions at either isolation level.
                let end = self.0.routes.replica(at)?.visible_end(Isolation::ReadUncommitted);
                Ok(Reply::Offset(end.map_err(|error| read_error(&error))?.0))
            }
            Call::Append(at, batch) => {
                let append = self.0.append.get().ok_or(ResponseError::LeaderNotAvailable)?;
                let appended = timeout(dead_letters::APPEND_TIMEOUT, append(at, batch)).await;
                appended.map_err(|_| ResponseError::RequestTimedOut)?.map(|()| Reply::Done)
            }
            Call::Resume(key, owner) => {
                let resume = self.0.resume.get().ok_or(ResponseError::LeaderNotAvailable)?;
                let replica = self.0.routes.replica(key.topic_partition())?;
                resume(key, &replica, owner).map(|()| Reply::Done)
            }
        }
    }

    async fn operate(
        &self,
        key: ShareKey,
        operation: StateOperation,
        caller: Caller,
        wait: Duration,
    ) -> Result<StoredState, StateError> {
        let shard = self.runtime().partition_for(&key.coordinator_key());
        let shard = shard.map_err(|_| ResponseError::NotCoordinator)?;
        let admitted = self.0.throttle.admit(&self.0.routes, shard, (&key, &operation), wait / 2);
        let _in_flight = admitted.await?;
        self.runtime().call(shard, Request::Operate { key, operation, caller }, wait).await?
    }
}

impl Routes {
    fn replica(&self, at: TopicPartition) -> Result<Arc<Partition>, StateError> {
        Ok(self.partitions.lookup(at).ok_or(ResponseError::NotLeaderOrFollower)?)
    }
}

/// An inclusive range of offsets that a group gave up on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DeadLetters {
    pub(crate) first_offset: i64,
    pub(crate) last_offset: i64,
    pub(crate) delivery_count: i16,
    /// Whether a consumer rejected them. Otherwise they reached the delivery count limit.
    pub(crate) is_rejected: bool,
}

/// How far an attempt to write dead letters has come.
#[derive(Debug, Default)]
pub(crate) struct LetterProgress {
    /// The letters before this offset are committed or skipped.
    pub(crate) end: i64,
    pub(crate) skipped: Vec<i64>,
}

fn millis(setting: i32) -> Duration {
    Duration::from_millis(setting.unsigned_abs().into())
}

/// The partition whose leader performs `call`, and that leader.
fn route(image: &MetadataImage, call: &Call) -> Result<(TopicPartition, NodeId), ResponseError> {
    if !image.supports_share_groups() {
        return Err(ResponseError::CoordinatorNotAvailable);
    }
    let at = match call {
        Call::Operate(key, _) => {
            let topic = image.topic_by_name(SHARE_STATE_TOPIC);
            let topic = topic.ok_or(ResponseError::CoordinatorNotAvailable)?;
            let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX).max(1);
            let index = coordinator::partition_for(&key.coordinator_key(), count);
            TopicPartition { topic: topic.id, partition: PartitionIndex(index) }
        }
        Call::EndOffset(at) | Call::Append(at, _) => *at,
        Call::Resume(key, _) => key.topic_partition(),
    };
    let partition = image.partition(at).ok_or(ResponseError::UnknownTopicOrPartition)?;
    Ok((at, partition.leader.ok_or(ResponseError::LeaderNotAvailable)?))
}

fn read_error(error: &FetchError) -> StateError {
    let code = match error {
        FetchError::OffsetNotAvailable => ResponseError::OffsetNotAvailable,
        FetchError::Log(_) => ResponseError::KafkaStorageError,
        _ => ResponseError::NotLeaderOrFollower,
    };
    StateError::new(code, error.to_string())
}

/// Serves another node's calls. `None` if they are malformed or this node is stopping.
async fn serve(shared: Weak<Shared>, request: Bytes) -> Option<Bytes> {
    let channel = ShareChannel(shared.upgrade()?);
    // The calls share a response, so a stalled shard must not use up the time of the others.
    let wait = channel.write_timeout() / 2;
    let mut replies = Vec::new();
    for call in wire::decode_calls(request)? {
        replies.push(channel.execute(call, wait));
    }
    Some(wire::encode_replies(join_all(replies).await))
}
