//! Accepts the loss of batches that no replica has.
//!
//! Lost offsets become a gap, like one that compaction leaves. They may have held transaction markers.
//! Without its marker a transaction would stay open, or take the outcome of its producer's next one.
//! So the markers are written again into the gap.

use std::{collections::BTreeSet, ops::Range};

use ottla_core::{
    base::Offset,
    protocol::batch::{Header, Marker},
};
use tracing::{error, warn};

use super::{Patch, PatchError};
use crate::{integrity::damage::unless_corrupt, producers::ActiveProducer, segment::scan::Found};

/// A transaction that may have ended in a gap.
struct Interrupted {
    producer: ActiveProducer,
    /// `None` if its outcome is unknown.
    committed: Option<bool>,
}

impl Patch {
    /// Adds the old file's intact batches in `offsets`, and returns the offsets that are lost.
    pub fn salvage(&mut self, offsets: Range<Offset>) -> Result<Vec<Range<Offset>>, PatchError> {
        self.copy_own(self.written_end..self.prefix_end)?;
        let offsets = offsets.start.max(self.missing.start)..offsets.end.min(self.missing.end);
        let mut lost = Vec::new();
        let mut from = offsets.start;
        let intact = self.runs_in(&offsets).into_iter().map(|run| run.offsets);
        // The empty range at the end closes the gap after the last run.
        for intact in intact.chain(std::iter::once(offsets.end..offsets.end)) {
            if from < intact.start {
                self.close_gap(from..intact.start)?;
                lost.push(from..intact.start);
            }
            self.copy_own(from..intact.end.min(offsets.end))?;
            from = intact.end;
        }
        self.missing.start = self.missing.start.max(offsets.end);
        Ok(lost)
    }

    fn close_gap(&mut self, gap: Range<Offset>) -> Result<(), PatchError> {
        if !self.producers.is_known() {
            return Err(PatchError::EarlierDamage);
        }
        let log = self.log.name().to_owned();
        for (at, Interrupted { producer, committed }) in (0..).zip(self.interrupted(&gap)?) {
            let offset = gap.start.plus(at);
            let producer_id = producer.producer_id;
            let first_offset = producer.txn_first_offset.unwrap_or_default();
            // No more transactions can have ended than offsets are lost.
            if offset >= gap.end {
                warn!(
                    log, %producer_id, %first_offset,
                    "a transaction stays open across lost records; if `ottla txn list --hanging` \
                     shows it, end it with `ottla txn abort`"
                );
                continue;
            }
            if committed.is_none() {
                error!(
                    log, %producer_id, %first_offset, %offset,
                    "aborting a transaction whose marker may be among the lost records; \
                     read_committed consumers skip its records"
                );
            }
            self.write_marker(offset, &producer, committed == Some(true))?;
        }
        self.pad_to(gap.end)
    }

    /// Ends the transactions whose marker may be among the deleted offsets below `next`. Their earlier
    /// records are deleted too, so no consumer sees the outcome.
    pub(super) fn close_deleted(&mut self, next: Offset) -> Result<(), PatchError> {
        let gap = self.written_end..next.min(self.deleted_end);
        if gap.is_empty() {
            return Ok(());
        }
        for (offset, txn) in (gap.start.0..gap.end.0).zip(self.interrupted(&gap)?) {
            self.write_marker(Offset(offset), &txn.producer, txn.committed == Some(true))?;
        }
        Ok(())
    }

    fn write_marker(
        &mut self,
        offset: Offset,
        producer: &ActiveProducer,
        committed: bool,
    ) -> Result<(), PatchError> {
        let marker = Marker {
            producer_id: producer.producer_id,
            producer_epoch: producer.epoch,
            committed,
            coordinator_epoch: producer.coordinator_epoch,
            transaction_version: 0,
        };
        self.write_at(offset, &marker.batch(producer.last_timestamp_ms))
    }

    /// The open transactions that may have ended in `gap`, the most likely first.
    fn interrupted(&self, gap: &Range<Offset>) -> Result<Vec<Interrupted>, PatchError> {
        let mut open = self.producers.active();
        open.retain(|producer| producer.txn_first_offset.is_some());
        let lost = self.only_header(gap);
        // A marker is transactional and has no sequence, so one flipped bit cannot make it look like this.
        let is_data = |header: Header| {
            !header.is_control() && (!header.is_transactional() || header.base_sequence >= 0)
        };
        if open.is_empty() || lost.is_some_and(is_data) {
            return Ok(Vec::new());
        }
        let disk = &self.log.disk;
        let aborted = unless_corrupt(disk, self.old.aborted(disk))?;
        let at_end = self.log.snapshots.read(self.end);
        let later = self.runs_in(&(gap.end..self.end)).into_iter();
        let later = later.flat_map(|run| self.file.scan(run.bytes).map_while(Result::ok));
        let continuing: BTreeSet<_> = later.map(|found| found.header.producer_id).collect();
        let mut interrupted = Vec::new();
        for producer in open {
            let (id, first) = (producer.producer_id, producer.txn_first_offset);
            let is_same = |later: Option<ActiveProducer>| {
                later.and_then(|it| it.txn_first_offset).is_some_and(|start| Some(start) <= first)
            };
            // A transaction that is still open after the gap has not lost its marker.
            if is_same(at_end.as_ref().and_then(|it| it.find(id)))
                || is_same(self.log.producers().find(id))
            {
                continue;
            }
            let abort = aborted.iter().flatten().find(|txn| {
                txn.producer_id == id
                    && Some(txn.first_offset) <= first
                    && txn.last_offset >= gap.start
            });
            let committed = match abort {
                Some(txn) if txn.last_offset >= gap.end => continue,
                Some(_) => Some(false),
                // It ended in this segment, and the verified index has no abort for it.
                None => (aborted.is_some() && at_end.is_some()).then_some(true),
            };
            interrupted.push(Interrupted { producer, committed });
        }
        // The gap may have too few offsets for all markers. Known aborts come first, then the
        // producer that the bad header names, then those without later batches.
        interrupted.sort_by_key(|txn| {
            let id = txn.producer.producer_id;
            let is_named = lost.is_some_and(|header| header.producer_id == id);
            (txn.committed != Some(false), !is_named, continuing.contains(&id))
        });
        Ok(interrupted)
    }

    /// The unverified header of the bad batch, if that alone spans `gap`.
    fn only_header(&self, gap: &Range<Offset>) -> Option<Header> {
        let before = self.runs.iter().rfind(|run| run.offsets.end <= gap.start);
        let position = before.map_or(0, |run| run.bytes.end);
        let Found { header, .. } = self.file.scan(position..self.file.len).next()?.ok()?;
        ((header.base_offset..header.next_offset()) == *gap).then_some(header)
    }
}
