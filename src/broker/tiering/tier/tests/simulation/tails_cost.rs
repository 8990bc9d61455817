//! Counts the requests of compacted partitions on three nodes, with the default settings and a
//! record every 20 seconds in each. `docs/reference/object-store.md` has these counts.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset, PartitionIndex, TopicPartition},
    config::{BrokerLayers, RemoteConfig},
};

use super::{
    model::{ModelLog, RECORD_BYTES},
    world::NODES,
};
use crate::tier::{
    tests::format::{PLACE, batch},
    *,
};

const FENCE: Fence = Fence { generation: 1, leader_epoch: LeaderEpoch(1) };
const RECORD_INTERVAL_S: u64 = 20;

/// Deletions are free.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Requests {
    writes: u64,
    reads: u64,
    batches: u64,
}

struct Partition {
    id: TopicPartition,
    archiver: Archiver<u64>,
    log: Replica,
    pages: BTreeMap<String, Bytes>,
    wait: Wait,
    /// When each record was committed.
    committed_ms: Vec<i64>,
}

impl Partition {
    fn new(index: usize) -> Self {
        let id = TopicPartition { partition: PartitionIndex(index as i32), ..PLACE.id };
        Self {
            id,
            archiver: Archiver::new(Place { id, ..PLACE }, FENCE, Shape::default(), [1; 32]),
            log: ModelLog::default().snapshot(Some((1, 0)), false),
            pages: BTreeMap::new(),
            wait: Wait { until_ms: None, bytes: 1 },
            committed_ms: Vec::new(),
        }
    }

    fn append(&mut self, now: Now) {
        self.committed_ms.push(now.wall_ms);
        let (log, end) = (&mut self.log, Offset(self.committed_ms.len() as i64));
        (log.stable, log.high_watermark, log.end) = (end, end, end);
        let (start, bytes, newest_ms) = (Offset::ZERO, end.0 as u64 * RECORD_BYTES, now.wall_ms);
        log.segments = vec![Span {
            start,
            end,
            bytes,
            newest_ms,
            written_ms: newest_ms,
            retention_start_ms: newest_ms,
            is_active: true,
            is_damaged: false,
        }];
        self.wait.bytes = self.wait.bytes.saturating_sub(RECORD_BYTES);
    }

    fn read(&self, object: ObjectId, offsets: Range<Offset>, now: Now) -> Sealed {
        let mut builder = ChunkBuilder::new(self.id, offsets.start);
        for at in offsets.start.0..offsets.end.0 {
            builder.push(batch(at, 1, 0, &[0; 8])).unwrap();
        }
        let trailer = Trailer { end_offset: offsets.end, ..Trailer::default() };
        builder.finish(object, trailer, now.wall_ms).unwrap()
    }

    /// Runs the archiver if its wait has ended.
    fn run(&mut self, policy: &Policy, now: Now, requests: &mut Requests) {
        while self.wait.bytes == 0 || self.wait.until_ms.is_some_and(|ms| ms <= now.monotonic_ms) {
            let (outcome, writes, reads) =
                match self.archiver.next(Inputs { log: &self.log, policy, now }) {
                    Action::Wait(wait) => return self.wait = wait,
                    Action::LoadManifest => {
                        let known = Some(self.archiver.manifest()).filter(|it| it.revision > 0);
                        (Outcome::Manifest(known.map(|it| (Box::new(it.clone()), 0))), 0, 1)
                    }
                    Action::LoadPage(page) => {
                        let key = page.object.page_key(Place { id: self.id, ..PLACE });
                        (Outcome::Page(page.decode(&self.pages[&key]).unwrap()), 0, 1)
                    }
                    Action::Upload(Upload { object, offsets, .. }) => {
                        (Outcome::Uploaded(self.read(object, offsets, now).chunk), 1, 0)
                    }
                    Action::PutPage { key, bytes } => {
                        self.pages.insert(key, bytes);
                        (Outcome::Done, 1, 0)
                    }
                    Action::Commit { .. } => (Outcome::Committed(0), 1, 0),
                    // The footer and the records, as in a store without checksums.
                    Action::Verify { .. } => (Outcome::Done, 0, 2),
                    Action::PauseCompaction | Action::Delete(_) => (Outcome::Done, 0, 0),
                    other => unreachable!("{other:?}"),
                };
            (requests.writes, requests.reads) = (requests.writes + writes, requests.reads + reads);
            self.archiver.handle(outcome, now);
        }
    }

    fn status(&self, policy: &Policy, now: Now) -> Status {
        self.archiver.status(Inputs { log: &self.log, policy, now })
    }

    fn collect(&self, batcher: &mut Batcher, policy: &Policy, now: Now) {
        let Status { manifest: Some(manifest), tail_bytes_max, .. } = self.status(policy, now)
        else {
            return;
        };
        batcher.tails.settle(manifest.place, Some(&manifest));
        let offsets = manifest.end_offset..self.log.end;
        if let Some(max_bytes) = tail_bytes_max.filter(|_| !offsets.is_empty()) {
            let sealed = self.read(ObjectId { writer: FENCE, random: 0 }, offsets, now);
            batcher.add(Tail::new(&manifest, &sealed, self.log.end, max_bytes).unwrap());
        }
    }

    fn check_recovery_point(&self, batcher: &Batcher, policy: &Policy, now: Now) {
        let point_ms = self.status(policy, now).recovery_point_ms(now.wall_ms).unwrap();
        assert!(now.wall_ms - point_ms <= 48_000, "no recovery point gets older");
        let manifest = self.archiver.manifest();
        let end =
            batcher.tails.after(manifest).map_or(manifest.end_offset, |it| it.chunk.end_offset);
        let first_lost_ms = self.committed_ms.get(end.0 as usize);
        assert!(first_lost_ms.is_none_or(|ms| *ms >= point_ms), "the recovery point is true");
    }
}

/// The requests of `hours` after the first 20 minutes. Without `stores_batches`, each batch fails.
fn count(partitions: usize, hours: u64, stores_batches: bool) -> Requests {
    let config = RemoteConfig::resolve(BrokerLayers::DEFAULTS);
    let tail_interval_ms = Some(config.upload_interval_ms.unsigned_abs());
    let policy = &Policy { tail_interval_ms, ..Policy::copy(&config, 30_000) };
    let mut partitions = Vec::from_iter((0..partitions).map(Partition::new));
    let (mut batchers, mut requests) = <([Batcher; NODES], Requests)>::default();
    for second in 0..1_200 + hours * 3_600 {
        let (monotonic_ms, wall_ms) = (second * 1_000, second as i64 * 1_000);
        let now = Now { monotonic_ms, wall_ms, is_trusted: true };
        if second == 1_200 {
            requests = Requests::default();
        }
        for (index, partition) in partitions.iter_mut().enumerate() {
            if (second + index as u64).is_multiple_of(RECORD_INTERVAL_S) {
                partition.append(now);
            }
            partition.run(policy, now, &mut requests);
        }
        let is_round = stores_batches && monotonic_ms.is_multiple_of(Batcher::round_ms(&config));
        for (node, batcher) in batchers.iter_mut().enumerate().filter(|_| is_round) {
            let led = partitions.iter().skip(node).step_by(NODES);
            led.for_each(|partition| partition.collect(batcher, policy, now));
            if batcher.next_write().is_some() {
                requests.batches += 1;
                batcher.handle_write(String::new(), true);
            }
            for Partition { archiver, log, wait, .. } in
                partitions.iter_mut().skip(node).step_by(NODES)
            {
                let Some(saved) = batcher.saved(archiver.manifest()) else { continue };
                archiver.handle_tail(saved, Inputs { log, policy, now });
                wait.bytes = 0;
            }
        }
        for (partition, batcher) in partitions.iter_mut().zip(&batchers) {
            partition.run(policy, now, &mut requests);
            partition.check_recovery_point(batcher, policy, now);
        }
    }
    requests
}

#[test]
fn quiet_copies_share_their_writes_and_keep_their_recovery_point() {
    assert_eq!(count(30, 1, true), Requests { writes: 360, reads: 360, batches: 299 });
}

#[test]
fn without_batches_each_copy_uploads_in_time() {
    assert_eq!(count(3, 1, false), Requests { writes: 363, reads: 363, batches: 0 });
}

mod long {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_thousand_quiet_copies_cost_under_100_dollars_a_month() {
        let hour = count(1_000, 1, true);
        assert_eq!(hour, Requests { writes: 12_000, reads: 12_000, batches: 300 });
        // A month also has index pages, and replacements of the copy.
        let month = count(NODES, 30 * 24, true);
        assert_eq!(month, Requests { writes: 25_359, reads: 25_539, batches: 209_031 });
        let all = |each: u64| (each * 1_000 / NODES as u64 + month.batches) as f64 / 1_000.0;
        let dollars = all(month.writes) * 0.005 + all(month.reads) * 0.000_4;
        assert!(dollars < 100.0, "{dollars}");
    }
}
