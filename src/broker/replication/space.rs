//! What replicas do about a full disk: which appends it stops, and how a start waits for space.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_core::{
    base::{Blocking, BlockingStopped, TopicPartition},
    protocol::batch::Header,
};
use ottla_log::{LogDirectory, Origin, Writer};
use ottla_metadata::{AUDIT_TOPIC, OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_TOPIC};
use tracing::warn;

use super::Partitions;

/// The pause before work that lacked disk space is repeated.
pub const SPACE_RETRY: Duration = Duration::from_millis(500);

/// The part of the reserve that an append may use.
pub(super) fn writer(topic: &str, origin: Origin, is_in_sync: bool, batches: &[Bytes]) -> Writer {
    let is_marker = |batch: &Bytes| Header::parse(batch).is_ok_and(|header| header.is_control());
    match origin {
        Origin::Client | Origin::ClientAfterRefusal => Writer::Producer,
        _ if topic == AUDIT_TOPIC => Writer::Replica,
        Origin::Coordinator => Writer::Internal,
        _ if batches.iter().all(is_marker) => Writer::Internal,
        Origin::Mirror => Writer::Producer,
        Origin::Replication if !is_in_sync => Writer::CatchUp,
        Origin::Replication
            if [OFFSETS_TOPIC, TRANSACTION_TOPIC, SHARE_STATE_TOPIC].contains(&topic) =>
        {
            Writer::Internal
        }
        Origin::Replication => Writer::Replica,
    }
}

pub(super) fn lacks_space(error: &ottla_log::AppendError) -> bool {
    matches!(error, ottla_log::AppendError::Log(error) if error.is_no_space())
}

impl Partitions {
    /// Whether the replica would reject a produce request for lack of disk space.
    pub fn is_full(&self, id: TopicPartition) -> bool {
        let lacks_log = || self.obstacle(id) == Some(super::Obstacle::FullDisk);
        self.lookup(id).map_or_else(lacks_log, |one| one.log().volume().is_full())
    }

    pub fn set_tenant_usage(&self, bytes: BTreeMap<String, u64>) {
        *self.tenant_usage.write() = bytes;
    }

    /// What counts against the tenant's storage limit.
    pub fn tenant_bytes(&self, tenant: &str) -> u64 {
        self.tenant_usage.read().get(tenant).copied().unwrap_or(0)
    }

    /// Rejects a batch, and returns the tenant's usage, if that has reached `limit_bytes`.
    pub fn admit_for_tenant(&self, tenant: &str, limit_bytes: u64) -> Result<(), u64> {
        let used_bytes = self.tenant_bytes(tenant);
        if used_bytes < limit_bytes {
            return Ok(());
        }
        self.shared.metrics.rejected_by_tenant_limit.increment(1);
        Err(used_bytes)
    }
}

/// Runs a step of the node's start once `directories` have space for it. Its writes do not fail for
/// lack of space.
pub async fn with_space<T: Send + 'static>(
    pool: &Blocking,
    directories: &[Arc<LogDirectory>],
    mut job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BlockingStopped> {
    let mut is_logged = false;
    loop {
        let directories = directories.to_vec();
        let attempt = move || match LogDirectory::critical(&directories) {
            Ok(_critical) => Ok(job()),
            Err(error) => Err((job, error)),
        };
        let error;
        (job, error) = match pool.run(attempt).await? {
            Ok(result) => return Ok(result),
            Err(postponed) => postponed,
        };
        if !std::mem::replace(&mut is_logged, true) {
            warn!(%error, "the start waits for disk space");
        }
        tokio::time::sleep(SPACE_RETRY).await;
    }
}
