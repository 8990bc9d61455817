//! The settings of the web console. They come from the node's file only, so that no client can
//! enable the console or change where its users log in.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

use axum::http::Uri;

use super::http::is_enabled;
use crate::{
    config::{
        HttpListener, Layer, NodeConfig, Value, Violation, definition::definitions,
        host_name::canonical_host_name, listener::split_address,
    },
    security::{Properties, Secret},
    service::{ConsoleSettings, OidcSettings, UpstreamSettings},
    tls::FileValues,
};

const PREFIX: &str = "ottla.console.";

definitions! {
    DEFINITIONS:
    "ottla.console.enabled" as ENABLED: String =
        Some("auto"), OneOf(&["auto", "true", "false"]), High, ReadOnly,
        "Serve the web console on ottla.http.listener; auto enables it if that address is \
         loopback or the node has a secured listener";
    "ottla.console.allowed.hosts" as ALLOWED_HOSTS: List = Some(""), Any, Medium, ReadOnly,
        "Host names under which the console, and HTTP listeners on loopback, may be used, in \
         addition to the names of this node; * allows all";
    "ottla.console.session.idle.timeout.ms" as IDLE_TIMEOUT: Int =
        Some("1800000"), at_least(1000), Low, ReadOnly,
        "Time without user input after which a console session expires";
    "ottla.console.session.lifetime.ms" as LIFETIME: Int =
        Some("43200000"), at_least(1000), Low, ReadOnly,
        "Time after login at which a console session expires";
    "ottla.console.oidc.issuer" as ISSUER: String = None, Any, Medium, ReadOnly,
        "Issuer URL of the OpenID Connect provider at which users of the console can log in";
    "ottla.console.oidc.client.id" as CLIENT_ID: String = None, Any, Medium, ReadOnly,
        "Client ID of the console at its OpenID Connect provider";
    "ottla.console.oidc.client.secret" as CLIENT_SECRET: Password = None, Any, Medium, ReadOnly,
        "Client secret of the console at its OpenID Connect provider; unset for a public client";
    "ottla.console.oidc.scope" as SCOPE: String = Some("openid"), Any, Low, ReadOnly,
        "Scopes that the console requests from its OpenID Connect provider, separated by spaces";
    "ottla.console.oidc.ca.file" as CA_FILE: String = None, Any, Low, ReadOnly,
        "PEM file with the CA certificates of the console's OpenID Connect provider; defaults to \
         those of the system";
    "ottla.console.client.keystore.file" as KEY_STORE: String = None, Any, Low, ReadOnly,
        "PEM file with the key and client certificate that the console presents to Connect workers \
         and SQL servers, for users with a certificate; defaults to those of ottla.http.listener";
    "ottla.console.connect.urls" as CONNECT_URLS: List = Some(""), Any, Medium, ReadOnly,
        "REST URLs of the workers of one Connect cluster, which the console tries in order";
    "ottla.console.connect.ca.file" as CONNECT_CA_FILE: String = None, Any, Low, ReadOnly,
        "PEM file with the CA certificates of the Connect workers; defaults to those of the system";
    "ottla.console.sql.urls" as SQL_URLS: List = Some(""), Any, Medium, ReadOnly,
        "REST URLs of the servers of one SQL service, which the console tries in order";
    "ottla.console.sql.ca.file" as SQL_CA_FILE: String = None, Any, Low, ReadOnly,
        "PEM file with the CA certificates of the SQL servers; defaults to those of the system";
    "ottla.console.registry.urls" as REGISTRY_URLS: List = Some(""), Any, Medium, ReadOnly,
        "URLs of the servers of an external Schema Registry, with which the console decodes and \
         encodes records instead of this node's registry";
    "ottla.console.registry.ca.file" as REGISTRY_CA_FILE: String = None, Any, Low, ReadOnly,
        "PEM file with the CA certificates of the console's external Schema Registry; defaults to \
         those of the system";
    "ottla.console.registry.username" as REGISTRY_USERNAME: String = None, Any, Medium, ReadOnly,
        "User name or API key of the console at its external Schema Registry";
    "ottla.console.registry.password" as REGISTRY_PASSWORD: Password = None, Any, Medium, ReadOnly,
        "Password or API secret of the console at its external Schema Registry";
}

definitions! {
    TOPIC_DEFINITIONS:
    "ottla.masking.visible.fields": List = Some(""), List { may_be_empty: true }, Medium, ClusterWide,
        "Fields that the console shows to a user with only the masked right, such as \
         key,value.items[*].id,header.trace; it hides all others";
}

const OIDC_KEYS: [&str; 5] = [ISSUER, CLIENT_ID, CLIENT_SECRET, SCOPE, CA_FILE];
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];

/// The value of `ottla.console.enabled`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsoleMode {
    /// Enabled on a loopback listener and on a secured node.
    Auto,
    Enabled,
    Disabled,
}

impl NodeConfig {
    /// `ottla.console.enabled`. Without an operator listener the console is disabled.
    #[must_use]
    pub fn console_mode(&self) -> ConsoleMode {
        match self.console_text(ENABLED).as_deref() {
            _ if self.http_listener.is_none() => ConsoleMode::Disabled,
            Some("auto") => ConsoleMode::Auto,
            Some("true") => ConsoleMode::Enabled,
            _ => ConsoleMode::Disabled,
        }
    }

    /// The other `ottla.console.*` keys. With a wildcard listener, this may block on DNS.
    /// `tls_files` are the node's.
    #[must_use]
    pub fn console_settings(&self, tls_files: &FileValues) -> ConsoleSettings {
        let duration = |key| {
            let millis = self.console_value(key).as_ref().and_then(Value::as_integer);
            Duration::from_millis(millis.unwrap_or(0).unsigned_abs())
        };
        let upstream = |urls_key, ca_key| {
            let (key_store, key_store_files) = self.console_key_store(tls_files);
            let (urls, ca_file) = (self.console_urls(urls_key), self.console_text(ca_key));
            UpstreamSettings { urls, ca_file, key_store, key_store_files }
        };
        ConsoleSettings {
            allowed_hosts: self.http_host_names(),
            is_encrypted: is_enabled(&self.settings, HttpListener::OPERATOR.tls_key),
            session_idle_timeout: duration(IDLE_TIMEOUT),
            session_lifetime: duration(LIFETIME),
            oidc: self.console_oidc(),
            connect: upstream(CONNECT_URLS, CONNECT_CA_FILE),
            sql: upstream(SQL_URLS, SQL_CA_FILE),
        }
    }

    /// The node's own names, and those in `ottla.console.allowed.hosts`. May block on DNS.
    #[must_use]
    pub fn http_host_names(&self) -> Vec<String> {
        let mut hosts = Vec::from(LOOPBACK_HOSTS.map(str::to_owned));
        hosts.push(rustix::system::uname().nodename().to_string_lossy().into_owned());
        hosts.extend(self.http_listener.iter().map(|address| match address.host.as_str() {
            "" | "0.0.0.0" | "::" => canonical_host_name(),
            host => host.to_owned(),
        }));
        hosts.extend(self.registry_listener().map(|address| address.host));
        hosts.extend(self.advertised_listeners.iter().map(|listener| listener.host.clone()));
        hosts.push(self.cluster_advertised_listener.host.clone());
        hosts.extend(self.configured_console_hosts());
        let unique: BTreeSet<_> = hosts.iter().filter_map(|host| normalize_host(host)).collect();
        unique.into_iter().collect()
    }

    fn configured_console_hosts(&self) -> Vec<String> {
        self.console_value(ALLOWED_HOSTS).map(|value| value.as_list().to_vec()).unwrap_or_default()
    }

    fn console_oidc(&self) -> Option<OidcSettings> {
        Some(OidcSettings {
            issuer: self.console_text(ISSUER)?,
            client_id: self.console_text(CLIENT_ID)?,
            client_secret: self.console_text(CLIENT_SECRET).map(|text| Secret::new(text.as_str())),
            scope: self.console_text(SCOPE).unwrap_or_else(|| "openid".to_owned()),
            ca_file: self.console_text(CA_FILE),
        })
    }

    fn console_urls(&self, key: &str) -> Vec<String> {
        let urls = self.console_value(key);
        urls.iter().flat_map(Value::as_list).map(|url| url.trim_end_matches('/').into()).collect()
    }

    /// The console's own key store, otherwise that of the operator listener.
    fn console_key_store(&self, tls_files: &FileValues) -> (Properties, FileValues) {
        if let Some(path) = self.console_text(KEY_STORE) {
            return (
                Properties::from_iter([("ssl.keystore.location", path)]),
                FileValues::default(),
            );
        }
        let is_key_store =
            |key: &str| key.starts_with("ssl.keystore.") || key.starts_with("ssl.key.");
        let listener = HttpListener::OPERATOR;
        let properties = self.http_tls_properties(listener).ok().flatten().unwrap_or_default();
        let files = self.layers(&(), &()).listener_tls_files(listener.name, tls_files);
        (
            properties.iter().filter(|(key, _)| is_key_store(key)).collect(),
            files.select(|key| is_key_store(key).then_some(key)),
        )
    }

    fn console_value(&self, key: &str) -> Option<Value> {
        self.layers(&(), &()).find(key).value
    }

    /// An empty value counts as unset.
    fn console_text(&self, key: &str) -> Option<String> {
        self.console_value(key).map(|value| value.to_property()).filter(|text| !text.is_empty())
    }
}

/// The form of `host` in a Host header, in lower case and without a port. `None` if it is malformed.
fn normalize_host(host: &str) -> Option<String> {
    let host = host.to_ascii_lowercase();
    let as_ipv6 = |text: &str| {
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        bare.parse::<Ipv6Addr>().ok().map(|address| format!("[{address}]"))
    };
    as_ipv6(&host).or_else(|| {
        let name = split_address(&host).map_or_else(|| host.clone(), |(name, _)| name);
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        let is_name = !name.is_empty() && name.bytes().all(is_valid);
        if is_name || name == "*" { Some(name) } else { as_ipv6(&name) }
    })
}

/// Whether `text` is an HTTP or HTTPS URL without credentials, a query or a fragment.
fn is_upstream_url(text: &str) -> bool {
    let is_http = |url: Uri| {
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.host().is_some_and(|host| !host.is_empty())
    };
    !text.contains(['@', '?', '#']) && text.parse().is_ok_and(is_http)
}

/// Whether `name` is a key of the console that has no effect, because the file disables the console.
pub(in crate::config) fn is_unused(file: &dyn Layer, name: &str) -> bool {
    let is = |key, expected: &str| file.value(key).is_some_and(|text| text.trim() == expected);
    let is_disabled = is(ENABLED, "false");
    let has_no_listener = is(HttpListener::OPERATOR.address_key, "");
    match name {
        ENABLED => has_no_listener && !is_disabled,
        ALLOWED_HOSTS => false,
        _ => name.starts_with(PREFIX) && (is_disabled || has_no_listener),
    }
}

/// Rejects malformed host names and URLs, and incomplete registry or OIDC settings.
pub(in crate::config) fn check(config: &NodeConfig) -> Result<(), Violation> {
    let violation = |key, problem| Err(Violation::Console { key, problem });
    let hosts = config.configured_console_hosts();
    if let Some(host) = hosts.iter().find(|host| normalize_host(host).is_none()) {
        let problem = format!("{host:?} is not a host name, an IP address or *; correct it");
        return violation(ALLOWED_HOSTS, problem);
    }
    // The URL is not quoted, because it may contain a password.
    for (key, example) in
        [(CONNECT_URLS, "worker1:8083"), (SQL_URLS, "sql1:8088"), (REGISTRY_URLS, "registry1:8081")]
    {
        let urls = config.console_urls(key);
        if let Some(index) = urls.iter().position(|url| !is_upstream_url(url)) {
            let problem = format!(
                "entry {} must be a URL such as https://{example}, without credentials or a query",
                index + 1
            );
            return violation(key, problem);
        }
    }
    check_registry(config)?;
    let is_set = |key: &&str| config.settings.get(*key).is_some_and(|text| !text.trim().is_empty());
    let Some(present) = OIDC_KEYS.into_iter().find(is_set) else { return Ok(()) };
    if let Some(missing) = [ISSUER, CLIENT_ID].into_iter().find(|key| !is_set(key)) {
        return violation(missing, format!("must be set because {present} is set"));
    }
    let issuer = config.console_text(ISSUER).unwrap_or_default();
    let location = ["https://", "http://"].iter().find_map(|scheme| issuer.strip_prefix(scheme));
    if location.is_none_or(str::is_empty) {
        let problem = "must be the provider's URL, such as https://login.example.com/realms/main";
        return violation(ISSUER, problem.to_owned());
    }
    Ok(())
}

/// Rejects incomplete settings of the external registry, and a password that others could read.
fn check_registry(config: &NodeConfig) -> Result<(), Violation> {
    let violation = |key, problem| Err(Violation::Console { key, problem });
    let is_set = |key: &str| config.console_text(key).is_some();
    let urls = config.console_urls(REGISTRY_URLS);
    for (present, required, is_missing) in [
        (REGISTRY_CA_FILE, REGISTRY_URLS, urls.is_empty()),
        (REGISTRY_USERNAME, REGISTRY_URLS, urls.is_empty()),
        (REGISTRY_USERNAME, REGISTRY_PASSWORD, !is_set(REGISTRY_PASSWORD)),
        (REGISTRY_PASSWORD, REGISTRY_USERNAME, !is_set(REGISTRY_USERNAME)),
    ] {
        if is_missing && is_set(present) {
            return violation(required, format!("must be set because {present} is set"));
        }
    }
    if config.console_text(REGISTRY_USERNAME).is_some_and(|name| name.contains(':')) {
        let problem = format!("must not contain a colon; put the password in {REGISTRY_PASSWORD}");
        return violation(REGISTRY_USERNAME, problem);
    }
    let urls = urls.iter().filter_map(|url| url.parse::<Uri>().ok());
    for url in urls.filter(|url| url.scheme_str() != Some("https")) {
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_loopback =
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let key = if is_loopback || is_set(REGISTRY_CA_FILE) {
            REGISTRY_CA_FILE
        } else {
            REGISTRY_PASSWORD
        };
        if is_set(key) {
            return violation(REGISTRY_URLS, format!("{url} must use https because {key} is set"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::check_startup;

    fn config(lines: &str) -> NodeConfig {
        NodeConfig::from_toml(&format!("node.id = 1\n{lines}")).unwrap()
    }

    #[test]
    fn the_mode_is_auto_by_default_and_needs_a_listener() {
        for (lines, mode) in [
            ("", ConsoleMode::Auto),
            ("ottla.console.enabled = true", ConsoleMode::Enabled),
            ("ottla.console.enabled = false", ConsoleMode::Disabled),
            ("ottla.console.enabled = true\nottla.http.listener = ''", ConsoleMode::Disabled),
        ] {
            assert_eq!(config(lines).console_mode(), mode, "{lines}");
        }
        assert!(NodeConfig::from_toml("node.id = 1\nottla.console.enabled = 'on'").is_err());
    }

    #[test]
    fn configured_hosts_add_to_the_names_of_the_node() {
        let settings = config(
            "listeners = 'PLAINTEXT://Kafka.example.com:9092'\n\
             ottla.http.listener = '10.0.0.7:9644'\n\
             ottla.console.allowed.hosts = ['Proxy.example.com:443', 'fd00::1', '[fd00::2]:80']",
        )
        .console_settings(&FileValues::default());
        let own = ["kafka.example.com", "10.0.0.7"];
        let configured = ["proxy.example.com", "[fd00::1]", "[fd00::2]"];
        for host in LOOPBACK_HOSTS.into_iter().chain(own).chain(configured) {
            assert!(settings.allowed_hosts.contains(&host.to_owned()), "{host}: {settings:?}");
        }
        assert!(!settings.allowed_hosts.contains(&"*".to_owned()));
        assert_eq!(settings.session_idle_timeout.as_secs(), 30 * 60);
        assert_eq!(settings.session_lifetime.as_secs(), 12 * 60 * 60);
        assert!(settings.oidc.is_none() && !settings.is_encrypted);
    }

    #[test]
    fn malformed_hosts_and_incomplete_oidc_settings_stop_the_start() {
        for (lines, key) in [
            ("ottla.console.allowed.hosts = 'https://example.com'", ALLOWED_HOSTS),
            ("ottla.console.allowed.hosts = '*.example.com'", ALLOWED_HOSTS),
            ("ottla.console.connect.urls = 'worker:8083'", CONNECT_URLS),
            ("ottla.console.sql.urls = 'http://sql:8088/?a'", SQL_URLS),
            ("ottla.console.connect.urls = 'http://a:1,https://user:pass@b'", CONNECT_URLS),
            ("ottla.console.oidc.issuer = 'https://example.com'", CLIENT_ID),
            ("ottla.console.oidc.client.secret = 'hunter2'", ISSUER),
            ("[ottla.console.oidc]\nissuer = 'example.com'\nclient.id = 'a'", ISSUER),
        ] {
            let violations = check_startup(&config(lines));
            assert_eq!(violations.len(), 1, "{lines}");
            assert!(violations[0].to_string().starts_with(key), "{violations:?}");
        }
    }

    #[test]
    fn an_external_registry_needs_complete_settings_that_protect_its_password() {
        let login = "username = 'a'\npassword = 'hunter2'";
        for (urls, rest, key) in [
            ("http://r.invalid", "", None),
            ("https://r.invalid,http://[::1]:1,http://localhost:1", login, None),
            ("https://r.invalid,http://r.invalid", login, Some(REGISTRY_URLS)),
            ("https://a:hunter2@r.invalid", "", Some(REGISTRY_URLS)),
            ("http://localhost:1", "ca.file = '/ca.pem'", Some(REGISTRY_URLS)),
            ("", login, Some(REGISTRY_URLS)),
            ("https://r.invalid", "username = 'a'", Some(REGISTRY_PASSWORD)),
            ("https://r.invalid", "password = 'hunter2'", Some(REGISTRY_USERNAME)),
            ("https://r.invalid", "username = 'a:b'\npassword = 'c'", Some(REGISTRY_USERNAME)),
        ] {
            let config = config(&format!("[ottla.console.registry]\nurls = '{urls}'\n{rest}"));
            let message = check(&config).err().map(|it| it.to_string()).unwrap_or_default();
            let is_expected = key.map_or(message.is_empty(), |key| message.starts_with(key));
            assert!(is_expected && !message.contains("hunter2"), "{urls} {rest}: {message}");
        }
    }

    #[test]
    fn worker_urls_keep_their_order_and_path() {
        assert!(config("").console_settings(&FileValues::default()).connect.urls.is_empty());
        let config = config("ottla.console.connect.urls = 'https://b:8083/, http://[::1]/connect'");
        assert_eq!(check_startup(&config), []);
        let urls = config.console_settings(&FileValues::default()).connect.urls;
        assert_eq!(urls, ["https://b:8083", "http://[::1]/connect"]);
    }

    #[test]
    fn the_client_secret_is_resolved_and_never_printed() {
        let config = config(
            "[ottla.console.oidc]\nissuer = 'https://example.com'\nclient.id = 'ottla'\n\
             client.secret = 'hunter2'",
        );
        assert_eq!(check_startup(&config), []);
        let settings = config.console_settings(&FileValues::default());
        assert!(!format!("{config:?} {settings:?}").contains("hunter2"));
        assert_eq!(settings.oidc.unwrap().client_secret.unwrap().expose(), "hunter2");
    }

    #[test]
    fn the_keys_of_a_disabled_console_are_reported() {
        let lifetime = "ottla.console.session.lifetime.ms = 60000";
        assert_eq!(config(lifetime).warnings, []);
        let warnings = config(&format!("{lifetime}\nottla.console.enabled = false")).warnings;
        assert_eq!(warnings.iter().map(|one| &one.name).collect::<Vec<_>>(), [LIFETIME]);
    }
}
