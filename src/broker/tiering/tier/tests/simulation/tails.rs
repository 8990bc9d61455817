//! The batchers of three nodes beside their archivers, with the same faults.
//!
//! After each event, a restore must reach every offset that a leader has reported as saved since the
//! last unclean election, and must return a state that a log had.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_core::base::Offset;
use rand::RngExt;

use super::{
    first_violation,
    model::{Kind, RECORD_BYTES, state_of},
    random_event,
    world::{Fate, NODES, World, copied},
};
use crate::tier::{tail::SavedTail, tests::format::PLACE, *};

#[derive(Default)]
struct Node {
    batcher: Batcher,
    /// The batch that is being written.
    write: Option<Bytes>,
    /// The last notification, which outlasts a leadership.
    saved: Option<SavedTail>,
}

struct Site {
    world: World,
    nodes: [Node; NODES],
    batches: BTreeMap<String, Bytes>,
    /// The tails of the batches with these keys.
    decoded: (Vec<String>, Tails),
    late: Vec<(String, Bytes)>,
    /// The highest reported end, with the number of unclean elections at that time.
    reported: (u32, Offset),
}

impl Site {
    fn new(seed: u64) -> Self {
        let upload_bytes = (3 + seed % 20) * RECORD_BYTES;
        let policy = Policy { tail_interval_ms: Some(20_000), upload_bytes, ..copied() };
        let (nodes, batches, decoded, late, reported) = Default::default();
        Self { world: World::new(seed, policy), nodes, batches, decoded, late, reported }
    }

    fn status(&self, node: usize) -> Option<Status> {
        let World { policy, now, nodes, .. } = &self.world;
        let inputs = Inputs { log: &self.world.snapshot(node), policy, now: *now };
        Some(nodes[node].leads.as_ref()?.archiver.status(inputs))
    }

    fn collect(&mut self, node: usize) {
        if let Some(Status { manifest: Some(manifest), tail_bytes_max, .. }) = self.status(node) {
            let (log, batcher) = (&self.world.nodes[node].log, &mut self.nodes[node].batcher);
            batcher.tails.settle(PLACE, Some(&manifest));
            let (from, end_offset) = (manifest.end_offset, Offset(log.high_watermark));
            if let Some(max_bytes) = tail_bytes_max.filter(|_| from < end_offset) {
                let mut builder = ChunkBuilder::new(PLACE.id, from);
                for (at, record) in log.present(from.0..end_offset.0) {
                    builder.push(record.encode(at)).unwrap();
                }
                let object =
                    ObjectId { writer: manifest.writer, random: self.world.random.random() };
                let trailer = Trailer { end_offset, ..Trailer::default() };
                let sealed = builder.finish(object, trailer, self.world.now.wall_ms).unwrap();
                let tail = Tail::new(&manifest, &sealed, end_offset, max_bytes);
                tail.into_iter().for_each(|tail| batcher.add(tail));
            }
        }
        self.nodes[node].write = self.nodes[node].batcher.next_write();
    }

    /// Completes the node's round, or starts one.
    fn step(&mut self, node: usize, fate: Fate) {
        match self.nodes[node].write.take() {
            None => self.collect(node),
            Some(bytes) => {
                let key = format!("{:x}", self.world.random.random::<u64>());
                match fate {
                    Fate::Fails => {}
                    Fate::IsLate => self.late.push((key.clone(), bytes)),
                    _ => drop(self.batches.insert(key.clone(), bytes)),
                }
                self.nodes[node].batcher.handle_write(key, fate == Fate::Succeeds);
            }
        }
        let manifest = self.status(node).and_then(|status| status.manifest);
        let Node { batcher, saved, .. } = &mut self.nodes[node];
        *saved = manifest.and_then(|manifest| batcher.saved(&manifest)).or(*saved);
        while let Some(key) = batcher.next_deletion().filter(|_| fate == Fate::Succeeds) {
            self.batches.remove(&key);
            batcher.handle_deleted(&key);
        }
    }

    fn notify(&mut self, node: usize) {
        let log = self.world.snapshot(node);
        let World { policy, now, nodes, .. } = &mut self.world;
        if let Some((leads, saved)) = nodes[node].leads.as_mut().zip(self.nodes[node].saved) {
            leads.archiver.handle_tail(saved, Inputs { log: &log, policy, now: *now });
        }
        self.world.wake();
    }

    /// Any node may take itself for the active controller.
    fn sweep(&mut self, node: usize) {
        let Node { batcher, write: None, .. } = &mut self.nodes[node] else { return };
        let Some(manifest) = self.world.manifest() else { return };
        batcher.tails.settle(PLACE, Some(&manifest));
        for key in batcher.handle_listing(self.batches.keys().cloned().collect()) {
            let mut tails = Tails::decode(&self.batches[&key]).unwrap();
            tails.settle(PLACE, Some(&manifest));
            batcher.adopt(key, tails);
        }
    }

    fn wipe(&mut self, node: usize) {
        let write = std::mem::take(&mut self.nodes[node]).write;
        self.late.extend(write.map(|it| (format!("{:x}", self.world.random.random::<u64>()), it)));
        if node == self.world.leader { self.world.elect(node) } else { self.world.crash(node) }
    }

    /// Returns whether the restore has used a tail.
    fn check_restore(&mut self) -> bool {
        let Some(manifest) = self.world.manifest() else { return false };
        let (keys, tails) = &mut self.decoded;
        if !self.batches.keys().eq(keys.iter()) {
            (*keys, *tails) = (self.batches.keys().cloned().collect(), Tails::default());
            self.batches.values().for_each(|it| tails.merge(Tails::decode(it).unwrap(), |_| true));
        }
        let tail = tails.after(&manifest);
        let restored = tail.map_or_else(|| manifest.clone(), |it| it.extend(&manifest).unwrap());
        let (checker, status) = (&self.world.checker, self.world.status());
        let saved_end = status.manifest.map_or(Offset::ZERO, |_| status.saved_end);
        self.reported = self.reported.max((checker.unclean_elections, saved_end));
        let reported = self.reported.1;
        assert!(restored.end_offset >= reported, "a restore reaches the recovery point");
        let Some(tail) = tail else { return false };

        let history =
            &checker.histories[&tail.chunk.object.writer][..restored.end_offset.0 as usize];
        let leader = &checker.histories[&self.world.fence];
        assert_eq!(
            history[..reported.0 as usize],
            leader[..reported.0 as usize],
            "no other history"
        );
        let added = &history[manifest.end_offset.0 as usize..];
        let bytes = (manifest.end_offset.0..).zip(added).flat_map(|(at, it)| it.encode(at));
        assert_eq!(tail.batches(None).unwrap(), Vec::from_iter(bytes), "no wrong record");
        let state = state_of(checker.records.values().chain(added).copied());
        assert_eq!(state, state_of(history.iter().copied()), "a restore returns a log's state");
        let epoch = restored.epochs.last().map(|it| it.epoch.0);
        assert_eq!(epoch, added.last().map(|it| it.epoch), "the epochs are the log's");
        true
    }

    fn random_event(&mut self, seed: u64, is_down: &mut bool) {
        let World { random, leader, .. } = &mut self.world;
        let node = if random.random() { *leader } else { random.random_range(0..NODES) };
        let fates = [Fate::Fails, Fate::LosesResponse, Fate::IsLate];
        let fate = fates.get(random.random_range(0..16)).copied().unwrap_or(Fate::Succeeds);
        match random.random_range(0..400) {
            0..50 => self.step(node, fate),
            50..80 => self.notify(node),
            80..90 => self.sweep(node),
            90..94 => self.batches.extend(self.late.pop()),
            94 => self.wipe(node),
            _ => random_event(&mut self.world, [0, 1, u32::MAX][(seed % 3) as usize], is_down),
        }
        // A roll ends a tail, so most runs have none.
        if !seed.is_multiple_of(5) {
            self.world.nodes.iter_mut().for_each(|node| node.log.rolls.clear());
        }
    }
}

/// Returns after how many events a restore would have used a tail.
fn run(seed: u64) -> usize {
    let (mut site, mut is_down, mut uses) = (Site::new(seed), false, 0);
    for _ in 0..2_000 {
        site.random_event(seed, &mut is_down);
        uses += usize::from(site.check_restore());
    }
    site.world.policy.uploads = true;
    site.world.append(Kind::Value { key: 0 });
    site.world.commit(&[0, 1, 2]);
    site.batches.extend(site.late.drain(..));
    site.world.wake();
    site.world.run(60_000);
    for node in (0..NODES).cycle().take(4 * NODES) {
        site.step(node, Fate::Succeeds);
        site.sweep(node);
        site.check_restore();
    }
    assert_eq!(site.world.manifest().unwrap().end_offset.0, site.world.log().end());
    assert_eq!(site.batches.len(), 0, "obsolete batches are deleted");
    uses
}

#[test]
fn a_restore_reaches_the_reported_recovery_point() {
    let uses: usize = (0..6).map(run).sum();
    assert!(uses > 100, "only {uses} restores have used a tail");
}

mod long {
    #[test]
    #[ignore = "slow"]
    fn many_seeds_reach_the_reported_recovery_point() {
        assert_eq!(super::first_violation(0..200, |seed| _ = super::run(seed)), None);
    }
}
