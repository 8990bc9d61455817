//! The changes that one request or timeout makes to a share group.
//!
//! An [`Update`] applies its records to a copy-on-write view of the group. Dropping it changes
//! nothing; [`GroupShard::write_share_update`] writes it as one batch.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    assignor::{self, Subscriber},
    partitions::{Partitions, UNSET_OFFSET},
    state::{Change, Current, ShareGroup},
};
use crate::{
    base::TopicId,
    coordinator::{Effects, Now, Record},
    group::{
        GroupShard, Rejection, Str,
        assignor::Assignment,
        consumer::{GroupEpoch, TargetEpoch, metadata_hash},
        shard::{Checkpoint, Continuation, Step},
        types::ManagedGroup,
    },
    metadata::MetadataImage,
};

/// See the module.
pub(super) struct Update {
    pub(super) id: Str,
    pub(super) group: Arc<ShareGroup>,
    pub(super) records: Vec<Record>,
    /// Whether the commit starts an attempt at the group's work.
    starts_work: bool,
}

impl Update {
    pub(super) const fn new(id: Str, group: Arc<ShareGroup>) -> Self {
        Self { id, group, records: vec![], starts_work: false }
    }

    pub(super) fn push(&mut self, change: Change) {
        self.records.push(change.encode(&self.id));
        Arc::make_mut(&mut self.group).apply(change);
    }

    /// Stores a list with new work for the share coordinator, under a new state epoch.
    pub(super) fn start_work(&mut self, mut partitions: Partitions, min_epoch: i32) {
        if partitions != *self.group.partitions() {
            partitions.state_epoch = partitions.state_epoch.saturating_add(1).max(min_epoch);
            self.push(Change::Partitions(Some(partitions)));
            self.starts_work = true;
        }
    }

    /// Starts to initialize the subscribed partitions that the group does not have.
    pub(super) fn add_partitions(&mut self, image: &MetadataImage, min_epoch: i32) {
        let before = self.group.partitions();
        let mut partitions = None;
        for topic in self.group.topics.keys().filter_map(|name| image.topic_by_name(name)) {
            let known = before.topics.get(&topic.id);
            // With `latest`, a partition that is added to a consumed topic would lose the records
            // that are written before its first fetch.
            let offset = if known.is_some() { 0 } else { UNSET_OFFSET };
            for index in 0..topic.next_partition().0 {
                if !known.is_some_and(|known| known.contains(index)) {
                    let partitions = partitions.get_or_insert_with(|| before.clone());
                    partitions.initialize(topic.id, &topic.name, index, offset);
                }
            }
        }
        if let Some(partitions) = partitions {
            self.start_work(partitions, min_epoch);
        }
    }

    /// Raises the group epoch if `is_needed`, if the subscribed topics have changed, or if the
    /// latest target lacks an initialized partition.
    pub(super) fn update_epoch(&mut self, is_needed: bool, image: &MetadataImage) {
        let group = &self.group;
        let metadata_hash = metadata_hash(&group.topics, image);
        if is_needed
            || metadata_hash != group.stored_hash()
            || (group.assignment_epoch() >= group.epoch() && group.has_unassigned(image))
        {
            let (epoch, owner) = (group.epoch().saturating_add(1), group.owner());
            self.push(Change::GroupEpoch(Some(GroupEpoch { epoch, metadata_hash, owner })));
        }
    }

    /// Computes the target of the group epoch, unless it exists or the last one is too recent.
    pub(super) fn update_target(&mut self, image: &MetadataImage, interval_ms: i32, now: Now) {
        let epoch = self.group.epoch();
        let is_too_soon = self.group.target_epoch.is_some_and(|it| it.is_recent(interval_ms, now));
        if self.group.assignment_epoch() >= epoch || is_too_soon {
            return;
        }
        for change in self.group.changed_targets(image) {
            self.push(change);
        }
        self.push(Change::TargetEpoch(Some(TargetEpoch { epoch, timestamp_ms: now.wall_ms })));
    }

    /// Gives a member its target, without the topics that it no longer subscribes to.
    pub(super) fn reconcile(&mut self, id: &Str, has_new_topics: bool, image: &MetadataImage) {
        let (before, epoch) = (self.group.current(id), self.group.assignment_epoch());
        if before.epoch == epoch && !has_new_topics {
            return;
        }
        let topics = &self.group.members[id].topics;
        let mut assigned = self.group.target(id).clone();
        assigned.retain(|id, _| image.topic(*id).is_some_and(|it| topics.contains(&it.name)));
        let previous_epoch =
            if before.epoch == epoch { before.previous_epoch } else { before.epoch };
        let current = Current { epoch, previous_epoch, assigned };
        if current != *before {
            self.push(Change::Current(id.clone(), Some(current)));
        }
    }
}

impl ShareGroup {
    /// The initialized partitions of the subscribed topics.
    fn assignable(&self, image: &MetadataImage) -> Assignment {
        let mut topics = self.partitions().initialized();
        topics.retain(|id, _| image.topic(*id).is_some_and(|it| self.is_subscribed_to(&it.name)));
        topics
    }

    fn has_unassigned(&self, image: &MetadataImage) -> bool {
        let mut unassigned = self.assignable(image);
        for (topic, partitions) in self.targets.values().flat_map(|target| target.iter()) {
            if let Some(unassigned) = unassigned.get_mut(topic) {
                for partition in partitions {
                    unassigned.remove(partition);
                }
            }
        }
        unassigned.values().any(|partitions| !partitions.is_empty())
    }

    /// Runs the assignor, and returns a record for each member whose target changes.
    fn changed_targets(&self, image: &MetadataImage) -> Vec<Change> {
        // Members usually share one subscription, so each distinct one is resolved once.
        let mut subscriptions = BTreeMap::<_, BTreeSet<TopicId>>::new();
        for member in self.members.values() {
            subscriptions.entry(&member.topics).or_insert_with(|| {
                member
                    .topics
                    .iter()
                    .filter_map(|name| Some(image.topic_by_name(name)?.id))
                    .collect()
            });
        }
        let members = self.members.iter().map(|(id, member)| Subscriber {
            topics: &subscriptions[&member.topics],
            current: self.target(id),
        });
        let targets = assignor::assign(&members.collect::<Vec<_>>(), &self.assignable(image));
        let targets = self.members.keys().zip(targets);
        targets
            .filter(|(id, target)| self.targets.get(*id).is_none_or(|before| **before != *target))
            .map(|(id, target)| Change::Target(id.clone(), Some(target)))
            .collect()
    }
}

impl GroupShard {
    /// Starts an update of a share group. Returns `None` if no group has this ID.
    pub(super) fn open_share_group(&self, id: &str) -> Result<Option<Update>, Rejection> {
        match self.decided.shares.entry(id) {
            Some((id, group)) => Ok(Some(Update::new(id.clone(), Arc::clone(group)))),
            None if self.decided.names(id) => Err(self.not_a_share_group(id)),
            None => Ok(None),
        }
    }

    pub(super) fn not_a_share_group(&self, id: &str) -> Rejection {
        let is_other = self.decided.names(id) && self.decided.shares.get(id).is_none();
        let problem = if is_other { "is not a share group" } else { "not found" };
        Rejection::no_group(format!("Group {id} {problem}."))
    }

    /// Makes the update the decided state and appends its records in one batch.
    pub(super) fn write_share_update(&mut self, mut update: Update, out: &mut Effects<Self>) {
        if update.records.is_empty() {
            return;
        }
        if (!update.group.is_empty() || !update.group.partitions().is_empty())
            && let Some(owner) = self.accounts.owner_to_store(&update.id)
            && owner != update.group.owner()
        {
            let (epoch, metadata_hash) = (update.group.epoch(), update.group.stored_hash());
            update.push(Change::GroupEpoch(Some(GroupEpoch { epoch, metadata_hash, owner })));
        }
        let Update { id, group, records, starts_work } = update;
        self.environment.up_to_date.remove(&id);
        self.decided.shares.store(&id, group);
        out.write(records, Checkpoint(self.decided.clone()));
        if starts_work {
            out.then(Continuation(Step::ShareWork(id)));
        }
    }
}
