//! Logins, sessions and the checks of a request's origin.
//!
//! A request passes these steps in order:
//! 1. [`origin`]: the Host header, cross-site requests and the security headers of the response.
//! 2. [`admission`], for the API: the session cookie, then the shared HTTP layer's admission, then
//!    the bounds on bodies, handlers and streamed responses.
//!
//! Invariants:
//! - No request body over 4 KiB is read before the caller is admitted.
//! - A session holds no rights. It holds credentials, which the node keeps verifying.
//! - Callers who have not logged in cause no state on the node.

pub(crate) mod admission;
mod cookies;
mod guard;
pub(crate) mod oidc;
pub(crate) mod origin;
mod provider;
mod sessions;

use std::{sync::Arc, time::Duration};

use axum::{
    extract::FromRequestParts,
    http::{HeaderMap, HeaderValue, StatusCode, header, request::Parts},
    response::Response,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use ottla_core::{
    http::{Credentials, Event, Outcome, Peer, SessionUser, identify_sender, log_in},
    security::{CallerIdentity, Principal},
    service::{ConsoleSettings, Host},
};
use ottla_service::HostGuard;

use self::{
    admission::Capacity,
    cookies::Cookie,
    guard::is_administrative,
    oidc::Oidc,
    sessions::{Activity, Login, SessionKey, Sessions},
};
use crate::{
    ApiError,
    call::{Shared, Slot},
};

/// Marks a poll, which does not extend a session's idle timeout.
const BACKGROUND: &str = "x-ottla-background";
/// The longest part of a path that is audited.
const AUDITED_PATH_CHARS: usize = 320;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The state of this module.
#[derive(Debug)]
pub(crate) struct Auth {
    settings: ConsoleSettings,
    slot: Slot,
    sessions: Sessions,
    capacity: Capacity,
    oidc: Option<Oidc>,
}

impl Auth {
    pub(crate) fn new(settings: ConsoleSettings, slot: Slot) -> Arc<Self> {
        let sessions = Sessions::new(settings.session_idle_timeout, settings.session_lifetime);
        let oidc = settings.oidc.clone().map(Oidc::new);
        Arc::new(Self { settings, slot, sessions, capacity: Capacity::default(), oidc })
    }

    /// Removes expired sessions, so that their credentials leave memory, until the task is aborted.
    pub(crate) async fn expire_sessions(self: Arc<Self>) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            self.sessions.remove_expired();
        }
    }

    /// Whether the browser uses HTTPS. A false `X-Forwarded-Proto` only harms its sender.
    fn is_https(&self, headers: &HeaderMap) -> bool {
        self.settings.is_encrypted
            || headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https")
    }
}

/// A request to a started node, from a caller who may not have logged in.
#[derive(Debug)]
pub(crate) struct Visit {
    auth: Arc<Auth>,
    pub(crate) shared: Arc<Shared>,
    peer: Arc<Peer>,
    headers: HeaderMap,
    /// The method and the path, for audit events.
    action: String,
}

impl<S: Send + Sync> FromRequestParts<S> for Visit {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let auth = head.extensions.get::<Arc<Auth>>().cloned().ok_or_else(|| {
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "the route has no origin check")
        })?;
        let path: String = head.uri.path().chars().take(AUDITED_PATH_CHARS).collect();
        Ok(Self {
            shared: Shared::of(&auth.slot)?,
            auth,
            peer: Peer::of(&head.extensions)?,
            headers: head.headers.clone(),
            action: format!("{} {path}", head.method),
        })
    }
}

impl Visit {
    pub(crate) fn offers_oidc(&self) -> bool {
        self.auth.oidc.is_some()
    }

    /// Who sent the request, by its `Authorization` header, session or client certificate.
    pub(crate) async fn sender(
        &self,
        head: &mut Parts,
    ) -> Result<Option<CallerIdentity>, Response> {
        self.resume_session(head).await;
        identify_sender(&self.guard(), head, &self.peer, self.action.clone()).await
    }

    /// The sender's own credentials as an `Authorization` header: the request's header, otherwise
    /// its session's login.
    pub(crate) fn authorization(&self) -> Option<HeaderValue> {
        let of_session = || {
            let text = match self.auth.sessions.credentials(self.session_key()?)? {
                Credentials::Basic { user, password } => {
                    format!("Basic {}", STANDARD.encode(format!("{user}:{}", password.expose())))
                }
                Credentials::Bearer(token) => format!("Bearer {}", token.expose()),
            };
            HeaderValue::try_from(text).ok()
        };
        let mut value = self.headers.get(header::AUTHORIZATION).cloned().or_else(of_session)?;
        value.set_sensitive(true);
        Some(value)
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.peer.has_certificate()
    }

    /// Verifies `credentials` and replaces the request's session with a new one. Returns its user
    /// and the `Set-Cookie` header.
    pub(crate) async fn start_session(
        &self,
        credentials: Credentials,
    ) -> Result<(CallerIdentity, HeaderValue), Response> {
        let password_version = self.password_version(&credentials);
        let identity = log_in(&self.guard(), &credentials, &self.peer, self.action.clone()).await?;
        if let Some(replaced) = self.session_key() {
            self.auth.sessions.end(replaced);
        }
        let login = Login { identity: identity.clone(), password_version };
        let id = self.auth.sessions.start(login, credentials);
        self.audit(identity.principal.clone(), "logged in to the console");
        Ok((identity, self.session_cookie().set(id.expose())))
    }

    /// Ends the request's session, if it has one. Returns the `Set-Cookie` header.
    pub(crate) fn end_session(&self) -> HeaderValue {
        if let Some(principal) = self.session_key().and_then(|key| self.auth.sessions.end(key)) {
            self.audit(principal, "logged out of the console");
        }
        self.session_cookie().clear()
    }

    /// If the request has a valid session, adds its user to `head` and returns its key.
    async fn resume_session(&self, head: &mut Parts) -> Option<SessionKey> {
        let key = self.session_key()?;
        let is_poll = self.headers.get(BACKGROUND).is_some_and(|value| value == "1");
        let activity = if is_poll { Activity::Background } else { Activity::User };
        head.extensions.insert(SessionUser(self.session_user(key, activity).await?));
        Some(key)
    }

    async fn session_user(&self, key: SessionKey, activity: Activity) -> Option<CallerIdentity> {
        let verify = |credentials: Credentials| async move {
            let identity = self.host().authenticate(&credentials).await.ok()?;
            Some(Login { identity, password_version: self.password_version(&credentials) })
        };
        self.auth.sessions.resume(key, activity, verify).await
    }

    fn password_version(&self, credentials: &Credentials) -> Vec<u8> {
        match credentials {
            Credentials::Basic { user, .. } => self.host().password_version(user),
            Credentials::Bearer(_) => Vec::new(),
        }
    }

    fn session_key(&self) -> Option<SessionKey> {
        self.session_cookie().read(&self.headers).map(SessionKey::of)
    }

    fn session_cookie(&self) -> Cookie {
        self.cookie(&cookies::SESSION)
    }

    fn cookie(&self, kind: &'static cookies::Kind) -> Cookie {
        let node = format!("{}/{}", self.host().cluster_id(), self.host().node_id());
        Cookie::new(kind, &node, self.auth.is_https(&self.headers))
    }

    fn host(&self) -> &dyn Host {
        &*self.shared.host
    }

    fn guard(&self) -> HostGuard {
        HostGuard { host: Arc::clone(&self.shared.host), is_administrative }
    }

    fn audit(&self, principal: Principal, detail: &str) {
        self.host().audit(Event {
            outcome: Outcome::Changed,
            principal: Some(principal),
            address: self.peer.address(),
            action: self.action.clone(),
            detail: detail.to_owned(),
        });
    }
}
