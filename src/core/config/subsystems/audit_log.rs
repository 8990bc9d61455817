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

pub(in crate::config) const EXCLUDED_PRINCIPALS: &str = "ottla.audit.excluded.principals";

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
    AuditConfig from BrokerLayers<'_> {
        /// If unset, the log on a secured node and none on any other.
        destination: Option<AuditDestination> = "ottla.audit.destination",
        /// The names of the recorded kinds of events.
        kinds: Vec<String> = "ottla.audit.kinds",
        /// Principals whose events are not recorded, separated by semicolons.
        excluded_principals: String = "ottla.audit.excluded.principals",
        /// The rate limit for applied changes, if they have one.
        max_changes_per_second: Option<i32> = "ottla.audit.max.changes.per.second",
        /// The rate limit for each other class of events.
        max_events_per_second: i32 = "ottla.audit.max.events.per.second",
        /// The target replication factor of the audit topic.
        topic_replication_factor: i16 = "ottla.audit.topic.replication.factor",
    }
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
