//! What a log has to compact, and how much.
//!
//! [`Log::dirtiness`] says what a compaction would do; `compaction` carries it out, while it
//! has the log's [`Turn`].
//!
//! Invariant: only what is stable, flushed and in a closed segment is ever touched, and nothing in a
//! damaged log.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ottla_core::base::Offset;

use crate::{config::LogConfig, error::LogError, partition::Log, segment::Segment};

/// Rolling an active segment to free fewer bytes does not pay for its successor's files.
pub(crate) const RECLAIM_MIN_BYTES: u32 = 128 << 10;

/// How to compact.
#[derive(Debug, Clone, Copy)]
pub struct Compact {
    /// Now.
    pub now_ms: i64,
    /// The last stable offset: nothing from there on is touched.
    pub stable_offset: Offset,
    /// Bound on the memory for the keys of the dirty section; one key always fits.
    pub max_map_bytes: usize,
}

/// How much a compaction would have to do.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Dirtiness {
    /// Bytes that are clean.
    pub clean_bytes: u64,
    /// Bytes that could be cleaned.
    pub dirty_bytes: u64,
    /// The dirty share of both.
    pub ratio: f64,
    /// A dirty record is older than `max.compaction.lag.ms`.
    pub overdue: bool,
}

impl Dirtiness {
    /// Whether a compaction is worth it: records wait for longer than `max.compaction.lag.ms`, or
    /// the ratio is above `min.cleanable.dirty.ratio`.
    #[must_use]
    pub fn is_due(&self, config: &LogConfig) -> bool {
        self.overdue || self.ratio > config.min_cleanable_dirty_ratio
    }

    /// Orders logs by urgency: what is overdue, then what is dirtiest.
    #[must_use]
    pub fn cmp_urgency(&self, other: &Self) -> std::cmp::Ordering {
        self.overdue.cmp(&other.overdue).then(self.ratio.total_cmp(&other.ratio))
    }
}

/// Whether a [`Turn`] of the log exists.
#[derive(Debug, Default)]
pub(crate) struct CompactionFlag(AtomicBool);

/// The right to compact a log, until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn(pub(crate) Arc<Log>);

impl Turn {
    /// `None` if the turn is taken.
    pub(crate) fn take(log: &Arc<Log>) -> Option<Self> {
        let free = !log.compacting.0.swap(true, Ordering::AcqRel);
        // Lazily, because dropping an unused `Turn` would clear its holder's flag.
        free.then(|| Self(Arc::clone(log)))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.compacting.0.store(false, Ordering::Release);
    }
}

/// Keeps a log from being compacted until it is dropped.
#[derive(Debug)]
pub struct CompactionPause(Turn);

impl CompactionPause {
    /// `None` while a compaction runs.
    pub fn begin(log: &Arc<Log>) -> Option<Self> {
        Turn::take(log).map(Self)
    }

    pub fn holds(&self, log: &Arc<Log>) -> bool {
        Arc::ptr_eq(&self.0.0, log)
    }
}

/// What one run may touch.
pub(crate) struct Plan {
    /// The cleanable segments with the offsets at which the next ones begin.
    pub(crate) segments: Vec<(Arc<Segment>, Offset)>,
    pub(crate) first_dirty: Offset,
    pub(crate) end: Offset,
}

impl Plan {
    pub(crate) fn of(
        log: &Log,
        config: &LogConfig,
        now_ms: i64,
        stable_offset: Offset,
    ) -> Option<Self> {
        // An evicted value would outlive its tombstone.
        if log.segments().is_damaged() || log.evicted().offsets().is_some() {
            return None;
        }
        let first_dirty = log.clean_to();
        let state = log.state.read();
        // A record that may still be aborted, truncated or lost must not replace an older one.
        let bound = stable_offset.min(state.recovery_point);
        let mut segments = Vec::new();
        for pair in state.segments.windows(2) {
            let next = pair[1].base;
            // A segment that is clean already does not hold back the later ones.
            let young = config.min_compaction_lag_ms > 0
                && next > first_dirty
                && pair[0].max_timestamp().is_some_and(|(max_ms, _)| {
                    max_ms > now_ms.saturating_sub(config.min_compaction_lag_ms)
                });
            if next > bound || young {
                break;
            }
            segments.push((Arc::clone(&pair[0]), next));
        }
        let end = segments.last()?.1;
        (end >= first_dirty).then_some(Self { segments, first_dirty, end })
    }

    pub(crate) fn is_dirty(&self) -> bool {
        self.end > self.first_dirty
    }
}

impl Log {
    /// How dirty the log is. `None` if nothing can be compacted now.
    #[must_use]
    pub fn dirtiness(&self, now_ms: i64, stable_offset: Offset) -> Option<Dirtiness> {
        self.check_open().ok()?;
        if self.compacting.0.load(Ordering::Acquire) {
            return None;
        }
        let config = self.config();
        let plan = Plan::of(self, &config, now_ms, stable_offset).filter(Plan::is_dirty)?;
        let size = |(segment, _): &(Arc<Segment>, Offset)| u64::from(segment.size_bytes());
        let clean = plan.segments.partition_point(|(_, next)| *next <= plan.first_dirty);
        let clean_bytes = plan.segments[..clean].iter().map(size).sum();
        let dirty_bytes: u64 = plan.segments[clean..].iter().map(size).sum();
        // The plan is dirty, so at least its last segment ends after `first_dirty`.
        let oldest = plan.segments[clean].0.first_timestamp_ms(&self.disk).ok().flatten();
        let oldest = oldest.filter(|oldest_ms| *oldest_ms >= 0);
        Some(Dirtiness {
            clean_bytes,
            dirty_bytes,
            ratio: dirty_bytes as f64 / (clean_bytes + dirty_bytes).max(1) as f64,
            overdue: oldest
                .is_some_and(|oldest_ms| now_ms - oldest_ms > config.max_compaction_lag_ms),
        })
    }

    /// The offset below which the log is compacted and stays so. A repair may fill a damaged range
    /// from a peer that has compacted less. Blocks.
    pub fn compacted_to(&self) -> Offset {
        let damaged = self.segments().damaged_ranges();
        damaged.iter().map(|range| range.offsets.start).fold(self.clean_to(), Offset::min)
    }

    /// Makes the active segment cleanable, for a volume that lacks the space to fill it. Blocks.
    pub fn roll_to_reclaim(&self, now_ms: i64) -> Result<(), LogError> {
        if self.segments().is_damaged() {
            return Ok(());
        }
        let active = Arc::clone(self.state.read().active());
        if active.size_bytes() >= RECLAIM_MIN_BYTES {
            self.roll_below(self.log_end_offset(), now_ms)?;
        }
        // Only segments below the recovery point are cleanable.
        self.flush().map(drop)
    }

    /// Closes the active segment if it keeps compaction or eviction from reaching `target`.
    pub fn roll_below(&self, target: Offset, now_ms: i64) -> Result<(), LogError> {
        let is_needed = || {
            let state = self.state.read();
            state.active().base < target && target <= state.log_end_offset
        };
        if !is_needed() {
            return Ok(());
        }
        let appender = self.appender();
        self.check_open()?;
        // Checked again, because the log may have changed during the wait for the lock.
        if is_needed() { appender.roll(self.log_end_offset(), now_ms) } else { Ok(()) }
    }

    pub fn clean_to(&self) -> Offset {
        let point = self.disk.cleaner_points.offsets.lock().get(&*self.name).copied();
        let state = self.state.read();
        // A point beyond the log's end describes records that this log no longer has.
        let point = point.filter(|point| *point <= state.log_end_offset);
        point.unwrap_or_default().max(state.local_start())
    }
}

/// Neighbours that fit into one segment together.
pub(crate) fn groups(segments: &[(Arc<Segment>, Offset)], config: &LogConfig) -> Vec<Range<usize>> {
    let mut groups = Vec::new();
    let mut start = 0;
    while let Some((first, _)) = segments.get(start) {
        let (mut bytes, mut index_bytes) = (0, 0);
        let fitting = segments[start..].iter().take_while(|(segment, next)| {
            bytes += u64::from(segment.size_bytes());
            index_bytes += segment.index_bytes();
            bytes <= u64::from(config.segment_bytes)
                && index_bytes <= u64::from(config.segment_index_bytes)
                // The indexes store offsets relative to the base, in 31 bits.
                && next.since(first.base) <= i64::from(i32::MAX)
        });
        // A segment that exceeds a limit alone forms its own group.
        let end = start + fitting.count().max(1);
        groups.push(start..end);
        start = end;
    }
    groups
}
