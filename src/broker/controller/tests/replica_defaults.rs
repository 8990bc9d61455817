//! Topics that state no replication factor and no `min.insync.replicas`.

use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest,
    alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
};
use ottla_metadata::MinIsr;

use super::*;

/// A cluster without settings.
pub(super) fn cluster(release: Release, brokers: u32) -> World {
    let mut world = World::bootstrapped(release, &[]);
    for id in 1..=brokers {
        world.start(id, -1);
    }
    world
}

fn grows(world: &World, name: &str) -> bool {
    world.image.topic_by_name(name).unwrap().grows
}

fn min_isr(world: &World) -> usize {
    world.image.min_isr("a", 1).of(&world.partition("a", 0))
}

fn move_to(world: &mut World, replicas: &[i32]) {
    let replicas = replicas.iter().copied().map(BrokerId).collect();
    let partition = ReassignablePartition::default().with_replicas(Some(replicas));
    let topic = ReassignableTopic::default()
        .with_name(TopicName(text("a")))
        .with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default()
        .with_allow_replication_factor_change(true)
        .with_topics(vec![topic]);
    world.submit(Request::AlterPartitionReassignments(request));
}

#[test]
fn an_unstated_factor_is_one_per_broker_up_to_three() {
    for (brokers, factor) in [(1, 1), (2, 2), (3, 3), (4, 3)] {
        let mut world = cluster(Release::THIS, brokers);
        assert_eq!(world.create_one(topic("a", 1, -1)).replication_factor, factor);
        assert_eq!(grows(&world, "a"), factor < 3);
        world.create_one(topic("stated", 1, 1));
        world.controller.config.file.insert("default.replication.factor".into(), "1".into());
        assert_eq!(world.create_one(topic("of-file", 1, -1)).replication_factor, 1);
        assert!(!grows(&world, "stated") && !grows(&world, "of-file"));
        world.check_store();
    }
}

#[test]
fn the_previous_level_stores_its_minimum_and_no_growth() {
    let mut world = cluster(Release::OLDEST, 1);
    world.create_one(topic("a", 1, -1));
    assert!(!grows(&world, "a"));
    let all = ConfigResource::all_brokers();
    assert_eq!(world.image.config_value(&all, "min.insync.replicas"), Some("1"));
}

#[test]
fn the_balancer_grows_a_topic_within_its_rate_limit_and_the_free_space() {
    let mut world = cluster(Release::THIS, 1);
    world.create(vec![topic("a", 1, -1), topic("stated", 1, 1)]);
    assert_eq!(world.report(1, world.epoch(1), &[("a", 10)], ROOM), 0);
    for id in [2, 3] {
        world.start(id, -1);
        world.rooms.insert(id, 1 << 30);
    }
    world.live(120_000, &[1, 2, 3]);
    assert_eq!(world.partition("a", 0).replicas, nodes(&[1]));

    world.rooms.clear();
    for _ in 0..20 {
        world.live(30_000, &[1, 2, 3]);
        let partition = world.partition("a", 0);
        assert_eq!(partition.is_balancing, partition.is_reassigning());
        world.settle("a");
        world.settle("stated");
    }
    assert_eq!((world.partition("a", 0).replicas.len(), min_isr(&world)), (3, 2));
    assert_eq!(world.partition("stated", 0).replicas.len(), 1);
    world.check_store();
}

#[test]
fn the_minimum_rises_only_when_the_new_replicas_are_in_sync() {
    let mut world = cluster(Release::THIS, 1);
    world.create_one(topic("a", 1, -1));
    world.start(2, -1);
    world.start(3, -1);
    move_to(&mut world, &[1, 2, 3]);
    assert_eq!(min_isr(&world), 1);
    assert_eq!(world.alter_isr("a", &[1, 2]), 0);
    assert_eq!(world.alter_isr("a", &[1]), 0);
    assert!(world.partition("a", 0).eligible_leader_replicas.is_empty());

    assert_eq!(world.alter_isr("a", &[1, 2, 3]), 0);
    assert_eq!(min_isr(&world), 2);
    assert_eq!(world.alter_isr("a", &[1]), 0);
    assert_eq!(world.partition("a", 0).eligible_leader_replicas, nodes(&[2, 3]));

    // With two replicas, the leader commits alone. The lower factor is the user's choice.
    assert!(grows(&world, "a"));
    assert_eq!(world.alter_isr("a", &[1, 2]), 0);
    move_to(&mut world, &[1, 2]);
    assert_eq!((min_isr(&world), grows(&world, "a")), (1, false));
    world.check_store();
}

#[test]
fn a_controller_whose_file_lowers_the_minimum_ends_eligibility() {
    let mut world = cluster(Release::THIS, 3);
    world.create_one(assigned("a", &[(0, &[1, 2, 3])]));
    assert_eq!(world.alter_isr("a", &[1]), 0);
    assert!(world.controller.begin(&world.image).is_empty());
    assert_eq!(world.partition("a", 0).eligible_leader_replicas, nodes(&[2, 3]));

    world.controller.config.file.insert("min.insync.replicas".into(), "1".into());
    let batches = world.controller.begin(&world.image);
    world.apply(&batches);
    assert_eq!(world.image.min_isr("a", 1), MinIsr::Stated(1));
    assert!(world.partition("a", 0).eligible_leader_replicas.is_empty());
}
