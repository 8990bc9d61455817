//! Errors in security settings, and failures of TLS and SASL. None contains a secret.

use std::{error::Error, io, path::PathBuf};

use rustls::{AlertDescription as Alert, CertificateError};

use crate::tls::certificate_problem;

/// Security settings that cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SettingsError {
    /// A key has an invalid or unsupported value.
    #[error("{key} {reason}")]
    Invalid {
        /// The key.
        key: &'static str,
        /// The rest of the sentence.
        reason: Box<str>,
    },
    /// A file that a key names cannot be read.
    #[error("cannot read {key} {}: {source}", path.display())]
    File {
        /// The key.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The key store, the trust store or another `ssl.*` setting is unusable.
    #[error(transparent)]
    Tls(Box<dyn Error + Send + Sync>),
}

impl SettingsError {
    pub(super) fn invalid(key: &'static str, reason: impl Into<Box<str>>) -> Self {
        Self::Invalid { key, reason: reason.into() }
    }
}

/// A failure of TLS or SASL that a retry cannot fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AuthenticationError {
    /// The client connected without TLS to a TLS listener.
    #[error("the listener requires TLS")]
    TlsRequired,
    /// The client started a TLS handshake with a plaintext listener.
    #[error("the listener does not use TLS")]
    TlsNotEnabled,
    /// No trusted CA signed the server's certificate.
    #[error("the server's certificate is not signed by a trusted CA")]
    UntrustedServer,
    /// The server's certificate is for another host.
    #[error("the server's certificate does not match the host name: {0}")]
    WrongHostName(Box<str>),
    /// The server's certificate has expired or is invalid in another way.
    #[error("the server's certificate is invalid: {0}")]
    InvalidServerCertificate(Box<str>),
    /// The server requires a client certificate, or does not accept the client's.
    #[error("the server requires a client certificate that it trusts (TLS alert {0})")]
    ClientCertificate(Box<str>),
    /// The TLS handshake failed for another reason.
    #[error("the TLS handshake failed: {0}")]
    Tls(Box<str>),
    /// The client has no SASL settings, but the listener requires a login.
    #[error("the listener requires SASL authentication with one of: {enabled}")]
    SaslRequired {
        /// The listener's mechanisms.
        enabled: Box<str>,
    },
    /// The client tried to log in on a listener without SASL.
    #[error("the listener does not use SASL")]
    SaslNotEnabled,
    /// The listener does not offer the client's mechanism.
    #[error("the listener does not enable {mechanism}; it enables: {enabled}")]
    MechanismNotEnabled {
        /// The client's mechanism.
        mechanism: &'static str,
        /// The listener's mechanisms.
        enabled: Box<str>,
    },
    /// The broker rejected the credentials.
    #[error("the broker rejected the {mechanism} login: {reason}")]
    Rejected {
        /// The client's mechanism.
        mechanism: &'static str,
        /// The broker's message.
        reason: Box<str>,
    },
    /// The broker's part of the exchange is invalid, such as a wrong SCRAM server signature.
    #[error("the broker's {mechanism} response is invalid: {reason}")]
    InvalidExchange {
        /// The client's mechanism.
        mechanism: &'static str,
        /// What is wrong.
        reason: Box<str>,
    },
    /// The token endpoint or the token file provided no usable token.
    #[error("cannot get an OAuth token from {origin}: {reason}")]
    Token {
        /// The URL or the file.
        origin: Box<str>,
        /// The cause.
        reason: Box<str>,
    },
    /// The Kerberos library provided no ticket for the broker.
    #[error("cannot get a Kerberos ticket for {service}: {reason}")]
    Ticket {
        /// The broker's principal, without its realm.
        service: Box<str>,
        /// The cause.
        reason: Box<str>,
    },
}

impl AuthenticationError {
    /// What the user should do, in terms of Kafka's client properties.
    #[must_use]
    pub const fn next_step(&self) -> &'static str {
        match self {
            Self::TlsRequired => "set security.protocol to SSL or SASL_SSL",
            Self::TlsNotEnabled => {
                "use the port of a TLS listener, or set security.protocol to PLAINTEXT or \
                 SASL_PLAINTEXT"
            }
            Self::UntrustedServer => {
                "set ssl.truststore.location to the certificate of the CA that signed the server's"
            }
            Self::WrongHostName(_) => {
                "connect with a name that the certificate contains, or reissue it for the \
                 advertised host name"
            }
            Self::InvalidServerCertificate(_) => {
                "correct the server's certificate or its chain as described"
            }
            Self::ClientCertificate(_) => {
                "set ssl.keystore.location to an unexpired certificate and key from a CA that the \
                 server trusts; the server's log names the cause"
            }
            Self::Tls(_) => {
                "check that ssl.enabled.protocols, ssl.cipher.suites and ssl.keystore.location \
                 match what the server requires; its log has the cause"
            }
            Self::SaslRequired { .. } => {
                "set security.protocol to SASL_SSL or SASL_PLAINTEXT, and set sasl.mechanism and \
                 sasl.jaas.config"
            }
            Self::SaslNotEnabled => {
                "use the port of a SASL listener, or set security.protocol to SSL or PLAINTEXT"
            }
            Self::MechanismNotEnabled { .. } => "set sasl.mechanism to an enabled mechanism",
            Self::Rejected { .. } => {
                "check the credentials, and that they are valid for this sasl.mechanism"
            }
            Self::InvalidExchange { .. } => "check that this address is the intended broker",
            Self::Ticket { .. } => {
                "run kinit or check the keytab, and check sasl.kerberos.service.name and the \
                 broker's host name"
            }
            Self::Token { .. } => {
                "check sasl.oauthbearer.token.endpoint.url and the client ID, secret and scope"
            }
        }
    }

    /// Finds a TLS failure in `error` or its causes.
    #[must_use]
    pub fn from_tls(error: &(dyn Error + 'static)) -> Option<Self> {
        if let Some(error) = error.downcast_ref::<rustls::Error>() {
            return Some(Self::classify(error));
        }
        // The `source` of an I/O error skips the error that it wraps.
        match error.downcast_ref::<io::Error>() {
            Some(error) => Self::from_tls(error.get_ref()?),
            None => Self::from_tls(error.source()?),
        }
    }

    fn classify(error: &rustls::Error) -> Self {
        use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
        match error {
            InvalidCertificate(error) => match error {
                // A CA with the name of a trusted one fails on the signature.
                CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                    Self::UntrustedServer
                }
                CertificateError::NotValidForName
                | CertificateError::NotValidForNameContext { .. } => {
                    Self::WrongHostName(printable(&error.to_string()))
                }
                _ => Self::InvalidServerCertificate(printable(&certificate_problem(error))),
            },
            AlertReceived(
                alert @ (Alert::CertificateRequired
                | Alert::BadCertificate
                | Alert::UnknownCA
                | Alert::CertificateUnknown
                | Alert::CertificateExpired
                | Alert::CertificateRevoked
                | Alert::UnsupportedCertificate
                | Alert::DecryptError),
            ) => Self::ClientCertificate(format!("{alert:?}").into()),
            InvalidMessage(rustls::InvalidMessage::InvalidContentType) => Self::TlsNotEnabled,
            _ => Self::Tls(error.to_string().into()),
        }
    }
}

impl From<AuthenticationError> for io::Error {
    fn from(error: AuthenticationError) -> Self {
        Self::new(io::ErrorKind::PermissionDenied, error)
    }
}

/// A peer's text for an error message: shortened, and without control characters.
pub(super) fn printable(text: &str) -> Box<str> {
    text.chars().take(500).map(|one| if one.is_control() { ' ' } else { one }).collect()
}
