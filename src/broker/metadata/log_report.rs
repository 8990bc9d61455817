//! What a broker reports to the controller about its logs. It is never stored.

use ottla_core::base::{PartitionIndex, TopicPartition};

use super::records::Uuid;

/// The reports of one request.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LogReports {
    /// The logs of leaderless partitions.
    #[prost(message, repeated, tag = "1")]
    pub logs: Vec<LogReport>,
    /// The replicas that resign. From metadata level 7, a `ResignRequest` carries them instead.
    #[prost(message, repeated, tag = "2")]
    pub resignations: Vec<PartitionId>,
    #[prost(message, repeated, tag = "3")]
    pub takeovers: Vec<Takeover>,
    /// Whether the resignations must leave a majority of the replicas in the ISR.
    #[prost(bool, tag = "4")]
    pub keeps_majority: bool,
}

/// A follower's request to lead, because it has records that the object store has lost.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Takeover {
    #[prost(message, required, tag = "1")]
    pub partition: PartitionId,
    /// The epoch of the leader that it would replace.
    #[prost(int32, tag = "2")]
    pub leader_epoch: i32,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PartitionId {
    #[prost(message, required, tag = "1")]
    topic_id: Uuid,
    #[prost(int32, tag = "2")]
    index: i32,
}

/// The log of a replica that neither leads nor follows.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LogReport {
    #[prost(message, required, tag = "1")]
    pub partition: PartitionId,
    /// The leaderless epoch. The log's end cannot change before the next one.
    #[prost(int32, tag = "2")]
    pub leader_epoch: i32,
    #[prost(int64, tag = "3")]
    pub log_start_offset: i64,
    #[prost(int64, tag = "4")]
    pub log_end_offset: i64,
    #[prost(int64, tag = "5")]
    pub high_watermark: i64,
    /// The newest epochs that have records, in ascending order.
    #[prost(message, repeated, tag = "6")]
    pub epochs: Vec<ReportedEpoch>,
    /// Whether the replica flushes before it acknowledges.
    #[prost(bool, tag = "7")]
    pub flushes: bool,
    /// The end of the last damaged range, or 0.
    #[prost(int64, tag = "8")]
    pub damaged_below: i64,
    /// Whether the log is known to have been longer.
    #[prost(bool, tag = "9")]
    pub has_lost_tail: bool,
    /// The end offset before that loss, if it is known exactly.
    #[prost(int64, optional, tag = "10")]
    pub former_end_offset: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ReportedEpoch {
    #[prost(int32, tag = "1")]
    pub epoch: i32,
    #[prost(int64, tag = "2")]
    pub start_offset: i64,
}

impl LogReport {
    /// The epoch of the last record, or -1.
    pub fn last_epoch(&self) -> i32 {
        self.epochs.last().map_or(-1, |last| last.epoch)
    }

    /// The offset up to which both logs have the same history. Deleted records count as shared, and
    /// so do records that are older than the reported epochs.
    pub fn common_end(&self, other: &Self) -> i64 {
        let shared =
            |one: &ReportedEpoch| Some(self.end_of(one.epoch)?.min(other.end_of(one.epoch)?));
        let oldest = |log: &Self| log.epochs.first().map_or(0, |first| first.start_offset);
        let end = self.epochs.iter().rev().find_map(shared);
        end.unwrap_or_else(|| oldest(self).max(oldest(other)))
            .max(self.log_start_offset.max(other.log_start_offset))
            .min(self.log_end_offset.min(other.log_end_offset))
    }

    /// Whether `other` is a prefix of this log.
    pub fn contains(&self, other: &Self) -> bool {
        self.common_end(other) == other.log_end_offset
    }

    fn end_of(&self, epoch: i32) -> Option<i64> {
        let index = self.epochs.iter().position(|one| one.epoch == epoch)?;
        Some(self.epochs.get(index + 1).map_or(self.log_end_offset, |next| next.start_offset))
    }
}

impl From<TopicPartition> for PartitionId {
    fn from(at: TopicPartition) -> Self {
        Self { topic_id: at.topic.into(), index: at.partition.0 }
    }
}

impl From<PartitionId> for TopicPartition {
    fn from(id: PartitionId) -> Self {
        Self { topic: id.topic_id.into(), partition: PartitionIndex(id.index) }
    }
}
