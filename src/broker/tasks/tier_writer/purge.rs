//! Deletes the objects of deleted topics, and of topics whose tiering was turned off.
//!
//! The active controller's node drives each deletion that the quorum has recorded: it stamps the
//! time, waits for `ottla.remote.delete.delay.ms`, commits that the purge has started, deletes the
//! directory and commits the end. Every step can be repeated by another node.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use ottla_controller::Request;
use ottla_metadata::{Purge, RemoteRequest};
use ottla_tiering::bucket::BucketError;
use tokio::time::{self, Instant};
use tracing::{debug, info, warn};

use super::{Shared, TierWriter, requests::CONCURRENT_DELETIONS};

/// The pause between two rounds while any deletion is recorded.
const INTERVAL: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The most purges in one round, and in one request.
const PURGES_MAX: usize = 100;
const LISTING_MAX: usize = 1_000;

/// Never returns.
pub(super) async fn run(writer: &TierWriter, shared: &Shared) {
    loop {
        writer.published.wait_until(|image| image.remote_purges().next().is_some()).await;
        let mut pause = INTERVAL;
        let is_controller = writer.quorum.status().is_leader();
        let error = if is_controller { round(writer, shared).await.err() } else { None };
        *shared.statuses.purge_error.write() = error.as_ref().map(ToString::to_string);
        if let Some(error) = error {
            shared.metrics.count_error("purge");
            warn!(%error, "cannot purge a deleted topic from the object store, and will retry");
            pause = RETRY;
        }
        time::sleep(pause).await;
    }
}

async fn round(writer: &TierWriter, shared: &Shared) -> Result<(), BucketError> {
    let (mut new, mut due, mut started) = (Vec::new(), Vec::new(), Vec::new());
    let (now_ms, delay_ms) =
        (shared.clock.trusted_ms(), shared.settings.load().remote.delete_delay_ms);
    for (purge, deletion) in writer.published.image().remote_purges() {
        let list = match (deletion.since_ms, now_ms) {
            _ if deletion.is_purging => &mut started,
            (None, Some(_)) => &mut new,
            (Some(since_ms), Some(now_ms)) if now_ms.saturating_sub(since_ms) >= delay_ms => {
                &mut due
            }
            _ => continue,
        };
        list.extend((list.len() < PURGES_MAX).then_some(purge));
    }
    if let Some(now_ms) = now_ms.filter(|_| !new.is_empty()) {
        send(writer, RemoteRequest::schedule(&new, now_ms)).await;
    }
    if !due.is_empty() {
        send(writer, RemoteRequest::start(&due)).await;
    }
    let (mut finished, mut outcome) = (Vec::new(), Ok(()));
    for purge in started {
        match delete_some(shared, purge).await {
            Ok(0) => finished.push(purge),
            Ok(objects) => info!(directory = purge.directory(), objects, "purged objects"),
            Err(error) => outcome = Err(error),
        }
        if shared.remote.claimed().is_err() {
            break;
        }
    }
    if !finished.is_empty() {
        send(writer, RemoteRequest::finish(&finished)).await;
    }
    outcome
}

/// Deletes the objects of one listing, and returns their number.
async fn delete_some(shared: &Shared, purge: Purge) -> Result<usize, BucketError> {
    let claimed = shared.remote.claimed()?;
    let bucket = &claimed.bucket;
    let entries = bucket.list(&purge.directory(), LISTING_MAX).await?;
    // The lease outlasts a restore, and no manifest fences a purge.
    claimed.confirm().await?;
    let (count, mut deletions) = (entries.len(), Vec::new());
    for entry in entries {
        deletions.push(async move {
            let _permit = shared.limits.request().await;
            bucket.delete(&entry.key).await.map(|()| shared.metrics.deleted_objects.increment(1))
        });
    }
    stream::iter(deletions).buffer_unordered(CONCURRENT_DELETIONS).try_collect::<()>().await?;
    Ok(count)
}

/// The next round repeats a request whose effect the image does not show.
async fn send(writer: &TierWriter, request: RemoteRequest) {
    let (request, deadline) = (Request::Remote(request), Instant::now() + REQUEST_TIMEOUT);
    if let Err(error) = writer.controllers.request(request, None, deadline).await {
        debug!(%error, "cannot record the progress of a purge");
    }
}
