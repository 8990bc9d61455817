//! Streams groups as the fold of their records.
//!
//! Each record key has its own slot, and the indexes are counts and sums. The result therefore
//! depends only on the last record of each key, whatever compaction has removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use bytes::Bytes;
use imbl::OrdMap;

use super::{Progress, TargetEpoch, size::Sizes, topology::Topology};
use crate::{
    budget::Owner,
    coordinator::{Record, ReplayError},
    group::{
        Str,
        consumer::{Counts, INITIAL_EPOCH, count, set},
    },
};

/// A subtopology's id and a partition.
pub(super) type Task = (Str, i32);

/// Like Kafka 4.4, the coordinator assigns no warm-up tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Role {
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
pub(super) struct Member {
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

/// A member's current assignment: Kafka's `StreamsGroupCurrentMemberAssignmentValue`.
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
    previous_epoch: 0,
    progress: Progress::Stable,
    assigned: Held::new(),
    revoking: Held::new(),
};
static NO_TARGET: Tasks = Tasks::new();

impl Current {
    /// The tasks that the member has or is revoking.
    pub(super) fn copies(&self) -> impl Iterator<Item = &(Role, Task)> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    fn active(&self) -> impl Iterator<Item = &Task> {
        self.copies().filter(|(role, _)| *role == Role::Active).map(|(_, task)| task)
    }
}

/// The group epoch, and the inputs whose change raises it: Kafka's `StreamsGroupMetadataValue`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GroupEpoch {
    pub(super) epoch: i32,
    pub(super) inputs: Inputs,
    /// Whom the group is charged to after a load.
    pub(super) owner: Owner,
}

/// What an assignment depends on besides the members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Inputs {
    /// Of the ids and partition counts of the topology's topics.
    pub(super) metadata_hash: i64,
    /// The topology's epoch if its topics are in order, and otherwise -1.
    pub(super) validated_topology_epoch: i32,
    pub(super) configs: Vec<(Str, Str)>,
}

/// Kafka's `StreamsGroupTopologyValue`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct StoredTopology {
    pub(super) topology: Arc<Topology>,
    /// See `description`.
    pub(super) description: Option<Bytes>,
}

/// One record of a group. `None` is a tombstone.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Change {
    GroupEpoch(Option<GroupEpoch>),
    TargetEpoch(Option<TargetEpoch>),
    Topology(Option<StoredTopology>),
    Member(Str, Option<Member>),
    Target(Str, Option<Tasks>),
    Current(Str, Option<Current>),
}

/// One group. A clone shares its maps. Only [`apply`](Self::apply) changes it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(in crate::coordinators::group) struct StreamsGroup {
    pub(super) group_epoch: Option<GroupEpoch>,
    pub(super) target_epoch: Option<TargetEpoch>,
    pub(super) stored: Option<StoredTopology>,
    pub(super) members: OrdMap<Str, Arc<Member>>,
    pub(super) targets: OrdMap<Str, Arc<Tasks>>,
    pub(super) currents: OrdMap<Str, Arc<Current>>,
    // Indexes.
    /// Member ids by instance id.
    pub(super) instances: OrdMap<Str, Str>,
    /// The active tasks that a member has or is revoking.
    pub(super) active: Counts<Task>,
    /// The sum of [`Self::endpoint_hash`] over the members.
    endpoints_hash: u64,
    pub(super) sizes: Sizes,
}

impl StreamsGroup {
    pub(super) fn epoch(&self) -> i32 {
        self.group_epoch.as_ref().map_or(INITIAL_EPOCH, |group| group.epoch)
    }

    pub(super) fn inputs(&self) -> Option<&Inputs> {
        self.group_epoch.as_ref().map(|group| &group.inputs)
    }

    pub(super) fn assignment_epoch(&self) -> i32 {
        self.target_epoch.map_or(INITIAL_EPOCH, |target| target.epoch)
    }

    pub(super) fn topology(&self) -> Option<&Arc<Topology>> {
        self.stored.as_ref().map(|stored| &stored.topology)
    }

    pub(super) fn description(&self) -> Option<&Bytes> {
        self.stored.as_ref()?.description.as_ref()
    }

    pub(super) fn current(&self, member: &str) -> &Current {
        self.currents.get(member).map_or(&UNASSIGNED, |current| current)
    }

    pub(super) fn target(&self, member: &str) -> &Tasks {
        self.targets.get(member).map_or(&NO_TARGET, |target| target)
    }

    pub(in crate::coordinators::group) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Identifies which endpoint serves which partitions. It is 0 without endpoints, never negative,
    /// and members only compare it for equality.
    ///
    /// Differs from Kafka, whose counter starts again after a failover and misses members that leave.
    pub(super) fn endpoint_epoch(&self) -> i32 {
        if self.endpoints_hash == 0 {
            return 0;
        }
        let topics = self.inputs().map_or(0, |inputs| inputs.metadata_hash).cast_unsigned();
        (((self.endpoints_hash ^ topics) >> 33) as i32).max(1)
    }

    fn endpoint_hash(&self, id: &str) -> u64 {
        let Some(endpoint) = self.members.get(id).and_then(|it| it.endpoint.as_ref()) else {
            return 0;
        };
        // If another release hashes differently, each member receives the endpoints once more.
        let mut hasher = DefaultHasher::new();
        endpoint.hash(&mut hasher);
        self.current(id).assigned.keys().for_each(|copy| copy.hash(&mut hasher));
        hasher.finish()
    }

    /// Kafka's name for the group's state.
    pub(super) fn state(&self) -> &'static str {
        let epoch = self.assignment_epoch();
        let validated = self.inputs().map(|inputs| inputs.validated_topology_epoch);
        let is_reconciled = |it: &Current| it.progress == Progress::Stable && it.epoch == epoch;
        if self.is_empty() {
            "Empty"
        } else if self.topology().is_none_or(|topology| Some(topology.epoch()) != validated) {
            "NotReady"
        } else if self.epoch() > epoch {
            "Assigning"
        } else if self.members.keys().all(|id| is_reconciled(self.current(id))) {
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
            Change::Topology(stored) => self.stored = stored,
            Change::Target(id, target) => drop(set(&mut self.targets, &id, target.map(Arc::new))),
            Change::Member(id, member) => self.rehash(&id, |it| it.set_member(&id, member)),
            Change::Current(id, current) => self.rehash(&id, |it| it.set_current(&id, current)),
        }
    }

    fn rehash(&mut self, id: &str, change: impl FnOnce(&mut Self)) {
        let others = self.endpoints_hash.wrapping_sub(self.endpoint_hash(id));
        change(self);
        self.endpoints_hash = others.wrapping_add(self.endpoint_hash(id));
    }

    fn set_member(&mut self, id: &Str, member: Option<Member>) {
        let instance = member.as_ref().and_then(|member| member.instance.clone());
        let before = set(&mut self.members, id, member.map(Arc::new));
        if let Some(former) = before.as_ref().and_then(|before| before.instance.as_ref())
            && self.instances.get(former) == Some(id)
        {
            self.instances.remove(former);
        }
        if let Some(instance) = instance {
            self.instances.insert(instance, id.clone());
        }
    }

    fn set_current(&mut self, id: &Str, current: Option<Current>) {
        let current = current.map(Arc::new);
        let before = set(&mut self.currents, id, current.clone());
        let before = before.as_deref().unwrap_or(&UNASSIGNED);
        let after = current.as_deref().unwrap_or(&UNASSIGNED);
        // Most of these records only advance the epoch.
        if !before.active().eq(after.active()) {
            before.active().for_each(|task| count(&mut self.active, task, false));
            after.active().for_each(|task| count(&mut self.active, task, true));
        }
    }

    fn has_records(&self) -> bool {
        self.group_epoch.is_some()
            || self.target_epoch.is_some()
            || self.stored.is_some()
            || !(self.members.is_empty() && self.targets.is_empty() && self.currents.is_empty())
    }
}

/// The Streams groups of a shard. A group exists while it has a record that is not a tombstone.
#[derive(Debug, Clone, Default, PartialEq)]
pub(in crate::coordinators::group) struct StreamsGroups(OrdMap<Str, Arc<StreamsGroup>>);

impl StreamsGroups {
    pub(in crate::coordinators::group) fn get(&self, id: &str) -> Option<&Arc<StreamsGroup>> {
        self.0.get(id)
    }

    pub(super) fn entry(&self, id: &str) -> Option<(&Str, &Arc<StreamsGroup>)> {
        self.0.get_key_value(id)
    }

    pub(in crate::coordinators::group) fn iter(
        &self,
    ) -> impl Iterator<Item = (&Str, &Arc<StreamsGroup>)> {
        self.0.iter()
    }

    pub(super) fn store(&mut self, id: &Str, group: Arc<StreamsGroup>) {
        set(&mut self.0, id, group.has_records().then_some(group));
    }

    /// Applies a record if it belongs to a Streams group.
    pub(in crate::coordinators::group) fn replay(
        &mut self,
        record: &Record,
    ) -> Result<(), ReplayError> {
        if let Some((id, change)) = Change::decode(record)? {
            let mut group = self.0.remove(&id).unwrap_or_default();
            Arc::make_mut(&mut group).apply(change);
            self.store(&id, group);
        }
        Ok(())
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
