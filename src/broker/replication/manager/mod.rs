//! The replica manager: all replicas of this node. `reconcile` keeps them in line with the metadata.

pub(super) mod directories;
mod found;
pub(super) mod log_reports;
pub(super) mod moves;
mod overdue;
pub(super) mod reconcile;
pub(super) mod replacement;
pub(super) mod replicas;
mod samples;
pub(super) mod strays;
#[cfg(test)]
mod tests;
pub(super) mod topic_configs;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ottla_core::{
    base::{
        Blocking, BlockingStopped, BrokerEpoch, Clock, DirectoryId, LogLimit, Offset,
        TopicPartition,
    },
    config::{BrokerConfig, BudgetConfig, NodeConfig},
};
use ottla_log::LogDirectory;
use ottla_tiering::tier_reader::TierReader;
use ottla_transport::{Stream, StreamClass};
use parking_lot::{Mutex, RwLock};
use tokio::{sync::watch, time::Instant};
use tracing::{error, warn};
use uuid::Uuid;

use self::{log_reports::Pending, moves::Moves, overdue::Overdue, replicas::Replicas};
use super::{
    Metrics, Misplaced, Opener, Partition,
    alter::IsrQuestions,
    deadlines::Deadlines,
    io::DirectoryIo,
    leader::SlowPolicy,
    partition::Shared,
    streams::{self, Upstreams},
    tail::TailMemory,
    throttle::Throttles,
};

/// What the partitions of a node are built on.
pub struct PartitionsConfig {
    /// This node.
    pub node: Arc<NodeConfig>,
    /// Its log directories, opened but without logs.
    pub directories: Vec<Arc<LogDirectory>>,
    /// Tells the time.
    pub clock: Arc<dyn Clock>,
    /// Where flushes and files are handled.
    pub blocking: Blocking,
    /// What partitions count.
    pub metrics: Metrics,
    /// Names this process: it acts on its own registration only.
    pub incarnation: Uuid,
    /// Opens streams to the nodes that lead what this one follows.
    pub opener: Opener,
}

/// The log directories could not be read.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The node is stopping.
    #[error(transparent)]
    Stopped(#[from] BlockingStopped),
}

/// Why a new replica's log is not created yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    FullDisk,
    /// See `overdue`.
    SlowDisk,
}

/// The replicas of this node.
pub struct Partitions {
    pub(super) config: PartitionsConfig,
    pub(super) shared: Arc<Shared>,
    pub(super) broker_epoch: Mutex<Option<BrokerEpoch>>,
    pub(super) online: Replicas,
    /// The replicas of compacted topics, so that the cleaner need not scan the others.
    pub(super) compacted: Mutex<BTreeSet<TopicPartition>>,
    /// Replicas that the image gives to this node and that no directory can serve.
    pub(super) offline: RwLock<BTreeSet<TopicPartition>>,
    /// New replicas whose logs cannot be created yet.
    postponed: Mutex<BTreeMap<TopicPartition, Obstacle>>,
    overdue: Overdue,
    /// The logs that are there were looked for: what appears from now on is new.
    pub(super) opened: AtomicBool,
    pub(super) failures: Arc<watch::Sender<usize>>,
    pub(super) misplaced: watch::Sender<Misplaced>,
    /// Replicas that begin anew in another directory, with their size, until they have arrived.
    pub(super) placed: Mutex<BTreeMap<TopicPartition, (DirectoryId, u64)>>,
    pub(super) moves: Moves,
    pub(super) reports: Pending,
    has_faulty_disk: AtomicBool,
    /// The bytes in the whole cluster of each tenant that has a storage limit.
    pub(super) tenant_usage: RwLock<BTreeMap<String, u64>>,
}

impl std::fmt::Debug for Partitions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Partitions").field("node", &self.shared.node).finish_non_exhaustive()
    }
}

impl Partitions {
    /// No replicas yet; [`Partitions::open`] brings them.
    #[must_use]
    pub fn new(config: PartitionsConfig) -> Self {
        let lag_ms = config.broker().replica_lag_time_max_ms;
        let throttles = Throttles::new(&config.metrics);
        let directories = config.directories.iter().enumerate();
        let blocking = &config.blocking;
        let stages = &config.metrics.stages;
        let io = directories.map(|(index, one)| DirectoryIo::new(index, one, blocking, stages));
        let shared = Shared {
            node: config.node.node_id,
            origin: Instant::now(),
            clock: Arc::clone(&config.clock),
            io: io.collect(),
            metrics: config.metrics.clone(),
            replica_lag_time_max_ms: u64::try_from(lag_ms).unwrap_or(0),
            tails: TailMemory::new(&BudgetConfig::resolve(config.node.layers(&(), &()))),
            deadlines: Deadlines::default(),
            rejections: Default::default(),
            misfits: LogLimit::default(),
            full_disks: LogLimit::default(),
            tier_reader: Default::default(),
            missing_store: LogLimit::default(),
            questions: IsrQuestions::default(),
            isr_log: Default::default(),
            upstreams: Upstreams::new(Arc::clone(&config.opener), Arc::clone(&throttles)),
            throttles,
            out_of_touch: AtomicBool::new(false),
            is_replaced: AtomicBool::new(false),
            slow_policy: Mutex::new(SlowPolicy::OFF),
        };
        let failures = Arc::new(watch::Sender::new(0));
        for directory in &config.directories {
            let failures = Arc::clone(&failures);
            directory.on_offline(move |_| failures.send_modify(|count| *count += 1));
        }
        Self {
            config,
            shared: Arc::new(shared),
            broker_epoch: Mutex::default(),
            online: Replicas::default(),
            compacted: Mutex::default(),
            offline: RwLock::default(),
            postponed: Mutex::default(),
            overdue: Overdue::default(),
            opened: AtomicBool::new(false),
            failures,
            misplaced: watch::Sender::default(),
            placed: Mutex::default(),
            moves: Moves::default(),
            reports: Pending::default(),
            has_faulty_disk: AtomicBool::new(false),
            tenant_usage: RwLock::default(),
        }
    }

    /// Lets the replicas read their evicted records. Only the first call has an effect.
    pub fn set_tier_reader(&self, reader: TierReader) {
        drop(self.shared.tier_reader.set(reader));
    }

    /// The log directories.
    #[must_use]
    pub fn directories(&self) -> &[Arc<LogDirectory>] {
        &self.config.directories
    }

    /// Where files are handled.
    #[must_use]
    pub const fn blocking(&self) -> &Blocking {
        &self.config.blocking
    }

    /// A replica of this node.
    #[must_use]
    pub fn lookup(&self, id: TopicPartition) -> Option<Arc<Partition>> {
        self.online.get(id)
    }

    /// Whether the controller has not answered this node for a while.
    #[must_use]
    pub fn is_out_of_touch(&self) -> bool {
        self.shared.is_out_of_touch()
    }

    /// Records whether the controller responds to this node. While it does not, other nodes may
    /// have taken over its leaderships. A partition that also misses an ISR member then redirects
    /// its clients, whose writes might never commit. Committed records are still served.
    pub fn set_out_of_touch(&self, is_so: bool) {
        let was_so = self.shared.out_of_touch.swap(is_so, Ordering::Relaxed);
        if is_so && !was_so {
            // Fails the requests that are waiting already. New ones check the flag themselves.
            self.all().iter().for_each(Partition::handle_deadline);
        }
    }

    /// While set, every leader rejects appends, which it would later truncate. Takes no lock.
    pub fn set_replaced(&self, is_replaced: bool) {
        self.shared.is_replaced.store(is_replaced, Ordering::Relaxed);
    }

    /// Whether a log directory was full or hung at the last check. Takes no lock.
    pub fn has_faulty_disk(&self) -> bool {
        self.has_faulty_disk.load(Ordering::Relaxed)
    }

    pub fn set_faulty_disk(&self, is_faulty: bool) {
        self.has_faulty_disk.store(is_faulty, Ordering::Relaxed);
    }

    /// Whether the replica should be here but its log directory has failed.
    #[must_use]
    pub fn is_offline(&self, id: TopicPartition) -> bool {
        self.offline.read().contains(&id)
    }

    /// Why the replica's log is not created yet, if it is postponed.
    pub(crate) fn obstacle(&self, id: TopicPartition) -> Option<Obstacle> {
        self.postponed.lock().get(&id).copied()
    }

    pub fn is_postponed(&self, id: TopicPartition) -> bool {
        self.obstacle(id).is_some()
    }

    /// Whether [`Self::create_postponed`] has work.
    pub fn has_postponed(&self) -> bool {
        !self.postponed.lock().is_empty() || !self.overdue.is_empty()
    }

    fn is_starting(&self) -> bool {
        !self.opened.load(Ordering::Relaxed)
    }

    pub(super) fn offline_ids(&self) -> Vec<TopicPartition> {
        self.offline.read().iter().copied().collect()
    }

    /// Drops a replica whose log is to be created again.
    pub(super) fn forget(&self, id: TopicPartition) {
        self.online.remove(id);
    }

    /// How many replicas should be here and could not be opened.
    #[must_use]
    pub fn offline_count(&self) -> usize {
        self.offline.read().len()
    }

    /// All replicas of this node that were opened.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<Partition>> {
        self.online.select(|_| true)
    }

    /// The open replicas of compacted topics.
    pub fn compacted(&self) -> Vec<Arc<Partition>> {
        self.compacted.lock().iter().filter_map(|id| self.lookup(*id)).collect()
    }

    /// Stops leading and following everywhere, which fails the waiting requests. The logs stay
    /// open.
    pub fn rest_all(&self) {
        for partition in self.all() {
            partition.rest();
        }
        self.shared.upstreams.stop();
    }

    /// Serves a stream that a follower has opened, until it ends.
    pub async fn serve(self: Arc<Self>, class: StreamClass, stream: Stream) {
        streams::serve(self, class, stream).await;
    }

    /// Whether the image that was followed last knows this process.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        self.broker_epoch().is_some()
    }

    /// The registration of this process, once there is one.
    pub fn broker_epoch(&self) -> Option<BrokerEpoch> {
        *self.broker_epoch.lock()
    }

    /// Writes the checkpoints of all directories. Blocks.
    pub fn checkpoint(&self) {
        self.working_directories().for_each(|directory| self.checkpoint_directory(directory));
    }

    /// Writes the checkpoints of one directory. Blocks.
    pub fn checkpoint_directory(&self, directory: &LogDirectory) {
        let high_watermarks = || {
            // A log that is being moved may belong to another directory after a crash.
            let moving: BTreeSet<_> = self.moves().iter().map(|one| one.partition().id()).collect();
            let known = self.all().into_iter().filter_map(|partition| {
                let log = partition.log();
                (directory.stores(&log) || moving.contains(&partition.id()))
                    .then(|| (log.name().to_owned(), partition.state().known_high_watermark()))
            });
            known.collect::<BTreeMap<String, Offset>>()
        };
        // These syncs raise the recovery points, which bounds recovery and lets closed segments be
        // compacted. A failure takes the directory offline and is logged there.
        if directory.buffering().is_on() {
            self.io_of(directory).checkpoint_gradually(directory);
        } else {
            drop(directory.reclaim_journal());
        }
        let unflushed = directory.logs().into_iter().filter(|log| log.has_unflushed_segments());
        unflushed.for_each(|log| drop(log.flush()));
        let elected = directory.logs().into_iter().filter(|log| log.epochs().needs_checkpoint());
        elected.for_each(|log| drop(log.checkpoint_epochs()));
        let written = directory
            .checkpoint()
            .and_then(|()| directory.checkpoint_high_watermarks(high_watermarks));
        if let Err(error) = written {
            warn!(directory = directory.location(), %error, "cannot write checkpoints");
        }
    }

    /// Closes all logs cleanly, so that the next start has nothing to recover. Blocks.
    pub fn close(&self) {
        self.rest_all();
        self.working_directories().for_each(|directory| self.close_directory(directory));
    }

    /// Like [`Self::close`], concurrently on each directory's threads.
    pub async fn shut_down(self: &Arc<Self>) -> Result<(), BlockingStopped> {
        self.rest_all();
        let close = |directory: &Arc<LogDirectory>| {
            let partitions = Arc::clone(self);
            let closed = Arc::clone(directory);
            self.io_of(directory).background.run(move || partitions.close_directory(&closed))
        };
        let closing: Vec<_> = self.working_directories().map(close).collect();
        futures::future::join_all(closing).await.into_iter().collect()
    }

    fn close_directory(&self, directory: &LogDirectory) {
        // The clean shutdown marker comes last.
        self.checkpoint_directory(directory);
        if directory.failure().is_none()
            && let Err(error) = directory.close()
        {
            let directory = directory.location();
            if error.is_no_space() {
                warn!(directory, %error, "no space for a clean shutdown; the next start recovers");
            } else {
                error!(directory, %error, "cannot close a log directory cleanly");
            }
        }
    }
}

impl PartitionsConfig {
    /// What cannot be changed while the node runs.
    pub(super) fn broker(&self) -> BrokerConfig {
        BrokerConfig::resolve(self.node.layers(&(), &()))
    }
}
