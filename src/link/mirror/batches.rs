//! Checks the batches that a source returns, and builds the few that a mirror writes itself.

use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset},
    link::OpenTransaction,
    protocol::batch::{Batch, BatchBuilder, BatchError, BatchOptions, Header, Marker},
};

/// The position of the magic byte, in every message format.
const MAGIC_AT: usize = 16;
/// Leaves room for arithmetic on the source's offsets.
pub(super) const OFFSET_MAX: i64 = i64::MAX / 4;

/// Why a batch of the source cannot be copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Invalid {
    #[error("it has message format v{0}")]
    OldFormat(u8),
    #[error(transparent)]
    Batch(BatchError),
    #[error("its offsets or its record count are inconsistent")]
    Offsets,
}

/// Splits fetched records into whole, intact batches that reach `from`, without copying or
/// decompressing them. An invalid batch is an error only if no valid one precedes it.
pub(super) fn split(mut records: Bytes, from: Offset) -> Result<Vec<Batch>, Invalid> {
    let (mut batches, mut end) = (Vec::new(), Offset::ZERO);
    let invalid = loop {
        if let Some(magic @ (0 | 1)) = records.get(MAGIC_AT) {
            break Invalid::OldFormat(*magic);
        }
        let batch = match Batch::split_from(&mut records) {
            Ok(batch) => batch,
            // A broker fills the response with the start of the next batch.
            Err(BatchError::Truncated { .. }) => return Ok(batches),
            Err(error) => break Invalid::Batch(error),
        };
        let header = batch.header();
        let span = i64::from(header.last_offset_delta) + 1;
        let is_consistent = (end.0..=OFFSET_MAX).contains(&header.base_offset.0)
            && span > 0
            && (0..=span).contains(&i64::from(header.count));
        if !is_consistent {
            break Invalid::Offsets;
        }
        end = header.next_offset();
        if end > from {
            batches.push(batch);
        }
    };
    if batches.is_empty() { Err(invalid) } else { Ok(batches) }
}

/// Whether the batch only occupies offsets. A cleaner may leave one in place of any batch.
pub(super) fn is_filler(header: &Header) -> bool {
    header.count == 0 && !header.has_producer()
}

/// An empty batch that makes a log end at `end`.
pub(super) fn filler(end: Offset) -> Batch {
    let options = BatchOptions {
        base_offset: end.plus(-1),
        leader_epoch: LeaderEpoch::NONE,
        ..BatchOptions::default()
    };
    BatchBuilder::new(options).build().expect("only compression can fail")
}

/// An abort marker for each transaction, at consecutive offsets from `from`.
pub(super) fn abort_markers(open: &[OpenTransaction], from: Offset, now_ms: i64) -> Vec<Bytes> {
    let marker = |(transaction, offset): (&OpenTransaction, i64)| {
        let marker = Marker {
            producer_id: transaction.producer_id,
            producer_epoch: transaction.producer_epoch,
            committed: false,
            coordinator_epoch: 0,
            transaction_version: 0,
        };
        let mut bytes = marker.batch(now_ms).to_vec();
        // The CRC does not cover the base offset.
        bytes[..8].copy_from_slice(&offset.to_be_bytes());
        Bytes::from(bytes)
    };
    open.iter().zip(from.0..).map(marker).collect()
}

#[cfg(test)]
mod tests {
    use ottla_core::protocol::batch::HEADER_BYTES;

    use super::*;
    use crate::mirror::tests::sim::data;

    fn joined(batches: &[Batch]) -> Vec<u8> {
        batches.iter().flat_map(|batch| batch.bytes().to_vec()).collect()
    }

    #[test]
    fn a_partial_trailing_batch_is_dropped_and_nothing_is_copied() {
        let batches = [data(0, 2, 1), data(5, 3, 2)];
        let bytes = Bytes::from(joined(&batches));
        for length in 0..=bytes.len() {
            let whole = usize::from(length >= batches[0].size_bytes()) + length / bytes.len();
            assert_eq!(split(bytes.slice(..length), Offset(1)).unwrap(), batches[..whole]);
        }
        let second = &split(bytes.clone(), Offset(2)).unwrap()[0];
        assert_eq!(second.bytes().as_ptr(), bytes[batches[0].size_bytes()..].as_ptr());
    }

    #[test]
    fn an_invalid_batch_fails_once_it_is_the_first() {
        let mut corrupt = data(2, 1, 2).bytes().to_vec();
        corrupt[HEADER_BYTES] ^= 1;
        let behind = [joined(&[data(0, 2, 1)]), corrupt].concat();
        assert_eq!(split(behind.clone().into(), Offset(0)).unwrap(), [data(0, 2, 1)]);
        assert!(matches!(split(behind.into(), Offset(2)), Err(Invalid::Batch(_))));

        let overlapping = joined(&[data(0, 2, 1), data(1, 2, 2)]);
        assert_eq!(split(overlapping.into(), Offset(2)), Err(Invalid::Offsets));
        for base in [-1, OFFSET_MAX + 1] {
            assert_eq!(split(data(base, 1, 1).bytes().clone(), Offset(0)), Err(Invalid::Offsets));
        }
    }

    #[test]
    fn a_message_shorter_than_a_batch_header_is_an_old_format() {
        let mut message = [0; 34];
        (message[11], message[MAGIC_AT]) = (22, 1);
        assert_eq!(split(message.to_vec().into(), Offset(0)), Err(Invalid::OldFormat(1)));
    }
}
