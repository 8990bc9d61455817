//! The partitions that are being restored from the object store.
//!
//! Such a partition has no leader and an empty ISR until a replica has installed its history. Its
//! records store that in `leader_recovery_state`, with values that Kafka does not use.
//!
//! A quorum recovery starts a restore that *compares*. Elections then choose a replica as usual,
//! but only add it to the ISR. It leads once its log has the bucket's history.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::base::{LeaderEpoch, NodeId, TopicId, TopicPartition};

use super::{
    MetadataDelta, MetadataImage, Record,
    log_report::PartitionId,
    records::{PartitionChangeRecord, PartitionRecord, Uuid, decode_record},
    remote::{Deletion, Purge},
    store::{FIRST_EPOCH, HEADER, UNCLEAN_EPOCH},
};

/// Leader epochs that a restore skips, because clients may have seen later ones than the bucket has.
const SKIPPED_EPOCHS: i32 = 1_000;

/// What the restore of a partition does about an object that is damaged or missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDamage {
    /// The partition stays leaderless.
    Wait = 2,
    /// An operator has accepted the loss.
    Skip = 3,
}

/// The state of a partition that is being restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restore {
    pub on_damage: OnDamage,
    /// Whether a replica keeps its log if that has the bucket's history.
    pub compares: bool,
}

impl Restore {
    fn of(leader_recovery_state: i32) -> Option<Self> {
        let on_damage = match leader_recovery_state {
            2 | 4 => OnDamage::Wait,
            3 | 5 => OnDamage::Skip,
            _ => return None,
        };
        Some(Self { on_damage, compares: leader_recovery_state >= 4 })
    }

    pub fn leader_recovery_state(self) -> i32 {
        self.on_damage as i32 + 2 * i32::from(self.compares)
    }
}

impl PartitionRecord {
    /// A partition that waits for its history, with a leader epoch well above `known`.
    pub fn restoring(at: TopicPartition, replicas: &[u32], known: LeaderEpoch) -> Self {
        Self {
            partition_id: at.partition.0,
            topic_id: at.topic.into(),
            replicas: replicas.to_vec(),
            directories: vec![super::directory::UNASSIGNED.into(); replicas.len()],
            leader_epoch: known.0.max(0).saturating_add(SKIPPED_EPOCHS),
            leader_recovery_state: OnDamage::Wait as i32,
            ..Self::default()
        }
    }
}

impl MetadataImage {
    pub fn is_restoring(&self, at: TopicPartition) -> bool {
        self.restores.contains_key(&at)
    }

    pub fn has_restores(&self) -> bool {
        !self.restores.is_empty()
    }

    /// The partitions that are being restored.
    pub fn restores(&self) -> impl Iterator<Item = TopicPartition> {
        self.restores.keys().copied()
    }

    /// `None` unless the partition is being restored.
    pub fn on_damage(&self, at: TopicPartition) -> Option<OnDamage> {
        self.restores.get(&at).map(|restore| restore.on_damage)
    }

    /// See [`Restore::compares`].
    pub fn is_comparing(&self, at: TopicPartition) -> bool {
        self.restores.get(&at).is_some_and(|restore| restore.compares)
    }

    /// Whether the partition is being restored, and does not wait for an election.
    pub fn awaits_installer(&self, at: TopicPartition) -> bool {
        self.is_restoring(at) && (!self.is_comparing(at) || self.installer(at).is_some())
    }

    /// Whether the partition is being restored, and this replica's log may become its history.
    pub fn may_install(&self, at: TopicPartition, node: NodeId) -> bool {
        let is_chosen = || self.partition(at).is_some_and(|it| it.isr.contains(&node));
        self.restores.get(&at).is_some_and(|restore| !restore.compares || is_chosen())
    }

    /// The replica that is to install the partition's history: the first one that can lead.
    pub fn installer(&self, at: TopicPartition) -> Option<NodeId> {
        let partition = self.partition(at).filter(|_| self.is_restoring(at))?;
        let can_lead = |id: &NodeId| self.broker(*id).is_some_and(|it| partition.is_active_on(it));
        partition.replicas.iter().copied().filter(can_lead).find(|id| self.may_install(at, *id))
    }

    /// The deletion of a whole topic's objects, if one is pending.
    pub fn topic_deletion(&self, topic: TopicId) -> Option<&Deletion> {
        self.remote_deletion(Purge { topic, incarnation: None })
    }

    /// Whether this incarnation of the topic may have lost objects to a deletion.
    pub fn is_beyond_restore(&self, topic: TopicId, incarnation: u64) -> bool {
        incarnation < self.remote_incarnation(topic)
            || self.topic_deletion(topic).is_some_and(|deletion| deletion.is_purging)
    }

    /// Records that rebuild this image from an empty one, except for its unclean elections.
    pub fn records(&self) -> Vec<Record> {
        let is_record =
            |key: &[u8]| !matches!(key.first(), Some(&(HEADER | UNCLEAN_EPOCH | FIRST_EPOCH)));
        let mut writes: Vec<_> = self.writes().filter(|(key, _)| is_record(key)).collect();
        writes.sort_unstable();
        let decode = |value: Vec<u8>| decode_record(&value).expect("the image encoded it");
        writes.into_iter().filter_map(|(_, value)| value).map(decode).collect()
    }

    pub(super) fn partition_record(&self, at: TopicPartition) -> Option<PartitionRecord> {
        let mut record = self.partition(at)?.to_record(at);
        if let Some(restore) = self.restores.get(&at) {
            record.leader_recovery_state = restore.leader_recovery_state();
        }
        Some(record)
    }
}

impl MetadataDelta {
    pub(super) fn note_restore(&mut self, at: TopicPartition, leader_recovery_state: i32) {
        if let Some(restore) = Restore::of(leader_recovery_state) {
            self.after.restores.insert(at, restore);
        }
    }

    /// Call after `record` has been applied to its partition. The first election ends the restore.
    /// It counts as unclean for followers, because a log from before the restore can be longer. After
    /// a quorum recovery, they keep such records unless their leader was chosen uncleanly.
    pub(super) fn note_restore_change(&mut self, record: &PartitionChangeRecord) {
        let at = record.partition();
        let changed = record.leader_recovery_state.and_then(Restore::of);
        let Some(restore) = changed.or_else(|| self.after.restores.get(&at).copied()) else {
            return;
        };
        let topic = self.after.topics.get_mut(&at.topic);
        let Some(partition) = topic.and_then(|it| it.partitions.get_mut(&at.partition)) else {
            return;
        };
        if partition.leader.is_none() {
            // The stored record has only one field for both states.
            Arc::make_mut(partition).recovering = false;
            self.after.restores.insert(at, restore);
            return;
        }
        let epoch = partition.leader_epoch;
        self.after.restores.remove(&at);
        if !restore.compares {
            self.after.unclean_epochs.insert(at, epoch);
            self.unclean_epochs.insert(at);
        }
    }
}

/// The encoding of the controller's `RestoreStep`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RestoreRequest {
    /// The partitions whose history the sender has installed durably.
    #[prost(message, repeated, tag = "1")]
    pub installed: Vec<PartitionId>,
    /// A topic to create from the object store.
    #[prost(message, optional, tag = "2")]
    pub create: Option<RestoredTopic>,
    /// A topic whose restore is to skip damaged objects.
    #[prost(message, optional, tag = "3")]
    pub accept_loss: Option<Uuid>,
    #[prost(bool, tag = "4")]
    pub validate_only: bool,
}

/// A topic as its manifests describe it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RestoredTopic {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(message, required, tag = "2")]
    pub id: Uuid,
    #[prost(uint64, tag = "3")]
    pub incarnation: u64,
    #[prost(int32, tag = "4")]
    pub partitions: i32,
    #[prost(int32, tag = "5")]
    pub replication_factor: i32,
    #[prost(btree_map = "string, string", tag = "6")]
    pub configs: BTreeMap<String, String>,
    /// The highest of any manifest.
    #[prost(int32, tag = "7")]
    pub leader_epoch: i32,
}
