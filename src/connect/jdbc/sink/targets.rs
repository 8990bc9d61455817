//! Tells a dropped table from one that the connector has not created yet, and the sink's tables from
//! a user's.
//!
//! The progress table has a note for each table that the connector has used, with its identity. The
//! notes may be gone with the whole database, so it also has one for each partition that they cover
//! from its start.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_client::Partition;
use ottla_connect_api::{Error, Origin, Report, Result, SinkRecord};

use super::{
    change,
    options::Options,
    progress::{Note, Progress},
    table::{Catalog, Table, TableName},
    widening,
    witness::{self, Verdict, Witnesses},
};
use crate::session::{Dialect, Session};

#[derive(Default)]
pub(super) struct Targets {
    /// The identity of each table that this run has found or created, by its name.
    used: BTreeMap<String, i64>,
    /// Whether the notes cover a partition from its start.
    covered: BTreeMap<Partition, bool>,
    /// The IDs of the tables that the database has not let this run alter.
    pub(super) unalterable: BTreeSet<i64>,
    /// The consumed topics whose tables have an active foreign key.
    pub(super) joined: BTreeSet<Arc<str>>,
    pub(super) witnesses: Witnesses,
}

impl Targets {
    /// Notes the partitions that have no committed records.
    pub(super) async fn open(
        client: &Session,
        progress: &mut Progress,
        partitions: &[(Partition, Option<i64>)],
    ) -> Result<()> {
        let new = partitions.iter().filter(|(_, committed)| committed.unwrap_or(0) <= 0);
        let notes: Vec<_> = new.map(|(partition, _)| start_note(partition)).collect();
        progress.add_notes(client, &notes).await
    }

    pub(super) fn names(&self) -> BTreeSet<String> {
        self.used.keys().cloned().collect()
    }

    /// Whether the config lets the sink alter its tables, and `table` is one of them. Release 0.5.0 did
    /// not mark its tables, so their types decide if `partition` is older than the notes.
    pub(super) async fn may_alter(
        &mut self,
        client: &Session,
        progress: &Progress,
        table: &Table,
        partition: &Partition,
        options: &Options,
    ) -> Result<bool> {
        if !options.adds_columns || table.is_marked {
            return Ok(options.adds_columns);
        }
        if !options.creates_tables || !widening::has_own_types(table) {
            return Ok(false);
        }
        if !self.covered.contains_key(partition) {
            let note = progress.note(client, &start_note(partition).name).await?;
            self.covered.insert(partition.clone(), note.is_some());
        }
        Ok(!self.covered[partition])
    }

    /// Stops if another table has replaced that of `record`, or if it has lost its rows.
    pub(super) async fn check_existing(
        &mut self,
        client: &Session,
        progress: &Progress,
        (table, record): (&Table, &SinkRecord),
        options: &Options,
        report: &Report,
    ) -> Result<()> {
        let Table { name, identity, dependencies, .. } = table;
        // A view stores no rows.
        if self.used.get(&name.to_string()) == Some(identity) || dependencies.is_view {
            return Ok(());
        }
        // Another task may have altered or repaired it.
        let noted = progress.note(client, &table_note_name(name)).await?;
        let is_same = noted.is_none_or(|(_, noted)| noted < 0 || noted == *identity);
        let fate = match self.witnesses.verify(client, progress, table, options).await? {
            _ if !is_same && client.dialect() == Dialect::Postgres => {
                ("was created again", "may lack")
            }
            Verdict::Replaced => ("was created again or emptied", "lacks some or all of"),
            Verdict::Emptied => ("was emptied", "lacks"),
            // MySQL also changes the identity of a table that it alters.
            Verdict::Unknown if !is_same && is_empty(client, name).await? => {
                ("was created again, and is empty", "lacks")
            }
            Verdict::Unknown | Verdict::Intact => return Ok(()),
        };
        stop(name, fate, record, report)?;
        witness::forget(client, progress, name).await
    }

    /// Makes the next [`Self::check_existing`] of a table look at its notes.
    pub(super) fn distrust(&mut self, table: &Table) {
        self.used.insert(table.name.to_string(), -1);
    }

    /// Stops if the missing table of `record` had rows that a new one would lack.
    pub(super) async fn check_missing(
        &mut self,
        (client, catalog): (&Session, &Catalog),
        progress: &Progress,
        (name, record): (&TableName, &SinkRecord),
        options: &Options,
        report: &Report,
    ) -> Result<()> {
        let partition = &record.origin.partition;
        let is_used = self.used.contains_key(&name.to_string());
        let is_dropped = is_used && !progress.is_usable()
            || (is_used || progress.has_committed(|other| other.topic == partition.topic))
                && progress.note(client, &table_note_name(name)).await?.is_some()
            || progress.has_committed(|other| other == partition)
                && change::has_own_topic(record, options)
                && progress.note(client, &start_note(partition).name).await?.is_none();
        // Another task may just have created and noted it.
        if is_dropped && catalog.describe(client, name).await?.is_none() {
            stop(name, ("was dropped or renamed", "lacks"), record, report)?;
        }
        self.used.remove(&name.to_string());
        witness::forget(client, progress, name).await
    }

    /// Notes a table that a record of `partition` needs, and that has passed its check.
    pub(super) async fn add(
        &mut self,
        client: &Session,
        progress: &mut Progress,
        (table, partition): (&Table, &Partition),
        options: &Options,
        report: &Report,
    ) -> Result<()> {
        if table.dependencies.has_foreign_key {
            self.joined.insert(Arc::clone(&partition.topic));
        }
        if self.used.insert(table.name.to_string(), table.identity) == Some(table.identity) {
            return Ok(());
        }
        if options.creates_tables || options.replaces_rows() {
            progress.add_notes(client, &[table_note(table, partition)]).await?;
            report.resolve_past_problem(&problem_key(&table.name));
        }
        Ok(())
    }
}

/// Notes, in the current transaction, that a repair in `partitions` has given `name` all of its rows.
/// If the `table` is missing, it has none, and the next row may create it.
pub(super) async fn note_replaced(
    client: &Session,
    progress: &Progress,
    (name, table): (&TableName, Option<&Table>),
    partitions: &[Partition],
    options: &Options,
) -> Result<()> {
    if let Some((table, first)) = table.zip(partitions.first()) {
        witness::replace(client, progress, (table, first), options).await?;
        return progress.store_notes(client, &[table_note(table, first)]).await;
    }
    witness::forget(client, progress, name).await?;
    progress.remove_note(client, &table_note_name(name)).await?;
    progress.store_notes(client, &Vec::from_iter(partitions.iter().map(start_note))).await
}

/// False if release 0.5.0, which stored no notes, may have written records of the partition's topic.
pub(super) async fn is_new(
    client: &Session,
    progress: &Progress,
    partition: &Partition,
) -> Result<bool> {
    Ok(!progress.has_committed(|other| other.topic == partition.topic)
        || progress.note(client, &start_note(partition).name).await?.is_some())
}

/// False if the user may not read it.
async fn is_empty(client: &Session, name: &TableName) -> Result<bool> {
    match witness::has_rows(client, &name.to_string()).await {
        Err(fault) if matches!(fault.error, Error::Retriable(_)) => Err(fault.error),
        found => Ok(matches!(found, Ok(false))),
    }
}

/// Fails unless a user has accepted the loss.
fn stop(
    name: &TableName,
    (fate, lacks): (&str, &str),
    record: &SinkRecord,
    report: &Report,
) -> Result<()> {
    let Origin { partition, offset } = &record.origin;
    let message = format!(
        "table {name} {fate}, so it {lacks} the rows before offset {offset} of {partition}. Stop \
         the connector and reset its offsets to write those rows again, or restore them and accept this"
    );
    let result = report.stop_at_gaps(&problem_key(name), &["dropped"], message);
    result.map_err(|error| error.context(format_args!("table {name} {fate}")))
}

fn problem_key(name: &TableName) -> String {
    format!("missing {name}")
}

/// The names of this and the next notes are a stored format.
fn table_note_name(name: &TableName) -> String {
    format!("table:{name}")
}

fn table_note(table: &Table, partition: &Partition) -> Note {
    Note { number: table.identity, ..Note::new(partition, table_note_name(&table.name)) }
}

fn start_note(partition: &Partition) -> Note {
    Note::new(partition, format!("start:{}:{}", partition.topic, partition.partition))
}
