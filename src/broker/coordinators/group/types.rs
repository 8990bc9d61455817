//! The types of groups. They share one namespace: an ID names at most one group.

use kafka_protocol::messages::list_groups_response::ListedGroup;
use ottla_limits::budget::Owner;

use super::{GroupSummary, Str, state::State};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupType {
    /// Includes a group that exists only through its offsets.
    Classic,
    Consumer,
    Share,
    Streams,
}

impl GroupType {
    /// Whether groups of this type commit offsets. Those also expire with their last offset.
    pub(super) fn has_offsets(self) -> bool {
        self != Self::Share
    }
}

/// A group whose coordinator computes the assignments: any but a classic group. It is the fold of
/// its records.
pub(crate) trait ManagedGroup {
    fn group_type(&self) -> GroupType;

    /// Whether it has no members.
    fn is_empty(&self) -> bool;

    fn is_subscribed_to(&self, topic: &str) -> bool;

    /// Whom it is charged to after a load.
    fn owner(&self) -> Owner;

    /// Its memory, without [`size::group`](super::size::group).
    fn bytes(&self) -> u64;

    /// Its entry in ListGroups.
    fn list(&self, id: &str) -> ListedGroup;

    fn summary(&self, id: &Str) -> GroupSummary;
}

impl State {
    /// The type of the group `id`, if it exists.
    pub(super) fn group_type(&self, id: &str) -> Option<GroupType> {
        let is_classic = || self.groups.contains_key(id) || self.has_offsets(id);
        let managed = self.managed(id).map(ManagedGroup::group_type);
        managed.or_else(|| is_classic().then_some(GroupType::Classic))
    }

    pub(super) fn managed(&self, id: &str) -> Option<&dyn ManagedGroup> {
        let consumer = self.consumers.get(id).map(|group| &**group as _);
        consumer
            .or_else(|| self.shares.get(id).map(|group| &**group as _))
            .or_else(|| self.streams.get(id).map(|group| &**group as _))
    }

    pub(super) fn managed_groups(&self) -> impl Iterator<Item = (&Str, &dyn ManagedGroup)> {
        let consumers = self.consumers.iter().map(|(id, group)| (id, &**group as _));
        consumers
            .chain(self.shares.iter().map(|(id, group)| (id, &**group as _)))
            .chain(self.streams.iter().map(|(id, group)| (id, &**group as _)))
    }
}
