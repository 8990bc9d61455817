//! The segments of an open log: their sizes, timestamps and damage.
//!
//! Invariant: the state's lock is held neither between calls nor over I/O.

use std::sync::Arc;

use ottla_core::base::{LeaderEpoch, Offset};

use super::TimestampOffset;
use crate::{
    error::LogError,
    fs::disk::Disk,
    integrity::damage::DamagedRange,
    invariants::StateLock,
    partition::{FileSlice, Log},
    remote::eviction::LocalSegment,
};

/// See the module.
pub struct SegmentList<'a> {
    state: &'a StateLock,
    disk: &'a Disk,
}

impl Log {
    pub fn segments(&self) -> SegmentList<'_> {
        SegmentList { state: &self.state, disk: &self.disk }
    }
}

impl SegmentList<'_> {
    /// How many segments there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.state.read().segments.len()
    }

    /// The size of all segments.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.state.read().segments.iter().map(|segment| u64::from(segment.size_bytes())).sum()
    }

    pub(crate) fn first_base(&self) -> Offset {
        self.state.read().segments[0].base
    }

    /// The segments, oldest first. Does no I/O; see [`Log::confirm_timestamps`].
    pub fn describe(&self, now_ms: i64) -> Vec<LocalSegment> {
        let state = self.state.read();
        let segments = state.spans().map(|(segment, end)| {
            let newest_ms = segment.age_ms(now_ms).map(|age_ms| now_ms.saturating_sub(age_ms));
            let retained_ms = state.retained_ms(segment, end, now_ms);
            LocalSegment {
                offsets: segment.base..end,
                size_bytes: segment.size_bytes().into(),
                newest_ms,
                written_ms: newest_ms.map(|newest_ms| segment.written_ms(newest_ms, now_ms)),
                retention_start_ms: retained_ms.map(|ms| now_ms.saturating_sub(ms)),
                is_damaged: segment.damage().is_some(),
            }
        });
        segments.collect()
    }

    /// About how many bytes the log has from `offset` on. Reads nothing: within a segment, records are
    /// taken to be of one size.
    #[must_use]
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        let state = self.state.read();
        let offset = offset.max(state.evicted_below);
        let first = state.segment_at(offset);
        let ends = state.segments.iter().skip(first + 1).map(|segment| segment.base);
        let end = ends.chain([state.log_end_offset]).next().unwrap_or(offset);
        let mut sizes =
            state.segments[first..].iter().map(|segment| u64::from(segment.size_bytes()));
        let held = sizes.next().unwrap_or(0);
        let records = end.since(state.segments[first].base).max(1).unsigned_abs();
        let missed = end.since(offset).max(0).unsigned_abs();
        (u128::from(held) * u128::from(missed) / u128::from(records)) as u64 + sizes.sum::<u64>()
    }

    /// The number of bytes after a slice of this log.
    #[must_use]
    pub fn bytes_behind(&self, slice: &FileSlice) -> u64 {
        let state = self.state.read();
        let later = state.segments.iter().filter(|segment| segment.base > slice.segment.base);
        let later: u64 = later.map(|segment| u64::from(segment.size_bytes())).sum();
        let read = slice.position + u64::from(slice.len_bytes);
        u64::from(slice.segment.size_bytes()).saturating_sub(read) + later
    }

    /// The highest timestamp in the log and the last offset of the first batch that has it.
    #[must_use]
    pub fn max_timestamp(&self) -> Option<TimestampOffset> {
        let state = self.state.read();
        let highest = state.segments.iter().filter_map(|segment| segment.max_timestamp());
        // Of equal timestamps the first counts.
        let highest = highest.reduce(|a, b| if b.0 > a.0 { b } else { a });
        highest.map(|(timestamp_ms, offset)| TimestampOffset {
            timestamp_ms,
            offset,
            leader_epoch: state.epochs.of(offset).unwrap_or(LeaderEpoch::NONE),
        })
    }

    /// The bytes that the next flush makes durable, or 0 if it must sync more than the active segment.
    pub fn unflushed_bytes(&self) -> u64 {
        self.state.read().unflushed().map_or(0, |unflushed| unflushed.bytes.len() as u64)
    }

    /// About how many bytes a sync of the active segment would write. Does no I/O.
    pub fn unsynced_bytes(&self) -> u64 {
        let state = self.state.read();
        let (segment, position) = state.durable.synced();
        let synced = if segment == state.active().id { position } else { 0 };
        state.active_bytes.saturating_sub(synced).into()
    }

    /// The part of [`Self::size_bytes`] that is below the log start offset, as of the last retention
    /// pass. Does no I/O.
    pub fn deleted_bytes(&self) -> u64 {
        let state = self.state.read();
        let first = state.segments[0].state.lock();
        first.deleted_bytes.min(first.size_bytes).into()
    }

    /// Finds the log start offset in its segment. The caller holds the files' lock.
    pub(crate) fn measure_deleted(&self) {
        let (segment, start) = {
            let state = self.state.read();
            let start = state.log_start_offset;
            (Arc::clone(&state.segments[state.segment_at(start)]), start)
        };
        // Damage must not stop retention. The scrub and readers report it.
        if segment.base < start
            && segment.damage().is_none()
            && let Ok(Some(first)) = segment.locate(self.disk, start)
        {
            segment.state.lock().deleted_bytes = first.position as u32;
        }
    }

    /// The damaged ranges, oldest first. Does no I/O.
    #[must_use]
    pub fn damaged_ranges(&self) -> Vec<DamagedRange> {
        let state = self.state.read();
        let ranges = state.spans().filter_map(|(segment, end)| {
            let cause = segment.damage()?.cause.clone();
            Some(DamagedRange { offsets: segment.base.max(state.log_start_offset)..end, cause })
        });
        ranges.filter(|range| !range.offsets.is_empty()).collect()
    }

    /// Whether the log has a damaged range. Does no I/O, but visits every segment.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        !self.damaged_ranges().is_empty()
    }

    /// The error for a read of `offset`, if that is in a damaged range.
    pub(crate) fn damage_at(&self, offset: Offset) -> Option<LogError> {
        let state = self.state.read();
        let error = state.segments[state.segment_at(offset)].check_intact().err();
        error.filter(|_| (state.local_start()..state.log_end_offset).contains(&offset))
    }

    /// Fails with the error of the oldest damaged range.
    pub(crate) fn check_undamaged(&self) -> Result<(), LogError> {
        let ranges = self.damaged_ranges();
        ranges.iter().find_map(|range| self.damage_at(range.offsets.start)).map_or(Ok(()), Err)
    }

    /// Writes the buffered appends to the active segment's file.
    pub(crate) fn write_buffer(&self) -> Result<(), LogError> {
        let active = Arc::clone(self.state.read().active());
        match active.write_buffer(self.disk) {
            // The segment or the log was removed meanwhile.
            Err(LogError::Closed(_)) => Ok(()),
            written => written,
        }
    }
}
