//! Delays a request that names a topic or partition which this node may not have learned of yet.
//!
//! A client learns of a new partition from one node, and can reach its leader before that node has
//! applied the creation. A rejection would lose the records of a producer with `acks=0`. The pipeline
//! therefore catches up with the metadata log before it calls the access rule and the handler.
//!
//! Requests that the controller decides need no such wait. Metadata and DescribeTopicPartitions
//! catch up in `admin::liveness`.
// Differs from Kafka, which rejects such a request immediately.

use std::time::Duration;

use kafka_protocol::messages::RequestKind;
use ottla_core::{
    base::TopicId,
    protocol::generated,
    security::{Operation, Resource},
};
use ottla_metadata::{ConfigResourceType, MetadataImage};
use tokio::time::timeout;
use uuid::Uuid;

use crate::pipeline::request::RequestContext;

/// How long the quorum may take to confirm that a topic does not exist.
const CONFIRMATION_MAX: Duration = Duration::from_secs(1);
/// How long this node may take to create the logs of a topic that does exist.
const CREATION_MAX: Duration = Duration::from_secs(3);

/// A topic in a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Named<'a> {
    name: &'a str,
    /// [`TopicId::NONE`] if the request has only the name.
    id: TopicId,
    /// The highest of its partitions in the request, or 0.
    last_partition: usize,
}

impl<'a> Named<'a> {
    fn new(name: &'a str, id: Uuid, partitions: impl IntoIterator<Item = i32>) -> Self {
        let last = partitions.into_iter().max().and_then(|index| usize::try_from(index).ok());
        Self { name, id: TopicId(id), last_partition: last.unwrap_or(0) }
    }

    fn by_name(name: &'a str, partitions: impl IntoIterator<Item = i32>) -> Self {
        Self::new(name, Uuid::nil(), partitions)
    }

    /// 0 if `image` lacks the topic.
    fn partition_count(self, image: &MetadataImage) -> usize {
        let by_name = self.id == TopicId::NONE;
        let topic = if by_name { image.topic_by_name(self.name) } else { image.topic(self.id) };
        topic.map_or(0, |topic| topic.partitions.len())
    }

    fn is_missing_from(self, image: &MetadataImage) -> bool {
        self.partition_count(image) <= self.last_partition
    }
}

/// A request whose handler may look up topics in this node's image.
pub(crate) trait NamesTopics: Sync {
    /// Whether `test` holds for any of its topics.
    fn any_topic(&self, test: impl Fn(Named<'_>) -> bool) -> bool;
}

impl RequestContext {
    /// Returns immediately if this node serves every topic and partition of `request`.
    pub(crate) async fn await_unknown_topics(&self, request: &impl NamesTopics) {
        if self.names_unknown(request, &self.image()) {
            // Boxed, to keep the future of an ordinary request small.
            Box::pin(self.learn_topics(request)).await;
        }
    }

    async fn learn_topics(&self, request: &impl NamesTopics) {
        if !self.partitions.is_out_of_touch() && self.names_unknown(request, &self.quorum.image()) {
            let _ = timeout(CONFIRMATION_MAX, self.quorum.read_index()).await;
        }
        let (served, latest) = (self.image(), self.quorum.image());
        let is_pending = request.any_topic(|topic| {
            topic.is_missing_from(&served)
                && topic.partition_count(&latest) > topic.partition_count(&served)
                && self.may_learn_of(topic)
        });
        if is_pending {
            let _ = timeout(CREATION_MAX, self.published.wait_for(latest.applied_index())).await;
        }
    }

    fn names_unknown(&self, request: &impl NamesTopics, image: &MetadataImage) -> bool {
        request.any_topic(|topic| topic.is_missing_from(image) && self.may_learn_of(topic))
    }

    /// The wait would reveal to any other caller whether the topic exists. Every response already
    /// shows whether an id does.
    fn may_learn_of(&self, topic: Named<'_>) -> bool {
        let may = |operation| self.may(operation, Resource::topic(topic.name));
        topic.id != TopicId::NONE || may(Operation::Describe) || may(Operation::DescribeConfigs)
    }
}

impl NamesTopics for RequestKind {
    fn any_topic(&self, test: impl Fn(Named<'_>) -> bool) -> bool {
        match self {
            Self::Produce(request) => request.topic_data.iter().any(|topic| {
                let partitions = topic.partition_data.iter().map(|one| one.index);
                test(Named::new(&topic.name, topic.topic_id, partitions))
            }),
            Self::Fetch(request) => request.topics.iter().any(|topic| {
                let partitions = topic.partitions.iter().map(|one| one.partition);
                test(Named::new(&topic.topic, topic.topic_id, partitions))
            }),
            Self::ListOffsets(request) => request.topics.iter().any(|topic| {
                let partitions = topic.partitions.iter().map(|one| one.partition_index);
                test(Named::by_name(&topic.name, partitions))
            }),
            Self::OffsetForLeaderEpoch(request) => request.topics.iter().any(|topic| {
                let partitions = topic.partitions.iter().map(|one| one.partition);
                test(Named::by_name(&topic.topic, partitions))
            }),
            Self::DeleteRecords(request) => request.topics.iter().any(|topic| {
                let partitions = topic.partitions.iter().map(|one| one.partition_index);
                test(Named::by_name(&topic.name, partitions))
            }),
            Self::DescribeProducers(request) => request.topics.iter().any(|topic| {
                test(Named::by_name(&topic.name, topic.partition_indexes.iter().copied()))
            }),
            Self::AddPartitionsToTxn(request) => {
                let batched = request.transactions.iter().flat_map(|one| &one.topics);
                batched.chain(&request.v3_and_below_topics).any(|topic| {
                    test(Named::by_name(&topic.name, topic.partitions.iter().copied()))
                })
            }
            Self::OffsetCommit(request) => request.topics.iter().any(|topic| {
                let partitions = topic.partitions.iter().map(|one| one.partition_index);
                test(Named::new(&topic.name, topic.topic_id, partitions))
            }),
            // Only an unknown id is an error. A name just has no offsets.
            Self::OffsetFetch(request) => {
                let topics = request.groups.iter().flat_map(|group| group.topics.iter().flatten());
                let mut ids = topics.map(|topic| topic.topic_id);
                ids.any(|id| !id.is_nil() && test(Named::new("", id, [])))
            }
            Self::OffsetDelete(request) => request.topics.iter().any(|topic| {
                let partitions = topic.partitions.iter().map(|one| one.partition_index);
                test(Named::by_name(&topic.name, partitions))
            }),
            Self::AlterShareGroupOffsets(request) => request.topics.iter().any(|topic| {
                let partitions = topic.partitions.iter().map(|one| one.partition_index);
                test(Named::by_name(&topic.topic_name, partitions))
            }),
            Self::DeleteShareGroupOffsets(request) => {
                request.topics.iter().any(|topic| test(Named::by_name(&topic.topic_name, [])))
            }
            Self::DescribeConfigs(request) => request.resources.iter().any(|resource| {
                resource.resource_type == ConfigResourceType::Topic.wire()
                    && test(Named::by_name(&resource.resource_name, []))
            }),
            Self::AlterReplicaLogDirs(request) => {
                request.dirs.iter().flat_map(|directory| &directory.topics).any(|topic| {
                    test(Named::by_name(&topic.name, topic.partitions.iter().copied()))
                })
            }
            // This node resolves an id to authorize the deletion.
            Self::DeleteTopics(request) => {
                let mut ids = request.topics.iter().map(|topic| topic.topic_id);
                ids.any(|id| !id.is_nil() && test(Named::new("", id, [])))
            }
            _ => false,
        }
    }
}

impl NamesTopics for generated::RequestKind {
    fn any_topic(&self, test: impl Fn(Named<'_>) -> bool) -> bool {
        match self {
            Self::ShareFetch(request) => request.topics.iter().any(|topic| {
                let partitions = topic.partitions.iter().map(|one| one.partition_index);
                test(Named::new("", topic.topic_id, partitions))
            }),
            Self::TxnOffsetCommit(request) => request.topics.iter().any(|topic| {
                let partitions = topic.partitions.iter().map(|one| one.partition_index);
                test(Named::new(&topic.name, topic.topic_id, partitions))
            }),
            _ => false,
        }
    }
}
