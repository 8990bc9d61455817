//! When leadership returns to the preferred leader.

use super::*;

const DELAY: &str = "ottla.leader.rebalance.delay.ms";
const INTERVAL: &str = "leader.imbalance.check.interval.seconds";

impl World {
    /// The leader of partition 0.
    pub(super) fn leader_id(&self, topic: &str) -> u32 {
        self.partition(topic, 0).leader.unwrap().0
    }

    fn restart_cleanly(&mut self, id: u32) {
        self.shut_down(id);
        self.start(id, self.epoch(id));
        for topic in ["a", "b", "c"] {
            self.settle(topic);
        }
    }

    /// The seconds until brokers 1, 2 and 3 lead topics a, b and c, if that takes at most `limit`.
    fn seconds_to_balance(&mut self, limit: u64) -> Option<u64> {
        (1..=limit).find(|_| {
            self.live(1_000, &[1, 2, 3]);
            ["a", "b", "c"].map(|topic| self.leader_id(topic)) == [1, 2, 3]
        })
    }
}

fn balanced(file: &[(&str, &str)]) -> World {
    let mut world = World::new();
    let file = file.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let config = Config { file, ..world.controller.config.clone() };
    world.controller = Controller::activate(config, &world.image, 0);
    for id in 1..=3 {
        world.start(id, -1);
    }
    for (topic, replicas) in [("a", [1, 2, 3]), ("b", [2, 3, 1]), ("c", [3, 1, 2])] {
        world.create_one(assigned(topic, &[(0, &replicas)]));
    }
    world
}

#[test]
fn leaders_return_soon_after_a_rolling_restart_that_changes_the_controller() {
    let mut world = balanced(&[]);
    for id in 1..=3 {
        world.restart_cleanly(id);
    }
    world.fail_over();
    assert_eq!(world.seconds_to_balance(60), Some(20));
    let index = world.image.applied_index();
    world.live(400_000, &[1, 2, 3]);
    assert_eq!(world.image.applied_index(), index);
}

#[test]
fn a_replica_that_keeps_leaving_the_isr_does_not_lead_early() {
    let mut world = balanced(&[]);
    world.restart_cleanly(1);
    for _ in 0..10 {
        assert_eq!(world.seconds_to_balance(10), None);
        assert_eq!(world.alter_isr("a", &[2, 3]), 0);
        world.settle("a");
    }
    assert_eq!(world.seconds_to_balance(60), Some(20));
}

#[test]
fn no_leadership_returns_to_a_broker_while_its_disk_is_faulty() {
    let mut world = balanced(&[]);
    world.restart_cleanly(1);
    // This outlasts the periodic check.
    for _ in 0..310 {
        world.beat(1, |mut request| {
            request
                .unknown_tagged_fields
                .insert(ottla_core::protocol::tags::FAULTY_DISK, Vec::new().into());
            request
        });
        world.live(1_000, &[2, 3]);
        assert_eq!(world.leader_id("a"), 2);
    }
    assert!(matches!(world.seconds_to_balance(60), Some(10..=20)));
}

#[test]
fn the_delay_doubles_while_a_replica_keeps_losing_its_leadership() {
    let mut world = balanced(&[]);
    for expected in [20, 35, 65] {
        world.restart_cleanly(1);
        assert_eq!(world.seconds_to_balance(100), Some(expected));
    }
    world.live(620_000, &[1, 2, 3]);
    world.restart_cleanly(1);
    assert!(world.seconds_to_balance(20).is_some());
}

#[test]
fn the_keys_of_kafka_keep_their_meaning() {
    let seconds = |file: &[(&str, &str)]| {
        let mut world = balanced(file);
        world.restart_cleanly(1);
        world.seconds_to_balance(310)
    };
    assert_eq!(seconds(&[("auto.leader.rebalance.enable", "false")]), None);
    assert_eq!(seconds(&[(INTERVAL, "2")]), Some(2));
    assert_eq!(seconds(&[(INTERVAL, "100")]), Some(100));
    assert_eq!(seconds(&[(INTERVAL, "100"), (DELAY, "3000")]), Some(4));
    assert_eq!(seconds(&[(DELAY, "-1")]), Some(300));
}
