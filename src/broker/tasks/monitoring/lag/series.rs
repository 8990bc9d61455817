//! Fits the lag of groups into a limited number of series without changing the total.
//!
//! A group has one series per partition while these fit, and otherwise one series for its total. If
//! even those do not fit, the groups with the least lag share the series of the group [`OTHER`].

use std::{cmp::Reverse, collections::BTreeMap};

use ottla_core::base::{Offset, TopicPartition};
use ottla_observability::OTHER;

/// The longest group id in a label. An id can have 32 KiB, and each series repeats it.
const GROUP_ID_MAX_BYTES: usize = 512;

/// A group's lag in one partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartitionLag {
    pub(super) id: TopicPartition,
    pub(super) committed: Offset,
    pub(super) records: u64,
    /// The age of the next record, if it is known.
    pub(super) age_ms: Option<u64>,
}

pub(super) type GroupLags<'a> = BTreeMap<&'a str, Vec<PartitionLag>>;

#[derive(Debug, Default)]
pub(super) struct LagSeries {
    /// The groups with one series per partition.
    pub(super) detailed: Vec<(String, Vec<PartitionLag>)>,
    /// The groups with one series for their total.
    pub(super) totals: Vec<(String, u64)>,
    /// The number of partitions in `totals`.
    pub(super) aggregated: usize,
    /// The largest age in each group of `detailed` and `totals`.
    pub(super) max_ages_ms: Vec<(String, u64)>,
}

impl LagSeries {
    /// Creates at most `limit` series, and one more for [`OTHER`].
    pub(super) fn fit(groups: GroupLags<'_>, limit: usize) -> Self {
        let (mut named, mut others): (Vec<_>, Vec<_>) =
            groups.into_iter().partition(|(group, _)| is_label(group));
        if named.len() > limit {
            named.sort_by_cached_key(|(_, partitions)| Reverse(total(partitions)));
            others.extend(named.drain(limit..));
        }
        let (mut series, mut spare) = (Self::default(), limit - named.len());
        for (group, partitions) in named {
            if let Some(left) = (spare + 1).checked_sub(partitions.len()) {
                spare = left;
                series.add_max_age(group, &partitions);
                series.detailed.push((group.to_owned(), partitions));
            } else {
                series.aggregate(group, &partitions);
            }
        }
        if !others.is_empty() {
            let partitions: Vec<_> = others.into_iter().flat_map(|(_, lags)| lags).collect();
            series.aggregate(OTHER, &partitions);
        }
        series
    }

    fn aggregate(&mut self, group: &str, partitions: &[PartitionLag]) {
        self.aggregated += partitions.len();
        self.totals.push((group.to_owned(), total(partitions)));
        self.add_max_age(group, partitions);
    }

    /// A group is not reported as caught up while the age in one of its partitions is unknown.
    fn add_max_age(&mut self, group: &str, partitions: &[PartitionLag]) {
        let max_ms = partitions.iter().filter_map(|it| it.age_ms).max().unwrap_or(0);
        if max_ms > 0 || partitions.iter().all(|it| it.age_ms.is_some()) {
            self.max_ages_ms.push((group.to_owned(), max_ms));
        }
    }
}

/// Whether a group with this id can have its own series.
pub(super) fn is_label(group: &str) -> bool {
    group.len() <= GROUP_ID_MAX_BYTES && group != OTHER
}

fn total(partitions: &[PartitionLag]) -> u64 {
    partitions.iter().map(|partition| partition.records).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use ottla_core::base::{PartitionIndex, TopicId};
    use uuid::Uuid;

    use super::*;

    fn fit(groups: &[(&str, &[u64])], limit: usize) -> LagSeries {
        let lag = |(index, records): (i32, &u64)| PartitionLag {
            id: TopicPartition { topic: TopicId(Uuid::nil()), partition: PartitionIndex(index) },
            committed: Offset(0),
            records: *records,
            age_ms: Some(*records),
        };
        let groups = groups.iter().map(|(id, lags)| (*id, (0..).zip(*lags).map(lag).collect()));
        LagSeries::fit(groups.collect(), limit)
    }

    const GROUPS: &[(&str, &[u64])] = &[("a", &[1, 2, 3]), ("b", &[10, 20]), ("c", &[4])];

    #[test]
    fn every_limit_is_kept_and_keeps_the_total() {
        for limit in 0..8 {
            let series = fit(GROUPS, limit);
            let detailed: Vec<_> = series.detailed.iter().flat_map(|(_, it)| it.clone()).collect();
            let named = series.totals.iter().filter(|(group, _)| group != OTHER).count();
            assert!(detailed.len() + named <= limit, "{limit}: {series:?}");
            let totals: u64 = series.totals.iter().map(|(_, records)| records).sum();
            assert_eq!(total(&detailed) + totals, 40, "{limit}");
            assert_eq!(detailed.len() + series.aggregated, 6, "{limit}");
            assert_eq!(series.aggregated == 0, limit >= 6, "{limit}");
        }
    }

    #[test]
    fn groups_lose_their_partitions_before_those_with_the_least_lag_lose_their_names() {
        assert_eq!(fit(GROUPS, 4).totals, [("a".to_owned(), 6)]);
        assert_eq!(fit(GROUPS, 1).totals, [("b".to_owned(), 30), (OTHER.to_owned(), 10)]);
        assert_eq!(fit(GROUPS, 1).max_ages_ms, [("b".to_owned(), 20), (OTHER.to_owned(), 4)]);
    }

    #[test]
    fn ids_that_cannot_be_labels_share_one_series() {
        let long = "g".repeat(GROUP_ID_MAX_BYTES + 1);
        let series = fit(&[(&long, &[1]), (OTHER, &[2])], 10);
        assert!(series.detailed.is_empty());
        assert_eq!(series.totals, [(OTHER.to_owned(), 3)]);
    }
}
