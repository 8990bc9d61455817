//! Handles the source's responses: verifies the tail, copies batches, and skips deleted offsets.

use std::ops::Range;

use bytes::Bytes;
use ottla_core::{base::Offset, protocol::batch::Batch};

use super::{
    APPEND_MIN_BYTES, Append, Cleaning, Effect, Fetched, Machine, Request, Response, Step, Stop,
    describe_skip, search::Search, tombstones::count_dense, transactions::Doubt,
};
use crate::mirror::{
    Bug,
    batches::{Invalid, abort_markers, filler, is_filler},
    compare::Comparison,
};

impl Machine {
    /// Whether the driver must read the source's configs before it passes on these batches, which
    /// were fetched from `offset`.
    pub(crate) fn needs_source_cleaning(&self, offset: Offset, batches: &[Batch]) -> bool {
        let is_empty = self.local.log_start_offset >= self.local.log_end_offset;
        matches!(self.step, Step::Copy | Step::Clear)
            && !batches.is_empty()
            && ((is_empty && self.is_compacted) || count_dense(offset, batches) < batches.len())
    }

    pub(super) fn handle_response(
        &mut self,
        request: Request,
        response: Response,
        cleaning: Cleaning,
        now_ms: i64,
    ) {
        self.is_compacted = cleaning.is_compacted;
        let offset = request.kind.fetch().map_or(self.local.log_end_offset, |(offset, _)| offset);
        match response {
            Response::Fetched(fetched) => {
                (self.answered, self.problem) = (Some(request), None);
                self.handle_fetched(offset, fetched, cleaning, now_ms);
            }
            Response::Bounds(bounds) => self.handle_bounds(bounds, now_ms),
            // Appends may be in flight, so the log is loaded before it is compared.
            Response::OutOfRange if matches!(self.step, Step::Copy) => {
                self.relocate(offset, now_ms);
            }
            Response::OutOfRange => self.step = Step::Bounds(offset),
            Response::Invalid(Invalid::OldFormat(magic)) => {
                self.stop_with(Stop::OldFormat { at: offset, magic });
            }
            Response::Invalid(invalid) => {
                let reason = format!(
                    "the source returned an invalid batch for offset {offset}: {invalid}; if this \
                     persists, check that broker's log"
                );
                self.back_off(reason.into(), now_ms);
                self.distrust_source();
            }
            Response::Failed(reason) => {
                self.effects.push(Effect::RefreshMetadata);
                self.back_off(reason, now_ms);
                self.distrust_source();
            }
        }
    }

    fn handle_fetched(
        &mut self,
        offset: Offset,
        mut fetched: Fetched,
        cleaning: Cleaning,
        now_ms: i64,
    ) {
        // Kafka reads the high watermark before it reads the records.
        let read_end = fetched.batches.last().map(|batch| batch.header().next_offset());
        fetched.high_watermark = fetched.high_watermark.max(read_end.unwrap_or_default());
        self.source_start = fetched.log_start_offset.unwrap_or(self.source_start);
        if matches!(self.step, Step::Copy) {
            self.lag.handle_verified(fetched.high_watermark, now_ms);
            self.lag.handle_committed(self.local.high_watermark);
            return self.copy(offset, fetched, cleaning, now_ms);
        }
        self.lag.handle_unverified(fetched.high_watermark, now_ms);
        match self.step {
            Step::Locate => self.locate(fetched.high_watermark),
            Step::Search { .. } => self.compare(fetched.batches),
            _ => self.probe(&fetched),
        }
    }

    /// The source accepted a fetch at the local log end, so its log is at least as long.
    fn locate(&mut self, high_watermark: Offset) {
        let end = self.local.log_end_offset;
        self.has_followed = true;
        if high_watermark < end {
            // A new leader's high watermark may be lower than its predecessor's (KIP-207).
            let reason = format!(
                "the source's high watermark, {high_watermark}, has not reached the mirror's end, \
                 {end}, since the source's leader changed"
            );
            self.problem = Some(reason.into());
        } else if self.planted.is(Bug::SkipVerification) {
            self.step = Step::Copy;
        } else {
            self.search(high_watermark, None);
        }
    }

    /// ListOffsets names topics without their IDs, so its result never leads to a write directly.
    fn handle_bounds(&mut self, bounds: Range<Offset>, now_ms: i64) {
        let Step::Bounds(rejected) = self.step else { return };
        (self.source_start, self.problem) = (bounds.start, None);
        self.lag.handle_unverified(bounds.end, now_ms);
        let end = self.local.log_end_offset;
        if rejected == end && bounds.start > end {
            // No offset is left to verify.
            self.step = Step::Copy;
        } else if rejected == end && bounds.end < end {
            self.search(bounds.end, None);
        } else {
            self.relocate(rejected, now_ms);
        }
    }

    /// Starts over. Only a source that keeps rejecting offsets is a problem to report.
    fn relocate(&mut self, rejected: Offset, now_ms: i64) {
        if self.failures == 0 {
            self.failures = 1;
        } else {
            self.back_off(
                format!("the source rejected offset {rejected} as out of range").into(),
                now_ms,
            );
        }
        self.restart();
    }

    fn search(&mut self, source_end: Offset, different_at: Option<Offset>) {
        let floor = self.local.log_start_offset.max(self.source_start);
        let high = different_at.unwrap_or(source_end).min(self.local.log_end_offset);
        let search = Search::new(floor..high, self.last_batch.as_ref(), different_at);
        self.step = Step::Search { search, source_end, is_comparing: false };
        self.conclude_search();
    }

    fn compare(&mut self, mut source: Vec<Batch>) {
        let Step::Search { search, is_comparing, .. } = &mut self.step else { return };
        // The response may have had no space left for this partition.
        let Some(first) = source.first().map(Batch::base_offset) else { return };
        search.note_source_batch(first);
        let window = search.window();
        source.retain(|batch| batch.base_offset() < window.end);
        if source.is_empty() {
            let nothing = Comparison { until: window.end, equal_end: None, different_at: None };
            return self.handle_comparison(nothing);
        }
        *is_comparing = true;
        let from = window.start.max(first);
        self.effects.push(Effect::Compare { generation: self.generation, from, source });
    }

    pub(super) fn handle_comparison(&mut self, comparison: Comparison) {
        if let Step::Search { search, is_comparing, .. } = &mut self.step {
            *is_comparing = false;
            search.handle_comparison(comparison);
            self.conclude_search();
        }
    }

    fn conclude_search(&mut self) {
        let Step::Search { ref search, source_end, .. } = self.step else { return };
        let Some(verdict) = search.verdict() else { return };
        let local_end = self.local.log_end_offset;
        // Without a common batch everything goes, and the log must restart at a source's boundary.
        let boundaries = [verdict.different_at, verdict.lowest_base, Some(source_end)];
        let lowest = boundaries.into_iter().flatten().fold(self.local.log_start_offset, Ord::min);
        let common_end = verdict.equal_end.unwrap_or(lowest);
        // Any replica's cleaner may have removed a key's value in favour of a diverged record.
        let truncate_at = if self.is_compacted { Offset::ZERO } else { common_end };
        match verdict.different_at {
            Some(at) => self.stop_with(Stop::Diverged { at, common_end, truncate_at }),
            None if source_end < local_end => {
                self.stop_with(Stop::Truncated { source_end, local_end, common_end, truncate_at });
            }
            None => {
                let has_overlap = self.local.log_start_offset.max(self.source_start) < local_end;
                match self.retried.take_if(|stop| stop.common_end().is_some()) {
                    // The source may have compacted the records that differed.
                    Some(stop) if has_overlap && verdict.equal_end <= stop.common_end() => {
                        self.stop_with(stop);
                    }
                    _ => self.step = Step::Copy,
                }
            }
        }
    }

    fn copy(&mut self, offset: Offset, mut fetched: Fetched, cleaning: Cleaning, now_ms: i64) {
        let end = self.local.log_end_offset;
        if let Some(first) = fetched.batches.first_mut()
            && first.base_offset() < offset
            && is_filler(first.header())
        {
            *first = filler(first.header().next_offset());
        }
        let first = fetched.batches.first().map(Batch::base_offset);
        if offset > end && self.source_start < offset {
            // The fetch contradicts ListOffsets.
            return self.relocate(end, now_ms);
        }
        match first {
            Some(base) if base < end => self.search(fetched.high_watermark, Some(base)),
            Some(base) if offset > end && base > end => self.skip(base.min(offset), now_ms),
            Some(_) => self.append_fetched(&fetched, cleaning, now_ms),
            None if fetched.high_watermark > offset => {}
            None if offset > end => self.skip(offset, now_ms),
            None => (self.failures, self.retried) = (0, None),
        }
    }

    /// Moves the log end to `resume_at`, the base of the source's first batch or its log start.
    ///
    /// The local records are deleted first, so the abort markers hide nothing from a consumer. If a
    /// transaction continues at the source, its remaining batches open a new one.
    fn skip(&mut self, resume_at: Offset, now_ms: i64) {
        let end = self.local.log_end_offset;
        let mut open = self.transactions.open();
        if self.planted.is(Bug::KeepTransactionsOnSkip) {
            open.clear();
        }
        let markers_end = end.plus(open.len() as i64);
        if markers_end > resume_at {
            // The truncation frees an offset for each transaction that is open before or after it.
            let (generation, offset) = (self.generation, open[0].first_offset);
            self.effects.push(Effect::Truncate { generation, offset });
            self.step = Step::Truncate;
            return;
        }
        self.step = Step::Clear;
        if self.local.log_start_offset < end {
            return;
        }
        let mut batches = abort_markers(&open, end, now_ms);
        batches.extend((markers_end < resume_at).then(|| filler(resume_at).bytes().clone()));
        self.transactions.load(&[], now_ms);
        self.append(batches, resume_at, 0, 0, now_ms);
        // A new mirror of an old topic misses nothing.
        if end > Offset::ZERO || self.has_followed {
            let offsets = end..self.source_start;
            let earlier = self.skipped.take().filter(|earlier| earlier.end >= end);
            if earlier.is_none() {
                self.effects.push(Effect::Warn(describe_skip(&offsets)));
            }
            let (start, counted) = earlier.map_or((end, end), |range| (range.start, range.end));
            self.skipped = Some(start..offsets.end);
            self.effects.push(Effect::Skipped(counted..offsets.end));
        }
    }

    fn append_fetched(&mut self, fetched: &Fetched, cleaning: Cleaning, now_ms: i64) {
        let end = self.local.log_end_offset;
        let trusted_since_ms = if self.planted.is(Bug::SkipMarkerProbe) {
            i64::MIN
        } else if cleaning.has_delete_horizons {
            let source = fetched.source_cleaning.unwrap_or(cleaning);
            let retention_ms = cleaning.delete_retention_ms.min(source.delete_retention_ms);
            // The other half is a margin for clock skew.
            now_ms.saturating_sub(retention_ms / 2).saturating_add(1)
        } else {
            i64::MAX
        };
        let (safe, doubtful) = fetched.batches.split_at(self.count_safe(fetched, cleaning, now_ms));
        let (count, doubt) =
            self.transactions.admit(end, safe, fetched.requested_ms, trusted_since_ms);
        let batches = &safe[..count];
        if let Some(last) = batches.last().map(Batch::header) {
            self.lag.handle_copied(last.max_timestamp_ms);
            self.last_batch = Some(*last);
            let data = batches.iter().filter(|batch| !batch.is_control());
            let records = data.map(|batch| u64::from(batch.count().unsigned_abs())).sum();
            let bytes = batches.iter().map(|batch| {
                if self.planted.is(Bug::DropControlBatches) && batch.is_control() {
                    return filler(batch.header().next_offset()).bytes().clone();
                }
                batch.bytes().clone()
            });
            self.append(bytes.collect(), last.next_offset(), records, fetched.buffer_bytes, now_ms);
        }
        if self.local.log_end_offset >= fetched.high_watermark {
            self.tombstones.handle_caught_up();
        }
        match doubt {
            Some(Doubt::Gap(probe)) => {
                self.step = Step::Probe(probe);
                self.conclude_probe();
            }
            Some(Doubt::Lost(stop)) => self.stop_with(stop),
            None if doubtful.is_empty() => {}
            None => self.stop_with(Stop::TombstonesLost { at: self.local.log_end_offset }),
        }
    }

    fn append(
        &mut self,
        batches: Vec<Bytes>,
        end: Offset,
        records: u64,
        buffer_bytes: usize,
        now_ms: i64,
    ) {
        let expected_end = std::mem::replace(&mut self.local.log_end_offset, end);
        let pinned_bytes = buffer_bytes.max(APPEND_MIN_BYTES);
        self.appends.push_back(Append {
            offsets: expected_end..end,
            pinned_bytes,
            started_ms: now_ms,
        });
        self.effects.push(Effect::Append { expected_end, end, batches, records });
    }

    #[cfg(test)]
    pub(crate) const fn ignore_tombstones(&mut self, is_ignored: bool) {
        self.tombstones.is_ignored = is_ignored;
    }

    /// The number of batches that can be appended without passing a removed tombstone. The log then
    /// ends at the gap, where a later leader finds it again.
    fn count_safe(&mut self, fetched: &Fetched, cleaning: Cleaning, now_ms: i64) -> usize {
        let (batches, source) = (&fetched.batches, fetched.source_cleaning);
        let end = self.local.log_end_offset;
        if self.local.log_start_offset >= end {
            self.tombstones.handle_empty_log(cleaning, source, now_ms);
            return batches.len();
        }
        // A longer delete.retention.ms does not bring a tombstone back.
        let is_retried = matches!(self.retried, Some(Stop::TombstonesLost { .. }));
        let behind_since_ms = self.lag.behind_since_ms();
        if is_retried || self.tombstones.may_have_expired(behind_since_ms, cleaning, source, now_ms)
        {
            count_dense(end, batches)
        } else {
            batches.len()
        }
    }

    fn probe(&mut self, fetched: &Fetched) {
        let Step::Probe(probe) = &mut self.step else { return };
        let end = self.local.log_end_offset;
        self.transactions.handle_probed(probe, &fetched.batches, end, fetched.requested_ms);
        self.conclude_probe();
    }

    fn conclude_probe(&mut self) {
        let Step::Probe(probe) = &self.step else { return };
        let end = self.local.log_end_offset;
        if probe.offset().is_some_and(|offset| offset.max(self.source_start) < end) {
            return;
        }
        // A skip aborts the transactions anyway.
        if let Step::Probe(probe) = std::mem::replace(&mut self.step, Step::Copy)
            && self.source_start <= end
            && let Err(stop) = self.transactions.finish(probe)
        {
            self.stop_with(stop);
        }
    }
}
