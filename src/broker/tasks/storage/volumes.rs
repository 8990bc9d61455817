//! The free space and inodes of the volumes that store the log directories and the metadata directory.
//!
//! Each directory has its own task, so a disk that hangs delays neither a scrape nor the other disks.
//! Its series are absent while it does not respond, because an old value would look current.

use std::{sync::Arc, time::Duration};

use ottla_core::base::Blocking;
use ottla_limits::stall::StallDetector;
use ottla_log::{Capacity, Dir};
use ottla_observability::{Registry, Render};
use ottla_replication::Partitions;
use parking_lot::Mutex;
use tokio::{task::JoinSet, time};

/// The pause between two queries, and how long one may take.
const INTERVAL: Duration = Duration::from_secs(5);

/// Spawns the tasks. `logs` are the directories of `partitions`, in the same order. `metadata` is
/// `None` if the first of them also stores the metadata.
pub fn spawn(
    logs: &[Arc<dyn Dir>],
    metadata: Option<&Arc<dyn Dir>>,
    partitions: &Partitions,
    registry: &Registry,
    tasks: &mut JoinSet<()>,
) {
    for (index, (dir, directory)) in logs.iter().zip(partitions.directories()).enumerate() {
        let role = if index == 0 && metadata.is_none() { "log,metadata" } else { "log" };
        let pool = partitions.io_of(directory).read.clone();
        tasks.spawn(poll(Arc::clone(dir), role, pool, registry.clone()));
    }
    if let Some(dir) = metadata {
        let pool = partitions.blocking().clone();
        tasks.spawn(poll(Arc::clone(dir), "metadata", pool, registry.clone()));
    }
}

/// Exports the space of `dir` until the task is dropped.
async fn poll(dir: Arc<dyn Dir>, role: &'static str, pool: Blocking, registry: Registry) {
    let latest = Arc::new(Mutex::new(None));
    let (weak, location) = (Arc::downgrade(&latest), dir.location());
    registry.on_render(Box::new(move |render| {
        if let Some(capacity) = weak.upgrade().and_then(|latest| *latest.lock()) {
            render_capacity(capacity, &[("directory", &location), ("role", role)], render);
        }
    }));
    // It queues no further query behind one that hangs.
    let queries = StallDetector::new(INTERVAL);
    loop {
        let dir = Arc::clone(&dir);
        let capacity = queries.try_run(&pool, move || dir.capacity().ok()).await;
        *latest.lock() = capacity.flatten();
        time::sleep(INTERVAL).await;
    }
}

fn render_capacity(capacity: Capacity, labels: &[(&str, &str)], render: &mut Render) {
    let mut gauge = |name, help, value: u64| render.gauge(name, help, labels, value as f64);
    gauge(
        "ottla_directory_free_bytes",
        "Space that the node can still use on the directory's volume.",
        capacity.free_bytes,
    );
    gauge("ottla_directory_total_bytes", "Size of the directory's volume.", capacity.total_bytes);
    if let Some((total, free)) = capacity.inodes {
        gauge("ottla_directory_free_inodes", "Files that still fit on the volume.", free);
        gauge("ottla_directory_total_inodes", "Files that fit on the volume in total.", total);
    }
}
