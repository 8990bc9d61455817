//! TLS for Kafka's protocol and for HTTP, configured by Kafka's `ssl.*` keys.
//!
//! The functions here read files, so they block. Traffic between nodes has its own certificates and
//! does not use this module.

mod certificate;
mod client_identity;
mod client_reload;
mod error;
mod file_values;
mod pkix;
mod principal;
mod stores;
#[cfg(test)]
mod tests;
mod trust;

use std::{path::PathBuf, sync::Arc};

use rustls::{
    ClientConfig, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion,
    client::Resumption,
    crypto::CryptoProvider,
    pki_types::CertificateDer,
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::SingleCertAndKey,
    version::{TLS12, TLS13},
};

use crate::security::Properties;
pub use certificate::{CertificateInfo, ReplacementError};
use client_identity::{ClientIdentities, IfAcceptable};
pub use client_reload::reloading_client_config;
pub use error::TlsError;
pub use file_values::{FileValues, Stamp};
pub use pkix::certificate_problem;
pub use principal::{MappingError, PrincipalMapper, distinguished_name};
pub use stores::inline_stores;
use trust::{ClientVerifier, ServerVerifier, Trust};

/// Kafka's own values of `ssl.engine.factory.class`. They do not change which peers are accepted.
const ENGINE_FACTORIES: [&str; 2] = [
    "org.apache.kafka.common.security.ssl.DefaultSslEngineFactory",
    "org.apache.kafka.common.security.ssl.CommonNameLoggingSslEngineFactory",
];

/// A server's configuration and the certificates in it.
#[derive(Debug, Clone)]
pub struct ServerTls {
    /// For the handshake.
    pub config: Arc<ServerConfig>,
    /// The server's certificate, then its issuers.
    pub chain: Vec<CertificateDer<'static>>,
    /// The CAs of client certificates. Empty if none are requested.
    pub trusted: Vec<CertificateDer<'static>>,
}

/// Builds a server's configuration.
///
/// # Errors
/// If a setting or a file is missing or invalid.
pub fn server_config(properties: &Properties) -> Result<ServerTls, TlsError> {
    check_engine(properties)?;
    let (provider, versions) = algorithms(properties)?;
    let identity = stores::identity(properties, &provider)?.ok_or(TlsError::NoKeyStore)?;
    let (verifier, trusted) = client_verifier(properties)?;
    let chain = identity.cert.clone();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    if !trusted.is_empty() {
        // A resumed session skips verification, so a client could outlive its certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(ServerTls { config: Arc::new(config), chain, trusted })
}

/// The one crypto provider of all TLS and QUIC connections.
#[must_use]
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but all other cryptography uses it"
)]
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Every reason why [`server_config`] or [`PrincipalMapper::new`] rejects these settings.
#[must_use]
pub fn server_problems(properties: &Properties) -> Vec<TlsError> {
    let identity = stores::identity(properties, &crypto_provider());
    let rules = properties.get(principal::RULES).unwrap_or_default();
    let problems = [
        check_engine(properties).err(),
        algorithms(properties).err(),
        identity.and_then(|found| found.ok_or(TlsError::NoKeyStore)).err(),
        client_verifier(properties).err(),
        PrincipalMapper::new(rules).err().map(TlsError::from),
    ];
    problems.into_iter().flatten().collect()
}

fn check_engine(properties: &Properties) -> Result<(), TlsError> {
    match properties.get("ssl.engine.factory.class") {
        Some(class) if !ENGINE_FACTORIES.contains(&class) => Err(TlsError::EngineFactory),
        _ => Ok(()),
    }
}

/// A server's verifier of clients, and the certificates that it trusts.
fn client_verifier(
    properties: &Properties,
) -> Result<(Arc<dyn ClientCertVerifier>, Vec<CertificateDer<'static>>), TlsError> {
    let client_auth = properties.get("ssl.client.auth").unwrap_or("none").to_ascii_lowercase();
    match client_auth.as_str() {
        "none" => Ok((WebPkiClientVerifier::no_client_auth(), Vec::new())),
        "required" | "requested" => {
            // Differs from Kafka, which then accepts every certificate of a public CA.
            let trusted = stores::trusted(properties)?.ok_or(TlsError::NoTrustStore)?;
            Ok((Arc::new(ClientVerifier::new(&trusted, client_auth == "required")?), trusted))
        }
        _ => Err(TlsError::ClientAuth),
    }
}

/// Builds a client's configuration. Without a trust store it trusts the system's CAs.
///
/// # Errors
/// If a setting or a file is invalid.
pub fn client_config(properties: &Properties) -> Result<Arc<ClientConfig>, TlsError> {
    ClientStores::load(properties)?.config(properties).map(Arc::new)
}

/// The same configuration, but it presents no certificate.
#[must_use]
pub fn without_certificate(config: &ClientConfig) -> ClientConfig {
    let mut config = config.clone();
    config.client_auth_cert_resolver = Arc::new(ClientIdentities(Vec::new()));
    // A resumed session keeps the certificate of its first handshake.
    config.resumption = Resumption::disabled();
    config
}

/// The same configuration, but it presents its certificate only if that is valid for a client, and
/// has an issuer that the server requests.
#[must_use]
pub fn with_optional_certificate(config: &ClientConfig) -> ClientConfig {
    let mut config = config.clone();
    config.client_auth_cert_resolver = Arc::new(IfAcceptable(config.client_auth_cert_resolver));
    config
}

/// A client's trust store and key store.
#[derive(Debug, Clone)]
struct ClientStores {
    verifier: Arc<ServerVerifier>,
    identities: Arc<ClientIdentities>,
}

impl ClientStores {
    fn load(properties: &Properties) -> Result<Self, TlsError> {
        let (provider, _) = algorithms(properties)?;
        let trust = match stores::trusted(properties)? {
            Some(trusted) => Trust::new(&trusted)?,
            None => Trust::system(),
        };
        let name_check = properties.raw("ssl.endpoint.identification.algorithm").map(str::trim);
        let checks_name = !name_check.is_some_and(|name| ["", "none"].contains(&name));
        let identities = stores::identities(properties, &provider)?;
        Ok(Self {
            verifier: Arc::new(ServerVerifier { trust, checks_name }),
            identities: Arc::new(ClientIdentities(identities.into_iter().map(Arc::new).collect())),
        })
    }

    fn config(&self, properties: &Properties) -> Result<ClientConfig, TlsError> {
        let (provider, versions) = algorithms(properties)?;
        let Self { verifier, identities } = self.clone();
        Ok(ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_cert_resolver(identities))
    }
}

/// The warnings that a server logs when it loads these settings. Invalid settings have none.
#[must_use]
pub fn server_warnings(properties: &Properties) -> Vec<String> {
    let client_auth = properties.get("ssl.client.auth").unwrap_or("none");
    let mut warnings = stores::warnings(properties, !client_auth.eq_ignore_ascii_case("none"));
    warnings
        .extend(PrincipalMapper::warnings(properties.get(principal::RULES).unwrap_or_default()));
    warnings
}

/// The files that the settings name.
#[must_use]
pub fn files(properties: &Properties) -> Vec<PathBuf> {
    stores::FILE_KEYS.iter().filter_map(|key| properties.get(key)).map(PathBuf::from).collect()
}

/// The enabled cipher suites and versions. Entries that rustls lacks are skipped, because lists
/// written for Java often include old ones.
fn algorithms(
    properties: &Properties,
) -> Result<(Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>), TlsError> {
    let allows = |key, name: &str| {
        let listed = properties.list(key);
        listed.is_empty() || listed.iter().any(|one| one.eq_ignore_ascii_case(name))
    };
    let mut provider = crypto_provider();
    provider.cipher_suites.retain(|suite| allows("ssl.cipher.suites", &suite_name(suite)));
    let versions = [("TLSv1.3", &TLS13), ("TLSv1.2", &TLS12)].into_iter().filter(|(name, one)| {
        allows("ssl.enabled.protocols", name)
            && provider.cipher_suites.iter().any(|suite| suite.version() == *one)
    });
    let versions: Vec<_> = versions.map(|(_, version)| version).collect();
    if versions.is_empty() {
        let all = rustls::crypto::ring::ALL_CIPHER_SUITES.iter().map(suite_name);
        return Err(TlsError::NoAlgorithms { supported: all.collect::<Vec<_>>().join(", ") });
    }
    Ok((Arc::new(provider), versions))
}

/// The IANA name, which Java uses.
fn suite_name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}
