//! Reads a service's settings from a properties file, variables and `--set`.
//!
//! A later source overrides an earlier one. No error quotes a secret.

mod listener;

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs::File,
    io,
    path::{Path, PathBuf},
};

use ottla_client::{ClientSecurity, SettingsError as ClientSettingsError};
use ottla_core::{
    config::{
        jaas_file, jvm_stores,
        properties::{self, PropertiesError},
        read_password,
    },
    security::{Properties, Secret},
    tls::FileValues,
};

pub use self::listener::{Listener, is_host};
use crate::{Config, ConfigDef, Problem, RawConfig, with_prefix};

const HTTPS_PREFIX: &str = "listeners.https.";
const SECRET_KEY_MIN_BYTES: usize = 32;
/// The keys that give a client its certificate, in Kafka's and librdkafka's spelling.
const CERTIFICATE_KEYS: [&str; 4] =
    ["ssl.keystore.location", "ssl.keystore.key", "ssl.key.location", "ssl.key.pem"];

/// As in Kafka, an empty value of this key turns off the check of a server's host name.
const HOST_NAME_CHECK: &str = "ssl.endpoint.identification.algorithm";

/// Why the worker's providers, or a reference in its own settings, cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ProviderError {
    #[error(
        "config.providers.{0}.class must be FileConfigProvider, DirectoryConfigProvider or \
         EnvVarConfigProvider of the package org.apache.kafka.common.config.provider"
    )]
    Class(String),
    #[error(
        "config.providers.{name}.param.{parameter} must be set, because it limits what a \
         connector's config can read"
    )]
    Unrestricted { name: String, parameter: &'static str },
    #[error("config.providers.{0}.param.allowlist.pattern is not a regular expression")]
    Pattern(String),
    #[error("{}", .0.message)]
    Reference(Problem),
}

/// Why a service cannot use its settings.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("cannot read {}: {cause}", path.display())]
    File { path: PathBuf, cause: PropertiesError },
    #[error("argument {position} of --set must have the form KEY=VALUE")]
    Override { position: usize },
    #[error("{}", .messages.join("\n"))]
    Keys { messages: Vec<String> },
    #[error("{key} {reason}")]
    Invalid { key: &'static str, reason: String },
    #[error(
        "{key} is made empty by a variable, a reference or --set, which would lift a protection; \
         give it a value, such as none to turn a check off, or remove it"
    )]
    Emptied { key: String },
    #[error("cannot read {key}.file {path}: {cause}")]
    KeyFile { key: &'static str, path: String, cause: io::Error },
    #[error(transparent)]
    Provider(#[from] ProviderError),
    #[error(transparent)]
    Client(#[from] ClientSettingsError),
}

#[must_use]
pub fn invalid(key: &'static str, reason: impl Into<String>) -> SettingsError {
    SettingsError::Invalid { key, reason: reason.into() }
}

/// Merges a properties file, the variables that `key_of` maps to a key, and `KEY=VALUE` overrides.
/// A missing SASL login or trust store comes from the JVM options in `KAFKA_OPTS`.
pub fn read(
    file: Option<&Path>,
    variables: &BTreeMap<String, String>,
    key_of: fn(&str) -> Option<String>,
    overrides: &[String],
) -> Result<RawConfig, SettingsError> {
    let mut raw = RawConfig::new();
    if let Some(path) = file {
        let (read, warnings) = properties::read_client(path)
            .map_err(|cause| SettingsError::File { path: path.to_owned(), cause })?;
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        raw.extend(read.iter().map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
    let mut replaced = raw.clone();
    for (key, value) in variables.iter().filter_map(|(name, it)| Some((key_of(name)?, it))) {
        if key.ends_with(HOST_NAME_CHECK) {
            replaced.entry(key.clone()).or_insert_with(|| "https".to_owned());
        }
        if !value.trim().is_empty() {
            replaced.insert(key.clone(), value.clone());
        }
        raw.insert(key, value.clone());
    }
    for (entry, position) in overrides.iter().zip(1..) {
        let pair = entry.split_once('=').filter(|(key, _)| !key.trim().is_empty());
        let (key, value) = pair.ok_or(SettingsError::Override { position })?;
        raw.insert(key.trim().to_owned(), value.to_owned());
    }
    check_not_emptied(&replaced, &raw)?;
    let settings: Properties = raw.iter().collect();
    let lookup = |name: &str| variables.get(name).cloned();
    let login = jaas_file::client_entry(&settings, lookup)
        .map_err(|error| invalid(jaas_file::KEY, format!("is not set, and Ottla {error}")))?;
    raw.extend(login.map(|entry| (jaas_file::KEY.to_owned(), entry)));
    let settings: Properties = raw.iter().collect();
    if let Some(warning) = jvm_stores::client_warning(&settings, lookup) {
        tracing::warn!("{warning}");
    }
    let store = jvm_stores::client_settings(&settings, lookup);
    raw.extend(store.iter().map(|(key, value)| (key.to_owned(), value.to_owned())));
    Ok(raw)
}

/// Fails if a security key has a value `before` and an empty one `after`. Compose and a shell give
/// that for an unset variable, so it is no decision.
pub fn check_not_emptied(before: &RawConfig, after: &RawConfig) -> Result<(), SettingsError> {
    let is_security_key = |key: &str| {
        key.split('.').any(|word| ["sasl", "secret", "security", "ssl"].contains(&word))
            && !key.ends_with(".password")
    };
    let had_value = |key: &str| before.get(key).is_some_and(|value| !value.trim().is_empty());
    let mut empty = after.iter().filter(|(_, value)| value.trim().is_empty());
    match empty.find(|(key, _)| is_security_key(key) && had_value(key)) {
        Some((key, _)) => Err(SettingsError::Emptied { key: key.clone() }),
        None => Ok(()),
    }
}

/// Whether a client authenticates to the cluster, with SASL or a client certificate.
#[must_use]
pub fn authenticates(config: &Config, security: &ClientSecurity) -> bool {
    let is_set = |key: &&str| config.raw().get(*key).is_some_and(|it| !it.is_empty());
    security.uses_sasl() || (security.uses_tls() && CERTIFICATE_KEYS.iter().any(is_set))
}

/// A list of brokers. Like Kafka's clients, it ignores a protocol in front of an address.
#[must_use]
pub fn addresses(config: &Config, key: &str) -> Vec<String> {
    let bare = |it: &str| it.split_once("://").map_or(it, |(_, address)| address).to_owned();
    config.list(key).into_iter().map(bare).collect()
}

/// The `ssl.*` keys of HTTPS. As in Kafka, one key with the prefix hides all without it.
#[must_use]
pub fn https(config: &Config) -> Properties {
    let own = with_prefix(config.raw(), HTTPS_PREFIX);
    let all = if own.is_empty() { config.raw() } else { &own };
    all.iter().filter(|(key, _)| key.starts_with("ssl.")).collect()
}

/// The key store with which a service calls another: its keys with `prefix`, otherwise the one that
/// it presents to the brokers, otherwise that of its HTTPS listeners.
#[must_use]
pub fn key_store(config: &Config, prefix: &str) -> RawConfig {
    let mut stores = [prefix, "", HTTPS_PREFIX].map(|it| with_prefix(config.raw(), it)).into_iter();
    let has_key = |store: &RawConfig| {
        CERTIFICATE_KEYS.iter().any(|key| store.get(*key).is_some_and(|it| !it.is_empty()))
    };
    let mut store = stores.find(has_key).unwrap_or_default();
    let families = ["ssl.keystore.", "ssl.key.", "ssl.certificate."];
    store.retain(|key, _| families.iter().any(|family| key.starts_with(family)));
    store
}

/// Those of a service's `files` that are behind the keys of [`https`].
#[must_use]
pub fn https_files(config: &Config, files: &FileValues) -> FileValues {
    let prefix = if with_prefix(config.raw(), HTTPS_PREFIX).is_empty() { "" } else { HTTPS_PREFIX };
    files.select(|key| key.strip_prefix(prefix).filter(|key| key.starts_with("ssl.")))
}

/// Parses the key `listeners`.
pub fn listeners(config: &Config) -> Result<Vec<Listener>, SettingsError> {
    let parsed: Option<Vec<_>> =
        config.list("listeners").into_iter().map(Listener::parse).collect();
    parsed.filter(|listeners| !listeners.is_empty()).ok_or_else(|| {
        invalid(
            "listeners",
            "must list addresses of the form http://HOST:PORT or https://HOST:PORT",
        )
    })
}

/// Reads a secret key from `key`, or from the file that `key.file` names.
pub fn secret(config: &Config, key: &'static str) -> Result<Option<Secret>, SettingsError> {
    let secret = match (config.get(key), config.get(&format!("{key}.file"))) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => return Err(invalid(key, "and its .file are both set; remove one")),
        (Some(text), None) => Secret::new(text),
        (None, Some(path)) => {
            let failed = |cause| SettingsError::KeyFile { key, path: path.to_owned(), cause };
            Secret::new(File::open(path).and_then(read_password).map_err(failed)?.expose().trim())
        }
    };
    if secret.expose().len() < SECRET_KEY_MIN_BYTES {
        let reason = format!(
            "must have at least {SECRET_KEY_MIN_BYTES} characters; use the output of \
             `openssl rand -base64 32`"
        );
        return Err(invalid(key, reason));
    }
    Ok(Some(secret))
}

#[must_use]
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Formats keys for `--help`. `families` has the names and descriptions of further keys.
#[must_use]
pub fn describe(definition: &ConfigDef, families: &[(&str, &str)]) -> String {
    let (mut text, mut group) = (String::new(), "");
    for key in &definition.keys {
        if std::mem::replace(&mut group, key.group) != key.group {
            let _ = writeln!(text, "\n{group} keys:");
        }
        let _ = write!(text, "  {}", key.name);
        if let Some(default) = key.default {
            let _ = write!(text, "={default}");
        }
        let _ = write!(text, "\n      {}", key.doc);
        if !key.choices.is_empty() {
            let _ = write!(text, " One of: {}", key.choices.join(", "));
        }
        text.push('\n');
    }
    text.push_str("\nOther keys:\n");
    for (names, doc) in families {
        let _ = writeln!(text, "  {names}\n      {doc}");
    }
    text.trim_start().to_owned()
}
