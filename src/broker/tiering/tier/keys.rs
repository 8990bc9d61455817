//! The names of a partition's objects: `manifest`, `pages/…` and `chunks/…` in
//! `topics/TOPIC_ID/INCARNATION/PARTITION`.

use std::fmt;

use ottla_core::base::{LeaderEpoch, TopicPartition};

use super::codec::fields;

/// The directory of all topics.
pub const TOPICS: &str = "topics";

/// The directory of a partition's objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    pub id: TopicPartition,
    /// The topic's remote incarnation, which rises whenever tiering is turned off.
    pub incarnation: u64,
}

impl Place {
    pub fn manifest_key(self) -> String {
        format!("{self}/manifest")
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{TOPICS}/{}/{}/{}", self.id.topic, self.incarnation, self.id.partition)
    }
}

/// One leadership of a partition. A writer never replaces the manifest of a higher one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fence {
    /// Raised by a restore or a quorum recovery, which can lower leader epochs.
    pub generation: u64,
    pub leader_epoch: LeaderEpoch,
}

/// The name of a chunk or a page. No name is used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    pub writer: Fence,
    pub random: u64,
}

fields!(Place { id, incarnation });
fields!(Fence { generation, leader_epoch });
fields!(ObjectId { writer, random });

impl ObjectId {
    /// `None` unless the key ends with such a name.
    pub(super) fn of_key(key: &str) -> Option<Self> {
        let name = key.rsplit('/').next()?;
        let mut parts = name.split('-');
        let generation = parts.next()?.parse().ok()?;
        let writer = Fence { generation, leader_epoch: LeaderEpoch(parts.next()?.parse().ok()?) };
        let object = Self { writer, random: u64::from_str_radix(parts.next()?, 16).ok()? };
        (object.to_string() == name).then_some(object)
    }

    pub fn chunk_key(self, place: Place) -> String {
        format!("{place}/chunks/{self}")
    }

    pub(crate) fn page_key(self, place: Place) -> String {
        format!("{place}/pages/{self}")
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{:016x}", self.writer.generation, self.writer.leader_epoch, self.random)
    }
}
