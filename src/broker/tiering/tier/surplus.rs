//! Chooses the segments that one volume evicts early, so that it has free space for an outage.
//!
//! The oldest segments of all its tiered replicas go first, and only as many as are needed.

use std::collections::BTreeMap;

use ottla_core::base::{Offset, TopicPartition};

use super::replica::Span;

/// If a chosen replica evicts nothing for this long, others free the space instead.
const STALL_MS: u64 = 60_000;

#[derive(Debug, Clone, Copy)]
struct Target {
    end: Offset,
    /// The start of the replica's first segment, and since when that segment has been chosen.
    first: (Offset, u64),
}

/// The last plan for one volume.
#[derive(Debug, Default)]
pub struct Surplus {
    targets: BTreeMap<TopicPartition, Target>,
}

impl Surplus {
    /// The bytes to evict from a volume that may be `percent` full. A further percent is freed, so
    /// that plans are rare.
    pub fn excess_bytes(total_bytes: u64, free_bytes: u64, percent: u64) -> u64 {
        let unit = total_bytes / 100;
        let excess = (unit * (100 - percent.min(100))).saturating_sub(free_bytes);
        if excess > 0 { excess + unit } else { 0 }
    }

    /// The offset below which each chosen replica evicts.
    pub fn targets(&self) -> impl Iterator<Item = (TopicPartition, Offset)> {
        self.targets.iter().map(|(id, target)| (*id, target.end))
    }

    /// Plans to free `excess_bytes`. An active segment counts only from `roll_bytes` on. The newest
    /// percent of the volume stays, so that other data on it cannot force every read into the store.
    pub fn plan(
        &mut self,
        replicas: &[(TopicPartition, Vec<Span>)],
        (excess_bytes, total_bytes): (u64, u64),
        roll_bytes: u64,
        now_ms: u64,
    ) {
        let former = std::mem::take(&mut self.targets);
        let mut candidates = Vec::new();
        for (id, segments) in replicas {
            let Some(start) = segments.first().map(|first| first.start) else { continue };
            let known = former.get(id).map(|it| it.first).filter(|first| first.0 == start);
            let first = known.unwrap_or((start, now_ms));
            let is_stalled = now_ms.saturating_sub(first.1) >= STALL_MS;
            let large = segments.iter().filter(|it| !it.is_active || it.bytes >= roll_bytes);
            // A log evicts in order, whatever its timestamps.
            let mut written_ms = i64::MIN;
            for segment in large.take(if is_stalled { 1 } else { usize::MAX }) {
                written_ms = written_ms.max(segment.written_ms);
                let freed = if is_stalled { 0 } else { segment.bytes };
                candidates.push((written_ms, *id, segment.end, first, freed));
            }
        }
        candidates.sort_unstable();
        let local_bytes: u64 = replicas.iter().flat_map(|it| &it.1).map(|it| it.bytes).sum();
        let mut left = excess_bytes.min(local_bytes.saturating_sub(total_bytes / 100));
        for (_, id, end, first, freed) in candidates {
            if left == 0 {
                break;
            }
            self.targets.insert(id, Target { end, first });
            left = left.saturating_sub(freed);
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::PartitionIndex;

    use super::*;
    use crate::tier::tests::format::PLACE;

    /// Segments of 10 records and 100 bytes. The last one is active.
    fn replica(index: i32, written_ms: &[i64]) -> (TopicPartition, Vec<Span>) {
        let span = |(at, ms): (usize, &i64)| Span {
            start: Offset(at as i64 * 10),
            end: Offset(at as i64 * 10 + 10),
            bytes: 100,
            newest_ms: *ms,
            written_ms: *ms,
            retention_start_ms: *ms,
            is_active: at + 1 == written_ms.len(),
            is_damaged: false,
        };
        let id = TopicPartition { partition: PartitionIndex(index), ..PLACE.id };
        (id, written_ms.iter().enumerate().map(span).collect())
    }

    fn ends(surplus: &Surplus) -> Vec<(i32, i64)> {
        surplus.targets().map(|(id, end)| (id.partition.0, end.0)).collect()
    }

    #[test]
    fn a_volume_has_an_excess_only_above_the_limit() {
        let excess = |free, percent| Surplus::excess_bytes(1_000, free, percent);
        assert_eq!([excess(250, 75), excess(240, 75), excess(0, 100)], [0, 20, 0]);
    }

    #[test]
    fn the_oldest_segments_of_all_replicas_go_first_and_only_large_active_ones() {
        let replicas = [replica(0, &[1, 5, 0, 9]), replica(1, &[2, 3, 4])];
        for (excess, roll_bytes, expected) in [
            (0, 101, vec![]),
            (101, 101, vec![(0, 10), (1, 10)]),
            (400, 101, vec![(0, 20), (1, 20)]),
            (400, 100, vec![(0, 10), (1, 30)]),
            (9_999, 101, vec![(0, 30), (1, 20)]),
        ] {
            let mut surplus = Surplus::default();
            surplus.plan(&replicas, (excess, 1_000), roll_bytes, 0);
            assert_eq!(ends(&surplus), expected, "{excess} {roll_bytes}");
        }
    }

    #[test]
    fn a_volume_that_other_data_fills_keeps_its_few_tiered_records() {
        let mut surplus = Surplus::default();
        surplus.plan(&[replica(0, &[1, 2, 3, 4])], (5_000, 30_000), 1, 0);
        assert_eq!(ends(&surplus), [(0, 10)]);
    }

    #[test]
    fn other_replicas_evict_for_one_that_cannot() {
        let (replicas, mut surplus) =
            ([replica(0, &[1, 2, 9]), replica(1, &[3, 4, 9])], Surplus::default());
        for (now_ms, expected) in [(0, vec![(0, 20)]), (STALL_MS, vec![(0, 10), (1, 20)])] {
            surplus.plan(&replicas, (200, 1_000), 101, now_ms);
            assert_eq!(ends(&surplus), expected);
        }
    }
}
