//! The records and indexes of a consumer group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use imbl::OrdMap;
use ottla_core::base::TopicId;

use super::size;
use crate::{
    coordinator::{Record, ReplayError},
    group::{
        Str,
        assignor::Assignment,
        classic::member::Protocol,
        managed::{self, Counts, GroupKind, MetadataHash, count},
        state::State,
        subscription::CONSUMER,
        types::GroupType,
    },
};

pub(crate) type ConsumerGroups = managed::Groups<Consumer>;
pub(super) type ConsumerGroup = managed::Group<Consumer>;
pub(super) type Change = managed::Change<Consumer>;
/// Kafka's `ConsumerGroupCurrentMemberAssignmentValue`.
pub(super) type Current = managed::Current<(TopicId, i32)>;
/// Partitions, each with the epoch in which the member received it (KIP-1251).
pub(super) type Held = BTreeMap<(TopicId, i32), i32>;

/// What a member reports about itself: Kafka's `ConsumerGroupMemberMetadataValue`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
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

/// The topics that a regular expression matched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Resolved {
    pub(super) topics: BTreeSet<Str>,
    /// The index of the metadata image.
    pub(super) version: i64,
    /// When it was last matched against all topics.
    pub(super) timestamp_ms: i64,
}

/// What only a consumer group has.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Consumer {
    pub(super) resolved: OrdMap<Str, Arc<Resolved>>,
    resolved_bytes: usize,
    /// The subscribed topics, by name or by regular expression.
    pub(super) topics: Counts<Str>,
    pub(super) regexes: Counts<Str>,
    pub(super) assignors: Counts<Str>,
    pub(super) classic_protocols: Counts<Str>,
    pub(super) classic_members: usize,
    /// The partitions that a member holds or is revoking.
    pub(super) owned: Counts<(TopicId, i32)>,
}

impl GroupKind for Consumer {
    const TYPE: GroupType = GroupType::Consumer;
    const NAME: &'static str = CONSUMER;

    type Member = Member;
    type Target = Assignment;
    type Current = Current;
    type Inputs = MetadataHash;
    /// A regular expression, and what it matched.
    type Detail = (Str, Option<Resolved>);
    type Flags = Flags;

    fn groups(state: &State) -> &ConsumerGroups {
        &state.consumers
    }

    fn groups_mut(state: &mut State) -> &mut ConsumerGroups {
        &mut state.consumers
    }

    fn encode(change: &Change, group: &str) -> Record {
        change.encode(group)
    }

    fn decode(record: &Record) -> Result<Option<(Str, Change)>, ReplayError> {
        Change::decode(record)
    }

    fn no_target() -> &'static Assignment {
        static NO_TARGET: Assignment = Assignment::new();
        &NO_TARGET
    }

    fn unassigned() -> &'static Current {
        static UNASSIGNED: Current = Current::empty(-1);
        &UNASSIGNED
    }

    fn instance(member: &Member) -> Option<&Str> {
        member.instance.as_ref()
    }

    fn member_bytes(id: &str, member: &Member) -> usize {
        size::member(id, member)
    }

    fn target_bytes(id: &str, target: &Assignment) -> usize {
        managed::size::target(id, target)
    }

    fn current_bytes(id: &str, current: &Current) -> usize {
        size::current(id, current)
    }

    fn bytes(group: &ConsumerGroup) -> usize {
        group.members_bytes(group.details.resolved_bytes)
    }

    fn state(group: &ConsumerGroup) -> &'static str {
        if group.is_empty() {
            "Empty"
        } else if group.epoch() > group.assignment_epoch() {
            "Assigning"
        } else if group.is_stable() {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    fn is_subscribed_to(group: &ConsumerGroup, topic: &str) -> bool {
        group.details.topics.contains_key(topic)
    }

    fn apply(&mut self, (regex, resolved): Self::Detail) {
        let (map, total) = (&mut self.resolved, &mut self.resolved_bytes);
        let before = managed::replace(map, total, &regex, resolved, size::regex);
        for (resolved, is_added) in [(before.as_ref(), false), (self.resolved.get(&regex), true)] {
            for topic in resolved.into_iter().flat_map(|resolved| &resolved.topics) {
                count(&mut self.topics, topic, is_added);
            }
        }
    }

    fn has_records(&self) -> bool {
        !self.resolved.is_empty()
    }

    fn index_member(&mut self, member: &Member, _: &Current, is_added: bool) {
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

    fn index_current(&mut self, _: Option<&Member>, before: &Current, after: &Current) {
        // Most of these records only advance the epoch.
        if !before.held().eq(after.held()) {
            before.held().for_each(|key| count(&mut self.owned, key, false));
            after.held().for_each(|key| count(&mut self.owned, key, true));
        }
    }
}

#[derive(Default)]
pub(crate) struct Flags {
    /// Whether the metadata hash was recomputed.
    pub(super) has_checked_metadata: bool,
}

impl ConsumerGroup {
    /// The topics that the member's regular expression matched.
    pub(super) fn matched(&self, member: &Member) -> Option<&BTreeSet<Str>> {
        Some(&self.details.resolved.get(member.regex.as_ref()?)?.topics)
    }

    /// Whether every member has its target of the current group epoch.
    pub(super) fn is_stable(&self) -> bool {
        self.assignment_epoch() >= self.epoch() && self.is_reconciled_to(self.epoch())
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
