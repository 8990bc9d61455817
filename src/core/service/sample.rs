//! What a node reports about itself and its cluster, for the console's charts.

use std::{sync::Arc, time::Duration};

use crate::base::{NodeId, TopicId};

/// The state of one node. Counters start at zero when the node starts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeSample {
    /// Records in valid batches from producers.
    pub produced_records: u64,
    pub produced_bytes: u64,
    /// Bytes of record batches returned to consumers.
    pub fetched_bytes: u64,
    pub produce_latency: LatencyCounts,
    /// Of fetches that returned records, without the time that they waited for records.
    pub fetch_latency: LatencyCounts,
    /// The size of all replicas.
    pub log_bytes: u64,
    /// The log volume with the smallest share of free space. `None` if no volume responded.
    pub fullest_volume: Option<VolumeSpace>,
    /// The largest lag of a follower in a partition that this node leads.
    pub replica_lag_records: u64,
    /// Among the partitions that this node leads.
    pub under_replicated_partitions: u64,
    /// Of the groups that this node coordinates, ordered by topic and partition within a group.
    /// `None` if the coordinator did not respond in time.
    pub committed: Option<Vec<CommittedOffset>>,
    /// Whether `committed` omits offsets because there are too many.
    pub is_committed_truncated: bool,
}

/// One topic on one node. The counters count what those of [`NodeSample`] do. They restart at zero
/// if the node restarts or loses its last replica of the topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSample {
    pub id: TopicId,
    pub name: Arc<str>,
    pub produced_records: u64,
    pub produced_bytes: u64,
    pub fetched_bytes: u64,
    /// The size of the topic's online replicas on this node.
    pub log_bytes: u64,
}

impl TopicSample {
    /// A topic without traffic or records.
    #[must_use]
    pub const fn new(id: TopicId, name: Arc<str>) -> Self {
        Self { id, name, produced_records: 0, produced_bytes: 0, fetched_bytes: 0, log_bytes: 0 }
    }
}

/// One share group in one partition, on the partition's leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShareSample {
    pub topic: Arc<str>,
    pub partition: i32,
    pub in_flight: u64,
    /// Since the leader loaded the partition.
    pub redeliveries: u64,
    pub pending_dead_letters: u64,
    /// Whether dead letters are pending, and the last attempt to write them failed.
    pub is_stuck: bool,
}

/// The number of requests in each latency bucket, with the bucket's upper bound, in ascending order.
/// The last bound is [`Duration::MAX`].
pub type LatencyCounts = Vec<(Duration, u64)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeSpace {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

/// A group's position in a partition that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedOffset {
    pub group: Arc<str>,
    pub topic: Arc<str>,
    pub partition: i32,
    pub offset: i64,
    pub leader: Option<NodeId>,
}

/// The cluster according to this node's metadata.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterCounts {
    /// The registered brokers, each with whether it is fenced.
    pub brokers: Vec<(NodeId, bool)>,
    /// `None` while this node knows no leader of the metadata quorum.
    pub controller: Option<NodeId>,
    pub topics: u64,
    pub partitions: u64,
    pub under_replicated_partitions: u64,
    pub leaderless_partitions: u64,
}
