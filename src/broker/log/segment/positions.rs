//! Cached positions of a segment's batches, which spare most reads the index and the batch headers.
//!
//! The newest batches serve readers at the tail. Cursors serve sequential readers: each is a batch
//! that a recent read found on disk, usually the first one that did not fit its response.
//!
//! Invariants: every cached batch is published and has records. The newest batches are contiguous
//! and end where the segment ends. A truncation clears everything, and a cursor that was found
//! before it is discarded.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use ottla_core::{base::Offset, protocol::batch::Header};

/// How many of its newest batches every segment caches.
const NEWEST_MIN: usize = 8;
/// How many an active segment caches at most, once its readers have missed.
const NEWEST_MAX: usize = 1024;
/// Entries beyond [`NEWEST_MIN`] in all segments of a log directory: 6 MiB.
const DIRECTORY_EXTRA_MAX: usize = 1 << 18;
const CURSORS_MAX: usize = 8;

/// A batch's offsets, and its place in the segment's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchPosition {
    pub(crate) base_offset: Offset,
    pub(crate) next_offset: Offset,
    pub(crate) position: u32,
    pub(crate) size_bytes: u32,
}

impl BatchPosition {
    pub(crate) fn new(header: &Header, position: u32) -> Self {
        Self {
            base_offset: header.base_offset,
            next_offset: header.next_offset(),
            position,
            size_bytes: header.size_bytes() as u32,
        }
    }

    /// The position after its last byte.
    pub(crate) const fn end(&self) -> u32 {
        self.position + self.size_bytes
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Cursor {
    pub(crate) batch: BatchPosition,
    /// The number of an offset index entry shortly before the batch, if one is known.
    pub(crate) index_entry: Option<u32>,
}

/// Counts the entries that a log directory's segments cache beyond their minimum.
#[derive(Debug, Clone, Default)]
pub(crate) struct PositionBudget(Arc<AtomicUsize>);

/// A segment's share of the budget, which is returned when this is dropped.
#[derive(Debug)]
struct Extra {
    budget: PositionBudget,
    entries: usize,
}

impl Drop for Extra {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.entries, Ordering::Relaxed);
    }
}

/// The cached positions of one segment.
#[derive(Debug, Default)]
pub(crate) struct Positions {
    newest: VecDeque<BatchPosition>,
    extra: Option<Extra>,
    cursors: VecDeque<Cursor>,
    truncations: u32,
}

impl Positions {
    /// Adds the batch that was appended at `position`.
    pub(crate) fn push(&mut self, header: &Header, position: u32) {
        if header.count == 0 {
            // An empty batch is never cached, and skipping it would leave a hole in `newest`.
            return self.newest.clear();
        }
        if self.newest.len() == self.capacity() {
            self.newest.pop_front();
        }
        self.newest.push_back(BatchPosition::new(header, position));
    }

    /// The first batch that ends after `offset`, if it is cached.
    pub(crate) fn by_offset(&self, offset: Offset) -> Option<BatchPosition> {
        if self.newest.front().is_some_and(|first| first.base_offset <= offset) {
            let at = self.newest.partition_point(|batch| batch.next_offset <= offset);
            return self.newest.get(at).copied();
        }
        self.cursor_batches().find(|batch| (batch.base_offset..batch.next_offset).contains(&offset))
    }

    /// The batch that has the byte at `position`, if it is cached.
    pub(crate) fn by_position(&self, position: u32) -> Option<BatchPosition> {
        if self.newest.front().is_some_and(|first| first.position <= position) {
            let at = self.newest.partition_point(|batch| batch.end() <= position);
            return self.newest.get(at).copied();
        }
        self.cursor_batches().find(|batch| (batch.position..batch.end()).contains(&position))
    }

    /// Where to start searching the offset index for a read that starts at `position`.
    pub(crate) fn index_entry_before(&self, position: u32) -> Option<u32> {
        self.cursors.iter().find(|cursor| cursor.batch.position == position)?.index_entry
    }

    /// A number that changes with every truncation; see [`Self::add_cursor`].
    pub(crate) const fn truncations(&self) -> u32 {
        self.truncations
    }

    /// Adds a cursor in place of the oldest, unless the segment was truncated since the lookup that
    /// found it read `truncations`.
    pub(crate) fn add_cursor(&mut self, cursor: Cursor, truncations: u32) {
        if truncations != self.truncations {
            return;
        }
        self.cursors.retain(|known| known.batch != cursor.batch);
        if self.cursors.len() == CURSORS_MAX {
            self.cursors.pop_front();
        }
        self.cursors.push_back(cursor);
    }

    /// Doubles the number of newest batches that are cached, if the directory's budget allows.
    pub(crate) fn widen(&mut self, budget: &PositionBudget) {
        let more = self.capacity();
        // If the cache is not full, its size did not cause the miss.
        if self.newest.len() < more || more >= NEWEST_MAX {
            return;
        }
        let take = |used: usize| Some(used + more).filter(|used| *used <= DIRECTORY_EXTRA_MAX);
        if budget.0.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
            let extra =
                self.extra.get_or_insert_with(|| Extra { budget: budget.clone(), entries: 0 });
            extra.entries += more;
        }
    }

    /// Returns the segment's share of the budget, because no more batches follow.
    pub(crate) fn narrow(&mut self) {
        self.newest.drain(..self.newest.len().saturating_sub(NEWEST_MIN));
        self.newest.shrink_to_fit();
        self.extra = None;
    }

    pub(crate) fn handle_truncation(&mut self) {
        *self = Self { truncations: self.truncations.wrapping_add(1), ..Self::default() };
    }

    fn capacity(&self) -> usize {
        NEWEST_MIN + self.extra.as_ref().map_or(0, |extra| extra.entries)
    }

    fn cursor_batches(&self) -> impl Iterator<Item = BatchPosition> {
        self.cursors.iter().map(|cursor| cursor.batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::batch;

    fn header() -> Header {
        Header::parse(&batch(&[vec![0]], None)).unwrap()
    }

    #[test]
    fn widened_segments_share_a_bounded_budget_and_return_it() {
        let (budget, header) = (PositionBudget::default(), header());
        let mut segments: Vec<Positions> = (0..300).map(|_| Positions::default()).collect();
        for positions in &mut segments {
            for _ in 0..2 * NEWEST_MAX {
                positions.push(&header, 0);
                positions.widen(&budget);
            }
        }
        assert_eq!(segments[0].newest.len(), NEWEST_MAX);
        assert_eq!(segments[299].newest.len(), NEWEST_MIN);
        let allocated: usize = segments.iter().map(|positions| positions.newest.capacity()).sum();
        assert!(allocated <= DIRECTORY_EXTRA_MAX + 300 * NEWEST_MIN, "{allocated}");
        segments[0].narrow();
        assert_eq!(segments[0].newest.len(), NEWEST_MIN);
        segments[1].handle_truncation();
        segments.truncate(2);
        assert_eq!(budget.0.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_cursor_that_was_found_before_a_truncation_is_discarded() {
        let mut positions = Positions::default();
        let cursor = Cursor { batch: BatchPosition::new(&header(), 0), index_entry: None };
        let before = positions.truncations();
        positions.handle_truncation();
        positions.add_cursor(cursor, before);
        assert_eq!(positions.by_offset(Offset::ZERO), None);
        positions.add_cursor(cursor, positions.truncations());
        assert_eq!(positions.by_offset(Offset::ZERO), Some(cursor.batch));
    }
}
