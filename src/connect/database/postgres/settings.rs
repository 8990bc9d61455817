//! The settings of a connection.

use std::{fmt, str::FromStr, time::Duration};

use ottla_connect_api::{Config, Error, Result};
use ottla_core::security::Secret;

/// libpq's `sslmode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SslMode {
    Disable,
    /// Differs from libpq, which tries plaintext first: it acts as [`Self::Prefer`].
    Allow,
    /// TLS without verification if the server offers it, and plaintext otherwise.
    Prefer,
    /// TLS. As in libpq, the chain is verified if a root certificate is set.
    Require,
    VerifyCa,
    VerifyFull,
}

impl SslMode {
    /// The values that [`FromStr`] accepts.
    pub const NAMES: &[&str] =
        &["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];
}

impl FromStr for SslMode {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        Ok(match name.to_ascii_lowercase().as_str() {
            "disable" => Self::Disable,
            "allow" => Self::Allow,
            "prefer" => Self::Prefer,
            "require" => Self::Require,
            "verify-ca" => Self::VerifyCa,
            "verify-full" => Self::VerifyFull,
            _ => {
                let names = Self::NAMES.join(", ");
                return Err(Error::fatal(format!("sslmode must be one of: {names}")));
            }
        })
    }
}

/// How to reach a database. Files are paths as configured; connecting checks them in the sandbox.
#[derive(Debug, Clone)]
pub struct Settings {
    pub host: String,
    pub port: u16,
    pub database: String,
    pub user: String,
    pub password: Option<Secret>,
    pub ssl_mode: SslMode,
    /// PEM. Without it, [`SslMode::VerifyFull`] trusts the system's CAs.
    pub root_certificate: Option<String>,
    /// PEM.
    pub client_certificate: Option<String>,
    /// PEM, PKCS#8 in DER, or a PKCS#12 file that also holds the certificate.
    pub client_key: Option<String>,
    pub client_key_password: Option<Secret>,
    pub application_name: String,
    /// The limit for reaching each address, for the TLS handshake, and for authentication.
    pub connect_timeout: Duration,
}

impl Settings {
    /// Settings without a password, with [`SslMode::Prefer`] and a timeout of 10 seconds.
    #[must_use]
    pub fn new(host: &str, port: u16, database: &str, user: &str) -> Self {
        Self {
            host: host.to_owned(),
            port,
            database: database.to_owned(),
            user: user.to_owned(),
            password: None,
            ssl_mode: SslMode::Prefer,
            root_certificate: None,
            client_certificate: None,
            client_key: None,
            client_key_password: None,
            application_name: "ottla-connect".to_owned(),
            connect_timeout: Duration::from_secs(10),
        }
    }

    /// From the `database.*` keys of change data capture.
    pub fn of_capture(config: &Config) -> Result<Self> {
        let optional = |name| config.get(name).map(str::to_owned);
        Ok(Self {
            password: config.secret("database.password"),
            ssl_mode: config.text("database.sslmode").parse()?,
            root_certificate: optional("database.sslrootcert"),
            client_certificate: optional("database.sslcert"),
            client_key: optional("database.sslkey"),
            client_key_password: config.secret("database.sslpassword"),
            ..Self::new(
                config.text("database.hostname"),
                config.number("database.port").try_into().map_err(Error::fatal)?,
                config.text("database.dbname"),
                config.text("database.user"),
            )
        })
    }
}

/// Names the database in a message.
impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PostgreSQL database '{}' at {}:{}", self.database, self.host, self.port)
    }
}
