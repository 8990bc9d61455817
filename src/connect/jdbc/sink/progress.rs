//! Records in the database, in the transaction of the rows, how far a partition is written.
//!
//! A replay converges only if rows are independent. Otherwise an old version violates a
//! constraint, an old delete cascades to newer rows, and triggers fire twice.
//!
//! A partition has an entry from such a write until the group's offset has caught up. The entry
//! applies only if the group's offset is not below the one that it was written with, so a user
//! can still move the offsets back.
//!
//! Release 0.4.0 inserts into the same table, which therefore cannot gain a column. An entry's leader
//! epoch is in a second row, whose ID is the complement of the entry's. That row has the epoch and any
//! mark in `topic_id`, and applies only if it has the entry's next offset. A *note* is a row with a
//! text in `topic_id`, any number in `group_offset`, and no next offset. Changing its partition's offsets
//! deletes it. A note of a whole topic has the partition -1, and lasts until all offsets are reset.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_client::Partition;
use ottla_connect_api::{
    self as api, Error, History, Mark, Positions, Report, Result, SinkOffsets,
};
use ottla_core::base::TopicId;
use tokio::time::Instant;

use super::{
    locks,
    options::{Options, PROGRESS_TABLE},
    table::TableName,
};
use crate::{
    connection::not_data,
    session::{Cause, Fault, Session, TextRow},
};

/// A stored format: released tables have these columns.
const COLUMNS: &str = "(id bigint PRIMARY KEY, connector text NOT NULL, topic text NOT NULL, \
    topic_id text NOT NULL, partition integer NOT NULL, group_offset bigint NOT NULL, \
    next_offset bigint NOT NULL)";
const MYSQL_COLUMNS: &str = "(id bigint PRIMARY KEY, connector text NOT NULL, topic text NOT NULL, \
    topic_id text NOT NULL, `partition` integer NOT NULL, group_offset bigint NOT NULL, \
    next_offset bigint NOT NULL) ENGINE = InnoDB CHARSET = utf8mb4 COLLATE = utf8mb4_bin";
/// An epoch's row has `leader_epoch:EPOCH`, followed by `:OFFSET:DIGEST` for a mark.
const EPOCH: &str = "leader_epoch:";
/// The pause before another attempt to create the table.
const RETRY_INTERVAL: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 60 });

pub(super) struct Note {
    /// Identifies it within the connector.
    pub(super) name: String,
    pub(super) partition: Partition,
    pub(super) text: String,
    pub(super) number: i64,
}

impl Note {
    /// Its text is its name.
    pub(super) fn new(partition: &Partition, name: String) -> Self {
        Self { text: name.clone(), name, partition: partition.clone(), number: -1 }
    }

    pub(super) fn of_topic(topic: &str, name: String) -> Self {
        Self::new(&Partition { topic: topic.into(), partition: -1 }, name)
    }
}

/// A stored note of a whole topic.
pub(super) struct TopicNote {
    pub(super) id: i64,
    /// False if it belongs to another connector.
    pub(super) is_own: bool,
    pub(super) text: String,
}

struct Position {
    id: i64,
    /// The group's offset, or -1.
    committed: i64,
    /// The offset in the partition's entry, if it may have one.
    stored: Option<i64>,
}

pub(super) struct Progress {
    connector: String,
    /// The same, quoted.
    literal: String,
    table: Option<TableName>,
    history: History,
    is_usable: bool,
    retry_at: Instant,
    topic_ids: BTreeMap<Arc<str>, String>,
    positions: BTreeMap<Partition, Position>,
}

impl Progress {
    pub(super) fn new(connector: &str, options: &Options, history: History) -> Result<Self> {
        let parse = |name| TableName::parse(name, options).map_err(not_data);
        Ok(Self {
            connector: connector.to_owned(),
            literal: options.dialect().literal(connector).map_err(not_data)?,
            table: options.progress_table.as_deref().map(parse).transpose()?,
            history,
            is_usable: false,
            retry_at: Instant::now(),
            topic_ids: BTreeMap::new(),
            positions: BTreeMap::new(),
        })
    }

    pub(super) fn identify_topic(&mut self, topic: &str, id: TopicId) {
        self.topic_ids.insert(topic.into(), id.to_string());
    }

    /// Returns the offsets to resume from. The session holds the partitions' locks.
    pub(super) async fn open(
        &mut self,
        client: &Session,
        partitions: &[(Partition, Option<i64>)],
        options: &Options,
    ) -> Result<SinkOffsets> {
        self.check(client).await?;
        let mut entries = BTreeMap::<i64, (String, i64, i64)>::new();
        if let Some(table) = self.usable() {
            let sql = format!(
                "SELECT id, topic_id, group_offset, next_offset FROM {table} WHERE connector = {}",
                self.literal
            );
            entries.extend(client.query(&sql).await.map_err(failed)?.iter().filter_map(|row| {
                Some((row.number(0)?, (row.text(1).to_owned(), row.number(2)?, row.number(3)?)))
            }));
        }
        let (mut stored, mut checked, mut obsolete) =
            (Positions::new(), Positions::new(), Vec::new());
        for (partition, committed) in partitions {
            let id = locks::partition_key(&self.connector, partition, options);
            let committed = committed.unwrap_or(-1);
            self.positions.insert(partition.clone(), Position { id, committed, stored: None });
            let Some((topic_id, group_offset, next)) = entries.get(&id) else { continue };
            let text = entries.get(&!id).filter(|row| row.2 == *next).map_or("", |row| &row.0);
            let position = decode_position(*next, text);
            let is_same_topic = topic_id == self.topic_id(&partition.topic);
            if is_same_topic && (*group_offset..*next).contains(&committed) {
                stored.insert(partition.clone(), position);
                continue;
            }
            obsolete.push(id);
            // A restore also moves the group back, and only this entry may show the rewrite.
            if is_same_topic && committed < *group_offset && position.epoch.is_some() {
                checked.insert(partition.clone(), position);
            }
        }
        checked.extend(stored.clone());
        let rewritten = self.history.check(&checked).await?;
        for (partition, position) in &mut stored {
            *position = rewritten.get(partition).copied().unwrap_or(*position);
        }
        // The group may have passed a rewritten offset, if the task failed before it deleted the entry.
        let resumed = |(partition, next): (Partition, api::Position)| {
            let offset = next.offset.max(self.positions[&partition].committed);
            (partition, offset)
        };
        let offsets = stored.into_iter().map(resumed).collect();
        self.set_stored(&offsets);
        self.delete(client, &obsolete).await?;
        Ok(offsets)
    }

    /// Creates the table if necessary, or reports why it cannot. Runs outside a transaction.
    pub(super) async fn prepare(
        &mut self,
        client: &Session,
        options: &Options,
        report: &Report,
    ) -> Result<()> {
        self.create(client).await?;
        let Some(sql) = self.creation_sql(options) else {
            report.clear_problem(PROGRESS_TABLE);
            return Ok(());
        };
        let message = format!(
            "the sink cannot record its progress, so a restart may write records again, which \
             can fire triggers twice, violate constraints or cascade to newer rows. Set \
             {PROGRESS_TABLE}=none to accept that, or run: {sql}"
        );
        report.set_problem(PROGRESS_TABLE, message);
        Ok(())
    }

    /// Follows a batch that leaves its transaction open, which a failed `CREATE TABLE` would abort.
    pub(super) fn postpone_creation(&mut self) {
        self.retry_at = Instant::now() + RETRY_INTERVAL;
    }

    /// Like [`Self::prepare`], but fails if the table is unusable.
    pub(super) async fn require(&mut self, client: &Session, options: &Options) -> Result<()> {
        self.retry_at = Instant::now();
        self.create(client).await?;
        self.creation_sql(options).map_or(Ok(()), |sql| {
            Err(Error::fatal(format!(
                "it needs the sink's progress table and a staging table. Let the user create tables \
                 beside the progress table, and run: {sql}"
            )))
        })
    }

    /// The statements for an administrator, if the table is unusable.
    fn creation_sql(&self, options: &Options) -> Option<String> {
        let table = self.table.as_ref().filter(|_| !self.is_usable)?;
        let columns = options.dialect().choose(COLUMNS, MYSQL_COLUMNS);
        Some(format!(
            "CREATE TABLE IF NOT EXISTS {table} {columns}; GRANT SELECT, INSERT, UPDATE, DELETE ON \
             {table} TO {}",
            options.role()
        ))
    }

    async fn create(&mut self, client: &Session) -> Result<()> {
        let is_due = !self.is_usable && Instant::now() >= self.retry_at;
        let Some(table) = self.table.as_ref().filter(|_| is_due) else { return Ok(()) };
        let columns = client.dialect().choose(COLUMNS, MYSQL_COLUMNS);
        match table.create(client, columns).await.map_err(failed) {
            Err(error @ Error::Retriable(_)) => return Err(error),
            // The user may be allowed to write a table that it may not create.
            _ => self.check(client).await?,
        }
        self.retry_at = Instant::now() + RETRY_INTERVAL;
        Ok(())
    }

    /// Stores notes, if the user may. Runs outside a transaction.
    pub(super) async fn add_notes(&mut self, client: &Session, notes: &[Note]) -> Result<()> {
        if !notes.is_empty() {
            self.create(client).await?;
        }
        self.store_notes(client, notes).await
    }

    /// Adds or replaces notes, if the table is usable.
    pub(super) async fn store_notes(&self, client: &Session, notes: &[Note]) -> Result<()> {
        let Some(table) = self.usable().filter(|_| !notes.is_empty()) else { return Ok(()) };
        let dialect = client.dialect();
        let row = |Note { name, partition, text, number }: &Note| {
            let (id, connector, index) = (self.note_id(name), &self.literal, partition.partition);
            let (topic, text) = (dialect.literal(&partition.topic)?, dialect.literal(text)?);
            Ok(format!("({id}, {connector}, {topic}, {text}, {index}, {number}, -1)"))
        };
        let rows = notes.iter().map(row).collect::<Result<Vec<_>>>().map_err(not_data)?.join(", ");
        let replace = dialect.choose(
            "ON CONFLICT (id) DO UPDATE SET topic_id = EXCLUDED.topic_id, \
             group_offset = EXCLUDED.group_offset",
            "ON DUPLICATE KEY UPDATE topic_id = VALUES(topic_id), group_offset = VALUES(group_offset)",
        );
        client
            .execute(&format!("INSERT INTO {table} VALUES {rows} {replace}"))
            .await
            .map_err(failed)
    }

    /// The text and the number of a note.
    pub(super) async fn note(&self, client: &Session, name: &str) -> Result<Option<(String, i64)>> {
        self.select_note(client, name, "").await
    }

    /// Like [`Self::note`], and locks it until the current transaction ends.
    pub(super) async fn lock_note(
        &self,
        client: &Session,
        name: &str,
    ) -> Result<Option<(String, i64)>> {
        self.select_note(client, name, " FOR UPDATE").await
    }

    async fn select_note(
        &self,
        client: &Session,
        name: &str,
        lock: &str,
    ) -> Result<Option<(String, i64)>> {
        let Some(table) = self.usable() else { return Ok(None) };
        let id = self.note_id(name);
        let sql = format!("SELECT topic_id, group_offset FROM {table} WHERE id = {id}{lock}");
        let row = client.query(&sql).await.map_err(failed)?.pop();
        Ok(row.map(|row| (row.text(0).to_owned(), row.number(1).unwrap_or(-1))))
    }

    /// The notes of whole topics whose text starts with `prefix`, of all connectors.
    pub(super) async fn topic_notes(
        &self,
        client: &Session,
        prefix: &str,
    ) -> Result<Vec<TopicNote>> {
        let Some(table) = self.usable() else { return Ok(Vec::new()) };
        let sql = format!(
            "SELECT id, connector, topic_id FROM {table} WHERE {} = -1 AND topic_id LIKE '{prefix}%' ORDER BY id",
            client.dialect().identifier("partition")?
        );
        let note = |row: TextRow| {
            let is_own = row.text(1) == self.connector;
            Some(TopicNote { id: row.number(0)?, is_own, text: row.text(2).to_owned() })
        };
        Ok(client.query(&sql).await.map_err(failed)?.into_iter().filter_map(note).collect())
    }

    pub(super) async fn remove_note(&self, client: &Session, name: &str) -> Result<()> {
        self.delete(client, &[self.note_id(name)]).await
    }

    pub(super) fn note_id(&self, note: &str) -> i64 {
        locks::key(&["note", &self.connector, note])
    }

    /// Whether the group has committed records of an assigned partition that `is_chosen` accepts.
    pub(super) fn has_committed(&self, is_chosen: impl Fn(&Partition) -> bool) -> bool {
        self.positions.iter().any(|(partition, at)| at.committed > 0 && is_chosen(partition))
    }

    /// Stores offsets in the current transaction.
    pub(super) async fn store(&self, client: &Session, offsets: &SinkOffsets) -> Result<()> {
        let Some(table) = self.usable() else { return Ok(()) };
        let dialect = client.dialect();
        let upsert = dialect.choose("ON CONFLICT (id) DO UPDATE SET", "ON DUPLICATE KEY UPDATE");
        let inserted = dialect.choose("EXCLUDED.topic_id", "VALUES(topic_id)");
        for (partition, next) in offsets {
            let Some(Position { id, committed, .. }) = self.positions.get(partition) else {
                continue;
            };
            let topic = dialect.literal(&partition.topic).map_err(not_data)?;
            let topic_id = dialect.literal(self.topic_id(&partition.topic)).map_err(not_data)?;
            let row = |id: i64, text: &str| {
                let (connector, index) = (&self.literal, partition.partition);
                format!("({id}, {connector}, {topic}, {text}, {index}, {committed}, {next})")
            };
            let epoch = encode_position(self.history.position(partition, *next));
            let epoch = epoch.map(|text| format!(", {}", row(!id, &format!("'{text}'"))));
            let sql = format!(
                "INSERT INTO {table} VALUES {}{} {upsert} topic_id = {inserted}, \
                 group_offset = {committed}, next_offset = {next}",
                row(*id, &topic_id),
                epoch.unwrap_or_default()
            );
            client.execute(&sql).await.map_err(failed)?;
        }
        Ok(())
    }

    /// Receives the offsets of [`Self::store`] once their transaction has committed.
    pub(super) fn set_stored(&mut self, offsets: &SinkOffsets) {
        for (partition, next) in offsets {
            if let Some(position) = self.positions.get_mut(partition) {
                position.stored = Some(*next);
            }
        }
    }

    pub(super) fn set_committed(&mut self, offsets: &SinkOffsets) {
        for (partition, offset) in offsets {
            if let Some(position) = self.positions.get_mut(partition) {
                position.committed = *offset;
            }
        }
    }

    /// Deletes the entries that the group's offsets have reached.
    pub(super) async fn clean(&mut self, client: &Session) -> Result<()> {
        let reached =
            |at: &mut Position| at.stored.take_if(|next| *next <= at.committed).map(|_| at.id);
        let ids: Vec<_> = self.positions.values_mut().filter_map(reached).collect();
        self.delete(client, &ids).await
    }

    pub(super) fn close(&mut self, partitions: &[Partition]) {
        self.positions.retain(|partition, _| !partitions.contains(partition));
    }

    /// Deletes the entries of some partitions, or all, because a user has set their offsets.
    pub(super) async fn forget(
        &self,
        client: &Session,
        partitions: Option<BTreeSet<Partition>>,
    ) -> Result<()> {
        let Some(table) = self.usable() else { return Ok(()) };
        let (dialect, mut is_chosen) = (client.dialect(), partitions.is_none().to_string());
        for one in partitions.iter().flatten() {
            let (topic, column) = (dialect.literal(&one.topic)?, dialect.identifier("partition")?);
            is_chosen += &format!(" OR topic = {topic} AND {column} = {}", one.partition);
        }
        let sql =
            format!("DELETE FROM {table} WHERE connector = {} AND ({is_chosen})", self.literal);
        client.execute(&sql).await.map_err(failed)
    }

    /// Finds out whether the table is usable.
    pub(super) async fn check(&mut self, client: &Session) -> Result<()> {
        let Some(table) = &self.table else { return Ok(()) };
        let privileges = ["SELECT", "INSERT", "UPDATE", "DELETE"];
        self.is_usable = table.allows(client, &privileges).await.map_err(failed)?;
        Ok(())
    }

    async fn delete(&self, client: &Session, ids: &[i64]) -> Result<()> {
        let Some(table) = self.usable().filter(|_| !ids.is_empty()) else { return Ok(()) };
        let ids = ids.iter().map(|id| format!("{id}, {}", !id)).collect::<Vec<_>>().join(", ");
        client.execute(&format!("DELETE FROM {table} WHERE id IN ({ids})")).await.map_err(failed)
    }

    fn usable(&self) -> Option<&TableName> {
        self.table.as_ref().filter(|_| self.is_usable)
    }

    pub(super) const fn is_usable(&self) -> bool {
        self.is_usable
    }

    /// Empty if the cluster reports none.
    pub(super) fn topic_id(&self, topic: &str) -> &str {
        self.topic_ids.get(topic).map_or("", String::as_str)
    }

    /// The connector's topics.
    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        self.topic_ids.keys().map(|topic| &**topic)
    }
}

pub(super) fn encode_position(position: api::Position) -> Option<String> {
    let mark = position.mark.map(|mark| format!(":{}:{}", mark.offset, mark.digest));
    Some(format!("{EPOCH}{}{}", position.epoch?, mark.unwrap_or_default()))
}

pub(super) fn decode_position(offset: i64, text: &str) -> api::Position {
    let mut parts = text.strip_prefix(EPOCH).unwrap_or_default().split(':');
    let epoch = parts.next().and_then(|part| part.parse().ok());
    let mut number = || parts.next()?.parse().ok();
    let mark = number().zip(number()).map(|(offset, digest)| Mark { offset, digest });
    api::Position { offset, epoch, mark }
}

fn failed(Fault { error, cause }: Fault) -> Error {
    // The task's next start creates a table that was dropped.
    let error =
        if cause == Cause::MissingTable { Error::retriable(error) } else { not_data(error) };
    error.context(format_args!("cannot use the table of {PROGRESS_TABLE}"))
}
