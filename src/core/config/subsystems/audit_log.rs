//! The settings of the audit log.
//!
//! Only the node's file can set them, so that no client can turn off the log that records it.

use crate::{
    config::{
        fields::{config_struct, text_enum},
        layers::BrokerLayers,
        listener::{ListenerSet, SecurityProtocol},
    },
    security::{Principal, PrincipalError},
};

pub(in crate::config) const EXCLUDED_PRINCIPALS: &str = AuditConfig::NAMES.excluded_principals;

text_enum! {
    /// Where audit events are written.
    AuditDestination {
        /// Nowhere.
        None = "none",
        /// To the node's log.
        Log = "log",
        /// To the audit topic.
        Topic = "topic",
    }
}

config_struct! {
    /// The `ottla.audit.*` settings.
    AuditConfig from BrokerLayers<'_>:
    "ottla.audit.destination" as destination: Option<AuditDestination> =
        None, OneOf(AuditDestination::TEXTS), Medium, ReadOnly,
        "Where audit events are written; defaults to log if a listener is secured or an authorizer \
         is set, and to none otherwise";
    "ottla.audit.kinds" as kinds: Vec<String> =
        Some("login,denial,change,masked"),
        ListOf { allowed: &["login", "denial", "change", "masked"], may_be_empty: false },
        Low, ReadOnly,
        "Kinds of audit events that are recorded";
    "ottla.audit.excluded.principals" as excluded_principals: String = Some(""), Any, Low, ReadOnly,
        "Principals whose audit events are not recorded, separated by semicolons";
    "ottla.audit.max.changes.per.second" as max_changes_per_second: Option<i32> =
        None, at_least(1), Low, ReadOnly,
        "Rate limit per node for the audit events of applied changes; unlimited if unset";
    "ottla.audit.max.events.per.second" as max_events_per_second: i32 =
        Some("100"), at_least(1), Low, ReadOnly,
        "Rate limit per node for the audit events of each of successful logins, failed logins, \
         denials and failed changes";
    "ottla.audit.topic.replication.factor" as topic_replication_factor: i16 =
        Some("3"), at_least(1), Low, ReadOnly,
        "Target replication factor of the audit topic";
}

impl AuditConfig {
    /// Whether the events of `principal` are left out.
    #[must_use]
    pub fn excludes(&self, principal: &str) -> bool {
        entries(&self.excluded_principals).any(|excluded| excluded == principal)
    }

    /// Whether a node has an authorizer or a secured listener, which enables the log by default.
    #[must_use]
    pub fn is_on_by_default(layers: BrokerLayers<'_>) -> bool {
        let class = layers.file.value(super::authorizer::CLASS);
        class.is_some_and(super::authorizer::names_authorizer)
            || ListenerSet::resolve(layers).is_ok_and(|set| {
                set.listeners.iter().any(|one| one.protocol != SecurityProtocol::Plaintext)
            })
    }
}

fn entries(text: &str) -> impl Iterator<Item = &str> {
    text.split(';').map(str::trim).filter(|entry| !entry.is_empty())
}

/// Checks a value of `ottla.audit.excluded.principals`.
pub(in crate::config) fn check_excluded_principals(text: &str) -> Result<(), PrincipalError> {
    entries(text).try_for_each(|entry| entry.parse::<Principal>().map(drop))
}
