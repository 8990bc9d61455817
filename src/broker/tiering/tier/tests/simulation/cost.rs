//! Counts the requests of three replicas of a quiet tiered partition, with the default settings.
//!
//! `docs/reference/object-store.md` has these counts.

use ottla_core::config::{BrokerLayers, RemoteConfig, RemoteTopicConfig, TopicLayers};

use super::{
    model::Kind,
    world::{Fate, NODES, World},
};
use crate::tier::*;

const HOURS: u64 = 3;

/// The writes and the reads per hour, after the first hour.
fn count(record_every_s: Option<u64>, local_retention_ms: i64) -> (u64, u64) {
    let broker = BrokerLayers::DEFAULTS;
    let mut topic = RemoteTopicConfig::resolve(TopicLayers { topic: &(), broker });
    topic.local_retention_ms = local_retention_ms;
    let policy = Policy::tiered(&RemoteConfig::resolve(broker), &topic, (-1, -1), 30_000);
    let (mut world, mut before) = (World::new(0, policy), (0, 0));
    world.shape = Shape::default();
    world.elect(0);
    for second in (0..(HOURS + 1) * 3_600).step_by(10) {
        if second == 3_600 {
            before = (world.writes, world.requests);
        }
        if second == 0 || record_every_s.is_some_and(|every| second % every == 0) {
            world.append(Kind::Value { key: 0 });
            world.commit(&[0, 1, 2]);
        }
        world.wake();
        for node in 0..NODES {
            while world.step(node, Fate::Succeeds) {}
        }
        world.evict(0);
        world.pass(10_000);
    }
    if local_retention_ms > 0 {
        let log = world.log();
        assert!(log.end() - log.local_start() <= 10, "the leader still evicts");
    }
    let writes = world.writes - before.0;
    (writes / HOURS, (world.requests - before.1 - writes) / HOURS)
}

#[test]
fn a_thousand_quiet_partitions_cost_under_100_dollars_a_month() {
    let counts = [count(None, -2), count(Some(20), -2), count(Some(120), 60_000)];
    for ((writes, reads), most) in counts.into_iter().zip([(0, 0), (12, 0), (18, 12)]) {
        assert!(writes <= most.0 && reads <= most.1, "{counts:?}");
        let dollars = 30.0 * 24.0 * (writes as f64 * 0.005 + reads as f64 * 0.000_4);
        assert!(dollars < 100.0, "{dollars}");
    }
}
