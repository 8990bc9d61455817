//! The worker's settings, from a properties file, `OTTLA_CONNECT_*` variables and `--set`.
//!
//! A later source overrides an earlier one. No error or warning quotes a secret.

mod keys;
mod listener;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use ottla_client::{ClientSecurity, SettingsError as ClientSettingsError};
use ottla_core::{
    config::{
        jaas_file, jvm_stores,
        properties::{self, PropertiesError},
        read_password,
    },
    security::{Properties, Secret},
};

pub use self::{
    keys::{describe, help},
    listener::Listener,
};
use crate::{
    api::{Config, RawConfig, Sandbox, with_prefix},
    distributed,
    security::{ProviderError, Providers},
};

/// The prefix of the variables that set keys.
pub(crate) const VARIABLE_PREFIX: &str = "OTTLA_CONNECT_";
const OWN_PREFIX: &str = "ottla.connect.";
const SECRET_KEY: &str = "ottla.connect.secret.key";
const PREVIOUS_KEY: &str = "ottla.connect.secret.previous.key";
const SECRET_KEY_MIN_BYTES: usize = 32;
/// The keys that give a client its certificate, in Kafka's and librdkafka's spelling.
const CERTIFICATE_KEYS: [&str; 4] =
    ["ssl.keystore.location", "ssl.keystore.key", "ssl.key.location", "ssl.key.pem"];

/// Why a worker cannot use its settings.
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
    #[error("cannot read {key}.file {path}: {cause}")]
    KeyFile { key: &'static str, path: String, cause: io::Error },
    #[error(transparent)]
    Provider(#[from] ProviderError),
    #[error(transparent)]
    Client(#[from] ClientSettingsError),
}

fn invalid(key: &'static str, reason: impl Into<String>) -> SettingsError {
    SettingsError::Invalid { key, reason: reason.into() }
}

/// The validated settings of a worker.
pub struct Settings {
    config: Config,
    /// About keys that are unknown or have no effect.
    pub(crate) warnings: Vec<String>,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) client_security: ClientSecurity,
    pub(crate) secret_key: Option<Secret>,
    pub(crate) previous_key: Option<Secret>,
    pub(crate) providers: Providers,
}

impl Settings {
    /// Reads and validates the settings, and loads the files that they name. Blocks.
    pub fn load(
        file: Option<&Path>,
        variables: BTreeMap<String, String>,
        overrides: &[String],
    ) -> Result<Self, SettingsError> {
        let mut raw = read(file, &variables, key_of, overrides)?;
        let providers = Providers::new(&raw, variables)?;
        providers.resolve_own(&mut raw)?;

        let validation = keys::definition().validate(&raw);
        let messages = validation.errors.into_iter().map(|problem| problem.message).collect();
        let config = keys::definition().parse(raw).map_err(|_| SettingsError::Keys { messages })?;
        let own = config.raw().iter().filter(|(key, _)| !key.starts_with("config.providers"));
        let settings = Self {
            warnings: validation.warnings.into_iter().map(|problem| problem.message).collect(),
            listeners: listeners(&config)?,
            client_security: ClientSecurity::from_settings(own)?,
            secret_key: secret(&config, SECRET_KEY)?,
            previous_key: secret(&config, PREVIOUS_KEY)?,
            providers,
            config,
        };
        settings.check()?;
        Ok(settings)
    }

    fn check(&self) -> Result<(), SettingsError> {
        let config = &self.config;
        if config.number("heartbeat.interval.ms") >= config.number("session.timeout.ms") {
            return Err(invalid("heartbeat.interval.ms", "must be less than session.timeout.ms"));
        }
        if self.secret_key.is_none() && (self.authenticates() || self.previous_key.is_some()) {
            let reason = "must be set on a secured cluster, and with a previous key. Give every \
                          worker the same one, such as the output of `openssl rand -base64 32`";
            return Err(invalid(SECRET_KEY, reason));
        }
        if !config.get("rest.advertised.host.name").is_none_or(listener::is_host) {
            let reason = "must be a host name or an IP address, without a port";
            return Err(invalid("rest.advertised.host.name", reason));
        }
        let advertised = self.advertised(&self.listeners).ok_or_else(|| {
            invalid("rest.advertised.listener", "names a protocol that no entry of listeners has")
        })?;
        let herder = self.herder(&advertised);
        let [a, b, c] = [herder.config_topic, herder.offset_topic, herder.status_topic];
        if a.name == b.name || a.name == c.name || b.name == c.name {
            let reason = "offset.storage.topic and status.storage.topic must all differ";
            return Err(invalid("config.storage.topic,", reason));
        }
        Ok(())
    }

    pub(crate) fn authenticates(&self) -> bool {
        authenticates(&self.config, &self.client_security)
    }

    pub(crate) fn group_id(&self) -> &str {
        self.config.text("group.id")
    }

    pub(crate) fn client_id(&self) -> &str {
        self.config.text("client.id")
    }

    pub(crate) fn bootstrap(&self) -> Vec<String> {
        addresses(&self.config, "bootstrap.servers")
    }

    /// The listener on which callers and tokens log in, if there is one.
    pub(crate) fn sasl_bootstrap(&self) -> Option<Vec<String>> {
        let listed = addresses(&self.config, "ottla.connect.sasl.bootstrap.servers");
        let own = || self.client_security.uses_sasl().then(|| self.bootstrap());
        if listed.is_empty() { own() } else { Some(listed) }
    }

    pub(crate) fn runs_as_worker(&self) -> bool {
        self.config.choice("ottla.connect.run.as") == "worker"
    }

    pub(crate) fn authorization_interval(&self) -> Duration {
        self.config.millis("ottla.connect.authorization.interval.ms")
    }

    pub(crate) fn token_lifetime(&self) -> Duration {
        self.config.millis("ottla.connect.token.lifetime.ms")
    }

    pub(crate) fn exactly_once(&self) -> bool {
        self.config.choice("exactly.once.source.support") == "enabled"
    }

    /// The address at which other workers reach this one. `bound` has the actual ports.
    pub(crate) fn advertised(&self, bound: &[Listener]) -> Option<Listener> {
        let find = |is_https| bound.iter().find(|listener| listener.is_https == is_https);
        let listener = match self.config.choice("rest.advertised.listener") {
            "" => find(false).or_else(|| find(true))?,
            protocol => find(protocol == "https")?,
        };
        let host = match self.config.get("rest.advertised.host.name") {
            Some(host) => host.to_owned(),
            None if listener.is_wildcard() => host_name(),
            None => listener.host.clone(),
        };
        let port = self.config.text("rest.advertised.port").parse().unwrap_or(listener.port);
        Some(Listener { is_https: listener.is_https, host, port })
    }

    /// The host names under which an unsecured REST API is served, besides IP addresses.
    pub(crate) fn rest_hosts(&self) -> Vec<String> {
        let mut names = self.config.list("ottla.connect.rest.allowed.hosts");
        names.push("localhost");
        names.extend(self.config.get("rest.advertised.host.name"));
        names.extend(self.listeners.iter().map(|listener| listener.host.as_str()));
        names.into_iter().map(str::to_owned).chain([host_name()]).collect()
    }

    pub(crate) fn https(&self) -> Properties {
        https(&self.config)
    }

    /// The TLS settings for requests to other workers, which all advertise the same protocol.
    pub(crate) fn peer_tls(&self, advertised: &Listener) -> Properties {
        if advertised.is_https { self.https() } else { Properties::default() }
    }

    pub(crate) fn sandbox(&self) -> Sandbox {
        const HOSTS: &str = "ottla.connect.allowed.hosts";
        let directories = self.config.list("ottla.connect.allowed.directories");
        let hosts = self.config.list(HOSTS).into_iter().map(str::to_owned).collect();
        Sandbox {
            directories: directories.into_iter().map(PathBuf::from).collect(),
            // An empty list allows no host.
            hosts: self.config.raw().contains_key(HOSTS).then_some(hosts),
            cloud_credentials: self.config.flag("ottla.connect.cloud.credentials.enable"),
        }
    }

    /// The default converters and client settings, under the keys that a connector would use.
    pub(crate) fn connector_defaults(&self) -> RawConfig {
        let (raw, mut defaults) = (self.config.raw(), RawConfig::new());
        for class in ["key.converter", "value.converter", "header.converter"] {
            defaults.insert(class.to_owned(), self.config.text(class).to_owned());
            let own = with_prefix(raw, &format!("{class}."));
            defaults.extend(own.into_iter().map(|(key, value)| (format!("{class}.{key}"), value)));
        }
        for client in ["producer", "consumer"] {
            for (key, value) in with_prefix(raw, &format!("{client}.")) {
                if !["sasl.", "ssl.", "security."].iter().any(|start| key.starts_with(start)) {
                    defaults.insert(format!("{client}.override.{key}"), value);
                }
            }
        }
        defaults
    }

    pub(crate) fn herder(&self, advertised: &Listener) -> distributed::Settings {
        let config = &self.config;
        let (id, url) = (advertised.authority(), advertised.to_string());
        let mut herder = distributed::Settings::new(self.group_id(), &id, &url);
        for (store, topic) in [
            ("config", &mut herder.config_topic),
            ("offset", &mut herder.offset_topic),
            ("status", &mut herder.status_topic),
        ] {
            if let Some(name) = config.get(&format!("{store}.storage.topic")) {
                name.clone_into(&mut topic.name);
            }
            let factor = config.text(&format!("{store}.storage.replication.factor"));
            topic.replication_factor = factor.parse().ok().filter(|factor| *factor > 0);
            if store != "config" {
                let count = config.text(&format!("{store}.storage.partitions"));
                topic.partitions = count.parse().ok().filter(|count| *count > 0);
            }
        }
        herder.session_timeout = config.millis("session.timeout.ms");
        herder.heartbeat_interval = config.millis("heartbeat.interval.ms");
        herder.rebalance_timeout = config.millis("rebalance.timeout.ms");
        herder.rebalance_delay = config.millis("scheduled.rebalance.max.delay.ms");
        herder.task_shutdown_timeout = config.millis("task.shutdown.graceful.timeout.ms");
        herder.offset_flush_interval = config.millis("offset.flush.interval.ms");
        herder.exactly_once = self.exactly_once();
        herder
    }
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
    raw.extend(variables.iter().filter_map(|(name, it)| Some((key_of(name)?, it.clone()))));
    for (entry, position) in overrides.iter().zip(1..) {
        let pair = entry.split_once('=').filter(|(key, _)| !key.trim().is_empty());
        let (key, value) = pair.ok_or(SettingsError::Override { position })?;
        raw.insert(key.trim().to_owned(), value.to_owned());
    }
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
    let own = with_prefix(config.raw(), "listeners.https.");
    let all = if own.is_empty() { config.raw() } else { &own };
    all.iter().filter(|(key, _)| key.starts_with("ssl.")).collect()
}

/// The key that a variable sets. `_` is a dot, `__` an underscore and `___` a dash.
fn key_of(variable: &str) -> Option<String> {
    let name = variable.strip_prefix(VARIABLE_PREFIX)?;
    // The scripts' variable, and those that Kubernetes sets for a service named ottla-connect.
    if name == "BIN" || name.starts_with("PORT") || name.starts_with("SERVICE_") {
        return None;
    }
    let key = name.to_lowercase().replace('_', ".").replace("...", "-").replace("..", "_");
    let own = format!("{OWN_PREFIX}{key}");
    Some(if keys::definition().key(&own).is_some() { own } else { key })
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

#[cfg(test)]
impl Settings {
    /// Settings from `KEY=VALUE` entries alone.
    pub(crate) fn of(entries: &[&str]) -> Result<Self, SettingsError> {
        let overrides: Vec<_> = entries.iter().map(|entry| (*entry).to_owned()).collect();
        Self::load(None, BTreeMap::new(), &overrides)
    }
}
