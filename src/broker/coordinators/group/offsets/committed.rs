//! A snapshot of a shard's committed offsets, for use outside the shard.

use std::collections::BTreeSet;

use ottla_metadata::MetadataImage;

use super::topics::TopicIds;
use crate::group::{GroupSummary, state::State};

/// The committed offsets of one shard at a moment. Shares its structure with the shard's own
/// state, so its cost does not depend on the number of offsets.
#[derive(Debug, Clone, PartialEq)]
pub struct CommittedOffsets {
    pub(crate) state: State,
    pub(crate) topics: TopicIds,
    pub groups: Vec<GroupSummary>,
}

/// One of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupOffset<'a> {
    /// Who committed.
    pub group: &'a str,
    /// The topic.
    pub topic: &'a str,
    /// The partition's number.
    pub partition: i32,
    /// The next offset that the group reads.
    pub offset: i64,
}

impl CommittedOffsets {
    /// The number of stored offsets.
    pub fn count(&self) -> usize {
        let topics = self.state.offsets.values().flat_map(|topics| topics.values());
        topics.map(|partitions| partitions.len()).sum()
    }

    /// The names under which the shard has offsets or share partitions of topics that its image lacks.
    pub(crate) fn stale_topics(&self) -> BTreeSet<&str> {
        let shared =
            self.state.shares.topics().filter(|(id, _)| self.topics.image.topic(*id).is_none());
        let offsets = self.topics.deletable(&self.state).map(|(_, topic, _)| &**topic);
        offsets.chain(shared.map(|(_, name)| name)).collect()
    }

    /// The offsets, except those of deleted topics, ordered by group, topic and partition.
    pub fn iter(&self) -> impl Iterator<Item = GroupOffset<'_>> {
        self.iter_in(&self.topics.image)
    }

    /// Like [`Self::iter`], for the topics of an image that may be newer than the snapshot.
    pub fn iter_in<'a>(
        &'a self,
        image: &'a MetadataImage,
    ) -> impl Iterator<Item = GroupOffset<'a>> {
        self.state.offsets.iter().flat_map(move |(group, topics)| {
            topics.iter().flat_map(move |(topic, partitions)| {
                let current = partitions
                    .iter()
                    .filter(move |(_, it)| !self.topics.is_stale_in(image, topic, it));
                current.map(move |(partition, committed)| GroupOffset {
                    group,
                    topic,
                    partition: *partition,
                    offset: committed.offset,
                })
            })
        })
    }
}
