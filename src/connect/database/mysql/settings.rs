//! The settings of a connection, and the TLS configuration that follows from them.

use std::{fmt, sync::Arc, time::Duration};

use ottla_connect_api::{Error, Result, Sandbox};
use ottla_core::security::{Properties, Secret};
use rustls::ClientConfig;

use super::SslMode;
use crate::transport::{Verification, tls_config};

/// The modes of MySQL's driver, and then those of MariaDB's.
pub const SSL_MODES: &[&str] = &[
    "disabled",
    "preferred",
    "required",
    "verify_ca",
    "verify_identity",
    "disable",
    "trust",
    "verify-ca",
    "verify-full",
];

/// Parses one of [`SSL_MODES`], in any case.
pub fn ssl_mode(name: &str) -> Result<SslMode> {
    Ok(match name.to_ascii_lowercase().as_str() {
        "disabled" | "disable" => SslMode::Disable,
        "preferred" => SslMode::Prefer,
        "required" | "trust" => SslMode::Require,
        "verify_ca" | "verify-ca" => SslMode::VerifyCa,
        "verify_identity" | "verify-full" => SslMode::VerifyFull,
        _ => {
            return Err(Error::fatal(format!(
                "the SSL mode must be one of: {}",
                SSL_MODES.join(", ")
            )));
        }
    })
}

/// How to reach a server. Files are paths as configured; connecting checks them in the sandbox.
#[derive(Debug, Clone)]
pub struct Settings {
    pub host: String,
    pub port: u16,
    pub user: String,
    pub password: Option<Secret>,
    pub database: Option<String>,
    pub ssl_mode: SslMode,
    /// PEM, PKCS#12 or JKS. Without it, [`SslMode::VerifyFull`] trusts the system's CAs.
    pub truststore: Option<String>,
    pub truststore_password: Option<Secret>,
    /// The client's key and certificate.
    pub keystore: Option<String>,
    pub keystore_password: Option<Secret>,
    /// Whether, without TLS, the password may be encrypted with a key that the server presents.
    pub allow_public_key_retrieval: bool,
    /// The limit for reaching each address, and for the handshake.
    pub connect_timeout: Duration,
    /// The longest silence while the client waits for a packet.
    pub read_timeout: Option<Duration>,
}

impl Settings {
    /// Settings without a password, with [`SslMode::Prefer`] and a connect timeout of 10 seconds.
    pub fn new(host: &str, port: u16, user: &str) -> Self {
        Self {
            host: host.to_owned(),
            port,
            user: user.to_owned(),
            password: None,
            database: None,
            ssl_mode: SslMode::Prefer,
            truststore: None,
            truststore_password: None,
            keystore: None,
            keystore_password: None,
            allow_public_key_retrieval: true,
            connect_timeout: Duration::from_secs(10),
            read_timeout: None,
        }
    }

    pub(super) fn tls(&self, sandbox: &Sandbox) -> Result<Option<Arc<ClientConfig>>> {
        let verification = match self.ssl_mode {
            SslMode::Disable => return Ok(None),
            SslMode::Allow | SslMode::Prefer | SslMode::Require => Verification::Nothing,
            // Anyone can get a certificate from a public CA, so only the name check would protect.
            SslMode::VerifyCa if self.truststore.is_none() => {
                return Err(Error::fatal(
                    "the SSL mode verify_ca needs a truststore; set one, or use verify_identity \
                     to trust the system's CAs",
                ));
            }
            SslMode::VerifyCa => Verification::Chain,
            SslMode::VerifyFull => Verification::ChainAndName,
        };
        let mut properties = Properties::default();
        for (store, file, password) in [
            ("truststore", &self.truststore, &self.truststore_password),
            ("keystore", &self.keystore, &self.keystore_password),
        ] {
            let Some(file) = file else { continue };
            let path = sandbox.file(file)?.to_string_lossy().into_owned();
            properties.insert(format!("ssl.{store}.location"), path);
            if let Some(password) = password {
                properties.insert(format!("ssl.{store}.password"), password.expose());
            }
        }
        let config = tls_config(properties, verification);
        config.map(Some).map_err(|error| error.context("cannot load the truststore or keystore"))
    }
}

/// Names the server in a message.
impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MySQL server at {}:{}", self.host, self.port)
    }
}
