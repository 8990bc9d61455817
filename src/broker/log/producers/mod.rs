//! What a log knows of idempotent and transactional producers, and its `.snapshot` files.
//!
//! Invariants: per producer the last five batches are known, in order of sequence; `ongoing` holds
//! exactly the entries' open transactions; replaying the log from any snapshot gives the same
//! state. A batch is staged before it is written and committed after, so that a refused or failed
//! append leaves no trace.

pub(super) mod log_producers;
pub(super) mod producer_budget;
pub(super) mod producer_owners;
pub(super) mod replay;
pub(super) mod skipped;
pub(super) mod snapshots;
pub(super) mod transactions;
pub(super) mod undo;

use std::collections::{BTreeMap, VecDeque};

use ottla_core::{
    base::{Offset, ProducerEpoch, ProducerId},
    protocol::batch::{Header, add_sequence},
};

use self::{producer_budget::Pressure, skipped::Skipped};
use super::{
    error::{AppendError, Damage},
    segment::{AbortedTxn, header::EndMarker},
};

/// Batches remembered of each producer; clients keep at most as many in flight.
const BATCHES: usize = 5;
const SNAPSHOT_VERSION: i16 = 1;
const SNAPSHOT_ENTRY_BYTES: usize = 46;
const SNAPSHOT_HEADER_BYTES: usize = 10;

/// The source of an append, which decides what is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// A producer: sequences and epochs are checked.
    Client,
    /// A producer that may still have to retry an earlier batch. If the log does not know it, it must
    /// start at sequence 0, so that its batches stay in order.
    ClientAfterRefusal,
    /// A coordinator: epochs are checked.
    Coordinator,
    /// The partition's leader, which has checked.
    Replication,
    /// A cluster link. Its batches keep their offsets, and only their format is checked.
    Mirror,
}

impl Origin {
    pub(crate) const fn is_client(self) -> bool {
        matches!(self, Self::Client | Self::ClientAfterRefusal)
    }

    /// Whether another log has assigned the offsets and checked the producers.
    pub(super) const fn is_copy(self) -> bool {
        matches!(self, Self::Replication | Self::Mirror)
    }
}

/// One batch of a producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchMeta {
    pub(crate) last_sequence: i32,
    pub(crate) last_offset: Offset,
    pub(crate) offset_delta: i32,
    pub(crate) timestamp_ms: i64,
}

impl BatchMeta {
    pub(crate) fn first_offset(&self) -> Offset {
        self.last_offset.plus(-i64::from(self.offset_delta))
    }

    fn first_sequence(&self) -> i32 {
        add_sequence(self.last_sequence, -self.offset_delta)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    epoch: ProducerEpoch,
    coordinator_epoch: i32,
    /// Of its last record or marker.
    last_timestamp_ms: i64,
    /// When it last wrote, by this node's clock.
    seen_ms: i64,
    txn_first_offset: Option<Offset>,
    batches: VecDeque<BatchMeta>,
}

impl Entry {
    const fn new() -> Self {
        Self {
            epoch: ProducerEpoch::NONE,
            coordinator_epoch: -1,
            last_timestamp_ms: -1,
            seen_ms: -1,
            txn_first_offset: None,
            batches: VecDeque::new(),
        }
    }

    fn set_epoch(&mut self, epoch: ProducerEpoch) {
        // Sequence numbers restart in each epoch, so the old batches cannot identify a retry.
        if self.epoch != epoch {
            self.batches.clear();
            self.epoch = epoch;
        }
    }

    fn last_sequence(&self) -> i32 {
        self.batches.back().map_or(-1, |batch| batch.last_sequence)
    }

    fn describe(&self, producer_id: ProducerId) -> ActiveProducer {
        ActiveProducer {
            producer_id,
            epoch: self.epoch,
            last_sequence: self.last_sequence(),
            last_timestamp_ms: self.last_timestamp_ms,
            coordinator_epoch: self.coordinator_epoch,
            txn_first_offset: self.txn_first_offset,
        }
    }
}

/// A producer that has written to the log, as DescribeProducers shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ActiveProducer {
    /// The producer.
    pub producer_id: ProducerId,
    /// Its newest epoch.
    pub epoch: ProducerEpoch,
    /// Its newest sequence number; -1 for none.
    pub last_sequence: i32,
    /// When it last wrote.
    pub last_timestamp_ms: i64,
    /// Epoch of the coordinator that wrote its last marker; -1 for none.
    pub coordinator_epoch: i32,
    /// Where its open transaction begins.
    pub txn_first_offset: Option<Offset>,
}

/// The producers of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Producers {
    entries: BTreeMap<ProducerId, Entry>,
    ongoing: BTreeMap<Offset, ProducerId>,
    /// Ended, but the marker may not be replicated yet: first offset to the marker's.
    completed: BTreeMap<Offset, Offset>,
    /// Set if a damaged segment hides batches. A transaction may then be open from this offset on.
    unknown_from: Option<Offset>,
    /// The producers that [`Self::skip_expired`] left out, wholly or with their earlier batches.
    pub(super) skipped: Skipped,
}

/// The effect of batches that are not written yet.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    entries: BTreeMap<ProducerId, Entry>,
    /// The first offset and the marker's offset of each transaction that ends.
    completed: Vec<(Offset, Offset)>,
    /// The new entries for the transaction index.
    pub(crate) aborted: Vec<AbortedTxn>,
}

/// What was known of a producer before an append.
#[derive(Debug)]
pub(crate) struct Former(ProducerId, Option<Entry>);

impl Producers {
    /// Whether the state includes the effects of all batches.
    pub(super) const fn is_known(&self) -> bool {
        self.unknown_from.is_none()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn contains(&self, id: ProducerId) -> bool {
        self.entries.contains_key(&id)
    }

    /// Leaves out the staged producers that are new or have just ended a transaction, if their
    /// timestamps show that they have expired.
    pub(super) fn skip_expired(
        &mut self,
        staged: &mut Staged,
        pressure: Pressure<'_>,
        now_ms: i64,
    ) {
        for (id, entry) in &mut staged.entries {
            let timestamps = entry.batches.iter().map(|batch| batch.timestamp_ms);
            let newest_ms = timestamps.fold(entry.last_timestamp_ms, i64::max);
            if self.entries.get(id).is_none_or(|known| known.txn_first_offset.is_some())
                && entry.txn_first_offset.is_none()
                && *entry != Entry::new()
                && now_ms.saturating_sub(newest_ms) >= pressure.expiration_ms
            {
                self.skipped.insert(id.0..=id.0, now_ms);
                *entry = Entry::new();
                pressure.budget.count_eviction();
            }
        }
    }

    /// Whether `header` could be the retry of a batch that was skipped. Timestamps prove nothing here,
    /// because compaction and `LogAppendTime` change the stored ones.
    pub(super) fn may_repeat_skipped(&self, header: &Header) -> bool {
        if !self.skipped.contains(header.producer_id) {
            return false;
        }
        let Some(entry) = self.entries.get(&header.producer_id) else { return true };
        if entry.batches.len() == BATCHES {
            return false;
        }
        if entry.epoch != header.producer_epoch {
            // If one retry is rejected, an idempotent producer resends the others in a new epoch.
            return !header.is_transactional();
        }
        // A batch that is ahead may follow one that is admitted but not appended yet.
        // Sequence numbers wrap around, so "behind" means within the preceding half of their range.
        let is_behind = add_sequence(entry.last_sequence(), header.base_sequence.wrapping_neg())
            <= i32::MAX / 2;
        is_behind && self.duplicate_of(header).is_none()
    }

    /// Merges the oldest completed transactions until at most `count` are left. The last stable offset
    /// then passes them together, so it is never too high.
    pub(super) fn merge_completed(&mut self, count: usize) {
        while self.completed.len() > count
            && let Some((first, marker)) = self.completed.pop_first()
            && let Some((_, next_marker)) = self.completed.pop_first()
        {
            self.completed.insert(first, marker.max(next_marker));
        }
    }

    /// Drops the state, because the batches from `offset` on cannot be read.
    pub(super) fn lose_track(&mut self, offset: Offset) {
        // A transaction that is open now may end in the unreadable batches, so it stays unstable
        // too.
        let unknown_from = self.first_unstable_offset(offset).or(Some(offset));
        *self = Self { unknown_from, ..Self::default() };
    }

    /// The contents of a snapshot. There is none of unknown state.
    pub(super) fn snapshot(&self) -> Option<Vec<u8>> {
        self.is_known().then(|| self.encode())
    }

    /// The batch that `header` repeats, if it does.
    pub(crate) fn duplicate_of(&self, header: &Header) -> Option<BatchMeta> {
        let entry = self.entries.get(&header.producer_id)?;
        if entry.epoch != header.producer_epoch || header.base_sequence < 0 {
            return None;
        }
        let repeats = |batch: &&BatchMeta| {
            batch.first_sequence() == header.base_sequence
                && batch.last_sequence == header.last_sequence()
        };
        entry.batches.iter().find(repeats).copied()
    }

    /// Checks a batch that has its final offsets, and adds its effect to `staged`. `marker` is that
    /// of a control batch.
    pub(crate) fn stage(
        &self,
        staged: &mut Staged,
        header: &Header,
        marker: Option<EndMarker>,
        origin: Origin,
        now_ms: i64,
    ) -> Result<(), AppendError> {
        let current = self.entries.get(&header.producer_id);
        let entry = staged
            .entries
            .entry(header.producer_id)
            .or_insert_with(|| current.cloned().unwrap_or(Entry::new()));
        let producer_id = header.producer_id;
        if !origin.is_copy() && header.producer_epoch < entry.epoch {
            return Err(AppendError::InvalidProducerEpoch {
                producer_id,
                found: header.producer_epoch,
                current: entry.epoch,
            });
        }
        if header.is_control() {
            // A control batch without a marker, such as one that compaction has emptied, ends
            // nothing.
            let Some(marker) = marker else { return Ok(()) };
            if !origin.is_copy() && marker.coordinator_epoch < entry.coordinator_epoch {
                return Err(AppendError::TransactionCoordinatorFenced {
                    producer_id,
                    found: marker.coordinator_epoch,
                    current: entry.coordinator_epoch,
                });
            }
            entry.set_epoch(header.producer_epoch);
            entry.coordinator_epoch = marker.coordinator_epoch;
            entry.last_timestamp_ms = header.max_timestamp_ms;
            entry.seen_ms = now_ms;
            if let Some(first_offset) = entry.txn_first_offset.take() {
                self.stage_end(staged, first_offset, header, marker);
            }
            return Ok(());
        }
        if origin.is_client() {
            check_sequence(entry, header, origin)?;
        }
        if !origin.is_copy() && entry.txn_first_offset.is_some() && !header.is_transactional() {
            return Err(AppendError::InvalidTxnState { producer_id });
        }
        add_batch(entry, header);
        entry.seen_ms = now_ms;
        Ok(())
    }

    /// [`Self::stage`] for a batch whose producer ID may be another cluster's. Its producer has an
    /// entry only while its transaction is open, and no sequence numbers.
    pub(crate) fn stage_mirrored(
        &self,
        staged: &mut Staged,
        header: &Header,
        marker: Option<EndMarker>,
        now_ms: i64,
    ) {
        if marker.is_none() && (header.is_control() || !header.is_transactional()) {
            return;
        }
        let current = self.entries.get(&header.producer_id);
        let entry = staged
            .entries
            .entry(header.producer_id)
            .or_insert_with(|| current.cloned().unwrap_or(Entry::new()));
        let first_offset = std::mem::replace(entry, Entry::new()).txn_first_offset;
        if let Some(marker) = marker {
            if let Some(first_offset) = first_offset {
                self.stage_end(staged, first_offset, header, marker);
            }
            return;
        }
        entry.epoch = header.producer_epoch;
        entry.txn_first_offset = first_offset.or(Some(header.base_offset));
        entry.last_timestamp_ms = header.max_timestamp_ms;
        // A replay after a truncation has no time if the log knew no producer.
        entry.seen_ms = if now_ms < 0 { header.max_timestamp_ms } else { now_ms };
    }

    /// Records that a marker has ended a transaction. Its staged entry must be closed already.
    fn stage_end(
        &self,
        staged: &mut Staged,
        first_offset: Offset,
        header: &Header,
        marker: EndMarker,
    ) {
        let last_offset = header.base_offset;
        staged.completed.push((first_offset, last_offset));
        if !marker.committed {
            let open = self.first_open_offset(staged);
            staged.aborted.push(AbortedTxn {
                producer_id: header.producer_id,
                first_offset,
                last_offset,
                last_stable_offset: open.unwrap_or(last_offset.plus(1)),
            });
        }
    }

    /// Reduces the state to what [`Self::stage_mirrored`] would have kept.
    pub(crate) fn keep_open_transactions(&mut self) {
        self.entries.retain(|_, entry| {
            entry.batches.clear();
            entry.coordinator_epoch = -1;
            entry.txn_first_offset.is_some()
        });
    }

    /// Drops what the batches from `offset` on have added. What they replaced cannot be restored.
    pub(super) fn forget_from(&mut self, offset: Offset) {
        self.completed.clear();
        self.ongoing.retain(|first, _| *first < offset);
        self.entries.retain(|_, entry| {
            entry.batches.retain(|batch| batch.last_offset < offset);
            entry.txn_first_offset.take_if(|first| *first >= offset);
            entry.txn_first_offset.is_some() || !entry.batches.is_empty()
        });
    }

    /// Makes staged batches part of the state, now that they are written. What they replace goes to
    /// `replaced`.
    pub(crate) fn commit(&mut self, staged: Staged, mut replaced: impl FnMut(Former)) {
        self.completed.extend(staged.completed);
        for (producer_id, entry) in staged.entries {
            // Staging leaves a blank entry for a producer that is to be forgotten.
            let has_state = entry != Entry::new();
            replaced(self.replace(producer_id, has_state.then_some(entry)));
        }
    }

    /// Undoes the newest append's change to a producer. The append started at `offset`.
    pub(crate) fn restore(&mut self, Former(producer_id, entry): Former, offset: Offset) {
        self.completed.retain(|_, marker| *marker < offset);
        self.replace(producer_id, entry);
    }

    fn replace(&mut self, producer_id: ProducerId, entry: Option<Entry>) -> Former {
        let opened = entry.as_ref().and_then(|entry| entry.txn_first_offset);
        let former = match entry {
            Some(entry) => self.entries.insert(producer_id, entry),
            None => self.entries.remove(&producer_id),
        };
        if let Some(first) = former.as_ref().and_then(|former| former.txn_first_offset) {
            self.ongoing.remove(&first);
        }
        self.ongoing.extend(opened.map(|first| (first, producer_id)));
        Former(producer_id, former)
    }

    /// The first offset whose transaction's outcome is not certain below `high_watermark`.
    pub(crate) fn first_unstable_offset(&self, high_watermark: Offset) -> Option<Offset> {
        let ongoing = self.unknown_from.as_ref().or(self.ongoing.keys().next());
        let completed = self.completed.iter().find(|(_, last)| **last >= high_watermark);
        ongoing.into_iter().chain(completed.map(|(first, _)| first)).min().copied()
    }

    /// Forgets the transactions whose marker is below the high watermark. Returns whether there were any.
    pub(crate) fn high_watermark_moved(&mut self, high_watermark: Offset) -> bool {
        let before = self.completed.len();
        self.completed.retain(|_, last| *last >= high_watermark);
        self.completed.len() < before
    }

    pub(crate) fn has_completed(&self) -> bool {
        !self.completed.is_empty()
    }

    /// The start of the oldest transaction that is open after the batches staged so far.
    fn first_open_offset(&self, staged: &Staged) -> Option<Offset> {
        // `ongoing` is outdated for the staged producers, whose transactions may have just ended.
        let untouched = self.ongoing.iter().find(|(_, id)| !staged.entries.contains_key(id));
        let touched = staged.entries.values().filter_map(|entry| entry.txn_first_offset);
        touched.chain(untouched.map(|(first, _)| *first)).min()
    }

    /// The earliest time at which a producer with an open transaction last wrote.
    pub(crate) fn oldest_open_write_ms(&self) -> Option<i64> {
        self.ongoing.values().filter_map(|id| Some(self.entries.get(id)?.seen_ms)).min()
    }

    /// Forgets idle producers, except those with an open transaction.
    // Differs from Kafka: it uses the timestamp of the producer's last record. A producer of old
    // records therefore expires there while it writes, and its retries are duplicated.
    pub(crate) fn expire(&mut self, now_ms: i64, expiration_ms: i64) {
        self.skipped.expire(now_ms, expiration_ms);
        self.entries.retain(|_, entry| {
            entry.txn_first_offset.is_some() || now_ms.saturating_sub(entry.seen_ms) < expiration_ms
        });
    }

    /// When any of them last wrote.
    pub(crate) fn last_seen_ms(&self) -> i64 {
        let times = self.entries.values().map(|entry| entry.seen_ms);
        times.chain(self.skipped.at_ms()).max().unwrap_or(-1)
    }

    pub(crate) fn active(&self) -> Vec<ActiveProducer> {
        self.entries.iter().map(|(id, entry)| entry.describe(*id)).collect()
    }

    pub(crate) fn find(&self, id: ProducerId) -> Option<ActiveProducer> {
        self.entries.get(&id).map(|entry| entry.describe(id))
    }

    /// In Kafka's format. The one time in it, by which Kafka expires producers, is when the producer
    /// last wrote.
    // Differs from Kafka: its snapshots hold only a producer's last batch, so after a truncation or
    // a restart, the retry of an earlier in-flight batch is rejected as out of order. This one has
    // an entry for each known batch, of which Kafka keeps the last.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut entries = Vec::with_capacity(self.entries.len() * SNAPSHOT_ENTRY_BYTES);
        encode_skipped(&mut entries, &self.skipped);
        for (producer_id, entry) in &self.entries {
            let earlier = entry.batches.len().saturating_sub(1);
            for batch in entry.batches.iter().take(earlier) {
                encode_entry(&mut entries, *producer_id, entry, Some(batch), None);
            }
            let last = entry.batches.back();
            let open = entry.txn_first_offset;
            encode_entry(&mut entries, *producer_id, entry, last, open);
        }
        let count = (entries.len() / SNAPSHOT_ENTRY_BYTES) as i32;
        let checked = crc32c::crc32c_append(crc32c::crc32c(&count.to_be_bytes()), &entries);
        let mut bytes = Vec::with_capacity(SNAPSHOT_HEADER_BYTES + entries.len());
        bytes.extend_from_slice(&SNAPSHOT_VERSION.to_be_bytes());
        bytes.extend_from_slice(&checked.to_be_bytes());
        bytes.extend_from_slice(&count.to_be_bytes());
        bytes.extend_from_slice(&entries);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Damage> {
        let header = bytes.get(..SNAPSHOT_HEADER_BYTES).ok_or(Damage::Format)?;
        let count = u32::from_be_bytes(array(header, 6)) as usize;
        let entries = &bytes[SNAPSHOT_HEADER_BYTES..];
        let stored = u32::from_be_bytes(array(header, 2));
        if i16::from_be_bytes(array(header, 0)) != SNAPSHOT_VERSION
            || entries.len() / SNAPSHOT_ENTRY_BYTES != count
            || !entries.len().is_multiple_of(SNAPSHOT_ENTRY_BYTES)
        {
            return Err(Damage::Format);
        }
        let computed = crc32c::crc32c(&bytes[6..]);
        if computed != stored {
            return Err(Damage::Crc { stored, computed });
        }
        let mut producers = Self::default();
        let mut first_skipped = None;
        for bytes in entries.as_chunks::<SNAPSHOT_ENTRY_BYTES>().0 {
            let producer_id = ProducerId(i64::from_be_bytes(array(bytes, 0)));
            let mut entry = decode_entry(bytes);
            if producer_id == ProducerId::NONE {
                let id = i64::from_be_bytes(array(bytes, 14));
                match first_skipped.take() {
                    None => first_skipped = Some(id),
                    Some(first) if first <= id => {
                        producers.skipped.insert(first..=id, entry.seen_ms);
                    }
                    Some(_) => return Err(Damage::Format),
                }
                continue;
            }
            // `encode` writes one entry for each batch of a producer, oldest first.
            let former = producers.entries.remove(&producer_id);
            if let Some(former) = former.filter(|former| former.epoch == entry.epoch) {
                let known = former.batches.into_iter().rev().take(BATCHES - 1);
                known.for_each(|batch| entry.batches.push_front(batch));
            }
            if let Some(first) = entry.txn_first_offset {
                producers.ongoing.insert(first, producer_id);
            }
            producers.entries.insert(producer_id, entry);
        }
        Ok(producers)
    }
}

/// Writes two entries of [`ProducerId::NONE`] for each range. Their last offsets are its bounds.
fn encode_skipped(bytes: &mut Vec<u8>, skipped: &Skipped) {
    let entry = Entry { seen_ms: skipped.at_ms().unwrap_or(-1), ..Entry::new() };
    for id in skipped.ranges().iter().flat_map(|ids| [*ids.start(), *ids.end()]) {
        let last_offset = Offset(id);
        let batch = BatchMeta { last_sequence: 0, last_offset, offset_delta: 0, timestamp_ms: -1 };
        encode_entry(bytes, ProducerId::NONE, &entry, Some(&batch), None);
    }
}

fn encode_entry(
    bytes: &mut Vec<u8>,
    producer_id: ProducerId,
    entry: &Entry,
    batch: Option<&BatchMeta>,
    txn_first_offset: Option<Offset>,
) {
    bytes.extend_from_slice(&producer_id.0.to_be_bytes());
    bytes.extend_from_slice(&entry.epoch.0.to_be_bytes());
    bytes.extend_from_slice(&batch.map_or(-1, |batch| batch.last_sequence).to_be_bytes());
    bytes.extend_from_slice(&batch.map_or(-1, |batch| batch.last_offset.0).to_be_bytes());
    bytes.extend_from_slice(&batch.map_or(0, |batch| batch.offset_delta).to_be_bytes());
    bytes.extend_from_slice(&entry.seen_ms.to_be_bytes());
    bytes.extend_from_slice(&entry.coordinator_epoch.to_be_bytes());
    bytes.extend_from_slice(&txn_first_offset.map_or(-1, |first| first.0).to_be_bytes());
}

fn decode_entry(bytes: &[u8]) -> Entry {
    let batch = BatchMeta {
        last_sequence: i32::from_be_bytes(array(bytes, 10)),
        last_offset: Offset(i64::from_be_bytes(array(bytes, 14))),
        offset_delta: i32::from_be_bytes(array(bytes, 22)),
        timestamp_ms: i64::from_be_bytes(array(bytes, 26)),
    };
    let first = i64::from_be_bytes(array(bytes, 38));
    Entry {
        epoch: ProducerEpoch(i16::from_be_bytes(array(bytes, 8))),
        coordinator_epoch: i32::from_be_bytes(array(bytes, 34)),
        last_timestamp_ms: batch.timestamp_ms,
        seen_ms: batch.timestamp_ms,
        txn_first_offset: (first >= 0).then_some(Offset(first)),
        batches: (batch.last_offset.0 >= 0).then_some(batch).into_iter().collect(),
    }
}

fn check_sequence(entry: &Entry, header: &Header, origin: Origin) -> Result<(), AppendError> {
    // An unknown or expired producer may continue at any sequence number, unless it may still have
    // to retry an earlier batch.
    let in_sequence = if entry.epoch == ProducerEpoch::NONE {
        origin == Origin::Client || header.base_sequence == 0
    } else if entry.epoch != header.producer_epoch {
        header.base_sequence == 0
    } else {
        header.base_sequence == add_sequence(entry.last_sequence(), 1)
    };
    if in_sequence {
        return Ok(());
    }
    Err(AppendError::OutOfOrderSequence {
        producer_id: header.producer_id,
        found: header.base_sequence,
        last: entry.last_sequence(),
    })
}

fn add_batch(entry: &mut Entry, header: &Header) {
    entry.set_epoch(header.producer_epoch);
    assert!(entry.batches.len() <= BATCHES, "a producer has at most {BATCHES} known batches");
    if entry.batches.len() == BATCHES {
        entry.batches.pop_front();
    }
    entry.batches.push_back(BatchMeta {
        last_sequence: header.last_sequence(),
        last_offset: header.last_offset(),
        offset_delta: header.last_offset_delta,
        timestamp_ms: header.max_timestamp_ms,
    });
    entry.last_timestamp_ms = header.max_timestamp_ms;
    if header.is_transactional() && entry.txn_first_offset.is_none() {
        entry.txn_first_offset = Some(header.base_offset);
    }
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut part = [0; N];
    part.copy_from_slice(&bytes[at..at + N]);
    part
}
