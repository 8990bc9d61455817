//! One replica of a partition on this node: the shell around the cores of leader and follower.
//!
//! State: the log ([`ReplicaStorage`]), and behind one lock the role and the requests that wait
//! ([`ReplicaState`]). [`Partition`] has the steps that need both, or that start I/O. The lock is
//! held for moments only, never over a write, a flush or a wait.
//!
//! Invariants:
//! - The log has one writer at a time (`writing`): the leader's appender, or the follower's
//!   appender or truncation. A role change waits for it, so that no write of a former role reaches
//!   the log.
//! - A result from the log is passed to a core under the lock, and only to the role that requested
//!   it.
//! - Fetches are notified of a change before it is acknowledged. The lock does not order the two,
//!   because a fetch session reads only the partitions that have notified it.

mod append;
mod appender;
mod arrivals;
mod deletion;
mod exchange;
mod fetch;
mod flush;
mod following;
mod history;
mod leading;
mod lost_tail;
mod mirror;
mod rebuild;
mod restore;
mod role;
mod slow_replicas;
mod standing;
mod state;
mod storage;
#[cfg(test)]
mod tests;
mod tiering;

mod transactions;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use ottla_core::{
    base::{Clock, LogLimit, NodeId, Offset, TopicPartition},
    config::TopicConfig,
    link::MirrorPartition,
};
use ottla_log::Log;
use ottla_tiering::tier_reader::TierReader;
use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) use self::deletion::StartCheckpoints;
pub use self::{
    append::Carrier,
    fetch::{FetchError, Fetched, Isolation, Offsets, PartitionRead, ReadRequest, Records, Source},
    state::ReplicaState,
    storage::ReplicaStorage,
    transactions::{TxnGuard, TxnProtocol},
};
use self::{
    appender::AppendQueue, deletion::WaitingDeletions, flush::Flusher, following::Replicated,
    role::Role, transactions::TxnGuards,
};
pub(super) use self::{
    flush::FlushRequest,
    leading::{FinishedRead, LogRead, Turn},
    role::Assignment,
    standing::Standing,
};
use super::{
    Metrics,
    alter::IsrQuestions,
    deadlines::Deadlines,
    io::{BacklogShare, DirectoryIo},
    isr_log::IsrLog,
    leader::{FollowerStatus, SlowPolicy},
    rejections::Rejections,
    streams::{Downstream, Upstreams},
    subscription::Subscribe,
    tail::TailMemory,
    throttle::Throttles,
    topic_traffic::TopicTraffic,
    waiting::{WaitingFetches, WaitingWrites},
};

/// When a producer receives the response to its write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acks {
    /// Never.
    None,
    /// Once the leader holds it.
    Leader,
    /// Once every replica of the ISR holds it.
    All,
}

/// Where an append went.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the first record, or of the first time it was written.
    pub base_offset: Offset,
    /// The stamped time, where the topic has LogAppendTime.
    pub log_append_time_ms: Option<i64>,
    /// The log start offset.
    pub log_start_offset: Offset,
}

/// Why an append was not acknowledged.
#[derive(Debug, Clone, thiserror::Error)]
pub enum AppendError {
    /// Another node leads, or none. If the append was in flight, its outcome is unknown.
    #[error("this node is not the partition's leader")]
    NotLeader,
    /// Refused: fewer replicas are in sync than `min.insync.replicas`.
    #[error("fewer replicas are in sync than min.insync.replicas requires")]
    NotEnoughReplicas,
    /// The batch does not continue its producer's sequence, and an earlier batch may still be
    /// retried. The producer is to retry this one too.
    #[error("an earlier batch from this producer may be outstanding: resend the batches in order")]
    OutOfTurn,
    /// The log refused or failed.
    #[error(transparent)]
    Log(#[from] ottla_log::AppendError),
    /// A marker ended the batch's transaction before the batch could be appended.
    #[error("the batch's transaction has already ended in this partition: abort it and retry")]
    TransactionEnded,
    /// Only a cluster link writes to the partition until it is promoted.
    #[error("the topic is a read-only mirror; write to its source, or promote it first")]
    ReadOnlyMirror,
}

/// How far a follower is behind its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lag {
    /// Records that it has not acknowledged.
    pub records: u64,
    /// About how many bytes they have.
    pub bytes: u64,
    /// For how long it has not had everything.
    pub time_ms: u64,
}

/// A replica of a partition: its log, and what its role makes of it.
#[derive(Debug)]
pub struct Partition {
    traffic: Arc<TopicTraffic>,
    storage: ReplicaStorage,
    shared: Arc<Shared>,
    state: ReplicaState,
    txn_guards: TxnGuards,
    /// Held on a blocking thread from a deletion's checks to its end, and while the log applies a
    /// mirror state. Taken before `state`.
    deleting: Mutex<()>,
}

/// What the lock of [`ReplicaState`] protects.
#[derive(Debug)]
struct Inner {
    role: Role,
    /// The role to start once the log's current writer has finished.
    next_role: Option<Assignment>,
    /// The mirror state of the role, or of the next one if there is none.
    mirror: Option<Box<MirrorPartition>>,
    standing: Standing,
    is_repairing: bool,

    /// A change to the log is queued or in progress.
    writing: bool,
    /// No new writer may start, because another log is replacing this one.
    held: bool,
    /// Subscriptions for leader epochs that this node has not applied yet.
    early: BTreeMap<NodeId, (Arc<Downstream>, Subscribe)>,
    /// It has followed, or lost its tail or its disk, since it last led.
    may_lack_records: bool,
    /// The log has records from before this process, and the replica has not been in sync since.
    may_be_restored: bool,
    config: Arc<TopicConfig>,
    appends: AppendQueue,
    /// The follower's append that waits for the directory's appender.
    replicated: Option<Replicated>,
    /// The pushed bytes that are not appended yet.
    backlog: Option<BacklogShare>,
    /// Until then, producers may have batches in flight to a previous leader.
    new_leader_until_ms: u64,
    flusher: Flusher,
    flushed: Offset,
    /// The end of what is known to be committed, in whatever role.
    high_watermark: Offset,
    /// Bytes appended since the high watermark last rose.
    uncommitted_bytes: i64,
    writes: WaitingWrites,
    fetches: WaitingFetches,
    deletions: WaitingDeletions,
    /// When the core's timer fires.
    deadline_ms: Option<u64>,
}

/// The state that all partitions of a node share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) node: NodeId,
    /// What the cores count their milliseconds from.
    pub(super) origin: Instant,
    pub(super) clock: Arc<dyn Clock>,
    /// One entry for each log directory.
    pub(super) io: Vec<Arc<DirectoryIo>>,
    pub(super) metrics: Metrics,
    pub(super) replica_lag_time_max_ms: u64,
    pub(super) tails: TailMemory,
    pub(super) deadlines: Deadlines,
    pub(super) rejections: Rejections,
    /// Limits the log lines about invalid pushes and oversized histories.
    pub(super) misfits: LogLimit,
    /// Followers that lack disk space.
    pub(super) full_disks: LogLimit,
    pub(super) questions: IsrQuestions,
    pub(super) isr_log: IsrLog,
    pub(super) upstreams: Upstreams,
    pub(super) throttles: Arc<Throttles>,
    /// The controller has not answered this node for a while.
    pub(super) out_of_touch: AtomicBool,
    /// This node is fenced, and has not applied that yet.
    pub(super) is_replaced: AtomicBool,
    pub(super) slow_policy: Mutex<SlowPolicy>,
    /// Unset on a node without an object store.
    pub(super) tier_reader: OnceLock<TierReader>,
    /// Reads of evicted records on such a node.
    pub(super) missing_store: LogLimit,
}

impl Shared {
    pub(super) fn now_ms(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(super) fn is_out_of_touch(&self) -> bool {
        self.out_of_touch.load(Ordering::Relaxed)
    }
}

impl Partition {
    pub(super) fn new(
        id: TopicPartition,
        topic: Arc<str>,
        log: Arc<Log>,
        high_watermark: Offset,
        config: Arc<TopicConfig>,
        shared: Arc<Shared>,
    ) -> Arc<Self> {
        let flushed = log.flushed_offset();
        // The checkpoint may be stale or missing, and the log may have lost its tail. Records below
        // the local start were committed, or they would not have been deleted or evicted.
        let high_watermark = high_watermark.max(log.local_start_offset()).min(log.log_end_offset());
        // Recovery remembers every transaction that it replayed.
        log.producers().high_watermark_moved(high_watermark);
        let inner = Inner {
            role: Role::Idle,
            next_role: None,
            mirror: None,
            standing: Standing::default(),
            is_repairing: false,

            writing: false,
            held: false,
            early: BTreeMap::new(),
            config,
            appends: AppendQueue::default(),
            replicated: None,
            backlog: None,
            may_lack_records: false,
            may_be_restored: log.local_start_offset() < log.log_end_offset(),
            new_leader_until_ms: 0,
            flusher: Flusher::default(),
            flushed,
            high_watermark,
            uncommitted_bytes: 0,
            writes: WaitingWrites::after(log.log_end_offset()),
            fetches: WaitingFetches::default(),
            deletions: WaitingDeletions::default(),
            deadline_ms: None,
        };
        let storage = ReplicaStorage::new(id, topic, log, Arc::clone(&shared));
        let state = ReplicaState::new(inner);
        let txn_guards = TxnGuards::default();
        let deleting = Mutex::default();
        let traffic = shared.metrics.topics.counters(id.topic);
        Arc::new(Self { traffic, storage, shared, state, txn_guards, deleting })
    }

    /// Its records, local and evicted.
    pub const fn storage(&self) -> &ReplicaStorage {
        &self.storage
    }

    /// Its role, offsets and waiting requests.
    pub const fn state(&self) -> &ReplicaState {
        &self.state
    }

    /// The partition's identity.
    #[must_use]
    pub const fn id(&self) -> TopicPartition {
        self.storage.id()
    }

    /// Its topic's name.
    #[must_use]
    pub const fn topic(&self) -> &Arc<str> {
        self.storage.topic()
    }

    /// The traffic counters of its topic.
    pub fn traffic(&self) -> &TopicTraffic {
        &self.traffic
    }

    /// Its log, until it moves to another directory.
    #[must_use]
    pub fn log(&self) -> Arc<Log> {
        self.storage.log()
    }

    /// The thread pools of the directory that currently stores the log.
    pub fn io(&self) -> &Arc<DirectoryIo> {
        self.storage.io()
    }

    /// Whether this node leads according to its metadata, but another probably does by now. Clients
    /// should ask other nodes instead of waiting here.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.state.lock().is_cut_off(&self.shared)
    }

    /// How far the followers are behind, where this node leads.
    #[must_use]
    pub fn lags(&self) -> Vec<(NodeId, Lag)> {
        let now_ms = self.shared.now_ms();
        let (end, followers) = {
            let inner = self.state.lock();
            let Some(leader) = inner.role.leader() else { return Vec::new() };
            (leader.log_end_offset(), leader.followers().collect::<Vec<_>>())
        };
        // The byte counts come from the log, after the partition's lock is released.
        let lag = |follower: FollowerStatus| {
            let start = self.log().local_start_offset();
            let held = follower.acknowledged.unwrap_or(start).max(start);
            if held >= end {
                return (follower.node, Lag::default());
            }
            let lag = Lag {
                records: end.since(held).unsigned_abs(),
                bytes: self.log().segments().bytes_from(held),
                time_ms: now_ms.saturating_sub(follower.caught_up_ms),
            };
            (follower.node, lag)
        };
        followers.into_iter().map(lag).collect()
    }

    /// Time has passed for its core.
    pub(super) fn handle_deadline(self: &Arc<Self>) {
        let now_ms = self.shared.now_ms();
        let mut inner = self.state.lock();
        // So that `note_deadline` registers the next deadline, although it is later than this one.
        inner.deadline_ms = None;
        if let Role::Leading(leading) = &mut inner.role {
            leading.core.handle_time(now_ms);
            self.lead_on(&mut inner);
        }
        self.follow_on(inner);
    }
}

impl Inner {
    /// Ends every step of a core: notifies the fetches that it affects, and schedules its timer.
    fn note_deadline(&mut self, storage: &ReplicaStorage, shared: &Shared) {
        self.notify_fetches(storage);
        let deadline_ms = match &self.role {
            Role::Idle => None,
            Role::Leading(leading) => leading.core.next_deadline_ms(),
            Role::Following(following) => following.core.next_deadline_ms(),
        };
        // A deadline that moves later is not registered again. The old one fires early and does no
        // harm, and appends stay off the lock that all partitions share.
        if let Some(at_ms) = deadline_ms
            && self.deadline_ms.is_none_or(|known_ms| at_ms < known_ms)
        {
            let former_ms = self.deadline_ms.replace(at_ms);
            shared.deadlines.set(storage.id(), former_ms, at_ms);
        }
    }
}
