//! Any sequence of requests.

use super::*;
use crate::is_drained;

#[derive(Debug, Clone)]
enum Step {
    Create(u8, i32, i16),
    Delete(u8),
    Grow(u8, i32),
    Start(u8, bool),
    Heartbeat(u8, bool),
    Wait(u16),
    /// The brokers that fall silent together, as bits.
    Silence(u8),
    Shrink(u8),
    Expand(u8),
    Config(u8, bool),
    Replace(u8),
    Unregister(u8),
    Fail(u8, u8),
    Assign(u8, u8, u8),
    Elect(bool),
    Reassign(u8, Vec<u8>),
    Cancel(u8),
    Sync(u8, u8),
    CreateAssigned(u8, Vec<u8>),
    Pin(u8, bool),
    Drain(u8, bool),
    Credentials(u8, u8),
    Balance,
    Failover,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0..4u8, 1..6i32, 1..4i16).prop_map(|(t, p, r)| Step::Create(t, p, r)),
        (0..4u8).prop_map(Step::Delete),
        (0..4u8, 1..9i32).prop_map(|(t, p)| Step::Grow(t, p)),
        (1..5u8, any::<bool>()).prop_map(|(b, clean)| Step::Start(b, clean)),
        (1..5u8, prop::bool::weighted(0.1)).prop_map(|(b, stop)| Step::Heartbeat(b, stop)),
        (0..6_000u16).prop_map(Step::Wait),
        (1..16u8).prop_map(Step::Silence),
        (0..4u8).prop_map(Step::Shrink),
        (0..4u8).prop_map(Step::Expand),
        (0..4u8, any::<bool>()).prop_map(|(t, set)| Step::Config(t, set)),
        (0..4u8).prop_map(Step::Replace),
        (1..5u8).prop_map(Step::Unregister),
        (1..5u8, 0..4u8).prop_map(|(b, which)| Step::Fail(b, which)),
        (0..4u8, 1..5u8, 0..4u8).prop_map(|(t, b, to)| Step::Assign(t, b, to)),
        any::<bool>().prop_map(Step::Elect),
        (0..4u8, prop::collection::vec(1..5u8, 1..4)).prop_map(|(t, to)| Step::Reassign(t, to)),
        (0..4u8).prop_map(Step::Cancel),
        (0..4u8, any::<u8>()).prop_map(|(t, who)| Step::Sync(t, who)),
        (0..4u8, prop::collection::vec(1..5u8, 1..3))
            .prop_map(|(t, to)| Step::CreateAssigned(t, to)),
        (0..4u8, prop::bool::weighted(0.7)).prop_map(|(t, pinned)| Step::Pin(t, pinned)),
        (1..5u8, any::<bool>()).prop_map(|(b, drain)| Step::Drain(b, drain)),
        (0..2u8, any::<u8>()).prop_map(|(user, action)| Step::Credentials(user, action)),
        Just(Step::Balance),
        Just(Step::Balance),
        Just(Step::Failover),
    ]
}

impl World {
    fn take(&mut self, step: Step) {
        let name = |topic: u8| format!("t{topic}");
        match step {
            Step::Create(t, partitions, rf) => {
                drop(self.create_one(topic(&name(t), partitions, rf)));
            }
            Step::Delete(t) => {
                let names = vec![TopicName(text(&name(t)))];
                let request = DeleteTopicsRequest::default().with_topic_names(names);
                drop(self.submit(Request::DeleteTopics(request)));
            }
            Step::Grow(t, count) => {
                let topic = CreatePartitionsTopic::default()
                    .with_name(TopicName(text(&name(t))))
                    .with_count(count)
                    .with_assignments(None);
                let request = CreatePartitionsRequest::default().with_topics(vec![topic]);
                drop(self.submit(Request::CreatePartitions(request)));
            }
            Step::Start(b, clean) => {
                let previous = if clean { self.epoch(u32::from(b)) } else { -1 };
                self.register(u32::from(b), previous);
            }
            Step::Heartbeat(b, stop) => drop(self.heartbeat(u32::from(b), stop)),
            Step::Wait(ms) => self.wait(u64::from(ms)),
            Step::Silence(bits) => {
                let silent: Vec<u32> =
                    (1..5u32).filter(|id| bits & (1u8 << (id - 1)) != 0).collect();
                self.fence_together(&silent);
            }
            Step::Shrink(t) => self.resize(&name(t), false),
            Step::Expand(t) => self.resize(&name(t), true),
            Step::Config(t, set) => {
                let change = if set {
                    ("min.insync.replicas", 0, Some("2"))
                } else {
                    ("min.insync.replicas", 1, None)
                };
                self.alter_config(2, &name(t), &[change]);
            }
            Step::Replace(t) => {
                let config = alter_configs_request::AlterableConfig::default()
                    .with_name(text("unclean.leader.election.enable"))
                    .with_value(Some(text("true")));
                let resource = alter_configs_request::AlterConfigsResource::default()
                    .with_resource_type(2)
                    .with_resource_name(text(&name(t)))
                    .with_configs(vec![config]);
                let request = AlterConfigsRequest::default().with_resources(vec![resource]);
                drop(self.submit(Request::AlterConfigs(request)));
            }
            Step::Elect(unclean) => drop(self.elect(i8::from(unclean), None)),
            Step::Reassign(t, to) => {
                let to: Vec<i32> = to.into_iter().map(i32::from).collect();
                self.reassign(&name(t), 0, Some(&to));
            }
            Step::Cancel(t) => drop(self.reassign(&name(t), 0, None)),
            Step::Sync(t, who) => self.sync(&name(t), who),
            Step::CreateAssigned(t, to) => {
                let to: Vec<i32> = to.into_iter().map(i32::from).collect();
                self.create_one(assigned(&name(t), &[(0, &to), (1, &to), (2, &to)]));
            }
            Step::Pin(t, pinned) => drop(self.set_pinned(&name(t), 0, pinned)),
            Step::Drain(b, drain) => {
                let value = drain.to_string();
                self.alter_config(4, &b.to_string(), &[("ottla.broker.drain", 0, Some(&value))]);
            }
            Step::Balance => {
                for broker in 1..5 {
                    self.report(broker, self.epoch(broker), &[], ROOM);
                }
                self.wait(1_000);
            }
            Step::Credentials(user, action) => self.change_credentials(&name(user), action),
            Step::Failover => self.fail_over(),
            Step::Unregister(b) => {
                let request =
                    UnregisterBrokerRequest::default().with_broker_id(BrokerId(i32::from(b)));
                drop(self.submit(Request::UnregisterBroker(request)));
            }
            Step::Fail(b, which) => {
                let b = u32::from(b);
                let failed = (1..3).filter(|number| which & number != 0);
                let failed: Vec<_> = failed.map(|n| directory(b, u32::from(n))).collect();
                self.beat(b, |request| request.with_offline_log_dirs(failed));
            }
            Step::Assign(t, b, to) => {
                if let Some(topic) = self.image.topic_by_name(&name(t)) {
                    let at = TopicPartition { topic: topic.id, partition: PartitionIndex(0) };
                    self.assign(u32::from(b), at, directory(u32::from(b), u32::from(to)));
                }
            }
        }
    }

    /// Only a user's request for a partition changes its pin. Without one, a pinned replica keeps
    /// its position unless its broker is drained or unregistered.
    fn assert_pins_hold(&self, before: &MetadataImage, step: &Step) {
        let requested = match step {
            Step::Reassign(t, _) | Step::Cancel(t) | Step::Pin(t, _) => Some(format!("t{t}")),
            _ => None,
        };
        let must_leave = |node| self.image.broker(node).is_none() || is_drained(&self.image, node);
        for topic in before.topics() {
            for (index, was) in &topic.partitions {
                let at = TopicPartition { topic: topic.id, partition: *index };
                let Some(is) = self.image.partition(at) else { continue };
                if index.0 == 0 && requested.as_deref() == Some(&*topic.name) {
                    continue;
                }
                assert_eq!(self.image.is_pinned(at), before.is_pinned(at), "{at:?}");
                if before.is_pinned(at) {
                    assert_eq!(is.target_replicas().count(), was.target_replicas().count());
                    let mut pairs = was.target_replicas().zip(is.target_replicas());
                    assert!(
                        pairs.all(|(old, new)| old == new || must_leave(old)),
                        "{was:?} {is:?}"
                    );
                }
            }
        }
    }

    /// The leader has `who`, by bits, in sync.
    fn sync(&mut self, name: &str, who: u8) {
        let Some(topic) = self.image.topic_by_name(name) else { return };
        let partition = topic.partition(PartitionIndex(0)).unwrap();
        let Some(leader) = partition.leader else { return };
        let is_in = |id: &u32| who & (1 << (id % 8)) != 0 || *id == leader.0;
        let isr: Vec<u32> = partition.replicas.iter().map(|id| id.0).filter(is_in).collect();
        self.alter_isr(name, &isr);
    }

    /// A reassignment whose brokers and log directories are all there ends once its leader has all of them in sync.
    fn assert_moves_end(&mut self, name: &str) {
        let Some(topic) = self.image.topic_by_name(name) else { return };
        let partition = topic.partition(PartitionIndex(0)).unwrap();
        let is_there = |id: &NodeId| {
            self.image.broker(*id).is_some_and(|broker| partition.is_active_on(broker))
        };
        let can_end = partition.leader.is_some() && partition.replicas.iter().all(is_there);
        if can_end && partition.is_reassigning() {
            if partition.recovering {
                // It says first that it has taken over, alone.
                self.resize(name, false);
            }
            self.resize(name, true);
            assert!(!self.partition(name, 0).is_reassigning(), "it never ends");
        }
    }

    fn resize(&mut self, name: &str, whole: bool) {
        let Some(topic) = self.image.topic_by_name(name) else { return };
        let partition = topic.partition(PartitionIndex(0)).unwrap();
        let Some(leader) = partition.leader else { return };
        let all: Vec<u32> = partition.replicas.iter().map(|id| id.0).collect();
        self.alter_isr(name, if whole { &all } else { std::slice::from_ref(&leader.0) });
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// Every image on the way keeps the invariants (`apply` checks), epochs never go back, and
    /// what is stored is what was folded.
    #[test]
    fn any_sequence_of_requests_keeps_the_invariants(
        steps in prop::collection::vec(step(), 1..60),
        has_stored_min_isr in any::<bool>(),
    ) {
        let mut world = if has_stored_min_isr {
            World::with_brokers(3)
        } else {
            replica_defaults::cluster(Release::THIS, 3)
        };
        world.set_for_all("ottla.balancer.check.interval.seconds", "1");
        world.fail_over();
        for step in steps {
            let before = world.image.clone();
            world.take(step.clone());
            world.assert_pins_hold(&before, &step);
            for topic in before.topics() {
                for (index, was) in &topic.partitions {
                    let at = TopicPartition { topic: topic.id, partition: *index };
                    let Some(is) = world.image.partition(at) else { continue };
                    prop_assert!(is.leader_epoch >= was.leader_epoch);
                    prop_assert!(is.partition_epoch >= was.partition_epoch);
                    let same_epoch = is.leader_epoch == was.leader_epoch;
                    prop_assert!(!same_epoch || is.leader == was.leader, "one leader per epoch");
                    let leaves = was.replicas.iter().any(|node| !is.replicas.contains(node));
                    prop_assert!(!same_epoch || !leaves, "who leaves is fenced");
                    let in_sync = is.target_replicas().all(|node| is.isr.contains(&node));
                    prop_assert!(!is.is_reassigning() || !in_sync, "over once all are in sync");
                }
            }
        }
        world.check_store();
        for broker in 1..5 {
            world.heartbeat(broker, false);
        }
        for name in (0..4).map(|topic| format!("t{topic}")) {
            world.assert_moves_end(&name);
        }
    }
}
