//! Runs queries: persistent ones through consumer groups and transactions, and transient ones locally.
//!
//! These are the module's signatures. The implementation follows.

mod query;

use std::{
    collections::BTreeSet,
    path::PathBuf,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use ottla_client::Client;
use ottla_core::base::Clock;

pub use self::query::{
    Counters, Failure, OffsetReset, Owner, PartitionProgress, PersistentQuery, PullQuery,
    PushQuery, QuerySettings, QueryState, QueryStatus, Start, TaskId,
};
use crate::{
    format::Registry,
    model::{Error, Event, Rejected, Result},
};

/// The columns of the processing log's stream. Its values are JSON, and it has no key.
pub const PROCESSING_LOG_COLUMNS: &str = "logger VARCHAR, level VARCHAR, time BIGINT, message \
    STRUCT<type INT, deserializationError STRUCT<target VARCHAR, errorMessage VARCHAR, recordB64 \
    VARCHAR, cause ARRAY<VARCHAR>, `topic` VARCHAR>, recordProcessingError STRUCT<errorMessage \
    VARCHAR, record VARCHAR, cause ARRAY<VARCHAR>>, productionError STRUCT<errorMessage VARCHAR>, \
    serializationError STRUCT<target VARCHAR, errorMessage VARCHAR, record VARCHAR, cause \
    ARRAY<VARCHAR>, `topic` VARCHAR>, kafkaStreamsThreadError STRUCT<errorMessage VARCHAR, \
    threadName VARCHAR, cause ARRAY<VARCHAR>>>";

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

/// The results of a transient query, in batches. An error is the last item. The query waits while
/// the stream is not polled, and is cancelled when it is dropped.
#[derive(Debug)]
pub struct Events {}

impl futures::Stream for Events {
    type Item = Result<Vec<Event>>;

    fn poll_next(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Poll::Ready(None)
    }
}

/// Clones share the runtime.
#[derive(Clone)]
pub struct Runtime {}

fn pending<T>() -> Result<T> {
    Err(Error::fatal("the runtime is not implemented yet"))
}

impl Runtime {
    /// Opens the state directory. It contacts no broker, and must be called inside a tokio runtime.
    pub fn open(_options: Options) -> Result<Self> {
        pending()
    }

    /// The consumer group of a persistent query.
    #[must_use]
    pub fn group(&self, _id: &str) -> String {
        String::new()
    }

    /// The repartition and changelog topics of a persistent query.
    #[must_use]
    pub fn internal_topics(&self, _query: &PersistentQuery) -> Vec<String> {
        Vec::new()
    }

    /// Creates a new query's internal topics and fixes its start offsets. The server that executes
    /// the statement calls it after the sink's topic exists and before it writes the command.
    /// Nothing needs to be undone if that write fails.
    pub async fn prepare(&self, _query: &PersistentQuery) -> Result<Start> {
        pending()
    }

    /// Like [`prepare`](Self::prepare) for `CREATE OR REPLACE`, which keeps the ID and the `Start`.
    pub async fn prepare_replacement(&self, _query: &PersistentQuery) -> Result<()> {
        pending()
    }

    /// Runs a query in the background. It replaces a running query with the same ID in place.
    pub fn start(&self, _query: PersistentQuery, _start: Start, _is_paused: bool) {}

    /// Pauses or resumes a query. A pause returns when this server has committed its work, or
    /// after a timeout.
    pub async fn set_paused(&self, _id: &str, _is_paused: bool) {}

    /// Stops a query and deletes its local state. Its group and internal topics are deleted in the
    /// background, when every server has left the group.
    pub async fn terminate(&self, _id: &str) {}

    /// Deletes, in the background, the local state of all queries that were not started, and the
    /// groups and internal topics of `terminated`. Call it once, after starting the replayed queries.
    pub fn remove_leftovers(&self, _terminated: BTreeSet<String>) {}

    /// `None` if the query was not started.
    #[must_use]
    pub fn status(&self, _id: &str) -> Option<QueryStatus> {
        None
    }

    /// Reads the group's offsets and the ends of its input partitions from the cluster.
    pub async fn progress(&self, _id: &str) -> Result<Vec<PartitionProgress>> {
        pending()
    }

    /// Starts a push query. It misses no record that is written after this call returns.
    pub async fn push(&self, _query: PushQuery) -> Result<Events> {
        pending()
    }

    /// Runs a pull query. A stream is scanned from its start to its current end. The first query
    /// on a table waits until the table's copy has caught up.
    pub async fn pull(&self, _query: PullQuery) -> Result<Events> {
        pending()
    }

    /// Drops the copy of a table that was dropped or replaced.
    pub fn drop_table(&self, _name: &str) {}

    /// Creates the processing log's topic unless it exists, and returns its name.
    pub async fn create_processing_log(&self) -> Result<String> {
        pending()
    }

    /// Writes to the processing log, unless the rate limit is exceeded.
    pub fn log(&self, _query_id: &str, _rejected: &Rejected) {}

    /// Commits every persistent query and leaves its group.
    pub async fn shutdown(&self) {}
}
