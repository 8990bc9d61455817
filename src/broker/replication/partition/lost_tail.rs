//! Extends a log that has lost its tail, while its partition is leaderless.

use std::sync::Arc;

use bytes::Bytes;
use ottla_core::base::LeaderEpoch;
use ottla_log::{Append, AppendError, Origin, Writer};

use super::{Partition, role::Role};

impl Partition {
    /// Appends and flushes committed batches that continue the log, as the leader of `written_in`
    /// had them. It completes even if the caller is cancelled.
    ///
    /// Returns `None` without a change if the partition has a leader, or if an unclean election or a
    /// mirror's failback may have dropped those batches.
    pub async fn extend_lost_tail(
        self: &Arc<Self>,
        batches: Vec<Bytes>,
        written_in: LeaderEpoch,
        now_ms: i64,
    ) -> Option<Result<(), AppendError>> {
        let leader_epoch = {
            let mut inner = self.state.lock();
            let is_idle = matches!(inner.role, Role::Idle) && !inner.writing && !inner.held;
            let is_current = inner.standing.unclean_epoch.is_none_or(|epoch| epoch <= written_in)
                && !inner.standing.is_restoring
                && inner.mirror.is_none();
            let leader_epoch = inner.standing.leaderless_in.filter(|_| is_idle && is_current)?;
            // This keeps a new role from starting, and `log_report` from reporting an end that is
            // about to change.
            inner.writing = true;
            leader_epoch
        };
        let how =
            Append { origin: Origin::Replication, leader_epoch, log_append_time_ms: None, now_ms };
        let partition = Arc::clone(self);
        let change = tokio::spawn(async move {
            let log = partition.log();
            let append = move || {
                log.admit(Writer::Replica, batches.iter().map(Bytes::len).sum())?;
                log.append(&batches, how)?;
                log.flush()?;
                Ok::<_, AppendError>(())
            };
            let outcome = partition.io().background.run(append).await.ok();
            let mut inner = partition.state.lock();
            let log = partition.log();
            inner.writing = false;
            inner.flushed = log.flushed_offset();
            if matches!(outcome, Some(Ok(()))) {
                // The appended batches were committed, and so was everything before them.
                inner.high_watermark = log.log_end_offset();
                log.producers().high_watermark_moved(inner.high_watermark);
            }
            partition.change_role(inner);
            outcome
        });
        change.await.ok().flatten()
    }
}
