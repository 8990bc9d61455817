//! Explicit assignments stay in place until a user unpins them.

use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, create_partitions_request::CreatePartitionsAssignment,
};
use ottla_core::protocol::pins::TAG;
use ottla_metadata::LoadError;

use super::*;

const DRAIN: (&str, i8, Option<&str>) = ("ottla.broker.drain", 0, Some("true"));

impl World {
    pub(super) fn set_pinned(&mut self, topic: &str, partition: i32, pinned: bool) -> i16 {
        let action = if pinned { Action::Pin } else { Action::Unpin };
        self.reassign_as(topic, partition, Some(&[]), true, Some(action))
    }

    /// Creates a topic with one partition on `replicas` that the balancer may move.
    pub(super) fn create_unpinned(&mut self, topic: &str, replicas: &[i32]) {
        self.create_one(assigned(topic, &[(0, replicas)]));
        assert_eq!(self.set_pinned(topic, 0, false), 0);
    }

    /// Replaces the controller with one that starts from the stored image.
    pub(super) fn fail_over(&mut self) {
        self.check_store();
        self.image = MetadataImage::load(&self.store).unwrap();
        let config = self.controller.config.clone();
        self.controller = Controller::activate(config, &self.image, self.now_ms);
    }

    fn is_pinned(&self, topic: &str, partition: i32) -> bool {
        self.image.is_pinned(self.at(topic, partition))
    }

    /// The target replicas of partition 0, and whether it is pinned.
    fn placement(&self, topic: &str) -> (Vec<u32>, bool) {
        let replicas = self.partition(topic, 0).target_replicas().map(|node| node.0).collect();
        (replicas, self.is_pinned(topic, 0))
    }

    /// Runs ten balancer scans and completes the moves of each topic's partition 0.
    fn balance(&mut self, brokers: &[u32]) {
        let topics: Vec<_> = self.image.topics().map(|topic| topic.name.clone()).collect();
        for _ in 0..10 {
            self.live(30_000, brokers);
            for topic in &topics {
                let partition = self.partition(topic, 0);
                if partition.is_reassigning() {
                    let replicas = partition.replicas.iter().map(|node| node.0);
                    let online: Vec<_> = replicas.filter(|id| brokers.contains(id)).collect();
                    self.alter_isr(topic, &online);
                }
            }
        }
    }

    fn grow(&mut self, topic: &str, count: i32, replicas: Option<&[i32]>) {
        let assignment = |replicas: &[i32]| {
            let brokers = replicas.iter().copied().map(BrokerId).collect();
            vec![CreatePartitionsAssignment::default().with_broker_ids(brokers)]
        };
        let topic = CreatePartitionsTopic::default()
            .with_name(TopicName(text(topic)))
            .with_count(count)
            .with_assignments(replicas.map(assignment));
        let request = CreatePartitionsRequest::default().with_topics(vec![topic]);
        self.submit(Request::CreatePartitions(request));
    }
}

#[test]
fn only_explicit_assignments_pin() {
    let mut world = World::with_brokers(3);
    world.create(vec![assigned("a", &[(0, &[1]), (1, &[1])]), topic("b", 1, 1)]);
    world.grow("a", 3, None);
    world.grow("b", 2, Some(&[2]));
    assert_eq!([0, 1, 2].map(|index| world.is_pinned("a", index)), [true, true, false]);
    assert_eq!([0, 1].map(|index| world.is_pinned("b", index)), [false, true]);

    for (action, to) in [(Action::Rebalance, [1]), (Action::Drain, [2])] {
        assert_eq!(world.reassign_as("b", 0, Some(&to), true, Some(action)), 0);
        assert!(!world.is_pinned("b", 0), "{action:?}");
    }
    world.alter_isr("b", &[world.partition("b", 0).leader.unwrap().0, 2]);
    assert_eq!(world.reassign("b", 0, Some(&[2])), 0);
    assert_eq!(world.placement("b"), (vec![2], true), "naming the current replicas pins them");
    let rejected = world.reassign_as("b", 0, Some(&[3]), true, Some(Action::Rebalance));
    assert_eq!(rejected, ResponseError::PolicyViolation.code());
    assert_eq!(world.placement("b"), (vec![2], true));
    world.check_store();
}

#[test]
fn pinned_partitions_stay_across_a_failover_until_they_are_unpinned() {
    // Brokers 1 and 3 share a rack, so racks, counts and preferred leaders are all uneven.
    let mut world = World::with_brokers(4);
    let topics = ["a", "b", "c", "d"];
    for topic in &topics[..2] {
        world.create_one(assigned(topic, &[(0, &[3, 1])]));
    }
    for name in &topics[2..] {
        world.create_one(topic(name, 1, 2));
        assert_eq!(world.reassign(name, 0, Some(&[3, 1])), 0);
        world.settle(name);
    }
    world.fail_over();
    world.balance(&[1, 2, 3, 4]);
    for topic in topics {
        assert_eq!(world.placement(topic), (vec![3, 1], true), "{topic}");
        assert_eq!(world.set_pinned(topic, 0, false), 0);
    }
    world.fail_over();
    world.balance(&[1, 2, 3, 4]);
    assert_eq!([1, 2, 3, 4].map(|id| world.image.replica_count(NodeId(id))), [2; 4]);
    assert!(topics.iter().all(|topic| !world.is_pinned(topic, 0)), "the balancer pins nothing");
}

#[test]
fn the_balancer_evens_out_the_other_partitions_and_stops() {
    let mut world = World::with_brokers(3);
    for number in 0..8 {
        world.create_one(assigned(&format!("pinned{number}"), &[(0, &[1])]));
        world.create_unpinned(&format!("free{number}"), &[1 + number % 2]);
    }
    world.balance(&[1, 2, 3]);
    assert_eq!([1, 2, 3].map(|id| world.image.replica_count(NodeId(id))), [8, 4, 4]);
    assert!((0..8).all(|number| world.placement(&format!("pinned{number}")).0 == [1]));
    let applied = world.image.applied_index();
    world.balance(&[1, 2, 3]);
    assert_eq!(world.image.applied_index(), applied);
}

#[test]
fn a_pinned_offsets_partition_keeps_its_replication_factor() {
    let mut world = World::with_brokers(3);
    world.create_one(assigned("__consumer_offsets", &[(0, &[2])]));
    world.balance(&[1, 2, 3]);
    assert_eq!(world.placement("__consumer_offsets"), (vec![2], true));
}

#[test]
fn only_the_replica_on_a_drained_unregistered_or_lost_broker_is_replaced() {
    let removals: [fn(&mut World); 3] = [
        |world| assert_eq!(world.alter_config(4, "2", &[DRAIN]), 0),
        |world| {
            let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(2));
            world.submit(Request::UnregisterBroker(request));
        },
        |world| world.set_for_all("ottla.broker.replacement.grace.ms", "60000"),
    ];
    for remove in removals {
        let mut world = World::with_brokers(4);
        world.create(["a", "b"].map(|topic| assigned(topic, &[(0, &[3, 2, 1])])).into());
        world.balance(&[1, 3, 4]);
        assert_eq!(world.placement("a"), (vec![3, 2, 1], true), "broker 2 may return");
        remove(&mut world);
        world.balance(&[1, 3, 4]);
        for topic in ["a", "b"] {
            assert_eq!(world.placement(topic), (vec![3, 4, 1], true));
            assert!(!world.partition(topic, 0).is_reassigning());
        }
        world.check_store();
    }
}

#[test]
fn a_cancellation_restores_the_pin_and_the_replica_order() {
    let mut world = World::with_brokers(5);
    world.create_one(assigned("a", &[(0, &[2, 1])]));
    for action in [None, Some(Action::Drain)] {
        assert_eq!(world.reassign_as("a", 0, Some(&[3, 1]), true, action), 0);
        assert_eq!(world.reassign_as("a", 0, Some(&[4, 5]), true, action), 0);
        world.fail_over();
        assert_eq!(world.reassign("a", 0, None), 0);
        assert_eq!(world.placement("a"), (vec![2, 1], true));
    }
    // A completed reassignment is the new state to return to.
    assert_eq!(world.reassign("a", 0, Some(&[3, 2])), 0);
    world.settle("a");
    assert_eq!(world.reassign("a", 0, Some(&[4, 2])), 0);
    assert_eq!(world.reassign("a", 0, None), 0);
    assert_eq!(world.placement("a"), (vec![3, 2], true));

    world.create_unpinned("b", &[1]);
    assert_eq!(world.reassign("b", 0, Some(&[2])), 0);
    assert_eq!(world.reassign("b", 0, Some(&[3])), 0);
    assert!(world.is_pinned("b", 0));
    world.fail_over();
    assert_eq!(world.reassign("b", 0, None), 0);
    assert!(!world.is_pinned("b", 0));
}

#[test]
fn pinning_or_unpinning_during_a_reassignment_outlasts_its_cancellation() {
    let mut world = World::with_brokers(2);
    world.create_unpinned("a", &[1]);
    for pinned in [true, false] {
        assert_eq!(world.reassign("a", 0, Some(&[2])), 0);
        assert_eq!(world.set_pinned("a", 0, pinned), 0);
        assert_eq!(world.placement("a"), (vec![2], pinned), "the reassignment continues");
        assert_eq!(world.reassign("a", 0, None), 0);
        assert_eq!(world.placement("a"), (vec![1], pinned));
    }
}

#[test]
fn deleting_a_topic_removes_only_its_pins() {
    let mut world = World::with_brokers(1);
    world.create(["a", "b", "c"].map(|topic| assigned(topic, &[(0, &[1]), (1, &[1])])).into());
    let deleted = world.at("b", 1);
    let request = DeleteTopicsRequest::default().with_topic_names(vec![TopicName(text("b"))]);
    world.submit(Request::DeleteTopics(request));
    assert!(!world.image.is_pinned(deleted) && world.is_pinned("a", 1) && world.is_pinned("c", 0));
    world.check_store();
}

#[test]
fn a_stored_pin_without_its_partition_is_a_load_error() {
    let mut world = World::with_brokers(1);
    world.create_one(topic("a", 1, 1));
    let before = world.store.clone();
    world.grow("a", 2, Some(&[1]));
    // The partition's key sorts before that of its pin.
    let partition = world.store.keys().find(|key| !before.contains_key(*key)).unwrap().clone();
    world.store.remove(&partition);
    assert!(matches!(MetadataImage::load(&world.store), Err(LoadError::Inconsistent(_))));
}

#[test]
fn an_unknown_action_or_partition_is_rejected() {
    let mut world = World::with_brokers(1);
    world.create_one(topic("a", 1, 1));
    for (topic, partition) in [("a", 1), ("b", 0)] {
        let unknown = ResponseError::UnknownTopicOrPartition.code();
        assert_eq!(world.set_pinned(topic, partition, true), unknown);
    }
    for value in [&[][..], &[4], &[2, 0]] {
        let request = AlterPartitionReassignmentsRequest::default()
            .with_unknown_tagged_field(TAG, value.to_vec().into());
        match world.submit(Request::AlterPartitionReassignments(request)) {
            Response::AlterPartitionReassignments(response) => {
                assert_eq!(response.error_code, ResponseError::InvalidRequest.code());
            }
            other => panic!("{other:?}"),
        }
    }
}
