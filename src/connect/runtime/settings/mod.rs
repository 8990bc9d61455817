//! The worker's settings, from a properties file, `OTTLA_CONNECT_*` variables and `--set`.
//!
//! A later source overrides an earlier one. No error or warning quotes a secret.

mod keys;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use ottla_client::ClientSecurity;
use ottla_connect_api::{Config, RawConfig, Sandbox, with_prefix};
use ottla_core::{
    security::{Properties, Secret},
    tls::FileValues,
};
pub(crate) use ottla_service::settings::{
    Listener, SettingsError, addresses, authenticates, host_name, https, listeners, read, secret,
};
use ottla_service::settings::{check_not_emptied, https_files, invalid, is_host};

pub use self::keys::help;
use crate::{distributed, security::Providers};

/// The prefix of the variables that set keys.
pub(crate) const VARIABLE_PREFIX: &str = "OTTLA_CONNECT_";
const OWN_PREFIX: &str = "ottla.connect.";
const SECRET_KEY: &str = "ottla.connect.secret.key";
const PREVIOUS_KEY: &str = "ottla.connect.secret.previous.key";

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
    https_files: FileValues,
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
        let tls_files = providers.tls_files(&raw);
        let unresolved = raw.clone();
        providers.resolve_own(&mut raw)?;
        check_not_emptied(&unresolved, &raw)?;

        let validation = keys::definition().validate(&raw);
        let messages = validation.errors.into_iter().map(|problem| problem.message).collect();
        let config = keys::definition().parse(raw).map_err(|_| SettingsError::Keys { messages })?;
        let own = config.raw().iter().filter(|(key, _)| !key.starts_with("config.providers"));
        let client_files = tls_files.select(|key| key.starts_with("ssl.").then_some(key));
        let mut settings = Self {
            warnings: validation.warnings.into_iter().map(|problem| problem.message).collect(),
            listeners: listeners(&config)?,
            client_security: ClientSecurity::load(own.collect(), client_files)?,
            https_files: https_files(&config, &tls_files),
            secret_key: secret(&config, SECRET_KEY)?,
            previous_key: secret(&config, PREVIOUS_KEY)?,
            providers,
            config,
        };
        settings.check()?;
        // An unset shell variable has this result.
        if settings.config.raw().get("bootstrap.servers").is_some_and(|it| it.trim().is_empty()) {
            let default = settings.bootstrap().join(",");
            settings.warnings.push(format!(
                "bootstrap.servers is empty, so the worker uses {default}; set it to your brokers"
            ));
        }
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
        if !config.get("rest.advertised.host.name").is_none_or(is_host) {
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

    pub(crate) fn https(&self) -> (Properties, FileValues) {
        (https(&self.config), self.https_files.clone())
    }

    /// The TLS settings for requests to other workers, which all advertise the same protocol.
    pub(crate) fn peer_tls(&self, advertised: &Listener) -> (Properties, FileValues) {
        if advertised.is_https { self.https() } else { Default::default() }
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
            topic.replication_factor = factor.parse().ok();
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

#[cfg(test)]
impl Settings {
    /// Settings from `KEY=VALUE` entries alone.
    pub(crate) fn of(entries: &[&str]) -> Result<Self, SettingsError> {
        let overrides: Vec<_> = entries.iter().map(|entry| (*entry).to_owned()).collect();
        Self::load(None, BTreeMap::new(), &overrides)
    }
}
