//! The partitions that are being restored from the object store, from metadata level 4.
//!
//! Such a partition has no leader and an empty ISR until a replica has installed its history. Its
//! records store that in `leader_recovery_state`, with values that Kafka does not use.

use std::collections::BTreeMap;

use kafka_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse};
use prost::Message as _;

use super::{
    MetadataDelta, MetadataImage, Record,
    log_report::PartitionId,
    records::{PartitionChangeRecord, PartitionRecord, Uuid, decode_record},
    remote::{Deletion, Purge},
    store::{HEADER, UNCLEAN_EPOCH},
};
use crate::base::{LeaderEpoch, NodeId, TopicId, TopicPartition};

/// The tag of a [`RestoreRequest`], and of the error message in its response.
const TAG: i32 = 10_010;
/// Leader epochs that a restore skips, because clients may have seen later ones than the bucket has.
const SKIPPED_EPOCHS: i32 = 1_000;

/// What the restore of a partition does about an object that is damaged or missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDamage {
    /// The partition stays leaderless.
    Wait = 2,
    /// An operator has accepted the loss.
    Skip = 3,
}

impl OnDamage {
    fn of(leader_recovery_state: i32) -> Option<Self> {
        [Self::Wait, Self::Skip].into_iter().find(|it| *it as i32 == leader_recovery_state)
    }
}

impl PartitionRecord {
    /// A partition that waits for its history, with a leader epoch well above `known`.
    pub(crate) fn restoring(at: TopicPartition, replicas: &[u32], known: LeaderEpoch) -> Self {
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
    pub(crate) fn is_restoring(&self, at: TopicPartition) -> bool {
        self.restores.contains_key(&at)
    }

    pub(crate) fn has_restores(&self) -> bool {
        !self.restores.is_empty()
    }

    /// The partitions that are being restored.
    pub(crate) fn restores(&self) -> impl Iterator<Item = TopicPartition> {
        self.restores.keys().copied()
    }

    /// `None` unless the partition is being restored.
    pub(crate) fn on_damage(&self, at: TopicPartition) -> Option<OnDamage> {
        self.restores.get(&at).copied()
    }

    /// The replica that is to install the partition's history: the first one that can lead.
    pub(crate) fn installer(&self, at: TopicPartition) -> Option<NodeId> {
        let partition = self.partition(at).filter(|_| self.is_restoring(at))?;
        let can_lead = |id: &NodeId| self.broker(*id).is_some_and(|it| partition.is_active_on(it));
        partition.replicas.iter().copied().find(can_lead)
    }

    /// The deletion of a whole topic's objects, if one is pending.
    pub(crate) fn topic_deletion(&self, topic: TopicId) -> Option<&Deletion> {
        self.remote_deletion(Purge { topic, incarnation: None })
    }

    /// Whether this incarnation of the topic may have lost objects to a deletion.
    pub(crate) fn is_beyond_restore(&self, topic: TopicId, incarnation: u64) -> bool {
        incarnation < self.remote_incarnation(topic)
            || self.topic_deletion(topic).is_some_and(|deletion| deletion.is_purging)
    }

    /// Records that rebuild this image from an empty one, except for its unclean elections.
    pub(crate) fn records(&self) -> Vec<Record> {
        let is_record = |key: &[u8]| !matches!(key.first(), Some(&(HEADER | UNCLEAN_EPOCH)));
        let mut writes: Vec<_> = self.writes().filter(|(key, _)| is_record(key)).collect();
        writes.sort_unstable();
        let decode = |value: Vec<u8>| decode_record(&value).expect("the image encoded it");
        writes.into_iter().filter_map(|(_, value)| value).map(decode).collect()
    }

    pub(super) fn partition_record(&self, at: TopicPartition) -> Option<PartitionRecord> {
        let mut record = self.partition(at)?.to_record(at);
        if let Some(on_damage) = self.on_damage(at) {
            record.leader_recovery_state = on_damage as i32;
        }
        Some(record)
    }
}

impl MetadataDelta {
    pub(super) fn note_restore(&mut self, at: TopicPartition, leader_recovery_state: i32) {
        if let Some(on_damage) = OnDamage::of(leader_recovery_state) {
            self.after.restores.insert(at, on_damage);
        }
    }

    /// Call after `record` has been applied to its partition. The first election ends the restore.
    /// It counts as unclean for followers, because a log from before the restore can be longer.
    pub(super) fn note_restore_change(&mut self, record: &PartitionChangeRecord) {
        let at = record.partition();
        let Some(partition) = self.after.partition(at).filter(|_| self.after.is_restoring(at))
        else {
            return;
        };
        if partition.leader.is_none() {
            return self.note_restore(at, record.leader_recovery_state.unwrap_or(0));
        }
        let epoch = partition.leader_epoch;
        self.after.restores.remove(&at);
        self.after.unclean_epochs.insert(at, epoch);
        self.unclean_epochs.insert(at);
    }
}

/// A request to the controller. It is a tagged field of an AlterPartition request without topics.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RestoreRequest {
    /// The partitions whose history the sender has installed durably.
    #[prost(message, repeated, tag = "1")]
    pub(crate) installed: Vec<PartitionId>,
    /// A topic to create from the object store.
    #[prost(message, optional, tag = "2")]
    pub(crate) create: Option<RestoredTopic>,
    /// A topic whose restore is to skip damaged objects.
    #[prost(message, optional, tag = "3")]
    pub(crate) accept_loss: Option<Uuid>,
    #[prost(bool, tag = "4")]
    pub(crate) validate_only: bool,
}

/// A topic as its manifests describe it.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RestoredTopic {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(message, required, tag = "2")]
    pub(crate) id: Uuid,
    #[prost(uint64, tag = "3")]
    pub(crate) incarnation: u64,
    #[prost(int32, tag = "4")]
    pub(crate) partitions: i32,
    #[prost(int32, tag = "5")]
    pub(crate) replication_factor: i32,
    #[prost(btree_map = "string, string", tag = "6")]
    pub(crate) configs: BTreeMap<String, String>,
    /// The highest of any manifest.
    #[prost(int32, tag = "7")]
    pub(crate) leader_epoch: i32,
}

impl RestoreRequest {
    /// The request that carries this. To report `installed`, set its broker ID and epoch.
    pub(crate) fn to_request(&self) -> AlterPartitionRequest {
        AlterPartitionRequest::default().with_unknown_tagged_field(TAG, self.encode_to_vec().into())
    }

    /// `None` for another kind of AlterPartition request.
    pub(crate) fn of(request: &AlterPartitionRequest) -> Option<Result<Self, prost::DecodeError>> {
        request.unknown_tagged_fields.get(&TAG).cloned().map(Self::decode)
    }

    /// The response with an error code and its message.
    pub(crate) fn rejection(code: i16, message: String) -> AlterPartitionResponse {
        let response = AlterPartitionResponse::default().with_error_code(code);
        response.with_unknown_tagged_field(TAG, message.into())
    }

    /// The message of a [`Self::rejection`].
    pub(crate) fn reason(response: &AlterPartitionResponse) -> String {
        let message = response.unknown_tagged_fields.get(&TAG);
        message.map(|bytes| String::from_utf8_lossy(bytes).into_owned()).unwrap_or_default()
    }
}
