//! Reports each key that is not per host, and whose value differs between nodes.
//!
//! Such a value changes with the leader, coordinator or controller, or with the listener that a
//! client chooses. Secrets are not compared, because no node returns them.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::inspect::Settings;
use ottla_core::{
    base::error_text::GROUPS_CLAIM,
    config::{
        BrokerLayers, Listener, ListenerSet, Scope, broker_synonyms, definition, definitions,
    },
    security::Mechanism,
};

use super::{
    diagnosis::{Diagnosis, Fault},
    facts::{Facts, Node},
    print::some_of,
    settings::is_enabled,
};

/// The keys that describe one node or its machine. `*` stands for any start or end.
const PER_HOST: &[&str] = &[
    // Identity, addresses and services.
    "*.listener",
    "advertised.listeners",
    "broker.id",
    "broker.rack",
    "controller.listener.names",
    "controller.quorum.*",
    "inter.broker.listener.name",
    "listener.security.protocol.map",
    "listeners",
    "node.id",
    "ottla.console.allowed.hosts",
    "ottla.console.enabled",
    "ottla.registry.enabled",
    "ottla.seeds",
    "process.roles",
    // Paths and credentials. The finding `store-mismatch` compares the stores behind the URLs.
    "*.file",
    "*.location",
    "config.providers",
    "cordoned.log.dirs",
    "log.dir",
    "log.dirs",
    "metadata.log.dir",
    "ottla.audit.destination",
    "ottla.cluster.tls.*",
    "ottla.remote.access.key.id",
    "ottla.remote.credentials",
    "ottla.remote.url",
    // Sizes that follow the hardware.
    "*.thread.pool.size",
    "*.threads",
    "log.cleaner.dedupe.buffer.size",
    "log.cleaner.io.max.bytes.per.second",
    "num.recovery.threads.per.data.dir",
    "ottla.cluster.replica.*",
    "ottla.log.journal.bytes",
    "ottla.log.quarantine.bytes",
    "ottla.log.reserve.bytes",
    "ottla.memory.*",
    "ottla.remote.cache.bytes",
    "queued.max.request.bytes",
    // The first start, and operations on one node.
    "*.throttled.rate",
    "ottla.bootstrap.*",
    "ottla.broker.drain",
    "ottla.create.topics",
    "ottla.log.format",
    "ottla.log.level",
    "ottla.migration.*",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// The keys that a controller-only node reads. Its file need not have the others.
const OF_CONTROLLERS: &[&str] = &[
    "*.replication.factor",
    "allow.everyone.if.no.acl.found",
    "authorizer.class.name",
    "auto.leader.rebalance.enable",
    "broker.heartbeat.interval.ms",
    "broker.session.timeout.ms",
    "delete.topic.enable",
    "leader.imbalance.check.interval.seconds",
    "log.cleanup.policy",
    "num.partitions",
    "ottla.balancer.*",
    "ottla.broker.*",
    "ottla.budget.metadata.bytes",
    "ottla.budget.partitions.bytes",
    "ottla.clock.*",
    "ottla.cluster.*",
    "ottla.election.*",
    "ottla.feature.*",
    "ottla.leader.*",
    "ottla.link.*",
    "ottla.log.dir.replacement.grace.ms",
    "ottla.quorum.*",
    "ottla.remote.backup.interval.ms",
    "ottla.remote.delete.delay.ms",
    "super.users",
    "unclean.leader.election.enable",
];

/// The places that have each value of a key.
type Places = BTreeMap<String, Vec<String>>;

/// A node whose settings are known. `settings` records the skips for the others.
struct Known<'a> {
    node: &'a Node,
    settings: &'a Settings,
    listeners: Vec<Listener>,
}

pub(super) fn check(facts: &Facts, out: &mut Diagnosis) {
    let nodes: Vec<_> = facts.nodes.iter().filter_map(Known::new).collect();
    let names: BTreeSet<&String> = nodes.iter().flat_map(|known| known.settings.keys()).collect();
    let other_units = other_units();
    let mut keys = BTreeSet::new();
    for name in names {
        let name = name.as_str();
        let Some(key) = definition(Scope::Broker, name) else { continue };
        if key.has_effect() && key.name != GROUPS_CLAIM && !matches_any(PER_HOST, key.name) {
            keys.insert(other_units.get(name).copied().unwrap_or(name));
        }
    }
    for key in keys {
        let mut places = Places::new();
        for known in nodes.iter().filter(|known| known.reads(key, &nodes)) {
            places.entry(known.value(key)).or_default().push(known.node.object());
        }
        let units = other_units.iter().filter(|(_, main)| **main == key).map(|(name, _)| *name);
        report(key, &units.collect::<Vec<_>>(), &places, out);
    }
    report(GROUPS_CLAIM, &[], &groups_claims(&nodes), out);
}

fn report(key: &str, other_units: &[&str], places: &Places, out: &mut Diagnosis) {
    if places.len() < 2 {
        return;
    }
    let parts: Vec<_> =
        places.iter().map(|(value, places)| format!("{value} on {}", some_of(places))).collect();
    let names = [&[key][..], other_units].concat().join(" or ");
    out.report(
        Fault::SettingDiffers,
        "cluster",
        format!("{key} is {}", parts.join("; ")),
        format!("give {names} the same value everywhere; 'ottla config get --broker ID' shows it"),
    );
}

/// Maps each key in minutes or hours to its key in milliseconds, under which it is compared.
fn other_units() -> BTreeMap<&'static str, &'static str> {
    let mut keys = BTreeMap::new();
    for synonyms in definitions(Scope::Topic).map(|key| broker_synonyms(key.name)) {
        for (name, _) in synonyms.iter().filter(|(_, factor)| *factor != 1) {
            keys.insert(*name, synonyms[0].0);
        }
    }
    keys
}

fn matches_any(patterns: &[&str], key: &str) -> bool {
    patterns.iter().any(|pattern| match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
        (Some(end), _) => key.ends_with(end),
        (_, Some(start)) => key.starts_with(start),
        _ => key == *pattern,
    })
}

/// This key must also agree between the listeners of one node. Otherwise a client can choose the
/// one that misses its group's DENY.
fn groups_claims(nodes: &[Known<'_>]) -> Places {
    let (oauth, mut claims) = (Mechanism::OAuthBearer, Places::new());
    for known in nodes {
        let layers = layers(known.settings);
        for listener in &known.listeners {
            let common = layers.listener_properties(&listener.name, None);
            let mut mechanisms = common.list("sasl.enabled.mechanisms").into_iter();
            if listener.protocol.has_sasl() && mechanisms.any(|it| it.parse().ok() == Some(oauth)) {
                let own = layers.listener_properties(&listener.name, Some(oauth));
                let claim = own.get(GROUPS_CLAIM).unwrap_or("unset").to_owned();
                let place = format!("{} of {}", listener.name, known.node.object());
                claims.entry(claim).or_default().push(place);
            }
        }
    }
    claims
}

fn layers(settings: &Settings) -> BrokerLayers<'_> {
    BrokerLayers { file: settings, broker: &(), cluster_default: &() }
}

impl<'a> Known<'a> {
    fn new(node: &'a Node) -> Option<Self> {
        let settings = node.settings.as_ref().ok()?;
        let listeners = ListenerSet::resolve(layers(settings)).unwrap_or_default().listeners;
        Some(Self { node, settings, listeners })
    }

    fn has_listener(&self, name: &str) -> bool {
        self.listeners.iter().any(|listener| listener.name.eq_ignore_ascii_case(name))
    }

    /// Whether the key affects this node.
    fn reads(&self, key: &str, all: &[Self]) -> bool {
        if self.node.is_controller_only() {
            return matches_any(OF_CONTROLLERS, key);
        }
        if key.starts_with("ottla.registry.") || key.starts_with("listener.name.ottla_registry.") {
            return is_enabled(self.settings, "ottla.registry.enabled");
        }
        let prefixed = key.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
        // The operator API has a prefix too, but is in no node's list.
        prefixed.is_none_or(|(listener, _)| {
            self.has_listener(listener) || !all.iter().any(|other| other.has_listener(listener))
        })
    }

    /// The value in force. A listener without its own has that of the key without the prefix.
    fn value(&self, name: &str) -> String {
        let value = definition(Scope::Broker, name).and_then(|key| {
            let own = self.settings.get(name).and_then(|text| key.parse(text).ok());
            own.or_else(|| layers(self.settings).find(key.name).value)
        });
        match value.map(|value| value.to_string()) {
            Some(text) if text.is_empty() => "empty".to_owned(),
            Some(text) => text,
            None => "unset".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pattern_matches_a_key() {
        for pattern in PER_HOST.iter().chain(OF_CONTROLLERS) {
            let mut keys = definitions(Scope::Broker);
            assert!(keys.any(|key| matches_any(&[*pattern], key.name)), "{pattern}");
        }
    }
}
