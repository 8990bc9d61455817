//! Holds back the records at the end of a `put` whose result depends on the next ones. No I/O.
//!
//! These are the delete event of a key change, and a source transaction that is valid or verified only
//! as a whole. Invariant: no offset is committed beyond a held record.

use std::{collections::BTreeMap, time::Duration};

use ottla_client::Partition;
use ottla_connect_api::{Origin, SinkOffsets, SinkRecord};
use tokio::time::Instant;

use crate::sink::change;

/// How long a record waits for the next one of its partition.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// The longest source transaction that is held. Each `put` converts it again.
pub(in crate::sink) const MAX_RECORDS: usize = 10_000;
/// The most rows that are written only to find out whether their transaction must be held.
pub(in crate::sink) const MAX_TRIAL_ROWS: usize = 500;

#[derive(Default)]
pub(in crate::sink) struct Held {
    records: Vec<SinkRecord>,
    /// The offset of each partition's last held record, and since when it waits.
    waits: BTreeMap<Partition, (i64, Instant)>,
}

impl Held {
    /// Returns the records to write, in which the events of a key change are adjacent, and the key
    /// changes that are incomplete.
    pub(in crate::sink) fn prepend(
        &mut self,
        records: Vec<SinkRecord>,
    ) -> (Vec<SinkRecord>, Vec<SinkRecord>) {
        let mut ready = Vec::with_capacity(self.records.len() + records.len());
        let mut deletes = BTreeMap::<Partition, Vec<SinkRecord>>::new();
        for next in self.records.drain(..).chain(records) {
            match deletes.get_mut(&next.origin.partition) {
                Some(delete) if delete.len() == 1 && next.record.value.value.is_null() => {
                    delete.push(next);
                    continue;
                }
                Some(_) => ready.extend(deletes.remove(&next.origin.partition).unwrap_or_default()),
                None => {}
            }
            if change::starts_key_change(&next.record) {
                deletes.insert(next.origin.partition.clone(), vec![next]);
            } else {
                ready.push(next);
            }
        }
        let mut incomplete = Vec::new();
        for delete in deletes.into_values() {
            let may_wait = delete.last().is_some_and(|last| self.may_wait(&last.origin));
            if may_wait { &mut incomplete } else { &mut ready }.extend(delete);
        }
        (ready, incomplete)
    }

    pub(in crate::sink) fn take(&mut self) -> Vec<SinkRecord> {
        std::mem::take(&mut self.records)
    }

    /// Whether a partition's last record may still wait for the next.
    pub(in crate::sink) fn may_wait(&self, last: &Origin) -> bool {
        let wait = self.waits.get(&last.partition);
        wait.is_none_or(|(offset, since)| *offset != last.offset || since.elapsed() < TIMEOUT)
    }

    /// Whether an earlier `put` has received the record.
    pub(in crate::sink) fn was_held(&self, origin: &Origin) -> bool {
        self.waits.get(&origin.partition).is_some_and(|(offset, _)| origin.offset <= *offset)
    }

    /// Replaces the held records.
    pub(in crate::sink) fn set(&mut self, records: Vec<SinkRecord>) {
        let wait = |SinkRecord { origin, .. }: &SinkRecord| {
            let known = self.waits.get(&origin.partition).filter(|wait| wait.0 == origin.offset);
            (origin.partition.clone(), known.copied().unwrap_or((origin.offset, Instant::now())))
        };
        self.waits = records.iter().map(wait).collect();
        self.records = records;
    }

    /// Lowers `consumed` to the first held record of each partition.
    pub(in crate::sink) fn durable(&self, mut consumed: SinkOffsets) -> SinkOffsets {
        for SinkRecord { origin, .. } in &self.records {
            if let Some(offset) = consumed.get_mut(&origin.partition) {
                *offset = origin.offset.min(*offset);
            }
        }
        consumed
    }

    pub(in crate::sink) fn close(&mut self, partitions: &[Partition]) {
        self.records.retain(|record| !partitions.contains(&record.origin.partition));
        self.waits.retain(|partition, _| !partitions.contains(partition));
    }
}
