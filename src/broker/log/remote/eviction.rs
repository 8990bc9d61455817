//! Removes segments whose records are stored elsewhere, without deleting their offsets.
//!
//! Invariants:
//! - The offsets from the log start to the local start are evicted. The manifest records that before
//!   a file is removed, so a missing file is never taken for an evicted one.
//! - While any are evicted, the first segment starts at the local start and has a producer snapshot.
//! - The leader epochs cover the evicted offsets.

use std::{io, ops::Range, sync::Arc};

use ottla_core::base::{LeaderEpoch, Offset};

use crate::{
    error::{LogError, Operation, StorageError},
    fs::disk::Disk,
    invariants::StateLock,
    partition::{Log, State},
    producers::replay::Replay,
    segment::path,
    write::locks::LockedFiles,
};

/// The cause of a failed read between the log start offset and the local start offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("offset {offset} is only in tiered storage; the local records start at {local_start}")]
pub struct Evicted {
    pub(crate) offset: Offset,
    pub(crate) local_start: Offset,
}

/// A copy of a log in tiered storage, which has every offset from the log start on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredCopy {
    /// It has at least the offsets below this one.
    pub end: Offset,
    /// Its leader epoch at offset `end - 1`. A log with another epoch there has other records.
    pub last_epoch: LeaderEpoch,
    /// Rises whenever tiering is turned off, which deletes the earlier copy.
    pub incarnation: u64,
}

/// A segment, as retention and eviction see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalSegment {
    /// The first segment may start below the log start offset. The last one is active.
    pub offsets: Range<Offset>,
    pub size_bytes: u64,
    /// The time from which its age counts. `None` if it has no records.
    pub newest_ms: Option<i64>,
    /// The same, but no later than its last append, as far as this process knows that.
    pub written_ms: Option<i64>,
    /// The time from which `retention.ms` counts: `newest_ms`, or its arrival if that is later.
    pub retention_start_ms: Option<i64>,
    pub is_damaged: bool,
}

impl Evicted {
    /// The error does not take the directory offline.
    pub(crate) fn into_error(self, disk: &Disk, log: &str) -> LogError {
        let source = Arc::new(io::Error::other(self));
        let path = disk.absolute(log);
        StorageError { operation: Operation::Read, path, source }.into()
    }
}

impl LogError {
    /// Set if a read failed only because its offset is evicted. The directory stays online, and a
    /// caller that does not check this reports a retriable storage error.
    pub fn evicted(&self) -> Option<Evicted> {
        let Self::Storage(error) = self else { return None };
        error.source.get_ref()?.downcast_ref().copied()
    }
}

impl State {
    pub(crate) fn local_start(&self) -> Offset {
        self.log_start_offset.max(self.evicted_below)
    }

    pub(crate) fn evicted(&self) -> Option<Range<Offset>> {
        Some(self.log_start_offset..self.evicted_below).filter(|offsets| !offsets.is_empty())
    }
}

/// The offsets of an open log that only tiered storage has. It holds no lock between calls.
pub struct EvictedRange<'a> {
    state: &'a StateLock,
}

impl EvictedRange<'_> {
    /// The offsets from the log start to the local start, if there are any.
    pub fn offsets(&self) -> Option<Range<Offset>> {
        self.state.read().evicted()
    }

    /// No evicted record is newer than this, if that is known.
    pub fn newest_ms(&self) -> Option<i64> {
        self.state.read().evicted_newest_ms
    }

    /// Where to truncate instead of `to`. The log does not know the producer state at an evicted
    /// offset, so it drops its whole history, and gets it again from the log that it copies.
    pub fn truncation_point(&self, to: Offset) -> Offset {
        self.offsets().filter(|evicted| evicted.contains(&to)).map_or(to, |it| it.start)
    }

    /// The [`StoredCopy::incarnation`] that has the evicted offsets, if there are any.
    pub fn incarnation(&self) -> Option<u64> {
        let state = self.state.read();
        state.evicted().map(|_| state.evicted_to)
    }

    /// Raises the log start offset to the local one if the evicted records were in a copy before
    /// `incarnation`, and returns whether it did. Does no I/O: until a checkpoint has the new offset,
    /// a restart repeats this.
    pub fn forget_copies_before(&self, incarnation: u64) -> bool {
        let is_deleted =
            |state: &State| state.evicted().is_some() && state.evicted_to < incarnation;
        let is_news = |state: &State| is_deleted(state) || state.newest_copy < incarnation;
        // Most calls change nothing, and then need no write lock.
        if !is_news(&self.state.read()) {
            return false;
        }
        let mut state = self.state.write();
        state.newest_copy = state.newest_copy.max(incarnation);
        let is_raised = is_deleted(&state);
        if is_raised {
            state.log_start_offset = state.evicted_below;
        }
        is_raised
    }
}

impl Log {
    pub const fn evicted(&self) -> EvictedRange<'_> {
        EvictedRange { state: &self.state }
    }

    /// The first offset that can be read from this disk. It is at least the log start offset.
    #[must_use]
    pub fn local_start_offset(&self) -> Offset {
        self.state.read().local_start()
    }

    /// The log start offset and the local start offset at one moment.
    pub fn start_offsets(&self) -> (Offset, Offset) {
        let state = self.state.read();
        (state.log_start_offset, state.local_start())
    }

    /// Evicts the whole segments below `high_watermark` that `copy` covers, damaged ones included, and
    /// returns the bytes that this frees. Rolls the active segment if it qualifies. Evicts nothing
    /// from a compacted log, or if the copy is outdated or ends beyond the log. Blocks.
    ///
    /// The log stores `newest_ms`, the time of the copy's newest record below its end, if that is known.
    ///
    /// # Errors
    /// If the disk fails or the log is closed.
    pub fn evict(
        &self,
        copy: StoredCopy,
        newest_ms: Option<i64>,
        high_watermark: Offset,
        now_ms: i64,
    ) -> Result<u64, LogError> {
        let files = self.lock_files();
        self.check_open()?;
        // The same epoch at the copy's last offset proves that it has this log's records. A copy of
        // an earlier incarnation is deleted. In a compacted log, an evicted value would outlive its
        // tombstone.
        if self.epochs().at(copy.end.plus(-1)) != Some(copy.last_epoch)
            || self.evicted().incarnation() > Some(copy.incarnation)
            || self.state.read().newest_copy > copy.incarnation
            || self.config().compact
        {
            return Ok(0);
        }
        // Offsets that were evicted to a deleted copy must not pass for part of this one.
        self.evicted().forget_copies_before(copy.incarnation);
        let below = copy.end.min(high_watermark);
        let covers_active = || {
            let state = self.state.read();
            state.log_end_offset == below && state.active().base.max(state.local_start()) < below
        };
        if covers_active() {
            let appender = self.appender();
            // An append may have come in during the wait for the lock.
            if covers_active() {
                appender.roll(below, now_ms)?;
            }
        }
        let (base, bytes) = {
            let state = self.state.read();
            let kept_from = state.segment_at(below);
            let sizes = state.segments[..kept_from].iter().map(|it| u64::from(it.size_bytes()));
            (state.segments[kept_from].base, sizes.sum())
        };
        if base <= self.local_start_offset() {
            return Ok(0);
        }
        // The manifest lists only synced offsets and their epochs, and must reach the local start.
        if self.recovery_point() <= base {
            self.flush()?;
        }
        // Once the earlier segments are gone, the producer state at `base` cannot be replayed.
        files.ensure_snapshot(base)?;
        {
            let mut state = self.state.write();
            (state.evicted_to, state.evicted_newest_ms) = (copy.incarnation, newest_ms);
        }
        files.remove_below(base)?;
        // Otherwise the next plan could count the freed bytes as missing, and evict them twice.
        self.disk.volume.measure();
        // Tiering may have been turned off meanwhile.
        let newest_copy = self.state.read().newest_copy;
        self.evicted().forget_copies_before(newest_copy);
        Ok(bytes)
    }
}

impl LockedFiles<'_> {
    /// Writes the producer snapshot at a segment's base if it is unusable and the earlier segments
    /// still allow a replay.
    fn ensure_snapshot(&self, base: Offset) -> Result<(), LogError> {
        if self.snapshots.read(base).is_some() {
            return self.snapshots.sync(base);
        }
        let mut replay = Replay::new(self, self.snapshots.list()?);
        replay.advance_to(base)?;
        let Some(bytes) = replay.producers.snapshot() else { return Ok(()) };
        self.disk.replace(&path(&self.name, base, ".snapshot"), &bytes)
    }
}
