//! Verifies one whole segment of an open log, rebuilds its derived files if they are wrong, and gives
//! it a summary if it has none.
//!
//! The segment is read without a lock. Only a change takes the log's writer lock, to include the
//! newest appends. Files are replaced atomically, so a crash leaves the old or the new one.

use std::{sync::Arc, time::Duration};

use ottla_core::base::Offset;

use super::{
    derived::{AbortReplay, IndexCheck},
    verify::VerifiedScan,
};
use crate::{
    error::LogError,
    fs::dir::read_exact_at,
    partition::Log,
    producers::Producers,
    segment::{
        Kind, Segment,
        index::{IndexEntry, OffsetEntry, TimeEntry},
        txn_index::{self, Trust, TxnIndex},
    },
};

/// A move between log directories reads while it holds the writer lock, so the wait needs a limit.
const WRITER_WAIT: Duration = Duration::from_secs(2);
const CAUSE: &str = "it was missing, unreadable or did not match its segment";

/// See the module.
#[derive(Debug)]
pub(crate) struct Audit {
    pub(crate) scan: VerifiedScan,
    indexes: IndexCheck,
    /// Only if the transaction index is not verified.
    aborts: Option<AbortReplay>,
    /// Whether `aborts` started with all open transactions.
    knows_open_transactions: bool,
}

impl Audit {
    /// Reads the derived files from the disk. `open` starts the walk over the batches.
    pub(crate) fn begin(
        log: &Log,
        segment: &Arc<Segment>,
        open: impl FnOnce() -> Result<VerifiedScan, LogError>,
    ) -> Result<Self, LogError> {
        let state = segment.state.lock();
        let version = state.version();
        let (offsets, times) = (state.offsets.written(), state.times.written());
        let TxnIndex { count, digest, trust, .. } = state.txns;
        drop(state);
        let read = |kind, entries: u32, entry_bytes: usize| {
            let mut bytes = vec![0; entries as usize * entry_bytes];
            if entries == 0 {
                return Ok(Some(bytes));
            }
            let Ok(file) = segment.open_uncached(&log.disk, kind)? else { return Ok(None) };
            let read = read_exact_at(&*file, 0, &mut bytes);
            segment.read_derived(&log.disk, kind, read.map(|()| bytes))
        };
        let files = [
            read(Kind::Index, offsets, OffsetEntry::BYTES)?,
            read(Kind::TimeIndex, times, TimeEntry::BYTES)?,
        ];
        let stored = read(Kind::TxnIndex, count, txn_index::ENTRY_BYTES)?;
        let stored = stored.and_then(|bytes| txn_index::decode(&bytes));
        if stored.is_none_or(|entries| {
            trust == Trust::Verified && txn_index::digest(0, &entries) != digest
        }) {
            segment.reject_derived(Kind::TxnIndex, version);
        }
        // After the files, so that it includes the batches of all their entries.
        let scan = open()?;
        log.verifier().check_unchanged(segment, version)?;
        let snapshot = (!segment.has_verified_aborts()).then(|| log.snapshots.read(segment.base));
        let empty = Segment::empty(&log.disk, &log.name, segment.base);
        Ok(Self {
            scan,
            indexes: IndexCheck::new(empty, log.config().index_limits(), files),
            knows_open_transactions: matches!(snapshot, Some(Some(_))),
            aborts: snapshot.map(|snapshot| match snapshot {
                Some(producers) => AbortReplay::from_snapshot(producers, segment.base),
                None => AbortReplay::after(Producers::default()),
            }),
        })
    }

    /// Verifies the next batch and returns its size, or `None` at the end.
    pub(crate) fn step(&mut self, log: &Log) -> Result<Option<usize>, LogError> {
        let Some((found, batch)) = self.scan.next_batch(log)? else { return Ok(None) };
        self.indexes.push(&found);
        if let Some(aborts) = &mut self.aborts {
            aborts.push(&found.header, batch);
        }
        Ok(Some(batch.len()))
    }

    /// Verifies the remaining batches and applies the result.
    pub(crate) fn finish(mut self, log: &Log) -> Result<(), LogError> {
        while self.step(log)?.is_some() {}
        let segment = Arc::clone(&self.scan.segment);
        let expected = self.scan.expected;
        let lacks_index = expected.digest.is_none()
            && self.indexes.needs_offset_index()
            && segment.state.lock().offsets.len() == 0;
        let is_max_wrong = expected.max_timestamp != self.indexes.rebuilt.max_timestamp()
            || log.verifier().has_short_time_index(&segment);
        let wrong = self.indexes.wrong_index().or(lacks_index.then_some(Kind::Index));
        if let Some(kind) = wrong.or(is_max_wrong.then_some(Kind::TimeIndex)) {
            segment.reject_derived(kind, expected.version);
        }
        // Nothing needs to change, so the audit of a healthy segment never blocks an append.
        if expected.digest.is_some() && self.aborts.is_none() && !segment.has_bad_index() {
            return Ok(());
        }
        // The first catch-up reads most new batches without the lock, so appends wait only for
        // those that arrive during it.
        self.catch_up(log)?;
        let writer = log.try_appender(WRITER_WAIT);
        let writer = writer.ok_or_else(|| LogError::Closed(Arc::clone(&log.name)))?;
        self.catch_up(log)?;
        // An abort marker may end a transaction that started in an earlier segment.
        let is_usable =
            |replay: &AbortReplay| self.knows_open_transactions || !replay.has_abort_markers();
        let needs_earlier_segments = self.aborts.as_ref().is_some_and(|it| !is_usable(it));
        if let Some(aborts) = self.aborts.filter(is_usable) {
            install_aborts(log, &segment, &aborts)?;
        }
        install_indexes(log, &segment, self.indexes.rebuilt)?;
        drop(writer);
        log.manifest.mark_stale();
        if !needs_earlier_segments {
            return Ok(());
        }
        // Without a snapshot, the open transactions come from the earlier segments. This recurses
        // only once, because they are then known.
        let again = Self::begin(log, &segment, || VerifiedScan::open(log, &segment))?;
        let aborts = Some(AbortReplay::before(log, segment.base)?);
        Self { aborts, knows_open_transactions: true, ..again }.finish(log)
    }

    fn catch_up(&mut self, log: &Log) -> Result<(), LogError> {
        self.scan.extend(log)?;
        while self.step(log)?.is_some() {}
        Ok(())
    }
}

fn install_aborts(log: &Log, segment: &Segment, replay: &AbortReplay) -> Result<(), LogError> {
    let trust = segment.state.lock().txns.trust;
    let stored = match trust {
        Trust::Verified => return Ok(()),
        Trust::Unchecked => segment.read_aborted(&log.disk, 0..segment.aborted_count())?,
        Trust::Wrong => None,
    };
    // The stored file is preferred: it knows first offsets that compaction has removed since.
    if let Some(stored) = stored.filter(|stored| replay.agrees_with(stored)) {
        let txns = TxnIndex::of(&stored);
        segment.state.lock().txns = txns;
        return Ok(());
    }
    let files = [(Kind::TxnIndex, txn_index::encode(&replay.aborted))];
    let txns = TxnIndex::of(&replay.aborted);
    segment.replace_derived(&log.disk, &files, |state| state.txns = txns)?;
    log.disk.note_rebuilt(&segment.path(Kind::TxnIndex), CAUSE);
    Ok(())
}

fn install_indexes(log: &Log, segment: &Segment, rebuilt: Segment) -> Result<(), LogError> {
    rebuilt.push_time(&mut rebuilt.state.lock());
    let mut new = rebuilt.state.into_inner();
    let bad_index = {
        let mut state = segment.state.lock();
        state.digest = new.digest;
        state.has_gaps = new.has_gaps;
        state.end = new.end;
        state.lacks_digest = false;
        state.is_max_unconfirmed = false;
        state.max_timestamp = new.max_timestamp;
        state.bad_index
    };
    let Some(kind) = bad_index else { return Ok(()) };
    let files = [(Kind::Index, new.offsets.take_file()), (Kind::TimeIndex, new.times.take_file())];
    segment.replace_derived(&log.disk, &files, |state| {
        (state.offsets, state.times, state.bad_index) = (new.offsets, new.times, None);
    })?;
    log.disk.note_rebuilt(&segment.path(kind), CAUSE);
    Ok(())
}

impl Log {
    /// Audits a segment now, if one of its derived files is unusable.
    pub(crate) fn rebuild_derived(&self, segment: &Arc<Segment>) -> Result<(), LogError> {
        // Concurrent readers wait here, and then find the files rebuilt.
        let _walking = segment.walking.lock();
        segment.check_intact()?;
        let is_usable = || !segment.has_bad_index() && segment.has_verified_aborts();
        if is_usable() {
            return Ok(());
        }
        let audit = Audit::begin(self, segment, || VerifiedScan::open(self, segment));
        match audit.and_then(|audit| audit.finish(self)) {
            // The scrub was faster.
            Err(LogError::Closed(_)) if is_usable() => Ok(()),
            result => result,
        }
    }
}

impl AbortReplay {
    /// The open transactions at `base`, from the last snapshot before it or from the log's start.
    fn before(log: &Log, base: Offset) -> Result<Self, LogError> {
        let mut earlier = log.state.read().segments.clone();
        earlier.retain(|segment| segment.base < base);
        let snapshot = |at: usize| Some((at, log.snapshots.read(earlier[at].base)?));
        let (first, mut producers) =
            (0..earlier.len()).rev().find_map(snapshot).unwrap_or_default();
        for segment in &earlier[first..] {
            let mut scan = VerifiedScan::open(log, segment)?;
            let mut replay = Self::after(producers);
            while let Some((found, batch)) = scan.next_batch(log)? {
                replay.push(&found.header, batch);
            }
            producers = replay.producers;
        }
        Ok(Self::after(producers))
    }
}
