//! Leader zones. Even brokers are in `rack-0`, and odd ones in `rack-1`.

use ottla_core::config::BrokerLayers;
use ottla_logging::CapturedLogs;

use super::*;
use crate::LeaderImbalance;

const ZONES: &str = "ottla.leader.zones";
const ALL: &[u32] = &[1, 2, 3, 4];

/// Four brokers, and the topic `a` that prefers the even ones.
fn preferring_even(replicas: &[i32]) -> World {
    let mut world = World::with_brokers(4);
    world.create_unpinned("a", replicas);
    assert_eq!(world.alter_config(2, "a", &[(ZONES, 0, Some("rack-0"))]), 0);
    world
}

fn leaderships(world: &World, topic: &str) -> [usize; 4] {
    let partitions = &world.image.topic_by_name(topic).unwrap().partitions;
    [1, 2, 3, 4].map(|id| partitions.values().filter(|one| one.leader == Some(NodeId(id))).count())
}

fn imbalance(world: &World) -> [usize; 3] {
    let sum = LeaderImbalance::of(&world.image, BrokerLayers::DEFAULTS);
    [sum.not_preferred, sum.outside_zones, sum.unknown_zones]
}

#[test]
fn new_partitions_are_led_from_the_zones_of_the_topic_or_the_default() {
    let mut world = World::with_brokers(4);
    world.set_for_all(ZONES, "rack-1");
    world.create_one(topic("default", 4, 2));
    world.create_one(with_config(topic("own", 4, 2), ZONES, Some("rack-0")));
    world.create_one(with_config(topic("none", 4, 2), ZONES, Some("")));
    for (name, expected) in [("default", [4, 0, 4, 0]), ("own", [0, 4, 0, 4]), ("none", [2; 4])] {
        world.submit(tenants::growth(name, 8, None));
        assert_eq!(leaderships(&world, name), expected, "{name}");
        for index in 0..8 {
            let replicas = world.partition(name, index).replicas;
            assert_ne!(replicas[0].0 % 2, replicas[1].0 % 2);
        }
    }
}

#[test]
fn a_controlled_shutdown_hands_over_within_the_zone() {
    let mut world = preferring_even(&[2, 1, 4]);
    world.shut_down(2);
    assert_eq!(world.leader_id("a"), 4);
}

#[test]
fn a_failover_leaves_the_zone_only_while_it_has_no_replica_in_sync() {
    let mut world = preferring_even(&[2, 1, 4]);
    world.live(2 * SESSION_MS, &[1, 3, 4]);
    assert_eq!((world.leader_id("a"), imbalance(&world)), (4, [1, 0, 0]));
    world.live(2 * SESSION_MS, &[1, 3]);
    assert_eq!((world.leader_id("a"), imbalance(&world)), (1, [1, 1, 0]));
    world.live(60_000, &[1, 3, 4]);
    assert_eq!(world.leader_id("a"), 1, "broker 4 is not in sync");
    assert_eq!(world.alter_isr("a", &[1, 4]), 0);
    world.live(40_000, &[1, 3, 4]);
    assert_eq!(world.leader_id("a"), 4, "broker 2 is still offline");
}

#[test]
fn elections_and_the_balancer_agree_on_one_leader_change() {
    for has_balancer in [false, true] {
        let mut world = preferring_even(&[1, 2]);
        world.set_for_all("ottla.balancer.enable", &has_balancer.to_string());
        assert_eq!(world.elect(0, None), [("a".to_owned(), 0, 0)]);
        world.live(400_000, ALL);
        assert!(world.elect(0, None).is_empty());
        let partition = world.partition("a", 0);
        assert_eq!((world.leader_id("a"), partition.leader_epoch.0), (2, 1));
        assert_eq!(partition.replicas[0] == NodeId(2), has_balancer);
        assert_eq!(imbalance(&world), [0; 3]);
    }
}

#[test]
fn the_balancer_moves_a_replica_into_the_zone() {
    let mut world = preferring_even(&[1]);
    world.live(40_000, ALL);
    world.settle("a");
    assert_eq!(world.partition("a", 0).replicas, nodes(&[2]));
}

#[test]
fn a_pin_overrides_the_zones() {
    let mut world = preferring_even(&[1, 2]);
    assert_eq!(world.set_pinned("a", 0, true), 0);
    world.live(60_000, ALL);
    assert_eq!((world.leader_id("a"), imbalance(&world)), (1, [0; 3]));
    assert_eq!(world.set_pinned("a", 0, false), 0);
    world.live(90_000, ALL);
    assert_eq!(world.leader_id("a"), 2);
}

#[test]
fn an_unknown_zone_is_logged_once_and_blocks_nothing() {
    let logs = CapturedLogs::warnings_of("ottla_controller");
    let mut world = World::with_brokers(4);
    for name in ["a", "b"] {
        world.create_one(with_config(topic(name, 4, 2), ZONES, Some("rack-9")));
        world.live(20_000, ALL);
        assert_eq!(leaderships(&world, name), [1; 4]);
    }
    assert_eq!(logs.text().matches("rack-9").count(), 1, "{}", logs.text());
    assert_eq!(imbalance(&world), [0, 8, 1]);
}

#[test]
fn invalid_zones_are_rejected() {
    let (mut world, invalid) = (preferring_even(&[1]), ResponseError::InvalidConfig.code());
    let many: Vec<_> = (0..17).map(|zone: u8| zone.to_string()).collect();
    for value in ["a,,b".to_owned(), many.join(","), "z".repeat(1_025)] {
        let value = Some(value.as_str());
        assert_eq!(world.alter_config(2, "a", &[(ZONES, 0, value)]), invalid, "{value:?}");
        assert_eq!(
            world.create_one(with_config(topic("b", 1, 1), ZONES, value)).error_code,
            invalid
        );
    }
    assert_eq!(world.alter_config(4, "1", &[(ZONES, 0, Some("rack-0"))]), invalid);
}
