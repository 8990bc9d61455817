//! Replaces a damaged segment by its own intact batches and those of another replica.
//!
//! The new segment is written to `.patch` files without the log's locks, and is swapped in like a
//! compacted one.
//!
//! Invariants: it covers the same offsets in the same leader epochs. A crash leaves either the damaged
//! segment or the whole new one.

mod copy;
mod live;
mod salvage;
pub(crate) mod survey;

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset},
    protocol::batch::{Batch, BatchBuilder, BatchOptions, Header},
};

pub use self::live::{LiveRecords, LiveScan};
use self::{
    copy::Original,
    survey::{Run, Survey},
};
use super::{
    summary::{Digest, batch_hash},
    suspect::SuspectFile,
};
use crate::{
    cleanup::{clean::Outcome, output::Output, swap::PATCH},
    epochs::Epochs,
    error::{Damage, LogError, Operation},
    partition::Log,
    producers::{ActiveProducer, Producers, replay::Replay},
    segment::{AbortedTxn, Kind, Segment, header},
};

/// Free space is checked again after this many bytes.
const RESERVE_BYTES: u64 = 1 << 20;
const SEGMENT_MAX_BYTES: u64 = i32::MAX as u64;

/// Why a patch cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum PatchError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("the damaged range was truncated, deleted or repaired meanwhile")]
    Outdated,
    #[error("another repair of the log is in progress")]
    Busy,
    #[error("the copy does not fit this log: {0}")]
    Invalid(#[from] Damage),
    #[error("{location} has only {usable_bytes} bytes available; free some space for the repair")]
    NoSpace { location: String, usable_bytes: u64 },
    #[error("the copy exceeds the maximum segment size; it may fit once its source is compacted")]
    TooLarge,
    #[error("the transactions in the range depend on an earlier damaged range; resolve that first")]
    EarlierDamage,
    #[error("the copy in the object store is compacted differently")]
    Differs,
}

/// Whether a [`Patch`] of the log exists.
#[derive(Debug, Default)]
pub(crate) struct PatchFlag(AtomicBool);

/// A replacement for one damaged segment. All calls block. Dropping it abandons the replacement.
pub struct Patch {
    log: Arc<Log>,
    old: Arc<Segment>,
    /// The base offset of the next segment.
    end: Offset,
    file: Arc<SuspectFile>,
    runs: Vec<Run>,
    /// The old file supplies the batches below this offset, and those from `missing.end` on.
    prefix_end: Offset,
    /// The offsets from `prefix_end` to here are below the log start offset, and are not copied.
    deleted_end: Offset,
    missing: Range<Offset>,
    epochs: Epochs,
    now_ms: i64,
    /// Created with the first batch, so that a failed search for a source writes nothing.
    output: Option<Output>,
    written_end: Offset,
    written_bytes: u64,
    reserved_bytes: u64,
    /// The state at `written_end`.
    producers: Producers,
    starts_in_transaction: bool,
    aborted: Vec<AbortedTxn>,
    /// The digest of the written batches.
    digest: Digest,
    /// Set if the new segment must equal the old one.
    original: Option<Original>,
}

impl Patch {
    /// Starts to replace one of the log's damaged ranges. Reads the damaged file, and makes its
    /// intact parts readable.
    pub fn begin(log: &Arc<Log>, range: Range<Offset>, now_ms: i64) -> Result<Self, PatchError> {
        let files = log.lock_files();
        let (old, end) = Self::seal_damaged(log, range.start, now_ms)?;
        let mut replay = Replay::new(log, log.snapshots.list()?);
        replay.advance_to(old.base)?;
        let producers = replay.producers;
        let epochs = log.state.read().epochs.clone();
        // The survey reads the whole file, so it runs without the lock. `place` detects a change.
        drop(files);
        let Survey { file, intact_parts, runs, missing } = Survey::read(log, &old, end)?;
        old.state.lock().intact_parts = intact_parts;
        if log.patching.0.swap(true, Ordering::AcqRel) {
            return Err(PatchError::Busy);
        }
        // Nothing may fail from here on: only dropping the `Patch` clears `patching`.
        let deleted_end = log.log_start_offset().clamp(missing.start, missing.end);
        Ok(Self {
            log: Arc::clone(log),
            written_end: old.base,
            old,
            end,
            file,
            runs,
            prefix_end: missing.start,
            deleted_end,
            missing: deleted_end..missing.end,
            epochs,
            now_ms,
            output: None,
            written_bytes: 0,
            reserved_bytes: 0,
            starts_in_transaction: producers.first_unstable_offset(end).is_some(),
            producers,
            aborted: Vec::new(),
            digest: Digest::default(),
            original: None,
        })
    }

    /// Closes and flushes the damaged segment at `offset`, and records its damage in the manifest.
    fn seal_damaged(
        log: &Log,
        offset: Offset,
        now_ms: i64,
    ) -> Result<(Arc<Segment>, Offset), PatchError> {
        let appender = log.appender();
        log.check_open()?;
        let state = log.state.read();
        let span = state.spans().find(|(it, end)| (it.base..*end).contains(&offset));
        let (old, end) =
            span.filter(|(it, _)| it.damage().is_some()).ok_or(PatchError::Outdated)?;
        let is_active = Arc::ptr_eq(old, state.active());
        let old = Arc::clone(old);
        drop(state);
        // Only a closed segment can be swapped. Appends continue in the new one.
        if is_active {
            appender.roll(end, now_ms)?;
        }
        drop(appender);
        log.manifest.mark_stale();
        log.flush()?;
        Ok((old, end))
    }

    /// The offsets that are still needed from another replica.
    pub fn missing(&self) -> Range<Offset> {
        self.missing.clone()
    }

    /// Adds ascending batches of another replica, and skips those outside [`Self::missing`]. After
    /// [`PatchError::Invalid`], none was added and the patch remains usable.
    pub fn append(&mut self, batches: &[Bytes]) -> Result<(), PatchError> {
        // All batches are validated before the first is written, so a bad one adds nothing.
        let mut accepted = Vec::new();
        let mut expected = self.written_end.max(self.prefix_end);
        for bytes in batches {
            let header = header::parse(bytes)?;
            let (found, next) = (header.base_offset, header.next_offset());
            if header.size_bytes() != bytes.len() {
                return Err(Damage::Torn.into());
            }
            header.check_crc(bytes).map_err(Damage::from)?;
            // Replicas roll at different offsets, so the source's empty batches need not fit here.
            let is_padding = header.count == 0 && (found < expected || next > self.missing.end);
            if next <= self.missing.start
                || found >= self.missing.end
                || is_padding
                || (found < self.old.base && self.starts_in_compacted_batch())
                || self.was_compacted_away(&header, expected)
            {
                continue;
            }
            if found < expected {
                return Err(Damage::Offset { found, expected }.into());
            }
            if next > self.missing.end {
                return Err(Damage::Offset { found: self.missing.end, expected: next }.into());
            }
            self.epochs.check(&header)?;
            accepted.push((found, bytes.clone()));
            expected = next;
        }
        for (base_offset, bytes) in accepted {
            self.copy_own(self.written_end..self.prefix_end)?;
            self.close_deleted(base_offset)?;
            self.write(bytes)?;
        }
        Ok(())
    }

    /// A follower that copies a compacted log from its start can begin within a removed batch.
    fn starts_in_compacted_batch(&self) -> bool {
        self.log.config().compact && self.old.base <= self.log.log_start_offset()
    }

    /// A follower that copies a compacted log starts a new epoch before the gap that precedes its first
    /// batch. A source that has compacted less can have batches of an earlier epoch in that gap.
    fn was_compacted_away(&self, header: &Header, written_end: Offset) -> bool {
        let entry = self.epochs.all().iter().rfind(|it| it.start_offset <= header.base_offset);
        let summary = || self.old.summary().filter(|summary| summary.end == self.end);
        entry.is_some_and(|entry| {
            header.leader_epoch < entry.epoch && written_end <= entry.start_offset
        }) && summary().map_or(self.log.config().compact, |summary| summary.has_gaps)
    }

    /// Swaps the new segment in and quarantines the damaged file. The caller asserts that the rest of
    /// [`Self::missing`] has no batches.
    pub fn commit(mut self) -> Result<(), PatchError> {
        self.copy_own(self.written_end..self.prefix_end)?;
        self.close_deleted(self.missing.end)?;
        self.copy_own(self.missing.end..self.end)?;
        // After a crash, the last batch shows which range the swap replaces.
        self.pad_to(self.end)?;
        if self.original.as_ref().is_some_and(|original| original.digest != self.digest) {
            return Err(PatchError::Differs);
        }
        let output = self.output.take().expect("a damaged range is not empty");
        let (fresh, files) = output.finish(&self.aborted)?;
        if !self.producers.is_known() {
            // Without the open transactions at its start, the new index may lack entries.
            fresh.forget_aborts();
        }
        let log = &*self.log;
        let base = self.old.base;
        if self.starts_in_transaction && log.config().compact {
            // The source may have removed the transaction's marker.
            log.lock_files().remove_snapshots_up_to(base)?;
        }
        let locked = log.lock_files();
        // The lock excludes truncations and removals, so the index stays valid until the swap.
        let at = self.place()?;
        let _critical = log.disk.critical()?;
        // The journal has batches of the old file, which must not be replayed into the new one.
        log.disk.discard_journaled(&log.name, self.end, || Ok(()))?;
        // The source may have compacted less.
        log.disk.lower(&log.disk.cleaner_points, &log.key, base)?;
        self.invalidate_later_aborts(at)?;
        locked.swap_segments(at..at + 1, (fresh, files), PATCH)?;
        // The damage may have left the producer state unknown.
        locked.restore_producers()?;
        log.disk.report_damage(&log.name);
        Ok(())
    }

    /// A source that has compacted less can supply records of an aborted transaction that this log's
    /// later snapshots and transaction indexes do not know. Those are then derived again.
    fn invalidate_later_aborts(&self, at: usize) -> Result<(), LogError> {
        let log = &self.log;
        let stored = log.snapshots.read(self.end);
        let is_known = |producer: &ActiveProducer| {
            let known =
                stored.as_ref().and_then(|it| it.find(producer.producer_id)?.txn_first_offset);
            producer.txn_first_offset.is_none_or(|first| known.is_some_and(|known| known <= first))
        };
        if !self.may_have_gaps() || self.producers.active().iter().all(is_known) {
            return Ok(());
        }
        log.snapshots.remove(|offset| offset >= self.end)?;
        log.state.read().segments[at + 1..].iter().for_each(|later| later.forget_aborts());
        log.write_manifest()
    }

    fn may_have_gaps(&self) -> bool {
        self.log.config().compact || self.old.summary().is_some_and(|summary| summary.has_gaps)
    }

    /// The index of the damaged segment. A truncation within it replaces it by another.
    fn place(&self) -> Result<usize, PatchError> {
        self.log.check_open()?;
        let state = self.log.state.read();
        let at = state.segments.iter().position(|segment| Arc::ptr_eq(segment, &self.old));
        at.ok_or(PatchError::Outdated)
    }

    /// Copies the old file's intact batches whose last offset is in `offsets`.
    fn copy_own(&mut self, offsets: Range<Offset>) -> Result<(), PatchError> {
        for run in self.runs_in(&offsets) {
            let mut scan = self.file.scan(run.bytes);
            while let Some((found, bytes)) =
                scan.next_batch().map_err(|e| e.into_error(&self.log.disk, &self.file.path))?
            {
                let header = found.header;
                if offsets.contains(&header.last_offset()) && header.base_offset >= self.written_end
                {
                    self.write(Bytes::copy_from_slice(bytes))?;
                }
            }
        }
        Ok(())
    }

    fn runs_in(&self, offsets: &Range<Offset>) -> Vec<Run> {
        let overlaps =
            |run: &&Run| run.offsets.start.max(offsets.start) < run.offsets.end.min(offsets.end);
        self.runs.iter().filter(overlaps).cloned().collect()
    }

    /// Ends a gap with an empty batch, as compaction does at the end of a segment.
    fn pad_to(&mut self, end: Offset) -> Result<(), PatchError> {
        if self.written_end >= end {
            return Ok(());
        }
        let empty = BatchBuilder::new(BatchOptions::default()).build();
        self.write_at(end.plus(-1), empty.expect("only compression can fail").bytes())
    }

    /// Writes a batch that was created here.
    fn write_at(&mut self, offset: Offset, batch: &[u8]) -> Result<(), PatchError> {
        let mut header = header::parse(batch)?;
        // Offsets below the log start have no epoch. That of a later batch must not be lower.
        let oldest = self.epochs.all().first().map_or(LeaderEpoch(0), |first| first.epoch);
        let later = self.runs.iter().find(|run| run.offsets.start > offset);
        let later = later.and_then(|run| self.file.scan(run.bytes.clone()).next()?.ok());
        let oldest = later.map_or(oldest, |found| oldest.min(found.header.leader_epoch));
        header.base_offset = offset;
        header.leader_epoch = self.epochs.of(offset).unwrap_or(oldest);
        // The CRC covers neither field, so it stays valid.
        let fixed = header.encode();
        self.write([&fixed[..], &batch[fixed.len()..]].concat().into())
    }

    fn write(&mut self, mut bytes: Bytes) -> Result<(), PatchError> {
        let position = self.written_bytes;
        self.reserve(bytes.len() as u64)?;
        let log = &self.log;
        let batch = Batch::split_from(&mut bytes).map_err(Damage::from)?;
        if self.output.is_none() {
            self.output = Output::begin_as(log, self.old.base, &log.config(), PATCH)?;
        }
        self.output.as_mut().ok_or(PatchError::Outdated)?.take(&batch, Outcome::Kept)?;
        let header = batch.header();
        let mirror = log.mirror_epochs();
        self.aborted.extend(self.producers.apply(header, batch.bytes(), mirror, None, self.now_ms));
        self.written_end = header.next_offset();
        self.digest += batch_hash(position, header);
        self.producers.high_watermark_moved(self.written_end);
        self.missing.start = self.written_end.clamp(self.missing.start, self.missing.end);
        Ok(())
    }

    /// Stops the patch early if its output will not fit.
    fn reserve(&mut self, bytes: u64) -> Result<(), PatchError> {
        self.written_bytes += bytes;
        if self.written_bytes > SEGMENT_MAX_BYTES {
            return Err(PatchError::TooLarge);
        }
        if self.written_bytes <= self.reserved_bytes {
            return Ok(());
        }
        // Also a chance to stop early if the segment has left the log.
        self.place()?;
        let disk = &self.log.disk;
        let usable_bytes = self.log.usable_bytes()?;
        let expected_bytes = self.file.len.saturating_sub(self.written_bytes);
        // The last two terms are for the output's buffer and its indexes.
        if usable_bytes < bytes + expected_bytes + 3 * RESERVE_BYTES + self.written_bytes / 64 {
            return Err(PatchError::NoSpace { location: disk.location(), usable_bytes });
        }
        self.reserved_bytes = self.written_bytes + RESERVE_BYTES;
        Ok(())
    }
}

impl Drop for Patch {
    fn drop(&mut self) {
        let log = &self.log;
        let files = (self.written_bytes > 0).then(|| log.lock_files());
        // The name of a closed log may belong to another log. After a commit, no file is left.
        if files.is_some() && log.check_open().is_ok() {
            for file in Kind::ALL.map(|kind| self.old.path(kind) + PATCH) {
                // A failure takes the directory offline, which logs it.
                drop(log.disk.run(Operation::Remove, &file, |dir| dir.remove_file(&file)));
            }
        }
        // Last, because the next patch may use the same file names.
        log.patching.0.store(false, Ordering::Release);
    }
}
