//! The commands that administer links, as JSON in a private tagged field of DescribeQuorum.
//!
//! The request's field holds a [`Request`], and the response's a `Result<Reply, AdminError>`. A broker
//! without the extension ignores the field and changes nothing. Offsets are Kafka's, sizes are bytes,
//! and times are milliseconds since the Unix epoch.

use std::{collections::BTreeMap, ops::Range};

use serde::{Deserialize, Serialize};

use super::{Filter, LinkSpec, MirrorState, Secrets};

/// The tag of the field, far above those that Kafka assigns.
pub const TAG: i32 = crate::protocol::tags::LINK_ADMIN;
/// The largest encoded [`Request`].
pub const REQUEST_MAX_BYTES: usize = 1 << 20;
/// The longest that a broker works on a command.
pub const TIMEOUT_MAX_MS: u32 = 600_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub command: Command,
    pub timeout_ms: u32,
}

/// Topics are named by their local names. An empty list selects all topics of the link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Replies with `Links`, without their topics.
    List,
    /// Replies with `Link`.
    Describe { link: String },
    /// Replies with `Origins`. A link in the other direction sends it to its source for a failback.
    Origins,
    /// Replies with `Plan`. The node moves any secret in the spec's properties to `secrets`.
    Create {
        spec: LinkSpec,
        secrets: Secrets,
        dry_run: bool,
        /// Makes the local topics that the source once mirrored into mirrors, if nothing is lost.
        failback: bool,
        /// Also allows a failback to truncate the records that the source never copied.
        truncate: bool,
    },
    /// Replies with `Link`.
    Alter { link: String, changes: Alteration },
    /// Replies with `Link`.
    Pause { link: String },
    /// Replies with `Link`. With `truncate`, diverged partitions of `topics` discard their tails.
    Resume {
        link: String,
        topics: Vec<String>,
        truncate: bool,
        /// If set, only these tails may be discarded. Other partitions stay stopped.
        confirmed: Option<Vec<Tail>>,
    },
    /// Replies with `Cutover`. Waits until the source was quiet for `quiet_ms` and nothing lags.
    Promote { link: String, topics: Vec<String>, quiet_ms: u32, dry_run: bool },
    /// Replies with `Cutover`. Does not need the source.
    Failover { link: String, topics: Vec<String>, dry_run: bool },
    /// Replies with `Done`.
    Delete { link: String },
}

impl Command {
    /// Whether Describe on the cluster suffices. Every other command needs Alter, also as a dry run.
    #[must_use]
    pub const fn is_read_only(&self) -> bool {
        matches!(self, Self::List | Self::Describe { .. } | Self::Origins)
    }
}

/// The records of a mirror partition from `offset` on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tail {
    pub topic: String,
    pub partition: i32,
    pub offset: i64,
}

/// `None` keeps a setting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alteration {
    pub bootstrap_servers: Option<Vec<String>>,
    /// Replaces all client properties, secret or not.
    pub properties: Option<Secrets>,
    pub topics: Option<Filter>,
    pub groups: Option<Filter>,
    /// 0 removes the throttle.
    pub throttle_bytes_per_second: Option<u64>,
    pub sync_acls: Option<bool>,
    pub sync_interval_ms: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    Links(Vec<LinkStatus>),
    Link(Box<LinkStatus>),
    Origins(Vec<TopicOrigin>),
    Plan(Plan),
    Cutover(Cutover),
    Done,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct AdminError {
    pub kind: ErrorKind,
    /// States the cause and the next step, and never holds a secret.
    pub message: String,
}

impl AdminError {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    Invalid,
    Denied,
    NotFound,
    /// The name of a link or of a topic is taken, or the link's state does not allow the command.
    Conflict,
    /// The source is unreachable, or rejects the link's credentials or requests.
    Source,
    /// A promotion's conditions did not hold before the deadline. Nothing was promoted.
    NotReady,
    /// The command would truncate records, and `truncate` is not set.
    NeedsConfirmation,
    /// This cluster cannot carry out the command now. It may have been applied in part.
    Unavailable,
    /// The broker or the cluster's `ottla.metadata.version` has no links.
    #[serde(other)]
    Unsupported,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatus {
    pub spec: LinkSpec,
    /// The client properties that are set but never shown.
    pub secret_keys: Vec<String>,
    pub source_cluster_id: String,
    pub created_ms: i64,
    pub state: LinkState,
    pub topic_count: u32,
    pub partition_count: u32,
    pub stopped_partitions: u32,
    /// The sum over the partitions whose lag is known.
    pub lag_records: u64,
    /// The maximum over the partitions.
    pub lag_ms: u64,
    /// When topics, configs, offsets and ACLs were last compared with the source.
    pub synced_ms: Option<i64>,
    pub problems: Vec<Problem>,
    pub topics: Vec<TopicStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    Active,
    /// A partition is stopped, or the source cannot be used.
    Degraded,
    Paused,
    /// The link is cut over, and a partition is not writable yet.
    Promoting,
    Promoted,
}

/// Something that the link cannot copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// Such as `source`, `topic orders`, `group billing`, `ACLs` or `node 2`.
    pub subject: String,
    /// States the cause and the next step.
    pub message: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicStatus {
    pub name: String,
    pub source_name: String,
    pub state: MirrorState,
    pub partitions: Vec<PartitionStatus>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionStatus {
    pub partition: i32,
    /// The local leader.
    pub leader: Option<u32>,
    pub state: PartitionState,
    pub log_start_offset: Option<i64>,
    /// The local high watermark.
    pub end_offset: Option<i64>,
    /// The highest high watermark that the source reported to this leader.
    pub source_end_offset: Option<i64>,
    /// When the source last responded for this partition.
    pub source_seen_ms: Option<i64>,
    pub lag_records: Option<u64>,
    /// For how long the mirror may have lacked a record that the source had committed. It grows
    /// while the source is unreachable.
    pub lag_ms: Option<u64>,
    pub open_transactions: u32,
    /// Why the partition waits or is stopped, or what it skipped.
    pub reason: Option<String>,
    /// The offset at which `resume --truncate` would truncate a stopped partition.
    pub truncate_at: Option<i64>,
    /// The latest offsets that this leader skipped, because the source had deleted them.
    pub skipped_offsets: Option<Range<i64>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PartitionState {
    /// Compares its tail with the source's log.
    Verifying,
    /// Its tail is verified, and it fetches.
    Copying,
    /// Retries after a temporary error.
    Waiting,
    /// Needs an administrator.
    Stopped,
    Paused,
    Promoting,
    Promoted,
    /// The partition has no leader, or its leader did not respond.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A promoted topic, and the topic that it was a mirror of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicOrigin {
    pub name: String,
    pub topic_id: String,
    pub source_cluster_id: String,
    pub source_name: String,
    pub source_topic_id: String,
    /// By partition index, the offset below which both topics were equal.
    pub copied_ends: Vec<i64>,
}

/// What a new link copies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub source_cluster_id: String,
    pub topics: Vec<PlannedTopic>,
    pub groups: Vec<String>,
    pub acl_count: u32,
    /// Each prevents the link's creation. Only a dry run replies with any.
    pub blockers: Vec<Problem>,
    pub warnings: Vec<Problem>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedTopic {
    pub name: String,
    pub source_name: String,
    pub partitions: i32,
    /// The number of offsets to copy. Compacted topics have fewer records.
    pub offsets: u64,
    /// The size of one replica at the source. `None` if the source does not report it.
    pub size_bytes: Option<u64>,
    /// The source's configs that Ottla does not support, with their values.
    pub unsupported_configs: BTreeMap<String, String>,
    /// Set in a failback: the number of local offsets that are truncated.
    pub truncated_offsets: Option<u64>,
}

/// The result of a promotion or a failover.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cutover {
    pub partitions: Vec<CutoverPartition>,
    /// When group offsets were last copied.
    pub offsets_synced_ms: Option<i64>,
    /// What prevents a promotion now. Only a dry run replies with any.
    pub blockers: Vec<Problem>,
    pub warnings: Vec<Problem>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutoverPartition {
    pub topic: String,
    pub partition: i32,
    /// False if its leader has not finished. It then finishes without another command.
    pub is_writable: bool,
    pub copied_end_offset: Option<i64>,
    pub source_end_offset: Option<i64>,
    /// When the source reported that offset. Anything that it accepted later is missing too.
    pub source_seen_ms: Option<i64>,
    /// The offsets that the source is known to have beyond the copy.
    pub missing_offsets: Option<u64>,
    pub aborted_transactions: u32,
}
