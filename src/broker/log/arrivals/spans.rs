//! Upper bounds on the arrival times of offset ranges, and their encoding. No I/O.

use std::ops::Range;

use bytes::{Buf, BufMut};
use ottla_core::base::Offset;

/// Beyond this many spans, neighbours are merged.
pub(super) const SPANS_MAX: usize = 512;
/// The time of records that arrived before logs stored it. It is below every timestamp.
const UNKNOWN_MS: i64 = -1;

/// The records from `start` to `end` arrived no later than `ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) ms: i64,
}

impl Span {
    pub(super) const fn is_known(self) -> bool {
        self.ms > UNKNOWN_MS
    }
}

/// When a log's records arrived. The spans are sorted, disjoint and not empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Arrivals(pub(super) Vec<Span>);

impl Arrivals {
    /// All of `offsets` arrived no later than `ms`.
    pub fn at(offsets: Range<Offset>, ms: i64) -> Self {
        let mut arrivals = Self::default();
        arrivals.push(Span { start: offsets.start, end: offsets.end, ms });
        arrivals
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn end(&self) -> Offset {
        self.0.last().map_or(Offset::ZERO, |last| last.end)
    }

    /// The time by which all of `offsets` had arrived, if it is known for any of them.
    pub(crate) fn latest_ms(&self, offsets: Range<Offset>) -> Option<i64> {
        self.within(offsets).filter(|span| span.is_known()).map(|span| span.ms).max()
    }

    /// The parts of the spans that are in `offsets`.
    pub(super) fn within(&self, offsets: Range<Offset>) -> impl Iterator<Item = Span> + '_ {
        let Range { start, end } = offsets;
        let first = self.0.partition_point(|span| span.end <= start);
        let clip = move |span: &Span| Span {
            start: span.start.max(start),
            end: span.end.min(end),
            ms: span.ms,
        };
        self.0[first..].iter().map(clip).take_while(|span| span.start < span.end)
    }

    pub(crate) fn slice(&self, offsets: Range<Offset>) -> Self {
        Self(self.within(offsets).collect())
    }

    /// Like [`Self::slice`], with a span for each gap. It tells another replica that those records
    /// did not arrive with its copy of them.
    pub(super) fn cover(&self, offsets: Range<Offset>) -> Self {
        let mut covered = Self::default();
        let mut start = offsets.start;
        for span in self.within(offsets.clone()) {
            covered.push(Span { start, end: span.start, ms: UNKNOWN_MS });
            covered.push(span);
            start = span.end;
        }
        covered.push(Span { start, end: offsets.end, ms: UNKNOWN_MS });
        covered
    }

    /// Adds a span that starts at or after the end, unless it is empty.
    pub(super) fn push(&mut self, span: Span) {
        match self.0.last_mut() {
            _ if span.start >= span.end => {}
            Some(last) if (last.end, last.ms) == (span.start, span.ms) => last.end = span.end,
            _ => self.0.push(span),
        }
    }

    /// The earlier of the two bounds for each of `offsets`, which both logs have the same records at.
    pub(super) fn earliest(&self, other: &Self, offsets: Range<Offset>) -> Self {
        let mut merged = Self::default();
        for own in self.cover(offsets).0 {
            for theirs in other.cover(own.start..own.end).0 {
                let known = [own, theirs].into_iter().filter(|span| span.is_known());
                if let Some(ms) = known.map(|span| span.ms).min() {
                    merged.push(Span { ms, ..theirs });
                }
            }
        }
        merged.thin();
        merged
    }

    /// Merges the neighbours whose times differ least in relation to their age, until at most
    /// [`SPANS_MAX`] are left. Both get the later time.
    pub(super) fn thin(&mut self) {
        while self.0.len() > SPANS_MAX {
            let spans = &self.0;
            let newest_ms = spans[spans.len() - 1].ms;
            // From the previous span on, because the oldest record may have arrived right after it.
            let error = |at: &usize| {
                let width_ms = spans[at + 1].ms.abs_diff(spans[at - 1].ms);
                (u128::from(width_ms) << 32) / (u128::from(newest_ms.abs_diff(spans[*at].ms)) + 1)
            };
            // The last span may still grow, so it takes in no other.
            let mut candidates: Vec<usize> = (1..spans.len() - 2).collect();
            candidates.sort_by_cached_key(error);
            let mut is_merged = vec![false; spans.len()];
            for at in candidates.into_iter().take(spans.len() - SPANS_MAX) {
                // A merge changes the error of its neighbours, so they wait for the next round.
                is_merged[at] = !is_merged[at - 1] && !is_merged[at + 1];
            }
            // From the end, so that a removal does not shift the positions that are still to be
            // merged.
            for at in (0..is_merged.len()).rev().filter(|at| is_merged[*at]) {
                let removed = self.0.remove(at);
                let next = &mut self.0[at];
                next.start = removed.start;
                next.ms = next.ms.max(removed.ms);
            }
        }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32(self.0.len() as u32);
        for span in &self.0 {
            out.put_i64(span.start.0);
            out.put_i64(span.end.0);
            out.put_i64(span.ms);
        }
    }

    /// Advances `from`. Returns `None` if the bytes are incomplete or inconsistent.
    pub fn decode(from: &mut &[u8]) -> Option<Self> {
        let count = from.try_get_u32().ok()? as usize;
        // `cover` can add a span on either side of each one.
        if count > 2 * SPANS_MAX + 1 {
            return None;
        }
        let mut arrivals = Self::default();
        for _ in 0..count {
            let (start, end) = (Offset(from.try_get_i64().ok()?), Offset(from.try_get_i64().ok()?));
            if start < arrivals.end() || end <= start {
                return None;
            }
            arrivals.0.push(Span { start, end, ms: from.try_get_i64().ok()? });
        }
        Some(arrivals)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    #[test]
    fn merged_spans_are_never_early_and_late_by_a_small_part_of_their_age() {
        let (mut arrivals, hours) = (Arrivals::default(), 5_000);
        for hour in 0..hours {
            arrivals.push(Span { start: Offset(hour), end: Offset(hour + 1), ms: hour * HOUR_MS });
            arrivals.thin();
        }
        assert_eq!(arrivals.0.len(), SPANS_MAX);
        for hour in 0..hours {
            let ms = arrivals.latest_ms(Offset(hour)..Offset(hour + 1)).unwrap();
            let late_hours = ms / HOUR_MS - hour;
            assert!((0..=(hours - hour) / 20).contains(&late_hours), "{hour}: {late_hours}");
        }
    }

    #[test]
    fn incomplete_or_overlapping_spans_are_rejected() {
        let mut arrivals = Arrivals::at(Offset(2)..Offset(5), 7).cover(Offset(0)..Offset(9));
        let mut bytes = Vec::new();
        arrivals.encode(&mut bytes);
        assert_eq!(Arrivals::decode(&mut &bytes[..]).as_ref(), Some(&arrivals));
        for len in 0..bytes.len() {
            assert_eq!(Arrivals::decode(&mut &bytes[..len]), None);
        }
        arrivals.0.reverse();
        bytes.clear();
        arrivals.encode(&mut bytes);
        assert_eq!(Arrivals::decode(&mut &bytes[..]), None);
    }
}
