//! TLS for Kafka's protocol and for HTTP, configured by Kafka's `ssl.*` keys.
//!
//! The functions here read files, so they block. Traffic between nodes has its own certificates and
//! does not use this module.

mod error;
mod principal;
mod stores;

use std::{path::PathBuf, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig,
    SignatureScheme, SupportedCipherSuite, SupportedProtocolVersion,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::WebPkiClientVerifier,
    sign::SingleCertAndKey,
    version::{TLS12, TLS13},
};

use crate::security::Properties;
pub use error::TlsError;
pub use principal::{MappingError, PrincipalMapper, distinguished_name};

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
    let (provider, versions) = algorithms(properties)?;
    let identity = stores::identity(properties, &provider)?.ok_or(TlsError::NoKeyStore)?;
    let client_auth = properties.get("ssl.client.auth").unwrap_or("none").to_ascii_lowercase();
    let (verifier, trusted) = match client_auth.as_str() {
        "none" => (WebPkiClientVerifier::no_client_auth(), Vec::new()),
        "required" | "requested" => {
            // Differs from Kafka, which then accepts every certificate of a public CA.
            let trusted = stores::trusted(properties)?.ok_or(TlsError::NoTrustStore)?;
            let builder =
                WebPkiClientVerifier::builder_with_provider(roots(&trusted)?, provider.clone());
            let is_optional = client_auth == "requested";
            let builder = if is_optional { builder.allow_unauthenticated() } else { builder };
            (builder.build()?, trusted)
        }
        _ => return Err(TlsError::ClientAuth),
    };
    let chain = identity.cert.clone();
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    Ok(ServerTls { config: Arc::new(config), chain, trusted })
}

/// Builds a client's configuration. Without a trust store it trusts the system's CAs.
///
/// # Errors
/// If a setting or a file is invalid.
pub fn client_config(properties: &Properties) -> Result<Arc<ClientConfig>, TlsError> {
    let (provider, versions) = algorithms(properties)?;
    let roots = match stores::trusted(properties)? {
        Some(trusted) => roots(&trusted)?,
        None => system_roots(),
    };
    let builder =
        ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&versions)?;
    let name_check = properties.raw("ssl.endpoint.identification.algorithm").map(str::trim);
    let builder = if name_check.is_some_and(|name| ["", "none"].contains(&name)) {
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider.clone());
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyName(verifier.build()?)))
    } else {
        builder.with_root_certificates(roots)
    };
    Ok(Arc::new(match stores::identity(properties, &provider)? {
        Some(identity) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
        }
        None => builder.with_no_client_auth(),
    }))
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
    let mut provider = rustls::crypto::ring::default_provider();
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

fn roots(trusted: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    let (added, _) = roots.add_parsable_certificates(trusted.iter().cloned());
    if added == 0 { Err(TlsError::EmptyTrustStore) } else { Ok(Arc::new(roots)) }
}

fn system_roots() -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
}

/// Verifies a server's chain but not its host name.
#[derive(Debug)]
struct AnyName(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyName {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        // The name is checked last, so this error means that the chain is valid.
        match self.0.verify_server_cert(end_entity, intermediates, name, ocsp, now) {
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            outcome => outcome,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
