//! Moves replicas between the log directories of the node, some at a time, no faster than
//! `replica.alter.log.dirs.io.max.bytes.per.second`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_cluster::view::DynamicConfig;
use ottla_core::base::{RateLimiter, TopicPartition};
use ottla_replication::{Move, Partitions, Stepped};
use tokio::{sync::watch, task::JoinSet, time};

/// How soon further moves and a changed rate are noticed during a move.
const TICK: Duration = Duration::from_millis(200);
/// How soon a move that waits is looked at again.
const WAIT: Duration = Duration::from_millis(20);

/// Runs until the node stops.
pub async fn run(
    partitions: Arc<Partitions>,
    config: DynamicConfig,
    mut stop: watch::Receiver<bool>,
) {
    let mut rate_limiter = RateLimiter::default();
    let mut running: JoinSet<(Arc<Move>, Option<Stepped>)> = JoinSet::new();
    let mut busy = BTreeSet::new();
    // The turn goes round, so that a small replica does not wait for a large one.
    let mut last: Option<TopicPartition> = None;
    loop {
        if running.is_empty() && partitions.moves().is_empty() {
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                () = partitions.wait_for_move() => continue,
            }
        }
        let config = config.current();
        let directories = partitions.directories().len();
        let threads = config.num_replica_alter_log_dirs_threads;
        let threads = threads.and_then(|n| usize::try_from(n).ok()).unwrap_or(directories).max(1);
        let rate = u64::try_from(config.replica_alter_log_dirs_io_max_bytes_per_second);
        let wait = rate_limiter.sleep_at(rate.unwrap_or(0), time::Instant::now());
        let mut began = false;
        if wait.is_none() && busy.len() < threads {
            let moves: BTreeMap<_, _> = partitions
                .moves()
                .into_iter()
                .map(|one| (one.partition().id(), one))
                .filter(|(id, _)| !busy.contains(id))
                .collect();
            let next = moves.iter().find(|(id, _)| last.is_none_or(|last| **id > last));
            if let Some((id, one)) = next.or_else(|| moves.iter().next()) {
                last = Some(*id);
                busy.insert(*id);
                let (one, partitions) = (Arc::clone(one), Arc::clone(&partitions));
                running.spawn(async move {
                    let stepped = partitions.step(&one).await;
                    if let Ok(Stepped::Waits) = stepped {
                        time::sleep(WAIT).await;
                    }
                    (one, stepped.ok())
                });
                began = true;
            }
        }
        if began {
            continue;
        }
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            Some(Ok((one, stepped))) = running.join_next() => {
                busy.remove(&one.partition().id());
                if let Some(Stepped::Copied(bytes)) = stepped {
                    rate_limiter.charge(bytes);
                }
            }
            () = time::sleep(wait.unwrap_or(TICK).min(TICK)) => {}
        }
    }
    while running.join_next().await.is_some() {}
}
