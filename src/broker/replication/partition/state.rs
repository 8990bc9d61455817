//! A replica's lock, and the operations that need only the state behind it.
//!
//! Invariant: the guard never leaves the `partition` module. Each public method takes the lock once
//! and returns a copy, so no caller can hold it over a wait, and two calls may see different roles.

use std::{ops::Range, sync::Arc, time::Duration};

use ottla_core::{
    base::{LeaderEpoch, NodeId, Offset},
    config::TopicConfig,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::time;

use super::{FetchError, Inner, Source, role::Role};
use crate::{
    leader::{Leader, Registration},
    waiting::Watch,
};

/// How often to check whether the log's writer has finished.
const WRITER_POLL: Duration = Duration::from_millis(1);

/// A replica's role, offsets and waiting requests.
#[derive(Debug)]
pub struct ReplicaState(Mutex<Inner>);

impl ReplicaState {
    pub(super) const fn new(inner: Inner) -> Self {
        Self(Mutex::new(inner))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    /// Its topic's settings.
    #[must_use]
    pub fn config(&self) -> Arc<TopicConfig> {
        Arc::clone(&self.lock().config)
    }

    /// The epoch in which this node leads, if it does.
    #[must_use]
    pub fn leader_epoch(&self) -> Option<LeaderEpoch> {
        self.lock().role.leader().map(Leader::leader_epoch)
    }

    /// Whether this node leads and has too few replicas in sync to take an `acks=all` write.
    #[must_use]
    pub fn is_under_min_isr(&self) -> bool {
        self.lock().role.leader().is_some_and(|leader| !leader.has_min_isr())
    }

    /// Whether this node leads, and the loss of one in-sync replica would stop `acks=all` writes.
    pub fn is_at_min_isr(&self) -> bool {
        let inner = self.lock();
        let registration = inner.role.leader().map(Leader::registration);
        registration.is_some_and(|registration| registration.isr.len() == registration.min_isr())
    }

    /// The committed records that this replica is known to lack. `None` unless it follows.
    pub fn follower_lag_records(&self) -> Option<i64> {
        let Role::Following(following) = &self.lock().role else { return None };
        Some(following.core.lag_records())
    }

    /// The end of what is committed. None where this node does not lead.
    #[must_use]
    pub fn high_watermark(&self) -> Option<Offset> {
        self.lock().role.leader().map(Leader::high_watermark)
    }

    /// The end of what this replica knows to be committed, whether it leads or not.
    #[must_use]
    pub fn known_high_watermark(&self) -> Offset {
        self.lock().high_watermark
    }

    /// The registration that this node leads by, if it does.
    #[must_use]
    pub fn registration(&self) -> Option<Registration> {
        self.lock().role.leader().map(|leader| leader.registration().clone())
    }

    /// The committed offsets that this follower has and its leader lacks.
    pub fn conflict(&self) -> Option<Range<Offset>> {
        let Role::Following(following) = &self.lock().role else { return None };
        following.core.conflict()
    }

    pub(crate) fn is_repairing(&self) -> bool {
        self.lock().is_repairing
    }

    /// Whether the metadata lists this replica in the ISR.
    pub fn is_in_sync(&self) -> bool {
        self.lock().standing.is_in_sync
    }

    /// The epoch in which this replica leads, or whose leader has confirmed that their logs match.
    pub fn confirmed_epoch(&self) -> Option<LeaderEpoch> {
        match &self.lock().role {
            Role::Following(following) if !following.core.is_following() => None,
            role => role.leader_epoch(),
        }
    }

    /// Whether only a cluster link may write to it or delete its records.
    pub fn is_read_only_mirror(&self) -> bool {
        self.lock().read_only_phase().is_some()
    }

    /// Checks the leader epoch that a client believes in (KIP-320).
    ///
    /// # Errors
    /// Where it is not the one in which this node leads, or serves.
    pub fn check_leader_epoch(
        &self,
        believed: LeaderEpoch,
        source: Source,
    ) -> Result<LeaderEpoch, FetchError> {
        let (current, _) = self.lock().readable(source)?;
        if believed == LeaderEpoch::NONE || believed == current {
            Ok(current)
        } else if believed < current {
            Err(FetchError::FencedLeaderEpoch)
        } else {
            Err(FetchError::UnknownLeaderEpoch)
        }
    }

    /// See [`Leader::slow_followers`]. Empty unless this replica leads.
    pub fn slow_followers(&self) -> Vec<NodeId> {
        self.lock().role.leader().into_iter().flat_map(Leader::slow_followers).collect()
    }

    /// See [`Leader::absent_followers`]. Empty unless this replica leads.
    pub fn absent_followers(&self) -> Vec<NodeId> {
        self.lock().role.leader().into_iter().flat_map(Leader::absent_followers).collect()
    }

    pub(super) fn isr_has_log_start(&self, epoch: LeaderEpoch) -> Result<bool, FetchError> {
        self.lock().leader_in(epoch).map(Leader::isr_has_log_start)
    }

    /// Ends a watch that [`super::Partition::fetch_cached`] registered, if it has not ended yet.
    pub fn unwatch(&self, watch: Watch<'_>) {
        self.lock().fetches.remove(watch.wait, Some(watch.slot));
    }

    /// Notes that the log stands in for one on a missing disk, so that its election is unclean.
    pub(crate) fn handle_missing_disk(&self) {
        self.lock().may_lack_records = true;
    }

    /// Keeps new writers out, and waits until the current one has finished.
    pub(super) async fn hold(&self) {
        loop {
            {
                let mut inner = self.lock();
                // Set before the wait, because a busy partition is otherwise never without a
                // writer.
                inner.held = true;
                if !inner.writing {
                    return;
                }
            }
            time::sleep(WRITER_POLL).await;
        }
    }
}
