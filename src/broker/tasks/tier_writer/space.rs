//! Watches the log directories' free space, and wakes the replicas that must evict for it.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::base::{Offset, TopicPartition};
use ottla_log::LogDirectory;
use ottla_replication::{Partition, Partitions};
use ottla_tiering::tier::Surplus;
use tokio::time;
use tracing::warn;

use super::{SPACE_INTERVAL, Shared, local::spans};

pub(super) async fn run(partitions: &Partitions, shared: &Shared) {
    let mut plans: Vec<Surplus> = Vec::new();
    loop {
        time::sleep(SPACE_INTERVAL).await;
        plans.resize_with(partitions.directories().len(), Surplus::default);
        let (mut targets, mut lacks_space) = (BTreeMap::new(), false);
        for (directory, surplus) in partitions.directories().iter().zip(&mut plans) {
            if directory.failure().is_none() {
                lacks_space |= directory.volume().lacks_space();
                plan(directory, surplus, partitions, shared).await;
                targets.extend(surplus.targets());
            }
        }
        shared.pressure.send_if_modified(|former| {
            let has_changed = *former != targets;
            *former = targets;
            has_changed || lacks_space
        });
    }
}

async fn plan(
    directory: &LogDirectory,
    surplus: &mut Surplus,
    partitions: &Partitions,
    shared: &Shared,
) {
    let (settings, now) = (shared.settings.load_full(), shared.now());
    let excess_and_total_bytes = || {
        let (total_bytes, free_bytes) =
            directory.volume().total_and_free_bytes().unwrap_or_default();
        (Surplus::excess_bytes(total_bytes, free_bytes, settings.evict_disk_percent), total_bytes)
    };
    let mut tiered: BTreeMap<TopicPartition, Arc<Partition>> = BTreeMap::new();
    if excess_and_total_bytes().0 > 0 {
        let (topics, location) = (shared.statuses.topics.read().clone(), directory.location());
        let is_tiered = |it: &Arc<Partition>| {
            topics.get(&it.id().topic).is_some_and(|topic| !topic.is_copy)
                && it.log().directory() == location
        };
        tiered.extend(partitions.all().into_iter().filter(is_tiered).map(|it| (it.id(), it)));
    }
    let replicas: Vec<_> = tiered.iter().map(|(id, it)| (*id, spans(&it.log(), now))).collect();
    // A smaller active segment is not worth an upload of its own.
    let roll_bytes = u64::from(settings.remote.upload_bytes.unsigned_abs()) / 16;
    // Read again after the segments, so that it includes what was evicted in the meantime.
    surplus.plan(&replicas, excess_and_total_bytes(), roll_bytes, now.monotonic_ms);
    let targets: BTreeMap<_, _> = surplus.targets().collect();
    for (id, segments) in &replicas {
        let active = segments.last().filter(|it| it.is_active && targets.get(id) == Some(&it.end));
        if let Some(active) = active {
            roll(&tiered[id], active.end, now.wall_ms).await;
        }
    }
}

/// A segment that keeps growing is never uploaded whole.
async fn roll(partition: &Partition, end: Offset, now_ms: i64) {
    let log = partition.log();
    if let Ok(Err(error)) = partition.io().background.run(move || log.roll_below(end, now_ms)).await
    {
        warn!(log = partition.log().name(), %error, "cannot roll a segment in order to evict it");
    }
}
