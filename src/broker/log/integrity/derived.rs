//! Compares a segment's derived files with its batches. No I/O.
//!
//! The files are checked entry by entry, not against rebuilt copies, because correct files vary with
//! `index.interval.bytes`, with restarts, and with the records that compaction has removed since.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use ottla_core::{
    base::{Offset, ProducerId},
    protocol::batch::{HEADER_BYTES, Header},
};

use crate::{
    producers::{Producers, Staged},
    segment::{
        AbortedTxn, IndexLimits, Kind, Segment,
        header::EndMarker,
        index::{IndexEntry, OffsetEntry, TimeEntry},
        scan::Found,
    },
};

/// Checks `.index` and `.timeindex`, and builds their replacements.
#[derive(Debug)]
pub(crate) struct IndexCheck {
    /// Has the state of the batches so far, and no files.
    pub(crate) rebuilt: Segment,
    limits: IndexLimits,
    /// The stored entries that no batch has confirmed yet. `None` if the file is unreadable.
    offsets: Option<VecDeque<OffsetEntry>>,
    times: Option<VecDeque<TimeEntry>>,
}

impl IndexCheck {
    pub(crate) fn new(empty: Segment, limits: IndexLimits, files: [Option<Vec<u8>>; 2]) -> Self {
        let [offsets, times] = files;
        Self { rebuilt: empty, limits, offsets: entries(offsets), times: entries(times) }
    }

    pub(crate) fn push(&mut self, &Found { position, header }: &Found) {
        let rebuilt = &self.rebuilt;
        if rebuilt.publish(&header, self.limits) && rebuilt.indexes_full(self.limits) {
            // The interval was lowered after the segment was written.
            self.limits.interval_bytes = u32::MAX;
        }
        let relative = rebuilt.relative(header.last_offset());
        confirm(&mut self.offsets, &OffsetEntry { relative, position: position as u32 });
        if rebuilt.max_timestamp().is_some_and(|(_, at)| at == header.last_offset()) {
            confirm(
                &mut self.times,
                &TimeEntry { timestamp_ms: header.max_timestamp_ms, relative },
            );
        }
    }

    /// After the last batch, an index that has a wrong entry.
    pub(crate) fn wrong_index(&self) -> Option<Kind> {
        if !self.offsets.as_ref().is_some_and(VecDeque::is_empty) {
            return Some(Kind::Index);
        }
        (!self.times.as_ref().is_some_and(VecDeque::is_empty)).then_some(Kind::TimeIndex)
    }

    pub(crate) fn needs_offset_index(&self) -> bool {
        self.rebuilt.state.lock().offsets.len() > 0
    }
}

fn entries<E: IndexEntry>(file: Option<Vec<u8>>) -> Option<VecDeque<E>> {
    let file = file.filter(|file| file.len().is_multiple_of(E::BYTES))?;
    Some(file.chunks_exact(E::BYTES).map(E::decode).collect())
}

fn confirm<E: PartialEq>(entries: &mut Option<VecDeque<E>>, entry: &E) {
    // Entries are in the order of the batches, so a wrong one stays at the front until the end.
    if let Some(entries) = entries.as_mut().filter(|entries| entries.front() == Some(entry)) {
        entries.pop_front();
    }
}

/// Derives the `.txnindex` of one segment.
#[derive(Debug)]
pub(crate) struct AbortReplay {
    /// Only its open transactions are maintained.
    pub(crate) producers: Producers,
    pub(crate) aborted: Vec<AbortedTxn>,
    /// The next offset, while the replay has seen everything that the original appends saw.
    exact_until: Option<Offset>,
    last_markers: BTreeMap<ProducerId, Offset>,
    /// The producer of each abort marker, and the offset of its previous marker.
    abort_markers: BTreeMap<Offset, (ProducerId, Offset)>,
}

impl AbortReplay {
    /// Starts from the producer snapshot at `base`.
    pub(crate) fn from_snapshot(producers: Producers, base: Offset) -> Self {
        Self { exact_until: Some(base), ..Self::after(producers) }
    }

    /// Starts from the result of replaying earlier segments, which may have lost records since.
    pub(crate) const fn after(producers: Producers) -> Self {
        Self {
            producers,
            aborted: Vec::new(),
            exact_until: None,
            last_markers: BTreeMap::new(),
            abort_markers: BTreeMap::new(),
        }
    }

    pub(crate) fn push(&mut self, header: &Header, batch: &[u8]) {
        // A gap or an empty batch may hide the true start of a transaction.
        let is_exact = self.exact_until == Some(header.base_offset) && header.count > 0;
        self.exact_until = is_exact.then(|| header.next_offset());
        if !header.has_producer() {
            return;
        }
        let body = header.is_control().then(|| Bytes::copy_from_slice(&batch[HEADER_BYTES..]));
        let marker = body.as_ref().and_then(EndMarker::parse);
        if let Some(marker) = marker {
            let Header { producer_id, base_offset, .. } = *header;
            let previous = self.last_markers.insert(producer_id, base_offset).unwrap_or(Offset(-1));
            if !marker.committed {
                self.abort_markers.insert(base_offset, (producer_id, previous));
            }
        }
        let mut staged = Staged::default();
        self.producers.stage_mirrored(&mut staged, header, marker, 0);
        self.aborted.append(&mut staged.aborted);
        self.producers.commit(staged, drop);
        self.producers.high_watermark_moved(header.next_offset());
    }

    pub(crate) fn has_abort_markers(&self) -> bool {
        !self.abort_markers.is_empty()
    }

    /// Whether `stored` hides all aborted records and no others.
    pub(crate) fn agrees_with(&self, stored: &[AbortedTxn]) -> bool {
        if self.exact_until.is_some() {
            return stored == self.aborted;
        }
        // Removed records may have started a transaction earlier than the replay saw. So each
        // stored entry must lie between two markers of its producer, and cover what the replay
        // found.
        let has_marker = |txn: &AbortedTxn| {
            self.abort_markers.get(&txn.last_offset).is_some_and(|(producer_id, previous)| {
                *producer_id == txn.producer_id
                    && (previous.plus(1)..txn.last_offset).contains(&txn.first_offset)
                    && txn.last_stable_offset <= txn.last_offset.plus(1)
            })
        };
        let is_covered = |txn: &AbortedTxn| {
            stored.binary_search_by_key(&txn.last_offset, |it| it.last_offset).is_ok_and(|at| {
                stored[at].first_offset <= txn.first_offset
                    && stored[at].last_stable_offset <= txn.last_stable_offset
            })
        };
        stored.is_sorted_by(|one, next| one.last_offset < next.last_offset)
            && stored.iter().all(has_marker)
            && self.aborted.iter().all(is_covered)
    }
}
