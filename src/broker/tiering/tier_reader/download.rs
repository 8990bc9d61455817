//! The tasks that download and verify items for the cache.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

use super::{
    ReadError, Shared, TierReader,
    cache::{Claim, Head, InFlight, Item, LogState, Outcome, Value},
};
use crate::tier::{self, Block, Chunk, Footer, FormatError, LoadError, ObjectId, PageRef, Place};

/// What one request to the store downloads.
#[derive(Debug, Clone)]
pub(super) enum Job {
    Manifest(LogState),
    Page(PageRef),
    Footer(Chunk),
    /// Consecutive blocks of a chunk, by their indexes in the footer.
    Blocks(ObjectId, Arc<Footer>, Range<usize>),
}

impl Job {
    /// The item at this position of the download.
    pub(super) const fn item(&self, position: usize) -> Item {
        match self {
            Self::Manifest(_) => Item::Manifest,
            Self::Page(page) => Item::Page(page.object, page.skipped),
            Self::Footer(chunk) => Item::Footer(chunk.object),
            Self::Blocks(object, _, indexes) => Item::Block(*object, indexes.start + position),
        }
    }

    fn count(&self) -> usize {
        match self {
            Self::Blocks(.., indexes) => indexes.len(),
            _ => 1,
        }
    }
}

/// Why a download runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Fetch,
    ReadAhead,
    /// Exempt from the rate limit, as in Kafka.
    Lookup,
}

impl TierReader {
    /// Starts to download the job's items, up to the first that is cached or in flight. Returns the
    /// download of the first item, unless it is one of those.
    pub(super) fn start(
        &self,
        place: Place,
        job: &Job,
        purpose: Purpose,
        permit: Arc<OwnedSemaphorePermit>,
    ) -> Option<InFlight> {
        let keys = (0..job.count()).map(|position| (place, job.item(position)));
        let (first, claims) = self.shared.cache.claim(keys, purpose == Purpose::ReadAhead)?;
        let (shared, job) = (Arc::clone(&self.shared), job.clone());
        shared.metrics.pending_downloads.increment(1);
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(async move {
            shared.download(place, job, purpose, claims).await;
            shared.metrics.pending_downloads.decrement(1);
            drop(permit);
        });
        Some(first)
    }

    /// The number of downloads that are queued or running.
    pub(super) fn pending_downloads(&self) -> usize {
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        tasks.len()
    }
}

impl Shared {
    async fn download(&self, place: Place, job: Job, purpose: Purpose, claims: Vec<Claim>) {
        let mut reserved = 0;
        if let Job::Blocks(_, footer, indexes) = &job {
            let blocks = &footer.blocks[indexes.start..][..claims.len()];
            reserved = blocks.iter().map(|block| u64::from(block.bytes)).sum();
            let rate = || self.environment.config().fetch_bytes_per_second;
            if purpose != Purpose::Lookup && self.rate_limiter.acquire(reserved, rate).await {
                self.metrics.throttled.increment(1);
            }
            self.cache.reserve(reserved).await;
        }
        let limit = self.environment.config().max_downloads.unsigned_abs() as usize;
        let _slot = self.slots.acquire(limit).await;
        let outcomes = self.load(place, &job, claims.len()).await;
        let outcomes = outcomes.unwrap_or_else(|error| vec![Err(error); claims.len()]);
        self.cache.complete(claims.into_iter().zip(outcomes).collect(), reserved);
    }

    /// The first `count` items of the job.
    async fn load(&self, place: Place, job: &Job, count: usize) -> Result<Vec<Outcome>, ReadError> {
        let bucket = self.environment.bucket()?;
        let value = match job {
            Job::Manifest(requested_for) => {
                let loaded = tier::load_manifest(&*bucket, place).await?;
                let manifest = loaded.map(|(manifest, _)| Arc::new(manifest));
                let (requested_for, loaded_at) = (*requested_for, Instant::now());
                Value::Manifest(Head { manifest, requested_for, loaded_at })
            }
            Job::Page(page) => Value::Page(tier::load_page(&*bucket, place, page).await?.into()),
            Job::Footer(chunk) => {
                let footer = tier::load_footer(&*bucket, place, chunk).await?;
                Value::Footer(Arc::new(Footer { producers: Bytes::new(), ..footer }))
            }
            Job::Blocks(object, footer, indexes) => {
                let (key, blocks) =
                    (object.chunk_key(place), &footer.blocks[indexes.start..][..count]);
                let range = blocks[0].position..blocks[count - 1].range().end;
                let bytes = bucket.get(&key, Some(range)).await?.bytes;
                self.metrics.downloaded_bytes.increment(bytes.len() as u64);
                return Ok(split(&key, blocks, &bytes).await);
            }
        };
        Ok(vec![Ok(value)])
    }
}

/// Verifies each block on its own, so that a damaged one does not hide its neighbours. Copies them,
/// so that evicting one frees its memory.
async fn split(key: &str, blocks: &[Block], bytes: &[u8]) -> Vec<Outcome> {
    let verified = |block: &Block| {
        let start = (block.position - blocks[0].position) as usize;
        let bytes = bytes.get(start..start + block.bytes as usize).ok_or(FormatError::Truncated)?;
        block.verify(bytes).map(|()| Value::Block(Bytes::copy_from_slice(bytes)))
    };
    let damaged = |source| LoadError::Damaged { key: key.to_owned(), source }.into();
    let mut outcomes = Vec::with_capacity(blocks.len());
    for block in blocks {
        if !outcomes.is_empty() {
            // A large download must not delay the local reads on this thread.
            tokio::task::yield_now().await;
        }
        outcomes.push(verified(block).map_err(damaged));
    }
    outcomes
}
