//! The records and indexes of a Streams group.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use bytes::Bytes;

use super::{size, topology::Topology};
use crate::{
    coordinator::{Record, ReplayError},
    group::{
        Str,
        managed::{self, Counts, GroupKind, count},
        state::State,
        types::GroupType,
    },
};

pub(crate) type StreamsGroups = managed::Groups<Streams>;
pub(super) type StreamsGroup = managed::Group<Streams>;
pub(super) type Change = managed::Change<Streams>;
/// Kafka's `StreamsGroupMetadataValue`.
pub(super) type GroupEpoch = managed::GroupEpoch<Inputs>;
/// Kafka's `StreamsGroupCurrentMemberAssignmentValue`.
pub(super) type Current = managed::Current<(Role, Task)>;

/// A subtopology's id and a partition.
pub(super) type Task = (Str, i32);

/// Like Kafka 4.4, the coordinator assigns no warm-up tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Role {
    Active,
    Standby,
}

pub(super) type Tasks = BTreeSet<(Role, Task)>;
/// Tasks, each with the epoch in which the member received it. That is 0 for standbys.
pub(super) type Held = BTreeMap<(Role, Task), i32>;
/// For each task, the sum of the offsets of its changelogs.
pub(super) type TaskOffsets = BTreeMap<Task, i64>;

/// What a member reports about itself: Kafka's `StreamsGroupMemberMetadataValue`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Member {
    pub(super) instance: Option<Str>,
    pub(super) rack: Option<Str>,
    pub(super) client_id: Str,
    pub(super) client_host: Str,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) topology_epoch: i32,
    /// Each stream thread of a process is a member.
    pub(super) process: Str,
    /// The host and port for interactive queries.
    pub(super) endpoint: Option<(Str, u16)>,
    pub(super) tags: Arc<BTreeMap<Str, Str>>,
}

impl Current {
    fn active(&self) -> impl Iterator<Item = &Task> {
        self.held().filter(|(role, _)| *role == Role::Active).map(|(_, task)| task)
    }
}

/// What an assignment depends on besides the members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Inputs {
    /// Of the ids and partition counts of the topology's topics.
    pub(super) metadata_hash: i64,
    /// The topology's epoch if its topics are in order, and otherwise -1.
    pub(super) validated_topology_epoch: i32,
    pub(super) configs: Vec<(Str, Str)>,
}

impl Default for Inputs {
    fn default() -> Self {
        Self { metadata_hash: 0, validated_topology_epoch: -1, configs: vec![] }
    }
}

/// Kafka's `StreamsGroupTopologyValue`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct StoredTopology {
    pub(super) topology: Arc<Topology>,
    /// See `description`.
    pub(super) description: Option<Bytes>,
}

/// What only a Streams group has.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Streams {
    stored: Option<StoredTopology>,
    /// The active tasks that a member has or is revoking.
    pub(super) active: Counts<Task>,
    /// The sum of [`endpoint_hash`] over the members.
    endpoints_hash: u64,
}

impl GroupKind for Streams {
    const TYPE: GroupType = GroupType::Streams;
    const NAME: &'static str = "streams";

    type Member = Member;
    type Target = Tasks;
    type Current = Current;
    type Inputs = Inputs;
    type Detail = Option<StoredTopology>;
    type Flags = ();

    fn groups(state: &State) -> &StreamsGroups {
        &state.streams
    }

    fn groups_mut(state: &mut State) -> &mut StreamsGroups {
        &mut state.streams
    }

    fn encode(change: &Change, group: &str) -> Record {
        change.encode(group)
    }

    fn decode(record: &Record) -> Result<Option<(Str, Change)>, ReplayError> {
        Change::decode(record)
    }

    fn no_target() -> &'static Tasks {
        static NO_TARGET: Tasks = Tasks::new();
        &NO_TARGET
    }

    fn unassigned() -> &'static Current {
        static UNASSIGNED: Current = Current::empty(0);
        &UNASSIGNED
    }

    fn instance(member: &Member) -> Option<&Str> {
        member.instance.as_ref()
    }

    fn member_bytes(id: &str, member: &Member) -> usize {
        size::member(id, member)
    }

    fn target_bytes(id: &str, target: &Tasks) -> usize {
        size::assignment(id, target.len())
    }

    fn current_bytes(id: &str, current: &Current) -> usize {
        size::assignment(id, current.assigned.len() + current.revoking.len())
    }

    fn bytes(group: &StreamsGroup) -> usize {
        let topology = group.topology().map_or(0, |topology| topology.bytes);
        group.members_bytes(0) + topology + group.description().map_or(0, Bytes::len)
    }

    fn state(group: &StreamsGroup) -> &'static str {
        let epoch = group.assignment_epoch();
        let validated = group.inputs().map(|inputs| inputs.validated_topology_epoch);
        if group.is_empty() {
            "Empty"
        } else if group.topology().is_none_or(|topology| Some(topology.epoch()) != validated) {
            "NotReady"
        } else if group.epoch() > epoch {
            "Assigning"
        } else if group.is_reconciled_to(epoch) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    fn is_subscribed_to(group: &StreamsGroup, topic: &str) -> bool {
        !group.is_empty() && group.topology().is_some_and(|it| it.readers.contains_key(topic))
    }

    fn apply(&mut self, stored: Option<StoredTopology>) {
        self.stored = stored;
    }

    fn has_records(&self) -> bool {
        self.stored.is_some()
    }

    fn index_member(&mut self, member: &Member, current: &Current, is_added: bool) {
        let (sum, hash) = (self.endpoints_hash, endpoint_hash(member, current));
        self.endpoints_hash =
            if is_added { sum.wrapping_add(hash) } else { sum.wrapping_sub(hash) };
    }

    fn index_current(&mut self, member: Option<&Member>, before: &Current, after: &Current) {
        if let Some(member) = member {
            self.index_member(member, before, false);
            self.index_member(member, after, true);
        }
        // Most of these records only advance the epoch.
        if !before.active().eq(after.active()) {
            before.active().for_each(|task| count(&mut self.active, task, false));
            after.active().for_each(|task| count(&mut self.active, task, true));
        }
    }
}

fn endpoint_hash(member: &Member, current: &Current) -> u64 {
    let Some(endpoint) = &member.endpoint else { return 0 };
    // If another release hashes differently, each member receives the endpoints once more.
    let mut hasher = DefaultHasher::new();
    endpoint.hash(&mut hasher);
    current.assigned.keys().for_each(|copy| copy.hash(&mut hasher));
    hasher.finish()
}

impl StreamsGroup {
    pub(super) fn topology(&self) -> Option<&Arc<Topology>> {
        self.details.stored.as_ref().map(|stored| &stored.topology)
    }

    pub(super) fn description(&self) -> Option<&Bytes> {
        self.details.stored.as_ref()?.description.as_ref()
    }

    /// Identifies which endpoint serves which partitions. It is 0 without endpoints, never negative,
    /// and members only compare it for equality.
    ///
    /// Differs from Kafka, whose counter starts again after a failover and misses members that leave.
    pub(super) fn endpoint_epoch(&self) -> i32 {
        let endpoints = self.details.endpoints_hash;
        if endpoints == 0 {
            return 0;
        }
        let topics = self.inputs().map_or(0, |inputs| inputs.metadata_hash).cast_unsigned();
        (((endpoints ^ topics) >> 33) as i32).max(1)
    }
}

/// The partitions of the tasks that have `role`, by subtopology.
pub(super) fn by_subtopology<'a>(
    tasks: impl IntoIterator<Item = &'a (Role, Task)>,
    role: Role,
) -> BTreeMap<&'a Str, Vec<i32>> {
    let mut partitions = BTreeMap::<_, Vec<_>>::new();
    for (_, (subtopology, partition)) in tasks.into_iter().filter(|(it, _)| *it == role) {
        partitions.entry(subtopology).or_default().push(*partition);
    }
    partitions
}

/// The tasks that have `role`, as the `TaskIds` of a message. Each message has its own such type.
macro_rules! task_ids {
    ($type:ty, $tasks:expr, $role:expr) => {
        $crate::group::streams::state::by_subtopology($tasks, $role)
            .into_iter()
            .map(|(id, partitions)| {
                <$type>::default()
                    .with_subtopology_id($crate::group::wire(id))
                    .with_partitions(partitions)
            })
            .collect::<Vec<_>>()
    };
}
pub(super) use task_ids;
