//! Runs persistent queries through consumer groups and transactions, and transient ones locally.
//!
//! `protocol` decides when a persistent query restores, commits and rejoins, and `run` performs its
//! steps. Every kind of query reads through `fetcher`, and processes records in `task` on the
//! threads of `compute`. `docs/internals/sql.md` describes the design.

mod active;
mod assignor;
mod backlog;
mod compute;
mod database;
mod errors;
mod events;
mod fetcher;
mod layout;
mod membership;
mod metadata;
mod output;
mod processing_log;
mod protocol;
mod provision;
mod pull;
mod push;
mod query;
mod restore;
mod run;
#[cfg(test)]
mod servers;
mod shuffle;
#[cfg(test)]
mod simulation;
mod status;
mod store;
mod supervisor;
mod table_copy;
mod task;
mod writer;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use ottla_client::{Client, NewTopic, OffsetSpec};
use ottla_connect::api::Clients;
use ottla_core::base::Clock;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use self::{
    compute::{Background, Compute},
    database::Database,
    errors::During as _,
    layout::Names,
    processing_log::ProcessingLog,
    supervisor::{Definition, Supervisor},
    table_copy::TableCopies,
};
pub use self::{
    events::Events,
    processing_log::PROCESSING_LOG_COLUMNS,
    query::{
        Counters, Failure, OffsetReset, Owner, PartitionProgress, PersistentQuery, PullQuery,
        PushQuery, QuerySettings, QueryState, QueryStatus, Start, TaskId,
    },
};
use crate::{
    format::Registry,
    model::{Error, Rejected, Result, SourceKind},
};

/// How long `terminate` waits for the clean-up, which then continues in the background.
const CLEAN_UP_WAIT: Duration = Duration::from_secs(1);
/// A query that was prepared more recently may be about to start under a terminated query's ID.
const LEFTOVER_AGE_MS: i64 = 10 * 60 * 1000;

/// What a server may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resources {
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

pub struct Options {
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
    registry: Registry,
    clock: Arc<dyn Clock>,
    resources: Resources,
    database: Arc<Database>,
    compute: Compute,
    processing_log: ProcessingLog,
}

impl Shared {
    fn names(&self, query: &str) -> Names {
        Names::new(&self.service_id, query)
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
pub struct Runtime(Arc<Inner>);

struct Inner {
    shared: Arc<Shared>,
    replication_factor: Option<i16>,
    queries: Mutex<BTreeMap<String, Supervisor>>,
    /// The clean-ups of terminated queries, by query ID.
    clean_ups: Mutex<BTreeMap<String, Background>>,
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
    pub fn open(options: Options) -> Result<Self> {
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

    /// The consumer group of a persistent query.
    #[must_use]
    pub fn group(&self, id: &str) -> String {
        self.0.shared.names(id).group
    }

    /// The repartition and changelog topics of a persistent query.
    #[must_use]
    pub fn internal_topics(&self, query: &PersistentQuery) -> Vec<String> {
        let topics = self.0.shared.names(&query.id).internal_topics(&query.topology);
        topics.into_iter().map(|topic| topic.name).collect()
    }

    /// Creates a new query's internal topics and fixes its start offsets. The server that executes
    /// the statement calls it after the sink's topic exists and before it writes the command.
    /// Nothing needs to be undone if that write fails.
    pub async fn prepare(&self, query: &PersistentQuery) -> Result<Start> {
        let (shared, names) = (&self.0.shared, self.0.shared.names(&query.id));
        self.0.clean_ups.lock().remove(&query.id);
        let (_clients, owner) = connect(&*query.owner, &names.group).await?;
        let server = shared.client(&names.group)?;
        provision::prepare(query, &names, &owner, &server, shared.clock.wall_ms()).await
    }

    /// Whether a query with this ID was prepared after `time_ms`, and has offsets that it has not
    /// advanced yet.
    pub async fn is_prepared_after(&self, id: &str, time_ms: i64) -> Result<bool> {
        let names = self.0.shared.names(id);
        provision::is_prepared_after(&self.0.shared.client(&names.group)?, &names, time_ms).await
    }

    /// Like [`prepare`](Self::prepare) for `CREATE OR REPLACE`, which keeps the ID and the `Start`.
    pub async fn prepare_replacement(&self, query: &PersistentQuery) -> Result<()> {
        let names = self.0.shared.names(&query.id);
        provision::prepare_replacement(query, &names, &self.0.shared.client(&names.group)?).await
    }

    /// Runs a query in the background. It replaces a running query with the same ID in place.
    pub fn start(&self, query: PersistentQuery, start: Start, is_paused: bool) {
        let (id, definition) = (query.id.clone(), Definition { query, start });
        self.0.clean_ups.lock().remove(&id);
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
    pub async fn set_paused(&self, id: &str, is_paused: bool) {
        let settled = self.0.queries.lock().get(id).map(|query| query.set_paused(is_paused));
        if let Some(settled) = settled {
            settled.await;
        }
    }

    /// Stops a query and deletes its local state. Its group and internal topics are deleted in the
    /// background, when every server has left the group.
    pub async fn terminate(&self, id: &str) {
        let Some(query) = self.0.queries.lock().remove(id) else { return };
        let created_ms = query.definition().start.created_ms;
        query.stop().await;
        drop(timeout(CLEAN_UP_WAIT, self.clean_up(id, Some(created_ms))).await);
    }

    /// Deletes a query's local state and, with a time of creation, its group and topics. The result
    /// completes after the first attempt.
    fn clean_up(&self, id: &str, created_ms: Option<i64>) -> tokio::sync::oneshot::Receiver<()> {
        let (shared, query) = (Arc::clone(&self.0.shared), id.to_owned());
        let (attempting, attempted) = tokio::sync::oneshot::channel();
        let task = Background::spawn(async move {
            shared.delete_local_state(&query).await;
            let names = shared.names(&query);
            if let Some((created_ms, client)) = created_ms.zip(shared.client(&names.group).ok()) {
                provision::clean_up(&client, &names, created_ms, attempting).await;
            }
        });
        let mut clean_ups = self.0.clean_ups.lock();
        clean_ups.retain(|_, task| !task.0.is_finished());
        clean_ups.insert(id.to_owned(), task);
        attempted
    }

    /// Deletes, in the background, the local state of all queries that were not started, and the
    /// groups and internal topics of `terminated`. Call it once, after starting the replayed queries.
    pub fn remove_leftovers(&self, terminated: BTreeSet<String>) {
        let (shared, inner) = (Arc::clone(&self.0.shared), Arc::downgrade(&self.0));
        tokio::spawn(async move {
            let leftovers = match find_leftovers(&shared, terminated).await {
                Ok(leftovers) => leftovers,
                Err(error) => {
                    return tracing::warn!(%error, "cannot find the leftovers of terminated queries");
                }
            };
            let Some(runtime) = inner.upgrade().map(Self) else { return };
            let created_ms = shared.clock.wall_ms() - LEFTOVER_AGE_MS;
            let queries = runtime.0.queries.lock();
            for (id, is_in_cluster) in
                leftovers.into_iter().filter(|(id, _)| !queries.contains_key(id))
            {
                drop(runtime.clean_up(&id, is_in_cluster.then_some(created_ms)));
            }
        });
    }

    /// `None` if the query was not started.
    #[must_use]
    pub fn status(&self, id: &str) -> Option<QueryStatus> {
        self.0.queries.lock().get(id).map(Supervisor::status)
    }

    /// Reads the group's offsets and the ends of its input partitions from the cluster.
    pub async fn progress(&self, id: &str) -> Result<Vec<PartitionProgress>> {
        let definition = self.0.queries.lock().get(id).map(Supervisor::definition);
        let definition = definition
            .ok_or_else(|| Error::statement(format_args!("query {id} is not running")))?;
        let names = self.0.shared.names(id);
        let client = self.0.shared.client(&names.group)?;
        let inputs = definition.query.topology.stages.iter().flat_map(|stage| &stage.inputs);
        let inputs: Vec<String> = inputs.map(|input| names.input(input)).collect();
        let wanted: Vec<_> = inputs.iter().map(|topic| (&**topic, None)).collect();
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
        Ok(progress.collect())
    }

    /// Starts a push query. It misses no record that is written after this call returns.
    pub async fn push(&self, query: PushQuery) -> Result<Events> {
        push::start(&self.0.shared, query, false).await
    }

    /// Runs a pull query. A stream is scanned from its start to its current end. The first query
    /// on a table waits until the table's copy has caught up.
    pub async fn pull(&self, query: PullQuery) -> Result<Events> {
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
    pub fn drop_table(&self, name: &str) {
        self.0.tables.remove(name);
    }

    /// Creates the processing log's topic unless it exists, and returns its name.
    pub async fn create_processing_log(&self) -> Result<String> {
        let topic = NewTopic {
            name: processing_log_topic(&self.0.shared.service_id),
            partitions: Some(1),
            replication_factor: self.0.replication_factor,
            configs: Vec::new(),
        };
        provision::create_topic(&self.0.shared.client(&topic.name)?, &topic).await?;
        Ok(topic.name)
    }

    /// Writes to the processing log, unless the rate limit is exceeded.
    pub fn log(&self, query_id: &str, rejected: &Rejected) {
        self.0.shared.processing_log.transient(query_id).reject(rejected);
    }

    /// Commits every persistent query and leaves its group.
    pub async fn shutdown(&self) {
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

/// The queries that have local state, and those of `terminated` that have a group or a topic. The
/// flag marks the latter.
async fn find_leftovers(
    shared: &Shared,
    terminated: BTreeSet<String>,
) -> Result<BTreeMap<String, bool>> {
    let database = Arc::clone(&shared.database);
    let stored = shared.compute.run_now(move |_| database.tasks()).await?;
    let mut leftovers: BTreeMap<_, _> =
        stored.into_iter().map(|task| (task.query, false)).collect();
    if terminated.is_empty() {
        return Ok(leftovers);
    }
    let client = shared.client("ottla-sql")?;
    client.refresh_all().await.during("list topics")?;
    let (view, groups) = (client.view(), client.list_groups().await.during("list groups")?);
    for id in terminated {
        let names = shared.names(&id);
        if groups.iter().any(|it| it.group == names.group)
            || view.topics.keys().any(|it| names.owns(it))
        {
            leftovers.insert(id, true);
        }
    }
    Ok(leftovers)
}
