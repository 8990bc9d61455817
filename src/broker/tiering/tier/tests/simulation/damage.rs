//! Damaged objects: no record is evicted for one, and the leader uploads its records again.
//!
//! A damaged object keeps its bytes, so that the other invariants still check what it should contain.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use ottla_core::base::Offset;
use rand::{RngExt, seq::IteratorRandom};

use super::{
    EVENTS, first_violation,
    model::{Kind, transactions},
    random_event, random_world,
    world::{Fate, World, scrubbed, tiered},
};
use crate::tier::{
    bug::{Bug, IN_THIS_TEST},
    follower::Rescue,
    tests::format::PLACE,
    *,
};

#[derive(Debug, Default)]
pub(super) struct Damage {
    pub(super) keys: BTreeSet<String>,
    /// Those of `keys` whose footers are unreadable too.
    missing: BTreeSet<String>,
    /// Those of `keys` for which the store still reports the right checksum.
    silent: BTreeSet<String>,
    /// Whether some reads of an intact manifest return a damaged one.
    pub(super) hits_manifest_reads: bool,
    /// How often in a row that has happened to each node. The third time would replace the manifest.
    pub(super) manifest_hits: [u32; super::NODES],
    /// The serial number of each record that was read back intact, with the nodes that read it.
    readers: BTreeMap<u64, BTreeSet<usize>>,
    /// The same for any check, also of a footer alone.
    checked: BTreeSet<(u64, usize)>,
}

impl Damage {
    pub(super) fn affects(&self, key: &str) -> bool {
        self.keys.contains(key)
    }
}

impl World {
    /// Returns whether the chunk passes the check.
    pub(super) fn read_back(
        &mut self,
        node: usize,
        chunk: &Chunk,
        offsets: Range<Offset>,
        depth: Depth,
    ) -> bool {
        let (key, damage) = (chunk.object.chunk_key(PLACE), &mut self.damage);
        let passes = self.objects.contains_key(&key)
            && match depth {
                Depth::Footer => !damage.missing.contains(&key),
                Depth::Records => !damage.affects(&key) || damage.silent.contains(&key),
                Depth::Download | Depth::PacedDownload => !damage.affects(&key),
            };
        let history = &self.checker.histories[&chunk.object.writer];
        for at in (offsets.start.0..offsets.end.0).filter(|_| passes) {
            assert!(
                chunk.offsets().contains(&Offset(at)),
                "a chunk lacks the verified offset {at}"
            );
            let serial = history[at as usize].serial;
            damage.checked.insert((serial, node));
            if depth != Depth::Footer {
                damage.readers.entry(serial).or_default().insert(node);
            }
        }
        passes
    }

    pub(super) fn check_eviction(&self, node: usize, below: Offset) {
        let (log, leads) = (&self.nodes[node].log, self.nodes[node].leads.is_some());
        let own_bugs = [Bug::EvictUnverified, Bug::FollowerEvictsUnverified];
        let is_other_bug = IN_THIS_TEST.get().is_some_and(|bug| !own_bugs.contains(&bug));
        let from = log.local_start().max(self.checker.deleted_below);
        for at in (from..below.0).filter(|_| !is_other_bug) {
            let serial = log.records[at as usize].serial;
            let readers = self.damage.readers.get(&serial);
            let is_verified = readers.is_some_and(|it| !leads || it.contains(&node))
                && self.damage.checked.contains(&(serial, node));
            assert!(is_verified, "only verified records are evicted: {at}");
        }
    }

    pub(super) fn damage_chunk(&mut self, offset: i64) {
        let chunks = self.chunks_of(&self.manifest().unwrap());
        let chunk = chunks.iter().find(|chunk| chunk.offsets().contains(&Offset(offset)));
        self.damage.keys.insert(chunk.unwrap().object.chunk_key(PLACE));
    }

    /// The offsets of the listed chunks that are damaged.
    pub(super) fn damaged_ranges(&self) -> Vec<(i64, i64)> {
        let chunks = self.manifest().map(|it| self.chunks_of(&it)).unwrap_or_default();
        let damaged = chunks.iter().filter(|it| self.damage.affects(&it.object.chunk_key(PLACE)));
        damaged.map(|chunk| (chunk.start_offset.0, chunk.end_offset.0)).collect()
    }

    fn set_local_retention(&mut self, bytes: i64) {
        self.policy.local = Some(Retention::new(-1, bytes));
        self.wake();
    }
}

fn simulate(seed: u64) {
    let (mut world, mut is_down) = (random_world(seed), false);
    let damages_pages = seed.is_multiple_of(5);
    if seed % 4 == 2 {
        world.policy.scrub = scrubbed().scrub;
    }
    for _ in 0..EVENTS {
        random_event(&mut world, [0, 1, u32::MAX][(seed % 3) as usize], &mut is_down);
        if world.random.random_ratio(1, 40) {
            let keys = world.checker.listed.iter();
            let keys = keys.filter(|key| damages_pages || key.contains("/chunks/"));
            let key = keys.choose(&mut world.random).cloned();
            world.damage.missing.extend(key.clone().filter(|_| seed % 7 < 3));
            world.damage.keys.extend(key);
        }
        world.check_no_loss();
    }

    (world.now.is_trusted, world.policy.uploads, world.policy.lag) = (true, true, None);
    for producer in transactions(&world.log().records).1.into_keys() {
        world.append(Kind::Marker { producer, is_abort: producer == 0 });
    }
    world.append(Kind::Value { key: 0 });
    world.commit(&[0, 1, 2]);
    for write in std::mem::take(&mut world.late) {
        world.apply(write);
    }
    if world.policy.is_copy {
        world.wake();
        world.run(120_000);
        let damaged = world.checker.listed.iter().find(|key| world.damage.affects(key));
        return assert_eq!(damaged, None, "a damaged copy is replaced");
    }
    world.set_local_retention(0);
    for _ in 0..60 {
        if world.log().local_start() == world.log().end() {
            return;
        }
        world.run(10_000);
    }
    let is_stuck = damages_pages || world.checker.unclean_elections > 1;
    assert!(is_stuck, "eviction catches up: {:?}", world.status().problem);
}

/// Three replicas with 20 records in segments of 2. A page has the first chunks, of 4 records each.
pub(super) fn uploaded() -> World {
    uploaded_with(Policy { local: Some(Retention::default()), ..tiered() })
}

fn uploaded_with(policy: Policy) -> World {
    let mut world = World::new(0, policy);
    for _ in 0..10 {
        (0..2).for_each(|key| world.append(Kind::Value { key }));
        world.commit(&[0, 1, 2]);
        (0..3).for_each(|node| world.roll(node));
    }
    world.commit(&[0, 1, 2]);
    world.run(3_000);
    assert_eq!(world.manifest().map(|it| (it.end_offset.0, it.pages.len())), Some((20, 1)));
    world
}

#[test]
fn a_few_seeds_with_damaged_objects_keep_the_invariants() {
    assert_eq!(first_violation(1..8, simulate), None);
}

#[test]
fn eviction_without_verification_is_found() {
    for bug in [Bug::EvictUnverified, Bug::FollowerEvictsUnverified] {
        IN_THIS_TEST.set(Some(bug));
        let found = first_violation(0..20, simulate);
        IN_THIS_TEST.set(None);
        assert!(
            found.as_ref().is_some_and(|it| it.1.contains("only verified")),
            "{bug:?}: {found:?}"
        );
    }
}

#[test]
fn a_stored_checksum_does_not_overrule_the_damage_that_a_scrub_has_found() {
    let mut world = uploaded();
    world.damage_chunk(9);
    world.damage.silent = world.damage.keys.clone();
    (world.policy.scrub, world.policy.uploads) = (scrubbed().scrub, false);
    world.wake();
    world.run(30_000);
    world.set_local_retention(0);
    world.run(60_000);
    assert_eq!(world.log().local_start(), 8);
    world.policy.uploads = true;
    world.run(70_000);
    assert_eq!((world.log().local_start(), world.damaged_ranges()), (20, vec![]));
}

#[test]
fn a_new_leader_reports_or_replaces_the_object_that_its_predecessor_found_lost() {
    for (leader, expected) in [(0, Some("missing")), (1, None)] {
        let mut world = uploaded();
        world.nodes[0].surplus_end = Offset(20);
        world.wake();
        world.run(1_000);
        world.damage_chunk(9);
        world.fail_read(0, 9);
        world.run(3_000);
        world.elect(leader);
        world.commit(&[0, 1, 2]);
        world.run(5_000);
        assert_eq!(world.status().problem.map(|it| it.label()), expected);
        assert_eq!(world.damaged_ranges().is_empty(), expected.is_none());
        world.damage.keys.clear();
        world.run(40_000);
        assert_eq!((world.status().problem, world.manifest().unwrap().lost.0), (None, None));
    }
}

#[test]
fn the_scrub_reports_a_lost_object_of_evicted_records_that_no_consumer_reads() {
    for (interval_ms, expected) in [(None, None), (Some(20_000), Some("missing"))] {
        let mut world = uploaded();
        world.set_local_retention(0);
        world.run(1_000);
        world.damage_chunk(9);
        world.policy.evicted_scrub_ms = interval_ms;
        world.wake();
        world.run(30_000);
        assert_eq!(world.status().problem.map(|it| it.label()), expected);
        world.damage.keys.clear();
        world.run(40_000);
        assert_eq!(world.status().problem, None);
    }
}

#[test]
fn damaged_chunks_in_a_page_and_in_the_head_are_replaced_before_their_eviction() {
    let mut world = uploaded();
    [5, 17].into_iter().for_each(|offset| world.damage_chunk(offset));
    world.set_local_retention(0);
    world.run(10_000);
    assert_eq!((world.log().local_start(), world.damaged_ranges()), (20, vec![]));
    assert_eq!(world.objects.len(), 1 + world.checker.listed.len(), "the damaged ones are deleted");
}

#[test]
fn the_scrub_reports_and_replaces_lost_objects_that_no_eviction_would_read() {
    for is_page in [false, true] {
        let mut world = uploaded();
        let page = world.manifest().unwrap().pages[0].object.page_key(PLACE);
        match is_page {
            true => world.damage.keys.extend([page]),
            false => [1, 17].into_iter().for_each(|offset| world.damage_chunk(offset)),
        }
        (world.policy.scrub, world.policy.uploads) = (scrubbed().scrub, false);
        world.wake();
        world.run(60_000);
        assert_eq!(world.status().problem.map(|it| it.label()), Some("damaged"));
        world.policy.uploads = true;
        world.run(120_000);
        assert!(!world.checker.listed.iter().any(|key| world.damage.affects(key)));
        assert_eq!((world.log().local_start(), world.status().problem), (0, None));
    }
}

#[test]
fn a_damaged_page_is_replaced_with_its_chunks() {
    let mut world = uploaded();
    let key = world.manifest().unwrap().pages[0].object.page_key(PLACE);
    world.damage.keys.insert(key.clone());
    world.set_local_retention(0);
    world.run(10_000);
    assert_eq!((world.log().local_start(), world.checker.listed.contains(&key)), (20, false));
}

#[test]
fn a_partly_evicted_chunk_keeps_only_its_evicted_offsets() {
    let mut world = uploaded();
    world.set_local_retention(14 * super::RECORD_BYTES as i64);
    world.run(1_000);
    assert_eq!(world.log().local_start(), 6);
    world.damage_chunk(6);
    world.set_local_retention(0);
    world.run(3_000);
    assert_eq!((world.log().local_start(), world.damaged_ranges()), (20, vec![(4, 6)]));
    world.evict(1);
    assert_eq!(world.nodes[1].log.local_start(), 4, "the follower has the last copy");
}

#[test]
fn damage_that_cannot_be_replaced_stops_the_eviction_and_is_reported() {
    let mut world = uploaded();
    world.damage_chunk(9);
    world.policy.uploads = false;
    world.set_local_retention(0);
    world.run(3_000);
    world.evict(1);
    assert_eq!([0, 1].map(|node| world.nodes[node].log.local_start()), [8, 8]);
    assert_eq!(world.status().problem, Some(Problem::DamagedChunk(Offset(8)..Offset(12))));
    world.policy.uploads = true;
    world.run(40_000);
    assert_eq!((world.log().local_start(), world.status().problem), (20, None));
}

#[test]
fn a_follower_relies_only_on_a_recent_verification_and_replaces_damage_as_the_leader() {
    let mut world = uploaded();
    world.set_local_retention(0);
    [1, 2].into_iter().for_each(|node| world.evict(node));
    world.run(1_000);
    world.evict(1);
    assert_eq!(world.nodes[1].log.local_start(), 20);
    assert!(world.damage.readers.values().all(|nodes| nodes.iter().eq(&[0])), "one read suffices");

    world.pass(2 * 3_600_000);
    world.damage_chunk(9);
    world.evict(2);
    assert_eq!(world.nodes[2].log.local_start(), 8);
    world.elect(2);
    world.commit(&[0, 1, 2]);
    world.run(3_000);
    assert_eq!((world.log().local_start(), world.damaged_ranges()), (20, vec![]));
}

#[test]
fn a_follower_keeps_the_records_of_a_chunk_that_is_deleted_after_the_leaders_verification() {
    let mut world = uploaded();
    world.set_local_retention(0);
    world.evict(1);
    world.run(1_000);
    world.damage_chunk(9);
    world.damage.missing = world.damage.keys.clone();
    world.evict(1);
    assert_eq!([0, 1].map(|node| world.nodes[node].log.local_start()), [20, 8]);
}

#[test]
fn a_lost_object_that_a_read_finds_is_reported_until_it_is_back_or_has_expired() {
    for (is_page, expires) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut world = uploaded();
        world.set_local_retention(0);
        world.run(1_000);
        let page = world.manifest().unwrap().pages[0];
        match is_page {
            true => world.damage.keys.extend([page.object.page_key(PLACE)]),
            false => world.damage_chunk(5),
        }
        for offset in [7, 5, 6] {
            world.fail_read(0, offset);
            world.run(60_000);
        }
        let lost = Offset(5)..if is_page { page.end_offset } else { Offset(8) };
        assert_eq!(world.status().problem, Some(Problem::LostObject(lost)));
        assert_eq!(world.status().recovery_point_ms(1), None);
        match expires {
            true => world.policy.total = Retention::new(1_000, -1),
            false => world.damage.keys.clear(),
        }
        world.run(120_000);
        assert_eq!(world.status().recovery_point_ms(1), Some(1), "{is_page} {expires}");
    }
}

#[test]
fn an_old_page_that_cannot_be_read_stops_no_upload() {
    let mut world = uploaded();
    world.set_local_retention(0);
    world.produce(24, &[0, 1, 2]);
    world.run(3_000);
    let old = Action::LoadPage(Box::new(world.manifest().unwrap().pages[0]));
    world.fail_read(0, 1);
    for step in 0..2_000 {
        if step == 1_000 {
            world.produce(4, &[0, 1, 2]);
        }
        let fate = if world.pending(0) == Some(&old) { Fate::Fails } else { Fate::Succeeds };
        if !world.step(0, fate) {
            world.pass(250);
        }
    }
    assert_eq!(world.manifest().unwrap().end_offset, Offset(48));
}

#[test]
fn reads_that_keep_failing_cause_few_requests() {
    for is_damaged in [false, true] {
        let mut world = uploaded();
        world.set_local_retention(0);
        world.run(1_000);
        if is_damaged {
            world.damage_chunk(17);
        }
        let before = world.requests;
        for _ in 0..240 {
            world.fail_read(0, 17);
            world.run(0);
        }
        assert!(world.requests - before < 40, "{}", world.requests - before);
        assert_eq!(world.status().problem.is_some(), is_damaged);
    }
}

#[test]
fn retention_continues_while_a_partly_evicted_page_is_damaged() {
    let mut world = uploaded();
    world.set_local_retention(14 * super::RECORD_BYTES as i64);
    world.run(1_000);
    world.damage.keys.insert(world.manifest().unwrap().pages[0].object.page_key(PLACE));
    world.set_local_retention(0);
    world.run(60_000);
    assert_eq!(world.status().problem, Some(Problem::DamagedPage));
    world.policy.total = Retention::new(1_000, -1);
    world.run(120_000);
    assert_eq!(world.log().start, 20);
}

#[test]
fn a_follower_does_not_rely_on_a_leader_that_had_evicted_the_records_already() {
    let mut world = uploaded();
    world.set_local_retention(0);
    world.evict(2);
    world.run_follower(1, 10_000);
    assert_eq!(world.nodes[1].log.local_start(), 20);
    world.damage_chunk(9);
    world.elect(1);
    world.append(Kind::Value { key: 0 });
    world.commit(&[0, 1, 2]);
    world.run(5_000);
    assert_eq!(world.manifest().unwrap().verified_offset, Offset(21));
    world.evict(2);
    assert_eq!(world.nodes[2].log.local_start(), 8);
}

#[test]
fn a_replacement_that_the_store_has_lost_is_never_listed() {
    let mut world = uploaded();
    world.damage_chunk(17);
    world.set_local_retention(0);
    let lost = (0..1_000).find_map(|_| {
        if !world.step(world.leader, Fate::Succeeds) {
            world.pass(250);
        }
        let Some(Action::Upload(upload)) = world.pending(world.leader) else { return None };
        Some(upload.object.chunk_key(PLACE))
    });
    world.damage.keys.insert(lost.clone().unwrap());
    for _ in 0..40 {
        world.run(0);
        assert!(!world.checker.listed.contains(lost.as_ref().unwrap()));
    }
    assert_eq!((world.log().local_start(), world.damaged_ranges()), (20, vec![]));
}

#[test]
fn a_follower_takes_over_only_for_lasting_damage_that_it_can_replace() {
    let (mut world, mut rescue) = (uploaded(), Rescue::default());
    let (epoch, log) = (world.fence.leader_epoch, world.snapshot(1));
    let mut requested_s = Vec::new();
    for second in 0..100 {
        rescue.handle_damage(Offset(8), epoch, world.now);
        if rescue.is_due(epoch, &log, &world.policy) {
            assert!(!rescue.is_due(epoch, &log, &Policy { uploads: false, ..tiered() }));
            assert!(!rescue.is_due(
                epoch,
                &Replica { local_start: Offset(9), ..log.clone() },
                &tiered()
            ));
            rescue.handle_requested(world.now);
            requested_s.push(second);
        }
        world.pass(1_000);
    }
    assert_eq!(requested_s, [10, 15, 25, 45, 85]);
    world.pass(3_600_000);
    rescue.handle_damage(Offset(8), epoch, world.now);
    rescue.handle_intact(Offset(8)..Offset(12));
    assert!(!rescue.is_due(epoch, &log, &world.policy));
}

#[test]
fn a_copy_is_read_back_and_replaced_if_a_chunk_or_a_page_is_damaged() {
    for is_page in [false, true] {
        let mut world = uploaded_with(scrubbed());
        assert_eq!(world.damage.readers.len(), 20, "each upload is read back");
        let page = world.manifest().unwrap().pages[0].object.page_key(PLACE);
        match is_page {
            true => world.damage.keys.extend([page]),
            false => world.damage_chunk(9),
        }
        world.run(90_000);
        assert!(!world.checker.listed.iter().any(|key| world.damage.affects(key)));
        assert!(!world.objects.keys().any(|key| world.damage.affects(key)));
        assert_eq!((world.checker.records.len(), world.status().problem), (20, None));
    }
}

#[test]
fn a_damaged_copy_that_cannot_be_replaced_has_no_recovery_point() {
    for is_page in [false, true] {
        let mut world = uploaded_with(scrubbed());
        world.policy.uploads = false;
        let page = world.manifest().unwrap().pages[0].object.page_key(PLACE);
        match is_page {
            true => world.damage.keys.extend([page]),
            false => world.damage_chunk(9),
        }
        world.run(30_000);
        assert!(matches!(world.status().problem, Some(Problem::DamagedCopy(_))));
        assert_eq!(world.status().recovery_point_ms(1), None);
        world.policy.uploads = true;
        world.run(70_000);
        assert_eq!((world.damaged_ranges(), world.status().problem), (vec![], None));
    }
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn a_thousand_seeds_with_damaged_objects_keep_the_invariants() {
        assert_eq!(super::first_violation(0..1_334, super::simulate), None);
    }
}
