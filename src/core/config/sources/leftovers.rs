//! Keys that Kafka has retired, and keys of vendors and clients. The node reports and ignores them.
//!
//! A configuration that names ZooKeeper gets one message with every line to change.

use super::{
    Draft, Origin, Reason, SettingError, kraft,
    protection::{self, Unread},
};
use crate::{
    base::host_port,
    config::subsystems::authorizer::{CLASS as AUTHORIZER, STANDARD_AUTHORIZER},
};

const ON_TOPICS: &str = "configure the topics themselves";
const REMOVE: &str = "remove it";
const ZOOKEEPER: &str = "zookeeper.connect";

/// Each retired key, or prefix of keys, with the change to make.
const RETIRED: &[(&str, &str)] = &[
    ("advertised.host.name", "set the host in advertised.listeners"),
    ("advertised.port", "set the port in advertised.listeners"),
    ("authorizer.zookeeper.", REMOVE),
    ("auto.create.topics", "rename it to auto.create.topics.enable"),
    ("auto.include.jmx.reporter", REMOVE),
    ("broker.id.generation.enable", REMOVE),
    ("brokerid", "rename it to node.id"),
    ("control.plane.listener.name", "remove it and its listener"),
    ("controlled.shutdown.max.retries", REMOVE),
    ("controlled.shutdown.retry.backoff.ms", REMOVE),
    ("controller.message.queue.size", REMOVE),
    ("delegation.token.master.key", "rename it to delegation.token.secret.key"),
    ("eligible.leader.replicas.enable", REMOVE),
    ("enable.zookeeper", REMOVE),
    ("group.coordinator.new.enable", REMOVE),
    ("group.share.enable", REMOVE),
    ("group.share.max.groups", REMOVE),
    ("host.name", "set the host in listeners"),
    ("hostname", "set the host in advertised.listeners"),
    ("inter.broker.protocol.version", REMOVE),
    ("internal.metadata.max.fetch.size.in.bytes", REMOVE),
    ("io.threads", REMOVE),
    ("leader.imbalance.per.broker.percentage", REMOVE),
    ("log.cleanup.interval.mins", "set log.retention.check.interval.ms"),
    ("log.default.flush.interval.ms", "rename it to log.flush.interval.ms"),
    ("log.default.flush.scheduler.interval.ms", "rename it to log.flush.scheduler.interval.ms"),
    ("log.file.size", "rename it to log.segment.bytes"),
    ("log.flush.interval", "rename it to log.flush.interval.messages"),
    ("log.flush.interval.ms.per.topic", ON_TOPICS),
    ("log.message.downconversion.enable", REMOVE),
    ("log.message.format.version", REMOVE),
    (
        "log.message.timestamp.difference.max.ms",
        "set log.message.timestamp.before.max.ms and log.message.timestamp.after.max.ms",
    ),
    ("log.retention.bytes.per.topic", ON_TOPICS),
    ("log.retention.hours.per.topic", ON_TOPICS),
    ("log.retention.size", "rename it to log.retention.bytes"),
    ("log.roll.hours.per.topic", ON_TOPICS),
    ("log.segment.bytes.per.topic", ON_TOPICS),
    ("max.message.size", "rename it to message.max.bytes"),
    ("max.queued.requests", REMOVE),
    ("max.socket.request.bytes", "rename it to socket.request.max.bytes"),
    ("metadata.log.segment.min.bytes", REMOVE),
    ("monitoring.period.secs", REMOVE),
    ("network.threads", REMOVE),
    ("num.threads", REMOVE),
    ("offsets.commit.required.acks", REMOVE),
    ("password.encoder.", REMOVE),
    ("port", "set the port in listeners"),
    ("quota.consumer.default", "set a default quota with 'ottla quota set'"),
    ("quota.producer.default", "set a default quota with 'ottla quota set'"),
    ("replica.lag.max.messages", REMOVE),
    ("reserved.broker.max.id", REMOVE),
    ("share.fetch.max.fetch.records", REMOVE),
    ("socket.receive.buffer", "rename it to socket.receive.buffer.bytes"),
    ("socket.send.buffer", "rename it to socket.send.buffer.bytes"),
    ("topic.flush.intervals.ms", ON_TOPICS),
    ("topic.log.retention.hours", ON_TOPICS),
    ("topic.partition.count.map", ON_TOPICS),
    ("unstable.metadata.versions.enable", REMOVE),
    ("zk.", REMOVE),
    ("zookeeper.", REMOVE),
];

/// Keys, or prefixes of keys, of vendors, plug-ins and clients.
const FOREIGN: &[&str] = &[
    "acks",
    "aiven.",
    "auto.offset.reset",
    "automq.",
    "batch.size",
    "bootstrap.servers",
    "broker.session.uuid",
    "buffer.memory",
    "cluster.id",
    "confluent.",
    "cruise.control.",
    "enable.fips",
    "enable.fips.mode",
    "external.kafka.",
    "fetch.message.max.bytes",
    "kafka.csv.",
    "kafka.ganglia.",
    "kafka.http.",
    "kafka.log4j.dir",
    "kafka.rest.",
    "kafka.timeline.",
    "ldap.",
    "linger.ms",
    "max.partition.fetch.bytes",
    "max.request.size",
    "metrics.jmx.",
    "opa.",
    "prometheus.",
    "ranger.",
    "remote.log.metadata.",
    "rlmm.config.",
    "rsm.config.",
    "strimzi.",
];

/// A retired key that is set.
pub(super) struct Retired {
    origin: Origin,
    key: String,
    value: String,
    change: &'static str,
}

/// Records a name that is not a key of Ottla. Returns whether it is a known leftover.
pub(super) fn add(draft: &mut Draft, key: &str, value: &str, origin: &Origin) -> bool {
    let matches = |name: &str| key == name || name.ends_with('.') && key.starts_with(name);
    let retired = RETIRED.iter().find(|(name, _)| matches(name));
    let is_foreign = FOREIGN.iter().any(|name| matches(name)) || protection::is_switch(key);
    let (origin, key, value) =
        (origin.clone(), key.escape_debug().to_string(), value.trim().into());
    if let Some((_, change)) = retired {
        draft.retired.push(Retired { origin, key, value, change });
    } else if is_foreign {
        let warning = format!("{key} is ignored, because it is not a broker key of Apache Kafka");
        draft.unread.push(Unread { origin, key, value, warning, hint: None });
    }
    retired.is_some() || is_foreign
}

/// Reports the retired keys.
pub(super) fn report(draft: &mut Draft) {
    let retired = std::mem::take(&mut draft.retired);
    let listener = keep_bind_address(draft, &retired);
    let has_quorum = kraft::names_quorum(draft);
    let is_zookeeper = retired.iter().any(|one| one.key == ZOOKEEPER);
    let describe = |Retired { origin, key, change, .. }| {
        let text = match (key.as_str(), &listener) {
            ("host.name" | "port", Some(listener)) => {
                format!("{key} is retired, and read as listeners={listener}; set that instead")
            }
            (ZOOKEEPER, _) if !has_quorum => format!(
                "{key} is ignored; replace it with controller.quorum.voters=ID@HOST:PORT,… and add \
                 CONTROLLER://HOST:PORT to listeners. Several nodes also need ottla.cluster.secret"
            ),
            _ if is_zookeeper => format!("{key} is ignored; {change}"),
            _ => format!("{key} is ignored, because Kafka has retired it; {change}"),
        };
        format!("{origin}: {text}")
    };
    let mut lines: Vec<_> = retired.into_iter().map(describe).collect();
    if !is_zookeeper {
        return draft.warnings.append(&mut lines);
    }
    let required = required_changes(draft);
    let is_fatal = !required.is_empty();
    lines.extend(required);
    let reason = Reason::ZooKeeper(lines);
    if is_fatal {
        draft.errors.push(SettingError::general(reason));
    } else {
        draft.warnings.push(reason.to_string());
    }
}

/// Reads `host.name` and `port` as Kafka 2 did, if `listeners` is unset.
// Differs from Kafka 4, which would listen on every address.
fn keep_bind_address(draft: &mut Draft, retired: &[Retired]) -> Option<String> {
    let value = |key| Some(retired.iter().rfind(|one| one.key == key)?.value.as_str());
    let host = value("host.name").filter(|host| !["", "0.0.0.0", "::"].contains(host))?;
    let listener = format!("PLAINTEXT://{}", host_port(host, value("port").unwrap_or("9092")));
    draft
        .set_default("listeners", listener.clone(), Origin::Derived("host.name"))
        .then_some(listener)
}

/// The settings of a ZooKeeper-based broker with which no node can start.
fn required_changes(draft: &mut Draft) -> Vec<String> {
    const NODE_ID: &str = "set node.id to a number that is unique in the cluster";
    const CLASSES: [&str; 2] =
        ["kafka.security.authorizer.AclAuthorizer", "kafka.security.auth.SimpleAclAuthorizer"];
    let mut lines = Vec::new();
    match draft.get("node.id").or(draft.get("broker.id")) {
        Some((id, origin)) if id.starts_with('-') => {
            lines.push(format!("{origin}: broker.id is not generated; {NODE_ID}"));
        }
        Some(_) => {}
        None => lines.push(format!("broker ids are not generated; {NODE_ID}")),
    }
    if let Some((_, origin)) = draft.get(AUTHORIZER).filter(|(class, _)| CLASSES.contains(class)) {
        lines.push(format!(
            "{origin}: {AUTHORIZER} must be {STANDARD_AUTHORIZER}; ACLs in ZooKeeper are not read"
        ));
        // The remaining checks then judge the corrected configuration.
        draft.settings.insert(AUTHORIZER.to_owned(), STANDARD_AUTHORIZER.to_owned());
    }
    lines
}
