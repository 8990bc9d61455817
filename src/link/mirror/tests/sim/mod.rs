//! A seeded simulation of one mirror partition, with models of the source and of the local log.
//!
//! A seed chooses which faults occur, and the order of all events. After the faults end, the mirror
//! must catch up, with an administrator who follows the advice of each stop. `world` has the
//! invariants, and `scenarios` has fixed histories. `OTTLA_SIM_SEED` replays one seed.

mod log;
mod scenarios;
mod source;
mod world;

use std::{collections::BTreeMap, ops::Range, panic::catch_unwind};

pub(crate) use log::{Entry, Log, data, produced, rewritten};
use ottla_core::base::{Planted, TopicId};
use rand::RngExt as _;

use self::world::World;
use crate::mirror::{
    Bug,
    machine::{Event, Route},
};

const STEPS: u32 = 1_200;
const PRODUCERS: i64 = 4;

type Coverage = BTreeMap<&'static str, u32>;

/// Something that may happen in a step, and its probability.
type Action = (f64, fn(&mut World));

const WORKLOAD: [Action; 7] = [
    (0.05, |world| {
        let (count, producer) =
            (world.rng.random_range(1..4), world.rng.random_range(0..2 * PRODUCERS));
        world.source.produce(count, (producer < PRODUCERS).then_some(producer), world.now_ms);
    }),
    (0.025, |world| {
        let (producer, is_commit) = (world.rng.random_range(0..PRODUCERS), world.rng.random());
        world.source.end_transaction(producer, is_commit, world.now_ms);
    }),
    (0.2, |world| world.source.commit()),
    (0.05, |world| world.handle(Event::Route(world.source.route()))),
    (0.02, World::resume),
    (0.7, World::step_network),
    (0.9, World::step_local),
];

/// Each run has a random subset.
const FAULTS: [Action; 11] = [
    (0.02, |world| {
        let (replica, retention_ms) =
            (world.rng.random_range(0..2), world.cleaning.delete_retention_ms);
        world.source.compact(replica, &mut world.rng, world.now_ms, retention_ms);
    }),
    (0.004, World::compact_locally),
    (0.006, |world| {
        let offset = world.local.end() + world.rng.random_range(-10..10);
        let offset = if world.rng.random_bool(0.2) { i64::MAX } else { offset };
        world.source.delete_before(world.rng.random_range(0..2), offset, world.rng.random());
    }),
    (0.008, |world| {
        let high_watermark = world.source.high_watermark - world.rng.random_range(0..8);
        world.source.elect(world.rng.random_range(0..2), high_watermark);
    }),
    (0.003, |world| {
        world.may_diverge = true;
        world.source.truncate(world.source.high_watermark - world.rng.random_range(0..30));
        if world.rng.random_bool(0.7) {
            world.source.elect(world.rng.random_range(0..2), i64::MAX);
        } else {
            world.is_connection_broken = true;
        }
    }),
    (0.0005, |world| {
        world.source.recreate();
        (world.may_diverge, world.is_connection_broken) =
            (true, world.source.topic_id == TopicId::NONE);
    }),
    (0.005, |world| {
        // The metadata names the topic's old ID until an administrator deletes the mirror.
        world.handle(Event::Route(world.source.route()));
        if world.machine.gone().is_none() {
            world.fail_over();
        }
    }),
    (0.005, World::bump_epoch),
    (0.003, |world| world.handle(Event::Route(Route::Paused))),
    (0.003, |world| world.handle(Event::Route(Route::Unknown))),
    // The link is down while the source continues.
    (0.003, |world| {
        for _ in 0..world.rng.random_range(20..200) {
            world.now_ms += 20;
            act(world, &WORKLOAD[..3]);
        }
    }),
];

fn act(world: &mut World, actions: &[Action]) {
    for (probability, action) in actions {
        if world.rng.random_bool(*probability) {
            action(world);
        }
    }
}

fn run(seed: u64, planted: Planted<Bug>) -> Coverage {
    let mut world = World::new(seed, !seed.is_multiple_of(4), planted);
    world.cleaning.delete_retention_ms = [0, 300, 3_000, 86_400_000][world.rng.random_range(0..4)];
    world.cleaning.has_delete_horizons = !seed.is_multiple_of(4);
    world.cleaning.is_compacted = seed.is_multiple_of(3);
    world.ignores_tombstones = !world.cleaning.is_compacted;
    world.has_faults = true;
    let faults: Vec<_> = FAULTS.into_iter().filter(|_| world.rng.random_bool(0.6)).collect();
    for _ in 0..STEPS {
        world.now_ms += world.rng.random_range(0..20);
        act(&mut world, &WORKLOAD);
        act(&mut world, &faults);
    }
    if world.rng.random_bool(0.2) {
        world.promote();
        return world.coverage;
    }
    // Markers for other producers would end a transaction that hangs in the mirror.
    for open in world.source.history.transactions().0 {
        world.source.end_transaction(open.producer_id.0, world.rng.random(), world.now_ms);
    }
    world.source.commit();
    for _ in 0..20 {
        assert!(world.settle(20_000), "the mirror does not catch up: {:?}", world.status());
        if world.machine.stop().is_none() {
            world.check_complete();
            return world.coverage;
        }
        if world.cleaning.is_compacted {
            // A whole copy must fit into it.
            world.cleaning.delete_retention_ms = 86_400_000;
        }
        world.resume();
    }
    panic!("the mirror keeps stopping: {:?}", world.status());
}

fn run_seeds(seeds: Range<u64>) -> Coverage {
    let only = std::env::var("OTTLA_SIM_SEED").ok().map(|seed| seed.parse().unwrap());
    let mut total = Coverage::new();
    for seed in only.map_or(seeds, |seed| seed..seed + 1) {
        let coverage = catch_unwind(|| run(seed, Planted::NONE));
        for (what, count) in coverage.unwrap_or_else(|_| panic!("OTTLA_SIM_SEED={seed} fails")) {
            *total.entry(what).or_default() += count;
        }
    }
    total
}

#[test]
fn a_mirror_equals_its_source_or_stops_at_the_right_offset() {
    let coverage = run_seeds(0..100);
    println!("{coverage:?}");
    for what in
        ["truncated", "diverged", "marker lost", "tombstones lost", "re-created", "abort in a skip"]
    {
        assert!(coverage.contains_key(what), "no run had: {what}");
    }
}

#[test]
fn a_seed_replays() {
    assert_eq!(run_seeds(7..10), run_seeds(7..10));
}

#[cfg(feature = "planted-bugs")]
#[test]
fn the_simulation_finds_each_planted_bug() {
    for (bug, name) in Bug::ALL {
        let found = (0..2_000).find(|seed| catch_unwind(|| run(*seed, Planted::one(bug))).is_err());
        let seed = found.unwrap_or_else(|| panic!("{name} was not found"));
        println!("{name}: seed {seed}");
        run(seed, Planted::NONE);
    }
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn many_seeds() {
        println!("{:?}", super::run_seeds(1_000..6_000));
    }
}
