//! The server's settings, from a properties file, `OTTLA_SQL_*` variables and `--set`.
//!
//! A later source overrides an earlier one. No error or warning quotes a secret.

mod keys;

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use ottla_client::ClientSecurity;
use ottla_core::security::Secret;
use ottla_service::{
    Config, KeyType,
    security::{AccessSettings, Service},
    settings::{self as shared, Listener, SettingsError},
    with_prefix,
};

pub use self::keys::help;
use crate::{
    engine::{CONNECT_URL, Workers},
    format::Registry,
    runtime::Resources,
};

pub(crate) const ALLOWED_HOSTS: &str = "ottla.sql.rest.allowed.hosts";
pub(crate) const SASL_BOOTSTRAP: &str = "ottla.sql.sasl.bootstrap.servers";
const SECRET_KEY: &str = "ottla.sql.secret.key";
const PREVIOUS_KEY: &str = "ottla.sql.secret.previous.key";
const STREAMS: &str = "ksql.streams.";
/// The other names of keys, which ksqlDB also accepts.
const ALIASES: [(&str, &str); 2] = [
    ("state.dir", "ksql.streams.state.dir"),
    ("ksql.streams.bootstrap.servers", "bootstrap.servers"),
];

/// The validated settings of a server.
pub struct Settings {
    pub(crate) config: Config,
    /// About keys that are unknown or have no effect.
    pub(crate) warnings: Vec<String>,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) registry: Registry,
    pub(crate) workers: Option<Arc<Workers>>,
    /// The current key, then the previous one.
    pub(crate) secret_keys: Vec<Secret>,
    client_security: ClientSecurity,
}

impl Settings {
    /// Reads and validates the settings, and loads the files that they name. Blocks.
    pub fn load(
        file: Option<&Path>,
        variables: &BTreeMap<String, String>,
        overrides: &[String],
    ) -> Result<Self, SettingsError> {
        let mut raw = shared::read(file, variables, key_of, overrides)?;
        for (alias, key) in ALIASES {
            if let Some(value) = raw.remove(alias)
                && raw.insert(key.to_owned(), value.clone()).is_some_and(|other| other != value)
            {
                return Err(SettingsError::Invalid {
                    key,
                    reason: format!("and {alias} differ; remove one"),
                });
            }
        }
        let validation = keys::definition().validate(&raw);
        let messages = validation.errors.into_iter().map(|problem| problem.message).collect();
        let config = keys::definition().parse(raw).map_err(|_| SettingsError::Keys { messages })?;
        let client_security = ClientSecurity::from_settings(config.raw())?;
        let (current, previous) =
            (shared::secret(&config, SECRET_KEY)?, shared::secret(&config, PREVIOUS_KEY)?);
        if current.is_none()
            && (previous.is_some() || shared::authenticates(&config, &client_security))
        {
            let reason = "must be set on a secured cluster, and with a previous key. Give every \
                          server the same one, such as the output of `openssl rand -base64 32`";
            return Err(SettingsError::Invalid { key: SECRET_KEY, reason: reason.into() });
        }
        Ok(Self {
            warnings: validation.warnings.into_iter().map(|problem| problem.message).collect(),
            listeners: shared::listeners(&config)?,
            registry: registry(&config)?,
            workers: workers(&config)?,
            secret_keys: current.into_iter().chain(previous).collect(),
            client_security,
            config,
        })
    }

    pub(crate) fn access(&self, service: &'static Service) -> AccessSettings {
        let (config, security) = (&self.config, &self.client_security);
        let bootstrap = shared::addresses(config, "bootstrap.servers");
        let listed = Some(shared::addresses(config, SASL_BOOTSTRAP)).filter(|it| !it.is_empty());
        AccessSettings {
            service,
            sasl_bootstrap: listed.or_else(|| security.uses_sasl().then(|| bootstrap.clone())),
            bootstrap,
            client_id: "ottla-sql".to_owned(),
            security: security.clone(),
            authenticates: self.authenticates(),
            client_auth: shared::https(config).get("ssl.client.auth").map(str::to_owned),
            interval: self.authorization_interval(),
            token_lifetime: config.millis("ottla.sql.token.lifetime.ms"),
        }
    }

    pub(crate) fn authenticates(&self) -> bool {
        shared::authenticates(&self.config, &self.client_security)
    }

    pub(crate) fn authorization_interval(&self) -> Duration {
        self.config.millis("ottla.sql.authorization.interval.ms")
    }

    pub(crate) fn service_id(&self) -> String {
        self.config.text("ksql.service.id").to_owned()
    }

    /// Of the command topic and the processing log.
    pub(crate) fn replication_factor(&self) -> Option<i16> {
        self.config.text("ksql.internal.topic.replicas").parse().ok()
    }

    /// The host names under which an unsecured REST API is served, besides IP addresses.
    pub(crate) fn hosts(&self) -> Vec<String> {
        let mut names = self.config.list(ALLOWED_HOSTS);
        names.push("localhost");
        names.extend(self.listeners.iter().map(|listener| listener.host.as_str()));
        names.into_iter().map(str::to_owned).chain([shared::host_name()]).collect()
    }

    pub(crate) fn resources(&self) -> Resources {
        let config = &self.config;
        let threads = config.text("ottla.sql.threads").parse();
        Resources {
            threads: threads.unwrap_or_else(|_| Resources::default().threads),
            block_cache_bytes: config.count("ottla.sql.state.cache.bytes"),
            write_buffer_bytes: config.count("ottla.sql.state.write.buffer.bytes"),
            uncommitted_bytes: config.count("ottla.sql.state.uncommitted.bytes"),
        }
    }

    /// The settings that every user may see. Only known keys qualify, because any other may hold a
    /// secret.
    pub(crate) fn properties(&self) -> BTreeMap<String, String> {
        let known = keys::definition().keys.into_iter();
        let public =
            known.filter(|key| key.kind != KeyType::Password && !key.name.ends_with(".file"));
        let short = keys::QUERY_KEYS.map(|(name, _)| name.trim_start_matches(STREAMS));
        let others = short.into_iter().chain(keys::QUERY_ALIASES);
        let others = others.flat_map(|name| [name.to_owned(), format!("{STREAMS}{name}")]);
        let others = others.filter_map(|name| {
            let value = self.config.raw().get(&name).filter(|it| !it.trim().is_empty())?.clone();
            Some((name, value))
        });
        let value = |name: &str| Some((name.to_owned(), self.config.get(name)?.to_owned()));
        public.filter_map(|key| value(key.name)).chain(others).collect()
    }
}

/// The key that a variable sets. `_` is a dot, `__` an underscore and `___` a dash.
fn key_of(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("OTTLA_SQL_")?;
    // The variables of the scripts and the shell, and those that Kubernetes sets for a service.
    if ["BIN", "URL"].contains(&name) || name.starts_with("PORT") || name.starts_with("SERVICE_") {
        return None;
    }
    let key = name.to_lowercase().replace('_', ".").replace("...", "-").replace("..", "_");
    let own = format!("ottla.sql.{key}");
    Some(if keys::definition().key(&own).is_some() { own } else { key })
}

fn registry(config: &Config) -> Result<Registry, SettingsError> {
    const URL: &str = "ksql.schema.registry.url";
    if config.get(URL).is_none() {
        return Ok(Registry::default());
    }
    let converter_key =
        |(key, value): (String, String)| match key == "url" || key.starts_with("ssl.") {
            true => (format!("schema.registry.{key}"), value),
            false => (key, value),
        };
    let settings =
        with_prefix(config.raw(), "ksql.schema.registry.").into_iter().map(converter_key);
    Registry::new(settings.collect()).map_err(|error| SettingsError::Invalid {
        key: URL,
        reason: format!("or another ksql.schema.registry.* key is invalid: {error}"),
    })
}

fn workers(config: &Config) -> Result<Option<Arc<Workers>>, SettingsError> {
    let parse = |text: &str| {
        let url = url::Url::parse(text).ok().filter(|url| {
            matches!(url.scheme(), "http" | "https")
                && url.username().is_empty()
                && url.password().is_none()
        });
        url.ok_or_else(|| SettingsError::Invalid {
            key: CONNECT_URL,
            reason: "must list http:// or https:// URLs without a user or a password".into(),
        })
    };
    let urls = config.list(CONNECT_URL).into_iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    if urls.is_empty() {
        return Ok(None);
    }
    let mut keys = with_prefix(config.raw(), "ksql.connect.");
    keys.retain(|key, _| key.starts_with("ssl.truststore."));
    let trust = ClientSecurity::from_settings(&keys)?;
    keys.extend(shared::key_store(config, "ksql.connect."));
    let with_certificate = match urls.iter().any(|url| url.scheme() == "https") {
        true => ClientSecurity::from_settings(keys)?.with_optional_certificate()?,
        false => trust.clone(),
    };
    Ok(Some(Arc::new(Workers::new(&urls, &trust, &with_certificate)?)))
}

#[cfg(test)]
pub(crate) mod tests {
    //! Tests of the settings. None of them connects to a cluster.

    use super::*;

    pub(crate) const KEY: &str = "ottla.sql.secret.key=hunter2-0123456789abcdef0123456789";
    pub(crate) const LOGIN: [&str; 4] = [
        "security.protocol=SASL_PLAINTEXT",
        "sasl.mechanism=SCRAM-SHA-256",
        "sasl.username=sql",
        "sasl.password=hunter2",
    ];

    pub(crate) fn settings(entries: &[&str]) -> Result<Settings, SettingsError> {
        let overrides: Vec<_> = entries.iter().map(|entry| (*entry).to_owned()).collect();
        Settings::load(None, &BTreeMap::new(), &overrides)
    }

    #[test]
    fn everything_has_a_default_and_later_sources_win() {
        let defaults = settings(&[]).unwrap();
        assert_eq!(defaults.listeners[0].to_string(), "http://127.0.0.1:8088");
        assert_eq!(
            (defaults.service_id(), defaults.resources()),
            ("default_".into(), Resources::default())
        );
        assert!(!defaults.registry.is_configured() && defaults.warnings.is_empty());

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &file,
            "ksql.service.id=file\nstate.dir=/a\nottla.sql.threads=1\nlistener=x",
        )
        .unwrap();
        let variables = [("KSQL_SERVICE_ID", "variable"), ("THREADS", "2"), ("PORT", "tcp://a")];
        let variables =
            variables.map(|(name, value)| (format!("OTTLA_SQL_{name}"), value.to_owned()));
        let overrides = ["ottla.sql.threads=3".to_owned()];
        let loaded = Settings::load(Some(file.path()), &variables.into(), &overrides).unwrap();
        assert_eq!((&*loaded.service_id(), loaded.resources().threads), ("variable", 3));
        assert_eq!(loaded.config.get("ksql.streams.state.dir"), Some("/a"));
        assert_eq!(
            loaded.warnings,
            ["listener is unknown, and is ignored; did you mean listeners?"]
        );
    }

    #[test]
    fn an_empty_variable_lifts_no_protection() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "listeners.https.ssl.client.auth=required\nksql.service.id=a")
            .unwrap();
        for (name, value, is_accepted) in [
            ("LISTENERS_HTTPS_SSL_CLIENT_AUTH", "", false),
            ("SSL_ENDPOINT_IDENTIFICATION_ALGORITHM", "", false),
            ("SSL_ENDPOINT_IDENTIFICATION_ALGORITHM", "none", true),
            ("SSL_CIPHER_SUITES", "", true),
        ] {
            let variables = [(format!("OTTLA_SQL_{name}"), value.to_owned())];
            let error = Settings::load(Some(file.path()), &variables.into(), &[]).err();
            let is_emptied = matches!(error, Some(SettingsError::Emptied { .. }));
            assert_eq!(
                (error.is_none(), !is_emptied),
                (is_accepted, is_accepted),
                "{name}: {error:?}"
            );
        }
    }

    #[test]
    fn invalid_settings_are_named_and_secrets_are_never_shown() {
        for (entries, expected) in [
            (&LOGIN[..], "ottla.sql.secret.key must be set on a secured cluster"),
            (&["ottla.sql.secret.key=hunter2"], "must have at least 32 characters"),
            (&["ksql.service.id=../a"], "configuration ksql.service.id"),
            (&["authentication.method=BASIC"], "authentication.method is not supported"),
            (&["ssl.client.authentication=REQUIRED"], "use listeners.https.ssl.client.auth"),
            (&["ksql.streams.security.protocol=SSL"], "remove the prefix"),
            (&["state.dir=/a", "ksql.streams.state.dir=/b"], "and state.dir differ"),
            (
                &["ksql.schema.registry.url=http://a:hunter2@127.0.0.1"],
                "may not contain credentials",
            ),
            (&["ksql.connect.url=http://a:hunter2@127.0.0.1"], "without a user or a password"),
        ] {
            let message = settings(entries).err().unwrap().to_string();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
        let more = [
            KEY,
            "ksql.schema.registry.url=http://127.0.0.1:1",
            "ksql.schema.registry.basic.auth.user.info=a:hunter2",
            "unknown=hunter2",
            "commit.interval.ms=7",
        ];
        let loaded = settings(&[&LOGIN[..], &more].concat()).unwrap();
        let properties = loaded.properties();
        assert!(
            !format!("{properties:?} {:?} {:?}", loaded.registry, loaded.warnings)
                .contains("hunter2")
        );
        assert_eq!(
            (&*properties["commit.interval.ms"], &*properties["ksql.service.id"]),
            ("7", "default_")
        );
    }

    #[test]
    fn the_manual_lists_every_key() {
        let manual = std::fs::read_to_string(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../docs/sql/overview.md"
        ))
        .unwrap();
        for key in keys::definition().keys {
            let name = key.name.trim_end_matches(".file");
            let row = manual.lines().find(|line| line.starts_with(&format!("| `{name}` |")));
            let default = key.default.map_or_else(String::new, |default| format!("`{default}`"));
            assert!(row.is_some_and(|row| row.contains(&default)), "{name} {default}");
        }
    }
}
