//! Tracks how much of a log survives a power cut, in its segments or in the journal. No I/O.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use ottla_core::base::Offset;

use crate::{
    partition::{Log, State},
    segment::Segment,
};

/// The end of a log at some moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogEnd {
    pub(crate) offset: Offset,
    segment: u64,
    pub(crate) position: u32,
    truncations: u64,
}

/// The durable end of a log.
#[derive(Debug, Default)]
pub(crate) struct Durable {
    offset: Offset,
    /// The segment and position of `offset`. `None` until a flush has synced all other state.
    position: Option<(u64, u32)>,
    truncations: u64,
    /// The segment and position up to which the log's own files were last synced.
    synced: (u64, u32),
}

impl Durable {
    pub(crate) const fn offset(&self) -> Offset {
        self.offset
    }

    /// Records that the log is durable up to `end`, unless it was truncated since.
    pub(crate) fn advance(&mut self, end: &LogEnd) {
        // A commit and a flush can finish in either order, so `end` may be the older one.
        if end.truncations == self.truncations && end.offset >= self.offset {
            self.offset = end.offset;
            self.position = Some((end.segment, end.position));
        }
    }

    /// Like [`Self::advance`], after a sync of the log's own files.
    pub(crate) fn advance_synced(&mut self, end: &LogEnd) {
        self.advance(end);
        self.synced = (end.segment, end.position);
    }

    /// Records a truncation of the log or its epochs. The next flush must sync the log's own files.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.offset = self.offset.min(end);
        self.position = None;
        self.truncations += 1;
    }

    pub(crate) const fn synced(&self) -> (u64, u32) {
        self.synced
    }
}

impl State {
    pub(crate) fn end(&self) -> LogEnd {
        LogEnd {
            offset: self.log_end_offset,
            segment: self.active().id,
            position: self.active_bytes,
            truncations: self.durable.truncations,
        }
    }

    /// `None` if the log is closed, or needs more than its active segment's tail to be durable.
    pub(crate) fn unflushed(&self) -> Option<Unflushed> {
        let to = self.end();
        let (segment, position) = self.durable.position?;
        (segment == to.segment && !self.closed).then(|| Unflushed {
            segment: Arc::clone(self.active()),
            bytes: position..to.position,
            to,
        })
    }
}

/// The bytes of the active segment that are all that a log needs to be durable up to `to`.
#[derive(Debug)]
pub(crate) struct Unflushed {
    pub(crate) segment: Arc<Segment>,
    pub(crate) bytes: Range<u32>,
    pub(crate) to: LogEnd,
}

impl Log {
    /// The offset below which all records survive a power cut. Unlike [`Self::recovery_point`], it
    /// includes records that only the journal has synced.
    #[must_use]
    pub fn flushed_offset(&self) -> Offset {
        let state = self.state.read();
        state.durable.offset.max(state.recovery_point)
    }
}

/// Counts the changes to a log's directory entries, and how many of them are synced.
#[derive(Debug, Default)]
pub(crate) struct DirChanges {
    made: AtomicU64,
    synced: AtomicU64,
}

impl DirChanges {
    pub(crate) fn add(&self) {
        self.made.fetch_add(1, Ordering::AcqRel);
    }

    /// The value for [`Self::synced`] after a sync that starts now. `None` if all are synced.
    pub(crate) fn unsynced(&self) -> Option<u64> {
        let made = self.made.load(Ordering::Acquire);
        (made > self.synced.load(Ordering::Acquire)).then_some(made)
    }

    pub(crate) fn synced(&self, made: u64) {
        self.synced.fetch_max(made, Ordering::AcqRel);
    }
}
