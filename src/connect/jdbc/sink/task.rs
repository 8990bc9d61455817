//! The sink's task. `put` returns after its records are committed, except for a few `held` ones.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use ottla_client::Partition;
use ottla_core::base::TopicId;

use super::{
    Flavor,
    findings::Inspector,
    held::Held,
    integrity::Permission,
    locks,
    options::{Operation, Options},
    problems::Problems,
    progress::Progress,
    table::Catalog,
    targets::Targets,
    writer::{State, TIMEOUT, Writer},
};
use crate::{
    api::{Error, History, Rejected, Result, SinkOffsets, SinkRecord, SinkTask, TaskContext},
    jdbc::{
        connection::{CATALOG_TIMEOUT, Database, not_data, within},
        session::{Dialect, Session},
    },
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
    Ok(Box::new(Task {
        catalog: within(CATALOG_TIMEOUT, Catalog::prepare(&client)).await?,
        progress: Progress::new(&context.id.connector, &options, history)?,
        problems,
        targets: Targets::default(),
        inspector: Inspector::default(),
        permission: Permission::default(),
        held: Held::default(),
        connector: context.id.connector,
        client,
        options,
        locks: BTreeMap::new(),
        has_uncommitted_inserts: false,
    }))
}

struct Task {
    connector: String,
    client: Session,
    options: Options,
    catalog: Catalog,
    progress: Progress,
    problems: Problems,
    targets: Targets,
    inspector: Inspector,
    permission: Permission,
    held: Held,
    /// The keys of the locks that the session holds.
    locks: BTreeMap<Partition, i64>,
    has_uncommitted_inserts: bool,
}

impl Task {
    /// Rejects records. The runtime no longer has one that an earlier `put` held back.
    fn reject(
        &self,
        failures: Vec<(usize, Error)>,
        records: &[SinkRecord],
        tolerates_errors: bool,
    ) -> Result<Vec<Rejected>> {
        let mut rejected = Vec::new();
        for (index, error) in failures {
            let origin = records[index].origin.clone();
            if !self.held.was_held(&origin) {
                rejected.push(Rejected { origin, error });
                continue;
            }
            let record = format!("the record at offset {} of {}", origin.offset, origin.partition);
            if !tolerates_errors {
                return Err(Error::fatal(format!("cannot store {record}: {error}")));
            }
            let message = format!("skipped {record} without a dead letter: {error}");
            self.problems.report.add_skipped("rejected_late", 1);
            self.problems.report.set_past_problem("rejected_late", message);
        }
        Ok(rejected)
    }
}

impl SinkTask for Task {
    fn identify_topic(&mut self, topic: &str, id: TopicId) {
        self.progress.identify_topic(topic, id);
    }

    fn open<'a>(
        &'a mut self,
        partitions: &'a [(Partition, Option<i64>)],
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        Box::pin(async move {
            let mut keys = Vec::new();
            for (partition, _) in partitions {
                let key = locks::partition_key(&self.connector, partition, &self.options);
                // A lock that is taken twice would need two releases.
                if self.locks.insert(partition.clone(), key).is_none() {
                    keys.push(key);
                }
            }
            within(TIMEOUT, locks::acquire(&self.client, keys)).await?;
            let open = self.progress.open(&self.client, partitions, &self.options);
            let offsets = within(CATALOG_TIMEOUT, open).await?;
            if self.options.creates_tables {
                let note = Targets::open(&self.client, &mut self.progress, partitions);
                within(CATALOG_TIMEOUT, note).await?;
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
            if self.client.is_closed() {
                let database = &self.options.database;
                return Err(Error::retriable(format!("the connection to {database} was lost")));
            }
            if records.is_empty() {
                within(CATALOG_TIMEOUT, self.progress.clean(&self.client)).await?;
            }
            let (mut records, incomplete) = match self.options.changes_keys() {
                true => self.held.prepend(records),
                false => (self.held.take().into_iter().chain(records).collect(), Vec::new()),
            };
            let writer = Writer {
                client: &self.client,
                catalog: &self.catalog,
                options: &self.options,
                progress: &mut self.progress,
                problems: &self.problems,
                targets: &mut self.targets,
                inspector: &mut self.inspector,
                permission: &mut self.permission,
                records: &records,
                tolerates_errors,
                may_wait: (incomplete.last().or(records.last()))
                    .is_some_and(|last| self.held.may_wait(&last.origin)),
                state: State::default(),
            };
            let (failures, written) = writer.run().await?;
            self.has_uncommitted_inserts |=
                self.options.operation == Operation::Insert && written > 0;
            let rejected = self.reject(failures, &records, tolerates_errors)?;
            self.held.set(records.drain(written..).chain(incomplete).collect());
            Ok(rejected)
        })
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
        Box::pin(async { Ok(self.held.durable(consumed.clone())) })
    }

    fn committed(&mut self, offsets: &SinkOffsets) {
        self.progress.set_committed(offsets);
    }

    fn close<'a>(&'a mut self, partitions: &'a [Partition]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            within(CATALOG_TIMEOUT, self.progress.clean(&self.client)).await?;
            self.progress.close(partitions);
            self.held.close(partitions);
            let keys: Vec<_> = partitions.iter().filter_map(|one| self.locks.remove(one)).collect();
            within(CATALOG_TIMEOUT, locks::release(&self.client, &keys)).await
        })
    }
}
