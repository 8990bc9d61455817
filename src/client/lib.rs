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
#[doc(hidden)]
pub mod classic_member;
#[doc(hidden)]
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
#[doc(hidden)]
pub mod raw;
mod records;
mod rights;
#[doc(hidden)]
pub mod share_consumer;
mod transaction;
mod wire;

#[cfg(feature = "gssapi")]
use ottla_core::kerberos;
use ottla_core::{base, protocol, security, tls};

#[doc(hidden)]
pub use admin::bulk;
pub use admin::describe::{LeaderWord, PartitionDescription, TopicDescription};
pub use admin::features::Feature;
#[doc(hidden)]
pub use admin::inspect;
#[doc(hidden)]
pub use admin::nodes::NodeDescription;
#[doc(hidden)]
pub use admin::operator::VoterAction;
pub use admin::reassign::{BrokerDescription, Directory, DiskUse, Reassignment, ReplicaPlace};
#[doc(hidden)]
pub use admin::tokens::DelegationToken;
#[doc(hidden)]
pub use admin::users::ScramUser;
pub use admin::{
    ConfigChange, ConfigEntry, ConfigSource, CreatedTopic, NewTopic, PerElement, Resource,
};
pub use assignment::Assignor;
#[doc(hidden)]
pub use assignment::{decode_assignment, encode_assignment};
pub use auth::{AuthenticationError, ClientSecurity, SettingsError};
#[doc(hidden)]
pub use auth::{SharedToken, files, http};
#[doc(hidden)]
pub use cluster::Retry;
pub use cluster::{Client, ClientConfig, Lane, Target};
#[doc(hidden)]
pub use consumer::fetch;
pub use consumer::{Consumer, ConsumerConfig, ConsumerEvent, Subscription};
pub use error::{ClientError, Malformed};
pub use fetched::{BatchError, ConsumedRecord, Fetched, RawBatch, batches};
pub use groups::consumer_groups::{ConsumerGroupDescription, ConsumerGroupMember};
#[doc(hidden)]
pub use groups::group_offsets;
#[doc(hidden)]
pub use groups::group_types;
#[doc(hidden)]
pub use groups::share_groups;
#[doc(hidden)]
pub use groups::streams_groups;
pub use groups::{AvailableGroups, GroupDescription, GroupListing, GroupMember};
pub use membership::GroupConfig;
pub use metadata::{BrokerView, ClusterView, PartitionView, TopicView};
#[doc(hidden)]
pub use network::connect::HostConnect;
pub use network::connect::{Connect, FetchMemory, Stream, TcpConnect};
#[doc(hidden)]
pub use network::dedicated::DedicatedConnection;
#[doc(hidden)]
pub use network::delay::{Delay, DelayObserver};
pub use offsets::{Committed, GroupMetadata, OffsetSpec, Partition};
pub use produce::Acks;
pub use producer::{Delivery, Producer, ProducerConfig, Receipt, SendError};
#[doc(hidden)]
pub use records::BatchEncoder;
pub use records::{Header, Record, partition_for_key};
pub use transaction::{
    ProducerState, TransactionConfig, TransactionDescription, TransactionError, TransactionFilter,
    TransactionListing, TransactionalProducer,
};
pub use wire::{Compression, Error as WireError, FollowerLag};
