//! Groups whose members own their assignments exclusively: consumer and Streams groups.
//!
//! A member must revoke what it loses before another receives it. A static member keeps its
//! assignment while it restarts. `T` is what is assigned: a partition, or a task in a role.

use std::collections::BTreeMap;

use kafka_protocol::error::ResponseError;

use super::{Change, Group, GroupKind, Rejection, STATIC_LEAVE_EPOCH, Update};
use crate::group::Str;

/// A member's progress towards its target, with Kafka's codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It has the whole target of its epoch.
    Stable = 0,
    /// It must revoke partitions before it gets the next epoch.
    Unrevoked = 1,
    /// It waits for partitions that other members still hold.
    Unreleased = 2,
}

/// A member's current assignment. Each entry has the epoch in which the member received it (KIP-1251).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Current<T> {
    pub(crate) epoch: i32,
    pub(crate) previous_epoch: i32,
    pub(crate) progress: Progress,
    pub(crate) assigned: BTreeMap<T, i32>,
    pub(crate) revoking: BTreeMap<T, i32>,
}

impl<T> Current<T> {
    /// The assignment of a member that has no record of one.
    pub(crate) const fn empty(previous_epoch: i32) -> Self {
        Self {
            epoch: 0,
            previous_epoch,
            progress: Progress::Stable,
            assigned: BTreeMap::new(),
            revoking: BTreeMap::new(),
        }
    }

    /// What the member has or is revoking.
    pub(crate) fn held(&self) -> impl Iterator<Item = &T> {
        self.assigned.keys().chain(self.revoking.keys())
    }
}

impl<T, K: GroupKind<Current = Current<T>>> Group<K> {
    /// Whether every member has its whole target of `epoch`.
    pub(crate) fn is_reconciled_to(&self, epoch: i32) -> bool {
        let mut currents = self.members.keys().map(|id| self.current(id));
        currents.all(|current| current.progress == Progress::Stable && current.epoch == epoch)
    }

    /// Whether a member that has not left must revoke something.
    pub(crate) fn is_revoking(&self, member: &str) -> bool {
        let current = self.current(member);
        current.progress == Progress::Unrevoked && current.epoch != STATIC_LEAVE_EPOCH
    }

    /// Accepts the member's epoch. Also accepts its previous one, because the response with the new
    /// one may have been lost, if the member reports that it owns nothing beyond its assignment.
    pub(crate) fn check_epoch(
        &self,
        member: &str,
        epoch: i32,
        owns_nothing_else: impl FnOnce(&BTreeMap<T, i32>) -> bool,
    ) -> Result<(), Rejection> {
        let current = self.current(member);
        let (name, known) = (K::NAME, current.epoch);
        let missed_response = epoch < known && epoch == current.previous_epoch;
        if epoch == known || (missed_response && owns_nothing_else(&current.assigned)) {
            return Ok(());
        }
        let relation = if epoch > known { "greater" } else { "smaller" };
        let message = format!(
            "The {name} group member has a {relation} member epoch ({epoch}) than the one known by \
             the group coordinator ({known}). The member must abandon all its partitions and rejoin."
        );
        Err(Rejection::new(ResponseError::FencedMemberEpoch, message))
    }
}

impl<T: Clone, K: GroupKind<Current = Current<T>>> Update<K> {
    /// Gives a joining static member the place of its predecessor, and returns the predecessor's ID.
    /// The predecessor must have left, unless it is a member that `leaves_silently`.
    pub(crate) fn take_over_instance(
        &mut self,
        id: &Str,
        instance: Option<&str>,
        leaves_silently: impl FnOnce(&K::Member) -> bool,
    ) -> Result<Option<Str>, Rejection> {
        let group = &self.group;
        let Some((instance, old)) = instance.and_then(|name| group.instances.get_key_value(name))
        else {
            return Ok(None);
        };
        let is_released = group.current(old).epoch == STATIC_LEAVE_EPOCH
            || group.members.get(old).is_some_and(|member| leaves_silently(member));
        if !is_released {
            // Differs from Kafka, which rejects a member that repeats its own join or was fenced.
            if old == id {
                return Ok(None);
            }
            let message = format!(
                "Static member {id} with instance id {instance} cannot join the group because the \
                 instance id is owned by {old} member."
            );
            return Err(Rejection::new(ResponseError::UnreleasedInstanceId, message));
        }
        let old = old.clone();
        self.replace_member(&old, id);
        Ok(Some(old))
    }

    /// Moves a static member's metadata and assignments to its new ID, with epoch 0.
    pub(crate) fn replace_member(&mut self, old: &Str, new: &Str) {
        let member = self.group.members.get(old).map(|member| K::Member::clone(member));
        let target = self.group.target(old).clone();
        let current = Current { epoch: 0, previous_epoch: 0, ..self.group.current(old).clone() };
        self.remove_member(old);
        self.push(Change::Member(new.clone(), member));
        self.push(Change::Target(new.clone(), Some(target)));
        self.push(Change::Current(new.clone(), Some(current)));
    }

    /// Records that a static member has left. Its assignment stays reserved until its session expires.
    pub(crate) fn reserve_for_successor(&mut self, id: &Str) {
        let mut current = self.group.current(id).clone();
        current.epoch = STATIC_LEAVE_EPOCH;
        current.revoking.clear();
        // Assignment epoch 0 lets the successor commit with any epoch that it is given.
        current.assigned.values_mut().for_each(|epoch| *epoch = 0);
        self.push(Change::Current(id.clone(), Some(current)));
    }
}
