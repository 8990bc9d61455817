//! Finds batches in a segment by offset, position or timestamp.
//!
//! A read first consults the segment's cached positions. Only on a miss does it search the sparse
//! index and walk the batch headers. No lookup holds the segment's lock while it reads a file.
//!
//! An index entry is used only if the batch that it points to confirms it. Otherwise the lookup walks
//! the segment from its start, and the index is rebuilt afterwards.

use ottla_core::base::Offset;

use super::{
    Kind, RELATIVE_MAX, Segment, State,
    index::{IndexEntry, OffsetEntry, Search, SparseIndex, TimeEntry, last_in_file},
    positions::{BatchPosition, Cursor},
    scan::{Found, HEADERS_BYTES, Scan, ScanFailure},
};
use crate::{error::LogError, fs::disk::Disk};

/// A miss within this distance of a segment's end makes it cache more of its newest batches.
const TAIL_BYTES: u32 = 4 << 20;

/// The limits of one read.
#[derive(Debug, Clone, Copy)]
pub struct ReadLimits {
    /// Only batches that end at or before this offset are read.
    pub upper_bound: Offset,
    pub max_bytes: u32,
    /// Whether the first batch is read even if it exceeds `max_bytes`.
    pub at_least_one: bool,
}

/// The whole batches that a read takes from a segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Extent {
    pub(crate) position: u32,
    pub(crate) len_bytes: u32,
    /// Whether more batches below the upper bound follow, in this segment or a later one.
    pub(crate) is_cut: bool,
}

/// The first batch of a read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Located {
    pub(crate) batch: BatchPosition,
    /// Compaction can leave a batch empty.
    pub(crate) has_records: bool,
}

/// Resolves the positions that a segment has not cached.
pub(crate) trait OnMiss {
    type Error;

    /// The first batch that ends after `offset`.
    fn by_offset(&self, segment: &Segment, offset: Offset) -> Result<Option<Located>, Self::Error>;

    /// The end of the last whole batch in `start..limit`, or `start` if there is none.
    fn batch_end(&self, segment: &Segment, start: u32, limit: u32) -> Result<u32, Self::Error>;
}

/// Fails on every miss, for callers that must not block.
pub(crate) struct MemoryOnly;

/// The lookup needs a file.
pub(crate) struct Miss;

impl OnMiss for MemoryOnly {
    type Error = Miss;

    fn by_offset(&self, _: &Segment, _: Offset) -> Result<Option<Located>, Miss> {
        Err(Miss)
    }

    fn batch_end(&self, _: &Segment, _: u32, _: u32) -> Result<u32, Miss> {
        Err(Miss)
    }
}

/// Reads the files, and caches what it finds.
impl OnMiss for Disk {
    type Error = LogError;

    fn by_offset(&self, segment: &Segment, offset: Offset) -> Result<Option<Located>, LogError> {
        // Read first, so that a batch that is truncated during the lookup is not cached.
        let truncations = segment.state.lock().positions.truncations();
        let Some(found) = segment.locate(self, offset)? else { return Ok(None) };
        segment.cache(self, &found, None, truncations);
        let batch = BatchPosition::new(&found.header, found.position as u32);
        Ok(Some(Located { batch, has_records: found.header.count > 0 }))
    }

    fn batch_end(&self, segment: &Segment, start: u32, limit: u32) -> Result<u32, LogError> {
        let (truncations, mut index_entry) = {
            let positions = &segment.state.lock().positions;
            (positions.truncations(), positions.index_entry_before(start))
        };
        let mut scan = segment.scan(self, start)?;
        // One read of the log covers a shorter distance.
        if (limit - start) as usize > HEADERS_BYTES
            && let Some((number, indexed)) =
                segment.seek_entry(self, index_entry, |entry| entry.position <= limit)?
        {
            index_entry = Some(number);
            scan = std::cmp::max_by_key(scan, indexed, Scan::position);
        }
        let mut end = scan.position() as u32;
        for found in scan {
            let found = found.map_err(|e| segment.scan_failed(self, e))?;
            let next = found.position + found.header.size_bytes() as u64;
            if next > u64::from(limit) {
                // The reader's next read starts with this batch.
                segment.cache(self, &found, index_entry, truncations);
                break;
            }
            end = next as u32;
        }
        Ok(end)
    }
}

impl Segment {
    /// The first batch that ends after `offset`.
    pub(crate) fn first_batch<M: OnMiss>(
        &self,
        on_miss: &M,
        offset: Offset,
    ) -> Result<Option<Located>, M::Error> {
        let cached = self.state.lock().positions.by_offset(offset);
        match cached {
            Some(batch) => Ok(Some(Located { batch, has_records: true })),
            None => on_miss.by_offset(self, offset),
        }
    }

    /// The batches from `first` on that fit `limits`. `next_base` is the next segment's base offset.
    pub(crate) fn extent<M: OnMiss>(
        &self,
        on_miss: &M,
        first: BatchPosition,
        next_base: Option<Offset>,
        limits: ReadLimits,
    ) -> Result<Option<Extent>, M::Error> {
        let ReadLimits { upper_bound, max_bytes, at_least_one } = limits;
        if first.next_offset > upper_bound || (first.size_bytes > max_bytes && !at_least_one) {
            return Ok(None);
        }
        // Read before the lookup: batches that are appended during it are beyond the bound.
        let (size_bytes, end_offset) = {
            let state = self.state.lock();
            (state.size_bytes, next_base.or(state.end))
        };
        let visible = if end_offset.is_some_and(|end| end <= upper_bound) {
            size_bytes
        } else {
            let beyond = self.first_batch(on_miss, upper_bound)?;
            beyond.map_or(size_bytes, |beyond| beyond.batch.position)
        };
        let limit = first.position.saturating_add(max_bytes);
        let end = if visible <= limit {
            visible
        } else if first.end() >= limit {
            // The first batch passed the check above, so it is returned even if it is too large.
            first.end()
        } else {
            let cached = self.state.lock().positions.by_position(limit);
            match cached {
                Some(batch) => batch.position,
                None => on_miss.batch_end(self, first.position, limit)?,
            }
        };
        // A concurrent truncation can leave `end` before `first`. The caller then retries.
        let end = end.max(first.end());
        Ok(Some(Extent {
            position: first.position,
            len_bytes: end - first.position,
            is_cut: end < visible || next_base.is_some_and(|base| base < upper_bound),
        }))
    }

    /// Caches a batch that a read had to find in the file.
    fn cache(&self, disk: &Disk, found: &Found, index_entry: Option<u32>, truncations: u32) {
        // `first_batch` reports every cached batch as having records.
        if found.header.count == 0 {
            return;
        }
        let batch = BatchPosition::new(&found.header, found.position as u32);
        let mut state = self.state.lock();
        state.positions.add_cursor(Cursor { batch, index_entry }, truncations);
        if !state.is_finished && state.size_bytes.saturating_sub(batch.position) <= TAIL_BYTES {
            state.positions.widen(&disk.positions);
        }
    }

    /// The first batch whose last offset is `offset` or more, with its header from the file.
    pub(crate) fn locate(&self, disk: &Disk, offset: Offset) -> Result<Option<Found>, LogError> {
        self.find(disk, self.seek_offset(disk, offset)?, |it| it.header.last_offset() >= offset)
    }

    /// A scan that starts at or before the batch with `offset`.
    pub(crate) fn seek_offset(&self, disk: &Disk, offset: Offset) -> Result<Scan, LogError> {
        self.seek(disk, |entry| self.absolute(entry.relative) <= offset)
    }

    /// An offset below which all timestamps are less than `timestamp_ms`.
    pub(crate) fn offset_before(&self, disk: &Disk, timestamp_ms: i64) -> Result<Offset, LogError> {
        let version = self.version();
        let mut below_ms = timestamp_ms;
        let mut relative = u32::MAX;
        // A damaged entry can match another batch with the same timestamp, so two entries are used.
        for _ in 0..2 {
            let is_earlier = |entry: &TimeEntry| entry.timestamp_ms < below_ms;
            let found = self.search(disk, Kind::TimeIndex, |it| &it.times, None, is_earlier)?;
            let Some((_, entry)) = found else { return Ok(self.base) };
            if !self.has_time_entry(disk, entry) {
                self.reject_derived(Kind::TimeIndex, version);
                return Ok(self.base);
            }
            below_ms = entry.timestamp_ms;
            relative = relative.min(entry.relative);
        }
        Ok(self.absolute(relative))
    }

    /// Whether the batch that `entry` points to is readable and has its timestamp.
    pub(crate) fn has_time_entry(&self, disk: &Disk, entry: TimeEntry) -> bool {
        let offset = self.absolute(entry.relative);
        self.locate(disk, offset).ok().flatten().is_some_and(|Found { header, .. }| {
            header.max_timestamp_ms == entry.timestamp_ms
                && (header.last_offset() == offset || entry.relative == RELATIVE_MAX)
        })
    }

    /// The offset at which the batches before `position` end.
    pub(crate) fn end_before(&self, disk: &Disk, position: u32) -> Result<Offset, LogError> {
        let scan = self.seek(disk, |entry| entry.position < position)?;
        let mut end = self.base;
        for found in scan {
            let found = found.map_err(|e| self.scan_failed(disk, e))?;
            if found.position >= u64::from(position) {
                break;
            }
            end = found.header.next_offset();
        }
        Ok(end)
    }

    /// The last batch that starts below `offset`.
    pub(crate) fn last_before(
        &self,
        disk: &Disk,
        offset: Offset,
    ) -> Result<Option<Found>, LogError> {
        let scan = self.seek(disk, |entry| self.absolute(entry.relative) < offset)?;
        let mut last = None;
        for found in scan {
            let found = found.map_err(|e| self.scan_failed(disk, e))?;
            if found.header.base_offset >= offset {
                break;
            }
            last = Some(found);
        }
        Ok(last)
    }

    pub(crate) fn find(
        &self,
        disk: &Disk,
        mut scan: Scan,
        matches: impl Fn(&Found) -> bool,
    ) -> Result<Option<Found>, LogError> {
        // A failure ends the search too, so that it is not mistaken for a missing batch.
        let found = scan.find(|found| found.as_ref().map_or(true, &matches));
        found.transpose().map_err(|e| self.scan_failed(disk, e))
    }

    /// A scan from the last indexed batch for which `below` holds, or from the first batch.
    pub(crate) fn seek(
        &self,
        disk: &Disk,
        below: impl Fn(&OffsetEntry) -> bool,
    ) -> Result<Scan, LogError> {
        self.seek_entry(disk, None, below)?.map_or_else(|| self.scan(disk, 0), |(_, scan)| Ok(scan))
    }

    /// The number of the last entry for which `below` holds, and a scan from its batch.
    fn seek_entry(
        &self,
        disk: &Disk,
        hint: Option<u32>,
        below: impl Fn(&OffsetEntry) -> bool,
    ) -> Result<Option<(u32, Scan)>, LogError> {
        let version = self.version();
        let size_bytes = self.size_bytes();
        // During a truncation, the index still has entries of the removed batches.
        let below = |entry: &OffsetEntry| {
            below(entry) && (version.is_some() || entry.position < size_bytes)
        };
        let found = self.search(disk, Kind::Index, |it| &it.offsets, hint, below)?;
        let Some((number, entry)) = found else { return Ok(None) };
        // The index has no checksum, so the batch must confirm the entry.
        let mut scan = self.scan(disk, entry.position)?;
        match scan.peek() {
            Ok(found) if found.header.last_offset() == self.absolute(entry.relative) => {
                Ok(Some((number, scan)))
            }
            Err(ScanFailure::Io(error)) => Err(self.unreadable(disk, error)),
            _ => {
                self.reject_derived(Kind::Index, version);
                Ok(None)
            }
        }
    }

    /// The last entry for which `below` holds, and its number. `None` if the index is unusable.
    fn search<E: IndexEntry>(
        &self,
        disk: &Disk,
        kind: Kind,
        index: impl Fn(&State) -> &SparseIndex<E>,
        hint: Option<u32>,
        below: impl Fn(&E) -> bool,
    ) -> Result<Option<(u32, E)>, LogError> {
        // Both under one lock: a failed read may reject only the index that was searched.
        let (search, version) = {
            let state = self.state.lock();
            (state.bad_index.is_none().then(|| index(&state).search(&below)), state.version())
        };
        match search {
            None => Ok(None),
            Some(Search::Done(found)) => Ok(found),
            Some(Search::InFile { entries }) => {
                let read = last_in_file(&*self.file(disk, kind)?, entries, hint, below);
                let read = self.read_derived(disk, kind, read)?;
                if read.is_none() {
                    self.reject_derived(kind, version);
                }
                Ok(read.flatten())
            }
        }
    }
}
