//! Manifests that are lost when no leader has them in memory.

use bytes::Bytes;
use ottla_core::base::Offset;
use rand::{RngExt, seq::IndexedRandom};

use super::{
    EVENTS, check_catches_up, first_violation,
    lost_manifest::evicted,
    model::{Kind, RECORD_BYTES, overlapping, transactions},
    random_event, random_world,
    world::{Fate, NODES, World, scrubbed},
};
use crate::tier::{rebuild::Listed, tests::format::PLACE, *};

const ALL: &[usize] = &[0, 1, 2];

impl World {
    pub(super) fn list_chunks(&self) -> Vec<Listed> {
        let chunks = self.objects.iter().filter(|(key, _)| key.contains("/chunks/"));
        let describe = |(key, (bytes, _)): (&String, &(Bytes, u64))| {
            let (rest, length) = bytes.split_last_chunk()?;
            let footer = &rest[rest.len() - u32::from_be_bytes(*length) as usize..];
            let (object, size) = (ObjectId::of_key(key)?, bytes.len() as u64);
            let (chunk, footer) = Chunk::describe(object, size, footer, self.now.wall_ms).unwrap();
            Listed::new(chunk, footer)
        };
        chunks.filter(|(key, _)| !self.damage.affects(key)).filter_map(describe).collect()
    }

    /// Runs only the leader, with faults, until it has stored the evicted records.
    fn run_until_rebuilt(&mut self) {
        // Retention could leave nothing to rebuild.
        let total = std::mem::take(&mut self.policy.total);
        for _ in 0..20_000 {
            let end = Offset(self.log().local_start());
            let stored = self.status().manifest.filter(|it| it.writer == self.fence);
            if stored.is_some_and(|it| it.end_offset >= end) {
                self.policy.total = total;
                return self.wake();
            }
            let faults = [Fate::Fails, Fate::LosesResponse, Fate::IsLate];
            let fate = faults.get(self.random.random_range(0..12)).unwrap_or(&Fate::Succeeds);
            if !self.step(self.leader, *fate) {
                self.pass(500);
            }
        }
        panic!("a lost manifest is rebuilt: {:?}", self.nodes[self.leader].leads);
    }

    /// What a restore would rebuild instead of `lost` is one leader's log, unless it was deleted.
    fn check_rebuild_without_log(&self, lost: &Manifest) {
        let rebuilt = rebuild_without_log(&self.list_chunks(), PLACE).unwrap();
        assert_eq!(rebuilt.check(), Ok(()));
        let is_complete =
            rebuilt.start_offset <= lost.start_offset && rebuilt.end_offset >= lost.end_offset;
        assert!(is_complete || self.checker.unclean_elections > 0, "a restore finds every chunk");
        let history = &self.checker.histories[&rebuilt.chunks.last().unwrap().object.writer];
        for chunk in &rebuilt.chunks {
            let bytes = &self.objects[&chunk.object.chunk_key(PLACE)].0;
            let footer =
                chunk.decode_footer(&bytes[chunk.bytes as usize..bytes.len() - 4]).unwrap();
            let live = chunk.start_offset.max(Offset(self.checker.deleted_below))..chunk.end_offset;
            for (at, batch) in
                (chunk.start_offset.0..live.end.0).zip(bytes.chunks(RECORD_BYTES as usize))
            {
                assert!(
                    at < live.start.0 || history[at as usize].encode(at) == batch,
                    "no wrong record"
                );
            }
            let expected = overlapping(transactions(history).0, &live);
            assert!(
                live.is_empty() || rebuilt.aborted(chunk, &footer, live) == expected,
                "no wrong abort"
            );
        }
    }
}

/// The directory has superseded, dropped and uncommitted chunks when its manifest is lost.
fn simulate(seed: u64) {
    // No seed of a copy.
    let (mut world, mut is_down, mut older) = (random_world(seed + seed / 3), false, None);
    for event in 0..EVENTS {
        // A rebuilt manifest has no branches, so further unclean elections can leave a gap.
        let unclean_max = if world.checker.is_rebuilt { 0 } else { (seed % 5) as u32 };
        random_event(&mut world, unclean_max, &mut is_down);
        world.check_no_loss();
        let node = world.random.random_range(0..NODES);
        if event < EVENTS / 2 || !world.random.random_ratio(1, 40) || !world.nodes[node].is_in_sync
        {
            continue;
        }
        // The election would complete this action, which can leave nothing to rebuild.
        if matches!(world.pending(node), Some(Action::RaiseStart(_))) {
            continue;
        }
        let log = world.snapshot(node);
        let Some(lost) = world.manifest().filter(|it| {
            (it.writer == world.fence && it.gaps.is_empty() && log.start < log.local_start)
                && (it.start_offset <= log.start && it.end_offset >= log.local_start)
                && it.diverges_at(&log.epochs, log.end).is_none()
        }) else {
            continue;
        };
        world.check_rebuild_without_log(&lost);
        let choices = [None, Some("damaged".into()), older.clone()];
        let content = choices.choose(&mut world.random).unwrap().clone();
        let is_rolled_back = content.is_some() && content == older;
        world.elect(node);
        world.tamper(content);
        world.checker.stored.take_if(|_| is_rolled_back);
        world.run_until_rebuilt();
        // An empty manifest lists no object that was deleted since.
        older =
            Some(Manifest::empty(PLACE, lost.writer, log.start).successor(lost.writer, 0).encode());
    }
    check_catches_up(world);
}

#[test]
fn a_few_seeds_with_rebuilt_manifests_keep_the_invariants() {
    assert_eq!(first_violation(0..20, simulate), None);
}

#[test]
fn a_new_leader_rebuilds_the_manifest_without_the_deleted_records() {
    for content in [None, Some("damaged".into()), Some(evicted().1)] {
        let (mut world, _) = evicted();
        (world.log().start, world.checker.deleted_below) = (5, 5);
        world.tamper(content);
        (world.checker.stored, world.checker.expects_gap) = (None, true);
        world.elect(0);
        world.produce(4, ALL);
        world.run(20_000);
        assert_eq!((world.ranges(), world.status().problem), (vec![(4, 8), (8, 12)], None));
        let manifest = world.manifest().unwrap();
        assert_eq!((manifest.start_offset, manifest.stable_offset), (Offset(5), Offset(12)));
    }
}

#[test]
fn evicted_records_without_a_chunk_are_reported_until_they_are_deleted() {
    for content in [None, Some(Bytes::from("damaged"))] {
        let (mut world, _) = evicted();
        world.produce(4, ALL);
        world.run(1_000);
        world.damage_chunk(5);
        world.tamper(content.clone());
        world.elect(0);
        let before = world.requests;
        world.run(600_000);
        assert_eq!(world.status().problem, Some(Problem::Missing(Offset(4)..Offset(8))));
        assert_eq!(world.objects.get(&PLACE.manifest_key()).map(|it| it.0.clone()), content);
        assert!(world.requests - before < 80);
        (world.log().start, world.checker.deleted_below) = (8, 8);
        world.run(120_000);
        assert_eq!((world.ranges(), world.status().problem), (vec![(8, 12)], None));
    }
}

#[test]
fn a_deposed_leader_rebuilds_nothing() {
    let (mut world, _) = evicted();
    world.elect(0);
    world.elect(1);
    world.tamper(Some("damaged".into()));
    for _ in 0..500 {
        if !world.step(0, Fate::Succeeds) {
            world.pass(1_000);
        }
    }
    assert_eq!(world.objects[&PLACE.manifest_key()].0, "damaged");
}

#[test]
fn a_new_leader_replaces_the_damaged_manifest_of_a_copy() {
    let mut world = World::new(0, scrubbed());
    (0..4).for_each(|key| world.append(Kind::Value { key }));
    world.commit(ALL);
    world.run(5_000);
    world.tamper(Some("damaged".into()));
    world.elect(1);
    world.commit(ALL);
    world.run(20_000);
    let offsets = world.manifest().map(|it| it.start_offset..it.end_offset);
    assert_eq!((offsets, world.status().problem), (Some(Offset(0)..Offset(4)), None));
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn a_thousand_seeds_with_rebuilt_manifests_keep_the_invariants() {
        assert_eq!(super::first_violation(0..1_000, super::simulate), None);
    }
}
