//! A task's pending changes of one mirror, and what it knows about their order.
//!
//! Kafka orders only the records of one partition. A truncate, and a key change with unchanged values,
//! involve several keys, so they need a table whose records have one partition.

use std::{sync::Arc, time::Duration};

use indexmap::IndexSet;
use ottla_core::base::shell_word;
use tokio::time::Instant;

use super::{
    change::{Change, Operation},
    envelope::{Input, Typed},
    evolve,
    keyed::Keyed,
    layout::{Layout, Row},
};
use crate::{
    api::{Error, History, Report, Result},
    iceberg::{
        commit::{Offsets, Source, TableWriter, Topics, never_data},
        mirror::{Batch, Overwrite},
        rows::{Format, Formats, Key},
        spec::{Field, Schema, TableMetadata},
    },
};

/// How long a held delete waits for the next record, which a transform may have dropped.
const MAX_HOLD: Duration = Duration::from_secs(30);

const RECORD_KEY: &str = "record_key";

/// Where a record was consumed.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) source: Source,
    pub(super) offset: i64,
    pub(super) topic: &'a str,
    pub(super) partition_count: i32,
}

/// The delete of a key change, whose create may need the row's unchanged values. It stays out of the
/// batch, and the table's offset stays before it.
struct Held {
    source: Source,
    offset: i64,
    key: Vec<u8>,
    since: Instant,
}

pub(super) struct Mirror {
    pub(super) keyed: Keyed,
    writer: TableWriter,
    report: Report,
    /// What a problem suggests to find the table's wrong rows.
    compare_command: String,
    /// The key of the problem that the records' keys are not the table's.
    record_key_problem: String,
    batch: Batch,
    held: Option<Held>,
    /// The Kafka partitions and the topics of the pending changes.
    sources: IndexSet<Source>,
    topics: Topics,
    /// The partition of the last change, if that was a delete, which its tombstone only repeats.
    deleted_in: Option<Source>,
    /// Why the prepared tombstone names no row.
    unusable: Option<Error>,
    /// Whether the prepared change may be in another partition than the other changes of its row.
    is_unordered: bool,
    /// Whether this run has reported such a change, and each of the problems that follow.
    has_reported_key: bool,
    has_reported_topics: bool,
    has_reported_operation: bool,
    has_reported_ambiguity: bool,
}

impl Mirror {
    pub(super) fn new(
        keyed: Keyed,
        format: Arc<Format>,
        writer: TableWriter,
        connector: &str,
        report: Report,
    ) -> Self {
        let name = writer.table().name().to_string();
        let [connector, table] = [connector, &name].map(shell_word);
        // The first change may select the key columns.
        let batch =
            Batch::new(format.clone(), Key { leaves: format.leaves.clone(), numbers: Vec::new() });
        let (held, sources, topics, deleted_in, unusable) = Default::default();
        Self {
            keyed,
            writer,
            report,
            compare_command: format!("ottla connect compare {connector} --table {table}"),
            record_key_problem: format!("{RECORD_KEY}.{name}"),
            batch,
            held,
            sources,
            topics,
            deleted_in,
            unusable,
            is_unordered: false,
            has_reported_key: false,
            has_reported_topics: false,
            has_reported_operation: false,
            has_reported_ambiguity: false,
        }
    }

    pub(super) fn memory(&self) -> usize {
        self.batch.memory()
    }

    pub(super) fn set_format(&mut self, format: Arc<Format>) -> Result<()> {
        self.batch.set_format(format)
    }

    /// The partition and the offset of a record that no commit includes yet.
    pub(super) fn held(&self) -> Option<(Source, i64)> {
        self.held.as_ref().map(|it| (it.source, it.offset))
    }

    /// Leaves a held record to the partition's next owner. Returns whether there was one.
    pub(super) fn forget(&mut self, source: Source) -> bool {
        self.held.take_if(|it| it.source == source).is_some()
    }

    /// Lets the next commit include the held delete: always, or if it has waited too long.
    pub(super) fn release(&mut self, always: bool) -> Result<()> {
        let Some(held) = self.held.take_if(|it| always || it.since.elapsed() >= MAX_HOLD) else {
            return Ok(());
        };
        self.batch.delete(self.sources.insert_full(held.source).0 as u32, &held.key)
    }

    fn raise(&self, kind: &str, problem: &str) {
        let name = self.writer.table().name().to_string();
        self.report
            .set_past_problem(&format!("{kind}.{name}"), format!("table '{name}': {problem}"));
    }

    /// Reports a topic that has gained partitions since the table received rows from it.
    pub(super) fn observe(&self, topic: &str, partition_count: i32) -> Result<()> {
        let stored = self.writer.ledger(&self.writer.metadata())?.topics.partitions;
        let known = self.topics.partitions.get(topic).max(stored.get(topic));
        if let Some(known) = known.filter(|known| **known < partition_count) {
            let problem = format!(
                "the topic '{topic}' has grown from {known} to {partition_count} partitions, so \
                 the order of a key's changes is unknown, and an older one may have replaced a \
                 newer one. Compare the table with its source. One partition avoids this"
            );
            self.raise("order", &problem);
        }
        Ok(())
    }

    /// Reports a table that has rows from several topics, because nothing orders their records.
    fn observe_topics(&mut self) -> Result<()> {
        let mut topics = self.writer.ledger(&self.writer.metadata())?.topics.partitions;
        topics.extend(self.topics.partitions.clone());
        if topics.len() > 1 && !std::mem::replace(&mut self.has_reported_topics, true) {
            let problem = format!(
                "it has rows from several topics ({:.500}), so the order of a key's changes is \
                 unknown if the key occurs in more than one; give each topic its own table",
                Vec::from_iter(topics.into_keys()).join(", ")
            );
            self.raise("topics", &problem);
        }
        Ok(())
    }

    /// Reports the new columns in which the source may have values for the table's older rows.
    pub(super) fn observe_schema(
        &self,
        table: &TableMetadata,
        old: &Layout,
        new: &Schema,
        input: &Input<'_>,
    ) {
        let present = input.fields().filter(|(name, _)| old.find(name).is_some()).count();
        let in_use = old.schema.fields.iter().filter(|it| !evolve::is_replaced(it)).count();
        let may_be_renamed = input.value.schema.is_some() && present < in_use;
        let has_values = |field: &Field| {
            let schema = Typed::of(&input.value).field(&field.name).and_then(|it| it.schema);
            let has_new_type = old.find(&field.name).is_some();
            let was_dropped =
                table.schemas.iter().flat_map(|it| &it.fields).any(|it| it.name == field.name);
            may_be_renamed
                || was_dropped
                || has_new_type
                || schema.is_some_and(|it| !it.optional || it.default.is_some())
        };
        for Field { name, .. } in new.fields.iter().filter(|it| it.id == 0 && has_values(it)) {
            self.raise(
                &format!("new_column.{name}"),
                &format!(
                    "its older rows are null in the new column '{name}', but the source may have \
                     values for them, from a default, a rename, a change of type or a dropped \
                     Iceberg column. The sink cannot tell when the capture has sent these rows \
                     again, so this problem does not end then. When the lag is zero, run: {}. If \
                     rows differ, request a snapshot of the source's table, as \
                     docs/connect/signals.md describes, and compare again. If none differs, \
                     nothing is missing",
                    self.compare_command
                ),
            );
        }
    }

    /// Converts a change. An error means that it does not fit the table.
    pub(super) fn prepare(
        &mut self,
        layout: &Layout,
        input: &Input<'_>,
        place: Place<'_>,
        row: &mut Row,
    ) -> Result<()> {
        (self.unusable, self.is_unordered) = (None, false);
        if input.operation() == Some(Operation::Truncate) {
            let stored = self.writer.ledger(&self.writer.metadata())?.topics.partitions;
            let mut topics = stored.keys().chain(self.topics.partitions.keys());
            if place.partition_count > 1 || topics.any(|topic| topic != place.topic) {
                return Err(Error::data(
                    "the record is a truncate, but the table's records have several partitions or \
                     topics, so it is unknown which of them precede it; mirror one topic with one \
                     partition to a new table",
                ));
            }
        }
        // An earlier run or another task may have seen the rows that show this.
        if !self.sources.contains(&place.source) {
            let stored = self.writer.ledger(&self.writer.metadata())?.topics;
            self.keyed.has_other_keys |= stored.has_other_keys;
        }
        if input.operation() == Some(Operation::Tombstone) {
            self.keyed.has_other_keys |= self.report.has_past_problem(&self.record_key_problem);
        }
        self.keyed.split(layout, input, row)?;
        for column in input.lost_fields() {
            self.raise(
                &format!("lost_value.{column}"),
                &format!(
                    "a row is null in the column '{column}', whose type cannot hold the source's \
                     value, such as NaN or an array with several dimensions. This lists the rows: \
                     {}. To keep the text of such values in a column of headers, set the sink's \
                     ottla.column.headers=_headers. Or, to store every numeric as text, set the \
                     capture's decimal.handling.mode=string. Then update those rows, or request a \
                     snapshot of the source's table",
                    self.compare_command
                ),
            );
        }
        self.is_unordered = place.partition_count > 1
            && !self.has_reported_key
            && input
                .change
                .as_ref()
                .is_some_and(|it| !self.keyed.covers_record_key(layout, it, row));
        Ok(())
    }

    /// Accepts a tombstone whose key does not fit, because no row can have that key.
    pub(super) fn excuse(&mut self, input: &Input<'_>, error: Error) -> Result<()> {
        if !matches!((input.operation(), &error), (Some(Operation::Tombstone), Error::Data(_))) {
            return Err(error);
        }
        self.unusable = Some(error);
        Ok(())
    }

    /// Adds the prepared change. No error is about the record any more.
    pub(super) fn apply(&mut self, change: &Change<'_>, place: Place<'_>, row: &Row) -> Result<()> {
        let (source, is_new) = self.sources.insert_full(place.source);
        if is_new && self.topics.partitions.get(place.topic) < Some(&place.partition_count) {
            self.observe(place.topic, place.partition_count)?;
            self.topics.partitions.insert(place.topic.into(), place.partition_count);
        }
        if self.is_unordered {
            self.has_reported_key = true;
            let problem = format!(
                "the topic '{}' has several partitions, and records without a key or with another \
                 key than the table's, so the order of a row's changes is unknown unless the \
                 producer keeps them in one partition; give the records the table's key",
                place.topic
            );
            self.raise("order", &problem);
        }
        if change.may_be_delete && !std::mem::replace(&mut self.has_reported_operation, true) {
            self.raise(
                "operation",
                "a record was stored as a row although it may be a delete, because it lacks the \
                 field of iceberg.tables.cdc-field, or has its operation in another one. Correct \
                 that key, and reset the connector's offsets. It is _cdc.op after DebeziumTransform, \
                 and __op after ExtractNewRecordState with add.fields=op",
            );
        }
        // A later run may read a tombstone before any row that shows this. A change event has its own
        // delete, so the ledger suffices. Plain rows lose their deletes, which is a problem.
        self.topics.has_other_keys |= self.keyed.has_ambiguous_keys && change.is_envelope;
        if self.keyed.has_ambiguous_keys
            && change.relies_on_tombstones
            && change.operation != Operation::Tombstone
            && !std::mem::replace(&mut self.has_reported_ambiguity, true)
        {
            self.raise(
                RECORD_KEY,
                "a record's key differs from its row's key column, so an earlier tombstone may have \
                 deleted another row. The sink skips tombstones until you dismiss this problem and \
                 restart it. First give the records the table's key, or set the capture's \
                 tombstones.on.delete=false. For plain rows, you can also ignore tombstones with \
                 iceberg.tables.upsert-mode-enabled=true in place of ottla.mirror.enabled",
            );
        }
        let is_delete = change.operation == Operation::Delete;
        let follows_delete =
            std::mem::replace(&mut self.deleted_in, is_delete.then_some(place.source))
                == Some(place.source);
        if let Some(error) = self.unusable.take() {
            self.report.add_skipped("tombstone", 1);
            if !follows_delete {
                self.raise(
                    "tombstone",
                    &format!(
                        "a tombstone has deleted no row, because {error}. Unless a delete event \
                         precedes each tombstone, deleted rows remain; give the records the \
                         table's key"
                    ),
                );
            }
            return Ok(());
        }
        if let Some(key) = self.keyed.columns().filter(|_| self.batch.key().numbers.is_empty()) {
            self.batch.set_key(key.clone());
        }
        self.add(change, place, source as u32, row).map_err(never_data)?;
        if self.batch.take_unordered() {
            self.raise(
                "order",
                "a key has changes in several Kafka partitions, so their order is unknown, and an \
                 older one may have replaced a newer one. Compare the table with its source, and \
                 partition the records by the table's key",
            );
        }
        Ok(())
    }

    fn is_replayed(&self, place: Place<'_>) -> Result<bool> {
        let replays = self.writer.ledger(&self.writer.metadata())?.replays;
        Ok(replays.get(&place.source).is_some_and(|end| place.offset < *end))
    }

    fn add(&mut self, change: &Change<'_>, place: Place<'_>, source: u32, row: &Row) -> Result<()> {
        let held = self.held.as_ref().filter(|it| it.source == place.source);
        let moved_from = match change.operation {
            Operation::Tombstone if held.is_some_and(|it| it.key == self.keyed.key) => {
                return Ok(());
            }
            Operation::Upsert if held.is_some() && change.is_key_change => self.held.take(),
            _ => None,
        };
        self.release(true)?;
        let Keyed { key, old_key, .. } = &self.keyed;
        // With several partitions, the next create may belong to another key change.
        let is_key_change = change.is_key_change && place.partition_count == 1;
        match change.operation {
            Operation::Upsert => {
                let old_key = moved_from.as_ref().map_or(old_key, |it| &it.key);
                let origin = if old_key.is_empty() { key } else { old_key };
                // In a replay, no later record need correct a value from a newer row of the old key.
                if origin != key && !row.unchanged.is_empty() && self.is_replayed(place)? {
                    self.raise(
                        "replayed_key_change",
                        "a change of a row's key was read again after the offsets had moved back, \
                         so its unchanged (TOAST) values may come from a newer row with the old \
                         key. Compare the table with its source, and request a snapshot if they \
                         differ",
                    );
                }
                self.batch.upsert(source, (key, &row.cells), (origin, &row.unchanged))?;
                if origin != key {
                    self.batch.delete(source, origin)?;
                }
            }
            Operation::Delete if is_key_change => {
                let (Place { source, offset, .. }, since) = (place, Instant::now());
                self.held = Some(Held { source, offset, key: key.clone(), since });
            }
            Operation::Delete | Operation::Tombstone => self.batch.delete(source, key)?,
            Operation::Truncate => self.batch.truncate(),
        }
        Ok(())
    }

    /// Commits the pending changes, except a held one. Returns false if there are none.
    pub(super) async fn commit(
        &mut self,
        next: &Offsets,
        formats: &Formats,
        history: &History,
    ) -> Result<bool> {
        if self.batch.is_empty() {
            return Ok(false);
        }
        self.observe_topics()?;
        let overwrite = Overwrite::write(&self.writer, formats, self.batch.take()).await?;
        if overwrite.unavailable.rows > 0 {
            self.report.add_altered("unavailable_value", overwrite.unavailable.rows);
            for column in &overwrite.unavailable.columns {
                self.raise(
                    &format!("unavailable_value.{column}"),
                    &format!(
                        "a row lacks its value in the column '{column}', because its change left \
                         the value unchanged, and the table had no earlier row. Set REPLICA \
                         IDENTITY FULL on the source table, and request a snapshot of it"
                    ),
                );
            }
        }
        // After the commit, no later run would find these problems again.
        history.store_losses().await?;
        self.sources.clear();
        overwrite.commit(next, std::mem::take(&mut self.topics)).await.map_err(never_data)?;
        // Another task may have committed another topic meanwhile.
        self.observe_topics().map(|()| true)
    }
}
