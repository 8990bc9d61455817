//! The order and the limits of the balancer's moves.

use std::sync::atomic::Ordering;

use ottla_logging::CapturedLogs;

use super::*;

const LIMIT: &str = "ottla.balancer.concurrent.moves";
const WINDOW: &str = "ottla.balancer.max.inflight.bytes";
const GIB: u64 = 1 << 30;

impl World {
    /// Creates `count` topics of one partition on `replicas`, whose leader reports `gib` for each.
    fn create_sized(&mut self, prefix: &str, count: usize, replicas: &[i32], gib: u64) {
        for name in (0..count).map(|number| format!("{prefix}{number}")) {
            self.create_unpinned(&name, replicas);
            let leader = replicas[0] as u32;
            assert_eq!(self.report(leader, self.epoch(leader), &[(&name, gib)], ROOM), 0);
        }
    }

    fn unregister(&mut self, id: i32) {
        let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(id));
        self.submit(Request::UnregisterBroker(request));
    }

    /// The topics that are being reassigned.
    fn moving(&self) -> Vec<String> {
        let topics = self.image.topics();
        let moving = topics.filter(|topic| topic.partitions.values().any(|p| p.is_reassigning()));
        let mut names: Vec<_> = moving.map(|topic| topic.name.to_string()).collect();
        names.sort();
        names
    }

    fn complete(&mut self, topic: &str) {
        let partition = self.partition(topic, 0);
        let all = partition.isr.iter().chain(&partition.adding_replicas);
        self.alter_isr(topic, &all.map(|id| id.0).collect::<Vec<_>>());
        assert!(!self.partition(topic, 0).is_reassigning());
    }

    /// Ticks when the controller asks for it, as the driver does, for one second.
    fn run_a_second(&mut self) {
        let end_ms = self.now_ms + 1_000;
        while let Some(due_ms) = self.controller.next_tick_ms().filter(|due| *due <= end_ms) {
            self.wait(due_ms.saturating_sub(self.now_ms).max(10));
        }
        self.now_ms = self.now_ms.max(end_ms);
    }
}

/// Brokers 1 and 2 have reported their space, and broker 3 was unregistered with these replicas.
fn after_losing_a_broker(count: usize, gib: u64, settings: &[(&str, &str)]) -> World {
    let mut world = World::with_brokers(3);
    settings.iter().for_each(|(key, value)| world.set_for_all(key, value));
    world.create_sized("t", count, &[1, 3], gib);
    world.live(100, &[1, 2]);
    world.unregister(3);
    world.run_a_second();
    world
}

#[test]
fn small_replicas_are_restored_without_waiting_for_a_scan() {
    let mut world = after_losing_a_broker(140, 0, &[]);
    let moving = world.moving();
    assert_eq!(moving.len(), 128);
    assert_eq!(world.controller.config.planned_moves.load(Ordering::Relaxed), 12);
    world.complete(&moving[0]);
    world.run_a_second();
    assert_eq!(world.moving().len(), 128, "a move that ends starts the next");
    for _ in 0..2 {
        world.moving().iter().for_each(|topic| world.complete(topic));
        world.run_a_second();
    }
    assert_eq!(world.image.replica_count(NodeId(3)), 0);
}

#[test]
fn moves_are_limited_by_their_bytes_and_by_the_configured_count() {
    let window = (10 * GIB).to_string();
    let started = |gib, settings| after_losing_a_broker(8, gib, settings).moving().len();
    let (by_bytes, by_count) = ([(WINDOW, &*window)], [(WINDOW, &*window), (LIMIT, "1")]);
    assert_eq!(started(3, &by_bytes), 3);
    assert_eq!(started(100, &by_bytes), 2, "a replica counts as at most half of the window");
    assert_eq!(started(3, &by_count), 1);
}

#[test]
fn the_partitions_with_the_fewest_replicas_in_sync_are_repaired_first() {
    let mut world = World::with_brokers(4);
    world.set_for_all(LIMIT, "2");
    world.create_sized("a", 3, &[1, 2, 4], 0);
    world.create_sized("b", 2, &[1, 4], 0);
    world.create_sized("c", 3, &[1, 2, 4], 0);
    world.live(100, &[1, 2, 3]);
    world.unregister(4);
    world.run_a_second();
    assert_eq!(world.moving(), ["b0", "b1"]);
}

/// Broker 2 is receiving two large replicas for balance when broker 3 is lost.
fn repair_during_balancing(limit: &str) -> World {
    let mut world = World::with_brokers(3);
    world.set_for_all(LIMIT, limit);
    world.create_sized("large", 8, &[1], 10);
    for number in 0..4 {
        world.create_one(assigned(&format!("pinned{number}"), &[(0, &[3])]));
    }
    world.create_one(assigned("lost", &[(0, &[1, 3])]));
    assert_eq!(world.report(1, world.epoch(1), &[("lost", 10)], ROOM), 0);
    world.live(31_000, &[1, 2, 3]);
    assert_eq!(world.moving().len(), 2);
    world.unregister(3);
    world.run_a_second();
    world
}

#[test]
fn a_repair_does_not_wait_for_balancing_moves() {
    let moving = repair_during_balancing("1000").moving();
    assert_eq!((moving.len(), &*moving[2]), (3, "lost"));

    let world = repair_during_balancing("2");
    let moving = world.moving();
    assert_eq!((moving.len(), &*moving[1]), (2, "lost"), "one is cancelled to keep the limit");
    world.check_store();
}

#[test]
fn a_reassignment_by_an_operator_does_not_delay_a_repair() {
    let mut world = World::with_brokers(3);
    world.set_for_all(LIMIT, "1");
    world.create_sized("t", 2, &[1, 3], 0);
    assert_eq!(world.reassign("t0", 0, Some(&[1, 2])), 0);
    world.live(100, &[1, 2]);
    world.unregister(3);
    world.run_a_second();
    assert_eq!(world.moving(), ["t0", "t1"]);
}

#[test]
fn stuck_moves_block_only_their_own_pair_of_brokers_and_are_logged_by_name() {
    let logs = CapturedLogs::warnings_of("ottla_controller");
    let mut world = World::with_brokers(4);
    // Broker 3 is the only target. The moves from broker 1 never complete.
    world.create_sized("a", 3, &[1, 2, 4], 1);
    world.create_sized("b", 1, &[2, 1, 4], 1);
    world.live(100, &[1, 2, 3]);
    world.unregister(4);
    world.live(30_000, &[1, 2, 3]);
    assert_eq!(world.moving(), ["a0", "a1"]);
    world.live(120_000, &[1, 2, 3]);
    assert_eq!(world.moving(), ["a0", "a1", "b0"]);
    assert_eq!(logs.text().matches("topic=a0 ").count(), 1, "{}", logs.text());
}

#[test]
fn a_completed_move_uses_up_space_before_the_next_report() {
    let mut world = World::with_brokers(3);
    world.create_sized("t", 4, &[1, 3], 10);
    world.rooms.insert(2, 25 * GIB);
    world.live(100, &[1, 2]);
    world.unregister(3);
    for _ in 0..4 {
        world.run_a_second();
        world.moving().iter().for_each(|topic| world.complete(topic));
    }
    assert_eq!(world.image.replica_count(NodeId(2)), 2);
}

#[test]
fn a_queued_move_is_dropped_if_its_premises_change() {
    let changes: [fn(&mut World); 4] = [
        |world| world.set_for_all("ottla.balancer.enable", "false"),
        |world| assert_eq!(world.report(2, world.epoch(2), &[], 0), 0),
        |world| {
            assert_eq!(world.alter_config(4, "2", &[("ottla.broker.drain", 0, Some("true"))]), 0);
        },
        |world| assert_eq!(world.reassign("t1", 0, Some(&[1])), 0),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut world = after_losing_a_broker(2, 0, &[(LIMIT, "1")]);
        change(&mut world);
        world.complete("t0");
        world.run_a_second();
        assert_eq!(world.moving(), [""; 0], "{number}");
    }
}

#[test]
fn a_new_controller_counts_the_moves_of_its_predecessor() {
    let mut world = after_losing_a_broker(4, 0, &[(LIMIT, "2")]);
    world.fail_over();
    world.live(35_000, &[1, 2]);
    assert_eq!(world.moving(), ["t0", "t1"]);
    world.complete("t0");
    world.run_a_second();
    assert_eq!(world.moving(), ["t1", "t2"]);
}

fn set_rack(world: &mut World, id: u32, rack: Option<&str>) {
    let mut record = world.image.broker(NodeId(id)).unwrap().to_record();
    record.rack = rack.map(str::to_owned);
    world.apply(&[Batch::new(vec![record.into()])]);
}

/// Three brokers, of which `ids` have no rack, and the topic `a` on the first two.
fn without_racks(ids: &[u32]) -> World {
    let mut world = World::with_brokers(3);
    for id in ids {
        set_rack(&mut world, *id, None);
    }
    world.create_unpinned("a", &[1, 2]);
    world
}

fn reaches_third_broker(world: &mut World, within_ms: u64) -> bool {
    world.live(within_ms, &[1, 2, 3]);
    world.partition("a", 0).replicas.contains(&NodeId(3))
}

#[test]
fn brokers_without_a_rack_count_as_one_rack() {
    assert!(reaches_third_broker(&mut without_racks(&[1, 2]), 40_000));
}

#[test]
fn the_spread_waits_for_a_limited_time_while_brokers_gain_racks() {
    for (rack_of_others, wait_ms) in [(Some("a"), 40_000), (None, 560_000)] {
        let mut world = without_racks(&[1, 2, 3]);
        assert!(!reaches_third_broker(&mut world, 40_000));
        set_rack(&mut world, 3, Some("b"));
        assert!(!reaches_third_broker(&mut world, 120_000));
        set_rack(&mut world, 1, rack_of_others);
        set_rack(&mut world, 2, rack_of_others);
        assert!(reaches_third_broker(&mut world, wait_ms), "{rack_of_others:?}");
    }
}
