//! Classifies connection failures that an operator has to fix.

use std::sync::Arc;

use quinn::ConnectionError;
use rustls::{CertificateError, OtherError, pki_types::CertificateDer};

use super::{
    ConnectError, RefuseError,
    error::{USED_TWICE, is_tls_alert},
};
use crate::cert::claimed_fingerprint;

const WRONG_SECRET: &str = "wrong cluster secret";
/// How much of an untrusted chain is inspected: a node certificate and two intermediates.
const CHAIN_MAX: usize = 3;

/// QUIC sends this text to the peer, so it must read correctly in both logs.
#[derive(Debug, thiserror::Error)]
#[error(
    "{WRONG_SECRET}: the connecting node has {connecting}, and the listening node has {listening}"
)]
struct WrongSecret {
    connecting: String,
    listening: String,
}

/// Replaces the rejection of a server's `chain` with one that names both sides' secrets, if either
/// side uses one. `own` holds the fingerprints of this node's secrets.
pub(super) fn explain_unknown_issuer<'a>(
    error: rustls::Error,
    own: &[String],
    chain: impl Iterator<Item = &'a CertificateDer<'a>>,
) -> rustls::Error {
    if !matches!(error, rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) {
        return error;
    }
    let theirs: Vec<String> = chain.take(CHAIN_MAX).filter_map(claimed_fingerprint).collect();
    if own.is_empty() && theirs.is_empty() {
        return error;
    }
    let describe = |fingerprints: &[String]| match fingerprints {
        [] => "certificate files".to_owned(),
        _ => format!("fingerprint {}", fingerprints.join(" and ")),
    };
    let explained = WrongSecret { connecting: describe(own), listening: describe(&theirs) };
    rustls::Error::Other(OtherError(Arc::new(explained)))
}

impl ConnectError {
    /// Whether the two nodes share no cluster secret.
    pub fn is_wrong_secret(&self) -> bool {
        // QUIC keeps only the text of a TLS error.
        self.is_certificate_error() && self.to_string().contains(WRONG_SECRET)
    }

    /// Whether either node rejected the other's certificate.
    pub fn is_certificate_error(&self) -> bool {
        match self {
            Self::Ended { source, .. } => is_tls_alert(source),
            Self::Refused { source, .. } => matches!(
                **source,
                RefuseError::Certificate(_)
                    | RefuseError::WrongCluster { .. }
                    | RefuseError::FalseClaim { .. }
            ),
            _ => false,
        }
    }

    /// Whether the peer has this node's id, or is connected to another node that has it.
    pub fn is_duplicate_node_id(&self) -> bool {
        match self {
            Self::Refused { source, .. } => matches!(**source, RefuseError::Duplicate { .. }),
            // The close code covers all identity errors; only the reason distinguishes this one.
            Self::Ended { source: ConnectionError::ApplicationClosed(close), .. } => {
                close.reason.ends_with(USED_TWICE.as_bytes())
            }
            _ => false,
        }
    }
}
