//! The SASL mechanisms, by their registered names.

use std::{fmt, str::FromStr};

use super::scram::ScramHash;

/// A SASL mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mechanism {
    /// A user name and a password (RFC 4616).
    Plain,
    /// A salted challenge and response (RFC 5802).
    Scram(ScramHash),
    /// An OAuth 2 token (RFC 7628).
    OAuthBearer,
    /// Kerberos (RFC 4752).
    Gssapi,
}

/// A name that is not that of a [`Mechanism`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "unknown SASL mechanism {0:?}; use PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or GSSAPI"
)]
pub struct UnknownMechanism(String);

impl Mechanism {
    /// Every mechanism.
    pub const ALL: [Self; 5] = [
        Self::Plain,
        Self::Scram(ScramHash::Sha256),
        Self::Scram(ScramHash::Sha512),
        Self::OAuthBearer,
        Self::Gssapi,
    ];

    /// The name in a SaslHandshake request.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(hash) => hash.name(),
            Self::OAuthBearer => "OAUTHBEARER",
            Self::Gssapi => "GSSAPI",
        }
    }
}

impl FromStr for Mechanism {
    type Err = UnknownMechanism;

    fn from_str(name: &str) -> Result<Self, UnknownMechanism> {
        let found = Self::ALL.into_iter().find(|one| one.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| UnknownMechanism(name.to_owned()))
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
