//! Lets a user discard a repair whose records have stopped. No I/O.
//!
//! No marker announces that a capture has abandoned a repair, and a deleted capture could write none.
//!
//! Invariant: a dismissal applies only to the repair that it showed, and only until that continues.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use ottla_connect_api::Report;
use tokio::time::Instant;

use super::Stored;
use crate::sink::source;

const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// One task's timer for an unfinished repair.
pub(super) struct StallTimer {
    since: Instant,
    /// Whether a record has arrived since the last check.
    has_record: AtomicBool,
}

impl StallTimer {
    pub(super) fn new() -> Self {
        Self { since: Instant::now(), has_record: AtomicBool::new(false) }
    }

    pub(super) fn handle_record(&self) {
        self.has_record.store(true, Ordering::Relaxed);
    }

    /// Raises or withdraws the problem. `is_awaited` is whether the repair needs more records from this
    /// task. Returns whether a user has dismissed the problem.
    pub(super) fn check(&mut self, stored: &Stored, is_awaited: bool, report: &Report) -> bool {
        let (key, id) = (problem_key(stored), stored.repair.id.to_string());
        let is_dismissed = report.is_accepted(&key, &id);
        if std::mem::take(self.has_record.get_mut()) {
            self.since = Instant::now();
            if is_dismissed || report.is_stopped_at(&key) {
                report.resolve_past_problem(&key);
            }
            return false;
        }
        if is_awaited && self.since.elapsed() >= STALL_TIMEOUT && !report.is_stopped_at(&key) {
            // Another task may withdraw the problem, and then stall too.
            self.since = Instant::now();
            let message = format!(
                "the copy of {} keeps its old rows, because a repair has stopped before its end in \
                 topic '{}'. If the capture has a problem with that table, correct it. If the capture \
                 has finished the repair, {}. If the table was dropped, renamed or removed from the \
                 capture, no repair follows, and accepting that discards the staged rows",
                stored.source,
                stored.topic,
                source::resync(&stored.source)
            );
            // Only this table waits, so the task continues.
            drop(report.stop_at_gaps(&key, &[id], message));
        }
        is_dismissed
    }
}

pub(super) fn problem_key(stored: &Stored) -> String {
    stored.problem("stalled")
}
