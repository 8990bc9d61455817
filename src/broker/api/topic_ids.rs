//! Translates between topic ids and names for the offset APIs, whose newest versions have only ids.

use std::{collections::BTreeMap, sync::Arc};

use kafka_protocol::messages::{
    GroupId, OffsetFetchRequest, TopicName,
    offset_fetch_request::OffsetFetchRequestTopics,
    offset_fetch_response::{
        OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
    },
};
use uuid::Uuid;

use super::error::WireError;
use crate::{
    base::TopicId,
    metadata::MetadataImage,
    protocol::{ResponseError, StrBytes},
};

/// Resolves the topic ids of one request against one image.
pub(super) struct TopicNames {
    image: Arc<MetadataImage>,
    /// A request that repeats an id gets one copy of the name.
    resolved: BTreeMap<Uuid, TopicName>,
}

impl TopicNames {
    pub(super) const fn new(image: Arc<MetadataImage>) -> Self {
        Self { image, resolved: BTreeMap::new() }
    }

    /// Sets `name` to the name of the topic `id` if the request identifies topics `by_id`.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_ID`.
    pub(super) fn fill_in(
        &mut self,
        by_id: bool,
        id: Uuid,
        name: &mut TopicName,
    ) -> Result<(), WireError> {
        if by_id {
            let topic = self.image.topic(TopicId(id)).ok_or(ResponseError::UnknownTopicId)?;
            let copy = || StrBytes::from_string(topic.name.to_string()).into();
            name.clone_from(self.resolved.entry(id).or_insert_with(copy));
        }
        Ok(())
    }
}

/// The state of an OffsetFetch that identifies topics by id, while the coordinator serves it by name.
pub(super) struct FetchById {
    image: Arc<MetadataImage>,
    /// The errors for each group's unknown ids.
    unknown: BTreeMap<GroupId, Vec<OffsetFetchResponseTopics>>,
}

impl FetchById {
    /// Fills in the topic names of `request`, and removes the topics that do not exist.
    pub(super) fn resolve(image: Arc<MetadataImage>, request: &mut OffsetFetchRequest) -> Self {
        let mut names = TopicNames::new(image);
        let mut unknown = BTreeMap::<_, Vec<_>>::new();
        for group in &mut request.groups {
            let Some(topics) = &mut group.topics else { continue };
            topics.retain_mut(|topic| {
                let resolved = names.fill_in(true, topic.topic_id, &mut topic.name);
                let Err(error) = resolved else { return true };
                unknown.entry(group.group_id.clone()).or_default().push(rejected(topic, &error));
                false
            });
        }
        Self { image: names.image, unknown }
    }

    /// Fills in the topic ids of a group's response, and adds the errors for its unknown ids. It
    /// omits the offsets of deleted topics, which have no id.
    pub(super) fn complete(&mut self, group: &mut OffsetFetchResponseGroup) {
        group.topics.retain_mut(|topic| {
            let known = self.image.topic_by_name(&topic.name);
            known.map(|known| topic.topic_id = known.id.0).is_some()
        });
        if group.error_code == 0 {
            group.topics.extend(self.unknown.remove(&group.group_id).unwrap_or_default());
        }
    }
}

fn rejected(topic: &OffsetFetchRequestTopics, error: &WireError) -> OffsetFetchResponseTopics {
    let partitions = topic.partition_indexes.iter().map(|index| {
        OffsetFetchResponsePartitions::default()
            .with_partition_index(*index)
            .with_committed_offset(-1)
            .with_error_code(error.code.code())
    });
    OffsetFetchResponseTopics::default()
        .with_topic_id(topic.topic_id)
        .with_partitions(partitions.collect())
}
