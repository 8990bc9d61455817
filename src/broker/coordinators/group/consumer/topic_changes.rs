//! The names of the latest created and deleted topics, so that a subscription pattern is matched only
//! against those.

use std::collections::VecDeque;

use ottla_metadata::MetadataImage;

use crate::group::Str;

/// A pattern that has missed more changes is matched against all topics.
const CHANGES_MAX: usize = 1024;

#[derive(Debug)]
struct TopicChange {
    /// The index of the first image in which the shard saw it.
    version: u64,
    seen_ms: i64,
    name: Str,
}

#[derive(Debug, Default)]
pub(super) struct TopicChanges {
    /// Every change after the image with this index is known.
    start: u64,
    /// The oldest first.
    changes: VecDeque<TopicChange>,
}

impl TopicChanges {
    pub(super) const fn starting_at(start: u64) -> Self {
        Self { start, changes: VecDeque::new() }
    }

    /// The names that changed after the image with index `version`, if all are known.
    pub(super) fn after(&self, version: u64) -> Option<impl Iterator<Item = &Str>> {
        let later = self.changes.range(self.count_until(version)..);
        (version >= self.start).then(|| later.map(|change| &change.name))
    }

    /// When the shard saw the last change that the image with index `version` has.
    pub(super) fn last_seen_ms(&self, version: u64) -> Option<i64> {
        Some(self.changes[self.count_until(version).checked_sub(1)?].seen_ms)
    }

    pub(super) fn record(&mut self, before: &MetadataImage, after: &MetadataImage, now_ms: i64) {
        let version = after.applied_index();
        for name in after.changed_topics(before) {
            if self.changes.len() == CHANGES_MAX
                && let Some(oldest) = self.changes.pop_front()
            {
                self.start = oldest.version;
            }
            self.changes.push_back(TopicChange { version, seen_ms: now_ms, name: name.clone() });
        }
    }

    fn count_until(&self, version: u64) -> usize {
        self.changes.partition_point(|change| change.version <= version)
    }
}
