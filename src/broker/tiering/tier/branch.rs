//! A history that a truncation has ended. A later unclean election can choose a replica that has
//! evicted those records, and its archiver then takes the history back.
//!
//! Invariant: every object that a branch needs from `live_from` on exists. A truncation's objects and
//! a shortened chunk are never deleted, nor is a page that a branch lists. The other chunks are shared
//! with the manifest, which drops them only below its start.

use ottla_core::base::Offset;
use ottla_log::{AbortedTxn, EpochStart};

use super::{
    chunk::Chunk,
    codec::fields,
    edit::{NeedsPage, Pages},
    keys::Fence,
    manifest::{Cut, Garbage, Manifest},
    page::PageRef,
};

/// How many branches a manifest keeps.
pub(super) const BRANCHES_MAX: usize = 8;

/// The fields of a former [`Manifest`] that describe its records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Branch {
    /// The revision that ended it.
    pub ended_in: u64,
    /// The highest start offset of any revision since.
    pub(super) live_from: Offset,
    writer: Fence,
    start_offset: Offset,
    end_offset: Offset,
    stable_offset: Offset,
    decided_offset: Offset,
    epochs: Vec<EpochStart>,
    pages: Vec<PageRef>,
    chunks: Vec<Chunk>,
    cuts: Vec<Cut>,
    late_aborts: Vec<AbortedTxn>,
    gaps: Vec<(Offset, Offset)>,
}

fields!(Branch {
    ended_in,
    live_from,
    writer,
    start_offset,
    end_offset,
    stable_offset,
    decided_offset,
    epochs,
    pages,
    chunks,
    cuts,
    late_aborts,
    gaps,
});

impl Branch {
    /// The manifest that it was, as far as its records are concerned.
    pub(super) fn manifest(&self, current: &Manifest) -> Manifest {
        let mut former = Manifest::empty(current.place, self.writer, self.start_offset);
        self.copy_to(&mut former);
        former
    }

    fn copy_to(&self, to: &mut Manifest) {
        (to.start_offset, to.end_offset) = (self.start_offset, self.end_offset);
        (to.stable_offset, to.decided_offset) = (self.stable_offset, self.decided_offset);
        to.epochs.clone_from(&self.epochs);
        to.pages.clone_from(&self.pages);
        to.chunks.clone_from(&self.chunks);
        to.cuts.clone_from(&self.cuts);
        to.late_aborts.clone_from(&self.late_aborts);
        to.gaps.clone_from(&self.gaps);
    }
}

impl Manifest {
    /// Keeps its records as a branch before this revision removes them. `writer` has described them.
    pub(super) fn add_branch(&mut self, writer: Fence) {
        self.branches.push(Branch {
            ended_in: self.revision,
            live_from: self.start_offset,
            writer,
            start_offset: self.start_offset,
            end_offset: self.end_offset,
            stable_offset: self.stable_offset,
            decided_offset: self.decided_offset,
            epochs: self.epochs.clone(),
            pages: self.pages.clone(),
            chunks: self.chunks.clone(),
            cuts: self.cuts.clone(),
            late_aborts: self.late_aborts.clone(),
            gaps: self.gaps.clone(),
        });
    }

    /// Replaces its records with those of a branch, and keeps them as another. Returns the writer of
    /// the branch.
    pub(super) fn take_back(
        &mut self,
        index: usize,
        writer: Fence,
        pages: &Pages,
        now_ms: i64,
    ) -> Result<Fence, NeedsPage> {
        let branch = self.branches.remove(index);
        if !self.is_empty() {
            self.add_branch(writer);
        }
        self.restart_at(branch.live_from, true, now_ms);
        branch.copy_to(self);
        self.verified_offset = self.verified_offset.min(branch.live_from);
        // The earlier objects are deleted already, or superseded.
        let dropped = self.dropped.len();
        self.trim(branch.live_from, pages, now_ms)?;
        self.dropped.truncate(dropped);
        let is_listed = |garbage| match garbage {
            Garbage::Chunk(object) => self.chunks.iter().any(|it| it.object == object),
            Garbage::PageAndChunks(page) => self.pages.iter().any(|it| it.object == page.object),
            Garbage::Page(_) => false,
        };
        self.superseded =
            self.superseded.iter().filter(|it| !is_listed(it.garbage)).copied().collect();
        Ok(branch.writer)
    }

    /// Applies this revision's start offset to the branches, and forgets the oldest.
    pub(super) fn trim_branches(&mut self) {
        self.branches.retain_mut(|branch| {
            branch.live_from = branch.live_from.max(self.start_offset);
            branch.live_from < branch.end_offset
        });
        self.branches.drain(..self.branches.len().saturating_sub(BRANCHES_MAX));
    }

    pub(super) fn is_in_branch(&self, page: &PageRef) -> bool {
        self.branches.iter().flat_map(|it| &it.pages).any(|it| it.object == page.object)
    }
}
