//! One group's delivery state in one partition, on the partition's leader.
//!
//! Changes take effect in memory immediately and are never rolled back. The driver stores them with
//! one write at a time, and repeats a failed write together with the later changes.
//!
//! Invariants:
//! - Every offset below the start offset is finished: accepted, archived or deleted.
//! - A record has at most one holder.
//! - Nothing is delivered before a start offset is stored, or while writes fail.
//! - A record is delivered again, or becomes a dead letter, only once its state is stored.
//! - A record's pair of delivery count and state only rises, so a late write cannot undo a later one.
//!
//! Methods: getters, `handle_*` inputs, commands from members, and `poll_*` outputs.
//!
//! References: KIP-932, KIP-1191, KIP-1206, KIP-1222;
//! src/broker/channels/share_leader/share-delivery.md.

mod acknowledge;
mod acquire;
mod backlog;
mod receipts;
mod spans;
#[cfg(test)]
mod tests;

use std::ops::Range;

pub use self::{
    acknowledge::{AckError, Acknowledgements},
    acquire::{Acquire, AcquiredRange, LogBatch},
    backlog::BACKLOG_RANGES,
};
use self::{
    receipts::Receipts,
    spans::{Durability, Span, Spans, State},
};
use super::{Bug, DeliveryState, StateBatch, StoredState};

/// The most dead letters in one attempt. A failed attempt may duplicate them.
const DEAD_LETTERS_MAX: i64 = 500;
/// After this many lock durations without an acknowledgement, no further pause applies to a lock.
const PAUSABLE_LOCKS: u64 = 10;

/// The group's settings that delivery depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    pub delivery_limit: i16,
    pub max_locks: i64,
    pub lock_ms: u64,
    pub allows_renewal: bool,
    pub has_dead_letters: bool,
    /// The most ranges before the lock window while dead letters fail.
    pub backlog_ranges: usize,
    /// How long they must have failed before those beyond that limit are skipped. `None` for never.
    pub letter_timeout_ms: Option<u64>,
}

/// What can happen to a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Acquired,
    Redelivered,
    Accepted,
    Released,
    Rejected,
    Renewed,
    LockExpired,
    /// It reached the delivery count limit.
    Exhausted,
    /// Its dead letter was committed.
    DeadLettered,
    /// The log start offset passed it before it was finished.
    Deleted,
}

/// The number of offsets per [`Event`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts([u64; Event::Deleted as usize + 1]);

impl Counts {
    pub const fn of(&self, event: Event) -> u64 {
        self.0[event as usize]
    }

    pub fn merge(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(total, more)| *total += more);
    }

    const fn add(&mut self, event: Event, offsets: i64) {
        self.0[event as usize] += offsets.unsigned_abs();
    }
}

/// Offsets that wait for the dead-letter topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Undeliverable {
    pub offsets: Range<i64>,
    pub delivery_count: i16,
    pub is_rejected: bool,
}

/// See the module.
#[derive(Debug)]
pub struct SharePartition {
    settings: Settings,
    state_epoch: i32,
    leader_epoch: i32,
    spans: Spans,
    receipts: Receipts,
    log_start: i64,
    /// The start offset of the last committed write, or -1.
    stored_start: i64,
    /// The start offset of the write in flight.
    writing: Option<i64>,
    is_dirty: bool,
    is_failing: bool,
    has_undeliverable: bool,
    /// The first failure of a dead letter since the last success, while any is pending.
    letters_fail_since_ms: Option<u64>,
    counts: Counts,
    /// The redeliveries that [`Self::poll_counts`] has returned.
    polled_redeliveries: u64,
}

impl SharePartition {
    /// Resumes from `stored`, or starts at `reset_offset` if that has no start offset.
    pub fn new(
        stored: &StoredState,
        leader_epoch: i32,
        reset_offset: i64,
        settings: Settings,
    ) -> Self {
        let start = if stored.start_offset < 0 { reset_offset } else { stored.start_offset };
        let mut spans = Spans::new(start);
        if Bug::GapsAreFinished.is_planted()
            && let Some(last) = stored.batches.last()
        {
            spans.update(start..last.first_offset, |span| span.state = State::Archived);
        }
        for batch in &stored.batches {
            let state = match batch.state {
                DeliveryState::Available => State::Available,
                DeliveryState::Acknowledged => State::Acknowledged,
                // The cause is not stored.
                DeliveryState::Archiving => {
                    State::Archiving { is_rejected: batch.delivery_count < settings.delivery_limit }
                }
                DeliveryState::Archived => State::Archived,
            };
            spans.update(batch.first_offset..batch.last_offset.saturating_add(1), |span| {
                span.cohort = if state == State::Available { span.len() } else { 0 };
                (span.state, span.deliveries) = (state.clone(), batch.delivery_count);
            });
        }
        let mut partition = Self {
            settings,
            state_epoch: stored.state_epoch,
            leader_epoch,
            spans,
            receipts: Receipts::default(),
            log_start: 0,
            stored_start: stored.start_offset,
            writing: None,
            is_dirty: false,
            is_failing: false,
            has_undeliverable: false,
            letters_fail_since_ms: None,
            counts: Counts::default(),
            polled_redeliveries: 0,
        };
        partition.settle();
        partition.is_dirty |= partition.spans.start() != stored.start_offset;
        partition
    }

    /// The offset after the last one that was delivered or finished.
    pub fn end_offset(&self) -> i64 {
        self.spans.end()
    }

    /// The number of records that members hold.
    pub fn in_flight(&self) -> i64 {
        self.spans.count(|state| matches!(state, State::Acquired { .. }))
    }

    /// The deliveries after a record's first, since this state was loaded.
    pub const fn redeliveries(&self) -> u64 {
        self.polled_redeliveries + self.counts.of(Event::Redelivered)
    }

    pub fn pending_dead_letters(&self) -> i64 {
        self.spans.count(|state| matches!(state, State::Archiving { .. }))
    }

    /// Whether [`Self::poll_write`] has a write.
    pub const fn has_changes(&self) -> bool {
        self.is_dirty && self.writing.is_none()
    }

    /// Whether the stored state is all there is to know.
    pub fn is_idle(&self) -> bool {
        !self.is_dirty && self.writing.is_none() && !self.has_undeliverable && self.in_flight() == 0
    }

    pub fn memory_bytes(&self) -> usize {
        self.spans.memory_bytes() + self.receipts.memory_bytes()
    }

    /// When the next lock expires.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let deadlines = self.spans.iter().filter_map(|span| match span.state {
            State::Acquired { until_ms, .. } => Some(until_ms),
            _ => None,
        });
        deadlines.min()
    }

    /// Whether `stored`, read while no write was in flight, results from this state's writes. A group
    /// that is deleted and created again can repeat a state epoch, so the offsets are compared too.
    pub fn continues(&self, stored: &StoredState) -> bool {
        let is_stored = |span: &Span| {
            let first_unstored = i16::from(matches!(span.state, State::Acquired { .. }));
            span.durability == Durability::Stored && span.deliveries > first_unstored
        };
        stored.state_epoch == self.state_epoch
            && (self.stored_start..=self.spans.start()).contains(&stored.start_offset)
            && !(stored.batches.is_empty() && self.spans.iter().any(is_stored))
    }

    pub fn handle_settings(&mut self, settings: Settings) {
        if std::mem::replace(&mut self.settings, settings) != settings {
            self.settle();
        }
    }

    /// Archives the deleted records. Held records and pending dead letters end as usual.
    pub fn handle_log_start(&mut self, offset: i64) {
        if offset > self.log_start {
            self.log_start = offset;
            self.settle();
        }
    }

    /// Takes back the records whose locks have expired.
    pub fn handle_time(&mut self, now_ms: u64) {
        let expired = self.take_back(|_, until_ms| until_ms <= now_ms);
        self.counts.add(Event::LockExpired, expired);
    }

    /// Ends the write from [`Self::poll_write`]. Without `is_committed`, its outcome is unknown.
    pub fn handle_write(&mut self, is_committed: bool) {
        let start = self.writing.take().expect("a write is in flight");
        let outcome = if is_committed { Durability::Stored } else { Durability::Dirty };
        for span in self.spans.iter_mut().filter(|span| span.durability == Durability::Writing) {
            span.durability = outcome;
        }
        if is_committed {
            self.stored_start = start;
        }
        self.receipts.handle_write(is_committed, self.spans.start());
        self.is_failing = !is_committed;
        self.is_dirty |= self.is_failing;
        self.settle();
    }

    /// Archives records from [`Self::poll_dead_letters`]. Their dead letters are committed, except for
    /// those at the `skipped` offsets, which get none.
    pub fn handle_dead_letters(&mut self, done: &[Undeliverable], skipped: &[i64]) {
        self.letters_fail_since_ms.take_if(|_| !done.is_empty());
        let skipped = skipped.iter().map(|offset| (*offset..*offset + 1, false));
        for (offsets, is_written) in skipped.chain(done.iter().map(|it| (it.offsets.clone(), true)))
        {
            self.spans.update(offsets, |span| {
                if matches!(span.state, State::Archiving { .. }) {
                    self.counts.add(Event::DeadLettered, if is_written { span.len() } else { 0 });
                    span.change(State::Archived);
                    self.is_dirty = true;
                }
            });
        }
        self.settle();
    }

    /// Takes back the records of a member whose session has ended. Returns whether it held any.
    pub fn release(&mut self, member: &str) -> bool {
        self.receipts.handle_session_ended(member);
        self.take_back(|holder, _| holder == member) > 0
    }

    /// Keeps the time in `pause_ms` from counting against the locks that a member has now. Pauses that
    /// overlap count once. A member that never acknowledges loses its locks even if it stays throttled.
    pub fn pause_locks(&mut self, member: &str, pause_ms: &Range<u64>) {
        for span in self.spans.iter_mut() {
            if let State::Acquired { member: holder, active_ms, resumes_ms, until_ms } =
                &mut span.state
                && **holder == *member
                && *until_ms > pause_ms.start
                && pause_ms.start < *active_ms + PAUSABLE_LOCKS * self.settings.lock_ms
            {
                *until_ms += pause_ms.end.saturating_sub(pause_ms.start.max(*resumes_ms));
                *resumes_ms = pause_ms.end.max(*resumes_ms);
            }
        }
    }

    /// Makes [`Self::poll_write`] return a write even if nothing has changed.
    pub const fn request_write(&mut self) {
        self.is_dirty = true;
    }

    /// The changes to store, unless there are none or a write is in flight.
    pub fn poll_write(&mut self) -> Option<StoredState> {
        if !self.has_changes() {
            return None;
        }
        let mut batches: Vec<StateBatch> = Vec::new();
        for span in self.spans.iter_mut().filter(|span| span.durability == Durability::Dirty) {
            span.durability = Durability::Writing;
            let state = match span.state {
                State::Available => DeliveryState::Available,
                State::Acquired { .. } => unreachable!("only stored records are acquired"),
                State::Acknowledged => DeliveryState::Acknowledged,
                State::Archiving { .. } => DeliveryState::Archiving,
                State::Archived => DeliveryState::Archived,
            };
            batches.push(StateBatch {
                first_offset: span.first,
                last_offset: span.end - 1,
                state,
                delivery_count: span.deliveries,
            });
        }
        (self.is_dirty, self.writing) = (false, Some(self.spans.start()));
        self.receipts.handle_write_started();
        let finished = self.spans.count(State::is_finished);
        Some(StoredState {
            state_epoch: self.state_epoch,
            leader_epoch: self.leader_epoch,
            start_offset: self.spans.start(),
            delivery_complete_count: i32::try_from(finished).unwrap_or(i32::MAX),
            batches,
        })
    }

    /// The next dead letters to write. They are returned again until they are handled.
    pub fn poll_dead_letters(&self) -> Vec<Undeliverable> {
        let (mut letters, mut left) = (Vec::new(), DEAD_LETTERS_MAX);
        for span in self.spans.iter().take_while(|_| self.has_undeliverable) {
            if let (State::Archiving { is_rejected }, Durability::Stored, 1..) =
                (&span.state, span.durability, left)
            {
                let len = span.len().min(left);
                left -= len;
                letters.push(Undeliverable {
                    offsets: span.first..span.first + len,
                    delivery_count: span.deliveries,
                    is_rejected: *is_rejected,
                });
            }
        }
        letters
    }

    /// The events since the last call.
    pub fn poll_counts(&mut self) -> Counts {
        self.polled_redeliveries = self.redeliveries();
        std::mem::take(&mut self.counts)
    }

    /// Ends the matching locks, and returns the number of their records.
    fn take_back(&mut self, matches: impl Fn(&str, u64) -> bool) -> i64 {
        let mut records = 0;
        for span in self.spans.iter_mut() {
            if let State::Acquired { member, until_ms, .. } = &span.state
                && matches(member, *until_ms)
            {
                records += span.len();
                fail_delivery(span, self.settings, &mut self.counts);
            }
        }
        if records > 0 {
            self.is_dirty = true;
            self.settle();
        }
        records
    }

    /// Ends every change: archives what can no longer be delivered, and moves the start offset.
    fn settle(&mut self) {
        self.spans.update(self.spans.start()..self.log_start, |span| {
            if span.state == State::Available {
                self.counts.add(Event::Deleted, span.len());
                span.change(State::Archived);
                self.is_dirty = true;
            }
        });
        self.has_undeliverable = false;
        for span in self.spans.iter_mut().filter(|it| matches!(it.state, State::Archiving { .. })) {
            if self.settings.has_dead_letters {
                self.has_undeliverable = true;
            } else {
                span.change(State::Archived);
                self.is_dirty = true;
            }
        }
        self.spans.compact();
        self.letters_fail_since_ms.take_if(|_| !self.has_undeliverable);
        if self.letters_fail_since_ms.is_some() {
            self.is_dirty |= self.spans.join_finished();
        }
    }
}

/// Makes held records available again, unless this was their last delivery.
fn fail_delivery(span: &mut Span, settings: Settings, counts: &mut Counts) {
    if span.deliveries < settings.delivery_limit {
        return span.change(State::Available);
    }
    counts.add(Event::Exhausted, span.len());
    span.change(State::Archiving { is_rejected: false });
}
