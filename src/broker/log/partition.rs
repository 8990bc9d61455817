//! The log of one partition.
//!
//! [`Log`] joins the parts that the crate's README lists, and has the operations that need several.
//! One lock covers the segments, offsets, leader epochs and producers, so that a change to them
//! becomes visible atomically. One `Appender` at a time changes the end. Reads and one `Flusher` run
//! concurrently with it. `write::locks` has the lock order.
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

use super::{
    RwLock,
    arrivals::ArrivalTracker,
    cleanup::compact::CompactionFlag,
    config::LogConfig,
    directory::space::Volume,
    epochs::{EpochCheckpoint, Epochs},
    error::LogError,
    fs::{
        dir::File,
        disk::{Disk, DiskId},
        page_cache::PageCache,
    },
    integrity::{damage::LostTail, manifest::ManifestFile, patch::PatchFlag},
    invariants::StateLock,
    mirror::MirrorEpochs,
    producers::{
        Origin, Producers, producer_budget::ProducerCharges, snapshots::Snapshots, undo::Undo,
    },
    segment::{Kind, Segment, scan::Found},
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
    pub(super) compacting: CompactionFlag,
    pub(super) patching: PatchFlag,
    pub(super) state: StateLock,
    pub(super) producer_charges: ProducerCharges,
    pub(super) snapshots: Snapshots,
    pub(super) manifest: ManifestFile,
    pub(super) epoch_checkpoint: EpochCheckpoint,
    pub(super) dir_changes: DirChanges,
    pub(super) page_cache: PageCache,
    /// See [`Self::set_flushes_each_append`].
    pub(super) flushes_each_append: AtomicBool,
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

    /// What the next start may take for flushed.
    pub(super) const fn recovery_point_of_start(&self) -> Offset {
        if self.is_starting_over { Offset::ZERO } else { self.recovery_point }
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
    pub(super) fn of(
        disk: &Arc<Disk>,
        segment: &Arc<Segment>,
        batch: &Found,
    ) -> Result<Self, LogError> {
        Ok(Self {
            file: segment.file(disk, Kind::Log)?,
            position: batch.position,
            len_bytes: batch.header.size_bytes() as u32,
            is_cut: false,
            disk: Arc::clone(disk),
            segment: Arc::clone(segment),
        })
    }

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

    pub(super) fn check_open(&self) -> Result<(), LogError> {
        self.disk.check()?;
        if self.state.read().closed {
            return Err(LogError::Closed(Arc::clone(&self.name)));
        }
        Ok(())
    }

    pub const fn page_cache(&self) -> &PageCache {
        &self.page_cache
    }

    /// The volume of its directory.
    pub fn volume(&self) -> &Volume {
        &self.disk.volume
    }
}
