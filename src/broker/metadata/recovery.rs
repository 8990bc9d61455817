//! The metadata changes that a quorum recovery appends to the survivor's log.
//!
//! A recovered controller would otherwise fence the silent brokers one by one. A surviving replica
//! could leave the ISR first and a lost one last, and the partition would wait for the lost one.
//! Recovery therefore fences all brokers together and keeps every surviving in-sync replica eligible.

use std::collections::BTreeSet;

use ottla_core::base::{NodeId, TopicPartition};
use uuid::Uuid;

use super::{
    Batch, Broker, MetadataImage, Partition, Record,
    records::{LeaderChange, NodeList, PartitionChangeRecord, ProducerIdsRecord},
    restore::{OnDamage, Restore},
};

/// The upper half of the incarnation id of a broker that has not registered since a recovery. No
/// random (version 4) UUID starts with it.
const RECOVERED: u64 = u64::from_be_bytes(*b"recovery");
/// Skipped, because the lost voters may have allocated producer ids that the survivor never saw.
const SKIPPED_PRODUCER_IDS: i64 = 1 << 32;
/// Keeps each entry well below the quorum's limit of 1 MiB.
const RECORDS_PER_BATCH: usize = 1_000;
/// Marks the batches that start a comparison, so that a release without them rejects the batch. A
/// recovery runs offline, on a store of any level.
const COMPARISON_LEVEL: i32 = 5;

impl Broker {
    /// If this broker has not registered since a quorum recovery, the last index that was recovered.
    pub fn recovered_at(&self) -> Option<u64> {
        let (marker, index) = self.incarnation_id.as_u64_pair();
        (marker == RECOVERED).then_some(index)
    }
}

impl Partition {
    /// The replicas that acknowledged every committed record, including those that crashed since.
    pub fn complete_replicas(&self) -> Vec<NodeId> {
        let mut complete = [&*self.isr, &*self.eligible_leader_replicas].concat();
        for node in &self.last_known_elr {
            if !complete.contains(node) {
                complete.push(*node);
            }
        }
        complete
    }
}

impl MetadataImage {
    /// The entries to append after `last_index`, given the nodes whose logs are `lost`. Every
    /// release of the cluster can read them, and every prefix keeps the image's invariants.
    pub fn recovery_batches(&self, last_index: u64, lost: &BTreeSet<NodeId>) -> Vec<Batch> {
        if self.cluster_id().is_none() {
            return Vec::new();
        }
        let mut records: Vec<Record> = Vec::new();
        for topic in self.topics() {
            for (index, partition) in &topic.partitions {
                let at = TopicPartition { topic: topic.id, partition: *index };
                records.push(take_offline(at, partition, lost).into());
            }
        }
        for broker in self.nodes() {
            let incarnation_id = Uuid::from_u64_pair(RECOVERED, last_index);
            let fenced = Broker { incarnation_id, fenced: true, ..Broker::clone(broker) };
            records.push(fenced.to_record().into());
        }
        let next_producer_id = self.next_producer_id().0.saturating_add(SKIPPED_PRODUCER_IDS);
        records.push(ProducerIdsRecord { broker_id: 0, broker_epoch: -1, next_producer_id }.into());
        let batches = records.chunks(RECORDS_PER_BATCH).map(|records| Batch::new(records.to_vec()));
        batches.chain(self.next_generation()).collect()
    }

    /// The entries that follow [`Self::recovery_batches`], so that these partitions get no leader
    /// that lacks records of the bucket.
    pub fn comparison_batches(&self, partitions: &[TopicPartition]) -> Vec<Batch> {
        let compare = |at: &TopicPartition| {
            let restore = Restore { on_damage: OnDamage::Wait, compares: true };
            let leader_recovery_state = Some(restore.leader_recovery_state());
            PartitionChangeRecord { leader_recovery_state, ..PartitionChangeRecord::new(*at) }
                .into()
        };
        let batch = |partitions: &[TopicPartition]| {
            // An unfinished restore has no log to keep.
            let others =
                partitions.iter().filter(|at| !self.is_restoring(**at) || self.is_comparing(**at));
            Batch { metadata_version: COMPARISON_LEVEL, records: others.map(compare).collect() }
        };
        partitions
            .chunks(RECORDS_PER_BATCH)
            .map(batch)
            .filter(|it| !it.records.is_empty())
            .collect()
    }
}

/// Removes the leader, and makes the first surviving in-sync replica that returns the next one.
fn take_offline(
    at: TopicPartition,
    partition: &Partition,
    lost: &BTreeSet<NodeId>,
) -> PartitionChangeRecord {
    let mut candidates = partition.complete_replicas();
    // If all are lost, they stay: only an unclean election may give up their records.
    if !candidates.iter().all(|node| lost.contains(node)) {
        candidates.retain(|node| !lost.contains(node));
    }
    let (eligible, crashed): (Vec<_>, Vec<_>) = candidates.into_iter().partition(|node| {
        partition.isr.contains(node) || partition.eligible_leader_replicas.contains(node)
    });
    let mut record = PartitionChangeRecord::new(at);
    record.leader = Some(LeaderChange { leader: None });
    record.isr = Some(NodeList::default());
    record.eligible_leader_replicas = Some(NodeList::from_iter(eligible));
    record.last_known_elr = Some(NodeList::from_iter(crashed));
    record
}
