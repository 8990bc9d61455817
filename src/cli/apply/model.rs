//! The vocabulary of the file, which `apply` and `export` share.

use std::fmt;

use clap::ValueEnum;
use ottla_client::{ConfigSource, Resource};
use ottla_core::{
    config::Scope,
    security::{
        Operation,
        acl::{Acl, ResourceType},
        quota::{CLIENT_ID, IP, USER},
    },
};

/// The key for each type of resource in an ACL. Except for `role`, these are the options of
/// `ottla acl add`.
pub(super) const ACL_RESOURCES: [(&str, ResourceType); ResourceType::VARIANTS.len()] = [
    ("topic", ResourceType::Topic),
    ("group", ResourceType::Group),
    ("cluster", ResourceType::Cluster),
    ("transactional_id", ResourceType::TransactionalId),
    ("subject", ResourceType::Subject),
    ("delegation_token", ResourceType::DelegationToken),
    ("user_principal", ResourceType::User),
    ("role", ResourceType::Role),
    ("masked_topic", ResourceType::MaskedTopic),
];

/// Each type of quota entity, with the keys for a name and for the default.
pub(super) const QUOTA_ENTITIES: [(&str, &str, &str); 3] = [
    (USER, "user", "default_user"),
    (CLIENT_ID, "client_id", "default_client_id"),
    (IP, "ip", "default_ip"),
];

/// A top-level key of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(super) enum Section {
    Topics,
    Cluster,
    Brokers,
    Groups,
    ClientMetrics,
    Acls,
    Quotas,
}

impl Section {
    pub(super) const ALL: [Self; 7] = [
        Self::Topics,
        Self::Cluster,
        Self::Brokers,
        Self::Groups,
        Self::ClientMetrics,
        Self::Acls,
        Self::Quotas,
    ];

    pub(super) const fn key(self) -> &'static str {
        match self {
            Self::Topics => "topics",
            Self::Cluster => "cluster",
            Self::Brokers => "brokers",
            Self::Groups => "groups",
            Self::ClientMetrics => "client_metrics",
            Self::Acls => "acls",
            Self::Quotas => "quotas",
        }
    }
}

/// A resource that has configs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    Cluster,
    Broker(i32),
    Topic(String),
    Group(String),
    ClientMetrics(String),
}

impl Holder {
    pub(super) fn resource(&self) -> Resource {
        match self {
            Self::Cluster => Resource::BrokerDefaults,
            Self::Broker(node) => Resource::Broker(*node),
            Self::Topic(name) => Resource::Topic(name.clone()),
            Self::Group(name) => Resource::Group(name.clone()),
            Self::ClientMetrics(name) => Resource::ClientMetrics(name.clone()),
        }
    }

    pub(super) const fn section(&self) -> Section {
        match self {
            Self::Cluster => Section::Cluster,
            Self::Broker(_) => Section::Brokers,
            Self::Topic(_) => Section::Topics,
            Self::Group(_) => Section::Groups,
            Self::ClientMetrics(_) => Section::ClientMetrics,
        }
    }

    pub(super) const fn scope(&self) -> Scope {
        match self {
            Self::Cluster | Self::Broker(_) => Scope::Broker,
            Self::Topic(_) => Scope::Topic,
            Self::Group(_) => Scope::Group,
            Self::ClientMetrics(_) => Scope::ClientMetrics,
        }
    }

    /// The source of the values that are set on this resource rather than inherited.
    pub(super) const fn source(&self) -> ConfigSource {
        match self {
            Self::Cluster => ConfigSource::BrokerDefault,
            Self::Broker(_) => ConfigSource::Broker,
            Self::Topic(_) => ConfigSource::Topic,
            Self::Group(_) => ConfigSource::Group,
            Self::ClientMetrics(_) => ConfigSource::ClientMetrics,
        }
    }

    pub(super) const fn kind(&self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Broker(_) => "broker",
            Self::Topic(_) => "topic",
            Self::Group(_) => "group",
            Self::ClientMetrics(_) => "client_metrics",
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("the cluster"),
            _ => write!(f, "{} {}", self.kind(), self.resource().name()),
        }
    }
}

/// The part of the cluster that `--prefix` selects. `None` selects everything.
#[derive(Debug, Clone, Copy)]
pub(super) struct Prefix<'a>(pub(super) Option<&'a str>);

impl Prefix<'_> {
    pub(super) fn has_section(self, section: Section) -> bool {
        self.0.is_none() || matches!(section, Section::Topics | Section::Groups | Section::Acls)
    }

    pub(super) fn has_name(self, name: &str) -> bool {
        self.0.is_none_or(|prefix| name.starts_with(prefix))
    }

    pub(super) fn has_holder(self, holder: &Holder) -> bool {
        self.has_section(holder.section()) && self.has_name(&holder.resource().name())
    }

    pub(super) fn has_acl(self, acl: &Acl) -> bool {
        use ResourceType::{Cluster, DelegationToken, User};
        let is_named = !matches!(acl.resource_type, Cluster | DelegationToken | User);
        self.0.is_none() || (is_named && self.has_name(&acl.resource_name))
    }
}

pub(super) fn operation_name(operation: Operation) -> String {
    operation.name().to_lowercase().replace('_', "-")
}
