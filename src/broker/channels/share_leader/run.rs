//! Batches that were read ahead: their place in the log and their headers, but not their bytes.
//!
//! One verified read serves many fetches, each of which sends only its own batches.

use std::{collections::BTreeMap, sync::Arc};

use ottla_coordinators::share::partition::LogBatch;
use ottla_core::{
    base::Offset,
    protocol::{
        ResponseError,
        batch::{HEADER_BYTES, Header},
        fetch_response,
    },
};
use ottla_log::LogError;
use ottla_replication::{
    FetchError, Isolation, Partition, PartitionRead, ReadRequest, Records, Source,
};

/// The size of a first read. It doubles while consumers use up their runs.
pub(super) const READ_MIN_BYTES: u32 = 64 << 10;
pub(super) const READ_MAX_BYTES: u32 = 1 << 20;
/// How long a run is used. After that, the log verifies the batches again.
pub(super) const LIFETIME_MS: u64 = 1_000;
const BATCHES_MAX: usize = 2_048;
const CHUNK_BYTES: usize = 4_096;
/// Sending this many bytes of markers costs less than starting another piece.
const BRIDGE_MAX_BYTES: u32 = 128;

/// Consecutive batches of a response.
#[derive(Debug)]
pub struct Piece {
    pub records: Arc<Records>,
    /// Where the batches start within `records`.
    pub position: u32,
    pub len_bytes: u32,
}

impl fetch_response::RecordSource for Piece {
    fn size_bytes(&self) -> usize {
        self.len_bytes as usize
    }
}

#[derive(Debug)]
pub(super) struct Run {
    /// The log has no other batch between this offset and the first of `batches`.
    from: i64,
    /// Not empty.
    batches: Vec<LogBatch>,
    positions: Vec<u32>,
    records: Arc<Records>,
    /// Set by the queue that takes it.
    pub(super) until_ms: u64,
}

impl Run {
    /// Reads the batches from `from` on. `None` if the log has none to offer now.
    pub(super) async fn read(
        replica: Arc<Partition>,
        from: i64,
        max_bytes: u32,
        isolation: Isolation,
    ) -> Result<Option<Self>, FetchError> {
        let source = Source::Leader;
        let request =
            ReadRequest { from: Offset(from), max_bytes, at_least_one: true, isolation, source };
        let cached = replica.fetch_cached(request, None)?;
        let mut remote = None;
        if cached.is_remote {
            remote = Some(Arc::clone(&replica).fetch_remote(request, true).await?);
        }
        if let Some(run) = Self::index(cached, from, Records::read_cached_at) {
            return Ok(Some(run));
        }
        let io = Arc::clone(replica.io());
        let read = io.reader.run(move || {
            let fill = |records: &Records, at, buffer: &mut [u8]| {
                records.read_cached_at(at, buffer) || records.read_at(at, buffer).is_ok()
            };
            Ok(Self::index(remote.map_or_else(|| replica.fetch_blocking(request), Ok)?, from, fill))
        });
        read.await.map_err(|_| FetchError::NotLeader)?
    }

    /// Walks the headers for as long as `fill` provides them.
    fn index(
        read: PartitionRead,
        from: i64,
        fill: impl Fn(&Records, u64, &mut [u8]) -> bool,
    ) -> Option<Self> {
        let records = read.records?;
        let aborted: BTreeMap<_, _> = read
            .aborted
            .iter()
            .map(|it| ((it.producer_id, it.last_offset), it.first_offset))
            .collect();
        let is_aborted = |header: &Header| {
            let next = aborted.range((header.producer_id, header.base_offset)..).next();
            next.is_some_and(|((producer, _), first)| {
                *producer == header.producer_id && *first <= header.last_offset()
            })
        };
        let (mut batches, mut positions) = (Vec::<LogBatch>::new(), Vec::new());
        let (mut chunk, mut buffered) = ([0; CHUNK_BYTES], 0..0);
        let (mut at, len) = (0, records.len_bytes() as usize);
        while at + HEADER_BYTES <= len && batches.len() < BATCHES_MAX {
            if at + HEADER_BYTES > buffered.end {
                let is_large =
                    batches.last().is_some_and(|it| it.size_bytes as usize > CHUNK_BYTES);
                buffered = at..len.min(at + if is_large { HEADER_BYTES } else { CHUNK_BYTES });
                if !fill(&records, at as u64, &mut chunk[..buffered.len()]) {
                    break;
                }
            }
            let header = Header::parse(&chunk[at - buffered.start..buffered.len()]).ok()?;
            let is_hidden = header.is_control() || header.is_transactional() && is_aborted(&header);
            batches.push(LogBatch {
                first: header.base_offset.0,
                end: header.next_offset().0,
                size_bytes: header.size_bytes() as u32,
                is_deliverable: header.count > 0 && !is_hidden,
            });
            positions.push(at as u32);
            at += header.size_bytes();
        }
        // A truncation can change the file between the read and this walk.
        batches.last().filter(|last| last.end > from && at <= len)?;
        let from = from.min(batches[0].first);
        Some(Self { from, batches, positions, records: Arc::new(records), until_ms: 0 })
    }

    pub(super) fn end(&self) -> i64 {
        self.batches.last().map_or(self.from, |last| last.end)
    }

    pub(super) fn len_bytes(&self) -> u32 {
        self.batches.iter().map(|batch| batch.size_bytes).sum()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.batches.capacity() * (size_of::<LogBatch>() + size_of::<u32>())
    }

    pub(super) fn covers(&self, offset: i64, now_ms: u64) -> bool {
        now_ms < self.until_ms && (self.from..self.end()).contains(&offset)
    }

    /// The batches that end after `offset`, and the index of the first.
    pub(super) fn batches_from(&self, offset: i64) -> (usize, &[LogBatch]) {
        let first = self.batches.partition_point(|batch| batch.end <= offset);
        (first, &self.batches[first..])
    }

    /// Appends the batch at `index` to a response, and returns its end offset.
    pub(super) fn send(&self, index: usize, pieces: &mut Vec<Piece>) -> i64 {
        let (position, batch) = (self.positions[index], self.batches[index]);
        let gap = |last: &Piece| position.checked_sub(last.position + last.len_bytes);
        match pieces.last_mut().filter(|last| Arc::ptr_eq(&last.records, &self.records)) {
            Some(last) if gap(last).is_some_and(|gap| gap <= BRIDGE_MAX_BYTES) => {
                last.len_bytes = position + batch.size_bytes - last.position;
            }
            _ => {
                let records = Arc::clone(&self.records);
                pieces.push(Piece { records, position, len_bytes: batch.size_bytes });
            }
        }
        batch.end
    }
}

/// The error that consumers receive for a failed read, unless the next read may succeed.
pub(super) const fn read_error(error: &FetchError) -> Option<ResponseError> {
    match error {
        FetchError::Log(LogError::OffsetOutOfRange { .. }) | FetchError::OffsetNotAvailable => None,
        FetchError::Log(LogError::Closed(_)) => Some(ResponseError::NotLeaderOrFollower),
        FetchError::Log(_) => Some(ResponseError::KafkaStorageError),
        _ => Some(ResponseError::NotLeaderOrFollower),
    }
}
