//! The cluster's metadata as a state machine without I/O: records, the immutable image they fold
//! into, and the delta that says what a batch of them changed.
//!
//! A Raft entry is a [`Batch`] of [`Record`]s. [`MetadataImage::apply`] folds it and returns the
//! next image, which shares all that did not change with the one before, and a [`MetadataDelta`].
//! The delta's [`writes`](MetadataDelta::writes) bring a key-value store from one image to the
//! next; [`MetadataImage::load`] reads it back. Each stored value is a record that makes its part
//! of the image from nothing, so that a store is a compacted log, and a snapshot is a store.
//!
//! Invariants, held by [`MetadataImage::check`]:
//! - Topic names and ids map to each other one to one; partitions are numbered from 0 without gaps.
//! - Replicas are distinct, have one directory each, and hold the ISR and the eligible leader
//!   replicas; the latter two are disjoint; a leader is in the ISR.
//! - A fenced broker leads nothing; epochs of brokers are below the next one.
//! - Configurations belong to topics that exist, and pins to partitions that exist.
//! - Links and mirror topics keep the invariants that `links` lists.
//!
//! Must not: read a clock, draw a random number, decide anything (`ottla-controller` does), or
//! store Raft's terms.
//!
//! References: KIP-500, KIP-631, KIP-966, KIP-858.

mod apply;
pub mod deletion;
mod delta;
pub mod features;
mod first_epochs;
mod group_settings;
mod image;
mod invariants;
mod links;
mod log_report;
mod mirrors;
mod overrides;
pub(crate) mod owners;
mod pins;
mod principals;
pub mod protection;
pub mod records;
mod recovery;
pub mod remote;
mod replicas;
mod requests;
mod resignation;
pub mod restore;
pub mod roles;
mod schema_ids;
pub mod security;
pub mod services;
mod store;
mod stored;
mod unclean;
pub mod usage;

pub use delta::MetadataDelta;
pub(crate) use delta::TopicDelta;
pub use features::Release;
pub use first_epochs::RecreatedTopics;
pub use group_settings::GroupSettings;
pub use image::{
    AUDIT_TOPIC, Broker, ConfigResource, ConfigResourceType, MetadataImage, OFFSETS_TOPIC,
    Partition, SHARE_STATE_TOPIC, TRANSACTION_TOPIC, Topic, directory, is_internal,
};
pub use invariants::Violation;
pub use log_report::{LogReport, LogReports, ReportedEpoch, Takeover};
pub use ottla_core::config::CLUSTER_LISTENER;
pub use overrides::Overrides;
pub use pins::Pin;
pub use principals::tokens::DelegationTokens;
pub use records::{Batch, DecodeError, Record};
pub use remote::{Deletion, Purge, RemoteRequest};
pub use replicas::MinIsr;
pub use requests::{ANSWER_MAX_BYTES, DecidedRequest, RequestId};
pub use resignation::{Epochs, ResignRequest, ResignResponse, Resignation, ResignationCause};
pub use restore::RestoredTopic;
pub use roles::RolesError;
pub use store::{ImageLoader, LoadError, Write};
