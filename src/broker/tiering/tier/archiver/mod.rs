//! The archiver of one leadership of a partition, without I/O.
//!
//! [`Archiver::covered`] and [`Archiver::status`] may be called at any time.
//!
//! Invariants:
//! - Only a conditional write of the manifest commits a change, and never over a higher fence.
//! - Before the manifest is reconciled with the log, nothing is evicted, and only a replacement of
//!   the whole log is uploaded. Only what the local segments prove to be beyond the retention expires.
//! - A write with an unknown outcome is repeated unchanged until a read shows what became of it.
//! - The log start offset rises before the manifest drops a chunk.

mod commit;
mod invariants;
mod rebuild;
mod reconcile;
mod repair;
mod rewrite;
mod tail;
mod upload;
mod verify;

use std::sync::Arc;

use ottla_core::base::Offset;
use ottla_log::AbortedTxn;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use self::{
    commit::Commit,
    rebuild::Rebuild,
    repair::Repair,
    rewrite::{Found, Rewrite},
    upload::Replacement,
    verify::Verification,
};
use super::{
    action::{Action, Depth, Inputs, Outcome, Upload, Wait},
    backlog::Backlog,
    bug::Bug,
    chunk::Chunk,
    edit::{NeedsPage, Pages, Shape},
    garbage::{Collector, Sweep},
    keys::{Fence, ObjectId, Place},
    manifest::{Garbage, Manifest},
    page::PageRef,
    policy::Now,
    read_back::{Purpose, Queue, Read},
    replica::Replica,
    retention,
    retry::{RETRY_MAX_MS, RETRY_MIN_MS, Retry},
    status::{Problem, Status},
};

/// The action whose outcome is awaited.
#[derive(Debug)]
enum InFlight {
    LoadManifest,
    /// With the entry of the queue that needs it, if any.
    LoadPage(Box<PageRef>, Option<Purpose>),
    Upload {
        object: ObjectId,
        decided: Offset,
    },
    /// With the local start offset.
    Verify(Box<Read>, Offset),
    Repair(repair::Pending),
    Rewrite,
    Rebuild,
    PutPage,
    Commit,
    FindAborts {
        stable: Offset,
        decided: Offset,
    },
    RaiseStart,
    PauseCompaction,
    Delete(Sweep),
}

type Step<V> = Result<Option<Action<V>>, NeedsPage>;

#[derive(Debug)]
pub struct Archiver<V> {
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
    rebuild: Rebuild<V>,
    reads: Queue,
    verification: Verification,
    repair: Option<Repair>,
    backlog: Backlog,
    tail: Option<tail::Counted>,
    /// When the last upload started.
    uploaded_ms: Option<u64>,
    /// Whether the next upload must not wait: it is the partition's first, or an earlier leader left
    /// records that have waited for a whole interval.
    is_overdue: bool,
    collector: Collector,
    retry: Retry,
    /// Separate, so that a store that rejects deletions still gets uploads.
    delete_retry: Retry,
    /// Retention and deletions wait until then, unless their round is still in progress.
    cleanup_at_ms: u64,
    is_cleaning: bool,
    /// The high watermark at the last wait.
    waited_at: Option<Offset>,
}

impl<V: Clone> Archiver<V> {
    /// `seed` must differ between any two archivers, because it names their objects.
    pub fn new(place: Place, fence: Fence, shape: Shape, seed: [u8; 32]) -> Self {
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
            rebuild: Rebuild::default(),
            reads: Queue::default(),
            verification: Verification::default(),
            repair: None,
            backlog: Backlog::default(),
            tail: None,
            uploaded_ms: None,
            is_overdue: false,
            collector: Collector::default(),
            retry: Retry::default(),
            delete_retry: Retry::default(),
            cleanup_at_ms: 0,
            is_cleaning: false,
            waited_at: None,
        }
    }

    /// The last manifest that was read or written.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// The offset below which the bucket has this log's records.
    pub fn uploaded(&self) -> Offset {
        match self.staged.last() {
            Some(staged) if Bug::EvictBeforeCommit.is_planted() => staged.end_offset,
            _ if self.is_reconciled && !self.manifest.is_copy => self.manifest.stable_offset,
            _ => Offset::ZERO,
        }
    }

    pub fn status(&self, inputs: Inputs<'_>) -> Status {
        let Inputs { log, now, .. } = inputs;
        let from = self.saved_end().max(log.local_start);
        let unsaved_since_ms = match self.counted_tail() {
            Some(tail) => tail.unsaved_since_ms,
            None => self.backlog.waiting_since_ms(from),
        };
        let lag_bytes = log.bytes_between(from, self.upload_limit(inputs));
        let to_wall = |at_ms| now.wall_ms - now.monotonic_ms.saturating_sub(at_ms) as i64;
        let is_known = self.is_reconciled && self.manifest.revision > 0;
        let by_urgency = [
            self.rewrite_problem().or_else(|| self.rebuild_problem()),
            self.problem.clone().filter(|it| *it != Problem::DamagedPage),
            self.damage_problem(),
            self.lost_offsets().map(Problem::LostObject),
            self.problem.clone(),
        ];
        Status {
            manifest: is_known.then(|| Arc::clone(&self.manifest)),
            lag_bytes,
            saved_end: if is_known { from } else { log.local_start },
            tail_bytes_max: self.tail_bytes_max(inputs),
            unsaved_since_ms: unsaved_since_ms.map(to_wall),
            is_copy: inputs.policy.is_copy,
            local_bytes: log.bytes(),
            problem: by_urgency.into_iter().flatten().next(),
            is_reconciled: self.is_reconciled,
            failures: Vec::new(),
        }
    }

    pub fn next(&mut self, inputs: Inputs<'_>) -> Action<V> {
        assert!(self.in_flight.is_none(), "the last action has no outcome yet");
        self.check_evictable();
        let Inputs { log, now, .. } = inputs;
        let uploaded = if self.is_reconciled { self.manifest.end_offset } else { Offset::ZERO };
        if self.has_caught_up(log) {
            self.backlog.observe(log.start, Self::ready_end(inputs), uploaded, now);
        }
        self.observe_tail(inputs);
        match self.decide(inputs) {
            Ok(Some(action)) => action,
            Err(NeedsPage(page)) if self.retry.deadline(now).is_none() => {
                self.start(InFlight::LoadPage(page.clone(), None), Action::LoadPage(page))
            }
            Ok(None) | Err(_) => Action::Wait(self.wait(inputs)),
        }
    }

    /// Whether a failed read or write waits for its next attempt. Deletions do not count.
    pub fn is_retrying(&self, now: Now) -> bool {
        self.retry.deadline(now).is_some() || self.reads.is_retrying(now)
    }

    /// Ends the leadership. Returns the keys of its objects that no manifest lists or ever will.
    pub fn resign(mut self) -> Vec<String> {
        self.abandon_staged();
        self.restart_verification();
        self.abandon_unsent_commit();
        self.collector.into_orphans()
    }

    fn start(&mut self, in_flight: InFlight, action: Action<V>) -> Action<V> {
        self.check_action(&action);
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
        if let Some(action) = self.continue_rebuild(inputs)? {
            return Ok(Some(action));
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
        // The first record after a stored tail sets the recovery point, so it must end the wait.
        let is_active = waited_at.is_some_and(|before| before != log.high_watermark)
            && self.counted_tail().is_none_or(|tail| tail.end < log.high_watermark);
        let mut deadlines = vec![
            self.retry.deadline(now),
            self.delete_retry.deadline(now),
            self.reads.deadline(now),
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
        deadlines.push(self.next_pass_ms(inputs));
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

    pub fn handle(&mut self, outcome: Outcome<V>, now: Now) {
        let in_flight = self.in_flight.take().expect("an outcome follows an action");
        match (in_flight, outcome) {
            (InFlight::LoadManifest, Outcome::Manifest(found)) => self.handle_loaded(found, now),
            (InFlight::LoadManifest, Outcome::DamagedManifest(version)) if self.owns_manifest() => {
                self.handle_lost_manifest(Found::Damaged(version), now);
            }
            (InFlight::LoadManifest, Outcome::DamagedManifest(version)) => {
                self.handle_damaged_manifest(Some(version), now);
            }
            (InFlight::LoadManifest, Outcome::Damaged) => self.handle_damaged_manifest(None, now),
            (InFlight::LoadPage(page, purpose), outcome) => {
                self.handle_page(&page, purpose, outcome, now);
            }
            (InFlight::Upload { decided, .. }, Outcome::Uploaded(chunk)) => {
                self.staged.push(chunk);
                self.staged_decided = decided;
                self.retry = Retry::default();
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
            (InFlight::Verify(read, local_start), outcome) => {
                self.handle_read(&read, local_start, &outcome, now);
            }
            (InFlight::Repair(pending), outcome) => self.handle_repair(pending, outcome, now),
            (InFlight::Rewrite, outcome) => self.handle_rewrite_step(&outcome),
            (InFlight::Rebuild, outcome) => self.handle_rebuild_step(outcome, now),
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
                self.delete_retry = Retry::default();
            }
            (InFlight::Delete(_), _) => self.delete_retry.fail(&mut self.random, now),
            _ => self.retry.fail(&mut self.random, now),
        }
        self.give_up_failing_replacement();
    }

    fn handle_page(
        &mut self,
        page: &PageRef,
        purpose: Option<Purpose>,
        outcome: Outcome<V>,
        now: Now,
    ) {
        match (outcome, purpose) {
            (Outcome::Page(chunks), _) => self.pages.insert(page, Some(chunks)),
            (Outcome::Absent, _) if self.has_dropped(page) => {
                // An earlier leader deleted it, after its chunks.
                self.collector.handle_swept(Sweep::Entries(vec![Garbage::PageAndChunks(*page)]));
            }
            (Outcome::Absent | Outcome::Damaged, _) if self.rewrite.is_some() => {
                self.handle_unreadable_chunk();
            }
            (Outcome::Absent | Outcome::Damaged, _) => {
                self.pages.insert(page, None);
                // Another leader may have replaced and deleted it.
                self.needs_load = true;
            }
            (_, Some(purpose)) => self.reads[purpose].retry.fail(&mut self.random, now),
            (_, None) => self.retry.fail(&mut self.random, now),
        }
    }

    fn has_dropped(&self, page: &PageRef) -> bool {
        self.manifest.dropped.iter().any(|it| it.garbage == Garbage::PageAndChunks(*page))
    }
}
