//! Settings from `KAFKA_*` variables, as the apache/kafka and Confluent images read them, from
//! Bitnami's `KAFKA_CFG_*` variables, and from `OTTLA_*` variables.
//!
//! `KAFKA_*` variables do not apply to a TOML file. Earlier releases ignored them, and clients use
//! names such as `KAFKA_COMPRESSION_TYPE` too, so an upgrade would reconfigure a running node.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    path::Path,
};

use super::{
    Draft, Entry, Origin, Reason, SettingError, bitnami, is_password, leftovers,
    protection::{self, Unread},
    target,
};
use crate::{
    config::{
        ProblemReason, Scope, definition, jaas_file, jvm, jvm_stores, listener::ADVERTISED,
        node::unknown_key, properties, subsystems::formation,
    },
    security::Mechanism,
};

/// The variables of the environment, as text.
pub(super) type Variables = BTreeMap<String, String>;

pub(super) const KAFKA: &str = "KAFKA_";
pub(super) const BITNAMI: &str = "KAFKA_CFG_";
const OTTLA: &str = "OTTLA_";

/// The name of `ottla.create.topics` in the wurstmeister/kafka image.
pub(super) const CREATE_TOPICS: &str = "KAFKA_CREATE_TOPICS";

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

/// The file that the apache/kafka image adds the variables to.
const IMAGE_SETTINGS: &str = "/mnt/shared/config/server.properties";

/// The image's variables that name a file in [`IMAGE_SECRETS`], and those that they replace.
const IMAGE_FILES: [(&str, &str); 5] = [
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "KAFKA_SSL_KEYSTORE_PASSWORD"),
    ("KAFKA_SSL_KEYSTORE_FILENAME", "KAFKA_SSL_KEYSTORE_LOCATION"),
    ("KAFKA_SSL_KEY_CREDENTIALS", "KAFKA_SSL_KEY_PASSWORD"),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "KAFKA_SSL_TRUSTSTORE_PASSWORD"),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "KAFKA_SSL_TRUSTSTORE_LOCATION"),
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

/// Adds the variables that name a key, and returns all variables. `file` is the node's file.
pub(super) fn add(
    draft: &mut Draft,
    environment: &BTreeMap<OsString, OsString>,
    file: Option<&Path>,
) -> Variables {
    let text = |text: &OsString| text.to_string_lossy().into_owned();
    let mut variables: Variables =
        environment.iter().map(|(name, it)| (text(name), text(it))).collect();
    variables.retain(|name, value| {
        !is_service_link(name, value) || keys_of(name).iter().any(|key| is_key(key))
    });
    if !draft.is_toml {
        bitnami::read_files(draft, &mut variables);
        bitnami::rename_aliases(draft, &mut variables);
        choose_image_files(draft, &mut variables);
        replace_topic_separator(&mut variables);
    }
    let mut own: Vec<_> =
        variables.iter().filter(|(name, _)| is_node_variable(name.as_ref())).collect();
    // In rising precedence: KAFKA_CFG_*, KAFKA_*, OTTLA_*.
    own.sort_by_key(|(name, _)| !name.starts_with(BITNAMI));
    let mut has_kafka_keys = false;
    for (name, value) in own {
        let origin = Origin::Variable(name.clone());
        let keys = keys_of(name);
        let key = keys.iter().find(|key| is_key(key));
        let is_binary = environment.get(OsStr::new(name)).is_some_and(|it| it.to_str().is_none());
        if draft.is_toml && name.starts_with(KAFKA) {
            let key =
                bitnami::client_auth_key(name).unwrap_or_else(|| key.unwrap_or(&keys[0]).clone());
            let warning = "ignored, because only OTTLA_* variables override a TOML file".to_owned();
            draft.unread.push(Unread { origin, key, value: value.clone(), warning, hint: None });
        } else if let Some(key) = key.filter(|_| is_binary) {
            draft.reject(&origin, key, Reason::NotUnicode);
        } else if is_binary && bitnami::is_own(name) {
            draft.errors.push(SettingError::new(&origin, None, Reason::NotUnicode));
        } else if let Some(key) = key {
            has_kafka_keys |= name.starts_with(KAFKA) && name != CREATE_TOPICS;
            match value_of(draft, name, key, value) {
                Ok(text) => draft.add(key, Some(text), origin),
                Err(reason) => draft.reject(&origin, key, reason),
            }
        } else if !bitnami::is_own(name) {
            ignore(draft, &variables, name, &keys);
        }
    }
    // Outside of a Kafka container these names can mean anything.
    if has_kafka_keys {
        protection::check_mounted_file(draft, Path::new(IMAGE_SETTINGS), file);
        if variables.contains_key("CLUSTER_ID") {
            let origin = Origin::Variable("CLUSTER_ID".to_owned());
            draft.warn(&origin, "ignored, because Ottla generates the cluster id");
        }
    }
    variables
}

/// Puts each entry of [`CREATE_TOPICS`] on its own line, if the list has a custom separator.
fn replace_topic_separator(variables: &mut Variables) {
    let separator = variables.remove("KAFKA_CREATE_TOPICS_SEPARATOR").filter(|it| !it.is_empty());
    if let (Some(separator), Some(list)) = (separator, variables.get_mut(CREATE_TOPICS)) {
        *list = list.replace(&separator, "\n");
    }
}

/// If both variables of a pair in [`IMAGE_FILES`] are set, keeps the one that the image uses.
fn choose_image_files(draft: &mut Draft, variables: &mut Variables) {
    let has = |name, part| variables.get(name).is_some_and(|value: &String| value.contains(part));
    let has_tls = has("KAFKA_ADVERTISED_LISTENERS", "SSL://");
    let verifies_clients =
        ["required", "requested"].into_iter().any(|it| has("KAFKA_SSL_CLIENT_AUTH", it));
    for (file, direct) in IMAGE_FILES {
        if !variables.contains_key(file) || !variables.contains_key(direct) {
            continue;
        }
        let uses_file = has_tls && (verifies_clients || !file.contains("TRUSTSTORE"));
        let (used, unused) = if uses_file { (file, direct) } else { (direct, file) };
        variables.remove(unused);
        let text = format!("ignored, because {used} takes precedence as in Kafka's image");
        draft.warn(&Origin::Variable(unused.to_owned()), text);
    }
}

/// The value that the variable `name` gives to `key`.
fn value_of(draft: &mut Draft, name: &str, key: &str, text: &str) -> Result<String, Reason> {
    if name.starts_with(OTTLA) || name == CREATE_TOPICS {
        return Ok(text.to_owned());
    }
    if IMAGE_FILES.iter().any(|(file, _)| *file == name) {
        return Ok(Path::new(IMAGE_SECRETS).join(text).display().to_string());
    }
    let value = unescape(draft, &Origin::Variable(name.to_owned()), key, text)?;
    // Bitnami's script passes a value through sed if its key is already in the file.
    if name.starts_with(BITNAMI) && key.ends_with(".rules") && value.contains(r"\\") {
        return Err(Reason::AmbiguousEscapes);
    }
    if let Some(Entry { text: Some(old), origin, .. }) = draft.entries.get(key) {
        let conflicts = if name.starts_with(BITNAMI) {
            // Bitnami's image ignores its variables if a file is mounted, as release 0.2.0 did.
            protection::weakens(key, old, &value)
        } else {
            origin.is_bitnami() && protection::affects_security(key) && old.trim() != value.trim()
        };
        if conflicts {
            return Err(Reason::Differs(origin.clone()));
        }
    }
    Ok(value)
}

/// Reads `text` as the images do, which write it into a properties file.
fn unescape(draft: &mut Draft, origin: &Origin, key: &str, text: &str) -> Result<String, Reason> {
    let value = properties::unescape_value(text).ok_or(Reason::Escape)?;
    if value.has_more_lines {
        // Kafka cannot start with the first line of a PEM text or a JAAS entry, so those have only
        // one meaning.
        if protection::affects_security(key) && !is_password(key) {
            return Err(Reason::MoreLines);
        }
        draft.warn(origin, format!("{key}: all lines apply, but Kafka would read only the first"));
    }
    if !text.is_ascii() && protection::is_security_key(key) {
        draft.warn(origin, format!("{key}: {}", properties::NOT_ASCII));
    }
    if text.contains('\\') {
        let text =
            "backslashes are escapes, as in a properties file; an OTTLA_* variable keeps them";
        draft.warn(origin, format!("{key}: {text}"));
    }
    Ok(value.text)
}

/// The image copies a `*_CREDENTIALS` file into a variable, so the file has escapes too.
pub(super) fn unescape_credentials(
    draft: &mut Draft,
    entry: &Entry,
    text: String,
) -> Result<String, Reason> {
    match &entry.origin {
        Origin::Variable(name) if entry.is_path && name.ends_with("_CREDENTIALS") => {
            unescape(draft, &entry.origin, &entry.key, &text)
        }
        _ => Ok(text),
    }
}

/// As in the image, a node with only advertised addresses listens on their ports.
pub(super) fn default_listeners(draft: &mut Draft) {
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
    if name == CREATE_TOPICS {
        return vec![formation::TOPICS.to_owned()];
    }
    let key =
        |text: &str| text.to_lowercase().replace('_', ".").replace("...", "-").replace("..", "_");
    if let Some((_, direct)) = IMAGE_FILES.iter().find(|(file, _)| *file == name) {
        return vec![key(&direct[KAFKA.len()..]).replace(".password", ".password.file")];
    }
    if let Some(key) = name.strip_prefix(BITNAMI).map(key) {
        let joined =
            key.replace("sasl.ssl", "sasl_ssl").replace("sasl.plaintext", "sasl_plaintext");
        // The second spelling serves a listener that is named SASL.
        return vec![joined, key];
    }
    match name.strip_prefix(OTTLA) {
        Some(rest) => vec![key(name), key(rest)],
        None => vec![key(name.strip_prefix(KAFKA).unwrap_or(name))],
    }
}

/// Whether `name` is a key. In `listener.name.sasl.ssl.sasl.enabled.mechanisms`, half of the
/// listener's name is in the place of a mechanism, so the key would never apply.
fn is_key(name: &str) -> bool {
    let mechanism = || {
        let key = definition(Scope::Broker, name)?.name;
        let (_, rest) = name.strip_prefix("listener.name.")?.split_once('.')?;
        rest.strip_suffix(key)?.strip_suffix('.')
    };
    target(name).is_some() && mechanism().is_none_or(|name| name.parse::<Mechanism>().is_ok())
}

/// Reports a variable that names none of `keys`.
fn ignore(draft: &mut Draft, variables: &Variables, name: &str, keys: &[String]) {
    let (origin, value) = (Origin::Variable(name.to_owned()), &variables[name]);
    let key = &keys[keys.len() - 1];
    if name.ends_with("_OPTS") || name.contains("_JMX_") || name.contains("_LOG4J_") {
        let is_read = |option: &str| {
            [jaas_file::PROPERTY, jvm_stores::PROPERTY].iter().any(|it| option.contains(it))
        };
        if !is_read(value) || !jvm::VARIABLES.contains(&name) {
            draft.warn(&origin, "ignored, because Ottla has no JVM");
        } else if !value.split_whitespace().all(is_read) {
            let text = "only a JAAS file and a trust store apply, because Ottla has no JVM";
            draft.warn(&origin, text);
        }
        return;
    }
    let has_location = |store| variables.contains_key(&format!("{store}_LOCATION"));
    if key.starts_with("listener.name.")
        && (name.ends_with("_CREDENTIALS")
            || name.strip_suffix("_FILENAME").is_some_and(has_location))
    {
        return draft
            .warn(&origin, "ignored, as in Kafka's image, because it has a listener's prefix");
    }
    if name.starts_with(KAFKA) && leftovers::add(draft, key, value, &origin) {
        return;
    }
    let nearest = |key: &String| match unknown_key(key) {
        ProblemReason::Unknown { nearest } | ProblemReason::TopicKey { broker_key: nearest } => {
            nearest.map(|near| (strsim::damerau_levenshtein(key, near), near))
        }
        _ => None,
    };
    let hint = keys.iter().filter_map(nearest).min().map(|(_, key)| {
        let prefix = [BITNAMI, KAFKA].into_iter().find(|it| name.starts_with(it)).unwrap_or(OTTLA);
        let spelled = key.to_uppercase().replace('.', "_");
        format!("did you mean {prefix}{} ({key})?", spelled.trim_start_matches(prefix))
    });
    let advice = hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
    let warning = format!("ignored, because it names no key{advice}");
    // The nearest key has no listener's prefix, so it would be wrong advice.
    let hint = hint.filter(|_| !key.starts_with("listener.name."));
    draft.unread.push(Unread { origin, key: key.clone(), value: value.clone(), warning, hint });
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
