//! Checks for unsafe settings of nodes and topics.
//!
//! A setting is judged in its context: plaintext is fine on loopback, and so is one replica on a
//! single node.

use std::{net::IpAddr, path::Path};

use ottla_client::inspect::Settings;
use ottla_core::config::{BrokerLayers, ListenerSet, SecurityProtocol};

use super::{
    cluster::{adding, topics},
    diagnosis::{Check, Diagnosis, Fault},
    facts::{Facts, Gap, Topic, number},
};
use crate::placement::leader_zones::LEADER_ZONES;

/// A cluster with this many nodes can tolerate a failure, and is expected to.
pub(super) const REDUNDANT_NODES: usize = 3;

pub(super) const MIN_ISR: &str = "min.insync.replicas";
pub(super) const VOTERS_TARGET: &str = "ottla.quorum.voters.target";
pub(super) const UNCLEAN: &str = "unclean.leader.election.enable";
const FLUSH: &str = "flush.messages";
const DEFAULT_FACTOR: &str = "default.replication.factor";
const OFFSETS_FACTOR: &str = "offsets.topic.replication.factor";
const TRANSACTIONS_FACTOR: &str = "transaction.state.log.replication.factor";
const SHARE_FACTOR: &str = "share.coordinator.state.topic.replication.factor";
const AUTHORIZER: &str = "authorizer.class.name";
const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";
const HTTP_LISTENER: &str = "ottla.http.listener";
const HTTP_TLS: &str = "ottla.http.tls.enable";
const METADATA_DIR: &str = "metadata.log.dir";

/// The topic configs that the checks read.
pub(super) const TOPIC_KEYS: &[&str] =
    &[MIN_ISR, UNCLEAN, FLUSH, LEADER_ZONES, "cleanup.policy", "retention.ms", "retention.bytes"];

const UNCLEAN_CAUSE: &str = "unclean.leader.election.enable is true, so a replica that lacks \
                             acknowledged records can become leader";
const MIN_ISR_CAUSE: &str =
    "min.insync.replicas is 1, so an acks=all write can be acknowledged with a single copy";
const RAISE_ALL: &str = "'ottla topic raise' for all topics";

pub(super) fn check(facts: &Facts, out: &mut Diagnosis) {
    let is_redundant = facts.brokers().count() >= REDUNDANT_NODES;
    for node in &facts.nodes {
        let object = node.object();
        let settings = out.require(Check::Settings, &object, &node.settings);
        if let Some(settings) = settings {
            exposure(&object, settings, out);
            defaults(&object, settings, is_redundant, out);
        }
        let logs = out.require(Check::Settings, &object, &node.directories);
        let mut paths: Vec<_> = logs.into_iter().flatten().map(|it| it.path.as_str()).collect();
        let metadata = settings.and_then(|settings| settings.get(METADATA_DIR));
        paths.extend(metadata.map(String::as_str));
        if let Some(path) = paths.into_iter().find(|path| is_temporary(path)) {
            out.report(
                Fault::TemporaryDirectory,
                &object,
                format!("data is stored in {path}, which the operating system may clear"),
                "stop the node, move the directory to a persistent location, and set log.dirs or \
                 metadata.log.dir to it",
            );
        }
    }
    for topic in topics(Check::Settings, facts, out) {
        durability(facts, topic, is_redundant, out);
    }
    super::differences::check(facts, out);
    super::leader_zones::check(facts, out);
    super::state_topics::check(facts, out);
}

fn is_temporary(path: &str) -> bool {
    ["/tmp", "/var/tmp", "/dev/shm"].iter().any(|root| Path::new(path).starts_with(root))
}

pub(super) fn is_enabled(settings: &Settings, key: &str) -> bool {
    settings.get(key).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Whether only the node's own machine can connect to a listener on `host`.
fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host.eq_ignore_ascii_case("localhost")
        || address.is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// Checks the listeners that other machines can connect to.
fn exposure(object: &str, settings: &Settings, out: &mut Diagnosis) {
    let http = settings.get(HTTP_LISTENER).and_then(|address| address.rsplit_once(':'));
    let http = http.filter(|(host, _)| !is_loopback(host));
    if let Some((host, port)) = http
        && !is_enabled(settings, HTTP_TLS)
    {
        out.report(
            Fault::OperatorApiUnencrypted,
            object,
            format!("the operator API accepts connections on {host}:{port} without TLS"),
            format!("set {HTTP_TLS}=true, or bind {HTTP_LISTENER} to 127.0.0.1"),
        );
    }
    let layers = BrokerLayers { file: settings, broker: &(), cluster_default: &() };
    let mut exposed = match ListenerSet::resolve(layers) {
        Ok(set) => set.listeners,
        Err((key, error)) => {
            let gap = Gap::new(format!("cannot parse {key}: {error}"), "use a newer ottla command");
            out.skip(Check::Settings, object, &gap);
            return;
        }
    };
    exposed.retain(|listener| !is_loopback(&listener.host));
    for listener in &exposed {
        let risk = match listener.protocol {
            SecurityProtocol::Plaintext => "without TLS or authentication",
            SecurityProtocol::SaslPlaintext => "without TLS, so records and logins can be read",
            SecurityProtocol::Ssl | SecurityProtocol::SaslSsl => continue,
        };
        out.report(
            Fault::ListenerUnencrypted,
            object,
            format!("listener {} accepts connections from other machines {risk}", listener.name),
            "move its clients to a listener with SASL_SSL or SSL, or bind it to 127.0.0.1",
        );
    }
    if exposed.is_empty() && http.is_none() {
        return;
    }
    if settings.get(AUTHORIZER).is_none_or(|class| !ottla_core::config::names_authorizer(class)) {
        out.report(
            Fault::AccessUnrestricted,
            object,
            "no authorizer is set, so every client that can connect may change or delete anything",
            format!(
                "set super.users and \
                 {AUTHORIZER}=org.apache.kafka.metadata.authorizer.StandardAuthorizer"
            ),
        );
    } else if is_enabled(settings, ALLOW_EVERYONE) {
        out.report(
            Fault::AccessUnrestricted,
            object,
            format!("{ALLOW_EVERYONE} is true, so every client may use resources without ACLs"),
            "add the ACLs that clients need with 'ottla acl add', then remove the setting",
        );
    }
}

/// Checks the defaults for new topics.
fn defaults(object: &str, settings: &Settings, is_redundant: bool, out: &mut Diagnosis) {
    if is_enabled(settings, UNCLEAN) {
        let next = format!(
            "run 'ottla config set --brokers {UNCLEAN}=false', and unset any per-broker value"
        );
        out.report(Fault::UncleanElectionEnabled, object, UNCLEAN_CAUSE, next);
    }
    if !is_redundant {
        return;
    }
    for key in [DEFAULT_FACTOR, OFFSETS_FACTOR, TRANSACTIONS_FACTOR, SHARE_FACTOR] {
        if number(settings, key) == Some(1) {
            out.report(
                Fault::ReplicationFactorLow,
                object,
                format!("{key} is 1, so a topic that is created with it has no redundancy"),
                format!("remove {key} from the node's configuration, and restart the node"),
            );
        }
    }
    if number(settings, MIN_ISR) == Some(1) {
        let next = format!("run 'ottla config set --brokers {MIN_ISR}=2', or {RAISE_ALL}");
        out.report(Fault::MinIsrLow, object, MIN_ISR_CAUSE, next);
    }
}

fn durability(facts: &Facts, topic: &Topic, is_redundant: bool, out: &mut Diagnosis) {
    let object = topic.object();
    let factors =
        topic.description.partitions.iter().map(|one| {
            one.replicas.len().saturating_sub(adding(facts, topic, one.partition).len())
        });
    let Some(factor) = factors.min() else { return };
    let raise = |to: usize| {
        let nodes = if facts.brokers().count() < to { "add brokers and " } else { "" };
        format!("{nodes}run 'ottla topic alter NAME --replication-factor {to}'")
    };
    if factor == 1 && is_redundant {
        out.report(
            Fault::ReplicationFactorLow,
            &object,
            "a partition has one replica, so it is offline whenever its node is, and lost with its \
             disk",
            format!("{}, or {RAISE_ALL}", raise(REDUNDANT_NODES)),
        );
    }
    let Some(settings) = out.require(Check::Settings, &object, &topic.settings) else { return };
    // The steps have no topic name, so that the output can list all such topics together.
    let set = |setting: &str| format!("run 'ottla config set --topic NAME {setting}'");
    match number(settings, MIN_ISR) {
        Some(1) if factor >= 3 => {
            let next = format!("{}, or {RAISE_ALL}", set("min.insync.replicas=2"));
            out.report(Fault::MinIsrLow, &object, MIN_ISR_CAUSE, next);
        }
        Some(1) if factor == 2 && is_redundant => out.report(
            Fault::ReplicationFactorLow,
            &object,
            "a partition has two replicas, so an acks=all write can be acknowledged with a single \
             copy",
            format!("{}, or {RAISE_ALL}", raise(REDUNDANT_NODES)),
        ),
        Some(min_isr) if factor > 1 && min_isr >= factor => out.report(
            Fault::MinIsrHigh,
            &object,
            format!(
                "{MIN_ISR} is {min_isr} with {factor} replicas, so acks=all writes fail whenever \
                 one node restarts"
            ),
            format!(
                "{}, or {}",
                raise(min_isr.saturating_add(1)),
                set(&format!("{MIN_ISR}={}", factor - 1))
            ),
        ),
        _ => {}
    }
    if is_enabled(settings, UNCLEAN) {
        let next = set("unclean.leader.election.enable=false");
        out.report(Fault::UncleanElectionEnabled, &object, UNCLEAN_CAUSE, next);
    }
    if factor == 1 && number(settings, FLUSH).is_some_and(|messages| messages > 1) {
        out.report(
            Fault::UnflushedSingleReplica,
            &object,
            "flush.messages is above 1 and a partition has one replica, so a power failure loses \
             acknowledged records",
            format!("{}, or {}", raise(REDUNDANT_NODES), set("flush.messages=1")),
        );
    }
}
