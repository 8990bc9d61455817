//! Estimates the memory of a consumer group as its records are applied.

use std::collections::BTreeSet;

use super::state::{Change, ConsumerGroup, Current, Member, Resolved};
use crate::group::{Str, assignor::Assignment, size};

pub(in crate::coordinators::group) const MEMBER_BYTES: usize = 768;
/// What a member with an ordinary subscription and assignment is charged in advance.
pub(in crate::coordinators::group) const MEMBER_MIN_BYTES: usize = 4096;
const ASSIGNMENT_BYTES: usize = 512;
const TOPIC_BYTES: usize = 96;
/// A partition in a target, in a current assignment and in the index of owned partitions.
const PARTITION_BYTES: usize = 160;

/// The sizes of a group's records, by type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Sizes {
    /// The members and their resolved regular expressions.
    subscriptions: usize,
    targets: usize,
    currents: usize,
}

impl ConsumerGroup {
    /// A target includes the cost of the current assignment that it becomes, so reconciliation
    /// needs no admission.
    pub(in crate::coordinators::group) fn bytes(&self) -> u64 {
        let Sizes { subscriptions, targets, currents } = self.sizes;
        (subscriptions + targets.max(currents)).max(MEMBER_MIN_BYTES * self.members.len()) as u64
    }

    /// Accounts for a change that is about to be applied.
    pub(super) fn resize(&mut self, change: &Change) {
        let Self { sizes, members, targets, currents, resolved, .. } = self;
        let (total, before, after) = match change {
            Change::GroupEpoch(_) | Change::TargetEpoch(_) => return,
            Change::Member(id, new) => (
                &mut sizes.subscriptions,
                members.get(id).map(|old| member(id, old)),
                new.as_ref().map(|new| member(id, new)),
            ),
            Change::Regex(pattern, new) => (
                &mut sizes.subscriptions,
                resolved.get(pattern).map(|old| regex(pattern, old)),
                new.as_ref().map(|new| regex(pattern, new)),
            ),
            Change::Target(id, new) => (
                &mut sizes.targets,
                targets.get(id).map(|old| target(id, old)),
                new.as_ref().map(|new| target(id, new)),
            ),
            Change::Current(id, new) => (
                &mut sizes.currents,
                currents.get(id).map(|old| current(id, old)),
                new.as_ref().map(|new| current(id, new)),
            ),
        };
        *total = *total - before.unwrap_or(0) + after.unwrap_or(0);
    }
}

fn member(id: &str, member: &Member) -> usize {
    let optional = [&member.instance, &member.rack, &member.regex, &member.assignor];
    let names = optional.into_iter().flatten().chain([&member.client_id, &member.client_host]);
    let protocols = member.classic.as_ref().map_or(0, |it| size::protocols(&it.protocols));
    let names: usize = names.map(|name| name.len()).sum();
    MEMBER_BYTES + 2 * id.len() + names + topics(&member.topics) + protocols
}

fn regex(pattern: &str, resolved: &Resolved) -> usize {
    ASSIGNMENT_BYTES + pattern.len() + topics(&resolved.topics)
}

pub(in crate::coordinators::group) fn topics(names: &BTreeSet<Str>) -> usize {
    names.iter().map(|name| TOPIC_BYTES + name.len()).sum()
}

pub(in crate::coordinators::group) fn target(id: &str, target: &Assignment) -> usize {
    let topics = target.values().map(|indexes| TOPIC_BYTES + PARTITION_BYTES * indexes.len());
    ASSIGNMENT_BYTES + 2 * id.len() + topics.sum::<usize>()
}

fn current(id: &str, current: &Current) -> usize {
    let partitions = current.assigned.len() + current.revoking.len();
    ASSIGNMENT_BYTES + 2 * id.len() + PARTITION_BYTES * partitions
}
