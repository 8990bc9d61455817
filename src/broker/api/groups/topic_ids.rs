//! Translates between topic ids and names for the offset APIs, whose newest versions have only ids.
//! Also detects a name that this node would resolve to a deleted topic instead of its successor.

use std::{collections::BTreeMap, sync::Arc};

use kafka_protocol::messages::{
    GroupId, OffsetCommitRequest, OffsetFetchRequest, TopicName,
    offset_fetch_request::OffsetFetchRequestTopics,
    offset_fetch_response::{
        OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
    },
};
use ottla_core::{
    base::TopicId,
    protocol::{ResponseError, StrBytes},
};
use ottla_metadata::{MetadataImage, RecreatedTopics};
use parking_lot::Mutex;
use tokio::time::timeout;
use uuid::Uuid;

use crate::{Context, pipeline::error::WireError, records::leadership::NEWS_MAX};

impl Context {
    /// Waits briefly if a topic was re-created and this node still serves the old one. `None` stands
    /// for all topics.
    ///
    /// # Errors
    /// `COORDINATOR_LOAD_IN_PROGRESS`, which clients retry, if the node still lags afterwards.
    pub(crate) async fn await_recreated(&self, names: Option<Vec<&str>>) -> Result<(), WireError> {
        let (served, latest) = (self.image(), self.quorum.image());
        let is_recreated = |name: &str| {
            let both = served.topic_by_name(name).zip(latest.topic_by_name(name));
            both.is_some_and(|(old, new)| old.id != new.id)
        };
        let lags = !served.has_same_topics(&latest)
            && match names {
                Some(names) => names.into_iter().any(is_recreated),
                None => served.topics().any(|topic| is_recreated(&topic.name)),
            };
        if lags && timeout(NEWS_MAX, self.published.wait_for(latest.applied_index())).await.is_err()
        {
            return Err(ResponseError::CoordinatorLoadInProgress.into());
        }
        Ok(())
    }

    /// Like [`Self::await_recreated`], but first learns of all committed metadata. Without a quorum,
    /// the fetch continues with what the node knows.
    pub(crate) async fn await_fetched_topics(
        &self,
        request: &OffsetFetchRequest,
        version: i16,
    ) -> Result<(), WireError> {
        let _ = timeout(NEWS_MAX, self.quorum.read_index()).await;
        let names = if version < 8 {
            request.topics.as_ref().map(|topics| topics.iter().map(|it| it.name.as_str()).collect())
        } else {
            request.groups.iter().try_fold(Vec::new(), |mut names, group| {
                names.extend(group.topics.as_ref()?.iter().map(|it| it.name.as_str()));
                Some(names)
            })
        };
        self.await_recreated(names).await
    }
}

/// The re-created topics that existed when a connection last fetched offsets, or else at its first
/// commit. Its consumer has no position in their predecessors.
#[derive(Debug, Default)]
pub(crate) struct KnownTopics(Mutex<Option<RecreatedTopics>>);

impl KnownTopics {
    pub(crate) fn handle_fetch(&self, image: &MetadataImage) {
        *self.0.lock() = Some(image.recreated_topics());
    }

    /// Replaces leader epoch 0 with -1 for the known topics. They never had that epoch, and some
    /// clients send it if they have none. The topics of `request` must have their ids.
    pub(crate) fn handle_commit(&self, image: &MetadataImage, request: &mut OffsetCommitRequest) {
        let mut guard = self.0.lock();
        let known = guard.get_or_insert_with(|| image.recreated_topics());
        let topics = request.topics.iter_mut().filter(|it| known.contains(TopicId(it.topic_id)));
        for partition in topics.flat_map(|topic| &mut topic.partitions) {
            if partition.committed_leader_epoch == 0 {
                partition.committed_leader_epoch = -1;
            }
        }
    }
}

/// Resolves the topic ids of one request against one image.
pub(crate) struct TopicNames {
    image: Arc<MetadataImage>,
    /// A request that repeats an id gets one copy of the name.
    resolved: BTreeMap<Uuid, TopicName>,
}

impl TopicNames {
    pub(crate) const fn new(image: Arc<MetadataImage>) -> Self {
        Self { image, resolved: BTreeMap::new() }
    }

    /// Sets `name` to the name of the topic `id` if the request identifies topics `by_id`.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_ID`.
    pub(crate) fn fill_in(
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
pub(crate) struct FetchById {
    image: Arc<MetadataImage>,
    /// The errors for each group's unknown ids.
    unknown: BTreeMap<GroupId, Vec<OffsetFetchResponseTopics>>,
}

impl FetchById {
    /// Fills in the topic names of `request`, and removes the topics that do not exist.
    pub(crate) fn resolve(image: Arc<MetadataImage>, request: &mut OffsetFetchRequest) -> Self {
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
    pub(crate) fn complete(&mut self, group: &mut OffsetFetchResponseGroup) {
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
