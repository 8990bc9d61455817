//! The changes that one request or timeout makes to a group.
//!
//! An [`Update`] applies its records to a copy-on-write view of the group, so later steps see earlier
//! ones. Dropping it changes nothing; [`GroupShard::write_streams_update`] writes it as one batch.

use std::sync::Arc;

use kafka_protocol::error::ResponseError;

use super::{
    Rejection, STATIC_LEAVE_EPOCH, TargetEpoch,
    assignor::{self, MemberSpec},
    state::{
        Change, Current, GroupEpoch, Inputs, Member, StoredTopology, StreamsGroup, TaskOffsets,
    },
    topology::Topology,
    transient::View,
};
use crate::{
    budget::Exceeded,
    coordinator::{Effects, Now, Record},
    group::{
        GroupShard, Str,
        consumer::membership::{self, unreleased_instance},
        shard::Checkpoint,
        types::{GroupType, ManagedGroup},
    },
};

/// See the module.
pub(super) struct Update {
    pub(super) id: Str,
    pub(super) group: Arc<StreamsGroup>,
    pub(super) records: Vec<Record>,
}

impl Update {
    pub(super) const fn new(id: Str, group: Arc<StreamsGroup>) -> Self {
        Self { id, group, records: vec![] }
    }

    pub(super) fn push(&mut self, change: Change) {
        self.records.push(change.encode(&self.id));
        Arc::make_mut(&mut self.group).apply(change);
    }

    /// Rejects a new member of a full group.
    pub(super) fn check_capacity(
        &self,
        member: &str,
        instance: Option<&str>,
        max: i32,
    ) -> Result<(), Rejection> {
        if self.group.members.len() < usize::try_from(max).unwrap_or(0)
            || self.group.members.contains_key(member)
            || instance.is_some_and(|instance| self.group.instances.contains_key(instance))
        {
            return Ok(());
        }
        let message =
            format!("The streams group has reached its maximum capacity of {max} members.");
        Err(Rejection::new(ResponseError::GroupMaxSizeReached, message))
    }

    /// The id of the member that a request names. An instance id must belong to that member.
    pub(super) fn find_member(
        &self,
        member: &str,
        instance: Option<&str>,
    ) -> Result<Str, Rejection> {
        membership::find(&self.group.members, &self.group.instances, &self.id, member, instance)
            .cloned()
    }

    /// Gives a joining static member the metadata and tasks of its predecessor, with epoch 0.
    /// Returns the predecessor's id.
    pub(super) fn take_over_instance(
        &mut self,
        id: &Str,
        instance: &str,
    ) -> Result<Option<Str>, Rejection> {
        let Some(old) = self.group.instances.get(instance).cloned() else { return Ok(None) };
        if self.group.current(&old).epoch != STATIC_LEAVE_EPOCH {
            // Differs from Kafka, which rejects a member that repeats its own join or was fenced.
            return if old == *id {
                Ok(None)
            } else {
                Err(unreleased_instance(id, instance, &old))
            };
        }
        let member = self.group.members.get(&old).map(|member| Member::clone(member));
        let target = self.group.target(&old).clone();
        let current = Current { epoch: 0, previous_epoch: 0, ..self.group.current(&old).clone() };
        self.remove_member(&old);
        self.push(Change::Member(id.clone(), member));
        self.push(Change::Target(id.clone(), Some(target)));
        self.push(Change::Current(id.clone(), Some(current)));
        Ok(Some(old))
    }

    pub(super) fn remove_member(&mut self, id: &Str) {
        self.push(Change::Current(id.clone(), None));
        self.push(Change::Target(id.clone(), None));
        self.push(Change::Member(id.clone(), None));
    }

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
                self.push(Change::Topology(Some(stored)));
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
            let (epoch, owner) = (self.group.epoch().saturating_add(1), self.group.owner());
            self.push(Change::GroupEpoch(Some(GroupEpoch {
                epoch,
                inputs: inputs.clone(),
                owner,
            })));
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
        let epoch = self.group.epoch();
        if self.group.assignment_epoch() >= epoch {
            return true;
        }
        let interval_ms = view.config.assignment_interval_ms;
        if self.group.target_epoch.is_some_and(|target| target.is_recent(interval_ms, now)) {
            return false;
        }
        let group = Arc::clone(&self.group);
        let specs = group.members.iter().map(|(id, member)| MemberSpec {
            process: &member.process,
            current: &group.current(id).assigned,
            offsets: offsets(id),
        });
        let standbys = usize::try_from(view.config.standby_replicas).unwrap_or(0);
        let targets = assignor::assign(&specs.collect::<Vec<_>>(), &view.tasks(), standbys);
        for (id, target) in group.members.keys().zip(targets) {
            if group.targets.get(id).is_none_or(|before| **before != target) {
                self.push(Change::Target(id.clone(), Some(target)));
            }
        }
        self.push(Change::TargetEpoch(Some(TargetEpoch { epoch, timestamp_ms: now.wall_ms })));
        true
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

    pub(super) fn not_a_streams_group(&self, id: &str) -> Rejection {
        let is_other = self.decided.group_type(id).is_some_and(|it| it != GroupType::Streams);
        let problem = if is_other { "is not a streams group" } else { "not found" };
        Rejection::no_group(format!("Group {id} {problem}."))
    }

    /// Starts an update of an existing Streams group.
    pub(super) fn begin_streams_update(&self, id: &str) -> Option<Update> {
        let (id, group) = self.decided.streams.entry(id)?;
        Some(Update::new(id.clone(), Arc::clone(group)))
    }

    pub(super) fn streams_view(&self, update: &Update) -> Result<Arc<View>, Rejection> {
        Ok(self.streams.view(&update.id, update.topology()?, &self.settings, &self.topics.image))
    }

    pub(super) fn admit_streams_update(&self, update: &Update) -> Result<(), Exceeded> {
        let bytes = update.group.bytes() + self.streams.bytes(&update.id);
        self.accounts.admit_managed_group(&update.id, bytes)
    }

    /// Makes the update the decided state and appends its records in one batch.
    pub(super) fn write_streams_update(&mut self, mut update: Update, out: &mut Effects<Self>) {
        if update.records.is_empty() {
            return;
        }
        if !update.group.is_empty()
            && let Some(owner) = self.accounts.owner_to_store(&update.id)
            && let Some(stored) = update.group.group_epoch.clone().filter(|it| it.owner != owner)
        {
            update.push(Change::GroupEpoch(Some(GroupEpoch { owner, ..stored })));
        }
        self.decided.streams.store(&update.id, update.group);
        out.write(update.records, Checkpoint(self.decided.clone()));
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
        if update.group.is_empty() {
            let epoch = update.group.epoch();
            update.push(Change::TargetEpoch(Some(TargetEpoch { epoch, timestamp_ms: 0 })));
            self.timers.cancel_group(&update.id);
            self.streams.prune(&update.id, None);
        }
        let id = update.id.clone();
        self.write_streams_update(update, out);
        self.finish_shutdown(&id);
    }

    /// Deletes the records of an empty Streams group, if `id` names one. Its offsets remain.
    pub(in crate::coordinators::group) fn delete_streams_group(
        &mut self,
        id: &str,
        out: &mut Effects<Self>,
    ) {
        let Some(mut update) = self.begin_streams_update(id) else { return };
        let group = Arc::clone(&update.group);
        group.currents.keys().for_each(|id| update.push(Change::Current(id.clone(), None)));
        group.targets.keys().for_each(|id| update.push(Change::Target(id.clone(), None)));
        update.push(Change::TargetEpoch(None));
        update.push(Change::GroupEpoch(None));
        update.push(Change::Topology(None));
        self.write_streams_update(update, out);
    }
}
