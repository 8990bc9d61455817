//! SASL/OAUTHBEARER (RFC 7628, KIP-255, KIP-768): verifies JWTs with an issuer's published keys.
//!
//! Invariants: a token is accepted only with an asymmetric signature by a key of the configured
//! JWKS, and its session always ends. No token is logged or stored. Clients cannot make a node
//! exceed the rate limit for requests to the issuer.

mod cache;
mod config;
mod groups;
mod keys;
mod provider;
mod source;
#[cfg(test)]
mod tests;
mod token;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures::future::select_ok;
use ottla_core::{
    base::error_text::GROUPS_CLAIM,
    security::{CallerIdentity, Properties, jaas::JaasEntry, oauth::parse_client_first},
};
use tokio::time::Instant;
use tracing::warn;

use super::{AuthError, Login, Step};
pub(super) use cache::JwksMetrics;
use cache::{KeyCache, Snapshot};
pub(super) use config::OAuthConfigError;
use groups::GroupsClaim;
use source::Source;
use token::{Identity, Policy, Token, TokenError};

/// The token rules and the keys of one listener.
#[derive(Debug)]
pub struct OAuthBearer {
    policy: Policy,
    groups: Option<GroupsClaim>,
    /// Whether the log says that ACLs name the groups that it ignores.
    has_warned: AtomicBool,
    keys: KeyCache,
}

impl OAuthBearer {
    /// Checks the settings and starts to load the keys in the background. Reads files.
    pub(super) fn new(
        listener: &str,
        properties: &Properties,
        jaas: Option<&JaasEntry>,
        metrics: &JwksMetrics,
    ) -> Result<Self, OAuthConfigError> {
        config::check_classes(properties)?;
        let url = properties.get(config::JWKS_URL).ok_or(OAuthConfigError::NoJwks)?;
        let (policy, schedule) = (config::policy(properties)?, config::schedule(properties)?);
        let groups = config::groups_claim(properties)?;
        let ssl: Properties = jaas.into_iter().flat_map(JaasEntry::options).collect();
        let source = Arc::new(Source::new(url, &ssl)?);

        if policy.issuer.is_none() {
            warn!(listener, "OAUTHBEARER accepts tokens with any issuer claim");
        }
        if policy.audiences.is_empty() {
            warn!(listener, "OAUTHBEARER accepts tokens that were issued for other services");
        }
        let location = source.to_string();
        let fetch = move || {
            let source = Arc::clone(&source);
            async move { source.fetch().await }
        };
        Ok(Self {
            policy,
            groups,
            has_warned: AtomicBool::new(false),
            keys: KeyCache::new(listener, location, schedule, metrics, fetch),
        })
    }

    /// Warns once each time that groups start to matter, if it ignores them.
    pub(super) fn warn_of_ignored_groups(&self, listener: &str, do_matter: bool) {
        let is_wrong = do_matter && self.groups.is_none();
        if !self.has_warned.swap(is_wrong, Ordering::Relaxed) && is_wrong {
            warn!(
                listener,
                "ACLs or roles name groups, but OAUTHBEARER ignores the groups of tokens, so a \
                 group's DENY does not apply; set {GROUPS_CLAIM} and restart the node"
            );
        }
    }

    /// Handles the client's first message, which is the only one of a successful exchange.
    pub(super) async fn step(&self, message: &[u8], now_ms: i64) -> Result<Step, AuthError> {
        let first = parse_client_first(message).map_err(AuthError::new)?;
        let login = self.verify(first.token, now_ms).await.map_err(invalid_token)?;
        if first.authorization_id.is_some_and(|name| name != login.identity.principal.name()) {
            let error = AuthError::new("the authorization id differs from the token's subject");
            return Err(AuthError { claimed: Some(login.identity.principal), ..error });
        }
        Ok(Step::Done(Vec::new(), login))
    }

    /// Verifies a token. If no cached key fits, refreshes the keys and tries again.
    async fn verify(&self, token: &str, now_ms: i64) -> Result<Login, AuthError> {
        let (started, mut snapshot) = (Instant::now(), self.keys.snapshot());
        let mut outcome = self.verify_with(&snapshot, token, now_ms);
        if outcome.as_ref().is_err_and(needs_other_keys) {
            let stale = snapshot;
            snapshot = self.keys.refreshed(&stale).await;
            if !Arc::ptr_eq(&snapshot.keys, &stale.keys) {
                let now_ms = now_ms.saturating_add(started.elapsed().as_millis() as i64);
                outcome = self.verify_with(&snapshot, token, now_ms);
            }
        }
        outcome.map_err(|error| match (error, &snapshot.failure) {
            (TokenError::UnknownKey, Some(failure)) => keys_unavailable(failure),
            (TokenError::UnknownKey, None) if !snapshot.is_initialized() => {
                keys_unavailable("the issuer has not responded yet")
            }
            _ => AuthError::new(error),
        })?
    }

    /// The inner error rejects a token that is valid for this listener.
    fn verify_with(
        &self,
        snapshot: &Snapshot,
        token: &str,
        now_ms: i64,
    ) -> Result<Result<Login, AuthError>, TokenError> {
        let claims = Token::parse(token, &self.policy)?.signed_claims(&snapshot.keys)?;
        let Identity { principal, expires_at_ms } = self.policy.check(&claims, now_ms)?;
        Ok(match self.groups.as_ref().map(|groups| groups.read(&claims)).transpose() {
            Ok(groups) => Ok(Login {
                identity: CallerIdentity::new(principal, groups.unwrap_or_default()),
                expires_at_ms: Some(expires_at_ms),
                token_requester: None,
                credential: None,
            }),
            Err(error) => Err(AuthError { claimed: Some(principal), ..AuthError::new(error) }),
        })
    }
}

/// Verifies a token with the rules of each listener. One that accepts it is enough.
pub(super) async fn verify_with_any(
    listeners: &[Arc<OAuthBearer>],
    token: &str,
    now_ms: i64,
) -> Result<Login, AuthError> {
    if listeners.is_empty() {
        return Err(AuthError::new("no listener has OAUTHBEARER in sasl.enabled.mechanisms"));
    }
    // Cached keys first, so that a valid token does not cause requests to the other issuers.
    let mut specific = None;
    // A listener that ignores groups must not hide them, or their overage.
    let mut listeners = listeners.to_vec();
    listeners.sort_by_key(|listener| listener.groups.is_none());
    for listener in &listeners {
        match listener.verify_with(&listener.keys.snapshot(), token, now_ms) {
            Ok(login) => return login,
            Err(error) if needs_other_keys(&error) => {}
            Err(error) => specific = specific.or(Some(error)),
        }
    }
    let attempts = listeners.iter().map(|listener| Box::pin(listener.verify(token, now_ms)));
    let outcome = select_ok(attempts).await.map(|(login, _)| login);
    outcome.map_err(|last| specific.map_or(last, AuthError::new))
}

/// An issuer can also replace a key and keep its id, so a bad signature counts too.
const fn needs_other_keys(error: &TokenError) -> bool {
    matches!(error, TokenError::UnknownKey | TokenError::Signature)
}

/// The details concern the node's network, so only the operator learns them.
fn keys_unavailable(cause: impl std::fmt::Display) -> AuthError {
    let message = "the broker cannot load the issuer's keys (JWKS); try again later";
    AuthError {
        hidden_cause: Some(format!("cannot load the JWKS: {cause}")),
        ..AuthError::new(message)
    }
}

/// Adds the status of RFC 7628 to the cause.
// Differs from Kafka, which sends it in a challenge first. Some clients take that for a success.
fn invalid_token(error: AuthError) -> AuthError {
    let hidden_cause = Some(error.cause().to_owned());
    AuthError { message: format!("invalid_token: {}", error.message), hidden_cause, ..error }
}
