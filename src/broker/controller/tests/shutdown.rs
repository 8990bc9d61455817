//! Planned stops.

use super::*;
use crate::brokers::STAY_MS;

impl World {
    /// A planned stop to its end.
    pub(super) fn shut_down(&mut self, id: u32) {
        let others: Vec<u32> = self.image.brokers().map(|broker| broker.id.0).collect();
        for _ in 0..2 {
            self.heartbeat(id, true);
            for other in others.iter().filter(|other| **other != id) {
                self.heartbeat(*other, false);
            }
        }
        assert_eq!(self.heartbeat(id, true), (0, true, true));
    }
}

#[test]
fn a_broker_shuts_down_when_the_others_know_who_leads_instead() {
    let mut world = World::with_brokers(3);
    let topics = [assigned("a", &[(0, &[1, 2])]), assigned("b", &[(0, &[2, 1])])];
    world.create(topics.into_iter().chain([assigned("alone", &[(0, &[1])])]).collect());
    assert_eq!(world.heartbeat(1, true), (0, false, false));
    assert!(world.image.broker(NodeId(1)).unwrap().in_controlled_shutdown);
    assert_eq!(world.heartbeat(1, true), (0, false, false));
    assert_eq!(world.partition("a", 0).leader, Some(NodeId(1)), "broker 2 may be dead");
    world.heartbeat(2, false);
    assert_eq!(world.heartbeat(1, true), (0, false, false));
    let partition = world.partition("a", 0);
    assert_eq!((partition.leader, &partition.isr), (Some(NodeId(2)), &nodes(&[2])));
    assert_eq!(world.partition("b", 0).isr, nodes(&[2]));
    assert_eq!(world.partition("alone", 0).leader, Some(NodeId(1)), "nobody else could lead it");
    let ineligible = ResponseError::IneligibleReplica.code();
    assert_eq!(world.alter_isr("a", &[2, 1]), ineligible, "it is about to go");
    assert!(world.create_one(topic("new", 3, 2)).error_code == 0);
    assert!(world.image.partitions_of(NodeId(1)).count() <= 3, "others suffice for what is new");

    let changed_at = world.image.applied_index();
    assert_eq!(world.heartbeat(1, true), (0, false, false));
    world.heartbeat(2, false);
    assert_eq!(world.heartbeat(1, true), (0, false, false), "broker 3 may not know yet");
    world.heartbeat(3, false);
    assert_eq!(world.heartbeat(1, true), (0, true, true));
    assert!(world.image.applied_index() > changed_at);
    assert_eq!(world.partition("alone", 0).leader, None);
    assert_eq!(world.heartbeat(1, true), (0, true, true), "the answer may have been lost");

    let epoch = world.epoch(1);
    world.start(1, epoch);
    assert_eq!(world.partition("alone", 0).leader, Some(NodeId(1)));
    assert_eq!(world.alter_isr("a", &[2, 1]), 0);
}

#[test]
fn a_late_heartbeat_does_not_bring_back_a_broker_that_was_let_go() {
    for was_fenced in [true, false] {
        let mut world = World::with_brokers(3);
        world.beat(1, |request| request.with_want_fence(was_fenced));
        world.shut_down(1);
        assert_eq!(world.heartbeat(1, false), (0, true, false), "fenced before: {was_fenced}");

        let epoch = world.epoch(1);
        world.start(1, epoch);
        assert!(world.image.broker(NodeId(1)).unwrap().is_active());
    }
}

/// Writes need two in sync. Brokers 1 and 2 are, and broker 3 has just come back.
fn with_one_that_catches_up() -> World {
    let mut world = World::with_brokers(3);
    let topic = assigned("a", &[(0, &[1, 2, 3])]);
    world.create_one(with_config(topic, "min.insync.replicas", Some("2")));
    assert_eq!(world.alter_isr("a", &[1, 2]), 0);
    world
}

#[test]
fn a_broker_that_writes_need_stays_until_another_is_in_sync() {
    let is_leaving = |world: &mut World| {
        assert_eq!(world.heartbeat(1, true), (0, false, false));
        world.image.broker(NodeId(1)).unwrap().in_controlled_shutdown
    };
    let mut world = with_one_that_catches_up();
    assert!(!is_leaving(&mut world));
    assert_eq!(world.alter_isr("a", &[1, 2, 3]), 0);
    assert!(is_leaving(&mut world));

    let mut world = with_one_that_catches_up();
    assert!(!is_leaving(&mut world));
    world.now_ms += STAY_MS - 1;
    assert!(!is_leaving(&mut world));
    world.now_ms += 1;
    assert!(is_leaving(&mut world), "it does not wait for ever");

    let mut world = with_one_that_catches_up();
    assert_eq!(world.heartbeat(3, true), (0, false, false));
    assert!(is_leaving(&mut world), "nor for one that is to stop as well");
}

#[test]
fn brokers_that_stop_together_do_not_stay_for_each_other() {
    let mut world = with_one_that_catches_up();
    let topic = assigned("b", &[(0, &[3, 2, 1])]);
    world.create_one(with_config(topic, "min.insync.replicas", Some("2")));
    assert_eq!(world.alter_isr("b", &[3, 2]), 0);
    world.heartbeat(1, true);
    world.heartbeat(3, true);
    let leaves = |id| world.image.broker(NodeId(id)).unwrap().in_controlled_shutdown;
    assert_eq!((leaves(1), leaves(3)), (false, true));
}

#[test]
fn a_shutdown_waits_for_no_broker_that_is_gone_and_survives_a_new_controller() {
    let mut world = World::with_brokers(3);
    world.create_one(assigned("a", &[(0, &[1, 2])]));
    assert_eq!(world.heartbeat(1, true), (0, false, false));
    let config = Config::defaults(NodeId(2), ClusterId(Uuid::from_u128(1)));
    world.controller = Controller::activate(config, &world.image, world.now_ms);
    assert_eq!(world.heartbeat(1, true), (0, false, false));
    world.heartbeat(2, false);
    world.now_ms += SESSION_MS - 1;
    world.heartbeat(1, true);
    world.heartbeat(2, false);
    world.wait(1);
    assert!(world.image.broker(NodeId(3)).unwrap().fenced);
    world.heartbeat(2, false);
    assert_eq!(world.heartbeat(1, true), (0, true, true));
}

/// Broker 3 has died, and nobody has noticed. The others stop, both at once.
fn left_by_all_at_once() -> World {
    let mut world = World::with_brokers(3);
    world.create_one(assigned("a", &[(0, &[1, 2, 3])]));
    for _ in 0..3 {
        world.heartbeat(1, true);
        world.heartbeat(2, true);
    }
    world
}

#[test]
fn a_planned_stop_leaves_nothing_to_a_broker_that_has_died_unnoticed() {
    let mut world = left_by_all_at_once();
    assert!(world.partition("a", 0).isr.contains(&NodeId(2)));
    world.now_ms += SESSION_MS - 1;
    world.heartbeat(1, true);
    world.heartbeat(2, true);
    world.wait(1);
    for _ in 0..3 {
        world.heartbeat(1, true);
        world.heartbeat(2, true);
    }
    assert!(world.image.brokers().all(|broker| broker.fenced));
    for broker in [1, 2] {
        let epoch = world.epoch(broker);
        world.start(broker, epoch);
    }
    assert!(world.partition("a", 0).leader.is_some(), "though broker 3 never comes back");
}

#[test]
fn brokers_that_come_back_leave_nothing_to_one_that_has_died_unnoticed() {
    let mut world = left_by_all_at_once();
    // They had no time to wait until it was noticed, and find a new controller.
    let config = Config::defaults(NodeId(2), ClusterId(Uuid::from_u128(1)));
    world.controller = Controller::activate(config, &world.image, world.now_ms);
    for broker in [2, 1] {
        let epoch = world.epoch(broker);
        world.start(broker, epoch);
    }
    world.wait(SESSION_MS - 1);
    world.heartbeat(1, false);
    world.heartbeat(2, false);
    world.wait(1);
    assert!(world.image.broker(NodeId(3)).unwrap().fenced);
    assert!(world.partition("a", 0).leader.is_some());
    // With another disk.
    assert_eq!(world.register_with(3, -1, &[directory(3, 7)]), 0);
    assert!(world.partition("a", 0).leader.is_some());
}

#[test]
fn a_planned_stop_leaves_nothing_to_a_broker_that_died_as_it_stopped_itself() {
    let mut world = World::with_brokers(3);
    world.create_one(assigned("a", &[(0, &[1, 2, 3])]));
    world.heartbeat(3, true);
    for _ in 0..4 {
        world.heartbeat(1, true);
        world.heartbeat(2, true);
    }
    assert_ne!(world.partition("a", 0).isr, nodes(&[3]));
}

#[test]
fn a_broker_that_registers_and_is_not_heard_again_leaves_the_isr() {
    let mut world = left_by_all_at_once();
    let activate = |world: &mut World| {
        let config = Config::defaults(NodeId(2), ClusterId(Uuid::from_u128(1)));
        world.controller = Controller::activate(config, &world.image, world.now_ms);
    };
    activate(&mut world);
    let epoch = world.epoch(2);
    world.register(2, epoch);
    assert!(world.partition("a", 0).isr.contains(&NodeId(2)));
    activate(&mut world);
    let epoch = world.epoch(1);
    world.start(1, epoch);
    world.now_ms += SESSION_MS - 1;
    world.heartbeat(1, false);
    world.wait(1);
    assert!(world.partition("a", 0).isr.is_empty());
    let epoch = world.epoch(2);
    world.start(2, epoch);
    assert_eq!(world.partition("a", 0).leader, Some(NodeId(2)), "it had everything");
}

#[test]
fn whoever_was_last_in_sync_leads_again_though_it_was_shutting_down_when_it_ended() {
    let mut world = World::with_brokers(2);
    world.create_one(assigned("a", &[(0, &[1, 2])]));
    assert_eq!(world.alter_config(2, "a", &[("min.insync.replicas", 0, Some("2"))]), 0);
    assert_eq!(world.alter_isr("a", &[1]), 0);
    assert_eq!(world.partition("a", 0).eligible_leader_replicas, nodes(&[2]));
    world.heartbeat(1, true);
    world.now_ms += STAY_MS;
    world.heartbeat(1, true);
    world.start(2, -1);
    let partition = world.partition("a", 0);
    assert_eq!(
        (partition.leader, &partition.isr),
        (Some(NodeId(1)), &nodes(&[1])),
        "until it goes"
    );
    world.shut_down(1);
    assert_eq!(world.partition("a", 0).leader, None);
    world.start(1, -1);
    let partition = world.partition("a", 0);
    assert_eq!((partition.leader, &partition.isr), (Some(NodeId(1)), &nodes(&[1])));
    world.check_store();
}
