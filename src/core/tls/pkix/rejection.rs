//! Why a certificate is rejected, and the remedy, in words.

use std::{fmt, sync::Arc};

use rustls::{CertificateError, OtherError};

use super::{distinguished_name, signature::SUPPORTED};

/// A fault of one certificate in a chain. Each text continues a sentence about that certificate.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Fault {
    #[error("has a malformed {0}; reissue it")]
    Malformed(&'static str),
    #[error("has a malformed or repeated extension {0}; reissue it")]
    MalformedExtension(String),
    #[error(
        "has the unsupported critical extension {0}; reissue it with that extension non-critical"
    )]
    CriticalExtension(String),
    #[error("has expired or is not valid yet; put the CA's current certificate in the key store")]
    IssuerValidity,
    #[error("signs a certificate but is not a CA; use an issuer with basicConstraints=CA:TRUE")]
    NotCa,
    #[error("lacks the {0}; reissue it with that usage")]
    Usage(&'static str),
    #[error("has more CAs below it than its path length allows; use a CA closer to the root")]
    PathLength,
    #[error(
        "has an authority key identifier that does not match the trusted CA; trust the CA \
         certificate with which it was issued, or reissue it"
    )]
    AuthorityIdentifier,
    #[error(
        "has the name {name:?}, which the name constraints of {ca:?} do not permit; reissue it \
         with a permitted name, or from another CA"
    )]
    Name { name: String, ca: String },
    #[error(
        "has a name constraint that is empty, malformed, or has a minimum or maximum; reissue it \
         without that constraint"
    )]
    UnsupportedConstraint,
    #[error(
        "permits several parts of a name constraint of its issuer, and as in Kafka only the first \
         counts; reissue it with one subtree that includes {0:?}"
    )]
    SplitSubtree(String),
    #[error("has too many names to check against its CA's name constraints; reissue it with fewer")]
    TooManyNames,
    #[error(
        "lacks a certificate policy that the policy constraints in its chain require; reissue it \
         with one of its CA's policies"
    )]
    Policy,
    #[error("has qualifiers in critical certificate policies; reissue it with them non-critical")]
    PolicyQualifiers,
    #[error("has an unsupported key ({0}); reissue it with {SUPPORTED}")]
    Key(String),
    #[error(
        "has an unsupported signature ({algorithm}, by the key type {key}); sign it with SHA-256, \
         SHA-384 or SHA-512, and for RSA-PSS use the same hash for the mask"
    )]
    Signature { algorithm: String, key: String },
    #[error(
        "comes with a chain that is too long or too ambiguous; send only its issuers, in order, \
         and at most 10 certificates and 32 KiB"
    )]
    ChainSize,
}

impl Fault {
    /// The error for this fault in the certificate `der`.
    pub(super) fn of(self, der: &[u8]) -> CertificateError {
        let rejection = Rejection { subject: subject(der), fault: self };
        CertificateError::Other(OtherError(Arc::new(rejection)))
    }
}

#[derive(thiserror::Error)]
#[error("{subject:?} {fault}")]
struct Rejection {
    subject: String,
    fault: Fault,
}

/// rustls displays a verifier's error with `Debug`, and HTTP and database clients pass that on.
impl fmt::Debug for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub(super) fn subject(der: &[u8]) -> String {
    distinguished_name(der).map_or_else(|| "unknown subject".to_owned(), |name| shortened(&name))
}

/// Limits a peer's text, so that the remedy still fits in a message.
pub(super) fn shortened(text: &str) -> String {
    match text.char_indices().nth(100) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The cause of a rejection and its remedy, to follow "the certificate is invalid: ".
#[must_use]
pub fn certificate_problem(error: &CertificateError) -> String {
    use CertificateError as E;
    match error {
        E::Other(OtherError(cause)) if cause.is::<Rejection>() => return cause.to_string(),
        E::UnknownIssuer => {
            "it is not signed by a CA in the trust store; add its CA there, or add the missing \
             intermediate certificate to its key store"
        }
        E::BadSignature => {
            "a signature does not match its key; check that the private key, the certificate and \
             the CA belong together"
        }
        E::Expired | E::ExpiredContext { .. } => "it has expired; renew it, or correct the clock",
        E::NotValidYet | E::NotValidYetContext { .. } => "it is not valid yet; check the clocks",
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "its extended key usage does not allow this use; reissue it with clientAuth for a \
             client, or serverAuth for a server"
        }
        E::NotValidForName | E::NotValidForNameContext { .. } => {
            "it does not name this host; reissue it with the host as a subject alternative name"
        }
        E::BadEncoding => "it is malformed; reissue it",
        // The remaining errors come from rustls's validator, which checks the system's CAs.
        _ => {
            let cause = match error {
                E::Other(cause) => shortened(&cause.to_string()),
                _ => "unsupported algorithm or extension".to_owned(),
            };
            return format!(
                "it does not meet the rules for public CAs ({cause}); if it is self-signed or from \
                 a private CA, put that certificate in a trust store"
            );
        }
    }
    .to_owned()
}
