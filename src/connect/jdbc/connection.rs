//! The `connection.*` keys, and sessions opened with them.

use std::{collections::BTreeMap, fmt, time::Duration};

use ottla_connect_api::{
    Config, ConfigDef, Error, Importance, Key, KeyType, Problem, Result, Sandbox, Validation,
};
use ottla_connect_database::{
    postgres::{self, Settings, SslMode, classify},
    transport::{ConnectCause, ConnectFailure},
};
use ottla_core::security::Secret;
use reqwest::Url;
use tokio_postgres::types::Type;

use super::{
    mysql,
    session::{Dialect, Session},
};

pub(super) const URL: &str = "connection.url";
const PASSWORD: &str = "connection.password";

/// The limit for validating a config or listing tables.
pub(super) const CATALOG_TIMEOUT: Duration = Duration::from_secs(30);

/// The parameters of PostgreSQL's driver. Each is valid in the URL, and as this key.
const PARAMETERS: [Key; 10] = [
    Key::new("connection.ssl", KeyType::Boolean, "Makes verify-full the default sslmode."),
    Key::new("connection.sslmode", KeyType::String, "TLS mode. The default is prefer.")
        .choices(SslMode::NAMES),
    Key::new("connection.sslrootcert", KeyType::String, "File of the trusted CAs."),
    Key::new("connection.sslcert", KeyType::String, "File of the client certificate."),
    Key::new("connection.sslkey", KeyType::String, "File of the client key."),
    Key::new("connection.sslpassword", KeyType::Password, "Password of the client key."),
    Key::new("connection.currentSchema", KeyType::String, "The session's search_path."),
    Key::new("connection.ApplicationName", KeyType::String, "The name in pg_stat_activity."),
    Key::new("connection.connectTimeout", KeyType::Int, "In seconds; for MySQL, milliseconds."),
    Key::new("connection.loginTimeout", KeyType::Int, "Replaces connectTimeout if it is longer."),
];

const TUNING: &[&str] = &[
    "connection.assumeMinServerVersion",
    "connection.attempts",
    "connection.autosave",
    "connection.backoff.ms",
    "connection.binaryTransfer",
    "connection.defaultRowFetchSize",
    "connection.loggerLevel",
    "connection.logServerErrorDetail",
    "connection.preferQueryMode",
    "connection.preparedStatementCacheQueries",
    "connection.preparedStatementCacheSizeMiB",
    "connection.prepareThreshold",
    "connection.reWriteBatchedInserts",
    "connection.socketTimeout",
    "connection.stringtype",
    "connection.tcpKeepAlive",
    "connection.tcpNoDelay",
];

/// Parameters that affect security or data, with the values that change nothing.
const UNSUPPORTED: &[(&str, &[&str])] = &[
    ("connection.authenticationPluginClassName", &[]),
    ("connection.channelBinding", &["disable", "prefer"]),
    ("connection.gssEncMode", &["disable", "allow", "prefer"]),
    ("connection.jaasApplicationName", &[]),
    ("connection.kerberosServerName", &[]),
    ("connection.options", &[]),
    ("connection.readOnly", &["false"]),
    ("connection.requireAuth", &[]),
    ("connection.socketFactory", &[]),
    ("connection.sslfactory", &["org.postgresql.ssl.LibPQFactory"]),
    ("connection.sslhostnameverifier", &[]),
    ("connection.sslNegotiation", &["postgres"]),
    ("connection.sslpasswordcallback", &[]),
    ("connection.targetServerType", &["any"]),
];

/// The connection's keys. The connectors differ in the name of the user's key.
pub(super) fn definition(user_key: &'static str) -> ConfigDef {
    let main = [
        Key::new(URL, KeyType::String, "jdbc:postgresql://host:port/database, or jdbc:mysql://…")
            .required(),
        Key::new(user_key, KeyType::String, "The database user.").importance(Importance::High),
        Key::new(PASSWORD, KeyType::Password, "The user's password.").importance(Importance::High),
    ];
    let definition = ConfigDef::default()
        .group("Connection", main)
        .group("Driver", PARAMETERS)
        .group("MySQL driver", mysql::PARAMETERS)
        .tuning(TUNING)
        .unsupported(
            "dialect.name",
            &["PostgreSqlDatabaseDialect", "MySqlDatabaseDialect"],
            "only PostgreSQL, MySQL and MariaDB work",
        )
        .unsupported(
            "jdbc.credentials.provider.*",
            &["io.confluent.connect.jdbc.util.DefaultJdbcCredentialsProvider"],
            "set connection.password, which may refer to a config provider",
        );
    UNSUPPORTED.iter().fold(definition, |definition, (key, harmless)| {
        definition.unsupported(key, harmless, "remove it")
    })
}

/// A database to open sessions on.
#[derive(Debug, Clone)]
pub(super) enum Database {
    Postgres { settings: Settings, search_path: Option<String> },
    MySql(mysql::Database),
}

fn invalid(reason: &str) -> Problem {
    Problem::new(URL, format!("{URL} is invalid: {reason}"))
}

/// The parameters that the keys `names` set.
fn from_keys(
    config: &Config,
    names: impl IntoIterator<Item = &'static str>,
) -> Vec<(String, String)> {
    let parameter = |key: &str| {
        let name = key.trim_start_matches("connection.").replace("username", "user");
        let value = match name.to_ascii_lowercase().ends_with("password") {
            true => config.secret(key)?.expose().to_owned(),
            false => config.get(key)?.to_owned(),
        };
        Some((name, value))
    };
    names.into_iter().filter_map(parameter).collect()
}

/// Adds a warning for each parameter that has no effect on the URL's database.
pub(super) fn review(config: &Config, errors: Vec<Problem>) -> Validation {
    let ignored = |key: &str, name: &str| {
        let is_zone = name.to_ascii_lowercase().ends_with("timezone");
        let advice = if is_zone { "; set the connector's zone, such as db.timezone" } else { "" };
        Problem::new(key, format!("{name} has no effect in Ottla, and is ignored{advice}"))
    };
    let mut warnings = Vec::new();
    if let Ok(url) = parse_url(config.text(URL)) {
        let is_mysql = url.scheme() != "postgresql";
        for (name, _) in from_keys(config, mysql::PARAMETERS.map(|key| key.name)) {
            let key = format!("connection.{name}");
            warnings.extend((!is_mysql || mysql::is_ignored(&name)).then(|| ignored(&key, &key)));
        }
        for (name, _) in url.query_pairs().filter(|(name, _)| is_mysql && mysql::is_ignored(name)) {
            warnings.push(ignored(URL, &format!("the parameter {name}")));
        }
    }
    Validation { errors, warnings }
}

impl Database {
    /// Reads the keys. As in the JDBC drivers, a parameter in the URL overrides its key. No message
    /// quotes the URL, which may contain a password.
    pub(super) fn new(config: &Config, user_key: &'static str) -> Result<Self, Problem> {
        let url = parse_url(config.text(URL)).map_err(invalid)?;
        let mut given = from_keys(
            config,
            PARAMETERS.map(|key| key.name).into_iter().chain([user_key, PASSWORD]),
        );
        let database = if url.scheme() == "postgresql" {
            for (name, value) in url.query_pairs() {
                check_parameter(&name, &value).map_err(|reason| invalid(&reason))?;
            }
            Self::postgres(
                &url,
                &given.into_iter().chain(url.query_pairs().into_owned()).collect(),
            )?
        } else {
            given.extend(from_keys(config, mysql::PARAMETERS.map(|key| key.name)));
            given.extend(url.query_pairs().into_owned());
            Self::MySql(mysql::Database::new(&url, given).map_err(|reason| invalid(&reason))?)
        };
        if database.user().is_empty() {
            return Err(Problem::new(user_key, format!("set {user_key}")));
        }
        Ok(database)
    }

    fn postgres(url: &Url, parameters: &BTreeMap<String, String>) -> Result<Self, Problem> {
        let text = |name: &str| parameters.get(name).filter(|value| !value.is_empty()).cloned();

        let user = text("user").unwrap_or_default();
        let path = url.path().trim_start_matches('/');
        let database = if path.is_empty() { user.clone() } else { decode(path) };
        let host = url.host_str().unwrap_or("localhost");
        let mut settings = Settings::new(host, url.port().unwrap_or(5432), &database, &user);
        let wants_ssl = parameters.get("ssl").is_some_and(|on| !on.eq_ignore_ascii_case("false"));
        settings.ssl_mode = match text("sslmode") {
            Some(mode) => mode.parse().map_err(|error: Error| invalid(&error.to_string()))?,
            None if wants_ssl => SslMode::VerifyFull,
            None => SslMode::Prefer,
        };
        settings.password = text("password").map(Secret::new);
        settings.root_certificate = text("sslrootcert");
        settings.client_certificate = text("sslcert");
        settings.client_key = text("sslkey");
        settings.client_key_password = text("sslpassword").map(Secret::new);
        settings.application_name = text("ApplicationName").unwrap_or(settings.application_name);
        let seconds = |name| text(name)?.parse::<u16>().ok().filter(|seconds| *seconds > 0);
        if let Some(seconds) = seconds("connectTimeout").max(seconds("loginTimeout")) {
            settings.connect_timeout = Duration::from_secs(seconds.into());
        }
        Ok(Self::Postgres { settings, search_path: text("currentSchema") })
    }

    pub(super) const fn dialect(&self) -> Dialect {
        match self {
            Self::Postgres { .. } => Dialect::Postgres,
            Self::MySql(_) => Dialect::MySql,
        }
    }

    pub(super) fn user(&self) -> &str {
        match self {
            Self::Postgres { settings, .. } => &settings.user,
            Self::MySql(database) => &database.settings.user,
        }
    }

    /// Empty if a MySQL URL names no database.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Postgres { settings, .. } => &settings.database,
            Self::MySql(database) => database.settings.database.as_deref().unwrap_or_default(),
        }
    }

    /// What decides the table that an unqualified name denotes.
    pub(super) fn search_path(&self) -> &str {
        match self {
            Self::Postgres { search_path, .. } => search_path.as_deref().unwrap_or_default(),
            Self::MySql(_) => self.name(),
        }
    }

    /// Opens a session. One on PostgreSQL gets the additional `settings`.
    pub(super) async fn connect(
        &self,
        sandbox: &Sandbox,
        settings: &[(&str, &str)],
    ) -> Result<Session, ConnectFailure> {
        let (server, search_path) = match self {
            Self::Postgres { settings, search_path } => (settings, search_path),
            Self::MySql(database) => {
                let client =
                    ottla_connect_database::mysql::try_connect(&database.settings, sandbox).await?;
                let session =
                    within(database.settings.connect_timeout, database.configure(client, sandbox));
                let failed = |error| not_data(error).context("cannot configure the session");
                return Ok(Session::MySql(Box::new(session.await.map_err(failed)?)));
            }
        };
        // The keepalives make the server release the locks of a worker whose host has vanished.
        let common = [
            ("lock_timeout", "60s"),
            ("tcp_keepalives_idle", "30"),
            ("tcp_keepalives_interval", "10"),
            ("tcp_keepalives_count", "3"),
        ];
        let search_path = search_path.as_deref().map(|path| ("search_path", path));
        let (names, values): (Vec<_>, Vec<_>) =
            common.into_iter().chain(search_path).chain(settings.iter().copied()).unzip();
        let client = postgres::try_connect(server, sandbox).await?;
        let configure = async {
            let sql = "SELECT set_config(name, value, false) FROM unnest($1, $2) s(name, value)";
            let parameters = [(&names as _, Type::TEXT_ARRAY), (&values as _, Type::TEXT_ARRAY)];
            let result = client.execute_typed(sql, &parameters).await;
            result.map_err(|error| classify(&error).context("cannot configure the session"))
        };
        within(server.connect_timeout, configure).await.map_err(not_data)?;
        Ok(Session::Postgres(client))
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Postgres { settings, .. } => settings.fmt(f),
            Self::MySql(database) => database.settings.fmt(f),
        }
    }
}

fn parse_url(text: &str) -> Result<Url, &'static str> {
    const FORM: &str =
        "expected jdbc:postgresql://host:port/database, or the same with mysql or mariadb";
    let (scheme, rest) = (text.strip_prefix("jdbc:").and_then(|rest| rest.split_once(':')))
        .filter(|(scheme, _)| ["postgresql", "mysql", "mariadb"].contains(scheme))
        .ok_or(FORM)?;
    let is_postgres = scheme == "postgresql";
    // The drivers give `#` no meaning.
    let rest = rest.replace('#', "%23");
    let authority = rest.strip_prefix("//").and_then(|rest| rest.split(['/', '?']).next());
    let url = match authority {
        Some(hosts) if is_postgres && hosts.contains('@') => {
            return Err("set the user and the password with their own keys");
        }
        Some(hosts) if hosts.rsplit('@').take(1).any(|hosts| hosts.contains(',')) => {
            return Err("it must name exactly one host");
        }
        Some(_) => format!("{scheme}:{rest}"),
        None if is_postgres => format!("postgresql://localhost/{}", rest.trim_start_matches('/')),
        None => return Err(FORM),
    };
    Url::parse(&url).map_err(|_| FORM)
}

/// Rejects unknown parameters too, because a misspelled `sslmode` would disable verification.
fn check_parameter(name: &str, value: &str) -> Result<(), String> {
    let key = format!("connection.{name}");
    let is_harmless = |(other, harmless): &(&str, &[&str])| {
        *other == key && harmless.iter().any(|one| one.eq_ignore_ascii_case(value))
    };
    if ["user", "password"].contains(&name)
        || PARAMETERS.iter().any(|known| known.name == key)
        || TUNING.contains(&key.as_str())
        || UNSUPPORTED.iter().any(is_harmless)
    {
        return Ok(());
    }
    Err(unsupported_parameter(name, value))
}

pub(super) fn unsupported_parameter(name: &str, value: &str) -> String {
    // Text without a value may be the rest of a password that contains `&`.
    let shown = if value.is_empty() { "without a value" } else { name };
    format!("the parameter {shown} is not supported; remove it")
}

/// Decodes percent escapes.
pub(super) fn decode(text: &str) -> String {
    let url = Url::parse(&format!("x:?x={}", text.replace('&', "%26"))).ok();
    url.and_then(|url| Some(url.query_pairs().next()?.1.into_owned())).unwrap_or_default()
}

/// Gives an operation a deadline. After a timeout, its session must be dropped.
pub(super) async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| {
        Err(Error::retriable(format!("the database did not respond within {} s", limit.as_secs())))
    })
}

/// For a failure that skipping one record does not resolve.
pub(super) fn not_data(error: Error) -> Error {
    match error {
        Error::Data(message) => Error::Fatal(message),
        error => error,
    }
}

/// Attributes a failure to connect to the key that most likely causes it.
pub(super) fn problem(failure: impl Into<ConnectFailure>) -> Problem {
    let ConnectFailure { error, cause } = failure.into();
    Problem::new(if cause == ConnectCause::Password { PASSWORD } else { URL }, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<Database, Problem> {
        let raw = [(URL, url), ("connection.user", "app"), (PASSWORD, " key ")];
        let raw = raw.map(|(key, value)| (key.to_owned(), value.to_owned()));
        Database::new(&definition("connection.user").parse(raw.into()).unwrap(), "connection.user")
    }

    #[test]
    fn urls_are_parsed() {
        let url = "jdbc:postgresql://[::1]:6432/my%20db?ssl=true&password=a%26#b&currentSchema=s";
        let Ok(Database::Postgres { settings, search_path }) = parse(url) else { panic!() };
        assert_eq!((&*settings.host, settings.port, &*settings.database), ("[::1]", 6432, "my db"));
        assert_eq!(settings.ssl_mode, SslMode::VerifyFull);
        assert_eq!(settings.password, Some(Secret::new("a&#b")));
        assert_eq!(search_path.as_deref(), Some("s"));

        let url = "jdbc:postgresql:shop?tcpKeepAlive=true";
        let Ok(Database::Postgres { settings, .. }) = parse(url) else { panic!() };
        assert_eq!(settings.to_string(), "PostgreSQL database 'shop' at localhost:5432");
        assert_eq!(settings.password, Some(Secret::new(" key ")));
    }

    #[test]
    fn mysql_urls_are_parsed() {
        let settings = |url: &str| match parse(url) {
            Ok(Database::MySql(database)) => database.settings,
            other => panic!("{other:?}"),
        };
        let found =
            settings("jdbc:mysql://u:p%40,+@h/my%20db?serverTimezone=UTC&connectTimeout=1500");
        assert_eq!(
            (&*found.user, found.port, found.database.as_deref()),
            ("u", 3306, Some("my db"))
        );
        assert_eq!(found.password, Some(Secret::new("p@,+")));
        assert_eq!(found.connect_timeout, Duration::from_millis(1500));
        for (url, mode) in [
            ("mysql://h", SslMode::Prefer),
            ("mysql://h/d?useSSL=false", SslMode::Disable),
            ("mysql://h/d?useSSL=true&requireSSL=true", SslMode::Require),
            ("mysql://h/d?verifyServerCertificate=true", SslMode::VerifyCa),
            ("mysql://h/d?useSSL=false&sslMode=VERIFY_IDENTITY", SslMode::VerifyFull),
            ("mariadb://h/d?useSsl=true", SslMode::VerifyFull),
            ("mariadb://h/d?sslMode=trust", SslMode::Require),
        ] {
            assert_eq!(settings(&format!("jdbc:{url}")).ssl_mode, mode, "{url}");
        }
    }

    #[test]
    fn unsupported_urls_are_rejected_without_their_password() {
        for url in [
            "jdbc:sqlite://h/d?password=hunter2",
            "jdbc:mysql:replication://h/d?password=hunter2",
            "jdbc:mysql://u:hunter2@a,b/d",
            "jdbc:mysql://h/d?password=a&hunter2",
            "jdbc:mysql://h/d?useSSL=hunter2",
            "jdbc:mysql://h/d?allowLoadLocalInfile=true",
            "jdbc:mysql://h/d?sessionVariables=sql_mode=''",
            "jdbc:postgresql://a,b/d?password=hunter2",
            "jdbc:postgresql://u:hunter2@h/d",
            "jdbc:postgresql://h:port/d?password=hunter2",
            "jdbc:postgresql://h/d?password=a&hunter2",
            "jdbc:postgresql://h/d?sslMode=verify-full",
            "jdbc:postgresql://h/d?sslmode=strict",
            "jdbc:postgresql://h/d?channelBinding=require",
            "jdbc:postgresql://h/d?socketFactory=x.Y",
        ] {
            assert!(!parse(url).unwrap_err().message.contains("hunter2"), "{url}");
        }
    }
}
