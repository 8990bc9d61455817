//! The share partitions of a group: Kafka's `ShareGroupStatePartitionMetadataValue`.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::error::ResponseError;
use ottla_core::base::TopicId;

use crate::group::{Str, assignor::Assignment};

/// The start offset that leaves the choice to `share.auto.offset.reset`.
pub(super) const UNSET_OFFSET: i64 = -1;

/// The start offset that keeps the state if it exists, and is otherwise [`UNSET_OFFSET`].
pub const KEPT_OFFSET: i64 = -2;

const TOPIC_BYTES: usize = 384;
const PARTITION_BYTES: usize = 48;

/// See the module. A topic can be in both maps: its deletion then comes first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Partitions {
    /// The epoch of the operations that are sent to the share coordinator. Each new one raises it.
    pub(super) state_epoch: i32,
    pub(super) topics: BTreeMap<TopicId, Topic>,
    pub(super) deleting: BTreeMap<TopicId, Deleting>,
}

/// The share partitions of one topic. Each is in one of the two collections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Topic {
    pub(super) name: Str,
    /// With their start offsets.
    pub(super) initializing: BTreeMap<i32, i64>,
    pub(super) initialized: BTreeSet<i32>,
}

/// A topic whose share partitions are being deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Deleting {
    pub(super) name: Str,
    /// Covers every partition that the group had. A new coordinator's image may have fewer.
    pub(super) partition_count: i32,
}

impl Topic {
    pub(super) fn contains(&self, partition: i32) -> bool {
        self.initialized.contains(&partition) || self.initializing.contains_key(&partition)
    }
}

impl Partitions {
    pub(super) const NONE: Self =
        Self { state_epoch: 0, topics: BTreeMap::new(), deleting: BTreeMap::new() };

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.deleting.is_empty()
    }

    pub(super) fn has_work(&self) -> bool {
        !self.deleting.is_empty() || self.topics.values().any(|it| !it.initializing.is_empty())
    }

    pub(super) fn names(&self) -> impl Iterator<Item = (TopicId, &str)> {
        self.topics.iter().map(|(id, topic)| (*id, &*topic.name))
    }

    pub(super) fn initialized(&self) -> Assignment {
        let topics = self.topics.iter().filter(|(_, topic)| !topic.initialized.is_empty());
        topics.map(|(id, topic)| (*id, topic.initialized.clone())).collect()
    }

    pub(super) fn bytes(&self) -> usize {
        let topics = self.topics.values().map(|topic| {
            let partitions = topic.initializing.len() + topic.initialized.len();
            TOPIC_BYTES + topic.name.len() + PARTITION_BYTES * partitions
        });
        topics.chain(self.deleting.values().map(|topic| TOPIC_BYTES + topic.name.len())).sum()
    }

    /// Lists a partition to be created or reset. It is not assigned until that is done.
    pub(super) fn initialize(&mut self, id: TopicId, name: &Str, partition: i32, offset: i64) {
        let new = || Topic { name: name.clone(), ..Topic::default() };
        let topic = self.topics.entry(id).or_insert_with(new);
        topic.initialized.remove(&partition);
        topic.initializing.insert(partition, offset);
    }

    /// Lists a topic's partitions to be deleted. Returns false if the group has none.
    pub(super) fn delete(&mut self, id: TopicId) -> bool {
        if let Some(Topic { name, initializing, initialized }) = self.topics.remove(&id) {
            let last = initialized.last().max(initializing.keys().next_back());
            let deleting = self.deleting.entry(id).or_default();
            deleting.name = name;
            deleting.partition_count = deleting.partition_count.max(last.map_or(0, |it| it + 1));
        }
        self.deleting.contains_key(&id)
    }
}

/// The work of a group that the share coordinator has not done yet. It is retried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unfinished {
    pub(super) partitions: Partitions,
    /// The errors of the last attempt.
    pub(super) errors: BTreeMap<(TopicId, i32), ResponseError>,
}

impl Unfinished {
    /// Why a partition is not initialized yet. `None` if it is.
    pub fn initialization(&self, topic: TopicId, partition: i32) -> Option<ResponseError> {
        self.partitions.topics.get(&topic)?.initializing.get(&partition)?;
        let error = self.errors.get(&(topic, partition)).copied();
        Some(error.unwrap_or(ResponseError::CoordinatorNotAvailable))
    }

    /// Why a topic's share partitions are not deleted yet. `None` if they are.
    pub fn deletion(&self, topic: TopicId) -> Option<ResponseError> {
        self.partitions.deleting.get(&topic)?;
        let first = self.errors.range((topic, 0)..=(topic, i32::MAX)).next();
        Some(first.map_or(ResponseError::CoordinatorNotAvailable, |(_, error)| *error))
    }
}
