//! Folds repeated audit events, limits their rate and queues them. It does no I/O and takes the
//! time as an argument.
//!
//! A class is a kind of event, split into failures and the rest. Each class has its own token bucket
//! and memory bounds, so a flood in one cannot displace another.
//!
//! Invariant: once all windows have closed, the counts of the queued records add up to the number of
//! events that were pushed.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use super::{
    Kind,
    entry::{Entry, Outcome, Record, SUPPRESSED},
};

/// How long repeats and suppressed events are counted before the count is reported.
pub(super) const WINDOW: Duration = Duration::from_secs(10);
/// A token bucket holds this many seconds of its rate.
const BURST_SECONDS: f64 = 10.0;
/// The queue's bound for applied changes.
const QUEUED_CHANGES_MAX_BYTES: usize = 16 << 20;
/// The queue's bound for each other class.
const QUEUED_MAX_BYTES: usize = 1 << 20;
/// The bound per class on the entries whose repeats are counted.
const FOLDED_MAX_BYTES: usize = 1 << 20;

/// What became of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    Queued,
    /// Counted as a repeat of a recent event.
    Folded,
    /// Only counted, because its class exceeded the rate limit or its share of the queue.
    Suppressed,
}

/// The monotonic time and the wall-clock time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Now {
    pub(super) instant: Instant,
    pub(super) wall_ms: i64,
}

#[derive(Debug, Default)]
struct Class {
    /// The tokens missing from the bucket, and when that was computed.
    spent: Option<(f64, Instant)>,
    queued_bytes: usize,
    folded_bytes: usize,
    /// The number of suppressed events, and when it is reported.
    suppressed: Option<(u64, Instant)>,
}

impl Class {
    fn take_token(&mut self, per_second: f64, now: Instant) -> bool {
        let refill = |(spent, at): (f64, Instant)| {
            (spent - now.saturating_duration_since(at).as_secs_f64() * per_second).max(0.0)
        };
        let spent = self.spent.map_or(0.0, refill) + 1.0;
        let has_token = spent <= per_second * BURST_SECONDS;
        if has_token {
            self.spent = Some((spent, now));
        }
        has_token
    }
}

fn class_of(entry: &Entry) -> (Kind, Outcome) {
    (entry.kind, if entry.outcome == Outcome::Unknown { Outcome::Success } else { entry.outcome })
}

#[derive(Debug, Default)]
pub(super) struct Buffer {
    classes: BTreeMap<(Kind, Outcome), Class>,
    /// The number of repeats of each entry with an open window.
    repeats: BTreeMap<Arc<Entry>, u64>,
    /// The same entries, in the order in which their windows close.
    windows: VecDeque<(Instant, Arc<Entry>)>,
    queue: Vec<Record>,
}

impl Buffer {
    /// Adds an event whose class is limited to `per_second`, if it has a rate limit.
    pub(super) fn push(
        &mut self,
        entry: Entry,
        port: Option<u16>,
        per_second: Option<f64>,
        now: Now,
    ) -> Admission {
        if let Some(repeats) = self.repeats.get_mut(&entry) {
            *repeats += 1;
            return Admission::Folded;
        }
        let class = self.classes.entry(class_of(&entry)).or_default();
        let (bytes, is_applied) = (entry.size_bytes(), entry.is_applied_change());
        let max_bytes = if is_applied { QUEUED_CHANGES_MAX_BYTES } else { QUEUED_MAX_BYTES };
        if class.queued_bytes + bytes > max_bytes
            || per_second.is_some_and(|rate| !class.take_token(rate, now.instant))
        {
            class.suppressed.get_or_insert((0, now.instant + WINDOW)).0 += 1;
            return Admission::Suppressed;
        }
        class.queued_bytes += bytes;
        let entry = Arc::new(entry);
        // Applied changes are never folded, because their order determines the resulting state.
        if !is_applied && class.folded_bytes + bytes <= FOLDED_MAX_BYTES {
            class.folded_bytes += bytes;
            self.repeats.insert(Arc::clone(&entry), 0);
            self.windows.push_back((now.instant + WINDOW, Arc::clone(&entry)));
        }
        self.queue.push(Record { entry, port, time_ms: now.wall_ms, count: 1 });
        Admission::Queued
    }

    /// When the next window closes.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let suppressed = self.classes.values().filter_map(|class| Some(class.suppressed?.1));
        suppressed.chain(self.windows.front().map(|(closes, _)| *closes)).min()
    }

    /// Returns the queued records, followed by the counts of the windows that close by `until`.
    pub(super) fn take(&mut self, until: Instant, time_ms: i64) -> Vec<Record> {
        let mut records = mem::take(&mut self.queue);
        let closed = self.windows.partition_point(|(closes, _)| *closes <= until);
        for (_, entry) in self.windows.drain(..closed) {
            self.classes.entry(class_of(&entry)).or_default().folded_bytes -= entry.size_bytes();
            if let Some(count @ 1..) = self.repeats.remove(&entry) {
                records.push(Record { entry, port: None, time_ms, count });
            }
        }
        for ((kind, outcome), class) in &mut self.classes {
            class.queued_bytes = 0;
            if let Some((count, _)) = class.suppressed.take_if(|(_, closes)| *closes <= until) {
                let entry = Arc::new(Entry::new(*kind, *outcome, SUPPRESSED));
                records.push(Record { entry, port: None, time_ms, count });
            }
        }
        records
    }
}
