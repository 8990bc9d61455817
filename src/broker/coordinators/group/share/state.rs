//! The records and indexes of a share group.

use std::{collections::BTreeSet, ops::Deref, sync::Arc};

use ottla_core::base::TopicId;

use super::partitions::Partitions;
use crate::{
    coordinator::{Record, ReplayError},
    group::{
        Str,
        assignor::Assignment,
        managed::{self, Counts, GroupKind, Groups, MetadataHash, count, size},
        state::State,
        types::GroupType,
    },
};

pub(super) type ShareGroup = managed::Group<Share>;
pub(super) type Change = managed::Change<Share>;

/// Kafka's `ShareGroupMemberMetadataValue`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Member {
    pub(super) rack: Option<Str>,
    pub(super) client_id: Str,
    pub(super) client_host: Str,
    pub(super) topics: Arc<BTreeSet<Str>>,
}

/// Kafka's `ShareGroupCurrentMemberAssignmentValue`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Current {
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) assigned: Assignment,
}

/// The ID under which a shard stores the highest state epoch of its deleted groups. No share group can
/// have it.
pub(super) const RETIRED_ID: &str = "";

static UNASSIGNED: Current = Current { epoch: 0, previous_epoch: -1, assigned: Assignment::new() };
static NO_PARTITIONS: Partitions = Partitions::NONE;

/// What only a share group has.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Share {
    pub(super) partitions: Option<Arc<Partitions>>,
    partition_bytes: usize,
    /// The subscribed topics.
    pub(super) topics: Counts<Str>,
}

impl GroupKind for Share {
    const TYPE: GroupType = GroupType::Share;
    const NAME: &'static str = "share";

    type Member = Member;
    type Target = Assignment;
    type Current = Current;
    type Inputs = MetadataHash;
    type Detail = Option<Partitions>;
    type Flags = Flags;

    fn groups(state: &State) -> &Groups<Self> {
        &state.shares.groups
    }

    fn groups_mut(state: &mut State) -> &mut Groups<Self> {
        &mut state.shares.groups
    }

    fn encode(change: &Change, group: &str) -> Record {
        change.encode(group)
    }

    fn decode(record: &Record) -> Result<Option<(Str, Change)>, ReplayError> {
        Change::decode(record)
    }

    fn no_target() -> &'static Assignment {
        &UNASSIGNED.assigned
    }

    fn unassigned() -> &'static Current {
        &UNASSIGNED
    }

    fn instance(_: &Member) -> Option<&Str> {
        None
    }

    fn member_bytes(id: &str, member: &Member) -> usize {
        let names = member.rack.iter().chain([&member.client_id, &member.client_host]);
        let names: usize = names.map(|name| name.len()).sum();
        size::MEMBER_BYTES + 2 * id.len() + names + size::topics(&member.topics)
    }

    fn target_bytes(id: &str, target: &Assignment) -> usize {
        size::target(id, target)
    }

    fn current_bytes(id: &str, current: &Current) -> usize {
        size::target(id, &current.assigned)
    }

    fn bytes(group: &ShareGroup) -> usize {
        group.members_bytes(0) + group.details.partition_bytes
    }

    fn state(group: &ShareGroup) -> &'static str {
        if group.is_empty() { "Empty" } else { "Stable" }
    }

    fn is_subscribed_to(group: &ShareGroup, topic: &str) -> bool {
        group.details.topics.contains_key(topic)
    }

    fn apply(&mut self, partitions: Option<Partitions>) {
        self.partition_bytes = partitions.as_ref().map_or(0, Partitions::bytes);
        self.partitions = partitions.map(Arc::new);
    }

    fn has_records(&self) -> bool {
        self.partitions.is_some()
    }

    fn index_member(&mut self, member: &Member, _: &Current, is_added: bool) {
        member.topics.iter().for_each(|topic| count(&mut self.topics, topic, is_added));
    }

    /// Members share partitions, so there is no index of their owners.
    fn index_current(&mut self, _: Option<&Member>, _: &Current, _: &Current) {}
}

#[derive(Default)]
pub(crate) struct Flags {
    /// Whether the commit starts an attempt at the group's work.
    pub(super) starts_work: bool,
}

impl ShareGroup {
    pub(super) fn partitions(&self) -> &Partitions {
        self.details.partitions.as_deref().unwrap_or(&NO_PARTITIONS)
    }
}

/// The share groups of a shard.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ShareGroups {
    groups: Groups<Share>,
    /// The highest state epoch of a deleted group.
    pub(super) retired_epoch: i32,
}

impl Deref for ShareGroups {
    type Target = Groups<Share>;

    fn deref(&self) -> &Groups<Share> {
        &self.groups
    }
}

impl ShareGroups {
    pub(super) fn apply(&mut self, id: &Str, change: Change) {
        match (&**id, change) {
            (RETIRED_ID, Change::Detail(retired)) => {
                self.retired_epoch = retired.map_or(0, |it| it.state_epoch);
            }
            (_, change) => self.groups.apply(id, change),
        }
    }

    /// The topics that have share partitions, once per group.
    pub(crate) fn topics(&self) -> impl Iterator<Item = (TopicId, &str)> {
        self.iter().flat_map(|(_, group)| group.partitions().names())
    }
}
