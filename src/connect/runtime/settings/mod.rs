//! The worker's settings, from a properties file, `OTTLA_CONNECT_*` variables and `--set`.
//!
//! A later source overrides an earlier one. No error or warning quotes a secret.

mod keys;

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

#[cfg(test)]
mod tests {
    //! Tests of the worker's settings.

    use super::*;

    const KEY: &str = "0123456789abcdef0123456789abcdef";

    fn variables(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn the_defaults_are_complete() {
        let settings = Settings::of(&[]).unwrap();
        let herder = settings.herder(&settings.advertised(&settings.listeners).unwrap());
        assert_eq!((&*herder.url, &*herder.worker_id), ("http://127.0.0.1:8083", "127.0.0.1:8083"));
        assert_eq!(herder.config_topic.name, "ottla-connect-configs");
        assert!(herder.exactly_once && settings.warnings.is_empty() && !settings.authenticates());
        assert!(settings.sandbox().hosts.is_none() && settings.sasl_bootstrap().is_none());
    }

    #[test]
    fn set_overrides_variables_which_override_a_file_with_a_bom_and_crlf() {
        let directory = tempfile::tempdir().unwrap();
        let (file, key) =
            (directory.path().join("worker.properties"), directory.path().join("key"));
        let text = "\u{feff}client.id = file \r\n# a comment\r\ngroup.id=file\r\n\
                bootstrap.servers=PLAINTEXT://a:1, \\\r\n  b:2\r\nlisteners=http://:1\r\n";
        std::fs::write(&file, text).unwrap();
        std::fs::write(&key, format!("{KEY}\r\n")).unwrap();
        let variables = variables(&[
            ("OTTLA_CONNECT_GROUP_ID", "variable"),
            ("OTTLA_CONNECT_LISTENERS", "http://:2"),
            ("OTTLA_CONNECT_SECRET_KEY_FILE", key.to_str().unwrap()),
            ("OTTLA_CONNECT_PORT_8083_TCP", "tcp://10.0.0.1:8083"),
            ("HOME", "/"),
        ]);
        let settings =
            Settings::load(Some(&file), variables, &["listeners=HTTPS://[::1]:3".into()]).unwrap();
        assert_eq!((settings.client_id(), settings.config.text("group.id")), ("file", "variable"));
        assert_eq!(settings.bootstrap(), ["a:1", "b:2"]);
        assert_eq!(settings.listeners[0].to_string(), "https://[::1]:3");
        assert_eq!(settings.secret_key, Some(Secret::new(KEY)));
        assert_eq!(settings.warnings, [""; 0]);
    }

    #[test]
    fn a_worker_without_a_login_takes_it_from_the_jaas_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("jaas.conf");
        let options = format!("-Djava.security.auth.login.config={}", path.display());
        let load = || {
            let variables = variables(&[
                ("KAFKA_OPTS", options.as_str()),
                ("OTTLA_CONNECT_SECURITY_PROTOCOL", "SASL_PLAINTEXT"),
                ("OTTLA_CONNECT_SASL_MECHANISM", "PLAIN"),
                ("OTTLA_CONNECT_SECRET_KEY", KEY),
            ]);
            Settings::load(None, variables, &[])
        };
        assert!(load().err().unwrap().to_string().contains("jaas.conf"));
        let text = "KafkaClient { org.apache.kafka.common.security.plain.PlainLoginModule required \
                username=ann password=a; };";
        std::fs::write(&path, text).unwrap();
        assert!(load().unwrap().authenticates());
    }

    #[test]
    fn unknown_and_tuning_keys_warn_and_client_keys_become_defaults() {
        let settings = Settings::of(&[
            "group.ip=a",
            "plugin.path=/x",
            "producer.sasl.jaas.config=hunter2",
            "producer.linger.ms=7",
            "value.converter.schemas.enable=false",
            "ottla.connect.allowed.hosts=",
        ])
        .unwrap();
        assert_eq!(settings.warnings.len(), 3, "{:?}", settings.warnings);
        assert!(settings.warnings[0].ends_with("did you mean group.id?"));
        let defaults = settings.connector_defaults();
        assert_eq!(defaults["producer.override.linger.ms"], "7");
        assert_eq!(defaults["value.converter.schemas.enable"], "false");
        assert!(!format!("{defaults:?}{:?}", settings.warnings).contains("hunter2"));
        assert_eq!(settings.sandbox().hosts, Some(Vec::new()));
    }

    #[test]
    fn an_empty_list_of_brokers_gets_a_warning() {
        let settings = Settings::of(&["bootstrap.servers= "]).unwrap();
        assert!(settings.warnings.concat().contains(&settings.bootstrap()[0]));
    }

    #[test]
    fn errors_name_the_key_and_no_secret() {
        let sasl = "security.protocol=SASL_PLAINTEXT|sasl.mechanism=PLAIN|sasl.username=a";
        for (entries, expected) in [
            ("hunter2", "argument 1 of --set"),
            ("listeners=localhost:8083", "listeners must list"),
            ("listeners=http://a:99999", "listeners must list"),
            ("session.timeout.ms=soon", "session.timeout.ms: Not a number"),
            ("session.timeout.ms=1000", "heartbeat.interval.ms must be less"),
            ("offset.storage.partitions=0", "Value must be positive"),
            ("rest.advertised.listener=https", "no entry of listeners"),
            ("rest.advertised.host.name=a:80", "without a port"),
            ("config.storage.topic=t|status.storage.topic=t", "must all differ"),
            ("rest.extension.classes=a.BasicAuth", "rest.extension.classes is not supported"),
            ("ottla.connect.secret.key=hunter2", "at least 32 characters"),
            (
                "ottla.connect.secret.key.file=/nonexistent",
                "cannot read ottla.connect.secret.key.file",
            ),
            (
                &format!("{sasl}|sasl.password=hunter2"),
                "secret.key must be set on a secured cluster",
            ),
        ] {
            let entries: Vec<_> = entries.split('|').collect();
            let message = Settings::of(&entries).err().unwrap().to_string();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
    }

    #[test]
    fn the_advertised_address_follows_kafkas_keys() {
        let advertised = |entries: &[&str]| {
            let settings = Settings::of(entries).unwrap();
            settings.advertised(&settings.listeners).unwrap().to_string()
        };
        let both = "listeners=https://a:1,http://b:2";
        assert_eq!(advertised(&[both]), "http://b:2");
        assert_eq!(advertised(&[both, "rest.advertised.listener=HTTPS"]), "https://a:1");
        let named = ["rest.advertised.host.name=c", "rest.advertised.port=3"];
        assert_eq!(advertised(&named), "http://c:3");
        assert_eq!(advertised(&["listeners=http://:4"]), format!("http://{}:4", host_name()));
    }

    #[test]
    fn the_help_and_the_manual_list_every_key() {
        let (help, manual) = (help(), include_str!("../../../../docs/connect/overview.md"));
        for key in keys::definition().keys {
            assert!(help.contains(key.name), "{}", key.name);
            let is_storage = key.name.contains(".storage.");
            assert!(
                is_storage || manual.contains(key.name.trim_end_matches(".file")),
                "{}",
                key.name
            );
        }
    }

    #[test]
    fn https_reads_a_certificate_from_a_provider_again() {
        const CHAIN: &str = "ssl.keystore.certificate.chain";
        let directory = tempfile::tempdir().unwrap();
        let (file, path) = (directory.path().join("tls.crt"), directory.path().display());
        std::fs::write(&file, "first").unwrap();
        let settings = Settings::of(&[
            "config.providers=dir",
            "config.providers.dir.class=DirectoryConfigProvider",
            &format!("config.providers.dir.param.allowed.paths={path}"),
            &format!("listeners.https.{CHAIN}=${{dir:{path}:tls.crt}}"),
        ]);
        let (properties, files) = settings.unwrap().https();
        let before = files.stamp(&properties);
        std::fs::write(&file, "renewed").unwrap();
        assert_ne!(files.stamp(&properties), before);
        assert_eq!(files.read(&properties).unwrap().get(CHAIN), Some("renewed"));
    }
}
