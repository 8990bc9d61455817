//! Checks that a store enforces conditions, serves ranges, lists and deletes, and lets its client
//! find out whether it verifies checksums.
//!
//! Each step is retried on its own, because an unreliable store rarely serves all of them in a row.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bytes::Bytes;
use ottla_core::base::Backoff;
use tracing::warn;
use uuid::Uuid;

use super::{Bucket, BucketError, ClaimError, Condition, ErrorKind, Version, get_if_exists};

const RETRIES: u32 = 6;
/// Doubles with each retry.
const FIRST_PAUSE: Duration = Duration::from_millis(25);

/// Writes one object below `probes`, and deletes it. Read the claim first: some servers create a
/// bucket on a write.
pub async fn probe(bucket: &dyn Bucket) -> Result<(), ClaimError> {
    probe_as(bucket, Uuid::new_v4().as_u64_pair().1).await
}

pub async fn probe_as(bucket: &dyn Bucket, random: u64) -> Result<(), ClaimError> {
    let key = format!("probes/{random:016x}");
    let result = exercise(bucket, &key).await;
    if result.is_ok()
        && let Err(error) = retry(|| bucket.features(&key)).await
    {
        warn!("objects are verified by download, because the test of checksums failed: {error}");
    }
    let deleted = retry(|| bucket.delete(&key)).await;
    result.and(deleted.map_err(ClaimError::from))
}

async fn exercise(bucket: &dyn Bucket, key: &str) -> Result<(), ClaimError> {
    let put = |body: &'static str, when| bucket.put(key, vec![Bytes::from(body)], when);
    let require_conflict = |result: Result<Version, BucketError>, fault| match result {
        Err(error) if error.kind == ErrorKind::Conflict => Ok(()),
        Err(error) => Err(ClaimError::Store(error)),
        Ok(_) => Err(ClaimError::Unsuitable(fault)),
    };
    let first = write(bucket, key, "first", Condition::Absent).await?;
    let again = retry(|| put("again", Condition::Absent)).await;
    require_conflict(again, "overwrites an object that a write requires to be absent")?;
    let read = retry(|| bucket.get(key, Some(1..3))).await?;
    if let Err(error) = write(bucket, key, "second", Condition::Matches(read.version)).await {
        return Err(match error.kind {
            ErrorKind::Conflict => ClaimError::Unsuitable("rejects a write with the right version"),
            _ => error.into(),
        });
    }
    let stale = retry(|| put("stale", Condition::Matches(first.clone()))).await;
    require_conflict(stale, "accepts a write with an outdated version")?;
    let listed = retry(|| bucket.list("probes", 10_000)).await?;
    if !listed.iter().any(|entry| entry.key == key) {
        return Err(ClaimError::Unsuitable("does not list an object that it has stored"));
    }
    Ok(())
}

/// A write whose condition holds. Returns a conflict only if no earlier attempt can have caused it.
pub(super) async fn write(
    bucket: &dyn Bucket,
    key: &str,
    body: &'static str,
    when: Condition,
) -> Result<Version, BucketError> {
    let is_in_doubt = AtomicBool::new(false);
    retry(|| async {
        let error = match bucket.put(key, vec![Bytes::from(body)], when.clone()).await {
            Err(error) if error.kind == ErrorKind::Unknown => error,
            Err(error)
                if error.kind == ErrorKind::Conflict && is_in_doubt.load(Ordering::Relaxed) =>
            {
                BucketError { kind: ErrorKind::Unknown, ..error }
            }
            result => return result,
        };
        is_in_doubt.store(true, Ordering::Relaxed);
        let stored = get_if_exists(bucket, key).await?.filter(|object| object.bytes == body);
        stored.map(|object| object.version).ok_or(error)
    })
    .await
}

pub(super) async fn retry<T, F: Future<Output = Result<T, BucketError>>>(
    request: impl Fn() -> F,
) -> Result<T, BucketError> {
    for retries in 0..RETRIES {
        match request().await {
            Err(error) if matches!(error.kind, ErrorKind::Unavailable | ErrorKind::Unknown) => {}
            result => return result,
        }
        tokio::time::sleep(Backoff::new(FIRST_PAUSE, Duration::MAX).pause(retries)).await;
    }
    request().await
}
