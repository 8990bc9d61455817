//! The sink task: routes records to tables, and commits all tables at one interval.
//!
//! Each table stores its own offsets, together with its files. Invariants:
//!
//! - The group's offset never passes a row that some table has not committed, or only staged. A task may
//!   therefore resume there, and each table skips the records that it already has.
//! - A record is appended to all its tables or to none.
//! - `put` never commits rows, because the dead letters of its records are not durable yet. A mirror
//!   cannot write files before its commit, so it asks for one when its buffer is full.
//!
//! If each topic has its own table, a lasting error about a table fails only its topic. Any other
//! error that is not about one record ends the run, and the next run reads the offsets again.

mod tables;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, future::BoxFuture, stream};
use ottla_client::{Client, Partition};
use ottla_connect_api::{
    Commits, Data, Error, FailedTopic, History, Origin, PinStore, Rejected, Report, Result,
    SinkOffsets, SinkRecord, SinkTask,
};
use ottla_core::base::TopicId;
use ottla_service::topic_log::client_error;
use tokio::time::Instant;

use self::tables::Tables;
use super::{
    change::Operation,
    derived,
    destination::Destination,
    envelope::{Input, Typed},
    mirror::{Mirror, Place},
    settings::Settings,
    values,
};
use crate::{
    catalog::Catalog,
    commit::{CONCURRENCY, Offsets, Source, never_data},
};

/// A commit starts early once the entries of finished files take this much memory.
const MAX_FINISHED_BYTES: usize = 8 << 20;
/// How many mirrors a task commits concurrently. Each needs memory to search and write files.
const CONCURRENT_MIRRORS: usize = 3;
/// For this long after a task has resumed partitions, no row waits longer than [`RECOVERY_INTERVAL`].
/// Their backlog has already waited, and a source that restarts too sends its own a little later.
const RECOVERY_PERIOD: Duration = Duration::from_secs(20);
/// A row that arrives after a whole interval without a commit also waits only this long.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(3);

struct Owned {
    source: Source,
    /// That of its topic.
    partition_count: i32,
    /// The table that is named after its topic.
    derived_table: Option<Arc<str>>,
    /// The offset after the last record that the sink has handled.
    handled: Option<i64>,
    /// Like `handled`, but also past what the sink does not receive.
    next: Option<i64>,
    first_pending: Option<i64>,
    /// Whether its topic has failed, so that its records are ignored.
    is_halted: bool,
}

impl Owned {
    fn place<'a>(&self, Origin { partition, offset }: &'a Origin) -> Place<'a> {
        let Self { source, partition_count, .. } = *self;
        Place { source, offset: *offset, topic: &partition.topic, partition_count }
    }
}

type OwnedPartitions = BTreeMap<Partition, Owned>;

fn find<'a>(owned: &'a OwnedPartitions, partition: &Partition) -> Result<&'a Owned> {
    let closed = || Error::retriable(format!("received a record of {partition}, which is closed"));
    owned.get(partition).ok_or_else(closed)
}

pub(super) struct Task {
    settings: Arc<Settings>,
    history: History,
    client: Option<Client>,
    topic_ids: BTreeMap<String, TopicId>,
    owned: OwnedPartitions,
    tables: Tables,
    /// The positions of the current record's tables.
    targets: Vec<usize>,
    memory: usize,
    failures: Vec<FailedTopic>,
    /// The topics that have failed in this run. To retry one is no recovery.
    failed_topics: BTreeSet<Arc<str>>,
    /// The end of the [`RECOVERY_PERIOD`].
    recovers_until: Option<Instant>,
    /// The end of the last commit, or the start of the task.
    committed_at: Instant,
    tolerates_errors: bool,
    /// Whether the next `pre_commit` commits regardless of the interval.
    is_commit_due: bool,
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
        pins: Arc<dyn PinStore>,
    ) -> Self {
        report.set_commits(Commits::default());
        let settings = Arc::new(settings);
        let tables = Tables::new(
            connector,
            settings.clone(),
            catalog,
            history.clone(),
            report.clone(),
            pins,
        );
        Self {
            settings,
            history,
            client: None,
            topic_ids: BTreeMap::new(),
            owned: BTreeMap::new(),
            tables,
            targets: Vec::new(),
            memory: 0,
            failures: Vec::new(),
            failed_topics: BTreeSet::new(),
            recovers_until: None,
            committed_at: Instant::now(),
            tolerates_errors: false,
            is_commit_due: false,
            commits: Commits::default(),
            report,
        }
    }

    pub(super) fn open_memory(&self) -> usize {
        self.tables.open.values().map(Destination::open_memory).sum()
    }

    /// Follows each step that can commit or discard pending rows.
    fn count_pending(&mut self) {
        self.memory = self.open_memory();
        self.commits.pending_rows = self.tables.open.values().map(|table| table.pending_rows).sum();
        self.report.set_commits(self.commits);
    }

    /// Returns where the partitions start.
    async fn assign(&mut self, partitions: &[(Partition, Option<i64>)]) -> Result<SinkOffsets> {
        let settings = self.settings.clone();
        let topics = BTreeSet::from_iter(partitions.iter().map(|(it, _)| it.topic.clone()));
        let is_affected =
            |table: &Destination| table.topic.as_ref().is_none_or(|own| topics.contains(own));
        if self.tables.open.values().any(is_affected) {
            self.commit(false).await?;
        }
        self.tables.start_handover(self.client.as_ref(), &self.topic_ids).await?;
        for (partition, committed) in partitions {
            self.tables.dropped.committed.insert(partition.clone(), committed.unwrap_or(0));
            let owned = Owned {
                source: source(&self.topic_ids, partition)?,
                partition_count: 0,
                derived_table: settings.derived_table(&partition.topic).map(Into::into),
                handled: None,
                next: None,
                first_pending: None,
                is_halted: self.failures.iter().any(|failed| failed.topic == partition.topic),
            };
            self.owned.insert(partition.clone(), owned);
        }
        for topic in &topics {
            self.count_partitions(topic);
        }
        let assigned = Vec::from_iter(partitions.iter().map(|(partition, _)| partition));
        for (name, topic) in self.tables.select(&topics).await? {
            if let Err(error) =
                self.tables.open_assigned(&name, topic, &assigned, &self.owned).await
            {
                self.fail(topic, in_table(&name)(error))?;
            }
        }
        let start = |(partition, committed): &(Partition, Option<i64>)| {
            let source = self.owned.get(partition)?.source;
            let stored = |name: &str| Some(self.tables.open.get(name)?.stored.get(&source)?.offset);
            let listed = settings.tables.iter().filter(|it| it.1.may_receive(&partition.topic));
            let derived = settings.derived_table(&partition.topic);
            let names = listed.map(|(name, _)| name).chain(&derived);
            let everywhere = names.map(|name| stored(name)).min().flatten();
            let inherited =
                self.tables.handover.as_ref().and_then(|it| it.control_offset(partition));
            // From offset 0, the worker reports any changes that retention has already deleted.
            let first = settings.needs_whole_log().then_some(0);
            Some((partition.clone(), everywhere.max(*committed).max(inherited).max(first)?))
        };
        let starts: SinkOffsets = partitions.iter().filter_map(start).collect();
        if starts.iter().any(|(it, offset)| *offset > 0 && !self.failed_topics.contains(&it.topic))
        {
            self.recovers_until = Some(Instant::now() + RECOVERY_PERIOD);
        }
        self.count_pending();
        Ok(starts)
    }

    /// Ignores the topic's further records.
    fn halt(&mut self, topic: &Arc<str>) {
        let owned = self.owned.iter_mut().filter(|(partition, _)| partition.topic == *topic);
        owned.for_each(|(_, owned)| owned.is_halted = true);
        self.failed_topics.insert(topic.clone());
    }

    /// Fails only the topic, and discards its pending rows. Returns the error if it must end the run.
    fn fail(&mut self, topic: Option<&Arc<str>>, error: Error) -> Result<()> {
        let dropped = self.tables.open.iter().find(|(_, table)| table.writer.table().is_dropped());
        if let Some((name, _)) = dropped {
            // The next run decides, because a repair or another task may create it again.
            return Err(Error::retriable(format!(
                "table '{name}' was dropped, renamed or replaced"
            )));
        }
        let is_isolated = self.settings.isolates_topics() && !matches!(error, Error::Retriable(_));
        let Some(topic) = topic.filter(|_| is_isolated) else { return Err(error) };
        self.halt(topic);
        self.tables.open.retain(|_, table| table.topic.as_ref() != Some(topic));
        self.tables.markers.take(topic);
        for (_, owned) in self.owned.iter_mut().filter(|(it, _)| it.topic == *topic) {
            (owned.next, owned.first_pending) = (None, None);
        }
        self.failures.push(FailedTopic { topic: topic.clone(), error });
        self.count_pending();
        Ok(())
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
            let (owned, topic) = (find(&self.owned, &origin.partition)?, &origin.partition.topic);
            if owned.is_halted {
                continue;
            }
            let (place, derived_table) = (owned.place(&origin), owned.derived_table.clone());
            let marker = settings.replaces_tables().then(|| record.record.marker());
            let written = match marker.flatten() {
                Some(marker) => {
                    let marked =
                        Box::pin(self.tables.mark(origin.clone(), marker, &self.owned)).await;
                    self.count_pending();
                    marked.map(|()| false)
                }
                None => self.write(place, derived_table, record, &settings).await,
            };
            let is_pending = match written {
                Ok(is_pending) => is_pending,
                Err(error @ Error::Data(_)) if tolerates_errors => {
                    rejected.push(Rejected { origin: origin.clone(), error });
                    false
                }
                Err(error @ Error::Data(_)) => {
                    rejected.push(Rejected { origin: origin.clone(), error });
                    if !settings.isolates_topics() {
                        break;
                    }
                    self.halt(topic);
                    continue;
                }
                Err(error) => {
                    self.fail(Some(topic), error)?;
                    continue;
                }
            };
            if let Some(owned) = self.owned.get_mut(&origin.partition) {
                (owned.handled, owned.next) = (Some(origin.offset + 1), Some(origin.offset + 1));
                if is_pending {
                    owned.first_pending.get_or_insert(origin.offset);
                    self.commits.pending_since.get_or_insert_with(Instant::now);
                }
            }
        }
        for topic in self.tables.take_due_polls() {
            if let Err(error) = Box::pin(self.tables.poll(&topic, &self.owned)).await {
                self.fail(Some(&topic), error)?;
            }
        }
        self.count_pending();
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

    /// Returns whether a table has received the record.
    async fn write(
        &mut self,
        mut place: Place<'_>,
        derived_table: Option<Arc<str>>,
        record: SinkRecord,
        settings: &Settings,
    ) -> Result<bool> {
        let routed_table = route(&record.record.value, settings)?;
        let route = derived_table.as_deref().or(routed_table.as_deref());
        let mut input = match settings.input(record)? {
            Ok(input) => input,
            Err(reason) => {
                self.report.add_skipped(reason, 1);
                return Ok(false);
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
        for name in settings.targets(place.topic, route) {
            is_routed = true;
            // Each table has its own key columns, and its own dropped ones.
            input.added.truncate(common_columns);
            input.ignored.clear();
            let position = match self.tables.open.get_index_of(name) {
                None => {
                    Box::pin(self.tables.discover(name, place, &mut input, &self.owned)).await?
                }
                known => known,
            };
            let Some(position) = position else {
                self.report.add_skipped("unknown_table", 1);
                continue;
            };
            let table = &mut self.tables.open[position];
            if table.topic.as_deref().is_some_and(|own| own != place.topic) {
                return Err(in_table(name)(derived::collision(place.topic)));
            }
            if table.skips(place) {
                continue;
            }
            if table.follows_java && !self.tables.handover.as_ref().is_some_and(|it| it.has_offsets)
            {
                return Err(Error::fatal(format!(
                    "table '{name}' has rows from a Java sink, but the group '{}' has no offsets, \
                     so they would be stored again; copy the group's offsets to this cluster, or stop \
                     the connector and set them with 'ottla connect offsets'",
                    settings.group
                )));
            }
            if !table.prepare(&mut input, place, settings) {
                let adapted = Box::pin(table.adapt(&mut input, place, settings)).await;
                adapted.map_err(|error| explain_truncate(&input, error)).map_err(in_table(name))?;
                let is_superseded = table.skips(place);
                self.memory = self.open_memory();
                if is_superseded {
                    continue;
                }
            }
            self.targets.push(position);
        }
        if !is_routed {
            let is_tombstone = input.operation() == Some(Operation::Tombstone);
            self.report.add_skipped(if is_tombstone { "tombstone" } else { "no_route" }, 1);
        }
        self.append(&input, place).await.map(|()| !self.targets.is_empty())
    }

    /// Appends the prepared rows. No error is about the record any more.
    async fn append(&mut self, input: &Input<'_>, place: Place<'_>) -> Result<()> {
        for position in &self.targets {
            let table = &mut self.tables.open[*position];
            self.memory = self.memory.saturating_sub(table.open_memory());
            if let (Some(mirror), Some(change)) = (&mut table.mirror, &input.change) {
                mirror.apply(change, place, &table.row)?;
            } else if let Some(full) = table.files.append(&table.row.partition, &table.row.cells) {
                Box::pin(table.files.flush(full)).await?;
            }
            self.memory += table.open_memory();
            table.pending_rows += 1;
        }
        while self.memory > self.settings.buffer_bytes
            && input.change.is_none()
            && let Some(largest) =
                self.tables.open.values_mut().max_by_key(|it| it.files.open_memory())
        {
            // The files may be of another topic's table, which a failure of this one would not discard.
            let owner = largest.topic.clone().filter(|topic| **topic != *place.topic);
            match Box::pin(largest.files.relieve()).await {
                Err(error) if owner.is_some() => self.fail(owner.as_ref(), error)?,
                result => result?,
            }
            self.memory = self.open_memory();
        }
        Ok(())
    }

    /// With `may_hold`, the delete of a key change can stay pending.
    async fn commit(&mut self, may_hold: bool) -> Result<()> {
        let may_hold = may_hold && !self.tables.are_too_many();
        let (settings, history) = (self.settings.clone(), self.history.clone());
        let (settings, history) = (&*settings, &history);
        let (mut commits, tolerates_errors) = (Vec::new(), self.tolerates_errors);
        let is_due = |table: &Destination| table.pending_rows > 0 || table.has_repair_work();
        for (name, table) in self.tables.open.iter_mut().filter(|(_, table)| is_due(table)) {
            table.mirror.as_mut().map_or(Ok(()), |mirror| mirror.release(!may_hold))?;
            let held = table.mirror.as_ref().and_then(Mirror::held);
            let position = |(partition, owned): (&Partition, &Owned)| {
                // The group's offset stays behind a staged one, which only its last record can verify.
                let next = if table.is_repairing() { owned.handled } else { owned.next };
                let next = held.filter(|it| it.0 == owned.source).map(|it| it.1).or(next);
                let next = next.filter(|_| table.receives(name, &partition.topic, settings))?;
                Some((owned.source, history.position(partition, next)))
            };
            let next: Offsets = self.owned.iter().filter_map(position).collect();
            commits.push(async move {
                let rows = table.commit(next, settings, history, tolerates_errors).await;
                rows.map_err(|error| (table.topic.clone(), in_table(name)(error)))
            });
        }
        let concurrency = if settings.changes.is_some() { CONCURRENT_MIRRORS } else { CONCURRENCY };
        let (mut commits, mut failures) =
            (stream::iter(commits).buffer_unordered(concurrency), Vec::new());
        while let Some(result) = commits.next().await {
            match result {
                Ok(rows) => {
                    self.commits.count += u64::from(rows > 0);
                    self.commits.rows += rows;
                    self.commits.pending_rows = self.commits.pending_rows.saturating_sub(rows);
                    self.report.set_commits(self.commits);
                }
                Err((topic, error)) => {
                    let ends_run =
                        !settings.isolates_topics() || matches!(error, Error::Retriable(_));
                    failures.push((topic, error));
                    if ends_run {
                        break;
                    }
                }
            }
        }
        drop(commits);
        failures.into_iter().try_for_each(|(topic, error)| self.fail(topic.as_ref(), error))?;
        self.owned.values_mut().for_each(|it| it.first_pending = None);
        self.tables.trim();
        let has_held = self.tables.open.values().any(|table| table.pending_rows > 0);
        self.committed_at = Instant::now();
        self.commits.pending_since = has_held.then_some(self.committed_at);
        self.count_pending();
        Ok(())
    }

    /// The offsets that the group may commit.
    fn durable(&self) -> SinkOffsets {
        let held =
            Vec::from_iter(self.tables.open.values().filter_map(|it| it.mirror.as_ref()?.held()));
        let repairing = self.tables.repairing();
        let durable = |(partition, owned): (&Partition, &Owned)| {
            if repairing.contains(&partition.topic) {
                return None;
            }
            let held = held.iter().filter(|it| it.0 == owned.source).map(|it| it.1);
            Some((partition.clone(), held.chain(owned.first_pending.or(owned.next)).min()?))
        };
        self.owned.iter().filter_map(durable).collect()
    }

    fn release(&mut self, partitions: &[Partition]) -> Result<()> {
        let mut closed =
            Vec::from_iter(partitions.iter().filter_map(|it| self.owned.remove_entry(it)));
        self.tables.markers.close(partitions);
        for table in self.tables.open.values_mut() {
            let Some(mirror) = &mut table.mirror else { continue };
            table.pending_rows -=
                closed.iter().filter(|it| mirror.forget(it.1.source)).count() as u64;
        }
        if self.settings.has_own_tables() {
            let is_owned = |topic: &Arc<str>| self.owned.keys().any(|it| it.topic == *topic);
            self.tables.open.retain(|_, table| table.topic.as_ref().is_none_or(is_owned));
            closed.retain(|(partition, _)| is_owned(&partition.topic));
        }
        self.count_pending();
        // Files mix partitions, so the rows of the others must be read again too.
        if closed.iter().any(|(_, owned)| owned.first_pending.is_some()) {
            return Err(Error::retriable(
                "lost partitions before their rows were committed, and reads them again",
            ));
        }
        Ok(())
    }

    /// When a row that has arrived at this time is committed. The interval counts from the last commit,
    /// so the backlog of a source that was down does not wait for all of it again.
    fn deadline(&self, arrival: Instant) -> Instant {
        let is_recovering = self.recovers_until.is_some_and(|end| arrival < end);
        let interval = self.settings.interval;
        let earliest = arrival + interval.min(RECOVERY_INTERVAL);
        if is_recovering { earliest } else { earliest.max(self.committed_at + interval) }
    }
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

    fn use_client(&mut self, client: &Client, _group: &str) {
        self.client = Some(client.clone());
    }

    fn open<'a>(
        &'a mut self,
        partitions: &'a [(Partition, Option<i64>)],
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        Box::pin(self.assign(partitions))
    }

    fn put(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> BoxFuture<'_, Result<Vec<Rejected>>> {
        Box::pin(self.write_all(records, tolerates_errors))
    }

    fn take_failed_topics(&mut self) -> Vec<FailedTopic> {
        let advise = |FailedTopic { topic, error }| FailedTopic {
            error: self.settings.advise(&topic, error),
            topic,
        };
        self.failures.drain(..).map(advise).collect()
    }

    fn wants_commit(&self) -> bool {
        let finished: usize = self.tables.open.values().map(|it| it.files.finished_memory()).sum();
        self.is_commit_due
            || self.tables.has_ended_repair
            || self.commits.pending_since.is_some_and(|it| Instant::now() >= self.deadline(it))
            || finished >= MAX_FINISHED_BYTES
            || self.memory > self.settings.buffer_bytes
            || self.tables.are_too_many()
            || self.tables.open.values().any(Destination::has_repair_work)
    }

    fn expect_last_commit(&mut self) {
        self.is_commit_due = true;
    }

    fn pre_commit<'a>(
        &'a mut self,
        consumed: &'a SinkOffsets,
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        Box::pin(async move {
            for (partition, owned) in self.owned.iter_mut().filter(|it| !it.1.is_halted) {
                owned.next = owned.next.max(consumed.get(partition).copied());
            }
            if self.wants_commit() {
                (self.is_commit_due, self.tables.has_ended_repair) = (false, false);
                self.commit(true).await?;
            }
            Ok(self.durable())
        })
    }

    fn committed(&mut self, offsets: &SinkOffsets) {
        self.tables.dropped.committed.extend(offsets.clone());
    }

    fn close<'a>(&'a mut self, partitions: &'a [Partition]) -> BoxFuture<'a, Result<()>> {
        Box::pin(std::future::ready(self.release(partitions)))
    }
}
