//! The stored state of one transactional id.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_core::base::{ProducerEpoch, ProducerId};
use ottla_limits::budget::Owner;

use super::Protocol;

/// Partition indexes by topic name.
pub type Partitions = BTreeMap<Arc<str>, BTreeSet<i32>>;

/// A producer id with an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Producer {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

impl Producer {
    pub const fn new(id: i64, epoch: i16) -> Self {
        Self { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
    }

    /// Whether one more bump reaches the epoch that is reserved for markers.
    pub(super) const fn is_exhausted(self) -> bool {
        self.epoch.0 >= i16::MAX - 1
    }

    /// Whether it has the reserved epoch, so that the id must be replaced before its next use.
    pub(super) const fn is_retired(self) -> bool {
        self.epoch.0 == i16::MAX
    }

    pub(super) const fn bumped(self) -> Self {
        Self::new(self.id.0, self.epoch.0.saturating_add(1))
    }
}

/// The state of an id's latest transaction, with Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Empty = 0,
    Ongoing = 1,
    PrepareCommit = 2,
    PrepareAbort = 3,
    CompleteCommit = 4,
    CompleteAbort = 5,
}

impl State {
    pub const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    /// Its name in DescribeTransactions and ListTransactions.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// Whether the transaction is decided and its markers are being written.
    pub(super) const fn is_prepared(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }

    /// `Some(true)` for a commit, `Some(false)` for an abort.
    pub(super) const fn decision(self) -> Option<bool> {
        match self {
            Self::Empty | Self::Ongoing => None,
            Self::PrepareCommit | Self::CompleteCommit => Some(true),
            Self::PrepareAbort | Self::CompleteAbort => Some(false),
        }
    }
}

/// The value of a transactional id's record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub producer: Producer,
    /// The id and epoch before the last bump, while their owner may not have learned of it. It
    /// identifies retries. `None` if that owner was replaced by another instance.
    pub(super) previous: Option<Producer>,
    /// Replaces an exhausted producer id when the markers are written.
    pub(super) next_id: Option<ProducerId>,
    pub timeout_ms: i32,
    pub state: State,
    pub partitions: Partitions,
    /// -1 in the `Empty` state.
    pub started_ms: i64,
    pub(super) updated_ms: i64,
    pub(super) protocol: Protocol,
    /// The principal that last initialized the id.
    pub(super) owner: Owner,
}

impl Entry {
    pub fn contains(&self, topic: &str, partition: i32) -> bool {
        self.partitions.get(topic).is_some_and(|indexes| indexes.contains(&partition))
    }

    /// The id and epoch of the next transaction.
    pub(super) fn successor(&self) -> Producer {
        self.next_id.map_or(self.producer, |id| Producer::new(id.0, 0))
    }
}
