//! When a node is of no use any more because of its log directories.
//!
//! While one of several has failed the others are served. The controller has to know, or nobody
//! else leads what this node cannot: where it is not told in time, the node had better end, so that
//! its lease does (KIP-858).

use std::{sync::Arc, time::Duration};

use ottla_cluster::view::{DynamicConfig, Published};
use ottla_core::base::DirectoryId;
use ottla_log::LogError;
use ottla_metadata::MetadataImage;
use ottla_replication::Partitions;
use tokio::time;

/// How long a node without log directories stays for the controller to hear of it.
const FAREWELL: Duration = Duration::from_secs(2);

/// Why a node ends.
#[derive(Debug, thiserror::Error)]
pub enum NodeFailure {
    /// None works any more.
    #[error("the last log directory has failed: {0}: {remedy}", remedy = .0.remedy())]
    Directories(Arc<LogError>),
    /// Others go on asking this node for what it has lost.
    #[error(
        "could not report a failed log directory to the controller within \
         log.dir.failure.timeout.ms ({timeout:?}): {cause}: {remedy}",
        remedy = cause.remedy()
    )]
    Untold {
        /// Why the directory failed.
        cause: Arc<LogError>,
        /// How long it was tried.
        timeout: Duration,
    },
}

/// Detects log directory failures that the node cannot survive.
pub struct FailureMonitor {
    pub config: DynamicConfig,
    pub published: Published,
    pub partitions: Arc<Partitions>,
}

impl FailureMonitor {
    /// Waits until the node must exit, and returns the reason.
    pub async fn watch(&self) -> NodeFailure {
        let partitions = &self.partitions;
        let mut failures = partitions.failures();
        let mut seen = 0;
        loop {
            // The sender lives in `partitions`, so this cannot fail.
            seen = failures.wait_for(|count| *count > seen).await.map_or(seen, |count| *count);
            if let Some(cause) = partitions.failure() {
                let _ = time::timeout(FAREWELL, self.wait_until_recorded()).await;
                return NodeFailure::Directories(cause);
            }
            let timeout = self.config.current().log_dir_failure_timeout_ms;
            let timeout = Duration::from_millis(u64::try_from(timeout).unwrap_or(0));
            tokio::select! {
                () = self.wait_until_recorded() => {}
                // What is told from now on names this one too.
                _ = failures.wait_for(|count| *count > seen) => {}
                () = time::sleep(timeout) => {
                    let cause = partitions.directories().iter().find_map(|one| one.failure());
                    if let Some(cause) = cause {
                        return NodeFailure::Untold { cause, timeout };
                    }
                }
            }
        }
    }

    /// Waits until the published image records every failed log directory of this node.
    async fn wait_until_recorded(&self) {
        loop {
            let image = self.published.image();
            let mut failed =
                self.partitions.directories().iter().filter(|one| one.failure().is_some());
            let all_recorded = failed.all(|one| {
                one.ownership()
                    .meta()
                    .is_none_or(|meta| self.is_recorded(&image, meta.directory_id))
            });
            if all_recorded {
                return;
            }
            self.published.wait_for(image.applied_index() + 1).await;
        }
    }

    fn is_recorded(&self, image: &MetadataImage, failed: DirectoryId) -> bool {
        let broker = image.broker(self.config.node_id());
        broker.is_none_or(|broker| broker.fenced || !broker.directories.contains(&failed))
    }
}
