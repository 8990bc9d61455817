//! The leader epoch of each partition's last unclean election.
//!
//! A follower may drop committed records only if its log is older than that epoch. The epoch follows
//! from the election's `PartitionChangeRecord`, so it needs no record of its own.

use ottla_core::base::{LeaderEpoch, PartitionIndex, TopicId, TopicPartition};
use uuid::Uuid;

use super::{
    LoadError, MetadataDelta, MetadataImage, Violation, Write, records::PartitionChangeRecord,
    store::UNCLEAN_EPOCH,
};

/// Elections below this metadata level were not recorded. A replay must skip them too, or its image
/// would differ from those of the nodes that stored one at the time.
const FIRST_LEVEL: i32 = 4;

impl MetadataImage {
    /// The leader epoch since which no election may have dropped committed records, or
    /// [`LeaderEpoch::NONE`] if none ever has.
    #[must_use]
    pub fn unclean_epoch(&self, at: TopicPartition) -> LeaderEpoch {
        self.unclean_epochs.get(&at).copied().unwrap_or(LeaderEpoch::NONE)
    }

    pub(super) fn write_unclean_epoch(&self, at: TopicPartition) -> Write {
        let key = [&[UNCLEAN_EPOCH][..], at.topic.0.as_bytes(), &at.partition.0.to_be_bytes()];
        (key.concat(), self.unclean_epochs.get(&at).map(|epoch| epoch.0.to_be_bytes().to_vec()))
    }

    /// Reads a pair that [`Self::write_unclean_epoch`] wrote. `key` lacks its first byte.
    pub(super) fn load_unclean_epoch(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let number = |bytes: &[u8]| bytes.try_into().ok().map(i32::from_be_bytes);
        let (topic, index) = key.split_first_chunk().unwrap_or((&[0; 16], &[]));
        let topic = TopicId(Uuid::from_bytes(*topic));
        let partition = PartitionIndex(number(index).unwrap_or(-1));
        let at = TopicPartition { topic, partition };
        let is_past =
            |epoch: &LeaderEpoch| self.partition(at).is_some_and(|one| *epoch <= one.leader_epoch);
        let Some(epoch) = number(value).map(LeaderEpoch).filter(is_past) else {
            let rule = "an unclean election has one of the partition's leader epochs";
            return Err(Violation::Partition { topic, partition, rule }.into());
        };
        self.unclean_epochs.insert(at, epoch);
        Ok(())
    }
}

impl MetadataDelta {
    /// Call after `record` has been applied to its partition.
    pub(super) fn note_unclean_election(&mut self, record: &PartitionChangeRecord) {
        let at = record.partition();
        if record.leader_recovery_state == Some(1)
            && self.after.metadata_version() >= FIRST_LEVEL
            && let Some(epoch) = self.after.partition(at).map(|one| one.leader_epoch)
        {
            self.after.unclean_epochs.insert(at, epoch);
            self.unclean_epochs.insert(at);
        }
    }

    pub(super) fn remove_unclean_epoch(&mut self, at: TopicPartition) {
        if self.after.unclean_epochs.remove(&at).is_some() {
            self.unclean_epochs.insert(at);
        }
    }
}
