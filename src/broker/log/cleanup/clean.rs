//! What compaction keeps: the newest record of each key, found and filtered batch by batch.
//!
//! [`NewestOffsets`] holds whole keys, so no two keys are ever taken for one. [`Filter`] goes over
//! the batches of all segments that are cleaned, in order, and says what becomes of each.
//!
//! Invariants: a record keeps its offset, a batch its base and last offset, its producer and its
//! sequence numbers; a marker stays as long as any data of its transaction, and the last data
//! batch and the last marker of every producer that the log knows stay, if need be empty, so that
//! a replay gives the same producers. References: KIP-534, KIP-354.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_core::{
    base::{Offset, ProducerId},
    protocol::batch::{
        Batch, BatchBuilder, BatchOptions, HEADER_BYTES, Header, LENGTH_PREFIX_BYTES, NewRecord,
        Producer, Record, RecordLimits,
    },
};

use crate::{error::Damage, producers::skipped::Skipped, segment::AbortedTxn};

/// The memory of an entry without its key: node, pointers and offset.
const ENTRY_BYTES: usize = 64;

/// The newest offset of every key in a stretch of the log, within a bound of memory.
#[derive(Debug)]
pub(crate) struct NewestOffsets {
    newest: BTreeMap<Box<[u8]>, Offset>,
    used_bytes: usize,
    max_bytes: usize,
}

impl NewestOffsets {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self { newest: BTreeMap::new(), used_bytes: 0, max_bytes }
    }

    /// Adds the batch's records from `from` on. Returns the first offset whose key does not fit, if
    /// any. One key always fits, so that every compaction makes progress.
    pub(crate) fn add(&mut self, batch: &Batch, from: Offset) -> Result<Option<Offset>, Damage> {
        for record in records(batch)? {
            let record = record?;
            let Some(key) = record.key.as_deref().filter(|_| record.offset >= from) else {
                continue;
            };
            if let Some(newest) = self.newest.get_mut(key) {
                *newest = record.offset;
                continue;
            }
            let used_bytes = self.used_bytes + key.len() + ENTRY_BYTES;
            if used_bytes > self.max_bytes && !self.newest.is_empty() {
                return Ok(Some(record.offset));
            }
            self.used_bytes = used_bytes;
            self.newest.insert(key.into(), record.offset);
        }
        Ok(None)
    }

    fn is_newest(&self, key: &[u8], offset: Offset) -> bool {
        // A key that is not in the map has no later record in the mapped range.
        self.newest.get(key).is_none_or(|newest| *newest <= offset)
    }
}

pub(crate) fn records(
    batch: &Batch,
) -> Result<impl Iterator<Item = Result<Record, Damage>> + use<>, Damage> {
    let records = batch.records(RecordLimits::default()).map_err(|_| Damage::Records)?;
    Ok(records.map(|record| record.map_err(|_| Damage::Records)))
}

/// The last data batch and the last marker that each producer has in a stretch of the log.
#[derive(Debug, Default)]
pub(crate) struct LastOfProducers {
    data: BTreeMap<ProducerId, Offset>,
    markers: BTreeMap<ProducerId, Offset>,
}

impl LastOfProducers {
    pub(crate) fn add(&mut self, header: &Header) {
        if header.has_producer() {
            let of = if header.is_control() { &mut self.markers } else { &mut self.data };
            of.insert(header.producer_id, header.base_offset);
        }
    }
}

/// The first offsets of aborted transactions, by producer and marker offset.
pub(crate) struct AbortedRanges(BTreeMap<(ProducerId, Offset), Offset>);

impl AbortedRanges {
    pub(crate) fn new(aborted: &[AbortedTxn]) -> Self {
        let entry = |txn: &AbortedTxn| ((txn.producer_id, txn.last_offset), txn.first_offset);
        Self(aborted.iter().map(entry).collect())
    }

    fn contains(&self, producer: ProducerId, offset: Offset) -> bool {
        // A producer's transactions never overlap, so only its next abort can cover `offset`.
        let next = self.0.range((producer, offset)..).next();
        next.is_some_and(|((id, _), first)| *id == producer && *first <= offset)
    }
}

/// What becomes of a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It stays as it is.
    Kept,
    /// It goes.
    Dropped,
    /// Other bytes take its place.
    Replaced(Bytes),
}

/// Decides over batches in the order of the log.
pub(crate) struct Filter {
    /// Batches from here on are beyond what is cleaned and stay.
    pub(crate) end: Offset,
    pub(crate) newest: NewestOffsets,
    pub(crate) last: LastOfProducers,
    /// Producers that the log still knows.
    pub(crate) active: BTreeSet<ProducerId>,
    /// These may be live too, and a new replica learns of them only from their batches.
    pub(crate) skipped: Skipped,
    pub(crate) aborted: AbortedRanges,
    /// From this offset on, tombstones stay beyond their delete horizon.
    pub(crate) keeps_tombstones_from: Offset,
    /// The same for markers.
    pub(crate) keeps_markers_from: Offset,
    /// Whether a tombstone or marker stayed only for that reason.
    pub(crate) is_held: bool,
    /// `None` if the clock is distrusted or an earlier segment was skipped. No delete horizon is then
    /// set, and none has passed.
    pub(crate) now_ms: Option<i64>,
    pub(crate) delete_retention_ms: i64,
    /// Producers with transactional data kept that no marker has followed yet.
    pub(crate) with_data: BTreeSet<ProducerId>,
}

impl Filter {
    /// Decides the outcome of `batch`. The `last` one of a segment stays, if necessary empty, so
    /// that the segment keeps its end offset.
    pub(crate) fn decide(&mut self, batch: &Batch, last: bool) -> Result<Outcome, Damage> {
        if batch.base_offset() >= self.end {
            return Ok(Outcome::Kept);
        }
        let outcome = if batch.is_control() {
            self.decide_marker(batch, last)?
        } else {
            self.decide_data(batch, last)?
        };
        let producer = batch.producer_id();
        // Bytes 43..51 of a batch are its producer ID. A batch without one opens no transaction on
        // replay, so it needs no marker.
        let anonymous = match &outcome {
            Outcome::Replaced(bytes) => bytes.get(43..51) == Some(&(-1_i64).to_be_bytes()[..]),
            Outcome::Dropped => true,
            Outcome::Kept => false,
        };
        if !batch.is_control() && batch.is_transactional() && !anonymous {
            self.with_data.insert(producer);
        }
        Ok(outcome)
    }

    fn may_be_live(&self, producer: ProducerId) -> bool {
        self.active.contains(&producer) || self.skipped.contains(producer)
    }

    fn decide_marker(&mut self, batch: &Batch, last: bool) -> Result<Outcome, Damage> {
        let producer = batch.producer_id();
        if batch.count() == 0 {
            return Ok(if last { Outcome::Kept } else { Outcome::Dropped });
        }
        let has_data = self.with_data.remove(&producer);
        let is_last = self.may_be_live(producer)
            && self.last.markers.get(&producer) == Some(&batch.base_offset());
        // Without the marker, a replay would leave the kept batches in an open transaction, or miss
        // the epoch of a live producer.
        if has_data || is_last {
            return Ok(Outcome::Kept);
        }
        // Removal takes two compactions (KIP-534). The first sets a delete horizon, which gives
        // consumers that have read the data time to reach the marker.
        match horizon_ms(batch) {
            None if self.now_ms.is_none() => Ok(Outcome::Kept),
            None => {
                let kept: Vec<Record> = records(batch)?.collect::<Result<_, _>>()?;
                rebuild(batch, &kept, self.new_horizon_ms(), true).map(Outcome::Replaced)
            }
            Some(horizon_ms) if !self.has_passed(horizon_ms) => Ok(Outcome::Kept),
            Some(_) if batch.base_offset() >= self.keeps_markers_from => {
                self.is_held = true;
                Ok(Outcome::Kept)
            }
            Some(_) if last => Ok(Outcome::Replaced(empty(batch, false))),
            Some(_) => Ok(Outcome::Dropped),
        }
    }

    fn decide_data(&mut self, batch: &Batch, last: bool) -> Result<Outcome, Damage> {
        let producer = batch.producer_id();
        // A replay takes a live producer's sequence number from its last batch.
        let is_last = producer != ProducerId::NONE
            && self.may_be_live(producer)
            && self.last.data.get(&producer) == Some(&batch.base_offset());
        let horizon = horizon_ms(batch);
        let mut kept = Vec::new();
        let mut tombstones = false;
        if !self.is_aborted(batch) {
            for record in records(batch)? {
                let record = record?;
                if self.keeps(&record, horizon) {
                    tombstones |= record.value.is_none() && record.offset < self.end;
                    kept.push(record);
                }
            }
        }
        // A horizon is set only once, or each compaction would postpone the removal.
        let new_horizon = self.new_horizon_ms().filter(|_| tombstones && horizon.is_none());
        if kept.is_empty() {
            return Ok(match (is_last || last, batch.count()) {
                (false, _) => Outcome::Dropped,
                // An empty batch whose producer is forgotten loses its producer as well.
                (true, 0) if is_last || producer == ProducerId::NONE => Outcome::Kept,
                (true, _) => Outcome::Replaced(empty(batch, is_last)),
            });
        }
        if kept.len() == batch.count() as usize && new_horizon.is_none() {
            return Ok(Outcome::Kept);
        }
        rebuild(batch, &kept, new_horizon.or(horizon), true).map(Outcome::Replaced)
    }

    fn keeps(&mut self, record: &Record, horizon_ms: Option<i64>) -> bool {
        // The map can fill up within a batch. Its remaining records were not mapped.
        if record.offset >= self.end {
            return true;
        }
        if !record.key.as_ref().is_some_and(|key| self.newest.is_newest(key, record.offset)) {
            return false;
        }
        let expired = record.value.is_none() && horizon_ms.is_some_and(|ms| self.has_passed(ms));
        let is_held = expired && record.offset >= self.keeps_tombstones_from;
        self.is_held |= is_held;
        !expired || is_held
    }

    pub(crate) fn is_aborted(&self, batch: &Batch) -> bool {
        batch.is_transactional() && self.aborted.contains(batch.producer_id(), batch.base_offset())
    }

    fn has_passed(&self, horizon_ms: i64) -> bool {
        self.now_ms.is_some_and(|now_ms| horizon_ms <= now_ms)
    }

    fn new_horizon_ms(&self) -> Option<i64> {
        Some(self.now_ms?.saturating_add(self.delete_retention_ms))
    }
}

/// The time from which the batch's tombstones, or its marker, may be removed.
fn horizon_ms(batch: &Batch) -> Option<i64> {
    let header = batch.header();
    header.attributes.has_delete_horizon().then_some(header.base_timestamp_ms)
}

/// The batch with only these records. Their offsets come from a client, so they are validated.
pub(crate) fn rebuild(
    batch: &Batch,
    records: &[Record],
    horizon_ms: Option<i64>,
    keep_producer: bool,
) -> Result<Bytes, Damage> {
    let header = batch.header();
    let offsets = header.base_offset..header.next_offset();
    let is_within = records.iter().all(|record| offsets.contains(&record.offset));
    if !is_within || !records.is_sorted_by(|one, next| one.offset < next.offset) {
        return Err(Damage::Records);
    }
    let producer = Producer {
        id: header.producer_id,
        epoch: header.producer_epoch,
        base_sequence: header.base_sequence,
    };
    let attributes =
        header.attributes.with_transactional(keep_producer && batch.is_transactional());
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: header.base_offset,
        codec: header.compression.into(),
        producer: if keep_producer { producer } else { Producer::default() },
        attributes: attributes.with_delete_horizon(horizon_ms.is_some()),
        leader_epoch: header.leader_epoch,
    });
    if let Some(horizon_ms) = horizon_ms {
        // The format stores the delete horizon in place of the base timestamp.
        builder.base_timestamp(horizon_ms);
    }
    for record in records {
        let headers: Vec<(Bytes, Option<Bytes>)> = record.headers.iter().collect();
        let headers: Vec<(&[u8], Option<&[u8]>)> =
            headers.iter().map(|(key, value)| (&key[..], value.as_deref())).collect();
        builder.push_at(
            record.offset,
            &NewRecord {
                timestamp_ms: record.timestamp_ms,
                key: record.key.as_deref(),
                value: record.value.as_deref(),
                headers: &headers,
            },
        );
    }
    // The last offset stays, because the batch's last sequence number derives from it.
    builder.reach_to(header.last_offset());
    let built = builder.build().map_err(|_| Damage::Records)?;
    Ok(built.bytes().clone())
}

/// The batch without its records. Unless `keep_producer` is set, it also loses its producer and its
/// transaction.
pub(crate) fn empty(batch: &Batch, keep_producer: bool) -> Bytes {
    let mut header = *batch.header();
    header.count = 0;
    header.batch_length = (HEADER_BYTES - LENGTH_PREFIX_BYTES) as i32;
    header.compression = ottla_core::protocol::compression::Compression::None;
    header.attributes = header.attributes.with_compression(header.compression);
    header.attributes = header.attributes.with_delete_horizon(false);
    if !keep_producer {
        let none = Producer::default();
        header.producer_id = none.id;
        header.producer_epoch = none.epoch;
        header.base_sequence = none.base_sequence;
        header.attributes = header.attributes.with_transactional(false).with_control(false);
    }
    header.crc = header.crc_with(&[]);
    Bytes::copy_from_slice(&header.encode())
}
