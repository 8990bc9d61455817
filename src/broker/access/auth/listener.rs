//! The SASL mechanisms of one listener, built from its settings.

use std::{sync::Arc, time::Duration};

use ottla_core::{
    base::run_blocking_inline,
    config::BrokerLayers,
    security::{
        Mechanism, Properties, Secret, UnknownMechanism,
        jaas::{JaasEntry, JaasError},
        scram::ScramHash,
    },
};

#[cfg(feature = "gssapi")]
use super::gssapi::{Gssapi, GssapiConfigError, GssapiExchange};
use super::{
    exchange::Exchange,
    oauth::{JwksMetrics, OAuthBearer, OAuthConfigError},
    passwords::Passwords,
    scram::Scram,
};

const JAAS: &str = "sasl.jaas.config";
const MAX_SESSION: &str = "connections.max.reauth.ms";
const CALLBACK_HANDLER: &str = "sasl.server.callback.handler.class";

/// Invalid SASL settings of a listener.
#[derive(Debug, thiserror::Error)]
#[error("listener {listener}: {problem}")]
pub struct SaslConfigError {
    listener: String,
    problem: Problem,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("sasl.enabled.mechanisms is empty; list at least one, such as SCRAM-SHA-512")]
    NoMechanism,
    #[error("sasl.enabled.mechanisms: {0}")]
    Unknown(#[from] UnknownMechanism),
    #[cfg(not(feature = "gssapi"))]
    #[error(
        "this build does not support GSSAPI, the default of sasl.enabled.mechanisms; list other \
         mechanisms, or build Ottla with --features gssapi"
    )]
    NoGssapi,
    #[cfg(feature = "gssapi")]
    #[error("GSSAPI: {0}")]
    Gssapi(#[from] GssapiConfigError),
    #[error("OAUTHBEARER: {0}")]
    OAuthBearer(#[from] OAuthConfigError),
    #[error("{JAAS} for {0}: {1}")]
    Jaas(Mechanism, JaasError),
    #[error("{JAAS} for {0} must name {1}, because Ottla cannot load Java classes")]
    LoginModule(Mechanism, &'static str),
    #[error("Ottla cannot load Java classes; remove {CALLBACK_HANDLER} for {0}")]
    CallbackHandler(Mechanism),
}

/// The settings that a [`ListenerSasl`] is built from.
#[derive(Debug, PartialEq)]
pub(super) struct Settings {
    mechanisms: Vec<(Mechanism, Properties)>,
}

impl Settings {
    pub(super) fn of(listener: &str, layers: BrokerLayers<'_>) -> Result<Self, SaslConfigError> {
        let invalid = |problem| SaslConfigError { listener: listener.to_owned(), problem };
        let common = layers.listener_properties(listener, None);
        let key = "sasl.enabled.mechanisms";
        let names = if common.raw(key).is_some() { common.list(key) } else { vec!["GSSAPI"] };
        let mut mechanisms = Vec::new();
        for name in names {
            let mechanism = name.parse().map_err(|error| invalid(Problem::Unknown(error)))?;
            let all = layers.listener_properties(listener, Some(mechanism));
            // Only these, so that an unrelated change does not rebuild the mechanism.
            let own = all.iter().filter(|(key, _)| {
                key.starts_with("sasl.") || key.starts_with("ottla.sasl.") || *key == MAX_SESSION
            });
            if mechanisms.iter().all(|(known, _)| *known != mechanism) {
                mechanisms.push((mechanism, own.collect()));
            }
        }
        if mechanisms.is_empty() {
            return Err(invalid(Problem::NoMechanism));
        }
        Ok(Self { mechanisms })
    }
}

/// What verifies the clients of one mechanism.
#[derive(Debug, Clone)]
enum Verifier {
    Plain(Arc<Passwords>),
    Scram(ScramHash),
    OAuthBearer(Arc<OAuthBearer>),
    #[cfg(feature = "gssapi")]
    Gssapi(Arc<Gssapi>),
}

impl Verifier {
    fn new(
        listener: &str,
        mechanism: Mechanism,
        properties: &Properties,
        metrics: &JwksMetrics,
    ) -> Result<Self, Problem> {
        match mechanism {
            Mechanism::Plain => {
                check_handler(mechanism, properties, "PlainServerCallbackHandler")?;
                let entry = jaas_entry(mechanism, properties, "PlainLoginModule")?;
                Ok(Self::Plain(Arc::new(Passwords::new(entry.as_ref()))))
            }
            Mechanism::Scram(hash) => {
                check_handler(mechanism, properties, "ScramServerCallbackHandler")?;
                jaas_entry(mechanism, properties, "ScramLoginModule")?;
                Ok(Self::Scram(hash))
            }
            Mechanism::OAuthBearer => {
                let entry = jaas_entry(mechanism, properties, "OAuthBearerLoginModule")?;
                let load = || OAuthBearer::new(listener, properties, entry.as_ref(), metrics);
                Ok(Self::OAuthBearer(Arc::new(run_blocking_inline(load)?)))
            }
            #[cfg(feature = "gssapi")]
            Mechanism::Gssapi => {
                check_handler(mechanism, properties, "SaslServerCallbackHandler")?;
                let entry = jaas_entry(mechanism, properties, "Krb5LoginModule")?;
                let load = || Gssapi::new(properties, entry.as_ref());
                Ok(Self::Gssapi(Arc::new(run_blocking_inline(load)?)))
            }
            #[cfg(not(feature = "gssapi"))]
            Mechanism::Gssapi => Err(Problem::NoGssapi),
        }
    }

    fn exchange(&self) -> Exchange {
        match self {
            Self::Plain(passwords) => Exchange::Plain(Arc::clone(passwords)),
            Self::Scram(hash) => Exchange::Scram(Box::new(Scram::new(*hash))),
            Self::OAuthBearer(oauth) => Exchange::OAuthBearer(Arc::clone(oauth)),
            #[cfg(feature = "gssapi")]
            Self::Gssapi(gssapi) => Exchange::Gssapi(GssapiExchange::new(gssapi)),
        }
    }
}

/// The enabled mechanisms of a listener.
#[derive(Debug)]
pub struct ListenerSasl {
    settings: Settings,
    verifiers: Vec<(Mechanism, Verifier)>,
}

impl ListenerSasl {
    /// Mechanisms whose settings are unchanged are taken from `previous`, with their cached keys.
    pub(super) fn new(
        listener: &str,
        settings: Settings,
        previous: Option<&Self>,
        metrics: &JwksMetrics,
    ) -> Result<Self, SaslConfigError> {
        let verifiers = settings.mechanisms.iter().map(|wanted @ (mechanism, properties)| {
            let mut known =
                previous.iter().flat_map(|old| old.settings.mechanisms.iter().zip(&old.verifiers));
            match known.find(|(settings, _)| *settings == wanted) {
                Some((_, unchanged)) => Ok(unchanged.clone()),
                None => Ok((*mechanism, Verifier::new(listener, *mechanism, properties, metrics)?)),
            }
        });
        let verifiers = verifiers.collect::<Result<_, Problem>>();
        let verifiers = verifiers
            .map_err(|problem| SaslConfigError { listener: listener.to_owned(), problem })?;
        Ok(Self { settings, verifiers })
    }

    /// The enabled mechanisms, in the configured order.
    pub fn mechanisms(&self) -> impl Iterator<Item = Mechanism> {
        self.verifiers.iter().map(|(mechanism, _)| *mechanism)
    }

    /// `connections.max.reauth.ms`, if it is set.
    pub fn max_session(&self, mechanism: Mechanism) -> Option<Duration> {
        let (_, properties) = self.settings.mechanisms.iter().find(|(one, _)| *one == mechanism)?;
        properties.parse(MAX_SESSION).ok()?.filter(|ms| *ms > 0).map(Duration::from_millis)
    }

    /// Starts an exchange, if the mechanism with this name is enabled.
    pub fn start(&self, name: &str) -> Option<(Mechanism, Exchange)> {
        let (mechanism, verifier) = self.verifiers.iter().find(|(one, _)| one.name() == name)?;
        Some((*mechanism, verifier.exchange()))
    }

    pub(super) fn oauth_bearer(&self) -> Option<Arc<OAuthBearer>> {
        self.verifiers.iter().find_map(|(_, verifier)| match verifier {
            Verifier::OAuthBearer(oauth) => Some(Arc::clone(oauth)),
            _ => None,
        })
    }

    pub(super) fn has_settings(&self, settings: &Settings) -> bool {
        self.settings == *settings
    }

    /// Whether the JAAS setting for PLAIN has this user with this password.
    pub(super) fn lists(&self, user: &str, password: &Secret) -> bool {
        self.verifiers.iter().any(|(_, verifier)| {
            matches!(verifier, Verifier::Plain(passwords) if passwords.lists(user, password))
        })
    }
}

/// The mechanism's JAAS entry, if it has one. A key without a mechanism's prefix applies to every
/// mechanism, so an entry for another of Kafka's login modules is skipped.
pub(super) fn jaas_entry(
    mechanism: Mechanism,
    properties: &Properties,
    login_module: &'static str,
) -> Result<Option<JaasEntry>, Problem> {
    const KNOWN: [&str; 4] =
        ["PlainLoginModule", "ScramLoginModule", "OAuthBearerLoginModule", "Krb5LoginModule"];
    let Some(text) = properties.get(JAAS) else { return Ok(None) };
    let entry = JaasEntry::parse(text).map_err(|error| Problem::Jaas(mechanism, error))?;
    match simple_name(entry.login_module()) {
        name if name == login_module => Ok(Some(entry)),
        name if KNOWN.contains(&name) => Ok(None),
        _ => Err(Problem::LoginModule(mechanism, login_module)),
    }
}

/// Rejects a custom callback handler, because ignoring it would accept other users than intended.
fn check_handler(mechanism: Mechanism, properties: &Properties, own: &str) -> Result<(), Problem> {
    match properties.get(CALLBACK_HANDLER) {
        Some(class) if simple_name(class) != own => Err(Problem::CallbackHandler(mechanism)),
        _ => Ok(()),
    }
}

fn simple_name(class: &str) -> &str {
    class.rsplit('.').next().unwrap_or(class)
}
