//! Verifies batches that come from disk.
//!
//! The CRC covers neither a batch's base offset nor its leader epoch. Usually the neighbouring
//! batches and the log's leader epochs confirm both. If they cannot, because the segment has gaps or
//! they disagree, the segment's digest decides. See src/broker/log/integrity/verification.md.

use std::{cmp::Reverse, ops::Range, sync::Arc};

use ottla_core::{
    base::{DamageBug, LeaderEpoch, Offset},
    protocol::batch::Header,
};

use super::summary::{Digest, batch_hash};
use crate::{
    epochs::LeaderEpochs,
    error::{Damage, LogError},
    fs::{dir::File, disk::Disk},
    invariants::StateLock,
    partition::Log,
    segment::{
        Kind, Segment,
        scan::{Found, Scan, ScanFailure},
    },
};

/// The least distance between two of a segment's partial digests.
const MARK_MIN_BYTES: u32 = 64 << 10;
/// About how many partial digests a large segment keeps.
const MARKS: u32 = 1024;

/// Checks that consecutive batches are in order.
#[derive(Debug, Default)]
pub(crate) struct Sequence {
    /// The end offset of the batches so far.
    pub(crate) end: Option<Offset>,
    has_gap: bool,
    /// The first and the last batch of each leader epoch.
    epochs: Vec<[Found; 2]>,
}

impl Sequence {
    /// For a walk from `position` of the segment at `base`.
    pub(crate) fn new(base: Offset, position: u64) -> Self {
        // Within a segment, the offset of the first batch is not known in advance.
        Self { end: (position == 0).then_some(base), ..Self::default() }
    }

    pub(crate) fn push(&mut self, batch: &Found) -> Result<(), ScanFailure> {
        let found = batch.header.base_offset;
        let expected = self.end.unwrap_or(found);
        if found < expected {
            let damage = Damage::Offset { found, expected };
            return Err(ScanFailure::Damaged { position: batch.position, damage });
        }
        self.end = Some(batch.header.next_offset());
        self.has_gap |= found > expected;
        match self.epochs.last_mut() {
            Some([_, last]) if last.header.leader_epoch == batch.header.leader_epoch => {
                *last = *batch;
            }
            _ => self.epochs.push([*batch; 2]),
        }
        Ok(())
    }

    /// Compares the epochs with `epoch_at`. Those that it does not know must not decrease.
    pub(crate) fn check_epochs(
        &self,
        epoch_at: impl Fn(Offset) -> Option<LeaderEpoch>,
    ) -> Result<(), ScanFailure> {
        let mut expected = LeaderEpoch::NONE;
        for &Found { position, header } in self.epochs.iter().flatten() {
            let found = header.leader_epoch;
            expected = epoch_at(header.last_offset()).unwrap_or(found.max(expected));
            if found != expected {
                let damage = Damage::Epoch { found, expected };
                return Err(ScanFailure::Damaged { position, damage });
            }
        }
        Ok(())
    }

    /// Checks the end offset, after the last batch of a segment of `size_bytes`.
    pub(crate) fn check_end(
        &self,
        size_bytes: u32,
        end: Option<Offset>,
    ) -> Result<(), ScanFailure> {
        let damage = match self.end.zip(end) {
            Some((end, flushed)) if end < flushed => Damage::Short { end, flushed },
            Some((expected, found)) if found < expected => Damage::Offset { found, expected },
            _ => return Ok(()),
        };
        Err(ScanFailure::Damaged { position: size_bytes.into(), damage })
    }
}

/// What a segment had to contain at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Expected {
    pub(crate) version: Option<u32>,
    pub(crate) size_bytes: u32,
    pub(crate) digest: Option<Digest>,
    pub(crate) max_timestamp: Option<(i64, Offset)>,
    end: Option<Offset>,
    has_gaps: bool,
}

/// What [`Verifier::verify`] learned about the batches.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Verified {
    pub(crate) end: Offset,
    pub(crate) has_transactions: bool,
}

/// Reads the batches of a segment, and compares them with the log's state.
pub(crate) struct Verifier<'a> {
    state: &'a StateLock,
    epochs: LeaderEpochs<'a>,
    disk: &'a Disk,
    name: &'a Arc<str>,
}

impl Log {
    pub(crate) fn verifier(&self) -> Verifier<'_> {
        Verifier { state: &self.state, epochs: self.epochs(), disk: &self.disk, name: &self.name }
    }
}

impl Verifier<'_> {
    /// Verifies the whole batches in `bytes`. The caller marks damage, because only it can tell
    /// whether the log was truncated after it located them.
    pub(crate) fn verify(
        &self,
        segment: &Segment,
        bytes: Range<u32>,
    ) -> Result<Verified, LogError> {
        segment.check_intact()?;
        let expected = self.expected(segment);
        let failed = |failure| segment.scan_failed(self.disk, failure);
        let file = segment.file(self.disk, Kind::Log)?;
        // The scan extends beyond `bytes`, because `confirm_sequence` needs the next header.
        let mut scan = Scan::new(file, bytes.start.into(), expected.size_bytes.into());
        scan.limit_read_ahead(bytes.end.into());
        let mut sequence = Sequence::new(segment.base, bytes.start.into());
        let mut verified = Verified::default();
        let is_skipped = DamageBug::ServeUnverified.is_planted();
        while scan.position() < bytes.end.into() {
            let found = if is_skipped { scan.next().transpose() } else { scan.next_checked() };
            let Some(found) = found.map_err(failed)? else { break };
            sequence.push(&found).map_err(failed)?;
            verified.end = found.header.next_offset();
            verified.has_transactions |= found.header.is_transactional();
        }
        if is_skipped {
            return Ok(verified);
        }
        self.confirm_sequence(segment, &expected, sequence, scan, bytes).map(|()| verified)
    }

    /// Confirms the offsets and leader epochs of the batches in `bytes`. `scan` is at their end.
    pub(crate) fn confirm_sequence(
        &self,
        segment: &Segment,
        expected: &Expected,
        mut sequence: Sequence,
        mut scan: Scan,
        bytes: Range<u32>,
    ) -> Result<(), LogError> {
        let failed = |failure| segment.scan_failed(self.disk, failure);
        // Only what follows the last batch can confirm its base offset.
        let followed = match scan.next() {
            Some(next) => next.and_then(|next| sequence.push(&next)),
            None => sequence.check_end(expected.size_bytes, expected.end),
        };
        followed.map_err(failed)?;
        let epochs = self.check_epochs(&sequence);
        // The digest costs a walk over more headers, so it is used only if the cheap checks cannot
        // decide. It overrules the log's leader epochs, which may be the damaged side.
        if expected.digest.is_none() {
            epochs.map_err(failed)?;
        } else if expected.has_gaps
            || sequence.has_gap
            || epochs.is_err()
            || !segment.is_identified(self.disk)
        {
            segment.check_digest(self.disk, bytes)?;
        }
        Ok(())
    }

    pub(crate) fn expected(&self, segment: &Segment) -> Expected {
        let log = self.state.read();
        let next = log.segments.get(log.segment_at(segment.base) + 1);
        let state = segment.state.lock();
        Expected {
            version: state.version(),
            size_bytes: state.size_bytes,
            digest: state.has_digest().then_some(state.digest),
            max_timestamp: state.max_timestamp,
            // Rolls and compaction leave no gap between segments. Only a summary can vouch for one.
            end: next.filter(|_| !state.has_digest()).map(|next| next.base).or(state.end),
            has_gaps: state.has_gaps,
        }
    }

    fn check_epochs(&self, sequence: &Sequence) -> Result<(), ScanFailure> {
        sequence.check_epochs(|offset| self.epochs.at(offset))
    }

    /// Fails with `Closed` if the segment has left the log, or has changed since `version`.
    pub(crate) fn check_unchanged(
        &self,
        segment: &Segment,
        version: Option<u32>,
    ) -> Result<(), LogError> {
        let state = self.state.read();
        let is_held =
            !state.closed && state.segments[state.segment_at(segment.base)].id == segment.id;
        if is_held && version.is_some() && version == segment.version() {
            return Ok(());
        }
        Err(LogError::Closed(Arc::clone(self.name)))
    }

    /// Whether the time index of a closed segment does not end with its largest timestamp.
    pub(crate) fn has_short_time_index(&self, segment: &Segment) -> bool {
        let is_closed = segment.base < self.state.read().active().base;
        let state = segment.state.lock();
        let last_ms = state.times.last().map(|entry| entry.timestamp_ms);
        is_closed && last_ms != state.max_timestamp.map(|(max_ms, _)| max_ms)
    }

    /// The segment's first batch from `from` on that has a timestamp of at least `timestamp_ms`.
    pub(crate) fn find_timestamp(
        &self,
        segment: &Segment,
        timestamp_ms: i64,
        from: Offset,
    ) -> Result<Option<Found>, LogError> {
        segment.check_intact()?;
        let from = from.max(segment.offset_before(self.disk, timestamp_ms)?);
        self.find_verified(segment, from, |header| header.max_timestamp_ms >= timestamp_ms)
    }

    /// The first matching batch from `from` on. Verifies it and the batches that it passes.
    pub(crate) fn find_verified(
        &self,
        segment: &Segment,
        from: Offset,
        matches: impl Fn(&Header) -> bool,
    ) -> Result<Option<Found>, LogError> {
        let scan = segment.seek_offset(self.disk, from)?;
        let start = scan.position() as u32;
        let matches = |batch: &Found| batch.header.last_offset() >= from && matches(&batch.header);
        let found = segment.find(self.disk, scan, matches)?;
        self.verify(segment, start..found.map_or_else(|| segment.size_bytes(), |it| it.end()))?;
        Ok(found)
    }

    /// The timestamp and base offset of the first batch with the largest timestamp, among the
    /// segment's non-empty batches that start in `range`. `max_ms` is the segment's maximum.
    pub(crate) fn newest_in(
        &self,
        segment: &Segment,
        max_ms: i64,
        range: &Range<Offset>,
    ) -> Result<Option<(i64, Reverse<Offset>)>, LogError> {
        let rank = |found: &Found| {
            let Header { count, base_offset, max_timestamp_ms, .. } = found.header;
            let counts = count > 0 && range.contains(&base_offset);
            counts.then_some((max_timestamp_ms, Reverse(base_offset)))
        };
        if let Some(newest) =
            self.find_timestamp(segment, max_ms, segment.base)?.as_ref().and_then(rank)
        {
            return Ok(Some(newest));
        }
        // The segment's newest batch is deleted, emptied or not committed yet.
        let Some(first) = self.find_verified(segment, range.start, |_| true)? else {
            return Ok(None);
        };
        let mut position = first.position;
        // With rising timestamps, the last batch in range lets the time index skip nearly all others.
        let last = self.find_verified(segment, range.end.plus(-1), |_| true)?;
        if let Some((at_least_ms, _)) = last.as_ref().and_then(rank)
            && let Some(found) = self.find_timestamp(segment, at_least_ms, segment.base)?
        {
            position = position.max(found.position);
        }
        self.verify(segment, position as u32..last.map_or(segment.size_bytes(), |it| it.end()))?;
        let mut newest = None;
        for found in segment.scan(self.disk, position as u32)? {
            let found = found.map_err(|e| segment.scan_failed(self.disk, e))?;
            if found.header.base_offset >= range.end {
                break;
            }
            newest = newest.max(rank(&found));
        }
        Ok(newest)
    }
}

impl Segment {
    /// Whether the file has had the segment's largest timestamp in its place. A file of another log
    /// can have the right size, offsets and epochs, but rarely that.
    fn is_identified(&self, disk: &Disk) -> bool {
        if self.state.lock().is_identified {
            return true;
        }
        let is_identified = self.max_timestamp().is_none_or(|(timestamp_ms, offset)| {
            let found = self.locate(disk, offset).ok().flatten();
            found.is_some_and(|found| found.header.max_timestamp_ms == timestamp_ms)
        });
        self.state.lock().is_identified = is_identified;
        is_identified
    }

    /// Compares the headers around `bytes` with the digest. The first call walks the whole segment
    /// and keeps partial digests, so later calls walk only between the nearest two.
    fn check_digest(&self, disk: &Disk, bytes: Range<u32>) -> Result<(), LogError> {
        let _walking = self.walking.lock();
        let (version, spacing, (start, mut digest), (end, expected)) = {
            let state = self.state.lock();
            if !state.has_digest() {
                return Err(LogError::Closed(Arc::clone(&self.log)));
            }
            let before = state.marks.range(..=bytes.start).next_back();
            let after = state.marks.range(bytes.end..).next();
            let [before, after] = [before, after].map(|mark| mark.map(|(at, sum)| (*at, *sum)));
            let spacing = MARK_MIN_BYTES.max(state.size_bytes / MARKS);
            let whole = (state.size_bytes, state.digest);
            (state.version(), spacing, before.unwrap_or_default(), after.unwrap_or(whole))
        };
        // The new marks come from the file, so they are kept only if the whole walk matches.
        let mut marks = Vec::new();
        let mut marked = start;
        for found in Scan::new(self.file(disk, Kind::Log)?, start.into(), end.into()) {
            let found = found.map_err(|failure| self.scan_failed(disk, failure))?;
            if found.position as u32 - marked >= spacing {
                marked = found.position as u32;
                marks.push((marked, digest));
            }
            digest += batch_hash(found.position, &found.header);
        }
        compare_digests(start, digest, expected).map_err(|it| self.scan_failed(disk, it))?;
        let mut state = self.state.lock();
        // After a truncation, their positions may belong to other batches.
        if state.version() == version {
            state.marks.extend(marks);
        }
        Ok(())
    }
}

fn compare_digests(position: u32, computed: Digest, stored: Digest) -> Result<(), ScanFailure> {
    if computed == stored {
        return Ok(());
    }
    let damage = Damage::Crc { stored: stored.0 as u32, computed: computed.0 as u32 };
    Err(ScanFailure::Damaged { position: position.into(), damage })
}

/// A walk to the end of a segment that marks any damage. Offsets and leader epochs are certain only
/// once it has returned `None`. After a concurrent truncation or removal, its errors are `Closed`.
#[derive(Debug)]
pub(crate) struct VerifiedScan {
    scan: Scan,
    pub(crate) segment: Arc<Segment>,
    pub(crate) expected: Expected,
    pub(crate) sequence: Sequence,
    /// `None` unless the walk started at the first batch.
    digest: Option<Digest>,
}

impl VerifiedScan {
    /// A walk over all batches of a segment, for compaction. Also verifies the transaction index.
    pub(crate) fn open_with_aborts(log: &Log, segment: &Arc<Segment>) -> Result<Self, LogError> {
        if segment.aborted(&log.disk).is_err() {
            log.rebuild_derived(segment)?;
        }
        Self::open(log, segment)
    }

    pub(crate) fn open(log: &Log, segment: &Arc<Segment>) -> Result<Self, LogError> {
        segment.check_intact()?;
        let expected = log.verifier().expected(segment);
        Ok(Self::new(segment, expected, segment.file(&log.disk, Kind::Log)?, 0))
    }

    pub(crate) fn new(
        segment: &Arc<Segment>,
        expected: Expected,
        file: Arc<dyn File>,
        position: u64,
    ) -> Self {
        Self {
            scan: Scan::new(file, position, expected.size_bytes.into()),
            segment: Arc::clone(segment),
            expected,
            sequence: Sequence::new(segment.base, position),
            digest: (position == 0).then(Digest::default),
        }
    }

    /// Includes the batches that were appended since the walk started.
    pub(crate) fn extend(&mut self, log: &Log) -> Result<(), LogError> {
        let expected = log.verifier().expected(&self.segment);
        // After `expected`, so that it cannot describe the segment after a truncation.
        log.verifier().check_unchanged(&self.segment, self.expected.version)?;
        let file = self.segment.file(&log.disk, Kind::Log)?;
        self.scan = Scan::new(file, self.scan.position(), expected.size_bytes.into());
        self.expected = expected;
        Ok(())
    }

    pub(crate) fn next_batch(&mut self, log: &Log) -> Result<Option<(Found, &[u8])>, LogError> {
        let Self { scan, segment, expected, sequence, digest } = self;
        let next = scan.next_batch().and_then(|next| {
            if let Some((found, _)) = &next {
                sequence.push(found)?;
                *digest = digest.map(|sum| sum + batch_hash(found.position, &found.header));
                return Ok(next);
            }
            sequence.check_end(expected.size_bytes, expected.end)?;
            match (*digest, expected.digest) {
                (Some(computed), Some(stored)) => compare_digests(0, computed, stored)?,
                (None, Some(_)) => {}
                (_, None) => log.verifier().check_epochs(sequence)?,
            }
            Ok(None)
        });
        next.or_else(|failure| {
            // A concurrent truncation looks like damage, so it is ruled out before the mark.
            log.verifier().check_unchanged(segment, expected.version)?;
            Err(segment.blame(&log.disk, segment.scan_failed(&log.disk, failure)))
        })
    }
}
