//! Reads the batches from an offset on, for a fetch.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use ottla_core::base::Offset;
use ottla_log::{AbortedTxn, ReadLimits};

use super::{
    ReadError,
    cache::{Item, Value},
    leases::Lease,
    reading::{Reading, Stop},
};
use crate::tier::{Block, Chunk, Footer, Manifest};

/// A read of evicted records.
#[derive(Debug, Clone, Copy)]
pub struct RemoteRead {
    pub from: Offset,
    pub limits: ReadLimits,
    /// Set for `read_committed`.
    pub needs_aborted: bool,
    /// If not, a read that misses the cache fails with [`ReadError::NotCached`].
    pub may_download: bool,
}

/// Consecutive whole batches. Their blocks stay in the cache until this is dropped or revoked.
#[derive(Debug, Default)]
pub struct RemoteBatches {
    /// Only while the read is in progress.
    parts: Vec<Bytes>,
    lease: Option<Lease>,
    len_bytes: u32,
    /// Where the next read starts. Without batches, no record exists between the read's offset and
    /// this one.
    pub end_offset: Offset,
    pub aborted: Vec<AbortedTxn>,
}

impl RemoteBatches {
    pub const fn len_bytes(&self) -> u32 {
        self.len_bytes
    }

    /// Fills `buffer` from `position` on. Returns `false` if the batches end before it is full, or if
    /// they were revoked because their client had stalled.
    pub fn read_at(&self, position: u64, buffer: &mut [u8]) -> bool {
        self.lease.as_ref().map_or(buffer.is_empty(), |lease| lease.read_at(position, buffer))
    }
}

/// What may be served of one chunk.
struct Source<'a> {
    manifest: &'a Manifest,
    chunk: Chunk,
    footer: Arc<Footer>,
    /// Batches that end after this offset are not part of the replica's log, or not decided.
    valid_end: Offset,
    /// Transactional batches below this offset have an unknown outcome, which the read needs.
    unknown_below: Offset,
    /// Set if the read needs outcomes, and their markers may be in another history than the log's.
    diverges_at: Option<Offset>,
}

impl Reading<'_> {
    /// Also returns the offset that the attempt has reached, which a failure is about.
    pub(super) async fn batches(
        &mut self,
        read: RemoteRead,
    ) -> (Result<RemoteBatches, Stop>, Offset) {
        let mut found = RemoteBatches { end_offset: read.from, ..RemoteBatches::default() };
        let (outcome, reached) = (self.collect(read, &mut found).await, found.end_offset);
        (outcome.map(|()| found), reached)
    }

    async fn collect(&mut self, read: RemoteRead, found: &mut RemoteBatches) -> Result<(), Stop> {
        let manifest = self.manifest(read.from).await?;
        let divergence = self.divergence(&manifest);
        let diverges_at = divergence.filter(|_| read.needs_aborted);
        let valid_end = match (divergence, read.needs_aborted) {
            (Some(offset), _) => offset,
            (None, true) => manifest.stable_offset,
            (None, false) => manifest.end_offset,
        };
        let end = read.limits.upper_bound.min(self.replica.evicted.end);
        while found.end_offset < end {
            let chunk = self.chunk_at(&manifest, found.end_offset).await?;
            if found.end_offset >= valid_end {
                return Err(ReadError::Diverged(valid_end).into());
            }
            let (footer, valid_end) = (self.footer(&chunk).await?, valid_end.min(chunk.end_offset));
            let unknown_below = if read.needs_aborted { manifest.gap_end() } else { Offset::ZERO };
            let source = Source {
                manifest: &manifest,
                chunk,
                footer,
                valid_end,
                unknown_below,
                diverges_at,
            };
            let is_exhausted = self.take_chunk(&source, read, found).await?;
            if found.len_bytes > 0 {
                let offsets = read.from..found.end_offset;
                if read.needs_aborted {
                    found.aborted = manifest.aborted(&chunk, &source.footer, offsets.clone());
                }
                self.reader.streams.lock().advance(self.replica.place, offsets, found.len_bytes);
                self.reader.shared.metrics.read_bytes.increment(found.len_bytes.into());
                found.lease =
                    Some(self.reader.shared.cache.leases.add(std::mem::take(&mut found.parts)));
                break;
            }
            if !is_exhausted {
                break;
            }
            // Compaction had removed the rest of the chunk's records before the topic was tiered.
            found.end_offset = valid_end.min(end);
        }
        Ok(())
    }

    /// Adds the chunk's batches to `found`. Returns whether none is left for a later read.
    async fn take_chunk(
        &mut self,
        source: &Source<'_>,
        read: RemoteRead,
        found: &mut RemoteBatches,
    ) -> Result<bool, Stop> {
        let Source { manifest, chunk, footer, valid_end, .. } = source;
        let (cache, place) = (&self.reader.shared.cache, self.replica.place);
        let end = read.limits.upper_bound.min(self.replica.evicted.end).min(*valid_end);
        let last = footer.blocks.partition_point(|block| block.start_offset < end);
        for index in footer.block_at(found.end_offset)..last {
            let key = (place, Item::Block(chunk.object, index));
            let block = if found.len_bytes == 0 {
                let bytes = self.reader.download_bytes(read.limits.max_bytes.into());
                let wanted = covering(&footer.blocks, index..last, bytes);
                let requested = self.blocks(chunk, footer, wanted)?;
                self.read_ahead(manifest, read.from);
                requested.block().await?
            } else if let Some(Ok(Value::Block(block))) = cache.get(key) {
                block
            } else {
                return Ok(false);
            };
            if let Some(is_exhausted) = self.take_block(source, &block, read.limits, found)? {
                return Ok(is_exhausted);
            }
            cache.release(key);
        }
        Ok(true)
    }

    /// Like [`Self::take_chunk`] for one block. Returns `None` if the read continues with the next.
    fn take_block(
        &self,
        source: &Source<'_>,
        block: &Bytes,
        limits: ReadLimits,
        found: &mut RemoteBatches,
    ) -> Result<Option<bool>, ReadError> {
        let end = limits.upper_bound.min(self.replica.evicted.end).min(source.valid_end);
        let (mut taken, mut stop) = (None::<Range<usize>>, None);
        for batch in self.headers(&source.chunk, block) {
            let (header, position) = batch?;
            let (next, is_first) = (header.next_offset(), found.len_bytes == 0);
            if next <= found.end_offset {
                continue;
            }
            if header.base_offset >= end {
                stop = Some(true);
                break;
            }
            let confirmed = if next > source.valid_end {
                Err(ReadError::Diverged(source.valid_end))
            } else if let Some(offset) = source.diverges_at.filter(|_| header.is_transactional()) {
                Err(ReadError::Diverged(offset))
            } else if header.is_transactional() && header.base_offset < source.unknown_below {
                Err(ReadError::UnknownOutcome(source.unknown_below))
            } else {
                self.confirm(&header)
            };
            let len_bytes = found.len_bytes.saturating_add(position.len() as u32);
            let fits = len_bytes <= limits.max_bytes || is_first && limits.at_least_one;
            if next > limits.upper_bound || !fits || confirmed.is_err() && !is_first {
                stop = Some(false);
                break;
            }
            confirmed?;
            found.end_offset = next;
            // A client that receives only empty batches may stand still, but it needs the last one
            // to reach the end.
            if header.count > 0 || !is_first || next == limits.upper_bound {
                found.len_bytes = len_bytes;
                taken = Some(taken.map_or(position.start, |taken| taken.start)..position.end);
            }
        }
        found.parts.extend(taken.map(|taken| block.slice(taken)));
        Ok(stop)
    }
}

/// The first of `indexes`, and as many more as it takes to reach `bytes`.
pub(super) fn covering(blocks: &[Block], indexes: Range<usize>, bytes: u64) -> Range<usize> {
    let end = blocks[indexes.start].position + bytes.max(1);
    let count = blocks[indexes.clone()].partition_point(|block| block.position < end);
    indexes.start..indexes.start + count
}
