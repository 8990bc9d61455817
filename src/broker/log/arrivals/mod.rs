//! When a log's records arrived in the cluster. `retention.ms` counts from then, unless their
//! timestamps are later.
//!
//! The times belong to offsets, because replicas roll at different ones, and compaction and repair
//! replace segments. The manifest stores those of the records that it lists, so an append costs no I/O.
//!
//! Invariant: no time is earlier than the arrival. After a crash, the records that the manifest does
//! not list count from the restart, until a leader supplies an earlier time.

mod spans;

use std::{ops::Range, sync::Arc};

use ottla_core::base::Offset;

pub use self::spans::Arrivals;
use self::spans::Span;
use super::{
    RwLock,
    config::LogConfig,
    directory::space::unless_no_space,
    error::LogError,
    integrity::manifest::Manifest,
    invariants::StateLock,
    partition::{Append, Log, State},
    producers::Origin,
    segment::Segment,
};

/// The longest that one span takes appends, and that a time waits for a write of the manifest.
const PRECISION_MS: i64 = 3_600_000;

/// A log's arrival times.
#[derive(Debug, Default)]
pub(super) struct ArrivalTracker {
    /// It can reach beyond the log's end after a truncation, until the next append.
    pub(super) known: Arrivals,
    /// The times of records that are about to be copied into the log.
    expected: Arrivals,
    /// When the last span started, if later appends may extend it.
    open_since_ms: Option<i64>,
    /// When the manifest first lacked a time, or earlier.
    unsaved_since_ms: Option<i64>,
}

impl ArrivalTracker {
    /// For a log that was opened with the end offset `end`.
    pub(super) fn recover(
        manifest: &Manifest,
        config: &LogConfig,
        end: Offset,
        now_ms: i64,
    ) -> Self {
        let stored = &manifest.arrivals;
        let mut tracker = Self { known: stored.slice(Offset::ZERO..end), ..Self::default() };
        if tracker.is_enabled(config) {
            // A repair may bring back a lost tail.
            tracker.expected = stored.cover(end..manifest.end);
            let start = manifest.end.max(stored.end());
            tracker.known.push(Span { start, end, ms: now_ms });
            tracker.known.thin();
            // Due with the first retention check, or each further crash would restart them again.
            tracker.unsaved_since_ms = (start < end).then_some(now_ms - PRECISION_MS);
        }
        tracker
    }

    /// A stored time proves the metadata level, also to a tool that opens the log without it.
    fn is_enabled(&self, config: &LogConfig) -> bool {
        config.tracks_arrivals || !self.known.is_empty()
    }

    /// Notes the append of `offsets`, which starts at the log's former end.
    pub(super) fn handle_append(
        &mut self,
        config: &LogConfig,
        offsets: Range<Offset>,
        starts_segment: bool,
        how: Append,
    ) {
        if !self.is_enabled(config) {
            return;
        }
        let Range { mut start, end } = offsets;
        let now_ms = how.now_ms;
        // A truncation leaves the times of the removed records behind. They are dropped here.
        if self.known.end() > start {
            self.known = self.known.slice(Offset::ZERO..start);
            self.open_since_ms = None;
        }
        if how.origin == Origin::Replication && self.expected.end() > start {
            for span in self.expected.within(start..end).filter(|span| span.is_known()) {
                // The records are here now, so a later time from the leader's clock is no better
                // bound.
                self.known.push(Span { ms: span.ms.min(now_ms), ..span });
            }
            start = self.expected.end().min(end);
            self.open_since_ms = None;
        }
        if how.origin != Origin::Replication || self.expected.end() <= end {
            self.expected = Arrivals::default();
        }
        let is_recent = |since_ms: i64| now_ms.saturating_sub(since_ms) < PRECISION_MS;
        let is_open = !starts_segment && self.open_since_ms.is_some_and(is_recent);
        match self.known.0.last_mut() {
            _ if start >= end => {}
            Some(last) if is_open && last.end == start => {
                last.end = end;
                last.ms = last.ms.max(now_ms);
            }
            _ => {
                // Apart even from a span of the same time, which must not grow with this one.
                self.known.0.push(Span { start, end, ms: now_ms });
                self.open_since_ms = Some(now_ms);
            }
        }
        self.known.thin();
        self.unsaved_since_ms.get_or_insert(now_ms);
    }

    /// The times for a copy that replaces the log, whose end offset is `end`.
    pub(super) fn for_copy(&self, end: Offset) -> Self {
        Self { known: self.known.slice(Offset::ZERO..end), ..Self::default() }
    }
}

impl State {
    /// The time that `retention.ms` has run for the segment that ends at `end`. `None` if it is empty.
    pub(super) fn retained_ms(&self, segment: &Segment, end: Offset, now_ms: i64) -> Option<i64> {
        let age_ms = segment.age_ms(now_ms)?;
        let Some(arrived_ms) = self.arrivals.known.latest_ms(segment.base..end) else {
            return Some(age_ms);
        };
        let stored_ms = now_ms.saturating_sub(arrived_ms);
        // Without a timestamp, the age starts again with each process.
        let is_untimed = segment.max_timestamp().is_some_and(|(newest_ms, _)| newest_ms < 0);
        Some(if is_untimed { stored_ms } else { stored_ms.min(age_ms) })
    }
}

/// The arrival times of an open log, as replicas exchange them. It holds no lock between calls.
pub struct ArrivalTimes<'a> {
    state: &'a StateLock,
    config: &'a RwLock<Arc<LogConfig>>,
}

impl ArrivalTimes<'_> {
    /// The arrival times of the local records, for a follower. Empty below metadata level 7.
    pub fn local(&self) -> Arrivals {
        let config = Arc::clone(&self.config.read());
        let state = self.state.read();
        if !state.arrivals.is_enabled(&config) {
            return Arrivals::default();
        }
        state.arrivals.known.cover(state.local_start()..state.log_end_offset)
    }

    /// Sets the times of the records that are replicated next. Later ones arrive when they are appended.
    pub fn expect(&self, arrivals: Arrivals) {
        self.state.write().arrivals.expected = arrivals;
    }

    /// Takes the times of a leader whose log this one is a prefix of. Does no I/O.
    pub fn adopt(&self, leaders: Arrivals) {
        let mut state = self.state.write();
        let (start, end) = (state.log_start_offset, state.log_end_offset);
        let tracker = &mut state.arrivals;
        tracker.known = tracker.known.earliest(&leaders, start..end);
        tracker.expected = leaders.slice(end..leaders.end());
        tracker.open_since_ms = None;
    }
}

impl Log {
    pub const fn arrivals(&self) -> ArrivalTimes<'_> {
        ArrivalTimes { state: &self.state, config: &self.config }
    }

    /// Forgets the times of deleted records, and stores those that have waited long. Blocks.
    pub(super) fn maintain_arrivals(
        &self,
        now_ms: i64,
        is_clock_trusted: bool,
    ) -> Result<(), LogError> {
        let is_due = {
            let mut state = self.state.write();
            // A segment below the log start offset keeps its time until it is removed.
            let first = state.log_start_offset.min(state.segments[0].base);
            let tracker = &mut state.arrivals;
            tracker.known.0.retain(|span| span.end > first);
            if is_clock_trusted {
                // A wrong clock has set these. The margin spares appends since `now_ms` was read.
                let limit_ms = now_ms.saturating_add(PRECISION_MS);
                for span in tracker.known.0.iter_mut().filter(|span| span.ms > limit_ms) {
                    span.ms = limit_ms;
                    tracker.unsaved_since_ms.get_or_insert(now_ms);
                }
            }
            let is_old = |since_ms: &mut i64| now_ms.abs_diff(*since_ms) >= PRECISION_MS as u64;
            tracker.unsaved_since_ms.take_if(is_old).is_some()
        };
        if !is_due {
            return Ok(());
        }
        // The manifest lists only synced records. If its write fails, the next flush repeats it.
        unless_no_space(self.flush().and_then(|_| {
            let _flusher = self.flusher();
            self.check_open()?;
            self.write_manifest()
        }))
    }
}
