//! Reads uploaded records back, and checks them against the checksums that the manifest leads to.

use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};

use super::Shared;
use crate::{
    base::Offset,
    tier::{self, Chunk, Footer, LoadError, Place},
};

/// The size of one download, rounded up to whole blocks.
const RANGE_BYTES: u64 = 4 << 20;
/// How many downloads of one chunk are in flight.
const CONCURRENT_RANGES: usize = 4;

pub(super) async fn verify_footer(
    shared: &Shared,
    place: Place,
    chunk: &Chunk,
) -> Result<Footer, LoadError> {
    let (bucket, _permit) = (shared.remote.readable()?, shared.limits.request().await);
    tier::load_footer(&*bucket, place, chunk).await
}

/// Verifies the footer of `chunk`, and the blocks that have `offsets`.
pub(super) async fn verify_chunk(
    shared: &Shared,
    place: Place,
    chunk: &Chunk,
    offsets: Range<Offset>,
) -> Result<(), LoadError> {
    let bucket = shared.remote.readable()?;
    let footer = verify_footer(shared, place, chunk).await?;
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
