//! Chooses the chunks of a lost manifest from all those in its directory, without I/O.
//!
//! The directory also has chunks that were superseded, replaced, dropped or never committed. Two logs
//! with the same leader epoch at an offset have the same records up to it, which tells them apart.
//!
//! Invariants:
//! - The chosen chunks have consecutive records of one history.
//! - A transaction's outcome comes from that history: from the chunk with its marker, or from the log.
//!   A chunk's own list may describe markers that a truncation has removed since.

mod scan;

use std::{collections::BinaryHeap, ops::Range};

use ottla_core::base::{LeaderEpoch, Offset};
use ottla_log::{AbortedTxn, EpochStart};

pub use self::scan::Scan;
use super::{
    chunk::{Chunk, Footer},
    keys::{Fence, Place},
    manifest::{Cut, Manifest},
    replica::Replica,
};

/// A chunk that a listing has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    pub(super) chunk: Chunk,
    /// The start of its first block that is known to be damaged, or its end.
    pub(super) intact_end: Offset,
    /// Not empty.
    epochs: Vec<EpochStart>,
    /// The aborted transactions that reach into another chunk.
    aborted: Vec<AbortedTxn>,
}

impl Listed {
    /// `None` for a chunk without batches, whose history is unknown, and for a chunk of a copy.
    /// Nothing shows which chunks of a copy were committed together, or whether they are complete.
    pub(super) fn new(chunk: Chunk, footer: Footer) -> Option<Self> {
        let Footer { epochs, mut aborted, producers, .. } = footer;
        aborted.retain(|it| {
            it.first_offset < chunk.start_offset || it.last_offset >= chunk.end_offset
        });
        aborted.shrink_to_fit();
        let listed = Self { chunk, intact_end: chunk.end_offset, epochs, aborted };
        (!producers.is_empty() && !listed.epochs.is_empty()).then_some(listed)
    }

    fn epoch_at(&self, offset: Offset) -> LeaderEpoch {
        let after = self.epochs.partition_point(|entry| entry.start_offset <= offset);
        self.epochs[after.saturating_sub(1)].epoch
    }

    /// The offset below which its records are intact, and those of `log`.
    fn shared_end(&self, log: &Replica) -> Option<Offset> {
        let shared = (0..self.epochs.len()).rev().find_map(|index| {
            let found = log.epochs.binary_search_by_key(&self.epochs[index].epoch, |it| it.epoch);
            let own = offsets_of(&self.epochs, index, self.chunk.end_offset);
            let local = offsets_of(&log.epochs, found.ok()?, log.end);
            Some(own.end.min(local.end)).filter(|end| *end > own.start.max(local.start))
        });
        shared.map(|end| end.min(self.intact_end))
    }

    /// Whether its records before the start of `next` are certainly in the history of `next`.
    fn precedes(&self, next: &Self) -> bool {
        let at = next.chunk.start_offset;
        let epoch = next.epoch_at(at);
        self.chunk.object.writer == next.chunk.object.writer
            || self.epoch_at(at.plus(-1)) == epoch
            || self.chunk.end_offset > at && self.epoch_at(at) == epoch
    }
}

fn offsets_of(epochs: &[EpochStart], index: usize, end: Offset) -> Range<Offset> {
    epochs[index].start_offset..epochs.get(index + 1).map_or(end, |next| next.start_offset)
}

/// A chosen chunk, and the offset up to which it is used.
type Link<'a> = (&'a Listed, Offset);

/// The manifest of the records that `log` has evicted. The leader uploads the later ones again.
///
/// Fails with the offsets from the first evicted record that no chunk has to the last such record.
pub(super) fn rebuild_for_log(
    listed: &[Listed],
    log: &Replica,
    place: Place,
    writer: Fence,
) -> Result<Manifest, Range<Offset>> {
    let mut shared: Vec<Link<'_>> =
        listed.iter().filter_map(|it| Some((it, it.shared_end(log)?))).collect();
    shared.sort_unstable_by_key(|(it, _)| it.chunk.start_offset);
    let (mut chain, mut started, mut next) = (Vec::<Link<'_>>::new(), BinaryHeap::new(), 0);
    let (mut at, mut lost) = (log.start, None::<Range<Offset>>);
    while at < log.local_start {
        while let Some((it, end)) = shared.get(next).filter(|it| it.0.chunk.start_offset <= at) {
            // An upload is repeated by a later leader, or by the same one with more records.
            started.push((it.chunk.object.writer, *end, next));
            next += 1;
        }
        let Some((_, end, index)) = std::iter::from_fn(|| started.pop()).find(|it| it.1 > at)
        else {
            let resumes = shared.get(next).map_or(log.local_start, |it| it.0.chunk.start_offset);
            let end = resumes.min(log.local_start);
            (lost, at) = (Some(lost.map_or(at, |lost| lost.start)..end), end);
            continue;
        };
        let start = shared[index].0.chunk.start_offset;
        // An entry can end before its chunk does, but must start with it.
        while chain
            .pop_if(|last| last.0.chunk.start_offset >= start || start <= log.start)
            .is_some()
        {}
        chain.last_mut().into_iter().for_each(|last| last.1 = start);
        chain.push(shared[index]);
        at = end;
    }
    lost.map_or_else(|| Ok(assemble(Manifest::empty(place, writer, log.start), &chain, true)), Err)
}

/// The manifest of the history with the newest record, back to where its chunks are missing or
/// ambiguous. Only the lost manifest had the log start offset, so deleted records can return.
pub(crate) fn rebuild_without_log(listed: &[Listed], place: Place) -> Option<Manifest> {
    let rank = |it: &&Listed| (it.chunk.object.writer, it.intact_end);
    let mut all: Vec<_> = listed.iter().collect();
    let intact = all.iter().copied().filter(|it| it.intact_end == it.chunk.end_offset);
    let newest = |it: &&Listed| (it.epoch_at(it.intact_end), it.intact_end, rank(it));
    let mut first = intact.max_by_key(newest)?;
    let mut chain = vec![(first, first.intact_end)];
    all.sort_unstable_by_key(|it| it.chunk.end_offset);
    // The chunks with the offset before `first`.
    let mut before = Vec::new();
    loop {
        let at = first.chunk.start_offset;
        before.extend(std::iter::from_fn(|| all.pop_if(|it| it.chunk.end_offset >= at)));
        before.retain(|it| it.chunk.start_offset < at);
        // A leader epoch starts with `first`, and no chunk shows another history there.
        let is_failover = before.iter().all(|it| {
            it.chunk.end_offset == at
                && it.epoch_at(at) == before[0].epoch_at(at)
                && it.epoch_at(at) < first.epoch_at(at)
        });
        let usable = before.iter().copied().filter(|it| it.intact_end >= at);
        let Some(earlier) = usable.filter(|it| is_failover || it.precedes(first)).max_by_key(rank)
        else {
            break;
        };
        chain.push((earlier, at));
        first = earlier;
    }
    chain.reverse();
    let writer = listed.iter().map(|it| it.chunk.object.writer).max()?;
    Some(assemble(Manifest::empty(place, writer, first.chunk.start_offset), &chain, false))
}

/// Lists `chain` in an empty manifest. If there is a log, it has the markers after the chain's end.
fn assemble(mut manifest: Manifest, chain: &[Link<'_>], has_log: bool) -> Manifest {
    let Some(&(last, end)) = chain.last() else { return manifest };
    let identity = |txn: &AbortedTxn| (txn.producer_id, txn.first_offset, txn.last_offset);
    let is_known = |txn: &&AbortedTxn| !has_log || txn.last_offset < end;
    // The aborted transactions with a marker after the current chunk, in the order of the markers.
    let later = last.aborted.iter().filter(|txn| txn.last_offset >= end);
    let mut open: Vec<_> = later.filter(is_known).copied().collect();
    for (index, &(listed, used_end)) in chain.iter().enumerate().rev() {
        let (chunk, revision) = (listed.chunk, index as u64);
        open.retain(|txn| txn.first_offset < used_end);
        let own = listed.aborted.iter().filter(|txn| txn.last_offset >= used_end).filter(is_known);
        let is_shortened = used_end < chunk.end_offset;
        if is_shortened
            || has_log && used_end == end
            || own.map(identity).ne(open.iter().map(identity))
        {
            let bytes = if is_shortened { chunk.bytes } else { 0 };
            manifest.cuts.push(Cut { revision: revision + 1, offset: used_end, bytes });
            manifest.late_aborts.extend(&open);
        }
        let ends_here = |txn: &&AbortedTxn| txn.last_offset < used_end;
        open.splice(..0, listed.aborted.iter().filter(ends_here).copied());
        manifest.chunks.push(Chunk { revision, end_offset: used_end, ..chunk });
        manifest.epochs.extend(listed.epochs.iter().rev().filter(|it| it.start_offset < used_end));
    }
    manifest.chunks.reverse();
    manifest.cuts.reverse();
    manifest.epochs.reverse();
    manifest.epochs.dedup_by(|later, earlier| later.epoch <= earlier.epoch);
    manifest.late_aborts.sort_unstable_by_key(|txn| txn.last_offset);
    manifest.late_aborts.dedup();
    (manifest.end_offset, manifest.decided_offset) = (end, end);
    manifest.stable_offset = if has_log { manifest.start_offset } else { end };
    manifest.revision = chain.len() as u64;
    manifest
}

impl Manifest {
    /// The revision with which a rebuilt manifest is written. It is far above the lost one's, so that
    /// a deposed leader cannot conclude that its last write has failed, and delete those chunks.
    pub(crate) fn rebuilt(mut self, writer: Fence, random: u64, now_ms: i64) -> Self {
        self.revision = self.revision.saturating_add(now_ms.unsigned_abs());
        Self { written_ms: now_ms, ..self.successor(writer, random) }
    }
}
