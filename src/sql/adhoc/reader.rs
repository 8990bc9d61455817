//! Reads the committed records of offset ranges, one partition after another.

use std::{collections::VecDeque, ops::Range, time::Duration};

use ottla_client::{
    Client, ConsumedRecord, Consumer, ConsumerConfig, OffsetSpec, Partition, RawBatch,
};
use tokio::time::Instant;

use super::errors::from_client;
use crate::{
    format::read_records,
    model::{Error, Result},
};

/// The records of one chunk, and the rows of one of DataFusion's batches.
pub(super) const BATCH_ROWS: usize = 2048;
/// The size of a fetch and of a chunk, unless one record batch or record is larger.
const FETCH_BYTES: usize = 1 << 20;
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) type Extent = (Partition, Range<i64>);

pub(super) struct Chunk {
    pub(super) partition: i32,
    pub(super) records: Vec<ConsumedRecord>,
    /// Whether the chunk ends its range.
    pub(super) is_last: bool,
}

pub(super) struct Reader {
    consumer: Consumer,
    /// The first one is being read.
    extents: VecDeque<Extent>,
    is_assigned: bool,
    /// Fetched, but not yet decompressed.
    batches: VecDeque<RawBatch>,
    records: VecDeque<ConsumedRecord>,
}

impl Reader {
    pub(super) fn new(client: &Client, extents: Vec<Extent>) -> Self {
        let config = ConsumerConfig {
            read_committed: true,
            // Retention may delete records during the scan.
            reset: Some(OffsetSpec::Earliest),
            // The records exist, so only a prefetch beyond the end would wait.
            max_wait: Duration::from_millis(5),
            max_bytes: FETCH_BYTES as i32,
            ..ConsumerConfig::default()
        };
        Self {
            consumer: Consumer::new(client.clone(), config),
            extents: extents.into_iter().filter(|(_, range)| !range.is_empty()).collect(),
            is_assigned: false,
            batches: VecDeque::new(),
            records: VecDeque::new(),
        }
    }

    /// Returns at most `limit` records, and possibly none. `None` follows the last range.
    pub(super) async fn next(&mut self, limit: usize) -> Result<Option<Chunk>> {
        let Some((partition, range)) = self.extents.front().cloned() else { return Ok(None) };
        if !std::mem::replace(&mut self.is_assigned, true) {
            self.consumer.assign([(partition.clone(), range.start)]);
        }
        if self.batches.is_empty() && self.records.is_empty() {
            self.fetch(&partition, range.end).await?;
        }
        let (mut records, mut bytes) = (Vec::new(), 0);
        while records.len() < limit && bytes < FETCH_BYTES {
            if let Some(record) = self.records.pop_front() {
                bytes += size(&record);
                records.push(record);
            } else if let Some(batch) = self.batches.pop_front() {
                let mut read = read_records(&batch).map_err(|error| corrupt(&partition, &error))?;
                read.retain(|record| range.contains(&record.offset));
                self.records = read.into();
            } else {
                break;
            }
        }
        let is_last = self.batches.is_empty()
            && self.records.is_empty()
            && self.has_reached(&partition, range.end);
        if is_last {
            self.extents.pop_front();
            self.is_assigned = false;
        }
        Ok(Some(Chunk { partition: partition.partition, records, is_last }))
    }

    fn has_reached(&self, partition: &Partition, end: i64) -> bool {
        let position = self.consumer.positions().get(partition);
        !self.consumer.has_ready() && position.is_none_or(|position| *position >= end)
    }

    async fn fetch(&mut self, partition: &Partition, end: i64) -> Result<()> {
        let deadline = Instant::now() + STALL_TIMEOUT;
        while !self.has_reached(partition, end) {
            // A short wait, because an offset reset can also move the position to the end.
            let fetched = self.consumer.poll(Duration::from_millis(100)).await;
            if let Some(fetched) = fetched.map_err(|error| from_client(&error, &partition.topic))? {
                let batches = fetched.visible_batches().map_err(|it| corrupt(partition, &it))?;
                self.batches = batches.into_iter().filter(|it| it.base_offset < end).collect();
                break;
            }
            if Instant::now() >= deadline {
                let cause = self.consumer.fetch_error().map(ToString::to_string);
                let cause =
                    cause.as_deref().unwrap_or("its log is shorter than when the query began");
                return Err(Error::retriable(format!("timed out reading {partition}: {cause}")));
            }
        }
        Ok(())
    }
}

/// The approximate memory use of a record.
fn size(record: &ConsumedRecord) -> usize {
    let headers = record.headers.iter().map(|header| &header.value);
    let parts = [&record.key, &record.value].into_iter().chain(headers);
    parts.map(|part| size_of::<ConsumedRecord>() + part.as_ref().map_or(0, |it| it.len())).sum()
}

fn corrupt(partition: &Partition, error: &dyn std::error::Error) -> Error {
    Error::fatal(format!("cannot read {partition}: {error}; filter on ROWOFFSET to skip it"))
}
