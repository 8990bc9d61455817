//! Writes this leader's manifest again if the bucket has lost it, damaged it or rolled it back.
//!
//! Without the manifest, no intact chunk of the partition can be found.
//!
//! Invariants:
//! - The leadership is confirmed between the read that found the loss and the write, which requires
//!   the version of that read. A deposed leader therefore never overwrites its successor's manifest.
//! - Chunks may be lost too, and followers may have their last copies. The manifest therefore makes
//!   them read everything back. If all sampled chunks are lost, it is not written.

use ottla_core::base::Offset;

use super::{Action, Archiver, Depth, InFlight, Outcome, Step, commit::Commit};
use crate::tier::{
    bug::Bug,
    manifest::{Manifest, Part},
    policy::Now,
    replica::Replica,
    status::Problem,
};

/// The chunks that are read until one is intact: the newest, the newest evicted one and the oldest.
const SAMPLES: usize = 3;

/// What the bucket has instead of this leader's manifest.
#[derive(Debug)]
pub(super) enum Found<V> {
    Nothing,
    Damaged(V),
    Older(Box<Manifest>, V),
}

/// Lasts until a read returns an intact manifest that is not older.
#[derive(Debug)]
pub(super) struct Rewrite<V> {
    found: Found<V>,
    stage: Stage,
    /// Consecutive reads that have found a loss.
    losses: u32,
    failed_samples: usize,
    /// The offset of the current sample, if the log has evicted it.
    evicted_sample: Option<Offset>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    CheckChunk,
    Confirm,
    Write,
}

impl<V: Clone> Archiver<V> {
    /// Whether this leader has committed the manifest that it knows. If that lacks evicted records,
    /// an operator may be putting an earlier leader's manifest back, which must not be overwritten.
    pub(super) fn owns_manifest(&self) -> bool {
        self.is_reconciled
            && self.manifest.revision > 0
            && self.manifest.writer == self.fence
            && !matches!(self.problem, Some(Problem::Missing(_)))
    }

    /// A higher revision of this leader can be older too: they start again after a lost directory.
    pub(super) fn is_rolled_back_to(&self, found: &Manifest) -> bool {
        let age = found.revision.checked_sub(self.manifest.revision);
        let ancestor = age.and_then(|age| found.lineage.get(usize::try_from(age).ok()?));
        found.writer < self.fence
            || found.writer == self.fence && ancestor != self.manifest.lineage.first()
    }

    /// The loss is a problem if it outlasts the first attempts to end it.
    pub(super) fn rewrite_problem(&self) -> Option<Problem> {
        (self.rewrite.is_some() && self.retry.failures > 2).then_some(Problem::UnwrittenManifest)
    }

    pub(super) fn handle_lost_manifest(&mut self, found: Found<V>, now: Now) {
        let (losses, failed_samples) =
            self.rewrite.take().map_or((1, 0), |it| (it.losses + 1, it.failed_samples));
        if losses > 1 {
            // A commit resets the backoff, even if the store loses every manifest.
            self.retry.failures = self.retry.failures.max(losses - 2);
            self.retry.fail(&mut self.random, now);
        }
        let stage = match found {
            Found::Damaged(_) => Stage::Confirm,
            Found::Nothing | Found::Older(..) => Stage::CheckChunk,
        };
        // This also stops the eviction until the manifest is back.
        self.restart_verification();
        // Whatever hit the manifest may have hit chunks that the log can still replace.
        self.restart_scrub();
        self.needs_load = false;
        self.rewrite = Some(Rewrite { found, stage, losses, failed_samples, evicted_sample: None });
    }

    pub(super) fn continue_rewrite(&mut self, log: &Replica) -> Step<V> {
        let Some(rewrite) = &mut self.rewrite else { return Ok(None) };
        let (oldest, newest) = (self.manifest.start_offset, self.manifest.end_offset.plus(-1));
        let samples: [Offset; SAMPLES] = [newest, log.local_start.plus(-1).min(newest), oldest];
        let offset = samples[rewrite.failed_samples].max(oldest);
        rewrite.evicted_sample = (offset < log.local_start).then_some(offset);
        let part = self.manifest.parts_from(offset).next();
        let sample = match (rewrite.stage, part) {
            (Stage::Write, _) if self.commit.is_some() => return Ok(self.continue_commit()),
            (Stage::Write, _) => None,
            (Stage::Confirm, _) | (Stage::CheckChunk, None) => {
                rewrite.stage = Stage::Confirm;
                return Ok(Some(self.start(InFlight::Rewrite, Action::ConfirmLeadership)));
            }
            (Stage::CheckChunk, Some(Part::Chunk(chunk))) => Some(*chunk),
            (Stage::CheckChunk, Some(Part::Page(page))) => {
                let chunks = self.pages.chunks(page)?.unwrap_or_default();
                let sample = chunks.iter().find(|chunk| chunk.end_offset > offset).copied();
                if sample.is_none() {
                    self.handle_unreadable_chunk();
                }
                sample
            }
        };
        let Some(chunk) = sample else {
            self.needs_load = true;
            return Ok(Some(self.start(InFlight::LoadManifest, Action::LoadManifest)));
        };
        let offsets = chunk.end_offset.plus(-1)..chunk.end_offset;
        let action = Action::Verify { chunk: Box::new(chunk), offsets, depth: Depth::Download };
        Ok(Some(self.start(InFlight::Rewrite, action)))
    }

    pub(super) fn handle_rewrite_step(&mut self, outcome: &Outcome<V>) {
        let Some(rewrite) = &mut self.rewrite else { return };
        let outcome = if Bug::RewriteUnconfirmed.is_planted() { &Outcome::Done } else { outcome };
        match (rewrite.stage, outcome) {
            (Stage::CheckChunk, Outcome::Done) => rewrite.stage = Stage::Confirm,
            (Stage::CheckChunk, Outcome::Damaged) => self.handle_unreadable_chunk(),
            (Stage::Confirm, Outcome::Done) => {
                rewrite.stage = Stage::Write;
                self.version = match &rewrite.found {
                    Found::Nothing => None,
                    Found::Damaged(version) | Found::Older(_, version) => Some(version.clone()),
                };
                // A commit in flight may be the lost revision, on which followers have relied.
                let commit = self.commit.take();
                let mut commit =
                    commit.unwrap_or_else(|| Commit::without_new_objects(self.next_revision()));
                commit.withdraw_verification();
                self.commit = Some(commit);
            }
            _ => self.needs_load = true,
        }
    }

    /// Tries the next sample, or continues from what the bucket has.
    pub(super) fn handle_unreadable_chunk(&mut self) {
        self.needs_load = true;
        if let Some(offset) = self.rewrite.as_ref().and_then(|rewrite| rewrite.evicted_sample) {
            self.handle_failed_read(offset);
        }
        let given_up = self.rewrite.take_if(|rewrite| {
            rewrite.failed_samples += 1;
            rewrite.failed_samples == SAMPLES
        });
        match given_up.map(|rewrite| rewrite.found) {
            Some(Found::Older(manifest, version)) => self.accept_loaded(Some((manifest, version))),
            Some(Found::Nothing) => self.accept_loaded(None),
            Some(Found::Damaged(_)) | None => {}
        }
    }
}
