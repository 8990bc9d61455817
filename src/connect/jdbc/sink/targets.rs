//! Tells a dropped table from one that the connector has not created yet.
//!
//! The progress table has a note for each table that the connector has used. The notes may be gone
//! with the whole database, so it also has one for each partition that they cover from its start.

use std::collections::BTreeSet;

use ottla_client::Partition;

use super::{change, options::Options, progress::Progress, table::TableName};
use crate::{
    api::{Origin, Report, Result, SinkRecord},
    jdbc::session::Session,
};

#[derive(Default)]
pub(super) struct Targets {
    /// The names of the tables that this run has found or created.
    pub(super) used: BTreeSet<String>,
    /// The IDs of the tables that the database has not let this run alter.
    pub(super) unalterable: BTreeSet<i64>,
}

impl Targets {
    /// Notes the partitions that have no committed records.
    pub(super) async fn open(
        client: &Session,
        progress: &mut Progress,
        partitions: &[(Partition, Option<i64>)],
    ) -> Result<()> {
        let new = partitions.iter().filter(|(_, committed)| committed.unwrap_or(0) <= 0);
        let notes: Vec<_> = new.map(|(partition, _)| (partition, start_note(partition))).collect();
        progress.add_notes(client, &notes).await
    }

    /// Notes a table that exists, and that a record of `partition` needs.
    pub(super) async fn add(
        &mut self,
        client: &Session,
        progress: &mut Progress,
        (name, partition): (&TableName, &Partition),
        options: &Options,
        report: &Report,
    ) -> Result<()> {
        if self.used.insert(name.to_string()) && options.creates_tables {
            progress.add_notes(client, &[(partition, table_note(name))]).await?;
            report.resolve_past_problem(&problem_key(name));
        }
        Ok(())
    }

    /// Stops the task if the missing table of `record` had rows that a new one would lack.
    pub(super) async fn check_missing(
        &mut self,
        client: &Session,
        progress: &Progress,
        (name, record): (&TableName, &SinkRecord),
        options: &Options,
        report: &Report,
    ) -> Result<()> {
        let Origin { partition, offset } = &record.origin;
        let is_dropped = self.used.contains(&name.to_string())
            || progress.has_committed(|other| other.topic == partition.topic)
                && progress.has_note(client, &table_note(name)).await?
            || progress.has_committed(|other| other == partition)
                && change::has_own_topic(record, options)
                && !progress.has_note(client, &start_note(partition)).await?;
        if is_dropped {
            let message = format!(
                "table {name} was dropped or renamed, and a new one would lack the rows before \
                 offset {offset} of {partition}. Restore the table and restart the task, or stop the \
                 connector and reset its offsets to write those rows again"
            );
            report.stop_at_gaps(&problem_key(name), &["dropped"], message)?;
        }
        self.used.remove(&name.to_string());
        Ok(())
    }
}

fn problem_key(name: &TableName) -> String {
    format!("missing {name}")
}

/// This and the next text are a stored format.
fn table_note(name: &TableName) -> String {
    format!("table:{name}")
}

fn start_note(partition: &Partition) -> String {
    format!("start:{}:{}", partition.topic, partition.partition)
}
