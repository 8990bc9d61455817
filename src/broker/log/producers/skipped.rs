//! The IDs of the producers that a replay left out for lack of memory.
//!
//! Invariant: the set contains every ID that was inserted. It has a fixed size, so it may contain others.

use std::ops::RangeInclusive;

use ottla_core::base::ProducerId;

/// 1.5 KiB per log.
const RANGES_MAX: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Skipped {
    /// Ascending and disjoint.
    ranges: Vec<RangeInclusive<i64>>,
    /// When the last one was skipped.
    at_ms: Option<i64>,
}

impl Skipped {
    pub(crate) fn contains(&self, id: ProducerId) -> bool {
        let index = self.ranges.partition_point(|range| *range.end() < id.0);
        self.ranges.get(index).is_some_and(|range| range.contains(&id.0))
    }

    pub(crate) fn ranges(&self) -> &[RangeInclusive<i64>] {
        &self.ranges
    }

    pub(crate) const fn at_ms(&self) -> Option<i64> {
        self.at_ms
    }

    /// If there are too many ranges, joins the two closest. Nodes assign IDs from blocks, so the wide
    /// gaps hold the IDs of future producers.
    pub(crate) fn insert(&mut self, ids: RangeInclusive<i64>, at_ms: i64) {
        self.at_ms = self.at_ms.max(Some(at_ms));
        let ranges = &mut self.ranges;
        let (first, last) = ids.into_inner();
        let overlapping = ranges.partition_point(|range| *range.end() < first)
            ..ranges.partition_point(|range| *range.start() <= last);
        let joined = ranges.drain(overlapping.clone()).fold(first..=last, |joined, range| {
            *joined.start().min(range.start())..=*joined.end().max(range.end())
        });
        ranges.insert(overlapping.start, joined);
        let gap = |index: &usize| ranges[*index].start().abs_diff(*ranges[index - 1].end());
        if ranges.len() > RANGES_MAX
            && let Some(index) = (1..ranges.len()).min_by_key(gap)
        {
            let last = *ranges.remove(index).end();
            ranges[index - 1] = *ranges[index - 1].start()..=last;
        }
    }

    pub(crate) fn extend(&mut self, other: &Self) {
        for ids in &other.ranges {
            self.insert(ids.clone(), other.at_ms.unwrap_or(-1));
        }
    }

    /// Forgets the IDs once their producers would have expired.
    pub(crate) fn expire(&mut self, now_ms: i64, expiration_ms: i64) {
        if self.at_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) >= expiration_ms) {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::producers::Producers;

    fn id() -> impl Strategy<Value = i64> {
        prop_oneof![0..2_000i64, any::<i64>(), Just(i64::MIN), Just(i64::MAX)]
    }

    proptest! {
        #[test]
        fn no_id_is_lost_in_memory_or_in_a_snapshot(
            inserted in prop::collection::vec((id(), 0..20i64), 0..300),
        ) {
            let mut skipped = Skipped::default();
            let inserted = inserted.iter().map(|(first, more)| *first..=first.saturating_add(*more));
            inserted.clone().for_each(|ids| skipped.insert(ids, 7));
            prop_assert!(inserted.flatten().all(|id| skipped.contains(ProducerId(id))));
            prop_assert!(skipped.ranges.len() <= RANGES_MAX);
            prop_assert!(skipped.ranges.is_sorted_by(|a, b| a.end() < b.start()));

            let producers = Producers { skipped, ..Producers::default() };
            prop_assert_eq!(Producers::decode(&producers.encode()).unwrap(), producers);
        }
    }

    #[test]
    fn the_unassigned_ids_of_a_block_stay_usable() {
        let mut skipped = Skipped::default();
        for id in (0..900).step_by(3).chain((1_000..1_900).step_by(3)) {
            skipped.insert(id..=id, 0);
        }
        assert!(!(900..1_000).chain(1_900..2_000).any(|id| skipped.contains(ProducerId(id))));
    }
}
