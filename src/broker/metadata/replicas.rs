//! What applies to a topic that states no replication factor or no `min.insync.replicas`.
//!
//! Leaders and the controller must agree on the minimum (KIP-966), so it follows from the metadata
//! alone. The default changes only with a partition's assignment, and the record that changes the
//! assignment also updates the eligible leader replicas.
// Differs from Kafka, where both default to 1.

use ottla_core::{base::TopicId, config::default_min_isr};

use crate::{
    ConfigResource, MetadataImage, Partition, Write,
    records::{TopicGrowthRecord, encode_record},
    store::TOPIC_GROWTH,
};

/// The first metadata level with [`MinIsr::Half`] and with topics that grow.
const REPLICA_DEFAULTS: i32 = 7;
const MIN_ISR: &str = "min.insync.replicas";

/// A topic's `min.insync.replicas`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MinIsr {
    /// The topic or the cluster sets it.
    Stated(usize),
    /// Half of the replicas, rounded up.
    Half,
}

impl MinIsr {
    /// How many of this many replicas must be in sync.
    #[must_use]
    pub fn of_replicas(self, replicas: usize) -> usize {
        match self {
            Self::Stated(min) => min.min(replicas),
            Self::Half => default_min_isr(replicas),
        }
    }

    /// How many replicas of `partition` must be in sync. Those that are being added do not raise
    /// it, or writes would fail until they have caught up.
    #[must_use]
    pub fn of(self, partition: &Partition) -> usize {
        self.of_replicas(partition.replicas.len().saturating_sub(partition.adding_replicas.len()))
    }
}

impl MetadataImage {
    /// Whether the metadata level allows an unset minimum, and a [`TopicGrowthRecord`].
    pub fn has_replica_defaults(&self) -> bool {
        self.metadata_version() >= REPLICA_DEFAULTS
    }

    /// Whether [`MinIsr::Half`] applies to the topics that set no minimum.
    pub fn is_min_isr_unset(&self) -> bool {
        self.has_replica_defaults()
            && self.config_value(&ConfigResource::all_brokers(), MIN_ISR).is_none()
    }

    /// The minimum of `topic`, whose configs resolve to `configured`.
    #[must_use]
    pub fn min_isr(&self, topic: &str, configured: usize) -> MinIsr {
        let is_unset = self.is_min_isr_unset()
            && self.config_value(&ConfigResource::topic(topic), MIN_ISR).is_none();
        if is_unset { MinIsr::Half } else { MinIsr::Stated(configured) }
    }

    /// Whether the topic exists, and gets more replicas as brokers join.
    pub(crate) fn grows(&self, id: TopicId) -> bool {
        self.topic(id).is_some_and(|topic| topic.grows)
    }

    pub(super) fn write_growth(&self, id: TopicId) -> Write {
        let key = [&[TOPIC_GROWTH][..], id.0.as_bytes()].concat();
        let record = TopicGrowthRecord { topic_id: id.into(), grows: true };
        (key, self.grows(id).then(|| encode_record(record.into())))
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;
    use crate::{Batch, records::TopicRecord};

    #[test]
    fn half_is_rounded_up_and_a_stated_minimum_is_capped() {
        assert_eq!([1, 2, 3, 4, 5].map(|count| MinIsr::Half.of_replicas(count)), [1, 1, 2, 2, 3]);
        assert_eq!([1, 2, 3].map(|count| MinIsr::Stated(2).of_replicas(count)), [1, 2, 2]);
    }

    #[test]
    fn the_stored_mark_of_a_growing_topic_keeps_its_bytes() {
        let id = TopicId(uuid::Uuid::from_u64_pair(1, 2));
        let batch = Batch::new(vec![
            TopicRecord { name: "t".to_owned(), topic_id: id.into() }.into(),
            TopicGrowthRecord { topic_id: id.into(), grows: true }.into(),
        ]);
        let (key, value) = MetadataImage::default().apply(1, &batch).0.write_growth(id);
        let mut lines = String::new();
        for bytes in [key, value.unwrap()] {
            for byte in bytes {
                write!(lines, "{byte:02x}").unwrap();
            }
            lines.push('\n');
        }
        let fixture = include_str!("../../../tests/release/fixtures/metadata-version-7-growth.txt");
        assert_eq!(lines, fixture);
    }
}
