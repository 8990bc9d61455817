//! `read_committed` reads, and the aborted transactions that they need.
//!
//! Invariants: an aborted transaction is in the transaction index before its marker is visible. An
//! entry's `last_stable_offset` is a lower bound for the records of all later entries, so a lookup can
//! stop there.

use std::{ops::Range, sync::Arc};

use ottla_core::base::Offset;

use crate::{
    error::{LogError, Operation},
    fs::disk::Disk,
    partition::{FileSlice, Log},
    read::MAX_RETRIES,
    segment::{AbortedTxn, Segment, txn_index::CHUNK_ENTRIES},
    write::locks::LockedFiles,
};

impl Log {
    /// Like [`Self::read_records`], with the aborted transactions that overlap the returned batches.
    pub fn read_committed(
        &self,
        from: Offset,
        last_stable_offset: Offset,
        max_bytes: u32,
        at_least_one: bool,
    ) -> Result<(Option<FileSlice>, Vec<AbortedTxn>), LogError> {
        // A slice stays readable after its segment is deleted or replaced, but the index entries for
        // it do not. So both must come from the same set of segments.
        let version = || {
            let state = self.state.read();
            (state.generation, state.removals, state.log_start_offset)
        };
        for _ in 0..=MAX_RETRIES {
            let before = version();
            let found = self.read_nonempty(from, last_stable_offset, max_bytes, at_least_one)?;
            let Some((slice, verified)) = found else { break };
            let aborted = self.find_aborted(from..verified.end, verified.has_transactions);
            if version() == before {
                return Ok((Some(slice), aborted?));
            }
        }
        // Also if the retries are used up. An empty response is safe, but an incomplete list would
        // expose aborted records.
        Ok((None, Vec::new()))
    }

    /// The aborted transactions with records in `from..upper_bound`, which a `read_committed`
    /// consumer must skip.
    ///
    /// # Errors
    /// If the disk fails, or if a damaged segment may have the marker of such a transaction.
    pub fn aborted_transactions(
        &self,
        from: Offset,
        upper_bound: Offset,
    ) -> Result<Vec<AbortedTxn>, LogError> {
        self.find_aborted(from..upper_bound, true)
    }

    /// Without `has_transactions`, no batch depends on the result, so an unusable index ends the search.
    pub(crate) fn find_aborted(
        &self,
        offsets: Range<Offset>,
        has_transactions: bool,
    ) -> Result<Vec<AbortedTxn>, LogError> {
        // If no transaction from `offsets` was open at a segment's base, neither that segment nor a
        // later one has a marker for them.
        let is_decided_before = |segment: &Segment| {
            segment.base >= offsets.end
                && self.snapshots.read(segment.base).is_some_and(|producers| {
                    producers.first_unstable_offset(segment.base).is_none_or(|at| at >= offsets.end)
                })
        };
        let search = |segments: &[Arc<Segment>]| {
            let mut aborted = Vec::new();
            for segment in segments {
                let (found, is_complete) = match aborted_in(&self.disk, segment, &offsets) {
                    Ok(found) => found,
                    Err(_) if !has_transactions || is_decided_before(segment) => break,
                    Err(_) => {
                        self.rebuild_derived(segment)?;
                        aborted_in(&self.disk, segment, &offsets)?
                    }
                };
                aborted.extend(found);
                if is_complete {
                    break;
                }
            }
            Ok(aborted)
        };
        self.with_retries(|view| search(view.segments_from(offsets.start)), None)
    }
}

impl LockedFiles<'_> {
    /// Durably removes the producer snapshots that precede a marker which compaction is about to
    /// remove. A replay from one of them would leave the marker's transaction open permanently.
    pub(crate) fn remove_snapshots_up_to(&self, marker: Offset) -> Result<(), LogError> {
        self.check_open()?;
        self.snapshots.remove(|at| at <= marker)?;
        self.disk.run(Operation::Sync, &self.name, |dir| dir.sync_dir(&self.name))
    }
}

/// The segment's aborted transactions that overlap `offsets`, and whether no later segment has any.
fn aborted_in(
    disk: &Disk,
    segment: &Segment,
    offsets: &Range<Offset>,
) -> Result<(Vec<AbortedTxn>, bool), LogError> {
    let mut aborted = Vec::new();
    let mut is_complete = false;
    if !segment.may_abort_from(offsets.start) {
        return Ok((aborted, is_complete));
    }
    let version = segment.version();
    let chunks = segment.aborted_count().div_ceil(CHUNK_ENTRIES).max(1);
    'search: for chunk in first_chunk(disk, segment, chunks, offsets.start)?..chunks {
        for txn in segment.aborted_chunk(disk, chunk)? {
            if txn.last_offset >= offsets.start && txn.first_offset < offsets.end {
                aborted.push(txn);
            }
            is_complete = txn.last_stable_offset >= offsets.end;
            if is_complete {
                break 'search;
            }
        }
    }
    // A rebuild may have moved entries between chunks.
    if segment.version() != version {
        return Err(LogError::Closed(Arc::clone(&segment.log)));
    }
    Ok((aborted, is_complete))
}

/// The last of the segment's `chunks` that starts with a marker before `from`, or the first one.
fn first_chunk(
    disk: &Disk,
    segment: &Segment,
    chunks: usize,
    from: Offset,
) -> Result<usize, LogError> {
    let (mut low, mut high) = (0, if segment.base < from { chunks } else { 1 });
    // Most consumers are at the tail, so the search probes there first.
    let mut probe = high - 1;
    while high - low > 1 {
        if segment.aborted_chunk(disk, probe)?.first().is_some_and(|txn| txn.last_offset < from) {
            low = probe;
        } else {
            high = probe;
        }
        probe = low.midpoint(high);
    }
    Ok(low)
}
