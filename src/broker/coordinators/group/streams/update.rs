//! The steps of an update that only Streams groups have.

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use ottla_limits::budget::Exceeded;

use super::{
    Rejection,
    assignor::{self, MemberSpec},
    state::{Change, Inputs, Member, StoredTopology, Streams, TaskOffsets},
    topology::Topology,
    transient::View,
};
use crate::{
    coordinator::{Effects, Now},
    group::{GroupShard, Str, managed},
};

pub(super) type Update = managed::Update<Streams>;

impl Update {
    /// Stores a member's metadata, if it is new or has changed. Returns whether the group needs a new
    /// assignment, which a static member's restart does not cause.
    pub(super) fn set_member(&mut self, id: &Str, member: Member) -> bool {
        let before = self.group.members.get(id);
        if before.is_some_and(|before| **before == member) {
            return false;
        }
        let keeps_assignment = before.is_some_and(|before| {
            member.instance.is_some()
                && (before.topology_epoch, &before.rack) == (member.topology_epoch, &member.rack)
                && (&before.process, &before.tags) == (&member.process, &member.tags)
        });
        self.push(Change::Member(id.clone(), Some(member)));
        !keeps_assignment
    }

    /// Stores the topology of the group's first member. Later members must have the same one, or an
    /// earlier epoch.
    pub(super) fn set_topology(&mut self, topology: &Arc<Topology>) -> Result<(), Rejection> {
        match self.group.topology() {
            Some(known) if known.epoch() > topology.epoch() || known == topology => Ok(()),
            Some(_) => Err(Rejection::new(
                ResponseError::InvalidRequest,
                "Topology updates are not supported yet.",
            )),
            None => {
                let stored = StoredTopology { topology: Arc::clone(topology), description: None };
                self.push(Change::Detail(Some(stored)));
                Ok(())
            }
        }
    }

    /// Fails only if the topology's record was unreadable. The member then rejoins with a topology.
    pub(super) fn topology(&self) -> Result<Arc<Topology>, Rejection> {
        self.group.topology().cloned().ok_or_else(|| {
            let message = format!("Group {} has no topology. The member must rejoin.", self.id);
            Rejection::new(ResponseError::UnknownMemberId, message)
        })
    }

    /// Raises the group epoch if `is_needed`, or if `inputs` have changed.
    pub(super) fn update_epoch(&mut self, is_needed: bool, inputs: &Inputs) {
        if is_needed || self.group.inputs() != Some(inputs) {
            self.raise_epoch(inputs.clone());
        }
    }

    /// Computes the target of the group epoch, unless it exists. Returns `false` if the last one is
    /// too recent. A topology that is not ready has no tasks.
    pub(super) fn update_target<'a>(
        &mut self,
        view: &View,
        offsets: impl Fn(&str) -> Option<&'a TaskOffsets>,
        now: Now,
    ) -> bool {
        self.assign(view.config.assignment_interval_ms, now, |group| {
            let specs = group.members.iter().map(|(id, member)| MemberSpec {
                process: &member.process,
                current: &group.current(id).assigned,
                offsets: offsets(id),
            });
            let standbys = usize::try_from(view.config.standby_replicas).unwrap_or(0);
            assignor::assign(&specs.collect::<Vec<_>>(), &view.tasks(), standbys)
        })
    }
}

impl GroupShard {
    pub(super) fn check_streams_enabled(&self) -> Result<(), Rejection> {
        if self.streams.config.rebalance_protocols.iter().any(|name| name == "streams") {
            return Ok(());
        }
        let message = "The streams protocol is disabled. Add streams to \
                       group.coordinator.rebalance.protocols, or use group.protocol=classic.";
        Err(Rejection::new(ResponseError::UnsupportedVersion, message))
    }

    pub(super) fn streams_view(&self, update: &Update) -> Result<Arc<View>, Rejection> {
        Ok(self.streams.view(&update.id, update.topology()?, &self.settings, &self.topics.image))
    }

    pub(super) fn admit_streams_update(&self, update: &Update) -> Result<(), Exceeded> {
        let bytes = update.group.bytes() + self.streams.bytes(&update.id);
        self.accounts.admit_managed_group(&update.id, bytes)
    }

    /// Makes the update the decided state and appends its records in one batch.
    pub(super) fn write_streams_update(&mut self, update: Update, out: &mut Effects<Self>) {
        let has_members = !update.group.is_empty();
        self.write_records(update, has_members, out);
    }

    /// Removes a member, which frees its tasks.
    pub(super) fn remove_streams_member(
        &mut self,
        mut update: Update,
        member: &Str,
        out: &mut Effects<Self>,
    ) {
        update.remove_member(member);
        if let Some(inputs) = update.group.inputs().cloned() {
            update.update_epoch(true, &inputs);
        }
        self.forget_streams_member(&update.id, member);
        update.assign_if_empty();
        if update.group.is_empty() {
            self.timers.cancel_group(&update.id);
            self.streams.prune(&update.id, None);
        }
        let id = update.id.clone();
        self.write_streams_update(update, out);
        self.finish_shutdown(&id);
    }

    /// Deletes the records of an empty Streams group, if `id` names one. Its offsets remain.
    pub(crate) fn delete_streams_group(&mut self, id: &str, out: &mut Effects<Self>) {
        let Some(mut update) = self.decided.streams.begin_update(id) else { return };
        update.delete_assignments();
        update.push(Change::GroupEpoch(None));
        update.push(Change::Detail(None));
        self.write_streams_update(update, out);
    }
}
