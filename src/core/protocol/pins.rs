//! Ottla's extension of the reassignment APIs for pinned partitions: one private tagged field.
//!
//! - In AlterPartitionReassignments, the field holds an [`Action`] for every partition of the
//!   request. Without it, a reassignment is explicit and pins the partition.
//! - In ListPartitionReassignments, the empty field selects the pinned partitions instead of the
//!   running reassignments. The response has the field too if the cluster supports pins.
//!
//! Brokers without the extension ignore the field. [`Action::Pin`] and [`Action::Unpin`] are
//! therefore sent with empty replica lists, which such a broker rejects. A null list would cancel a
//! reassignment.

use bytes::Bytes;

/// The tag of the field, far above those that Kafka assigns.
pub const TAG: i32 = crate::protocol::tags::PINS;

/// What an AlterPartitionReassignments request does instead of an explicit reassignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Reassigns to even out the load. Pins nothing, and is rejected for a pinned partition.
    Rebalance = 0,
    /// Reassigns to drain a node. Neither pins nor unpins.
    Drain = 1,
    /// Pins the current replicas, or the target of a running reassignment.
    Pin = 2,
    /// Removes the pin.
    Unpin = 3,
}

impl Action {
    /// The value of the tagged field.
    #[must_use]
    pub fn encode(self) -> Bytes {
        Bytes::from(vec![self as u8])
    }

    /// Returns `None` if `value` is malformed or names an action of a later release.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        let all = [Self::Rebalance, Self::Drain, Self::Pin, Self::Unpin];
        all.into_iter().find(|action| value == [*action as u8])
    }
}
