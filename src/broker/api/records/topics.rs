//! How requests name topics, and what is found under that name.

use std::{collections::BTreeSet, sync::Arc};

use kafka_protocol::messages::BrokerId;
use ottla_core::{
    base::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, TopicPartition},
    config::RACK_AWARE_SELECTOR,
    protocol::{ResponseError, StrBytes},
    security::{Operation, Resource},
};
use ottla_metadata::{MetadataImage, records::BrokerEndpoint};
use ottla_replication::{Partition, Source};
use uuid::Uuid;

use crate::{
    Context,
    pipeline::{error::WireError, request::RequestContext},
};

/// A topic as a request names it: by name, or by id in newer versions.
#[derive(Debug, Clone)]
pub(crate) struct TopicRef {
    by_id: bool,
    /// Its name, as far as it is known.
    pub(crate) name: StrBytes,
    /// Its id, as far as it is known.
    pub(crate) id: TopicId,
}

impl TopicRef {
    /// Copies the name. A slice would keep the whole request allocated, and a Produce request stops
    /// counting against `queued.max.request.bytes` before its response is sent.
    fn new(image: &MetadataImage, by_id: bool, id: Uuid, name: &str) -> Self {
        let found = if by_id { image.topic(TopicId(id)) } else { image.topic_by_name(name) };
        let (name, id) = found.map_or((name, TopicId(id)), |topic| (&*topic.name, topic.id));
        Self { by_id, name: StrBytes::from_string(name.to_owned()), id }
    }

    /// Whether a response's entry is this topic's.
    pub(crate) fn names(&self, name: &str, id: Uuid) -> bool {
        if self.by_id { self.id.0 == id } else { &*self.name == name }
    }

    pub(crate) fn is_reserved(&self, context: &Context) -> bool {
        ottla_metadata::is_internal(&self.name) && context.image().is_reserved(&self.name)
    }

    fn unknown(&self) -> WireError {
        if self.by_id {
            ResponseError::UnknownTopicId.into()
        } else {
            ResponseError::UnknownTopicOrPartition.into()
        }
    }
}

impl RequestContext {
    /// Authorizes an operation on a topic that may be named by id. An unknown id has no name to
    /// authorize, and fails here because a later image may know it.
    pub(crate) fn authorize_topic(
        &self,
        operation: Operation,
        topic: &TopicRef,
    ) -> Result<(), WireError> {
        if topic.by_id && topic.name.is_empty() {
            return Err(topic.unknown());
        }
        self.authorize(operation, Resource::topic(&topic.name))
    }
}

impl Context {
    /// Completes what a request says of a topic with what the image says.
    pub(crate) fn topic_ref(&self, by_id: bool, id: Uuid, name: &StrBytes) -> TopicRef {
        TopicRef::new(&self.image(), by_id, id, name)
    }

    /// The partition, if this node leads it.
    pub(crate) fn leader_partition(
        &self,
        topic: &TopicRef,
        partition: PartitionIndex,
    ) -> Result<Arc<Partition>, WireError> {
        let image = self.image();
        let known = image.topic(topic.id).ok_or_else(|| topic.unknown())?;
        if known.partition(partition).is_none() {
            return Err(ResponseError::UnknownTopicOrPartition.into());
        }
        let id = TopicPartition { topic: topic.id, partition };
        match self.partitions.lookup(id) {
            Some(partition) if partition.state().leader_epoch().is_some() => Ok(partition),
            Some(partition) if partition.storage().is_offline() => {
                Err(ResponseError::KafkaStorageError.into())
            }
            Some(_) => Err(ResponseError::NotLeaderOrFollower.into()),
            None if self.partitions.is_full(id) => Err(WireError::new(
                ResponseError::KafkaStorageError,
                "the disk is full, so the partition's log is not created yet; free disk space",
            )),
            None if self.partitions.is_postponed(id) => Err(WireError::new(
                ResponseError::KafkaStorageError,
                "the disk is slow, so the partition's log is not created yet; retry",
            )),
            None if self.partitions.is_offline(id) => Err(ResponseError::KafkaStorageError.into()),
            None => Err(ResponseError::NotLeaderOrFollower.into()),
        }
    }

    /// The partition, if this node has a replica of it that may serve `source`.
    pub(crate) fn readable_partition(
        &self,
        topic: &TopicRef,
        partition: PartitionIndex,
        source: Source,
    ) -> Result<Arc<Partition>, WireError> {
        let id = TopicPartition { topic: topic.id, partition };
        match self.partitions.lookup(id).filter(|replica| !replica.storage().is_offline()) {
            Some(replica) if source == Source::AnyReplica => Ok(replica),
            _ => self.leader_partition(topic, partition),
        }
    }

    /// Who leads a partition, as the image has it, unless that one may be dead.
    pub(crate) fn current_leader(&self, id: TopicPartition) -> Option<(NodeId, LeaderEpoch)> {
        let image = self.image();
        let partition = image.partition(id)?;
        let leader = partition.leader.filter(|leader| !self.may_be_dead(*leader))?;
        Some((leader, partition.leader_epoch))
    }

    /// Where nodes are reached through a listener, each once; for clients that are sent to them
    /// (KIP-951).
    pub(crate) fn endpoints<T>(
        &self,
        nodes: impl Iterator<Item = BrokerId>,
        listener: &str,
        describe: impl Fn(NodeId, &BrokerEndpoint) -> T,
    ) -> Vec<T> {
        let nodes: BTreeSet<NodeId> =
            nodes.filter_map(|id| u32::try_from(id.0).ok().map(NodeId)).collect();
        if nodes.is_empty() {
            return Vec::new();
        }
        let image = self.image();
        let found = nodes.into_iter().filter_map(|node| {
            let endpoint = image.broker(node)?.endpoint(listener)?;
            Some(describe(node, endpoint))
        });
        found.collect()
    }

    /// The replica that a consumer in `rack` had better fetch from, which it reaches through the
    /// listener, where the node is told to look for one.
    pub(crate) fn nearer_replica(
        &self,
        partition: &Partition,
        rack: &str,
        from: Offset,
        listener: &str,
    ) -> Option<NodeId> {
        if rack.is_empty() {
            return None;
        }
        let config = self.broker_config();
        config
            .replica_selector_class
            .as_deref()
            .filter(|class| class.ends_with(RACK_AWARE_SELECTOR))?;
        let image = self.image();
        let is_near = |node: NodeId| {
            let broker = image.broker(node).filter(|broker| !broker.fenced);
            broker.is_some_and(|broker| {
                broker.rack.as_deref() == Some(rack) && broker.endpoint(listener).is_some()
            })
        };
        partition.nearest(is_near, from)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn an_unknown_topic_does_not_keep_its_request_allocated() {
        let request = Bytes::from(b"unknown, and the records".to_vec());
        let name = StrBytes::from_utf8(request.slice(..7)).unwrap();
        let topic = TopicRef::new(&MetadataImage::default(), false, Uuid::nil(), &name);
        drop(name);
        assert_eq!(&*topic.name, "unknown");
        assert!(request.is_unique());
    }
}
