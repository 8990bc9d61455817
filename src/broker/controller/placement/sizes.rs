//! How large replicas are, as their leaders say now and then, and what brokers can still store: what
//! the balancer goes by.
//!
//! State: a size per partition and the room in each log directory, which are soft and never in the
//! metadata. A new controller knows none until it is told, for half of the balancer's interval at
//! most, so before it first plans.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use ottla_core::base::{BrokerEpoch, DirectoryId, NodeId, PartitionIndex, TopicId, TopicPartition};
use ottla_metadata::{Broker, MetadataImage, records::Uuid};

use crate::{
    Decision,
    balance::{Room, Rooms},
    brokers::registered,
};

/// The sizes of partitions that a broker leads, and what it can still store. No request of Kafka's.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ReplicaSizesRequest {
    /// The broker.
    #[prost(int32, tag = "1")]
    pub broker_id: i32,
    /// Its registration.
    #[prost(int64, tag = "2")]
    pub broker_epoch: i64,
    /// By topic.
    #[prost(message, repeated, tag = "3")]
    pub topics: Vec<TopicSizes>,
    /// Its log directories that work, in its own order.
    #[prost(message, repeated, tag = "4")]
    pub directories: Vec<DirectoryRoom>,
}

/// Partitions of one topic, and their sizes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TopicSizes {
    /// The topic.
    #[prost(message, required, tag = "1")]
    pub topic_id: Uuid,
    /// Its partitions.
    #[prost(int32, repeated, tag = "2")]
    pub partitions: Vec<i32>,
    /// The size of each, in bytes.
    #[prost(uint64, repeated, tag = "3")]
    pub bytes: Vec<u64>,
}

/// What a log directory can still store.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct DirectoryRoom {
    /// The directory.
    #[prost(message, required, tag = "1")]
    pub directory_id: Uuid,
    /// How many logs are in it.
    #[prost(uint64, tag = "2")]
    pub logs: u64,
    /// How much may still be put there.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

/// The answer to a [`ReplicaSizesRequest`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct ReplicaSizesResponse {
    /// Kafka's code.
    #[prost(int32, tag = "1")]
    pub error_code: i32,
}

/// A broker's last report of its log directories.
#[derive(Debug)]
struct SpaceReport {
    epoch: BrokerEpoch,
    directories: Vec<DirectoryId>,
    /// In the order of `directories`.
    rooms: Rooms,
}

impl SpaceReport {
    fn new(epoch: BrokerEpoch, reported: &[DirectoryRoom]) -> Self {
        let room = |one: &DirectoryRoom| Room {
            logs: usize::try_from(one.logs).unwrap_or(usize::MAX),
            bytes: one.bytes,
        };
        let directories = reported.iter().map(|one| one.directory_id.into()).collect();
        Self { epoch, directories, rooms: Rooms::new(reported.iter().map(room).collect()) }
    }
}

/// What is known.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    partitions: BTreeMap<TopicPartition, u64>,
    reports: BTreeMap<NodeId, SpaceReport>,
    /// Counts the changes of a size, and the first reports of brokers.
    changes: u64,
}

impl Sizes {
    pub(crate) const fn changes(&self) -> u64 {
        self.changes
    }

    pub(crate) fn bytes(&self, at: TopicPartition) -> Option<u64> {
        self.partitions.get(&at).copied()
    }

    /// What the broker can still store; none where it has not said so since it registered.
    pub(crate) fn rooms(&self, broker: &Broker) -> Option<Rooms> {
        let report = self.reports.get(&broker.id)?;
        (report.epoch == broker.epoch).then(|| report.rooms.clone())
    }

    /// Which of the broker's [`Self::rooms`] that directory is.
    pub(crate) fn place(&self, node: NodeId, directory: DirectoryId) -> Option<usize> {
        self.reports.get(&node)?.directories.iter().position(|id| *id == directory)
    }

    /// Charges a replica that has caught up to its broker's free space, until the next report.
    pub(crate) fn add_replica(
        &mut self,
        at: TopicPartition,
        node: NodeId,
        directory: Option<DirectoryId>,
    ) {
        let (place, bytes) = (directory.and_then(|id| self.place(node, id)), self.bytes(at));
        if let Some(report) = self.reports.get_mut(&node) {
            report.rooms.add(place, bytes.unwrap_or(0));
        }
    }

    /// Forgets what is no more.
    pub(crate) fn keep_known(&mut self, image: &MetadataImage) {
        self.partitions.retain(|at, _| image.partition(*at).is_some());
        self.reports.retain(|node, _| image.broker(*node).is_some());
    }

    pub(crate) fn report(
        &mut self,
        image: &MetadataImage,
        request: &ReplicaSizesRequest,
    ) -> Decision<ReplicaSizesResponse> {
        let ReplicaSizesRequest { broker_id, broker_epoch, topics, directories } = request;
        let (node, epoch) = match registered(image, *broker_id, *broker_epoch) {
            Ok(broker) => (broker.id, broker.epoch),
            Err(error) => return answer(Some(error)),
        };
        let former = self.reports.insert(node, SpaceReport::new(epoch, directories));
        self.changes += u64::from(former.is_none_or(|former| former.epoch != epoch));
        for topic in topics {
            let id = TopicId::from(topic.topic_id);
            for (partition, bytes) in topic.partitions.iter().zip(&topic.bytes) {
                let at = TopicPartition { topic: id, partition: PartitionIndex(*partition) };
                if self.bytes(at) != Some(*bytes) && leads(image, node, at) {
                    self.changes += 1;
                    self.partitions.insert(at, *bytes);
                }
            }
        }
        answer(None)
    }
}

fn leads(image: &MetadataImage, node: NodeId, at: TopicPartition) -> bool {
    image.partition(at).is_some_and(|partition| partition.leader == Some(node))
}

fn answer(error: Option<ResponseError>) -> Decision<ReplicaSizesResponse> {
    let error_code = error.map_or(0, |error| i32::from(error.code()));
    Decision::answer(ReplicaSizesResponse { error_code })
}
