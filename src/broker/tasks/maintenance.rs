//! Periodic log maintenance: checkpoints, retention and the removal of deleted logs.
//!
//! Each log directory has its own schedule, so a slow disk delays no other.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tracing::{info, warn};

use crate::{
    base::Clock, cluster::view::DynamicConfig, log::LogDirectory, replication::Partitions,
};

/// Runs until the node stops.
pub(crate) async fn run(
    partitions: Arc<Partitions>,
    config: DynamicConfig,
    clock: Arc<dyn Clock>,
    stop: watch::Receiver<bool>,
) {
    let maintain = |directory| maintain(&partitions, directory, &config, &*clock, stop.clone());
    join_all(partitions.directories().iter().map(maintain)).await;
}

/// Maintains one directory until it fails or the node stops.
async fn maintain(
    partitions: &Arc<Partitions>,
    directory: &Arc<LogDirectory>,
    config: &DynamicConfig,
    clock: &dyn Clock,
    mut stop: watch::Receiver<bool>,
) {
    let mut checkpoint_due = Instant::now();
    let mut retention_due = Instant::now();
    while directory.failure().is_none() {
        let config = config.current();
        let millis = |ms: i64| Duration::from_millis(u64::try_from(ms).unwrap_or(1_000).max(1_000));
        let (now, now_ms) = (Instant::now(), clock.wall_ms());
        let pool = &partitions.io_of(directory).background;
        let handles = || (Arc::clone(partitions), Arc::clone(directory));
        let ran = if now >= checkpoint_due {
            let every = i64::from(config.log_flush_offset_checkpoint_interval_ms);
            checkpoint_due = now + millis(every);
            let (partitions, directory) = handles();
            pool.run(move || partitions.checkpoint_directory(&directory)).await
        } else if now >= retention_due {
            retention_due = now + millis(config.log_retention_check_interval_ms);
            let (partitions, directory) = handles();
            pool.run(move || apply_retention(&partitions, &directory, now_ms)).await
        } else {
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                () = time::sleep_until(checkpoint_due.min(retention_due)) => continue,
            }
        };
        if ran.is_err() {
            return;
        }
    }
}

/// Blocks.
fn apply_retention(partitions: &Partitions, directory: &LogDirectory, now_ms: i64) {
    for partition in partitions.all() {
        let log = partition.log();
        if !directory.stores(&log) || partition.is_offline() {
            continue;
        }
        log.expire_producers(now_ms);
        match partition.apply_retention(now_ms) {
            Ok(0) => {}
            Ok(segments) => info!(log = log.name(), segments, "removed old segments"),
            Err(error) => warn!(log = log.name(), %error, "retention failed"),
        }
    }
    if directory.failure().is_none()
        && let Err(error) = directory.sweep()
    {
        warn!(directory = directory.location(), %error, "cannot remove deleted logs");
    }
}
