//! Consumer lag over time, for each partition of the groups that this node coordinates.
//!
//! Only changes are stored, so an idle partition costs one entry. The partitions share a budget of
//! entries equally, and one that exceeds its share loses resolution in its older part. Apart from
//! the names, the store stays under 20 MiB.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{Grid, grid::FINE_STEP_MS};

/// Beyond this many partitions, those that are no longer sampled are evicted.
const PARTITIONS_MAX: usize = 20_000;
/// The same, for the bytes of their names. The budgets bound only the names of groups that exist.
const NAMES_MAX_BYTES: usize = 8 << 20;
const CHANGES_MAX: usize = 300_000;
const SHARE_MIN: usize = CHANGES_MAX / PARTITIONS_MAX;
const SHARE_MAX: usize = 1_080;

/// The lag from a time on. `None` if it is unknown.
type Change = (i64, Option<u64>);

/// One partition in one sample.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) group: Arc<str>,
    pub(super) topic: Arc<str>,
    pub(super) partition: i32,
    pub(super) lag: Option<u64>,
}

#[derive(Debug, Default)]
struct Series {
    changes: Vec<Change>,
    sampled_ms: i64,
}

impl Series {
    fn set(&mut self, at_ms: i64, lag: Option<u64>) {
        // Later changes exist if the wall clock was set back.
        self.changes.truncate(self.changes.partition_point(|change| change.0 < at_ms));
        if self.changes.last().and_then(|change| change.1) != lag {
            self.changes.push((at_ms, lag));
        }
    }

    /// The index of the change that is in effect at `at_ms`, or 0.
    fn index_at(&self, at_ms: i64) -> usize {
        self.changes.partition_point(|change| change.0 <= at_ms).saturating_sub(1)
    }

    /// Keeps the newest third of `share`, and another third spread evenly over the older time.
    fn thin(&mut self, share: usize) {
        if self.changes.len() <= share {
            return;
        }
        let (older, newest) = self.changes.split_at(self.changes.len() - share / 3);
        let (Some(first), Some(last)) = (older.first(), older.last()) else { return };
        let width_ms = (last.0 - first.0) / i64::try_from(share / 3).unwrap_or(1) + 1;
        let slot = |change: &Change| (change.0 - first.0) / width_ms;
        let slots = older[1..].chunk_by(|a, b| slot(a) == slot(b));
        let kept = [first].into_iter().chain(slots.filter_map(<[Change]>::last));
        self.changes = kept.chain(newest).copied().collect();
    }
}

type GroupSeries = BTreeMap<(Arc<str>, i32), Series>;

#[derive(Debug, Default)]
pub(super) struct LagStore {
    groups: BTreeMap<Arc<str>, GroupSeries>,
    is_truncated: bool,
}

impl LagStore {
    /// The lag of every partition that is not in `readings` becomes unknown.
    pub(super) fn push(&mut self, at_ms: i64, readings: Vec<Reading>, is_truncated: bool) {
        self.is_truncated = is_truncated;
        for Reading { group, topic, partition, lag } in readings {
            let series = self.groups.entry(group).or_default().entry((topic, partition));
            let series = series.or_default();
            series.set(at_ms, lag);
            series.sampled_ms = at_ms;
        }
        let count: usize = self.groups.values().map(BTreeMap::len).sum();
        let share = (CHANGES_MAX / count.max(1)).clamp(SHARE_MIN, SHARE_MAX);
        let oldest_ms = at_ms - Grid::RANGE_MAX_MS;
        let is_full = count > PARTITIONS_MAX || self.name_bytes() > NAMES_MAX_BYTES;
        let evicted_before_ms = if is_full { at_ms } else { oldest_ms };
        self.groups.retain(|_, group| {
            group.retain(|_, series| {
                if series.sampled_ms != at_ms {
                    series.set(at_ms, None);
                }
                series.changes.drain(..series.index_at(oldest_ms));
                series.thin(share);
                series.changes.shrink_to(share);
                (evicted_before_ms..=at_ms).contains(&series.sampled_ms)
            });
            !group.is_empty()
        });
    }

    fn name_bytes(&self) -> usize {
        let topics = self.groups.values().flat_map(BTreeMap::keys).map(|(topic, _)| topic);
        self.groups.keys().chain(topics).map(|name| name.len()).sum()
    }

    pub(super) fn group(&self, group: &str, grid: Grid) -> GroupChanges {
        let partitions = self.groups.get(group).into_iter().flatten();
        let partitions = partitions.map(|((topic, partition), series)| PartitionChanges {
            topic: topic.to_string(),
            partition: *partition,
            changes: series.changes[series.index_at(grid.first_ms)..].to_vec(),
        });
        GroupChanges { partitions: partitions.collect(), is_truncated: self.is_truncated }
    }
}

/// What one node has stored of a group.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct GroupChanges {
    pub(crate) partitions: Vec<PartitionChanges>,
    /// Whether the node coordinates more partitions than it samples.
    pub(crate) is_truncated: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PartitionChanges {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    changes: Vec<Change>,
}

impl PartitionChanges {
    /// The lag at the last sample of each of the grid's steps.
    pub(crate) fn on(&self, grid: Grid) -> impl Iterator<Item = Option<u64>> {
        let (mut changes, mut lag) = (self.changes.iter().peekable(), None);
        grid.timestamps().map(move |at_ms| {
            let sampled_ms = at_ms + grid.step_ms - FINE_STEP_MS;
            while let Some(change) = changes.next_if(|change| change.0 <= sampled_ms) {
                lag = change.1;
            }
            lag
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(partition: i32, lag: u64) -> Reading {
        Reading { group: "g".into(), topic: "t".into(), partition, lag: Some(lag) }
    }

    #[test]
    fn lag_is_unknown_before_the_first_and_after_the_last_sample() {
        let mut store = LagStore::default();
        for (at_ms, lag) in [(5_000, 3), (10_000, 3), (15_000, 0)] {
            store.push(at_ms, vec![reading(0, lag)], false);
        }
        store.push(20_000, Vec::new(), false);
        let grid = Grid { first_ms: 0, last_ms: 20_000, step_ms: FINE_STEP_MS };
        let stored = &store.group("g", grid).partitions[0];
        assert_eq!(stored.changes.len(), 3);
        assert_eq!(stored.on(grid).collect::<Vec<_>>(), [None, Some(3), Some(3), Some(0), None]);
        store.push(20_000 + Grid::RANGE_MAX_MS, Vec::new(), false);
        assert!(store.groups.is_empty());
    }

    #[test]
    fn a_busy_partition_keeps_its_whole_range_within_its_share() {
        let mut series = Series::default();
        for tick in 0..4_000_u32 {
            series.set(i64::from(tick) * FINE_STEP_MS, Some(u64::from(tick)));
            series.thin(SHARE_MIN);
            assert!(series.changes.len() <= SHARE_MIN);
        }
        assert_eq!(series.changes.first(), Some(&(0, Some(0))));
        assert_eq!(series.changes.last(), Some(&(19_995_000, Some(3_999))));
    }

    #[test]
    fn a_full_store_evicts_the_partitions_that_are_no_longer_sampled() {
        let mut store = LagStore::default();
        store.push(5_000, (0..20_000).map(|partition| reading(partition, 1)).collect(), false);
        store.push(10_000, vec![reading(20_000, 1)], false);
        assert_eq!(store.groups["g"].len(), 1);
    }

    #[test]
    fn the_long_names_of_deleted_groups_do_not_accumulate() {
        let mut store = LagStore::default();
        for sample in 1..=600 {
            let group = format!("{sample}{}", "g".repeat(32_000)).into();
            store.push(sample * 5_000, vec![Reading { group, ..reading(0, 1) }], false);
            assert!(store.groups.keys().map(|name| name.len()).sum::<usize>() <= NAMES_MAX_BYTES);
        }
        assert!(store.groups.keys().any(|name| name.starts_with("600g")));
    }
}
