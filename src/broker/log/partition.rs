//! The log of one partition.
//!
//! Owns the segments, the offsets between which they are valid, the leader epochs and the state of
//! the producers. One `Appender` at a time changes its end, and each change becomes visible
//! atomically. Reads and one `Flusher` run concurrently with it. `write::locks` has the lock order.
//!
//! Invariants, which `invariants` checks as far as the state shows them:
//! - The log start offset and the recovery point are at most the log end offset. Either may be the
//!   higher one, because records can be deleted before they are flushed.
//! - These offsets decrease only if the generation rises, or a copy adopts its source's start.
//! - The records below the recovery point are on disk.
//! - Segments are ordered, and the last one takes appends.

use std::{
    io,
    sync::{Arc, atomic::AtomicBool},
};

use ottla_core::{
    base::{LeaderEpoch, Offset, TopicId},
    protocol::batch::HEADER_BYTES,
};
use parking_lot::Mutex;

use super::{
    RwLock,
    arrivals::ArrivalTracker,
    config::LogConfig,
    epochs::{EpochStart, Epochs},
    error::LogError,
    fs::{
        dir::File,
        disk::{Disk, DiskId},
    },
    integrity::{damage::LostTail, manifest::ManifestFile},
    invariants::StateLock,
    mirror::MirrorEpochs,
    producers::{ActiveProducer, Origin, Producers, producer_budget::ProducerCharges, undo::Undo},
    segment::{IndexLimits, Segment},
    write::{
        durable::{DirChanges, Durable},
        locks::WriteLocks,
    },
};

/// A partition's log.
#[derive(Debug)]
pub struct Log {
    pub(super) name: Arc<str>,
    /// Its name in the directory's checkpoints, which a future log has from the log that it copies.
    pub(super) key: Arc<str>,
    pub(super) topic_id: RwLock<TopicId>,
    pub(super) disk: Arc<Disk>,
    pub(super) config: RwLock<Arc<LogConfig>>,
    /// The log end offset when the log was opened. Earlier batches may be unvalidated.
    pub(super) end_at_open: Offset,
    pub(super) locks: WriteLocks,
    /// Whether a compaction runs.
    pub(super) compacting: AtomicBool,
    /// Whether a `Patch` exists.
    pub(super) patching: AtomicBool,
    pub(super) state: StateLock,
    pub(super) producer_charges: Mutex<ProducerCharges>,
    pub(super) manifest: ManifestFile,
    pub(super) dir_changes: DirChanges,
    /// See [`Self::set_unread`].
    pub(super) is_unread: AtomicBool,
    /// See [`Self::set_flushes_each_append`].
    pub(super) flushes_each_append: AtomicBool,
    /// Whether the checkpoint of leader epochs may be wrong.
    pub(super) epochs_dirty: AtomicBool,
    /// Whether that checkpoint only lacks epochs, which recovery finds in the segments that it checks.
    pub(super) epochs_behind: AtomicBool,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) log_start_offset: Offset,
    /// The offsets from the log start to this one are evicted. See [`State::local_start`].
    pub(super) evicted_below: Offset,
    /// The [`super::StoredCopy::incarnation`] that has the evicted records.
    pub(super) evicted_to: u64,
    /// No evicted record is newer than this, if that is known.
    pub(super) evicted_newest_ms: Option<i64>,
    /// The highest incarnation that this process has seen. The copies of earlier ones are deleted.
    pub(super) newest_copy: u64,
    pub(super) log_end_offset: Offset,
    /// The size of the active segment at `log_end_offset`.
    pub(super) active_bytes: u32,
    pub(super) recovery_point: Offset,
    pub(super) durable: Durable,
    pub(super) epochs: Epochs,
    pub(super) arrivals: ArrivalTracker,
    pub(super) producers: Producers,
    pub(super) undo: Undo,
    pub(super) mirror: MirrorEpochs,
    pub(super) lost_tail: Option<LostTail>,
    /// Raised whenever published bytes are truncated or replaced.
    pub(super) generation: u64,
    /// Raised whenever whole segments are removed from the front.
    pub(super) removals: u64,
    /// When the active segment was created.
    pub(super) rolled_ms: i64,
    /// The log end offset when the log was opened, if that followed a clean shutdown.
    pub(super) opened_clean_at: Option<Offset>,
    /// Set while the former segments may still exist. Checkpoints then count nothing as flushed.
    pub(super) is_starting_over: bool,
    pub(super) closed: bool,
}

impl State {
    pub(super) fn active(&self) -> &Arc<Segment> {
        self.segments.last().expect("a log always has a segment")
    }

    /// The segment that holds `offset`, or would.
    pub(super) fn segment_at(&self, offset: Offset) -> usize {
        self.segments.partition_point(|segment| segment.base <= offset).saturating_sub(1)
    }
}

/// How batches come to be appended.
#[derive(Debug, Clone, Copy)]
pub struct Append {
    /// Who wrote them. From `Replication` they keep their offsets and leader epochs, and from
    /// `Mirror` their offsets.
    pub origin: Origin,
    /// The epoch of the leader that takes them; not used for `Replication`.
    pub leader_epoch: LeaderEpoch,
    /// Where the topic has LogAppendTime: the time to stamp.
    pub log_append_time_ms: Option<i64>,
    /// Now.
    pub now_ms: i64,
}

/// The fixed part of a batch as the log holds it.
pub type StampedHeader = [u8; HEADER_BYTES];

/// What an append did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the first record.
    pub first_offset: Offset,
    /// Offset of the last record.
    pub last_offset: Offset,
    /// The stamped time, where the topic has LogAppendTime.
    pub log_append_time_ms: Option<i64>,
    /// The log start offset.
    pub log_start_offset: Offset,
    /// The batch was in the log already: the offsets are those of the first time.
    pub duplicate: bool,
}

/// A stretch of whole batches in a file.
#[derive(Debug, Clone)]
pub struct FileSlice {
    /// The file. Whoever holds it can read it, also when the log drops it.
    pub file: Arc<dyn File>,
    /// Where the batches begin.
    pub position: u64,
    /// How many bytes they have.
    pub len_bytes: u32,
    /// Whether more of the requested batches follow, which did not fit or are in another segment.
    pub is_cut: bool,
    pub(super) disk: Arc<Disk>,
    pub(super) segment: Arc<Segment>,
}

impl FileSlice {
    /// Fills `buffer` from `position` of the batches on.
    ///
    /// # Errors
    /// `UnexpectedEof` if the log was truncated meanwhile. Any other error is a failure of the
    /// disk.
    pub fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.segment.read_batches(&self.disk, &*self.file, self.position + position, buffer)
    }
}

impl Log {
    /// Topic and partition as the directory is named: `topic-0`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The log directory that stores it.
    #[must_use]
    pub fn directory(&self) -> String {
        self.disk.location()
    }

    pub fn disk_id(&self) -> DiskId {
        self.disk.id()
    }

    /// The name of the log that it is, or is a copy of: `topic-0`.
    #[must_use]
    pub fn of(&self) -> &str {
        &self.key
    }

    /// The topic's id, as `partition.metadata` has it; `NONE` where a crash came before it was
    /// safe.
    #[must_use]
    pub fn topic_id(&self) -> TopicId {
        *self.topic_id.read()
    }

    /// The first offset that is not deleted. See also [`Self::local_start_offset`].
    #[must_use]
    pub fn log_start_offset(&self) -> Offset {
        self.state.read().log_start_offset
    }

    /// The offset that the next record gets.
    #[must_use]
    pub fn log_end_offset(&self) -> Offset {
        self.state.read().log_end_offset
    }

    /// The offset below which all records are synced in their segments.
    #[must_use]
    pub fn recovery_point(&self) -> Offset {
        self.state.read().recovery_point
    }

    /// What the next start may take for flushed.
    pub(super) fn recovery_point_of_start(&self) -> Offset {
        let state = self.state.read();
        if state.is_starting_over { Offset::ZERO } else { state.recovery_point }
    }

    /// The size of all segments.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.state.read().segments.iter().map(|segment| u64::from(segment.size_bytes())).sum()
    }

    /// How many segments there are.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.state.read().segments.len()
    }

    /// The settings in force.
    #[must_use]
    pub fn config(&self) -> Arc<LogConfig> {
        Arc::clone(&self.config.read())
    }

    /// Puts other settings in force.
    pub fn set_config(&self, config: Arc<LogConfig>) {
        *self.config.write() = config;
    }

    /// Fails if the directory is offline.
    ///
    /// # Errors
    /// [`LogError::Offline`], with the first failure.
    pub fn check_online(&self) -> Result<(), LogError> {
        self.disk.check()
    }

    /// Whether the directory has failed.
    #[must_use]
    pub fn is_offline(&self) -> bool {
        self.disk.failure().is_some()
    }

    /// The producers that the log knows.
    #[must_use]
    pub fn active_producers(&self) -> Vec<ActiveProducer> {
        self.state.read().producers.active()
    }

    /// Forgets producers that have not written for `producer.id.expiration.ms`.
    pub fn expire_producers(&self, now_ms: i64) {
        let expiration_ms = self.config().producer_id_expiration_ms;
        let producers = &mut self.state.write().producers;
        producers.expire(now_ms, expiration_ms);
        // Still under the state's lock, so that the charges are compared with the current
        // producers.
        self.release_producers(producers, now_ms, expiration_ms);
    }

    /// The leader epochs, oldest first.
    #[must_use]
    pub fn leader_epochs(&self) -> Vec<EpochStart> {
        self.state.read().epochs.all().to_vec()
    }

    /// The newest leader epoch that the log knows.
    #[must_use]
    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.state.read().epochs.latest().map(|latest| latest.epoch)
    }

    /// The largest epoch not above `epoch` and its end offset (KIP-101, KIP-279).
    #[must_use]
    pub fn offset_for_leader_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let state = self.state.read();
        state.epochs.end_offset(epoch, state.log_end_offset)
    }

    /// Records that a leader epoch starts at the log's end. The caller must not append meanwhile.
    /// The epoch becomes durable with the flush of its first record, before which no reader can
    /// have seen it.
    pub fn assign_epoch(&self, epoch: LeaderEpoch) {
        let mut state = self.state.write();
        let end = state.log_end_offset;
        state.epochs.assign(epoch, end);
    }

    /// Forgets a leader epoch without records, as a restart does. The caller must not append
    /// meanwhile.
    pub fn forget_empty_epoch(&self) {
        let mut state = self.state.write();
        let end = state.log_end_offset;
        state.epochs.truncate_from_end(end);
    }

    pub(super) fn limits(config: &LogConfig) -> IndexLimits {
        IndexLimits {
            interval_bytes: config.index_interval_bytes,
            max_bytes: config.segment_index_bytes,
        }
    }

    pub(super) fn check_open(&self) -> Result<(), LogError> {
        self.disk.check()?;
        if self.state.read().closed {
            return Err(LogError::Closed(Arc::clone(&self.name)));
        }
        Ok(())
    }
}
