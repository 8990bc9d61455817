//! The steps of an update that only share groups have.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::TopicId;
use ottla_metadata::MetadataImage;

use super::{
    assignor::{self, Subscriber},
    partitions::{Partitions, UNSET_OFFSET},
    state::{Change, Current, Share, ShareGroup},
};
use crate::{
    coordinator::Effects,
    group::{
        GroupShard, Rejection, Str,
        assignor::Assignment,
        managed::{self, metadata_hash},
        shard::{Continuation, Step},
        types::ManagedGroup,
    },
};

pub(super) type Update = managed::Update<Share>;

impl Update {
    /// Stores a list with new work for the share coordinator, under a new state epoch.
    pub(super) fn start_work(&mut self, mut partitions: Partitions, min_epoch: i32) {
        if partitions != *self.group.partitions() {
            partitions.state_epoch = partitions.state_epoch.saturating_add(1).max(min_epoch);
            self.push(Change::Detail(Some(partitions)));
            self.flags.starts_work = true;
        }
    }

    /// Starts to initialize the subscribed partitions that the group does not have.
    pub(super) fn add_partitions(&mut self, image: &MetadataImage, min_epoch: i32) {
        let before = self.group.partitions();
        let mut partitions = None;
        for topic in self.group.details.topics.keys().filter_map(|name| image.topic_by_name(name)) {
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
        let metadata_hash = metadata_hash(&group.details.topics, image);
        if is_needed
            || metadata_hash != group.inputs().copied().unwrap_or(0)
            || (group.assignment_epoch() >= group.epoch() && group.has_unassigned(image))
        {
            self.raise_epoch(metadata_hash);
        }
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

    /// Runs the assignor, and returns a target for each member.
    pub(super) fn run_assignor(&self, image: &MetadataImage) -> Vec<Assignment> {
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
        assignor::assign(&members.collect::<Vec<_>>(), &self.assignable(image))
    }
}

impl GroupShard {
    /// Starts an update of a share group. Returns `None` if no group has this ID.
    pub(super) fn open_share_group(&self, id: &str) -> Result<Option<Update>, Rejection> {
        match self.decided.shares.begin_update(id) {
            None if self.decided.names(id) => Err(self.no_such_group::<Share>(id)),
            update => Ok(update),
        }
    }

    /// Makes the update the decided state and appends its records in one batch.
    pub(super) fn write_share_update(&mut self, update: Update, out: &mut Effects<Self>) {
        if update.records.is_empty() {
            return;
        }
        let is_charged = !update.group.is_empty() || !update.group.partitions().is_empty();
        let (id, starts_work) = (update.id.clone(), update.flags.starts_work);
        self.environment.up_to_date.remove(&id);
        self.write_records(update, is_charged, out);
        if starts_work {
            out.then(Continuation(Step::ShareWork(id)));
        }
    }
}
