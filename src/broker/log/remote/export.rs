//! Reads committed ranges for upload, with everything that a reader or a restore needs beside them.
//!
//! An export takes no lock that an append needs. It reads and checksums each batch once, and a cursor
//! carries the producer state from one range to the next.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset},
    protocol::batch::{Batch, Header, RecordLimits},
};

use super::spare_buffers::SpareBuffers;
use crate::{
    error::{Damage, LogError},
    integrity::verify::Sequence,
    mirror::MirrorEpochs,
    partition::Log,
    producers::Producers,
    read::View,
    segment::{
        AbortedTxn, Kind, Segment, header,
        lookup::{Extent, ReadLimits},
        scan::{Found, Scan, ScanFailure},
    },
};

/// The size of each read while producer state is replayed up to the start of a range.
const REPLAY_BYTES: u32 = 1 << 20;

/// The producer state at the end of an exported range. An export that starts elsewhere, or in another
/// history, ignores it and replays from the nearest snapshot, which may read a whole segment.
#[derive(Debug, Clone, Default)]
pub struct ExportCursor(Option<Position>);

#[derive(Debug, Clone)]
struct Position {
    offset: Offset,
    last_epoch: LeaderEpoch,
    mirror: MirrorEpochs,
    producers: Producers,
}

impl ExportCursor {
    /// The cursor after a range that was exported earlier, perhaps by another leader.
    pub fn resume(
        end: Offset,
        last_epoch: LeaderEpoch,
        producers: &[u8],
        mirror: MirrorEpochs,
    ) -> Result<Self, Damage> {
        let producers = Producers::decode(producers)?;
        Ok(Self(Some(Position { offset: end, last_epoch, mirror, producers })))
    }
}

/// What to export.
#[derive(Debug, Clone)]
pub struct ExportRequest {
    /// The range starts exactly at the start, and ends at or before the end and the last stable offset.
    pub offsets: Range<Offset>,
    /// The first batch is exported even if it is larger.
    pub max_bytes: u32,
    /// For the copy of a log that stays local. The range may then reach the high watermark, has no
    /// producer state, and lists only the transactions that are aborted so far.
    pub is_copy: bool,
    pub now_ms: i64,
    pub buffers: Arc<SpareBuffers>,
}

/// A committed range. Its transactions are decided, unless it is for a copy.
#[derive(Debug, Clone)]
pub struct Exported {
    /// Never empty. It includes the gaps that compaction has left.
    pub offsets: Range<Offset>,
    /// Whole, verified batches as the log has them. The first may start below `offsets`. There are
    /// none if the whole range is a gap.
    pub batches: Bytes,
    /// The largest timestamp for retention, or -1. It exceeds those in the headers if an earlier
    /// release stored a header that understates its records.
    pub newest_ms: i64,
    /// The time by which its records had arrived, if the log knows it.
    pub arrived_ms: Option<i64>,
    /// The aborted transactions that overlap the range, including those with later markers.
    pub aborted: Vec<AbortedTxn>,
    /// The producer state at the range's end, in the format of a snapshot file.
    pub producers: Bytes,
    /// For the export that starts at the range's end.
    pub cursor: ExportCursor,
}

/// Verified batches, and the offset up to which they are complete.
struct Run {
    batches: Bytes,
    headers: Vec<Header>,
    end: Offset,
}

impl Run {
    fn iter(&self) -> impl Iterator<Item = (&Header, Range<usize>)> {
        self.headers.iter().scan(0, |position, header| {
            let start = std::mem::replace(position, *position + header.size_bytes());
            Some((header, start..*position))
        })
    }

    /// Only batches from before this process can have a header that understates their records.
    fn newest_ms(&self, end_at_open: Offset, now_ms: i64) -> i64 {
        let mut newest_ms = -1;
        for (header, bytes) in self.iter() {
            newest_ms = newest_ms.max(header.max_timestamp_ms);
            if header.base_offset < end_at_open
                && let Ok(batch) = Batch::split_from(&mut self.batches.slice(bytes))
            {
                // Consumers cannot read the rest of a malformed batch either.
                drop(batch.scan(RecordLimits::default(), |record| {
                    newest_ms = newest_ms.max(record.timestamp_ms.min(now_ms));
                }));
            }
        }
        newest_ms
    }
}

impl Log {
    /// Exports the next range. `None` if no whole batch qualifies. `high_watermark` must have reached
    /// the start of the leader's epoch, because only then is the last stable offset exact. Blocks.
    ///
    /// Fails like [`Self::read`] if the range's start is deleted, evicted or damaged.
    pub fn export(
        &self,
        request: &ExportRequest,
        cursor: &ExportCursor,
        high_watermark: Offset,
    ) -> Result<Option<Exported>, LogError> {
        let from = request.offsets.start;
        // A copy reaches the high watermark. At the last stable offset, it could have half of a
        // committed transaction whose other half has already replaced older values.
        let unstable =
            self.producers().first_unstable_offset(high_watermark).filter(|_| !request.is_copy);
        let stable = unstable.unwrap_or(high_watermark);
        let until = request.offsets.end.min(stable).min(high_watermark);
        let attempt = |view: &View| {
            self.state.read().check_readable(&self.disk, &self.name, Some(from))?;
            let export = Export { log: self, view };
            let run =
                export.read_run(from..until.min(view.end), request.max_bytes, &request.buffers)?;
            if run.end <= from {
                return Ok(None);
            }
            let exported = export.describe_run(request, run, cursor)?;
            // The transaction indexes and the epochs must be those of the batches.
            let state = self.state.read();
            state.check_readable(&self.disk, &self.name, Some(from))?;
            Ok((state.generation == view.generation).then_some(exported))
        };
        self.with_retries(attempt, None)
    }
}

/// One attempt at an export, on the segments that `view` saw.
struct Export<'a> {
    log: &'a Log,
    view: &'a View,
}

impl Export<'_> {
    fn describe_run(
        &self,
        request: &ExportRequest,
        run: Run,
        cursor: &ExportCursor,
    ) -> Result<Exported, LogError> {
        let offsets = request.offsets.start..run.end;
        let now_ms = request.now_ms;
        let mirror = self.log.mirror_epochs();
        let mut producers = match self.usable(cursor, offsets.start, mirror) {
            _ if request.is_copy => Producers::default(),
            Some(producers) => producers.clone(),
            None => self.replay_to(offsets.start, mirror, now_ms)?,
        };
        if !request.is_copy {
            self.apply_run(&mut producers, &run, mirror, now_ms);
        }
        producers.expire(now_ms, self.log.config().producer_id_expiration_ms);
        let has_transactions = run.headers.iter().any(Header::is_transactional);
        let aborted = self.log.find_aborted(offsets.clone(), has_transactions)?;
        let last_epoch =
            self.log.state.read().epochs.of(run.end.plus(-1)).unwrap_or(LeaderEpoch::NONE);
        let arrived_ms = self.log.state.read().arrivals.known.latest_ms(offsets.clone());
        Ok(Exported {
            arrived_ms,
            newest_ms: run.newest_ms(self.log.end_at_open, now_ms),
            batches: run.batches,
            aborted,
            producers: producers.encode().into(),
            cursor: ExportCursor((!request.is_copy).then_some(Position {
                offset: run.end,
                last_epoch,
                mirror,
                producers,
            })),
            offsets,
        })
    }

    /// The cursor's producers, if they are this log's at `offset`.
    fn usable<'a>(
        &self,
        cursor: &'a ExportCursor,
        offset: Offset,
        mirror: MirrorEpochs,
    ) -> Option<&'a Producers> {
        let at = cursor.0.as_ref().filter(|at| at.offset == offset && at.mirror == mirror)?;
        // Compaction may have removed the marker of an open transaction since.
        let may_be_stale =
            self.log.config().compact && at.producers.first_unstable_offset(offset).is_some();
        // The same epoch before `offset` means the same history up to it.
        (!may_be_stale && self.log.epochs().at(offset.plus(-1)) == Some(at.last_epoch))
            .then_some(&at.producers)
    }

    /// The producer state after the batches that end at or before `offset`.
    fn replay_to(
        &self,
        offset: Offset,
        mirror: MirrorEpochs,
        now_ms: i64,
    ) -> Result<Producers, LogError> {
        let segments = self.view.segments_from(Offset::ZERO);
        let mut earlier = segments.iter().rev().filter(|segment| segment.base <= offset);
        let snapshot = earlier
            .find_map(|segment| Some((segment.base, self.log.snapshots.read(segment.base)?)));
        let (mut at, mut producers) = snapshot.unwrap_or((segments[0].base, Producers::default()));
        // An eviction or deletion may have removed the snapshots.
        self.log.verifier().check_unchanged(&segments[0], segments[0].version())?;
        while at < offset {
            let run = self.read_run(at..offset, REPLAY_BYTES, &SpareBuffers::default())?;
            if run.end <= at {
                break;
            }
            self.apply_run(&mut producers, &run, mirror, now_ms);
            at = run.end;
        }
        Ok(producers)
    }

    fn apply_run(&self, producers: &mut Producers, run: &Run, mirror: MirrorEpochs, now_ms: i64) {
        for (header, bytes) in run.iter().filter(|(header, _)| header.has_producer()) {
            let pressure = self
                .log
                .producers()
                .pressure()
                .filter(|_| !self.log.producers().is_live(header.producer_id));
            producers.apply(header, &run.batches[bytes], mirror, pressure, now_ms);
        }
        producers.high_watermark_moved(run.end);
    }

    /// Reads the whole batches that end within `offsets`, up to `max_bytes` or a damaged segment.
    fn read_run(
        &self,
        offsets: Range<Offset>,
        max_bytes: u32,
        buffers: &SpareBuffers,
    ) -> Result<Run, LogError> {
        // All extents are located first, so that one buffer of the right size takes them.
        let mut extents = Vec::new();
        let mut len_bytes = 0u32;
        let mut from = offsets.start;
        while from < offsets.end
            && let Some((segment, next_base, first)) = self.view.locate(self.log, from)?
        {
            let limits = ReadLimits {
                upper_bound: offsets.end,
                max_bytes: max_bytes.saturating_sub(len_bytes),
                at_least_one: extents.is_empty(),
            };
            let Some(extent) = segment.extent(&*self.log.disk, first.batch, next_base, limits)?
            else {
                break;
            };
            extents.push((segment, extent));
            len_bytes += extent.len_bytes;
            let is_whole = extent.position + extent.len_bytes == segment.size_bytes();
            match next_base
                .filter(|base| is_whole && self.log.segments().damage_at(*base).is_none())
            {
                Some(base) => from = base,
                None => break,
            }
        }
        let mut batches = buffers.take(len_bytes as usize, max_bytes as usize);
        let mut headers = Vec::new();
        let mut rest = &mut batches[..];
        for (segment, extent) in extents {
            let (buffer, later) = rest.split_at_mut(extent.len_bytes as usize);
            self.read_extent(segment, extent, buffer, &mut headers)?;
            rest = later;
        }
        let mut end = headers.last().map_or(offsets.start, Header::next_offset);
        // If no further batch starts within the range, the rest is a gap that belongs to this run.
        // Damaged offsets must not pass for a gap.
        if end < offsets.end && self.log.segments().damage_at(end).is_none() {
            let next = self.view.locate(self.log, end)?.map(|(.., next)| next.batch.base_offset);
            if next.is_none_or(|next| next >= offsets.end) {
                end = offsets.end;
            }
        }
        Ok(Run { batches: batches.into(), headers, end })
    }

    /// Fills `buffer`, and verifies the batches in it rather than in the file.
    fn read_extent(
        &self,
        segment: &Arc<Segment>,
        extent: Extent,
        buffer: &mut [u8],
        headers: &mut Vec<Header>,
    ) -> Result<(), LogError> {
        let disk = &*self.log.disk;
        let start = u64::from(extent.position);
        let expected = self.log.verifier().expected(segment);
        let failed = |failure| segment.scan_failed(disk, failure);
        let read = segment.file(disk, Kind::Log)?.read_at(start, buffer);
        let filled = read.map_err(|error| failed(ScanFailure::Io(error)))?;
        let mut sequence = Sequence::new(segment.base, start);
        let mut at = 0;
        while at < buffer.len() {
            let position = start + at as u64;
            let rest = &buffer[at..filled];
            let checked = header::parse(rest).and_then(|header| {
                header.check_crc(rest.get(..header.size_bytes()).ok_or(Damage::Torn)?)?;
                Ok(header)
            });
            let header =
                checked.map_err(|damage| failed(ScanFailure::Damaged { position, damage }))?;
            sequence.push(&Found { position, header }).map_err(failed)?;
            headers.push(header);
            at += header.size_bytes();
        }
        let bytes = extent.position..extent.position + extent.len_bytes;
        let file = segment.file(disk, Kind::Log)?;
        // No CRC covers the last batch's base offset, so the next header must confirm it.
        let scan = Scan::new(file, bytes.end.into(), expected.size_bytes.into());
        self.log.verifier().confirm_sequence(segment, &expected, sequence, scan, bytes)
    }
}
