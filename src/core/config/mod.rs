//! Configuration: the table of keys, the layers that values come from, and typed structs for the
//! rest of the node.
//!
//! Every broker, topic, group and client-metrics key of Kafka 4.4 is known here by Kafka's own
//! name, with its type, default, validation and documentation; Ottla's own keys live beside them
//! under `ottla.`. A value is looked for in the topic's own settings, then in what was set at run
//! time for the broker, then for all brokers, then in the node's file, then in the table. What is
//! set at run time is kept by the metadata plane; this module only gives it meaning.
//!
//! Invariants: whatever enters a layer was validated by [`incremental`], [`replace`], [`new_topic`]
//! or [`NodeConfig`]; every default of the table satisfies its own validator; every key that a
//! typed struct reads has the type of its field. A setting either takes effect or is reported:
//! `rules` and `security` reject it, or `audit` names it as ignored.
//!
//! It must not read a clock or keep state; the only I/O is reading a node's `sources`, properties
//! files, JAAS files and the name of the process's account.
//!
//! References: KIP-226 (dynamic broker configuration), KIP-339 (incremental changes).

mod alter;
mod audit;
mod audit_log;
mod authentication;
mod authorizer;
mod balancer;
mod broker;
mod budget;
mod cluster_secret;
mod console;
mod consumer_group;
mod defaults;
mod definition;
mod describe;
mod fields;
mod formation;
mod group_rules;
mod host_name;
mod http;
#[doc(hidden)]
pub mod jaas_file;
mod jvm;
#[doc(hidden)]
pub mod jvm_stores;
mod keys;
mod layers;
mod link;
mod listener;
mod metrics;
mod node;
#[doc(hidden)]
pub mod properties;
mod ranges;
mod remote;
mod repair;
mod rules;
mod schema_validation;
mod security;
mod self_check;
mod share;
mod sources;
mod space;
mod streams;
mod telemetry;
#[cfg(test)]
mod tests;
mod tls;
mod topic;
mod transaction;
mod units;
mod validator;
mod value;

pub use alter::{
    AlterError, Alteration, Change, Operation, Target, incremental, new_topic, replace,
};
#[doc(hidden)]
pub use audit::{Finding, Ignored, RACK_AWARE_SELECTOR, audit_broker, audit_setting};
#[doc(hidden)]
pub use audit_log::{AuditConfig, AuditDestination};
#[doc(hidden)]
pub use authentication::{Superuser, SuperuserError, read_password};
#[doc(hidden)]
pub use balancer::BalancerConfig;
pub use broker::BrokerConfig;
#[doc(hidden)]
pub use budget::BudgetConfig;
#[doc(hidden)]
pub use cluster_secret::{ClusterSecret, ClusterSecretError, ClusterSecrets};
#[doc(hidden)]
pub use console::ConsoleMode;
#[doc(hidden)]
pub use consumer_group::ConsumerGroupConfig;
pub use definition::{Definition, Importance, Scope, UpdateMode, ValueType};
pub use describe::{
    Entry, Synonym, describe_broker, describe_client_metrics, describe_cluster_default,
    describe_group, describe_topic,
};
#[doc(hidden)]
pub use http::{HTTP_LISTENER, HttpListener, HttpTlsDisabled};
pub use keys::{broker_synonyms, canonical_name, definition, definitions, nearest};
#[doc(hidden)]
pub use layers::GroupLayers;
pub use layers::{BrokerLayers, Found, Layer, Source, TopicLayers};
#[doc(hidden)]
pub use listener::ListenerSet;
pub use listener::{CLUSTER_LISTENER, Listener, ListenerError, SecurityProtocol};
#[doc(hidden)]
pub use metrics::MetricsConfig;
pub use node::{
    Address, ClusterTls, LoadError, LogFormat, NodeConfig, Problem, ProblemReason, Warning,
};
#[doc(hidden)]
pub use ranges::check_ranges;
#[doc(hidden)]
pub use remote::{
    REMOTE_STORAGE_ENABLE, REMOTE_URL, RemoteConfig, RemoteCredentials, RemoteSecret,
    RemoteStoreConfig, RemoteTopicConfig,
};
#[doc(hidden)]
pub use repair::RepairConfig;
#[doc(hidden)]
pub use rules::{Violation, check_change, check_startup};
#[doc(hidden)]
pub use schema_validation::schema_validation_rules;
#[doc(hidden)]
pub use self_check::SelfCheckConfig;
#[doc(hidden)]
pub use share::{
    DEAD_LETTER_TOPIC_ENABLE, ShareConfig, ShareCoordinatorConfig, ShareGroupConfig,
    ShareOffsetReset,
};
#[doc(hidden)]
pub use sources::{Loaded, Origin, Rejected, SettingError, Sources, is_node_variable};
#[doc(hidden)]
pub use space::SpaceConfig;
#[doc(hidden)]
pub use streams::{StreamsConfig, StreamsGroupConfig};
#[doc(hidden)]
pub use telemetry::{ClientField, Subscription, TelemetryConfig};
#[doc(hidden)]
pub use tls::is_tls_key;
#[doc(hidden)]
pub use topic::ProduceConfig;
pub use topic::{CleanupPolicy, CompressionType, ThrottledReplicas, TimestampType, TopicConfig};
#[doc(hidden)]
pub use transaction::TransactionConfig;
#[doc(hidden)]
pub use units::{UnitError, convert_units};
pub use validator::Validator;
pub use value::{InvalidReason, Value};
