//! The decisions of a follower of a tiered partition, without I/O.
//!
//! It works in rounds: it reads the manifest, verifies the segments that are due, and evicts them. If
//! the bucket has lost records that it has, it requests the leadership to upload them again.
//!
//! Invariants:
//! - A round starts only if a segment is due or an object is suspect, so an idle follower is free.
//! - Records are evicted in the round that has verified them, under the leader that wrote its manifest.
//! - While an object is suspect, nothing is evicted.

mod rescue;
mod verified;

use std::ops::Range;

use ottla_core::base::{Backoff, Offset};
use rand::{SeedableRng, rngs::SmallRng};

pub(crate) use self::rescue::Rescue;
use self::verified::{Clearance, Verified};
use super::{
    action::{Action, Depth, Inputs, Outcome, Wait},
    bug::Bug,
    edit::{NeedsPage, Pages},
    keys::Fence,
    manifest::Manifest,
    page::PageRef,
    policy::{Now, Policy},
    read_back::{ALL, Entry, Purpose, Queue, Read, Source},
    replica::Replica,
};

/// The pause between the rounds of a follower that must free disk space.
const PRESSURE_INTERVAL_MS: u64 = 1_000;
/// The pause doubles after every two rounds that evict nothing, up to this factor.
const PAUSE_FACTOR_MAX: u64 = 32;
/// For how many such rounds a follower leaves the verification to its leader, whose segments may be
/// due later.
const WAITS_MAX: u32 = 5;
const WAITS_MAX_UNDER_PRESSURE: u32 = 3;

/// Records that the bucket lacks and this follower keeps, for the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Loss {
    pub offset: Offset,
    pub cause: &'static str,
}

#[derive(Debug)]
enum Stage {
    /// The manifest is read, but not compared with the log yet.
    Loaded(Box<Manifest>),
    Verifying(Box<Manifest>, Clearance),
    /// There is no manifest.
    FindChunk,
    /// There is no chunk either, and the store must accept writes for that to be a loss.
    Empty,
    Finishing,
}

#[derive(Debug)]
struct Round {
    leader: Fence,
    stage: Stage,
    pages: Pages,
    /// The offset of the last eviction, and whether any has freed space.
    evicted: (Offset, bool),
}

/// The action whose outcome is awaited.
#[derive(Debug)]
enum InFlight {
    LoadManifest,
    LoadPage(Box<PageRef>),
    Verify(Box<Read>),
    /// With the log start offset.
    FindChunk(Offset),
    Probe,
    Evict,
    TakeOver,
}

/// It lasts as long as its replica, across changes of the leader.
#[derive(Debug)]
pub struct Follower {
    random: SmallRng,
    round: Option<Round>,
    in_flight: Option<InFlight>,
    reads: Queue,
    verified: Verified,
    rescue: Rescue,
    loss: Option<Loss>,
    /// When the last round ended, and how many in a row have evicted nothing.
    ended_ms: Option<u64>,
    fruitless: u32,
    /// The high watermark at the last wait.
    waited_at: Offset,
}

impl Follower {
    pub fn new(seed: u64) -> Self {
        Self {
            random: SmallRng::seed_from_u64(seed),
            round: None,
            in_flight: None,
            reads: Queue::default(),
            verified: Verified::default(),
            rescue: Rescue::default(),
            loss: None,
            ended_ms: None,
            fruitless: 0,
            waited_at: Offset::ZERO,
        }
    }

    /// The manifest of the current round.
    pub fn manifest(&self) -> Option<&Manifest> {
        match &self.round.as_ref()?.stage {
            Stage::Verifying(manifest, _) => Some(manifest),
            _ => None,
        }
    }

    /// The loss that was found since the last call.
    pub const fn poll_loss(&mut self) -> Option<Loss> {
        self.loss.take()
    }

    /// The leader has found the object of `offset` lost, and has evicted its records.
    pub fn handle_failed_read(&mut self, offset: Offset) {
        if self.reads[Purpose::Damaged].offsets.is_empty() {
            self.reads.suspect(offset..offset.plus(1));
            self.fruitless = 0;
        }
    }

    /// This replica becomes the leader. Returns the offsets that its archiver should read first.
    pub fn promote(&mut self) -> Option<Range<Offset>> {
        (self.round, self.in_flight) = (None, None);
        Some(std::mem::take(&mut self.reads[Purpose::Damaged]).offsets).filter(|it| !it.is_empty())
    }

    /// `leader` is the leadership that has confirmed the log, if one has.
    pub fn next<V>(
        &mut self,
        inputs: Inputs<'_>,
        leader: Option<Fence>,
        is_in_sync: bool,
    ) -> Action<V> {
        assert!(self.in_flight.is_none(), "the last action has no outcome yet");
        let Inputs { log, policy, now } = inputs;
        if let Some(mut round) = self.round.take().filter(|round| Some(round.leader) == leader) {
            if let Some((in_flight, action)) = self.continue_round(&mut round, inputs) {
                (self.round, self.in_flight) = (Some(round), Some(in_flight));
                return action;
            }
            self.fruitless = if round.evicted.1 { 0 } else { self.fruitless.saturating_add(1) };
            self.ended_ms = Some(now.monotonic_ms);
            if is_in_sync && self.rescue.is_due(round.leader.leader_epoch, log, policy) {
                self.in_flight = Some(InFlight::TakeOver);
                return Action::TakeOver;
            }
        }
        let mut until_ms = log.eviction_deadline(policy, now).filter(|_| leader.is_some());
        let is_suspect = self.reads.retain(Purpose::Damaged, log.local_start..log.high_watermark);
        let is_due = is_suspect || log.eviction(log.high_watermark, policy, now).is_some();
        if let Some(leader) = leader.filter(|_| is_due) {
            until_ms = self.ended_ms.map(|at_ms| at_ms.saturating_add(self.pause_ms(log, policy)));
            if until_ms.is_none_or(|at_ms| at_ms <= now.monotonic_ms) {
                let (stage, evicted) = (Stage::Finishing, (Offset::ZERO, false));
                self.round = Some(Round { leader, stage, pages: Pages::default(), evicted });
                self.in_flight = Some(InFlight::LoadManifest);
                return Action::LoadManifest;
            }
        }
        // An active partition is checked by time, and a quiet one at its next commit.
        let is_active =
            std::mem::replace(&mut self.waited_at, log.high_watermark) != log.high_watermark;
        let soon = is_active.then(|| now.after(policy.task_interval_ms));
        let until_ms = until_ms.into_iter().chain(soon).min();
        Action::Wait(Wait { until_ms, bytes: if is_active { u64::MAX } else { 1 } })
    }

    fn pause_ms(&self, log: &Replica, policy: &Policy) -> u64 {
        let pressed_ms = policy.task_interval_ms.min(PRESSURE_INTERVAL_MS);
        if log.lacks_space {
            return pressed_ms;
        }
        // The leader may hold records back for long, or indefinitely.
        let usual_ms =
            if log.surplus_end > log.local_start { pressed_ms } else { policy.task_interval_ms };
        let is_suspect = !self.reads[Purpose::Damaged].offsets.is_empty();
        let min_ms = if is_suspect { pressed_ms } else { usual_ms };
        Backoff::from_millis(min_ms, usual_ms.saturating_mul(PAUSE_FACTOR_MAX))
            .pause_ms(self.fruitless / 2)
    }

    /// `None` ends the round.
    fn continue_round<V>(
        &mut self,
        round: &mut Round,
        inputs: Inputs<'_>,
    ) -> Option<(InFlight, Action<V>)> {
        let Inputs { log, policy, now } = inputs;
        let epoch = round.leader.leader_epoch;
        match std::mem::replace(&mut round.stage, Stage::Finishing) {
            Stage::Loaded(manifest) => {
                let lost = log.lost_by(&manifest, round.leader).filter(|_| policy.uploads);
                if let Some(offset) = lost.filter(|offset| *offset >= log.local_start) {
                    // No eviction: a second loss that it finds would restart the grace period.
                    let cause = "the manifest ends below the leader's log";
                    self.loss = Some(Loss { offset, cause });
                    self.rescue.handle_damage(offset, epoch, now);
                    return None;
                }
                let is_pressed = log.lacks_space || log.surplus_end > log.local_start;
                let waits_max = if is_pressed { WAITS_MAX_UNDER_PRESSURE } else { WAITS_MAX };
                let (covered, waits) =
                    (log.covered_by(&manifest, round.leader), self.fruitless < waits_max);
                let clearance = self.verified.clear(&manifest, log, covered, waits, now);
                self.reads[Purpose::Eviction] = Entry { offsets: ALL, ..Entry::default() };
                round.stage = Stage::Verifying(manifest, clearance);
                self.continue_round(round, inputs)
            }
            Stage::Verifying(manifest, clearance) => {
                let step = self.verify_or_evict(round, &manifest, &clearance, inputs);
                round.stage = Stage::Verifying(manifest, clearance);
                step.unwrap_or_else(|NeedsPage(page)| {
                    Some((InFlight::LoadPage(page.clone()), Action::LoadPage(page)))
                })
            }
            Stage::FindChunk => Some((InFlight::FindChunk(log.start), Action::FindChunk)),
            Stage::Empty => {
                self.rescue.handle_empty_directory(log.start, epoch, policy, now);
                // A full or read-only store explains an empty directory, and no leader would help.
                self.rescue.is_due(epoch, log, policy).then_some((InFlight::Probe, Action::Probe))
            }
            Stage::Finishing => None,
        }
    }

    fn verify_or_evict<V>(
        &mut self,
        round: &mut Round,
        manifest: &Manifest,
        clearance: &Clearance,
        Inputs { log, policy, now }: Inputs<'_>,
    ) -> Result<Option<(InFlight, Action<V>)>, NeedsPage> {
        let local_start = log.local_start.max(manifest.start_offset);
        let covered = log.covered_by(manifest, round.leader);
        let verified = match Bug::FollowerEvictsUnverified.is_planted() {
            true => clearance.end,
            false => self.reads[Purpose::Eviction].offsets.start.max(local_start),
        };
        let (purpose, within, depth) = if !self.reads[Purpose::Damaged].offsets.is_empty() {
            // Known damage goes first, so that a retry downloads little and relies on no leader.
            if covered <= local_start {
                return Ok(None);
            }
            if !self.reads.retain(Purpose::Damaged, local_start..covered) {
                return self.verify_or_evict(
                    round,
                    manifest,
                    clearance,
                    Inputs { log, policy, now },
                );
            }
            (Purpose::Damaged, ALL, Depth::Download)
        } else {
            let evictable = log.eviction(verified.min(clearance.end).min(covered), policy, now);
            if let Some(end) = evictable.filter(|end| *end > round.evicted.0) {
                round.evicted.0 = end;
                return Ok(Some((InFlight::Evict, Action::Evict(end))));
            }
            let due = log.eviction(clearance.end.min(covered), policy, now).unwrap_or_default();
            let (depth, end) = clearance.check(verified);
            (Purpose::Eviction, verified..due.min(end), self.reads.depth(verified, depth))
        };
        let Some(read) = self.reads.next(purpose, within, manifest, &round.pages, now)? else {
            return Ok(None);
        };
        let Source::Chunk(chunk) = read.source else {
            // No replica can write the entries of evicted records again.
            let is_replaceable = read.source == Source::Gap || read.whole.start >= local_start;
            self.handle_damage(&read, is_replaceable.then_some(round.leader), now);
            return Ok(None);
        };
        let action =
            Action::Verify { chunk: Box::new(chunk), offsets: read.offsets.clone(), depth };
        Ok(Some((InFlight::Verify(Box::new(read)), action)))
    }

    /// Replacing the `leader` can repair the damage.
    fn handle_damage(&mut self, read: &Read, leader: Option<Fence>, now: Now) {
        let cause = match read.source {
            Source::Chunk(_) => "a chunk is damaged or missing",
            Source::DamagedPage(_) => "a page of the manifest is damaged or missing",
            Source::Gap => "the manifest has a gap",
        };
        self.loss = Some(Loss { offset: read.offsets.start, cause });
        self.reads.suspect(read.offsets.clone());
        if let Some(leader) = leader {
            self.rescue.handle_damage(read.offsets.start, leader.leader_epoch, now);
        }
    }

    pub fn handle<V>(&mut self, outcome: Outcome<V>, now: Now) {
        let in_flight = self.in_flight.take().expect("an outcome follows an action");
        let Some(mut round) = self.round.take() else {
            if matches!(outcome, Outcome::Done) {
                self.rescue.handle_requested(now);
            }
            return;
        };
        match (in_flight, outcome) {
            (InFlight::LoadManifest, Outcome::Manifest(found)) => {
                round.stage = found.map_or(Stage::FindChunk, |(it, _)| Stage::Loaded(it));
            }
            (InFlight::FindChunk(start), Outcome::Done) => {
                // Only a replica that has evicted nothing takes over for this.
                self.loss = Some(Loss { offset: start, cause: "the manifest is missing" });
                self.rescue.handle_damage(start, round.leader.leader_epoch, now);
            }
            (InFlight::FindChunk(_), Outcome::Absent) => round.stage = Stage::Empty,
            (InFlight::Probe, Outcome::Done) => {}
            (InFlight::LoadPage(page), Outcome::Page(it)) => round.pages.insert(&page, Some(it)),
            (InFlight::LoadPage(page), Outcome::Absent | Outcome::Damaged) => {
                round.pages.insert(&page, None);
            }
            (InFlight::Verify(read), outcome @ Outcome::Done) => {
                self.rescue.handle_intact(read.offsets.clone());
                self.reads.handle(&read, &outcome, &mut self.random, now);
            }
            (InFlight::Verify(read), Outcome::Damaged) => {
                self.handle_damage(&read, Some(round.leader), now);
                round.stage = Stage::Finishing;
            }
            (InFlight::Evict, outcome) => round.evicted.1 |= matches!(outcome, Outcome::Done),
            _ => {
                self.rescue.handle_store_failure();
                round.stage = Stage::Finishing;
            }
        }
        self.round = Some(round);
    }
}
