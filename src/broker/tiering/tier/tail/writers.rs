//! Keeps an object in `tails/` for each *writer*, so that a restore can tell a lost batch from a
//! deleted one. A writer is a node in one generation, and its batches are named `WRITER-RANDOM`.
//!
//! Invariant: the last batch of a writer is emptied instead of deleted.

use std::collections::BTreeSet;

use super::{TAILS, Tails, list_batches};
use crate::bucket::{Bucket, BucketError, Condition};

/// Ends the name of an object by which an operator accepts the loss of a writer's batch. It counts as an
/// empty batch, whatever it contains.
pub(crate) const LOST_SUFFIX: &str = "-lost";

/// `GENERATION-NODE`, or `None` for an object that no node wrote.
pub fn writer_of(key: &str) -> Option<&str> {
    let (writer, _) = key.strip_prefix(TAILS)?.strip_prefix('/')?.rsplit_once('-')?;
    let (generation, node) = writer.split_once('-')?;
    (generation.parse::<u64>().is_ok() && node.parse::<u32>().is_ok()).then_some(writer)
}

/// Whether `listing` has no other batch of the same writer.
pub fn is_last_batch(key: &str, listing: &BTreeSet<String>) -> bool {
    let writer = writer_of(key);
    writer.is_some() && !listing.iter().any(|other| other != key && writer_of(other) == writer)
}

/// Deletes a replaced batch, or empties it and returns true. `stored` is a batch that was just written.
pub async fn retire_batch(
    bucket: &dyn Bucket,
    key: &str,
    stored: Option<&str>,
) -> Result<bool, BucketError> {
    let has_successor = stored.is_some_and(|stored| writer_of(stored) == writer_of(key));
    let is_last = !has_successor && is_last_batch(key, &list_batches(bucket).await?);
    if is_last {
        bucket.put(key, vec![Tails::default().encode()], Condition::Always).await?;
    } else {
        bucket.delete(key).await?;
    }
    Ok(is_last)
}
