//! Reads the committed records of offset ranges, one partition after another.

use std::{collections::VecDeque, ops::Range};

use ottla_client::{ConsumedRecord, Partition, RawBatch};

use tokio::task::JoinHandle;

use super::{errors::corrupt, isolation::Cluster};
use crate::{
    format::read_noting_renamed,
    model::{Error, Result, SourceKind},
};

/// The records of one chunk, and the rows of one of DataFusion's batches.
pub(super) const BATCH_ROWS: usize = 2048;
/// The size of a fetch and of a chunk, unless one record batch or record is larger.
pub(super) const FETCH_BYTES: usize = 1 << 20;

pub(super) type Extent = (Partition, Range<i64>);

pub(super) struct Chunk {
    pub(super) partition: i32,
    pub(super) records: Vec<ConsumedRecord>,
    /// The offsets of the records in whose header names invalid UTF-8 was replaced.
    pub(super) renamed: Vec<i64>,
    /// Whether the chunk ends its range.
    pub(super) is_last: bool,
}

/// Batches, and the offset after them, unless they complete their range.
type Fetched = (Vec<RawBatch>, Option<i64>);

pub(super) struct Reader {
    cluster: Cluster,
    kind: SourceKind,
    /// The first one is being read.
    extents: VecDeque<Extent>,
    /// The offset of its next fetch, unless it has been fetched to its end.
    position: Option<i64>,
    /// That fetch, if it is in flight.
    ahead: Option<JoinHandle<Result<Fetched>>>,
    /// Fetched, but not yet decompressed.
    batches: VecDeque<RawBatch>,
    records: VecDeque<ConsumedRecord>,
    /// [`Chunk::renamed`] for the records that were not yet returned.
    renamed: Vec<i64>,
}

impl Reader {
    pub(super) fn new(cluster: &Cluster, extents: Vec<Extent>, kind: SourceKind) -> Self {
        let extents = VecDeque::from_iter(extents.into_iter().filter(|(_, it)| !it.is_empty()));
        Self {
            cluster: cluster.clone(),
            kind,
            position: extents.front().map(|(_, range)| range.start),
            extents,
            ahead: None,
            batches: VecDeque::new(),
            records: VecDeque::new(),
            renamed: Vec::new(),
        }
    }

    /// Returns at most `limit` records, and possibly none. `None` follows the last range.
    pub(super) async fn next(&mut self, limit: usize) -> Result<Option<Chunk>> {
        let Some((partition, range)) = self.extents.front().cloned() else { return Ok(None) };
        if self.batches.is_empty()
            && self.records.is_empty()
            && let Some(position) = self.position
        {
            let (batches, next) = match self.ahead.take() {
                Some(fetch) => fetch.await.map_err(Error::fatal)??,
                None => self.cluster.fetch(&partition, position..range.end).await?,
            };
            // A reader that needs a second fetch is probably scanning, so its next one overlaps the decoding.
            if let Some(next) = next.filter(|_| position > range.start) {
                let (cluster, partition, end) =
                    (self.cluster.clone(), partition.clone(), range.end);
                self.ahead =
                    Some(tokio::spawn(async move { cluster.fetch(&partition, next..end).await }));
            }
            (self.batches, self.position) = (batches.into(), next);
        }
        let (mut records, mut bytes) = (Vec::new(), 0);
        while records.len() < limit && bytes < FETCH_BYTES {
            if let Some(record) = self.records.pop_front() {
                bytes += size(&record);
                records.push(record);
            } else if let Some(batch) = self.batches.pop_front() {
                let (mut read, renamed) = read_noting_renamed(&batch, self.kind)
                    .map_err(|error| corrupt(&partition, &error))?;
                self.renamed.extend(renamed.into_iter().filter(|offset| range.contains(offset)));
                read.retain(|record| range.contains(&record.offset));
                self.records = read.into();
            } else {
                break;
            }
        }
        let is_last = self.batches.is_empty() && self.records.is_empty() && self.position.is_none();
        if is_last {
            self.extents.pop_front();
            self.position = self.extents.front().map(|(_, range)| range.start);
        }
        let next = self.records.front().map_or(i64::MAX, |record| record.offset);
        let count = self.renamed.partition_point(|offset| *offset < next);
        let renamed = self.renamed.drain(..count).collect();
        Ok(Some(Chunk { partition: partition.partition, records, renamed, is_last }))
    }
}

/// The approximate memory use of a record.
fn size(record: &ConsumedRecord) -> usize {
    let headers = record.headers.iter().map(|header| &header.value);
    let parts = [&record.key, &record.value].into_iter().chain(headers);
    parts.map(|part| size_of::<ConsumedRecord>() + part.as_ref().map_or(0, |it| it.len())).sum()
}
