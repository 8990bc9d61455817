//! What the metadata records of tiered storage: the cluster's store and generation, the
//! incarnations of topics, and the objects that are to be deleted.
//!
//! A deletion follows from the record that removes a topic or turns its tiering off, so no path
//! through the controller can forget it. Every other change is a [`RemoteRecord`].
//!
//! Invariants:
//! - The generation and the incarnation of a topic never fall.
//! - No deletion covers the current incarnation of a topic that exists.

use std::{collections::BTreeSet, sync::Arc};

use imbl::OrdMap;
use kafka_protocol::{messages::broker_registration_request::Feature, protocol::StrBytes};
use ottla_core::{
    base::TopicId,
    config::REMOTE_STORAGE_ENABLE,
    service::{ServiceName, sql},
};

use super::{
    Batch, Broker, ConfigResource, ConfigResourceType, MetadataDelta, MetadataImage, Record, Write,
    records::{ConfigRecord, Uuid, encode_record},
    store::REMOTE,
};

// The keys of the configs that store each kind of `RemoteRecord`.
const STORE: &str = "#remote.store";
const INCARNATION: &str = "#remote.incarnation";
const DELETION: &str = "#remote.deletion";
const HEARTBEAT: &str = "#remote.heartbeat";
const SKIP_EPOCHS: &str = "#remote.skip.epochs";

/// Skipped in a recovery, so that a new leader epoch is above those in the logs and manifests.
const SKIPPED_LEADER_EPOCHS: i32 = 10_000;
/// With the fingerprint of its URL, a feature that a broker with a store registers.
const FEATURE: &str = "ottla.remote.store.";
/// Separates the incarnations of generations, because a quorum recovery can forget some.
const INCARNATIONS_PER_GENERATION: u64 = 1_000_000;
/// The first metadata level at which every leader keeps the copy of a SQL command topic current.
const COPIES_SQL_COMMANDS: i32 = 7;

/// A change to the state of tiered storage. It is stored as a config of a topic with an illegal name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RemoteRecord {
    /// Sets the cluster's store.
    Store {
        /// The store ID, or only the token that it will start with.
        id: Arc<str>,
        /// The cluster's generation.
        generation: u64,
    },
    /// Sets the token of the store's heartbeat.
    Heartbeat {
        /// The token.
        token: u64,
    },
    /// Sets the incarnation of a topic.
    Incarnation {
        /// The topic.
        topic: TopicId,
        /// 0 removes the entry.
        incarnation: u64,
    },
    /// Sets the progress of a purge.
    Deletion {
        /// The objects.
        purge: Purge,
        /// `None` removes the entry.
        deletion: Option<Deletion>,
    },
    /// Raises the leader epoch of every partition. It is only in the log, never in the image.
    SkipLeaderEpochs {
        /// By how much.
        count: i32,
    },
}

impl RemoteRecord {
    pub(super) fn to_config(&self) -> ConfigRecord {
        let root = || "/".to_owned();
        let (name, resource_name, value) = match self {
            Self::Store { id, generation } => (STORE, root(), Some(format!("{generation} {id}"))),
            Self::Heartbeat { token } => (HEARTBEAT, root(), Some(token.to_string())),
            Self::Incarnation { topic, incarnation } => {
                let directory = Purge { topic: *topic, incarnation: None }.directory();
                (INCARNATION, directory, (*incarnation > 0).then(|| incarnation.to_string()))
            }
            Self::Deletion { purge, deletion } => {
                (DELETION, purge.directory(), deletion.as_ref().map(Deletion::format))
            }
            Self::SkipLeaderEpochs { count } => (SKIP_EPOCHS, root(), Some(count.to_string())),
        };
        let resource_type = i32::from(ConfigResourceType::Topic.wire());
        ConfigRecord { resource_type, resource_name, name: name.to_owned(), value }
    }

    pub(super) fn is_stored_in(config: &ConfigRecord) -> bool {
        is_topic_config(config) && config.resource_name.contains('/')
    }

    /// Parses a config for which [`Self::is_stored_in`] holds.
    pub(super) fn from_config(config: &ConfigRecord) -> Option<Self> {
        let (purge, value) = (Purge::parse(&config.resource_name), config.value.as_deref());
        Some(match (&*config.name, value) {
            (STORE, Some(value)) => {
                let (generation, id) = value.split_once(' ')?;
                Self::Store { id: id.into(), generation: generation.parse().ok()? }
            }
            (HEARTBEAT, Some(token)) => Self::Heartbeat { token: token.parse().ok()? },
            (INCARNATION, _) => {
                let incarnation = value.unwrap_or("0").parse().ok()?;
                Self::Incarnation { topic: purge?.topic, incarnation }
            }
            (DELETION, Some(value)) => {
                Self::Deletion { purge: purge?, deletion: Some(Deletion::parse(value)?) }
            }
            (DELETION, None) => Self::Deletion { purge: purge?, deletion: None },
            (SKIP_EPOCHS, Some(count)) => Self::SkipLeaderEpochs { count: count.parse().ok()? },
            _ => return None,
        })
    }
}

/// Objects that are to be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Purge {
    pub topic: TopicId,
    /// `None` for all incarnations of a deleted topic.
    pub incarnation: Option<u64>,
}

/// The progress of a [`Purge`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deletion {
    /// The name that the topic had.
    pub name: Arc<str>,
    /// The wall time at which the purger first saw it.
    pub since_ms: Option<i64>,
    /// Whether objects may have been deleted already.
    pub is_purging: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct RemoteState {
    /// The token or the whole store ID, and the generation.
    store: Option<(Arc<str>, u64)>,
    heartbeat_token: u64,
    incarnations: OrdMap<TopicId, u64>,
    deletions: OrdMap<Purge, Deletion>,
}

/// A part of [`RemoteState`] that has its own record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Store,
    Heartbeat,
    Incarnation(TopicId),
    Deletion(Purge),
}

pub(super) type RemoteChanges = BTreeSet<Key>;

impl Purge {
    /// The directory of the objects in the bucket.
    pub fn directory(self) -> String {
        let topic = self.topic;
        self.incarnation
            .map_or_else(|| format!("topics/{topic}"), |it| format!("topics/{topic}/{it}"))
    }

    fn parse(directory: &str) -> Option<Self> {
        let mut names = directory.strip_prefix("topics/")?.split('/');
        let topic = names.next()?.parse().ok()?;
        Some(Self { topic, incarnation: names.next().map(str::parse).transpose().ok()? })
    }

    /// Sets the progress, or removes the entry.
    pub fn to_record(self, deletion: Option<&Deletion>) -> Record {
        Record::Remote(RemoteRecord::Deletion { purge: self, deletion: deletion.cloned() })
    }
}

impl Deletion {
    fn format(&self) -> String {
        let since_ms = self.since_ms.map(|ms| ms.to_string()).unwrap_or_default();
        format!("{} {since_ms} {}", self.name, self.is_purging)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let (name, since_ms) = (words.next()?.into(), words.next()?.parse().ok());
        Some(Self { name, since_ms, is_purging: words.next()?.parse().ok()? })
    }
}

pub fn store_record(id: &str, generation: u64) -> Record {
    Record::Remote(RemoteRecord::Store { id: id.into(), generation })
}

pub const fn incarnation_record(topic: TopicId, incarnation: u64) -> Record {
    Record::Remote(RemoteRecord::Incarnation { topic, incarnation })
}

pub const fn heartbeat_record(token: u64) -> Record {
    Record::Remote(RemoteRecord::Heartbeat { token })
}

fn is_topic_config(config: &ConfigRecord) -> bool {
    config.resource_type == i32::from(ConfigResourceType::Topic.wire())
}

/// The feature with which a broker registers the fingerprint of its store's URL.
pub fn store_feature(fingerprint: &str) -> Feature {
    let name = StrBytes::from_string(format!("{FEATURE}{fingerprint}"));
    Feature::default().with_name(name).with_max_supported_version(1)
}

fn is_true(value: Option<&str>) -> bool {
    value.is_some_and(|text| text.trim().eq_ignore_ascii_case("true"))
}

impl Broker {
    /// The fingerprint of its store's URL, if it has one.
    pub fn remote_location(&self) -> Option<&str> {
        self.features.iter().find_map(|feature| feature.name.strip_prefix(FEATURE))
    }
}

impl MetadataImage {
    /// Whether the topic has `remote.storage.enable=true`.
    pub fn is_tiered(&self, topic: &str) -> bool {
        is_true(self.config_value(&ConfigResource::topic(topic), REMOTE_STORAGE_ENABLE))
    }

    /// Whether the topic holds the state of the cluster or of a service, and is copied whatever its
    /// cleanup policy. The services' other state topics are compacted.
    pub fn is_always_copied(&self, topic: &str) -> bool {
        self.is_reserved(topic)
            || topic == ServiceName::Registry.state_topic()
            || sql::is_command_topic(topic) && self.metadata_version() >= COPIES_SQL_COMMANDS
    }

    /// The incarnation that follows the topic's current one.
    pub fn next_incarnation(&self, topic: TopicId) -> u64 {
        let generations = self.remote_generation().saturating_sub(1);
        let first = generations.saturating_mul(INCARNATIONS_PER_GENERATION);
        first.max(self.remote_incarnation(topic) + 1)
    }

    /// The names of the tiered topics.
    pub fn tiered_topics(&self) -> impl Iterator<Item = &str> {
        self.topics().map(|topic| &*topic.name).filter(|name| self.is_tiered(name))
    }

    /// The random start of this cluster's store IDs. It is recorded before any claim is written.
    pub fn remote_token(&self) -> Option<&str> {
        self.remote.store.as_ref().and_then(|(id, _)| id.split('.').next())
    }

    /// The ID in the claim of the cluster's store.
    pub fn remote_store_id(&self) -> Option<&str> {
        self.remote.store.as_ref().map(|(id, _)| &**id).filter(|id| id.contains('.'))
    }

    /// Rises with every quorum recovery and restore, which can lower leader epochs.
    pub fn remote_generation(&self) -> u64 {
        self.remote.store.as_ref().map_or(1, |(_, generation)| *generation)
    }

    /// Rises whenever the topic's tiering is turned off, or its copy ends.
    pub fn remote_incarnation(&self, topic: TopicId) -> u64 {
        self.remote.incarnations.get(&topic).copied().unwrap_or(0)
    }

    /// The newest token that this cluster may have written to the store's heartbeat, or 0.
    pub const fn heartbeat_token(&self) -> u64 {
        self.remote.heartbeat_token
    }

    pub fn remote_purges(&self) -> impl Iterator<Item = (Purge, &Deletion)> {
        self.remote.deletions.iter().map(|(purge, deletion)| (*purge, deletion))
    }

    pub fn remote_deletion(&self, purge: Purge) -> Option<&Deletion> {
        self.remote.deletions.get(&purge)
    }

    /// The entry of a quorum recovery that raises the generation and all leader epochs, if the
    /// cluster has a store. Its manifests may have leader epochs that the survivor never saw.
    pub(super) fn next_generation(&self) -> Option<Batch> {
        let (id, generation) = self.remote.store.as_ref()?;
        let skip = RemoteRecord::SkipLeaderEpochs { count: SKIPPED_LEADER_EPOCHS };
        let records = vec![store_record(id, generation + 1), Record::Remote(skip)];
        Some(Batch { metadata_version: self.metadata_version(), records })
    }

    pub(super) fn remote_writes(&self) -> impl Iterator<Item = Write> {
        let incarnations = self.remote.incarnations.keys().copied().map(Key::Incarnation);
        let deletions = self.remote.deletions.keys().copied().map(Key::Deletion);
        let heartbeat = (self.heartbeat_token() > 0).then_some(Key::Heartbeat);
        let store = self.remote.store.is_some().then_some(Key::Store);
        let keys = store.into_iter().chain(heartbeat).chain(incarnations).chain(deletions);
        keys.map(|key| self.write_remote(key))
    }

    pub(super) fn write_remote(&self, key: Key) -> Write {
        let record = match key {
            Key::Store => {
                let (id, generation) =
                    self.remote.store.clone().expect("no record removes the store");
                RemoteRecord::Store { id, generation }
            }
            Key::Heartbeat => RemoteRecord::Heartbeat { token: self.heartbeat_token() },
            Key::Incarnation(topic) => {
                RemoteRecord::Incarnation { topic, incarnation: self.remote_incarnation(topic) }
            }
            Key::Deletion(purge) => {
                RemoteRecord::Deletion { purge, deletion: self.remote_deletion(purge).cloned() }
            }
        };
        let config = record.to_config();
        let key = [&[REMOTE], config.name.as_bytes(), config.resource_name.as_bytes()].concat();
        (key, config.value.is_some().then(|| encode_record(Record::Remote(record))))
    }
}

impl MetadataDelta {
    /// Applies what another kind of record changes of this state. Call before that record is applied.
    pub(super) fn note_remote(&mut self, record: &Record) {
        match record {
            Record::Config(record)
                if is_topic_config(record)
                    && record.name == REMOTE_STORAGE_ENABLE
                    && !is_true(record.value.as_deref()) =>
            {
                self.end_incarnation(&record.resource_name);
            }
            Record::Topic(record) => {
                // A deleted topic is being restored.
                self.set_deletion(Purge { topic: record.topic_id.into(), incarnation: None }, None);
            }
            Record::RemoveTopic(record) => {
                // Of any topic, because state topics have objects without being tiered.
                let topic = record.topic_id.into();
                let name = self.after.topic(topic).map(|topic| Arc::clone(&topic.name));
                if let Some(name) = name.filter(|_| self.after.remote.store.is_some()) {
                    self.add_deletion(Purge { topic, incarnation: None }, name);
                } else {
                    self.set_incarnation(topic, None);
                }
            }
            _ => {}
        }
    }

    pub(super) fn set_remote(&mut self, record: &RemoteRecord) {
        match record {
            RemoteRecord::Store { id, generation } => {
                self.after.remote.store = Some((Arc::clone(id), *generation));
                self.remote.insert(Key::Store);
            }
            RemoteRecord::Heartbeat { token } => {
                self.after.remote.heartbeat_token = *token;
                self.remote.insert(Key::Heartbeat);
            }
            RemoteRecord::Incarnation { topic, incarnation } => {
                self.set_incarnation(*topic, (*incarnation > 0).then_some(*incarnation));
            }
            RemoteRecord::Deletion { purge, deletion } => {
                self.set_deletion(*purge, deletion.clone());
            }
            RemoteRecord::SkipLeaderEpochs { count } => self.skip_leader_epochs(*count),
        }
    }

    fn end_incarnation(&mut self, name: &str) {
        let image = &self.after;
        let Some(topic) = image.topic_by_name(name).filter(|_| image.is_tiered(name)) else {
            return;
        };
        let (id, ended) = (topic.id, image.remote_incarnation(topic.id));
        let next = image.next_incarnation(id);
        self.add_deletion(Purge { topic: id, incarnation: Some(ended) }, name.into());
        self.set_incarnation(id, Some(next));
    }

    fn set_incarnation(&mut self, topic: TopicId, incarnation: Option<u64>) {
        let incarnations = &mut self.after.remote.incarnations;
        let before = match incarnation {
            Some(incarnation) => incarnations.insert(topic, incarnation),
            None => incarnations.remove(&topic),
        };
        if before != incarnation {
            self.remote.insert(Key::Incarnation(topic));
        }
    }

    fn add_deletion(&mut self, purge: Purge, name: Arc<str>) {
        self.set_deletion(purge, Some(Deletion { name, since_ms: None, is_purging: false }));
    }

    fn set_deletion(&mut self, purge: Purge, deletion: Option<Deletion>) {
        let deletions = &mut self.after.remote.deletions;
        match deletion {
            Some(deletion) => deletions.insert(purge, deletion),
            None if deletions.contains_key(&purge) => deletions.remove(&purge),
            None => return,
        };
        self.remote.insert(Key::Deletion(purge));
    }
}

/// A node's request to the controller about tiered storage. It is idempotent.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RemoteRequest {
    /// Draw the cluster's token, unless it has one.
    #[prost(bool, tag = "1")]
    pub needs_token: bool,
    /// Record this store, if the recorded one is still `previous_store_id`.
    #[prost(string, optional, tag = "2")]
    pub store_id: Option<String>,
    #[prost(string, optional, tag = "3")]
    pub previous_store_id: Option<String>,
    #[prost(message, repeated, tag = "4")]
    purges: Vec<PurgeMessage>,
    #[prost(int64, optional, tag = "5")]
    pub since_ms: Option<i64>,
    #[prost(bool, tag = "6")]
    pub is_purging: bool,
    #[prost(bool, tag = "7")]
    pub is_finished: bool,
    /// Raise the generation to this one, which the claim offers to a fenced cluster.
    #[prost(uint64, optional, tag = "20")]
    pub generation: Option<u64>,
    /// Raise the heartbeat's token to this one, if it is still `previous_heartbeat_token`.
    #[prost(uint64, optional, tag = "21")]
    pub heartbeat_token: Option<u64>,
    #[prost(uint64, tag = "22")]
    pub previous_heartbeat_token: u64,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct PurgeMessage {
    #[prost(message, required, tag = "1")]
    topic_id: Uuid,
    #[prost(uint64, optional, tag = "2")]
    incarnation: Option<u64>,
}

impl RemoteRequest {
    pub fn token() -> Self {
        Self { needs_token: true, ..Self::default() }
    }

    pub fn store(store_id: String, previous_store_id: Option<String>) -> Self {
        Self { store_id: Some(store_id), previous_store_id, ..Self::default() }
    }

    pub fn resume(generation: u64) -> Self {
        Self { generation: Some(generation), ..Self::default() }
    }

    pub fn heartbeat(previous_heartbeat_token: u64, token: u64) -> Self {
        Self { heartbeat_token: Some(token), previous_heartbeat_token, ..Self::default() }
    }

    /// Sets [`Deletion::since_ms`], unless it is set.
    pub fn schedule(purges: &[Purge], now_ms: i64) -> Self {
        Self { since_ms: Some(now_ms), ..Self::about(purges) }
    }

    /// Sets [`Deletion::is_purging`]. Delete nothing until the image shows that.
    pub fn start(purges: &[Purge]) -> Self {
        Self { is_purging: true, ..Self::about(purges) }
    }

    /// Removes the entries that have started.
    pub fn finish(purges: &[Purge]) -> Self {
        Self { is_finished: true, ..Self::about(purges) }
    }

    fn about(purges: &[Purge]) -> Self {
        let message = |purge: &Purge| PurgeMessage {
            topic_id: purge.topic.into(),
            incarnation: purge.incarnation,
        };
        Self { purges: purges.iter().map(message).collect(), ..Self::default() }
    }

    pub fn purges(&self) -> impl Iterator<Item = Purge> {
        self.purges
            .iter()
            .map(|it| Purge { topic: it.topic_id.into(), incarnation: it.incarnation })
    }
}
