//! Share groups as clients see them, with a model of the share coordinator.

mod membership;
mod random;
mod state;

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    ShareGroupHeartbeatRequest as Beat, ShareGroupHeartbeatResponse,
    share_group_describe_response::DescribedGroup,
};
use ottla_core::base::TopicId;
use ottla_metadata::{ConfigResourceType, records::ConfigRecord};

use super::{
    consumer::{Owned, of, topic_id},
    *,
};
use crate::{
    coordinator::Outbox,
    group::{
        Rejection, ShareHeartbeat, StartOffset, StateAction, StateFailure, StateWork, response_of,
    },
};

/// The state epoch and the start offset of each share partition.
#[derive(Debug, Clone, Default, PartialEq)]
struct Stored(BTreeMap<(TopicId, i32), (i32, i64)>);

impl Stored {
    /// Applies an attempt, and returns its outcome.
    fn apply(&mut self, work: &StateWork) -> Request {
        let mut failures = BTreeMap::new();
        for (key, action) in &work.actions {
            match (self.0.get(key).map(|(epoch, _)| *epoch), action) {
                (Some(epoch), StateAction::Initialize { .. }) if epoch == work.state_epoch => {}
                (Some(epoch), _) if epoch >= work.state_epoch => {
                    failures.insert(*key, StateFailure::Fenced(epoch));
                }
                (_, StateAction::Initialize { start_offset }) => {
                    self.0.insert(*key, (work.state_epoch, *start_offset));
                }
                (_, StateAction::Delete) => drop(self.0.remove(key)),
            }
        }
        work.clone().finish(failures)
    }

    fn offsets(&self) -> Vec<i64> {
        self.0.values().map(|(_, offset)| *offset).collect()
    }
}

fn timed_out(work: &StateWork) -> Request {
    let failure = StateFailure::Error(ResponseError::RequestTimedOut);
    work.clone().finish(work.actions.keys().map(|key| (*key, failure)).collect())
}

fn beat(member: &str, epoch: i32) -> Beat {
    let request = Beat::default().with_group_id(s(GROUP).into());
    request.with_member_id(s(member)).with_member_epoch(epoch)
}

fn subscribing(request: Beat, topics: &str) -> Beat {
    let names = topics.chars().map(|topic| s(&topic.to_string()).into());
    request.with_subscribed_topic_names(Some(names.collect()))
}

fn joining(member: &str, topics: &str) -> Beat {
    subscribing(beat(member, 0), topics)
}

fn validated(request: Beat) -> Result<ShareHeartbeat, Rejection> {
    ShareHeartbeat::new(request, Client { id: "client".to_owned(), host: "/127.0.0.1".to_owned() })
}

fn assigned(response: &ShareGroupHeartbeatResponse) -> Option<Owned> {
    let topics = response.assignment.as_ref()?.topic_partitions.iter();
    let partitions =
        topics.flat_map(|topic| of(topic.topic_id.as_bytes()[15].into(), topic.partitions.clone()));
    Some(partitions.collect())
}

fn alter(topic: char, offsets: &[(i32, i64)]) -> Vec<StartOffset> {
    let topic = topic_id(topic);
    offsets.iter().map(|&(partition, offset)| StartOffset { topic, partition, offset }).collect()
}

/// A shard and its share coordinator.
struct Shares {
    sim: Sim,
    stored: Stored,
}

impl Shares {
    /// With topic `t` of two partitions, and assignments without delay.
    fn new() -> Self {
        let mut this = Self { sim: Sim::new(), stored: Stored::default() };
        this.sim.grow('t', 2);
        this.configure(ConfigResourceType::Group, GROUP, "share.assignment.interval.ms", "0");
        this
    }

    /// With member `a`, which has both partitions in epoch 3.
    fn consuming() -> Self {
        let mut this = Self::new();
        assert_eq!(this.step(joining("a", "t")), (2, Some(Owned::new())));
        this.work();
        assert_eq!(this.step(beat("a", 2)), (3, Some(of('t', 0..2))));
        this
    }

    /// An empty group that has consumed `t`.
    fn idle() -> Self {
        let mut this = Self::consuming();
        this.step(beat("a", -1));
        this
    }

    fn configure(&mut self, kind: ConfigResourceType, name: &str, key: &str, value: &str) {
        self.sim.change_metadata(vec![ottla_metadata::Record::Config(ConfigRecord {
            resource_type: kind.wire().into(),
            resource_name: name.into(),
            name: key.into(),
            value: Some(value.into()),
        })]);
    }

    fn effect(&mut self) -> Option<StateWork> {
        self.sim.pipeline().shard_mut().poll_effect()
    }

    /// Lets the share coordinator apply every effect.
    fn work(&mut self) {
        while let Some(work) = self.effect() {
            self.sim.send(self.stored.apply(&work));
        }
    }

    fn beat(&mut self, beat: Beat) -> Result<ShareGroupHeartbeatResponse, Rejection> {
        let heartbeat = validated(beat)?;
        response_of!(self.sim.try_ask(Request::ShareHeartbeat(heartbeat)), ShareHeartbeat).unwrap()
    }

    /// The epoch and the assignment in the response to a heartbeat that must succeed.
    fn step(&mut self, beat: Beat) -> (i32, Option<Owned>) {
        let response = self.beat(beat).unwrap();
        (response.member_epoch, assigned(&response))
    }

    /// The error of a heartbeat that must fail and change nothing.
    fn rejected(&mut self, beat: Beat) -> Rejection {
        let state = |sim: &Sim| (sim.log.len(), sim.shard().decided.clone());
        let before = state(&self.sim);
        let rejection = self.beat(beat).unwrap_err();
        assert_eq!(state(&self.sim), before);
        rejection
    }

    fn described(&mut self) -> Result<DescribedGroup, Rejection> {
        let response = self.sim.try_ask(Request::ShareDescribe(s(GROUP).into()));
        response_of!(response, ShareDescribe).unwrap()
    }

    fn alter(&mut self, topic: char, offsets: &[(i32, i64)]) -> Result<Vec<i16>, Rejection> {
        let offsets = alter(topic, offsets);
        let response = self.sim.try_ask(Request::AlterShareOffsets(s(GROUP).into(), offsets));
        let results = response_of!(response, AlterShareOffsets).unwrap()?;
        Ok(results.into_iter().map(|it| it.map_or_else(|it| it.code.code(), |()| 0)).collect())
    }

    fn delete_offsets(&mut self, topic: &str) -> Result<TopicId, Rejection> {
        let topics = vec![s(topic).into()];
        let response = self.sim.try_ask(Request::DeleteShareOffsets(s(GROUP).into(), topics));
        response_of!(response, DeleteShareOffsets).unwrap()?.remove(0)
    }

    fn delete_group(&mut self) -> Option<ResponseError> {
        let response = self.sim.ask(Request::Delete { groups: vec![s(GROUP).into()] });
        let Response::Delete(response) = response else { panic!("{response:?}") };
        ResponseError::try_from_code(response.results[0].error_code)
    }

    fn initialized(&mut self) -> BTreeSet<(TopicId, i32)> {
        let response = self.sim.try_ask(Request::ListSharePartitions(s(GROUP).into()));
        let topics = response_of!(response, ListSharePartitions).unwrap();
        topics.into_iter().flat_map(|(id, of)| of.into_iter().map(move |at| (id, at))).collect()
    }
}
