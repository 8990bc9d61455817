//! Appends batches to a log's active segment, and rolls that when it is due.

use std::{io::IoSlice, ops::Deref, sync::Arc};

use bytes::Bytes;
use ottla_core::{
    base::Offset,
    protocol::batch::{HEADER_BYTES, Header},
};
use parking_lot::MutexGuard;

use crate::{
    config::LogConfig,
    directory::space::unless_no_space,
    error::{AppendError, Damage, LogError},
    integrity::damage::unless_corrupt,
    mirror,
    partition::{Append, Appended, Log, StampedHeader},
    producers::{Origin, Staged},
    segment::{
        Kind, Segment,
        header::{self, EndMarker},
    },
};

/// The exclusive right to change the end of a log. See `locks` for the order.
pub(crate) struct Appender<'a> {
    pub(super) log: &'a Log,
    pub(super) _guard: MutexGuard<'a, ()>,
}

impl Deref for Appender<'_> {
    type Target = Log;

    fn deref(&self) -> &Log {
        self.log
    }
}

impl Log {
    /// Appends whole, validated batches in one write. Each `Bytes` is one batch.
    ///
    /// The records are readable immediately, and durable after [`Self::flush`].
    ///
    /// # Errors
    /// See [`AppendError`]. Nothing was appended then.
    pub fn append(&self, batches: &[Bytes], how: Append) -> Result<Appended, AppendError> {
        self.append_stamped(batches, how).map(|(appended, _)| appended)
    }

    /// Like [`Self::append`], and also returns the stamped headers, which replace those of `batches`
    /// in the log. It returns none for a duplicate.
    ///
    /// # Errors
    /// See [`AppendError`]. Nothing was appended then.
    pub fn append_stamped(
        &self,
        batches: &[Bytes],
        how: Append,
    ) -> Result<(Appended, Vec<StampedHeader>), AppendError> {
        self.append_batches(batches, how, how.origin.is_copy())
    }

    /// [`Self::append_stamped`]. Unless `is_backlog`, the batches were just produced, so their
    /// producers are live whatever their timestamps are.
    pub fn append_batches(
        &self,
        batches: &[Bytes],
        how: Append,
        is_backlog: bool,
    ) -> Result<(Appended, Vec<StampedHeader>), AppendError> {
        self.appender().append(batches, how, is_backlog)
    }
}

impl Appender<'_> {
    fn append(
        &self,
        batches: &[Bytes],
        how: Append,
        is_backlog: bool,
    ) -> Result<(Appended, Vec<StampedHeader>), AppendError> {
        self.check_open()?;
        let config = self.config();
        let mut headers = self.parse(batches)?;
        if how.origin == Origin::Mirror {
            mirror::validate(&headers, batches).map_err(AppendError::Damaged)?;
        }
        if !how.origin.is_copy() && headers.iter().any(Header::has_producer) {
            self.producers().check_known()?;
        }
        // A retry repeats old sequence numbers, so `stage` would reject it as out of order.
        if how.origin.is_client()
            && let Some(repeated) = self.find_duplicate(&headers, how)
        {
            return Ok((repeated, Vec::new()));
        }
        let (log_end_offset, log_start_offset) = {
            let state = self.state.read();
            (state.log_end_offset, state.log_start_offset)
        };
        // The end cannot move after the state's lock is released, because this is the `Appender`.
        let stamped = self.stamp(&mut headers, batches, how, log_end_offset)?;
        let (Some(first), Some(last)) = (headers.first().copied(), headers.last().copied()) else {
            let nothing = Appended {
                first_offset: log_end_offset,
                last_offset: log_end_offset.plus(-1),
                log_append_time_ms: None,
                log_start_offset,
                duplicate: false,
            };
            return Ok((nothing, stamped));
        };
        let mut written = 0;
        while written < headers.len() {
            let run = written..written + self.run_len(&config, &headers[written..], how.origin);
            written = run.end;
            let (headers, stamped) = (&headers[run.clone()], &stamped[run.clone()]);
            self.write_run(&config, headers, stamped, &batches[run], how, is_backlog)?;
        }
        let appended = Appended {
            first_offset: first.base_offset,
            last_offset: last.last_offset(),
            log_append_time_ms: how.log_append_time_ms.filter(|_| how.origin != Origin::Mirror),
            log_start_offset,
            duplicate: false,
        };
        Ok((appended, stamped))
    }

    /// How many of the next batches go into one segment; at least one. Only copied batches are
    /// split, because nothing but the disk can fail the later ones.
    fn run_len(&self, config: &LogConfig, headers: &[Header], origin: Origin) -> usize {
        if !origin.is_copy() || headers.len() == 1 {
            return headers.len();
        }
        let base = self.log_end_offset();
        let mut bytes = 0;
        let fits = |header: &&Header| {
            bytes += header.size_bytes() as u64;
            // An index entry stores an offset in 32 bits, relative to its segment's base offset.
            header.last_offset().since(base) <= i64::from(i32::MAX)
                && (origin != Origin::Mirror || bytes <= u64::from(config.segment_bytes))
        };
        headers.iter().take_while(fits).count().max(1)
    }

    /// Appends batches to one segment, with one write.
    fn write_run(
        &self,
        config: &LogConfig,
        headers: &[Header],
        stamped: &[StampedHeader],
        batches: &[Bytes],
        how: Append,
        is_backlog: bool,
    ) -> Result<(), AppendError> {
        let (Some(first), Some(last)) = (headers.first(), headers.last()) else { return Ok(()) };
        let size = headers.iter().map(|header| header.size_bytes() as u64).sum();
        if size > u64::from(config.segment_bytes) && !how.origin.is_copy() {
            let segment_bytes = config.segment_bytes;
            return Err(AppendError::LargerThanSegment { bytes: size, segment_bytes });
        }
        // Before the roll and the write, so that a rejected batch changes no file. The staged state
        // is not committed yet, so a roll's snapshot still describes the new segment's base offset.
        let mut staged = self.stage(headers, batches, how)?;
        if let Some(pressure) = is_backlog.then(|| self.producers().pressure()).flatten() {
            self.state.write().producers.skip_expired(&mut staged, pressure, how.now_ms);
        }
        self.roll_if_due(config, first, last.last_offset(), size, how.now_ms)?;
        let segment = Arc::clone(self.state.read().active());
        // Only the headers were copied for stamping. The records are written from the caller's
        // buffers.
        let parts = stamped.iter().zip(batches);
        let parts = parts.flat_map(|(fixed, batch)| [&fixed[..], &batch[HEADER_BYTES..]]);
        // An abort changes two files.
        let _critical = (!staged.aborted.is_empty()).then(|| self.disk.critical()).transpose()?;
        segment.note_append(how.now_ms);
        if how.origin == Origin::Replication {
            self.count_replicated(size);
        }
        self.write_active(&segment, &mut parts.map(IoSlice::new).collect::<Vec<_>>(), size)?;
        Ok(self.publish(config, &segment, headers, staged, how)?)
    }

    fn parse(&self, batches: &[Bytes]) -> Result<Vec<Header>, AppendError> {
        let parsed = batches.iter().map(|batch| match header::parse(batch) {
            Ok(header) if header.size_bytes() == batch.len() => Ok(header),
            Ok(_) => Err(AppendError::Damaged(Damage::Torn)),
            Err(damage) => Err(AppendError::Damaged(damage)),
        });
        parsed.collect()
    }

    fn find_duplicate(&self, headers: &[Header], how: Append) -> Option<Appended> {
        let state = self.state.read();
        let mut idempotent =
            headers.iter().filter(|header| header.has_producer() && !header.is_control());
        let repeated = idempotent.find_map(|header| state.producers.duplicate_of(header))?;
        Some(Appended {
            first_offset: repeated.first_offset(),
            last_offset: repeated.last_offset,
            log_append_time_ms: how.log_append_time_ms.map(|_| repeated.timestamp_ms),
            log_start_offset: state.log_start_offset,
            duplicate: true,
        })
    }

    /// Returns the headers' bytes as they will be written, and updates `headers` to match.
    fn stamp(
        &self,
        headers: &mut [Header],
        batches: &[Bytes],
        how: Append,
        log_end_offset: Offset,
    ) -> Result<Vec<StampedHeader>, AppendError> {
        let mut next = log_end_offset;
        let mut stamped = Vec::with_capacity(batches.len());
        for (header, batch) in headers.iter_mut().zip(batches) {
            let mut fixed = [0; HEADER_BYTES];
            fixed.copy_from_slice(&batch[..HEADER_BYTES]);
            let body_bytes = batch.len() - HEADER_BYTES;
            if how.origin.is_copy() {
                let found = header.base_offset;
                // A higher offset is valid, because compaction leaves gaps.
                if found < next {
                    return Err(AppendError::UnexpectedOffset { found, end: next });
                }
                if how.origin == Origin::Mirror {
                    header.stamp(&mut fixed, body_bytes, found, how.leader_epoch, None);
                }
            } else {
                let Append { leader_epoch, log_append_time_ms, .. } = how;
                header.stamp(&mut fixed, body_bytes, next, leader_epoch, log_append_time_ms);
            }
            next = header.next_offset();
            stamped.push(fixed);
        }
        Ok(stamped)
    }

    fn stage(
        &self,
        headers: &[Header],
        batches: &[Bytes],
        how: Append,
    ) -> Result<Staged, AppendError> {
        let mut staged = Staged::default();
        let state = self.state.read();
        for (header, batch) in headers.iter().zip(batches) {
            if !header.has_producer() {
                continue;
            }
            let marker = header
                .is_control()
                .then(|| EndMarker::parse(&batch.slice(HEADER_BYTES..)))
                .flatten();
            if header.leader_epoch < state.mirror.mirrored_below {
                state.producers.stage_mirrored(&mut staged, header, marker, how.now_ms);
            } else {
                state.producers.stage(&mut staged, header, marker, how.origin, how.now_ms)?;
            }
        }
        Ok(staged)
    }

    /// Makes the written batches visible.
    fn publish(
        &self,
        config: &LogConfig,
        segment: &Segment,
        headers: &[Header],
        staged: Staged,
        how: Append,
    ) -> Result<(), LogError> {
        // With unknown producers, a marker may abort a transaction that `stage` did not see. The
        // transaction index is then incomplete.
        if headers.iter().any(Header::is_control) && !self.state.read().producers.is_known() {
            segment.forget_aborts();
        }
        // First, so that no reader finds a transaction ended but missing from the index.
        for txn in &staged.aborted {
            segment.add_aborted(&self.disk, *txn)?;
        }
        let limits = config.index_limits();
        let mut write_indexes = false;
        for header in headers {
            write_indexes |= segment.publish(header, limits);
        }
        {
            // One lock section, so that readers see the new end together with its epochs and
            // producers.
            let state = &mut *self.state.write();
            let start = state.log_end_offset;
            for header in headers {
                // An epoch begins where the log ended, though compaction has removed its first records.
                let end = state.log_end_offset;
                state.epochs.assign(header.leader_epoch, end);
                if state.epochs.begins_at(end) {
                    self.epoch_checkpoint.mark_behind();
                }
                state.log_end_offset = header.next_offset();
            }
            state.active_bytes = segment.size_bytes();
            let end = state.log_end_offset;
            state.arrivals.handle_append(config, start..end, start == segment.base, how);
            let count = state.producers.len();
            state.producers.commit(staged, |former| state.undo.push(start..end, former));
            if state.producers.len() != count {
                self.producer_charges.charge_unowned(&state.producers);
            }
        }
        if write_indexes {
            // Entries that do not fit stay in memory.
            unless_no_space(segment.write_indexes(&self.disk))?;
        }
        Ok(())
    }

    fn roll_if_due(
        &self,
        config: &LogConfig,
        first: &Header,
        last_offset: Offset,
        size: u64,
        now_ms: i64,
    ) -> Result<(), LogError> {
        let (segment, rolled_ms) = {
            let state = self.state.read();
            (Arc::clone(state.active()), state.rolled_ms)
        };
        let first_ms = segment.first_timestamp_ms(&self.disk);
        let first_ms =
            unless_corrupt(&self.disk, first_ms.map_err(|e| segment.blame(&self.disk, e)))?;
        if segment.damage().is_some() {
            return self.roll(self.log_end_offset(), now_ms);
        }
        let held = segment.size_bytes();
        // A new segment would have the same base offset. An empty one therefore takes any append.
        if held == 0 {
            return Ok(());
        }
        // The age follows the records' timestamps. The node's clock applies only if the first batch
        // has none.
        let age_ms = match first_ms.flatten() {
            Some(first_ms) if first_ms >= 0 => first.max_timestamp_ms.saturating_sub(first_ms),
            _ => now_ms - rolled_ms,
        };
        let segment_bytes = self.disk.volume.reserve.lock().limit_segment(config.segment_bytes);
        let due = u64::from(held) + size > u64::from(segment_bytes)
            || age_ms > config.roll_ms() - config.jitter_ms(&self.name, segment.base)
            || segment.indexes_full(config.index_limits())
            || last_offset.since(segment.base) > i64::from(i32::MAX);
        if due { self.roll(self.log_end_offset(), now_ms) } else { Ok(()) }
    }

    /// Closes the active segment and starts one at `base`.
    pub(crate) fn roll(&self, base: Offset, now_ms: i64) -> Result<(), LogError> {
        // It may need more space than a critical section can count on.
        self.segments().write_buffer()?;
        let _critical = self.disk.critical()?;
        let (active, producers) = {
            let state = self.state.read();
            (Arc::clone(state.active()), state.producers.snapshot())
        };
        if active.base == base {
            // It is empty but damaged, and the new segment takes its name.
            active.reset(&self.disk)?;
            self.disk.quarantine(&active.path(Kind::Log))?;
        } else {
            active.finish(&self.disk)?;
        }
        self.snapshots.write(base, producers)?;
        let segment = Arc::new(Segment::empty(&self.disk, &self.name, base));
        segment.file(&self.disk, Kind::Log)?;
        // A roll leaves the syncs to the next flush. Counting the change before the segment is
        // published makes every flush that sees the segment sync its name too.
        self.dir_changes.add();
        let mut state = self.state.write();
        state.segments.pop_if(|last| last.base == base);
        state.segments.push(segment);
        state.active_bytes = 0;
        state.rolled_ms = now_ms;
        Ok(())
    }
}
