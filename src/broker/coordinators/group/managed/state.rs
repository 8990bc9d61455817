//! Groups as the fold of their records. Each record key has its own slot, and the indexes are counts.

use std::sync::Arc;

use imbl::OrdMap;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use ottla_limits::budget::Owner;

use super::{GroupKind, INITIAL_EPOCH, Update, size::MEMBER_MIN_BYTES};
use crate::{
    coordinator::{Now, Record, ReplayError},
    group::{
        GroupSummary, Str,
        types::{GroupType, ManagedGroup},
        wire,
    },
};

/// The group epoch, and the inputs whose change raises it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupEpoch<I> {
    pub(crate) epoch: i32,
    pub(crate) inputs: I,
    /// Whom the group is charged to after a load.
    pub(crate) owner: Owner,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TargetEpoch {
    pub(crate) epoch: i32,
    /// When the target was computed. 0 allows the next computation immediately.
    pub(crate) timestamp_ms: i64,
}

impl TargetEpoch {
    /// Whether the next target must wait. A clock that was set back does not stall the group.
    pub(super) fn is_recent(self, interval_ms: i32, now: Now) -> bool {
        let age_ms = now.wall_ms.abs_diff(self.timestamp_ms);
        self.timestamp_ms != 0 && age_ms < u64::from(interval_ms.unsigned_abs())
    }
}

/// One record of a group. `None` is a tombstone.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Change<K: GroupKind> {
    GroupEpoch(Option<GroupEpoch<K::Inputs>>),
    TargetEpoch(Option<TargetEpoch>),
    Member(Str, Option<K::Member>),
    Target(Str, Option<K::Target>),
    Current(Str, Option<K::Current>),
    Detail(K::Detail),
}

/// A multiset.
pub(crate) type Counts<T> = OrdMap<T, usize>;

pub(crate) fn count<T: Ord + Clone>(counts: &mut Counts<T>, key: &T, is_added: bool) {
    let before = counts.get(key).copied().unwrap_or(0);
    match if is_added { before + 1 } else { before.saturating_sub(1) } {
        0 => counts.remove(key),
        after => counts.insert(key.clone(), after),
    };
}

/// One group. A clone shares its maps. Only [`apply`](Self::apply) changes it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Group<K: GroupKind> {
    pub(crate) group_epoch: Option<GroupEpoch<K::Inputs>>,
    pub(crate) target_epoch: Option<TargetEpoch>,
    pub(crate) members: OrdMap<Str, Arc<K::Member>>,
    pub(crate) targets: OrdMap<Str, Arc<K::Target>>,
    pub(crate) currents: OrdMap<Str, Arc<K::Current>>,
    /// Member IDs by instance ID.
    pub(crate) instances: OrdMap<Str, Str>,
    pub(crate) details: K,
    sizes: Sizes,
}

/// The sizes of a group's records, by type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Sizes {
    members: usize,
    targets: usize,
    currents: usize,
}

impl<K: GroupKind> Default for Group<K> {
    fn default() -> Self {
        Self {
            group_epoch: None,
            target_epoch: None,
            members: OrdMap::new(),
            targets: OrdMap::new(),
            currents: OrdMap::new(),
            instances: OrdMap::new(),
            details: K::default(),
            sizes: Sizes::default(),
        }
    }
}

impl<K: GroupKind> Group<K> {
    pub(crate) fn epoch(&self) -> i32 {
        self.group_epoch.as_ref().map_or(INITIAL_EPOCH, |group| group.epoch)
    }

    /// The inputs of the group epoch, if it has a record.
    pub(crate) fn inputs(&self) -> Option<&K::Inputs> {
        self.group_epoch.as_ref().map(|group| &group.inputs)
    }

    pub(crate) fn owner(&self) -> Owner {
        self.group_epoch.as_ref().map_or(Owner::UNKNOWN, |group| group.owner)
    }

    pub(crate) fn assignment_epoch(&self) -> i32 {
        self.target_epoch.map_or(INITIAL_EPOCH, |target| target.epoch)
    }

    pub(crate) fn current(&self, member: &str) -> &K::Current {
        self.currents.get(member).map_or(K::unassigned(), |current| &**current)
    }

    pub(crate) fn target(&self, member: &str) -> &K::Target {
        self.targets.get(member).map_or(K::no_target(), |target| &**target)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(crate) fn state(&self) -> &'static str {
        K::state(self)
    }

    pub(crate) fn bytes(&self) -> u64 {
        K::bytes(self) as u64
    }

    /// The memory of the members, their assignments and `subscription_bytes`. A target includes the
    /// cost of the current assignment that it becomes, so reconciliation needs no admission.
    pub(crate) fn members_bytes(&self, subscription_bytes: usize) -> usize {
        let Sizes { members, targets, currents } = self.sizes;
        let used = members + subscription_bytes + targets.max(currents);
        used.max(MEMBER_MIN_BYTES * self.members.len())
    }

    pub(super) fn apply(&mut self, change: Change<K>) {
        match change {
            Change::GroupEpoch(epoch) => self.group_epoch = epoch,
            Change::TargetEpoch(epoch) => self.target_epoch = epoch,
            Change::Member(id, member) => self.set_member(&id, member),
            Change::Target(id, target) => {
                replace(&mut self.targets, &mut self.sizes.targets, &id, target, K::target_bytes);
            }
            Change::Current(id, current) => self.set_current(&id, current),
            Change::Detail(detail) => self.details.apply(detail),
        }
    }

    fn set_member(&mut self, id: &Str, member: Option<K::Member>) {
        let Self { members, currents, instances, details, sizes, .. } = self;
        let current = currents.get(id).map_or(K::unassigned(), |current| &**current);
        if let Some(before) = replace(members, &mut sizes.members, id, member, K::member_bytes) {
            if let Some(instance) = K::instance(&before)
                && instances.get(instance) == Some(id)
            {
                instances.remove(instance);
            }
            details.index_member(&before, current, false);
        }
        if let Some(after) = members.get(id) {
            if let Some(instance) = K::instance(after) {
                instances.insert(instance.clone(), id.clone());
            }
            details.index_member(after, current, true);
        }
    }

    fn set_current(&mut self, id: &Str, current: Option<K::Current>) {
        let Self { members, currents, details, sizes, .. } = self;
        let before = replace(currents, &mut sizes.currents, id, current, K::current_bytes);
        let after = currents.get(id).map_or(K::unassigned(), |current| &**current);
        let member = members.get(id).map(|member| &**member);
        details.index_current(member, before.as_deref().unwrap_or(K::unassigned()), after);
    }

    fn has_records(&self) -> bool {
        self.group_epoch.is_some()
            || self.target_epoch.is_some()
            || self.details.has_records()
            || !(self.members.is_empty() && self.targets.is_empty() && self.currents.is_empty())
    }
}

/// Sets or removes an entry of `map`, and keeps `total` at the sum of the entries' sizes. Returns the
/// previous value.
pub(crate) fn replace<V>(
    map: &mut OrdMap<Str, Arc<V>>,
    total: &mut usize,
    id: &Str,
    value: Option<V>,
    bytes: fn(&str, &V) -> usize,
) -> Option<Arc<V>> {
    *total += value.as_ref().map_or(0, |new| bytes(id, new));
    let before = match value {
        Some(value) => map.insert(id.clone(), Arc::new(value)),
        None => map.remove(id),
    };
    *total -= before.as_deref().map_or(0, |old| bytes(id, old));
    before
}

impl<K: GroupKind> ManagedGroup for Group<K> {
    fn group_type(&self) -> GroupType {
        K::TYPE
    }

    fn is_empty(&self) -> bool {
        Self::is_empty(self)
    }

    fn is_subscribed_to(&self, topic: &str) -> bool {
        K::is_subscribed_to(self, topic)
    }

    fn owner(&self) -> Owner {
        Self::owner(self)
    }

    fn bytes(&self) -> u64 {
        Self::bytes(self)
    }

    fn summary(&self, id: &Str) -> GroupSummary {
        let (members, epoch) = (self.members.len(), self.epoch());
        GroupSummary { id: id.clone(), protocol: K::NAME, state: self.state(), members, epoch }
    }

    fn list(&self, id: &str) -> ListedGroup {
        ListedGroup::default()
            .with_group_id(wire(id).into())
            .with_protocol_type(wire(K::NAME))
            .with_group_state(wire(self.state()))
            .with_group_type(wire(K::NAME))
    }
}

/// A shard's groups of one type. A group exists while it has a record that is not a tombstone.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Groups<K: GroupKind>(OrdMap<Str, Arc<Group<K>>>);

impl<K: GroupKind> Groups<K> {
    pub(crate) fn get(&self, id: &str) -> Option<&Arc<Group<K>>> {
        self.0.get(id)
    }

    pub(crate) fn contains(&self, id: &str) -> bool {
        self.0.contains_key(id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Str, &Arc<Group<K>>)> {
        self.0.iter()
    }

    /// Starts an update of an existing group.
    pub(crate) fn begin_update(&self, id: &str) -> Option<Update<K>> {
        let (id, group) = self.0.get_key_value(id)?;
        Some(Update::new(id.clone(), Arc::clone(group)))
    }

    /// Whether `other` has the same metadata and current assignment for a member of an existing group.
    pub(crate) fn agrees_on(&self, other: &Self, group: &str, member: &str) -> bool {
        self.get(group).zip(other.get(group)).is_some_and(|(own, other)| {
            Arc::ptr_eq(own, other)
                || (own.members.get(member) == other.members.get(member)
                    && own.currents.get(member) == other.currents.get(member))
        })
    }

    /// Applies a record of the log. Ignores other types of records.
    pub(crate) fn replay(&mut self, record: &Record) -> Result<(), ReplayError> {
        if let Some((id, change)) = K::decode(record)? {
            self.apply(&id, change);
        }
        Ok(())
    }

    pub(crate) fn apply(&mut self, id: &Str, change: Change<K>) {
        let mut group = self.0.remove(id).unwrap_or_default();
        Arc::make_mut(&mut group).apply(change);
        self.store(id, group);
    }

    pub(super) fn store(&mut self, id: &Str, group: Arc<Group<K>>) {
        if group.has_records() {
            self.0.insert(id.clone(), group);
        } else {
            self.0.remove(id);
        }
    }
}
