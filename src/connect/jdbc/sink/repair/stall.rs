//! Lets a user discard a repair whose snapshot has stopped. No I/O.
//!
//! No marker announces that a capture has abandoned a repair, and a deleted capture could write none.
//! A capture holds a table's changes back until its `End`, so only markers and snapshot rows are progress.
//! Other records may come from a later capture, and continue forever.
//!
//! Invariant: a dismissal applies only to the repair that it showed, and only until that continues.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use ottla_connect_api::{Record, Report};
use tokio::time::Instant;

use super::Stored;
use crate::sink::source::{self, Source};

const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// One task's timer for an unfinished repair.
pub(super) struct StallTimer {
    since: Instant,
    /// Whether a marker or a snapshot's row has arrived since the last check.
    has_progress: AtomicBool,
}

impl StallTimer {
    pub(super) fn new() -> Self {
        Self { since: Instant::now(), has_progress: AtomicBool::new(false) }
    }

    pub(super) fn handle_record(&self, record: &Record) {
        if record.marker().is_some() || is_snapshot_row(record) {
            self.has_progress.store(true, Ordering::Relaxed);
        }
    }

    /// Raises or withdraws the problem. `is_awaited` is whether the repair needs more records from this
    /// task, or from one that does not know of it. Returns whether a user has dismissed the problem.
    pub(super) fn check(&mut self, stored: &Stored, is_awaited: bool, report: &Report) -> bool {
        let (key, id) = (problem_key(stored), stored.repair.id.to_string());
        let is_dismissed = report.is_accepted(&key, &id);
        if std::mem::take(self.has_progress.get_mut()) {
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
                "the copy of {} receives no changes, because a repair in topic '{}' has not ended, and \
                 the sink has recognized no row of its snapshot for {} s. If the capture is still \
                 repairing the table, wait, or correct its problem. Otherwise give the table's present \
                 capture ottla.exact.copy=true, and {}. If no capture has the table, accepting that \
                 discards all records that the repair has staged",
                stored.source,
                stored.topic,
                STALL_TIMEOUT.as_secs(),
                source::resync(&stored.source)
            );
            // Only this table waits, so the task continues.
            drop(report.stop_at_gaps(&key, &[id], message));
        }
        is_dismissed
    }
}

/// False for a flattened row, because it looks like a streamed change.
fn is_snapshot_row(record: &Record) -> bool {
    let field = |name: &str| record.value.value.field(record.value.schema.as_deref(), name);
    let snapshot_mark = || {
        let (schema, source) = field("source")?;
        source.field(schema.map(|schema| &**schema), "snapshot")?.1.as_str()
    };
    field("op").is_some_and(|(_, op)| op.as_str() == Some("r"))
        && Source::of(record).is_some()
        && snapshot_mark() != Some("incremental")
}

pub(super) fn problem_key(stored: &Stored) -> String {
    stored.problem("stalled")
}
