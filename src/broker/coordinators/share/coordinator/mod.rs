//! The share coordinator.
//!
//! [`ShareShard`] is the state machine of one partition of `__share_group_state`. It does no I/O: the
//! [`coordinator`](crate::coordinator) runtime runs it, and `share_channel` performs
//! its effects.
//!
//! Invariants:
//! - The state is the result of replaying the records, and every response waits for them to commit.
//! - Within a state epoch, writes commute and can be repeated. An offset's state and the start offset
//!   only advance, and the batches never overlap.
//! - The log is pruned only up to the oldest snapshot of the committed state.
//! - A rejected request changes nothing.
//!
//! References: KIP-932 ("Durable share-partition state"), KIP-1226 (delivery complete count).
#![cfg_attr(doc, doc = include_str!("share-state.md"))]

mod contents;
mod entry;
mod merge;
mod records;
mod restore;
mod shard;
#[cfg(test)]
mod tests;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use metrics::{Counter, counter, describe_counter};
use ottla_core::base::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use ottla_limits::budget::Owner;

pub use self::{contents::Contents, restore::RestoredShares, shard::ShareShard};
use super::{ShareKey, StateOperation};

/// The most batches of one share partition. Its snapshot then fits in a record batch of the default
/// size. A leader locks at most 10,000 records, and so needs far fewer.
pub const MAX_BATCHES: usize = 32_768;

/// How often the leader of a partition is reminded of its pending dead letters.
pub const RESUME_INTERVAL: Duration = Duration::from_secs(2);

/// The coordinator's settings.
#[derive(Debug, Clone, Copy)]
pub struct Config {
    pub updates_per_snapshot: u32,
    pub cold_snapshot_interval: Duration,
    pub prune_interval: Duration,
}

/// Who sent an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// A group coordinator or a partition leader. A leader reads the state before it writes.
    Node,
    /// A client of the share state APIs.
    Client,
}

/// A request to a shard. The outcome of an effect gets no response.
#[derive(Debug, Clone)]
pub enum Request {
    Operate {
        key: ShareKey,
        operation: StateOperation,
        caller: Caller,
    },
    /// Puts the committed state into the slot.
    Committed(Arc<OnceLock<Contents>>),
    /// The outcome of [`Effect::FindDeleted`].
    TopicsDeleted(Vec<TopicId>),
    /// The outcome of [`Effect::Prune`]: the new log start offset, or `None` after a failure.
    Pruned(Option<Offset>),
    /// The outcome of [`Effect::CheckEpoch`], if the partition's `current` leader epoch is lower.
    EpochLost {
        key: ShareKey,
        stored: i32,
        current: i32,
    },
    /// The outcome of an effect that has nothing to report.
    Done,
}

/// An outbound effect of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Finds out which of these topics are deleted, and not merely newer than this node's metadata.
    FindDeleted(Vec<TopicId>),
    /// Deletes the shard's records before an offset.
    Prune { shard: PartitionIndex, leader_epoch: LeaderEpoch, before: Offset },
    /// Finds out whether a quorum recovery has lost the `stored` leader epoch, or whether that is merely
    /// newer than this node's metadata.
    CheckEpoch { key: ShareKey, stored: i32 },
    /// Has the partitions' leaders load these share partitions, because they have pending dead letters.
    /// A new leader would otherwise learn of those only when a member fetches.
    Resume(Vec<(ShareKey, Owner)>),
}

/// Shared by the shards of a node.
#[derive(Debug, Clone)]
pub struct Metrics {
    snapshots: Counter,
    updates: Counter,
    tombstones: Counter,
}

impl Metrics {
    pub fn new() -> Self {
        describe_counter!(
            "ottla_share_state_records_total",
            "Records that this node's share coordinator wrote, by type"
        );
        let [snapshots, updates, tombstones] = ["snapshot", "update", "tombstone"]
            .map(|kind| counter!("ottla_share_state_records_total", "type" => kind));
        Self { snapshots, updates, tombstones }
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}
