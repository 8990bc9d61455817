//! Lost, damaged and rolled-back manifests: only the current leader writes its own again.

use bytes::Bytes;
use ottla_core::base::Offset;
use rand::{RngExt, seq::IndexedRandom};

use super::{
    EVENTS, check_catches_up, first_violation, random_event, random_world,
    world::{Fate, NODES, World, scrubbed, tiered},
};
use crate::tier::{
    bug::{Bug, IN_THIS_TEST},
    follower::Rescue,
    tests::format::PLACE,
    *,
};

const ALL: &[usize] = &[0, 1, 2];

impl World {
    /// Changes the stored manifest as a failing store or an operator would.
    pub(super) fn tamper(&mut self, content: Option<Bytes>) {
        match content {
            Some(bytes) => self.objects.insert(PLACE.manifest_key(), (bytes, self.random.random())),
            None => self.objects.remove(&PLACE.manifest_key()),
        };
    }

    /// Runs only the leader, with faults, until the store has a current manifest.
    fn run_until_rewritten(&mut self) {
        for step in 0..20_000 {
            if step == 10_000 {
                // A new leader that replaces its copy first waits for the high watermark.
                self.commit(&[]);
            }
            let stored = self.objects.get(&PLACE.manifest_key());
            if stored.and_then(|it| Manifest::decode(PLACE, &it.0).ok()) == self.checker.stored {
                return;
            }
            let faults = [Fate::Fails, Fate::LosesResponse, Fate::IsLate];
            let fate = faults.get(self.random.random_range(0..12)).unwrap_or(&Fate::Succeeds);
            if !self.step(self.leader, *fate) {
                self.pass(500);
            }
        }
        panic!("a lost manifest is written again: {:?}", self.nodes[self.leader].leads);
    }

    /// Runs the leader and then its predecessors, which no other event gives so many steps in a row.
    fn run_deposed(&mut self) {
        for node in (self.leader..).take(NODES).map(|node| node % NODES) {
            for _ in 0..30 {
                let is_lost = node != self.leader && self.random.random_ratio(1, 3);
                if self.nodes[node].leads.is_none() {
                    break;
                }
                if !self.step(node, if is_lost { Fate::LosesResponse } else { Fate::Succeeds }) {
                    self.pass(500);
                }
            }
        }
    }
}

/// Every leader's reads of the manifest are damaged at times, also those of deposed ones.
fn simulate(seed: u64) {
    let (mut world, mut is_down, mut older) = (random_world(seed), false, Vec::new());
    (world.policy.scrub, world.damage.hits_manifest_reads) = (scrubbed().scrub, true);
    for _ in 0..EVENTS {
        random_event(&mut world, [0, 1, u32::MAX][(seed % 3) as usize], &mut is_down);
        if world.random.random_ratio(1, 100) {
            world.run_deposed();
        }
        if world.random.random_ratio(1, 100)
            && world.checker.unclean_elections < 2
            && let Some(known) = world.status().manifest.filter(|it| it.writer == world.fence)
        {
            let choices = [None, Some("damaged".into()), older.choose(&mut world.random).cloned()];
            let content = choices.choose(&mut world.random).unwrap().clone();
            world.tamper(content);
            world.run_until_rewritten();
            older.push(known.encode());
        }
        world.check_no_loss();
    }
    check_catches_up(world);
}

/// A leader that has evicted offsets 0 to 7, and the manifest that ended at 4.
pub(super) fn evicted() -> (World, Bytes) {
    let mut world = World::new(0, tiered());
    world.produce(4, ALL);
    world.run(1_000);
    let older = world.manifest().unwrap().encode();
    world.produce(4, ALL);
    world.run(1_000);
    assert_eq!(world.log().local_start(), 8);
    (world, older)
}

#[test]
fn a_few_seeds_with_lost_manifests_keep_the_invariants() {
    assert_eq!(first_violation(0..8, simulate), None);
}

#[test]
fn a_rewrite_by_a_deposed_leader_is_found() {
    IN_THIS_TEST.set(Some(Bug::RewriteUnconfirmed));
    let found = first_violation(0..200, simulate);
    IN_THIS_TEST.set(None);
    assert!(found.as_ref().is_some_and(|(_, text)| text.contains("fences never")), "{found:?}");
}

#[test]
fn the_next_commit_restores_the_manifest_and_uploads_nothing_twice() {
    for content in [None, Some("damaged".into()), Some(evicted().1)] {
        let (mut world, _) = evicted();
        world.tamper(content);
        world.produce(4, ALL);
        world.run(1_000);
        assert_eq!(world.ranges(), [(0, 4), (4, 8), (8, 12)]);
        assert_eq!((world.unlisted(), world.status().problem), (0, None));
    }
}

#[test]
fn chunks_that_are_lost_with_the_manifest_are_uploaded_again_from_the_log() {
    for (lost, is_rolled_back) in [(2..3, false), (3..4, false), (2..4, false), (2..4, true)] {
        let (mut world, older) = evicted();
        world.policy.local = Some(Retention::default());
        world.produce(8, ALL);
        world.run(1_000);
        let keys = |world: &World| -> Vec<String> {
            let chunks = world.chunks_of(&world.manifest().unwrap());
            chunks.iter().map(|chunk| chunk.object.chunk_key(PLACE)).collect()
        };
        let lost = keys(&world)[lost].to_vec();
        world.damage.keys.extend(lost.clone());
        world.tamper(is_rolled_back.then_some(older));
        world.produce(4, ALL);
        world.run(20_000);
        assert_eq!((world.ranges().len(), world.status().problem), (5, None));
        assert!(!keys(&world).iter().any(|key| lost.contains(key)));
        let archiver = &world.nodes[0].leads.as_ref().unwrap().archiver;
        assert!(archiver.covered() <= Offset(8), "an eviction needs another read");
        assert!(!archiver.is_retrying(world.now));
    }
}

#[test]
fn a_follower_keeps_the_last_copy_of_chunks_that_were_lost_with_the_manifest() {
    let (mut world, older) = evicted();
    world.roll(1);
    world.evict(1);
    world.produce(4, ALL);
    world.roll(1);
    world.run(1_000);
    assert_eq!(world.log().local_start(), 12);
    let lost = world.chunks_of(&world.manifest().unwrap())[2];
    world.damage.keys.insert(lost.object.chunk_key(PLACE));
    world.tamper(Some(older));
    world.produce(4, ALL);
    world.run(20_000);
    world.evict(1);
    assert_eq!((world.ranges().len(), world.nodes[1].log.local_start()), (4, 8));
    assert_eq!(world.status().problem.map(|it| it.label()), Some("missing"));
}

#[test]
fn a_manifest_that_returns_after_a_rollback_is_no_new_verification() {
    for is_rewritten in [false, true] {
        let (mut world, older) = evicted();
        world.produce(4, ALL);
        world.commit(ALL);
        world.roll(1);
        world.run(1_000);
        let current = world.manifest().unwrap();
        // The leader's samples do not include this chunk.
        let lost = world.chunks_of(&current)[1];
        world.damage.keys.insert(lost.object.chunk_key(PLACE));
        world.pass(if is_rewritten { 0 } else { 2 * 3_600_000 });
        world.tamper(Some(older));
        world.evict(1);
        if is_rewritten {
            world.produce(4, ALL);
            world.run(20_000);
        } else {
            world.tamper(Some(current.encode()));
        }
        world.run_follower(1, 2_000);
        assert!(world.nodes[1].log.local_start() <= 4, "{is_rewritten}");
    }
}

#[test]
fn a_partition_without_records_stores_its_end_offset_again() {
    let (mut world, _) = evicted();
    world.objects.clear();
    world.checker.stored = None;
    world.checker.listed.clear();
    world.policy.total = Retention::new(1_000, -1);
    world.wake();
    world.run(60_000);
    assert_eq!(world.manifest().map(|it| (it.start_offset.0, it.end_offset.0)), Some((8, 8)));
}

#[test]
fn a_copy_that_is_emptied_before_its_first_upload_stores_its_end_offset() {
    let mut world = World::new(0, scrubbed());
    world.produce(1, ALL);
    (world.log().start, world.checker.deleted_below) = (1, 1);
    world.run(10_000);
    assert_eq!(world.manifest().unwrap().end_offset, Offset(1));
}

#[test]
fn an_idle_leader_notices_the_manifest_that_an_operator_puts_back_over_a_gap() {
    let (mut world, older) = evicted();
    let (newest, mut older) = (world.manifest().unwrap(), Manifest::decode(PLACE, &older).unwrap());
    // After a truncation, uploads do not wait for missing records.
    let garbage = Garbage::Chunk(newest.chunks[1].object);
    older.superseded.push(Dropped { at_ms: 0, garbage });
    world.checker.expects_gap = true;
    world.elect(0);
    for (manifest, has_problem) in [(older, true), (newest, false)] {
        world.tamper(Some(manifest.encode()));
        world.checker.stored = None;
        world.run(60_000);
        assert_eq!(world.status().problem.is_some(), has_problem);
    }
}

#[test]
fn a_scrub_that_is_always_due_does_not_stop_the_eviction() {
    let (mut world, _) = evicted();
    world.policy.scrub = scrubbed().scrub;
    world.produce(4, ALL);
    for _ in 0..100 {
        world.step(0, Fate::Succeeds);
        world.pass(30_000);
        world.evict(0);
    }
    assert_eq!(world.log().local_start(), 12);
}

#[test]
fn a_lost_manifest_is_reported_if_its_chunks_are_lost_too() {
    let (mut world, _) = evicted();
    let intact = std::mem::take(&mut world.objects);
    world.produce(4, ALL);
    world.run(20_000);
    assert_eq!(world.status().problem, Some(Problem::Missing(Offset(0)..Offset(8))));
    assert!(world.manifest().is_none() && world.log().start == 0);
    world.objects.extend(intact);
    world.run(40_000);
    assert_eq!((world.ranges().len(), world.status().problem), (3, None));
}

#[test]
fn an_operator_can_replace_a_manifest_that_a_new_leader_found_rolled_back() {
    let (mut world, older) = evicted();
    let newest = world.manifest().unwrap();
    world.checker.expects_gap = true;
    world.elect(0);
    let missing = Problem::Missing(Offset(4)..Offset(8));
    world.damage_chunk(4);
    for (content, problem) in [(older, Some(missing)), (newest.encode(), None)] {
        world.damage.keys.retain(|_| problem.is_some());
        world.tamper(Some(content));
        world.checker.stored = None;
        world.run(40_000);
        let lost = world.snapshot(1).lost_by(&world.manifest().unwrap(), world.fence);
        assert_eq!(lost, problem.as_ref().map(|_| Offset(4)));
        assert_eq!(world.status().recovery_point_ms(1).is_none(), problem.is_some());
        assert_eq!(world.status().problem, problem);
    }
    assert_eq!(world.ranges(), [(0, 4), (4, 8)]);
}

#[test]
fn a_manifest_from_before_the_loss_of_the_directory_is_older_despite_its_revision() {
    for uploads in 1..16 {
        let policy =
            Policy { local: Some(Retention::default()), upload_bytes: 1 << 20, ..tiered() };
        let mut world = World::new(0, policy);
        let upload = |world: &mut World| {
            world.produce(1, ALL);
            world.run(10_000);
        };
        (0..uploads).for_each(|_| upload(&mut world));
        let backup = std::mem::take(&mut world.objects);
        world.checker.stored = None;
        world.checker.listed.clear();
        upload(&mut world);
        world.policy.local = tiered().local;
        upload(&mut world);
        assert_eq!(world.log().local_start(), uploads + 2);
        world.objects.extend(backup);
        upload(&mut world);
        let end = world.manifest().unwrap().end_offset;
        assert_eq!((end.0, world.status().problem), (uploads + 3, None));
    }
}

#[test]
fn a_store_that_damages_every_manifest_gets_few_requests_and_is_reported() {
    let (mut world, _) = evicted();
    world.produce(4, ALL);
    let (before, until_ms) = (world.requests, world.now.monotonic_ms + 600_000);
    while world.now.monotonic_ms < until_ms {
        if world.objects[&PLACE.manifest_key()].0 != "damaged" {
            world.tamper(Some("damaged".into()));
        }
        if !world.step(0, Fate::Succeeds) {
            world.evict(0);
            world.pass(250);
        }
        assert!(world.requests - before < 200);
    }
    let status = world.status();
    assert_eq!((status.recovery_point_ms(1), world.log().local_start()), (None, 8));
    assert_eq!(status.problem, Some(Problem::UnwrittenManifest));
}

#[test]
fn a_damaged_log_does_not_hide_the_loss_of_its_manifest() {
    let mut world = World::new(0, scrubbed());
    world.produce(4, ALL);
    world.nodes[0].is_damaged = true;
    world.run(60_000);
    assert_eq!(world.manifest(), None);
    world.nodes[0].is_damaged = false;
    world.run(40_000);
    assert_eq!(world.ranges(), [(0, 4)]);
}

#[test]
fn a_follower_takes_over_an_empty_directory_only_after_an_upload_was_due() {
    for (lag, expected_s) in [(None, Some(12)), (Some(Retention::new(1_000, -1)), None)] {
        let (mut world, mut rescue) = (evicted().0, Rescue::default());
        let (epoch, log) = (world.fence.leader_epoch, world.snapshot(1));
        let policy = Policy { lag, ..tiered() };
        rescue.handle_empty_directory(log.start, epoch, &policy, world.now);
        world.pass(60_000);
        rescue.handle_store_failure();
        let requested_s = (0..100).find(|_| {
            world.pass(1_000);
            rescue.handle_empty_directory(log.start, epoch, &policy, world.now);
            rescue.is_due(epoch, &log, &policy)
        });
        assert_eq!(requested_s, expected_s);
    }
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn a_thousand_seeds_with_lost_manifests_keep_the_invariants() {
        assert_eq!(super::first_violation(0..1_000, super::simulate), None);
    }
}
