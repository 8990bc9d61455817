//! Replaces a partition's log with its copy in another directory.
//!
//! Appends wait for that as for another writer. Reads continue, in the old log or the new one.

use std::sync::Arc;

use ottla_core::base::BlockingStopped;

use super::Partition;

impl Partition {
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
            partition.state.hold().await;
            let held = Arc::clone(&partition);
            let outcome = partition.io().flush.run(move || job(&held)).await;
            partition.release();
            outcome
        });
        exchange.await.unwrap_or(Err(BlockingStopped))
    }

    fn release(self: &Arc<Self>) {
        let mut inner = self.state.lock();
        inner.held = false;
        // The log may be another one now, with its own flushed offset.
        inner.flushed = self.log().flushed_offset();
        self.count_flushed(&mut inner);
        if inner.appends.is_empty() {
            return self.change_role(inner);
        }
        self.schedule_append(inner);
    }
}
