//! What a log knows that it lacks: damaged ranges below its end, and a lost tail beyond it.

use std::{ops::Range, sync::Arc};

use ottla_core::base::Offset;

use crate::{
    error::{LogError, Operation},
    fs::disk::Disk,
    partition::{Log, State},
    segment::{Kind, Segment},
    write::{
        flush::Flusher,
        journal::{Bug, is_planted},
    },
};

/// The offsets of a segment that cannot be read completely.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedRange {
    /// Never empty, and never below the log start offset.
    pub offsets: Range<Offset>,
    /// Names the file and what is wrong with it.
    pub cause: String,
}

/// Evidence that a log once reached further than it did when it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LostTail {
    /// The log end offset was at least this.
    pub reached: Offset,
    /// Whether it was no higher.
    pub is_exact: bool,
}

impl LostTail {
    /// See the fields.
    #[must_use]
    pub const fn new(reached: Offset, is_exact: bool) -> Self {
        Self { reached, is_exact }
    }

    pub(crate) fn merge(self, earlier: Option<Self>) -> Self {
        let earlier = earlier.unwrap_or(self);
        Self::new(self.reached.max(earlier.reached), self.is_exact && earlier.is_exact)
    }
}

impl State {
    /// Each segment with its end offset.
    pub(crate) fn spans(&self) -> impl Iterator<Item = (&Arc<Segment>, Offset)> {
        let ends = self.segments.iter().skip(1).map(|segment| segment.base);
        self.segments.iter().zip(ends.chain([self.log_end_offset]))
    }
}

impl Log {
    /// Stays set across restarts, until [`Self::clear_lost_tail`].
    #[must_use]
    pub fn lost_tail(&self) -> Option<LostTail> {
        self.state.read().lost_tail
    }

    /// Durably adds evidence of a lost tail. Blocks.
    ///
    /// # Errors
    /// If the disk fails or the log is closed.
    pub fn mark_lost_tail(&self, lost: LostTail) -> Result<(), LogError> {
        self.flusher().change_lost_tail(|earlier| Some(lost.merge(earlier)))
    }

    /// Durably records that the replica is complete again, after flushing the log. Blocks.
    ///
    /// # Errors
    /// If the disk fails or the log is closed.
    pub fn clear_lost_tail(&self) -> Result<(), LogError> {
        if self.lost_tail().is_some() {
            // Otherwise a power cut could lose the copied records after the evidence is gone.
            self.flush()?;
        }
        self.flusher().change_lost_tail(|_| None)
    }
}

impl Flusher<'_> {
    fn change_lost_tail(
        &self,
        change: impl FnOnce(Option<LostTail>) -> Option<LostTail>,
    ) -> Result<(), LogError> {
        self.check_open()?;
        let lost_tail = change(self.lost_tail());
        // Entered before the state changes, so that a full disk cannot leave it unrecorded.
        let _critical =
            (lost_tail != self.lost_tail()).then(|| self.disk.critical()).transpose()?;
        if std::mem::replace(&mut self.state.write().lost_tail, lost_tail) == lost_tail {
            return Ok(());
        }
        self.write_manifest()?;
        // Without its directory, a new log would be created again and count as complete.
        self.disk.run(Operation::Sync, "", |dir| dir.sync_dir(""))?;
        self.disk.report_damage(&self.name);
        Ok(())
    }
}

impl Segment {
    /// Stands for a damaged segment of unknown content. Retention counts from `newest_ms`.
    pub(crate) fn unknown(disk: &Disk, log: &Arc<str>, base: Offset, newest_ms: i64) -> Self {
        let segment = Self::empty(disk, log, base);
        segment.forget_aborts();
        segment.state.lock().max_timestamp = Some((newest_ms, base));
        segment
    }

    /// Syncs the `.log` file, unless it is missing and the segment is therefore damaged.
    pub(crate) fn sync_batches(&self, disk: &Disk) -> Result<(), LogError> {
        if !is_planted(Bug::SyncWithoutBuffer) {
            self.write_buffer(disk)?;
        }
        unless_corrupt(disk, self.sync(disk, &[Kind::Log])).map(drop)
    }
}

/// `None` if a single file is damaged and the directory is still online.
pub(crate) fn unless_corrupt<T>(
    disk: &Disk,
    result: Result<T, LogError>,
) -> Result<Option<T>, LogError> {
    match result {
        Err(LogError::Corrupt { .. }) if disk.failure().is_none() => Ok(None),
        result => result.map(Some),
    }
}
