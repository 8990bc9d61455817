//! The archivers and followers of three replicas against a faulty store, replayable from a seed.
//!
//! A run first checks the `invariants` under lost responses, late writes, outages, crashes, deposed
//! leaders and unclean elections. It then ends the faults, and checks that the archiver catches up.

mod cases;
mod cost;
mod damage;
mod following;
mod invariants;
mod lost_manifest;
mod model;
mod rebuild;
mod tails;
mod tails_cost;
mod world;

use std::{ops::Range, panic};

use ottla_core::base::Offset;
use rand::RngExt;

use self::{
    model::{Kind, RECORD_BYTES, transactions},
    world::{Fate, NODES, World, scrubbed, tiered},
};
use crate::tier::{
    Problem, Retention,
    bug::{Bug, IN_THIS_TEST},
};

const EVENTS: usize = 1_200;

fn random_world(seed: u64) -> World {
    let mut world = World::new(seed, if seed % 4 == 3 { scrubbed() } else { tiered() });
    let World { random, policy, .. } = &mut world;
    let mut limit =
        |most: i64| if random.random_bool(0.5) { random.random_range(0..most) } else { -1 };
    if !policy.is_copy {
        policy.total = Retention::new(limit(60_000), limit(80 * RECORD_BYTES as i64));
        policy.local = Some(Retention::new(limit(3_000), limit(10 * RECORD_BYTES as i64)));
        policy.lag = seed.is_multiple_of(7).then(|| Retention::new(1_000, limit(500)));
    }
    policy.upload_bytes = random.random_range(1..6) * RECORD_BYTES;
    policy.evicted_scrub_ms = (seed % 5 < 2).then_some(15_000);
    world.stores_age = seed % 11 < 6;
    world
}

fn random_record(world: &mut World) -> Kind {
    let (key, producer) = (world.random.random_range(0..6), world.random.random_range(0..2));
    match (world.policy.is_copy, world.random.random_range(0..10)) {
        (true, 0..3) => Kind::Tombstone { key },
        (false, 0..3) => Kind::Transactional { producer },
        (false, 3..6) => Kind::Marker { producer, is_abort: key < 3 },
        _ => Kind::Value { key },
    }
}

fn random_event(world: &mut World, unclean_max: u32, is_down: &mut bool) {
    let node = world.random.random_range(0..NODES);
    let fate = match world.random.random_range(0..20) {
        0..10 if *is_down => Fate::IsLate,
        _ if *is_down => Fate::Fails,
        0 => Fate::Fails,
        1 => Fate::LosesResponse,
        2 => Fate::IsLate,
        _ => Fate::Succeeds,
    };
    match world.random.random_range(0..1_000) {
        0..400 => drop(world.step(world.leader, fate)),
        400..560 => drop(world.step(node, fate)),
        560..660 => {
            let kind = random_record(world);
            world.append(kind);
        }
        660..710 => {
            let followers: Vec<_> = (0..NODES).filter(|_| world.random.random_bool(0.2)).collect();
            world.commit(&followers);
        }
        710..720 => world.follow(node),
        720..770 => world.roll(node),
        770..795 if world.policy.is_copy => world.compact(node),
        770..848 => world.evict(node),
        848..850 => {
            let end = world.nodes[node].log.end();
            world.nodes[node].surplus_end = Offset(world.random.random_range(0..=end));
            world.wake();
        }
        850..855 => {
            let evicted_end = world.log().local_start();
            let offset = world.random.random_range(0..=evicted_end);
            world.fail_read(node, offset);
        }
        855..950 => {
            let ms = world.random.random_range(1..1_200);
            world.pass(ms);
        }
        950..970 if !world.late.is_empty() => {
            let write = world.late.swap_remove(world.random.random_range(0..world.late.len()));
            world.apply(write);
        }
        970..980
            if world.nodes[node].is_in_sync || world.checker.unclean_elections < unclean_max =>
        {
            // A quorum recovery also raises the generation.
            world.fence.generation += u64::from(world.random.random_bool(0.1));
            world.elect(node);
        }
        980..983 if node != world.leader => world.crash(node),
        983..985 if !world.policy.is_copy => {
            let committed = world.log().high_watermark;
            let to = world.random.random_range(0..=committed).max(world.log().start);
            world.log().start = to;
            world.checker.deleted_below = world.checker.deleted_below.max(to);
        }
        985..993 => *is_down = !*is_down && node == 0,
        993..996 => world.now.is_trusted = !world.now.is_trusted || node > 0,
        996..998 => {
            world.nodes[node].lacks_space ^= true;
            world.wake();
        }
        998.. => {
            world.policy.uploads ^= true;
            world.wake();
        }
        _ => {}
    }
}

fn simulate(seed: u64) {
    let (mut world, mut is_down) = (random_world(seed), false);
    for _ in 0..EVENTS {
        random_event(&mut world, [0, 1, u32::MAX][(seed % 3) as usize], &mut is_down);
        world.check_no_loss();
    }
    check_catches_up(world);
}

fn check_catches_up(mut world: World) {
    (world.now.is_trusted, world.policy.uploads) = (true, true);
    for producer in transactions(&world.log().records).1.into_keys() {
        world.append(Kind::Marker { producer, is_abort: producer == 0 });
    }
    world.append(Kind::Value { key: 0 });
    world.commit(&[0, 1, 2]);
    for write in std::mem::take(&mut world.late) {
        world.apply(write);
    }
    world.wake();
    world.run(40_000);
    let (status, log) = (world.status(), world.snapshot(world.leader));
    match status.problem {
        // The leader of another history has deleted them.
        Some(Problem::Missing(gap))
            if gap.start.0 < world.checker.deleted_below && world.checker.unclean_elections > 1 => {
        }
        problem => assert_eq!(problem, None, "the archiver catches up"),
    }
    let uploaded = world.manifest().map_or(log.start, |it| it.end_offset.max(log.start));
    assert_eq!((uploaded, status.lag_bytes), (log.end, 0), "the archiver catches up");
    if let Some(manifest) = world.manifest().filter(|manifest| manifest.is_copy) {
        assert!(manifest.bytes() <= log.bytes() * 3 / 2, "a copy stays bounded");
    } else if let Some(limit) =
        world.policy.total.bytes.filter(|_| world.checker.unclean_elections == 0)
    {
        let retained = log.end.since(log.start) as u64 * RECORD_BYTES;
        assert!(retained <= limit + world.policy.upload_bytes, "retention catches up");
    }
}

/// The first seed that violates an invariant, with the message.
fn first_violation(seeds: Range<u64>, simulate: fn(u64)) -> Option<(u64, String)> {
    seeds.into_iter().find_map(|seed| {
        let panic = panic::catch_unwind(|| simulate(seed)).err()?;
        let text = panic.downcast_ref::<&str>().map(ToString::to_string);
        Some((seed, text.or_else(|| panic.downcast_ref().cloned()).unwrap_or_default()))
    })
}

#[test]
fn a_few_seeds_keep_the_invariants() {
    assert_eq!(first_violation(0..12, simulate), None);
}

#[test]
fn planted_bugs_are_found() {
    for (bug, invariant) in [
        (Bug::EvictBeforeCommit, "no evicted record is lost"),
        (Bug::SkipReconciliation, "no wrong"),
        (Bug::UnknownIsFailed, "listed objects exist"),
        (Bug::CountTwice, "nothing expires early"),
    ] {
        IN_THIS_TEST.set(Some(bug));
        let found = first_violation(0..100, simulate);
        IN_THIS_TEST.set(None);
        assert!(
            found.as_ref().is_some_and(|(_, text)| text.contains(invariant)),
            "{bug:?}: {found:?}"
        );
    }
}

/// An unclean leader had deleted the offsets at which its log differed from the manifest.
#[test]
fn a_divergence_below_the_log_start_leaves_no_wrong_record() {
    simulate(461);
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn a_thousand_seeds_keep_the_invariants() {
        assert_eq!(super::first_violation(0..1_000, super::simulate), None);
    }
}
