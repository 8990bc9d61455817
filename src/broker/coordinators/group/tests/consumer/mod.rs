//! Consumer groups as clients see them.

mod budget;
mod migration;
mod protocol;
mod random;

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest as Beat, ConsumerGroupHeartbeatResponse,
    consumer_group_describe_response::DescribedGroup,
    consumer_group_heartbeat_request::TopicPartitions,
};
use ottla_core::{
    base::{NodeId, TopicId},
    config::{BrokerLayers, ConsumerGroupConfig},
};
use ottla_metadata::{
    Batch,
    records::{ConfigRecord, PartitionRecord, RemoveTopicRecord, TopicRecord},
};
use uuid::Uuid;

use super::*;
use crate::group::{ConsumerHeartbeat, ConsumerSettings, TopicFilter};

/// Partitions of topics with one-letter names.
pub(super) type Owned = BTreeSet<(char, i32)>;

pub(super) fn topic_id(topic: char) -> TopicId {
    TopicId(Uuid::from_u128(topic.into()))
}

pub(super) fn of(topic: char, indexes: impl IntoIterator<Item = i32>) -> Owned {
    indexes.into_iter().map(|index| (topic, index)).collect()
}

fn beat(member: &str, epoch: i32) -> Beat {
    Beat::default()
        .with_group_id(s(GROUP).into())
        .with_member_id(s(member))
        .with_member_epoch(epoch)
}

fn owning(request: Beat, owned: &Owned) -> Beat {
    let topics = owned.iter().map(|(topic, index)| {
        TopicPartitions::default().with_topic_id(topic_id(*topic).0).with_partitions(vec![*index])
    });
    request.with_topic_partitions(Some(topics.collect()))
}

fn subscribing(request: Beat, topics: &str) -> Beat {
    let names = topics.chars().map(|topic| s(&topic.to_string()).into());
    request.with_subscribed_topic_names(Some(names.collect()))
}

pub(super) fn joining(member: &str, topics: &str) -> Beat {
    owning(subscribing(beat(member, 0), topics), &Owned::new()).with_rebalance_timeout_ms(20_000)
}

fn assigned(response: &ConsumerGroupHeartbeatResponse) -> Option<Owned> {
    let topics = response.assignment.as_ref()?.topic_partitions.iter();
    let partitions =
        topics.flat_map(|topic| of(topic.topic_id.as_bytes()[15].into(), topic.partitions.clone()));
    Some(partitions.collect())
}

fn request(request: Beat, may_describe: Option<TopicFilter>) -> Request {
    let client = Client { id: "client".to_owned(), host: "/127.0.0.1".to_owned() };
    Request::ConsumerHeartbeat(ConsumerHeartbeat::new(request, 1, client, may_describe).unwrap())
}

/// A version 1 `ConsumerProtocolAssignment` of partitions of topic `t`.
fn classic_assignment(indexes: &[i32]) -> Bytes {
    let mut bytes = BytesMut::from(&b"\0\x01\0\0\0\x01\0\x01t"[..]);
    bytes.put_i32(i32::try_from(indexes.len()).unwrap());
    indexes.iter().for_each(|index| bytes.put_i32(*index));
    bytes.put_i32(-1);
    bytes.freeze()
}

fn classic_partitions(assignment: &Bytes) -> Owned {
    let indexes = assignment.get(13..assignment.len().saturating_sub(4)).unwrap_or_default();
    of('t', indexes.chunks(4).map(|index| i32::from_be_bytes(index.try_into().unwrap())))
}

fn classic_sync(member: &str, generation: i32, assignments: &[(&str, Vec<i32>)]) -> Request {
    let assignments = assignments.iter().map(|(id, indexes)| {
        SyncGroupRequestAssignment::default()
            .with_member_id(s(id))
            .with_assignment(classic_assignment(indexes))
    });
    let request = SyncGroupRequest::default().with_group_id(s(GROUP).into());
    let request = request.with_member_id(s(member)).with_generation_id(generation);
    Request::Sync(request.with_assignments(assignments.collect()))
}

impl Sim {
    /// A shard with topic `t` of four partitions, which assigns without delay.
    fn consumers(configure: impl FnOnce(&mut ConsumerGroupConfig)) -> Self {
        let mut config = ConsumerGroupConfig::resolve(BrokerLayers::DEFAULTS);
        config.assignment_interval_ms = 0;
        configure(&mut config);
        let mut sim = Self::new();
        sim.settings = Arc::new(ConsumerSettings::new(NodeId(1), config));
        sim.restart();
        sim.grow('t', 4);
        sim
    }

    pub(super) fn change_metadata(&mut self, records: Vec<ottla_metadata::Record>) {
        let (image, _) = self.image.apply(self.image.applied_index() + 1, &Batch::new(records));
        self.image = Arc::new(image);
        let (image, now) = (Arc::clone(&self.image), self.now());
        self.pipeline().metadata_changed(&image, now);
    }

    pub(super) fn partition_count(&self, topic: char) -> i32 {
        self.image.topic(topic_id(topic)).map_or(0, |topic| topic.next_partition().0)
    }

    /// Adds partitions to a topic, and creates it if necessary.
    pub(super) fn grow(&mut self, topic: char, added: i32) {
        let (first, topic_id) = (self.partition_count(topic), topic_id(topic).into());
        let created = (first == 0).then(|| TopicRecord { name: topic.into(), topic_id });
        let partitions = (first..first + added).map(|partition_id| PartitionRecord {
            partition_id,
            topic_id,
            ..Default::default()
        });
        let records = created.map(ottla_metadata::Record::Topic).into_iter();
        self.change_metadata(
            records.chain(partitions.map(ottla_metadata::Record::Partition)).collect(),
        );
    }

    pub(super) fn delete_topic(&mut self, topic: char) {
        let record = RemoveTopicRecord { topic_id: topic_id(topic).into() };
        self.change_metadata(vec![ottla_metadata::Record::RemoveTopic(record)]);
    }

    pub(super) fn beat(&mut self, beat: Beat) -> ConsumerGroupHeartbeatResponse {
        match self.ask(request(beat, None)) {
            Response::ConsumerHeartbeat(response) => response,
            other => panic!("{other:?}"),
        }
    }

    /// The epoch and the assignment in the response to a heartbeat that must succeed.
    fn step(&mut self, beat: Beat) -> (i32, Option<Owned>) {
        let response = self.beat(beat);
        assert_eq!(response.error_code, 0, "{response:?}");
        (response.member_epoch, assigned(&response))
    }

    /// The error of a heartbeat that must fail and write nothing.
    fn rejected(&mut self, beat: Beat) -> ResponseError {
        let before = (self.log.len(), self.shard().decided.clone());
        let error = ResponseError::try_from_code(self.beat(beat).error_code);
        assert_eq!((self.log.len(), self.shard().decided.clone()), before);
        error.expect("the heartbeat succeeded")
    }

    pub(super) fn described(&mut self) -> DescribedGroup {
        match self.ask(Request::ConsumerDescribe(s(GROUP).into())) {
            Response::ConsumerDescribe(group) => group,
            other => panic!("{other:?}"),
        }
    }

    /// The type and the state of each group.
    pub(super) fn listed(&mut self) -> Vec<String> {
        let Response::List(list) = self.ask(Request::List(Default::default())) else { panic!() };
        let groups = list.groups.iter();
        groups.map(|group| format!("{} {}", group.group_type, group.group_state)).collect()
    }
}
