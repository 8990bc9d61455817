//! Reads a log: verified slices of files for fetches, and lookups by time.
//!
//! A read uses the files without holding the log's state, so a truncation, deletion or swap may
//! change them meanwhile. It then starts again. Any other mismatch marks the segment damaged.
//! [`Log::read_cached`] uses no file, so async tasks may call it.

use std::{cmp::Reverse, sync::Arc};

use ottla_core::{base::Offset, protocol::batch::HEADER_BYTES};

use super::{
    error::LogError,
    fs::disk::Disk,
    integrity::{fresh::Age, verify::Verified},
    partition::{FileSlice, Log, State},
    remote::eviction::Evicted,
    segment::{
        Kind, Segment,
        index::TimeEntry,
        lookup::{Located, MemoryOnly, Miss, ReadLimits},
        response_slice::ResponseSlice,
        scan::Found,
    },
};

/// How often a read is retried because the log changed during it.
pub(super) const MAX_RETRIES: usize = 8;

/// The batch in which a caller must search for a timestamp.
#[derive(Debug, Clone)]
pub struct TimestampBatch {
    /// The whole batch.
    pub slice: FileSlice,
    /// Offset of its last record.
    pub last_offset: Offset,
}

/// The result of [`Log::read_cached`].
#[derive(Debug)]
pub enum CachedRead {
    /// No batch qualifies.
    Nothing,
    Batches(CachedSlice),
    /// The read needs an index or a batch header from a file.
    Miss,
}

/// Batches that were located without reading a file.
#[derive(Debug)]
pub struct CachedSlice {
    /// Its file is not pinned, and may not be open.
    pub slice: ResponseSlice,
    /// The base offset of the first batch.
    pub base_offset: Offset,
    /// See [`FileSlice::is_cut`].
    pub is_cut: bool,
    /// Whether they are in the active segment, which compaction has not changed.
    pub is_active: bool,
    /// The batches are not verified, so their file may be used only while they are fresh.
    pub age: Age,
}

impl Log {
    /// Whole batches from the one that holds `from` up to `upper_bound` (exclusive), of at most
    /// `max_bytes`. With `at_least_one`, the first batch is returned even if it is larger.
    ///
    /// `None` if no batch qualifies. The batches are from one segment, and the next read continues.
    ///
    /// # Errors
    /// `OffsetOutOfRange` outside of log start to log end offset, `Corrupt` if the batches are in a
    /// damaged range, or the failure of the disk. Below the local start offset, a `Storage` error that
    /// leaves the directory online.
    pub fn read(
        &self,
        from: Offset,
        upper_bound: Offset,
        max_bytes: u32,
        at_least_one: bool,
    ) -> Result<Option<FileSlice>, LogError> {
        let found = self.read_batches(from, upper_bound, max_bytes, at_least_one)?;
        Ok(found.map(|(slice, ..)| slice))
    }

    /// Like [`Self::read`], but starts at the first batch that has records, if any has. Compaction
    /// leaves empty batches, and a client that receives only those may stall, or take the next
    /// batch for too large.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_records(
        &self,
        from: Offset,
        upper_bound: Offset,
        max_bytes: u32,
        at_least_one: bool,
    ) -> Result<Option<FileSlice>, LogError> {
        let found = self.read_nonempty(from, upper_bound, max_bytes, at_least_one)?;
        Ok(found.map(|(slice, _)| slice))
    }

    pub(super) fn read_nonempty(
        &self,
        from: Offset,
        upper_bound: Offset,
        max_bytes: u32,
        at_least_one: bool,
    ) -> Result<Option<(FileSlice, Verified)>, LogError> {
        let mut found = self.read_batches(from, upper_bound, max_bytes, at_least_one)?;
        let Some((_, first, _)) = found.as_ref().filter(|(_, first, _)| !first.has_records) else {
            return Ok(found.map(|(slice, _, verified)| (slice, verified)));
        };
        // One batch at a time, so that the batches after them are verified only once.
        let mut from = first.batch.next_offset;
        while let Some((_, next, _)) = self.read_batches(from, upper_bound, 0, true)? {
            if next.has_records {
                found = self.read_batches(from, upper_bound, max_bytes, at_least_one)?.or(found);
                break;
            }
            from = next.batch.next_offset;
        }
        Ok(found.map(|(slice, _, verified)| (slice, verified)))
    }

    /// Like [`Self::read_records`], but only from cached positions, so it never blocks. With
    /// `needs_aborted`, it also misses unless no aborted transaction can overlap the batches.
    pub fn read_cached(
        &self,
        from: Offset,
        limits: ReadLimits,
        needs_aborted: bool,
    ) -> Result<CachedRead, LogError> {
        self.page_cache.note_read();
        self.disk.check()?;
        // A truncation needs the write lock, so this read needs no retries.
        let state = self.state.read();
        state.check_readable(&self.disk, &self.name, Some(from))?;
        let upper_bound = limits.upper_bound.min(state.log_end_offset);
        let has_space = limits.at_least_one || limits.max_bytes as usize >= HEADER_BYTES;
        if from >= upper_bound || !has_space {
            return Ok(CachedRead::Nothing);
        }
        let segments = &state.segments[state.segment_at(from)..];
        let segment = &segments[0];
        let next_base = segments.get(1).map(|next| next.base);
        let Ok(Some(Located { batch, .. })) = segment.first_batch(&MemoryOnly, from) else {
            return Ok(CachedRead::Miss);
        };
        let may_abort = || segments.iter().any(|segment| segment.may_abort_from(from));
        if segment.damage().is_some() || needs_aborted && may_abort() {
            return Ok(CachedRead::Miss);
        }
        let limits = ReadLimits { upper_bound, ..limits };
        Ok(match segment.extent(&MemoryOnly, batch, next_base, limits) {
            Err(Miss) => CachedRead::Miss,
            Ok(None) => CachedRead::Nothing,
            Ok(Some(extent)) => CachedRead::Batches(CachedSlice {
                slice: ResponseSlice::unpinned(&self.disk, segment, extent),
                base_offset: batch.base_offset,
                is_cut: extent.is_cut,
                is_active: next_base.is_none(),
                age: segment.state.lock().recent.age_from(extent.position),
            }),
        })
    }

    /// The slice and its first batch.
    fn read_batches(
        &self,
        from: Offset,
        upper_bound: Offset,
        max_bytes: u32,
        at_least_one: bool,
    ) -> Result<Option<(FileSlice, Located, Verified)>, LogError> {
        self.page_cache.note_read();
        self.with_retries(
            |view| {
                let upper_bound = upper_bound.min(view.end);
                if from >= upper_bound {
                    return Ok(None);
                }
                let limits = ReadLimits { upper_bound, max_bytes, at_least_one };
                if let Err(damage) = view.segments[0].check_intact() {
                    return view.segments[0].read_intact(&self.disk, from, limits, damage);
                }
                let Some((segment, next_base, first)) = view.locate(self, from)? else {
                    return Ok(None);
                };
                let Some(extent) = segment.extent(&*self.disk, first.batch, next_base, limits)?
                else {
                    if first.batch.next_offset > upper_bound {
                        // A damaged header must not hide its batch.
                        self.verifier().verify(segment, first.batch.position..first.batch.end())?;
                    }
                    return Ok(None);
                };
                let verified = self
                    .verifier()
                    .verify(segment, extent.position..extent.position + extent.len_bytes)?;
                let slice = FileSlice {
                    file: segment.file(&self.disk, Kind::Log)?,
                    position: u64::from(extent.position),
                    len_bytes: extent.len_bytes,
                    is_cut: extent.is_cut,
                    disk: Arc::clone(&self.disk),
                    segment: Arc::clone(segment),
                };
                Ok(Some((slice, first, verified)))
            },
            Some(from),
        )
    }

    /// The first batch with records from `from` on that holds `timestamp_ms` or later by its header.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn batch_for_timestamp(
        &self,
        timestamp_ms: i64,
        from: Offset,
    ) -> Result<Option<TimestampBatch>, LogError> {
        self.with_retries(
            |view| {
                let from = from.max(view.start);
                for segment in view.segments_from(from) {
                    if self.confirmed_max_ms(segment)?.is_some_and(|max| max >= timestamp_ms)
                        && let Some(found) =
                            self.verifier().find_timestamp(segment, timestamp_ms, from)?
                    {
                        return Ok(Some(TimestampBatch {
                            slice: FileSlice::of(&self.disk, segment, &found)?,
                            last_offset: found.header.last_offset(),
                        }));
                    }
                }
                Ok(None)
            },
            None,
        )
    }

    /// The segment's largest timestamp. Without a summary it comes from the time index, so the first
    /// call compares it with its batch and with the last batches.
    pub(super) fn confirmed_max_ms(&self, segment: &Arc<Segment>) -> Result<Option<i64>, LogError> {
        let version = segment.version();
        // A damaged segment of unknown content has no size, and a timestamp only for retention.
        let Some((timestamp_ms, offset)) =
            segment.max_timestamp().filter(|_| segment.size_bytes() > 0)
        else {
            return segment.check_intact().map(|()| None);
        };
        if !segment.state.lock().is_max_unconfirmed {
            return Ok(Some(timestamp_ms));
        }
        segment.check_intact()?;
        let entry = TimeEntry { timestamp_ms, relative: segment.relative(offset) };
        let is_older = |batch: Found| {
            segment.max_timestamp().is_some_and(|(max, _)| batch.header.max_timestamp_ms <= max)
        };
        if !self.verifier().has_short_time_index(segment)
            && segment.has_time_entry(&self.disk, entry)
            && segment.seek(&self.disk, |_| true)?.all(|found| found.is_ok_and(is_older))
        {
            segment.state.lock().is_max_unconfirmed = false;
        } else {
            segment.reject_derived(Kind::TimeIndex, version);
            self.rebuild_derived(segment)?;
        }
        Ok(segment.max_timestamp().map(|(max_ms, _)| max_ms))
    }

    /// The first batch that holds `offset` or a later one. Unlike a fetch, this does not make the log
    /// keep its pages in the page cache.
    pub fn batch_from(&self, offset: Offset) -> Result<Option<FileSlice>, LogError> {
        self.with_retries(
            |view| {
                let Some((segment, ..)) = view.locate(self, offset)? else { return Ok(None) };
                let found = self.verifier().find_verified(segment, offset, |_| true)?;
                found.map(|found| FileSlice::of(&self.disk, segment, &found)).transpose()
            },
            Some(offset),
        )
    }

    /// The last batch that starts below `offset`, unless it ends before the local start offset.
    pub fn batch_before(&self, offset: Offset) -> Result<Option<FileSlice>, LogError> {
        self.with_retries(
            |view| {
                for segment in view.segments.iter().rev().filter(|segment| segment.base < offset) {
                    segment.check_intact()?;
                    let found = segment.last_before(&self.disk, offset)?;
                    self.verifier()
                        .verify(segment, found.map_or(0..0, |it| it.position as u32..it.end()))?;
                    if let Some(found) = found {
                        let is_retained = found.header.last_offset() >= view.start;
                        return is_retained
                            .then(|| FileSlice::of(&self.disk, segment, &found))
                            .transpose();
                    }
                }
                Ok(None)
            },
            None,
        )
    }

    /// The batches that may hold the first record with the largest timestamp in `from..end`, by an
    /// offset in each, in order. These are the batch that `from` splits, whose header also covers
    /// deleted records, and the first of the others with the largest timestamp.
    pub fn newest_batches(&self, from: Offset, end: Offset) -> Result<Vec<Offset>, LogError> {
        self.with_retries(
            |view| {
                let range = from.max(view.start)..end.min(view.end);
                if range.is_empty() {
                    return Ok(Vec::new());
                }
                let first = view.locate(self, range.start)?;
                let is_split = first.is_some_and(|(.., it)| it.batch.base_offset < range.start);
                let mut segments = Vec::new();
                for segment in view.segments.iter().filter(|segment| segment.base < range.end) {
                    segments.extend(self.confirmed_max_ms(segment)?.map(|max| (max, segment)));
                }
                // Newest first, so that the search stops at the first segment that cannot beat the
                // result. The sort is stable, which keeps the lower offset first among equal
                // timestamps.
                segments.sort_by_key(|(max_ms, _)| Reverse(*max_ms));
                let mut newest = None;
                for (max_ms, segment) in segments {
                    if newest >= Some((max_ms, Reverse(segment.base))) {
                        break;
                    }
                    newest = newest.max(self.verifier().newest_in(segment, max_ms, &range)?);
                }
                let newest = newest.map(|(_, Reverse(offset))| offset);
                Ok(is_split.then_some(range.start).into_iter().chain(newest).collect())
            },
            None,
        )
    }

    pub(super) fn with_retries<T>(
        &self,
        run: impl Fn(&View) -> Result<T, LogError>,
        from: Option<Offset>,
    ) -> Result<T, LogError> {
        let mut retries = 0;
        loop {
            self.disk.check()?;
            let view = self.state.read().view(&self.disk, &self.name, from)?;
            let result = run(&view);
            // Checked after the read. A truncation or a swap can make a successful read wrong,
            // whereas a removed segment can only make it fail.
            let cut = {
                let state = self.state.read();
                state.generation != view.generation
                    || result.is_err() && state.removals != view.removals
            };
            if !cut {
                // The log has not changed, so only now can an error be blamed on a segment.
                let result = result.map_err(|error| view.blame(&self.disk, error));
                for segment in view.segments.iter().filter(|segment| segment.has_bad_index()) {
                    // The read did not use the index. Damage is marked, and otherwise the next read
                    // retries.
                    drop(self.rebuild_derived(segment));
                }
                return result;
            }
            if retries == MAX_RETRIES {
                return result;
            }
            retries += 1;
        }
    }
}

impl State {
    /// Fails if the log is closed, or if `from` is out of range or evicted.
    pub(super) fn check_readable(
        &self,
        disk: &Disk,
        log: &Arc<str>,
        from: Option<Offset>,
    ) -> Result<(), LogError> {
        if self.closed {
            return Err(LogError::Closed(Arc::clone(log)));
        }
        let (start, end) = (self.log_start_offset, self.log_end_offset);
        match from {
            Some(offset) if !(start..=end).contains(&offset) => {
                Err(LogError::OffsetOutOfRange { offset, start, end })
            }
            Some(offset) if offset < self.evicted_below => {
                Err(Evicted { offset, local_start: self.evicted_below }.into_error(disk, log))
            }
            _ => Ok(()),
        }
    }

    fn view(&self, disk: &Disk, log: &Arc<str>, from: Option<Offset>) -> Result<View, LogError> {
        self.check_readable(disk, log, from)?;
        let (start, end) = (self.local_start(), self.log_end_offset);
        let first = self.segment_at(from.unwrap_or(start));
        let rest = &self.segments[first..];
        // If `from` is in a gap at the end of its segment, the read continues in the next non-empty one.
        let next = from.and_then(|_| rest.iter().skip(1).position(|it| it.size_bytes() > 0));
        let (segments, later) = rest.split_at(next.map_or(rest.len(), |next| next + 2));
        Ok(View {
            segments: segments.to_vec(),
            next_base: later.first().map(|segment| segment.base),
            start,
            end,
            generation: self.generation,
            removals: self.removals,
        })
    }
}

/// What a read saw of the log.
pub(super) struct View {
    segments: Vec<Arc<Segment>>,
    /// The base offset of the segment after those.
    next_base: Option<Offset>,
    /// The local start offset.
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) generation: u64,
    removals: u64,
}

type Start<'a> = (&'a Arc<Segment>, Option<Offset>, Located);

impl View {
    /// The segments from the one that holds `offset` on.
    pub(super) fn segments_from(&self, offset: Offset) -> &[Arc<Segment>] {
        let after = self.segments.partition_point(|segment| segment.base <= offset);
        &self.segments[after.saturating_sub(1)..]
    }

    /// The first batch that holds `offset` or a later one, its segment and the next one's base.
    pub(super) fn locate(&self, log: &Log, offset: Offset) -> Result<Option<Start<'_>>, LogError> {
        let segments = self.segments_from(offset);
        for (at, segment) in segments.iter().enumerate() {
            segment.check_intact()?;
            let found = segment.first_batch(&*log.disk, offset)?;
            if found.is_none_or(|found| found.batch.base_offset > offset) {
                // A damaged header or a short file looks like a gap.
                log.verifier().find_verified(segment, offset, |_| true)?;
            }
            if let Some(found) = found {
                let next = segments.get(at + 1).map(|segment| segment.base);
                return Ok(Some((segment, next.or(self.next_base), found)));
            }
        }
        Ok(None)
    }

    fn blame(&self, disk: &Disk, error: LogError) -> LogError {
        match self.segments.iter().find(|segment| segment.is_named_by(&error)) {
            Some(segment) => segment.blame(disk, error),
            None => error,
        }
    }
}
