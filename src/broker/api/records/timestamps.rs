//! Finds records by timestamp, for ListOffsets. Everything here blocks.
//!
//! Batch headers lead to the batch, and its records give the result. Records below the log start
//! offset are never returned, although their batch may still be stored.

use crate::{
    api::pipeline::error::WireError,
    base::Offset,
    log::{FileSlice, LogError, TimestampOffset},
    protocol::{
        ResponseError,
        batch::{Batch, RecordLimits},
    },
    replication::Partition,
};

/// The first record before `end` whose timestamp is at least `timestamp_ms`.
pub(in crate::api) fn first_at_or_after(
    partition: &Partition,
    timestamp_ms: i64,
    end: Offset,
) -> Result<Option<TimestampOffset>, WireError> {
    let mut from = partition.log().log_start_offset();
    while from < end {
        let batch = partition.with_log(|log| log.batch_for_timestamp(timestamp_ms, from));
        let Some(batch) = batch.map_err(|error| WireError::from(&error))? else { break };
        let mut first = None;
        visit(&batch.slice, from, |record| {
            first = first.or((record.timestamp_ms >= timestamp_ms).then_some(record));
        })?;
        if first.is_some() {
            return Ok(first.filter(|first| first.offset < end));
        }
        // The record with the header's timestamp was deleted or compacted.
        from = batch.last_offset.plus(1);
    }
    Ok(None)
}

/// The first record with the largest timestamp before `end` (KIP-734).
pub(in crate::api) fn newest(
    partition: &Partition,
    end: Offset,
) -> Result<Option<TimestampOffset>, WireError> {
    let from = partition.log().log_start_offset();
    let batches = partition.with_log(|log| log.newest_batches(from, end));
    let mut newest: Option<TimestampOffset> = None;
    for offset in batches.map_err(|error| WireError::from(&error))? {
        let slice = match partition.with_log(|log| log.read(offset, end, 0, true)) {
            Ok(Some(slice)) => slice,
            Ok(None) => continue,
            // The log start offset rose meanwhile. Clients retry after this error.
            Err(LogError::OffsetOutOfRange { .. }) => {
                return Err(ResponseError::OffsetNotAvailable.into());
            }
            Err(error) => return Err(WireError::from(&error)),
        };
        visit(&slice, from, |record| {
            if newest.is_none_or(|newest| record.timestamp_ms > newest.timestamp_ms) {
                newest = Some(record);
            }
        })?;
    }
    Ok(newest)
}

/// Calls `each` for the records from `from` on of the one batch in `slice`.
///
/// A batch that was stored without validation may not decode. Its first offset then stands for the
/// rest, with the header's timestamp, so that a lookup neither fails nor skips a record.
fn visit(
    slice: &FileSlice,
    from: Offset,
    mut each: impl FnMut(TimestampOffset),
) -> Result<(), WireError> {
    let mut bytes = vec![0; slice.len_bytes as usize];
    slice.read_at(0, &mut bytes).map_err(|_| WireError::from(ResponseError::KafkaStorageError))?;
    let batch = Batch::split_from(&mut bytes.into())
        .map_err(|_| WireError::from(ResponseError::CorruptMessage))?;
    let (base, leader_epoch) = (batch.base_offset(), batch.leader_epoch());
    let scanned = batch.scan(RecordLimits::default(), |record| {
        let offset = base.plus(i64::from(record.offset_delta));
        if (from..=batch.last_offset()).contains(&offset) {
            each(TimestampOffset { timestamp_ms: record.timestamp_ms, offset, leader_epoch });
        }
    });
    if scanned.is_err() {
        let timestamp_ms = batch.max_timestamp_ms();
        each(TimestampOffset { timestamp_ms, offset: base.max(from), leader_epoch });
    }
    Ok(())
}
