//! Replaces a partition's log with its copy in another directory.
//!
//! Appends wait for that as for another writer. Reads continue, in the old log or the new one.

use std::{sync::Arc, time::Duration};

use ottla_core::base::BlockingStopped;
use ottla_log::{Log, LogError};
use tokio::time;

use super::Partition;

/// How often to check whether the log's writer has finished.
const LOOK_EVERY: Duration = Duration::from_millis(1);

impl Partition {
    /// Calls `read` on the log, and again if a move has replaced the log meanwhile.
    ///
    /// # Errors
    /// If `read` fails.
    pub fn with_log<T>(&self, read: impl Fn(&Log) -> Result<T, LogError>) -> Result<T, LogError> {
        loop {
            let log = self.log();
            match read(&log) {
                // A move closes the old log. If the closed log is still the current one, it was
                // deleted or the node is stopping.
                Err(LogError::Closed(_)) if !Arc::ptr_eq(&log, &self.log()) => {}
                outcome => return outcome,
            }
        }
    }

    /// Runs `job` while appends and truncations wait, and therefore on the flush threads. It completes
    /// even if the caller is cancelled.
    pub(crate) async fn exchange<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, BlockingStopped> {
        let partition = Arc::clone(self);
        // In its own task, because a cancellation between `hold` and `release` would block all
        // writes permanently.
        let exchange = tokio::spawn(async move {
            partition.hold().await;
            let held = Arc::clone(&partition);
            let outcome = partition.io().flush.run(move || job(&held)).await;
            partition.release();
            outcome
        });
        exchange.await.unwrap_or(Err(BlockingStopped))
    }

    /// Puts `log`, which holds what the one before held, in its place.
    pub(crate) fn replace_log(&self, log: &Arc<Log>) {
        self.log.store(Arc::clone(log));
    }

    async fn hold(&self) {
        loop {
            {
                let mut inner = self.inner.lock();
                // Set before the wait, because a busy partition is otherwise never without a
                // writer.
                inner.held = true;
                if !inner.writing {
                    return;
                }
            }
            time::sleep(LOOK_EVERY).await;
        }
    }

    fn release(self: &Arc<Self>) {
        let mut inner = self.inner.lock();
        inner.held = false;
        // The log may be another one now, with its own flushed offset.
        inner.flushed = self.log().flushed_offset();
        self.count_flushed(&mut inner);
        if inner.pending.is_empty() {
            return self.change_role(inner);
        }
        self.schedule_append(inner);
    }
}
