//! Share groups as the fold of their records.
//!
//! Each record key has its own slot, so the result depends only on the last record of each key,
//! whatever compaction has removed.

use std::{collections::BTreeSet, sync::Arc};

use imbl::OrdMap;
use kafka_protocol::messages::list_groups_response::ListedGroup;

use super::partitions::Partitions;
use crate::{
    base::TopicId,
    budget::Owner,
    group::{
        Str,
        assignor::Assignment,
        consumer::{Counts, GroupEpoch, INITIAL_EPOCH, TargetEpoch, count, set, size},
        types::{GroupType, ManagedGroup},
        wire,
    },
};

/// Kafka's `ShareGroupMemberMetadataValue`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) rack: Option<Str>,
    pub(super) client_id: Str,
    pub(super) client_host: Str,
    pub(super) topics: Arc<BTreeSet<Str>>,
}

/// Kafka's `ShareGroupCurrentMemberAssignmentValue`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Current {
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) assigned: Assignment,
}

/// The ID under which a shard stores the highest state epoch of its deleted groups. No share group can
/// have it.
pub(super) const RETIRED_ID: &str = "";

static UNASSIGNED: Current = Current { epoch: 0, previous_epoch: -1, assigned: Assignment::new() };
static NO_PARTITIONS: Partitions = Partitions::NONE;

/// One record of a group. `None` is a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    GroupEpoch(Option<GroupEpoch>),
    TargetEpoch(Option<TargetEpoch>),
    Partitions(Option<Partitions>),
    Member(Str, Option<Member>),
    Target(Str, Option<Assignment>),
    Current(Str, Option<Current>),
}

/// One group. A clone shares its maps. Only [`apply`](Self::apply) changes it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(in crate::coordinators::group) struct ShareGroup {
    pub(super) group_epoch: Option<GroupEpoch>,
    pub(super) target_epoch: Option<TargetEpoch>,
    pub(super) partitions: Option<Arc<Partitions>>,
    pub(super) members: OrdMap<Str, Arc<Member>>,
    pub(super) targets: OrdMap<Str, Arc<Assignment>>,
    pub(super) currents: OrdMap<Str, Arc<Current>>,
    /// The subscribed topics.
    pub(super) topics: Counts<Str>,
    member_bytes: usize,
    target_bytes: usize,
    current_bytes: usize,
    partition_bytes: usize,
}

impl ShareGroup {
    pub(super) fn epoch(&self) -> i32 {
        self.group_epoch.map_or(INITIAL_EPOCH, |group| group.epoch)
    }

    pub(super) fn stored_hash(&self) -> i64 {
        self.group_epoch.map_or(0, |group| group.metadata_hash)
    }

    pub(super) fn assignment_epoch(&self) -> i32 {
        self.target_epoch.map_or(INITIAL_EPOCH, |target| target.epoch)
    }

    pub(super) fn partitions(&self) -> &Partitions {
        self.partitions.as_deref().unwrap_or(&NO_PARTITIONS)
    }

    pub(super) fn current(&self, member: &str) -> &Current {
        self.currents.get(member).map_or(&UNASSIGNED, |current| current)
    }

    pub(super) fn target(&self, member: &str) -> &Assignment {
        self.targets.get(member).map_or(&UNASSIGNED.assigned, |target| target)
    }

    /// Kafka's name for the group's state.
    pub(super) fn state(&self) -> &'static str {
        if self.members.is_empty() { "Empty" } else { "Stable" }
    }

    pub(super) fn apply(&mut self, change: Change) {
        match change {
            Change::GroupEpoch(epoch) => self.group_epoch = epoch,
            Change::TargetEpoch(epoch) => self.target_epoch = epoch,
            Change::Partitions(partitions) => {
                self.partition_bytes = partitions.as_ref().map_or(0, Partitions::bytes);
                self.partitions = partitions.map(Arc::new);
            }
            Change::Member(id, member) => {
                for (member, is_added) in
                    [(self.members.get(&id).map(|old| &**old), false), (member.as_ref(), true)]
                {
                    for topic in member.iter().flat_map(|member| member.topics.iter()) {
                        count(&mut self.topics, topic, is_added);
                    }
                }
                replace(&mut self.members, &mut self.member_bytes, &id, member, member_bytes);
            }
            Change::Target(id, target) => {
                replace(&mut self.targets, &mut self.target_bytes, &id, target, size::target);
            }
            Change::Current(id, current) => {
                let bytes = |id: &str, current: &Current| size::target(id, &current.assigned);
                replace(&mut self.currents, &mut self.current_bytes, &id, current, bytes);
            }
        }
    }

    fn has_records(&self) -> bool {
        self.group_epoch.is_some()
            || self.target_epoch.is_some()
            || self.partitions.is_some()
            || !(self.members.is_empty() && self.targets.is_empty() && self.currents.is_empty())
    }
}

/// Sets or removes an entry of `map`, and keeps `total` at the sum of the entries' sizes.
fn replace<V>(
    map: &mut OrdMap<Str, Arc<V>>,
    total: &mut usize,
    id: &Str,
    value: Option<V>,
    bytes: fn(&str, &V) -> usize,
) {
    *total += value.as_ref().map_or(0, |new| bytes(id, new));
    *total -= set(map, id, value.map(Arc::new)).map_or(0, |old| bytes(id, &old));
}

fn member_bytes(id: &str, member: &Member) -> usize {
    let names = member.rack.iter().chain([&member.client_id, &member.client_host]);
    let names: usize = names.map(|name| name.len()).sum();
    size::MEMBER_BYTES + 2 * id.len() + names + size::topics(&member.topics)
}

impl ManagedGroup for ShareGroup {
    fn group_type(&self) -> GroupType {
        GroupType::Share
    }

    fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    fn is_subscribed_to(&self, topic: &str) -> bool {
        self.topics.contains_key(topic)
    }

    fn owner(&self) -> Owner {
        self.group_epoch.map_or(Owner::UNKNOWN, |group| group.owner)
    }

    /// A target includes the cost of the current assignment that it becomes.
    fn bytes(&self) -> u64 {
        let members = self.member_bytes + self.target_bytes.max(self.current_bytes);
        (members.max(size::MEMBER_MIN_BYTES * self.members.len()) + self.partition_bytes) as u64
    }

    fn list(&self, id: &str) -> ListedGroup {
        ListedGroup::default()
            .with_group_id(wire(id).into())
            .with_protocol_type(wire("share"))
            .with_group_state(wire(self.state()))
            .with_group_type(wire("share"))
    }
}

/// The share groups of a shard. A group exists while it has a record that is not a tombstone.
#[derive(Debug, Clone, Default, PartialEq)]
pub(in crate::coordinators::group) struct ShareGroups {
    groups: OrdMap<Str, Arc<ShareGroup>>,
    /// The highest state epoch of a deleted group.
    pub(super) retired_epoch: i32,
}

impl ShareGroups {
    pub(in crate::coordinators::group) fn get(&self, id: &str) -> Option<&Arc<ShareGroup>> {
        self.groups.get(id)
    }

    pub(super) fn entry(&self, id: &str) -> Option<(&Str, &Arc<ShareGroup>)> {
        self.groups.get_key_value(id)
    }

    pub(in crate::coordinators::group) fn iter(
        &self,
    ) -> impl Iterator<Item = (&Str, &Arc<ShareGroup>)> {
        self.groups.iter()
    }

    pub(super) fn store(&mut self, id: &Str, group: Arc<ShareGroup>) {
        set(&mut self.groups, id, group.has_records().then_some(group));
    }

    pub(super) fn apply(&mut self, id: &Str, change: Change) {
        if let (RETIRED_ID, Change::Partitions(retired)) = (&**id, &change) {
            self.retired_epoch = retired.as_ref().map_or(0, |it| it.state_epoch);
            return;
        }
        let mut group = self.groups.remove(id).unwrap_or_default();
        Arc::make_mut(&mut group).apply(change);
        self.store(id, group);
    }

    /// The topics that have share partitions, once per group.
    pub(in crate::coordinators::group) fn topics(&self) -> impl Iterator<Item = (TopicId, &str)> {
        self.groups.values().flat_map(|group| group.partitions().names())
    }
}
