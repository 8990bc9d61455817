//! Batches, and a model of a log with retention and compaction.

use std::collections::BTreeMap;

use ottla_core::{
    base::{Offset, ProducerEpoch, ProducerId},
    link::OpenTransaction,
    protocol::{
        batch::{
            Attributes, Batch, BatchBuilder, BatchOptions, NewRecord, Producer, Record,
            RecordLimits,
        },
        compression::Compression,
    },
};
use rand::{RngExt as _, rngs::SmallRng};

/// A batch without a producer, whose values are `value`.
pub(crate) fn data(base: i64, count: i32, value: u64) -> Batch {
    produced(base, count, value, None, 0)
}

/// A batch that is transactional if it has a producer.
pub(crate) fn produced(
    base: i64,
    count: i32,
    value: u64,
    producer: Option<i64>,
    now_ms: i64,
) -> Batch {
    let identify = |id| Producer { id: ProducerId(id), epoch: ProducerEpoch(3), base_sequence: 0 };
    let codec = if value % 7 == 6 { Compression::Snappy } else { Compression::None };
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: Offset(base),
        codec: codec.into(),
        producer: producer.map(identify).unwrap_or_default(),
        attributes: Attributes::default().with_transactional(producer.is_some()),
        ..BatchOptions::default()
    });
    let value = value.to_be_bytes();
    for _ in 0..count {
        builder.push(&NewRecord {
            timestamp_ms: now_ms,
            value: Some(&value),
            ..NewRecord::default()
        });
    }
    builder.build().unwrap()
}

pub(crate) fn marker(
    offset: i64,
    producer: i64,
    is_commit: bool,
    value: u64,
    now_ms: i64,
) -> Batch {
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: Offset(offset),
        producer: Producer { id: ProducerId(producer), epoch: ProducerEpoch(3), base_sequence: -1 },
        attributes: Attributes::default().with_transactional(true).with_control(true),
        ..BatchOptions::default()
    });
    let (key, value) = ([0, 0, 0, u8::from(is_commit)], value.to_be_bytes());
    builder.push(&NewRecord {
        timestamp_ms: now_ms,
        key: Some(&key),
        value: Some(&value),
        headers: &[],
    });
    builder.build().unwrap()
}

fn records(batch: &Batch) -> Vec<Record> {
    batch.records(RecordLimits::default()).unwrap().map(Result::unwrap).collect()
}

/// The batch as a cleaner rewrites it, with the records whose offsets `keeps` accepts.
pub(crate) fn rewritten(
    batch: &Batch,
    horizon_ms: Option<i64>,
    mut keeps: impl FnMut(i64) -> bool,
) -> Batch {
    let header = batch.header();
    let (id, epoch, base_sequence) =
        (header.producer_id, header.producer_epoch, header.base_sequence);
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: header.base_offset,
        codec: header.compression.into(),
        producer: Producer { id, epoch, base_sequence },
        attributes: header.attributes.with_delete_horizon(horizon_ms.is_some()),
        ..BatchOptions::default()
    });
    if let Some(horizon_ms) = horizon_ms {
        builder.base_timestamp(horizon_ms);
    }
    for record in records(batch).iter().filter(|record| keeps(record.offset.0)) {
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let new = NewRecord { timestamp_ms: record.timestamp_ms, key, value, headers: &[] };
        builder.push_at(record.offset, &new);
    }
    builder.reach_to(header.last_offset());
    builder.build().unwrap()
}

#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) batch: Batch,
    /// Identifies what the producer wrote, whatever compaction leaves of it. 0 for a batch that the
    /// mirror wrote itself.
    pub(crate) id: u64,
    /// The offsets of its records.
    pub(crate) offsets: Vec<i64>,
    /// Whether it is a commit marker or an abort marker.
    pub(crate) is_commit: Option<bool>,
}

impl Entry {
    pub(crate) fn new(batch: Batch, id: u64) -> Self {
        let records = records(&batch);
        let marker = records.first().filter(|_| batch.is_control());
        let is_commit = marker.map(|marker| marker.key.as_ref().unwrap()[3] == 1);
        Self {
            batch,
            id,
            offsets: records.iter().map(|record| record.offset.0).collect(),
            is_commit,
        }
    }

    pub(crate) fn base(&self) -> i64 {
        self.batch.base_offset().0
    }

    pub(crate) fn end(&self) -> i64 {
        self.batch.header().next_offset().0
    }

    /// The producer, if the batch holds or held records of a transaction.
    pub(crate) fn transaction(&self) -> Option<i64> {
        (self.batch.is_transactional() && !self.batch.is_control())
            .then_some(self.batch.producer_id().0)
    }
}

/// Batches below the log start offset remain, as in a segment that is not deleted yet.
#[derive(Debug, Clone, Default)]
pub(crate) struct Log {
    pub(crate) entries: Vec<Entry>,
    pub(crate) start: i64,
}

impl Log {
    pub(crate) fn end(&self) -> i64 {
        self.entries.last().map_or(self.start, Entry::end)
    }

    /// The batches from the one that holds `offset`, or the next one.
    pub(crate) fn from(&self, offset: i64) -> &[Entry] {
        &self.entries[self.entries.partition_point(|entry| entry.end() <= offset)..]
    }

    /// Whether a consumer can read a record at `offset`.
    pub(crate) fn retains(&self, offset: i64) -> bool {
        offset >= self.start
            && self.from(offset).first().is_some_and(|e| e.offsets.contains(&offset))
    }

    pub(crate) fn truncate(&mut self, offset: i64) {
        if offset < self.end() {
            self.entries.retain(|entry| entry.end() <= offset);
            self.start = self.start.min(offset);
            if self.end() <= self.start {
                self.entries.clear();
            }
        }
    }

    /// The open transactions, oldest first, and the outcome of each decided batch by its base offset.
    pub(crate) fn transactions(&self) -> (Vec<OpenTransaction>, BTreeMap<i64, bool>) {
        let (mut open, mut outcomes) = (BTreeMap::<i64, Vec<&Entry>>::new(), BTreeMap::new());
        for entry in &self.entries {
            if let Some(producer) = entry.transaction() {
                open.entry(producer).or_default().push(entry);
            } else if let Some(is_commit) = entry.is_commit {
                let decided = open.remove(&entry.batch.producer_id().0).unwrap_or_default();
                outcomes.extend(decided.iter().map(|entry| (entry.base(), is_commit)));
            }
        }
        let describe = |entries: Vec<&Entry>| OpenTransaction {
            producer_id: entries[0].batch.producer_id(),
            producer_epoch: entries[0].batch.producer_epoch(),
            first_offset: entries[0].batch.base_offset(),
            last_timestamp_ms: entries[entries.len() - 1].batch.max_timestamp_ms(),
        };
        let mut open: Vec<_> = open.into_values().map(describe).collect();
        open.sort_by_key(|transaction| transaction.first_offset);
        (open, outcomes)
    }

    /// One pass of a cleaner over the stable batches below `limit`. Any record may be superseded.
    pub(crate) fn compact(
        &mut self,
        rng: &mut SmallRng,
        limit: i64,
        now_ms: i64,
        retention_ms: i64,
    ) {
        let (open, outcomes) = self.transactions();
        let limit = open.first().map_or(limit, |oldest| limit.min(oldest.first_offset.0));
        let count = self.entries.partition_point(|entry| entry.end() <= limit);
        let rest = self.entries.split_off(count);
        let (survival, mut with_data) = (rng.random_range(0.0..0.9), Vec::new());
        for (index, entry) in std::mem::take(&mut self.entries).into_iter().enumerate() {
            let header = *entry.batch.header();
            let batch = if header.is_control() {
                let has_data = with_data.contains(&header.producer_id.0);
                with_data.retain(|producer| *producer != header.producer_id.0);
                if has_data || header.count == 0 {
                    entry.batch
                } else if header.attributes.has_delete_horizon() {
                    let horizon_ms = header.base_timestamp_ms;
                    rewritten(&entry.batch, Some(horizon_ms), |_| horizon_ms > now_ms)
                } else {
                    rewritten(&entry.batch, Some(now_ms + retention_ms), |_| true)
                }
            } else {
                let is_aborted = outcomes.get(&entry.base()) == Some(&false);
                rewritten(&entry.batch, None, |_| !is_aborted && rng.random_bool(survival))
            };
            let batch = match batch.count() {
                0 if index + 1 < count && rng.random_bool(0.9) => continue,
                // Ottla's cleaner also removes the producer.
                0 if rng.random_bool(0.5) => {
                    let options =
                        BatchOptions { base_offset: header.base_offset, ..Default::default() };
                    let mut anonymous = BatchBuilder::new(options);
                    anonymous.reach_to(header.last_offset());
                    anonymous.build().unwrap()
                }
                _ => batch,
            };
            let entry = Entry::new(batch, entry.id);
            with_data.extend(entry.transaction());
            self.entries.push(entry);
        }
        self.entries.extend(rest);
    }
}
