//! Periodic log maintenance: checkpoints, retention and the removal of deleted logs.
//!
//! Each log directory has its own schedule, so a slow disk delays no other. Deletions that a user
//! requested do not wait for `log.retention.check.interval.ms`, and neither does a full directory.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use metrics::{Counter, counter, describe_counter};
use ottla_cluster::view::DynamicConfig;
use ottla_core::base::Clock;
use ottla_log::{LogDirectory, LogError};
use ottla_replication::{Partition, Partitions};
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tracing::{info, warn};

/// How soon a requested deletion frees its space.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The retention check interval of a directory that rejects produce requests.
const FULL_RETENTION_INTERVAL: Duration = Duration::from_secs(5);

/// Counts the completed retention checks of all directories.
pub fn checks_counter() -> Counter {
    const CHECKS: &str = "ottla_log_retention_checks_total";
    describe_counter!(CHECKS, "Completed retention checks of all logs in a log directory");
    counter!(CHECKS)
}

/// Runs until the node stops.
pub async fn run(
    partitions: Arc<Partitions>,
    config: DynamicConfig,
    clock: Arc<dyn Clock>,
    checks: Counter,
    stop: watch::Receiver<bool>,
) {
    let maintain =
        |directory| maintain(&partitions, directory, &config, &*clock, &checks, stop.clone());
    join_all(partitions.directories().iter().map(maintain)).await;
}

/// Maintains one directory until it fails or the node stops.
async fn maintain(
    partitions: &Arc<Partitions>,
    directory: &Arc<LogDirectory>,
    config: &DynamicConfig,
    clock: &dyn Clock,
    checks: &Counter,
    mut stop: watch::Receiver<bool>,
) {
    let mut checkpoint_due = Instant::now();
    let mut retention_due = Instant::now();
    let mut poll_due = Instant::now() + POLL_INTERVAL;
    // Whether a retention pass has left out expiry by time. It is repeated once the clock is trusted.
    let mut awaits_clock = false;
    // The first pass is not repeated. It always precedes the voters' responses, and its repetition
    // would expire old records that clients write in the first seconds before they can read them.
    let mut is_first_pass = true;
    while directory.failure().is_none() {
        let config = config.current();
        let millis = |ms: i64| Duration::from_millis(u64::try_from(ms).unwrap_or(1_000).max(1_000));
        let (now, (now_ms, by_time)) = (Instant::now(), clock.now_with_trust());
        let pool = &partitions.io_of(directory).background;
        let handles = || (Arc::clone(partitions), Arc::clone(directory));
        let ran = if now >= checkpoint_due {
            let every = i64::from(config.log_flush_offset_checkpoint_interval_ms);
            checkpoint_due = now + millis(every);
            let (partitions, directory) = handles();
            pool.run(move || {
                partitions.checkpoint_directory(&directory);
                if by_time {
                    // The directory logs a failure.
                    drop(directory.record_trusted_time(now_ms));
                }
            })
            .await
        } else if now >= retention_due || (awaits_clock && by_time) {
            awaits_clock = !std::mem::take(&mut is_first_pass) && !by_time;
            retention_due = now + millis(config.log_retention_check_interval_ms);
            let ((partitions, directory), checks) = (handles(), checks.clone());
            pool.run(move || {
                let replicas = partitions.all().into_iter().map(|replica| (replica, by_time));
                apply_retention(replicas.collect(), &directory, true, now_ms);
                checks.increment(1);
            })
            .await
        } else if now >= poll_due {
            poll_due = now + POLL_INTERVAL;
            if directory.volume().shortage().is_some() {
                retention_due = retention_due.min(now + FULL_RETENTION_INTERVAL);
            }
            if let Some(buffers) = directory.adapt_buffering() {
                let directory = Arc::clone(directory);
                // The directory logs a failure. A lack of space is retried at the next poll.
                let switch = move || drop(directory.set_buffering(buffers));
                let Ok(()) = pool.run(switch).await else { return };
            }
            if directory.journal().is_in_use() {
                let directory = Arc::clone(directory);
                // The directory logs a failure. A lack of space is retried at the next poll.
                let Ok(()) = pool.run(move || drop(directory.check_journal())).await else {
                    return;
                };
            }
            if directory.has_unsaved_producer_owners() {
                let directory = Arc::clone(directory);
                let Ok(()) = pool.run(move || directory.save_producer_owners()).await else {
                    return;
                };
            }
            let requested =
                std::mem::take(&mut *partitions.io_of(directory).retention_requests.lock());
            if requested.is_empty() && !directory.ownership().needs_sweep() {
                continue;
            }
            awaits_clock |= !by_time && requested.values().any(|wants_time| *wants_time);
            let replicas: Vec<_> = requested
                .into_iter()
                .filter_map(|(id, wants_time)| {
                    Some((partitions.lookup(id)?, wants_time && by_time))
                })
                .collect();
            let directory = Arc::clone(directory);
            pool.run(move || apply_retention(replicas, &directory, false, now_ms)).await
        } else {
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                () = time::sleep_until(checkpoint_due.min(retention_due).min(poll_due)) => continue,
            }
        };
        if ran.is_err() {
            return;
        }
    }
}

/// Also removes the files of deleted logs. `sweeps` looks for them even if none is known. Each
/// replica comes with whether its records and producers may expire by time. Blocks.
fn apply_retention(
    replicas: Vec<(Arc<Partition>, bool)>,
    directory: &LogDirectory,
    sweeps: bool,
    now_ms: i64,
) {
    for (partition, by_time) in replicas {
        let log = partition.log();
        if !directory.stores(&log) || partition.storage().is_offline() {
            continue;
        }
        if by_time {
            log.producers().expire(now_ms);
        }
        match partition.apply_retention(now_ms, by_time) {
            // A closed log was deleted or reassigned after the replicas were listed.
            Ok(0) | Err(LogError::Closed(_)) => {}
            Ok(segments) => info!(log = log.name(), segments, "removed old segments"),
            // The directory has logged that it is full, and is checked again soon.
            Err(error) if error.is_no_space() => {}
            Err(error) => warn!(log = log.name(), %error, "retention failed"),
        }
    }
    if directory.failure().is_none()
        && (sweeps || directory.ownership().needs_sweep())
        && let Err(error) = directory.ownership().sweep()
    {
        warn!(directory = directory.location(), %error, "cannot remove deleted logs");
    }
}
