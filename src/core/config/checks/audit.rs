//! Finds settings that are stored but have no effect, so that the node and the CLI can report them.

use std::collections::BTreeSet;

use super::{rules, security};
use crate::config::{
    ProcessRoles,
    definition::Scope,
    keys::{definition, listener_of},
    layers::{BrokerLayers, Source},
    listener::ListenerSet,
    subsystems::{
        authorizer, console, http,
        node::{BROKER_ID, FileSettings, LOG_DIR},
        roles::ROLES,
        telemetry, tls,
    },
};

/// The end of the class name of Kafka's rack-aware replica selector (KIP-392).
pub const RACK_AWARE_SELECTOR: &str = "RackAwareReplicaSelector";

/// Why a setting has no effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Ignored {
    /// The value is valid, but nothing uses it.
    #[error("{0}")]
    Unused(&'static str),
    /// This release would reject the value.
    #[error("{0}")]
    Invalid(String),
}

/// A dynamic broker setting that has no effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// The key.
    pub key: String,
    /// The layer that sets it.
    pub source: Source,
    /// Why it has no effect.
    pub reason: Ignored,
}

/// Returns why a setting has no effect, if that is clear from the setting alone.
#[must_use]
pub fn audit_setting(scope: Scope, name: &str, text: &str) -> Option<Ignored> {
    let Some(key) = definition(scope, name) else {
        return Some(Ignored::Unused("this release does not know the key"));
    };
    if let Err(reason) = key.parse(text) {
        return Some(Ignored::Invalid(reason.to_string()));
    }
    if scope == Scope::Broker
        && let Err(violation) = security::check_setting(name, text)
    {
        return Some(Ignored::Invalid(violation.to_string()));
    }
    if scope == Scope::ClientMetrics
        && let Err(cause) = telemetry::check_value(name, text)
    {
        return Some(Ignored::Invalid(cause));
    }
    if !key.has_effect() {
        return Some(Ignored::Unused(
            "Ottla accepts the key for compatibility but does not use it",
        ));
    }
    if key.name == "config.providers" {
        return Some(Ignored::Unused("config providers apply only to a node's startup settings"));
    }
    let is_selector = |class| text.trim().ends_with(class);
    let is_custom_selector = key.name == "replica.selector.class"
        && !is_selector(RACK_AWARE_SELECTOR)
        && !is_selector(".LeaderSelector");
    is_custom_selector.then_some(Ignored::Unused("Ottla has only RackAwareReplicaSelector"))
}

/// Returns the dynamic settings of a broker that have no effect on it.
#[must_use]
pub fn audit_broker(layers: BrokerLayers<'_>) -> BTreeSet<Finding> {
    let mut findings = BTreeSet::new();
    for (layer, source) in
        [(layers.broker, Source::Broker), (layers.cluster_default, Source::ClusterDefault)]
    {
        for name in layer.names() {
            let text = layer.value(name).unwrap_or_default();
            let reason = audit_setting(Scope::Broker, name, text)
                .or_else(|| broken_rule(layers, source, name))
                .or_else(|| missing_listener(layers, name))
                .or_else(|| tls::unused(layers, name).map(Ignored::Unused));
            findings.extend(reason.map(|reason| Finding { key: name.to_owned(), source, reason }));
        }
    }
    findings
}

/// Whether a setting in the node's file has no effect.
pub(in crate::config) fn is_unused_in_file(layers: BrokerLayers<'_>, name: &str) -> bool {
    let text = layers.file.value(name).unwrap_or_default();
    let roles = || ProcessRoles::of_file(layers.file);
    match name {
        ROLES if roles() != ProcessRoles::Combined => false,
        _ if name.starts_with("ottla.registry.") && roles() == ProcessRoles::ControllerOnly => true,
        // The controller reads it from the metadata only.
        "ottla.broker.drain" => true,
        // `sources` withdraws the warning if it applies the key.
        _ if crate::config::sources::KEYS.contains(&name) => true,
        BROKER_ID => layers.find(FileSettings::NAMES.node_id).value != layers.find(name).value,
        authorizer::SUPER_USERS | authorizer::ALLOW_IF_NO_ACL => {
            !layers.file.value(authorizer::CLASS).is_some_and(authorizer::names_authorizer)
        }
        http::REGISTRY_ADDRESS | http::REGISTRY_TLS | http::COUNT_MAP_ENTRIES => {
            !http::is_enabled(layers.file, http::REGISTRY_ENABLED)
        }
        _ if console::is_unused(layers.file, name) => true,
        _ if http::uses_tls_key(layers.file, name) => {
            matches!(audit_setting(Scope::Broker, name, text), Some(Ignored::Unused(_)))
        }
        LOG_DIR => layers.file.value(FileSettings::NAMES.log_dirs).is_some(),
        _ => {
            matches!(audit_setting(Scope::Broker, name, text), Some(Ignored::Unused(_)))
                || missing_listener(layers, name).is_some()
                || tls::unused(layers, name).is_some()
        }
    }
}

fn broken_rule(layers: BrokerLayers<'_>, source: Source, name: &str) -> Option<Ignored> {
    let kept = rules::in_effect(layers, name);
    let (layer, checked) = match source {
        Source::Broker => (kept.broker, layers),
        // A per-broker value can hide a default that is invalid by itself.
        _ => {
            let defaults = BrokerLayers { broker: &(), ..layers };
            let is_invalid = rules::check_stored(defaults, name).is_err();
            (kept.cluster_default, if is_invalid { defaults } else { layers })
        }
    };
    let violation = rules::check_stored(checked, name).err()?;
    layer.value(name).is_none().then(|| Ignored::Invalid(violation.to_string()))
}

fn missing_listener(layers: BrokerLayers<'_>, name: &str) -> Option<Ignored> {
    let listener = listener_of(name)?;
    let set = ListenerSet::resolve(layers).ok()?;
    let exists = set.listeners.iter().any(|one| one.name.eq_ignore_ascii_case(listener));
    (!exists).then_some(Ignored::Unused("this node has no client listener with that name"))
}
