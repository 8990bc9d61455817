//! The queries that the runtime accepts, and what it reports about them.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc, time::Duration};

use async_trait::async_trait;
use ottla_client::Partition;
use ottla_core::security::random_bytes;
use ottla_service::security::Clients;
use serde::{Deserialize, Serialize};

use crate::{
    format::SubjectRights,
    model::{Error, Result, Row, Source, plan::Topology},
};

/// The user whose rights a query has.
#[async_trait]
pub(crate) trait Owner: Send + Sync {
    /// Called whenever the query starts or restarts. An error or a revocation stops the query.
    async fn clients(&self) -> Result<Arc<dyn Clients>>;

    fn principal(&self) -> &str;

    fn subject_rights(&self) -> Arc<dyn SubjectRights>;
}

/// What the catalog knows about a persistent query's sink. It can change at any time.
#[async_trait]
pub(crate) trait SinkCatalog: Send + Sync {
    /// Whether the sink's topic can have records that the query has not written.
    fn is_shared(&self) -> bool;

    /// Whether an earlier definition of the query can have written to the sink.
    fn was_replaced(&self) -> bool;

    /// Stores that the sink keeps deleted rows, so that no statement creates a table on it or on a
    /// stream that is derived from it. If such a table exists, it only returns that table's name.
    async fn mark_stale(&self) -> Result<Option<String>>;
}

/// `auto.offset.reset`. It applies to streams, because tables always start at the earliest offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffsetReset {
    Earliest,
    Latest,
}

/// The `ksql.streams.*` settings of one query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QuerySettings {
    pub commit_interval: Duration,
    /// `cache.max.bytes.buffering`, for all of the query's tasks on one server.
    pub cache_bytes: usize,
    pub offset_reset: OffsetReset,
    pub session_timeout: Duration,
    /// Of the internal topics. The default is the broker's.
    pub replication_factor: Option<i16>,
    /// `max.task.idle.ms`. `None` is -1: a task does not even wait for an input that lags.
    pub max_task_idle: Option<Duration>,
}

impl Default for QuerySettings {
    fn default() -> Self {
        Self {
            commit_interval: Duration::from_millis(100),
            cache_bytes: 10_000_000,
            offset_reset: OffsetReset::Latest,
            session_timeout: Duration::from_secs(10),
            replication_factor: None,
            max_task_idle: Some(Duration::ZERO),
        }
    }
}

/// A query that writes to a topic, and that all servers run together.
#[derive(Clone)]
pub(crate) struct PersistentQuery {
    pub id: String,
    pub topology: Topology,
    pub sink: Arc<Source>,
    pub sink_catalog: Arc<dyn SinkCatalog>,
    pub settings: QuerySettings,
    pub owner: Arc<dyn Owner>,
}

/// Where a persistent query starts, or continues after a loss. It is stored in the query's command,
/// and a replacement keeps it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    pub(super) created_ms: i64,
    pub(super) topics: BTreeMap<String, TopicStart>,
    /// Without it, the query's ID alone names its group and topics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<Incarnation>,
}

/// The entries of a [`Start`] that a statement has replaced to accept a loss.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Accepted(pub(super) BTreeMap<String, TopicStart>);

impl Accepted {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// One attempt to create a query. No two attempts share an internal topic, and no two queries that
/// were created share a group or local state. So a clean-up is safe however late it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Incarnation {
    /// The only sequence number with which its command can be written.
    pub sequence: u64,
    /// Distinguishes the attempts at one sequence number.
    pub(super) nonce: u32,
    /// Whether a terminated query had the same ID.
    pub reuses_id: bool,
}

impl Incarnation {
    #[must_use]
    pub(crate) fn new(sequence: u64, reuses_id: bool) -> Self {
        Self { sequence, nonce: u32::from_le_bytes(random_bytes()), reuses_id }
    }
}

/// The first offsets of a query's group in new topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StartOffsets {
    pub group: String,
    pub offsets: BTreeMap<Partition, i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TopicStart {
    /// The topic ID, which reveals a topic that was deleted and created again.
    pub(super) id: String,
    /// For each partition, the offset below which the query needs no record.
    pub(super) offsets: Vec<i64>,
    /// The topic's first leader epoch, or that after the last restore which a statement has accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) leader_epoch: Option<i32>,
}

/// A query that streams its results to one client.
#[derive(Clone)]
pub(crate) struct PushQuery {
    pub id: String,
    pub topology: Topology,
    pub settings: QuerySettings,
    pub owner: Arc<dyn Owner>,
    pub limit: Option<u64>,
}

/// A query that reads the current contents of one stream or table. See `planner::PullPlan`.
#[derive(Clone)]
pub(crate) struct PullQuery {
    pub id: String,
    pub source: Arc<Source>,
    /// The keys to look up in a table. `None` is a scan.
    pub keys: Option<Vec<Row>>,
    pub window_start_ms: RangeInclusive<i64>,
    pub window_end_ms: RangeInclusive<i64>,
    /// One stateless stage.
    pub topology: Topology,
    /// Users share a table's copy, so the caller must first check that this one may read the topic.
    pub owner: Arc<dyn Owner>,
    pub limit: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum QueryState {
    /// The query is connecting or joining its group.
    #[default]
    Rebalancing,
    Restoring,
    Running,
    Paused,
    /// The query failed, and restarts from its last commit after a backoff. Or one of its tasks
    /// waits for a capture's repair, while the others run.
    Error,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub timestamp_ms: i64,
    pub error: Error,
}

/// Counted on this server, since it started the query. Only committed work counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    /// The records read from sources.
    pub consumed: u64,
    /// The records written to the sink.
    pub produced: u64,
    /// The errors that were reported to the processing log.
    pub rejected: u64,
    pub commits: u64,
    pub restarts: u64,
    /// The changelog records that were replayed.
    pub restored: u64,
    /// When records were last committed.
    pub last_progress_ms: Option<i64>,
}

/// One stage for one partition of its inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TaskId {
    pub stage: usize,
    pub partition: i32,
}

/// A persistent query's status on this server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct QueryStatus {
    pub state: QueryState,
    /// The most recent failures, oldest first. They remain after the query has recovered.
    pub failures: Vec<Failure>,
    pub tasks: Vec<TaskId>,
    pub counters: Counters,
    /// The records that this server's tasks have not processed yet. A pause freezes it.
    pub lag: u64,
}

/// The progress of all servers together in one input partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionProgress {
    pub topic: String,
    pub partition: i32,
    pub start_offset: i64,
    pub end_offset: i64,
    pub committed_offset: Option<i64>,
}

/// A stage, and the progress in one partition that it reads.
pub(crate) type StageProgress = (usize, PartitionProgress);

impl PartitionProgress {
    #[must_use]
    pub(crate) fn lag(&self) -> i64 {
        let position = self.committed_offset.unwrap_or(0).max(self.start_offset);
        (self.end_offset - position).max(0)
    }
}
