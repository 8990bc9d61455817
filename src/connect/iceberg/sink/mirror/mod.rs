//! A task's pending changes of one mirror, and what it knows about their order.
//!
//! Kafka orders only the records of one partition. A truncate, and a key change with unchanged values,
//! involve several keys, so they need a table whose records have one partition.

mod repair;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use indexmap::IndexSet;
use ottla_connect_api::{Error, History, Lossy, LossyModes, Report, Result};
use ottla_core::base::{TopicId, shell_word};
use tokio::time::Instant;

use self::repair::Repair;
pub(super) use self::repair::resolve_problems;
use super::{
    change::{Change, Operation},
    envelope::{Input, Typed},
    evolve,
    keyed::Keyed,
    layout::{Layout, Row},
    settings::Settings,
    suspects::{Kind, Suspects},
    units::Unit,
};
use crate::{
    commit::{Offsets, Source, TableWriter, Topics, Work, never_data},
    mirror::{Batch, Overwrite, Unavailable},
    rows::{Format, Key},
    spec::{Field, Schema, Snapshot, TableMetadata},
};

/// How long a held delete waits for the next record, which a transform may have dropped.
const MAX_HOLD: Duration = Duration::from_secs(30);

const RECORD_KEY: Kind = Kind { name: "record_key", is_continuous: true };
const OPERATION: Kind = Kind { name: "operation", is_continuous: true };
const UNKEYED: Kind = Kind { name: "order", is_continuous: true };
const UNORDERED: Kind = Kind { name: "order", is_continuous: false };
const TOMBSTONE: Kind = Kind { name: "tombstone", is_continuous: false };
const REPLAYED: Kind = Kind { name: "replayed_key_change", is_continuous: false };
const UNAVAILABLE: Kind = Kind { name: "unavailable_value", is_continuous: false };
const SEVERAL_TOPICS: &str = "topics";
const NEW_COLUMN: &str = "new_column";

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
    pub(super) repair: Repair,
    writer: TableWriter,
    report: Report,
    /// What a problem suggests to find the table's wrong rows.
    compare_command: String,
    suspects: Suspects,
    batch: Batch,
    held: Option<Held>,
    /// The Kafka partitions and the topics of the pending changes.
    sources: IndexSet<Source>,
    topics: Topics,
    topic_names: BTreeMap<TopicId, String>,
    /// The partition of the last change, if that was a delete, which its tombstone only repeats.
    deleted_in: Option<Source>,
    /// Why the prepared tombstone names no row.
    unusable: Option<Error>,
    /// Whether the prepared change may be in another partition than the other changes of its row.
    is_unordered: bool,
    /// Whether this run has reported that the table has rows from several topics.
    has_reported_topics: bool,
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
            repair: Repair::new(writer.clone(), report.clone()),
            writer,
            compare_command: format!("ottla connect compare {connector} --table {table}"),
            suspects: Suspects::new(name, report.clone()),
            report,
            batch,
            held,
            sources,
            topics,
            topic_names: BTreeMap::new(),
            deleted_in,
            unusable,
            is_unordered: false,
            has_reported_topics: false,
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

    /// A pending truncate does not depend on the key.
    fn has_pending_keys(&self) -> bool {
        let changed_keys = self.batch.len();
        changed_keys > 0 || self.held.is_some()
    }

    /// Whether a repair has left the table without rows, so that it may take another key.
    pub(super) fn may_change_key(&self) -> Result<bool> {
        if self.repair.state.latest().is_none() || self.has_pending_keys() {
            return Ok(false);
        }
        Ok(self.writer.head(&self.writer.metadata())?.is_none_or(Snapshot::is_empty))
    }

    /// Lets the next change select the key columns, unless pending ones depend on them.
    pub(super) fn reset_key(&mut self) {
        if !self.has_pending_keys() {
            self.keyed.reset();
            self.batch
                .set_key(Key { leaves: self.batch.key().leaves.clone(), numbers: Vec::new() });
        }
    }

    /// Adopts the repair that the writer has last seen. Returns whether it has superseded the pending
    /// changes.
    pub(super) fn follow_repair(&mut self) -> Result<bool> {
        let Some(partitions) = self.repair.follow()? else { return Ok(false) };
        if self.sources.iter().any(|source| source.partition >= partitions) {
            return Err(Error::retriable(
                "a repair has begun, so the task reads its changes again",
            ));
        }
        self.batch.take();
        (self.held, self.sources, self.topics, self.deleted_in) = Default::default();
        self.reset_key();
        self.suspects.clear();
        Ok(true)
    }

    /// Reports a topic that has gained partitions since the table received rows from it.
    pub(super) fn observe(&self, topic: &str, id: TopicId, partition_count: i32) -> Result<()> {
        let ledger = self.writer.ledger(&self.writer.metadata())?;
        let known = self.topics.partitions.get(topic).max(ledger.topics.partitions.get(topic));
        if let Some(known) = known.filter(|known| **known < partition_count) {
            let problem = format!(
                "the topic '{topic}' has grown from {known} to {partition_count} partitions, so \
                 the order of a key's changes is unknown, and an older one may have replaced a \
                 newer one. Compare the table with its source. One partition avoids this"
            );
            let offsets = ledger.offsets().into_iter().filter(|(it, _)| it.topic_id == id);
            let offsets =
                offsets.map(|(it, next)| format!("{} of {topic}-{}", next.offset, it.partition));
            let rows = format!(
                "those of the table's {} row(s) that change from these offsets on: {:.1000}",
                row_count(&self.writer),
                Vec::from_iter(offsets).join(", ")
            );
            self.suspects.raise(UNORDERED.name, &problem, &rows);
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
            let rows = format!(
                "the table's {} row(s) and later ones, at any offset",
                row_count(&self.writer)
            );
            self.suspects.raise(SEVERAL_TOPICS, &problem, &rows);
        }
        Ok(())
    }

    /// Reports the new columns in which the source may have values for the table's older rows.
    /// An exact capture sends those rows again, unless the source has not changed their values.
    pub(super) fn observe_schema(
        &self,
        table: &TableMetadata,
        old: &Layout,
        new: &Schema,
        (input, place): (&Input<'_>, Place<'_>),
        is_exact_copy: bool,
    ) {
        let count = row_count(&self.writer) + self.batch.len() as u64;
        if count == 0 {
            return;
        }
        let present = input.fields().filter(|(name, _)| old.find(name).is_some()).count();
        let in_use = old.schema.fields.iter().filter(|it| !evolve::is_replaced(it)).count();
        let may_be_renamed = input.value.schema.is_some() && present < in_use;
        let has_values = |field: &Field| {
            let schema = Typed::of(&input.value).field(&field.name).and_then(|it| it.schema);
            let has_new_type = old.find(&field.name).is_some();
            let was_dropped = !has_new_type
                && table.schemas.iter().flat_map(|it| &it.fields).any(|it| it.name == field.name);
            let has_default = schema.is_some_and(|it| !it.optional || it.default.is_some());
            let former = old.schema.find(&field.name);
            let is_refined = former.is_some_and(|former| Unit::of(former).is_refined_by(schema));
            was_dropped
                || is_refined
                || !is_exact_copy && (may_be_renamed || has_new_type || has_default)
        };
        for Field { name, .. } in new.fields.iter().filter(|it| it.id == 0 && has_values(it)) {
            let cause = format!(
                "older rows are null in the new column '{name}', but the source may have values \
                 for them. When the lag is zero, run: {}. If rows differ, request a snapshot of \
                 the source's table, as with 'ottla connect resync'",
                self.compare_command
            );
            let rows = format!(
                "up to {count} row(s), whose last change precedes offset {} of {}-{}",
                place.offset, place.topic, place.source.partition
            );
            self.suspects.raise(&format!("{NEW_COLUMN}.{name}"), &cause, &rows);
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
            self.keyed.has_other_keys |= self.suspects.is_open(RECORD_KEY);
        }
        self.keyed.split(layout, input, row)?;
        self.is_unordered = place.partition_count > 1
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
        self.topic_names.entry(place.source.topic_id).or_insert_with(|| place.topic.into());
        if is_new && self.topics.partitions.get(place.topic) < Some(&place.partition_count) {
            self.observe(place.topic, place.source.topic_id, place.partition_count)?;
            self.topics.partitions.insert(place.topic.into(), place.partition_count);
        }
        if change.is_snapshot_row {
            self.repair.handle_snapshot_row();
        }
        if self.is_unordered {
            self.suspects.add(UNKEYED, place, || {
                "a topic has several partitions, and records without a key or with another key \
                 than the table's, so the order of a row's changes is unknown unless the producer \
                 keeps them in one partition; give the records the table's key"
                    .into()
            });
        }
        if change.may_be_delete {
            self.suspects.add(OPERATION, place, || {
                "a record was stored as a row although it may be a delete, because it lacks the \
                 field of iceberg.tables.cdc-field, or has its operation in another one. Correct \
                 that key, and reset the connector's offsets. It is _cdc.op after DebeziumTransform, \
                 and __op after ExtractNewRecordState with add.fields=op"
                    .into()
            });
        }
        // A later run may read a tombstone before any row that shows this. A change event has its own
        // delete, so the ledger suffices. Plain rows lose their deletes, which is a problem.
        self.topics.has_other_keys |= self.keyed.has_ambiguous_keys && change.is_envelope;
        if self.keyed.has_ambiguous_keys
            && change.relies_on_tombstones
            && change.operation != Operation::Tombstone
        {
            self.suspects.add(RECORD_KEY, place, || {
                "a record's key differs from its row's key column, so an earlier tombstone may have \
                 deleted another row. The sink skips tombstones until you dismiss this problem and \
                 restart it. First give the records the table's key, or set the capture's \
                 tombstones.on.delete=false. For plain rows, you can also ignore tombstones with \
                 iceberg.tables.upsert-mode-enabled=true in place of ottla.mirror.enabled"
                    .into()
            });
        }
        let is_delete = change.operation == Operation::Delete;
        let follows_delete =
            std::mem::replace(&mut self.deleted_in, is_delete.then_some(place.source))
                == Some(place.source);
        if let Some(error) = self.unusable.take() {
            self.report.add_skipped("tombstone", 1);
            if !follows_delete {
                self.suspects.add(TOMBSTONE, place, || {
                    format!(
                        "a tombstone has deleted no row, because {error}. Unless a delete event \
                         precedes each tombstone, deleted rows remain; give the records the \
                         table's key"
                    )
                });
            }
            return Ok(());
        }
        if let Some(key) = self.keyed.columns().filter(|_| self.batch.key().numbers.is_empty()) {
            self.batch.set_key(key.clone());
        }
        self.add(change, place, source as u32, row).map_err(never_data)?;
        if self.batch.take_unordered() {
            self.suspects.add(UNORDERED, place, || {
                "a key has changes in several Kafka partitions, so their order is unknown, and an \
                 older one may have replaced a newer one. Compare the table with its source, and \
                 partition the records by the table's key"
                    .into()
            });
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
                    self.suspects.add(REPLAYED, place, || {
                        "a change of a row's key was read again after the offsets had moved back, \
                         so its unchanged (TOAST) values may come from a newer row with the old \
                         key. Compare the table with its source, and request a snapshot if they \
                         differ"
                            .into()
                    });
                }
                let offset = (!change.awaits_snapshot).then_some(place.offset);
                self.batch.upsert((source, offset), (key, &row.cells), (origin, &row.unchanged))?;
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

    /// Commits the pending changes, except a held one. Returns false if there is nothing to commit, or if
    /// a repair has superseded them.
    pub(super) async fn commit(
        &mut self,
        next: &Offsets,
        settings: &Settings,
        history: &History,
        tolerates_errors: bool,
    ) -> Result<bool> {
        self.repair.handle_commit();
        if self.batch.is_empty() {
            self.suspects.report();
            if !self.repair.state.has_ends() {
                return Ok(false);
            }
            let staged = self.repair.state.take_staged(self.suspects.has_records());
            let work = Work { staged, ..Work::default() };
            return self.writer.advance(&work, next).await.map(|()| true).map_err(never_data);
        }
        self.observe_topics()?;
        let (writer, batch) = (self.writer.clone(), self.batch.take());
        let stores_nulls = settings.rules.lossy.allows(Lossy::ReplaceWithNull);
        let overwrite = Overwrite::write(&writer, &settings.formats, batch, stores_nulls).await?;
        // The search for unchanged values has then found only the staged rows.
        if self.repair.state.is_outdated()? {
            return Ok(false);
        }
        self.reject(&overwrite.unavailable, tolerates_errors, settings)?;
        self.suspects.report();
        // After the commit, no later run would find these problems again.
        history.store_losses().await?;
        self.sources.clear();
        let staged = self.repair.state.take_staged(self.suspects.has_records());
        overwrite
            .commit(next, std::mem::take(&mut self.topics), staged)
            .await
            .map_err(never_data)?;
        // Another task may have committed another topic meanwhile.
        self.observe_topics().map(|()| true)
    }

    /// Applies `errors.tolerance` to the records that lack values. Only a commit finds them, because
    /// it takes a search of the table. The runtime no longer has them then, so they get no dead letter.
    fn reject(
        &mut self,
        unavailable: &Unavailable,
        tolerates_errors: bool,
        settings: &Settings,
    ) -> Result<()> {
        let Unavailable { records, columns, awaiting_snapshot } = unavailable;
        let place = |&(source, offset): &(u32, i64)| {
            let source = self.sources[source as usize];
            Place { source, offset, topic: &self.topic_names[&source.topic_id], partition_count: 0 }
        };
        let cause = || {
            format!(
                "left the value of '{:.200}' unchanged, and the table has no earlier row with it. \
                 Set REPLICA IDENTITY FULL on the source table, and request a snapshot of it",
                Vec::from_iter(columns.iter().map(String::as_str)).join("', '")
            )
        };
        if let Some(first) = records.iter().min().map(place).filter(|_| !tolerates_errors) {
            let mut message = format!(
                "the record at offset {} of {}-{}, one of {}, {}",
                first.offset,
                first.topic,
                first.source.partition,
                records.len(),
                cause()
            );
            if !settings.replaces_tables() {
                message = format!(
                    "{message}. To continue, set errors.tolerance=all to skip such records, or for \
                     an optional column add replace_with_null to {}",
                    LossyModes::KEY
                );
            }
            return Err(Error::fatal(message));
        }
        for place in records.iter().map(place) {
            self.suspects.add(UNAVAILABLE, place, || {
                format!("errors.tolerance=all skipped a record that {}", cause())
            });
        }
        self.report.add_skipped("error", records.len() as u64);
        self.report.add_skipped("snapshot_pending", *awaiting_snapshot);
        Ok(())
    }
}

/// The number of rows in the table, as its writers have counted them.
fn row_count(writer: &TableWriter) -> u64 {
    let metadata = writer.metadata();
    let total = |name: &str| {
        let head = writer.head(&metadata).ok().flatten();
        let text = head.and_then(|it| it.summary.get(name));
        text.and_then(|it| it.parse::<u64>().ok()).unwrap_or(0)
    };
    total("total-records").saturating_sub(total("total-position-deletes"))
}
