//! One mirror partition between the model source and a model local log, and the invariants.
//!
//! A *ghost* is a local batch that the source has since lost. If the source's leader retains no record
//! at a ghost's offsets, the mirror cannot detect it. The ghost is then excused, and the checks of
//! transactions no longer apply.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

use bytes::Bytes;
use ottla_core::{
    base::{Offset, Planted},
    link::{LocalError, MirrorPosition, admin::PartitionStatus},
    protocol::batch::Batch,
};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::{
    log::{Entry, Log},
    source::Source,
};
use crate::mirror::{
    Bug,
    compare::compare,
    machine::{Cleaning, Effect, Event, Loaded, Machine, Request, Response, Stop},
    stopping::{self, Next},
};

#[derive(Debug)]
enum Wire {
    Sent(Request, i64),
    Served(Request, Response, BTreeMap<i64, u64>),
}

#[derive(Debug)]
struct Write {
    epoch: u32,
    offsets: Range<i64>,
    entries: Vec<Entry>,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) rng: SmallRng,
    pub(super) now_ms: i64,
    pub(super) cleaning: Cleaning,
    /// The source's configs, if they differ from the mirror topic's `cleaning`.
    pub(super) source_cleaning: Option<Cleaning>,
    /// Whether the machine checks only for lost markers.
    pub(super) ignores_tombstones: bool,
    planted: Planted<Bug>,
    /// While set, operations fail and responses are lost at random.
    pub(super) has_faults: bool,

    pub(super) source: Source,
    wire: Option<Wire>,
    pub(super) is_connection_broken: bool,
    /// The source's version at its latest response.
    served_version: u64,
    pub(super) requests: u64,

    pub(super) local: Log,
    high_watermark: i64,
    local_epoch: u32,
    pub(super) machine: Machine,
    /// The epoch of the log that the machine loaded last.
    loaded_epoch: u32,
    jobs: Vec<(u32, Effect)>,
    writes: VecDeque<Write>,
    commits: VecDeque<i64>,

    excused: BTreeSet<(i64, u64)>,
    has_excused_data: bool,
    /// Whether the source lost records, or the mirror wrote batches of its own.
    pub(super) may_diverge: bool,
    compacted_locally: BTreeSet<i64>,
    pub(super) skipped_offsets: i64,
    /// How often each notable thing happened.
    pub(super) coverage: BTreeMap<&'static str, u32>,
}

impl World {
    pub(super) fn new(seed: u64, has_topic_ids: bool, planted: Planted<Bug>) -> Self {
        let (source, now_ms) = (Source::new(has_topic_ids), 1_000_000);
        let mut world = Self {
            rng: SmallRng::seed_from_u64(seed),
            now_ms,
            cleaning: Cleaning {
                is_compacted: false,
                delete_retention_ms: 86_400_000,
                has_delete_horizons: true,
            },
            source_cleaning: None,
            ignores_tombstones: false,
            planted,
            has_faults: false,
            machine: Machine::new(source.topic_id, planted, now_ms),
            source,
            wire: None,
            is_connection_broken: false,
            served_version: 0,
            requests: 0,
            local: Log::default(),
            high_watermark: 0,
            local_epoch: 0,
            loaded_epoch: 0,
            jobs: Vec::new(),
            writes: VecDeque::new(),
            commits: VecDeque::new(),
            excused: BTreeSet::new(),
            has_excused_data: false,
            may_diverge: false,
            compacted_locally: BTreeSet::new(),
            skipped_offsets: 0,
            coverage: BTreeMap::new(),
        };
        world.handle(Event::NewEpoch);
        world
    }

    pub(super) fn status(&self) -> PartitionStatus {
        self.machine.status(self.now_ms)
    }

    fn position(&self) -> MirrorPosition {
        MirrorPosition {
            log_start_offset: Offset(self.local.start),
            high_watermark: Offset(self.high_watermark),
            log_end_offset: Offset(self.local.end()),
        }
    }

    fn fails(&mut self, probability: f64) -> bool {
        self.has_faults && self.rng.random_bool(probability)
    }

    fn cover(&mut self, what: &'static str) {
        *self.coverage.entry(what).or_default() += 1;
    }

    pub(super) fn handle(&mut self, event: Event) {
        self.handle_with(event, &BTreeMap::new());
    }

    fn handle_with(&mut self, event: Event, ids: &BTreeMap<i64, u64>) {
        self.machine.ignore_tombstones(self.ignores_tombstones);
        if self.loaded_epoch == self.local_epoch {
            self.machine.observe(self.position());
        }
        let was_stopped = self.machine.stop().is_some();
        self.machine.handle(event, self.now_ms);
        for effect in self.machine.take_effects() {
            match effect {
                Effect::Append { expected_end, end, batches, .. } => {
                    let entry = |mut bytes: Bytes| {
                        let batch = Batch::split_from(&mut bytes).unwrap();
                        let id = ids.get(&batch.header().next_offset().0);
                        Entry::new(batch, id.copied().unwrap_or(0))
                    };
                    let entries: Vec<_> = batches.into_iter().map(entry).collect();
                    self.may_diverge |= entries.iter().any(|entry| entry.id == 0);
                    let offsets = expected_end.0..end.0;
                    self.writes.push_back(Write { epoch: self.loaded_epoch, offsets, entries });
                }
                Effect::Skipped(offsets) => {
                    self.skipped_offsets += offsets.end.since(offsets.start);
                    self.cover("skip");
                }
                Effect::Warn(_) => {}
                effect => self.jobs.push((self.loaded_epoch, effect)),
            }
        }
        if let Some(stop) = self.machine.stop().filter(|_| !was_stopped).cloned() {
            self.check_stop(&stop);
        }
    }

    /// Moves one request or response a step further.
    pub(super) fn step_network(&mut self) {
        if self.wire.is_some() && (self.is_connection_broken || self.fails(0.02)) {
            (self.wire, self.is_connection_broken) = (None, false);
            return self.handle(Event::Disconnected("connection lost".into()));
        }
        match self.wire.take() {
            None => {
                self.wire = self.machine.request().map(|request| Wire::Sent(request, self.now_ms));
            }
            Some(Wire::Sent(request, requested_ms)) => {
                let max_batches = if self.fails(0.05) { 0 } else { self.rng.random_range(1..=5) };
                let (response, ids) = self.source.serve(request, max_batches, requested_ms);
                (self.served_version, self.requests) = (self.source.version, self.requests + 1);
                if matches!(response, Response::Fetched(_))
                    && self.machine.request() == Some(request)
                    && self.machine.is_verified()
                {
                    self.check_common_offsets();
                }
                self.wire = Some(Wire::Served(request, response, ids));
            }
            Some(Wire::Served(request, mut response, ids)) => {
                if let Response::Fetched(fetched) = &mut response
                    && let Some((offset, _)) = request.kind.fetch()
                    && self.machine.needs_source_cleaning(offset, &fetched.batches)
                {
                    fetched.source_cleaning = Some(self.source_cleaning.unwrap_or(self.cleaning));
                }
                self.handle_with(Event::Response(request, response, self.cleaning), &ids);
            }
        }
    }

    /// Completes one operation on the local log, or fires a timer.
    pub(super) fn step_local(&mut self) {
        match self.rng.random_range(0..4) {
            0 => self.write(),
            1 => match self.commits.pop_front() {
                Some(end) => {
                    self.high_watermark = self.high_watermark.max(end);
                    self.handle(Event::Appended { end: Offset(end), result: Ok(()) });
                }
                None => self.high_watermark = self.local.end(),
            },
            _ if self.jobs.is_empty() => {}
            _ => {
                let (epoch, job) = self.jobs.swap_remove(self.rng.random_range(0..self.jobs.len()));
                self.run(epoch, job);
            }
        }
    }

    fn write(&mut self) {
        let Some(Write { epoch, offsets, entries }) = self.writes.pop_front() else { return };
        let error = if epoch != self.local_epoch {
            LocalError::NotLeader
        } else if offsets.start != self.local.end() {
            LocalError::UnexpectedEnd
        } else if self.fails(0.03) {
            LocalError::NotEnoughReplicas
        } else {
            for entry in entries {
                assert!(entry.base() >= self.local.end(), "an append overlaps the log");
                if entry.id == 0 && entry.is_commit.is_some() {
                    self.cover("abort in a skip");
                }
                self.local.entries.push(entry);
            }
            assert_eq!(self.local.end(), offsets.end);
            return self.commits.push_back(offsets.end);
        };
        self.handle(Event::Appended { end: Offset(offsets.end), result: Err(error) });
    }

    fn run(&mut self, epoch: u32, job: Effect) {
        let leading = if epoch == self.local_epoch { Ok(()) } else { Err(LocalError::NotLeader) };
        let event = match job {
            Effect::Load { generation } => {
                if generation == self.machine.generation() {
                    self.loaded_epoch = self.local_epoch;
                }
                let last = self.local.entries.last().filter(|last| last.end() > self.local.start);
                let last_batch = last.map(|last| *last.batch.header());
                let open = self.local.transactions().0;
                Event::Loaded {
                    generation,
                    result: Ok(Loaded { position: self.position(), open, last_batch }),
                }
            }
            Effect::Compare { generation, from, source } => {
                let local = self.local.from(from.0).iter().take(self.rng.random_range(1..=6));
                let local: Vec<_> = local.map(|entry| entry.batch.clone()).collect();
                let in_range = (from.0 >= self.local.start).then_some(());
                let result = leading.and(in_range.ok_or(LocalError::OffsetOutOfRange));
                Event::Compared { generation, result: result.map(|()| compare(&local, &source)) }
            }
            Effect::DeleteBefore(offset) => {
                if leading.is_ok() {
                    assert!(offset.0 <= self.high_watermark, "deletes uncommitted records");
                    self.local.start = self.local.start.max(offset.0);
                }
                Event::Deleted(leading)
            }
            Effect::Truncate { generation, .. } if self.fails(0.2) => {
                Event::Truncated { generation, result: Err("no controller".into()) }
            }
            Effect::Truncate { generation, offset } => {
                self.cover("truncation for a skip");
                self.truncate(offset.0);
                Event::Truncated { generation, result: Ok(()) }
            }
            Effect::Wake(at_ms) if at_ms > self.now_ms => return self.jobs.push((epoch, job)),
            Effect::Wake(_) => Event::Timer,
            Effect::RefreshMetadata => Event::Route(self.source.route()),
            Effect::Append { .. } | Effect::Skipped(_) | Effect::Warn(_) => unreachable!(),
        };
        self.handle(event);
    }

    /// Starts a leader epoch on the same node.
    pub(super) fn bump_epoch(&mut self) {
        self.local_epoch += 1;
        for end in std::mem::take(&mut self.commits) {
            self.handle(Event::Appended { end: Offset(end), result: Err(LocalError::NotLeader) });
        }
        self.handle(Event::NewEpoch);
    }

    /// Elects another local replica, which may lack uncommitted batches.
    pub(super) fn fail_over(&mut self) {
        self.lose_uncommitted();
        self.local_epoch += 1;
        (self.jobs, self.writes, self.commits, self.wire) = Default::default();
        self.machine = Machine::new(self.source.topic_id, self.planted, self.now_ms);
        self.handle(Event::NewEpoch);
    }

    fn lose_uncommitted(&mut self) {
        let kept = self.rng.random_range(self.high_watermark..=self.local.end());
        self.local.entries.retain(|entry| entry.end() <= kept);
    }

    fn truncate(&mut self, offset: i64) {
        self.local.truncate(offset);
        self.high_watermark = self.high_watermark.min(self.local.end());
        self.bump_epoch();
        self.handle(Event::Retry);
    }

    /// Does what the reason of a stopped partition advises.
    pub(super) fn resume(&mut self) {
        match self.machine.stop().map(Stop::truncate_at) {
            Some(Some(offset)) => self.truncate(offset.0),
            Some(None) => self.delete_mirror(),
            None => {}
        }
    }

    pub(super) fn delete_mirror(&mut self) {
        (self.local, self.high_watermark) = (Log::default(), 0);
        (self.has_excused_data, self.may_diverge) = (false, false);
        self.fail_over();
    }

    pub(super) fn compact_locally(&mut self) {
        let offsets = |log: &Log| log.entries.iter().flat_map(|e| e.offsets.clone()).collect();
        let before: BTreeSet<i64> = offsets(&self.local);
        let retention_ms = self.cleaning.delete_retention_ms;
        self.local.compact(&mut self.rng, self.high_watermark, self.now_ms, retention_ms);
        self.compacted_locally.extend(before.difference(&offsets(&self.local)));
    }

    /// Runs without faults until the mirror has caught up or stopped, or for at most `steps`.
    pub(super) fn settle(&mut self, steps: u32) -> bool {
        self.has_faults = false;
        self.handle(Event::Route(self.source.route()));
        let requests = self.requests;
        for _ in 0..steps {
            self.now_ms += 10;
            self.step_network();
            self.step_local();
            let (log, status) = (self.source.log(), self.status());
            let is_caught_up = self.machine.is_verified()
                && self.requests > requests + 2
                && (self.high_watermark, self.local.end()) == (log.end(), log.end())
                && self.local.start >= log.start
                && status.lag_records == Some(0);
            if is_caught_up || self.machine.stop().is_some() {
                return true;
            }
        }
        false
    }

    /// Promotes the partition, with leader changes on the way.
    pub(super) fn promote(&mut self) {
        self.handle(Event::Halt);
        let (mut copied_end, mut open) = (self.local.end(), self.local.transactions().0);
        for _ in 0..100 {
            if self.rng.random_bool(0.3) {
                self.lose_uncommitted();
                if self.local.end() < copied_end {
                    (copied_end, open) = (self.local.end(), self.local.transactions().0);
                }
            }
            let (position, now_open) = (self.position(), self.local.transactions().0);
            match stopping::next(position, &now_open, Offset(copied_end), self.now_ms, self.planted)
            {
                Next::Abort(markers) => {
                    self.cover("abort in a promotion");
                    let entry = |mut bytes| Entry::new(Batch::split_from(&mut bytes).unwrap(), 0);
                    self.local.entries.extend(markers.into_iter().map(entry));
                }
                Next::AwaitCommit => self.high_watermark = self.local.end(),
                Next::Release { aborted_transactions } => {
                    let outcomes = self.local.transactions().1;
                    let is_aborted = |first: Offset| outcomes.get(&first.0) == Some(&false);
                    assert!(
                        open.iter().all(|open| is_aborted(open.first_offset)),
                        "a transaction hangs"
                    );
                    assert_eq!(aborted_transactions as usize, open.len());
                    return assert_eq!(self.high_watermark, self.local.end());
                }
            }
        }
        panic!("the promotion does not finish");
    }

    fn ghosts(&self) -> impl Iterator<Item = &Entry> {
        let is_ghost =
            |e: &&Entry| !self.source.has(e) && !self.excused.contains(&(e.base(), e.id));
        self.local.entries.iter().filter(is_ghost)
    }

    fn is_retained_by_both(&self, entry: &Entry) -> bool {
        entry.offsets.iter().any(|at| self.local.retains(*at) && self.source.log().retains(*at))
    }

    /// A mirror that copies has the source's record at every offset that both retain.
    fn check_common_offsets(&mut self) {
        let mut undetectable = Vec::new();
        for ghost in self.ghosts() {
            assert!(!self.is_retained_by_both(ghost), "diverged silently at {}", ghost.base());
            undetectable.push((ghost.base(), ghost.id));
        }
        self.has_excused_data |= undetectable.iter().any(|(_, id)| *id != 0);
        self.excused.extend(undetectable);
    }

    /// A stop has a cause, and its `common_end` is the end of the last common batch or above it.
    fn check_stop(&mut self, stop: &Stop) {
        let (kind, is_divergence) = match stop {
            Stop::Truncated { .. } => ("truncated", true),
            Stop::Diverged { .. } => ("diverged", true),
            Stop::MarkerLost { .. } => ("marker lost", false),
            Stop::TombstonesLost { .. } => {
                let entries = self.source.replicas.iter().flat_map(|replica| &replica.entries);
                let mut headers = entries.map(|entry| entry.batch.header());
                let is_sparse = headers.any(|header| header.count <= header.last_offset_delta);
                assert!(self.cleaning.is_compacted || is_sparse, "stopped without a cause: {stop}");
                return self.cover("tombstones lost");
            }
            Stop::Recreated(_) => return self.cover("re-created"),
            other => panic!("unexpected stop: {other}"),
        };
        self.cover(kind);
        assert!(!is_divergence || self.may_diverge, "stopped without a cause: {stop}");
        if self.served_version != self.source.version || self.loaded_epoch != self.local_epoch {
            return;
        }
        let truncate_at = stop.common_end().or(stop.truncate_at()).unwrap().0;
        if let Stop::MarkerLost { producer, .. } = stop {
            let copied =
                self.local.from(truncate_at).iter().filter(|e| e.transaction() == Some(producer.0));
            let retained = self.source.log().from(self.source.log().start);
            let is_retained =
                |e: &Entry| retained.iter().any(|r| r.id == e.id && r.transaction().is_some());
            return assert!(
                !copied.into_iter().any(is_retained),
                "the marker still exists: {stop}"
            );
        }
        let is_kept = |entry: &&Entry| (self.local.start + 1..=truncate_at).contains(&entry.end());
        assert!(self.ghosts().find(is_kept).is_none(), "keeps a diverged batch: {stop}");
        let is_common = |entry: &&Entry| self.source.has(entry) && self.is_retained_by_both(entry);
        let common_end = self.local.entries.iter().rev().find(is_common).map_or(0, Entry::end);
        assert!(
            !self.excused.is_empty() || truncate_at >= common_end,
            "truncates too much: {stop}"
        );
    }

    /// A mirror that has caught up lacks nothing, and decides each transaction as the source does.
    pub(super) fn check_complete(&mut self) {
        self.check_common_offsets();
        if self.has_excused_data {
            return self.cover("undetectable divergence");
        }
        let ((open, outcomes), (source_open, source_outcomes)) =
            (self.local.transactions(), self.source.history.transactions());
        let is_open_at_source = |id| source_open.iter().any(|open| open.producer_id == id);
        assert!(open.iter().all(|open| is_open_at_source(open.producer_id)), "a transaction hangs");
        for entry in self.local.from(self.local.start) {
            let base = entry.base();
            if entry.transaction().is_some() && !entry.offsets.is_empty() {
                assert_eq!(outcomes.get(&base), source_outcomes.get(&base), "outcome at {base}");
            }
        }
        for offset in self.local.start..self.local.end() {
            let is_retained = self.source.replicas.iter().all(|replica| replica.retains(offset));
            let is_copied = self.local.retains(offset) || self.compacted_locally.contains(&offset);
            assert!(is_copied || !is_retained, "offset {offset} is missing");
        }
    }
}
