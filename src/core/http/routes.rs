//! Routes with access rules, and the checks that run before their handlers.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    Router,
    extract::{Request, State},
    handler::Handler,
    http::{HeaderValue, StatusCode, header, request::Parts},
    middleware::{Next, from_fn, from_fn_with_state},
    response::{IntoResponse, Response},
    routing::{MethodFilter, on},
};
use parking_lot::Mutex;

use super::{
    Access, Caller, Credentials, Event, Guard, HttpError, LoginError, Outcome, Policy,
    cross_site::{is_cross_site, unlisted_host},
    server::Peer,
};
use crate::security::{CallerIdentity, Principal};

/// The longest part of an unverified user name or host name that is audited.
const CLAIMED_NAME_MAX_CHARS: usize = 128;
const NO_CREDENTIALS: &str = "this request needs authentication: send a user name and password \
                              (Basic), a bearer token or a client certificate";
const NO_LOGIN: &str = "the cluster requires a login beside the client certificate: also send a \
                        user name and password (Basic) or a bearer token";
const NO_CERTIFICATE: &str = "the cluster requires a client certificate beside this login: send one. \
    The node requests it if listener.name.ottla_http.ssl.client.auth is requested, or for the Schema \
    Registry the same key for ottla_registry. Connect and SQL use listeners.https.ssl.client.auth";
const CROSS_SITE: &str =
    "a page of another origin may not change anything; send the request directly";

/// The routes of a service. `S` is the state that their handlers still need.
pub struct Routes<G, S = ()> {
    guard: Arc<G>,
    router: Router<S>,
}

impl<G: Guard, S: Clone + Send + Sync + 'static> Routes<G, S> {
    #[must_use]
    pub fn new(guard: Arc<G>) -> Self {
        Self { guard, router: Router::new() }
    }

    /// Adds a route. A handler for GET must not change anything, because any web page can make a
    /// browser send that method.
    ///
    /// # Panics
    /// If the route exists or its path is malformed.
    #[must_use]
    pub fn route<H: Handler<T, S>, T: 'static>(
        self,
        method: MethodFilter,
        path: &str,
        access: Access<G::Right>,
        handler: H,
    ) -> Self {
        let mut route = on(method, handler);
        if let Access::Needs(right) = access {
            let state = (Arc::clone(&self.guard), right, Arc::<str>::from(path));
            route = route.route_layer(from_fn_with_state(state, check::<G>));
        }
        Self { router: self.router.route(path, route), guard: self.guard }
    }

    /// Adds every route of `router`, and its fallback, under one rule.
    ///
    /// # Panics
    /// If one of them exists.
    #[must_use]
    pub fn merge(self, access: Access<G::Right>, mut router: Router<S>) -> Self {
        if let Access::Needs(right) = access {
            let state = (Arc::clone(&self.guard), right, Arc::<str>::from("*"));
            router = router.layer(from_fn_with_state(state, check::<G>));
        }
        Self { router: self.router.merge(router), guard: self.guard }
    }

    /// Provides the state for the routes so far. Later routes may need another.
    #[must_use]
    pub fn with_state<Later>(self, state: S) -> Routes<G, Later> {
        Routes { guard: self.guard, router: self.router.with_state(state) }
    }

    /// Runs `middleware` around the routes so far, their access rules and the fallback.
    #[must_use]
    pub fn wrap<F, R>(self, middleware: F) -> Self
    where
        F: Fn(Request, Next) -> R + Clone + Send + Sync + 'static,
        R: Future<Output = Response> + Send + 'static,
    {
        Self { router: self.router.layer(from_fn(middleware)), guard: self.guard }
    }

    pub(super) fn into_router(self) -> Router<S> {
        self.router
    }
}

/// The description of a change in its audit event. A guarded handler with an unsafe method extracts
/// it as an `Extension`, and sets it before it makes the change.
#[derive(Debug, Clone, Default)]
pub struct AuditNote(Arc<Mutex<String>>);

impl AuditNote {
    /// `description` must not contain a secret.
    pub fn set(&self, description: String) {
        *self.0.lock() = description;
    }
}

/// Why a handler does not run.
enum Rejection {
    Login { claimed: Option<Principal>, message: String, cause: String },
    Denied { principal: Principal, error: HttpError },
    Undecided(HttpError),
}

/// The guard, the right and the path of a route.
type Rule<G> = (Arc<G>, <G as Guard>::Right, Arc<str>);

/// The user of a session that the service has verified. A middleware adds it to a request as an
/// extension. It ranks below an `Authorization` header and above a client certificate.
#[derive(Debug, Clone)]
pub struct SessionUser(pub CallerIdentity);

async fn check<G: Guard>(
    State((guard, right, path)): State<Rule<G>>,
    request: Request,
    next: Next,
) -> Response {
    let action = format!("{} {path}", request.method());
    run_guarded(&*guard, right, action, request, |request| next.run(request)).await
}

/// Runs `handler` if the caller has `right`, and audits rejections and changes as `action`. This is
/// what [`Access::Needs`] does, for a service that shares another service's listener.
pub async fn run_guarded<G: Guard, F: Future<Output = Response>>(
    guard: &G,
    right: G::Right,
    action: String,
    request: Request,
    handler: impl FnOnce(Request) -> F,
) -> Response {
    let (mut head, body) = request.into_parts();
    let peer = match Peer::of(&head.extensions) {
        Ok(peer) => peer,
        Err(error) => return error.into_response(),
    };
    let caller = match admit(guard, &head, &peer, right).await {
        Ok(identity) => Caller { identity, address: peer.address },
        Err(rejection) => return reject(guard, rejection, peer.address, action).await,
    };
    head.extensions.insert(caller.clone());
    if head.method.is_safe() {
        return handler(Request::from_parts(head, body)).await;
    }
    let note = AuditNote::default();
    head.extensions.insert(note.clone());
    let change = Change { guard, caller, action, note, status: None };
    let response = handler(Request::from_parts(head, body)).await;
    change.finish(response.status());
    response
}

/// Returns who sent a request, or `None` if it has no credentials. It checks no right.
///
/// # Errors
/// The response to wrong credentials, after the audit event and the delay.
pub async fn identify_sender(
    guard: &impl Guard,
    head: &Parts,
    peer: &Peer,
    action: String,
) -> Result<Option<CallerIdentity>, Response> {
    match identify(guard, head, peer).await {
        Ok(identity) => Ok(identity),
        Err(rejection) => Err(reject(guard, rejection, peer.address, action).await),
    }
}

/// Verifies credentials that did not come in a header, such as those of a login form.
///
/// # Errors
/// The response to wrong credentials, after the audit event and the delay.
pub async fn log_in(
    guard: &impl Guard,
    credentials: &Credentials,
    peer: &Peer,
    action: String,
) -> Result<CallerIdentity, Response> {
    match verify(guard, credentials, peer).await {
        Ok(identity) => Ok(identity),
        Err(rejection) => Err(reject(guard, rejection, peer.address, action).await),
    }
}

async fn admit<G: Guard>(
    guard: &G,
    head: &Parts,
    peer: &Peer,
    right: G::Right,
) -> Result<CallerIdentity, Rejection> {
    let policy = guard.policy(right).await.map_err(Rejection::Undecided)?;
    if policy == Policy::Open {
        return check_host(guard, head, peer).map(|()| CallerIdentity::anonymous());
    }
    let identified = identify(guard, head, peer).await?;
    let is_anonymous = identified.is_none();
    if is_anonymous && policy == Policy::Authorized {
        check_host(guard, head, peer)?;
    }
    let identity = identified.unwrap_or_else(CallerIdentity::anonymous);
    let caller = Caller { identity, address: peer.address };
    let error = if !head.method.is_safe() && is_cross_site(&head.headers, peer.is_encrypted) {
        HttpError::forbidden(CROSS_SITE)
    } else if is_anonymous && policy == Policy::Authenticated {
        let message = if peer.certificate.is_some() { NO_LOGIN } else { NO_CREDENTIALS };
        HttpError::new(StatusCode::UNAUTHORIZED, message)
    } else {
        match guard.authorize(&caller, right) {
            Ok(()) => return Ok(caller.identity),
            Err(error) if error.status().is_server_error() => {
                return Err(Rejection::Undecided(error));
            }
            // Many clients send their credentials only after a 401.
            Err(error) if is_anonymous => HttpError::new(StatusCode::UNAUTHORIZED, error),
            Err(error) => error,
        }
    };
    Err(Rejection::Denied { principal: caller.identity.principal, error })
}

/// Stops DNS rebinding, in which a site points its own name at the service. With TLS the browser
/// rejects the certificate instead.
fn check_host(guard: &impl Guard, head: &Parts, peer: &Peer) -> Result<(), Rejection> {
    // A browser always sends exactly one Host header.
    let name = unlisted_host(&head.headers, &[]).ok().flatten();
    let Some(name) = name.filter(|name| !peer.is_encrypted && !guard.serves_host(name)) else {
        return Ok(());
    };
    let name: String = name.chars().take(CLAIMED_NAME_MAX_CHARS).collect();
    let error = HttpError::forbidden(format!(
        "this node does not serve anonymous requests under the host name {name}; use its IP \
         address, or add the name to ottla.console.allowed.hosts"
    ));
    Err(Rejection::Denied { principal: CallerIdentity::anonymous().principal, error })
}

/// Returns `None` if there are no credentials. A wrong header never falls back to the certificate.
async fn identify(
    guard: &impl Guard,
    head: &Parts,
    peer: &Peer,
) -> Result<Option<CallerIdentity>, Rejection> {
    let unusable =
        |cause: String| Rejection::Login { claimed: None, message: cause.clone(), cause };
    let credentials = Credentials::from_headers(&head.headers);
    let Some(credentials) = credentials.map_err(|error| unusable(error.to_string()))? else {
        if let Some(SessionUser(identity)) = head.extensions.get() {
            return Ok(Some(identity.clone()));
        }
        let certificate =
            peer.certificate.clone().filter(|_| !guard.login_factors().certificate_needs_login);
        let principal = certificate.transpose().map_err(unusable)?;
        return Ok(principal.map(CallerIdentity::without_groups));
    };
    verify(guard, &credentials, peer).await.map(Some)
}

async fn verify(
    guard: &impl Guard,
    credentials: &Credentials,
    peer: &Peer,
) -> Result<CallerIdentity, Rejection> {
    let needs_certificate = match credentials {
        Credentials::Basic { .. } => guard.login_factors().password_needs_certificate,
        Credentials::Bearer(_) => guard.login_factors().token_needs_certificate,
    };
    // First, so that a caller without a certificate cannot try passwords.
    if needs_certificate && peer.certificate.is_none() {
        let (message, cause) = (NO_CERTIFICATE.to_owned(), "no client certificate".to_owned());
        return Err(Rejection::Login { claimed: claimed_user(credentials), message, cause });
    }
    guard.authenticate(credentials).await.map_err(|LoginError { message, cause }| {
        Rejection::Login { claimed: claimed_user(credentials), message, cause }
    })
}

async fn reject(
    guard: &impl Guard,
    rejection: Rejection,
    address: SocketAddr,
    action: String,
) -> Response {
    match rejection {
        Rejection::Undecided(error) => error.into_response(),
        Rejection::Denied { principal, error } => {
            let (principal, detail) = (Some(principal), error.to_string());
            guard.audit(Event { outcome: Outcome::Denied, principal, address, action, detail });
            error.into_response()
        }
        Rejection::Login { claimed: principal, message, cause: detail } => {
            let outcome = Outcome::LoginFailed;
            guard.audit(Event { outcome, principal, address, action, detail });
            tokio::time::sleep(guard.failure_delay()).await;
            let error = HttpError::new(StatusCode::UNAUTHORIZED, message);
            ([(header::CONNECTION, HeaderValue::from_static("close"))], error).into_response()
        }
    }
}

fn claimed_user(credentials: &Credentials) -> Option<Principal> {
    let Credentials::Basic { user, .. } = credentials else { return None };
    Some(Principal::user(&user.chars().take(CLAIMED_NAME_MAX_CHARS).collect::<String>()))
}

/// A change in progress. It is audited when dropped, because a client that disconnects cancels the
/// handler, but not necessarily the change.
struct Change<'a, G: Guard> {
    guard: &'a G,
    caller: Caller,
    action: String,
    note: AuditNote,
    status: Option<StatusCode>,
}

impl<G: Guard> Change<'_, G> {
    fn finish(mut self, status: StatusCode) {
        self.status = Some(status);
    }
}

impl<G: Guard> Drop for Change<'_, G> {
    fn drop(&mut self) {
        let note = self.note.0.lock().clone();
        let with = |cause: &str| match note.as_str() {
            "" => cause.to_owned(),
            note => format!("{note}: {cause}"),
        };
        let (outcome, detail) = match self.status {
            Some(status) if status.is_success() => (Outcome::Changed, note.clone()),
            Some(status) if status.is_server_error() => {
                (Outcome::ChangeUnknown, with(&status.to_string()))
            }
            Some(status) => (Outcome::ChangeFailed, with(&status.to_string())),
            None => (Outcome::ChangeUnknown, with("the connection closed")),
        };
        self.guard.audit(Event {
            outcome,
            principal: Some(self.caller.principal.clone()),
            address: self.caller.address,
            action: std::mem::take(&mut self.action),
            detail,
        });
    }
}
