//! Verifies who a client is: the server side of the SASL mechanisms, and passwords for HTTP.
//!
//! It owns the SASL settings of each listener. Users and tokens are read from the metadata image
//! that the caller passes in. It knows nothing of Kafka's requests; `api::session` frames the
//! exchange.
//!
//! Invariants: an unknown user and a wrong password get the same error, no error contains a
//! secret, and no password is hashed on a thread that serves requests.

mod credential;
mod exchange;
#[cfg(feature = "gssapi")]
mod gssapi;
mod listener;
mod metrics;
pub(crate) mod oauth;
mod passwords;
mod scram;
mod tokens;

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::{
    config::{BrokerLayers, ListenerSet},
    security::{
        CallerIdentity, Mechanism, Principal, Secret,
        acl::{GROUP, ROLE},
    },
};
use ottla_metadata::MetadataImage;
use parking_lot::Mutex;

pub(crate) use credential::Credential;
pub use credential::SessionCredential;
pub use exchange::{Environment, Exchange, Step};
pub use listener::ListenerSasl;
pub(crate) use listener::SaslConfigError;
use listener::Settings;
use passwords::Passwords;
pub use tokens::Tokens;

/// A verified identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    pub identity: CallerIdentity,
    /// When the credential expires, in milliseconds since the epoch.
    pub expires_at_ms: Option<i64>,
    /// If the credential is a delegation token, the principal that requested it.
    pub token_requester: Option<Principal>,
    /// `None` if the cluster does not store the credential.
    pub credential: Option<Credential>,
}

impl Login {
    pub(crate) fn user(name: &str) -> Self {
        let identity = CallerIdentity::user(name);
        Self { identity, expires_at_ms: None, token_requester: None, credential: None }
    }
}

/// A failed login. `Display` is the text for the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Authentication failed: {message}")]
pub struct AuthError {
    message: String,
    /// The cause for the operator, if the client must not learn it.
    hidden_cause: Option<String>,
    /// The identity that the client claimed.
    pub claimed: Option<Principal>,
}

impl AuthError {
    /// A failure whose cause the client may learn.
    pub fn new(cause: impl ToString) -> Self {
        Self { message: cause.to_string(), hidden_cause: None, claimed: None }
    }

    /// A wrong user name or password. Only the operator learns which.
    pub fn bad_credentials(user: &str, cause: impl ToString) -> Self {
        Self {
            message: "Invalid username or password".to_owned(),
            hidden_cause: Some(cause.to_string()),
            claimed: Some(Principal::user(user)),
        }
    }

    /// The cause for the log.
    pub fn cause(&self) -> &str {
        self.hidden_cause.as_deref().unwrap_or(&self.message)
    }
}

/// The SASL mechanisms of a node's listeners. Cheap to clone.
///
/// Metrics go to the recorder that is current where it is created.
#[derive(Debug, Clone, Default)]
pub struct Authenticator {
    listeners: Arc<Mutex<BTreeMap<String, Arc<ListenerSasl>>>>,
    metrics: Arc<metrics::Metrics>,
    jwks_metrics: oauth::JwksMetrics,
}

impl Authenticator {
    /// Prepares every SASL listener in `layers`.
    ///
    /// # Errors
    /// If the SASL settings of one of them are invalid.
    pub fn new(layers: BrokerLayers<'_>) -> Result<Self, SaslConfigError> {
        let authenticator = Self::default();
        for name in sasl_listeners(layers) {
            authenticator.listener(&name, layers)?;
        }
        Ok(authenticator)
    }

    /// The mechanisms of a listener. They are rebuilt if its settings have changed.
    ///
    /// # Errors
    /// If the settings are invalid.
    pub fn listener(
        &self,
        name: &str,
        layers: BrokerLayers<'_>,
    ) -> Result<Arc<ListenerSasl>, SaslConfigError> {
        let settings = Settings::of(name, layers)?;
        let mut listeners = self.listeners.lock();
        if let Some(known) = listeners.get(name).filter(|known| known.has_settings(&settings)) {
            return Ok(Arc::clone(known));
        }
        let previous = listeners.get(name).map(Arc::as_ref);
        let built = Arc::new(ListenerSasl::new(name, settings, previous, &self.jwks_metrics)?);
        listeners.insert(name.to_owned(), Arc::clone(&built));
        Ok(built)
    }

    /// Checks a password outside of SASL: against the PLAIN users in the JAAS setting of any
    /// listener, then against the SCRAM credentials in `image`. The future does not hold `layers`,
    /// which is not `Send`.
    ///
    /// # Errors
    /// If neither accepts it.
    pub fn verify_password<'a>(
        &self,
        layers: BrokerLayers<'_>,
        image: &'a MetadataImage,
        user: &'a str,
        password: &'a Secret,
    ) -> impl Future<Output = Result<Login, AuthError>> + Send + use<'a> {
        let listeners = sasl_listeners(layers).filter_map(|name| self.listener(&name, layers).ok());
        let is_listed = listeners.into_iter().any(|listener| listener.lists(user, password));
        async move {
            if is_listed {
                return Ok(Login::user(user));
            }
            Passwords::ScramStore.verify(image, user, password).await
        }
    }

    /// Checks an OAuth token outside of SASL, with the settings of any listener that has
    /// OAUTHBEARER. The future does not hold `layers` either.
    ///
    /// # Errors
    /// If none accepts it.
    pub fn verify_bearer<'a>(
        &self,
        layers: BrokerLayers<'_>,
        token: &'a str,
        now_ms: i64,
    ) -> impl Future<Output = Result<Login, AuthError>> + Send + use<'a> {
        let listeners: Vec<_> = sasl_listeners(layers)
            .filter_map(|name| self.listener(&name, layers).ok()?.oauth_bearer())
            .collect();
        async move { oauth::verify_with_any(&listeners, token, now_ms).await }
    }

    /// Logs the listeners that ignore groups although ACLs or roles name one. Call it at the start
    /// and for each OAuth login.
    pub fn warn_of_ignored_groups(&self, image: &MetadataImage) {
        // The rules are ordered by principal, so this skips those of roles and users.
        let principals = image.acls().iter().map(|acl| &acl.principal);
        let mut first = principals.take_while(|it| it.as_str() < ROLE);
        let do_matter = image.acls().has_roles() && first.any(|it| it.kind() == GROUP);
        for (name, listener) in self.listeners.lock().iter() {
            if let Some(oauth) = listener.oauth_bearer() {
                oauth.warn_of_ignored_groups(name, do_matter);
            }
        }
    }

    /// Counts a finished SASL exchange.
    pub fn count(&self, mechanism: Option<Mechanism>, succeeded: bool) {
        self.metrics.count(mechanism, succeeded);
    }
}

fn sasl_listeners(layers: BrokerLayers<'_>) -> impl Iterator<Item = String> + use<> {
    let listeners = ListenerSet::resolve(layers).unwrap_or_default().listeners;
    listeners.into_iter().filter(|one| one.protocol.has_sasl()).map(|one| one.name)
}
