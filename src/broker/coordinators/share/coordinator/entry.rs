//! The stored state of one share partition, and how a change applies to it.

use std::cmp::Ordering;

use ottla_core::base::Offset;
use ottla_limits::budget::Owner;

use super::merge;
use crate::share::{ShareKey, StateBatch, StoredState};

/// The leader epoch of a state that no leader has read.
pub(super) const NO_LEADER: i32 = -1;

/// An entry with its key, its share of the map, and fewer than [`BATCHES_PER_CHARGE`] batches.
const ENTRY_BYTES: usize = 768;
/// Most writes stay within one step, and so need not lock the budget.
const BATCHES_PER_CHARGE: usize = 16;

/// The state of a share partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(super) state: StoredState,
    pub(super) origin: Origin,
    pub(super) snapshot_epoch: i32,
    /// The offset of its latest snapshot. Replay needs no earlier record of this key.
    pub(super) snapshot_offset: Offset,
    /// The number of updates after that snapshot.
    pub(super) updates: u32,
}

/// What the initialization fixed for the whole state epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) owner: Owner,
    pub(super) start_offset: i64,
    /// The newest leader epoch of the states that this one replaced.
    pub(super) leader_epoch: i32,
    pub(super) created_ms: i64,
}

impl Entry {
    /// What it holds of the budget.
    pub(super) fn charge(&self, key: &ShareKey) -> (Owner, u64) {
        let batches = self.state.batches.len() / BATCHES_PER_CHARGE * BATCHES_PER_CHARGE;
        let bytes = ENTRY_BYTES + key.group.len() + batches * size_of::<StateBatch>();
        (self.origin.owner, bytes as u64)
    }

    /// Leaders of older epochs are fenced.
    pub(super) fn min_leader_epoch(&self) -> i32 {
        self.state.leader_epoch.max(self.origin.leader_epoch)
    }

    /// The entry after an update with valid batches. The update's state epoch is ignored.
    pub(super) fn updated(&self, update: &StoredState) -> Self {
        let current = &self.state;
        let start_offset = current.start_offset.max(update.start_offset);
        // A count refers to its start offset, and only grows while that stays.
        let delivery_complete_count = match update.start_offset.cmp(&current.start_offset) {
            Ordering::Less => current.delivery_complete_count,
            Ordering::Equal => current.delivery_complete_count.max(update.delivery_complete_count),
            Ordering::Greater => update.delivery_complete_count,
        };
        let mut batches =
            merge::merge(&current.batches, &merge::normalize(&update.batches), start_offset);
        batches.shrink_to(batches.len() + BATCHES_PER_CHARGE);
        let state = StoredState {
            state_epoch: current.state_epoch,
            leader_epoch: current.leader_epoch.max(update.leader_epoch),
            start_offset,
            delivery_complete_count,
            batches,
        };
        Self { state, updates: self.updates.saturating_add(1), ..*self }
    }

    /// The state without its batches.
    pub(super) const fn summary(&self) -> StoredState {
        StoredState { batches: Vec::new(), ..self.state }
    }
}
