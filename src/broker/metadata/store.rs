//! The image in a key-value store: keys sort by family, then by identity; a value is a record that
//! makes its part of the image from nothing.

use std::sync::Arc;

use ottla_core::base::{BrokerEpoch, NodeId, PartitionIndex, TopicId, TopicPartition};

use crate::{
    ConfigResource, DecidedRequest, MetadataDelta, MetadataImage, Overrides, Record, Violation,
    records::{
        ClusterRecord, ConfigRecord, DecodeError, FeatureLevelRecord, PinRecord, ProducerIdsRecord,
        TopicRecord, VoterExclusionRecord, decode_record, encode_record,
    },
};

/// A key and its new value, or `None` to delete it.
pub type Write = (Vec<u8>, Option<Vec<u8>>);

/// Why a stored image cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A value is no record.
    #[error("the stored metadata under key {key:02x?} is unreadable")]
    Value {
        /// The key.
        key: Vec<u8>,
        /// Why.
        source: DecodeError,
    },
    /// The header, which is under the first key, has another length.
    #[error("the header of the stored metadata has {0} bytes")]
    Header(usize),
    /// The key or the value of a first leader epoch has another length.
    #[error("the stored first leader epoch of {0:02x?} is unreadable")]
    FirstEpoch(Vec<u8>),
    /// What was read breaks an invariant: keys are missing or from different times.
    #[error("the stored metadata is inconsistent: {0}")]
    Inconsistent(#[from] Violation),
    /// A partition is there without its topic.
    #[error("the stored metadata has a partition of topic {0}, but not the topic")]
    Orphan(TopicId),
}

/// The applied index and the last broker epoch, which no record holds.
pub(super) const HEADER: u8 = 0;
const CLUSTER: u8 = 1;
const FEATURE: u8 = 2;
const PRODUCER_IDS: u8 = 3;
const BROKER: u8 = 4;
const TOPIC: u8 = 5;
const PARTITION: u8 = 6;
const CONFIG: u8 = 7;
const REQUEST: u8 = 8;
const EXCLUDED_VOTER: u8 = 9;
const PIN: u8 = 10;
pub(super) const ACL: u8 = 11;
pub(super) const SCRAM_CREDENTIAL: u8 = 12;
pub(super) const DELEGATION_TOKEN: u8 = 13;
pub(super) const CLIENT_QUOTA: u8 = 14;
pub(super) const BOOTSTRAP_SUPERUSER: u8 = 15;
pub(super) const LAST_LINK_ID: u8 = 16;
pub(super) const LINK: u8 = 17;
pub(super) const MIRROR_TOPIC: u8 = 18;
pub(super) const MIRROR_PARTITION: u8 = 19;
pub(super) const LINK_ACL: u8 = 20;
/// The value is a big-endian leader epoch instead of a record.
pub(super) const UNCLEAN_EPOCH: u8 = 21;
pub(super) const OWNER: u8 = 22;
pub(super) const REMOTE: u8 = 23;
/// The value is a big-endian leader epoch instead of a record.
pub(super) const FIRST_EPOCH: u8 = 24;
pub(super) const TOPIC_GROWTH: u8 = 25;
/// It must follow [`BROKER`], because a registration clears it.
pub(super) const SECURITY: u8 = 26;
pub(super) const SCHEMAS_DELETIONS: u8 = 27;

fn feature_key(name: &str) -> Vec<u8> {
    [&[FEATURE], name.as_bytes()].concat()
}

fn broker_key(id: NodeId) -> Vec<u8> {
    [&[BROKER][..], &id.0.to_be_bytes()].concat()
}

fn topic_key(id: TopicId) -> Vec<u8> {
    [&[TOPIC][..], id.0.as_bytes()].concat()
}

fn partition_key(at: TopicPartition) -> Vec<u8> {
    [&[PARTITION][..], at.topic.0.as_bytes(), &at.partition.0.to_be_bytes()].concat()
}

fn request_key(number: u64) -> Vec<u8> {
    [&[REQUEST][..], &number.to_be_bytes()].concat()
}

fn request_number(key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(&[REQUEST])?.try_into().ok()?;
    Some(u64::from_be_bytes(number))
}

/// Resource names hold no zero byte, so that one ends them.
fn config_key(resource: &ConfigResource, key: &str) -> Vec<u8> {
    let kind = resource.kind.wire() as u8;
    [&[CONFIG, kind][..], resource.name.as_bytes(), &[0], key.as_bytes()].concat()
}

impl MetadataImage {
    fn header(&self) -> Write {
        let epoch = self.last_broker_epoch.0.to_be_bytes();
        (vec![HEADER], Some([self.applied_index.to_be_bytes(), epoch].concat()))
    }

    fn producer_ids(&self) -> Write {
        let record = ProducerIdsRecord {
            next_producer_id: self.next_producer_id.0,
            ..ProducerIdsRecord::default()
        };
        (vec![PRODUCER_IDS], Some(encode_record(record.into())))
    }

    fn write_cluster(&self) -> Write {
        let record = |id: ottla_core::base::ClusterId| ClusterRecord { cluster_id: id.into() };
        (vec![CLUSTER], self.cluster_id.map(|id| encode_record(record(id).into())))
    }

    fn write_feature(&self, name: &str) -> Write {
        let record = |feature_level| FeatureLevelRecord { name: name.to_owned(), feature_level };
        (feature_key(name), self.feature(name).map(|level| encode_record(record(level).into())))
    }

    fn write_broker(&self, id: NodeId) -> Write {
        (broker_key(id), self.broker(id).map(|broker| encode_record(broker.to_record().into())))
    }

    fn write_topic(&self, id: TopicId) -> Write {
        let record = self
            .topic(id)
            .map(|topic| TopicRecord { name: topic.name.to_string(), topic_id: id.into() });
        (topic_key(id), record.map(|record| encode_record(record.into())))
    }

    fn write_partition(&self, at: TopicPartition) -> Write {
        let value = self.partition_record(at).map(|record| encode_record(record.into()));
        (partition_key(at), value)
    }

    fn write_config(&self, resource: &ConfigResource, key: &str) -> Write {
        let record = self.config_value(resource, key).map(|value| ConfigRecord {
            resource_type: i32::from(resource.kind.wire()),
            resource_name: resource.name.to_string(),
            name: key.to_owned(),
            value: Some(value.to_owned()),
        });
        (config_key(resource, key), record.map(|record| encode_record(record.into())))
    }

    fn write_request(&self, number: u64) -> Write {
        let request = self.requests.numbered(number);
        (request_key(number), request.map(|request| encode_record(request.to_record().into())))
    }

    fn write_excluded_voter(&self, id: NodeId) -> Write {
        let key = [&[EXCLUDED_VOTER][..], &id.0.to_be_bytes()].concat();
        let record = VoterExclusionRecord { node_id: id.0, excluded: true };
        (key, self.is_excluded_voter(id).then(|| encode_record(record.into())))
    }

    fn write_pin(&self, at: TopicPartition) -> Write {
        let key = [&[PIN][..], at.topic.0.as_bytes(), &at.partition.0.to_be_bytes()].concat();
        (key, self.pin(at).map(|pin| encode_record(PinRecord::new(at, Some(pin)).into())))
    }

    /// All of the image as writes to an empty store, in no particular order.
    pub fn writes(&self) -> impl Iterator<Item = Write> {
        let partitions = self.topics.values().flat_map(|topic| {
            topic
                .partitions
                .keys()
                .map(|index| TopicPartition { topic: topic.id, partition: *index })
        });
        let configs = self
            .configs
            .iter()
            .flat_map(|(resource, overrides)| overrides.keys().map(move |key| (resource, key)));
        [self.header(), self.producer_ids(), self.write_cluster(), self.write_schemas_deletions()]
            .into_iter()
            .chain(self.features.keys().map(|name| self.write_feature(name)))
            .chain(self.brokers.keys().map(|id| self.write_broker(*id)))
            .chain(self.quotas.iter().map(|(entity, kind, _)| self.write_quota(entity, kind)))
            .chain(self.quotas.storage_limits().map(|(name, _)| self.write_storage_limit(name)))
            .chain(self.acls.iter().map(|acl| self.write_acl(acl)))
            .chain(self.scram_credentials.keys().map(|key| self.write_scram_credential(key)))
            .chain(self.delegation_tokens.keys().map(|id| self.write_delegation_token(id)))
            .chain(
                self.bootstrap_superusers
                    .iter()
                    .map(|name| super::principals::superusers::write(name)),
            )
            .chain(self.topics.keys().map(|id| self.write_topic(*id)))
            .chain(self.topics.keys().map(|id| self.write_growth(*id)))
            .chain(partitions.map(|at| self.write_partition(at)))
            .chain(configs.map(|(resource, key)| self.write_config(resource, key)))
            .chain(self.requests.numbers().map(|number| self.write_request(number)))
            .chain(self.excluded_voters().map(|id| self.write_excluded_voter(id)))
            .chain(self.pins.keys().map(|at| self.write_pin(*at)))
            .chain(self.link_writes())
            .chain(self.unclean_epochs.keys().map(|at| self.write_unclean_epoch(*at)))
            .chain(self.owners.resources().map(|resource| self.write_owner(resource)))
            .chain(self.remote_writes())
            .chain(self.first_epochs.keys().map(|key| self.write_first_epoch(*key)))
            .chain([self.write_security()])
            .filter(|(_, value)| value.is_some())
    }

    /// Reads an image from the pairs of a store. As in key order, a topic must precede its
    /// partitions, growth, owner and mirror state, a partition its pin, and mirror partitions must
    /// ascend.
    ///
    /// # Errors
    /// Where the pairs are no image that was written by this release or an older one.
    pub fn load<K, V>(pairs: impl IntoIterator<Item = (K, V)>) -> Result<Self, LoadError>
    where
        K: AsRef<[u8]>,
        V: AsRef<[u8]>,
    {
        let mut loader = ImageLoader::default();
        for (key, value) in pairs {
            loader.put(key.as_ref(), value.as_ref())?;
        }
        loader.finish()
    }

    /// Reads only the cluster ID and the features, from the first pairs of a store.
    pub fn load_features<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<Self, LoadError> {
        let is_wanted = |key: &K| matches!(key.as_ref().first(), Some(&CLUSTER | &FEATURE));
        Self::load(pairs.into_iter().filter(|(key, _)| is_wanted(key)))
    }
}

/// An image on its way back from a store: see [`MetadataImage::load`].
#[derive(Debug, Default)]
pub struct ImageLoader {
    delta: MetadataDelta,
    header: Option<u128>,
    /// The last setting. Millions of resources may have the same one, which is held once.
    setting: Overrides,
}

impl ImageLoader {
    /// Takes the next pair.
    ///
    /// # Errors
    /// Where it is none that this release or an older one writes.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let delta = &mut self.delta;
        if key == [HEADER] {
            let bytes: [u8; 16] = value.try_into().map_err(|_| LoadError::Header(value.len()))?;
            self.header = Some(u128::from_be_bytes(bytes));
            return Ok(());
        }
        if let [UNCLEAN_EPOCH, partition @ ..] = key {
            return delta.after.load_unclean_epoch(partition, value);
        }
        if let [FIRST_EPOCH, key @ ..] = key {
            return delta.after.load_first_epoch(key, value);
        }
        let record = decode_record(value)
            .map_err(|source| LoadError::Value { key: key.to_owned(), source })?;
        if let Record::Partition(partition) = &record
            && delta.after.topic(partition.topic_id.into()).is_none()
        {
            return Err(LoadError::Orphan(partition.topic_id.into()));
        }
        if let Record::Pin(pin) = &record
            && let Some(at) = pin.partitions().find(|at| delta.after.partition(*at).is_none())
        {
            let rule = "a pinned partition exists";
            return Err(
                Violation::Partition { topic: at.topic, partition: at.partition, rule }.into()
            );
        }
        delta.after.check_stored_link(&record)?;
        match (&record, request_number(key)) {
            (Record::Config(config @ ConfigRecord { name, value: Some(value), .. }), _) => {
                if !self.setting.is_only(name, value) {
                    self.setting = Overrides::one(name.as_str().into(), value.as_str().into());
                }
                let resource = ConfigResource::of(config);
                delta.after.charge(&record);
                delta.after.add_config(resource, self.setting.clone());
            }
            (Record::Request(request), Some(number)) => {
                delta.after.requests.put(number, DecidedRequest::from_record(request));
            }
            _ => delta.fold(&record),
        }
        delta.forget_changes();
        Ok(())
    }

    /// The image, once all pairs were put.
    ///
    /// # Errors
    /// Where pairs are missing, or from different times.
    pub fn finish(self) -> Result<MetadataImage, LoadError> {
        let mut image = self.delta.after;
        if let Some(header) = self.header {
            image.applied_index = (header >> 64) as u64;
            image.last_broker_epoch = BrokerEpoch(header as i64);
        }
        image.check()?;
        Ok(image)
    }
}

impl MetadataDelta {
    /// What to write to a store that holds the image before, so that it holds the image after.
    #[must_use]
    pub fn writes(&self) -> Vec<Write> {
        let (before, after) = (&self.before, &self.after);
        let mut writes = vec![after.header()];
        if self.cluster {
            writes.push(after.write_cluster());
        }
        if before.next_producer_id != after.next_producer_id {
            writes.push(after.producer_ids());
        }
        if before.schemas_deletions != after.schemas_deletions {
            writes.push(after.write_schemas_deletions());
        }
        if before.former_security() != after.former_security() {
            writes.push(after.write_security());
        }
        writes.extend(self.features.iter().map(|name| after.write_feature(name)));
        writes.extend(self.brokers.iter().map(|id| after.write_broker(*id)));
        writes.extend(self.quotas.iter().map(|(entity, kind)| after.write_quota(entity, *kind)));
        writes.extend(self.storage_limits.iter().map(|name| after.write_storage_limit(name)));
        writes.extend(self.acls.iter().map(|acl| after.write_acl(acl)));
        writes.extend(self.scram_credentials.iter().map(|key| after.write_scram_credential(key)));
        writes.extend(self.delegation_tokens.iter().map(|id| after.write_delegation_token(id)));
        writes.extend(
            self.bootstrap_superusers.iter().map(|name| super::principals::superusers::write(name)),
        );
        for (id, topic) in &self.topics {
            if topic.created || topic.deleted {
                writes.push(after.write_topic(*id));
            }
            if before.grows(*id) != after.grows(*id) {
                writes.push(after.write_growth(*id));
            }
            let partition =
                |index: &PartitionIndex| TopicPartition { topic: *id, partition: *index };
            if topic.deleted {
                let gone = before.topic(*id).into_iter().flat_map(|t| t.partitions.keys());
                writes.extend(gone.map(|index| (partition_key(partition(index)), None)));
            }
            let changed = topic.partitions.iter();
            writes.extend(changed.map(|index| after.write_partition(partition(index))));
        }
        for (resource, keys) in &self.configs {
            writes.extend(keys.iter().map(|key: &Arc<str>| after.write_config(resource, key)));
        }
        writes.extend(self.requests.iter().map(|number| after.write_request(*number)));
        writes.extend(self.excluded_voters.iter().map(|id| after.write_excluded_voter(*id)));
        writes.extend(self.pins.iter().map(|at| after.write_pin(*at)));
        writes.extend(self.link_writes());
        writes.extend(self.unclean_epochs.iter().map(|at| after.write_unclean_epoch(*at)));
        writes.extend(self.owners.iter().map(|resource| after.write_owner(resource)));
        writes.extend(self.remote.iter().map(|key| after.write_remote(*key)));
        writes.extend(self.first_epochs.iter().map(|key| after.write_first_epoch(*key)));
        writes
    }

    /// While loading, the delta would otherwise grow to the size of the image.
    fn forget_changes(&mut self) {
        self.topics.clear();
        self.brokers.clear();
        self.quotas.clear();
        self.storage_limits.clear();
        self.acls.clear();
        self.scram_credentials.clear();
        self.delegation_tokens.clear();
        self.bootstrap_superusers.clear();
        self.configs.clear();
        self.features.clear();
        self.requests.clear();
        self.excluded_voters.clear();
        self.pins.clear();
        self.owners.clear();
        self.remote.clear();
        self.links = Default::default();
    }
}

impl Default for MetadataDelta {
    fn default() -> Self {
        Self::new(&MetadataImage::default())
    }
}

impl MetadataImage {
    /// A figure that equal images share and different ones do not, but by accident: for comparing
    /// replicas in tests. Reads the whole image.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        use std::hash::{Hash, Hasher};
        let mut hasher = rustc_hash::FxHasher::default();
        for write in self.writes() {
            write.hash(&mut hasher);
        }
        hasher.finish()
    }
}
