//! Resets and deletes share partitions: for administrators, with their group, or with their topic.

use std::{collections::BTreeSet, sync::Arc};

use kafka_protocol::{error::ResponseError, messages::TopicName};
use ottla_core::base::{PartitionIndex, TopicId};

use super::{
    partitions::UNSET_OFFSET,
    request::StartOffset,
    state::{Change, RETIRED_ID, Share},
    update::Update,
};
use crate::{
    coordinator::{Effects, Now},
    group::{GroupShard, Rejection, Str, classic::join::MAX_NAME_BYTES},
};

impl Rejection {
    /// With Kafka's message for this code.
    pub fn unknown_partition() -> Self {
        let message = "This server does not host this topic-partition.";
        Self::new(ResponseError::UnknownTopicOrPartition, message)
    }
}

fn check_empty(update: &Update) -> Result<(), Rejection> {
    if update.group.is_empty() {
        return Ok(());
    }
    Err(Rejection::new(ResponseError::NonEmptyGroup, "The group is not empty."))
}

impl GroupShard {
    pub(crate) fn alter_share_offsets(
        &mut self,
        id: &str,
        offsets: &[StartOffset],
        now: Now,
        out: &mut Effects<Self>,
    ) -> Result<Vec<Result<(), Rejection>>, Rejection> {
        if id.len() > MAX_NAME_BYTES {
            let message = "The group id is longer than 32000 bytes.";
            return Err(Rejection::new(ResponseError::InvalidGroupId, message));
        }
        let new = || Update::new(id.into(), Arc::default());
        let mut update = self.open_share_group(id)?.unwrap_or_else(new);
        check_empty(&update)?;
        let mut partitions = update.group.partitions().clone();
        let results = offsets.iter().map(|&StartOffset { topic, partition, offset }| {
            let topic = self.topics.image.topic(topic);
            let topic = topic.filter(|topic| topic.partition(PartitionIndex(partition)).is_some());
            let topic = topic.ok_or_else(Rejection::unknown_partition)?;
            if offset < UNSET_OFFSET {
                // Differs from Kafka, which stores it.
                let message = "The start offset must be at least 0, or -1 to apply \
                               share.auto.offset.reset.";
                return Err(Rejection::new(ResponseError::InvalidRequest, message));
            }
            partitions.initialize(topic.id, &topic.name, partition, offset);
            Ok(())
        });
        let results = results.collect();
        update.start_work(partitions, self.decided.shares.min_epoch(now));
        if !update.records.is_empty() {
            self.accounts.admit_managed_group(id, update.group.bytes())?;
        }
        self.write_share_update(update, out);
        Ok(results)
    }

    pub(crate) fn delete_share_offsets(
        &mut self,
        id: &str,
        topics: &[TopicName],
        now: Now,
        out: &mut Effects<Self>,
    ) -> Result<Vec<Result<TopicId, Rejection>>, Rejection> {
        let mut update =
            self.open_share_group(id)?.ok_or_else(|| self.no_such_group::<Share>(id))?;
        check_empty(&update)?;
        let mut partitions = update.group.partitions().clone();
        let results = topics.iter().map(|name| {
            let topic = self.topics.image.topic_by_name(name);
            let topic = topic.ok_or_else(Rejection::unknown_partition)?.id;
            if partitions.delete(topic) {
                return Ok(topic);
            }
            let message = "There is no offset information to delete.";
            Err(Rejection::new(ResponseError::UnknownTopicOrPartition, message))
        });
        let results = results.collect();
        update.start_work(partitions, self.decided.shares.min_epoch(now));
        self.write_share_update(update, out);
        Ok(results)
    }

    /// Deletes an empty share group. If it has share partitions, this only starts their deletion
    /// and fails with `CoordinatorLoadInProgress`; the caller awaits that work and tries again.
    pub(crate) fn delete_share_group(
        &mut self,
        id: &str,
        now: Now,
        out: &mut Effects<Self>,
    ) -> Result<(), ResponseError> {
        let mut update =
            self.open_share_group(id).ok().flatten().ok_or(ResponseError::GroupIdNotFound)?;
        let group = Arc::clone(&update.group);
        let mut partitions = group.partitions().clone();
        let result = if partitions.is_empty() {
            if partitions.state_epoch > self.decided.shares.retired_epoch {
                let (id, retired) = (Str::from(RETIRED_ID), Change::Detail(Some(partitions)));
                update.records.push(retired.encode(&id));
                self.decided.shares.apply(&id, retired);
            }
            update.delete_assignments();
            update.push(Change::Detail(None));
            update.push(Change::GroupEpoch(None));
            Ok(())
        } else {
            for topic in group.partitions().topics.keys() {
                partitions.delete(*topic);
            }
            update.start_work(partitions, self.decided.shares.min_epoch(now));
            Err(ResponseError::CoordinatorLoadInProgress)
        };
        self.write_share_update(update, out);
        self.charge_group(id);
        result
    }

    /// Forgets the share partitions of deleted topics with these names. The share coordinator
    /// deletes their state itself. The shard's image must be current.
    pub(crate) fn forget_share_topics(&mut self, names: &BTreeSet<&str>, out: &mut Effects<Self>) {
        let image = Arc::clone(&self.topics.image);
        let is_gone = |id: TopicId, name: &str| names.contains(name) && image.topic(id).is_none();
        for (id, group) in self.decided.shares.clone().iter() {
            if group.partitions().names().any(|(id, name)| is_gone(id, name)) {
                let mut partitions = group.partitions().clone();
                partitions.topics.retain(|id, topic| !is_gone(*id, &topic.name));
                let mut update = Update::new(id.clone(), Arc::clone(group));
                update.push(Change::Detail(Some(partitions)));
                self.write_share_update(update, out);
                self.charge_group(id);
            }
        }
    }
}
