//! The request with which faulty replicas give up their leaderships and, if others suffice, their
//! places in the ISR. It is never stored.

use ottla_core::base::{BrokerEpoch, LeaderEpoch, NodeId, PartitionEpoch, TopicPartition};

use crate::log_report::PartitionId;

/// Resigns replicas of one broker. Needs metadata level 7.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ResignRequest {
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    #[prost(int64, tag = "2")]
    pub broker_epoch: i64,
    #[prost(message, repeated, tag = "3")]
    pub resignations: Vec<Resignation>,
}

/// The resignation of one replica.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Resignation {
    #[prost(message, required, tag = "1")]
    pub partition: PartitionId,
    #[prost(enumeration = "ResignationCause", tag = "2")]
    pub cause: i32,
    /// The ISR members that may take over. If it is empty, all other members may.
    #[prost(uint32, repeated, tag = "3")]
    pub successors: Vec<u32>,
    /// The state in which the leader chose the successors. It is required to name any.
    #[prost(message, optional, tag = "4")]
    pub epochs: Option<Epochs>,
}

/// The state of a partition that a leader's request is based on.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Epochs {
    #[prost(int32, tag = "1")]
    pub leader_epoch: i32,
    #[prost(int32, tag = "2")]
    pub partition_epoch: i32,
}

/// Why a replica resigns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
pub enum ResignationCause {
    /// The request has no cause, or one that this release does not know.
    Unspecified = 0,
    /// Its log is damaged, and is being repaired.
    Repair = 1,
    /// Its disk is full or hangs.
    Disk = 2,
    /// It leads, and acknowledges far later than a quorum of its followers.
    Slow = 3,
    /// It leads, and cannot reach enough followers for a quorum.
    CutOff = 4,
}

/// The response to a [`ResignRequest`], with Kafka's error codes.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ResignResponse {
    /// The error of the whole request.
    #[prost(int32, tag = "1")]
    pub error_code: i32,
    /// The error of each resignation, in the request's order. Empty if the whole request failed.
    #[prost(int32, repeated, tag = "2")]
    pub error_codes: Vec<i32>,
}

impl ResignRequest {
    pub fn new(node: NodeId, epoch: BrokerEpoch, resignations: Vec<Resignation>) -> Self {
        Self { broker_id: node.wire(), broker_epoch: epoch.0, resignations }
    }
}

impl Resignation {
    /// A leader's resignation in favor of `successors`. It is valid only in `epochs`.
    pub fn of_leader(
        at: TopicPartition,
        cause: ResignationCause,
        successors: impl IntoIterator<Item = NodeId>,
        epochs: Epochs,
    ) -> Self {
        let successors = successors.into_iter().map(|node| node.0).collect();
        Self { partition: at.into(), cause: cause.into(), successors, epochs: Some(epochs) }
    }

    /// A resignation in favor of all other ISR members. It is valid in any role and epoch, so the
    /// replica needs neither a log nor current metadata.
    pub fn of_replica(at: TopicPartition, cause: ResignationCause) -> Self {
        Self { partition: at.into(), cause: cause.into(), successors: Vec::new(), epochs: None }
    }

    pub fn at(&self) -> TopicPartition {
        self.partition.into()
    }
}

impl Epochs {
    pub const fn new(leader_epoch: LeaderEpoch, partition_epoch: PartitionEpoch) -> Self {
        Self { leader_epoch: leader_epoch.0, partition_epoch: partition_epoch.0 }
    }
}
