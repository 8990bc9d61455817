//! Settings from `KAFKA_*` variables, spelled as in the apache/kafka image, and from `OTTLA_*`
//! variables.
//!
//! `KAFKA_*` variables do not apply to a TOML file. Earlier releases ignored them, and clients use
//! names such as `KAFKA_COMPRESSION_TYPE` too, so an upgrade would reconfigure a running node.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    path::Path,
};

use super::{Draft, Origin, Reason, SettingError, target};
use crate::config::{ProblemReason, node::unknown_key};

pub(super) const KAFKA: &str = "KAFKA_";
const OTTLA: &str = "OTTLA_";

/// The variables of the command line and of the repository's scripts.
const RESERVED: [&str; 11] = [
    "OTTLA_BIN",
    "OTTLA_BOOTSTRAP",
    "OTTLA_CACHE",
    "OTTLA_COMMAND_CONFIG",
    "OTTLA_CONNECT",
    "OTTLA_HTTP",
    "OTTLA_LOG",
    "OTTLA_PLANTED_BUG",
    "OTTLA_PROFILE",
    "OTTLA_REGISTRY",
    "OTTLA_SQL",
];

/// The prefixes of the variables of `ottla-connect` and `ottla-sql`.
const OTHER_BINARIES: [&str; 2] = ["OTTLA_CONNECT_", "OTTLA_SQL_"];

/// The image's directory for key stores and their passwords.
const IMAGE_SECRETS: &str = "/etc/kafka/secrets";

/// The image's variables that name a file in [`IMAGE_SECRETS`], and the keys that they set.
const IMAGE_FILES: [(&str, &str); 5] = [
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password.file"),
    ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location"),
    ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password.file"),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "ssl.truststore.password.file"),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location"),
];

/// Whether a node would read this variable as a setting or warn about it.
#[must_use]
pub fn is_node_variable(name: &OsStr) -> bool {
    name.to_str().is_some_and(|name| {
        (name.starts_with(KAFKA) || name.starts_with(OTTLA))
            && !RESERVED.contains(&name)
            && !OTHER_BINARIES.iter().any(|prefix| name.starts_with(prefix))
    })
}

pub(super) fn add(draft: &mut Draft, variables: &BTreeMap<OsString, OsString>) {
    let is_toml = draft.entries.values().any(|entry| matches!(entry.origin, Origin::Toml(..)));
    let mut has_kafka_keys = false;
    // The map's order puts KAFKA_* before OTTLA_*, as their precedence requires.
    for (name, value) in variables.iter().filter(|(name, _)| is_node_variable(name)) {
        let name = name.to_string_lossy().into_owned();
        let origin = Origin::Variable(name.clone());
        if is_toml && name.starts_with(KAFKA) {
            if !is_service_link(&name, &value.to_string_lossy()) {
                draft.warn(&origin, "ignored, because only OTTLA_* variables override a TOML file");
            }
            continue;
        }
        let image_file = IMAGE_FILES.iter().find(|(variable, _)| *variable == name);
        let keys = image_file.map_or_else(|| keys_of(&name), |(_, key)| vec![(*key).to_owned()]);
        let Some(key) = keys.iter().find(|key| target(key).is_some()) else {
            ignore(draft, &name, &value.to_string_lossy(), &keys);
            continue;
        };
        has_kafka_keys |= name.starts_with(KAFKA);
        match value.to_str() {
            Some(file) if image_file.is_some() => {
                let path = Path::new(IMAGE_SECRETS).join(file);
                draft.add(key, Some(path.display().to_string()), origin);
            }
            Some(text) => draft.add(key, Some(text.to_owned()), origin),
            None => draft.reject(&origin, key, Reason::NotUnicode),
        }
    }
    // Outside of a Kafka container the name can mean anything.
    if has_kafka_keys && variables.contains_key(OsStr::new("CLUSTER_ID")) {
        let origin = Origin::Variable("CLUSTER_ID".to_owned());
        draft.warn(&origin, "ignored, because Ottla generates the cluster id");
    }
}

/// As in the image, a node with only advertised addresses listens on their ports.
pub(super) fn default_listeners(draft: &mut Draft) {
    const ADVERTISED: &str = "advertised.listeners";
    if !matches!(draft.origins.get(ADVERTISED), Some(Origin::Variable(_))) {
        return;
    }
    let on_every_address = |listener: &str| {
        let (name, address) = listener.trim().split_once("://")?;
        Some(format!("{name}://:{}", address.rsplit_once(':')?.1))
    };
    let listeners: Option<Vec<_>> =
        draft.settings[ADVERTISED].split(',').map(on_every_address).collect();
    if let Some(listeners) = listeners {
        draft.set_default("listeners", listeners.join(","), Origin::Derived(ADVERTISED));
    }
}

/// The keys that a variable may name, in the order in which they are tried.
fn keys_of(name: &str) -> Vec<String> {
    let key =
        |text: &str| text.to_lowercase().replace('_', ".").replace("...", "-").replace("..", "_");
    match name.strip_prefix(OTTLA) {
        Some(rest) => vec![key(name), key(rest)],
        None => vec![key(name.strip_prefix(KAFKA).unwrap_or(name))],
    }
}

/// Reports a variable that names none of `keys`.
fn ignore(draft: &mut Draft, name: &str, value: &str, keys: &[String]) {
    let origin = Origin::Variable(name.to_owned());
    let is_listener_security = |key: &String| {
        key.starts_with("listener.name.")
            && [".ssl.", ".sasl.", ".principal.", ".reauth."].iter().any(|part| key.contains(part))
    };
    if is_service_link(name, value) {
        return;
    }
    if keys.iter().any(is_listener_security) {
        // Differs from Kafka, which would serve the listener without the protection.
        return draft.errors.push(SettingError::new(&origin, None, Reason::ListenerVariable));
    }
    if name == "KAFKA_OPTS" && value.contains("java.security.auth.login.config") {
        let text = "ignored, so the users of its JAAS file cannot log in; set \
                    listener.name.LISTENER.MECHANISM.sasl.jaas.config instead";
        return draft.warn(&origin, text);
    }
    if name.ends_with("_OPTS") || name.contains("_JMX_") || name.contains("_LOG4J_") {
        return draft.warn(&origin, "ignored, because Ottla has no JVM");
    }
    let nearest = |key: &String| match unknown_key(key) {
        ProblemReason::Unknown { nearest } | ProblemReason::TopicKey { broker_key: nearest } => {
            nearest.map(|near| (strsim::damerau_levenshtein(key, near), near))
        }
        _ => None,
    };
    let advice = keys.iter().filter_map(nearest).min().map(|(_, key)| {
        let prefix = if name.starts_with(KAFKA) { KAFKA } else { OTTLA };
        let spelled = key.to_uppercase().replace('.', "_");
        format!("; did you mean {prefix}{} ({key})?", spelled.trim_start_matches(prefix))
    });
    let text = format!("ignored, because it names no key{}", advice.unwrap_or_default());
    draft.warn(&origin, text);
}

/// Whether Kubernetes injected the variable for a service with a name such as `kafka` or
/// `ottla-headless`.
fn is_service_link(name: &str, value: &str) -> bool {
    let is_port = |(_, rest): (&str, &str)| rest.starts_with(|c: char| c.is_ascii_digit());
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.ends_with("_PORT") && value.contains("://")
        || name.split_once("_PORT_").is_some_and(is_port)
}
