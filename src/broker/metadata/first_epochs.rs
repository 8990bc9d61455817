//! The leader epoch in which a topic's partitions start.
//!
//! A topic starts above every epoch of the deleted topics with its name, so that a consumer's position
//! in one of those is not valid in it. Other topics start at 0, as in Kafka. Deleted names are kept by a
//! 16-bit hash, which bounds their number. A collision only makes a topic start higher.
//!
//! The epochs follow from the records that delete and create topics, and need none of their own. A
//! backup omits them, because a restore skips leader epochs anyway.

use imbl::OrdMap;
use ottla_core::base::{Epoch as _, LeaderEpoch, TopicId};
use uuid::Uuid;

use super::{
    LoadError, MetadataDelta, MetadataImage, Topic, Write, records::PartitionRecord,
    store::FIRST_EPOCH,
};

const FIRST_LEVEL: i32 = 7;

/// What has a first epoch above 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FirstEpochKey {
    /// Future topics whose names have this hash.
    Name(u16),
    Topic(TopicId),
}

impl FirstEpochKey {
    fn of_name(name: &str) -> Self {
        let [.., high, low] = crc32c::crc32c(name.as_bytes()).to_be_bytes();
        Self::Name(u16::from_be_bytes([high, low]))
    }
}

/// The topics of one image that start above epoch 0. It shares the image's memory.
#[derive(Debug, Clone)]
pub struct RecreatedTopics(OrdMap<FirstEpochKey, LeaderEpoch>);

impl RecreatedTopics {
    pub fn contains(&self, topic: TopicId) -> bool {
        self.0.contains_key(&FirstEpochKey::Topic(topic))
    }
}

impl MetadataImage {
    pub fn recreated_topics(&self) -> RecreatedTopics {
        RecreatedTopics(self.first_epochs.clone())
    }

    /// The first leader epoch of a topic that is created next with this name.
    pub fn first_epoch_for(&self, name: &str) -> LeaderEpoch {
        self.first_epochs.get(&FirstEpochKey::of_name(name)).copied().unwrap_or(LeaderEpoch(0))
    }

    /// The leader epoch in which the partitions of `topic` start.
    pub fn first_epoch(&self, topic: TopicId) -> LeaderEpoch {
        self.first_epochs.get(&FirstEpochKey::Topic(topic)).copied().unwrap_or(LeaderEpoch(0))
    }

    pub(super) fn write_first_epoch(&self, key: FirstEpochKey) -> Write {
        let mut bytes = vec![FIRST_EPOCH];
        match key {
            FirstEpochKey::Name(hash) => bytes.extend_from_slice(&hash.to_be_bytes()),
            FirstEpochKey::Topic(id) => bytes.extend_from_slice(id.0.as_bytes()),
        }
        (bytes, self.first_epochs.get(&key).map(|epoch| epoch.0.to_be_bytes().to_vec()))
    }

    /// Reads a pair that [`Self::write_first_epoch`] wrote. `key` lacks its first byte.
    pub(super) fn load_first_epoch(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let parsed = match *key {
            [high, low] => Some(FirstEpochKey::Name(u16::from_be_bytes([high, low]))),
            _ => Uuid::from_slice(key).ok().map(|id| FirstEpochKey::Topic(TopicId(id))),
        };
        let (Some(parsed), Ok(epoch)) = (parsed, <[u8; 4]>::try_from(value)) else {
            return Err(LoadError::FirstEpoch(key.to_owned()));
        };
        self.first_epochs.insert(parsed, LeaderEpoch(i32::from_be_bytes(epoch)));
        Ok(())
    }
}

impl MetadataDelta {
    /// A restored partition starts leaderless. It keeps the epochs of its records, so positions in them
    /// stay valid.
    pub(super) fn note_first_epoch(&mut self, name: &str, record: &PartitionRecord) {
        if record.partition_id != 0 || record.leader.is_none() {
            return;
        }
        let first = self.after.first_epoch_for(name);
        if first.0 > 0 && first.0 == record.leader_epoch {
            self.set_first_epoch(FirstEpochKey::Topic(record.topic_id.into()), first);
        }
    }

    pub(super) fn note_deleted_epochs(&mut self, topic: &Topic) {
        let own = FirstEpochKey::Topic(topic.id);
        if self.after.first_epochs.remove(&own).is_some() {
            self.first_epochs.insert(own);
        }
        if self.after.metadata_version() >= FIRST_LEVEL
            && let Some(last) = topic.partitions.values().map(|it| it.leader_epoch).max()
        {
            let first = last.next().max(self.after.first_epoch_for(&topic.name));
            self.set_first_epoch(FirstEpochKey::of_name(&topic.name), first);
        }
    }

    fn set_first_epoch(&mut self, key: FirstEpochKey, epoch: LeaderEpoch) {
        self.after.first_epochs.insert(key, epoch);
        self.first_epochs.insert(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Batch, Record,
        features::METADATA_VERSION,
        records::{FeatureLevelRecord, RemoveTopicRecord, TopicRecord},
    };

    /// Topic `t` with ID 2, after its predecessor was deleted in leader epoch 4.
    fn recreated(feature_level: i32, leader: Option<u32>) -> MetadataImage {
        let id = |number| TopicId(Uuid::from_u128(number));
        let topic = |number, leader_epoch, leader| -> [Record; 2] {
            let topic_id = id(number).into();
            let partition =
                PartitionRecord { topic_id, leader_epoch, leader, ..PartitionRecord::default() };
            [TopicRecord { name: "t".to_owned(), topic_id }.into(), partition.into()]
        };
        let level = FeatureLevelRecord { name: METADATA_VERSION.to_owned(), feature_level };
        let mut records: Vec<Record> = vec![level.into()];
        records.extend(topic(1, 4, Some(1)));
        records.push(RemoveTopicRecord { topic_id: id(1).into() }.into());
        records.extend(topic(2, 5, leader));
        MetadataImage::default().apply(1, &Batch::new(records)).0
    }

    #[test]
    fn the_stored_pairs_keep_their_bytes() {
        let fixture =
            include_str!("../../../tests/release/fixtures/metadata-version-7-first-epochs.txt");
        let mut loaded = MetadataImage::default();
        let image = recreated(7, Some(1));
        let pairs: Vec<_> = image.writes().filter(|(key, _)| key[0] == FIRST_EPOCH).collect();
        assert_eq!(pairs.len(), fixture.lines().count());
        for (line, (key, value)) in fixture.lines().zip(pairs) {
            let bytes = line.split(' ').map(|byte| u8::from_str_radix(byte, 16).unwrap());
            let value = value.unwrap();
            loaded.load_first_epoch(&key[1..], &value).unwrap();
            assert_eq!(Vec::from_iter(bytes), [key, value].concat());
        }
        assert_eq!(loaded.first_epochs, image.first_epochs);
    }

    #[test]
    fn neither_level_6_nor_a_restored_topic_has_a_first_epoch() {
        assert!(recreated(6, Some(1)).first_epochs.is_empty());
        assert_eq!(recreated(7, None).first_epoch(TopicId(Uuid::from_u128(2))), LeaderEpoch(0));
    }
}
