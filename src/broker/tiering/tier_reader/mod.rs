//! Reads the records that a replica has evicted from the object store, by offset and by time.
//!
//! State: one cache for all partitions, the downloads in flight, and the positions of sequential
//! readers. A download is a task of its own, so it fills the cache even if its reader has given up.
//!
//! Invariants:
//! - Nothing is cached or returned before its checksum is verified.
//! - A batch is returned only if the replica's own leader epochs confirm it.
//! - A read passes over an offset only if a listed chunk proves that it has no record.
//!
//! Must not: write to the store, block, or decompress records.
//!
//! References: KIP-405, KIP-956.
#![cfg_attr(doc, doc = include_str!("tiered-reads.md"))]

mod by_offset;
mod by_time;
mod cache;
mod download;
mod error;
mod leases;
mod limits;
mod metrics;
mod read_ahead;
mod reading;
pub mod simulated;
#[cfg(test)]
mod tests;
mod transactions;

use std::{fmt::Debug, ops::Range, sync::Arc, time::Duration};

use ottla_core::{
    base::{LeaderEpoch, Offset},
    config::RemoteConfig,
    protocol::batch::Batch,
};
use ottla_log::EpochStart;
use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::JoinSet};

pub use self::{
    by_offset::{RemoteBatches, RemoteRead},
    error::ReadError,
};
use self::{
    cache::Cache,
    limits::{DownloadRate, DownloadSlots},
    metrics::Metrics,
    read_ahead::Streams,
    reading::{Mode, Reading},
};
use crate::{
    bucket::{BucketError, SharedBucket},
    tier::{Manifest, Place},
};

/// The most that a read downloads when it misses the cache, unless a single block is larger.
const DOWNLOAD_MAX_BYTES: u64 = 4 << 20;
/// What a read downloads at least, unless its chunk is smaller: one block.
const DOWNLOAD_MIN_BYTES: u64 = 256 << 10;

/// What the reader needs of its node. No method may block.
pub trait Environment: Debug + Send + Sync + 'static {
    fn bucket(&self) -> Result<SharedBucket, BucketError>;

    /// The settings that are in force.
    fn config(&self) -> RemoteConfig;

    /// The newest manifest of a partition that this node archives.
    fn manifest(&self, place: Place) -> Option<Arc<Manifest>>;

    /// The object of this offset is damaged, missing or unlisted.
    fn report_loss(&self, place: Place, offset: Offset);
}

/// What a replica's log knows about the records that it has evicted.
#[derive(Debug, Clone)]
pub struct Replica {
    pub place: Place,
    pub topic: Arc<str>,
    /// From the log start offset to the local start offset.
    pub evicted: Range<Offset>,
    pub log_end_offset: Offset,
    pub epochs: Vec<EpochStart>,
}

impl Replica {
    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.epochs.partition_point(|entry| entry.start_offset <= offset);
        after.checked_sub(1).map(|at| self.epochs[at].epoch)
    }
}

/// See the module. Dropping it cancels its downloads.
#[derive(Debug)]
pub struct TierReader {
    shared: Arc<Shared>,
    /// A read takes a permit when it misses the cache, and shares it with its downloads.
    permits: Arc<Semaphore>,
    max_pending_reads: usize,
    streams: Mutex<Streams>,
    tasks: Mutex<JoinSet<()>>,
}

/// What the downloads use.
#[derive(Debug)]
struct Shared {
    environment: Box<dyn Environment>,
    cache: Cache,
    slots: DownloadSlots,
    rate_limiter: DownloadRate,
    metrics: Metrics,
}

impl TierReader {
    /// Registers the metrics, and starts no task.
    pub fn new(environment: impl Environment, cache_bytes: u64, max_pending_reads: usize) -> Self {
        let metrics = Metrics::new();
        let shared = Shared {
            environment: Box::new(environment),
            cache: Cache::new(cache_bytes, metrics.cache_bytes.clone()),
            slots: DownloadSlots::new(),
            rate_limiter: DownloadRate::default(),
            metrics,
        };
        let max_pending_reads = max_pending_reads.clamp(1, Semaphore::MAX_PERMITS);
        Self {
            shared: Arc::new(shared),
            permits: Arc::new(Semaphore::new(max_pending_reads)),
            max_pending_reads,
            streams: Mutex::default(),
            tasks: Mutex::default(),
        }
    }

    pub fn config(&self) -> RemoteConfig {
        self.shared.environment.config()
    }

    /// How long a fetch waits for the store.
    pub fn fetch_wait(&self) -> Duration {
        Duration::from_millis(self.config().fetch_wait_max_ms.unsigned_abs().into())
    }

    /// The most that one response may take from the cache, and have downloaded for it. A response
    /// keeps its blocks in the cache until its client has received them, so this falls while others
    /// are unsent.
    pub fn response_max_bytes(&self) -> u64 {
        let (all, leased) = (self.shared.cache.block_capacity(), self.shared.cache.leases.bytes());
        (all.saturating_sub(leased) / 8).max(DOWNLOAD_MIN_BYTES).min(all / 8)
    }

    /// About how much a read of up to `max_bytes` downloads if it misses the cache.
    pub fn download_bytes(&self, max_bytes: u64) -> u64 {
        self.fit_to_cache(max_bytes.min(DOWNLOAD_MAX_BYTES))
    }

    /// Limits the size of a download, so that the cache has room for many at a time.
    fn fit_to_cache(&self, bytes: u64) -> u64 {
        bytes.min(self.shared.cache.block_capacity() / 16).max(DOWNLOAD_MIN_BYTES)
    }

    /// Whole batches of one chunk, from the first that has records and ends after `read.from`.
    /// If there is none, this returns the empty batch that ends at the read's upper bound.
    ///
    /// Completes without waiting if the first batch is cached, and returns only those that are.
    pub async fn read(
        &self,
        replica: &Replica,
        read: RemoteRead,
    ) -> Result<RemoteBatches, ReadError> {
        let mode = if read.may_download { Mode::Fetch } else { Mode::CacheOnly };
        let mut reading = Reading::new(self, replica, mode);
        loop {
            let (outcome, reached) = reading.batches(read).await;
            if let Some(outcome) = reading.conclude(outcome).await {
                if outcome.as_ref().is_err_and(ReadError::is_loss) {
                    self.shared.environment.report_loss(replica.place, reached);
                }
                return outcome;
            }
        }
    }

    /// The first evicted batch in `offsets` whose header has a timestamp of at least `timestamp_ms`.
    pub async fn batch_for_timestamp(
        &self,
        replica: &Replica,
        timestamp_ms: i64,
        offsets: Range<Offset>,
    ) -> Result<Option<Batch>, ReadError> {
        let mut reading = Reading::new(self, replica, Mode::Lookup);
        loop {
            let outcome = reading.batch_for_timestamp(timestamp_ms, offsets.clone()).await;
            if let Some(outcome) = reading.conclude(outcome).await {
                return outcome;
            }
        }
    }

    /// The evicted batches below `end` that may hold the first record with the largest timestamp,
    /// in order, unless that is below `at_least_ms`. These are the first batch with that timestamp,
    /// and the one that the log start offset splits, whose header also covers deleted records.
    pub async fn newest_batches(
        &self,
        replica: &Replica,
        at_least_ms: i64,
        end: Offset,
    ) -> Result<Vec<Batch>, ReadError> {
        let mut reading = Reading::new(self, replica, Mode::Lookup);
        loop {
            let outcome = reading.newest_batches(at_least_ms, end).await;
            if let Some(outcome) = reading.conclude(outcome).await {
                return outcome;
            }
        }
    }

    /// The offset after the replica's last uploaded record. `None` if the store has none.
    pub async fn uploaded_end(&self, replica: &Replica) -> Result<Option<Offset>, ReadError> {
        let mut reading = Reading::new(self, replica, Mode::Lookup);
        loop {
            let outcome = reading.uploaded_end().await;
            if let Some(outcome) = reading.conclude(outcome).await {
                return outcome;
            }
        }
    }
}
