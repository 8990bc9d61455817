//! What the controller does by itself, at intervals.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use ottla_logging::CapturedLogs;

use super::*;

const IMBALANCE_MS: u64 = 300_000;

impl World {
    /// Time passes while these brokers live.
    pub(super) fn live(&mut self, ms: u64, brokers: &[u32]) {
        let end = self.now_ms + ms;
        while self.now_ms < end {
            self.wait((end - self.now_ms).min(SESSION_MS / 2));
            for id in brokers {
                self.heartbeat(*id, false);
                let room = self.rooms.get(id).copied().unwrap_or(ROOM);
                assert_eq!(self.report(*id, self.epoch(*id), &[], room), 0);
            }
        }
    }

    pub(super) fn set_for_all(&mut self, key: &str, value: &str) {
        assert_eq!(self.alter_config(4, "", &[(key, 0, Some(value))]), 0);
    }

    pub(super) fn settle(&mut self, topic: &str) {
        let partition = self.partition(topic, 0);
        let all: Vec<u32> = partition.replicas.iter().map(|id| id.0).collect();
        self.alter_isr(topic, &all);
    }
}

#[test]
fn leadership_goes_back_to_the_preferred_replica_once_it_is_in_sync() {
    let mut world = World::with_brokers(2);
    world.create_one(assigned("a", &[(0, &[1, 2])]));
    world.live(SESSION_MS, &[2]);
    world.heartbeat(1, false);
    assert_eq!(world.partition("a", 0).leader, Some(NodeId(2)));
    world.live(IMBALANCE_MS, &[1, 2]);
    assert_eq!(world.partition("a", 0).leader, Some(NodeId(2)), "it is not in sync");
    world.settle("a");
    world.live(IMBALANCE_MS, &[1, 2]);
    assert_eq!(world.partition("a", 0).leader, Some(NodeId(1)));
    assert!(world.controller.next_tick_ms().unwrap() > world.now_ms);
}

#[test]
fn a_partition_without_a_leader_gets_one_once_that_is_allowed() {
    for has_new_controller in [false, true] {
        let mut world = World::with_brokers(2);
        world.create_one(assigned("a", &[(0, &[1, 2])]));
        world.live(2 * SESSION_MS, &[1]);
        world.live(2 * SESSION_MS, &[2]);
        assert_eq!(world.partition("a", 0).leader, None);
        world.set_for_all("unclean.leader.election.enable", "true");
        if has_new_controller {
            let config = Config::defaults(NodeId(1), ClusterId(Uuid::from_u128(1)));
            world.controller = Controller::activate(config, &world.image, world.now_ms);
            world.wait(0);
        } else {
            world.live(300_000, &[2]);
        }
        assert_eq!(world.partition("a", 0).leader, Some(NodeId(2)), "{has_new_controller}");
    }
}

#[test]
fn a_new_broker_gets_its_share_a_few_partitions_at_a_time() {
    let mut world = World::with_brokers(2);
    for topic in 0..9 {
        world.create_unpinned(&format!("t{topic}"), &[1, 2]);
    }
    world.start(3, -1);
    let moving = |world: &World| {
        let topics = (0..9).filter(|t| world.partition(&format!("t{t}"), 0).is_reassigning());
        topics.map(|t| format!("t{t}")).collect::<Vec<_>>()
    };
    world.set_for_all("ottla.balancer.enable", "false");
    world.live(120_000, &[1, 2, 3]);
    assert_eq!(moving(&world).len(), 0, "it is switched off");
    world.set_for_all("ottla.balancer.enable", "true");
    world.set_for_all("ottla.balancer.concurrent.moves", "2");
    let mut planned = Vec::new();
    for _ in 0..10 {
        world.live(30_000, &[1, 2, 3]);
        assert!(moving(&world).len() <= 2);
        planned.push(world.controller.config.planned_moves.load(Ordering::Relaxed));
        for topic in moving(&world) {
            assert!(world.partition(&topic, 0).is_balancing, "it keeps to the balancer's rate");
            world.settle(&topic);
            assert!(!world.partition(&topic, 0).is_balancing);
        }
    }
    let held = |id| {
        let topics = (0..9).map(|t| world.partition(&format!("t{t}"), 0));
        topics.filter(|partition| partition.replicas.contains(&NodeId(id))).count()
    };
    assert_eq!([held(1), held(2), held(3)], [5, 9, 4], "broker 2 is alone in its rack");
    assert_eq!(planned[..3], [2, 0, 0], "moves that waited for their turn");
    let prefers = |id| {
        let topics = (0..9).map(|t| world.partition(&format!("t{t}"), 0));
        topics.filter(|partition| partition.preferred_replica() == Some(NodeId(id))).count()
    };
    assert_eq!([prefers(1), prefers(2), prefers(3)], [3, 3, 3]);
    world.check_store();
}

#[test]
fn committed_offsets_get_more_replicas_as_the_cluster_grows() {
    let mut world = World::with_brokers(1);
    let offsets = "__consumer_offsets";
    world.create(vec![topic(offsets, 1, 1), topic("a", 1, 1)]);
    for brokers in 2..=4 {
        world.start(brokers, -1);
        let all: Vec<u32> = (1..=brokers).collect();
        for _ in 0..3 {
            world.live(30_000, &all);
            world.settle(offsets);
            world.settle("a");
        }
        let partition = world.partition(offsets, 0);
        assert_eq!(partition.replicas.len(), all.len().min(3));
        assert!(!partition.is_reassigning());
    }
    assert_eq!(world.partition("a", 0).replicas.len(), 1);
}

#[test]
fn large_partitions_move_once_their_leaders_have_said_how_large_they_are() {
    let mut world = World::with_brokers(2);
    for (topic, node) in [("a", 1), ("b", 1), ("c", 2), ("d", 2)] {
        world.create_unpinned(topic, &[node]);
    }
    let moving = |world: &World| {
        let topics = ["a", "b", "c", "d"].into_iter();
        topics.filter(|topic| world.partition(topic, 0).is_reassigning()).collect::<Vec<_>>()
    };
    world.live(120_000, &[1, 2]);
    assert_eq!(moving(&world), [""; 0], "by count it is even");
    let (first, second) = (world.epoch(1), world.epoch(2));
    let stale = i32::from(ResponseError::StaleBrokerEpoch.code());
    assert_eq!(world.report(1, first - 1, &[("a", 40)], ROOM), stale);
    assert_eq!(world.report(2, second, &[("a", 40), ("c", 1), ("d", 1)], ROOM), 0);
    world.live(30_000, &[1, 2]);
    assert_eq!(moving(&world), [""; 0], "broker 2 does not lead what it calls large");
    assert_eq!(world.report(1, first, &[("a", 40), ("b", 40)], ROOM), 0);
    world.live(30_000, &[1, 2]);
    // Two small ones come back for the large one.
    let large: Vec<_> = moving(&world).into_iter().filter(|topic| "ab".contains(topic)).collect();
    assert_eq!(large.len(), 1, "{:?}", moving(&world));
}

#[test]
fn the_balancer_skips_scans_while_nothing_changes() {
    let mut world = World::with_brokers(2);
    world.create_unpinned("a", &[1]);
    world.live(60_000, &[1, 2]);
    // Every scan overwrites this gauge.
    let gauge = Arc::clone(&world.controller.config.planned_moves);
    let scans_within = |world: &mut World, ms| {
        gauge.store(7, Ordering::Relaxed);
        world.live(ms, &[1, 2]);
        gauge.load(Ordering::Relaxed) == 0
    };
    assert!(!scans_within(&mut world, 120_000));
    assert_eq!(world.report(1, world.epoch(1), &[("a", 40)], ROOM), 0);
    assert!(scans_within(&mut world, 35_000));
    assert!(!scans_within(&mut world, 120_000));
    assert!(scans_within(&mut world, 300_000), "the number of skipped scans is bounded");
}

#[test]
fn a_broker_gets_no_more_than_it_has_room_for_and_is_named() {
    const GIB: u64 = 1 << 30;
    let logs = CapturedLogs::warnings_of("ottla_controller");
    let said = || logs.text().matches("node=2 needed_bytes=").count();
    let mut world = World::with_brokers(1);
    let names = ["a", "b", "c", "d", "e", "f"];
    for topic in names {
        world.create_unpinned(topic, &[1]);
    }
    world.start(2, -1);
    world.rooms.insert(2, 25 * GIB);
    let sizes = names.map(|topic| (topic, 10));
    assert_eq!(world.report(1, world.epoch(1), &sizes, ROOM), 0);
    let goes = |world: &World| {
        let all = names.into_iter().map(|topic| world.partition(topic, 0));
        all.filter(|one| one.target_replicas().any(|id| id == NodeId(2))).count()
    };
    world.live(300_000, &[1, 2]);
    assert_eq!(goes(&world), 2, "what is on its way there counts");
    assert_eq!(said(), 1, "{}", logs.text());
    for topic in names {
        if world.partition(topic, 0).is_reassigning() {
            world.alter_isr(topic, &[1, 2]);
        }
    }
    world.rooms.insert(2, 5 * GIB);
    world.live(300_000, &[1, 2]);
    assert_eq!(goes(&world), 2);
    world.rooms.insert(2, 50 * GIB);
    world.live(60_000, &[1, 2]);
    assert_eq!(goes(&world), 3, "somebody has made room");
    assert_eq!(said(), 1, "not at each look");
}

#[test]
fn a_broker_that_is_drained_gets_nothing_new_and_loses_what_it_has() {
    let mut world = World::with_brokers(3);
    world.create_one(assigned("a", &[(0, &[1, 2])]));
    assert_eq!(world.alter_config(4, "1", &[("ottla.broker.drain", 0, Some("true"))]), 0);
    world.create_one(topic("b", 6, 2));
    for partition in 0..6 {
        assert!(!world.partition("b", partition).replicas.contains(&NodeId(1)));
    }
    world.live(30_000, &[1, 2, 3]);
    assert_eq!(
        world.partition("a", 0).target_replicas().collect::<Vec<_>>(),
        [NodeId(3), NodeId(2)]
    );
    world.settle("a");
    assert_eq!(world.partition("a", 0).replicas, nodes(&[3, 2]));
}

#[test]
fn the_balancer_leaves_a_broker_alone_that_an_operator_empties() {
    let mut world = World::with_brokers(3);
    for topic in ["a", "b"] {
        world.create_one(assigned(topic, &[(0, &[1, 2])]));
    }
    assert_eq!(world.reassign("a", 0, Some(&[3, 2])), 0);
    assert_eq!(world.alter_config(4, "1", &[("ottla.broker.drain", 0, Some("true"))]), 0);
    world.live(30_000, &[1, 2, 3]);
    assert!(!world.partition("b", 0).is_reassigning(), "it goes faster than the operator wants");
    world.settle("a");
    world.live(30_000, &[1, 2, 3]);
    assert!(world.partition("b", 0).is_reassigning(), "nobody else empties it any more");
}

#[test]
fn replicas_of_a_broker_that_is_away_for_long_begin_anew_elsewhere_where_that_is_wanted() {
    let mut world = World::with_brokers(4);
    world.create_one(assigned("a", &[(0, &[1, 2])]));
    world.create_one(assigned("b", &[(0, &[1])]));
    world.live(600_000, &[2, 3, 4]);
    assert_eq!(world.partition("a", 0).replicas, nodes(&[1, 2]), "it is off by default");
    world.set_for_all("ottla.broker.replacement.grace.ms", "120000");
    // It was seen to be away already, but comes back between two looks, and goes again.
    world.set_for_all("ottla.balancer.enable", "false");
    world.start(1, -1);
    world.live(2 * SESSION_MS, &[2, 3, 4]);
    world.set_for_all("ottla.balancer.enable", "true");
    world.live(100_000, &[2, 3, 4]);
    assert!(!world.partition("a", 0).is_reassigning(), "it has not been away for so long");
    world.live(90_000, &[2, 3, 4]);
    let moving = world.partition("a", 0);
    assert!(moving.is_reassigning() && moving.is_balancing, "{moving:?}");
    assert_eq!(moving.removing_replicas, nodes(&[1]));
    // Nobody could send that one to anybody.
    assert_eq!(world.partition("b", 0).leader, None);
    assert!(!world.partition("b", 0).is_reassigning());
    let remaining: Vec<u32> = moving.target_replicas().map(|id| id.0).collect();
    world.alter_isr("a", &remaining);
    assert!(!world.partition("a", 0).replicas.contains(&NodeId(1)));
}

#[test]
fn a_broker_that_is_away_does_not_keep_others_from_their_share() {
    let mut world = World::with_brokers(3);
    for number in 0..6 {
        world.create_unpinned(&format!("all{number}"), &[1, 2, 3]);
        world.create_unpinned(&format!("two{number}"), &[1, 2]);
    }
    world.live(2 * SESSION_MS, &[1, 2]);
    world.start(4, -1);
    for _ in 0..10 {
        world.live(30_000, &[1, 2, 4]);
        for number in 0..6 {
            // It could not end before broker 3 is back.
            assert!(!world.partition(&format!("all{number}"), 0).is_reassigning());
            world.settle(&format!("two{number}"));
        }
    }
    let is_there =
        |number: &i32| world.partition(&format!("two{number}"), 0).replicas.contains(&NodeId(4));
    assert!((0..6).filter(is_there).count() >= 4);
}

#[test]
fn replicas_of_a_broker_that_was_unregistered_are_made_elsewhere() {
    let mut world = World::with_brokers(4);
    world.create_one(assigned("a", &[(0, &[1, 2, 3])]));
    world.live(2 * SESSION_MS, &[1, 2, 4]);
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(3));
    world.submit(Request::UnregisterBroker(request));
    world.live(30_000, &[1, 2, 4]);
    let targets: BTreeSet<u32> = world.partition("a", 0).target_replicas().map(|id| id.0).collect();
    assert_eq!(targets, BTreeSet::from([1, 2, 4]));
    world.alter_isr("a", &[1, 2, 4]);
    assert!(!world.partition("a", 0).is_reassigning());
}
