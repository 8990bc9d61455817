//! Detects log directories that went back in time, such as restored backups.
//!
//! Such a directory is consistent in itself, but lacks the incarnation with which the broker last
//! registered. Each of its logs may lack acknowledged records, and so gets a lost tail.

use std::sync::Arc;

use ottla_core::base::{Blocking, BlockingStopped, BrokerEpoch, NodeId};
use ottla_log::{LogDirectory, LogError, LostTail};
use ottla_metadata::MetadataImage;
use ottla_replication::with_space;
use tracing::error;
use uuid::Uuid;

use super::directories::Directory;

/// The result of comparing the log directories with the broker's previous registration.
pub(super) struct RollbackCheck {
    /// Each with whether it went back in time.
    directories: Vec<(Arc<LogDirectory>, bool)>,
    registered: Option<BrokerEpoch>,
}

impl RollbackCheck {
    /// Must run before the logs are loaded, because it can invalidate a clean shutdown marker.
    pub(super) fn new(directories: &[Directory], image: &MetadataImage, node: NodeId) -> Self {
        let registered = image.broker(node);
        // A quorum recovery replaces the incarnation IDs.
        let comparable = registered.filter(|broker| broker.recovered_at().is_none());
        let check = |Directory { id, log }: &Directory| {
            let is_rolled_back = comparable.is_some_and(|broker| {
                broker.directories.contains(id)
                    && log.detect_rollback(broker.epoch, broker.incarnation_id)
            });
            if is_rolled_back {
                error!(
                    directory = log.location(),
                    "a log directory or the node's metadata store went back in time, for example \
                     because a backup was restored; its replicas count as incomplete until they \
                     have caught up with a leader"
                );
            }
            (Arc::clone(log), is_rolled_back)
        };
        Self {
            directories: directories.iter().map(check).collect(),
            registered: registered.map(|broker| broker.epoch),
        }
    }

    /// Marks the affected logs, and then records `incarnation`, which removes the evidence. Must run
    /// after the logs are loaded or created, and before the broker registers.
    pub(super) async fn finish(
        self,
        incarnation: Uuid,
        blocking: &Blocking,
    ) -> Result<(), BlockingStopped> {
        let directories: Vec<_> = self.directories.iter().map(|(one, _)| Arc::clone(one)).collect();
        let finish = move || {
            for (directory, is_rolled_back) in &self.directories {
                let marked = if *is_rolled_back { mark_all(directory) } else { Ok(()) };
                // A failure takes the directory offline, which logs it. It is not registered then.
                drop(
                    marked
                        .and_then(|()| directory.record_incarnation(incarnation, self.registered)),
                );
            }
        };
        with_space(blocking, &directories, finish).await
    }
}

/// For a node whose metadata store went back in time. A snapshot of a running node has the current
/// incarnation, so that is the only sign of it. Must run before the store is replaced.
pub(super) async fn suspect_all(
    directories: &[Directory],
    blocking: &Blocking,
) -> Result<(), BlockingStopped> {
    for Directory { log, .. } in directories {
        let (directories, log) = (std::slice::from_ref(log), Arc::clone(log));
        // A failure takes the directory offline, which logs it.
        drop(with_space(blocking, directories, move || log.suspect_rollback()).await?);
    }
    Ok(())
}

fn mark_all(directory: &LogDirectory) -> Result<(), LogError> {
    directory
        .logs()
        .iter()
        .try_for_each(|log| log.mark_lost_tail(LostTail::new(log.log_end_offset(), false)))
}
