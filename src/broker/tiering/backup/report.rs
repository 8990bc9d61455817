//! The messages and reports of `ottla cluster restore` and `ottla topic restore`. Not a stable Rust
//! API.
//!
//! Differs from Kafka: a DescribeQuorum request carries a [`TopicRequest`] as JSON in a private tagged
//! field. The response has the same field, with a list of [`TopicReport`], or empty beside an error.
//!
//! The commands print these types as JSON, so never rename a field.

use serde::{Deserialize, Serialize};

/// The tag of the field, far above those that Kafka assigns.
pub const TAG: i32 = ottla_core::protocol::tags::TOPIC_RESTORE;

/// A request of `ottla topic restore`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicRequest {
    /// The topic's former name. Without one, a dry run lists every topic that can be restored.
    pub topic: Option<String>,
    /// Chooses between topics that had the same name.
    pub id: Option<String>,
    pub new_name: Option<String>,
    pub replication_factor: Option<u32>,
    pub dry_run: bool,
    /// Lets the running restore of `topic` skip damaged objects, instead of starting one.
    pub accept_loss: bool,
}

/// What a restore of the cluster does, or would do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ClusterReport {
    pub cluster_id: String,
    pub dry_run: bool,
    /// The bucket's generation, which the restore has raised unless it is a dry run.
    pub generation: u64,
    /// The node whose metadata store is written.
    pub node: u32,
    /// How many nodes the largest replication factor needs.
    pub nodes_needed: usize,
    /// `None` if the bucket has no metadata backup.
    pub metadata: Option<MetadataReport>,
    /// The names of all backups, newest first.
    pub backups: Vec<String>,
    pub topics: Vec<TopicReport>,
    pub warnings: Vec<String>,
    /// When the former cluster last wrote to the bucket, by its own clock.
    pub last_write_ms: Option<i64>,
    /// Whether the bucket has a heartbeat that is as recent as its other objects.
    pub heartbeat: bool,
    /// For how long the bucket must stay unchanged before the restore starts.
    pub watch_ms: u64,
    /// In a dry run, the token that skips that check.
    pub force_token: Option<String>,
}

/// What `ottla cluster unfence` does, or would do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UnfenceReport {
    pub cluster_id: String,
    /// The generation of the cluster that gets the bucket back.
    pub resumed_generation: u64,
    /// The generation of the restore that is undone.
    pub restored_generation: u64,
    /// The token with which to confirm it. `None` once that is done.
    pub confirmation: Option<String>,
}

/// The metadata backup, and what it holds besides topics.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct MetadataReport {
    pub backup: String,
    pub taken_ms: i64,
    pub encrypted: bool,
    pub credentials: usize,
    pub delegation_tokens: usize,
    pub acls: usize,
    pub quotas: usize,
    pub broker_configs: usize,
    pub links: usize,
}

/// Where a restored topic's records come from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Records {
    /// They stay in the bucket, and are read from there.
    Tiered,
    /// A replica downloads them before it leads.
    Downloaded,
    /// The bucket has none.
    #[default]
    Empty,
    /// The topic is not restored.
    Skipped,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicReport {
    /// Its name after the restore.
    pub topic: String,
    pub id: String,
    pub records: Records,
    pub partition_count: i32,
    pub replication_factor: u32,
    /// The partitions that have a manifest. The others start empty.
    pub partitions: Vec<PartitionReport>,
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionReport {
    pub partition: i32,
    pub start_offset: i64,
    /// Exclusive.
    pub end_offset: i64,
    pub bytes: u64,
    /// The bucket has every record that was committed before this time.
    pub recovery_point_ms: Option<i64>,
    /// Why the manifest cannot be read.
    pub error: Option<String>,
    /// How many of the offsets are in objects that are missing or have the wrong size.
    pub missing_offsets: i64,
    /// The first of those objects.
    pub missing_object: Option<String>,
    /// The chunks with records beyond `end_offset`, or beside a manifest that lists none.
    pub unlisted_chunks: usize,
}
