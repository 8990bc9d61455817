//! What the records of a shard make up: group metadata and committed offsets.
//!
//! A fold and nothing else: live decisions and replay both go through [`State::apply`]. Its maps
//! share structure, so that a clone, taken for every batch, costs next to nothing.

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use ottla_core::base::{ProducerEpoch, ProducerId, TopicId};
use ottla_limits::budget::{Owner, Usage};

use super::{
    Str, consumer::ConsumerGroups, offsets::pending::PendingOffsets, share::ShareGroups, size,
    streams::StreamsGroups,
};

/// A member as the log has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberMetadata {
    pub(super) id: Str,
    pub(super) instance: Option<Str>,
    pub(super) client_id: Str,
    pub(super) client_host: Str,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) session_timeout_ms: i32,
    pub(super) subscription: Bytes,
    pub(super) assignment: Bytes,
}

/// A group as the log has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupMetadata {
    /// Empty where the group has none.
    pub(super) protocol_type: Str,
    pub(super) generation: i32,
    pub(super) protocol: Option<Str>,
    pub(super) leader: Option<Str>,
    /// Since when the group is in its state; -1 where an old version did not say.
    pub(super) state_timestamp_ms: i64,
    pub(super) members: Vec<MemberMetadata>,
    /// Whom the group is charged to after a load.
    pub(super) owner: Owner,
}

/// The topic that an offset was committed for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OffsetTopic {
    /// The offset was loaded from a record without a topic ID.
    #[default]
    Unknown,
    Stored(TopicId),
}

/// The origin of an offset in a read-only mirror partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MirrorCommit {
    /// The partition's leader epoch at the time of the commit.
    pub(super) leader_epoch: i32,
    /// The last offset that the link committed, or -1. Any other offset is a local commit.
    pub(super) copied_offset: i64,
}

/// A committed offset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CommittedOffset {
    pub(super) offset: i64,
    /// -1 where the client did not say.
    pub(super) leader_epoch: i32,
    pub(super) metadata: Str,
    pub(super) commit_timestamp_ms: i64,
    /// Set by clients before OffsetCommit 5 that asked for a retention of their own.
    pub(super) expire_timestamp_ms: Option<i64>,
    pub(super) topic: OffsetTopic,
    /// Set only with a stored topic ID.
    pub(super) mirror: Option<MirrorCommit>,
    /// The principal that committed it. The record stores it only with a topic ID.
    pub(super) owner: Owner,
}

impl CommittedOffset {
    fn charge(&self, topic: &str) -> (Owner, u64) {
        (self.owner, size::offset(topic, &self.metadata))
    }
}

/// What a record says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    Offset { group: Str, topic: Str, partition: i32, offset: Option<CommittedOffset> },
    Group { group: Str, metadata: Option<GroupMetadata> },
}

pub(super) type Partitions = OrdMap<i32, Arc<CommittedOffset>>;
pub(super) type Topics = OrdMap<Str, Partitions>;

/// See the module.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct State {
    /// Classic groups.
    pub(super) groups: OrdMap<Str, Arc<GroupMetadata>>,
    pub(super) consumers: ConsumerGroups,
    pub(super) shares: ShareGroups,
    pub(super) streams: StreamsGroups,
    /// By group, topic and partition. Holds no empty map.
    pub(super) offsets: OrdMap<Str, Topics>,
    /// The memory of `offsets`.
    pub(super) usage: Usage,
    pub(super) pending: PendingOffsets,
}

impl State {
    pub(super) fn apply(&mut self, change: &Change) {
        match change {
            Change::Group { group, metadata: Some(metadata) } => {
                self.groups.insert(group.clone(), Arc::new(metadata.clone()));
            }
            Change::Group { group, metadata: None } => {
                self.groups.remove(group);
            }
            Change::Offset { group, topic, partition, offset: Some(offset) } => {
                self.insert(group, topic, *partition, Arc::new(offset.clone()));
                self.pending.supersede(group, topic, *partition);
            }
            Change::Offset { group, topic, partition, offset: None } => {
                self.remove(group, topic, *partition);
                self.pending.remove(group, topic, *partition);
            }
        }
    }

    /// Like [`apply`](Self::apply), but offsets stay pending until the transaction ends.
    pub(super) fn apply_in_transaction(
        &mut self,
        producer: (ProducerId, ProducerEpoch),
        change: &Change,
    ) {
        match change {
            Change::Offset { group, topic, partition, offset: Some(offset) } => {
                let key = (group.clone(), topic.clone(), *partition);
                self.pending.add(producer, key, Arc::new(offset.clone()));
            }
            _ => self.apply(change),
        }
    }

    /// Applies a marker. Returns the groups that existed only through offsets that it aborted.
    pub(super) fn end_transaction(&mut self, producer: ProducerId, committed: bool) -> Vec<Str> {
        let mut groups = vec![];
        for ((group, topic, partition), offset) in self.pending.end(producer, committed) {
            match offset {
                Some(offset) => self.insert(&group, &topic, partition, offset),
                None => groups.push(group),
            }
        }
        groups.dedup();
        groups.retain(|group| !self.names(group));
        groups
    }

    pub(super) fn offset(
        &self,
        group: &str,
        topic: &str,
        partition: i32,
    ) -> Option<&CommittedOffset> {
        Some(self.offsets.get(group)?.get(topic)?.get(&partition)?)
    }

    /// Whether the group has a committed or a pending offset.
    pub(super) fn has_offsets(&self, group: &str) -> bool {
        self.offsets.contains_key(group) || self.pending.has_group(group)
    }

    /// The groups that have a committed or a pending offset, once each.
    pub(super) fn groups_with_offsets(&self) -> impl Iterator<Item = &Str> {
        let only_pending = self.pending.groups().filter(|id| !self.offsets.contains_key(*id));
        self.offsets.keys().chain(only_pending)
    }

    /// The topics and partitions for which the group has a committed or a pending offset, once each.
    pub(super) fn partitions_with_offsets(&self, group: &str) -> impl Iterator<Item = (&Str, i32)> {
        let topics = self.offsets.get(group).into_iter().flatten();
        let committed = topics.flat_map(|(topic, of)| of.keys().map(move |index| (topic, *index)));
        let pending = self.pending.partitions(group);
        committed.chain(
            pending.filter(move |(topic, index)| self.offset(group, topic, *index).is_none()),
        )
    }

    /// Each group, topic and partition that has a committed or a pending offset.
    pub(super) fn offset_keys(&self) -> impl Iterator<Item = (&Str, &Str, i32)> {
        self.groups_with_offsets().flat_map(|group| {
            self.partitions_with_offsets(group).map(move |(topic, index)| (group, topic, index))
        })
    }

    /// The partition's committed offset, and the pending ones that may replace it.
    pub(super) fn offsets_at(
        &self,
        group: &str,
        topic: &str,
        partition: i32,
    ) -> impl Iterator<Item = &CommittedOffset> {
        let committed = self.offset(group, topic, partition);
        committed.into_iter().chain(self.pending.offsets(group, topic, partition))
    }

    /// The owner in the group's record, or else that of its first committed offset.
    pub(super) fn owner(&self, group: &str) -> Owner {
        let classic = self.groups.get(group).map(|record| record.owner);
        let stored = classic.or_else(|| Some(self.managed(group)?.owner()));
        if let Some(owner) = stored.filter(|owner| *owner != Owner::UNKNOWN) {
            return owner;
        }
        let first = self.offsets.get(group).and_then(|topics| topics.get_min()?.1.get_min());
        first.map_or(Owner::UNKNOWN, |(_, offset)| offset.owner)
    }

    /// Whether any record is about the group.
    pub(super) fn names(&self, group: &str) -> bool {
        self.group_type(group).is_some()
    }

    fn insert(&mut self, group: &Str, topic: &Str, partition: i32, offset: Arc<CommittedOffset>) {
        let topics = self.offsets.entry(group.clone()).or_default();
        let charge = offset.charge(topic);
        let former = topics.entry(topic.clone()).or_default().insert(partition, offset);
        self.usage.replace(former.map(|former| former.charge(topic)), Some(charge));
    }

    fn remove(&mut self, group: &Str, topic: &Str, partition: i32) {
        let Some(topics) = self.offsets.get_mut(group) else { return };
        let Some(partitions) = topics.get_mut(topic) else { return };
        let former = partitions.remove(&partition);
        self.usage.replace(former.map(|former| former.charge(topic)), None);
        if partitions.is_empty() {
            topics.remove(topic);
        }
        if topics.is_empty() {
            self.offsets.remove(group);
        }
    }
}
