//! The SASL mechanism and its credentials, from `sasl.*` settings.

use std::sync::Arc;

use arc_swap::ArcSwap;

#[cfg(feature = "gssapi")]
use super::gssapi::Kerberos;
use super::{error::SettingsError, oauth::OAuth};
use crate::{
    admin::tokens::DelegationToken,
    security::{Mechanism, Properties, Secret, jaas::JaasEntry, scram::ScramHash},
};

const MECHANISM: &str = "sasl.mechanism";
pub(super) const JAAS: &str = "sasl.jaas.config";

/// What a client logs in with.
#[derive(Debug)]
pub(crate) enum Credentials {
    Plain(Password),
    /// With `is_token`, the user is a delegation token's ID and the password is its HMAC.
    Scram {
        hash: ScramHash,
        password: Password,
        is_token: bool,
    },
    Token(ScramHash, SharedToken),
    OAuthBearer(Box<OAuth>),
    #[cfg(feature = "gssapi")]
    Gssapi(Kerberos),
}

/// A user name and its password.
#[derive(Debug)]
pub(crate) struct Password {
    pub(super) user: String,
    pub(super) secret: Secret,
}

/// A delegation token that can be replaced while clients use it. Each login reads the current one.
#[derive(Debug, Clone)]
pub struct SharedToken(pub(super) Arc<ArcSwap<Password>>);

impl SharedToken {
    #[must_use]
    pub fn new(token: &DelegationToken) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(token.into())))
    }

    /// The new token must have the same owner, because a session cannot change its principal.
    pub fn replace(&self, token: &DelegationToken) {
        self.0.store(Arc::new(token.into()));
    }
}

impl From<&DelegationToken> for Password {
    fn from(token: &DelegationToken) -> Self {
        Self { user: token.id.clone(), secret: token.password() }
    }
}

impl Credentials {
    pub(super) fn new(properties: &Properties) -> Result<Self, SettingsError> {
        let supported = "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER";
        // GSSAPI is the default in Kafka and in librdkafka.
        let mechanism = properties.get(MECHANISM).map_or(Ok(Mechanism::Gssapi), str::parse);
        let mechanism = mechanism
            .map_err(|_| SettingsError::invalid(MECHANISM, format!("must be {supported}")))?;
        let jaas = properties.get(JAAS).map(JaasEntry::parse).transpose();
        let jaas =
            jaas.map_err(|error| SettingsError::invalid(JAAS, format!("is invalid: {error}")))?;
        let jaas = jaas.as_ref();
        match mechanism {
            Mechanism::Plain => Password::new(properties, jaas).map(Self::Plain),
            Mechanism::Scram(hash) => {
                let token_option = jaas.and_then(|jaas| jaas.option("tokenauth"));
                let is_token = token_option.is_some_and(|text| text.eq_ignore_ascii_case("true"));
                Ok(Self::Scram { hash, password: Password::new(properties, jaas)?, is_token })
            }
            Mechanism::OAuthBearer => Ok(Self::OAuthBearer(OAuth::new(properties, jaas)?.into())),
            #[cfg(feature = "gssapi")]
            Mechanism::Gssapi => Kerberos::new(properties, jaas).map(Self::Gssapi),
            #[cfg(not(feature = "gssapi"))]
            Mechanism::Gssapi => {
                let reason = format!(
                    "is GSSAPI (the default), which this build does not support; set it to \
                     {supported}, or build Ottla with --features gssapi"
                );
                Err(SettingsError::invalid(MECHANISM, reason))
            }
        }
    }

    pub(super) const fn mechanism(&self) -> Mechanism {
        match self {
            Self::Plain(_) => Mechanism::Plain,
            Self::Scram { hash, .. } | Self::Token(hash, _) => Mechanism::Scram(*hash),
            Self::OAuthBearer(_) => Mechanism::OAuthBearer,
            #[cfg(feature = "gssapi")]
            Self::Gssapi(_) => Mechanism::Gssapi,
        }
    }
}

impl Password {
    fn new(properties: &Properties, jaas: Option<&JaasEntry>) -> Result<Self, SettingsError> {
        let (user, password) = match jaas {
            Some(jaas) => (jaas.option("username"), jaas.option("password")),
            None => (properties.get("sasl.username"), properties.raw("sasl.password")),
        };
        // PLAIN separates its fields with NUL.
        let is_valid = |text: &&str| !text.is_empty() && !text.contains('\0');
        match (user.filter(is_valid), password.filter(is_valid)) {
            (Some(user), Some(password)) => {
                Ok(Self { user: user.to_owned(), secret: Secret::new(password) })
            }
            _ if jaas.is_some() => {
                Err(SettingsError::invalid(JAAS, "must have a username and a password option"))
            }
            _ => {
                let reason = "or both sasl.username and sasl.password must be set";
                Err(SettingsError::invalid(JAAS, reason))
            }
        }
    }
}
