//! Has the replicas of a log directory that failed begin anew in another one of the node, once it
//! has been offline for `ottla.log.dir.replacement.grace.ms` (see `replication::manager::replacement`).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_cluster::view::{DynamicConfig, Published};
use ottla_replication::{Lost, Partitions};
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tracing::{info, warn};

/// The interval between polls, once a directory has failed.
const TICK: Duration = Duration::from_millis(500);
/// How often to say that there is no room.
const SAY_EVERY: Duration = Duration::from_secs(600);

/// Runs until the node stops.
pub async fn run(
    partitions: Arc<Partitions>,
    config: DynamicConfig,
    published: Published,
    mut stop: watch::Receiver<bool>,
) {
    let mut failed = BTreeMap::<String, Instant>::new();
    let mut said: Option<Instant> = None;
    let mut failures = partitions.failures();
    while partitions.directories().iter().all(|directory| directory.failure().is_none()) {
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            Ok(()) = failures.changed() => {}
        }
    }
    loop {
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            () = time::sleep(TICK) => {}
        }
        for directory in partitions.directories() {
            if directory.failure().is_some() {
                failed.entry(directory.location()).or_insert_with(Instant::now);
            }
        }
        let grace_ms = config.current().ottla_log_dir_replacement_grace_ms;
        let Ok(grace_ms) = u64::try_from(grace_ms) else { continue };
        let grace = Duration::from_millis(grace_ms);
        if !failed.values().any(|since| since.elapsed() >= grace) {
            continue;
        }
        let is_over = |lost: &Lost| match &lost.directory {
            Some(directory) => failed.get(directory).is_some_and(|since| since.elapsed() >= grace),
            // It may be in any of them.
            None => failed.values().all(|since| since.elapsed() >= grace),
        };
        let image = published.image();
        let mut lost = partitions.lost(&image);
        lost.retain(is_over);
        if lost.is_empty() {
            continue;
        }
        let replicas = lost.len();
        let Ok(placed) = partitions.replace_lost(&image, lost).await else { return };
        if placed > 0 {
            info!(
                replicas = placed,
                ?grace,
                "re-creating replicas of a failed log directory in another one"
            );
        }
        if placed < replicas && said.is_none_or(|said| said.elapsed() >= SAY_EVERY) {
            said = Some(Instant::now());
            warn!(
                replicas = replicas - placed,
                "no log directory on this node has enough free space for the replicas of a failed \
                 one: free some space, repair the disk and restart the node, or reassign them to \
                 other nodes (ottla topic reassign)"
            );
        }
    }
}
