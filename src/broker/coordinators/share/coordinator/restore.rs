//! Fits share state to the logs of a restored cluster.

use std::collections::BTreeMap;

use ottla_core::base::{Offset, TopicPartition};

use super::{
    entry::Entry,
    records::{self, Change},
};
use crate::{
    coordinator::Record,
    share::{DeliveryState, ShareKey, StateBatch},
};

/// Replays a partition of the state topic while it is restored.
#[derive(Debug, Default)]
pub struct RestoredShares(BTreeMap<ShareKey, Entry>);

impl RestoredShares {
    /// Skips a malformed record, which the coordinator reports when it loads the log.
    pub fn replay(&mut self, record: &Record, offset: Offset) {
        let Ok((key, change)) = records::decode(record, offset) else { return };
        match change {
            Change::Snapshot(entry) => drop(self.0.insert(key, entry)),
            Change::Tombstone => drop(self.0.remove(&key)),
            Change::Update(update) => {
                if let Some(entry) = self.0.get_mut(&key) {
                    *entry = entry.updated(&update);
                }
            }
        }
    }

    /// The records that drop the state of offsets beyond each partition's restored `end`, and all
    /// state of a partition that has none.
    pub fn clamp(self, end: impl Fn(TopicPartition) -> Option<Offset>, now_ms: i64) -> Vec<Record> {
        let clamp = |(key, mut entry): (ShareKey, Entry)| {
            let at = key.topic_partition();
            let Some(Offset(end)) = end(at) else { return Some(records::tombstone(&key)) };
            let state = &mut entry.state;
            if state.start_offset <= end && state.batches.iter().all(|it| it.last_offset < end) {
                return None;
            }
            state.start_offset = state.start_offset.min(end);
            state.batches.retain(|batch| batch.first_offset < end);
            if let Some(last) = state.batches.last_mut() {
                last.last_offset = last.last_offset.min(end - 1);
            }
            state.delivery_complete_count = finished(&state.batches);
            entry.snapshot_epoch = entry.snapshot_epoch.saturating_add(1);
            Some(records::snapshot(&key, &entry, now_ms))
        };
        self.0.into_iter().filter_map(clamp).collect()
    }
}

fn finished(batches: &[StateBatch]) -> i32 {
    let is_finished = |it: &&StateBatch| {
        matches!(it.state, DeliveryState::Acknowledged | DeliveryState::Archived)
    };
    let counts = batches.iter().filter(is_finished).map(|it| it.last_offset - it.first_offset + 1);
    i32::try_from(counts.sum::<i64>()).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use ottla_core::base::{PartitionIndex, TopicId};
    use ottla_limits::budget::Owner;
    use uuid::Uuid;

    use super::{super::entry::Origin, *};
    use crate::share::StoredState;

    #[test]
    fn state_beyond_the_restored_end_is_dropped() {
        let topic = TopicId(Uuid::from_u128(7));
        let key = |index| ShareKey { group: "g".into(), topic, partition: PartitionIndex(index) };
        let acknowledged = |first_offset, last_offset| StateBatch {
            first_offset,
            last_offset,
            state: DeliveryState::Acknowledged,
            delivery_count: 1,
        };
        let state = StoredState {
            state_epoch: 3,
            leader_epoch: 2,
            start_offset: 10,
            delivery_complete_count: 0,
            batches: Vec::new(),
        };
        let origin =
            Origin { owner: Owner::UNKNOWN, start_offset: -1, leader_epoch: -1, created_ms: 1 };
        let entry =
            Entry { state, origin, snapshot_epoch: 0, snapshot_offset: Offset::ZERO, updates: 0 };
        let log: Vec<_> = (0..4)
            .flat_map(|index| {
                let update = [acknowledged(12, 15), acknowledged(18, 19)];
                [
                    records::snapshot(&key(index), &entry, 1),
                    records::update(&key(index), &entry, &update),
                ]
            })
            .collect();
        let replayed = |records: &[Record]| {
            let mut shares = RestoredShares::default();
            records.iter().for_each(|record| shares.replay(record, Offset::ZERO));
            shares
        };
        let end =
            |at: TopicPartition| [20, 14, 5].get(at.partition.0 as usize).copied().map(Offset);

        let corrections = replayed(&log).clamp(end, 2);
        assert_eq!(corrections.len(), 3);
        let restored = replayed(&[log, corrections].concat());
        let states =
            restored.0.values().map(|it| (it.state.start_offset, it.state.batches.clone()));
        let expected = [
            (10, vec![acknowledged(12, 15), acknowledged(18, 19)]),
            (10, vec![acknowledged(12, 13)]),
            (5, vec![]),
        ];
        assert_eq!(Vec::from_iter(states), expected);
        assert_eq!(restored.0[&key(1)].state.delivery_complete_count, 2);
        assert_eq!(restored.clamp(end, 3), []);
    }
}
