//! A small Kafka client, for the command line, the benchmarks and the chaos suite.
//!
//! [`Client`] holds connections and metadata and administers; [`Producer`] and
//! [`TransactionalProducer`] write, and [`Consumer`] reads. Bytes go over whatever [`Connect`]
//! opens: the network in production, the simulation's own streams in tests. Retries have a budget
//! and a deadline, and wait with a jitter that a seed decides. Responses pass the shape guard
//! before the codec sees them. [`ClientSecurity`] adds TLS and SASL.
//!
//! It must not import `config`, or read a clock besides tokio's except to check when a certificate or
//! an OAuth token expires.

mod admin;
mod assignment;
mod auth;
mod broadcast;
pub mod classic_member;
pub mod classic_requests;
mod cluster;
mod consumer;
mod coordinator;
mod error;
mod fetched;
mod groups;
mod membership;
mod metadata;
mod network;
mod offsets;
mod produce;
mod producer;
pub mod raw;
mod records;
mod rights;
pub mod share_consumer;
mod transaction;
mod wire;

#[cfg(feature = "gssapi")]
use ottla_core::kerberos;
use ottla_core::{base, protocol, security, tls};

pub use admin::bulk;
pub use admin::describe::{LeaderWord, PartitionDescription, TopicDescription};
pub use admin::features::Feature;
pub use admin::inspect;
pub use admin::nodes::NodeDescription;
pub use admin::operator::VoterAction;
pub use admin::reassign::{BrokerDescription, Directory, DiskUse, Reassignment, ReplicaPlace};
pub use admin::tokens::DelegationToken;
pub use admin::users::ScramUser;
pub use admin::{
    ConfigChange, ConfigEntry, ConfigSource, CreatedTopic, NewTopic, PerElement, Resource,
};
pub use assignment::Assignor;
pub use assignment::{decode_assignment, encode_assignment};
pub use auth::{AuthenticationError, ClientSecurity, SettingsError};
pub use auth::{SharedToken, files, http};
pub use cluster::Retry;
pub use cluster::{Client, ClientConfig, Lane, Target};
pub use consumer::fetch;
pub use consumer::{Consumer, ConsumerConfig, ConsumerEvent, Subscription};
pub use error::{ClientError, Malformed};
pub use fetched::{BatchError, ConsumedRecord, Fetched, RawBatch, batches};
pub use groups::consumer_groups::{ConsumerGroupDescription, ConsumerGroupMember};
pub use groups::group_offsets;
pub use groups::group_types;
pub use groups::share_groups;
pub use groups::streams_groups;
pub use groups::{AvailableGroups, GroupDescription, GroupListing, GroupMember};
pub use membership::GroupConfig;
pub use metadata::{BrokerView, ClusterView, PartitionView, TopicView};
pub use network::connect::HostConnect;
pub use network::connect::{Connect, FetchMemory, Stream, TcpConnect};
pub use network::dedicated::DedicatedConnection;
pub use network::delay::{Delay, DelayObserver};
pub use offsets::{Committed, GroupMetadata, OffsetSpec, Partition};
pub use produce::Acks;
pub use producer::{Delivery, Producer, ProducerConfig, Receipt, SendError};
pub use records::BatchEncoder;
pub use records::{Header, Record, partition_for_key};
pub use transaction::{
    ProducerState, TransactionConfig, TransactionDescription, TransactionError, TransactionFilter,
    TransactionListing, TransactionalProducer,
};
pub use wire::{Compression, Error as WireError, FollowerLag};
