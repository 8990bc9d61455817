//! Verifies an uploaded chunk, by the checksum that the store keeps or by those that the manifest leads to.

use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};
use ottla_core::base::Offset;
use ottla_tiering::tier::{self, Chunk, Depth, LoadError, Place};

use super::Shared;

/// The size of one download, rounded up to whole blocks.
const RANGE_BYTES: u64 = 4 << 20;
/// How many downloads of one chunk are in flight.
const CONCURRENT_RANGES: usize = 4;

pub(super) async fn verify_chunk(
    shared: &Shared,
    place: Place,
    chunk: &Chunk,
    offsets: Range<Offset>,
    depth: Depth,
) -> Result<(), LoadError> {
    let (bucket, permit) = (shared.remote.readable()?, shared.limits.request().await);
    if matches!(depth, Depth::Footer | Depth::Records) && shared.settings.load().trusts_checksums {
        // If the store reports anything else, the download shows what is wrong.
        let size = bucket.verified_size(&chunk.object.chunk_key(place)).await?;
        if size == Some(chunk.object_bytes()) {
            shared.metrics.confirmed_objects.increment(1);
            return Ok(());
        }
    }
    let footer = tier::load_footer(&*bucket, place, chunk).await?;
    drop(permit);
    if depth == Depth::Footer {
        return Ok(());
    }
    let (blocks, mut ranges) = (&footer.blocks[..], Vec::new());
    let mut from = footer.block_at(offsets.start);
    while let count @ 1.. = footer.blocks_within(from, offsets.end, RANGE_BYTES) {
        ranges.push(from..from + count);
        from += count;
    }
    let bucket = &*bucket;
    let verify = |range: Range<usize>| async move {
        let _permit = shared.limits.read_back().await;
        let bytes = tier::load_blocks(bucket, place, chunk, &blocks[range]).await?;
        shared.metrics.verified_bytes.increment(bytes.len() as u64);
        Ok::<_, LoadError>(())
    };
    stream::iter(ranges).map(verify).buffer_unordered(CONCURRENT_RANGES).try_collect().await
}
