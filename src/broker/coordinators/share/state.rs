//! What the share coordinator stores of a share partition, and the operations on it.

use std::sync::Arc;

use ottla_core::{
    base::{PartitionIndex, TopicId, TopicPartition},
    protocol::ResponseError,
};
use ottla_limits::budget::Owner;

use super::partition::AckError;

/// Names a share partition: one group's view of one partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareKey {
    pub group: Arc<str>,
    pub topic: TopicId,
    pub partition: PartitionIndex,
}

impl ShareKey {
    /// The partition whose records it delivers.
    pub const fn topic_partition(&self) -> TopicPartition {
        TopicPartition { topic: self.topic, partition: self.partition }
    }

    /// The key of FindCoordinator, whose hash selects the partition of the state topic.
    pub fn coordinator_key(&self) -> String {
        format!("{}:{}:{}", self.group, self.topic, self.partition)
    }

    /// The inverse of [`Self::coordinator_key`].
    pub fn parse(key: &str) -> Option<Self> {
        let (rest, partition) = key.rsplit_once(':')?;
        let (group, topic) = rest.rsplit_once(':').filter(|(group, _)| !group.trim().is_empty())?;
        let partition = PartitionIndex(partition.parse().ok()?);
        Some(Self { group: group.into(), topic: topic.parse().ok()?, partition })
    }
}

/// The stored state of a record, with Kafka's numbers. An acquisition (1) is never stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeliveryState {
    Available = 0,
    Acknowledged = 2,
    /// Never delivered again, and waiting to be written to the dead-letter topic.
    Archiving = 3,
    Archived = 4,
}

impl DeliveryState {
    pub const fn from_wire(number: i8) -> Option<Self> {
        match number {
            0 => Some(Self::Available),
            2 => Some(Self::Acknowledged),
            3 => Some(Self::Archiving),
            4 => Some(Self::Archived),
            _ => None,
        }
    }
}

/// An inclusive range of offsets with the same state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateBatch {
    pub first_offset: i64,
    pub last_offset: i64,
    pub state: DeliveryState,
    pub delivery_count: i16,
}

/// The state of a share partition, or a change to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredState {
    /// Raised by the group coordinator when it initializes or resets the share partition.
    pub state_epoch: i32,
    /// The epoch of the partition's latest leader that read or wrote the state, or -1.
    pub leader_epoch: i32,
    /// The first unfinished offset, or -1 until a leader has applied `share.auto.offset.reset`.
    pub start_offset: i64,
    /// The number of finished offsets from `start_offset` on, or -1 if it is unknown.
    pub delivery_complete_count: i32,
    /// Sorted, without overlap. An offset from `start_offset` on that is in none is undelivered.
    pub batches: Vec<StateBatch>,
}

/// A request to the share coordinator about one share partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateOperation {
    /// Creates or replaces the state, which then has no leader epoch. In the same state epoch, a start
    /// offset of -1 or that of the previous initialization changes nothing. `owner` is charged.
    Initialize { state_epoch: i32, start_offset: i64, owner: Owner },
    /// Returns the state, and fences leaders of older epochs.
    Read { leader_epoch: i32 },
    /// Merges a change into the state. A leader must have read the state since its creation.
    Write(StoredState),
    /// Returns the state without its batches.
    Summarize,
    /// Deletes the state, if there is one.
    Delete,
    /// Like `Delete`, but fails if the state has this epoch or a newer one. It is safe to delay.
    DeleteOlder { state_epoch: i32 },
}

/// The failure of a [`StateOperation`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateError {
    pub code: ResponseError,
    pub message: Option<String>,
}

impl StateError {
    pub fn new(code: ResponseError, message: impl Into<String>) -> Self {
        Self { code, message: Some(message.into()) }
    }
}

impl From<AckError> for StateError {
    fn from(error: AckError) -> Self {
        Self { code: error.code(), message: Some(error.to_string()) }
    }
}

impl From<ResponseError> for StateError {
    fn from(code: ResponseError) -> Self {
        Self { code, message: None }
    }
}
