//! Transaction markers: the control batches that commit or abort a transaction in a partition.

use bytes::Bytes;

use super::{Attributes, BatchBuilder, BatchOptions, NewRecord, Producer};
use crate::base::{ProducerEpoch, ProducerId};

/// A coordinator's decision on a producer's open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marker {
    /// The producer of the transaction.
    pub producer_id: ProducerId,
    /// With transaction version 2, greater than the epoch of the transaction's records.
    pub producer_epoch: ProducerEpoch,
    /// Commit or abort.
    pub committed: bool,
    /// The leader epoch of the coordinator's partition, which fences earlier coordinators.
    pub coordinator_epoch: i32,
    /// Selects the epoch check (KIP-1228). It is not stored.
    pub transaction_version: i8,
}

impl Marker {
    /// Encodes the marker as a control batch at offset 0.
    #[must_use]
    pub fn batch(&self, now_ms: i64) -> Bytes {
        let producer =
            Producer { id: self.producer_id, epoch: self.producer_epoch, base_sequence: -1 };
        let attributes = Attributes::default().with_transactional(true).with_control(true);
        let mut batch =
            BatchBuilder::new(BatchOptions { producer, attributes, ..Default::default() });
        // The key and the value each start with a 16-bit version, which is 0.
        let key = [0, 0, 0, u8::from(self.committed)];
        let mut value = [0; 6];
        value[2..].copy_from_slice(&self.coordinator_epoch.to_be_bytes());
        let (key, value) = (Some(&key[..]), Some(&value[..]));
        batch.push(&NewRecord { timestamp_ms: now_ms, key, value, headers: &[] });
        batch.build().expect("only compression can fail").bytes().clone()
    }
}
