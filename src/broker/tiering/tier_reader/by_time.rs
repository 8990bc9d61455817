//! Finds evicted batches by the timestamps in their headers.
//!
//! Pages, chunks and blocks each have a maximum timestamp. It is only an upper bound for the records
//! that the log still has, because it also covers deleted and truncated ones.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range, sync::Arc};

use bytes::Bytes;
use ottla_core::{
    base::Offset,
    protocol::batch::{Batch, Header},
};

use super::{
    ReadError,
    reading::{Reading, Stop},
};
use crate::tier::{Chunk, Footer, Manifest, PageRef, Part};

/// Something that may hold the largest timestamp.
enum Candidate {
    Page(PageRef),
    Chunk(Chunk),
    Block(Chunk, Arc<Footer>, usize),
    Batch(Batch),
}

/// The candidates by their maximum timestamps and first offsets. The last one is the best.
type Candidates = BTreeMap<(i64, Reverse<Offset>), Candidate>;

impl Reading<'_> {
    pub(super) async fn batch_for_timestamp(
        &mut self,
        timestamp_ms: i64,
        offsets: Range<Offset>,
    ) -> Result<Option<Batch>, Stop> {
        let end = offsets.end.min(self.replica.evicted.end);
        let mut offset = offsets.start;
        if offset >= end {
            return Ok(None);
        }
        let manifest = self.manifest_of(offset..end).await?;
        while offset < end {
            let part = manifest.find(offset).ok_or(ReadError::Gap(offset))?;
            if part.max_timestamp_ms() < timestamp_ms {
                offset = part.offsets().end;
                continue;
            }
            let chunk = self.chunk_at(&manifest, offset).await?;
            if chunk.max_timestamp_ms >= timestamp_ms {
                let (footer, offsets) = (self.footer(&chunk).await?, offset..end);
                for index in blocks_in(&chunk, &footer, &offsets) {
                    if footer.blocks[index].max_timestamp_ms < timestamp_ms {
                        continue;
                    }
                    let block = self.blocks(&chunk, &footer, index..index + 1)?.block().await?;
                    let batches = self.batches_in(&chunk, &block, &offsets)?;
                    let mut batches = batches.into_iter();
                    if let Some((_, at)) =
                        batches.find(|(it, _)| it.max_timestamp_ms >= timestamp_ms)
                    {
                        return Ok(Some(self.copy(&chunk, &block[at])?));
                    }
                }
            }
            offset = chunk.end_offset;
        }
        Ok(None)
    }

    /// Opens the best candidate until that is a batch.
    pub(super) async fn newest_batches(
        &mut self,
        at_least_ms: i64,
        end: Offset,
    ) -> Result<Vec<Batch>, Stop> {
        let offsets = self.replica.evicted.start..end.min(self.replica.evicted.end);
        let (mut candidates, mut found) = (Candidates::new(), Vec::new());
        if offsets.is_empty() {
            return Ok(found);
        }
        let manifest = self.manifest_of(offsets.clone()).await?;
        add_parts(&mut candidates, &mut manifest.parts_from(offsets.start), offsets.clone())?;
        while let Some(((max_ms, _), candidate)) = candidates.pop_last()
            && max_ms >= at_least_ms
        {
            match candidate {
                Candidate::Page(page) => {
                    let chunks = self.page(&page).await?;
                    let first = page.offsets().start.max(offsets.start);
                    let within = first..page.end_offset.min(offsets.end);
                    add_parts(&mut candidates, &mut chunks.iter().map(Part::Chunk), within)?;
                }
                Candidate::Chunk(chunk) => {
                    let footer = self.footer(&chunk).await?;
                    for index in blocks_in(&chunk, &footer, &offsets) {
                        let block = &footer.blocks[index];
                        let first = block.start_offset.max(chunk.start_offset);
                        let candidate = Candidate::Block(chunk, Arc::clone(&footer), index);
                        candidates.insert((block.max_timestamp_ms, Reverse(first)), candidate);
                    }
                }
                Candidate::Block(chunk, footer, index) => {
                    let block = self.blocks(&chunk, &footer, index..index + 1)?.block().await?;
                    let batches = self.batches_in(&chunk, &block, &offsets)?;
                    let rank = |it: &Header| (it.max_timestamp_ms, Reverse(it.base_offset));
                    let is_split = |(it, _): &&(Header, _)| it.base_offset < offsets.start;
                    let whole = batches.iter().filter(|batch| !is_split(batch));
                    let newest = whole.max_by_key(|(header, _)| rank(header));
                    for (header, at) in batches.first().filter(is_split).into_iter().chain(newest) {
                        let batch = self.copy(&chunk, &block[at.clone()])?;
                        candidates.insert(rank(header), Candidate::Batch(batch));
                    }
                }
                Candidate::Batch(batch) => {
                    let is_split = batch.base_offset() < offsets.start;
                    found.push(batch);
                    if !is_split {
                        break;
                    }
                }
            }
        }
        Ok(found)
    }

    /// A manifest that describes the replica's log in all of `offsets`.
    async fn manifest_of(&mut self, offsets: Range<Offset>) -> Result<Arc<Manifest>, Stop> {
        let manifest = self.manifest(offsets.start).await?;
        match self.divergence(&manifest).filter(|offset| *offset < offsets.end) {
            Some(offset) => Err(ReadError::Diverged(offset).into()),
            None => Ok(manifest),
        }
    }

    /// The block's batches that have records in `offsets`, with their positions.
    fn batches_in(
        &self,
        chunk: &Chunk,
        block: &Bytes,
        offsets: &Range<Offset>,
    ) -> Result<Vec<(Header, Range<usize>)>, ReadError> {
        let (end, mut batches) = (offsets.end.min(chunk.end_offset), Vec::new());
        for batch in self.headers(chunk, block) {
            let (header, position) = batch?;
            if header.count > 0 && header.next_offset() > offsets.start && header.base_offset < end
            {
                self.confirm(&header)?;
                batches.push((header, position));
            }
        }
        Ok(batches)
    }

    /// A slice would keep its block in the cache while the lookup waits for capacity.
    fn copy(&self, chunk: &Chunk, batch: &[u8]) -> Result<Batch, ReadError> {
        Batch::split_from(&mut Bytes::copy_from_slice(batch)).map_err(|_| self.invalid_batch(chunk))
    }
}

/// The indexes of the chunk's blocks that overlap `offsets`.
fn blocks_in(chunk: &Chunk, footer: &Footer, offsets: &Range<Offset>) -> Range<usize> {
    let end = offsets.end.min(chunk.end_offset);
    footer.block_at(offsets.start)..footer.blocks.partition_point(|it| it.start_offset < end)
}

/// Adds the parts that overlap `offsets`, which they must cover.
fn add_parts(
    candidates: &mut Candidates,
    parts: &mut dyn Iterator<Item = Part<'_>>,
    offsets: Range<Offset>,
) -> Result<(), ReadError> {
    let mut covered = offsets.start;
    for part in parts.filter(|part| part.offsets().end > offsets.start) {
        if covered >= offsets.end || part.offsets().start > covered {
            break;
        }
        let candidate = match part {
            Part::Page(page) => Candidate::Page(*page),
            Part::Chunk(chunk) => Candidate::Chunk(*chunk),
        };
        candidates.insert((part.max_timestamp_ms(), Reverse(part.offsets().start)), candidate);
        covered = part.offsets().end;
    }
    if covered < offsets.end { Err(ReadError::Gap(covered)) } else { Ok(()) }
}
