//! Lets delivery continue behind dead letters that cannot be written.
//!
//! A pending letter holds the start offset. While letters fail, the lock window starts after the
//! *backlog* instead: the leading ranges that are pending or finished. The share coordinator stores
//! those ranges too, so the backlog is bounded. A full one stops delivery. Only if the operator has
//! set a timeout does it lose its oldest letters, once they have failed for that long.

use std::ops::Range;

use super::{
    SharePartition,
    acquire::OFFSETS_MAX,
    spans::{Span, State},
};
use crate::share::coordinator::MAX_BATCHES;

pub const BACKLOG_RANGES: usize = 2_000;
/// The stored count of finished offsets is an `i32`.
const BACKLOG_OFFSETS: i64 = 1 << 30;

const _: () = assert!(BACKLOG_RANGES + OFFSETS_MAX as usize <= MAX_BATCHES);

impl SharePartition {
    /// An attempt has failed to write some of the letters from [`Self::poll_dead_letters`].
    pub fn handle_dead_letter_failure(&mut self, now_ms: u64) {
        self.letters_fail_since_ms.get_or_insert(now_ms);
        self.settle();
    }

    /// Archives the letters that exceed the backlog after their timeout. The caller must report them.
    // Differs from Kafka, which archives a record as soon as its letter has failed.
    pub fn poll_overflow(&mut self, now_ms: u64) -> Vec<Range<i64>> {
        let times = self.letters_fail_since_ms.zip(self.settings.letter_timeout_ms);
        if times.is_none_or(|(since_ms, timeout_ms)| now_ms.saturating_sub(since_ms) < timeout_ms) {
            return Vec::new();
        }
        let excess = self.backlog().count().saturating_sub(self.settings.backlog_ranges);
        let floor = self.backlog().last().map_or(0, |last| last.end - BACKLOG_OFFSETS);
        let spans = self.spans.iter_mut().enumerate();
        let mut skipped = Vec::new();
        for (_, span) in spans.take_while(|(at, span)| *at < excess || span.first < floor) {
            if !span.state.is_finished() {
                skipped.push(span.first..span.end);
                span.change(State::Archived);
            }
        }
        if !skipped.is_empty() {
            self.is_dirty = true;
            self.settle();
        }
        skipped
    }

    /// The offset at which the lock window starts.
    pub(super) fn window_start(&self) -> i64 {
        let start = self.spans.start();
        if !self.has_undeliverable {
            // A held record that was deleted does not hold the window.
            return start.max(self.log_start);
        }
        if self.letters_fail_since_ms.is_none() {
            // Members must not reject records faster than their letters are written.
            return start;
        }
        let last = self.backlog().take(self.settings.backlog_ranges).last();
        last.map_or(start, |last| last.end.min(start.saturating_add(BACKLOG_OFFSETS)))
    }

    fn backlog(&self) -> impl Iterator<Item = &Span> {
        self.spans.iter().take_while(|span| {
            span.state.is_finished() || matches!(span.state, State::Archiving { .. })
        })
    }
}
