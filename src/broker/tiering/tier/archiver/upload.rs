//! Decides what to upload and when, and when to replace a copy.
//!
//! A copy always restores to the state of the log at its end offset. It grows only by ranges that
//! compaction has not touched, because a touched range may lack the tombstone of a value in the copy.
//! Otherwise the whole log is uploaded while compaction is paused, and replaces it in one commit.

use std::{ops::Range, sync::Arc};

use ottla_core::base::Offset;

use super::{Action, Archiver, InFlight, Inputs, Step, Upload};
use crate::tier::{
    manifest::{Cut, Part},
    policy::Now,
    replica::{Replica, Span},
    status::Problem,
};

/// A replacement is given up after this many failures in a row, so that compaction can continue.
const REPLACEMENT_FAILURES_MAX: u32 = 4;
/// A small upload for an eviction or a roll waits for this many task intervals after the last upload.
const SMALL_UPLOAD_INTERVALS: u64 = 20;
/// A copy may have this many chunks, and one more for each [`SMALL_CHUNK_BYTES`].
const COPY_CHUNKS: u64 = 256;
const SMALL_CHUNK_BYTES: u64 = 256 << 10;
/// How long a copy may keep any records that compaction has removed.
const COPY_AGE_MAX_MS: i64 = 24 * 3_600_000;

/// An upload of the whole log.
#[derive(Debug)]
pub(super) struct Replacement {
    has_diverged: bool,
    is_paused: bool,
    /// Chosen once compaction is paused, with whether the result is a copy.
    target: Option<(Offset, Offset, bool)>,
}

impl<V: Clone> Archiver<V> {
    /// Whether compaction must stay paused.
    pub fn is_replacing(&self) -> bool {
        self.replacement.as_ref().is_some_and(|replacement| replacement.is_paused)
    }

    /// The end of the records that are ready. Compaction can remove a value in favor of a committed
    /// one whose marker is above the last stable offset, so a copy must not end there.
    pub(super) fn ready_end(Inputs { log, policy, .. }: Inputs<'_>) -> Offset {
        if policy.is_copy { log.high_watermark } else { log.stable }
    }

    /// The end of the records that the settings allow to upload.
    pub(super) fn upload_limit(&self, inputs: Inputs<'_>) -> Offset {
        let Inputs { log, policy, now } = inputs;
        match policy.lag.filter(|_| !log.lacks_space) {
            _ if !policy.uploads || !self.has_caught_up(log) => Offset::ZERO,
            None => Self::ready_end(inputs),
            Some(lag) => {
                // An early upload loses nothing, so any clock will do.
                let old = log.exceeding(lag, |it| it.newest_ms, Now { is_trusted: true, ..now });
                let is_future = |it: &&Span| lag.ms.is_some() && it.newest_ms > now.wall_ms;
                let future = log.segments[old.len()..].iter().take_while(is_future);
                old.iter().chain(future).last().map_or(Offset::ZERO, |it| it.end.min(log.stable))
            }
        }
    }

    /// The wall time at which `remote.copy.lag.ms` releases the next segment.
    pub(super) fn lag_expiry_ms(&self, Inputs { log, policy, .. }: Inputs<'_>) -> Option<i64> {
        let next = log.segments.iter().find(|segment| segment.end > self.manifest.end_offset)?;
        policy.lag.filter(|_| policy.uploads)?.expires_ms(next.newest_ms)
    }

    /// When to upload the records that are ready, if there are any.
    pub(super) fn upload_deadline(&self, inputs: Inputs<'_>) -> Option<u64> {
        let Inputs { log, policy, now } = inputs;
        let (from, limit) = (self.manifest.end_offset.max(log.start), self.upload_limit(inputs));
        if limit <= from {
            return None;
        }
        let since_ms = self.backlog.waiting_since_ms(from).unwrap_or(now.monotonic_ms);
        let bytes = log.bytes_between(from, limit);
        if self.is_overdue || bytes >= policy.upload_bytes {
            return Some(0);
        }
        let is_wanted = log.eviction_due(policy, now).is_some_and(|end| end > from);
        let has_rolled = log.segments.iter().any(|it| !it.is_active && it.end > from);
        let after = |ms: u64| since_ms.saturating_add(ms);
        // Each eviction of a quiet partition would otherwise cost an upload.
        let spaced_ms = self.uploaded_ms.filter(|_| policy.is_small(bytes)).map_or(0, |at_ms| {
            at_ms.saturating_add(policy.task_interval_ms.saturating_mul(SMALL_UPLOAD_INTERVALS))
        });
        let early_ms = match is_wanted || has_rolled && !policy.is_copy {
            true if is_wanted && log.lacks_space => after(policy.task_interval_ms.min(1_000)),
            true => after(policy.task_interval_ms).max(spaced_ms),
            false => u64::MAX,
        };
        let due_ms = after(policy.upload_interval_ms).min(early_ms);
        Some(self.postponed_ms(since_ms, inputs).unwrap_or(due_ms))
    }

    pub(super) fn upload(&mut self, inputs: Inputs<'_>) -> Option<Action<V>> {
        let Inputs { log, policy, now } = inputs;
        let manifest = Arc::clone(&self.manifest);
        let mut from = manifest.end_offset.max(log.start);
        if from < log.local_start {
            // After unclean elections the records are lost, and waiting would only fill the disk.
            if (manifest.cuts.iter().all(Cut::is_replacement) || !self.rebuild.has_failed())
                && manifest.superseded.is_empty()
                && manifest.branches.is_empty()
            {
                self.handle_missing(from, inputs);
                return None;
            }
            self.problem = Some(Problem::Missing(from..log.local_start));
            self.watch_unlisted(from, now);
            from = log.local_start;
        } else if let Some(&(start, end)) = manifest.gaps.last().filter(|gap| gap.1 > log.start) {
            self.problem = Some(Problem::Missing(start..end));
        } else if matches!(self.problem, Some(Problem::Missing(_))) {
            self.problem = None;
        }
        let is_due = self.upload_deadline(inputs).is_some_and(|at_ms| at_ms <= now.monotonic_ms);
        // A log whose records are all deleted needs one too, or a restore would reuse its offsets.
        let is_emptied = policy.uploads && log.start > Offset::ZERO && log.start == log.end;
        let needs_manifest = manifest.revision == 0 && (is_due || is_emptied);
        if needs_manifest && log.is_damaged() {
            // If the manifest was lost, an empty one would hide that until the log can be uploaded.
            self.retry.fail(&mut self.random, now);
            return None;
        }
        if needs_manifest {
            // With the manifest first, a restore knows that one is lost if it finds only chunks.
            return self.commit_changes(inputs).ok();
        }
        let is_unusable = manifest.is_empty() || manifest.end_offset < log.start;
        if policy.uploads && manifest.is_copy && (is_due && is_unusable || self.is_stale(inputs)) {
            self.replace(false);
            return self.pause(log);
        }
        let limit = self.upload_limit(inputs);
        let is_settling =
            manifest.stable_offset < manifest.end_offset && from == manifest.end_offset;
        if !is_due || limit <= from || is_settling {
            return None;
        }
        let is_copy = manifest.is_copy;
        Some(self.upload_range(from..limit, is_copy, is_copy, inputs))
    }

    fn upload_range(
        &mut self,
        offsets: Range<Offset>,
        is_copy: bool,
        must_be_dense: bool,
        Inputs { log, policy, now }: Inputs<'_>,
    ) -> Action<V> {
        (self.is_overdue, self.uploaded_ms) = (false, Some(now.monotonic_ms));
        let (object, max_bytes) = (self.new_name(), policy.upload_bytes);
        let decided = if is_copy { Offset::ZERO } else { log.high_watermark };
        let upload = Upload { object, offsets, max_bytes, is_copy, must_be_dense };
        self.start(InFlight::Upload { object, decided }, Action::Upload(upload))
    }

    /// Whether the copy is much larger than the log, has too many chunks, or has another key.
    fn is_stale(&self, Inputs { log, policy, now }: Inputs<'_>) -> bool {
        let (bytes, local) = (self.manifest.bytes(), log.bytes());
        let uploaded_ms = match self.manifest.parts().next() {
            Some(Part::Page(page)) => page.first.uploaded_ms,
            Some(Part::Chunk(chunk)) => chunk.uploaded_ms,
            None => return false,
        };
        let small_bytes = SMALL_CHUNK_BYTES.min(policy.upload_bytes / 4).max(1);
        let is_old = now.wall_ms.saturating_sub(uploaded_ms) >= COPY_AGE_MAX_MS;
        bytes > if is_old { local } else { local + local / 2 }
            || self.manifest.chunk_count() > COPY_CHUNKS + bytes / small_bytes
            || self.manifest.key_id != policy.key_id
    }

    pub(super) fn replace(&mut self, has_diverged: bool) {
        self.restart_verification();
        self.replacement = Some(Replacement { has_diverged, is_paused: false, target: None });
    }

    pub(super) fn pause(&mut self, log: &Replica) -> Option<Action<V>> {
        // Until then, the log may be compacted by records above the high watermark.
        self.has_caught_up(log)
            .then(|| self.start(InFlight::PauseCompaction, Action::PauseCompaction))
    }

    pub(super) fn handle_paused(&mut self) {
        if let Some(replacement) = &mut self.replacement {
            replacement.is_paused = true;
            self.retry.failures = self.retry.failures.min(REPLACEMENT_FAILURES_MAX - 1);
        }
    }

    pub(super) fn give_up_failing_replacement(&mut self) {
        if let Some(replacement) = &self.replacement
            && replacement.is_paused
            && self.retry.failures >= REPLACEMENT_FAILURES_MAX
        {
            self.replace(replacement.has_diverged);
            self.abandon_staged();
        }
    }

    pub(super) fn continue_replacement(&mut self, inputs: Inputs<'_>) -> Step<V> {
        let Inputs { log, policy, now } = inputs;
        let is_hopeless = self.is_copy_damaged() && log.is_damaged();
        let Some(replacement) = &mut self.replacement else { return Ok(None) };
        let has_diverged = replacement.has_diverged;
        if self.is_reconciled && !has_diverged && (!policy.uploads || is_hopeless) {
            // The copy stays valid, and its uploads and its scrub continue.
            self.replacement = None;
            self.abandon_staged();
            self.postpone_repair(now);
            return Ok(None);
        }
        if !policy.uploads {
            self.replace(has_diverged);
            self.abandon_staged();
            return Ok(None);
        }
        if !replacement.is_paused {
            return Ok(self.pause(log));
        }
        let fresh = (log.start, Self::ready_end(inputs).max(log.start), policy.is_copy);
        let (start, end, is_copy) = *replacement.target.get_or_insert(fresh);
        let from = self.staged.last().map_or(start, |last| last.end_offset);
        if from < end.min(log.start) {
            replacement.target = None;
            self.abandon_staged();
            return self.continue_replacement(inputs);
        }
        if from < end {
            return Ok(Some(self.upload_range(from..end, is_copy, false, inputs)));
        }
        let mut next = self.next_revision();
        next.restart_at(start, has_diverged, now.wall_ms);
        next.branches.clear();
        self.handle_replacement(&mut next);
        (next.is_copy, next.key_id) = (is_copy, if is_copy { policy.key_id } else { 0 });
        self.staged.iter().for_each(|chunk| next.append(*chunk, self.staged_decided));
        self.begin_commit(next, inputs).map(Some)
    }
}
