//! A replica of a tiered log: exports, eviction and total retention for the archiver, and the history
//! for a follower that lacks evicted offsets.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_core::base::{LeaderEpoch, Offset};
use ottla_log::{ExportCursor, ExportRequest, Exported, Log, LogError, StoredCopy};
use tracing::{error, info};

use super::{FetchError, Inner, Partition, role::Role};
use crate::{
    leader::Leader,
    streams::Downstream,
    subscription::{Answer, Refusal, Subscribe},
    wire::{HISTORY_MAX_BYTES, HistoryReply},
};

/// How often retention checks whether the ISR has stored the log start offset.
const ISR_POLL: Duration = Duration::from_millis(20);

impl Inner {
    pub(super) fn leader_in(&self, epoch: LeaderEpoch) -> Result<&Leader, FetchError> {
        self.role
            .leader()
            .filter(|leader| leader.leader_epoch() == epoch)
            .ok_or(FetchError::NotLeader)
    }
}

impl Partition {
    /// [`Log::export`] on the leader of `epoch`. `None` also until its high watermark has
    /// reached the start of that epoch. Blocks.
    pub fn export(
        &self,
        epoch: LeaderEpoch,
        request: &ExportRequest,
        cursor: &ExportCursor,
    ) -> Result<Option<Exported>, FetchError> {
        let committed = self.state.lock().leader_in(epoch)?.settled_high_watermark();
        let Some(committed) = committed else { return Ok(None) };
        let exported = self.storage.with_log(|log| log.export(request, cursor, committed));
        // A follower may have truncated the log meanwhile.
        self.state.lock().leader_in(epoch)?;
        Ok(exported?)
    }

    /// [`Log::evict`] below this replica's high watermark, in any role. Blocks.
    pub fn evict(
        self: &Arc<Self>,
        copy: StoredCopy,
        newest_ms: Option<i64>,
        now_ms: i64,
    ) -> Result<u64, LogError> {
        let committed = self.state.known_high_watermark();
        let freed = self.storage.with_log(|log| log.evict(copy, newest_ms, committed, now_ms))?;
        if freed > 0 {
            self.lead_on(&mut self.state.lock());
        }
        Ok(freed)
    }

    /// Raises the log start offset for total retention, at most to the high watermark, as the leader
    /// of `epoch`. A read-only mirror allows it too. Returns the log start offset once this node and
    /// the whole ISR have stored it, so the records below it can then leave the bucket.
    pub async fn raise_log_start(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        to: Offset,
    ) -> Result<Offset, FetchError> {
        let partition = Arc::clone(self);
        let delete = move || {
            partition.delete_checked(|inner| {
                let committed = inner.leader_in(epoch)?.high_watermark();
                Ok((to.min(committed), committed))
            })
        };
        let start = self.io().background.run(delete).await.or(Err(FetchError::NotLeader))??;
        self.checkpoint_for_leader().await.or(Err(FetchError::NotLeader))??;
        while !self.state.isr_has_log_start(epoch)? {
            tokio::time::sleep(ISR_POLL).await;
        }
        Ok(start)
    }

    /// Deletes the evicted offsets if tiering was turned off since they were evicted. Every replica
    /// does so, because each has evicted other offsets.
    pub(crate) fn handle_remote_incarnation(self: &Arc<Self>, incarnation: u64) {
        let log = self.log();
        if !log.evicted().forget_copies_before(incarnation) {
            return;
        }
        let start = log.log_start_offset();
        info!(log = log.name(), %start, "tiering was turned off, which deleted the earlier records");
        self.storage.request_retention(false);
        let mut inner = self.state.lock();
        if let Role::Leading(leading) = &mut inner.role {
            leading.core.handle_log_start(start);
        }
        self.lead_on(&mut inner);
    }

    /// Responds to a subscription below the local start offset, in the background.
    pub(super) fn send_history(self: &Arc<Self>, stream: &Arc<Downstream>, subscribe: &Subscribe) {
        let partition = Arc::clone(self);
        let stream = Arc::clone(stream);
        let subscribe = *subscribe;
        tokio::spawn(async move {
            let reader = Arc::clone(&partition);
            let follower = Arc::clone(&stream);
            let read = move || reader.history_frame(&follower, &subscribe);
            match partition.io().read.run(read).await.unwrap_or(Err(Refusal::NotLeader)) {
                Ok(frame) => stream.send_history(frame),
                Err(refusal) => stream.answer(subscribe.session, Answer::Refused(refusal)),
            }
        });
    }

    /// Blocks.
    fn history_frame(&self, stream: &Downstream, subscribe: &Subscribe) -> Result<Bytes, Refusal> {
        let history = self.storage.with_log(Log::history).or(Err(Refusal::Storage))?;
        // Checked after the read: once the leadership has ended, the log may have been truncated.
        self.state.lock().leader_in(subscribe.leader_epoch).or(Err(Refusal::NotLeader))?;
        // If the evicted records were deleted meanwhile, the next subscription needs no history.
        let history = history.ok_or(Refusal::OffsetOutOfRange)?;
        let frame = HistoryReply(subscribe.session, history).encode();
        if frame.len() <= HISTORY_MAX_BYTES {
            return Ok(frame);
        }
        if let Some(more) = self.shared.misfits.permits() {
            let log = self.log();
            let follower = stream.node();
            let remedy = "the producer state exceeds 256 MiB; lower producer.id.expiration.ms";
            error!(log = log.name(), %follower, more, remedy, "cannot start a replica of a tiered log");
        }
        Err(Refusal::Storage)
    }
}
