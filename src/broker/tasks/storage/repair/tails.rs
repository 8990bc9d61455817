//! Copies a lost tail back from the bucket, while its partition is leaderless.
//!
//! No election waits for this. The replica's next report has the longer log, which can lead if it
//! reaches its former end. Otherwise an unclean election loses less.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::{base::TopicPartition, protocol::batch::Header};
use ottla_replication::Partition;
use ottla_tiering::bucket::BucketError;
use tokio::time;
use tracing::{debug, info, warn};

use super::{
    Repair, Shared, TICK,
    stored::{Found, Stored},
};

const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How soon a tail that is still lost is looked up again.
const RETRY: Duration = Duration::from_secs(60);

/// Runs until it is aborted.
pub(super) async fn run(shared: Arc<Shared>) {
    let repair = &shared.repair;
    let mut tried: BTreeMap<TopicPartition, time::Instant> = BTreeMap::new();
    loop {
        time::sleep(TICK).await;
        tried.retain(|_, at| at.elapsed() < RETRY);
        for partition in repair.partitions.leaderless() {
            let (id, log) = (partition.id(), partition.log());
            if log.lost_tail().is_none() || tried.contains_key(&id) {
                continue;
            }
            let from = log.log_end_offset();
            match extend(repair, &partition).await {
                Ok(()) => drop(tried.insert(id, time::Instant::now())),
                // The node reports the store's state.
                Err(error) => debug!(log = log.name(), %error, "cannot look up a lost tail"),
            }
            let to = log.log_end_offset();
            if to > from && partition.state().confirmed_epoch().is_none() {
                info!(log = log.name(), %from, %to, "copied a lost tail from the object store");
            }
        }
    }
}

async fn extend(repair: &Repair, partition: &Arc<Partition>) -> Result<(), BucketError> {
    let Some(mut stored) = Stored::of(repair, partition) else { return Ok(()) };
    let log = partition.log();
    let measure = partition.io().background.run({
        let log = Arc::clone(&log);
        move || log.usable_bytes()
    });
    let Ok(Ok(usable_bytes)) = measure.await else { return Ok(()) };
    // A log whose directory is lost lacks its whole history, and nothing is evicted without a leader.
    let max_bytes = usable_bytes / 4;
    while !log.volume().is_nearly_full() {
        let mut end = log.log_end_offset();
        let Some((Found::Batches { mut batches, .. }, written_in)) =
            stored.read_after(end, max_bytes, READ_TIMEOUT).await?
        else {
            break;
        };
        // A range that compaction has touched may lack the tombstone of a value in this log.
        let is_next = |header: Header| {
            let base = std::mem::replace(&mut end, header.next_offset());
            header.base_offset == base && i64::from(header.count) == end.since(base)
        };
        let headers = batches.iter().map_while(|batch| Header::parse(batch).ok());
        batches.truncate(headers.map(is_next).take_while(|is_next| *is_next).count());
        if batches.is_empty() {
            break;
        }
        let bytes = batches.iter().map(|batch| batch.len() as u64).sum();
        match partition.extend_lost_tail(batches, written_in, repair.clock.wall_ms()).await {
            Some(Ok(())) => repair.metrics.copied_bytes.increment(bytes),
            Some(Err(error)) => {
                warn!(log = log.name(), %error, "cannot append a lost tail from the object store");
                break;
            }
            None => break,
        }
    }
    Ok(())
}
