//! Brokers that are fenced repeatedly.

use super::*;

impl World {
    /// Fences a broker as the failure detector does.
    fn fence(&mut self, id: u32) {
        self.fence_together(&[id]);
        assert!(self.image.broker(NodeId(id)).unwrap().fenced);
    }

    /// Sends heartbeats until the broker is unfenced. Returns how long that took.
    fn hold_ms(&mut self, id: u32) -> u64 {
        let since_ms = self.now_ms;
        while self.heartbeat(id, false).1 {
            self.now_ms += 500;
        }
        self.now_ms - since_ms
    }

    fn flap(&mut self, id: u32, times: usize) -> Vec<u64> {
        let once = |_| {
            self.fence(id);
            self.hold_ms(id)
        };
        (0..times).map(once).collect()
    }

    /// Leaves the broker fenced and held.
    fn hold(&mut self, id: u32) {
        self.flap(id, 4);
        self.fence(id);
        assert!(self.heartbeat(id, false).1);
    }
}

#[test]
fn the_hold_doubles_up_to_its_limit_and_ends_after_a_stable_minute() {
    let mut world = World::with_brokers(3);
    assert_eq!(world.flap(3, 9), [0, 0, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000]);
    assert_eq!(world.flap(2, 1), [0]);
    world.now_ms += 60_000;
    assert_eq!(world.flap(3, 3), [0, 0, 1_000]);
}

#[test]
fn expired_leases_count_as_well() {
    let mut world = World::with_brokers(2);
    let mut holds = Vec::new();
    for _ in 0..3 {
        world.now_ms += SESSION_MS;
        world.heartbeat(1, false);
        world.wait(0);
        holds.push(world.hold_ms(2));
    }
    assert_eq!(holds, [0, 0, 1_000]);
}

#[test]
fn a_limit_of_zero_disables_damping() {
    let mut world = World::with_brokers(2);
    let file = &mut world.controller.config.file;
    file.insert("ottla.broker.unfence.backoff.max.ms".to_owned(), "0".to_owned());
    assert_eq!(world.flap(2, 5), [0; 5]);
}

#[test]
fn restarts_are_never_delayed() {
    let mut world = World::with_brokers(3);
    world.hold(3);
    for previous_epoch in [world.epoch(3), -1, -1, -1] {
        // Asserts that the first heartbeat unfences it.
        world.start(3, previous_epoch);
        world.fence(3);
    }
}

#[test]
fn the_only_possible_leader_of_a_partition_is_never_held() {
    let mut world = World::with_brokers(2);
    world.create_one(assigned("t", &[(0, &[2])]));
    assert_eq!(world.flap(2, 5), [0; 5]);
    assert_eq!(world.partition("t", 0).leader, Some(NodeId(2)));
}

#[test]
fn the_only_broker_is_never_held() {
    assert_eq!(World::with_brokers(1).flap(1, 5), [0; 5]);
}

#[test]
fn a_hold_ends_when_writes_need_the_broker() {
    for is_controlled in [false, true] {
        let mut world = World::with_brokers(3);
        let topic = assigned("t", &[(0, &[1, 2, 3])]);
        world.create_one(with_config(topic, "min.insync.replicas", Some("2")));
        world.hold(3);
        if is_controlled {
            world.heartbeat(2, true);
        } else {
            world.fence(2);
        }
        assert_eq!(world.hold_ms(3), 0);
    }
}
