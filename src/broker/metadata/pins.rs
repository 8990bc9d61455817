//! Pinned partitions: those whose replicas a user chose, and the balancer therefore leaves in place.
//!
//! Invariants:
//! - A pin belongs to a partition that exists.
//! - A pin has previous replicas only during a reassignment, and all of them are still replicas.

use ottla_core::base::{NodeId, PartitionIndex, TopicId, TopicPartition};

use crate::{MetadataDelta, MetadataImage, Partition, records::PinRecord};

/// The pin of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pin {
    /// The pinned replicas that a cancellation of the running reassignment restores. Empty if no
    /// reassignment is running, or if it created the pin, which a cancellation then removes.
    pub previous_replicas: Box<[NodeId]>,
}

impl Pin {
    /// Whether the invariants hold for this pin of `partition`.
    pub(super) fn is_valid_for(&self, partition: &Partition) -> bool {
        let is_kept = |node: &NodeId| {
            partition.replicas.contains(node) && !partition.adding_replicas.contains(node)
        };
        self.previous_replicas.iter().all(|node| partition.is_reassigning() && is_kept(node))
    }
}

impl PinRecord {
    /// Sets the pin of one partition, or removes it.
    pub fn new(at: TopicPartition, pin: Option<&Pin>) -> Self {
        let previous = pin.into_iter().flat_map(|pin| &pin.previous_replicas);
        Self {
            topic_id: at.topic.into(),
            partition_ids: vec![at.partition.0],
            pinned: pin.is_some(),
            previous_replicas: previous.map(|node| node.0).collect(),
        }
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = TopicPartition> {
        let topic = self.topic_id.into();
        let indexes = self.partition_ids.iter().copied().map(PartitionIndex);
        indexes.map(move |partition| TopicPartition { topic, partition })
    }
}

impl MetadataImage {
    pub fn pin(&self, at: TopicPartition) -> Option<&Pin> {
        self.pins.get(&at)
    }

    pub fn is_pinned(&self, at: TopicPartition) -> bool {
        self.pins.contains_key(&at)
    }
}

impl MetadataDelta {
    pub(super) fn set_pins(&mut self, record: &PinRecord) {
        let previous_replicas = record.previous_replicas.iter().copied().map(NodeId).collect();
        let pin = Pin { previous_replicas };
        for at in record.partitions() {
            let exists = self.after.partition(at).is_some();
            assert!(exists, "topic {} has no partition {} to pin", at.topic, at.partition);
            if record.pinned {
                self.after.pins.insert(at, pin.clone());
            } else {
                self.after.pins.remove(&at);
            }
            self.pins.insert(at);
        }
    }

    /// Drops the previous replicas when a reassignment ends. Any ISR change or election can end it,
    /// so this follows from the partition change instead of from a record of its own.
    pub(super) fn forget_previous_replicas(&mut self, at: TopicPartition) {
        if self.after.pin(at).is_some_and(|pin| !pin.previous_replicas.is_empty()) {
            self.after.pins.insert(at, Pin::default());
            self.pins.insert(at);
        }
    }

    pub(super) fn remove_pins_of(&mut self, topic: TopicId) {
        let at = |index| TopicPartition { topic, partition: PartitionIndex(index) };
        let pins = self.after.pins.range(at(0)..=at(i32::MAX));
        for at in pins.map(|(at, _)| *at).collect::<Vec<_>>() {
            self.after.pins.remove(&at);
            self.pins.insert(at);
        }
    }
}
