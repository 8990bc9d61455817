//! Reads the timestamps of the records that groups consume next, from this node's replicas.
//!
//! Transaction markers are skipped: a group that has read every record often commits the offset of
//! one. `searches` bounds the cost. A read that outlasts its request serves the next refresh.

use std::{sync::Arc, time::Duration};

use futures::future::{join, join_all};
use ottla_cluster::reports::log_offsets::{
    OffsetRanges, Position, Positions, Reported, Timestamps,
};
use ottla_core::{
    base::Offset,
    protocol::batch::{Batch, RecordLimits},
};
use ottla_limits::stall::StallDetector;
use ottla_metadata::MetadataImage;
use ottla_replication::{Partition, Partitions};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::searches::{Key, Progress, Searches};

/// How long a request waits for reads.
const WAIT_MAX: Duration = Duration::from_millis(400);
/// How long a search in the object store may take.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The most that is decompressed of one batch.
const DECODED_MAX_BYTES: usize = 16 << 20;

pub(super) struct TimestampReader {
    partitions: Arc<Partitions>,
    searches: Arc<Mutex<Searches>>,
    /// One for each log directory, so that no reads queue up behind one that hangs.
    stalls: Vec<StallDetector>,
}

/// A position that is below the high watermark `end`.
struct Lookup {
    position: Position,
    key: Key,
    end: Offset,
    is_new: bool,
}

impl TimestampReader {
    pub(super) fn new(partitions: Arc<Partitions>) -> Self {
        let stalls =
            partitions.directories().iter().map(|_| StallDetector::new(WAIT_MAX)).collect();
        Self { partitions, searches: Arc::default(), stalls }
    }

    pub(super) fn start_refresh(&self) {
        self.searches.lock().start_refresh(Instant::now());
    }

    /// Adds the timestamps of those `positions` that are before the end of one of the `ranges`.
    pub(super) async fn read(
        &self,
        ranges: OffsetRanges,
        positions: &Positions,
        image: &MetadataImage,
    ) -> Reported {
        let mut lookups = Vec::new();
        for position in positions {
            lookups.extend(self.request(*position, &ranges, image));
        }
        lookups.sort_by_key(|lookup| lookup.is_new);
        self.search(&lookups).await;
        let (searches, mut timestamps) = (self.searches.lock(), Timestamps::new());
        for Lookup { position, key, end, .. } in lookups {
            timestamps.extend(searches.timestamp_ms(key, end).map(|found| (position, found)));
        }
        Reported { ranges, timestamps }
    }

    fn request(
        &self,
        position: Position,
        ranges: &OffsetRanges,
        image: &MetadataImage,
    ) -> Option<Lookup> {
        let (id, offset) = position;
        let range = ranges.get(&id).filter(|range| offset.max(range.start) < range.end)?;
        let key = ((id, offset.max(range.start)), image.partition(id)?.leader_epoch);
        let is_new = self.searches.lock().request(key, Instant::now())?;
        Some(Lookup { position, key, end: range.end, is_new })
    }

    /// Runs one job per log directory that has reads, and one task per download.
    async fn search(&self, lookups: &[Lookup]) {
        let (mut local, mut downloads) = (Vec::<Read>::new(), Vec::new());
        for &Lookup { position: (id, _), key, end, .. } in lookups {
            let Some(from) = self.searches.lock().next_read(key, end) else { continue };
            let Some(replica) = self.partitions.lookup(id) else { continue };
            let read = Read { replica, key, end, searches: Arc::clone(&self.searches) };
            if !read.replica.storage().is_evicted(from) {
                local.push(read);
            } else if self.searches.lock().admit_download(key, Instant::now()) {
                let task = tokio::spawn(timeout(DOWNLOAD_TIMEOUT, read.search_store()));
                downloads.push(timeout(WAIT_MAX, task));
            }
        }
        let mut jobs = Vec::new();
        for (directory, stalls) in self.partitions.directories().iter().zip(&self.stalls) {
            let reads: Vec<_> =
                local.extract_if(.., |read| directory.stores(&read.replica.log())).collect();
            if !reads.is_empty() {
                let pool = &self.partitions.io_of(directory).read;
                jobs.push(stalls.try_run(pool, move || reads.iter().for_each(Read::search_log)));
            }
        }
        drop(join(join_all(jobs), join_all(downloads)).await);
    }
}

/// Continues one search. After a failure, which the log or the store reports, a later refresh retries.
#[derive(Clone)]
struct Read {
    replica: Arc<Partition>,
    key: Key,
    end: Offset,
    searches: Arc<Mutex<Searches>>,
}

impl Read {
    fn next_offset(&self) -> Option<Offset> {
        self.searches.lock().next_read(self.key, self.end)
    }

    /// Records that there is no record before `offset`.
    fn skip_to(&self, offset: Offset) {
        self.searches.lock().advance(self.key, Progress::From(offset), 0);
    }

    /// Blocks.
    fn search_log(&self) {
        while let Some(from) = self.next_offset() {
            if self.read_local(from).is_none() {
                // A failed read is charged too.
                self.skip_to(from);
                return;
            }
        }
    }

    fn read_local(&self, from: Offset) -> Option<()> {
        if let Some(slice) = self.replica.storage().with_log(|log| log.batch_from(from)).ok()? {
            let mut bytes = vec![0; slice.len_bytes as usize];
            slice.read_at(0, &mut bytes).ok()?;
            self.scan(&Batch::split_from(&mut bytes.into()).ok()?, from);
        } else {
            self.skip_to(self.end);
        }
        Some(())
    }

    async fn search_store(self) -> Option<()> {
        loop {
            let from = self.next_offset()?;
            let evicted = self.replica.log().evicted().offsets().filter(|it| it.contains(&from))?;
            let found = self
                .replica
                .storage()
                .evicted_batch_for_timestamp(i64::MIN, from..evicted.end)
                .await;
            if let Some(batch) = found.ok()? {
                let read = self.clone();
                self.replica.io().read.run(move || read.scan(&batch, from)).await.ok()?;
            } else {
                self.skip_to(evicted.end);
            }
        }
    }

    /// Looks for the first record from `from` on.
    fn scan(&self, batch: &Batch, from: Offset) {
        let (mut first_ms, mut bytes) = (None, 0);
        if !batch.is_control() {
            let limits = RecordLimits { uncompressed_bytes: DECODED_MAX_BYTES };
            let scanned = batch.scan(limits, |record| {
                bytes += record.body_bytes;
                if batch.base_offset().plus(i64::from(record.offset_delta)) >= from {
                    first_ms = first_ms.or(Some(record.timestamp_ms));
                }
            });
            if scanned.is_err() {
                // As in ListOffsets, the header stands for the records that do not decode.
                (first_ms, bytes) =
                    (first_ms.or(Some(batch.max_timestamp_ms())), DECODED_MAX_BYTES);
            }
        }
        let progress =
            first_ms.map_or(Progress::From(batch.last_offset().plus(1)), Progress::Found);
        self.searches.lock().advance(self.key, progress, bytes.max(batch.size_bytes()));
    }
}
