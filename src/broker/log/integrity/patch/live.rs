//! Compacts the batches of the bucket's copy, for a damaged range that no longer equals them.
//!
//! The copy, followed by the log from the copy's end on, has every record that replaces or deletes a
//! key of the range. What none of those supersedes is live, so no replica's cleaner has removed it, or
//! the marker of its transaction. A removed tombstone returns, which changes no key.
//!
//! Invariant: the result has every live record of the range, and no value that a cleaner may have
//! removed for a later record. That needs a log that compaction has not touched after the copy's end.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use ottla_core::{
    base::{Offset, ProducerId},
    protocol::batch::{Batch, Record},
};

use crate::{
    cleanup::clean::{empty, rebuild, records},
    error::Damage,
    producers::ActiveProducer,
    segment::header::EndMarker,
};

/// The overhead of an entry.
const ENTRY_BYTES: usize = 96;

/// The committed records of one key.
#[derive(Debug, Default)]
struct Versions {
    last_in_range: Offset,
    first_later: Option<Offset>,
}

/// Whether each transaction with a batch in the range has committed, by its producer and marker.
type Outcomes = BTreeMap<(ProducerId, Offset), bool>;

/// The last data batch of each producer that the log knows. New replicas need its sequence number.
type LastBatches = BTreeMap<ProducerId, Option<Offset>>;

/// A transaction whose marker has not been scanned.
#[derive(Debug)]
struct Open {
    first_offset: Offset,
    /// Its versions of each key that the range has.
    keys: BTreeMap<Box<[u8]>, Versions>,
}

/// Scans every batch from the range's start to the log's end, in order.
#[derive(Debug)]
pub struct LiveScan {
    /// Shortened once the keys have used up `free_bytes`.
    range: Range<Offset>,
    free_bytes: usize,
    keys: BTreeMap<Box<[u8]>, Versions>,
    open: BTreeMap<ProducerId, Open>,
    outcomes: Outcomes,
    last_batches: LastBatches,
}

/// The result of a [`LiveScan`].
pub struct LiveRecords {
    /// The end of the offsets that it can filter.
    pub end: Offset,
    committed: Offset,
    /// Only records below this offset supersede others, as in a compaction.
    stable: Offset,
    keys: BTreeMap<Box<[u8]>, Versions>,
    outcomes: Outcomes,
    last_batches: LastBatches,
}

impl Versions {
    fn add(&mut self, other: &Self) {
        self.last_in_range = self.last_in_range.max(other.last_in_range);
        self.first_later = self.first_later.into_iter().chain(other.first_later).min();
    }
}

impl LiveScan {
    /// Covers at least one batch of `range`, and as many as have about `max_bytes` of keys.
    pub fn new(range: Range<Offset>, max_bytes: usize, active: &[ActiveProducer]) -> Self {
        let last_batches = active.iter().map(|producer| (producer.producer_id, None)).collect();
        let (keys, open, outcomes) = Default::default();
        Self { range, free_bytes: max_bytes.max(1), keys, open, outcomes, last_batches }
    }

    pub fn push(&mut self, batch: &Batch) -> Result<(), Damage> {
        // The range takes no more keys, but the scan continues: later records may supersede those
        // that it has.
        if self.free_bytes == 0 {
            self.range.end = self.range.end.min(batch.base_offset());
        }
        if batch.is_control() {
            return self.push_marker(batch);
        }
        let first_offset = batch.base_offset();
        let is_in_range = first_offset < self.range.end;
        self.last_batches.entry(batch.producer_id()).and_modify(|last| *last = Some(first_offset));
        let mut open = batch.is_transactional().then(|| {
            let new = || Open { first_offset, keys: BTreeMap::new() };
            self.open.entry(batch.producer_id()).or_insert_with(new)
        });
        for record in records(batch)? {
            let Record { offset, key: Some(key), .. } = record? else { continue };
            if is_in_range && !self.keys.contains_key(&*key) {
                self.free_bytes = self.free_bytes.saturating_sub(key.len() + ENTRY_BYTES);
                self.keys.insert(key[..].into(), Versions::default());
            }
            let Some(committed) = self.keys.get_mut(&*key) else { continue };
            // A transaction's records supersede others only once its commit marker is scanned.
            let versions = match &mut open {
                Some(open) => open.keys.entry(key[..].into()).or_default(),
                None => committed,
            };
            versions.add(&match is_in_range {
                true => Versions { last_in_range: offset, first_later: None },
                false => Versions { last_in_range: Offset::ZERO, first_later: Some(offset) },
            });
        }
        Ok(())
    }

    fn push_marker(&mut self, batch: &Batch) -> Result<(), Damage> {
        let Some(record) = records(batch)?.next().transpose()? else { return Ok(()) };
        let producer_id = batch.producer_id();
        let Some(Open { first_offset, keys }) = self.open.remove(&producer_id) else {
            return Ok(());
        };
        let is_committed = record.key.as_deref().and_then(EndMarker::is_commit) == Some(true);
        if is_committed {
            keys.into_iter().for_each(|(key, it)| self.keys.entry(key).or_default().add(&it));
        }
        if first_offset < self.range.end {
            self.free_bytes = self.free_bytes.saturating_sub(ENTRY_BYTES);
            self.outcomes.insert((producer_id, record.offset), is_committed);
        }
        Ok(())
    }

    /// `committed` is at least the copy's end, and the offset up to which the log is compacted.
    pub fn finish(self, committed: Offset) -> LiveRecords {
        let Self { range, keys, open, outcomes, last_batches, .. } = self;
        let stable = open.values().map(|txn| txn.first_offset).fold(committed, Offset::min);
        LiveRecords { end: range.end, committed, stable, keys, outcomes, last_batches }
    }
}

impl LiveRecords {
    /// What remains of these batches of the range. Those from [`Self::end`] on are left out.
    pub fn filter_all(&self, batches: Vec<Bytes>) -> Result<Vec<Bytes>, Damage> {
        let mut kept = Vec::new();
        for mut bytes in batches {
            let batch = Batch::split_from(&mut bytes)?;
            if batch.base_offset() < self.end {
                kept.extend(self.filter(&batch)?);
            }
        }
        Ok(kept)
    }

    fn filter(&self, batch: &Batch) -> Result<Option<Bytes>, Damage> {
        let producer = batch.producer_id();
        let next = self.outcomes.range((producer, batch.base_offset())..).next();
        let marker = next.filter(|((id, _), _)| *id == producer && batch.is_transactional());
        // Markers stay, and so do the batches of a transaction whose outcome is unknown.
        if batch.is_control() || batch.is_transactional() && marker.is_none() {
            return Ok(Some(batch.bytes().clone()));
        }
        let mut kept: Vec<Record> = records(batch)?.collect::<Result<_, _>>()?;
        let is_committed = marker.is_none_or(|(_, is_committed)| *is_committed);
        kept.retain(|record| is_committed && (record.value.is_none() || self.is_live(record)));
        // Unless the cleaner keeps a batch of the transaction, it may have removed the marker.
        let keeps_producer = marker.is_none_or(|((_, offset), _)| *offset >= self.committed)
            || self.last_batches.get(&producer) == Some(&Some(batch.base_offset()))
            || kept.iter().any(|record| record.key.is_some() && record.value.is_some());
        Ok(match kept.len() {
            0 if keeps_producer && batch.header().has_producer() => Some(empty(batch, true)),
            0 => None,
            count if keeps_producer && count == batch.count() as usize => {
                Some(batch.bytes().clone())
            }
            _ => Some(rebuild(batch, &kept, None, keeps_producer)?),
        })
    }

    fn is_live(&self, record: &Record) -> bool {
        let Some(versions) = record.key.as_ref().and_then(|key| self.keys.get(&**key)) else {
            return true;
        };
        let mut later = versions.first_later.into_iter().chain([versions.last_in_range]);
        !later.any(|offset| record.offset < offset && offset < self.stable)
    }
}
