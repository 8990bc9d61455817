//! Stops the start if a variable or a leftover key requests a protection that the node would not
//! provide.
//!
//! Differs from Kafka, which ignores what it does not know and serves without the protection.

use std::path::Path;

use super::{
    Draft, Origin, Reason, SettingError,
    unknown::{self, has_word, intended_key},
};
pub(super) use crate::config::subsystems::tls::CLIENT_AUTH;
use crate::config::{
    HttpListener, Listener, ListenerSet, Scope, definition,
    jvm::SystemProperties,
    keys::{listener_of, unprefixed},
};

/// A key with one of these words is about security.
const WORDS: &str = "acl acls auth authentication authorization authorizer encryption fips jaas \
                     kerberos keystore ldap mtls oauth oauthbearer principal rbac reauth sasl \
                     scram security ssl super tls truststore";

/// Keys of clients, of images' scripts and of components that Ottla does not run. They protect no
/// listener. A vendor's access control also needs its authorizer class, which stops the start.
const OTHER_COMPONENTS: &[&str] = &[
    "client.sasl.mechanism",
    "confluent.balancer.",
    "confluent.basic.auth.",
    "confluent.bearer.auth.",
    "confluent.http.server.",
    "confluent.license",
    "confluent.metadata.",
    "confluent.metrics.",
    "confluent.monitoring.",
    "confluent.schema.registry.",
    "confluent.security.event.logger.destination.",
    "confluent.security.event.logger.exporter.",
    "confluent.ssl.",
    "confluent.support.",
    "confluent.telemetry.",
    "consumer.",
    "cruise.control.",
    "kafka.http.metrics.",
    "kafka.rest.",
    "kafka.timeline.",
    "producer.",
    "prometheus.metrics.reporter.",
    "remote.log.metadata.",
    "rest.",
    "rlmm.config.",
    "rsm.config.",
    "schema.registry.",
    "ssl.ca.location",
    "ssl.secrets.dir",
    "tls.type",
    "zookeeper.",
];

/// Keys that brokers ignore, but that operators set to switch security on.
const SWITCHES: &[&str] = &[
    "sasl.enabled",
    "sasl.mechanism",
    "sasl.mechanisms",
    "security.protocol",
    "ssl.enable",
    "ssl.enabled",
    "tls.enabled",
];

/// The security keys that only a broker has, besides those with a listener's prefix.
const BROKER_KEYS: &[&str] = &[
    "allow.everyone.if.no.acl.found",
    "alter.config.policy.class.name",
    "authorizer.class.name",
    "connections.max.reauth.ms",
    "create.topic.policy.class.name",
    "principal.builder.class",
    "sasl.enabled.mechanisms",
    "sasl.kerberos.principal.to.local.rules",
    "sasl.oauthbearer.expected.audience",
    "sasl.oauthbearer.expected.issuer",
    "sasl.server.callback.handler.class",
    CLIENT_AUTH,
    "ssl.principal.mapping.rules",
];

/// System properties that restrict a JVM's TLS handshakes.
const JVM_RESTRICTIONS: &[&str] = &[
    "com.sun.net.ssl.checkRevocation",
    "com.redhat.fips",
    "java.security.properties",
    "jdk.tls.maxCertificateChainLength",
    "jdk.tls.namedGroups",
    "jdk.tls.server.SignatureSchemes",
    "jdk.tls.server.cipherSuites",
    "jdk.tls.server.protocols",
    "org.bouncycastle.fips.approved_only",
];

/// System properties that restrict the handshakes if they are switched off.
const JVM_PERMISSIONS: &[&str] =
    &["jdk.tls.allowLegacyMasterSecret", "jdk.tls.allowLegacyResumption"];

/// A setting that the node does not read.
pub(super) struct Unread {
    pub(super) origin: Origin,
    pub(super) key: String,
    pub(super) value: String,
    /// The warning if no protection is lost.
    pub(super) warning: String,
    /// The spelling that may have been meant.
    pub(super) hint: Option<String>,
}

/// Whether the key decides who may connect or what a client may do.
pub(super) fn affects_security(key: &str) -> bool {
    has_security_word(key) || BROKER_KEYS.contains(&key) || ListenerSet::KEYS.contains(&key)
}

/// Like [`affects_security`], for a known key. A listener's name does not count, and a secret does.
pub(super) fn is_security_key(key: &str) -> bool {
    affects_security(unprefixed(key)) || super::is_password(key)
}

/// Whether replacing the value `old` with `new` switches a protection off.
pub(super) fn weakens(key: &str, old: &str, new: &str) -> bool {
    let opens = |pair: &str| {
        let name = pair.trim().strip_suffix(":PLAINTEXT");
        let mut old = old.split(',').filter_map(|pair| pair.trim().split_once(':'));
        old.any(|(own, protocol)| Some(own) == name && has_security_word(protocol))
    };
    match key {
        "listeners" => has_security_word(old) && !has_security_word(new),
        "listener.security.protocol.map" => new.split(',').any(opens),
        "allow.everyone.if.no.acl.found" => is_off(old) && !is_off(new),
        _ if key.ends_with(CLIENT_AUTH) => old.trim() == "required" && new.trim() != "required",
        _ => BROKER_KEYS.contains(&key) && !is_off(old) && is_off(new),
    }
}

/// Whether the key is one of [`SWITCHES`].
pub(super) fn is_switch(key: &str) -> bool {
    SWITCHES.contains(&key)
}

pub(super) fn check(draft: &mut Draft, jvm: &SystemProperties) {
    let listeners = draft.listeners();
    for unread in std::mem::take(&mut draft.unread) {
        let is_variable = matches!(unread.origin, Origin::Variable(_));
        let reason = if draft.is_toml && unread.origin.is_kafka_variable() {
            is_missing_from_toml(draft, &unread).then_some(Reason::IgnoredWithToml)
        } else {
            missing(draft, &unread, &listeners)
        };
        match reason {
            Some(reason) => {
                let key = (!is_variable).then_some(unread.key.as_str());
                let error = SettingError::new(&unread.origin, key, reason);
                draft.errors.push(error.with_hint(unread.hint));
            }
            None => draft.warn(&unread.origin, unread.warning),
        }
    }
    check_client_auth(draft);
    if draft.is_toml || !listeners.iter().any(|one| one.protocol.has_tls()) {
        return;
    }
    for (name, property) in jvm {
        let restricting = if is_off(&property.value) { JVM_PERMISSIONS } else { JVM_RESTRICTIONS };
        if restricting.contains(&name.as_str()) {
            let origin = Origin::Variable(property.variable.to_owned());
            draft.reject(&origin, name, Reason::JvmRestriction);
        }
    }
}

/// Rejects a file that an image would read, unless it is the node's `file`.
pub(super) fn check_mounted_file(draft: &mut Draft, mounted: &Path, file: Option<&Path>) {
    let Ok(real) = mounted.canonicalize() else { return };
    if file.and_then(|file| file.canonicalize().ok()) != Some(real) {
        draft.errors.push(SettingError::general(Reason::MountedFile(mounted.to_owned())));
    }
}

/// The protection that is lost because no key has this name.
fn missing(draft: &Draft, unread: &Unread, listeners: &[Listener]) -> Option<Reason> {
    let Unread { key, value, .. } = unread;
    let is_unmet = || !unknown::is_met(draft, unread, listeners);
    if key.starts_with("listener.name.") {
        return (has_security_word(key) && is_unmet()).then_some(Reason::ListenerVariable);
    }
    if is_off(value) || OTHER_COMPONENTS.iter().any(|prefix| key.starts_with(prefix)) {
        return None;
    }
    // A credential alone requests no protection, and is often there for a health check.
    if [".password", ".secret", ".user", ".username"].iter().any(|suffix| key.ends_with(suffix)) {
        return None;
    }
    if is_switch(key) {
        let text = format!("{key}={value}").to_lowercase();
        let needs_tls = text.contains("ssl") || text.contains("tls");
        let provides =
            |one: &Listener| one.protocol.has_tls() || !needs_tls && one.protocol.has_sasl();
        let has_sasl = listeners.iter().any(|one| one.protocol.has_sasl());
        // A mechanism alone requests no login, and is common beside a TLS listener.
        let needs_sasl = text.contains("sasl") && !key.starts_with("sasl.mechanism");
        return match listeners.iter().any(provides) {
            _ if listeners.is_empty() => None,
            false if needs_tls => Some(Reason::NoListenerWith("TLS")),
            true if has_sasl || !needs_sasl => None,
            _ => Some(Reason::NoListenerWith("SASL")),
        };
    }
    let is_misspelled = intended_key(key)
        .is_some_and(|near| has_security_word(near) || BROKER_KEYS.contains(&near));
    // Bitnami's image passes the extra flags to Kafka.
    let is_in_value = (key.contains("listen") && !key.starts_with("client.")
        || key == "extra.flags")
        && has_security_word(value);
    let is_about_security = has_security_word(key) || is_misspelled || is_in_value;
    (is_about_security && is_unmet()).then_some(Reason::Unprotected)
}

/// Whether a `KAFKA_*` variable has a broker's security setting that the TOML file does not share.
/// Keys that clients have too do not count, because the variable may be for a client.
fn is_missing_from_toml(draft: &Draft, Unread { key, value, .. }: &Unread) -> bool {
    let is_request = match key.as_str() {
        key if ListenerSet::KEYS.contains(&key) => has_security_word(value),
        "allow.everyone.if.no.acl.found" => is_off(value),
        _ if is_off(value) => false,
        key if key.starts_with("listener.name.") => has_security_word(key),
        key => BROKER_KEYS.contains(&key) || key == "client.users",
    };
    let own = draft.get(key).map(|(text, _)| text);
    let own = own.or_else(|| definition(Scope::Broker, key)?.default);
    is_request && own.map(str::trim) != Some(value.trim())
}

/// Rejects a variable that requires client certificates although no handshake could request one.
fn check_client_auth(draft: &mut Draft) {
    let Ok(set) = ListenerSet::parse(draft.layers()) else { return };
    let all = || set.listeners.iter().chain(&set.controller);
    let text = |key, default| draft.get(key).map_or(default, |(text, _)| text).to_uppercase();
    let controllers = text("controller.listener.names", "CONTROLLER");
    let protocols = text("listener.security.protocol.map", "");
    let can_apply = |key: &str| {
        let Some(name) = listener_of(key).map(str::to_uppercase) else {
            return all().any(|one| one.protocol.has_tls());
        };
        // Nodes share their variables, and a dynamic config may add the listener.
        let mut mapped = protocols.split(',').filter_map(|pair| pair.trim().split_once(':'));
        all().any(|one| one.name == name && one.protocol.has_tls())
            || mapped.any(|(own, protocol)| own == name && protocol.ends_with("SSL"))
            || controllers.split(',').any(|own| own.trim() == name)
            || [HttpListener::OPERATOR.name, HttpListener::REGISTRY.name].contains(&name.as_str())
    };
    for (key, origin) in &draft.origins {
        let is_required = key.ends_with(CLIENT_AUTH) && draft.settings[key] == "required";
        if is_required && matches!(origin, Origin::Variable(_)) && !can_apply(key) {
            draft.errors.push(SettingError::new(origin, Some(key), Reason::NoListenerWith("TLS")));
        }
    }
}

fn has_security_word(text: &str) -> bool {
    has_word(text, WORDS)
}

pub(super) fn is_off(value: &str) -> bool {
    let values = ["", "0", "false", "no", "none", "off", "plaintext"];
    values.iter().any(|off| value.trim().eq_ignore_ascii_case(off))
}
