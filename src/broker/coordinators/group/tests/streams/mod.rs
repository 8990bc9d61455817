//! Streams groups as clients see them.

mod assignment;
mod offsets;
mod protocol;
mod random;
mod storage;
mod topology;

use std::{
    collections::BTreeSet,
    ops::{Deref, DerefMut},
};

use ResponseError::*;
use ottla_core::{
    base::TopicId,
    protocol::generated::{
        StreamsGroupHeartbeatRequest as Beat, StreamsGroupHeartbeatResponse as Reply,
        streams_group_describe_response::DescribedGroup,
        streams_group_heartbeat_request::{Subtopology, TaskIds, TopicInfo, Topology},
        streams_group_heartbeat_response as reply,
    },
};
use ottla_metadata::{
    ConfigResourceType,
    records::{ConfigRecord, PartitionRecord, RemoveTopicRecord, TopicRecord},
};
use uuid::Uuid;

use super::*;
use crate::group::{
    Rejection, response_of,
    streams::{Heartbeat, HeartbeatResult},
};

/// Tasks as subtopology and partition.
type Tasks = BTreeSet<(u32, i32)>;

#[derive(Debug, Clone, Default, PartialEq)]
struct Owned {
    active: Tasks,
    standby: Tasks,
}

fn tasks(subtopology: u32, partitions: impl IntoIterator<Item = i32>) -> Tasks {
    partitions.into_iter().map(|partition| (subtopology, partition)).collect()
}

fn active(partitions: impl IntoIterator<Item = i32>) -> Owned {
    Owned { active: tasks(0, partitions), standby: Tasks::new() }
}

fn internal(name: &str, partitions: i32) -> TopicInfo {
    TopicInfo::default().with_name(s(name).into()).with_partitions(partitions)
}

/// A name's prefix gives its use: `<` reads and `>` writes a repartition topic, and `*` is a
/// changelog. Any other is a source topic. `=N` fixes the number of partitions.
fn subtopology(id: usize, topics: &str) -> Subtopology {
    let mut subtopology = Subtopology::default().with_subtopology_id(s(&id.to_string()));
    for topic in topics.split_whitespace() {
        let (topic, count) = topic.split_once('=').unwrap_or((topic, "0"));
        let info = internal(&topic[1..], count.parse().unwrap());
        match &topic[..1] {
            "<" => subtopology.repartition_source_topics.push(info),
            ">" => subtopology.repartition_sink_topics.push(info.name),
            "*" => subtopology.state_changelog_topics.push(info),
            _ => subtopology.source_topics.push(s(topic).into()),
        }
    }
    subtopology
}

fn topology(subtopologies: &[&str]) -> Topology {
    let subtopologies = subtopologies.iter().enumerate().map(|(id, it)| subtopology(id, it));
    Topology::default().with_subtopologies(subtopologies.collect())
}

fn beat(member: &str, epoch: i32) -> Beat {
    Beat::default()
        .with_group_id(s(GROUP).into())
        .with_member_id(s(member))
        .with_member_epoch(epoch)
}

fn owning(request: Beat, owned: &Owned) -> Beat {
    let list = |tasks: &Tasks| {
        let ids = tasks.iter().map(|(id, partition)| {
            TaskIds::default()
                .with_subtopology_id(s(&id.to_string()))
                .with_partitions(vec![*partition])
        });
        Some(ids.collect())
    };
    let request = request.with_active_tasks(list(&owned.active));
    request.with_standby_tasks(list(&owned.standby)).with_warmup_tasks(Some(vec![]))
}

/// The first letter of the member's id names its process.
fn joining_with(member: &str, topology: Topology) -> Beat {
    owning(beat(member, 0), &Owned::default())
        .with_topology(Some(topology))
        .with_process_id(Some(s(member.get(..1).unwrap_or_default())))
        .with_rebalance_timeout_ms(20_000)
}

/// Joins with one stateful subtopology, which reads `t`.
fn joining(member: &str) -> Beat {
    joining_with(member, topology(&["t *store"]))
}

fn assigned(response: &Reply) -> Option<Owned> {
    let flatten = |list: &Vec<reply::TaskIds>| -> Tasks {
        let list = list.iter();
        list.flat_map(|it| tasks(it.subtopology_id.parse().unwrap(), it.partitions.clone()))
            .collect()
    };
    // The Java client fails unless the three lists are all null or all present.
    assert_eq!(response.active_tasks.is_some(), response.warmup_tasks.is_some());
    let active = flatten(response.active_tasks.as_ref()?);
    Some(Owned { active, standby: flatten(response.standby_tasks.as_ref().unwrap()) })
}

fn statuses(response: &Reply) -> Vec<(i8, &str)> {
    let statuses = response.status.as_ref().expect("the statuses are null").iter();
    statuses.map(|status| (status.status_code, status.status_detail.as_str())).collect()
}

fn codes(response: &Reply) -> Vec<i8> {
    statuses(response).into_iter().map(|(code, _)| code).collect()
}

/// A shard for Streams groups.
struct App(Sim);

impl Deref for App {
    type Target = Sim;

    fn deref(&self) -> &Sim {
        &self.0
    }
}

impl DerefMut for App {
    fn deref_mut(&mut self) -> &mut Sim {
        &mut self.0
    }
}

impl App {
    /// Has topics `t` and `store` of four partitions, and assigns without delay.
    fn new() -> Self {
        let mut app = Self(Sim::new());
        app.configure("streams.assignment.interval.ms", "0");
        app.configure("streams.initial.rebalance.delay.ms", "0");
        app.resize("t", 4);
        app.resize("store", 4);
        app
    }

    /// Sets a config of the group, or of all brokers if it starts with `group.`.
    fn configure(&mut self, key: &str, value: &str) {
        let (kind, name) = match key.starts_with("group.") {
            true => (ConfigResourceType::Broker, ""),
            false => (ConfigResourceType::Group, GROUP),
        };
        self.change_metadata(vec![ottla_metadata::Record::Config(ConfigRecord {
            resource_type: kind.wire().into(),
            resource_name: name.into(),
            name: key.into(),
            value: Some(value.into()),
        })]);
    }

    /// Adds partitions until a topic has `count`. Creates it if necessary, and deletes it at 0.
    fn resize(&mut self, name: &str, count: i32) {
        let known = self.image.topic_by_name(name).map(|it| (it.id, it.next_partition().0));
        let new = TopicId(Uuid::from_u128(1_000 + u128::from(self.image.applied_index())));
        let (topic_id, first) = known.unwrap_or((new, 0));
        let topic_id = topic_id.into();
        let mut records = match (first, count) {
            (0, _) => {
                vec![ottla_metadata::Record::Topic(TopicRecord { name: name.into(), topic_id })]
            }
            (_, 0) => vec![ottla_metadata::Record::RemoveTopic(RemoveTopicRecord { topic_id })],
            _ => vec![],
        };
        records.extend((first..count).map(|partition_id| {
            ottla_metadata::Record::Partition(PartitionRecord {
                partition_id,
                topic_id,
                ..Default::default()
            })
        }));
        self.change_metadata(records);
    }

    fn validate(request: Beat, version: i16) -> Result<Box<Heartbeat>, Rejection> {
        let client = Client { id: "client".to_owned(), host: "/127.0.0.1".to_owned() };
        Heartbeat::new(request, version, client).map(Box::new)
    }

    fn try_beat(&mut self, request: Beat, version: i16) -> Result<HeartbeatResult, Rejection> {
        let heartbeat = Self::validate(request, version)?;
        let response = self.try_ask(Request::StreamsHeartbeat(heartbeat));
        let result = response_of!(response, StreamsHeartbeat).unwrap()?;
        kafka_protocol::protocol::Encodable::compute_size(&result.response, version).unwrap();
        Ok(result)
    }

    /// The response to a heartbeat that must succeed.
    fn reply(&mut self, request: Beat) -> Reply {
        self.try_beat(request, 1).unwrap().response
    }

    fn step(&mut self, request: Beat) -> (i32, Option<Owned>) {
        let response = self.reply(request);
        (response.member_epoch, assigned(&response))
    }

    /// The error of a heartbeat that must fail and change nothing.
    fn rejection(&mut self, request: Beat) -> Rejection {
        let state = |app: &Self| {
            let shard = app.shard();
            (app.log.len(), shard.decided.clone(), format!("{:?}", (&shard.timers, &shard.streams)))
        };
        let before = state(self);
        let rejection = self.try_beat(request, 1).expect_err("the heartbeat succeeded");
        assert_eq!(state(self), before);
        rejection
    }

    fn rejected(&mut self, request: Beat) -> ResponseError {
        self.rejection(request).code
    }

    fn try_describe(&mut self) -> Result<DescribedGroup, Rejection> {
        let request = Request::StreamsDescribe { group: s(GROUP).into(), with_description: true };
        response_of!(self.try_ask(request), StreamsDescribe).unwrap()
    }

    fn described(&mut self) -> DescribedGroup {
        self.try_describe().unwrap()
    }

    /// The type and the state of each group.
    fn listed(&mut self) -> Vec<String> {
        let Response::List(list) = self.ask(Request::List(Default::default())) else { panic!() };
        let groups = list.groups.iter();
        groups.map(|group| format!("{} {}", group.group_type, group.group_state)).collect()
    }

    fn delete(&mut self) -> i16 {
        match self.ask(Request::Delete { groups: vec![s(GROUP).into()] }) {
            Response::Delete(response) => response.results[0].error_code,
            other => panic!("{other:?}"),
        }
    }

    /// Lets every member follow its assignments until the group is stable. Returns their tasks.
    fn converge(&mut self) -> BTreeMap<String, Owned> {
        let mut owned = BTreeMap::<String, Owned>::new();
        for _ in 0..4 {
            for member in self.described().members {
                let tasks = owned.entry(member.member_id.to_string()).or_default();
                let request = owning(beat(&member.member_id, member.member_epoch), tasks);
                *tasks = self.step(request).1.unwrap_or(tasks.clone());
            }
        }
        assert_eq!(self.described().group_state.as_str(), "Stable");
        owned
    }
}
