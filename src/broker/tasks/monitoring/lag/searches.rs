//! The state and the budget of the searches for the first record from a position on.
//!
//! Invariants:
//! - A result is kept while it is requested, so a group that does not move costs one search for each
//!   leader epoch. A new epoch may have truncated the log.
//! - New searches get only half of a refresh's budget, so groups that move cannot starve one that
//!   is stuck.
//! - A partition starts at most one search in the object store per [`DOWNLOAD_INTERVAL`].

use std::{collections::BTreeMap, time::Duration};

use ottla_cluster::reports::log_offsets::Position;
use ottla_core::base::{LeaderEpoch, Offset, TopicPartition};
use tokio::time::Instant;

/// The bytes that a node decodes per refresh.
const BUDGET_BYTES: usize = 128 << 20;
/// The least that a read is charged.
const READ_MIN_BYTES: usize = 16 << 10;
/// The searches in the object store that a node starts per refresh.
const DOWNLOADS_MAX: usize = 8;
pub(super) const DOWNLOAD_INTERVAL: Duration = Duration::from_secs(60);
/// The most searches that are kept.
pub(super) const SEARCHES_MAX: usize = 100_000;
/// How long a search is kept after its last request.
const UNUSED_MAX: Duration = Duration::from_secs(20);

pub(super) type Key = (Position, LeaderEpoch);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// There is no record before this offset.
    From(Offset),
    /// The record's timestamp; negative if it has none.
    Found(i64),
}

#[derive(Debug)]
struct Search {
    progress: Progress,
    requested: Instant,
    /// Whether it was first requested in this refresh.
    is_new: bool,
}

#[derive(Debug, Default)]
pub(super) struct Searches {
    searches: BTreeMap<Key, Search>,
    last_downloads: BTreeMap<TopicPartition, Instant>,
    spent_bytes: usize,
    downloads: usize,
}

impl Searches {
    /// Renews the budget, and drops the searches that are no longer requested.
    pub(super) fn start_refresh(&mut self, now: Instant) {
        (self.spent_bytes, self.downloads) = (0, 0);
        self.last_downloads.retain(|_, at| now - *at < DOWNLOAD_INTERVAL);
        self.searches.retain(|_, search| {
            search.is_new = false;
            now - search.requested < UNUSED_MAX
        });
    }

    /// Starts or keeps a search, and returns whether it is new. `None` if there are too many.
    pub(super) fn request(&mut self, key: Key, now: Instant) -> Option<bool> {
        if self.searches.len() >= SEARCHES_MAX && !self.searches.contains_key(&key) {
            return None;
        }
        let ((_, offset), _) = key;
        let new = Search { progress: Progress::From(offset), requested: now, is_new: true };
        let search = self.searches.entry(key).or_insert(new);
        search.requested = now;
        Some(search.is_new)
    }

    /// The offset to read next, unless the search has ended before `end` or the budget is spent.
    pub(super) fn next_read(&self, key: Key, end: Offset) -> Option<Offset> {
        let search = self.searches.get(&key)?;
        let Progress::From(offset) = search.progress else { return None };
        (offset < end && self.spent_bytes < search.share_of(BUDGET_BYTES)).then_some(offset)
    }

    /// Takes one of the downloads, if the search may have it.
    pub(super) fn admit_download(&mut self, key: Key, now: Instant) -> bool {
        let ((id, _), _) = key;
        let limit = self.searches.get(&key).map_or(0, |search| search.share_of(DOWNLOADS_MAX));
        let is_admitted = self.downloads < limit && !self.last_downloads.contains_key(&id);
        if is_admitted {
            self.downloads += 1;
            self.last_downloads.insert(id, now);
        }
        is_admitted
    }

    /// Records the outcome of a read that decoded `bytes`.
    pub(super) fn advance(&mut self, key: Key, progress: Progress, bytes: usize) {
        self.spent_bytes += bytes.max(READ_MIN_BYTES);
        if let Some(search) = self.searches.get_mut(&key) {
            search.progress = progress;
        }
    }

    /// The timestamp if it is known, or `i64::MAX` if there is no record before `end`.
    pub(super) fn timestamp_ms(&self, key: Key, end: Offset) -> Option<i64> {
        match self.searches.get(&key)?.progress {
            Progress::Found(timestamp_ms) => (timestamp_ms >= 0).then_some(timestamp_ms),
            Progress::From(offset) => (offset >= end).then_some(i64::MAX),
        }
    }
}

impl Search {
    const fn share_of(&self, budget: usize) -> usize {
        if self.is_new { budget / 2 } else { budget }
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::{PartitionIndex, TopicId};

    use super::*;

    const END: Offset = Offset(100);

    fn request(searches: &mut Searches, partition: i32, offset: i64, now: Instant) -> Key {
        let id = TopicPartition { topic: TopicId::NONE, partition: PartitionIndex(partition) };
        let key = ((id, Offset(offset)), LeaderEpoch(0));
        searches.request(key, now).unwrap();
        key
    }

    #[test]
    fn a_stuck_group_is_read_once_although_moving_groups_spend_their_budget() {
        let (mut searches, start) = (Searches::default(), Instant::now());
        let mut reads = Vec::new();
        for refresh in 0..20_u32 {
            let now = start + Duration::from_secs(5) * refresh;
            searches.start_refresh(now);
            let moving = request(&mut searches, 0, i64::from(refresh), now);
            searches.advance(moving, Progress::Found(1), BUDGET_BYTES / 2);
            let stuck = request(&mut searches, 1, 41, now);
            if searches.next_read(stuck, END).is_some() {
                searches.advance(stuck, Progress::Found(7), 0);
                reads.push(refresh);
            }
            assert_eq!(searches.timestamp_ms(stuck, END), (refresh > 0).then_some(7));
        }
        assert_eq!(reads, [1]);
        assert_eq!(searches.searches.len(), 5);
    }

    #[test]
    fn a_search_that_found_only_markers_continues_when_the_log_grows() {
        let mut searches = Searches::default();
        let key = request(&mut searches, 0, 99, Instant::now());
        searches.advance(key, Progress::From(END), 0);
        assert_eq!(searches.next_read(key, END), None);
        assert_eq!(searches.timestamp_ms(key, END), Some(i64::MAX));
        assert_eq!(searches.next_read(key, Offset(101)), Some(END));
        assert_eq!(searches.timestamp_ms(key, Offset(101)), None);
    }

    #[test]
    fn downloads_are_limited_per_partition_and_per_refresh() {
        let (mut searches, start) = (Searches::default(), Instant::now());
        let mut admitted = |partitions: i32, offset: i64, now: Instant| {
            searches.start_refresh(now);
            let admit = |partition: &i32| {
                let key = request(&mut searches, *partition, offset, now);
                searches.admit_download(key, now)
            };
            (0..partitions).filter(admit).count()
        };
        assert_eq!(admitted(50, 0, start), DOWNLOADS_MAX / 2);
        assert_eq!(admitted(50, 0, start), DOWNLOADS_MAX);
        assert_eq!(admitted(1, 1, start + DOWNLOAD_INTERVAL / 2), 0);
        assert_eq!(admitted(1, 2, start + DOWNLOAD_INTERVAL), 1);
    }
}
