//! Decides what a leader reads back, and what follows from damage.
//!
//! | The damaged offsets are | Consequence |
//! |---|---|
//! | Tiered, and in the log | They are [uploaded again](super::repair) |
//! | Tiered, and evicted | They are reported until the object is back or they are deleted |
//! | In a copy | The whole copy is replaced |
//!
//! Invariants:
//! - A leader evicts only records that it has verified itself, and only after a commit has recorded
//!   that for its followers. A scrub reads one block of each chunk, so it allows no eviction.
//! - A new leader starts its first scrub at a random time, so that a failover downloads nothing.

use std::ops::Range;

use ottla_core::base::Offset;
use rand::RngExt;

use super::{Action, Archiver, Depth, InFlight, Inputs, Outcome, Step};
use crate::tier::{
    bug::Bug,
    edit::NeedsPage,
    keys::ObjectId,
    manifest::{Garbage, Manifest},
    policy::{Now, Policy},
    read_back::{ALL, Entry, Purpose, Read, Source},
    retry::{RETRY_MAX_MS, Retry},
    status::Problem,
};

/// Damage counts once it was read this many times, because it can happen in transit.
const CONFIRMING_READS: u32 = 2;
/// The pause after a check of a failed fetch has found nothing, because fetches may keep failing.
const FETCH_CHECK_PAUSE_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct Verification {
    /// When the last scrub of local and of evicted records started. That may precede this process.
    pass_started_ms: [Option<i64>; 2],
    /// Whether the manifest was read for this attempt of [`Purpose::Lost`].
    has_loaded: bool,
    /// The reads that have found the current copy damaged, and its damaged page.
    damaged_copy: (u32, Option<ObjectId>),
    /// Whether an upload goes next.
    has_had_turn: bool,
}

impl<V: Clone> Archiver<V> {
    /// The offset below which this log's records may be evicted.
    pub fn covered(&self) -> Offset {
        if Bug::EvictUnverified.is_planted() || Bug::EvictBeforeCommit.is_planted() {
            return self.uploaded();
        }
        self.uploaded().min(self.verified_end()).min(self.manifest.verified_offset)
    }

    /// The local records below this offset were intact in the bucket.
    pub(super) fn verified_end(&self) -> Offset {
        self.reads[Purpose::Eviction].offsets.start
    }

    /// The lowest evicted offsets that are known to be lost. The next failed read reveals others.
    pub fn lost_offsets(&self) -> Option<Range<Offset>> {
        let lost = &self.reads[Purpose::Lost];
        (lost.damaged_reads >= CONFIRMING_READS).then(|| lost.offsets.clone())
    }

    /// An evicted offset whose last read has found damage, on this leader or an earlier one.
    pub(super) fn suspected_loss(&self) -> Option<Offset> {
        let lost = &self.reads[Purpose::Lost];
        (lost.damaged_reads > 0).then_some(lost.offsets.start)
    }

    /// An earlier leader has found the object of `offset` lost. One more failed read confirms that.
    pub(super) fn handle_recorded_loss(&mut self, offset: Offset) {
        self.handle_failed_read(offset);
        let lost = &mut self.reads[Purpose::Lost];
        lost.damaged_reads = lost.damaged_reads.max(CONFIRMING_READS - 1);
    }

    pub(super) const fn is_copy_damaged(&self) -> bool {
        self.verification.damaged_copy.0 >= CONFIRMING_READS
    }

    /// Damage of records that the log has is a problem once the first attempt to replace it has failed.
    pub(super) fn damage_problem(&self) -> Option<Problem> {
        let Entry { offsets, retry, damaged_reads } = &self.reads[Purpose::Damaged];
        if self.manifest.is_copy {
            let is_failing = self.is_copy_damaged() && self.retry.failures > 0;
            let is_lasting = is_failing || *damaged_reads > CONFIRMING_READS;
            return is_lasting.then(|| Problem::DamagedCopy(offsets.clone()));
        }
        (*damaged_reads > 0 && retry.failures > 1).then(|| Problem::DamagedChunk(offsets.clone()))
    }

    /// A read has found the object of the evicted `offset` damaged, missing or unlisted.
    pub fn handle_failed_read(&mut self, offset: Offset) {
        let lost = &mut self.reads[Purpose::Lost];
        lost.offsets = match lost.damaged_reads {
            0 => offset..offset.plus(1),
            _ => offset.min(lost.offsets.start)..lost.offsets.end,
        };
    }

    /// This replica has found these offsets damaged while it followed.
    pub fn handle_suspect(&mut self, offsets: Range<Offset>) {
        self.reads.suspect(offsets);
    }

    /// Reads the manifest again later, because an operator may put back one that lists `offset`.
    pub(super) fn watch_unlisted(&mut self, offset: Offset, now: Now) {
        if self.reads[Purpose::Lost].offsets.is_empty() {
            self.handle_failed_read(offset);
            self.reads[Purpose::Lost].retry = Retry::until(now.after(RETRY_MAX_MS));
        }
    }

    /// For a manifest that may list other chunks.
    pub(super) fn restart_verification(&mut self) {
        self.abandon_repair();
        self.reads[Purpose::Eviction] = Entry::default();
    }

    /// Starts a scrub of the records that the log has.
    pub(super) fn restart_scrub(&mut self) {
        if self.manifest.is_copy {
            self.reads.require_download(self.manifest.end_offset);
            self.reads[Purpose::Copy].offsets = ALL;
        } else {
            self.reads[Purpose::Scrub].offsets = ALL;
        }
    }

    /// For a manifest that lists only new chunks.
    pub(super) fn handle_replacement(&mut self, next: &mut Manifest) {
        self.reads[Purpose::Copy].offsets = ALL;
        // The chunks of a damaged page are unknown, so they stay until the topic is purged.
        let (_, page) = std::mem::take(&mut self.verification.damaged_copy);
        for dropped in &mut next.dropped {
            if let Garbage::PageAndChunks(listed) = dropped.garbage
                && Some(listed.object) == page
            {
                dropped.garbage = Garbage::Page(listed.object);
            }
        }
    }

    /// The two take turns, so that a backlog of one does not stop the other.
    pub(super) fn verify_or_upload(&mut self, inputs: Inputs<'_>) -> Step<V> {
        if std::mem::take(&mut self.verification.has_had_turn)
            && let Some(upload) = self.upload(inputs)
        {
            return Ok(Some(upload));
        }
        let is_free = |it: &Self| !it.needs_load && it.replacement.is_none();
        let action = if is_free(self) { self.verify(inputs) } else { Ok(None) };
        self.verification.has_had_turn = !matches!(action, Ok(None));
        Ok(action?.or_else(|| is_free(self).then(|| self.upload(inputs)).flatten()))
    }

    /// The first read that is due, in order of urgency.
    fn verify(&mut self, inputs: Inputs<'_>) -> Step<V> {
        let Inputs { log, policy, now } = inputs;
        let (start, end) = (self.manifest.start_offset, self.manifest.end_offset);
        let (evicted, local) = (start.max(log.start)..log.local_start, start.max(log.local_start));
        // The leader that has recorded it had evicted more than this one.
        if let Some(offset) = self.suspected_loss().filter(|offset| *offset >= local) {
            self.reads.suspect(offset..offset.plus(1));
        }
        if let Some(action) = self.check_lost(evicted.clone(), inputs) {
            return Ok(Some(action));
        }
        let must_record = match self.manifest.lost.0 {
            Some(_) => self.suspected_loss().is_none(),
            None => self.lost_offsets().is_some(),
        };
        if must_record {
            return self.commit_changes(inputs).map(Some);
        }
        if self.manifest.is_copy {
            return Ok(self.verify_copy(inputs).or_else(|| self.start_pass(inputs)));
        }
        let evictable = log.eviction(self.uploaded().min(self.verified_end()), policy, now);
        if evictable.is_some_and(|end| end > self.manifest.verified_offset) {
            return self.commit_changes(inputs).map(Some);
        }
        let is_damaged = self.reads.retain(Purpose::Damaged, local..end);
        if let Some(action) = self.continue_repair(local, inputs)? {
            return Ok(Some(action));
        }
        let due = log.eviction(self.manifest.stable_offset, policy, now).unwrap_or_default();
        let intact_end = if is_damaged { self.reads[Purpose::Damaged].offsets.start } else { end };
        self.reads[Purpose::Eviction].offsets.end = ALL.end;
        self.reads.retain(Purpose::Scrub, local..end);
        self.reads.retain(Purpose::EvictedScrub, evicted.start..evicted.end.min(end));
        let work = [
            (Purpose::Damaged, ALL),
            (Purpose::Eviction, local..due.min(intact_end)),
            (Purpose::Scrub, local..intact_end),
            (Purpose::EvictedScrub, ALL),
        ];
        let action = work.into_iter().find_map(|(purpose, it)| self.read(purpose, it, inputs));
        Ok(action.or_else(|| self.start_pass(inputs)))
    }

    /// Each attempt reads the manifest first, and then one block.
    fn check_lost(&mut self, evicted: Range<Offset>, inputs: Inputs<'_>) -> Option<Action<V>> {
        if !self.reads.retain(Purpose::Lost, evicted)
            || self.reads[Purpose::Lost].retry.deadline(inputs.now).is_some()
        {
            return None;
        }
        if !std::mem::replace(&mut self.verification.has_loaded, true) {
            return Some(self.load_manifest());
        }
        if self.reads[Purpose::Lost].offsets.start >= self.manifest.end_offset {
            self.end_lost_check(inputs.now);
        }
        self.read(Purpose::Lost, ALL, inputs)
    }

    fn end_lost_check(&mut self, now: Now) {
        let retry = Retry::until(now.after(FETCH_CHECK_PAUSE_MS));
        self.reads[Purpose::Lost] = Entry { retry, ..Entry::default() };
        self.verification.has_loaded = false;
    }

    fn verify_copy(&mut self, inputs: Inputs<'_>) -> Option<Action<V>> {
        let Inputs { log, policy, now } = inputs;
        let (start, end) = (self.manifest.start_offset, self.manifest.end_offset);
        if self.reads[Purpose::Copy].offsets.is_empty() {
            self.reads[Purpose::Copy].offsets = end..ALL.end;
        }
        if !self.reads.retain(Purpose::Damaged, start..end) {
            self.verification.damaged_copy = (0, None);
            return self.read(Purpose::Copy, ALL, inputs);
        }
        let is_due = self.reads[Purpose::Damaged].retry.deadline(now).is_none();
        if is_due && self.is_copy_damaged() && policy.uploads && !log.is_damaged() {
            self.replace(false);
            return self.pause(log);
        }
        self.read(Purpose::Damaged, ALL, inputs)
    }

    /// Starts the next read of an entry `within` these offsets.
    fn read(
        &mut self,
        purpose: Purpose,
        within: Range<Offset>,
        Inputs { log, now, .. }: Inputs<'_>,
    ) -> Option<Action<V>> {
        loop {
            let read =
                match self.reads.next(purpose, within.clone(), &self.manifest, &self.pages, now) {
                    Ok(read) => read?,
                    Err(NeedsPage(page)) => {
                        let in_flight = InFlight::LoadPage(page.clone(), Some(purpose));
                        return Some(self.start(in_flight, Action::LoadPage(page)));
                    }
                };
            let Source::Chunk(chunk) = read.source else {
                self.handle_read(&read, log.local_start, &Outcome::<V>::Damaged, now);
                continue;
            };
            let Range { start, end } = read.offsets;
            let sample = Offset(self.random.random_range(start.0..end.0));
            let (offsets, depth) = match purpose {
                Purpose::Lost => (start..start.plus(1), Depth::Download),
                Purpose::Scrub => (sample..sample.plus(1), Depth::Download),
                Purpose::EvictedScrub => (sample..sample.plus(1), Depth::PacedDownload),
                _ => (start..end, self.reads.depth(start, Depth::Records)),
            };
            // If a sample of evicted records fails, the next read must be of the same block.
            let first = if purpose == Purpose::EvictedScrub { sample } else { start };
            let read = Box::new(Read { offsets: first..end, ..read });
            let action = Action::Verify { chunk: Box::new(chunk), offsets, depth };
            return Some(self.start(InFlight::Verify(read, log.local_start), action));
        }
    }

    /// Each case of damage either pauses the read's entry or moves it on.
    pub(super) fn handle_read(
        &mut self,
        read: &Read,
        local_start: Offset,
        outcome: &Outcome<V>,
        now: Now,
    ) {
        let is_copy = self.manifest.is_copy;
        self.verification.has_loaded &= read.purpose != Purpose::Lost;
        // The entries of evicted records cannot be written again. Their page is reported.
        let is_irreplaceable = matches!(read.source, Source::DamagedPage(_))
            && read.whole.start < local_start
            && !is_copy;
        let outcome = match (outcome, read.purpose, read.source) {
            // A gap is a problem of its own.
            (Outcome::Done, Purpose::Lost, _) | (_, Purpose::Lost, Source::Gap) => {
                return self.end_lost_check(now);
            }
            (_, Purpose::EvictedScrub, Source::Gap) => &Outcome::Done,
            (Outcome::Damaged, Purpose::Lost, _) => {
                let lost = &mut self.reads[Purpose::Lost];
                lost.offsets = read.offsets.start..read.whole.end.min(local_start);
                lost.damaged_reads = lost.damaged_reads.saturating_add(1);
                outcome
            }
            (Outcome::Damaged, Purpose::EvictedScrub, _) => {
                self.handle_failed_read(read.offsets.start);
                &Outcome::Done
            }
            (Outcome::Damaged, Purpose::Scrub, _) if is_irreplaceable => &Outcome::Done,
            (Outcome::Damaged, ..) if !is_irreplaceable => {
                self.handle_damage(read, if is_copy { Offset::ZERO } else { local_start }, now);
                if read.purpose == Purpose::Damaged {
                    return;
                }
                outcome
            }
            _ => outcome,
        };
        self.reads.handle(read, outcome, &mut self.random, now);
    }

    /// The log has the damaged source's offsets from `local_start` on.
    fn handle_damage(&mut self, read: &Read, local_start: Offset, now: Now) {
        let offsets = read.whole.start.max(local_start)..read.whole.end;
        self.reads.suspect(offsets.clone());
        let damaged = &mut self.reads[Purpose::Damaged];
        damaged.damaged_reads = damaged.damaged_reads.saturating_add(1);
        self.postpone_repair(now);
        // A later leader may have deleted the chunk.
        self.needs_load |= matches!(read.source, Source::Chunk(_));
        if !self.manifest.is_copy {
            return self.begin_repair(offsets);
        }
        let (reads, page) = &mut self.verification.damaged_copy;
        *reads = reads.saturating_add(1);
        if let Source::DamagedPage(object) = read.source {
            *page = Some(object);
        }
    }

    /// The interval of each scrub that is not running, with its index in `pass_started_ms`.
    fn passes(&self, policy: &Policy) -> impl Iterator<Item = (usize, u64)> + use<V> {
        let Manifest { is_copy, end_offset, revision, .. } = *self.manifest;
        // A large copy takes longer than the configured interval, so that it keeps to the rate.
        let local = policy.scrub.and_then(|scrub| {
            let bytes = if is_copy { self.manifest.bytes() } else { 0 };
            let read_ms = bytes.saturating_mul(1_000).checked_div(scrub.bytes_per_second)?;
            Some(scrub.interval_ms.max(read_ms).max(1))
        });
        let is_idle = |purpose: Purpose| self.reads[purpose].offsets.is_empty();
        let is_running = match is_copy {
            true => self.reads[Purpose::Copy].offsets.start < end_offset,
            false => !is_idle(Purpose::Scrub),
        };
        let intervals = [
            local.filter(|_| !is_running && is_idle(Purpose::Damaged)),
            policy.evicted_scrub_ms.filter(|_| !is_copy && is_idle(Purpose::EvictedScrub)),
        ];
        let intervals = intervals.into_iter().enumerate().filter(move |_| revision > 0);
        intervals.filter_map(|(index, interval_ms)| Some((index, interval_ms?)))
    }

    pub(super) fn next_pass_ms(&self, Inputs { policy, now, .. }: Inputs<'_>) -> Option<u64> {
        let due_ms = |(index, interval_ms): (usize, u64)| {
            let started_ms = self.verification.pass_started_ms[index]?;
            u64::try_from(started_ms.saturating_add_unsigned(interval_ms)).ok()
        };
        self.passes(policy).filter_map(due_ms).filter(|at_ms| *at_ms > now.monotonic_ms).min()
    }

    /// Starts a scrub that is due, with a read of the manifest.
    fn start_pass(&mut self, Inputs { policy, now, .. }: Inputs<'_>) -> Option<Action<V>> {
        let now_ms = now.monotonic_ms.cast_signed();
        for (index, interval_ms) in self.passes(policy) {
            let started_ms = self.verification.pass_started_ms[index].get_or_insert_with(|| {
                now_ms.saturating_sub_unsigned(self.random.random_range(0..interval_ms))
            });
            if started_ms.saturating_add_unsigned(interval_ms) <= now_ms {
                *started_ms = now_ms;
                match index {
                    0 => self.restart_scrub(),
                    _ => self.reads[Purpose::EvictedScrub].offsets = ALL,
                }
                return Some(self.load_manifest());
            }
        }
        None
    }

    fn load_manifest(&mut self) -> Action<V> {
        self.needs_load = true;
        self.start(InFlight::LoadManifest, Action::LoadManifest)
    }
}
