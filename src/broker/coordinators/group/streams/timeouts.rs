//! The timers of Streams groups, and how they follow loads and rollbacks.

use std::sync::Arc;

use tracing::info;

use super::{
    state::{StreamsGroup, StreamsGroups},
    update::Update,
};
use crate::{
    coordinator::{Effects, Now},
    group::{
        GroupShard, Str, millis,
        timers::{Kind, Timer},
    },
};

/// What is due.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timeout {
    /// This member has sent no heartbeat.
    Session(Str),
    /// This member has not confirmed that it revoked its tasks.
    Revocation(Str),
    /// A group that was empty has waited for more members.
    InitialDelay,
}

impl Timeout {
    pub(super) fn of(self, group: &Str) -> Timer {
        Timer { group: group.clone(), kind: Kind::Streams(self) }
    }
}

impl GroupShard {
    /// Starts the member's revocation timeout if it has tasks to revoke, and cancels it otherwise.
    pub(super) fn reset_revocation_timeout(
        &mut self,
        id: &Str,
        group: &StreamsGroup,
        member: &Str,
        now: Now,
    ) {
        let timer = Timeout::Revocation(member.clone()).of(id);
        match group.members.get(member).filter(|_| group.is_revoking(member)) {
            Some(it) => self.timers.set(timer, now.monotonic + millis(it.rebalance_timeout_ms)),
            None => self.timers.cancel(&timer),
        }
    }

    /// Drops what the shard holds of a member besides its records.
    pub(super) fn forget_streams_member(&mut self, id: &Str, member: &Str) {
        self.timers.cancel(&Timeout::Session(member.clone()).of(id));
        self.timers.cancel(&Timeout::Revocation(member.clone()).of(id));
        self.streams.entry(id).take_offsets(member);
    }

    /// Starts the sessions. Call it with the first image after a load, which has the groups' configs.
    pub(crate) fn start_streams_groups(&mut self, now: Now) {
        self.streams.config = self.settings.streams(&self.topics.image);
        self.restore_streams_groups(&StreamsGroups::default(), now);
    }

    /// Restores what is not stored in records after the state changed from `before`.
    pub(crate) fn restore_streams_groups(&mut self, before: &StreamsGroups, now: Now) {
        let groups = self.decided.streams.clone();
        for id in self.streams.ids() {
            self.streams.prune(&id, groups.get(&id).map(|group| &**group));
        }
        for (id, group) in groups.iter() {
            if group.is_empty() || before.get(id).is_some_and(|it| Arc::ptr_eq(it, group)) {
                continue;
            }
            let config = self.settings.streams_group(&self.topics.image, id);
            for member in group.members.keys() {
                let session = Timeout::Session(member.clone()).of(id);
                if !self.timers.is_set(&session) {
                    self.timers.set(session, now.monotonic + millis(config.session_timeout_ms));
                }
                if !self.timers.is_set(&Timeout::Revocation(member.clone()).of(id)) {
                    self.reset_revocation_timeout(id, group, member, now);
                }
            }
        }
    }

    pub(crate) fn streams_timeout_expired(
        &mut self,
        group: &Str,
        timeout: &Timeout,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        // A rollback can leave the timer of a group, a member or a revocation that does not exist.
        let Some(update) = self.decided.streams.begin_update(group) else { return };
        let member = match timeout {
            Timeout::InitialDelay => return self.assign_after_delay(update, now, out),
            Timeout::Revocation(member) if !update.group.is_revoking(member) => return,
            Timeout::Session(member) | Timeout::Revocation(member) => member,
        };
        if update.group.members.contains_key(member) {
            info!(%group, ?timeout, "removing a Streams group member that timed out");
            self.remove_streams_member(update, member, out);
        }
    }

    /// If the assignment exceeds the budget, the next heartbeat reports it.
    fn assign_after_delay(&mut self, mut update: Update, now: Now, out: &mut Effects<Self>) {
        let Some(view) = self.streams_view(&update).ok().filter(|_| !update.group.is_empty())
        else {
            return;
        };
        let transient = self.streams.get(&update.id);
        update.update_epoch(false, &view.inputs);
        update.update_target(&view, |member| Some(&transient?.offsets(member)?.current), now);
        if self.admit_streams_update(&update).is_ok() {
            self.write_streams_update(update, out);
        }
    }
}
