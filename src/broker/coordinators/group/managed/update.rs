//! The changes that one request or timeout makes to a group.

use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use ottla_limits::budget::Exceeded;

use super::{Change, Group, GroupEpoch, GroupKind, INITIAL_EPOCH, Rejection, TargetEpoch};
use crate::{
    coordinator::{Effects, Now, Record},
    group::{GroupShard, Str, shard::Checkpoint},
};

/// Applies records to a copy-on-write view of a group, so that later steps see earlier ones. Dropping
/// it changes nothing; [`GroupShard::write_records`] writes it as one batch.
pub(crate) struct Update<K: GroupKind> {
    pub(crate) id: Str,
    pub(crate) group: Arc<Group<K>>,
    pub(crate) records: Vec<Record>,
    pub(crate) flags: K::Flags,
}

impl<K: GroupKind> Update<K> {
    pub(crate) fn new(id: Str, group: Arc<Group<K>>) -> Self {
        Self { id, group, records: vec![], flags: K::Flags::default() }
    }

    pub(crate) fn push(&mut self, change: Change<K>) {
        self.records.push(K::encode(&change, &self.id));
        Arc::make_mut(&mut self.group).apply(change);
    }

    /// Rejects a new member of a full group.
    pub(crate) fn check_capacity(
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
        let name = K::NAME;
        let message =
            format!("The {name} group has reached its maximum capacity of {max} members.");
        Err(Rejection::new(ResponseError::GroupMaxSizeReached, message))
    }

    /// The ID of the member that a request names. An instance ID must belong to that member.
    pub(crate) fn find_member(
        &self,
        member: &str,
        instance: Option<&str>,
    ) -> Result<Str, Rejection> {
        let unknown = |message| Rejection::new(ResponseError::UnknownMemberId, message);
        if let Some(instance) = instance {
            let owner = self.group.instances.get(instance);
            let owner =
                owner.ok_or_else(|| unknown(format!("Instance id {instance} is unknown.")))?;
            if **owner != *member {
                let message = format!(
                    "Static member {member} with instance id {instance} was fenced by member {owner}."
                );
                return Err(Rejection::new(ResponseError::FencedInstanceId, message));
            }
        }
        let found = self.group.members.get_key_value(member).map(|(id, _)| id.clone());
        let group = &self.id;
        found.ok_or_else(|| unknown(format!("Member {member} is not a member of group {group}.")))
    }

    pub(crate) fn remove_member(&mut self, id: &Str) {
        self.push(Change::Current(id.clone(), None));
        self.push(Change::Target(id.clone(), None));
        self.push(Change::Member(id.clone(), None));
    }

    pub(crate) fn raise_epoch(&mut self, inputs: K::Inputs) {
        let (epoch, owner) = (self.group.epoch().saturating_add(1), self.group.owner());
        self.push(Change::GroupEpoch(Some(GroupEpoch { epoch, inputs, owner })));
    }

    /// Computes the target of the group epoch, unless it exists. `assign` returns a target for each
    /// member, in their order. Returns `false` if the last target is too recent.
    pub(crate) fn assign(
        &mut self,
        interval_ms: i32,
        now: Now,
        assign: impl FnOnce(&Group<K>) -> Vec<K::Target>,
    ) -> bool {
        let epoch = self.group.epoch();
        if self.group.assignment_epoch() >= epoch {
            return true;
        }
        if self.group.target_epoch.is_some_and(|target| target.is_recent(interval_ms, now)) {
            return false;
        }
        let group = Arc::clone(&self.group);
        for (id, target) in group.members.keys().zip(assign(&group)) {
            if group.targets.get(id).is_none_or(|before| **before != target) {
                self.push(Change::Target(id.clone(), Some(target)));
            }
        }
        self.push(Change::TargetEpoch(Some(TargetEpoch { epoch, timestamp_ms: now.wall_ms })));
        true
    }

    /// Gives an empty group the target of its epoch, and lets the next target follow immediately.
    pub(crate) fn assign_if_empty(&mut self) {
        if self.group.is_empty() {
            let epoch = self.group.epoch();
            self.push(Change::TargetEpoch(Some(TargetEpoch { epoch, timestamp_ms: 0 })));
        }
    }

    /// Writes a tombstone for every assignment, and for the epoch of the target.
    pub(crate) fn delete_assignments(&mut self) {
        let group = Arc::clone(&self.group);
        group.currents.keys().for_each(|id| self.push(Change::Current(id.clone(), None)));
        group.targets.keys().for_each(|id| self.push(Change::Target(id.clone(), None)));
        self.push(Change::TargetEpoch(None));
    }
}

impl GroupShard {
    /// The error for an ID that names no group of this type.
    pub(crate) fn no_such_group<K: GroupKind>(&self, id: &str) -> Rejection {
        Rejection::no_group(match self.decided.group_type(id) {
            Some(other) if other != K::TYPE => format!("Group {id} is not a {} group.", K::NAME),
            _ => format!("Group {id} not found."),
        })
    }

    /// Whether a member's state is committed. Its response need not wait for the records of others.
    pub(crate) fn is_member_committed<K: GroupKind>(&self, group: &str, member: &str) -> bool {
        K::groups(&self.decided).agrees_on(K::groups(&self.committed), group, member)
    }

    /// Checks the update of a heartbeat against the budget. The group holds `other_bytes` outside its
    /// records.
    ///
    /// If the sender has not changed, only the topics can have grown. The update then returns to
    /// `before`, so that the member keeps its place and its target, and the result has the cause.
    pub(crate) fn admit_heartbeat<K: GroupKind>(
        &self,
        update: &mut Update<K>,
        before: &Arc<Group<K>>,
        member: &Str,
        is_joining: bool,
        other_bytes: u64,
    ) -> Result<Option<Exceeded>, Rejection> {
        if update.records.is_empty() {
            return Ok(None);
        }
        let bytes = update.group.bytes() + other_bytes;
        let Err(error) = self.accounts.admit_managed_group(&update.id, bytes) else {
            return Ok(None);
        };
        if is_joining || before.members.get(member) != update.group.members.get(member) {
            return Err(error.into());
        }
        *update = Update::new(update.id.clone(), Arc::clone(before));
        Ok(Some(error))
    }

    /// Makes the update the decided state and appends its records in one batch. If the group
    /// `is_charged`, the batch also stores a new owner.
    pub(crate) fn write_records<K: GroupKind>(
        &mut self,
        mut update: Update<K>,
        is_charged: bool,
        out: &mut Effects<Self>,
    ) {
        if update.records.is_empty() {
            return;
        }
        if is_charged
            && let Some(owner) = self.accounts.owner_to_store(&update.id)
            && owner != update.group.owner()
        {
            let inputs = update.group.inputs().cloned().unwrap_or_default();
            let epoch = update.group.epoch();
            update.push(Change::GroupEpoch(Some(GroupEpoch { epoch, inputs, owner })));
        }
        let before = K::groups(&self.decided).get(&update.id);
        let (epoch, members) =
            before.map_or((INITIAL_EPOCH, 0), |it| (it.epoch(), it.members.len()));
        // As in Kafka, the epoch that only removes a member does not count.
        if update.group.epoch() > epoch && update.group.members.len() >= members {
            self.metrics.count_rebalance(K::TYPE);
        }
        K::groups_mut(&mut self.decided).store(&update.id, update.group);
        out.write(update.records, Checkpoint(self.decided.clone()));
    }
}
