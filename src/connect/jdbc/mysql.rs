//! `jdbc:mysql:` and `jdbc:mariadb:` URLs with their drivers' parameters, and sessions on them.

use std::{collections::BTreeMap, time::Duration};

use ottla_connect_api::{Error, Key, KeyType, Result, Sandbox};
use ottla_connect_database::mysql::{self, Client, Settings, SslMode};
use ottla_core::security::Secret;
use reqwest::Url;
use tokio::sync::Mutex;

use super::{
    connection::{decode, unsupported_parameter},
    session::{Fault, TextRow},
};

/// The parameters that have an effect. Each is valid in the URL, and as this key.
pub(super) const PARAMETERS: [Key; 17] = {
    use KeyType::{Boolean, Password, String};
    [
        Key::new("connection.sslMode", String, "TLS mode. The default is PREFERRED."),
        Key::new("connection.useSSL", Boolean, "If false, the default sslMode is DISABLED."),
        Key::new("connection.requireSSL", Boolean, "Makes REQUIRED the default sslMode."),
        Key::new("connection.verifyServerCertificate", Boolean, "Makes VERIFY_CA the default."),
        Key::new("connection.trustServerCertificate", Boolean, "MariaDB's useSSL only encrypts."),
        Key::new("connection.serverSslCert", String, "File of the trusted CAs."),
        Key::new("connection.trustCertificateKeyStoreUrl", String, "The truststore's file: URL."),
        Key::new("connection.trustCertificateKeyStorePassword", Password, "Its password."),
        Key::new("connection.clientCertificateKeyStoreUrl", String, "The keystore's file: URL."),
        Key::new("connection.clientCertificateKeyStorePassword", Password, "Its password."),
        Key::new("connection.allowPublicKeyRetrieval", Boolean, "Trusts the server's RSA key."),
        Key::new("connection.createDatabaseIfNotExist", Boolean, "The sink creates the database."),
        Key::new("connection.sessionVariables", String, "Only foreign_key_checks=0 or 1."),
        Key::new("connection.tinyInt1isBit", Boolean, "Whether TINYINT(1) is read as a boolean."),
        Key::new("connection.yearIsDateType", Boolean, "Whether YEAR is read as a date."),
        Key::new("connection.zeroDateTimeBehavior", String, "EXCEPTION or CONVERT_TO_NULL."),
        Key::new("connection.serverTimezone", String, "Has no effect. Set the connector's zone."),
    ]
};

/// Parameters that tune a driver, or concern encodings and zones, which every session pins.
const IGNORED: &str = "allowMultiQueries autoReconnect autoReconnectForPools cachePrepStmts \
    cacheResultSetMetadata cacheServerConfiguration characterEncoding characterSetResults \
    clientCertificateKeyStoreType connectionAttributes connectionTimeZone defaultFetchSize \
    elideSetAutoCommits failOverReadOnly forceConnectionTimeZoneToSession initialTimeout \
    interactiveClient maintainTimeStats maxAllowedPacket maxReconnects \
    netTimeoutForStreamingResults nullCatalogMeansCurrent nullDatabaseMeansCurrent \
    permitMysqlScheme prepStmtCacheSize prepStmtCacheSqlLimit rewriteBatchedStatements \
    serverTimezone socketTimeout tcpKeepAlive tcpNoDelay trustCertificateKeyStoreType \
    useAffectedRows useBulkStmts useCompression useCursorFetch useInformationSchema \
    useJDBCCompliantTimezoneShift useLegacyDatetimeCode useLocalSessionState \
    useOldAliasMetadataBehavior useServerPrepStmts useTimezone useUnicode";

/// Sessions use TLS 1.2 or 1.3, so these are ignored only if they allow the older one.
const TLS_VERSIONS: [&str; 2] = ["enabledTLSProtocols", "tlsVersions"];

/// Parameters that affect security or data, with the value that changes nothing.
const UNSUPPORTED: [(&str, &str); 5] = [
    ("allowLoadLocalInfile", "false"),
    ("allowLocalInfile", "false"),
    ("autoDeserialize", "false"),
    ("jdbcCompliantTruncation", "true"),
    ("sendFractionalSeconds", "true"),
];

#[derive(Debug, Clone)]
pub(super) struct Database {
    pub(super) settings: Settings,
    /// `tinyInt1isBit`, if it is set.
    pub(super) reads_booleans: Option<bool>,
    pub(super) reads_years_as_dates: bool,
    pub(super) reads_zero_dates_as_null: bool,
    pub(super) is_created: bool,
    checks_foreign_keys: Option<bool>,
}

/// Parameters by their names in lower case.
struct Parameters(BTreeMap<String, String>);

impl Parameters {
    fn text(&self, name: &str) -> Option<&str> {
        self.0.get(&name.to_ascii_lowercase()).map(String::as_str).filter(|it| !it.is_empty())
    }

    fn flag(&self, name: &str) -> Result<Option<bool>, String> {
        match self.text(name).map(str::to_ascii_lowercase).as_deref() {
            None => Ok(None),
            Some("true" | "yes" | "1") => Ok(Some(true)),
            Some("false" | "no" | "0") => Ok(Some(false)),
            Some(_) => Err(format!("{name} must be true or false")),
        }
    }

    fn file(&self, name: &str) -> Option<String> {
        let text = self.text(name)?;
        Some(
            text.strip_prefix("file:")
                .map_or(text.to_owned(), |path| decode(path.strip_prefix("//").unwrap_or(path))),
        )
    }

    fn ssl_mode(&self, is_mariadb: bool) -> Result<SslMode, String> {
        if let Some(mode) = self.text("sslMode") {
            return mysql::ssl_mode(mode).map_err(|error| error.to_string());
        }
        let is_on = |name| self.flag(name).map(|flag| flag == Some(true));
        Ok(match self.flag("useSSL")? {
            Some(false) => SslMode::Disable,
            Some(true) if is_mariadb && is_on("trustServerCertificate")? => SslMode::Require,
            Some(true) if is_mariadb => SslMode::VerifyFull,
            _ if is_on("verifyServerCertificate")? => SslMode::VerifyCa,
            _ if is_on("requireSSL")? => SslMode::Require,
            _ => SslMode::Prefer,
        })
    }
}

pub(super) fn is_ignored(name: &str) -> bool {
    IGNORED.split(' ').chain(TLS_VERSIONS).any(|ignored| ignored.eq_ignore_ascii_case(name))
}

/// Rejects unknown parameters too, because a misspelled `sslMode` would disable verification.
fn check_parameter(name: &str, value: &str) -> Result<(), String> {
    let is = |other: &str| other.trim_start_matches("connection.").eq_ignore_ascii_case(name);
    let is_known = ["user", "password", "connectTimeout"].into_iter().any(is)
        || PARAMETERS.iter().any(|key| is(key.name))
        || is_ignored(name) && (value.contains("TLSv1.2") || !TLS_VERSIONS.into_iter().any(is))
        || UNSUPPORTED.iter().any(|(it, harmless)| is(it) && harmless.eq_ignore_ascii_case(value));
    if is_known { Ok(()) } else { Err(unsupported_parameter(name, value)) }
}

impl Database {
    /// Later parameters override earlier ones. The user is empty if nothing names one.
    pub(super) fn new(url: &Url, given: Vec<(String, String)>) -> Result<Self, String> {
        let user_info = [("user", Some(url.username())), ("password", url.password())];
        let user_info = user_info.into_iter().filter_map(|(name, text)| {
            let text = text.filter(|text| !text.is_empty())?;
            Some((name.to_owned(), decode(&text.replace('+', "%2B"))))
        });
        let mut parameters = Parameters(BTreeMap::new());
        for (name, value) in given.into_iter().chain(user_info) {
            check_parameter(&name, &value)?;
            parameters.0.insert(name.to_ascii_lowercase(), value);
        }
        let secret = |name| parameters.text(name).map(Secret::new);
        let host = url.host_str().filter(|host| !host.is_empty()).unwrap_or("localhost");
        let user = parameters.text("user").unwrap_or_default();
        let mut settings = Settings {
            password: secret("password"),
            database: Some(decode(url.path().trim_start_matches('/'))).filter(|it| !it.is_empty()),
            ssl_mode: parameters.ssl_mode(url.scheme() == "mariadb")?,
            truststore: (parameters.file("trustCertificateKeyStoreUrl"))
                .or_else(|| parameters.file("serverSslCert")),
            truststore_password: secret("trustCertificateKeyStorePassword"),
            keystore: parameters.file("clientCertificateKeyStoreUrl"),
            keystore_password: secret("clientCertificateKeyStorePassword"),
            allow_public_key_retrieval: parameters.flag("allowPublicKeyRetrieval")? == Some(true),
            ..Settings::new(host, url.port().unwrap_or(3306), user)
        };
        match parameters.text("connectTimeout").map(str::parse::<u32>) {
            None | Some(Ok(0)) => {}
            Some(Ok(millis)) => settings.connect_timeout = Duration::from_millis(millis.into()),
            Some(Err(_)) => return Err("connectTimeout must be a number of milliseconds".into()),
        }
        let plain =
            |name| Some(parameters.text(name)?.to_ascii_lowercase().replace(['_', ' '], ""));
        Ok(Self {
            settings,
            reads_booleans: parameters.flag("tinyInt1isBit")?,
            reads_years_as_dates: parameters.flag("yearIsDateType")?.unwrap_or(true),
            reads_zero_dates_as_null: match plain("zeroDateTimeBehavior").as_deref() {
                None | Some("exception") => false,
                Some("converttonull") => true,
                _ => return Err("zeroDateTimeBehavior must be EXCEPTION or CONVERT_TO_NULL".into()),
            },
            is_created: parameters.flag("createDatabaseIfNotExist")? == Some(true),
            checks_foreign_keys: match plain("sessionVariables").as_deref() {
                None => None,
                Some("foreignkeychecks=0" | "foreignkeychecks=off") => Some(false),
                Some("foreignkeychecks=1" | "foreignkeychecks=on") => Some(true),
                _ => return Err("sessionVariables may only set foreign_key_checks".into()),
            },
        })
    }

    /// Runs `createDatabaseIfNotExist`.
    pub(super) async fn create(&self, sandbox: &Sandbox) -> Result<()> {
        let Some(name) = self.settings.database.as_ref().filter(|_| self.is_created) else {
            return Ok(());
        };
        let sql = format!("CREATE DATABASE IF NOT EXISTS {}", mysql::quote_identifier(name)?);
        let settings = Settings { database: None, ..self.settings.clone() };
        let result = mysql::connect(&settings, sandbox).await?.execute(&sql).await;
        result.map(drop).map_err(|failure| failure.context("cannot create the database"))
    }

    pub(super) async fn configure(&self, mut client: Client, sandbox: &Sandbox) -> Result<Session> {
        // A zero stays a zero in an AUTO_INCREMENT column. A task may be idle or paused for long.
        let mut sql =
            "SET sql_mode = CONCAT(@@sql_mode, ',NO_AUTO_VALUE_ON_ZERO'), sql_notes = 1, \
            sql_safe_updates = 0, lock_wait_timeout = 60, wait_timeout = 604800, \
            net_write_timeout = 86400"
                .to_owned();
        if let Some(checks) = self.checks_foreign_keys {
            sql += &format!(", foreign_key_checks = {}", u8::from(checks));
        }
        client.execute(&sql).await?;
        let facts = "SELECT @@max_allowed_packet, @@foreign_key_checks, @@binlog_format";
        let facts = client.query(facts).await?.pop();
        let facts = facts.ok_or_else(|| Error::fatal("the server reports no settings"))?;
        // A statement-based binlog rejects writes at this level.
        if facts.text(2) != Some("STATEMENT") {
            client.execute("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED").await?;
        }
        Ok(Session {
            server: client.server().clone(),
            client: Mutex::new(client),
            max_packet_bytes: facts.parse(0).unwrap_or(usize::MAX),
            checks_foreign_keys: facts.text(1) != Some("0"),
            settings: self.settings.clone(),
            sandbox: sandbox.clone(),
        })
    }
}

pub(super) struct Session {
    pub(super) client: Mutex<Client>,
    pub(super) server: mysql::Server,
    pub(super) max_packet_bytes: usize,
    /// The session's setting, to which it returns after suspending the checks.
    pub(super) checks_foreign_keys: bool,
    settings: Settings,
    sandbox: Sandbox,
}

impl Session {
    pub(super) async fn query(&self, sql: &str) -> Result<Vec<TextRow>, Fault> {
        Ok(self.client.lock().await.query(sql).await?.iter().map(TextRow::from).collect())
    }

    /// Runs a definition in another session, because it would commit this one's transaction.
    pub(super) async fn define_aside(&self, sql: &str) -> Result<(), Fault> {
        mysql::connect(&self.settings, &self.sandbox).await?.execute(sql).await?;
        Ok(())
    }
}
