//! Changes to the log of a partition that is being restored, and so has no leader.

use std::sync::Arc;

use ottla_log::Log;

use super::{Partition, role::Role};

impl Partition {
    /// Runs `job` as the log's only writer, and treats every record as committed afterwards. It
    /// completes even if the caller is cancelled.
    ///
    /// Returns `None` without running it if the restore has ended or another writer is active.
    pub async fn change_restored_log<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Arc<Log>) -> T + Send + 'static,
    ) -> Option<T> {
        {
            let mut inner = self.state.lock();
            let is_idle = matches!(inner.role, Role::Idle) && !inner.writing && !inner.held;
            if !is_idle || !inner.standing.is_restoring {
                return None;
            }
            inner.writing = true;
        }
        let partition = Arc::clone(self);
        let change = tokio::spawn(async move {
            let log = partition.log();
            let outcome = partition.io().background.run(move || job(&log)).await;
            let mut inner = partition.state.lock();
            let log = partition.log();
            inner.writing = false;
            inner.flushed = log.flushed_offset();
            inner.high_watermark = log.log_end_offset();
            inner.may_be_restored = false;
            log.producers().high_watermark_moved(inner.high_watermark);
            partition.change_role(inner);
            outcome.ok()
        });
        change.await.ok().flatten()
    }
}
