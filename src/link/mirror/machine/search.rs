//! Finds the last batch that the local log and the source's have in common.
//!
//! Two logs that share a record share everything before it. The search therefore compares the tail,
//! walks back in doubling steps until a batch is equal, and then bisects.
//!
//! Invariant: no batch from `high` on is both common and before the first difference.

use std::ops::Range;

use ottla_core::{base::Offset, protocol::batch::Header};

use crate::mirror::compare::Comparison;

/// The tail consists of as many batches as fit into this, judged by the size of the last one.
const TAIL_BYTES: usize = 64 << 10;
const TAIL_BATCHES_MAX: usize = 8;
const FETCH_MAX_BYTES: usize = 4 << 20;

#[derive(Debug)]
pub(super) struct Search {
    /// The higher of the two log start offsets.
    floor: Offset,
    high: Offset,
    equal_end: Option<Offset>,
    /// The start of the current window, and how far it was compared.
    from: Offset,
    cursor: Offset,
    tail_offsets: i64,
    step: i64,
    max_bytes: usize,
    different_at: Option<Offset>,
    /// The lowest base offset of the source's batches so far.
    lowest_base: Option<Offset>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Verdict {
    pub(super) equal_end: Option<Offset>,
    pub(super) different_at: Option<Offset>,
    pub(super) lowest_base: Option<Offset>,
}

impl Search {
    /// `range` holds the offsets that both logs cover. `different_at` is a known difference.
    pub(super) fn new(
        range: Range<Offset>,
        last_batch: Option<&Header>,
        different_at: Option<Offset>,
    ) -> Self {
        let (offsets, bytes) = last_batch.map_or((1, TAIL_BYTES), |header| {
            (i64::from(header.last_offset_delta) + 1, header.size_bytes())
        });
        let tail_offsets = offsets * (TAIL_BYTES / bytes).clamp(1, TAIL_BATCHES_MAX) as i64;
        let from = range.end.plus(-tail_offsets).max(range.start);
        Self {
            floor: range.start,
            high: range.end,
            equal_end: None,
            from,
            cursor: from,
            tail_offsets,
            step: tail_offsets,
            max_bytes: (TAIL_BYTES + bytes).min(FETCH_MAX_BYTES),
            different_at,
            lowest_base: different_at,
        }
    }

    /// The offsets to compare next.
    pub(super) const fn window(&self) -> Range<Offset> {
        self.cursor..self.high
    }

    pub(super) const fn max_bytes(&self) -> i32 {
        self.max_bytes as i32
    }

    /// `None` while the search continues.
    pub(super) fn verdict(&self) -> Option<Verdict> {
        let Self { equal_end, different_at, lowest_base, .. } = *self;
        let verdict = Verdict { equal_end, different_at, lowest_base };
        (equal_end.unwrap_or(self.floor) >= self.high).then_some(verdict)
    }

    pub(super) fn note_source_batch(&mut self, base_offset: Offset) {
        self.lowest_base = Some(lower(self.lowest_base, base_offset));
    }

    pub(super) fn handle_comparison(&mut self, comparison: Comparison) {
        let Comparison { until, equal_end, different_at } = comparison;
        self.equal_end = equal_end.or(self.equal_end);
        if let Some(at) = different_at {
            self.different_at = Some(lower(self.different_at, at));
            self.high = equal_end.unwrap_or(self.from.min(at));
        } else if until >= self.high {
            self.high = equal_end.unwrap_or(self.from);
        } else if equal_end.is_none() {
            self.cursor = until.max(self.cursor.plus(1));
            self.max_bytes = (2 * self.max_bytes).min(FETCH_MAX_BYTES);
            return;
        }
        self.from = match self.equal_end {
            None => {
                self.step = self.step.saturating_mul(2).min(self.high.0);
                self.high.plus(-self.step).max(self.floor)
            }
            Some(low) if self.high.since(low) <= self.tail_offsets => low,
            Some(low) => low.plus(self.high.since(low) / 2),
        };
        self.cursor = self.from;
    }
}

fn lower(known: Option<Offset>, other: Offset) -> Offset {
    known.map_or(other, |known| known.min(other))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mirror::tests::sim::data;

    #[test]
    fn a_divergence_in_a_huge_log_is_found_in_few_fetches() {
        let end = 1_000_000_000_000;
        for diverges_at in [0, 1, 123_456_789, end - 1, end] {
            let last = *data(end - 1, 1, 0).header();
            let mut search = Search::new(Offset(0)..Offset(end), Some(&last), None);
            let mut fetches = 0;
            while search.verdict().is_none() {
                let window = search.window();
                let until = window.start.plus(10).min(window.end);
                let equal_end = until.min(Offset(diverges_at));
                search.handle_comparison(Comparison {
                    until,
                    equal_end: (equal_end > window.start).then_some(equal_end),
                    different_at: (equal_end < until).then_some(equal_end.max(window.start)),
                });
                fetches += 1;
            }
            let verdict = search.verdict().unwrap();
            assert_eq!(verdict.equal_end.unwrap_or_default(), Offset(diverges_at));
            assert_eq!(verdict.different_at.is_some(), diverges_at < end);
            assert!(fetches <= if diverges_at == end { 1 } else { 80 }, "{fetches}");
        }
    }
}
