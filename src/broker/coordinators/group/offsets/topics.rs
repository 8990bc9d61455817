//! Ties each offset to a topic ID, so that a re-created topic does not inherit it.
//!
//! An offset is *stale* if the image has no topic with its ID and its name, which a restore can
//! change. Stale offsets are never returned. They are deleted only on request, after the caller has
//! confirmed that the image is current.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use imbl::{OrdMap, OrdSet};
use kafka_protocol::{
    error::ResponseError,
    messages::{TopicName, offset_commit_request::OffsetCommitRequestTopic},
};
use ottla_core::base::TopicId;
use ottla_metadata::MetadataImage;

use super::tombstone;
use crate::{
    coordinator::{Effects, Now, Token},
    group::{
        Response, Str,
        shard::GroupShard,
        state::{Change, CommittedOffset, OffsetTopic, State},
    },
};

/// A shard rewrites at most this many offsets per interval, so that commits are not delayed.
const BACKFILL_RECORDS: usize = 4_096;
const BACKFILL_INTERVAL: Duration = Duration::from_secs(1);

/// Resolves the topics of a shard's offsets. A clone shares its structure.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct TopicIds {
    pub(crate) image: Arc<MetadataImage>,
    /// For offsets that were loaded without an ID: the first topic that the shard saw with the name.
    assumed: OrdMap<Str, TopicId>,
    /// The names of such offsets that no image has had yet.
    unseen: OrdSet<Str>,
}

impl TopicIds {
    pub(crate) fn handle_loaded(&mut self, state: &State) {
        for (group, topic, index) in state.offset_keys() {
            if state.offsets_at(group, topic, index).any(|it| it.topic == OffsetTopic::Unknown) {
                self.unseen.insert(topic.clone());
            }
        }
    }

    /// Returns whether the image provides the ID for an offset that was loaded without one.
    fn set_image(&mut self, image: &Arc<MetadataImage>) -> bool {
        let unseen_before = self.unseen.len();
        if !image.has_same_topics(&self.image) {
            for topic in self.unseen.clone().iter().filter_map(|name| image.topic_by_name(name)) {
                self.unseen.remove(&topic.name);
                self.assumed.insert(topic.name.clone(), topic.id);
            }
        }
        self.image = Arc::clone(image);
        self.unseen.len() < unseen_before
    }

    /// The topic of a new commit. Fails if it was deleted after the handler had resolved its ID.
    pub(crate) fn of_commit(
        &self,
        topic: &OffsetCommitRequestTopic,
    ) -> Result<OffsetTopic, ResponseError> {
        let current = self.image.topic_by_name(&topic.name).map(|topic| topic.id);
        if !topic.topic_id.is_nil() && current != Some(TopicId(topic.topic_id)) {
            return Err(ResponseError::UnknownTopicOrPartition);
        }
        Ok(current.map_or(OffsetTopic::Unknown, OffsetTopic::Stored))
    }

    fn id(&self, topic: &str, offset: &CommittedOffset) -> Option<TopicId> {
        match offset.topic {
            OffsetTopic::Stored(id) => Some(id),
            OffsetTopic::Unknown => self.assumed.get(topic).copied(),
        }
    }

    pub(crate) fn is_stale(&self, topic: &str, offset: &CommittedOffset) -> bool {
        self.is_stale_in(&self.image, topic, offset)
    }

    pub(crate) fn is_stale_in(
        &self,
        image: &MetadataImage,
        topic: &str,
        offset: &CommittedOffset,
    ) -> bool {
        self.id(topic, offset).is_some_and(|id| image.topic(id).is_none_or(|it| *it.name != *topic))
    }

    /// The groups, topics and partitions whose offsets all belong to deleted topics.
    ///
    /// A tombstone also removes pending offsets, so one of the current topic protects its key.
    pub(crate) fn deletable<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = (&'a Str, &'a Str, i32)> {
        state.offset_keys().filter(|(group, topic, index)| {
            self.image.topic_by_name(topic).is_none()
                || state.offsets_at(group, topic, *index).all(|it| self.is_stale(topic, it))
        })
    }
}

impl GroupShard {
    pub(crate) fn topics_changed(
        &mut self,
        image: &Arc<MetadataImage>,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        if self.topics.set_image(image) {
            self.backfill_topic_ids(now, out);
        }
    }

    /// Deletes the offsets of deleted topics with these names, but not those of their successors.
    pub(crate) fn topics_deleted(
        &mut self,
        token: Token,
        names: &[TopicName],
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let names: BTreeSet<&str> = names.iter().map(|name| name.as_str()).collect();
        let (groups, changes): (BTreeSet<_>, Vec<_>) = self
            .topics
            .deletable(&self.decided)
            .filter(|(_, topic, _)| names.contains(&***topic))
            .map(|(group, topic, index)| (group.clone(), tombstone(group, topic, index)))
            .unzip();
        self.forget_share_topics(&names, out);
        let (_, mut cx) = self.split(now, out);
        for group in &groups {
            cx.keep_group(group);
        }
        cx.write_split(changes);
        cx.out.reply(token, Response::TopicsDeleted);
    }

    /// Adds the topic ID to the records that old releases wrote without one, because an idle group
    /// never replaces them.
    pub(crate) fn backfill_topic_ids(&mut self, now: Now, out: &mut Effects<Self>) {
        let (state, mut is_postponed) = (&self.decided, false);
        let is_stored = |it: &CommittedOffset| matches!(it.topic, OffsetTopic::Stored(_));
        let changes = state.offset_keys().filter_map(|(group, topic, partition)| {
            let offset = state.offsets_at(group, topic, partition).find(|it| !is_stored(it))?;
            let id = self.topics.image.topic(self.topics.id(topic, offset)?)?.id;
            // A later record would take precedence over the transaction's.
            if state.pending.contains(group, topic, partition) {
                is_postponed = true;
                return None;
            }
            let offset = Some(CommittedOffset { topic: OffsetTopic::Stored(id), ..offset.clone() });
            Some(Change::Offset { group: group.clone(), topic: topic.clone(), partition, offset })
        });
        let changes: Vec<_> = changes.take(BACKFILL_RECORDS).collect();
        // The log may still reject this pass or an earlier one.
        let is_unfinished = is_postponed
            || !changes.is_empty()
            || self.committed.offset_keys().any(|(group, topic, partition)| {
                let has_id = |state: &State| state.offset(group, topic, partition).map(is_stored);
                has_id(&self.committed) == Some(false) && has_id(state) == Some(true)
            });
        self.next_backfill = is_unfinished.then(|| now.monotonic + BACKFILL_INTERVAL);
        let (_, mut cx) = self.split(now, out);
        // One at a time, because together their metadata may exceed a batch.
        for change in changes {
            cx.write(vec![change]);
        }
    }
}
