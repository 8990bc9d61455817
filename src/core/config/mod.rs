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
//! or [`NodeConfig`]; every default of the table satisfies its own validator; every key is declared
//! once, by `config_struct!` or `definitions!`. A setting either takes effect or is reported:
//! `rules` and `security` reject it, or `audit` names it as ignored.
//!
//! It must not read a clock or keep state; the only I/O is reading a node's `sources`, properties
//! files, JAAS files and the name of the process's account.
//!
//! References: KIP-226 (dynamic broker configuration), KIP-339 (incremental changes).

mod alter;
mod broker;
mod checks;
mod defaults;
mod definition;
mod deletion;
mod describe;
mod fields;
mod host_name;
mod jvm;
mod keys;
mod layers;
mod listener;
mod node;
pub mod properties;
mod sources;
mod subsystems;
#[cfg(test)]
mod tests;
mod topic;
mod units;
mod validator;
mod value;

pub use alter::{
    AlterError, Alteration, Change, Operation, Target, incremental, new_topic, replace,
};
pub use broker::BrokerConfig;
pub use checks::audit::{Finding, Ignored, RACK_AWARE_SELECTOR, audit_broker, audit_setting};
pub use checks::ranges::check_ranges;
pub use checks::rules::{Violation, check_change, check_startup};
pub use defaults::{DEFAULT_REPLICAS, default_min_isr};
pub use definition::{Definition, Importance, Scope, UpdateMode, ValueType};
pub use deletion::{DeletionSettings, EffectiveFile};
pub use describe::{
    Entry, Synonym, describe_broker, describe_client_metrics, describe_cluster_default,
    describe_group, describe_topic,
};
pub use jvm::jaas_file;
pub use jvm::jvm_stores;
pub use keys::{broker_synonyms, canonical_name, definition, definitions, nearest};
pub use layers::GroupLayers;
pub use layers::{BrokerLayers, Found, Layer, Source, TopicLayers};
pub use listener::ListenerSet;
pub use listener::{CLUSTER_LISTENER, Listener, ListenerError, SecurityProtocol};
pub use node::{Address, ClusterTls, LoadError, NodeConfig, Problem, ProblemReason, Warning};
pub use sources::{Loaded, Origin, Rejected, SettingError, Sources, is_node_variable};
pub use subsystems::audit_log::{AuditConfig, AuditDestination};
pub use subsystems::authentication::{Superuser, SuperuserError, read_password};
pub use subsystems::authorizer::{NO_AUTHORIZER, names_authorizer};
pub use subsystems::balancer::BalancerConfig;
pub use subsystems::budget::BudgetConfig;
pub use subsystems::cluster_secret::{ClusterSecret, ClusterSecretError, ClusterSecrets};
pub use subsystems::console::ConsoleMode;
pub use subsystems::consumer_group::ConsumerGroupConfig;
pub use subsystems::http::{HTTP_LISTENER, HttpListener, HttpTlsDisabled};
pub use subsystems::metrics::MetricsConfig;
pub use subsystems::node::LogFormat;
pub use subsystems::peers::PeerConfig;
pub use subsystems::remote::{
    REMOTE_STORAGE_ENABLE, REMOTE_URL, RemoteConfig, RemoteCredentials, RemoteSecret,
    RemoteStoreConfig, RemoteTopicConfig,
};
pub use subsystems::repair::RepairConfig;
pub use subsystems::roles::ProcessRoles;
pub use subsystems::schema_validation::schema_validation_rules;
pub use subsystems::self_check::SelfCheckConfig;
pub use subsystems::share::{
    DEAD_LETTER_TOPIC_ENABLE, ShareConfig, ShareCoordinatorConfig, ShareGroupConfig,
    ShareOffsetReset,
};
pub use subsystems::space::SpaceConfig;
pub use subsystems::streams::{StreamsConfig, StreamsGroupConfig};
pub use subsystems::telemetry::{ClientField, Subscription, TelemetryConfig};
pub use subsystems::tls::is_tls_key;
pub use subsystems::transaction::TransactionConfig;
pub use topic::ProduceConfig;
pub use topic::{CleanupPolicy, CompressionType, ThrottledReplicas, TimestampType, TopicConfig};
pub use units::{UnitError, convert_units};
pub use validator::Validator;
pub use value::{InvalidReason, Value};
