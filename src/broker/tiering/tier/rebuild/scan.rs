//! Reads what `rebuild` needs to know of every chunk in a partition's directory.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use ottla_core::base::Offset;

use super::Listed;
use crate::{
    bucket::{Bucket, BucketError, Entry, ErrorKind},
    tier::{
        chunk::Chunk,
        keys::{ObjectId, Place},
        load::{LoadError, load_blocks, load_footer, load_unlisted_footer},
    },
};

const CHUNKS_MAX: usize = 1_000_000;
const CONCURRENT_READS: usize = 8;
const DOWNLOAD_BYTES: u64 = 4 << 20;

/// Keeps what it has read, so that another attempt reads only new or damaged objects.
#[derive(Debug, Default)]
pub struct Scan {
    /// `None` for an intact chunk that no rebuild can use.
    footers: BTreeMap<ObjectId, Option<Listed>>,
    /// The chunks whose records were read and found intact.
    intact: BTreeSet<ObjectId>,
}

impl Scan {
    /// The chunks with an intact footer. It can be cancelled.
    pub async fn run(
        &mut self,
        bucket: &dyn Bucket,
        place: Place,
        now_ms: i64,
    ) -> Result<Vec<Listed>, LoadError> {
        let directory = format!("{place}/chunks");
        let entries = bucket.list(&directory, CHUNKS_MAX).await?;
        if entries.len() == CHUNKS_MAX {
            let message = format!(
                "cannot rebuild a manifest from the {CHUNKS_MAX} or more objects in '{directory}/'; \
                 restore it from a version or a backup"
            );
            return Err(BucketError::new(ErrorKind::Denied, message).into());
        }
        let named = entries.into_iter().filter_map(|it| Some((ObjectId::of_key(&it.key)?, it)));
        let entries: BTreeMap<ObjectId, Entry> = named.collect();
        self.footers.retain(|object, _| entries.contains_key(object));
        let new: Vec<_> = entries.iter().filter(|it| !self.footers.contains_key(it.0)).collect();
        for group in new.chunks(CONCURRENT_READS) {
            let mut reads = Vec::new();
            for (object, entry) in group {
                reads.push(describe(bucket, place, **object, entry, now_ms));
            }
            for (read, (object, _)) in join_all(reads).await.into_iter().zip(group) {
                match read {
                    Ok(listed) => drop(self.footers.insert(**object, listed)),
                    Err(error) if error.is_damage() => {}
                    Err(error) => return Err(error),
                }
            }
        }

        let mut listed: Vec<_> = self.footers.values().flatten().cloned().collect();
        listed.sort_unstable_by_key(|it| it.chunk.start_offset);
        let mut covered = Offset::ZERO;
        for index in 0..listed.len() {
            let (chunk, next) = (listed[index].chunk, listed.get(index + 1));
            // One of two chunks with the same offsets may have been replaced because of damage.
            let overlaps = chunk.start_offset < covered
                || next.is_some_and(|next| next.chunk.start_offset < chunk.end_offset);
            covered = covered.max(chunk.end_offset);
            if overlaps && !self.intact.contains(&chunk.object) {
                let end = intact_end(bucket, place, &chunk).await?;
                self.intact.extend((end == chunk.end_offset).then_some(chunk.object));
                listed[index].intact_end = end;
            }
        }
        Ok(listed)
    }
}

async fn describe(
    bucket: &dyn Bucket,
    place: Place,
    object: ObjectId,
    entry: &Entry,
    now_ms: i64,
) -> Result<Option<Listed>, LoadError> {
    let bytes = load_unlisted_footer(bucket, entry).await?;
    let described = Chunk::describe(object, entry.size, &bytes, now_ms);
    let (chunk, footer) =
        described.map_err(|source| LoadError::Damaged { key: entry.key.clone(), source })?;
    Ok((footer.id == place.id).then(|| Listed::new(chunk, footer)).flatten())
}

/// The start of the chunk's first damaged block, or its end.
async fn intact_end(bucket: &dyn Bucket, place: Place, chunk: &Chunk) -> Result<Offset, LoadError> {
    let footer = match load_footer(bucket, place, chunk).await {
        Err(error) if error.is_damage() => return Ok(chunk.start_offset),
        footer => footer?,
    };
    let (mut index, mut limit) = (0, DOWNLOAD_BYTES);
    while let Some(first) = footer.blocks.get(index) {
        let count = footer.blocks_within(index, chunk.end_offset, limit).max(1);
        match load_blocks(bucket, place, chunk, &footer.blocks[index..index + count]).await {
            Ok(_) => index += count,
            Err(error) if !error.is_damage() => return Err(error),
            // Again block by block, which also rules out damage in transit.
            Err(_) if limit > 1 => limit = 1,
            Err(_) => return Ok(first.start_offset.max(chunk.start_offset)),
        }
    }
    Ok(chunk.end_offset)
}
