//! Stops a task at a table that has lost the connector's earlier rows. No I/O.
//!
//! A table's offsets are dropped with it, but the group's remain. A table that is missing, or has no
//! offsets, is therefore a gap if the group has passed records that it should have. That proves nothing
//! for a table that only a routed record creates, so its problem stays until a user dismisses it.

use super::settings::Settings;
use crate::{
    api::{Error, Report, Result, SinkOffsets},
    iceberg::now,
};

pub(super) struct DroppedTables {
    report: Report,
    /// The group's offsets before this run received each partition, including those of other tasks.
    pub(super) resumed: SinkOffsets,
}

fn key(table: &str) -> String {
    format!("dropped_table.{table}")
}

impl DroppedTables {
    pub(super) const fn new(report: Report) -> Self {
        Self { report, resumed: SinkOffsets::new() }
    }

    /// Precedes the creation or the claim of a table. `is_known` if it has the connector's offsets.
    pub(super) fn check(&self, table: &str, is_known: bool, settings: &Settings) -> Result<()> {
        let passed = passed(table, &self.resumed, settings);
        let is_gap = match settings.expects_table(table) {
            true => !is_known && !passed.is_empty(),
            false => self.report.has_past_problem(&key(table)),
        };
        if is_gap { self.stop(table, &passed) } else { Ok(()) }
    }

    /// Follows the claim, so that an acceptance does not cover a later drop.
    pub(super) fn resolve(&self, table: &str) {
        self.report.resolve_past_problem(&key(table));
    }

    /// The error for a table that was dropped while the task had it open and had read to `reached`.
    pub(super) fn explain(&self, table: &str, reached: &SinkOffsets, settings: &Settings) -> Error {
        let restart = Error::retriable(format!("table '{table}' was dropped, renamed or replaced"));
        if settings.expects_table(table) {
            // The next run decides, because another task may have created it again after an acceptance.
            return restart;
        }
        self.stop(table, &passed(table, reached, settings)).err().unwrap_or(restart)
    }

    fn stop(&self, table: &str, passed: &SinkOffsets) -> Result<()> {
        let ends = passed.iter().map(|(partition, offset)| format!("{offset} of {partition}"));
        let message = format!(
            "table '{table}' is missing or has none of the connector's offsets, so it was dropped, \
             renamed or replaced, or is new to the connector. Affected, as of {}: its rows from up \
             to {} record(s), before the offsets {:.1000}. Restore the table and restart the task, \
             or fill a table with a new connector",
            now(),
            passed.values().fold(0, |sum: i64, offset| sum.saturating_add(*offset)),
            Vec::from_iter(ends).join(", ")
        );
        self.report.stop_at_gaps(&key(table), &["dropped"], message)
    }
}

/// Those of `offsets` that are past records which the table may have received.
fn passed(table: &str, offsets: &SinkOffsets, settings: &Settings) -> SinkOffsets {
    let own = offsets.iter().filter(|it| *it.1 > 0 && settings.may_receive(table, &it.0.topic));
    own.map(|(partition, offset)| (partition.clone(), *offset)).collect()
}
