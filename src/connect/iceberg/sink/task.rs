//! The sink task: routes records to tables, and commits all tables at one interval.
//!
//! Each table stores its own offsets, together with its files. Invariants:
//!
//! - The group's offset never passes a row that some table has not committed. A task may therefore
//!   resume there, and each table skips the records that it already has.
//! - A record is appended to all its tables or to none.
//! - `put` never commits, because the dead letters of its records are not durable yet. A mirror
//!   cannot write files before its commit, so it asks for one when its buffer is full.
//!
//! An error that is not about one record ends the run, and the next run reads the offsets again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use indexmap::IndexMap;
use ottla_client::{Client, Partition};
use ottla_core::base::TopicId;
use ottla_service::topic_log::client_error;
use tokio::time::Instant;

use super::{
    change::Operation,
    destination::{self, Destination},
    dropped::DroppedTables,
    envelope::{Input, Typed},
    mirror::{Mirror, Place},
    settings::Settings,
    values,
};
use crate::{
    api::{
        Commits, Data, Error, History, Origin, Rejected, Report, Result, SinkOffsets, SinkRecord,
        SinkTask,
    },
    iceberg::{
        catalog::{Catalog, TableName},
        commit::{CONCURRENCY, Handover, Offsets, Source, TableWriter, never_data},
        rows::Pool,
    },
};

/// The most tables that a task has open, and the most missing ones that it remembers.
const MAX_TABLES: usize = 1000;
/// A commit starts early once the entries of finished files take this much memory.
const MAX_FINISHED_BYTES: usize = 8 << 20;
/// How many mirrors a task commits concurrently. Each needs memory to search and write files.
const CONCURRENT_MIRRORS: usize = 3;
/// For this long after a task has resumed partitions, no row waits longer than [`RECOVERY_INTERVAL`].
/// Their backlog has already waited, and a source that restarts too sends its own a little later.
const RECOVERY_PERIOD: Duration = Duration::from_secs(20);
const RECOVERY_INTERVAL: Duration = Duration::from_secs(3);

struct Owned {
    source: Source,
    /// That of its topic.
    partition_count: i32,
    /// The offset after the last record that was handled.
    next: Option<i64>,
    first_pending: Option<i64>,
}

pub(super) struct Task {
    connector: String,
    settings: Arc<Settings>,
    catalog: Catalog,
    history: History,
    client: Option<Client>,
    handover: Option<Handover>,
    topic_ids: BTreeMap<String, TopicId>,
    owned: BTreeMap<Partition, Owned>,
    tables: IndexMap<String, Destination>,
    /// The routed tables that did not exist at `checked_at`.
    missing: BTreeSet<String>,
    checked_at: Instant,
    /// The positions of the current record's tables.
    targets: Vec<usize>,
    memory: usize,
    pool: Pool,
    dropped: DroppedTables,
    /// The end of the [`RECOVERY_PERIOD`].
    recovers_until: Option<Instant>,
    tolerates_errors: bool,
    is_last_commit: bool,
    commits: Commits,
    pub(super) report: Report,
}

impl Task {
    pub(super) fn new(
        connector: String,
        settings: Settings,
        catalog: Catalog,
        history: History,
        report: Report,
    ) -> Self {
        report.set_commits(Commits::default());
        Self {
            connector,
            settings: settings.into(),
            catalog,
            history,
            client: None,
            handover: None,
            topic_ids: BTreeMap::new(),
            owned: BTreeMap::new(),
            tables: IndexMap::new(),
            missing: BTreeSet::new(),
            checked_at: Instant::now(),
            targets: Vec::new(),
            memory: 0,
            pool: Pool::default(),
            dropped: DroppedTables::new(report.clone()),
            recovers_until: None,
            tolerates_errors: false,
            is_last_commit: false,
            commits: Commits::default(),
            report,
        }
    }

    pub(super) fn open_memory(&self) -> usize {
        self.tables.values().map(Destination::open_memory).sum()
    }

    async fn assign(&mut self, partitions: &[(Partition, Option<i64>)]) -> Result<SinkOffsets> {
        self.commit(false).await?;
        self.start_handover().await?;
        // The offsets of another sink, or of a tool, do not show that a table has had rows.
        let is_inherited =
            self.handover.as_ref().is_some_and(|it| it.has_offsets && it.own_offsets.is_empty());
        for (partition, committed) in partitions {
            let resumed = committed.filter(|_| !is_inherited).unwrap_or(0);
            self.dropped.resumed.insert(partition.clone(), resumed);
            let source = source(&self.topic_ids, partition)?;
            self.owned.insert(
                partition.clone(),
                Owned { source, partition_count: 0, next: None, first_pending: None },
            );
        }
        let assigned = BTreeSet::from_iter(partitions.iter().map(|(partition, _)| partition));
        for topic in BTreeSet::from_iter(assigned.iter().map(|it| &*it.topic)) {
            self.count_partitions(topic);
        }
        let settings = self.settings.clone();
        if settings.is_dynamic() {
            self.tables.clear();
        }
        for (name, table) in &mut self.tables {
            let mut owned = Vec::from_iter(&self.owned);
            owned.retain(|(partition, _)| assigned.contains(partition));
            claim((name, table), owned, &settings, &self.history).await.map_err(in_table(name))?;
        }
        for (name, _) in &settings.tables {
            if !self.tables.contains_key(name) {
                self.load(name, None).await.map_err(in_table(name))?;
            }
        }
        let start = |(partition, committed): &(Partition, Option<i64>)| {
            let source = self.owned.get(partition)?.source;
            let stored = |name| Some(self.tables.get(name)?.stored.get(&source)?.offset);
            let tables = settings.tables.iter().filter(|it| it.1.may_receive(&partition.topic));
            let everywhere = tables.map(|(name, _)| stored(name)).min().flatten();
            let inherited = self.handover.as_ref().and_then(|it| it.control_offset(partition));
            // From offset 0, the worker reports any changes that retention has already deleted.
            let first = settings.needs_whole_log().then_some(0);
            Some((partition.clone(), everywhere.max(*committed).max(inherited).max(first)?))
        };
        let starts: SinkOffsets = partitions.iter().filter_map(start).collect();
        if starts.values().any(|offset| *offset > 0) {
            self.recovers_until = Some(Instant::now() + RECOVERY_PERIOD);
        }
        Ok(starts)
    }

    /// A table's handover runs when it is opened, but a routed table may never get another record.
    async fn start_handover(&mut self) -> Result<()> {
        let (Some(client), None) = (&self.client, &self.handover) else { return Ok(()) };
        let settings = &self.settings;
        let mut handover = Handover::new(
            client,
            &settings.group,
            &settings.control_groups,
            settings.control_topic(),
        )
        .await?;
        if settings.is_dynamic() {
            for name in handover.unfinished_tables(&self.report).await?.clone() {
                let Some(table) = self.catalog.load_table(&TableName::parse(&name)?).await? else {
                    continue;
                };
                let writer = TableWriter::new(table, &self.connector, settings.branch(&name));
                handover.finish(&writer, &self.report).await.map_err(in_table(&name))?;
            }
        }
        let own =
            handover.own_offsets.iter().filter(|it| self.topic_ids.contains_key(&*it.0.topic));
        self.dropped.resumed.extend(own.map(|(partition, offset)| (partition.clone(), *offset)));
        self.handover = Some(handover);
        Ok(())
    }

    /// Opens a table, and returns its position. It creates the table only for a record with a row.
    async fn load(&mut self, name: &str, input: Option<&mut Input<'_>>) -> Result<Option<usize>> {
        let (catalog, settings) = (&self.catalog, &*self.settings);
        let parsed = TableName::parse(name).map_err(Error::data)?;
        // Catalogs differ in the characters that they allow, and a routed name is a record's fault.
        let is_unusual =
            name.contains(|it: char| !it.is_ascii_alphanumeric() && !"._".contains(it));
        let loaded = match catalog.try_load_table(&parsed).await {
            Err(failure) if settings.is_dynamic() && is_unusual && failure.is_bad_request() => {
                return Err(Error::data(failure.error));
            }
            loaded => loaded.map_err(|failure| never_data(failure.error))?,
        };
        if loaded.is_none() && input.is_some() {
            self.dropped.check(name, false, settings)?;
        }
        let table = match (loaded, input.filter(|it| it.has_row() && !it.is_appended_truncate())) {
            (Some(table), _) => table,
            (None, _) if settings.is_dynamic() && !settings.creates_tables => return Ok(None),
            (None, Some(input)) => destination::create(catalog, &parsed, input, settings).await?,
            (None, None) => {
                return destination::check_creation(catalog, &parsed, settings)
                    .await
                    .map(|()| None);
            }
        };
        let mut table =
            Destination::new(table, &self.connector, settings, &self.report, &self.pool)?;
        destination::check_mirror(&table.writer.table(), &table.layout, settings).await?;
        if let Some(handover) = &mut self.handover {
            handover.finish(&table.writer, &self.report).await.map_err(never_data)?;
        }
        self.dropped.check(name, table.follows_java || table.has_ledger()?, settings)?;
        claim((name, &mut table), self.owned.iter().collect(), settings, &self.history).await?;
        if table.has_ledger()? {
            self.dropped.resolve(name);
        }
        Ok(Some(self.tables.insert_full(name.into(), table).0))
    }

    /// The position of a table that is not open yet, or `None` if its records are skipped.
    async fn discover(&mut self, name: &str, input: &mut Input<'_>) -> Result<Option<usize>> {
        if self.missing.len() >= MAX_TABLES || self.checked_at.elapsed() >= self.settings.interval {
            (self.missing, self.checked_at) = (BTreeSet::new(), Instant::now());
        }
        if self.missing.contains(name) {
            return Ok(None);
        }
        let position = self.load(name, Some(input)).await.map_err(in_table(name))?;
        // After a delete that finds no table, the next row may still create it.
        let stays_missing = position.is_none() && !self.settings.creates_tables;
        self.missing.extend(stays_missing.then(|| name.to_owned()));
        Ok(position)
    }

    fn place_of<'a>(&self, Origin { partition, offset }: &'a Origin) -> Result<Place<'a>> {
        let closed =
            || Error::retriable(format!("received a record of {partition}, which is closed"));
        let Owned { source, partition_count, .. } =
            *self.owned.get(partition).ok_or_else(closed)?;
        Ok(Place { source, offset: *offset, topic: &partition.topic, partition_count })
    }

    async fn write_all(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> Result<Vec<Rejected>> {
        let (settings, mut rejected) = (self.settings.clone(), Vec::new());
        self.tolerates_errors = tolerates_errors;
        for record in records {
            let origin = record.origin.clone();
            let place = self.place_of(&origin)?;
            let before = self.commits.pending_rows;
            match self.write(place, record, &settings).await {
                Err(error @ Error::Data(_)) => {
                    rejected.push(Rejected { origin: origin.clone(), error });
                    if !tolerates_errors {
                        break;
                    }
                }
                result => result?,
            }
            if let Some(owned) = self.owned.get_mut(&origin.partition) {
                owned.next = Some(origin.offset + 1);
                if self.commits.pending_rows > before {
                    owned.first_pending.get_or_insert(origin.offset);
                    self.commits.pending_since.get_or_insert_with(Instant::now);
                }
            }
        }
        self.report.set_commits(self.commits);
        Ok(rejected)
    }

    /// A truncate depends on the number of partitions, which the client may not have learned yet.
    async fn refresh_partition_count(&mut self, topic: &str) -> Result<i32> {
        if let Some(client) = &self.client {
            let refreshed = client.refresh(&[topic], false).await;
            refreshed.map_err(|error| never_data(client_error(&error)))?;
        }
        Ok(self.count_partitions(topic))
    }

    /// Updates what the task knows about the size of a topic.
    fn count_partitions(&mut self, topic: &str) -> i32 {
        let view = self.client.as_ref().map(Client::view);
        let listed =
            view.as_ref().and_then(|it| it.topic(topic)).map_or(0, |it| it.partitions.len());
        let mut owned = Vec::from_iter(self.owned.iter_mut().filter(|it| *it.0.topic == *topic));
        let count = owned.iter().map(|it| it.0.partition + 1).fold(listed as i32, i32::max);
        owned.iter_mut().for_each(|it| it.1.partition_count = count);
        count
    }

    async fn write(
        &mut self,
        mut place: Place<'_>,
        record: SinkRecord,
        settings: &Settings,
    ) -> Result<()> {
        let route = route(&record.record.value, settings)?;
        let mut input = match settings.input(record)? {
            Ok(input) => input,
            Err(reason) => {
                self.report.add_skipped(reason, 1);
                return Ok(());
            }
        };
        if input.operation() == Some(Operation::Truncate) {
            if route.is_none()
                && !settings.route.is_empty()
                && !settings.has_table_without_route(place.topic)
            {
                return Err(Error::data(
                    "the record is a truncate, which has no row and so lacks the route field; route \
                     by topic, or by a field such as source.table or _cdc.target",
                ));
            }
            place.partition_count = Box::pin(self.refresh_partition_count(place.topic)).await?;
        }
        let common_columns = input.added.len();
        let mut is_routed = false;
        self.targets.clear();
        for candidate in 0..settings.tables.len().max(1) {
            let Some(name) = settings.routed(candidate, place.topic, route.as_deref()) else {
                continue;
            };
            is_routed = true;
            // Each table has its own key columns.
            input.added.truncate(common_columns);
            let position = match self.tables.get_index_of(name) {
                None => Box::pin(self.discover(name, &mut input)).await?,
                known => known,
            };
            let Some(position) = position else {
                self.report.add_skipped("unknown_table", 1);
                continue;
            };
            let table = &mut self.tables[position];
            if table.has(place.source, place.offset) {
                continue;
            }
            if table.follows_java && !self.handover.as_ref().is_some_and(|it| it.has_offsets) {
                return Err(Error::fatal(format!(
                    "table '{name}' has rows from a Java sink, but the group '{}' has no offsets, \
                     so they would be stored again; copy the group's offsets to this cluster, or stop \
                     the connector and set them with 'ottla connect offsets'",
                    settings.group
                )));
            }
            if !table.prepare(&mut input, place, settings) {
                let adapted = Box::pin(table.adapt(&input, place, settings)).await;
                adapted.map_err(|error| explain_truncate(&input, error)).map_err(in_table(name))?;
                self.memory = self.open_memory();
            }
            self.targets.push(position);
        }
        if !is_routed {
            let is_tombstone = input.operation() == Some(Operation::Tombstone);
            self.report.add_skipped(if is_tombstone { "tombstone" } else { "no_route" }, 1);
        }
        self.append(&input, place).await
    }

    /// Appends the prepared rows. No error is about the record any more.
    async fn append(&mut self, input: &Input<'_>, place: Place<'_>) -> Result<()> {
        for position in &self.targets {
            let table = &mut self.tables[*position];
            self.memory = self.memory.saturating_sub(table.open_memory());
            if let (Some(mirror), Some(change)) = (&mut table.mirror, &input.change) {
                mirror.apply(change, place, &table.row)?;
            } else if let Some(full) = table.files.append(&table.row.partition, &table.row.cells) {
                Box::pin(table.files.flush(full)).await?;
            }
            self.memory += table.open_memory();
            table.pending_rows += 1;
            self.commits.pending_rows += 1;
        }
        while self.memory > self.settings.buffer_bytes
            && input.change.is_none()
            && let Some(largest) = self.tables.values_mut().max_by_key(|it| it.files.open_memory())
        {
            Box::pin(largest.files.relieve()).await?;
            self.memory = self.open_memory();
        }
        Ok(())
    }

    /// With `may_hold`, the delete of a key change can stay pending.
    async fn commit(&mut self, may_hold: bool) -> Result<()> {
        let may_hold = may_hold && !self.has_too_many_tables();
        let (settings, history) = (&*self.settings, &self.history);
        let (mut commits, tolerates_errors) = (Vec::new(), self.tolerates_errors);
        for (name, table) in self.tables.iter_mut().filter(|it| it.1.pending_rows > 0) {
            table.mirror.as_mut().map_or(Ok(()), |mirror| mirror.release(!may_hold))?;
            let held = table.mirror.as_ref().and_then(Mirror::held);
            let position = |(partition, owned): (&Partition, &Owned)| {
                let next = held.filter(|it| it.0 == owned.source).map(|it| it.1).or(owned.next);
                let next = next.filter(|_| settings.may_receive(name, &partition.topic))?;
                Some((owned.source, history.position(partition, next)))
            };
            let next: Offsets = self.owned.iter().filter_map(position).collect();
            commits.push(async move {
                table
                    .commit(next, settings, history, tolerates_errors)
                    .await
                    .map_err(in_table(name))
            });
        }
        let concurrency = if settings.changes.is_some() { CONCURRENT_MIRRORS } else { CONCURRENCY };
        let mut commits = stream::iter(commits).buffer_unordered(concurrency);
        while let Some(rows) = commits.try_next().await? {
            self.commits.count += u64::from(rows > 0);
            self.commits.rows += rows;
            self.commits.pending_rows -= rows;
            self.report.set_commits(self.commits);
        }
        drop(commits);
        self.owned.values_mut().for_each(|it| it.first_pending = None);
        self.commits.pending_since = (self.commits.pending_rows > 0).then(Instant::now);
        self.memory = 0;
        self.report.set_commits(self.commits);
        if self.has_too_many_tables() {
            self.tables.drain(..self.tables.len() - MAX_TABLES / 2);
        }
        Ok(())
    }

    /// Replaces an error that a dropped table has caused.
    fn explain(&self, error: Error) -> Error {
        let dropped = self.tables.iter().find(|(_, table)| table.writer.table().is_dropped());
        let Some((name, _)) = dropped else { return error };
        let mut reached = self.dropped.resumed.clone();
        reached.extend(self.owned.iter().filter_map(|(it, owned)| Some((it.clone(), owned.next?))));
        self.dropped.explain(name, &reached, &self.settings)
    }

    /// How long a row that has arrived at this time may wait for its commit.
    fn interval(&self, arrival: Instant) -> Duration {
        let is_recovering = self.recovers_until.is_some_and(|end| arrival < end);
        let interval = self.settings.interval;
        if is_recovering { interval.min(RECOVERY_INTERVAL) } else { interval }
    }

    fn has_too_many_tables(&self) -> bool {
        self.settings.is_dynamic() && self.tables.len() > MAX_TABLES
    }
}

/// Fences the earlier owners of those partitions that a table may receive records from.
async fn claim(
    (name, table): (&str, &mut Destination),
    mut owned: Vec<(&Partition, &Owned)>,
    settings: &Settings,
    history: &History,
) -> Result<()> {
    owned.retain(|(partition, _)| settings.may_receive(name, &partition.topic));
    let sources =
        BTreeMap::from_iter(owned.iter().map(|(it, owned)| ((*it).clone(), owned.source)));
    table.claim(&sources, history).await?;
    let Some(mirror) = &table.mirror else { return Ok(()) };
    let topics = BTreeMap::from_iter(owned.iter().map(|(it, owned)| (&*it.topic, *owned)));
    (topics.into_iter())
        .try_for_each(|(topic, it)| mirror.observe(topic, it.source.topic_id, it.partition_count))
}

pub(super) fn source(
    topic_ids: &BTreeMap<String, TopicId>,
    partition: &Partition,
) -> Result<Source> {
    let id = topic_ids.get(&*partition.topic).filter(|id| **id != TopicId::NONE).ok_or_else(|| {
        Error::fatal(format!(
            "the cluster reports no ID for topic '{}', which the sink stores its offsets under; use \
             Kafka 2.8 or later",
            partition.topic
        ))
    })?;
    Ok(Source { topic_id: *id, partition: partition.partition })
}

pub(super) fn in_table(name: &str) -> impl FnOnce(Error) -> Error + use<'_> {
    move |error| error.context(format!("table '{name:.200}'"))
}

/// The text of the route field, unless it is absent or null.
pub(super) fn route(value: &Data, settings: &Settings) -> Result<Option<String>> {
    let found = Typed::of(value).find(&settings.route).filter(|_| !settings.route.is_empty());
    let text = found
        .filter(|it| !it.value.is_null())
        .map(|it| values::text(it, &mut Vec::new()))
        .transpose()?;
    Ok(text.map(|it| if settings.is_dynamic() { it.to_lowercase() } else { it.into_owned() }))
}

fn explain_truncate(input: &Input<'_>, error: Error) -> Error {
    match error {
        Error::Data(cause) if input.is_appended_truncate() => Error::data(format!(
            "the record is a truncate, which has no row, and {cause}; make the table's columns \
             optional, or omit truncates with the capture's skipped.operations=t"
        )),
        other => other,
    }
}

impl SinkTask for Task {
    fn identify_topic(&mut self, topic: &str, id: TopicId) {
        self.topic_ids.insert(topic.into(), id);
    }

    fn use_client(&mut self, client: &Client) {
        self.client = Some(client.clone());
    }

    fn open<'a>(
        &'a mut self,
        partitions: &'a [(Partition, Option<i64>)],
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        Box::pin(async { self.assign(partitions).await.map_err(|error| self.explain(error)) })
    }

    fn put(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> BoxFuture<'_, Result<Vec<Rejected>>> {
        Box::pin(async move {
            self.write_all(records, tolerates_errors).await.map_err(|error| self.explain(error))
        })
    }

    fn wants_commit(&self) -> bool {
        let finished: usize = self.tables.values().map(|it| it.files.finished_memory()).sum();
        self.commits.pending_since.is_some_and(|it| it.elapsed() >= self.interval(it))
            || finished >= MAX_FINISHED_BYTES
            || self.memory > self.settings.buffer_bytes
            || self.has_too_many_tables()
    }

    fn expect_last_commit(&mut self) {
        self.is_last_commit = true;
    }

    fn pre_commit<'a>(
        &'a mut self,
        consumed: &'a SinkOffsets,
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        Box::pin(async move {
            for (partition, owned) in &mut self.owned {
                owned.next = owned.next.max(consumed.get(partition).copied());
            }
            if std::mem::take(&mut self.is_last_commit) || self.wants_commit() {
                self.commit(true).await.map_err(|error| self.explain(error))?;
            }
            let held =
                Vec::from_iter(self.tables.values().filter_map(|it| it.mirror.as_ref()?.held()));
            let durable = |(partition, owned): (&Partition, &Owned)| {
                let held = held.iter().filter(|it| it.0 == owned.source).map(|it| it.1);
                Some((partition.clone(), held.chain(owned.first_pending.or(owned.next)).min()?))
            };
            Ok(self.owned.iter().filter_map(durable).collect())
        })
    }

    fn close<'a>(&'a mut self, partitions: &'a [Partition]) -> BoxFuture<'a, Result<()>> {
        let closed: Vec<_> = partitions.iter().filter_map(|it| self.owned.remove(it)).collect();
        for table in self.tables.values_mut() {
            if table
                .mirror
                .as_mut()
                .is_some_and(|it| closed.iter().any(|owned| it.forget(owned.source)))
            {
                table.pending_rows -= 1;
                self.commits.pending_rows -= 1;
            }
        }
        // Files mix partitions, so the rows of the others must be read again too.
        let result = if closed.iter().any(|it| it.first_pending.is_some()) {
            Err(Error::retriable(
                "lost partitions before their rows were committed, and reads them again",
            ))
        } else {
            Ok(())
        };
        Box::pin(std::future::ready(result))
    }
}
