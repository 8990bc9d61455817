//! Finds records by timestamp, for ListOffsets and share groups: in the object store, and in the
//! local log. Files are read and records are decoded on the read threads of the log's directory.
//!
//! Batch headers lead to the batch, and its records give the result. Records below the log start
//! offset are never returned, although their batch may still be stored.

use std::sync::Arc;

use ottla_core::{
    base::Offset,
    protocol::{
        ResponseError,
        batch::{Batch, RecordLimits},
    },
};
use ottla_log::{FileSlice, LogError, TimestampOffset};
use ottla_replication::Partition;

use crate::pipeline::error::WireError;

/// How often a lookup starts again because segments were evicted under it.
const ATTEMPTS_MAX: usize = 4;

/// The first record before `end` whose timestamp is at least `timestamp_ms`.
pub(crate) async fn first_at_or_after(
    partition: &Arc<Partition>,
    timestamp_ms: i64,
    end: Offset,
) -> Result<Option<TimestampOffset>, WireError> {
    let mut from = Offset::ZERO;
    for _ in 0..ATTEMPTS_MAX {
        let local_start = evicted_below(partition);
        while from < local_start.min(end) {
            let batch = partition
                .storage()
                .evicted_batch_for_timestamp(timestamp_ms, from..local_start.min(end));
            let Some(batch) = batch.await.map_err(|error| WireError::from(&error))? else { break };
            from = batch.last_offset().plus(1);
            let first = on_read_threads(partition, move |partition| {
                Ok(first_in(&batch, partition.log().log_start_offset(), timestamp_ms))
            });
            if let Some(first) = first.await? {
                return Ok(Some(first).filter(|first| first.offset < end));
            }
        }
        from = from.max(local_start);
        let first = on_read_threads(partition, move |it| first_local(it, timestamp_ms, end)).await;
        if evicted_below(partition) <= local_start {
            return first;
        }
    }
    Err(ResponseError::OffsetNotAvailable.into())
}

/// The first record with the largest timestamp before `end` (KIP-734).
// Differs from Kafka: there, only the local records count.
pub(crate) async fn newest(
    partition: &Arc<Partition>,
    end: Offset,
) -> Result<Option<TimestampOffset>, WireError> {
    // Records that are evicted meanwhile are found in the store, which is searched second.
    let local = on_read_threads(partition, move |partition| newest_local(partition, end)).await?;
    let batches = partition
        .storage()
        .newest_evicted_batches(local.map_or(i64::MIN, |it| it.timestamp_ms), end);
    let batches = batches.await.map_err(|error| WireError::from(&error))?;
    if batches.is_empty() {
        return Ok(local);
    }
    let remote = on_read_threads(partition, move |partition| {
        let (from, mut newest) = (partition.log().log_start_offset(), None);
        for batch in &batches {
            visit(batch, from, |record| keep_newer(&mut newest, record));
        }
        Ok(newest)
    });
    let mut newest = remote.await?;
    if let Some(local) = local {
        keep_newer(&mut newest, local);
    }
    Ok(newest)
}

/// The local start offset, or 0 if nothing is evicted.
fn evicted_below(partition: &Partition) -> Offset {
    partition.log().evicted().offsets().map_or(Offset::ZERO, |evicted| evicted.end)
}

async fn on_read_threads<T: Send + 'static>(
    partition: &Arc<Partition>,
    job: impl FnOnce(&Partition) -> Result<T, WireError> + Send + 'static,
) -> Result<T, WireError> {
    let searched = Arc::clone(partition);
    let outcome = partition.io().read.run(move || job(&searched)).await;
    outcome.map_err(|_| WireError::from(ResponseError::NotLeaderOrFollower))?
}

/// [`first_at_or_after`] among the local records. Blocks.
fn first_local(
    partition: &Partition,
    timestamp_ms: i64,
    end: Offset,
) -> Result<Option<TimestampOffset>, WireError> {
    let mut from = partition.log().log_start_offset();
    while from < end {
        let batch = partition.storage().with_log(|log| log.batch_for_timestamp(timestamp_ms, from));
        let Some(batch) = batch.map_err(|error| WireError::from(&error))? else { break };
        let first = first_in(&read(&batch.slice)?, from, timestamp_ms);
        if first.is_some() {
            return Ok(first.filter(|first| first.offset < end));
        }
        // The record with the header's timestamp was deleted or compacted.
        from = batch.last_offset.plus(1);
    }
    Ok(None)
}

/// [`newest`] among the local records. Blocks.
fn newest_local(partition: &Partition, end: Offset) -> Result<Option<TimestampOffset>, WireError> {
    let from = partition.log().log_start_offset();
    let batches = partition.storage().with_log(|log| log.newest_batches(from, end));
    let mut newest: Option<TimestampOffset> = None;
    for offset in batches.map_err(|error| WireError::from(&error))? {
        let slice = match partition.storage().with_log(|log| log.read(offset, end, 0, true)) {
            Ok(Some(slice)) => slice,
            Ok(None) => continue,
            // The log start offset rose meanwhile. Clients retry after this error.
            Err(LogError::OffsetOutOfRange { .. }) => {
                return Err(ResponseError::OffsetNotAvailable.into());
            }
            Err(error) => return Err(WireError::from(&error)),
        };
        visit(&read(&slice)?, from, |record| keep_newer(&mut newest, record));
    }
    Ok(newest)
}

fn keep_newer(newest: &mut Option<TimestampOffset>, record: TimestampOffset) {
    if newest.is_none_or(|newest| record.timestamp_ms > newest.timestamp_ms) {
        *newest = Some(record);
    }
}

fn first_in(batch: &Batch, from: Offset, timestamp_ms: i64) -> Option<TimestampOffset> {
    let mut first = None;
    visit(batch, from, |record| {
        first = first.or((record.timestamp_ms >= timestamp_ms).then_some(record));
    });
    first
}

/// The one batch in `slice`.
fn read(slice: &FileSlice) -> Result<Batch, WireError> {
    let mut bytes = vec![0; slice.len_bytes as usize];
    slice.read_at(0, &mut bytes).map_err(|_| WireError::from(ResponseError::KafkaStorageError))?;
    Batch::split_from(&mut bytes.into()).map_err(|_| ResponseError::CorruptMessage.into())
}

/// Calls `each` for the batch's records from `from` on.
///
/// A batch that was stored without validation may not decode. Its first offset then stands for the
/// rest, with the header's timestamp, so that a lookup neither fails nor skips a record.
fn visit(batch: &Batch, from: Offset, mut each: impl FnMut(TimestampOffset)) {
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
}
