//! The state machine of one mirror partition at its leader. It does no I/O and reads no clock.
//!
//! The driver passes [`Event`]s to [`Machine::handle`], carries out [`Machine::take_effects`], and
//! sends [`Machine::request`] to the source. `responses` handles what the source returns.
//!
//! Invariants:
//! - Nothing is appended or deleted unless the log was verified in the current generation. A new
//!   generation starts with every change of leader, epoch or connection, and after every error.
//! - A response or a result of an earlier generation is ignored.
//! - The local log is loaded only when no append is in flight.

mod identity;
mod lag;
mod responses;
mod search;
mod stop;
mod tombstones;
mod transactions;
mod types;

use std::{collections::VecDeque, ops::Range, sync::Arc};

use ottla_core::{
    base::{Backoff, Offset, Planted, TopicId},
    link::{
        LocalError, MirrorPosition,
        admin::{PartitionState, PartitionStatus},
    },
    protocol::batch::Header,
};

use self::{
    identity::Identity,
    lag::Lag,
    search::Search,
    tombstones::Tombstones,
    transactions::{Probe, Transactions},
};
pub(super) use self::{
    stop::Stop,
    types::{
        Cleaning, Effect, Event, Fetched, Leader, Loaded, Request, RequestKind, Response, Route,
    },
};
use super::Bug;

const COPY_MAX_BYTES: i32 = 4 << 20;
const PROBE_MAX_BYTES: i32 = 256 << 10;
/// The response buffers that one partition's uncommitted appends may keep in memory.
const PINNED_MAX_BYTES: usize = 32 << 20;
/// The least that an append counts, which limits their number.
const APPEND_MIN_BYTES: usize = 128 << 10;
/// An append that takes longer shows the partition as waiting.
const SLOW_APPEND_MS: i64 = 5_000;
const DELETE_INTERVAL_MS: i64 = 1_000;
const COMMIT_POLL_MS: i64 = 100;
const BACKOFF: Backoff = Backoff::from_millis(50, 2_000);

#[derive(Debug)]
enum Step {
    /// Waits for the appends in flight.
    Drain,
    Load,
    /// Fetches at the local log end, to learn whether the source's log reaches it.
    Locate,
    /// Lists the source's offsets, because it rejected this one.
    Bounds(Offset),
    Search {
        search: Search,
        source_end: Offset,
        is_comparing: bool,
    },
    Copy,
    Probe(Probe),
    /// Deletes all local records, before and after a skip.
    Clear,
    /// Waits for a truncation that makes room for abort markers.
    Truncate,
    Stopped(Stop),
    Halted,
}

#[derive(Debug)]
struct Append {
    offsets: Range<Offset>,
    pinned_bytes: usize,
    started_ms: i64,
}

#[derive(Debug)]
pub(super) struct Machine {
    planted: Planted<Bug>,
    identity: Identity,
    /// The source broker that was last fetched from.
    source_node: Option<i32>,
    step: Step,
    generation: u64,
    effects: Vec<Effect>,

    /// Its log end offset includes the appends in flight.
    local: MirrorPosition,
    has_position: bool,
    last_batch: Option<Header>,
    appends: VecDeque<Append>,
    transactions: Transactions,
    tombstones: Tombstones,
    /// As of the last response.
    is_compacted: bool,
    is_deleting: bool,
    next_delete_ms: i64,

    /// The source's log start offset. It can be lower at its next leader.
    source_start: Offset,
    /// The request to which the source last responded without an error.
    answered: Option<Request>,
    /// Whether the source's log was ever seen to include the local log end.
    has_followed: bool,
    lag: Lag,

    failures: u32,
    retry_at_ms: Option<i64>,
    wake_at_ms: Option<i64>,
    problem: Option<Arc<str>>,
    /// The stop that an administrator retried, until the source disproves it.
    retried: Option<Stop>,
    /// The latest skip.
    skipped: Option<Range<Offset>>,
}

impl Machine {
    /// `source_id` is `NONE` if the source had no topic IDs. The first event starts the machine.
    pub(super) fn new(source_id: TopicId, planted: Planted<Bug>, now_ms: i64) -> Self {
        let zero = Offset::ZERO;
        Self {
            planted,
            identity: Identity::new(source_id),
            source_node: None,
            step: Step::Drain,
            generation: 0,
            effects: Vec::new(),
            local: MirrorPosition {
                log_start_offset: zero,
                high_watermark: zero,
                log_end_offset: zero,
            },
            has_position: false,
            last_batch: None,
            appends: VecDeque::new(),
            transactions: Transactions::default(),
            tombstones: Tombstones::default(),
            is_compacted: false,
            is_deleting: false,
            next_delete_ms: now_ms,
            source_start: zero,
            answered: None,
            has_followed: false,
            lag: Lag::new(now_ms),
            failures: 0,
            retry_at_ms: None,
            wake_at_ms: None,
            problem: None,
            retried: None,
            skipped: None,
        }
    }

    pub(super) const fn generation(&self) -> u64 {
        self.generation
    }

    pub(super) const fn leader(&self) -> Option<Leader> {
        self.identity.leader()
    }

    /// Why the source's topic is no longer the one that was copied.
    pub(super) const fn gone(&self) -> Option<&Stop> {
        self.identity.gone()
    }

    pub(super) const fn stop(&self) -> Option<&Stop> {
        match (self.identity.gone(), &self.step) {
            (_, Step::Halted) => None,
            (Some(stop), _) | (None, Step::Stopped(stop)) => Some(stop),
            _ => None,
        }
    }

    #[cfg(test)]
    pub(super) const fn is_verified(&self) -> bool {
        matches!(self.step, Step::Copy | Step::Probe(_) | Step::Clear)
    }

    /// What to request from the source now.
    pub(super) fn request(&self) -> Option<Request> {
        let leader = self.leader().filter(|_| self.retry_at_ms.is_none())?;
        let fetch = |offset: Offset, max_bytes| RequestKind::Fetch { offset, max_bytes };
        let end = self.local.log_end_offset;
        let kind = match &self.step {
            Step::Locate => RequestKind::Locate(end),
            Step::Bounds(_) => RequestKind::Bounds,
            Step::Search { search, is_comparing: false, .. } => {
                fetch(search.window().start, search.max_bytes())
            }
            Step::Copy if self.has_capacity() => fetch(end.max(self.source_start), COPY_MAX_BYTES),
            Step::Probe(probe) => fetch(probe.offset()?.max(self.source_start), PROBE_MAX_BYTES),
            _ => return None,
        };
        Some(Request { generation: self.generation, leader, kind })
    }

    /// Whether the partition will probably have a request again once local work completes.
    pub(super) fn is_busy(&self) -> bool {
        let is_idle = matches!(self.step, Step::Stopped(_) | Step::Halted);
        !is_idle && self.retry_at_ms.is_none() && self.request().is_none()
    }

    /// The driver fills in the partition, its leader and its open transactions.
    pub(super) fn status(&self, now_ms: i64) -> PartitionStatus {
        let (state, reason) = self.state(now_ms);
        let skipped = self.skipped.as_ref().map(describe_skip);
        let reasons: Vec<_> = [reason, skipped].into_iter().flatten().collect();
        let local = self.has_position.then_some(self.local);
        let source = self.lag.source();
        PartitionStatus {
            state,
            log_start_offset: local.map(|local| local.log_start_offset.0),
            end_offset: local.map(|local| local.high_watermark.0),
            source_end_offset: source.map(|(end, _)| end.0),
            source_seen_ms: source.map(|(_, seen_ms)| seen_ms),
            lag_records: local.and_then(|local| self.lag.records(local.high_watermark)),
            lag_ms: Some(self.lag.millis(self.local.high_watermark, now_ms)),
            reason: (!reasons.is_empty()).then(|| reasons.join(". Also, ")),
            truncate_at: self.stop().and_then(Stop::truncate_at).map(|offset| offset.0),
            skipped_offsets: self.skipped.as_ref().map(|offsets| offsets.start.0..offsets.end.0),
            ..PartitionStatus::default()
        }
    }

    fn state(&self, now_ms: i64) -> (PartitionState, Option<String>) {
        let waiting = |reason: &str| (PartitionState::Waiting, Some(reason.to_owned()));
        if let Some(stop) = self.stop() {
            return (PartitionState::Stopped, Some(stop.to_string()));
        }
        let is_slow = |append: &Append| now_ms - append.started_ms >= SLOW_APPEND_MS;
        match (&self.step, self.identity.route(), &self.problem) {
            (Step::Halted, ..) => (PartitionState::Promoting, None),
            (_, Route::Paused, _) => (PartitionState::Paused, None),
            (_, Route::Unknown, _) => waiting("the source does not list the partition"),
            (_, Route::Found { leader: None, .. }, _) => {
                waiting("the partition has no leader at the source")
            }
            (_, Route::Unavailable(reason), _) | (_, _, Some(reason)) => waiting(reason),
            _ if self.appends.front().is_some_and(is_slow) => {
                waiting("the local replicas have not committed the copied records; check the ISR")
            }
            _ if self.retried.is_some() => (PartitionState::Verifying, None),
            (Step::Copy | Step::Probe(_) | Step::Clear | Step::Truncate, ..) => {
                (PartitionState::Copying, None)
            }
            _ => (PartitionState::Verifying, None),
        }
    }

    fn has_capacity(&self) -> bool {
        self.appends.iter().map(|append| append.pinned_bytes).sum::<usize>() < PINNED_MAX_BYTES
    }

    /// Takes the current offsets of the log that was loaded last.
    pub(super) fn observe(&mut self, position: MirrorPosition) {
        self.has_position = true;
        self.local.log_start_offset = position.log_start_offset;
        self.local.high_watermark = position.high_watermark;
        self.lag.handle_committed(position.high_watermark);
    }

    /// The source's leader sent a response at `responded_ms`. An incremental response omits a
    /// partition whose offsets have not changed, so this counts as a response for the partition.
    pub(super) fn confirm(&mut self, responded_ms: i64) {
        if let (Step::Copy, Some((end, seen_ms))) = (&self.step, self.lag.source())
            && responded_ms > seen_ms
            && self.answered.is_some()
            && self.answered == self.request()
        {
            self.lag.handle_verified(end, responded_ms);
            self.lag.handle_committed(self.local.high_watermark);
        }
    }

    pub(super) fn handle(&mut self, event: Event, now_ms: i64) {
        match event {
            Event::Route(route) => self.handle_route(route, now_ms),
            Event::Response(request, response, cleaning) => {
                if self.request() == Some(request) {
                    self.handle_response(request, response, cleaning, now_ms);
                }
            }
            Event::Disconnected(reason) => {
                self.problem = Some(reason);
                self.distrust_source();
            }
            Event::Reverify => self.distrust_source(),
            Event::NewEpoch => {
                self.reset_backoff();
                self.restart();
            }
            Event::Retry => self.retry(),
            Event::Halt => {
                self.generation += 1;
                self.step = Step::Halted;
            }
            Event::Timer => self.wake_at_ms = self.wake_at_ms.filter(|at_ms| *at_ms > now_ms),
            Event::Loaded { generation, .. }
            | Event::Compared { generation, .. }
            | Event::Truncated { generation, .. }
                if generation != self.generation => {}
            Event::Loaded { result: Ok(loaded), .. } => self.handle_loaded(loaded, now_ms),
            Event::Compared { result: Ok(comparison), .. } => self.handle_comparison(comparison),
            Event::Loaded { result: Err(error), .. }
            | Event::Compared { result: Err(error), .. } => self.fail_locally(error, now_ms),
            Event::Truncated { result: Ok(()), .. } => self.restart(),
            Event::Truncated { result: Err(reason), .. } => {
                self.back_off(reason, now_ms);
                self.restart();
            }
            Event::Appended { end, result } => self.handle_appended(end, result, now_ms),
            Event::Deleted(result) => {
                self.is_deleting = false;
                if let Err(error) = result {
                    self.fail_locally(error, now_ms);
                }
            }
        }
        self.advance(now_ms);
    }

    pub(super) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    fn handle_route(&mut self, route: Route, now_ms: i64) {
        let before = self.leader();
        self.identity.handle_route(route, now_ms);
        let leader = self.leader();
        if leader == before {
            return;
        }
        if let Some(Leader { node, .. }) = leader
            && self.source_node.replace(node) != Some(node)
        {
            self.transactions.handle_new_source_replica();
        }
        self.reset_backoff();
        self.distrust_source();
    }

    fn handle_loaded(&mut self, loaded: Loaded, now_ms: i64) {
        (self.local, self.has_position) = (loaded.position, true);
        self.last_batch = loaded.last_batch;
        let end = loaded.position.log_end_offset;
        let resolved =
            self.retried.take_if(|stop| stop.truncate_at().is_some_and(|offset| end <= offset));
        if resolved.is_some_and(|stop| stop.copies_again()) {
            // The copy starts again, so the offsets below the source's log start are no skip.
            self.has_followed = false;
        }
        self.transactions.load(&loaded.open, now_ms);
        self.lag.handle_loaded(loaded.last_batch.map(|header| header.max_timestamp_ms));
        self.step = Step::Locate;
    }

    fn handle_appended(&mut self, end: Offset, result: Result<(), LocalError>, now_ms: i64) {
        let index = self.appends.iter().position(|append| append.offsets.end == end);
        let Some(append) = index.and_then(|index| self.appends.remove(index)) else { return };
        match result {
            Ok(()) => {
                (self.failures, self.retried) = (0, None);
                self.local.high_watermark = self.local.high_watermark.max(end);
                self.lag.handle_committed(self.local.high_watermark);
            }
            Err(LocalError::Malformed) => {
                self.stop_with(Stop::Malformed { at: append.offsets.start });
            }
            // The failure of an earlier append was handled, and is the cause.
            Err(_) if matches!(self.step, Step::Drain) => {}
            Err(error) => self.fail_locally(error, now_ms),
        }
    }

    fn retry(&mut self) {
        self.identity.retry();
        self.reset_backoff();
        if let Step::Stopped(stop) = &self.step {
            self.retried = Some(stop.clone());
            self.step = Step::Drain;
        }
    }

    /// Forgets everything that was learned from the source's leader.
    fn distrust_source(&mut self) {
        self.source_start = Offset::ZERO;
        match self.step {
            Step::Drain | Step::Load => {}
            Step::Locate => {
                self.generation += 1;
                self.step = Step::Locate;
            }
            _ => self.restart(),
        }
    }

    /// Loads and verifies the log again.
    fn restart(&mut self) {
        if !matches!(self.step, Step::Stopped(_) | Step::Halted) {
            self.generation += 1;
            self.step = Step::Drain;
        }
    }

    fn stop_with(&mut self, stop: Stop) {
        if !matches!(self.step, Step::Stopped(_) | Step::Halted) {
            // A re-created topic may be the cause, and has another remedy.
            self.effects
                .extend([Effect::Warn(format!("stopped: {stop}")), Effect::RefreshMetadata]);
            self.generation += 1;
            self.step = Step::Stopped(stop);
        }
    }

    fn fail_locally(&mut self, error: LocalError, now_ms: i64) {
        self.back_off(format!("cannot use the local log: {error}").into(), now_ms);
        self.restart();
    }

    fn back_off(&mut self, reason: Arc<str>, now_ms: i64) {
        let delay_ms = BACKOFF.pause_ms(self.failures).cast_signed();
        self.failures = self.failures.saturating_add(1);
        self.retry_at_ms = Some(now_ms + delay_ms);
        self.problem = Some(reason);
    }

    fn reset_backoff(&mut self) {
        (self.failures, self.retry_at_ms, self.problem) = (0, None, None);
    }

    /// Starts the local work that is due.
    fn advance(&mut self, now_ms: i64) {
        self.retry_at_ms = self.retry_at_ms.filter(|at_ms| *at_ms > now_ms);
        if let Some(at_ms) = self.retry_at_ms {
            return self.wake_at(at_ms);
        }
        let MirrorPosition { log_start_offset: start, log_end_offset: end, .. } = self.local;
        match self.step {
            Step::Drain if self.appends.is_empty() => {
                self.step = Step::Load;
                self.effects.push(Effect::Load { generation: self.generation });
            }
            Step::Clear if start >= end => self.step = Step::Copy,
            Step::Clear => self.delete_before(end, now_ms),
            Step::Copy if start < self.source_start && self.source_start <= end => {
                if now_ms < self.next_delete_ms {
                    self.wake_at(self.next_delete_ms);
                } else {
                    self.delete_before(self.source_start, now_ms);
                }
            }
            _ => {}
        }
    }

    fn delete_before(&mut self, offset: Offset, now_ms: i64) {
        let offset = offset.min(self.local.high_watermark);
        if self.is_deleting {
            return;
        }
        if offset > self.local.log_start_offset {
            (self.is_deleting, self.next_delete_ms) = (true, now_ms + DELETE_INTERVAL_MS);
            self.effects.push(Effect::DeleteBefore(offset));
        } else if self.appends.is_empty() {
            // No event reports the commit of an earlier leader's records.
            self.wake_at(now_ms + COMMIT_POLL_MS);
        }
    }

    fn wake_at(&mut self, at_ms: i64) {
        if self.wake_at_ms.is_none_or(|pending_ms| pending_ms > at_ms) {
            self.wake_at_ms = Some(at_ms);
            self.effects.push(Effect::Wake(at_ms));
        }
    }
}

fn describe_skip(offsets: &Range<Offset>) -> String {
    format!(
        "skipped offsets {} to {}, which the source deleted before they were copied",
        offsets.start,
        offsets.end.plus(-1)
    )
}
