//! Runs persistent queries through consumer groups and transactions, and transient ones locally.
//!
//! `protocol` decides when a persistent query restores, commits and rejoins, and `run` performs its
//! steps. Every kind of query reads through `fetcher`, and processes records in `task` on the
//! threads of `compute`. `src/sql/README.md` describes the design.

mod assignor;
mod backlog;
mod compute;
mod database;
mod errors;
mod fetcher;
mod gaps;
mod latest;
mod layout;
mod leftovers;
mod membership;
mod metadata;
mod placement;
mod processing_log;
mod protocol;
mod provision;
mod query;
mod restores;
mod run;
mod statistics;
mod status;
mod supervisor;
mod tasks;
#[cfg(test)]
mod tests;
mod transient;
mod writer;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use ottla_client::{Client, NewTopic, OffsetSpec};
use ottla_core::base::Clock;
use ottla_service::security::Clients;
use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use self::{
    compute::{Background, Compute},
    database::Database,
    errors::During as _,
    gaps::Gaps,
    layout::Names,
    processing_log::ProcessingLog,
    supervisor::{Definition, Supervisor},
    transient::{
        pull, push,
        table_copy::{self, TableCopies},
    },
};
pub(crate) use self::{
    latest::latest_parts,
    leftovers::Replayed,
    processing_log::PROCESSING_LOG_COLUMNS,
    query::{
        Accepted, Failure, Incarnation, OffsetReset, Owner, PartitionProgress, PersistentQuery,
        PullQuery, PushQuery, QuerySettings, QueryState, QueryStatus, SinkCatalog, StageProgress,
        Start, StartOffsets, TaskId,
    },
    statistics::{Errors, Meter, SharedStatistics, Statistics},
    transient::{causes::ErrorReport, events::Events},
};
use crate::{
    format::Registry,
    model::{Error, Rejected, Result, SourceKind},
};

/// How long `terminate` waits for the clean-up, which then continues in the background.
const CLEAN_UP_WAIT: Duration = Duration::from_secs(1);

/// What a server may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Resources {
    /// The threads that process records. The default is the number of cores.
    pub threads: usize,
    /// RocksDB's block cache, for all queries together.
    pub block_cache_bytes: usize,
    /// RocksDB's write buffers, for all queries together.
    pub write_buffer_bytes: usize,
    /// The uncommitted state of one query at which it commits early.
    pub uncommitted_bytes: usize,
}

impl Default for Resources {
    fn default() -> Self {
        Self {
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            block_cache_bytes: 32 << 20,
            write_buffer_bytes: 32 << 20,
            uncommitted_bytes: 8 << 20,
        }
    }
}

pub(crate) struct Options {
    pub service_id: String,
    /// A client with the server's own rights. Each query uses connections of its own.
    pub client: Client,
    pub registry: Registry,
    pub clock: Arc<dyn Clock>,
    /// The runtime uses a subdirectory named after the service. Two servers cannot share it.
    pub state_dir: PathBuf,
    /// Of the processing log's topic. The default is the broker's.
    pub replication_factor: Option<i16>,
    pub resources: Resources,
}

/// What all queries of a server use.
struct Shared {
    service_id: String,
    /// It never connects. Its forks do.
    client: Client,
    /// The registry with the server's rights. A query uses `registry_of`.
    registry: Registry,
    clock: Arc<dyn Clock>,
    resources: Resources,
    database: Arc<Database>,
    compute: Compute,
    processing_log: ProcessingLog,
}

impl Shared {
    fn names(&self, query: &str, incarnation: Option<Incarnation>) -> Names {
        Names::new(&self.service_id, query, incarnation)
    }

    fn registry_of(&self, owner: &dyn Owner) -> Registry {
        self.registry.with_rights(owner.subject_rights())
    }

    /// A client with the server's rights, whose connections close when it is dropped.
    fn client(&self, client_id: &str) -> Result<Client> {
        fork(&self.client, client_id)
    }

    async fn delete_local_state(&self, query: &str) {
        let (database, lease) = (Arc::clone(&self.database), self.database.lease(query).await);
        if let Err(error) = self.compute.run_now(move |_| database.delete_tasks(&lease, &[])).await
        {
            tracing::warn!(query, %error, "cannot delete the state of a terminated query");
        }
    }
}

fn fork(client: &Client, client_id: &str) -> Result<Client> {
    client.fork(&layout::safe_name(client_id)).during("create a client")
}

/// A client with the owner's rights. It is valid while the `Clients` are held.
async fn connect(owner: &dyn Owner, client_id: &str) -> Result<(Arc<dyn Clients>, Client)> {
    let clients = owner.clients().await?;
    let client = clients
        .client(&layout::safe_name(client_id))
        .await
        .map_err(|error| errors::owner(&error))?;
    Ok((clients, fork(&client, client_id)?))
}

fn processing_log_topic(service_id: &str) -> String {
    format!("{service_id}ksql_processing_log")
}

/// Clones share the runtime. Dropping the last one stops its persistent queries without a commit.
#[derive(Clone)]
pub(crate) struct Runtime(Arc<Inner>);

struct Inner {
    shared: Arc<Shared>,
    replication_factor: Option<i16>,
    queries: Mutex<BTreeMap<String, Supervisor>>,
    clean_ups: Mutex<Vec<Background>>,
    tables: TableCopies,
    _janitor: Background,
}

async fn drop_idle_tables(inner: Weak<Inner>) {
    loop {
        sleep(table_copy::IDLE_TIMEOUT / 10).await;
        let Some(inner) = inner.upgrade() else { return };
        inner.tables.remove_idle(table_copy::IDLE_TIMEOUT);
    }
}

impl Runtime {
    /// Opens the state directory. It contacts no broker, and must be called inside a tokio runtime.
    pub(crate) fn open(options: Options) -> Result<Self> {
        let Options {
            service_id,
            client,
            registry,
            clock,
            state_dir,
            replication_factor,
            resources,
        } = options;
        let directory = state_dir.join(layout::safe_name(&format!("service-{service_id}")));
        let topic = processing_log_topic(&service_id);
        let shared = Arc::new(Shared {
            database: Database::open(&directory, &resources)?,
            compute: Compute::new(resources.threads)?,
            processing_log: ProcessingLog::new(fork(&client, &topic)?, topic, Arc::clone(&clock)),
            service_id,
            client,
            registry,
            clock,
            resources,
        });
        Ok(Self(Arc::new_cyclic(|inner| Inner {
            shared,
            replication_factor,
            queries: Mutex::default(),
            clean_ups: Mutex::default(),
            tables: TableCopies::default(),
            _janitor: Background::spawn(drop_idle_tables(Weak::clone(inner))),
        })))
    }

    /// The prefix of the groups and internal topics of all persistent queries.
    #[must_use]
    pub(crate) fn prefix(&self) -> String {
        layout::service_prefix(&self.0.shared.service_id)
    }

    /// The consumer group of a persistent query.
    #[must_use]
    pub(crate) fn group(&self, id: &str, incarnation: Option<Incarnation>) -> String {
        self.0.shared.names(id, incarnation).group
    }

    /// The repartition and changelog topics of a persistent query.
    #[cfg(test)]
    pub(crate) fn internal_topics(&self, query: &PersistentQuery, start: &Start) -> Vec<String> {
        let names = self.0.shared.names(&query.id, start.incarnation);
        names.internal_topics(&query.topology).into_iter().map(|topic| topic.name).collect()
    }

    /// Creates a new query's internal topics and finds its start offsets. The caller commits these
    /// in one transaction with the query's command, or else calls [`discard`](Self::discard).
    pub(crate) async fn prepare(
        &self,
        query: &PersistentQuery,
        incarnation: Incarnation,
    ) -> Result<(Start, StartOffsets)> {
        let (shared, names) = (&self.0.shared, self.0.shared.names(&query.id, Some(incarnation)));
        let (_clients, owner) = connect(&*query.owner, &names.group).await?;
        let (server, now_ms) = (shared.client(&names.group)?, shared.clock.wall_ms());
        provision::prepare(query, incarnation, &names, &owner, &server, now_ms).await
    }

    /// Deletes, in the background, the topics of a query that was prepared but not created. Set
    /// `deletes_group` only if no query has or can get the same group.
    pub(crate) fn discard(&self, id: &str, incarnation: Incarnation, deletes_group: bool) {
        drop(self.clean_up(self.0.shared.names(id, Some(incarnation)), deletes_group));
    }

    /// Like [`prepare`](Self::prepare) for `CREATE OR REPLACE`, which keeps the ID and the `Start`.
    pub(crate) async fn prepare_replacement(
        &self,
        query: &PersistentQuery,
        start: &Start,
    ) -> Result<()> {
        let names = self.0.shared.names(&query.id, start.incarnation);
        provision::prepare_replacement(query, &names, &self.0.shared.client(&names.group)?).await
    }

    /// The records that were deleted before the query read them.
    pub(crate) async fn gaps(&self, query: PersistentQuery, start: Start) -> Result<Gaps> {
        let definition = Definition { query, start };
        let names = definition.names(&self.0.shared);
        gaps::find(&self.0.shared.client(&names.group)?, &definition, &names).await
    }

    /// Runs a query in the background. It replaces a running query with the same ID in place.
    pub(crate) fn start(&self, query: PersistentQuery, start: Start, is_paused: bool) {
        let (id, definition) = (query.id.clone(), Definition { query, start });
        let mut queries = self.0.queries.lock();
        match queries.get(&id) {
            Some(running) => running.replace(definition, is_paused),
            None => {
                queries.insert(
                    id,
                    Supervisor::spawn(Arc::clone(&self.0.shared), definition, is_paused),
                );
            }
        }
    }

    /// Pauses or resumes a query. A pause returns when this server has committed its work, or
    /// after a timeout.
    pub(crate) async fn set_paused(&self, id: &str, is_paused: bool) {
        let settled = self.0.queries.lock().get(id).map(|query| query.set_paused(is_paused));
        if let Some(settled) = settled {
            settled.await;
        }
    }

    /// Stops a query and deletes its local state. Its group and internal topics are deleted in the
    /// background, when every server has left the group.
    pub(crate) async fn terminate(&self, id: &str) {
        let Some(query) = self.0.queries.lock().remove(id) else { return };
        let (shared, names) =
            (Arc::clone(&self.0.shared), query.definition().names(&self.0.shared));
        query.stop().await;
        let state = names.state.clone();
        self.spawn_clean_up(async move { shared.delete_local_state(&state).await });
        drop(timeout(CLEAN_UP_WAIT, self.clean_up(names, true)).await);
    }

    /// The result completes after the first attempt.
    fn clean_up(&self, names: Names, deletes_group: bool) -> oneshot::Receiver<()> {
        let (attempting, attempted) = oneshot::channel();
        if let Ok(client) = self.0.shared.client(&names.group) {
            self.spawn_clean_up(async move {
                provision::clean_up(&client, &names, deletes_group, attempting).await;
            });
        }
        attempted
    }

    fn spawn_clean_up(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut clean_ups = self.0.clean_ups.lock();
        clean_ups.retain(|task| !task.0.is_finished());
        clean_ups.push(Background::spawn(task));
    }

    /// Finishes, in the background, the clean-ups that a crash or a shutdown interrupted. Call it
    /// once, after starting the replayed queries.
    pub(crate) fn remove_leftovers(&self, replayed: Replayed) {
        let (shared, inner) = (Arc::clone(&self.0.shared), Arc::downgrade(&self.0));
        self.spawn_clean_up(async move {
            if let Err(error) = leftovers::remove(&shared, &inner, &replayed).await {
                tracing::warn!(%error, "cannot remove the leftovers of queries until the next start");
            }
        });
    }

    /// `None` if the query was not started.
    #[must_use]
    pub(crate) fn status(&self, id: &str) -> Option<QueryStatus> {
        self.0.queries.lock().get(id).map(Supervisor::status)
    }

    /// `None` if the query was not started.
    pub(crate) fn statistics(&self, id: &str) -> Option<Statistics> {
        self.0.queries.lock().get(id).map(Supervisor::statistics)
    }

    /// Reads the group's offsets and the ends of its input partitions from the cluster.
    pub(crate) async fn progress(&self, id: &str) -> Result<Vec<StageProgress>> {
        let definition = self.0.queries.lock().get(id).map(Supervisor::definition);
        let definition = definition
            .ok_or_else(|| Error::statement(format_args!("query {id} is not running")))?;
        let names = definition.names(&self.0.shared);
        let client = self.0.shared.client(&names.group)?;
        let mut stages = BTreeMap::new();
        for (index, stage) in definition.query.topology.stages.iter().enumerate() {
            stages.extend(stage.inputs.iter().map(|input| (names.input(input), index)));
        }
        let wanted: Vec<_> = stages.keys().map(|topic| (&**topic, None)).collect();
        let topics = metadata::describe(&client, &wanted).await?;
        let partitions: Vec<_> = topics.iter().flat_map(metadata::Topic::all_partitions).collect();
        let committed =
            client.committed(&names.group, Some(&partitions)).await.during("fetch offsets")?;
        let starts =
            metadata::offsets(&client, partitions.clone(), OffsetSpec::Earliest, false).await?;
        let ends =
            metadata::offsets(&client, partitions.clone(), OffsetSpec::Latest, false).await?;
        let progress = partitions.iter().map(|partition| PartitionProgress {
            topic: partition.topic.to_string(),
            partition: partition.partition,
            start_offset: starts[partition],
            end_offset: ends[partition],
            committed_offset: committed.get(partition).map(|committed| committed.offset),
        });
        Ok(progress.map(|progress| (stages[&*progress.topic], progress)).collect())
    }

    /// Starts a push query. It misses no record that is written after this call returns.
    pub(crate) async fn push(&self, query: PushQuery) -> Result<Events> {
        push::start(&self.0.shared, query, false).await
    }

    /// Runs a pull query. A stream is scanned from its start to its current end. The first query
    /// on a table waits until the table's copy has caught up.
    pub(crate) async fn pull(&self, query: PullQuery) -> Result<Events> {
        metrics::counter!("ottla_sql_pull_queries_total").increment(1);
        let shared = &self.0.shared;
        if query.source.kind == SourceKind::Stream {
            let PullQuery { id, topology, owner, limit, .. } = query;
            let scan = PushQuery { id, topology, settings: QuerySettings::default(), owner, limit };
            return push::start(shared, scan, true).await;
        }
        let rows = self.0.tables.open(shared, &query.source, &query.owner).await?;
        pull::start(shared, query, rows)
    }

    /// Drops the copy of a table that was dropped or replaced.
    pub(crate) fn drop_table(&self, name: &str) {
        self.0.tables.remove(name);
    }

    /// Creates the processing log's topic unless it exists, and returns its name.
    pub(crate) async fn create_processing_log(&self) -> Result<String> {
        let topic = NewTopic {
            name: processing_log_topic(&self.0.shared.service_id),
            partitions: Some(1),
            replication_factor: self.0.replication_factor,
            configs: Vec::new(),
        };
        provision::create_topic(&self.0.shared.client(&topic.name)?, &topic).await?;
        Ok(topic.name)
    }

    /// Writes an ad-hoc query's entries to the processing log, within the rate limit. The statistics
    /// count them all.
    pub(crate) fn logger(&self, query_id: &str) -> (impl Fn(&Rejected) + use<>, SharedStatistics) {
        let logger = self.0.shared.processing_log.transient(query_id);
        let statistics = logger.statistics.clone();
        (move |rejected: &Rejected| logger.reject(rejected), statistics)
    }

    /// Commits every persistent query and leaves its group.
    pub(crate) async fn shutdown(&self) {
        let queries = std::mem::take(&mut *self.0.queries.lock());
        futures::future::join_all(queries.into_values().map(Supervisor::stop)).await;
        self.0.clean_ups.lock().clear();
        self.0.tables.remove_idle(Duration::ZERO);
        let (shared, database) = (&self.0.shared, Arc::clone(&self.0.shared.database));
        shared.processing_log.flush().await;
        if let Err(error) = shared.compute.run_now(move |_| database.flush()).await {
            tracing::warn!(%error, "cannot flush the local state; the next start restores it");
        }
    }
}
