//! Consumer groups as the fold of their records.
//!
//! Each record key has its own slot, and the indexes are counts. The result therefore depends only
//! on the last record of each key, whatever compaction has removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use imbl::OrdMap;

use super::size::Sizes;
use crate::{
    base::TopicId,
    budget::Owner,
    coordinator::Now,
    group::{Str, assignor::Assignment, classic::member::Protocol},
};

/// The member epoch of a static member that has left and will return.
pub(in crate::coordinators::group) const STATIC_LEAVE_EPOCH: i32 = -2;
/// The group and assignment epoch of a group without a record of them.
pub(in crate::coordinators::group) const INITIAL_EPOCH: i32 = 1;

/// Partitions, each with the epoch in which the member received it (KIP-1251).
pub(super) type Held = BTreeMap<(TopicId, i32), i32>;

/// What a member reports about itself: Kafka's `ConsumerGroupMemberMetadataValue`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) instance: Option<Str>,
    pub(super) rack: Option<Str>,
    pub(super) client_id: Str,
    pub(super) client_host: Str,
    pub(super) topics: Arc<BTreeSet<Str>>,
    /// Never the empty string.
    pub(super) regex: Option<Str>,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) assignor: Option<Str>,
    /// Set if the member uses the classic protocol.
    pub(super) classic: Option<ClassicMember>,
}

impl Default for Member {
    fn default() -> Self {
        Self {
            instance: None,
            rack: None,
            client_id: Str::default(),
            client_host: Str::default(),
            topics: Arc::default(),
            regex: None,
            rebalance_timeout_ms: -1,
            assignor: None,
            classic: None,
        }
    }
}

/// The fields of a classic member's last JoinGroup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ClassicMember {
    pub(super) session_timeout_ms: i32,
    pub(super) protocols: Vec<Protocol>,
}

/// A member's progress towards its target, with Kafka's codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::coordinators::group) enum Progress {
    /// It has the whole target of its epoch.
    Stable = 0,
    /// It must revoke partitions before it gets the next epoch.
    Unrevoked = 1,
    /// It waits for partitions that other members still hold.
    Unreleased = 2,
}

/// A member's current assignment: Kafka's `ConsumerGroupCurrentMemberAssignmentValue`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Current {
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) progress: Progress,
    pub(super) assigned: Held,
    pub(super) revoking: Held,
}

/// The assignment of a member that has no record of one.
static UNASSIGNED: Current = Current {
    epoch: 0,
    previous_epoch: -1,
    progress: Progress::Stable,
    assigned: Held::new(),
    revoking: Held::new(),
};
static NO_TARGET: Assignment = Assignment::new();

impl Current {
    pub(super) fn is_reconciled_to(&self, epoch: i32) -> bool {
        self.progress == Progress::Stable && self.epoch == epoch
    }

    fn partitions(&self) -> impl Iterator<Item = &(TopicId, i32)> {
        self.assigned.keys().chain(self.revoking.keys())
    }
}

/// The topics that a regular expression matched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Resolved {
    pub(super) topics: BTreeSet<Str>,
    /// The index of the metadata image.
    pub(super) version: i64,
    pub(super) timestamp_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::coordinators::group) struct GroupEpoch {
    pub(in crate::coordinators::group) epoch: i32,
    /// Of the ids and partition counts of the subscribed topics.
    pub(in crate::coordinators::group) metadata_hash: i64,
    /// Whom the group is charged to after a load.
    pub(in crate::coordinators::group) owner: Owner,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::coordinators::group) struct TargetEpoch {
    pub(in crate::coordinators::group) epoch: i32,
    /// When the target was computed. 0 allows the next computation immediately.
    pub(in crate::coordinators::group) timestamp_ms: i64,
}

impl TargetEpoch {
    /// Whether the next target must wait. A clock that was set back does not stall the group.
    pub(in crate::coordinators::group) fn is_recent(self, interval_ms: i32, now: Now) -> bool {
        let age_ms = now.wall_ms.abs_diff(self.timestamp_ms);
        self.timestamp_ms != 0 && age_ms < u64::from(interval_ms.unsigned_abs())
    }
}

/// One record of a group. `None` is a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    GroupEpoch(Option<GroupEpoch>),
    TargetEpoch(Option<TargetEpoch>),
    Member(Str, Option<Member>),
    Target(Str, Option<Assignment>),
    Current(Str, Option<Current>),
    Regex(Str, Option<Resolved>),
}

/// A multiset.
pub(in crate::coordinators::group) type Counts<K> = OrdMap<K, usize>;

pub(in crate::coordinators::group) fn count<K: Ord + Clone>(
    counts: &mut Counts<K>,
    key: &K,
    is_added: bool,
) {
    let before = counts.get(key).copied().unwrap_or(0);
    match if is_added { before + 1 } else { before.saturating_sub(1) } {
        0 => counts.remove(key),
        after => counts.insert(key.clone(), after),
    };
}

pub(in crate::coordinators::group) fn set<V>(
    map: &mut OrdMap<Str, Arc<V>>,
    key: &Str,
    value: Option<Arc<V>>,
) -> Option<Arc<V>> {
    match value {
        Some(value) => map.insert(key.clone(), value),
        None => map.remove(key),
    }
}

/// One group. A clone shares its maps. Only [`apply`](Self::apply) changes it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(in crate::coordinators::group) struct ConsumerGroup {
    pub(super) group_epoch: Option<GroupEpoch>,
    pub(super) target_epoch: Option<TargetEpoch>,
    pub(super) members: OrdMap<Str, Arc<Member>>,
    pub(super) targets: OrdMap<Str, Arc<Assignment>>,
    pub(super) currents: OrdMap<Str, Arc<Current>>,
    pub(super) resolved: OrdMap<Str, Arc<Resolved>>,
    // Indexes.
    /// Member ids by instance id.
    pub(super) instances: OrdMap<Str, Str>,
    /// The subscribed topics, by name or by regular expression.
    pub(super) topics: Counts<Str>,
    pub(super) regexes: Counts<Str>,
    pub(super) assignors: Counts<Str>,
    pub(super) classic_protocols: Counts<Str>,
    pub(super) classic_members: usize,
    /// The partitions that a member holds or is revoking.
    pub(super) owned: Counts<(TopicId, i32)>,
    pub(super) sizes: Sizes,
}

impl ConsumerGroup {
    pub(super) fn epoch(&self) -> i32 {
        self.group_epoch.map_or(INITIAL_EPOCH, |group| group.epoch)
    }

    pub(in crate::coordinators::group) fn owner(&self) -> Owner {
        self.group_epoch.map_or(Owner::UNKNOWN, |group| group.owner)
    }

    pub(super) fn assignment_epoch(&self) -> i32 {
        self.target_epoch.map_or(INITIAL_EPOCH, |target| target.epoch)
    }

    pub(super) fn current(&self, member: &str) -> &Current {
        self.currents.get(member).map_or(&UNASSIGNED, |current| current)
    }

    pub(super) fn target(&self, member: &str) -> &Assignment {
        self.targets.get(member).map_or(&NO_TARGET, |target| target)
    }

    pub(in crate::coordinators::group) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The topics that the member's regular expression matched.
    pub(super) fn matched(&self, member: &Member) -> Option<&BTreeSet<Str>> {
        Some(&self.resolved.get(member.regex.as_ref()?)?.topics)
    }

    /// Whether every member has its target of the current group epoch.
    pub(super) fn is_stable(&self) -> bool {
        let epoch = self.epoch();
        self.assignment_epoch() >= epoch
            && self.members.keys().all(|id| self.current(id).is_reconciled_to(epoch))
    }

    /// Kafka's name for the group's state.
    pub(super) fn state(&self) -> &'static str {
        if self.is_empty() {
            "Empty"
        } else if self.epoch() > self.assignment_epoch() {
            "Assigning"
        } else if self.is_stable() {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    pub(super) fn apply(&mut self, change: Change) {
        self.resize(&change);
        match change {
            Change::GroupEpoch(epoch) => self.group_epoch = epoch,
            Change::TargetEpoch(epoch) => self.target_epoch = epoch,
            Change::Target(id, target) => drop(set(&mut self.targets, &id, target.map(Arc::new))),
            Change::Member(id, member) => {
                let member = member.map(Arc::new);
                if let Some(before) = set(&mut self.members, &id, member.clone()) {
                    self.index_member(&id, &before, false);
                }
                if let Some(member) = member {
                    self.index_member(&id, &member, true);
                }
            }
            Change::Current(id, current) => {
                let current = current.map(Arc::new);
                let before = set(&mut self.currents, &id, current.clone());
                let before = before.as_deref().unwrap_or(&UNASSIGNED);
                let after = current.as_deref().unwrap_or(&UNASSIGNED);
                // Most of these records only advance the epoch.
                if !before.partitions().eq(after.partitions()) {
                    before.partitions().for_each(|key| count(&mut self.owned, key, false));
                    after.partitions().for_each(|key| count(&mut self.owned, key, true));
                }
            }
            Change::Regex(regex, resolved) => {
                let resolved = resolved.map(Arc::new);
                let before = set(&mut self.resolved, &regex, resolved.clone());
                for (resolved, is_added) in [(before, false), (resolved, true)] {
                    for topic in resolved.iter().flat_map(|resolved| &resolved.topics) {
                        count(&mut self.topics, topic, is_added);
                    }
                }
            }
        }
    }

    fn index_member(&mut self, id: &Str, member: &Member, is_added: bool) {
        if let Some(instance) = &member.instance {
            if is_added {
                self.instances.insert(instance.clone(), id.clone());
            } else if self.instances.get(instance) == Some(id) {
                self.instances.remove(instance);
            }
        }
        member.topics.iter().for_each(|topic| count(&mut self.topics, topic, is_added));
        member.regex.iter().for_each(|regex| count(&mut self.regexes, regex, is_added));
        member.assignor.iter().for_each(|name| count(&mut self.assignors, name, is_added));
        if let Some(classic) = &member.classic {
            self.classic_members =
                if is_added { self.classic_members + 1 } else { self.classic_members - 1 };
            for protocol in &classic.protocols {
                count(&mut self.classic_protocols, &protocol.name, is_added);
            }
        }
    }

    fn has_records(&self) -> bool {
        self.group_epoch.is_some()
            || self.target_epoch.is_some()
            || !(self.members.is_empty() && self.targets.is_empty())
            || !(self.currents.is_empty() && self.resolved.is_empty())
    }
}

/// The consumer groups of a shard. A group exists while it has a record that is not a tombstone.
#[derive(Debug, Clone, Default, PartialEq)]
pub(in crate::coordinators::group) struct ConsumerGroups(OrdMap<Str, Arc<ConsumerGroup>>);

impl ConsumerGroups {
    pub(in crate::coordinators::group) fn get(&self, id: &str) -> Option<&Arc<ConsumerGroup>> {
        self.0.get(id)
    }

    pub(super) fn entry(&self, id: &str) -> Option<(&Str, &Arc<ConsumerGroup>)> {
        self.0.get_key_value(id)
    }

    pub(in crate::coordinators::group) fn contains(&self, id: &str) -> bool {
        self.0.contains_key(id)
    }

    pub(in crate::coordinators::group) fn iter(
        &self,
    ) -> impl Iterator<Item = (&Str, &Arc<ConsumerGroup>)> {
        self.0.iter()
    }

    pub(super) fn store(&mut self, id: &Str, group: Arc<ConsumerGroup>) {
        set(&mut self.0, id, group.has_records().then_some(group));
    }

    pub(super) fn apply(&mut self, id: &Str, change: Change) {
        let mut group = self.0.remove(id).unwrap_or_default();
        Arc::make_mut(&mut group).apply(change);
        self.store(id, group);
    }
}

/// The partitions of `held`, by topic.
pub(super) fn by_topic(held: &Held) -> Assignment {
    let mut topics = Assignment::new();
    for (topic, partition) in held.keys() {
        topics.entry(*topic).or_default().insert(*partition);
    }
    topics
}

/// The partitions of `assignment`, one by one.
pub(super) fn flatten(assignment: &Assignment) -> impl Iterator<Item = (TopicId, i32)> {
    assignment.iter().flat_map(|(topic, indexes)| indexes.iter().map(|index| (*topic, *index)))
}
