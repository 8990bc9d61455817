//! The state of all share partitions in one partition of `__share_group_state`.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use ottla_core::base::{Offset, TopicPartition};

use super::entry::Entry;
use crate::share::{DeliveryState, ShareKey};

/// What the records make up. Clones share structure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contents {
    /// Only [`Self::set`] changes it.
    pub(super) entries: OrdMap<ShareKey, Arc<Entry>>,
    /// The entries that have pending dead letters.
    pub(super) archiving: OrdSet<ShareKey>,
    /// The offset of the next record. If something else appends, such as a forced transaction marker,
    /// this and the snapshots' offsets are too low until the next load. Less is then pruned.
    pub(super) next_offset: Offset,
}

impl Contents {
    pub(super) fn new() -> Self {
        Self { entries: OrdMap::new(), archiving: OrdSet::new(), next_offset: Offset::ZERO }
    }

    /// Each share partition that has a start offset, with that offset and the one that its group would
    /// have reached if it had finished its records in order.
    pub fn positions(&self) -> impl Iterator<Item = (&str, TopicPartition, Offset, Offset)> {
        self.entries.iter().filter(|(_, entry)| entry.state.start_offset >= 0).map(
            |(key, entry)| {
                let finished = entry.state.delivery_complete_count.max(0).into();
                (
                    &*key.group,
                    key.topic_partition(),
                    Offset(entry.state.start_offset),
                    Offset(entry.state.start_offset.saturating_add(finished)),
                )
            },
        )
    }

    /// The first offset that a replay needs.
    pub(super) fn first_needed(&self) -> Offset {
        self.entries.values().map(|entry| entry.snapshot_offset).min().unwrap_or(self.next_offset)
    }

    /// Replaces or removes an entry, and returns the former one.
    pub(super) fn set(&mut self, key: &ShareKey, entry: Option<Entry>) -> Option<Arc<Entry>> {
        let mut batches = entry.iter().flat_map(|entry| &entry.state.batches);
        match (batches.any(|it| it.state == DeliveryState::Archiving), self.archiving.contains(key))
        {
            (true, false) => drop(self.archiving.insert(key.clone())),
            (false, true) => drop(self.archiving.remove(key)),
            _ => {}
        }
        match entry {
            Some(entry) => self.entries.insert(key.clone(), Arc::new(entry)),
            None => self.entries.remove(key),
        }
    }
}
