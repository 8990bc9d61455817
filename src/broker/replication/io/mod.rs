//! The I/O threads of one log directory. A slow disk delays only the jobs of its own directory.

mod backlog;
mod policy;
mod queue;
mod writeback;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use ottla_core::{
    base::{Blocking, PoolUsage, TopicPartition},
    config::{BudgetConfig, RepairConfig},
};
use ottla_limits::stall::{RecordReader, StallDetector};
use ottla_log::{DiskId, Log, LogDirectory, Space};
use ottla_metadata::{ConfigResource, MetadataImage};
use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) use self::backlog::BacklogShare;
use self::{backlog::Backlog, policy::Policy, queue::Queues, writeback::Writeback};
use super::{Partitions, partition::StartCheckpoints, stages::Stages, tail_cache::memory_scale};

/// The longest that an append or a flush takes on a working disk.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(10);
/// A disk counts as stalled for [`STALL_MEMORY`] after an append or a flush has taken this long.
const STALL_TIME: Duration = Duration::from_millis(500);
const STALL_MEMORY: Duration = Duration::from_secs(30);
/// A directory has one appender for every two cores, up to this many.
const APPENDERS_MAX: usize = 4;
/// Syncs of several files overlap in the file system, so more threads than cores pay off.
const FLUSH_THREADS: usize = 8;
/// The write buffers of a node take this much for each GiB of its memory limit.
const BUFFER_UNIT_BYTES: usize = 16 << 20;
const READ_THREADS: usize = 8;
const BACKGROUND_THREADS: usize = 4;
/// How long a request or task waits for the free space of a directory.
const SPACE_TIMEOUT: Duration = Duration::from_secs(5);

/// A log directory with its thread pools.
#[derive(Debug)]
pub struct DirectoryIo {
    /// Weak, so that a replica that outlives its node does not keep the directory locked.
    directory: Weak<LogDirectory>,
    disk: DiskId,
    /// Appends and journal commits.
    write: Blocking,
    /// Syncs and truncations that an acknowledgement waits for.
    pub(crate) flush: Blocking,
    /// Reads and lookups that may miss the page cache.
    pub read: Blocking,
    /// The same threads, for the reads that a client or a follower waits for.
    pub reader: Arc<RecordReader>,
    /// Compaction, retention, checkpoints, and loading, creating, moving and deleting logs.
    pub background: Blocking,
    appenders_max: usize,
    /// Never held over I/O.
    queues: Mutex<Queues>,
    policy: Mutex<Policy>,
    writeback: Mutex<Writeback>,
    stages: Stages,
    pub(super) backlog: Arc<Backlog>,
    has_journal: AtomicBool,
    /// The latest setting, or `u64::MAX` before the first.
    quarantine_bytes: AtomicU64,
    pub(super) start_checkpoints: StartCheckpoints,
    space_queries: StallDetector,
    stalled_at: Mutex<Option<Instant>>,
    /// The replicas that may have segments to remove before the next periodic check, and whether
    /// their records are to expire by time too.
    pub retention_requests: Mutex<BTreeMap<TopicPartition, bool>>,
}

impl DirectoryIo {
    /// The pools of the directory at position `index` in `log.dirs`.
    pub(super) fn new(
        index: usize,
        directory: &Arc<LogDirectory>,
        like: &Blocking,
        stages: &Stages,
    ) -> Arc<Self> {
        let pool = |name: &str, threads| like.sibling(&format!("dir{index}-{name}"), threads);
        let appenders_max = (like.parallelism() / 2).clamp(1, APPENDERS_MAX);
        let read = pool("read", READ_THREADS);
        Arc::new(Self {
            directory: Arc::downgrade(directory),
            disk: directory.disk_id(),
            // One more thread each, for the journal's commits and for reclaiming its files.
            write: pool("write", appenders_max + 1),
            flush: pool("flush", FLUSH_THREADS + 1),
            appenders_max,
            queues: Mutex::default(),
            policy: Mutex::default(),
            writeback: Mutex::default(),
            stalled_at: Mutex::default(),
            stages: stages.clone(),
            backlog: Arc::default(),
            has_journal: AtomicBool::new(false),
            quarantine_bytes: AtomicU64::new(u64::MAX),
            reader: Arc::new(RecordReader::new(read.clone())),
            read,
            background: pool("bg", BACKGROUND_THREADS),
            start_checkpoints: StartCheckpoints::default(),
            space_queries: StallDetector::new(SPACE_TIMEOUT),
            retention_requests: Mutex::default(),
        })
    }

    pub(super) fn stores(&self, log: &Log) -> bool {
        self.disk == log.disk_id()
    }

    /// Whether an append or a flush has been unfinished for [`HANG_TIMEOUT`].
    pub(super) fn hangs(&self) -> bool {
        self.queues.lock().oldest_job().is_some_and(|scheduled| scheduled.elapsed() > HANG_TIMEOUT)
    }

    pub(super) fn appends_hang(&self, timeout: Duration) -> bool {
        self.append_wait() > timeout
    }

    /// How long the oldest unfinished append has waited.
    pub(super) fn append_wait(&self) -> Duration {
        self.queues.lock().oldest_append().map_or(Duration::ZERO, |scheduled| scheduled.elapsed())
    }
}

impl Partitions {
    /// Each log directory with the space on its volume, or `None` if it has failed, reports no size or
    /// does not respond within [`SPACE_TIMEOUT`].
    pub async fn spaces(&self) -> Vec<(Arc<LogDirectory>, Option<Space>)> {
        self.query_spaces(|directory| directory.space().ok()).await
    }

    /// Like [`Self::spaces`], but for placing replicas; see [`LogDirectory::space_limit`].
    pub async fn space_limits(&self) -> Vec<(Arc<LogDirectory>, Option<Space>)> {
        self.query_spaces(|directory| directory.space_limit().ok()).await
    }

    async fn query_spaces(
        &self,
        measure: fn(&LogDirectory) -> Option<Space>,
    ) -> Vec<(Arc<LogDirectory>, Option<Space>)> {
        let query = |(io, directory): (&Arc<DirectoryIo>, &Arc<LogDirectory>)| {
            let io = Arc::clone(io);
            let directory = Arc::clone(directory);
            async move {
                let queried = Arc::clone(&directory);
                let space = io.space_queries.try_run(&io.read, move || measure(&queried)).await;
                (directory, space.flatten())
            }
        };
        join_all(self.shared.io.iter().zip(self.directories()).map(query)).await
    }

    pub fn stages(&self) -> &Stages {
        &self.shared.metrics.stages
    }

    /// The thread pools of one of this node's log directories.
    pub fn io_of(&self, directory: &LogDirectory) -> &Arc<DirectoryIo> {
        let io = self.shared.io.iter().find(|io| io.disk == directory.disk_id());
        io.expect("the directory belongs to this node")
    }

    /// For each log directory, numbers that change when its writes and its reads make progress, or
    /// `None` if nothing waits. It never blocks: a locked queue yields a constant.
    pub fn io_progress(&self) -> impl Iterator<Item = (Option<u64>, Option<u64>)> {
        self.shared.io.iter().map(|io| {
            // The watchdog calls this from the control runtime, which must not wait for a data
            // thread.
            let write =
                io.queues.try_lock().map_or(Some(u64::MAX), |queues| queues.oldest_job_number());
            (write, io.read.progress())
        })
    }

    /// The load of every log directory's thread pools.
    pub fn pool_usage(&self) -> Vec<PoolUsage> {
        let pools =
            self.shared.io.iter().flat_map(|io| [&io.write, &io.flush, &io.read, &io.background]);
        let mut usage: Vec<PoolUsage> = pools.filter_map(Blocking::usage).collect();
        // Pools that could not start a thread share their parent.
        usage.sort_by(|a, b| a.name.cmp(&b.name));
        usage.dedup_by(|a, b| a.name == b.name);
        usage
    }

    /// Whether a write to some log directory hangs.
    #[must_use]
    pub fn disk_hangs(&self) -> bool {
        self.shared.io.iter().any(|io| io.hangs())
    }

    /// Samples the disks for [`Self::has_stalled`].
    pub fn note_stalls(&self) {
        for io in &self.shared.io {
            let oldest = io.queues.lock().oldest_job();
            if oldest.is_some_and(|scheduled| scheduled.elapsed() > STALL_TIME)
                || io.reader.is_stalled()
            {
                *io.stalled_at.lock() = Some(Instant::now());
            }
        }
    }

    /// Whether a log directory's disk is stalled, or was so recently.
    pub fn has_stalled(&self) -> bool {
        self.note_stalls();
        let mut times = self.shared.io.iter().filter_map(|io| *io.stalled_at.lock());
        times.any(|stalled_at| stalled_at.elapsed() < STALL_MEMORY)
    }

    /// Applies the bound of the quarantine.
    pub(super) fn configure_repair(&self, image: &MetadataImage) {
        let node = &self.config.node;
        let broker = image.config_map(&ConfigResource::broker(node.node_id));
        let cluster_default = image.config_map(&ConfigResource::all_brokers());
        let config = RepairConfig::resolve(node.layers(&broker, &cluster_default));
        let bytes = u64::try_from(config.quarantine_bytes).unwrap_or(0);
        for io in &self.shared.io {
            if io.quarantine_bytes.swap(bytes, Ordering::Relaxed) != bytes {
                let own = Arc::clone(io);
                io.background.spawn(move || {
                    let Some(directory) = own.directory.upgrade() else { return };
                    // Jobs may run in any order, so each applies the latest value. A failure takes
                    // the directory offline, which logs it.
                    let bytes = own.quarantine_bytes.load(Ordering::Relaxed);
                    drop(directory.set_quarantine_bytes(bytes));
                });
            }
        }
    }

    /// Applies the bound of the quarantine, and enables the journals on the first call.
    pub(super) fn enable_journals(&self, image: &MetadataImage) {
        self.configure_repair(image);
        for (io, directory) in self.shared.io.iter().zip(self.directories()) {
            if io.has_journal.swap(true, Ordering::Relaxed) {
                continue;
            }
            let directory = Arc::clone(directory);
            let bytes = self.config.node.journal_bytes();
            let (high, low) = self.config.incarnation.as_u64_pair();
            let memory = BudgetConfig::resolve(self.config.node.layers(&(), &()));
            let buffer_bytes = memory_scale(&memory) * BUFFER_UNIT_BYTES / self.shared.io.len();
            let own = Arc::clone(io);
            io.flush.spawn(move || {
                // A failure takes the directory offline, which logs it.
                drop(directory.enable_journal(bytes, high ^ low));
                own.policy.lock().plan().apply_to(&directory);
                directory.buffering().set_memory(buffer_bytes as u64);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    //! Appends and flushes through a directory's queues, on simulated disks.
    //!
    //! The test named `cost_*` guards the speed of the produce path. It counts writes, syncs and
    //! allocations for a fixed input, so it does not depend on timing.

    use std::sync::Arc;

    use bytes::Bytes;
    use futures::future::join_all;
    use ottla_core::{
        base::{Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, TopicPartition},
        protocol::batch::{BatchBuilder, BatchOptions, NewRecord, Producer},
    };
    use ottla_log::{Dir as _, Origin, SimDir, SimOperation};

    use crate::{
        Acks, AppendError, Carrier, Partition, Partitions,
        tests::{NOW_MS, image, opened},
    };

    const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(7));

    async fn node(dir: &SimDir, partitions: i32) -> Partitions {
        opened(std::slice::from_ref(dir), &image(TOPIC, partitions)).await
    }

    fn partition(node: &Partitions, index: i32) -> Arc<Partition> {
        node.lookup(TopicPartition { topic: TOPIC, partition: PartitionIndex(index) }).unwrap()
    }

    /// One record of an idempotent producer.
    fn batch(base_sequence: i32) -> Bytes {
        let producer = Producer { id: ProducerId(5), epoch: ProducerEpoch(0), base_sequence };
        let mut builder = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
        builder.push(&NewRecord {
            timestamp_ms: NOW_MS,
            value: Some(b"v"),
            ..NewRecord::default()
        });
        builder.build().unwrap().bytes().clone()
    }

    /// Queues the batches in every partition before any is written, and returns their base offsets.
    async fn produce(to: &[Arc<Partition>], batches: &[Bytes]) -> Vec<Result<i64, AppendError>> {
        let appends = batches.iter().flat_map(|batch| {
            to.iter().map(|partition| {
                partition.append(vec![batch.clone()], Carrier::default(), Acks::All, Origin::Client)
            })
        });
        let outcomes = join_all(appends).await.into_iter();
        outcomes.map(|outcome| outcome.unwrap().map(|appended| appended.base_offset.0)).collect()
    }

    #[test]
    fn cost_of_produce_is_one_write_and_one_sync_for_all_partitions() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let dir = SimDir::named("-a");
        let node = runtime.block_on(node(&dir, 200));
        let all: Vec<_> = (0..200).map(|index| partition(&node, index)).collect();
        let count = || [SimOperation::Write, SimOperation::Sync].map(|kind| dir.operations(kind));
        let cost = |sequences: std::ops::Range<i32>| {
            let (before, batches) = (count(), sequences.map(batch).collect::<Vec<_>>());
            let allocations = allocation_counter::measure(|| {
                assert!(runtime.block_on(produce(&all, &batches)).iter().all(Result::is_ok));
            });
            (count()[0] - before[0], count()[1] - before[1], allocations.count_total)
        };
        assert_eq!(cost(0..1).1, 1, "new logs share a sync of the volume");
        cost(1..2);

        // The journal takes one write, and one more if it is extended.
        let (writes, syncs, _) = cost(2..3);
        assert!((201..=202).contains(&writes) && syncs == 1, "{writes} writes, {syncs} syncs");

        let directory = &node.directories()[0];
        directory.set_buffering(true).unwrap();
        let reads = dir.operations(SimOperation::Read);
        let (writes, syncs, allocations) = cost(3..4);
        assert_eq!(dir.operations(SimOperation::Read), reads, "a commit reads nothing back");
        assert!(writes <= 2 && syncs == 1, "{writes} writes, {syncs} syncs");
        assert!(allocations <= 200 * 17, "{allocations} allocations");
        let (writes, syncs, allocations) = cost(4..9);
        assert!(writes <= 2 && syncs == 1, "{writes} writes, {syncs} syncs");
        assert!(allocations <= 1_000 * 8, "{allocations} allocations");
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_directory_frees_its_journal_in_the_background_and_survives_a_power_cut() {
        let dir = SimDir::named("-a");
        let before = node(&dir, 3).await;
        let all: Vec<_> = (0..3).map(|index| partition(&before, index)).collect();
        let directory = &before.directories()[0];
        directory.set_buffering(true).unwrap();
        for sequence in 0..6 {
            assert!(produce(&all, &[batch(sequence)]).await.iter().all(Result::is_ok));
            if sequence == 2 {
                before.checkpoint();
                assert!(
                    directory.journal().has_retired() && all[0].log().recovery_point() < Offset(3)
                );
            }
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
        assert!(!directory.journal().has_retired());
        assert!(all.iter().all(|partition| partition.log().recovery_point() == Offset(4)));
        dir.crash(1);
        let after = node(&dir, 3).await;
        assert!((0..3).all(|index| partition(&after, index).log().log_end_offset() == Offset(6)));
    }

    #[tokio::test(start_paused = true)]
    async fn queued_appends_get_their_own_outcomes() {
        let node = node(&SimDir::named("-a"), 1).await;
        let to = [partition(&node, 0)];
        let offsets =
            |outcomes: Vec<Result<i64, _>>| outcomes.into_iter().map(Result::ok).collect();
        let merged: Vec<_> = offsets(produce(&to, &[0, 1, 2].map(batch)).await);
        assert_eq!(merged, [0, 1, 2].map(Some));
        let with_retries: Vec<_> = offsets(produce(&to, &[3, 1, 4, 4].map(batch)).await);
        assert_eq!(with_retries, [3, 1, 4, 4].map(Some));
        let with_gap = produce(&to, &[5, 9, 6].map(batch)).await;
        assert!(matches!(
            with_gap[..],
            [
                Ok(5),
                Err(AppendError::Log(ottla_log::AppendError::OutOfOrderSequence { .. })),
                Ok(6)
            ]
        ));
        assert_eq!(to[0].log().log_end_offset(), Offset(7));
    }

    #[tokio::test(start_paused = true)]
    async fn journaled_appends_survive_a_power_cut() {
        for seed in 0..8 {
            let dir = SimDir::named("-a");
            let before = node(&dir, 1).await;
            for sequence in 0..3 {
                produce(&[partition(&before, 0)], &[batch(sequence)]).await[0].clone().unwrap();
            }
            let files = dir.list("").unwrap();
            assert!(files.iter().any(|file| file.name.contains("journal")));
            dir.crash(seed);
            assert_eq!(partition(&node(&dir, 1).await, 0).log().log_end_offset(), Offset(3));
        }
    }
}
