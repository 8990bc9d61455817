//! Reads the batches of tails.

use std::collections::BTreeSet;

use super::{LOST_SUFFIX, TAILS, Tails};
use crate::{
    bucket::{self, Bucket, BucketError, ErrorKind},
    tier::{LoadError, Place},
};

/// Far more than the nodes of a cluster leave.
const BATCHES_MAX: usize = 100_000;
const LISTINGS_MAX: usize = 8;

pub async fn list_batches(bucket: &dyn Bucket) -> Result<BTreeSet<String>, BucketError> {
    let entries = bucket.list(TAILS, BATCHES_MAX).await?;
    if entries.len() == BATCHES_MAX {
        let message = format!(
            "'{TAILS}/' in the object store has {BATCHES_MAX} objects or more; delete all but the \
             newest of each node"
        );
        return Err(BucketError::new(ErrorKind::Denied, message));
    }
    Ok(entries.into_iter().map(|entry| entry.key).collect())
}

/// `None` if another batch has replaced it.
pub async fn load_batch(bucket: &dyn Bucket, key: &str) -> Result<Option<Tails>, LoadError> {
    if key.ends_with(LOST_SUFFIX) {
        return Ok(Some(Tails::default()));
    }
    let decoded = bucket::get_if_exists(bucket, key).await?.map(|it| Tails::decode(&it.bytes));
    decoded.transpose().map_err(|source| LoadError::Damaged { key: key.to_owned(), source })
}

/// The wanted tails of all intact batches, and an error for each other batch. Read the manifests
/// afterwards: a tail leaves the batches only after its manifest has changed.
pub async fn load_tails(
    bucket: &dyn Bucket,
    is_wanted: impl Fn(Place) -> bool,
) -> Result<(Tails, Vec<LoadError>), BucketError> {
    let (mut tails, mut damage, mut read) = (Tails::default(), Vec::new(), BTreeSet::new());
    for _ in 0..LISTINGS_MAX {
        let mut is_complete = true;
        for key in list_batches(bucket).await? {
            if !read.insert(key.clone()) {
                continue;
            }
            match load_batch(bucket, &key).await {
                Ok(Some(batch)) => tails.merge(batch, &is_wanted),
                Ok(None) => is_complete = false,
                Err(LoadError::Bucket(error)) if error.kind != ErrorKind::WrongSize => {
                    return Err(error);
                }
                Err(error) => damage.push(error),
            }
        }
        if is_complete {
            return Ok((tails, damage));
        }
    }
    let message = format!("the objects in '{TAILS}/' change faster than they are read; try again");
    Err(BucketError::new(ErrorKind::Unavailable, message))
}
