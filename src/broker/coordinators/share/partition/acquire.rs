//! Chooses the records that a member receives from some of the log's batches.

use std::{ops::Range, sync::Arc};

use super::{
    Event, SharePartition,
    spans::{Span, State},
};

/// How far a batch may extend the lock window. The share coordinator stores a limited number of ranges.
pub(super) const OFFSETS_MAX: i64 = 30_000;

/// What delivery needs to know of a batch in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogBatch {
    pub first: i64,
    pub end: i64,
    pub size_bytes: u32,
    /// False for a control batch, an empty batch, and an aborted one under `read_committed`.
    pub is_deliverable: bool,
}

/// A member's request for records.
#[derive(Debug, Clone, Copy)]
pub struct Acquire<'a> {
    pub member: &'a Arc<str>,
    pub max_records: i64,
    pub max_bytes: usize,
    /// The preferred length of an acquired range.
    pub batch_size: i64,
    /// Whether `max_records` and the lock window may split a batch (KIP-1206).
    pub is_exact: bool,
    /// Whether the first batch is taken even if it exceeds `max_bytes`.
    pub at_least_one: bool,
    /// Whether the response already has records of this partition.
    pub has_records: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcquiredRange {
    pub offsets: Range<i64>,
    pub delivery_count: i16,
}

#[derive(Debug, Default)]
pub struct Acquired {
    pub ranges: Vec<AcquiredRange>,
    /// The indexes of the batches that have acquired records.
    pub batches: Vec<usize>,
    pub records: i64,
    pub bytes: usize,
    /// Whether the next record has to go into another response.
    pub is_full: bool,
}

impl Acquired {
    fn push(&mut self, offsets: Range<i64>, delivery_count: i16, batch_size: i64) {
        self.records += offsets.end - offsets.start;
        match self.ranges.last_mut() {
            Some(last)
                if (last.offsets.end, last.delivery_count) == (offsets.start, delivery_count)
                    && last.offsets.end - last.offsets.start < batch_size =>
            {
                last.offsets.end = offsets.end;
            }
            _ => self.ranges.push(AcquiredRange { offsets, delivery_count }),
        }
    }
}

impl SharePartition {
    /// The first offset from `floor` on that a member could acquire, if the log has it.
    pub fn next_offset(&self, floor: i64) -> Option<i64> {
        if self.stored_start < 0 || self.is_failing || floor > self.spans.end() {
            return None;
        }
        let first = self.spans.first_acquirable(floor..i64::MAX)?.first;
        (first < self.limit(self.settings.max_locks)).then_some(first)
    }

    /// Locks records from `from` on, which [`Self::next_offset`] returned. `batches` are consecutive,
    /// and the log has no other batch between `from` and them.
    ///
    /// It acquires or archives `from`, unless the result is full.
    // Differs from Kafka: there, members also acquire markers and the gaps between batches.
    pub fn acquire(
        &mut self,
        request: &Acquire<'_>,
        from: i64,
        batches: &[LogBatch],
        now_ms: u64,
    ) -> Acquired {
        let (acquired, skipped) = self.choose(request, from, batches);
        let until_ms = now_ms + self.settings.lock_ms;
        for AcquiredRange { offsets, delivery_count } in &acquired.ranges {
            self.spans.update(offsets.clone(), |span| {
                assert!(span.is_acquirable(), "a record has at most one holder");
                let member = Arc::clone(request.member);
                span.state =
                    State::Acquired { member, active_ms: now_ms, resumes_ms: now_ms, until_ms };
                span.deliveries = *delivery_count;
                if *delivery_count == 1 {
                    span.cohort = offsets.end - offsets.start;
                } else {
                    self.counts.add(Event::Redelivered, span.len());
                }
            });
        }
        self.counts.add(Event::Acquired, acquired.records);
        for offsets in skipped {
            self.spans.update(offsets, |span| {
                if span.state == State::Available {
                    span.change(State::Archived);
                    self.is_dirty = true;
                }
            });
        }
        self.settle();
        acquired
    }

    /// The records to acquire, and the offsets that have nothing to deliver.
    fn choose(
        &self,
        request: &Acquire<'_>,
        from: i64,
        batches: &[LogBatch],
    ) -> (Acquired, Vec<Range<i64>>) {
        let (mut acquired, mut skipped) = (Acquired::default(), Vec::new());
        let (window_end, hard_end) = (self.limit(self.settings.max_locks), self.limit(OFFSETS_MAX));
        let batch_size = if request.is_exact { i64::MAX } else { request.batch_size };
        let (mut at, mut max_records, mut isolated) = (from, request.max_records, None);
        'batches: for (index, batch) in batches.iter().enumerate() {
            let next = if batch.is_deliverable { batch.first } else { batch.end };
            if at < next {
                skipped.push(at..next);
                at = next;
            }
            while let Some(mut span) = self.spans.first_acquirable(at..batch.end) {
                let is_new_batch = acquired.batches.last() != Some(&index);
                let is_exact = request.is_exact || isolated.is_some();
                if (is_new_batch || is_exact)
                    && (acquired.records >= max_records || span.first >= window_end)
                    || span.first >= hard_end
                {
                    break 'batches;
                }
                let limit = self.isolation_limit(&span);
                let is_first = acquired.records == 0;
                let is_mixed = match isolated {
                    Some(deliveries) => deliveries != span.deliveries,
                    None => limit.is_some() && (request.has_records || !is_first),
                };
                let bytes = acquired.bytes + batch.size_bytes as usize;
                let fits = bytes <= request.max_bytes || is_first && request.at_least_one;
                if is_mixed || is_new_batch && !fits {
                    acquired.is_full = true;
                    break 'batches;
                }
                if let Some(limit) = limit.filter(|_| is_first) {
                    (max_records, isolated) = (max_records.min(limit), Some(span.deliveries));
                    acquired.is_full = true;
                }
                if request.is_exact || isolated.is_some() {
                    let left = max_records - acquired.records;
                    span.end = span.end.min(span.first.saturating_add(left)).min(window_end);
                }
                span.end = span.end.min(hard_end);
                if is_new_batch {
                    acquired.batches.push(index);
                    acquired.bytes = bytes;
                }
                let batch_size = if is_new_batch { batch_size } else { i64::MAX };
                acquired.push(span.first..span.end, span.deliveries.saturating_add(1), batch_size);
                at = span.end;
            }
            at = at.max(batch.end);
        }
        (acquired, skipped)
    }

    /// How many records may be delivered together, if these have failed so often that one of them
    /// may be the cause. From half of the delivery limit on, each attempt halves the number.
    fn isolation_limit(&self, span: &Span) -> Option<i64> {
        let limit = self.settings.delivery_limit;
        let halvings = span.deliveries - (limit - limit / 2).max(2) + 1;
        if limit > 2 && span.deliveries >= limit - 1 {
            return Some(1);
        }
        (halvings > 0).then(|| (span.cohort >> halvings.min(62)).max(1))
    }

    /// The end of a window of `len` offsets. It includes all that were delivered before.
    fn limit(&self, len: i64) -> i64 {
        self.window_start().saturating_add(len).max(self.spans.end())
    }
}
