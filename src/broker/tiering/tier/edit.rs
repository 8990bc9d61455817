//! Changes to a manifest: appending, trimming the start, truncating the end, and filling pages.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_core::base::Offset;
use ottla_log::{AbortedTxn, EpochStart};

use super::{
    chunk::Chunk,
    keys::ObjectId,
    manifest::{Cut, Dropped, Garbage, Manifest},
    page::PageRef,
    replica::Replica,
};

/// How many superseded objects a manifest names.
const SUPERSEDED_MAX: usize = 256;

/// The sizes of a manifest's lists. Tests use small ones.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    /// The head moves its chunks to a page once it has this many.
    pub(crate) head_chunks: usize,
    pub(crate) page_chunks: usize,
}

impl Default for Shape {
    fn default() -> Self {
        Self { head_chunks: 64, page_chunks: 1_024 }
    }
}

/// A decision needs this page first.
#[derive(Debug)]
pub(super) struct NeedsPage(pub(super) Box<PageRef>);

/// The pages that the current round of decisions has loaded.
#[derive(Debug, Default)]
pub(super) struct Pages {
    loaded: BTreeMap<(ObjectId, u32), Vec<Chunk>>,
    damaged: BTreeSet<ObjectId>,
}

impl Pages {
    /// `None` if the page is damaged or missing.
    pub(super) fn chunks(&self, page: &PageRef) -> Result<Option<&[Chunk]>, NeedsPage> {
        match self.loaded.get(&(page.object, page.skipped)) {
            None if !self.is_damaged(page) => Err(NeedsPage(Box::new(*page))),
            found => Ok(found.map(Vec::as_slice)),
        }
    }

    pub(super) fn is_damaged(&self, page: &PageRef) -> bool {
        self.damaged.contains(&page.object)
    }

    pub(super) fn has_damage(&self) -> bool {
        !self.damaged.is_empty()
    }

    pub(super) fn insert(&mut self, page: &PageRef, chunks: Option<Vec<Chunk>>) {
        // No decision needs more than three.
        if self.loaded.len() >= 4 {
            self.loaded.clear();
        }
        match chunks {
            Some(chunks) => drop(self.loaded.insert((page.object, page.skipped), chunks)),
            None => drop(self.damaged.insert(page.object)),
        }
    }
}

impl Garbage {
    fn of(chunk: Chunk) -> Option<Self> {
        (!chunk.is_shortened).then_some(Self::Chunk(chunk.object))
    }
}

impl Manifest {
    fn drop_all(&mut self, garbage: impl IntoIterator<Item = Garbage>, at_ms: i64) {
        self.dropped.extend(garbage.into_iter().map(|garbage| Dropped { at_ms, garbage }));
    }

    fn supersede(&mut self, garbage: Vec<Garbage>, at_ms: i64) {
        self.superseded.extend(garbage.into_iter().map(|garbage| Dropped { at_ms, garbage }));
        self.superseded.drain(..self.superseded.len().saturating_sub(SUPERSEDED_MAX));
    }

    /// Drops a page whose chunks are listed elsewhere now.
    fn drop_page(&mut self, page: &PageRef, at_ms: i64) {
        if !self.is_in_branch(page) {
            self.drop_all([Garbage::Page(page.object)], at_ms);
        }
    }

    /// Removes the pages and the chunks from these indexes on.
    fn split_off(&mut self, page: usize, chunk: usize) -> Vec<Garbage> {
        let pages = self.pages.drain(page..).map(Garbage::PageAndChunks);
        pages.chain(self.chunks.drain(chunk..).filter_map(Garbage::of)).collect()
    }

    /// Removes all records. If `has_diverged`, their objects are kept for an operator.
    pub(super) fn restart_at(&mut self, start: Offset, has_diverged: bool, now_ms: i64) {
        let garbage = self.split_off(0, 0);
        self.cuts.clear();
        if has_diverged {
            self.supersede(garbage, now_ms);
            self.cuts.push(Cut { revision: self.revision, offset: start, bytes: 0 });
        } else {
            self.drop_all(garbage, now_ms);
        }
        (self.start_offset, self.end_offset) = (start, start);
        (self.stable_offset, self.decided_offset) = (start, start);
        self.epochs.clear();
        self.late_aborts.clear();
        self.gaps.clear();
    }

    /// Appends a chunk whose transactions are decided below the log's offset `decided`.
    pub(super) fn append(&mut self, chunk: Chunk, decided: Offset) {
        if chunk.start_offset > self.end_offset {
            self.gaps.push((self.end_offset, chunk.start_offset));
        }
        self.chunks.push(Chunk { revision: self.revision, ..chunk });
        self.verified_offset = self.verified_offset.min(chunk.start_offset);
        (self.end_offset, self.stable_offset) = (chunk.end_offset, chunk.end_offset);
        self.decided_offset = self.decided_offset.max(decided).max(chunk.end_offset);
    }

    /// Records the outcomes of the transactions that a truncation reopened.
    pub(super) fn settle(&mut self, aborted: &[AbortedTxn], stable: Offset, decided: Offset) {
        let end = self.end_offset;
        self.late_aborts.retain(|txn| txn.last_offset < end);
        let overlaps =
            |txn: &&AbortedTxn| txn.first_offset < end && (end..decided).contains(&txn.last_offset);
        self.late_aborts.extend(aborted.iter().filter(overlaps));
        self.stable_offset = stable.clamp(self.stable_offset, end);
        self.decided_offset = self.decided_offset.max(decided);
    }

    /// Takes the leader epochs from a log that has the same history.
    pub(super) fn describe(&mut self, log: &Replica) {
        let known_from = log.epochs.first().map_or(self.decided_offset, |it| it.start_offset);
        self.epochs.retain(|entry| entry.start_offset < known_from);
        for entry in log.epochs.iter().filter(|entry| entry.start_offset < self.decided_offset) {
            if self.epochs.last().is_none_or(|last| last.epoch < entry.epoch) {
                self.epochs.push(*entry);
            }
        }
        let start = self.start_offset;
        let after = self.epochs.partition_point(|entry| entry.start_offset <= start);
        if let Some(first) = after.checked_sub(1) {
            self.epochs.drain(..first);
            self.epochs[0] = EpochStart { start_offset: start, ..self.epochs[0] };
        }
        self.epochs.retain(|entry| entry.start_offset < self.decided_offset);
        (self.mirrored_below, self.truncated_in) = (log.mirrored_below, log.truncated_in);
    }

    /// Drops the chunks below `start`. Those in a damaged page go with the whole page.
    pub(super) fn trim(
        &mut self,
        start: Offset,
        pages: &Pages,
        now_ms: i64,
    ) -> Result<(), NeedsPage> {
        if start >= self.end_offset {
            self.restart_at(start, false, now_ms);
            return Ok(());
        }
        let count = self.pages.partition_point(|page| page.end_offset <= start);
        let mut garbage: Vec<_> = self.pages.drain(..count).map(Garbage::PageAndChunks).collect();
        if let Some(page) = self.pages.first_mut().filter(|page| page.first.end_offset <= start)
            && let Some(chunks) = pages.chunks(page)?
        {
            let (gone, kept) = chunks.split_at(chunks.partition_point(|it| it.end_offset <= start));
            garbage.extend(gone.iter().copied().filter_map(Garbage::of));
            let skipped = page.skipped + gone.len() as u32;
            *page = PageRef::summarize(page.object, page.crc, skipped, kept);
        }
        let count = self.chunks.partition_point(|chunk| chunk.end_offset <= start);
        garbage.extend(self.chunks.drain(..count).filter_map(Garbage::of));
        self.drop_all(garbage, now_ms);
        self.start_offset = start;
        self.stable_offset = self.stable_offset.max(start);
        self.cuts.retain(|cut| cut.offset >= start);
        self.late_aborts.retain(|txn| txn.last_offset >= start);
        self.gaps.retain(|(_, end)| *end > start);
        Ok(())
    }

    /// Removes the records from `at` on, which is above the start, and keeps their objects for an
    /// operator. Returns false if the page with that offset is damaged.
    pub(super) fn truncate(
        &mut self,
        at: Offset,
        pages: &Pages,
        now_ms: i64,
    ) -> Result<bool, NeedsPage> {
        let whole = self.pages.partition_point(|page| page.end_offset <= at);
        let mut garbage = Vec::new();
        if let Some(page) = self.pages.get(whole).copied() {
            let is_split = page.first.start_offset < at;
            garbage = self.split_off(whole + usize::from(is_split), 0);
            if is_split {
                let Some(chunks) = pages.chunks(&page)? else { return Ok(false) };
                self.chunks = chunks.to_vec();
                self.pages.pop();
                self.drop_page(&page, now_ms);
            }
        }
        let kept = self.chunks.partition_point(|chunk| chunk.start_offset < at);
        garbage.splice(..0, self.split_off(self.pages.len(), kept));
        self.supersede(garbage, now_ms);
        let shortened = self.chunks.last_mut().filter(|last| last.end_offset > at);
        let bytes = shortened.map_or(0, |last| {
            (last.end_offset, last.is_shortened) = (at, true);
            last.bytes
        });
        self.cuts.push(Cut { revision: self.revision, offset: at, bytes });
        let end = self.parts().next_back().map_or(self.start_offset, |last| last.offsets().end);
        if end <= self.start_offset {
            self.restart_at(self.start_offset, true, now_ms);
            return Ok(true);
        }
        (self.end_offset, self.decided_offset) = (end, at);
        self.stable_offset = self.start_offset;
        self.late_aborts.retain(|txn| txn.last_offset < at);
        self.gaps.retain(|(start, _)| *start < end);
        self.gaps.iter_mut().for_each(|gap| gap.1 = gap.1.min(end));
        self.epochs.retain(|entry| entry.start_offset < at);
        Ok(true)
    }

    /// Moves the head's chunks to pages if it is full. Returns the pages to write before the commit.
    pub(super) fn fill_pages(
        &mut self,
        shape: Shape,
        pages: &Pages,
        mut new_name: impl FnMut() -> ObjectId,
        now_ms: i64,
    ) -> Result<Vec<(ObjectId, Bytes)>, NeedsPage> {
        if self.chunks.len() < shape.head_chunks {
            return Ok(Vec::new());
        }
        if let Some(last) = self.pages.last().copied()
            && (last.count as usize) < shape.page_chunks
            && let Some(chunks) = pages.chunks(&last)?
        {
            self.chunks.splice(..0, chunks.iter().copied());
            self.pages.pop();
            self.drop_page(&last, now_ms);
        }
        let chunks = std::mem::take(&mut self.chunks);
        let write = |chunks: &[Chunk]| {
            let (page, bytes) = PageRef::encode(new_name(), chunks);
            self.pages.push(page);
            (page.object, bytes)
        };
        Ok(chunks.chunks(shape.page_chunks).map(write).collect())
    }
}
