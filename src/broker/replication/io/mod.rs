//! The I/O threads of one log directory. A slow disk delays only the jobs of its own directory.

mod backlog;
mod policy;
mod queue;
#[cfg(test)]
mod tests;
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
        self.queues.lock().oldest_append().is_some_and(|scheduled| scheduled.elapsed() > timeout)
    }

    /// Whether an append has been unfinished for `append_timeout`, or a read of records hangs.
    pub(super) fn holds_clients(&self, append_timeout: Duration) -> bool {
        self.appends_hang(append_timeout) || self.reader.is_stalled()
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

    /// Whether some log directory [holds its clients](DirectoryIo::holds_clients).
    pub fn disk_holds_clients(&self, append_timeout: Duration) -> bool {
        self.shared.io.iter().any(|io| io.holds_clients(append_timeout))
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
                directory.set_buffer_memory(buffer_bytes as u64);
            });
        }
    }
}
