//! The sink's task. `put` returns after its records are committed, except for those of a source
//! transaction that may continue.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use ottla_client::Partition;
use ottla_connect_api::{
    Error, FailedTopic, History, Origin, Rejected, Result, SinkOffsets, SinkRecord, SinkTask,
    TaskContext,
};
use ottla_core::base::TopicId;

use super::{
    Flavor,
    destination::Destination,
    findings::Inspector,
    foreign_keys::{held::Held, integrity::Permission, uncommitted::Uncommitted},
    locks,
    options::{Operation, Options},
    paused::Paused,
    problems::Problems,
    progress::Progress,
    repair::{Repairs, Route},
    source::{self, Source},
    table::Catalog,
    targets::Targets,
    writer::{self, Failures, TIMEOUT},
    writers::Noted,
};
use crate::{
    connection::{CATALOG_TIMEOUT, Database, not_data, within},
    session::Dialect,
};

pub(super) async fn start(
    context: TaskContext,
    history: History,
    flavor: Flavor,
) -> Result<Box<dyn SinkTask>> {
    let options = Options::new(&context.config, flavor).map_err(|p| Error::Fatal(p.message))?;
    let settings = [
        ("default_transaction_isolation", "read committed"),
        // Compiling a statement costs more than it saves on one batch.
        ("jit", "off"),
        ("array_nulls", "on"),
    ];
    if let Database::MySql(database) = &options.database {
        within(CATALOG_TIMEOUT, database.create(&context.environment.sandbox))
            .await
            .map_err(not_data)?;
    }
    let client = options.database.connect(&context.environment.sandbox, &settings).await?;
    if client.dialect() == Dialect::Postgres {
        let require_durable_commits = async {
            let sql = "SELECT set_config('synchronous_commit', 'on', false)
                   WHERE current_setting('synchronous_commit') = 'off'";
            client.execute(sql).await.map_err(|fault| not_data(fault.error))
        };
        within(CATALOG_TIMEOUT, require_durable_commits).await?;
    }
    let problems = Problems { report: context.report, history: history.clone() };
    within(CATALOG_TIMEOUT, problems.import(&client, &context.id.connector, &options)).await?;
    let destination = Destination {
        catalog: within(CATALOG_TIMEOUT, Catalog::prepare(&client)).await?,
        progress: Progress::new(&context.id.connector, &options, history)?,
        problems,
        targets: Targets::default(),
        writers: Noted::default(),
        inspector: Inspector::default(),
        permission: Permission::default(),
        uncommitted: Uncommitted::default(),
        client,
        options,
    };
    Ok(Box::new(Task {
        connector: context.id.connector,
        destination,
        repairs: Repairs::default(),
        held: Held::default(),
        paused: Paused::default(),
        locks: BTreeMap::new(),
        has_uncommitted_inserts: false,
    }))
}

struct Task {
    connector: String,
    destination: Destination,
    repairs: Repairs,
    held: Held,
    paused: Paused,
    /// The keys of the locks that the session holds.
    locks: BTreeMap<Partition, i64>,
    has_uncommitted_inserts: bool,
}

/// The result of writing the first of some records.
struct Written {
    failures: Failures,
    count: usize,
    /// Whether the rest must wait for the next `put`.
    is_incomplete: bool,
}

impl Task {
    async fn write(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> Result<Vec<Rejected>> {
        let (mut records, mut incomplete) = match self.destination.options.changes_keys() {
            true => self.held.prepend(records),
            false => (self.held.take().into_iter().chain(records).collect(), Vec::new()),
        };
        self.paused.ignore(&mut records);
        let may_wait = (incomplete.last().or(records.last()))
            .is_some_and(|last| self.held.may_wait(&last.origin));
        let (mut rejected, mut next) = (Vec::new(), 0);
        while next < records.len() {
            let Written { mut failures, count, is_incomplete } =
                self.write_first(&records[next..], tolerates_errors, may_wait).await?;
            self.has_uncommitted_inserts |=
                self.destination.options.operation == Operation::Insert && count > 0;
            let halt = failures.pop_if(|(_, error)| writer::halts(error, tolerates_errors));
            for (index, error) in failures {
                rejected.extend(self.skip(&records[next + index].origin, error));
            }
            let Some((index, error)) = halt else {
                next += count;
                if is_incomplete {
                    break;
                }
                continue;
            };
            records.drain(..next + index);
            next = 0;
            let starts = self.roll_back().await?;
            // The runtime would resume at a rejected record, after the rows that were rolled back.
            let error = if starts.is_empty() { error } else { not_data(error) };
            rejected.extend(self.halt(&records[0], error.clone(), tolerates_errors)?);
            self.pause_all(&starts, &error);
            if self.destination.options.shares_table() {
                // The task fails, so the other topics stop too.
                records.iter().for_each(|rest| self.paused.add(&rest.origin.partition.topic, None));
            }
            self.paused.ignore(&mut records);
        }
        self.paused.ignore(&mut incomplete);
        if next == records.len()
            && incomplete.is_empty()
            && self.destination.uncommitted.is_overdue()
        {
            self.commit().await?;
        }
        self.held.set(records.drain(next..).chain(incomplete).collect());
        Ok(rejected)
    }

    /// Commits the open transaction, or else pauses its topics.
    async fn commit(&mut self) -> Result<()> {
        match self.destination.commit().await {
            Err(error @ (Error::Data(_) | Error::Fatal(_))) => {
                let starts = self.roll_back().await?;
                self.pause_all(&starts, &error);
                Ok(())
            }
            result => result,
        }
    }

    /// Rolls back the open transaction, and returns its first offsets. Their topics must pause.
    async fn roll_back(&mut self) -> Result<SinkOffsets> {
        let starts = self.destination.uncommitted.roll_back(&self.destination.client).await?;
        self.paused.rewind(&starts);
        Ok(starts)
    }

    fn pause_all(&mut self, starts: &SinkOffsets, error: &Error) {
        for (partition, offset) in starts {
            let message =
                format!("cannot store the transaction at offset {offset} of {partition}: {error}");
            self.paused.add(&partition.topic, Some(Error::fatal(message)));
        }
    }

    /// Handles a marker, or writes the records up to the next one that has another route.
    async fn write_first(
        &mut self,
        records: &[SinkRecord],
        tolerates_errors: bool,
        may_wait: bool,
    ) -> Result<Written> {
        let Self { destination, repairs, .. } = self;
        let written = |count, result: Result<Failures>| match result {
            Ok(failures) => Ok(Written { failures, count, is_incomplete: false }),
            Err(error @ Error::Retriable(_)) => Err(error),
            Err(error) => {
                Ok(Written { failures: vec![(0, not_data(error))], count, is_incomplete: false })
            }
        };
        if let Some(marker) = records[0].record.marker() {
            let handle = async {
                destination.commit().await?;
                repairs.handle_marker(destination, &marker, &records[0]).await
            };
            return written(1, handle.await.map(|()| Failures::new()));
        }
        let (route, source) = repairs.route(&records[0], &destination.options);
        let is_alike = |other: &&SinkRecord| {
            other.record.marker().is_none()
                && repairs.route(other, &destination.options) == (route, source)
                && (route == Route::Copy
                    || other.origin.partition.topic == records[0].origin.partition.topic)
        };
        let (count, source) =
            (1 + records[1..].iter().take_while(is_alike).count(), source.to_owned());
        let (first, is_all) = (&records[..count], count == records.len());
        match route {
            Route::Copy => {
                let (failures, end) =
                    destination.write(first, tolerates_errors, may_wait && is_all, None).await?;
                Ok(Written { failures, count: end, is_incomplete: end < count })
            }
            Route::Staging => {
                if let Err(error) = destination.commit().await {
                    return written(0, Err(error));
                }
                match repairs.stage(destination, &source, first, tolerates_errors).await.transpose()
                {
                    Some(result) => written(count, result),
                    None => written(0, Ok(Failures::new())),
                }
            }
            Route::Superseded => {
                destination.problems.report.add_skipped("superseded", count as u64);
                written(count, Ok(Failures::new()))
            }
        }
    }

    /// Skips a bad record. The runtime no longer has one that an earlier `put` held back.
    fn skip(&self, origin: &Origin, error: Error) -> Option<Rejected> {
        if !self.held.was_held(origin) {
            return Some(Rejected { origin: origin.clone(), error });
        }
        let (Origin { partition, offset }, report) = (origin, &self.destination.problems.report);
        let message = format!(
            "skipped the record at offset {offset} of {partition} without a dead letter: {error}"
        );
        report.add_skipped("rejected_late", 1);
        report.set_past_problem("rejected_late", message);
        None
    }

    /// Pauses the topic of a record that may not be skipped. Fails if the other topics cannot continue.
    fn halt(
        &mut self,
        SinkRecord { origin, record }: &SinkRecord,
        error: Error,
        tolerates_errors: bool,
    ) -> Result<Option<Rejected>> {
        let Destination { options, targets, .. } = &self.destination;
        let Origin { partition, offset } = origin;
        let failure = format!("cannot store the record at offset {offset} of {partition}: {error}");
        // Otherwise a record that needs this table's next rows pauses its own topic until they arrive.
        if tolerates_errors
            && options.has_several_topics
            && targets.joined.contains(&partition.topic)
        {
            return Err(Error::fatal(format!(
                "{failure}. Its table has foreign keys, and errors.tolerance=all would skip the records \
                 that depend on it, so the other topics stop too"
            )));
        }
        if matches!(error, Error::Data(_)) && !self.held.was_held(origin) {
            self.paused.add(&partition.topic, None);
            return Ok(Some(Rejected { origin: origin.clone(), error }));
        }
        if options.shares_table() {
            return Err(Error::fatal(failure));
        }
        let table = Source::of(record).map(|source| source.name());
        let message = match table.filter(|_| options.replaces_rows()) {
            // Another repair would usually fail in the same way.
            _ if record.marker().is_some() => {
                format!("a repair waits until you remove its obstacle: {failure}")
            }
            Some(table) => format!(
                "{failure}. To copy the table again, if it has its own topic and its capture has \
                 ottla.exact.copy=true, {}",
                source::resync(&table)
            ),
            None => failure,
        };
        self.paused.add(&partition.topic, Some(Error::fatal(message)));
        Ok(None)
    }
}

impl SinkTask for Task {
    fn identify_topic(&mut self, topic: &str, id: TopicId) {
        self.destination.progress.identify_topic(topic, id);
    }

    fn open<'a>(
        &'a mut self,
        partitions: &'a [(Partition, Option<i64>)],
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        Box::pin(async move {
            self.commit().await?;
            let Destination { client, options, progress, .. } = &mut self.destination;
            let mut keys = Vec::new();
            for (partition, _) in partitions {
                let key = locks::partition_key(&self.connector, partition, options);
                // A lock that is taken twice would need two releases.
                if self.locks.insert(partition.clone(), key).is_none() {
                    keys.push(key);
                }
            }
            within(TIMEOUT, locks::acquire(client, keys)).await?;
            let offsets =
                within(CATALOG_TIMEOUT, progress.open(client, partitions, options)).await?;
            if options.creates_tables {
                within(CATALOG_TIMEOUT, Targets::open(client, progress, partitions)).await?;
            }
            if options.replaces_rows() {
                within(TIMEOUT, self.repairs.open(&self.destination, partitions)).await?;
            }
            Ok(offsets)
        })
    }

    fn put(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> BoxFuture<'_, Result<Vec<Rejected>>> {
        Box::pin(async move {
            let Destination { client, options, progress, uncommitted, .. } = &mut self.destination;
            if client.is_closed() {
                let database = &options.database;
                return Err(Error::retriable(format!("the connection to {database} was lost")));
            }
            if records.is_empty() && !uncommitted.is_open() {
                within(CATALOG_TIMEOUT, progress.clean(client)).await?;
            }
            let rejected = self.write(records, tolerates_errors).await?;
            if !self.destination.uncommitted.is_open() {
                within(CATALOG_TIMEOUT, self.repairs.report(&self.destination)).await?;
            }
            Ok(rejected)
        })
    }

    fn take_failed_topics(&mut self) -> Vec<FailedTopic> {
        self.paused.take_failed()
    }

    /// Inserts are not idempotent, so a restart should replay as few as possible.
    fn wants_commit(&self) -> bool {
        self.has_uncommitted_inserts
    }

    fn pre_commit<'a>(
        &'a mut self,
        consumed: &'a SinkOffsets,
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        self.has_uncommitted_inserts = false;
        let written = self.destination.uncommitted.durable(self.held.durable(consumed.clone()));
        Box::pin(async { Ok(self.paused.durable(written)) })
    }

    fn committed(&mut self, offsets: &SinkOffsets) {
        self.destination.progress.set_committed(offsets);
    }

    fn close<'a>(&'a mut self, partitions: &'a [Partition]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Destination { client, progress, writers, targets, permission, uncommitted, .. } =
                &mut self.destination;
            let is_closed = |partition| partitions.contains(partition);
            if uncommitted.starts().keys().all(is_closed) {
                uncommitted.roll_back(client).await?;
            } else if uncommitted.starts().keys().any(is_closed) {
                uncommitted.discard(client).await?;
                let message = "the task has lost some partitions of an open source transaction";
                return Err(Error::retriable(message));
            }
            within(CATALOG_TIMEOUT, progress.clean(client)).await?;
            progress.close(partitions);
            writers.close(partitions);
            // A user may correct these before a paused topic is opened again.
            targets.unalterable.clear();
            *permission = Permission::default();
            self.repairs.close(partitions);
            self.held.close(partitions);
            self.paused.close(partitions);
            let keys: Vec<_> = partitions.iter().filter_map(|one| self.locks.remove(one)).collect();
            within(CATALOG_TIMEOUT, locks::release(client, &keys)).await
        })
    }
}
