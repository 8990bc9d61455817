//! Three replicas, their archivers and followers, and a store, moved on one event at a time.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_core::base::{LeaderEpoch, Offset};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    damage::Damage,
    following::Following,
    invariants::Checker,
    model::{Kind, ModelLog, RECORD_BYTES, Record, overlapping, transactions},
};
use crate::tier::{tests::format::PLACE, *};

pub(super) const NODES: usize = 3;

/// What happens to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Succeeds,
    Fails,
    LosesResponse,
    /// A write times out, and takes effect later.
    IsLate,
}

#[derive(Debug)]
pub(super) struct Write {
    key: String,
    bytes: Bytes,
    /// The version that the object must have, if the write is conditional.
    expected: Option<Option<u64>>,
}

#[derive(Debug)]
pub(super) struct Leadership {
    pub(super) fence: Fence,
    start: i64,
    pub(super) archiver: Archiver<u64>,
    action: Option<Action<u64>>,
    outcome: Option<Outcome<u64>>,
    /// The wait, with the log start offset and the high watermark at its start.
    wait: Option<(Wait, i64, i64)>,
}

#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) log: ModelLog,
    /// A deposed leader keeps this until it follows.
    pub(super) leads: Option<Leadership>,
    pub(super) follows: Option<Fence>,
    pub(super) following: Following,
    pub(super) surplus_end: Offset,
    pub(super) is_in_sync: bool,
    pub(super) lacks_space: bool,
    pub(super) is_damaged: bool,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) random: SmallRng,
    pub(super) now: Now,
    pub(super) policy: Policy,
    /// For the next leader.
    pub(super) shape: Shape,
    pub(super) nodes: [Node; NODES],
    pub(super) leader: usize,
    pub(super) fence: Fence,
    pub(super) objects: BTreeMap<String, (Bytes, u64)>,
    pub(super) late: Vec<Write>,
    pub(super) requests: u64,
    /// Those of `requests` that are writes.
    pub(super) writes: u64,
    /// Whether the logs know the age of their evicted records. Earlier releases did not store it.
    pub(super) stores_age: bool,
    pub(super) checker: Checker,
    pub(super) damage: Damage,
    serial: u64,
}

pub(super) fn tiered() -> Policy {
    Policy {
        is_copy: false,
        uploads: true,
        upload_bytes: 4 * RECORD_BYTES,
        upload_interval_ms: 2_000,
        tail_interval_ms: None,
        task_interval_ms: 500,
        delete_delay_ms: 3_000,
        scrub: None,
        evicted_scrub_ms: None,
        lag: None,
        total: Retention::default(),
        local: Some(Retention::new(-1, 0)),
        topic: TopicInfo::default(),
        key_id: 0,
    }
}

pub(super) fn copied() -> Policy {
    Policy { is_copy: true, local: None, ..tiered() }
}

pub(super) fn scrubbed() -> Policy {
    let scrub = Some(ScrubPolicy { interval_ms: 20_000, bytes_per_second: 1 << 20 });
    Policy { scrub, ..copied() }
}

impl World {
    pub(super) fn new(seed: u64, policy: Policy) -> Self {
        let mut world = Self {
            random: SmallRng::seed_from_u64(seed),
            now: Now { monotonic_ms: 0, wall_ms: 1_000_000, is_trusted: true },
            policy,
            shape: Shape { head_chunks: 3, page_chunks: 5 },
            nodes: Default::default(),
            leader: 0,
            fence: Fence { generation: 1, leader_epoch: LeaderEpoch(0) },
            objects: BTreeMap::new(),
            late: Vec::new(),
            requests: 0,
            writes: 0,
            stores_age: false,
            checker: Checker::default(),
            damage: Damage::default(),
            serial: 0,
        };
        world.nodes.iter_mut().for_each(|node| node.is_in_sync = true);
        world.elect(0);
        world
    }

    pub(super) fn log(&mut self) -> &mut ModelLog {
        &mut self.nodes[self.leader].log
    }

    pub(super) fn manifest(&self) -> Option<Manifest> {
        let (bytes, _) = self.objects.get(&PLACE.manifest_key())?;
        Some(Manifest::decode(PLACE, bytes).unwrap())
    }

    pub(super) fn snapshot(&self, node: usize) -> Replica {
        let Node { log, leads, lacks_space, is_damaged, surplus_end, .. } = &self.nodes[node];
        let leads_in = leads.as_ref().map(|it| (it.fence.leader_epoch.0, it.start));
        let mut snapshot = log.snapshot(leads_in, *lacks_space);
        snapshot.segments.iter_mut().for_each(|segment| segment.is_damaged = *is_damaged);
        snapshot.surplus_end = *surplus_end;
        snapshot.evicted_newest_ms.take_if(|_| !self.stores_age);
        snapshot
    }

    pub(super) fn status(&self) -> Status {
        let inputs =
            Inputs { log: &self.snapshot(self.leader), policy: &self.policy, now: self.now };
        self.nodes[self.leader].leads.as_ref().unwrap().archiver.status(inputs)
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.now.monotonic_ms += ms;
        self.now.wall_ms += ms as i64;
    }

    /// The election is unclean unless the node is in sync.
    pub(super) fn elect(&mut self, node: usize) {
        if !self.nodes[node].is_in_sync {
            self.checker.unclean_elections += 1;
            self.nodes.iter_mut().for_each(|node| node.is_in_sync = false);
        }
        let mut following = std::mem::take(&mut self.nodes[node].following);
        self.crash(node);
        self.fence.leader_epoch.0 += 1;
        let (fence, shape) = (self.fence, self.shape);
        let mut archiver = Archiver::new(PLACE, fence, shape, self.random.random());
        following.promote().into_iter().for_each(|offsets| archiver.handle_suspect(offsets));
        self.nodes[node].following = following;
        let start = self.nodes[node].log.end();
        let leads = Leadership { fence, start, archiver, action: None, outcome: None, wait: None };
        let elected = &mut self.nodes[node];
        (elected.leads, elected.is_in_sync, self.leader) = (Some(leads), true, node);
        self.checker.histories.insert(fence, elected.log.records.clone());
    }

    /// Ends the node's archiver. A request that it has sent may still take effect.
    pub(super) fn crash(&mut self, node: usize) {
        if self.nodes[node].leads.as_ref().is_some_and(|it| it.action.is_some()) {
            self.step(node, Fate::IsLate);
        }
        (self.nodes[node].leads, self.nodes[node].follows) = (None, None);
        self.nodes[node].following = Following::default();
    }

    /// Ends the node's archiver in order, as a change of leader does.
    fn resign(&mut self, node: usize) {
        if self.pending(node).is_some() {
            let fate = if self.random.random() { Fate::IsLate } else { Fate::Succeeds };
            self.step(node, fate);
        }
        if let Some(mut leads) = self.nodes[node].leads.take() {
            leads.outcome.into_iter().for_each(|outcome| leads.archiver.handle(outcome, self.now));
            leads.archiver.resign().iter().for_each(|key| self.delete(key));
        }
    }

    pub(super) fn append(&mut self, kind: Kind) {
        self.serial += 1;
        let timestamp_ms = self.now.wall_ms - self.random.random_range(0..200);
        let record =
            Record { serial: self.serial, epoch: self.fence.leader_epoch.0, timestamp_ms, kind };
        self.log().records.push(record);
        self.checker.histories.get_mut(&self.fence).unwrap().push(record);
    }

    pub(super) fn follow(&mut self, node: usize) {
        if node != self.leader {
            self.resign(node);
            let leader = self.log().clone();
            self.nodes[node].log.follow(&leader);
            (self.nodes[node].follows, self.nodes[node].is_in_sync) = (Some(self.fence), true);
        }
    }

    /// Commits the leader's log with these followers. The others leave the ISR.
    pub(super) fn commit(&mut self, followers: &[usize]) {
        self.nodes.iter_mut().for_each(|node| node.is_in_sync = false);
        followers.iter().for_each(|node| self.follow(*node));
        self.nodes[self.leader].is_in_sync = true;
        self.log().high_watermark = self.log().end();
    }

    pub(super) fn roll(&mut self, node: usize) {
        let log = &mut self.nodes[node].log;
        log.rolls.insert(log.end());
    }

    pub(super) fn compact(&mut self, node: usize) {
        let log = &self.nodes[node].log;
        let floor = self.nodes.iter().map(|other| other.log.shared_with(log)).min().unwrap();
        let is_paused = self.nodes[node].leads.as_ref().is_some_and(|it| {
            it.archiver.is_replacing() || matches!(it.outcome, Some(Outcome::Done))
        });
        if !is_paused {
            self.nodes[node].log.compact(floor);
        }
    }

    pub(super) fn evict(&mut self, node: usize) {
        let log = self.snapshot(node);
        let covered = match &mut self.nodes[node].leads {
            Some(leads) => {
                // The driver wakes the archiver when a segment is due.
                if log.eviction(leads.archiver.uploaded(), &self.policy, self.now).is_some() {
                    leads.wait = None;
                }
                leads.archiver.covered()
            }
            None => return self.run_follower(node, 0),
        };
        if let Some(below) = log.eviction(covered, &self.policy, self.now) {
            self.check_eviction(node, below);
            self.nodes[node].log.evict(below);
        }
    }

    /// Decides, performs or completes the node's next action. Returns false if the node waits.
    pub(super) fn step(&mut self, node: usize, fate: Fate) -> bool {
        let log = self.snapshot(node);
        let Some(mut leads) = self.nodes[node].leads.take() else {
            return self.step_follower(node, fate);
        };
        let (start, committed) = (log.start.0, log.high_watermark.0);
        let is_waiting = leads.wait.is_some_and(|(wait, former_start, former)| {
            wait.until_ms.is_none_or(|at_ms| at_ms > self.now.monotonic_ms)
                && former_start == start
                && (committed - former) as u64 * RECORD_BYTES < wait.bytes
        });
        if let Some(action) = leads.action.take() {
            leads.outcome = Some(self.perform(node, action, fate));
        } else if let Some(outcome) = leads.outcome.take() {
            leads.archiver.handle(outcome, self.now);
        } else if !is_waiting {
            leads.wait = None;
            match leads.archiver.next(Inputs { log: &log, policy: &self.policy, now: self.now }) {
                Action::Wait(wait) => {
                    assert!(
                        wait.bytes > 0 && wait.until_ms != Some(self.now.monotonic_ms),
                        "busy wait"
                    );
                    leads.wait = Some((wait, start, committed));
                }
                action => {
                    self.check_decision(node, &action);
                    leads.action = Some(action);
                }
            }
        }
        let is_busy = leads.wait.is_none();
        self.nodes[node].leads = Some(leads);
        is_busy
    }

    /// Ends the waits, as a change of the settings or of the free space does.
    pub(super) fn wake(&mut self) {
        self.nodes.iter_mut().flat_map(|node| &mut node.leads).for_each(|it| it.wait = None);
    }

    /// A read of this offset fails on the node, or the leader notifies it of that.
    pub(super) fn fail_read(&mut self, node: usize, offset: i64) {
        if let Some(leads) = &mut self.nodes[node].leads {
            leads.archiver.handle_failed_read(Offset(offset));
            leads.wait = None;
        } else {
            self.nodes[node].following.core.handle_failed_read(Offset(offset));
        }
    }

    /// The action that the node has decided on.
    pub(super) fn pending(&self, node: usize) -> Option<&Action<u64>> {
        self.nodes[node].leads.as_ref()?.action.as_ref()
    }

    pub(super) fn is_idle(&self) -> bool {
        let wait = self.nodes[self.leader].leads.as_ref().and_then(|it| it.wait);
        wait.is_some_and(|(wait, ..)| wait.until_ms.is_none())
    }

    pub(super) fn perform(&mut self, node: usize, action: Action<u64>, fate: Fate) -> Outcome<u64> {
        let log = &mut self.nodes[node].log;
        match action {
            Action::RaiseStart(to) => {
                log.start = log.start.max(to.0);
                self.checker.deleted_below = self.checker.deleted_below.max(to.0);
                return Outcome::Done;
            }
            Action::PauseCompaction => return Outcome::Done,
            Action::FindAborts(at) => {
                let local = at.max(Offset(log.local_start()));
                return Outcome::Aborts(overlapping(transactions(&log.records).0, &(local..at)));
            }
            _ => self.requests += 1,
        }
        match action {
            Action::Upload(upload) => self.upload(node, &upload, fate),
            Action::PutPage { key, bytes } => {
                self.write(Write { key, bytes, expected: None }, fate, |_| Outcome::Done)
            }
            Action::Commit { bytes, expected } => {
                let write = Write { key: PLACE.manifest_key(), bytes, expected: Some(expected) };
                self.write(write, fate, Outcome::Committed)
            }
            Action::Delete(keys) => {
                let count = if fate == Fate::Succeeds { keys.len() } else { keys.len() / 2 };
                keys[..count].iter().for_each(|key| self.delete(key));
                if fate == Fate::Succeeds { Outcome::Done } else { Outcome::Failed }
            }
            Action::LoadManifest
                if self.damage.hits_manifest_reads
                    && fate == Fate::LosesResponse
                    && self.damage.manifest_hits[node] < 2 =>
            {
                self.damage.manifest_hits[node] += 1;
                let stored = self.objects.get(&PLACE.manifest_key());
                stored.map_or(Outcome::Failed, |(_, version)| Outcome::DamagedManifest(*version))
            }
            Action::Verify { depth: Depth::PacedDownload, .. } if fate == Fate::IsLate => {
                Outcome::Throttled(self.now.monotonic_ms + 1_000)
            }
            _ if fate != Fate::Succeeds => Outcome::Failed,
            Action::ConfirmLeadership if node == self.leader => Outcome::Done,
            Action::ConfirmLeadership => Outcome::Failed,
            Action::LoadManifest => match self.objects.get(&PLACE.manifest_key()) {
                Some((bytes, version)) => Manifest::decode(PLACE, bytes).map_or(
                    Outcome::DamagedManifest(*version),
                    |it| {
                        self.damage.manifest_hits[node] = 0;
                        Outcome::Manifest(Some((Box::new(it), *version)))
                    },
                ),
                None => Outcome::Manifest(None),
            },
            Action::Verify { chunk, offsets, depth } => {
                let is_intact = self.read_back(node, &chunk, offsets, depth);
                if is_intact { Outcome::Done } else { Outcome::Damaged }
            }
            Action::FindChunk if self.objects.keys().any(|key| key.contains("/chunks/")) => {
                Outcome::Done
            }
            Action::FindChunk => Outcome::Absent,
            Action::ListChunks => Outcome::Chunks(self.list_chunks()),
            Action::Probe => Outcome::Done,
            Action::LoadPage(page) if self.damage.affects(&page.object.page_key(PLACE)) => {
                Outcome::Damaged
            }
            Action::LoadPage(page) => match self.objects.get(&page.object.page_key(PLACE)) {
                Some((bytes, _)) => page.decode(bytes).map_or(Outcome::Damaged, Outcome::Page),
                None => Outcome::Absent,
            },
            other => unreachable!("{other:?}"),
        }
    }

    fn upload(&mut self, node: usize, upload: &Upload, fate: Fate) -> Outcome<u64> {
        let (log, from, limit) = (&self.nodes[node].log, upload.offsets.start, upload.offsets.end);
        if from.0 < log.local_start() {
            return Outcome::Failed;
        }
        let (mut builder, mut end_offset) = (ChunkBuilder::new(PLACE.id, from), limit);
        for (at, record) in log.present(from.0..limit.0) {
            if builder.bytes() >= upload.max_bytes {
                end_offset = builder.end_offset();
                break;
            }
            builder.push(record.encode(at)).unwrap();
        }
        let aborted = overlapping(transactions(&log.records).0, &(from..end_offset));
        let producers = if upload.is_copy { "" } else { "producers" }.into();
        let trailer = Trailer { end_offset, aborted, producers };
        let sealed = builder.finish(upload.object, trailer, self.now.wall_ms).unwrap();
        if upload.must_be_dense && !sealed.is_dense {
            return Outcome::Sparse;
        }
        let (key, bytes) = (upload.object.chunk_key(PLACE), sealed.body.concat().into());
        self.write(Write { key, bytes, expected: None }, fate, |_| Outcome::Uploaded(sealed.chunk))
    }

    fn write(
        &mut self,
        write: Write,
        fate: Fate,
        done: impl FnOnce(u64) -> Outcome<u64>,
    ) -> Outcome<u64> {
        self.writes += 1;
        match fate {
            Fate::Succeeds => return self.apply(write).map_or(Outcome::Unknown, done),
            Fate::Fails => return Outcome::Failed,
            Fate::LosesResponse => drop(self.apply(write)),
            Fate::IsLate => self.late.push(write),
        }
        Outcome::Unknown
    }

    /// Returns the new version, unless the condition fails.
    pub(super) fn apply(&mut self, Write { key, bytes, expected }: Write) -> Option<u64> {
        let current = self.objects.get(&key).map(|it| it.1);
        if expected.is_some_and(|expected| expected != current) {
            return None;
        }
        self.serial += 1;
        self.objects.insert(key, (bytes, self.serial));
        if expected.is_some() {
            self.check_manifest();
        }
        Some(self.serial)
    }

    fn delete(&mut self, key: &str) {
        if self.objects.remove(key).is_some() {
            self.check_deletion(key);
        }
    }

    /// Runs the leader without faults for this long.
    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..=ms / 250 {
            let steps = (0..10_000).take_while(|_| self.step(self.leader, Fate::Succeeds)).count();
            assert!(steps < 10_000, "the archiver never waits");
            self.evict(self.leader);
            self.check_no_loss();
            self.pass(250);
        }
    }
}
