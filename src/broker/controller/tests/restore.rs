//! Partitions that are restored from the object store.

use kafka_protocol::messages::{ElectLeadersRequest, elect_leaders_request::TopicPartitions};
use ottla_core::base::{BrokerEpoch, LeaderEpoch};
use ottla_metadata::{
    Record,
    records::{PartitionRecord, TopicRecord},
    restore::{OnDamage, RestoredTopic},
};

use super::*;
use crate::{RestoreStep, restore::JOIN_GRACE_MS};

const ID: TopicId = TopicId(Uuid::from_u128(77));

impl World {
    /// A restored cluster without brokers, with the topic `t`.
    fn restored(assignments: &[&[u32]]) -> Self {
        let mut world = Self::new();
        let mut records: Vec<Record> =
            vec![TopicRecord { name: "t".to_owned(), topic_id: ID.into() }.into()];
        for (partition, replicas) in (0..).map(PartitionIndex).zip(assignments) {
            let at = TopicPartition { topic: ID, partition };
            records.push(PartitionRecord::restoring(at, replicas, LeaderEpoch(5)).into());
        }
        world.apply(&[Batch::new(records)]);
        world
    }

    fn restore(&mut self, step: RestoreStep) -> i16 {
        match self.submit(Request::Restore(step)) {
            Response::Restore(result) => result.err().map_or(0, |refusal| refusal.error.code()),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn installed(&mut self, node: u32, partition: i32) {
        let (epoch, partitions) = (BrokerEpoch(self.epoch(node)), vec![self.at("t", partition)]);
        assert_eq!(
            self.restore(RestoreStep::Installed { node: NodeId(node), epoch, partitions }),
            0
        );
    }
}

#[test]
fn only_a_replica_that_has_installed_the_history_is_elected() {
    let mut world = World::restored(&[&[1, 2]]);
    let at = world.at("t", 0);
    assert_eq!(
        world.alter_config(2, "t", &[("unclean.leader.election.enable", 0, Some("true"))]),
        0
    );
    (1..=3).for_each(|id| world.start(id, -1));
    world.wait(5_000);
    let topic =
        TopicPartitions::default().with_topic(TopicName(text("t"))).with_partitions(vec![0]);
    let unclean = ElectLeadersRequest::default().with_election_type(1);
    world.submit(Request::ElectLeaders(unclean.with_topic_partitions(Some(vec![topic]))));
    world.installed(3, 0);
    assert_eq!(
        (world.partition("t", 0).leader, world.image.installer(at)),
        (None, Some(NodeId(1)))
    );

    let accept = RestoreStep::AcceptLoss { topic: ID, validate_only: false };
    assert_eq!(world.restore(accept), 0);
    assert_eq!(world.image.on_damage(at), Some(OnDamage::Skip));
    world.check_store();

    world.installed(2, 0);
    world.installed(1, 0);
    let partition = world.partition("t", 0);
    assert_eq!((partition.leader, &partition.isr), (Some(NodeId(2)), &nodes(&[2])));
    assert!(!partition.recovering && !world.image.is_restoring(at));
    assert!(partition.leader_epoch > LeaderEpoch(1_005));
    assert_eq!(world.image.unclean_epoch(at), partition.leader_epoch);
    world.check_store();
}

#[test]
fn new_brokers_take_the_places_of_absent_ones() {
    let mut world = World::restored(&[&[1, 2], &[2, 1], &[3, 4]]);
    let replicas = |world: &World| [0, 1, 2].map(|index| world.partition("t", index).replicas);
    world.start(7, -1);
    world.wait(1_000);
    assert_eq!(replicas(&world), [nodes(&[7, 2]), nodes(&[2, 7]), nodes(&[3, 4])]);

    // No other broker joins, so the first broker also installs the last partition.
    for _ in 0..JOIN_GRACE_MS / 1_000 {
        world.heartbeat(7, false);
        world.wait(1_000);
    }
    world.start(8, -1);
    world.wait(1_000);
    assert_eq!(replicas(&world), [nodes(&[7, 8]), nodes(&[8, 7]), nodes(&[7, 4])]);
    world.check_store();
}

#[test]
fn a_topic_is_restored_with_its_id_unless_that_or_its_name_is_taken() {
    let mut world = World::with_brokers(3);
    world.create_one(topic("taken", 1, 1));
    let request = |name: &str, validate_only| {
        let topic = RestoredTopic {
            name: name.to_owned(),
            id: ID.into(),
            incarnation: 2,
            partitions: 2,
            replication_factor: 3,
            configs: [("retention.ms".to_owned(), "-1".to_owned())].into(),
            leader_epoch: 40,
        };
        RestoreStep::Create { topic, validate_only }
    };
    let exists = ResponseError::TopicAlreadyExists.code();
    assert_eq!(world.restore(request("taken", false)), exists);
    assert_ne!(world.restore(request("__consumer_offsets", false)), 0);
    assert_eq!(world.restore(request("t", true)), 0);
    assert!(world.image.topic(ID).is_none());

    assert_eq!(world.restore(request("t", false)), 0);
    let partition = world.partition("t", 1);
    assert_eq!((partition.leader, partition.replicas.len()), (None, 3));
    assert!(partition.leader_epoch > LeaderEpoch(40) && world.image.is_restoring(world.at("t", 1)));
    assert_eq!(
        (world.image.remote_incarnation(ID), world.config("t", "retention.ms")),
        (2, Some("-1"))
    );
    assert_eq!(world.restore(request("again", false)), exists);
    world.check_store();
}
