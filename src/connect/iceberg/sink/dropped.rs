//! Stops at a table that has lost the connector's earlier rows.
//!
//! A table's offsets are dropped with it, but the group's remain. The connector therefore pins each
//! table's identity before it passes a record for it. If the name later has no table or another one,
//! that is a gap, unless the group reads the table's topics from their start.

use std::sync::Arc;

use ottla_connect_api::{Error, PinStore, Report, Result, SinkOffsets, TargetId};

use super::settings::Settings;
use crate::{
    catalog::{Catalog, Table, TableName},
    now,
};

pub(super) struct DroppedTables {
    report: Report,
    pins: Arc<dyn PinStore>,
    /// The group's offsets, including those of other tasks.
    pub(super) committed: SinkOffsets,
}

fn identify(table: &Table) -> TargetId {
    TargetId::new(&table.metadata.table_uuid)
}

fn key(table: &str) -> String {
    format!("dropped_table.{table}")
}

impl DroppedTables {
    pub(super) const fn new(report: Report, pins: Arc<dyn PinStore>) -> Self {
        Self { report, pins, committed: SinkOffsets::new() }
    }

    /// Precedes the loading of the table, which another task may create and pin meanwhile.
    pub(super) async fn pinned(&self, name: &str) -> Result<Option<TargetId>> {
        Ok(self.pins.load().await?.get(name).and_then(TargetId::in_pin))
    }

    /// Forgets the tables that are gone, if the group starts from scratch. A routed table may get its
    /// first record only after the group has passed others.
    pub(super) async fn forget_after_reset(&self, catalog: &Catalog) -> Result<()> {
        if self.committed.values().any(|next| *next > 0) {
            return Ok(());
        }
        for (name, pin) in self.pins.load().await? {
            let pinned = TargetId::in_pin(&pin);
            // A connector of another class may have had this name.
            let Ok(parsed) = TableName::parse(&name) else { continue };
            match catalog.load_table(&parsed).await {
                Ok(table) if table.as_ref().map(identify) != pinned => {
                    self.pin((&name, None), pinned).await?;
                }
                Err(error @ Error::Retriable(_)) => return Err(error),
                // A table that cannot be loaded fails only the records that need it.
                _ => {}
            }
        }
        Ok(())
    }

    /// Those of the group's offsets that are past rows which are gone.
    pub(super) fn gap(
        &self,
        (name, table): (&str, Option<&Table>),
        pinned: Option<TargetId>,
        settings: &Settings,
    ) -> Option<(TargetId, SinkOffsets)> {
        let pinned = pinned.filter(|pinned| Some(*pinned) != table.map(identify))?;
        let mut passed = self.committed.clone();
        passed.retain(|partition, next| *next > 0 && settings.may_receive(name, &partition.topic));
        (!passed.is_empty()).then_some((pinned, passed))
    }

    /// Fails unless a user has accepted the gap.
    pub(super) fn stop(
        &self,
        name: &str,
        (pinned, passed): &(TargetId, SinkOffsets),
        remedy: &str,
    ) -> Result<()> {
        let ends = passed.iter().map(|(partition, offset)| format!("{offset} of {partition}"));
        let message = format!(
            "table '{name}' was dropped, renamed or replaced. Affected, as of {}: its rows from up \
             to {} record(s), before the offsets {:.1000}. Restore the table and restart the task, \
             or {remedy}",
            now(),
            passed.values().fold(0, |sum: i64, offset| sum.saturating_add(*offset)),
            Vec::from_iter(ends).join(", ")
        );
        let stopped = self.report.stop_at_gaps(&key(name), &[pinned.0.to_string()], message);
        stopped.map_err(|_| Error::fatal("it was dropped, renamed or replaced"))
    }

    /// Pins the table that the name has now. That ends the problem of an earlier one, or its acceptance.
    pub(super) async fn pin(
        &self,
        (name, table): (&str, Option<&Table>),
        pinned: Option<TargetId>,
    ) -> Result<()> {
        let current = table.map(identify);
        if current != pinned {
            let pin = current.map(|id| id.to_pin(1));
            self.pins.store(&[(name.to_owned(), pin)].into()).await?;
        }
        self.report.resolve_past_problem(&key(name));
        Ok(())
    }
}
