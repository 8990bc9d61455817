//! The interface between a node and the services that run in its process, such as the Schema
//! Registry.
//!
//! The broker implements [`Host`] and the services use it, so neither depends on the other.
//!
//! Invariants:
//! - A service reaches the cluster through the Kafka protocol and the one request pipeline.
//! - A service never lends its own rights: it connects as the caller to do the caller's work.
#![cfg_attr(doc, doc = include_str!("services.md"))]

mod console;
mod host;
mod memory;
mod sample;
pub mod sql;
mod validation;

pub use console::{ConsoleSettings, OidcSettings, UpstreamSettings};
pub use host::{Actor, Duplex, Host, HostError, Origin, Service, ServiceName};
pub use memory::{Reservation, ServiceBudget};
pub use sample::{ClusterCounts, CommittedOffset, LatencyCounts, NodeSample, VolumeSpace};
pub use sample::{ShareSample, TopicSample};
pub use validation::{
    Candidate, RecordValidator, Rejection, SubjectStrategy, ValidationError, ValidationLevel,
    ValidationRule, ValidationRules,
};
