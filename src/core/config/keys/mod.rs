//! The list of all tables of keys, and the look-up by name.
//!
//! A key that the node reads is declared beside the code that reads it. The files of this folder
//! hold the other keys, by area: the broker's defaults and limits for topics and groups, and the
//! keys that are accepted only for compatibility.
//!
//! Names, types, defaults and validators are those of Kafka 4.4.0 (`KafkaConfig`, `LogConfig`,
//! `GroupConfig`, `ClientMetricsConfigs`), read from the running broker; the words are Ottla's.

mod cluster;
mod group;
pub(super) mod log;
mod network;
mod oauth;
mod other;
mod remote;
pub(super) mod replication;
mod resource;
mod security;
mod share;
mod topic;
mod transaction;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::config::{self, Definition, Scope, checks::group_rules, sources, subsystems};

/// The tables of the keys that the node reads.
const READ: &[(Scope, &[Definition])] = &[
    (Scope::Broker, config::AuditConfig::DEFINITIONS),
    (Scope::Broker, config::BalancerConfig::DEFINITIONS),
    (Scope::Broker, config::BrokerConfig::DEFINITIONS),
    (Scope::Broker, config::BudgetConfig::DEFINITIONS),
    (Scope::Broker, config::ConsumerGroupConfig::DEFINITIONS),
    (Scope::Broker, config::MetricsConfig::DEFINITIONS),
    (Scope::Broker, config::PeerConfig::DEFINITIONS),
    (Scope::Broker, config::RemoteConfig::DEFINITIONS),
    (Scope::Broker, config::RemoteStoreConfig::DEFINITIONS),
    (Scope::Broker, config::RepairConfig::DEFINITIONS),
    (Scope::Broker, config::SelfCheckConfig::DEFINITIONS),
    (Scope::Broker, config::ShareConfig::DEFINITIONS),
    (Scope::Broker, config::ShareCoordinatorConfig::DEFINITIONS),
    (Scope::Broker, config::SpaceConfig::DEFINITIONS),
    (Scope::Broker, config::TelemetryConfig::DEFINITIONS),
    (Scope::Broker, config::TransactionConfig::DEFINITIONS),
    (Scope::Broker, config::listener::DEFINITIONS),
    (Scope::Broker, sources::kraft::DEFINITIONS),
    (Scope::Broker, sources::secrets::DEFINITIONS),
    (Scope::Broker, subsystems::authentication::DEFINITIONS),
    (Scope::Broker, subsystems::authorizer::DEFINITIONS),
    (Scope::Broker, subsystems::balancer::DEFINITIONS),
    (Scope::Broker, subsystems::console::DEFINITIONS),
    (Scope::Broker, subsystems::formation::DEFINITIONS),
    (Scope::Broker, subsystems::http::DEFINITIONS),
    (Scope::Broker, subsystems::link::DEFINITIONS),
    (Scope::Broker, subsystems::node::DEFINITIONS),
    (Scope::Broker, subsystems::node::FileSettings::DEFINITIONS),
    (Scope::Broker, subsystems::peers::DEFINITIONS),
    (Scope::Broker, subsystems::quota::DEFINITIONS),
    (Scope::Broker, subsystems::remote::DEFINITIONS),
    (Scope::Broker, subsystems::roles::DEFINITIONS),
    (Scope::Broker, subsystems::sasl::DEFINITIONS),
    (Scope::Broker, subsystems::streams::DEFINITIONS),
    (Scope::Broker, subsystems::tls::DEFINITIONS),
    (Scope::Topic, config::ProduceConfig::DEFINITIONS),
    (Scope::Topic, config::RemoteTopicConfig::DEFINITIONS),
    (Scope::Topic, config::TopicConfig::DEFINITIONS),
    (Scope::Topic, subsystems::balancer::TOPIC_DEFINITIONS),
    (Scope::Topic, subsystems::console::TOPIC_DEFINITIONS),
    (Scope::Topic, subsystems::schema_validation::Settings::DEFINITIONS),
    (Scope::Topic, subsystems::share::TOPIC_DEFINITIONS),
    (Scope::Group, config::ShareGroupConfig::DEFINITIONS),
    (Scope::Group, config::StreamsGroupConfig::DEFINITIONS),
    (Scope::Group, subsystems::consumer_group::GROUP_DEFINITIONS),
    (Scope::ClientMetrics, subsystems::telemetry::DEFINITIONS),
];

/// The tables of the other keys. They have an effect only as a default or limit of one in [`READ`].
const OTHER: &[(Scope, &[Definition])] = &[
    (Scope::Broker, cluster::CLUSTER),
    (Scope::Broker, group::GROUP),
    (Scope::Broker, log::LOG),
    (Scope::Broker, network::NETWORK),
    (Scope::Broker, oauth::OAUTH),
    (Scope::Broker, other::OTHER),
    (Scope::Broker, remote::REMOTE),
    (Scope::Broker, replication::REPLICATION),
    (Scope::Broker, security::SECURITY),
    (Scope::Broker, share::SHARE),
    (Scope::Broker, transaction::TRANSACTION),
    (Scope::Topic, topic::TOPIC),
    (Scope::Group, resource::GROUP_RESOURCE),
];

type Index = BTreeMap<&'static str, &'static Definition>;

static BROKER: LazyLock<Index> = LazyLock::new(|| index(Scope::Broker));
static TOPIC: LazyLock<Index> = LazyLock::new(|| index(Scope::Topic));
static GROUP: LazyLock<Index> = LazyLock::new(|| index(Scope::Group));
static CLIENT_METRICS: LazyLock<Index> = LazyLock::new(|| index(Scope::ClientMetrics));

fn index(scope: Scope) -> Index {
    let mut index = Index::new();
    let tables = READ.iter().chain(OTHER).filter(|(own, _)| *own == scope);
    for key in tables.flat_map(|(_, table)| *table) {
        assert!(index.insert(key.name, key).is_none(), "{} is declared twice", key.name);
    }
    index
}

/// Whether the node reads `name`, either itself or as a default or limit of a topic or group key.
pub(super) fn has_effect(name: &str) -> bool {
    // `TopicConfig` has a field for it, but the LZ4 encoder has only one level.
    if name == config::TopicConfig::NAMES.compression_lz4_level {
        return false;
    }
    let applies_to = |scope, key: &Definition| match scope {
        _ if key.name == name => true,
        Scope::Topic => broker_synonyms(key.name).iter().any(|(synonym, _)| *synonym == name),
        Scope::Group => group_rules::is_default_or_limit(name, key.name),
        Scope::Broker | Scope::ClientMetrics => false,
    };
    READ.iter().any(|(scope, table)| table.iter().any(|key| applies_to(*scope, key)))
}

fn of(scope: Scope) -> &'static Index {
    match scope {
        Scope::Topic => &TOPIC,
        Scope::Broker => &BROKER,
        Scope::Group => &GROUP,
        Scope::ClientMetrics => &CLIENT_METRICS,
    }
}

/// Every key of a kind of resource, in the order of their names, internal ones included.
pub fn definitions(scope: Scope) -> impl Iterator<Item = &'static Definition> {
    of(scope).values().copied()
}

/// The current name of a broker key. A renamed key's old name remains an unlisted alias.
pub fn canonical_name(name: &str) -> &str {
    match name {
        "ottla.cluster.suspicion.timeout.ms" => "ottla.cluster.failure.detector.timeout.ms",
        _ => name,
    }
}

/// The key of this name. A broker key may carry a listener's prefix,
/// `listener.name.LISTENER.[MECHANISM.]KEY`.
pub fn definition(scope: Scope, name: &str) -> Option<&'static Definition> {
    let exact = of(scope).get(canonical_name(name)).copied();
    if exact.is_some() || scope != Scope::Broker {
        return exact;
    }
    let (_listener, key) = name.strip_prefix("listener.name.")?.split_once('.')?;
    let plain = of(scope).get(key).copied().filter(|one| may_be_of_one_listener(one.name));
    plain.or_else(|| {
        let (_mechanism, key) = key.split_once('.')?;
        of(scope)
            .get(key)
            .copied()
            .filter(|one| is_sasl(one.name) || one.name == "connections.max.reauth.ms")
    })
}

/// The listener that a key such as `listener.name.LISTENER.KEY` applies to.
pub(super) fn listener_of(name: &str) -> Option<&str> {
    Some(name.strip_prefix("listener.name.")?.split_once('.')?.0)
}

/// A broker key without the prefixes of a listener and a mechanism.
pub(super) fn unprefixed(name: &str) -> &str {
    definition(Scope::Broker, name).map_or(name, |key| key.name)
}

fn may_be_of_one_listener(name: &str) -> bool {
    const OTHERS: [&str; 7] = [
        "connections.max.reauth.ms",
        "max.connection.creation.rate",
        "max.connections",
        "num.network.threads",
        "principal.builder.class",
        "socket.receive.buffer.bytes",
        "socket.send.buffer.bytes",
    ];
    name.starts_with("ssl.") || is_sasl(name) || OTHERS.contains(&name)
}

fn is_sasl(name: &str) -> bool {
    name.starts_with("sasl.") || name.starts_with("ottla.sasl.")
}

/// The valid name that is most like this one, if any is alike enough to be what was meant.
pub fn nearest(scope: Scope, name: &str) -> Option<&'static str> {
    let score = |candidate: &str| strsim::normalized_damerau_levenshtein(name, candidate);
    of(scope)
        .values()
        .filter(|one| !one.internal)
        .map(|one| (score(one.name), one.name))
        .filter(|(score, _)| *score > 0.6)
        .max_by(|one, other| one.0.total_cmp(&other.0))
        .map(|(_, name)| name)
}

/// The broker keys whose value a topic takes where it has none of its own, the first that is set
/// winning, and by how much a value must be multiplied to be in the unit of the topic's key.
pub fn broker_synonyms(topic_key: &str) -> &'static [(&'static str, i64)] {
    const MINUTE_MS: i64 = 60_000;
    const HOUR_MS: i64 = 60 * MINUTE_MS;
    match topic_key {
        "cleanup.policy" => &[("log.cleanup.policy", 1)],
        "compression.gzip.level" => &[("compression.gzip.level", 1)],
        "compression.lz4.level" => &[("compression.lz4.level", 1)],
        "compression.type" => &[("compression.type", 1)],
        "compression.zstd.level" => &[("compression.zstd.level", 1)],
        "delete.retention.ms" => &[("log.cleaner.delete.retention.ms", 1)],
        "file.delete.delay.ms" => &[("log.segment.delete.delay.ms", 1)],
        "flush.messages" => &[("log.flush.interval.messages", 1)],
        "flush.ms" => &[("log.flush.interval.ms", 1), ("log.flush.scheduler.interval.ms", 1)],
        "index.interval.bytes" => &[("log.index.interval.bytes", 1)],
        "local.retention.bytes" => &[("log.local.retention.bytes", 1)],
        "local.retention.ms" => &[("log.local.retention.ms", 1)],
        "max.compaction.lag.ms" => &[("log.cleaner.max.compaction.lag.ms", 1)],
        "max.decompressed.message.bytes" => &[("max.decompressed.message.bytes", 1)],
        "max.message.bytes" => &[("message.max.bytes", 1)],
        "message.timestamp.after.max.ms" => &[("log.message.timestamp.after.max.ms", 1)],
        "message.timestamp.before.max.ms" => &[("log.message.timestamp.before.max.ms", 1)],
        "message.timestamp.type" => &[("log.message.timestamp.type", 1)],
        "min.cleanable.dirty.ratio" => &[("log.cleaner.min.cleanable.ratio", 1)],
        "min.compaction.lag.ms" => &[("log.cleaner.min.compaction.lag.ms", 1)],
        "min.insync.replicas" => &[("min.insync.replicas", 1)],
        "ottla.leader.zones" => &[("ottla.leader.zones", 1)],
        "ottla.record.validation.enable" => &[("ottla.record.validation.enable", 1)],
        "preallocate" => &[("log.preallocate", 1)],
        "remote.copy.lag.bytes" => &[("log.remote.copy.lag.bytes", 1)],
        "remote.copy.lag.ms" => &[("log.remote.copy.lag.ms", 1)],
        "retention.bytes" => &[("log.retention.bytes", 1)],
        "retention.ms" => &[
            ("log.retention.ms", 1),
            ("log.retention.minutes", MINUTE_MS),
            ("log.retention.hours", HOUR_MS),
        ],
        "segment.bytes" => &[("log.segment.bytes", 1)],
        "segment.index.bytes" => &[("log.index.size.max.bytes", 1)],
        "segment.jitter.ms" => &[("log.roll.jitter.ms", 1), ("log.roll.jitter.hours", HOUR_MS)],
        "segment.ms" => &[("log.roll.ms", 1), ("log.roll.hours", HOUR_MS)],
        "unclean.leader.election.enable" => &[("unclean.leader.election.enable", 1)],
        _ => &[],
    }
}

/// The broker keys that stand in for another broker key where that is unset, with the factor
/// between their units.
pub(super) fn broker_fallbacks(broker_key: &str) -> &'static [(&'static str, i64)] {
    match broker_key {
        "advertised.listeners" => &[("listeners", 1)],
        "log.dirs" => &[("log.dir", 1)],
        "log.flush.interval.ms" => &broker_synonyms("flush.ms")[1..],
        "log.retention.ms" => &broker_synonyms("retention.ms")[1..],
        "log.roll.ms" => &broker_synonyms("segment.ms")[1..],
        "log.roll.jitter.ms" => &broker_synonyms("segment.jitter.ms")[1..],
        "node.id" => &[("broker.id", 1)],
        _ => &[],
    }
}
