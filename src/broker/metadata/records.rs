//! The records of the metadata log, under Kafka's names, and the batch that is one Raft entry.
//!
//! Encoded as protobuf: fields may be added, never renumbered or reused. A reader skips unknown
//! fields, so a field or record that changes the meaning of older ones needs a level in [`features`].
//! A batch names its level, and a node that lacks that level rejects the whole batch.
//!
//! References: KIP-631 (the record set), KIP-966 (eligible leader replicas), KIP-858 (directories).

use ottla_core::base::{
    BrokerEpoch, ClusterId, DirectoryId, NodeId, PartitionIndex, TopicId, TopicPartition,
};
use prost::Message;

pub use super::links::records::LinkSettings;
pub use super::links::records::{
    LastLinkIdRecord, LinkAclRecord, LinkRecord, MirrorPartitionsRecord, MirrorTopicRecord,
};
pub use super::owners::OwnerRecord;
pub use super::principals::acls::AccessControlEntryRecord;
pub use super::principals::quotas::ClientQuotaRecord;
pub use super::principals::superusers::BootstrapSuperuserRecord;
pub use super::principals::tokens::DelegationTokenRecord;
pub use super::principals::users::UserScramCredentialRecord;
pub(crate) use super::remote::RemoteRecord;
pub(crate) use super::security::SecurityRecord;
use super::stored::{BatchMessage, RecordMessage};
use crate::features;

/// A 128-bit identifier on disk.
#[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Message)]
pub struct Uuid {
    /// The upper 64 bits.
    #[prost(fixed64, tag = "1")]
    pub high: u64,
    /// The lower 64 bits.
    #[prost(fixed64, tag = "2")]
    pub low: u64,
}

impl From<uuid::Uuid> for Uuid {
    fn from(id: uuid::Uuid) -> Self {
        let (high, low) = id.as_u64_pair();
        Self { high, low }
    }
}

impl From<Uuid> for uuid::Uuid {
    fn from(id: Uuid) -> Self {
        Self::from_u64_pair(id.high, id.low)
    }
}

macro_rules! identifiers {
    ($($name:ident),*) => {$(
        impl From<$name> for Uuid {
            fn from(id: $name) -> Self {
                id.0.into()
            }
        }

        impl From<Uuid> for $name {
            fn from(id: Uuid) -> Self {
                Self(id.into())
            }
        }
    )*};
}

identifiers!(ClusterId, DirectoryId, TopicId);

/// Defines [`Record`] and [`StoredRecord`] from the records that have a protobuf tag.
macro_rules! records {
    (pub enum Record { $($(#[doc = $doc:literal])* #[prost $tag:tt] $variant:ident($record:ident),)* }) => {
        /// One change to the cluster's metadata.
        #[derive(Debug, Clone, PartialEq)]
        pub enum Record {
            $($(#[doc = $doc])* $variant($record),)*
            /// A topic or the configs of a group got an owner.
            Owner(OwnerRecord),
            /// The state of tiered storage changed.
            Remote(RemoteRecord),
        }

        /// A [`Record`] as it is encoded. Those without a tag are stored as configs with illegal names.
        #[derive(Clone, PartialEq, prost::Oneof)]
        pub(super) enum StoredRecord {
            $(#[prost $tag] $variant($record),)*
        }

        impl From<Record> for StoredRecord {
            fn from(record: Record) -> Self {
                match record {
                    $(Record::$variant(record) => Self::$variant(record),)*
                    Record::Owner(record) => Self::Config(record.to_config()),
                    Record::Remote(record) => Self::Config(record.to_config()),
                }
            }
        }

        impl StoredRecord {
            /// `None` if a record that is stored as a config cannot be parsed.
            fn into_record(self) -> Option<Record> {
                match &self {
                    Self::Config(config) if RemoteRecord::is_stored_in(config) => {
                        return RemoteRecord::from_config(config).map(Record::Remote);
                    }
                    Self::Config(config) if OwnerRecord::is_stored_in(config) => {
                        return OwnerRecord::from_config(config).map(Record::Owner);
                    }
                    _ => {}
                }
                Some(match self {
                    $(Self::$variant(record) => Record::$variant(record),)*
                })
            }
        }

        $(impl From<$record> for Record {
            fn from(record: $record) -> Self {
                Self::$variant(record)
            }
        })*
    };
}

records! {
    pub enum Record {
        /// The cluster exists: the first record of its log.
        #[prost(message, tag = "1")]
        Cluster(ClusterRecord),
        /// A feature has a level from here on.
        #[prost(message, tag = "2")]
        FeatureLevel(FeatureLevelRecord),
        /// A broker started and has a new epoch.
        #[prost(message, tag = "3")]
        RegisterBroker(RegisterBrokerRecord),
        /// A broker is gone for good.
        #[prost(message, tag = "4")]
        UnregisterBroker(UnregisterBrokerRecord),
        /// A broker was fenced or unfenced, shuts down, or has other directories.
        #[prost(message, tag = "5")]
        BrokerRegistrationChange(BrokerRegistrationChangeRecord),
        /// A topic exists.
        #[prost(message, tag = "6")]
        Topic(TopicRecord),
        /// A partition exists, with its whole state.
        #[prost(message, tag = "7")]
        Partition(PartitionRecord),
        /// A partition changed.
        #[prost(message, tag = "8")]
        PartitionChange(PartitionChangeRecord),
        /// A topic is gone, with all its partitions and configuration.
        #[prost(message, tag = "9")]
        RemoveTopic(RemoveTopicRecord),
        /// A configuration key of a resource was set or unset.
        #[prost(message, tag = "10")]
        Config(ConfigRecord),
        /// A block of producer ids was handed to a broker.
        #[prost(message, tag = "11")]
        ProducerIds(ProducerIdsRecord),
        /// Nothing: written to learn that the log still moves.
        #[prost(message, tag = "12")]
        NoOp(NoOpRecord),
        /// A request was decided.
        #[prost(message, tag = "13")]
        Request(RequestRecord),
        /// An operator removed a voter, or allows it again.
        #[prost(message, tag = "14")]
        VoterExclusion(VoterExclusionRecord),
        /// Partitions were pinned or unpinned.
        #[prost(message, tag = "15")]
        Pin(PinRecord),
        /// An ACL was created or deleted.
        #[prost(message, tag = "16")]
        AccessControlEntry(AccessControlEntryRecord),
        /// A user's SCRAM credential was set or removed.
        #[prost(message, tag = "17")]
        UserScramCredential(UserScramCredentialRecord),
        /// A delegation token was created, changed or removed.
        #[prost(message, tag = "18")]
        DelegationToken(DelegationTokenRecord),
        /// A client quota was set or removed.
        #[prost(message, tag = "19")]
        ClientQuota(ClientQuotaRecord),
        /// The bootstrap superuser was created.
        #[prost(message, tag = "20")]
        BootstrapSuperuser(BootstrapSuperuserRecord),
        /// A cluster link was created, changed or deleted.
        #[prost(message, tag = "21")]
        Link(LinkRecord),
        /// A link ID was allocated.
        #[prost(message, tag = "22")]
        LastLinkId(LastLinkIdRecord),
        /// A topic became a mirror.
        #[prost(message, tag = "23")]
        MirrorTopic(MirrorTopicRecord),
        /// Mirror partitions were added, truncated, stopped or made writable.
        #[prost(message, tag = "24")]
        MirrorPartitions(MirrorPartitionsRecord),
        /// A link created an ACL.
        #[prost(message, tag = "25")]
        LinkAcl(LinkAclRecord),
        /// A topic gets more replicas as brokers join, or no longer does.
        #[prost(message, tag = "26")]
        TopicGrowth(TopicGrowthRecord),
        /// What the brokers that are no longer registered required of clients.
        #[prost(message, tag = "27")]
        Security(SecurityRecord),
        /// How often the Schema Registry's topic was deleted. Only in a store and in a backup.
        #[prost(message, tag = "28")]
        SchemasDeletions(SchemasDeletionsRecord),
    }
}

/// The cluster exists. Kafka keeps this id in `meta.properties` alone.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct ClusterRecord {
    /// Made at bootstrap, never changed.
    #[prost(message, required, tag = "1")]
    pub cluster_id: Uuid,
}

/// A feature has a level from here on; level 0 removes it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FeatureLevelRecord {
    /// The feature, for example `ottla.metadata.version`.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its level.
    #[prost(int32, tag = "2")]
    pub feature_level: i32,
}

/// Where clients or peers reach a broker.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct BrokerEndpoint {
    /// The listener's name, for example `PLAINTEXT`.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The advertised host.
    #[prost(string, tag = "2")]
    pub host: String,
    /// The advertised port.
    #[prost(uint32, tag = "3")]
    pub port: u32,
    /// Kafka's number of the security protocol: 0 PLAINTEXT, 1 SSL, 2 SASL_PLAINTEXT, 3 SASL_SSL.
    #[prost(int32, tag = "4")]
    pub security_protocol: i32,
}

/// The levels of a feature that a broker supports.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct BrokerFeature {
    /// The feature.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The lowest level supported.
    #[prost(int32, tag = "2")]
    pub min_supported_version: i32,
    /// The highest level supported.
    #[prost(int32, tag = "3")]
    pub max_supported_version: i32,
}

/// A broker started and has a new epoch.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RegisterBrokerRecord {
    /// The broker.
    #[prost(uint32, tag = "1")]
    pub broker_id: u32,
    /// Which start of the process this is: chosen anew by the broker at each start.
    #[prost(message, required, tag = "2")]
    pub incarnation_id: Uuid,
    /// Greater than the epoch of every registration before.
    #[prost(int64, tag = "3")]
    pub broker_epoch: i64,
    /// Its client listeners.
    #[prost(message, repeated, tag = "4")]
    pub end_points: Vec<BrokerEndpoint>,
    /// The features it supports.
    #[prost(message, repeated, tag = "5")]
    pub features: Vec<BrokerFeature>,
    /// Its rack.
    #[prost(string, optional, tag = "6")]
    pub rack: Option<String>,
    /// Whether it is kept from leading and from the ISR. A broker registers fenced.
    #[prost(bool, tag = "7")]
    pub fenced: bool,
    /// Whether it asked to be relieved of its leaderships.
    #[prost(bool, tag = "8")]
    pub in_controlled_shutdown: bool,
    /// Its log directories that are online.
    #[prost(message, repeated, tag = "9")]
    pub log_dirs: Vec<Uuid>,
}

/// A broker is gone for good.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct UnregisterBrokerRecord {
    /// The broker.
    #[prost(uint32, tag = "1")]
    pub broker_id: u32,
    /// The epoch it had.
    #[prost(int64, tag = "2")]
    pub broker_epoch: i64,
}

/// What of a broker's registration changed; an absent field did not.
#[derive(Clone, PartialEq, prost::Message)]
pub struct BrokerRegistrationChangeRecord {
    /// The broker.
    #[prost(uint32, tag = "1")]
    pub broker_id: u32,
    /// The epoch it has.
    #[prost(int64, tag = "2")]
    pub broker_epoch: i64,
    /// Fenced or unfenced.
    #[prost(bool, optional, tag = "3")]
    pub fenced: Option<bool>,
    /// Begins its controlled shutdown.
    #[prost(bool, optional, tag = "4")]
    pub in_controlled_shutdown: Option<bool>,
    /// Its log directories that are online now.
    #[prost(message, optional, tag = "5")]
    pub log_dirs: Option<DirectoryList>,
}

/// A topic exists.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TopicRecord {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its identity.
    #[prost(message, required, tag = "2")]
    pub topic_id: Uuid,
}

/// Whether a topic gets more replicas as brokers join. Needs metadata level 7.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct TopicGrowthRecord {
    /// The topic.
    #[prost(message, required, tag = "1")]
    pub topic_id: Uuid,
    /// False once a user has chosen its replication factor.
    #[prost(bool, tag = "2")]
    pub grows: bool,
}

/// How often the Schema Registry's topic was deleted. Needs metadata level 7.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct SchemasDeletionsRecord {
    /// The deletions since the cluster reached that level.
    #[prost(uint32, tag = "1")]
    pub count: u32,
}

/// The whole state of a partition.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PartitionRecord {
    /// Its number.
    #[prost(int32, tag = "1")]
    pub partition_id: i32,
    /// Its topic.
    #[prost(message, required, tag = "2")]
    pub topic_id: Uuid,
    /// The brokers that hold it, the preferred leader first.
    #[prost(uint32, repeated, tag = "3")]
    pub replicas: Vec<u32>,
    /// The brokers that are in sync.
    #[prost(uint32, repeated, tag = "4")]
    pub isr: Vec<u32>,
    /// Replicas that a reassignment takes away.
    #[prost(uint32, repeated, tag = "5")]
    pub removing_replicas: Vec<u32>,
    /// Replicas that a reassignment brings.
    #[prost(uint32, repeated, tag = "6")]
    pub adding_replicas: Vec<u32>,
    /// The leader, if there is one.
    #[prost(uint32, optional, tag = "7")]
    pub leader: Option<u32>,
    /// Counts the leaders.
    #[prost(int32, tag = "8")]
    pub leader_epoch: i32,
    /// Counts the changes.
    #[prost(int32, tag = "9")]
    pub partition_epoch: i32,
    /// Kafka's number of the leader's recovery: 0 recovered, 1 recovering.
    #[prost(int32, tag = "10")]
    pub leader_recovery_state: i32,
    /// The log directory of each replica, in the order of `replicas`.
    #[prost(message, repeated, tag = "11")]
    pub directories: Vec<Uuid>,
    /// Replicas outside the ISR that are known to hold everything committed.
    #[prost(uint32, repeated, tag = "12")]
    pub eligible_leader_replicas: Vec<u32>,
    /// The replicas that were last known to be eligible before an unclean stop.
    #[prost(uint32, repeated, tag = "13")]
    pub last_known_elr: Vec<u32>,
    /// The balancer began the reassignment that is under way. Who does not know the field goes on
    /// without the balancer's throttle.
    #[prost(bool, tag = "14")]
    pub balancing: bool,
}

/// What of a partition changed; an absent field did not.
///
/// A change raises the partition epoch by one, and the leader epoch by one exactly where it names
/// a leader, be it the one that led before.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PartitionChangeRecord {
    /// The partition's number.
    #[prost(int32, tag = "1")]
    pub partition_id: i32,
    /// Its topic.
    #[prost(message, required, tag = "2")]
    pub topic_id: Uuid,
    /// The brokers in sync.
    #[prost(message, optional, tag = "3")]
    pub isr: Option<NodeList>,
    /// Who leads in the next leader epoch.
    #[prost(message, optional, tag = "4")]
    pub leader: Option<LeaderChange>,
    /// The brokers that hold the partition. Their directories come along.
    #[prost(message, optional, tag = "5")]
    pub replicas: Option<NodeList>,
    /// Replicas that a reassignment takes away.
    #[prost(message, optional, tag = "6")]
    pub removing_replicas: Option<NodeList>,
    /// Replicas that a reassignment brings.
    #[prost(message, optional, tag = "7")]
    pub adding_replicas: Option<NodeList>,
    /// The leader's recovery.
    #[prost(int32, optional, tag = "8")]
    pub leader_recovery_state: Option<i32>,
    /// The log directory of each replica.
    #[prost(message, optional, tag = "9")]
    pub directories: Option<DirectoryList>,
    /// See [`PartitionRecord::eligible_leader_replicas`].
    #[prost(message, optional, tag = "10")]
    pub eligible_leader_replicas: Option<NodeList>,
    /// See [`PartitionRecord::last_known_elr`].
    #[prost(message, optional, tag = "11")]
    pub last_known_elr: Option<NodeList>,
    /// See [`PartitionRecord::balancing`].
    #[prost(bool, optional, tag = "12")]
    pub balancing: Option<bool>,
}

impl PartitionChangeRecord {
    /// A record that changes nothing but the partition epoch.
    #[must_use]
    pub fn new(partition: TopicPartition) -> Self {
        Self {
            partition_id: partition.partition.0,
            topic_id: partition.topic.into(),
            ..Self::default()
        }
    }

    /// The partition that it changes.
    #[must_use]
    pub fn partition(&self) -> TopicPartition {
        TopicPartition { topic: self.topic_id.into(), partition: PartitionIndex(self.partition_id) }
    }
}

/// Who leads from the next leader epoch on.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct LeaderChange {
    /// The leader, or none.
    #[prost(uint32, optional, tag = "1")]
    pub leader: Option<u32>,
}

/// A list that can be told from an absent one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct NodeList {
    /// The nodes.
    #[prost(uint32, repeated, tag = "1")]
    pub nodes: Vec<u32>,
}

impl FromIterator<NodeId> for NodeList {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        Self { nodes: nodes.into_iter().map(|node| node.0).collect() }
    }
}

/// A list that can be told from an absent one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DirectoryList {
    /// The directories.
    #[prost(message, repeated, tag = "1")]
    pub directories: Vec<Uuid>,
}

impl FromIterator<DirectoryId> for DirectoryList {
    fn from_iter<I: IntoIterator<Item = DirectoryId>>(directories: I) -> Self {
        Self { directories: directories.into_iter().map(Into::into).collect() }
    }
}

/// A topic is gone, with all its partitions and configuration.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct RemoveTopicRecord {
    /// The topic.
    #[prost(message, required, tag = "1")]
    pub topic_id: Uuid,
}

/// A configuration key of a resource was set or unset.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfigRecord {
    /// Kafka's number of the resource type; see [`crate::ConfigResourceType`].
    #[prost(int32, tag = "1")]
    pub resource_type: i32,
    /// The topic, the node id, or empty for all brokers.
    #[prost(string, tag = "2")]
    pub resource_name: String,
    /// The key.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Its value; absent where the key was unset.
    #[prost(string, optional, tag = "4")]
    pub value: Option<String>,
}

/// A block of producer ids was handed to a broker.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct ProducerIdsRecord {
    /// The broker that got it.
    #[prost(uint32, tag = "1")]
    pub broker_id: u32,
    /// The epoch in which it asked.
    #[prost(int64, tag = "2")]
    pub broker_epoch: i64,
    /// The first id that nobody has.
    #[prost(int64, tag = "3")]
    pub next_producer_id: i64,
}

/// Nothing.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct NoOpRecord {}

/// Whether a node may become a voter of the metadata quorum by itself.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct VoterExclusionRecord {
    /// The node.
    #[prost(uint32, tag = "1")]
    pub node_id: u32,
    /// Whether it may not.
    #[prost(bool, tag = "2")]
    pub excluded: bool,
}

/// Pins or unpins partitions of one topic. The balancer does not move a pinned partition.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PinRecord {
    /// The topic.
    #[prost(message, required, tag = "1")]
    pub topic_id: Uuid,
    /// The partitions.
    #[prost(int32, repeated, tag = "2")]
    pub partition_ids: Vec<i32>,
    /// Whether they are pinned.
    #[prost(bool, tag = "3")]
    pub pinned: bool,
    /// The pinned replicas that a cancellation of the running reassignment restores, if any.
    #[prost(uint32, repeated, tag = "4")]
    pub previous_replicas: Vec<u32>,
}

/// A request was decided: all of its change is made with this entry where it has the answer, and
/// begins with this entry where it has none.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RequestRecord {
    /// The name of the request.
    #[prost(message, required, tag = "1")]
    pub id: Uuid,
    /// The answer.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub answer: Option<Vec<u8>>,
}

/// Records that take effect together: the payload of one Raft entry.
#[derive(Debug, Clone, PartialEq)]
pub struct Batch {
    /// The level of `ottla.metadata.version` that a reader must support.
    pub metadata_version: i32,
    /// The records, in the order of their effect.
    pub records: Vec<Record>,
}

/// Why a batch of metadata records cannot be folded by this node.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are no batch.
    #[error("malformed metadata records")]
    Malformed(#[from] prost::DecodeError),
    /// A newer node wrote it.
    #[error(
        "the metadata was written at {} {version}, but this node supports at most {supported}: \
         upgrade it to a newer release",
        features::METADATA_VERSION
    )]
    UnsupportedVersion {
        /// The version of the batch.
        version: i32,
        /// The highest one that this node supports.
        supported: i32,
    },
    /// A record of no known kind, against the rule that a version comes first.
    #[error("metadata record {position} has a type that this release does not support")]
    UnknownRecord {
        /// Its place in the batch.
        position: usize,
    },
}

impl Batch {
    /// A batch that every release reads.
    #[must_use]
    pub const fn new(records: Vec<Record>) -> Self {
        Self { metadata_version: 1, records }
    }

    /// The bytes of the Raft entry.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let records =
            self.records.iter().map(|r| RecordMessage { record: Some(r.clone().into()) }).collect();
        BatchMessage { metadata_version: self.metadata_version, records }.encode_to_vec()
    }

    /// How many bytes [`Batch::encode`] makes.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        let version = prost::encoding::int32::encoded_len(1, &self.metadata_version);
        let records = self.records.iter().map(|record| {
            let len = StoredRecord::from(record.clone()).encoded_len();
            1 + prost::length_delimiter_len(len) + len
        });
        version + records.sum::<usize>()
    }

    /// Reads the bytes of a Raft entry; no bytes are an empty batch, as Raft's own entries are.
    ///
    /// # Errors
    /// Where the bytes are malformed or of a newer release. A node that gets this for a committed
    /// entry must stop: it can no longer know the cluster's state.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if bytes.is_empty() {
            return Ok(Self::new(Vec::new()));
        }
        let message = BatchMessage::decode(bytes)?;
        let version = message.metadata_version;
        let supported = features::METADATA_VERSION_MAX;
        if version > supported {
            return Err(DecodeError::UnsupportedVersion { version, supported });
        }
        let records = message.records.into_iter().enumerate();
        let records =
            records.map(|(position, record)| unpack(record, position)).collect::<Result<_, _>>()?;
        Ok(Self { metadata_version: version, records })
    }
}

pub fn encode_record(record: Record) -> Vec<u8> {
    RecordMessage { record: Some(record.into()) }.encode_to_vec()
}

pub(crate) fn decode_record(bytes: &[u8]) -> Result<Record, DecodeError> {
    unpack(RecordMessage::decode(bytes)?, 0)
}

fn unpack(message: RecordMessage, position: usize) -> Result<Record, DecodeError> {
    message
        .record
        .and_then(StoredRecord::into_record)
        .ok_or(DecodeError::UnknownRecord { position })
}

impl PartitionRecord {
    /// The partition that it describes.
    #[must_use]
    pub fn partition(&self) -> TopicPartition {
        TopicPartition { topic: self.topic_id.into(), partition: PartitionIndex(self.partition_id) }
    }
}

impl BrokerRegistrationChangeRecord {
    /// A record that changes nothing yet of the broker's registration.
    #[must_use]
    pub fn new(broker: NodeId, epoch: BrokerEpoch) -> Self {
        Self { broker_id: broker.0, broker_epoch: epoch.0, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use ottla_limits::budget::Owner;

    use super::*;
    use crate::{
        ConfigResource, Deletion, Purge,
        remote::{heartbeat_record, incarnation_record, store_record},
    };

    #[test]
    fn a_batch_of_a_newer_release_is_refused() {
        let batch = Batch {
            metadata_version: features::METADATA_VERSION_MAX + 1,
            records: vec![NoOpRecord {}.into()],
        };
        assert!(matches!(
            Batch::decode(&batch.encode()),
            Err(DecodeError::UnsupportedVersion { .. })
        ));
    }

    #[test]
    fn a_record_of_unknown_kind_is_refused_and_not_skipped() {
        // Field 2 (a record) holds field 99 (an empty message): a kind from the future.
        let bytes = [0x08, 0x01, 0x12, 0x03, 0x9a, 0x06, 0x00];
        assert!(matches!(Batch::decode(&bytes), Err(DecodeError::UnknownRecord { position: 0 })));
    }

    #[test]
    fn an_unknown_field_of_a_known_record_is_skipped() {
        let mut record = RemoveTopicRecord { topic_id: Uuid { high: 1, low: 2 } }.encode_to_vec();
        record.extend([0x98, 0x06, 0x01]); // field 99, a number
        let mut bytes = vec![0x08, 0x01, 0x12, record.len() as u8 + 2, 0x4a, record.len() as u8];
        bytes.extend(record);
        let topic_id = Uuid { high: 1, low: 2 };
        let expected = Batch::new(vec![RemoveTopicRecord { topic_id }.into()]);
        assert_eq!(Batch::decode(&bytes).unwrap(), expected);
    }

    /// A batch of one record, as releases up to 0.5.0 wrote owners and the state of tiered storage.
    fn config_bytes(
        resource_type: i32,
        resource: &str,
        name: &str,
        value: Option<&str>,
    ) -> Vec<u8> {
        let (resource_name, name) = (resource.to_owned(), name.to_owned());
        let value = value.map(str::to_owned);
        Batch::new(vec![ConfigRecord { resource_type, resource_name, name, value }.into()]).encode()
    }

    #[test]
    fn records_that_are_stored_as_configs_keep_their_bytes() {
        let topic = TopicId(uuid::Uuid::from_u128(7));
        let directory = "topics/AAAAAAAAAAAAAAAAAAAABw";
        let purge = |incarnation| Purge { topic, incarnation };
        let deletion = |since_ms, is_purging| Deletion { name: "t".into(), since_ms, is_purging };
        let owner = |resource| Record::Owner(OwnerRecord { resource, owner: Owner(0xab) });
        let skip = Record::Remote(RemoteRecord::SkipLeaderEpochs { count: 9 });
        let cases = [
            (owner(ConfigResource::topic("t")), 2, "t", "#owner", Some("00000000000000ab")),
            (owner(ConfigResource::group("a/b")), 32, "a/b", "#owner", Some("00000000000000ab")),
            (store_record("a.b", 3), 2, "/", "#remote.store", Some("3 a.b")),
            (heartbeat_record(5), 2, "/", "#remote.heartbeat", Some("5")),
            (skip, 2, "/", "#remote.skip.epochs", Some("9")),
            (incarnation_record(topic, 4), 2, directory, "#remote.incarnation", Some("4")),
            (incarnation_record(topic, 0), 2, directory, "#remote.incarnation", None),
            (purge(None).to_record(None), 2, directory, "#remote.deletion", None),
            (
                purge(None).to_record(Some(&deletion(None, false))),
                2,
                directory,
                "#remote.deletion",
                Some("t  false"),
            ),
            (
                purge(Some(4)).to_record(Some(&deletion(Some(8), true))),
                2,
                "topics/AAAAAAAAAAAAAAAAAAAABw/4",
                "#remote.deletion",
                Some("t 8 true"),
            ),
        ];
        for (record, resource_type, resource, name, value) in cases {
            let batch = Batch::new(vec![record]);
            let bytes = config_bytes(resource_type, resource, name, value);
            assert_eq!((batch.encode(), batch.encoded_len()), (bytes.clone(), bytes.len()));
            assert_eq!(Batch::decode(&bytes).unwrap(), batch);
        }
    }

    #[test]
    fn an_unknown_record_of_tiered_storage_is_not_taken_for_a_config() {
        let decoded = Batch::decode(&config_bytes(2, "/", "#remote.future", Some("1")));
        assert!(matches!(decoded, Err(DecodeError::UnknownRecord { position: 0 })));
    }

    #[test]
    fn an_empty_entry_is_an_empty_batch() {
        assert_eq!(Batch::decode(&[]).unwrap(), Batch::new(Vec::new()));
    }
}
