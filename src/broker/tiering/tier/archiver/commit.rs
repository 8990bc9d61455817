//! Writes the next revision of the manifest, and finds out what became of the write.

use std::sync::Arc;

use bytes::Bytes;
use rand::RngExt;

use super::{Action, Archiver, InFlight, Inputs, Outcome, Retry, rewrite::Found};
use crate::tier::{
    bug::Bug,
    edit::NeedsPage,
    keys::ObjectId,
    manifest::{Cut, Manifest},
    policy::Now,
    splice::NewPages,
    status::Problem,
};

/// A revision that is being written.
#[derive(Debug)]
pub(super) struct Commit {
    next: Manifest,
    /// Pages to write first.
    pages: Vec<(String, Bytes)>,
    /// The keys of the objects that only this revision lists.
    created: Vec<String>,
    /// Whether a write may have reached the store.
    pub(super) is_sent: bool,
}

impl Commit {
    pub(super) const fn without_new_objects(next: Manifest) -> Self {
        Self { next, pages: Vec::new(), created: Vec::new(), is_sent: false }
    }

    /// Makes followers read back the records that this leader has verified so far.
    pub(super) fn withdraw_verification(&mut self) {
        let cut = Cut { revision: 0, offset: self.next.verified_offset, bytes: 0 };
        // It covers the earlier withdrawals, so that repeated losses do not grow the manifest.
        self.next.cuts.retain(|it| !it.is_withdrawal() || it.offset > cut.offset);
        self.next.cuts.insert(0, cut);
    }
}

impl<V: Clone> Archiver<V> {
    pub(super) fn next_revision(&mut self) -> Manifest {
        self.manifest.successor(self.fence, self.random.random())
    }

    /// Commits the staged chunks, the found aborts, the log start offset and the deletions.
    pub(super) fn commit_changes(&mut self, inputs: Inputs<'_>) -> Result<Action<V>, NeedsPage> {
        let mut next = self.next_revision();
        if let Some((aborted, stable, decided)) = &self.settlement {
            next.settle(aborted, *stable, *decided);
        }
        self.staged.iter().for_each(|chunk| next.append(*chunk, self.staged_decided));
        let start = self.trim_target(inputs.log, next.end_offset);
        if start > next.start_offset {
            next.trim(start, &self.pages, inputs.now.wall_ms)?;
        }
        self.check_trim(&next, inputs.log);
        self.begin_commit(next, inputs)
    }

    /// Completes `next`, which lists the staged chunks, and starts to write it.
    pub(super) fn begin_commit(
        &mut self,
        next: Manifest,
        inputs: Inputs<'_>,
    ) -> Result<Action<V>, NeedsPage> {
        self.begin_commit_with(next, Vec::new(), Vec::new(), inputs)
    }

    /// [`Self::begin_commit`] for a revision that also lists these new pages and chunks.
    pub(super) fn begin_commit_with(
        &mut self,
        mut next: Manifest,
        mut pages: NewPages,
        other_chunks: Vec<String>,
        Inputs { log, policy, now }: Inputs<'_>,
    ) -> Result<Action<V>, NeedsPage> {
        let (place, writer, random) = (self.place, self.fence, &mut self.random);
        let new_name = || ObjectId { writer, random: random.random() };
        pages.extend(next.fill_pages(self.shape, &self.pages, new_name, now.wall_ms)?);
        let pages: Vec<_> =
            pages.into_iter().map(|(it, bytes)| (it.page_key(place), bytes)).collect();
        self.collector.forget_in(&mut next);
        next.trim_branches();
        next.describe(log);
        next.topic.clone_from(&policy.topic);
        next.written_ms = now.wall_ms;
        next.lost.0 = self.suspected_loss();
        // This leader reads nothing below its local start. By skipping that in its first commit, it
        // has read every offset that a follower sees `verified_offset` pass afterwards.
        // A value above the end therefore tells followers that it cannot upload the records between.
        let verified = next.verified_offset.max(self.verified_end()).min(next.end_offset);
        next.verified_offset = verified.max(log.local_start);
        let covered = self.backlog.covered(next.end_offset);
        next.recovery_point_ms = covered.map_or(next.recovery_point_ms, |sample| sample.wall_ms);
        assert_eq!(next.check(), Ok(()), "a manifest that cannot be read again: {next:?}");

        let chunks = self.staged.drain(..).map(|chunk| chunk.object.chunk_key(place));
        let chunks = chunks.chain(other_chunks);
        let created = chunks.chain(pages.iter().map(|(key, _)| key.clone())).collect();
        (self.settlement, self.replacement) = (None, None);
        self.commit = Some(Commit { next, pages, created, is_sent: false });
        Ok(self.continue_commit().expect("a commit has begun"))
    }

    pub(super) fn continue_commit(&mut self) -> Option<Action<V>> {
        let commit = self.commit.as_ref()?;
        Some(match commit.pages.last().cloned() {
            Some((key, bytes)) => self.start(InFlight::PutPage, Action::PutPage { key, bytes }),
            None => {
                let (bytes, expected) = (commit.next.encode(), self.version.clone());
                self.start(InFlight::Commit, Action::Commit { bytes, expected })
            }
        })
    }

    pub(super) fn handle_page_written(&mut self) {
        if let Some(commit) = &mut self.commit {
            commit.pages.pop();
        }
    }

    pub(super) fn handle_commit_outcome(&mut self, outcome: Outcome<V>, now: Now) {
        let Some(mut commit) = self.commit.take() else { return };
        match outcome {
            Outcome::Committed(version) => return self.handle_committed(commit.next, version),
            Outcome::Failed => self.retry.fail(&mut self.random, now),
            _ if Bug::UnknownIsFailed.is_planted() => {
                self.needs_load = true;
                return self.collector.abandon(commit.created);
            }
            _ => {
                // The first read follows immediately.
                if std::mem::replace(&mut commit.is_sent, true) {
                    self.retry.fail(&mut self.random, now);
                }
                self.needs_load = true;
            }
        }
        self.commit = Some(commit);
    }

    fn handle_committed(&mut self, manifest: Manifest, version: V) {
        self.collector.handle_manifest(&manifest);
        (self.manifest, self.version) = (Arc::new(manifest), Some(version));
        (self.is_reconciled, self.retry) = (true, Retry::default());
    }

    pub(super) fn handle_loaded(&mut self, found: Option<(Box<Manifest>, V)>, now: Now) {
        match found {
            None if self.owns_manifest() => self.handle_lost_manifest(Found::Nothing, now),
            Some((it, version)) if self.owns_manifest() && self.is_rolled_back_to(&it) => {
                self.handle_lost_manifest(Found::Older(it, version), now);
            }
            found => self.accept_loaded(found),
        }
    }

    pub(super) fn accept_loaded(&mut self, found: Option<(Box<Manifest>, V)>) {
        (self.needs_load, self.rewrite, self.rebuild.damaged_reads) = (false, None, 0);
        self.problem.take_if(|problem| *problem == Problem::DamagedManifest);
        let known = (self.manifest.revision, self.manifest.lineage.first());
        let Some((found, version)) = found else {
            if known.0 > 0 {
                // Its write may have been committed before the manifest was lost.
                self.commit = None;
                self.adopt(
                    Manifest::empty(self.place, self.fence, self.manifest.start_offset),
                    None,
                );
            }
            self.version = None;
            return;
        };
        if (found.revision, found.lineage.first()) == known {
            // A write that was sent can still take effect, so it is repeated.
            self.version = Some(version);
            return;
        }
        if let Some(commit) = self.commit.take() {
            let age = found.revision.checked_sub(commit.next.revision);
            let winner = age.and_then(|age| found.lineage.get(usize::try_from(age).ok()?));
            match winner.map(|winner| Some(winner) == commit.next.lineage.first()) {
                Some(true) if age == Some(0) => return self.handle_committed(*found, version),
                Some(false) => self.collector.abandon(commit.created),
                // A successor has built on it, or it is too long ago to tell.
                Some(true) | None => {}
            }
        }
        self.adopt(*found, Some(version));
    }

    /// Starts again from a manifest that another writer has left.
    pub(super) fn adopt(&mut self, manifest: Manifest, version: Option<V>) {
        self.abandon_staged();
        self.restart_verification();
        self.collector.handle_manifest(&manifest);
        manifest.lost.0.into_iter().for_each(|offset| self.handle_recorded_loss(offset));
        (self.settlement, self.replacement, self.is_reconciled) = (None, None, false);
        self.problem = (manifest.writer > self.fence).then_some(Problem::Fenced(manifest.writer));
        (self.manifest, self.version) = (Arc::new(manifest), version);
    }

    pub(super) fn abandon_unsent_commit(&mut self) {
        if let Some(commit) = self.commit.take().filter(|commit| !commit.is_sent) {
            self.collector.abandon(commit.created);
        }
    }

    pub(super) fn abandon_staged(&mut self) {
        let place = self.place;
        self.collector.abandon(self.staged.drain(..).map(|chunk| chunk.object.chunk_key(place)));
    }
}
