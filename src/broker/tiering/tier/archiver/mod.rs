//! The archiver of one leadership of a partition, without I/O.
//!
//! The driver calls [`Archiver::next`], performs the action, and reports its [`Outcome`] before it
//! calls again. [`Archiver::covered`] and [`Archiver::status`] may be called at any time.
//!
//! Invariants:
//! - Only a conditional write of the manifest commits a change, and never over a higher fence.
//! - Nothing is uploaded or evicted before the manifest is reconciled with the log. Until then, only
//!   what the local segments prove to be beyond the retention expires.
//! - A write with an unknown outcome is repeated unchanged until a read shows what became of it.
//! - The log start offset rises before the manifest drops a chunk.

mod commit;
mod evicted;
mod reconcile;
mod rewrite;
mod scrub;
mod spot_check;
mod upload;
mod verify;

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use self::{
    commit::Commit,
    evicted::EvictedCheck,
    rewrite::{Found, Rewrite},
    scrub::Scrub,
    upload::Replacement,
    verify::Verification,
};
use super::{
    backlog::Backlog,
    bug::Bug,
    chunk::Chunk,
    edit::{NeedsPage, Pages, Shape},
    garbage::{Collector, Sweep},
    keys::{Fence, ObjectId, Place},
    manifest::{Garbage, Manifest},
    page::PageRef,
    policy::{Now, Policy},
    replica::Replica,
    retention,
    status::{Problem, Status},
};
use crate::{base::Offset, log::AbortedTxn};

const RETRY_MIN_MS: u64 = 200;
const RETRY_MAX_MS: u64 = 30_000;

/// What the driver is to do. `V` is the store's version of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action<V> {
    /// Gives [`Outcome::Manifest`] or `DamagedManifest`.
    LoadManifest,
    /// Gives [`Outcome::Done`] only if no later leader or generation existed when it started.
    ConfirmLeadership,
    /// Gives [`Outcome::Page`], `Absent` or `Damaged`.
    LoadPage(Box<PageRef>),
    /// Gives [`Outcome::Uploaded`] or `Sparse`.
    Upload(Upload),
    /// Reads these offsets of a chunk back. Gives [`Outcome::Done`] or `Damaged`.
    Verify {
        chunk: Box<Chunk>,
        offsets: Range<Offset>,
    },
    PutPage {
        key: String,
        bytes: Bytes,
    },
    /// Writes the manifest if it has this version, or does not exist. Gives [`Outcome::Committed`].
    Commit {
        bytes: Bytes,
        expected: Option<V>,
    },
    /// Finds the aborted transactions that were open at this offset. Gives [`Outcome::Aborts`].
    FindAborts(Offset),
    RaiseStart(Offset),
    /// Keeps compaction from running for as long as [`Archiver::is_replacing`].
    PauseCompaction,
    Delete(Vec<String>),
    /// Has no outcome. The wait may end early.
    Wait(Wait),
}

/// Uploads whole batches from the start of `offsets`: at least one, and about `max_bytes` at most.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Upload {
    pub(crate) object: ObjectId,
    pub(crate) offsets: Range<Offset>,
    pub(crate) max_bytes: u64,
    /// A copy needs neither aborted transactions nor producer state.
    pub(crate) is_copy: bool,
    /// Whether to upload nothing if compaction has removed a record of the range.
    pub(crate) must_be_dense: bool,
}

/// Lasts until a time, until so many bytes are committed, or until the log start offset moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) until_ms: Option<u64>,
    pub(crate) bytes: u64,
}

#[derive(Debug)]
pub(crate) enum Outcome<V> {
    Done,
    Manifest(Option<(Box<Manifest>, V)>),
    DamagedManifest(V),
    Page(Vec<Chunk>),
    Absent,
    Damaged,
    Uploaded(Chunk),
    Sparse,
    Committed(V),
    Aborts(Vec<AbortedTxn>),
    /// The action had no effect, and never will.
    Failed,
    /// A write may have taken effect or may do so later, or its condition did not hold.
    Unknown,
}

/// The action whose outcome is awaited.
#[derive(Debug)]
enum InFlight {
    LoadManifest,
    LoadPage(Box<PageRef>),
    Upload { object: ObjectId, decided: Offset },
    Verify(verify::Pending),
    Scrub(Range<Offset>),
    SpotCheck(Range<Offset>),
    EvictedCheck(Range<Offset>),
    Rewrite,
    PutPage,
    Commit,
    FindAborts { stable: Offset, decided: Offset },
    RaiseStart,
    PauseCompaction,
    Delete(Sweep),
}

/// The inputs of one decision.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Inputs<'a> {
    pub(crate) log: &'a Replica,
    pub(crate) policy: &'a Policy,
    pub(crate) now: Now,
}

type Step<V> = Result<Option<Action<V>>, NeedsPage>;

#[derive(Debug, Default)]
struct Backoff {
    failures: u32,
    until_ms: u64,
}

impl Backoff {
    fn fail(&mut self, random: &mut SmallRng, now: Now) {
        let most_ms = (RETRY_MIN_MS << self.failures.min(16)).min(RETRY_MAX_MS);
        self.failures = self.failures.saturating_add(1);
        self.until_ms = now.after(random.random_range(most_ms / 2..=most_ms));
    }

    fn deadline(&self, now: Now) -> Option<u64> {
        (self.until_ms > now.monotonic_ms).then_some(self.until_ms)
    }
}

#[derive(Debug)]
pub(crate) struct Archiver<V> {
    place: Place,
    fence: Fence,
    shape: Shape,
    random: SmallRng,
    /// The last manifest that was read or written. It has revision 0 if the bucket had none.
    manifest: Arc<Manifest>,
    version: Option<V>,
    needs_load: bool,
    /// Whether `manifest` has the log's history, and no earlier leader can change it.
    is_reconciled: bool,
    problem: Option<Problem>,
    in_flight: Option<InFlight>,
    pages: Pages,
    /// Uploaded chunks that no manifest lists yet, and the log offset below which they are decided.
    staged: Vec<Chunk>,
    staged_decided: Offset,
    /// Found aborts, with the last stable offset and the high watermark before the search.
    settlement: Option<(Vec<AbortedTxn>, Offset, Offset)>,
    replacement: Option<Replacement>,
    commit: Option<Commit>,
    rewrite: Option<Rewrite<V>>,
    verification: Verification,
    scrub: Scrub,
    /// Where the current pass of spot checks continues.
    spot_check_from: Option<Offset>,
    evicted: EvictedCheck,
    backlog: Backlog,
    /// Whether an earlier leader left records that have waited for a whole interval.
    is_overdue: bool,
    collector: Collector,
    retry: Backoff,
    /// Separate, so that a store that rejects deletions still gets uploads.
    delete_retry: Backoff,
    /// Retention and deletions wait until then, unless their round is still in progress.
    cleanup_at_ms: u64,
    is_cleaning: bool,
    /// The high watermark at the last wait.
    waited_at: Option<Offset>,
}

impl<V: Clone> Archiver<V> {
    /// `seed` must differ between any two archivers, because it names their objects.
    pub(crate) fn new(place: Place, fence: Fence, shape: Shape, seed: [u8; 32]) -> Self {
        Self {
            place,
            fence,
            shape,
            random: SmallRng::from_seed(seed),
            manifest: Arc::new(Manifest::empty(place, fence, Offset::ZERO)),
            version: None,
            needs_load: true,
            is_reconciled: false,
            problem: None,
            in_flight: None,
            pages: Pages::default(),
            staged: Vec::new(),
            staged_decided: Offset::ZERO,
            settlement: None,
            replacement: None,
            commit: None,
            rewrite: None,
            verification: Verification::default(),
            scrub: Scrub::default(),
            spot_check_from: None,
            evicted: EvictedCheck::default(),
            backlog: Backlog::default(),
            is_overdue: false,
            collector: Collector::default(),
            retry: Backoff::default(),
            delete_retry: Backoff::default(),
            cleanup_at_ms: 0,
            is_cleaning: false,
            waited_at: None,
        }
    }

    /// The offset below which the bucket has this log's records.
    pub(crate) fn uploaded(&self) -> Offset {
        match self.staged.last() {
            Some(staged) if Bug::EvictBeforeCommit.is_planted() => staged.end_offset,
            _ if self.is_reconciled && !self.manifest.is_copy => self.manifest.stable_offset,
            _ => Offset::ZERO,
        }
    }

    pub(crate) fn status(&self, inputs: Inputs<'_>) -> Status {
        let Inputs { log, now, .. } = inputs;
        let from = self.manifest.end_offset.max(log.local_start);
        let lag_bytes = log.bytes_between(from, self.upload_limit(inputs));
        let to_wall = |at_ms| now.wall_ms - now.monotonic_ms.saturating_sub(at_ms) as i64;
        let is_known = self.is_reconciled && self.manifest.revision > 0;
        // Damage that stops the eviction is more urgent.
        let lost = self.evicted.problem().map(|lost| self.verification.problem().unwrap_or(lost));
        Status {
            manifest: is_known.then(|| Arc::clone(&self.manifest)),
            lag_bytes,
            unsaved_since_ms: self.backlog.waiting_since_ms(from).map(to_wall),
            is_copy: inputs.policy.is_copy,
            local_bytes: log.bytes(),
            problem: self
                .rewrite_problem()
                .or_else(|| match &self.problem {
                    None | Some(Problem::DamagedPage) => self.scrub_problem().or(lost),
                    Some(_) => None,
                })
                .or_else(|| self.problem.clone())
                .or_else(|| self.verification.problem()),
            is_reconciled: self.is_reconciled,
            failures: Vec::new(),
        }
    }

    pub(crate) fn next(&mut self, inputs: Inputs<'_>) -> Action<V> {
        assert!(self.in_flight.is_none(), "the last action has no outcome yet");
        let Inputs { log, now, .. } = inputs;
        let uploaded = if self.is_reconciled { self.manifest.end_offset } else { Offset::ZERO };
        if self.has_caught_up(log) {
            self.backlog.observe(log.start, Self::ready_end(inputs), uploaded, now);
        }
        match self.decide(inputs) {
            Ok(Some(action)) => action,
            Err(NeedsPage(page)) if self.retry.deadline(now).is_none() => {
                self.start(InFlight::LoadPage(page.clone()), Action::LoadPage(page))
            }
            Ok(None) | Err(_) => Action::Wait(self.wait(inputs)),
        }
    }

    /// Whether a failed read or write waits for its next attempt. Deletions do not count.
    pub(crate) fn is_retrying(&self, now: Now) -> bool {
        let all = [&self.retry, &self.verification.retry, &self.scrub.retry];
        all.iter().any(|backoff| backoff.deadline(now).is_some())
    }

    /// Ends the leadership. Returns the keys of its objects that no manifest lists or ever will.
    pub(crate) fn resign(mut self) -> Vec<String> {
        self.abandon_staged();
        self.restart_verification();
        self.abandon_unsent_commit();
        self.collector.into_orphans()
    }

    fn start(&mut self, in_flight: InFlight, action: Action<V>) -> Action<V> {
        self.in_flight = Some(in_flight);
        action
    }

    fn new_name(&mut self) -> ObjectId {
        ObjectId { writer: self.fence, random: self.random.random() }
    }

    /// The first action that is due, in order of urgency.
    fn decide(&mut self, inputs: Inputs<'_>) -> Step<V> {
        let Inputs { log, policy, now } = inputs;
        let may_delete = self.delete_retry.deadline(now).is_none();
        if matches!(self.problem, Some(Problem::Fenced(_))) {
            let orphans = self.collector.next_orphans().filter(|_| may_delete);
            return Ok(orphans.map(|orphans| self.delete(orphans)));
        }
        if self.retry.deadline(now).is_some() {
            // Retention continues during an outage, so that the disk does not fill up.
            return self.expire(inputs);
        }
        if self.needs_load {
            // A partition that never had a record costs no request.
            let is_used = log.end > Offset::ZERO;
            return Ok(is_used.then(|| self.start(InFlight::LoadManifest, Action::LoadManifest)));
        }
        if self.rewrite.is_some() {
            return self.continue_rewrite(log);
        }
        if self.commit.is_some() {
            return Ok(self.continue_commit());
        }
        if self.manifest.is_copy != policy.is_copy && self.staged.is_empty() {
            self.is_reconciled = false;
        }
        if !self.is_reconciled {
            let action = self.reconcile(inputs)?;
            if action.is_some() || !self.is_reconciled && self.replacement.is_none() {
                return Ok(action);
            }
        }
        if self.replacement.is_some() {
            return match self.collector.next_orphans().filter(|_| may_delete) {
                Some(orphans) => Ok(Some(self.delete(orphans))),
                None => self.continue_replacement(inputs),
            };
        }
        if !self.staged.is_empty() || self.settlement.is_some() {
            return self.commit_changes(inputs).map(Some);
        }
        if let Some(action) = self.expire(inputs)? {
            return Ok(Some(action));
        }
        if let Some(action) = self.clean(inputs, may_delete)? {
            return Ok(Some(action));
        }
        if let Some(action) = self.find_aborts(log) {
            return Ok(Some(action));
        }
        if let Some(action) = self.check_evicted(inputs)? {
            return Ok(Some(action));
        }
        self.verify_or_upload(inputs)
    }

    fn may_clean(&self, now: Now) -> bool {
        self.is_cleaning || now.monotonic_ms >= self.cleanup_at_ms
    }

    /// Raises the log start offset by retention, or to where an earlier leader has raised it.
    fn expire(&mut self, Inputs { log, policy, now }: Inputs<'_>) -> Step<V> {
        let start = match self.is_reconciled {
            _ if !self.may_clean(now) => return Ok(None),
            false => retention::locally_expired_below(log, policy.total, now),
            true if self.manifest.is_copy => return Ok(None),
            true => retention::expired_below(&self.manifest, log, policy.total, &self.pages, now)?
                .max(self.manifest.start_offset.min(log.high_watermark)),
        };
        Ok((start > log.start).then(|| {
            self.is_cleaning = true;
            self.start(InFlight::RaiseStart, Action::RaiseStart(start))
        }))
    }

    /// The offset below which the manifest may drop records, once it ends at `end`.
    fn trim_target(&self, log: &Replica, end: Offset) -> Offset {
        if !self.manifest.is_copy || self.manifest.revision == 0 && log.start == log.end {
            return log.start;
        }
        // A coordinator deletes records that later ones make obsolete, so the copy needs those.
        self.backlog.covered(end).map_or(Offset::ZERO, |sample| sample.start)
    }

    /// Drops the chunks below the log start offset, and deletes objects.
    fn clean(&mut self, inputs: Inputs<'_>, may_delete: bool) -> Step<V> {
        let Inputs { log, policy, now } = inputs;
        if !self.may_clean(now) {
            return Ok(None);
        }
        let manifest = Arc::clone(&self.manifest);
        let must_trim = manifest.revision > 0
            && self.trim_target(log, manifest.end_offset) > manifest.start_offset;
        let doomed = match self.collector.next_orphans() {
            _ if !may_delete || must_trim || self.collector.is_full() => None,
            None => self.collector.next_dropped(&manifest, policy, &self.pages, now)?,
            orphans => orphans,
        };
        // The next upload would record these changes without another request.
        let is_last_change = self.upload_limit(inputs) <= manifest.end_offset;
        let must_forget =
            self.collector.is_full() || self.collector.has_deleted() && is_last_change;
        let has_new_configs = manifest.revision > 0 && manifest.topic != policy.topic;
        let action = match doomed {
            Some(doomed) => Some(self.delete(doomed)),
            None if must_trim || must_forget || has_new_configs => {
                Some(self.commit_changes(inputs)?)
            }
            None => None,
        };
        if std::mem::replace(&mut self.is_cleaning, action.is_some()) && action.is_none() {
            self.cleanup_at_ms = now.after(policy.task_interval_ms);
        }
        Ok(action)
    }

    fn delete(&mut self, (keys, sweep): (Vec<String>, Sweep)) -> Action<V> {
        self.start(InFlight::Delete(sweep), Action::Delete(keys))
    }

    fn wait(&mut self, inputs: Inputs<'_>) -> Wait {
        let Inputs { log, policy, now } = inputs;
        let soon = now.after(policy.task_interval_ms);
        // Damaged pages are read again in the next round.
        let has_damage = std::mem::take(&mut self.pages).has_damage();
        if has_damage {
            // Other readers of the page retry sooner, and must not postpone retention each time.
            if self.may_clean(now) {
                self.cleanup_at_ms = now.after(RETRY_MAX_MS);
            }
            self.problem.get_or_insert(Problem::DamagedPage);
        } else if self.problem == Some(Problem::DamagedPage) && self.may_clean(now) {
            self.problem = None;
        }
        let waited_at = self.waited_at.replace(log.high_watermark);
        let is_active = waited_at.is_some_and(|before| before != log.high_watermark);
        let mut deadlines = vec![
            self.retry.deadline(now),
            self.delete_retry.deadline(now),
            self.verification.retry.deadline(now),
            self.scrub.retry.deadline(now),
            self.evicted.deadline(now),
            (self.cleanup_at_ms > now.monotonic_ms).then_some(self.cleanup_at_ms),
        ];
        if matches!(self.problem, Some(Problem::Fenced(_))) {
            return Wait { until_ms: deadlines.into_iter().flatten().min(), bytes: u64::MAX };
        }
        if self.is_reconciled {
            let expiry = retention::next_expiry_ms(&self.manifest, log, policy.total);
            let deletion = self.collector.next_due_ms(&self.manifest, policy);
            let lag = self.lag_expiry_ms(inputs);
            let times = [expiry, deletion, lag].into_iter().flatten();
            deadlines.extend(times.map(|at_ms| Some(now.deadline_for(at_ms, policy))));
        }
        let scrub_at_ms = self.scrub_due_ms(policy);
        deadlines.push(scrub_at_ms.filter(|at_ms| *at_ms > now.monotonic_ms));
        let upload_at_ms = self.upload_deadline(inputs);
        let pending = log.bytes_between(self.manifest.end_offset, self.upload_limit(inputs));
        let bytes = match upload_at_ms {
            _ if self.retry.deadline(now).is_some() => u64::MAX,
            Some(at_ms) if at_ms > now.monotonic_ms => {
                deadlines.extend([upload_at_ms, is_active.then_some(soon)]);
                // While it is quiet, one more byte may roll a segment or exceed a retention limit.
                if is_active { policy.upload_bytes.saturating_sub(pending).max(1) } else { 1 }
            }
            // Commits that upload nothing must not wake the archiver one by one.
            _ if is_active && log.high_watermark > self.manifest.end_offset => {
                deadlines.push(Some(soon.min(now.after(policy.upload_interval_ms))));
                policy.upload_bytes
            }
            _ => 1,
        };
        Wait { until_ms: deadlines.into_iter().flatten().min(), bytes }
    }

    pub(crate) fn handle(&mut self, outcome: Outcome<V>, now: Now) {
        let in_flight = self.in_flight.take().expect("an outcome follows an action");
        match (in_flight, outcome) {
            (InFlight::LoadManifest, Outcome::Manifest(found)) => self.handle_loaded(found, now),
            (InFlight::LoadManifest, Outcome::DamagedManifest(version)) if self.owns_manifest() => {
                self.handle_lost_manifest(Found::Damaged(version), now);
            }
            (InFlight::LoadManifest, Outcome::Damaged | Outcome::DamagedManifest(_)) => {
                self.problem = Some(Problem::DamagedManifest);
                self.retry.fail(&mut self.random, now);
            }
            (InFlight::LoadPage(page), Outcome::Page(chunks)) => {
                self.pages.insert(&page, Some(chunks));
            }
            (InFlight::LoadPage(page), Outcome::Absent) if self.has_dropped(&page) => {
                // An earlier leader deleted it, after its chunks.
                self.collector.handle_swept(Sweep::Entries(vec![Garbage::PageAndChunks(*page)]));
            }
            (InFlight::LoadPage(_), Outcome::Absent | Outcome::Damaged)
                if self.rewrite.is_some() =>
            {
                self.handle_unreadable_chunk();
            }
            (InFlight::LoadPage(page), Outcome::Absent | Outcome::Damaged) => {
                self.pages.insert(&page, None);
                // Another leader may have replaced and deleted it.
                self.needs_load = true;
            }
            (InFlight::Upload { decided, .. }, Outcome::Uploaded(chunk)) => {
                self.staged.push(chunk);
                self.staged_decided = decided;
                self.retry = Backoff::default();
            }
            (InFlight::Upload { .. }, Outcome::Sparse) => self.replace(false),
            (InFlight::Upload { object, .. }, outcome) => {
                if matches!(outcome, Outcome::Unknown) {
                    self.collector.abandon_if_few(object.chunk_key(self.place));
                }
                // A small read shows when the store is back, without reading the log again.
                self.needs_load = true;
                self.retry.fail(&mut self.random, now);
            }
            (InFlight::Verify(pending), outcome) => self.handle_verification(pending, outcome, now),
            (InFlight::Scrub(offsets), outcome) => self.handle_scrubbed(offsets, &outcome, now),
            (InFlight::SpotCheck(local), outcome) => self.handle_spot_check(local, &outcome, now),
            (InFlight::EvictedCheck(offsets), outcome) => {
                self.handle_evicted_check(offsets, &outcome, now);
            }
            (InFlight::Rewrite, outcome) => self.handle_rewrite_step(&outcome),
            (InFlight::PutPage, Outcome::Done) => self.handle_page_written(),
            (InFlight::Commit, outcome) => self.handle_commit_outcome(outcome, now),
            (InFlight::FindAborts { stable, decided }, Outcome::Aborts(aborted)) => {
                self.settlement = Some((aborted, stable, decided));
            }
            (InFlight::RaiseStart, Outcome::Done) => {}
            (InFlight::RaiseStart, _) => {
                (self.is_cleaning, self.cleanup_at_ms) = (false, now.after(5 * RETRY_MIN_MS));
            }
            (InFlight::PauseCompaction, Outcome::Done) => self.handle_paused(),
            (InFlight::Delete(sweep), Outcome::Done) => {
                self.collector.handle_swept(sweep);
                self.delete_retry = Backoff::default();
            }
            (InFlight::Delete(_), _) => self.delete_retry.fail(&mut self.random, now),
            _ => self.retry.fail(&mut self.random, now),
        }
        self.give_up_failing_replacement();
    }

    fn has_dropped(&self, page: &PageRef) -> bool {
        self.manifest.dropped.iter().any(|it| it.garbage == Garbage::PageAndChunks(*page))
    }
}
