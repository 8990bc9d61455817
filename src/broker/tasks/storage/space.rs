//! Measures the free space of each directory, keeps its ballast, and exports its status.

use std::{sync::Arc, time::Duration};

use metrics::{Gauge, describe_gauge, gauge};
use ottla_cluster::view::{DynamicConfig, Published};
use ottla_core::{base::Blocking, config::SpaceConfig};
use ottla_log::LogDirectory;
use ottla_metadata::ConfigResource;
use tokio::{sync::watch, time};

/// How soon the node notices that other programs have used or freed space.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const RESERVE: &str = "ottla_log_directory_reserve_bytes";
const BLOCKED: &str = "ottla_log_directory_writes_blocked";

/// Watches the volume of one directory.
pub struct SpaceMonitor {
    directory: Arc<LogDirectory>,
    threads: Blocking,
    config: DynamicConfig,
    published: Published,
    reserve: Gauge,
    blocked: Gauge,
    has_logs: bool,
}

impl SpaceMonitor {
    /// Registers its metrics with the current recorder. A directory without logs has only a ballast.
    pub fn new(
        directory: &Arc<LogDirectory>,
        has_logs: bool,
        like: &Blocking,
        config: &DynamicConfig,
        published: &Published,
    ) -> Self {
        describe_gauge!(
            RESERVE,
            "Free space below which a log directory rejects produce requests."
        );
        describe_gauge!(
            BLOCKED,
            "1 while a log directory rejects produce requests for lack of space, quota or inodes."
        );
        let labels = [("directory", directory.location())];
        let gauge =
            |name: &'static str| if has_logs { gauge!(name, &labels) } else { Gauge::noop() };
        Self {
            directory: Arc::clone(directory),
            // The directory's other threads may all be waiting for space.
            threads: like.sibling("space", 1),
            config: config.clone(),
            published: published.clone(),
            reserve: gauge(RESERVE),
            blocked: gauge(BLOCKED),
            has_logs,
        }
    }

    /// Runs until the node stops or the directory fails.
    pub async fn run(self, mut stop: watch::Receiver<bool>) {
        let mut changes = self.config.subscribe();
        while self.directory.failure().is_none() {
            // Weak, so that a queued job does not keep the directory locked.
            let (directory, bytes) = (Arc::downgrade(&self.directory), self.configured_bytes());
            let poll = move || directory.upgrade().map(|directory| directory.poll_space(bytes));
            if self.threads.run(poll).await.is_err() {
                return;
            }
            self.reserve.set(self.directory.volume().reserve_bytes() as f64);
            self.blocked.set(u8::from(self.directory.volume().shortage().is_some()));
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                _ = time::timeout(POLL_INTERVAL, changes.changed()) => {}
            }
        }
        self.blocked.set(0);
    }

    fn configured_bytes(&self) -> Option<u64> {
        if !self.has_logs {
            return Some(0);
        }
        let (image, node) = (self.published.image(), self.config.node());
        let broker = image.config_map(&ConfigResource::broker(node.node_id));
        let cluster_default = image.config_map(&ConfigResource::all_brokers());
        u64::try_from(SpaceConfig::resolve(node.layers(&broker, &cluster_default)).reserve_bytes)
            .ok()
    }
}
