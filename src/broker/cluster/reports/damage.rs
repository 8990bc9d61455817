//! The messages of `ottla topic damage` and `ottla topic accept-loss`. Not a stable Rust API.
//!
//! Differs from Kafka: a DescribeQuorum request carries a [`Request`] as JSON in a private tagged
//! field. The response has the same field, with the result as JSON, or empty beside an error code.
//! A response without the field comes from a broker that lacks the extension.
//!
//! The commands print these types as JSON, so never rename a field. Ranges exclude their end.

use std::ops::Range;

use serde::{Deserialize, Serialize};

/// The tag of the field, far above those that Kafka assigns.
pub const TAG: i32 = ottla_core::protocol::tags::DAMAGE;
/// The most partitions in a report, and in [`Request::Describe`].
pub const PARTITIONS_MAX: usize = 1_000;

/// `timeout_ms` bounds the broker's wait for other nodes.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Returns a [`Report`] of the partitions that are leaderless or have an impaired replica.
    Problems { topic: Option<String>, timeout_ms: u32 },
    /// Returns a [`Report`] of those of the partitions that exist.
    Describe { partitions: Vec<(String, i32)>, timeout_ms: u32 },
    /// Gives up the damaged and conflicting `ranges` of one replica. Returns the ranges that were lost.
    AcceptLoss {
        topic: String,
        partition: i32,
        node: u32,
        ranges: Vec<Range<i64>>,
        timeout_ms: u32,
    },
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub partitions: Vec<PartitionReport>,
    /// The nodes whose replicas are in an unknown state.
    pub unchecked_nodes: Vec<UncheckedNode>,
    /// More partitions may have a problem than a report holds.
    pub truncated: bool,
    /// Partitions with a problem in topics that the caller may not describe.
    pub hidden_partitions: usize,
    /// Always true. The CLI of 0.5.0 reads both.
    pub repair_enabled: bool,
    pub elections_compare_logs: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UncheckedNode {
    pub node: u32,
    pub reason: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionReport {
    pub topic: String,
    pub partition: i32,
    pub leader: Option<u32>,
    /// If leaderless: the unavailable replicas that once had every committed record.
    pub waiting_for: Vec<u32>,
    /// It has no leader until a replica has installed its history from the object store.
    pub restoring: bool,
    /// The node of that replica, if one is available.
    pub restored_by: Option<u32>,
    pub replicas: Vec<ReplicaReport>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaReport {
    pub node: u32,
    /// In the ISR, or a current or last known eligible leader replica.
    pub was_in_sync: bool,
    /// Its node is fenced, shutting down or not registered.
    pub fenced: bool,
    /// Its log directory has failed or is missing. `log` then describes a replacement, if any.
    pub disk_offline: bool,
    /// `None` if the node was not checked, or has not opened the log.
    pub log: Option<LogReport>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LogReport {
    pub start_offset: i64,
    pub end_offset: i64,
    pub high_watermark: i64,
    /// The leader epoch of the last batch.
    pub leader_epoch: Option<i32>,
    pub damaged: Vec<DamageReport>,
    /// If false, no reachable replica has an intact copy of the damaged ranges.
    pub repairing: bool,
    /// If the log lost its tail: an end offset that it once reached.
    pub lost_tail: Option<i64>,
    /// Committed offsets of this follower that the leader lacks.
    pub conflict: Option<Range<i64>>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DamageReport {
    pub offsets: Range<i64>,
    pub cause: String,
}
