//! Runs the state machines of this node's mirror partitions.
//!
//! | Task | One per | Work |
//! |---|---|---|
//! | this module's | node | Follows the metadata, and updates the gauges |
//! | `router` | link | Reads the source's metadata, and assigns partitions to fetchers |
//! | `fetcher` | link and source broker | Fetches over one connection |
//! | `release` | promoted partition, and one per node | Finishes promotions |
//!
//! Each effect on a local log runs as a short task of its own. A partition's lock may be held while
//! an inbox is locked, never the reverse.

mod cleaning;
mod fetcher;
mod limits;
mod link;
mod metrics;
mod partition;
mod release;
mod router;
mod session;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::{
    base::{Planted, TopicPartition},
    link::{LinkId, Links, Released, admin::PartitionStatus},
};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, mpsc},
    task::AbortHandle,
    time::{Instant, sleep_until},
};

use self::{limits::Memory, link::LinkMirrors};
use super::Bug;
use crate::environment::Environment;

const TICK: Duration = Duration::from_secs(1);
/// The reads of local logs that verification runs concurrently.
const READS_MAX: usize = 8;

/// Aborts its task when it is dropped.
#[derive(Debug)]
struct Task(AbortHandle);

impl Task {
    fn spawn(future: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(tokio::spawn(future).abort_handle())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// What all links of a node share.
#[derive(Debug)]
struct Shared {
    environment: Environment,
    planted: Planted<Bug>,
    started: Instant,
    started_ms: i64,
    memory: Memory,
    reads: Semaphore,
    releases: mpsc::Sender<Released>,
}

impl Shared {
    /// Close to the wall clock, but monotonic.
    fn now_ms(&self) -> i64 {
        self.started_ms + self.started.elapsed().as_millis() as i64
    }

    /// Lengthens a delay by up to a quarter.
    fn jitter(&self, delay: Duration) -> Duration {
        delay + delay * (self.environment.host.random() % 256) as u32 / 1_024
    }
}

#[derive(Debug)]
pub(crate) struct Mirrors {
    shared: Arc<Shared>,
    /// `None` once the service has stopped.
    links: Mutex<Option<BTreeMap<LinkId, LinkMirrors>>>,
    tasks: Mutex<Vec<Task>>,
}

impl Mirrors {
    pub(crate) fn start(environment: Environment) -> Arc<Self> {
        let (releases, released) = mpsc::channel(release::BATCH_MAX);
        let shared = Arc::new(Shared {
            planted: Planted::of_process(&Bug::ALL),
            started: Instant::now(),
            started_ms: environment.host.clock().wall_ms(),
            memory: Memory::new(),
            reads: Semaphore::new(READS_MAX),
            releases,
            environment,
        });
        let releaser = Task::spawn(release::send(Arc::clone(&shared), released));
        let links = Mutex::new(Some(BTreeMap::new()));
        let mirrors = Arc::new(Self { shared, links, tasks: Mutex::new(vec![releaser]) });
        let supervisor = Task::spawn(Arc::clone(&mirrors).run());
        mirrors.tasks.lock().push(supervisor);
        mirrors
    }

    /// The read-only partitions of `link` that this node leads, with current local offsets, and
    /// those that it made writable in the last minutes.
    pub(crate) fn status(&self, link: LinkId) -> Vec<(TopicPartition, PartitionStatus)> {
        self.partitions(link).iter().map(|partition| (partition.id, partition.status())).collect()
    }

    /// Makes the stopped partitions of `link` compare their logs with the source again.
    pub(crate) fn retry(&self, link: LinkId) {
        // A truncation that the caller has just confirmed must be seen first.
        self.reconcile();
        if let Some(link) = self.links.lock().as_ref().and_then(|links| links.get(&link)) {
            link.retry();
        }
    }

    /// Appends in flight may still complete.
    pub(crate) async fn stop(&self) {
        self.shut_down();
    }

    fn shut_down(&self) {
        drop(self.links.lock().take());
        self.tasks.lock().clear();
    }

    fn partitions(&self, link: LinkId) -> Vec<Arc<partition::Partition>> {
        let links = self.links.lock();
        let link = links.as_ref().and_then(|links| links.get(&link));
        link.map(LinkMirrors::partitions).unwrap_or_default()
    }

    async fn run(self: Arc<Self>) {
        let mut changes = self.shared.environment.node.links();
        let mut next_tick = Instant::now();
        loop {
            let has_links = !changes.borrow_and_update().links.is_empty();
            // Also on every tick, because topic configs change without a notification.
            self.reconcile();
            if Instant::now() >= next_tick {
                next_tick = Instant::now() + TICK;
                self.links
                    .lock()
                    .iter()
                    .flat_map(BTreeMap::values)
                    .for_each(LinkMirrors::set_gauges);
            }
            tokio::select! {
                biased;
                changed = changes.changed() => if changed.is_err() {
                    return self.shut_down();
                },
                () = sleep_until(next_tick), if has_links => {}
            }
        }
    }

    fn reconcile(&self) {
        let mut links = self.links.lock();
        let Some(links) = links.as_mut() else { return };
        let current: Links = self.shared.environment.node.links().borrow().clone();
        links.retain(|id, _| current.links.contains_key(id));
        for link in current.links.values() {
            let mirrors =
                links.entry(link.id).or_insert_with(|| LinkMirrors::new(&self.shared, link));
            mirrors.reconcile(link, &current);
        }
    }
}
