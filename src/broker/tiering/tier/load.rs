//! Reads and verifies a partition's objects. Nothing here retries or caches.

use std::ops::Range;

use bytes::Bytes;
use ottla_core::base::Offset;

use super::{
    chunk::{Block, Chunk, FOOTER_BYTES_MAX, Footer},
    codec::FormatError,
    keys::Place,
    manifest::{Manifest, Part},
    page::PageRef,
};
use crate::bucket::{self, Bucket, BucketError, Entry, ErrorKind, Version};

/// Why an object could not be used.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("cannot use the object {key}: {source}")]
    Damaged { key: String, source: FormatError },
}

impl LoadError {
    /// Whether the object is damaged, too short or missing, so that a retry is unlikely to help.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Bucket(error) => matches!(error.kind, ErrorKind::Missing | ErrorKind::WrongSize),
            Self::Damaged { .. } => true,
        }
    }
}

fn damaged(key: String) -> impl FnOnce(FormatError) -> LoadError {
    |source| LoadError::Damaged { key, source }
}

/// `None` if the partition has never committed one.
pub async fn load_manifest(
    bucket: &dyn Bucket,
    place: Place,
) -> Result<Option<(Manifest, Version)>, LoadError> {
    let Some((decoded, version)) = read_manifest(bucket, place).await? else { return Ok(None) };
    Ok(Some((decoded?, version)))
}

/// Like [`load_manifest`], but also returns the version of a damaged one.
pub async fn read_manifest(
    bucket: &dyn Bucket,
    place: Place,
) -> Result<Option<(Result<Manifest, LoadError>, Version)>, LoadError> {
    let key = place.manifest_key();
    let object = bucket::get_if_exists(bucket, &key).await?;
    Ok(object.map(|it| (Manifest::decode(place, &it.bytes).map_err(damaged(key)), it.version)))
}

/// The chunks of a page that are not dropped. Cache them by `page.object` and `page.skipped`.
pub async fn load_page(
    bucket: &dyn Bucket,
    place: Place,
    page: &PageRef,
) -> Result<Vec<Chunk>, LoadError> {
    let key = page.object.page_key(place);
    let object = bucket.get(&key, None).await?;
    page.decode(&object.bytes).map_err(damaged(key))
}

/// The chunk that has `offset`, if the manifest lists one.
pub async fn find_chunk(
    bucket: &dyn Bucket,
    manifest: &Manifest,
    offset: Offset,
) -> Result<Option<Chunk>, LoadError> {
    Ok(match manifest.find(offset) {
        None => None,
        Some(Part::Chunk(chunk)) => Some(*chunk),
        Some(Part::Page(page)) => {
            let chunks = load_page(bucket, manifest.place, page).await?;
            chunks.into_iter().find(|chunk| chunk.offsets().contains(&offset))
        }
    })
}

pub async fn load_footer(
    bucket: &dyn Bucket,
    place: Place,
    chunk: &Chunk,
) -> Result<Footer, LoadError> {
    let key = chunk.object.chunk_key(place);
    let object = bucket.get(&key, Some(chunk.footer_range())).await?;
    chunk.decode_footer(&object.bytes).map_err(damaged(key))
}

/// The end offset of a chunk that a listing has found.
pub(crate) async fn load_end(bucket: &dyn Bucket, chunk: &Entry) -> Result<Offset, LoadError> {
    Footer::end_in(&load_unlisted_footer(bucket, chunk).await?).map_err(damaged(chunk.key.clone()))
}

/// The unverified footer of a chunk that a listing has found.
pub(super) async fn load_unlisted_footer(
    bucket: &dyn Bucket,
    chunk: &Entry,
) -> Result<Bytes, LoadError> {
    let (key, end) = (&chunk.key, chunk.size.saturating_sub(4));
    let length = bucket.get(key, Some(end..end + 4)).await?.bytes;
    let length = length.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
    let start = end.checked_sub(length.into()).filter(|_| (1..=FOOTER_BYTES_MAX).contains(&length));
    let start = start.ok_or(FormatError::Truncated).map_err(damaged(key.clone()))?;
    Ok(bucket.get(key, Some(start..end)).await?.bytes)
}

/// The batches of consecutive blocks, with one request. They may reach beyond `chunk.end_offset`.
pub async fn load_blocks(
    bucket: &dyn Bucket,
    place: Place,
    chunk: &Chunk,
    blocks: &[Block],
) -> Result<Bytes, LoadError> {
    let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else {
        return Ok(Bytes::new());
    };
    let key = chunk.object.chunk_key(place);
    let bytes = bucket.get(&key, Some(first.position..last.range().end)).await?.bytes;
    let verify = |block: &Block| {
        let Range { start, end } = block.range();
        let within = (start - first.position) as usize..(end - first.position) as usize;
        block.verify(bytes.get(within).ok_or(FormatError::Truncated)?)
    };
    blocks.iter().try_for_each(verify).map_err(damaged(key))?;
    Ok(bytes)
}
