//! Fits the state of a coordinator's topic to the restored logs, by appending records. No I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_coordinators::{
    coordinator::Record,
    group::{clamp_offset, recheck_share_state},
    share::coordinator::RestoredShares,
};
use ottla_core::{
    base::{Offset, ProducerId},
    protocol::batch::{Batch, RecordLimits},
};
use ottla_log::EndMarker;
use ottla_metadata::{MetadataImage, OFFSETS_TOPIC, SHARE_STATE_TOPIC};

use super::{Error, catalog::Ends};

/// Follows the batches of one partition as they are downloaded.
#[derive(Debug)]
pub(super) enum Corrections {
    Offsets(LatestValues),
    Shares(RestoredShares),
}

/// The committed value of each key, with its offset.
#[derive(Debug, Default)]
pub(super) struct LatestValues {
    committed: BTreeMap<Bytes, (Offset, Bytes)>,
    pending: BTreeMap<ProducerId, Vec<(Offset, Record)>>,
}

impl LatestValues {
    /// Copies the record, because a slice would keep its whole download in memory.
    fn commit(&mut self, offset: Offset, Record { key, value }: &Record) {
        // A transaction's offset does not replace one that was committed after it was written.
        if self.committed.get(key).is_some_and(|(later, _)| *later > offset) {
            return;
        }
        match value {
            Some(value) => {
                let copy = Bytes::copy_from_slice;
                self.committed.insert(copy(key), (offset, copy(value)))
            }
            None => self.committed.remove(key),
        };
    }

    fn replay(&mut self, batch: &Batch, offset: Offset, record: Record) {
        if batch.is_control() {
            let pending = self.pending.remove(&batch.producer_id()).unwrap_or_default();
            if EndMarker::is_commit(&record.key) == Some(true) {
                pending.iter().for_each(|(offset, record)| self.commit(*offset, record));
            }
        } else if batch.is_transactional() {
            self.pending.entry(batch.producer_id()).or_default().push((offset, record));
        } else {
            self.commit(offset, &record);
        }
    }
}

impl Corrections {
    /// `None` for a topic that needs none.
    pub(super) fn for_topic(name: &str) -> Option<Self> {
        match name {
            OFFSETS_TOPIC => Some(Self::Offsets(LatestValues::default())),
            SHARE_STATE_TOPIC => Some(Self::Shares(RestoredShares::default())),
            _ => None,
        }
    }

    pub(super) fn replay(&mut self, batch: &Batch) -> Result<(), Error> {
        let damaged = |error| {
            Error::Damaged(format!(
                "the batch at offset {} is invalid: {error}",
                batch.base_offset()
            ))
        };
        for record in batch.records(RecordLimits::default()).map_err(damaged)? {
            let record = record.map_err(damaged)?;
            let (offset, Some(key)) = (record.offset, record.key) else { continue };
            let record = Record { key, value: record.value };
            match self {
                Self::Offsets(values) => values.replay(batch, offset, record),
                Self::Shares(shares) => shares.replay(&record, offset),
            }
        }
        Ok(())
    }

    /// The records to append after the open transactions are aborted.
    pub(super) fn finish(self, image: &MetadataImage, ends: &Ends, now_ms: i64) -> Vec<Record> {
        match self {
            Self::Offsets(values) => {
                let records = values.committed.into_iter();
                let records = records.map(|(key, (_, value))| Record { key, value: Some(value) });
                let correct = |record: Record| {
                    let clamped = clamp_offset(&record, image, |at| ends.of(at));
                    clamped.into_iter().chain(recheck_share_state(&record))
                };
                records.flat_map(correct).collect()
            }
            Self::Shares(shares) => shares.clamp(|at| ends.of(at), now_ms),
        }
    }
}
