//! The names and validity of a server's certificate, and the rules for replacing it while the
//! server runs (KIP-226, KIP-978).

use std::collections::BTreeSet;

use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use super::distinguished_name;
use crate::security::Properties;

/// What a reload and the expiry metric need to know about a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The distinguished name, as in RFC 2253.
    pub subject: String,
    /// The start of the validity period, in Unix milliseconds.
    pub not_before_ms: i64,
    /// The end of the validity period, in Unix milliseconds.
    pub not_after_ms: i64,
    alternative_names: BTreeSet<String>,
}

/// Why a certificate cannot replace the one in use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReplacementError {
    #[error(
        "the new certificate is for {new:?}, but the current one is for {current:?}; to allow \
         this, restart the node with ssl.allow.dn.changes=true"
    )]
    Subject { current: String, new: String },
    #[error(
        "the new certificate lacks the subject alternative name {0}, which clients may use; to \
         allow this, restart the node with ssl.allow.san.changes=true"
    )]
    AlternativeName(String),
    #[error("the new certificate has expired")]
    Expired,
    #[error("the new certificate is not valid yet")]
    NotValidYet,
}

impl CertificateInfo {
    /// Reads a certificate in DER. Returns `None` if it is malformed.
    #[must_use]
    pub fn parse(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let names = certificate.subject_alternative_name().ok()?;
        let names = names.iter().flat_map(|names| &names.value.general_names);
        let validity = certificate.validity();
        Some(Self {
            subject: distinguished_name(der)?,
            not_before_ms: validity.not_before.timestamp().saturating_mul(1000),
            not_after_ms: validity.not_after.timestamp().saturating_mul(1000),
            alternative_names: names.map(alternative_name).collect(),
        })
    }

    /// Checks that clients which accept `current` would accept this certificate.
    ///
    /// # Errors
    /// If it is not valid now, or if it changes the subject or drops an alternative name and
    /// `properties` do not allow that.
    pub fn check_replaces(
        &self,
        current: &Self,
        properties: &Properties,
        now_ms: i64,
    ) -> Result<(), ReplacementError> {
        // An expired certificate that is already in use must not block a change to the trust store.
        if self == current {
            return Ok(());
        }
        let allows = |key| properties.get(key).is_some_and(|on| on.eq_ignore_ascii_case("true"));
        if !allows("ssl.allow.dn.changes") && !self.subject.eq_ignore_ascii_case(&current.subject) {
            let (current, new) = (current.subject.clone(), self.subject.clone());
            return Err(ReplacementError::Subject { current, new });
        }
        if !allows("ssl.allow.san.changes")
            && let Some(name) = current.alternative_names.difference(&self.alternative_names).next()
        {
            return Err(ReplacementError::AlternativeName(name.clone()));
        }
        self.check_validity(now_ms)
    }

    pub(crate) const fn check_validity(&self, now_ms: i64) -> Result<(), ReplacementError> {
        if now_ms > self.not_after_ms {
            Err(ReplacementError::Expired)
        } else if now_ms < self.not_before_ms {
            Err(ReplacementError::NotValidYet)
        } else {
            Ok(())
        }
    }
}

/// In OpenSSL's notation.
fn alternative_name(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::DNSName(host) => format!("DNS:{}", host.to_ascii_lowercase()),
        GeneralName::URI(uri) => format!("URI:{uri}"),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(std::net::IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(Into::into));
            ip.map_or_else(|_| name.to_string(), |ip| format!("IP:{ip}"))
        }
        _ => name.to_string(),
    }
}
