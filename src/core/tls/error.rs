//! Errors in TLS settings and files. None of them quotes a password or a key.

use std::io;

use super::{MappingError, ReplacementError};

/// Why a TLS configuration cannot be built. `origin` names a setting, and its file if it has one.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(
        "TLS needs a certificate and its key: set ssl.keystore.location to a PEM, PKCS#12 or JKS \
         file"
    )]
    NoKeyStore,
    #[error(
        "ssl.client.auth needs the CAs of the clients' certificates: set ssl.truststore.location"
    )]
    NoTrustStore,
    #[error("the trust store contains no usable certificate; add the CA's certificate to it")]
    EmptyTrustStore,
    #[error("ssl.client.auth must be required, requested or none")]
    ClientAuth,
    #[error("{0} and {1} are both set; remove one")]
    Conflict(&'static str, &'static str),
    #[error(
        "ssl.enabled.protocols and ssl.cipher.suites leave nothing to negotiate; Ottla supports \
         TLSv1.2 and TLSv1.3 with {supported}"
    )]
    NoAlgorithms { supported: String },
    #[error("cannot read {origin}: {cause}")]
    Read { origin: String, cause: io::Error },
    #[error(
        "{key} ({path}) has a JCEKS key, which Ottla cannot read. Convert it, then set {key} to \
         the new file: keytool -importkeystore -srckeystore {quoted} -destkeystore {quoted}.p12 \
         -deststoretype PKCS12",
        quoted = format!("'{}'", path.replace('\'', r"'\''"))
    )]
    Jks { key: &'static str, path: String },
    #[error("cannot decrypt {origin}: {password_key} is missing or wrong, or the data is damaged")]
    Password { origin: String, password_key: &'static str },
    #[error("{origin} is neither valid PEM nor a supported PKCS#12 or JKS file: {cause}")]
    Malformed { origin: String, cause: String },
    #[error(
        "the key in {origin} uses OpenSSL's legacy encryption; convert it with: openssl pkcs8 \
         -topk8 -in OLD -out NEW"
    )]
    LegacyEncryption { origin: String },
    #[error("{origin} contains no private key; it needs the key and the certificate chain")]
    NoKey { origin: String },
    #[error("{origin} contains no certificate that belongs to the private key")]
    NoCertificate { origin: String },
    #[error(
        "the key in {origin} is not supported; use RSA with 2048 to 4096 bits, ECDSA with P-256, \
         P-384 or P-521, or Ed25519"
    )]
    UnsupportedKey { origin: String },
    #[error("the certificate in the key store is malformed; issue a new one")]
    MalformedCertificate,
    #[error(
        "ssl.engine.factory.class: Ottla cannot load Java classes; remove this key, and set \
         ssl.keystore.location to a PEM, PKCS#12 or JKS file"
    )]
    EngineFactory,
    #[error(transparent)]
    Mapping(#[from] MappingError),
    #[error(transparent)]
    Replacement(#[from] ReplacementError),
    #[error("cannot use the trust store: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    #[error("invalid TLS settings: {0}")]
    Rustls(#[from] rustls::Error),
    #[error(
        "{origin} has no trusted certificate; add the CA's with `keytool -importcert`, or use a PEM \
         file with `BEGIN CERTIFICATE` sections, as `openssl x509` and `openssl pkcs7 -print_certs` \
         write them. As in Kafka, a CA that `openssl pkcs12 -export` added is not trusted"
    )]
    NoTrustedEntry { origin: String },
}
