//! The client traffic of each topic on this node over time, in under 15 MiB.
//!
//! An interval lists only the topics that had traffic, and at most the busiest [`TOPICS_MAX`].
//! Topics are identified by ID, so a recreated topic does not inherit a history.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
};

use ottla_core::{base::TopicId, service::TopicSample};
use serde::{Deserialize, Serialize};

use super::{
    Grid,
    grid::{COARSE_STEP_MS, FINE_STEP_MS, POINTS, floor},
};

pub(crate) const TOPICS_MAX: usize = 500;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Traffic {
    pub(crate) records_in: u64,
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
}

impl Traffic {
    const fn of(sample: &TopicSample) -> Self {
        Self {
            records_in: sample.produced_records,
            bytes_in: sample.produced_bytes,
            bytes_out: sample.fetched_bytes,
        }
    }

    /// `None` if the counters were reset since `before`.
    fn since(self, before: Self) -> Option<Self> {
        Some(Self {
            records_in: self.records_in.checked_sub(before.records_in)?,
            bytes_in: self.bytes_in.checked_sub(before.bytes_in)?,
            bytes_out: self.bytes_out.checked_sub(before.bytes_out)?,
        })
    }

    const fn add(&mut self, other: Self) {
        self.records_in += other.records_in;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }
}

#[derive(Debug)]
struct Interval {
    at_ms: i64,
    elapsed_ms: u64,
    /// Ordered by ID.
    topics: Box<[(TopicId, Traffic)]>,
    is_truncated: bool,
}

/// The intervals of one resolution, in ascending order of time.
#[derive(Debug, Default)]
struct Series {
    intervals: VecDeque<Interval>,
    /// Every topic of the newest interval, so that its ranking covers all of its samples.
    newest: BTreeMap<TopicId, Traffic>,
}

impl Series {
    fn push(&mut self, step_ms: i64, at_ms: i64, elapsed_ms: u64, added: &[(TopicId, Traffic)]) {
        let at_ms = floor(at_ms, step_ms);
        let continued = self.intervals.back().filter(|last| last.at_ms == at_ms);
        let elapsed_ms = elapsed_ms + continued.map_or(0, |last| last.elapsed_ms);
        if continued.is_none() {
            self.newest.clear();
        }
        // Later intervals exist if the wall clock was set back.
        self.intervals.retain(|old| (at_ms - POINTS * step_ms..at_ms).contains(&old.at_ms));
        for (id, traffic) in added {
            self.newest.entry(*id).or_default().add(*traffic);
        }
        let mut topics: Vec<_> = self.newest.iter().map(|(id, traffic)| (*id, *traffic)).collect();
        let is_truncated = topics.len() > TOPICS_MAX;
        if is_truncated {
            topics.sort_by_key(|(_, it)| Reverse(it.bytes_in.saturating_add(it.bytes_out)));
            topics.truncate(TOPICS_MAX);
            topics.sort_by_key(|(id, _)| *id);
        }
        self.intervals.push_back(Interval {
            at_ms,
            elapsed_ms,
            topics: topics.into(),
            is_truncated,
        });
    }
}

#[derive(Debug, Default)]
pub(super) struct TopicStore {
    counters: BTreeMap<TopicId, Traffic>,
    fine: Series,
    coarse: Series,
}

impl TopicStore {
    /// `elapsed_ms` is the time since the previous sample, or 0 for the first.
    pub(super) fn push(&mut self, at_ms: i64, elapsed_ms: u64, samples: &[TopicSample]) {
        let counters: BTreeMap<_, _> = samples.iter().map(|it| (it.id, Traffic::of(it))).collect();
        let added = counters.iter().map(|(id, now)| {
            (*id, self.counters.get(id).and_then(|before| now.since(*before)).unwrap_or(*now))
        });
        let added: Vec<_> = added.filter(|(_, traffic)| *traffic != Traffic::default()).collect();
        self.counters = counters;
        if elapsed_ms > 0 {
            self.fine.push(FINE_STEP_MS, at_ms, elapsed_ms, &added);
            self.coarse.push(COARSE_STEP_MS, at_ms, elapsed_ms, &added);
        }
    }

    pub(super) fn topic(&self, id: TopicId, grid: Grid) -> TopicPoints {
        let series = if grid.step_ms == FINE_STEP_MS { &self.fine } else { &self.coarse };
        let mut found = TopicPoints::default();
        let shown = grid.first_ms..=grid.last_ms;
        for interval in series.intervals.iter().filter(|it| shown.contains(&it.at_ms)) {
            let index = interval.topics.binary_search_by_key(&id, |(id, _)| *id).ok();
            found.may_omit_traffic |= index.is_none() && interval.is_truncated;
            found.points.push(TopicPoint {
                at_ms: interval.at_ms,
                elapsed_ms: interval.elapsed_ms,
                traffic: index.map(|index| interval.topics[index].1).unwrap_or_default(),
            });
        }
        found
    }
}

/// What one node has stored of a topic.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct TopicPoints {
    /// In ascending order of time.
    pub(crate) points: Vec<TopicPoint>,
    /// Whether an interval was full without the topic.
    pub(crate) may_omit_traffic: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TopicPoint {
    pub(crate) at_ms: i64,
    pub(crate) elapsed_ms: u64,
    pub(crate) traffic: Traffic,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> TopicId {
        TopicId(format!("{number:032x}").parse().unwrap())
    }

    fn sample(number: u64, produced_bytes: u64) -> TopicSample {
        let mut sample = TopicSample::new(id(number), "t".into());
        sample.produced_bytes = produced_bytes;
        sample
    }

    fn bytes_in(store: &TopicStore, number: u64, step_ms: i64) -> Vec<u64> {
        let grid = Grid { first_ms: 0, last_ms: i64::MAX, step_ms };
        store.topic(id(number), grid).points.iter().map(|it| it.traffic.bytes_in).collect()
    }

    #[test]
    fn intervals_hold_differences_across_new_topics_and_resets() {
        let mut store = TopicStore::default();
        store.push(0, 0, &[sample(1, 1_000)]);
        store.push(5_000, 5_000, &[sample(1, 1_010), sample(2, 7)]);
        store.push(10_000, 5_000, &[sample(1, 3), sample(2, 7)]);
        assert_eq!(bytes_in(&store, 1, FINE_STEP_MS), [10, 3]);
        assert_eq!(bytes_in(&store, 2, FINE_STEP_MS), [7, 0]);
        assert_eq!(bytes_in(&store, 1, COARSE_STEP_MS), [13]);
        assert_eq!(store.coarse.intervals[0].elapsed_ms, 10_000);
    }

    #[test]
    fn a_full_interval_keeps_the_busiest_topics_and_reports_the_others() {
        let mut store = TopicStore::default();
        let samples: Vec<_> = (1..=TOPICS_MAX as u64 + 1).map(|it| sample(it, it)).collect();
        store.push(5_000, 5_000, &samples);
        let grid = Grid { first_ms: 0, last_ms: 5_000, step_ms: FINE_STEP_MS };
        assert!(store.topic(id(1), grid).may_omit_traffic);
        assert!(!store.topic(id(2), grid).may_omit_traffic);
        // The minute still counts the sample in which the topic was left out.
        store.push(10_000, 5_000, &[sample(1, 1_000)]);
        assert_eq!(bytes_in(&store, 1, COARSE_STEP_MS), [1_000]);
    }

    #[test]
    fn the_history_is_bounded_and_follows_a_clock_that_is_set_back() {
        let mut store = TopicStore::default();
        for tick in 1..6_000 {
            store.push(tick * FINE_STEP_MS, 5_000, &[sample(1, tick.unsigned_abs())]);
        }
        let intervals = store.fine.intervals.len() + store.coarse.intervals.len();
        assert_eq!(intervals, 722);
        assert!(intervals * TOPICS_MAX * size_of::<(TopicId, Traffic)>() < 15 << 20);
        store.push(5_000, 5_000, &[sample(1, 6_000)]);
        assert_eq!(bytes_in(&store, 1, COARSE_STEP_MS), [1]);
    }
}
