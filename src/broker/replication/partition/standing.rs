//! The replica's part in elections and repairs: its report while the partition is leaderless, its
//! pause during a repair, and its conflict with a leader that lacks committed records.

use std::{ops::Range, sync::Arc};

use ottla_core::base::{LeaderEpoch, NodeId, Offset};
use ottla_metadata::LogReport;
use tracing::error;

use super::{Inner, Partition, ReplicaStorage, role::Role};
use crate::log_report;

/// What the metadata says about the replica, besides its role.
#[derive(Debug, Clone, Default)]
pub(crate) struct Standing {
    pub(crate) is_in_sync: bool,
    /// Whether at least two replicas are in sync.
    pub(crate) is_replicated: bool,
    /// The leader epoch, if the partition is leaderless and the controller takes reports.
    pub(crate) leaderless_in: Option<LeaderEpoch>,
    /// See
    /// [`MetadataImage::unclean_epoch`](ottla_metadata::MetadataImage::unclean_epoch).
    pub(crate) unclean_epoch: Option<LeaderEpoch>,
    /// Whether the partition waits for its history from the object store.
    pub(crate) is_restoring: bool,
    /// The replicas that a reassignment is adding.
    pub(crate) adding: Vec<NodeId>,
}

/// How far a follower's conflict has been handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Conflict {
    None,
    Logged,
    /// An operator allowed the truncation for the leader of this epoch.
    Accepted(LeaderEpoch),
}

impl Partition {
    /// Gives up the offsets of [`super::ReplicaState::conflict`], and returns them. They are kept in
    /// `*.discarded` files.
    pub fn accept_conflict(self: &Arc<Self>) -> Option<Range<Offset>> {
        let mut inner = self.state.lock();
        let Role::Following(following) = &mut inner.role else { return None };
        let dropped = following.core.conflict()?;
        following.conflict = Conflict::Accepted(following.core.leader_epoch());
        following.core.retry_conflict(self.shared.now_ms());
        self.follow_on(inner);
        Some(dropped)
    }

    /// `None` unless the partition is leaderless and the log's end can no longer change.
    pub fn log_report(&self) -> Option<LogReport> {
        let inner = self.state.lock();
        let log = self.log();
        let is_idle = matches!(inner.role, Role::Idle) && !inner.writing && !log.is_offline();
        let leader_epoch = inner.standing.leaderless_in.filter(|_| is_idle)?;
        // A failback that the log has not applied yet may discard committed records.
        let is_current = inner
            .mirror
            .as_deref()
            .is_none_or(|mirror| log.mirror_epochs().is_prepared_for(mirror));
        let high_watermark = if is_current { inner.high_watermark } else { Offset::ZERO };
        let flushes = inner.config.flush_messages <= 1;
        Some(log_report(self.id(), leader_epoch, &log, high_watermark, flushes))
    }

    /// Returns whether the value changed.
    pub(crate) fn set_repairing(self: &Arc<Self>, is_repairing: bool) -> bool {
        let mut inner = self.state.lock();
        let was_repairing = std::mem::replace(&mut inner.is_repairing, is_repairing);
        self.follow_on(inner);
        was_repairing != is_repairing
    }

    /// Call before the role of the same image is assigned.
    pub(crate) fn set_standing(&self, standing: Standing) {
        let mut inner = self.state.lock();
        inner.may_be_restored &= !standing.is_in_sync;
        inner.standing = standing;
        // An in-sync replica's lost tail may be cleared before its leadership starts.
        inner.may_lack_records |= inner.role.leader().is_none() && self.log().lost_tail().is_some();
    }
}

impl Inner {
    /// Passes the standing to the follower's core, and logs a new conflict.
    pub(super) fn apply_standing(&mut self, storage: &ReplicaStorage, now_ms: u64) {
        let Role::Following(following) = &mut self.role else { return };
        let core = &mut following.core;
        // An ISR member keeps following during a repair, because commits wait for it.
        core.set_paused(self.is_repairing && !self.standing.is_in_sync, now_ms);
        // The operator's consent covers one leader epoch, and ends once the logs agree.
        let is_accepted =
            following.conflict == Conflict::Accepted(core.leader_epoch()) && !core.is_following();
        core.protect_commits(self.standing.unclean_epoch.filter(|_| !is_accepted));
        match core.conflict() {
            None if !is_accepted => following.conflict = Conflict::None,
            Some(offsets) if following.conflict != Conflict::Logged => {
                following.conflict = Conflict::Logged;
                error!(
                    log = storage.log().name(), leader = %following.leader,
                    from = %offsets.start, to = %offsets.end,
                    "the leader lacks committed records of this replica, which keeps them and stops \
                     following. Compare the replicas with `ottla topic damage {}`",
                    storage.topic()
                );
            }
            _ => {}
        }
    }
}
