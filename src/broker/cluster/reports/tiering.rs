//! What a node reports of tiered storage. Not a stable Rust API.
//!
//! Differs from Kafka: a DescribeLogDirs request with the private field [`TAG`] gets a [`Report`] as
//! JSON in the response's field of that tag. If the field is empty, the report has the sizes of the
//! requested partitions. If it is [`HEALTH`], it has all that the node leads, and its own state.
//! The response lacks the field if no node has an object store.
//!
//! Releases and the console exchange this JSON, and `ottla topic describe` prints [`Remote`], so never
//! rename a field. Texts of errors are present only for a caller who may read the cluster's configs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The tag of the field, far above those that Kafka assigns.
pub const TAG: i32 = ottla_core::protocol::tags::TIERING_REPORT;
/// The value of the request's field with which `ottla doctor` asks for everything.
pub const HEALTH: &[u8] = b"health";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Only of topics that are tiered or copied. Only a partition's leader knows its values.
    pub partitions: Vec<PartitionReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeState>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionReport {
    pub topic: String,
    pub partition: i32,
    pub remote: Remote,
    /// Only with [`HEALTH`], and only once the leader has started to archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uploads: Option<Uploads>,
}

/// What the store has of a partition. `None` means unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Remote {
    /// Whether the log stays local, and the store has a copy for a restore.
    pub is_copy: bool,
    /// Includes the records that are also still local.
    pub size_bytes: Option<u64>,
    /// The first offset on the leader's disk.
    pub local_start_offset: Option<i64>,
    /// An estimate of the leader's bytes that the store lacks.
    pub upload_lag_bytes: Option<u64>,
    /// The store has the records that were stable before this time.
    pub recovery_point_ms: Option<i64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Uploads {
    /// Whether the topic has `remote.log.copy.disable=true`.
    pub is_disabled: bool,
    pub interval_ms: u64,
    /// Whether any record is ready for upload, and not held back by the topic's configs.
    pub has_backlog: bool,
    /// For how long the store has lacked a stable record.
    pub unsaved_ms: u64,
    /// A condition that retries do not resolve.
    pub problem: Option<Problem>,
    pub failures: Vec<Failure>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// The `problem` label of `ottla_remote_problem_partitions`.
    pub kind: String,
    /// The cause, and after a semicolon the next step if there is one.
    pub message: String,
}

/// An operation whose latest attempts have failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Failure {
    /// The `operation` label of `ottla_remote_archive_errors_total`.
    pub operation: String,
    pub attempts: u32,
    pub error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeState {
    /// The `state` label of `ottla_remote_store_state`, or `None` if this node has no store.
    pub state: Option<String>,
    pub error: Option<String>,
    /// Always true. The doctor of 0.5.0 reads it.
    pub is_supported: bool,
    /// The running nodes that have a store, grouped by its URL.
    pub stores: Vec<Vec<i32>>,
    pub nodes_without_store: Vec<i32>,
    /// Partitions and purges that are left out, because the caller may not describe their topics.
    pub hidden: u64,
    /// Only from the active controller.
    pub controller: Option<ControllerState>,
    pub lasting_failures: Vec<LastingFailure>,
    /// For each log directory whose tiered logs grow, the time until it rejects writes if nothing is
    /// evicted.
    pub outage_margins_ms: BTreeMap<String, u64>,
}

/// The requests of one operation that keep failing with one code.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastingFailure {
    /// This and the code are the labels of `ottla_remote_store_lasting_failures`.
    pub operation: String,
    pub code: String,
    /// The number of objects or directories. The next fields are of the one that failed first.
    pub targets: u32,
    pub attempts: u32,
    pub duration_ms: u64,
    pub error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ControllerState {
    /// The age of the oldest metadata change that the store lacks.
    pub backup_lag_ms: u64,
    pub backup_interval_ms: u64,
    pub backup_error: Option<String>,
    /// The deletions whose delay has passed.
    pub purges: Vec<DuePurge>,
    /// Whether the last round of purges failed.
    pub is_purge_failing: bool,
    pub purge_error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DuePurge {
    /// The name that the topic had.
    pub topic: String,
    /// Below the store's prefix.
    pub directory: String,
    pub overdue_ms: u64,
}
