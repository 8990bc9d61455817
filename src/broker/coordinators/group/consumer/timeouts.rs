//! The timeouts that remove members, and how they follow loads, rollbacks and metadata.

use std::{collections::BTreeSet, sync::Arc};

use ottla_metadata::MetadataImage;
use tracing::info;

use super::state::{ConsumerGroup, ConsumerGroups};
use crate::{
    coordinator::{Effects, Now},
    group::{
        GroupShard, Str, millis,
        timers::{Kind, Timer},
    },
};

/// What a member must do in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timeout {
    /// Send a heartbeat.
    Session,
    /// Confirm that it revoked its partitions.
    Revocation,
    /// Classic members: send a JoinGroup after REBALANCE_IN_PROGRESS.
    Join,
    /// Classic members: send a SyncGroup after the JoinGroup.
    Sync,
}

fn timer(group: &Str, member: &Str, timeout: Timeout) -> Timer {
    Timer { group: group.clone(), kind: Kind::Consumer(timeout, member.clone()) }
}

impl ConsumerGroup {
    /// Whether a member of the consumer protocol has partitions to revoke.
    fn awaits_revocation(&self, member: &str) -> bool {
        self.is_revoking(member)
            && self.members.get(member).is_some_and(|member| member.classic.is_none())
    }
}

impl GroupShard {
    pub(super) fn set_timeout(
        &mut self,
        group: &Str,
        member: &Str,
        timeout: Timeout,
        ms: i32,
        now: Now,
    ) {
        self.timers.set(timer(group, member, timeout), now.monotonic + millis(ms));
    }

    /// Sets the timeout unless it is already running.
    pub(super) fn start_timeout(
        &mut self,
        group: &Str,
        member: &Str,
        timeout: Timeout,
        ms: i32,
        now: Now,
    ) {
        if !self.timers.is_set(&timer(group, member, timeout)) {
            self.set_timeout(group, member, timeout, ms, now);
        }
    }

    pub(super) fn cancel_timeout(&mut self, group: &Str, member: &Str, timeout: Timeout) {
        self.timers.cancel(&timer(group, member, timeout));
    }

    pub(super) fn cancel_timeouts(&mut self, group: &Str, member: &Str) {
        for timeout in [Timeout::Session, Timeout::Revocation, Timeout::Join, Timeout::Sync] {
            self.cancel_timeout(group, member, timeout);
        }
    }

    pub(super) fn start_revocation_timeout(
        &mut self,
        id: &Str,
        group: &ConsumerGroup,
        member: &Str,
        now: Now,
    ) {
        if group.awaits_revocation(member) {
            let timeout_ms = group.members[member].rebalance_timeout_ms;
            self.start_timeout(id, member, Timeout::Revocation, timeout_ms, now);
        }
    }

    /// Starts the session and revocation timeouts that the group's members lack.
    pub(super) fn start_timeouts(&mut self, id: &Str, group: &ConsumerGroup, now: Now) {
        let default_ms = self.environment.session_timeout_ms(id);
        for (member_id, member) in &group.members {
            let classic = member.classic.as_ref();
            let session_ms = classic.map_or(default_ms, |classic| classic.session_timeout_ms);
            self.start_timeout(id, member_id, Timeout::Session, session_ms, now);
            self.start_revocation_timeout(id, group, member_id, now);
        }
    }

    /// Takes a new image. Groups notice changed topics with their next heartbeat.
    ///
    /// Sessions start with the first image after a load, because it has the groups' configs.
    pub(crate) fn set_image(&mut self, image: &Arc<MetadataImage>, now: Now) {
        let is_first = self.environment.topics_version.is_none();
        self.environment.set_image(image, now.wall_ms);
        if is_first {
            self.restore_consumer_groups(&ConsumerGroups::default(), now);
        }
    }

    /// Restores what is not stored in records after the state changed from `before`.
    pub(crate) fn restore_consumer_groups(&mut self, before: &ConsumerGroups, now: Now) {
        self.environment.up_to_date.clear();
        for (id, group) in self.decided.consumers.clone().iter() {
            if before.get(id).is_none_or(|before| !Arc::ptr_eq(before, group)) {
                self.start_timeouts(id, group, now);
            }
        }
    }

    pub(crate) fn member_timed_out(
        &mut self,
        group: &Str,
        member: &Str,
        timeout: Timeout,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        // A rollback can leave the timer of a member or a revocation that does not exist.
        let Some(update) = self.decided.consumers.begin_update(group) else { return };
        let is_due = update.group.members.get(member).is_some_and(|found| match timeout {
            Timeout::Session => true,
            Timeout::Revocation => update.group.awaits_revocation(member),
            Timeout::Join | Timeout::Sync => found.classic.is_some(),
        });
        if is_due {
            info!(%group, %member, ?timeout, "removing a consumer group member that timed out");
            self.remove_members(update, &BTreeSet::from([member.clone()]), now, out);
        }
    }
}
