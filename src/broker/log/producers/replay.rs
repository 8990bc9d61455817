//! Rebuilds producer state from snapshots and batches.
//!
//! Invariant: the state after a damaged segment is unknown ([`Producers::is_known`]), unless a later
//! snapshot supplies it.

use std::sync::Arc;

use bytes::Bytes;
use ottla_core::{
    base::Offset,
    protocol::batch::{HEADER_BYTES, Header},
};
use ottla_limits::budget::{Account, Owner};

use super::{
    Origin, Producers, Staged,
    producer_budget::{PRODUCER_BYTES, Pressure},
    undo::Undo,
};
use crate::{
    error::{LogError, Operation},
    fs::disk::Disk,
    integrity::small_files::Stored,
    mirror::MirrorEpochs,
    partition::Log,
    segment::{AbortedTxn, Kind, Segment, header::EndMarker, path},
    write::{append::Appender, locks::LockedFiles},
};

/// A replay has no high watermark that would release the transactions that it completes.
const COMPLETED_MAX: usize = 1024;

/// Moves forward through a log that is not truncated meanwhile.
pub(crate) struct Replay<'a> {
    log: &'a Log,
    segments: Vec<(Arc<Segment>, Offset)>,
    /// In ascending order. Unusable ones are removed when they are read.
    pub(crate) snapshots: Vec<Offset>,
    /// When the producers that are found in batches count as having written.
    pub(crate) now_ms: i64,
    pub(crate) producers: Producers,
    /// The offset that `producers` belongs to. `None` before the first step.
    at: Option<Offset>,
    /// Charges `producers` while they grow, because many logs are replayed concurrently.
    account: Option<Account>,
}

impl Appender<'_> {
    /// Sets the producer state to that of the log's end. The caller holds the files' lock.
    pub(crate) fn rebuild_producers(&self, snapshots: Vec<Offset>) -> Result<(), LogError> {
        // The replay reads files, so it works on a copy. Readers see the former state until it is
        // done.
        let (end, mut producers, undo) = {
            let mut state = self.state.write();
            let end = state.log_end_offset;
            (end, state.producers.clone(), std::mem::replace(&mut state.undo, Undo::new(end)))
        };
        let mut replay = Replay::new(self, snapshots);
        if !producers.is_known() {
            // The state may be empty, and then has no time.
            replay.now_ms = replay.now_ms.max(self.state.read().rolled_ms);
        } else if let Some(at) = undo.rewind(&mut producers, end) {
            replay.producers = producers;
            replay.at = Some(at);
            // The undo log has restored the state, so at most a part of one append is left to scan.
            replay.snapshots.clear();
        }
        replay.advance_to(end)?;
        let mut state = self.state.write();
        // The batches of skipped producers may have been deleted since.
        replay.producers.skipped.extend(&state.producers.skipped);
        state.producers = replay.producers;
        self.producer_charges.charge_unowned(&state.producers);
        Ok(())
    }
}

impl LockedFiles<'_> {
    /// Rebuilds producer state that was unknown, after a damaged segment was replaced or deleted.
    pub(crate) fn restore_producers(&self) -> Result<(), LogError> {
        if self.state.read().producers.is_known() {
            return Ok(());
        }
        let appender = self.appender();
        appender.rebuild_producers(self.snapshots.list()?)
    }
}

impl<'a> Replay<'a> {
    /// The caller holds the files' lock.
    pub(crate) fn new(log: &'a Log, snapshots: Vec<Offset>) -> Self {
        let state = log.state.read();
        Self {
            log,
            segments: state.spans().map(|(segment, end)| (Arc::clone(segment), end)).collect(),
            snapshots,
            now_ms: state.producers.last_seen_ms(),
            producers: Producers::default(),
            at: None,
            account: log.disk.producer_budget.get().map(Account::new),
        }
    }

    fn at(&self) -> Offset {
        self.at.unwrap_or(self.segments[0].0.base)
    }

    /// Moves to `target`, a segment's base offset or the log's end, from the newest usable snapshot.
    pub(crate) fn advance_to(&mut self, target: Offset) -> Result<(), LogError> {
        // A snapshot at the current offset helps only if the state is unknown.
        if self.at != Some(target) || !self.producers.is_known() {
            self.load_snapshot(target)?;
        }
        while self.at() < target {
            self.scan_next()?;
        }
        Ok(())
    }

    fn load_snapshot(&mut self, newest: Offset) -> Result<(), LogError> {
        let disk = &*self.log.disk;
        let usable = self.at()..=newest;
        while let Some(index) = self.snapshots.iter().rposition(|at| usable.contains(at)) {
            let file = path(&self.log.name, self.snapshots[index], ".snapshot");
            match Stored::read(disk, &file, Producers::decode)? {
                Stored::Valid(producers) => {
                    (self.producers, self.at) = (producers, Some(self.snapshots[index]));
                    break;
                }
                Stored::Damaged(damage) => {
                    // It is written without a sync, so a power cut may tear it.
                    tracing::warn!(file, %damage, "ignoring an unusable producer snapshot");
                    disk.run(Operation::Remove, &file, |dir| dir.remove_file(&file))?;
                }
                Stored::Missing => {}
            }
            self.snapshots.remove(index);
        }
        Ok(())
    }

    /// Moves to the end of the current segment, and returns the transactions that were aborted.
    pub(crate) fn scan_next(&mut self) -> Result<Vec<AbortedTxn>, LogError> {
        let log = self.log;
        let from = self.at();
        let index = self.segments.partition_point(|(segment, _)| segment.base <= from);
        let (segment, end) = self.segments[index.saturating_sub(1)].clone();
        self.at = Some(end);
        match segment.check_intact().and_then(|()| self.scan(&log.disk, &segment, from)) {
            Err(error @ LogError::Corrupt { .. }) => {
                segment.blame(&log.disk, error);
                // Damage does not fail the replay. A later snapshot can make the state known again.
                self.producers.lose_track(from);
                Ok(Vec::new())
            }
            scanned => scanned,
        }
    }

    fn scan(
        &mut self,
        disk: &Disk,
        segment: &Segment,
        from: Offset,
    ) -> Result<Vec<AbortedTxn>, LogError> {
        let mut aborted = Vec::new();
        let mirror = self.log.mirror_epochs();
        let Some(first) = segment.locate(disk, from)? else { return Ok(aborted) };
        let mut scan = segment.scan(disk, first.position as u32)?;
        let path = segment.path(Kind::Log);
        while let Some((found, batch)) = scan.next_batch().map_err(|e| e.into_error(disk, &path))? {
            let producers = &mut self.producers;
            let id = found.header.producer_id;
            let pressure =
                self.log.producers().pressure().filter(|_| !self.log.producers().is_live(id));
            aborted.extend(producers.apply(&found.header, batch, mirror, pressure, self.now_ms));
            producers.merge_completed(COMPLETED_MAX);
            if let Some(account) = &mut self.account {
                account.set(Owner::UNKNOWN, producers.len() as u64 * PRODUCER_BYTES);
            }
        }
        Ok(aborted)
    }
}

impl Producers {
    /// Applies a stored batch, and returns the transaction that it aborted.
    pub(crate) fn apply(
        &mut self,
        header: &Header,
        batch: &[u8],
        mirror: MirrorEpochs,
        pressure: Option<Pressure<'_>>,
        now_ms: i64,
    ) -> Option<AbortedTxn> {
        if !header.has_producer() {
            return None;
        }
        let body = header.is_control().then(|| Bytes::copy_from_slice(&batch[HEADER_BYTES..]));
        let marker = body.as_ref().and_then(EndMarker::parse);
        let mut staged = Staged::default();
        if header.leader_epoch < mirror.mirrored_below {
            self.stage_mirrored(&mut staged, header, marker, now_ms);
        } else {
            // The batch was checked when it was appended, and `stage` checks nothing for this
            // origin.
            let staging = self.stage(&mut staged, header, marker, Origin::Replication, now_ms);
            assert!(staging.is_ok(), "a replicated batch is never rejected: {staging:?}");
        }
        if let Some(pressure) = pressure {
            self.skip_expired(&mut staged, pressure, now_ms);
        }
        let aborted = staged.aborted.pop();
        self.commit(staged, drop);
        aborted
    }
}
