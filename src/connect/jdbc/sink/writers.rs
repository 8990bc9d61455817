//! Notes which topics and source tables write each table, so that a repair deletes only its own rows.
//! They also show when the name format gives two source tables one copy.
//!
//! Invariant: a writer's note is durable before its first row, if the progress table is usable.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::Partition;
use ottla_connect_api::{Report, Result, SinkRecord};
use serde::{Deserialize, Serialize};

use super::{
    locks,
    options::Options,
    progress::{Note, Progress},
    source::{self, Source},
    table::TableName,
    targets,
};
use crate::session::Session;

const NOTE_PREFIX: &str = "writer:";

/// A stored format.
#[derive(Serialize, Deserialize)]
struct Writer {
    /// Quoted.
    table: String,
    topic: String,
    topic_id: String,
    partition: i32,
    source: Option<Source<'static>>,
}

impl Writer {
    fn new(table: &TableName, consumed: &SinkRecord, progress: &Progress) -> Self {
        let partition = &consumed.origin.partition;
        Self {
            table: table.to_string(),
            topic: partition.topic.to_string(),
            topic_id: progress.topic_id(&partition.topic).to_owned(),
            partition: partition.partition,
            source: Source::of(&consumed.record).map(Source::into_owned),
        }
    }

    fn note_text(&self) -> String {
        format!("{NOTE_PREFIX}{}", serde_json::json!(self))
    }

    fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text.trim_start_matches(NOTE_PREFIX)).ok()
    }
}

/// Stops a new topic whose `table` already has the rows of another topic and source table, as with names
/// that differ only in case or in their schema. A user can accept that, and a transform can request it.
async fn check_unshared(
    client: &Session,
    progress: &Progress,
    (name, consumed): (&TableName, &SinkRecord),
    options: &Options,
    report: &Report,
) -> Result<()> {
    let (partition, own) = (&consumed.origin.partition, Writer::new(name, consumed, progress));
    let Some(source) = own.source.as_ref().map(Source::name) else { return Ok(()) };
    if consumed.record.topic != partition.topic
        || progress.note(client, &own.note_text()).await?.is_some()
        || !targets::is_new(client, progress, partition).await?
    {
        return Ok(());
    }
    let notes = progress.topic_notes(client, NOTE_PREFIX).await?;
    let writers =
        notes.iter().filter(|note| note.is_own).filter_map(|note| Writer::parse(&note.text));
    let (same, others): (Vec<_>, Vec<_>) =
        writers.filter(|it| it.table == own.table).partition(|it| it.topic == own.topic);
    let mut others = others.iter().filter_map(|it| Some(it.source.as_ref()?.name()));
    let key = format!("shared {name} {}", own.topic);
    let Some(other) = others.find(|other| *other != source).filter(|_| same.is_empty()) else {
        return Ok(());
    };
    let cause =
        format!("table {name} is the copy of {other}, and {source} would overwrite its rows");
    let message = format!(
        "{cause} that have the same key. Give topic '{}' a connector with another {}, and remove it \
         from this one. Accept this only to merge both tables, after which no repair deletes rows",
        own.topic, options.keys.table
    );
    report.stop_at_gaps(&key, &[other], message).map_err(|error| error.context(cause))
}

/// The writers that this task has noted.
#[derive(Default)]
pub(super) struct Noted {
    /// The configured name of each table, with its source.
    by_partition: BTreeMap<Partition, Vec<(String, Option<Source<'static>>)>>,
    /// Whether the progress table was usable for them.
    are_stored: bool,
}

impl Noted {
    pub(super) fn has(&self, table: &str, consumed: &SinkRecord, progress: &Progress) -> bool {
        let source = Source::of(&consumed.record);
        let mut noted = self.by_partition.get(&consumed.origin.partition).into_iter().flatten();
        self.are_stored == progress.is_usable()
            && noted.any(|(own_table, own_source)| own_table == table && *own_source == source)
    }

    /// Checks a new writer of `table`, and notes it if it `writes_row`. Tasks take turns, so the second
    /// of two writers finds the first.
    pub(super) async fn admit(
        &mut self,
        client: &Session,
        progress: &mut Progress,
        (table, consumed): (&str, &SinkRecord),
        writes_row: bool,
        options: &Options,
        report: &Report,
    ) -> Result<()> {
        let name = TableName::parse(table, options)?;
        let lock = progress.note_id(&format!("{NOTE_PREFIX}{name}"));
        locks::wait_for(client, lock).await?;
        let mut result = check_unshared(client, progress, (&name, consumed), options, report).await;
        if result.is_ok() && writes_row {
            result = self.add(client, progress, (table, consumed), options).await;
        }
        locks::release(client, &[lock]).await.and(result)
    }

    async fn add(
        &mut self,
        client: &Session,
        progress: &mut Progress,
        (table, consumed): (&str, &SinkRecord),
        options: &Options,
    ) -> Result<()> {
        let partition = &consumed.origin.partition;
        let writer = Writer::new(&TableName::parse(table, options)?, consumed, progress);
        let text = writer.note_text();
        progress.add_notes(client, &[Note::of_topic(&partition.topic, text)]).await?;
        if std::mem::replace(&mut self.are_stored, progress.is_usable()) != self.are_stored {
            self.by_partition.clear();
        }
        let noted = self.by_partition.entry(partition.clone()).or_default();
        noted.push((table.to_owned(), writer.source));
        Ok(())
    }

    pub(super) fn close(&mut self, partitions: &[Partition]) {
        self.by_partition.retain(|partition, _| !partitions.contains(partition));
    }
}

/// The stored writers of all connectors, with the IDs of their notes.
pub(super) struct Writers(Vec<(i64, Writer)>);

impl Writers {
    pub(super) async fn read(client: &Session, progress: &Progress) -> Result<Self> {
        let notes = progress.topic_notes(client, NOTE_PREFIX).await?;
        Ok(Self(
            notes.iter().filter_map(|note| Some((note.id, Writer::parse(&note.text)?))).collect(),
        ))
    }

    pub(super) fn tables(&self) -> BTreeSet<String> {
        self.0.iter().map(|(_, writer)| writer.table.clone()).collect()
    }

    /// What the change events of the source table `name` have in their `source`.
    pub(super) fn source<'a>(&self, topic: &str, name: &'a str) -> Source<'a> {
        let own = self.0.iter().filter(|(_, writer)| writer.topic == topic);
        let mut sources = own.filter_map(|(_, writer)| writer.source.as_ref());
        sources.find(|source| source.name() == name).cloned().unwrap_or_else(|| Source::guess(name))
    }

    /// Explains why `table` may have rows that a repair of `source` in the first `partitions` of
    /// `topic` does not cover.
    pub(super) fn others(
        &self,
        table: &TableName,
        (topic, source, partitions): (&str, &str, i32),
        progress: &Progress,
        options: &Options,
    ) -> Option<String> {
        let quoted = table.to_string();
        let (own, foreign): (Vec<_>, Vec<_>) =
            self.0.iter().filter(|(_, writer)| writer.table == quoted).partition(|(_, writer)| {
                writer.topic == topic && source::belongs_to(writer.source.as_ref(), source)
            });
        if let Some((_, other)) = foreign.first() {
            let name =
                other.source.as_ref().map_or_else(|| "an unknown table".into(), Source::name);
            let ids = Vec::from_iter(foreign.iter().map(|(id, _)| id.to_string())).join(", ");
            return Some(format!(
                "The repair deleted none, because it also has rows of {name} from topic '{}'. Give \
                 each source table a copy of its own. If those rows are obsolete, run DELETE FROM {} \
                 WHERE id IN ({ids}), and then {}",
                other.topic,
                options.progress_table.as_deref().unwrap_or_default(),
                source::resync(source)
            ));
        }
        // Release 0.5.0 stored no notes, and a topic may have had no record since.
        let may_write = |other: &&str| {
            let name = options.table_for(other, Some(&Source::guess(other)));
            *other != topic
                && !self.0.iter().any(|(_, writer)| writer.topic == *other)
                && name.and_then(|it| TableName::parse(&it, options)).is_ok_and(|it| it == *table)
        };
        if let Some(other) = progress.topics().find(may_write) {
            return Some(format!(
                "The repair deleted none, because topic '{other}' has the same copy. Give each \
                 source table a copy of its own"
            ));
        }
        let is_added = |(_, writer): &&(i64, Writer)| {
            writer.partition >= partitions && writer.topic_id == progress.topic_id(topic)
        };
        own.iter().any(is_added).then(|| {
            format!(
                "The repair deleted none, because topic '{topic}' has gained partitions since its \
                 snapshot. To replace the rows, {}",
                source::resync(source)
            )
        })
    }
}
