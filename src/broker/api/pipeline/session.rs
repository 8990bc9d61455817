//! The state of one connection: who the client is, and how far its SASL login has come.
//!
//! On a SASL listener a connection passes from `Handshake` through `Exchange` to `Authenticated`. A
//! further SaslHandshake returns it to `Exchange` (KIP-368). Only an authenticated connection
//! reaches the API table, except with ApiVersions. Every failure closes the connection, and so does a
//! request after the credential of the login was changed or deleted.

use std::{
    mem,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use kafka_protocol::messages::{
    ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use ottla_access::{
    audit::{Event, Kind, quoted},
    auth::{AuthError, Environment, Exchange, ListenerSasl, Login, SessionCredential, Step},
    net::{CloseReason, Connection, ConnectionSecurity, Gate, Origin, Reply, Response},
};
use ottla_core::{
    protocol::ResponseError,
    security::{CallerIdentity, Mechanism, Principal},
};
use ottla_metadata::ConfigResource;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    connections::{OpenConnection, Registration},
    meter::Throttle,
    reply::Outcome,
    request::{Caller, RequestContext},
};
use crate::{Context, records::fetch_session::ConnectionFetches, security::grants::Grants};

/// The longest session. It keeps a far expiry from overflowing the clock.
const SESSION_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The state of one connection.
#[derive(Debug)]
pub struct Session(Mutex<State>);

#[derive(Debug)]
struct State {
    caller: Arc<Caller>,
    phase: Phase,
    /// Set while a login is due or in progress.
    login_deadline: Option<Instant>,
    throttle: Arc<Throttle>,
    registration: Registration,
}

#[derive(Debug)]
enum Phase {
    /// The listener has no SASL.
    Open,
    /// The client must choose a mechanism.
    Handshake,
    Exchange(Box<Attempt>),
    Authenticated {
        mechanism: Mechanism,
        expires_at: Option<Instant>,
    },
    /// A login has failed, or one of its steps is running.
    Closed,
}

/// A login in progress.
#[derive(Debug)]
struct Attempt {
    mechanism: Mechanism,
    exchange: Exchange,
    max_session: Option<Duration>,
    /// After SaslHandshake v0, the messages have no Kafka header.
    is_raw: bool,
    is_reauthentication: bool,
}

/// Where a frame goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Table,
    /// To [`Session::handshake`].
    Handshake,
    /// To [`Session::authenticate`].
    Authenticate,
    /// To [`Session::authenticate_raw`], without being decoded.
    RawToken,
    /// To [`Session::reject`], with the cause.
    Reject(&'static str),
}

impl Session {
    pub(crate) fn new(
        context: &Context,
        connection: Connection,
        security: ConnectionSecurity,
    ) -> Self {
        let ConnectionSecurity { protocol, identity, origin, activity } = security;
        let has_sasl = protocol.has_sasl();
        let caller = Caller {
            // On a SASL listener the login decides, whatever the certificate says.
            identity: identity.filter(|_| !has_sasl).unwrap_or_else(CallerIdentity::anonymous),
            address: connection.peer,
            listener: Arc::clone(&connection.listener),
            protocol,
            is_token: false,
            credential: None,
            origin,
            grants: Grants::default(),
            session: Mutex::default(),
            fetches: ConnectionFetches::default(),
            known_topics: Arc::default(),
            shares: Arc::default(),
            software: Arc::default(),
            is_dismissed: Arc::default(),
        };
        let registration = context.connections.insert(OpenConnection {
            socket: connection,
            origin,
            activity: activity.unwrap_or_default(),
            software: Arc::clone(&caller.software),
            principal: Mutex::new((!has_sasl).then(|| caller.principal.clone())),
            client_id: Mutex::default(),
        });
        Self(Mutex::new(State {
            registration,
            caller: Arc::new(caller),
            throttle: Arc::default(),
            phase: if has_sasl { Phase::Handshake } else { Phase::Open },
            login_deadline: has_sasl.then(|| Instant::now() + context.node.login_timeout()),
        }))
    }

    pub(crate) fn caller(&self) -> Arc<Caller> {
        Arc::clone(&self.0.lock().caller)
    }

    /// Records the client id of a request, and returns a copy of it.
    pub(crate) fn client_id(&self, id: &str) -> Arc<str> {
        self.0.lock().registration.intern_client_id(id)
    }

    /// The connection's quota state. `None` during a login and for a service, which are neither
    /// charged nor delayed.
    pub(crate) fn throttle(&self) -> Option<Arc<Throttle>> {
        let state = self.0.lock();
        let is_service = matches!(state.caller.origin, Origin::Service(_));
        (state.login_deadline.is_none() && !is_service).then(|| Arc::clone(&state.throttle))
    }

    pub(crate) fn gate(&self) -> Gate {
        let State { caller, login_deadline, .. } = &*self.0.lock();
        // A service has no other node to turn to.
        let is_dismissed =
            caller.origin == Origin::Client && caller.is_dismissed.load(Ordering::Relaxed);
        Gate { login_deadline: *login_deadline, is_dismissed, ..Gate::default() }
    }

    pub(crate) fn route(&self, context: &Context, api_key: Option<i16>) -> Route {
        let key = api_key.and_then(|key| ApiKey::try_from(key).ok());
        let state = self.0.lock();
        match (&state.phase, key) {
            (Phase::Open, _) | (Phase::Handshake, Some(ApiKey::ApiVersions)) => Route::Table,
            (Phase::Handshake | Phase::Authenticated { .. }, Some(ApiKey::SaslHandshake)) => {
                Route::Handshake
            }
            (Phase::Handshake, _) => Route::Reject(
                "the client sent a request without logging in; check its security.protocol",
            ),
            (Phase::Exchange(attempt), _) if attempt.is_raw => Route::RawToken,
            (Phase::Exchange(_), Some(ApiKey::SaslAuthenticate)) => Route::Authenticate,
            (Phase::Exchange(_) | Phase::Closed, _) => {
                Route::Reject("the client sent another request during its login")
            }
            (Phase::Authenticated { expires_at: Some(at), .. }, _) if Instant::now() >= *at => {
                Route::Reject("the session expired and the client did not re-authenticate")
            }
            (Phase::Authenticated { .. }, _) if state.caller.is_revoked(context) => {
                Route::Reject("the credential of the session was changed or deleted")
            }
            (Phase::Authenticated { .. }, _) => Route::Table,
        }
    }

    /// Closes a connection that broke the order of the login, or whose session has ended.
    pub(crate) fn reject(&self, context: &Context, cause: &str) -> Reply {
        let mechanism = match self.take_phase() {
            Phase::Closed => return Reply::Close(CloseReason::NotAuthenticated),
            Phase::Exchange(attempt) => Some(attempt.mechanism),
            Phase::Authenticated { mechanism, .. } => Some(mechanism),
            Phase::Open | Phase::Handshake => None,
        };
        self.record(context, mechanism, Err(&AuthError::new(cause)));
        Reply::Close(CloseReason::NotAuthenticated)
    }

    /// Handles SaslHandshake, which starts a login or a re-authentication.
    pub(crate) async fn handshake(
        &self,
        context: &RequestContext,
        request: &SaslHandshakeRequest,
    ) -> Reply {
        let previous = match self.take_phase() {
            Phase::Authenticated { mechanism, .. } => Some(mechanism),
            _ => None,
        };
        self.0.lock().login_deadline.get_or_insert(Instant::now() + context.node.login_timeout());
        let sasl = listener_sasl(context);
        let enabled = sasl.iter().flat_map(|sasl| sasl.mechanisms());
        let response = SaslHandshakeResponse::default()
            .with_mechanisms(enabled.map(|one| one.name().into()).collect());
        let is_raw = context.version == 0;
        match sasl.and_then(|sasl| start(&sasl, &request.mechanism, is_raw, previous)) {
            Ok(attempt) => {
                self.0.lock().phase = Phase::Exchange(Box::new(attempt));
                context.reply(Outcome::Response(response.into()))
            }
            Err((code, error)) => {
                self.record(context, previous, Err(&error));
                let response = response.with_error_code(code.code());
                close_after(context, context.reply(Outcome::Response(response.into()))).await
            }
        }
    }

    /// Handles SaslAuthenticate, which carries one message of the mechanism.
    pub(crate) async fn authenticate(
        &self,
        context: &RequestContext,
        request: &SaslAuthenticateRequest,
    ) -> Reply {
        let response = SaslAuthenticateResponse::default().with_error_message(None);
        match self.step(context, &request.auth_bytes).await {
            Ok((message, lifetime)) => {
                let lifetime_ms = lifetime.map_or(0, |lifetime| lifetime.as_millis() as i64);
                let response = response
                    .with_auth_bytes(message)
                    .with_session_lifetime_ms(if context.version >= 1 { lifetime_ms } else { 0 });
                context.reply(Outcome::Response(response.into()))
            }
            Err(error) => {
                let response = response
                    .with_error_code(ResponseError::SaslAuthenticationFailed.code())
                    .with_error_message(Some(error.to_string().into()));
                close_after(context, context.reply(Outcome::Response(response.into()))).await
            }
        }
    }

    /// Handles one message of a login that began with SaslHandshake v0, which cannot carry an error.
    pub(crate) async fn authenticate_raw(&self, context: &Context, message: &[u8]) -> Reply {
        match self.step(context, message).await {
            Ok((message, _)) => Response::from(message).into(),
            Err(_) => close_after(context, Reply::Silent).await,
        }
    }

    /// Returns the message for the client and, after the last step, the session's lifetime.
    async fn step(
        &self,
        context: &Context,
        message: &[u8],
    ) -> Result<(Bytes, Option<Duration>), AuthError> {
        let Phase::Exchange(mut attempt) = self.take_phase() else {
            return Err(AuthError::new("no login is in progress"));
        };
        let (image, mechanism) = (context.image(), Some(attempt.mechanism));
        let environment =
            Environment { node: &context.node, image: &image, now_ms: context.clock.wall_ms() };
        let step = attempt.exchange.step(message, environment).await;
        match step.inspect_err(|error| self.record(context, mechanism, Err(error)))? {
            Step::Challenge(challenge) => {
                self.0.lock().phase = Phase::Exchange(attempt);
                Ok((challenge.into(), None))
            }
            Step::Done(message, login) => {
                let lifetime = self.log_in(&attempt, &login, context.clock.wall_ms());
                self.record(context, mechanism, lifetime.as_ref().map(|_| &login));
                Ok((message.into(), lifetime?))
            }
        }
    }

    /// Starts the session, and returns its lifetime if it is limited.
    fn log_in(
        &self,
        attempt: &Attempt,
        login: &Login,
        now_ms: i64,
    ) -> Result<Option<Duration>, AuthError> {
        let mut state = self.0.lock();
        if attempt.is_reauthentication && login.identity.principal != state.caller.principal {
            return Err(AuthError::new(format!(
                "cannot change the principal from {} to {} by re-authenticating",
                state.caller.principal, login.identity.principal
            )));
        }
        // A lifetime of 0 would tell the client that the session never ends.
        let remaining = match login.expires_at_ms.map(|at| at.saturating_sub(now_ms)) {
            Some(..=0) => return Err(AuthError::new("the credential has expired; get a new one")),
            remaining => remaining.map(|ms| Duration::from_millis(ms.unsigned_abs())),
        };
        let lifetime = remaining.into_iter().chain(attempt.max_session).min();
        let lifetime = lifetime.map(|lifetime| lifetime.min(SESSION_MAX));
        state.caller = Arc::new(Caller {
            identity: login.identity.clone(),
            is_token: login.token_requester.is_some(),
            credential: login.credential.clone().map(SessionCredential::new),
            listener: Arc::clone(&state.caller.listener),
            grants: Grants::default(),
            session: Mutex::default(),
            fetches: ConnectionFetches::default(),
            known_topics: Arc::clone(&state.caller.known_topics),
            shares: Arc::clone(&state.caller.shares),
            software: Arc::clone(&state.caller.software),
            is_dismissed: Arc::clone(&state.caller.is_dismissed),
            ..*state.caller
        });
        *state.registration.principal.lock() = Some(login.identity.principal.clone());
        let expires_at = lifetime.map(|lifetime| Instant::now() + lifetime);
        state.phase = Phase::Authenticated { mechanism: attempt.mechanism, expires_at };
        state.login_deadline = None;
        Ok(lifetime)
    }

    fn take_phase(&self) -> Phase {
        mem::replace(&mut self.0.lock().phase, Phase::Closed)
    }

    fn record(
        &self,
        context: &Context,
        mechanism: Option<Mechanism>,
        outcome: Result<&Login, &AuthError>,
    ) {
        let caller = self.caller();
        let (principal, detail) = match outcome {
            Ok(Login { identity, token_requester, .. }) => {
                let detail = |requester| format!("delegation token requested by {requester}");
                let groups = identity.groups.iter();
                let groups = groups.map(|group| format!("group={}", quoted(group.name())));
                let items = token_requester.iter().map(detail).chain(groups);
                (Some(identity.principal.clone()), Vec::from_iter(items).join(", "))
            }
            Err(error) => {
                let known = Some(&caller.principal).filter(|one| **one != Principal::anonymous());
                (error.claimed.as_ref().or(known).cloned(), error.cause().to_owned())
            }
        };
        context.authenticator.count(mechanism, outcome.is_ok());
        if mechanism == Some(Mechanism::OAuthBearer) {
            context.authenticator.warn_of_ignored_groups(&context.image());
        }
        context.audit.record(Event {
            kind: Kind::Login,
            succeeded: outcome.is_ok(),
            principal,
            address: caller.address,
            listener: Arc::clone(&caller.listener),
            action: mechanism.map_or("SASL", Mechanism::name).to_owned(),
            resource: String::new(),
            detail,
        });
    }
}

/// The mechanisms of the caller's listener under the current configuration.
fn listener_sasl(
    context: &RequestContext,
) -> Result<Arc<ListenerSasl>, (ResponseError, AuthError)> {
    let image = context.image();
    let broker = image.config(&ConfigResource::broker(context.node.node_id));
    let cluster_default = image.config(&ConfigResource::all_brokers());
    let layers = context.node.layers(&broker, &cluster_default);
    let sasl = context.authenticator.listener(context.listener(), layers);
    sasl.map_err(|error| (ResponseError::UnsupportedSaslMechanism, AuthError::new(error)))
}

fn start(
    sasl: &ListenerSasl,
    name: &str,
    is_raw: bool,
    previous: Option<Mechanism>,
) -> Result<Attempt, (ResponseError, AuthError)> {
    let Some((mechanism, exchange)) = sasl.start(name) else {
        let name = name.parse().map_or("an unknown mechanism", Mechanism::name);
        let cause = format!("the client requested {name}, which is not in sasl.enabled.mechanisms");
        return Err((ResponseError::UnsupportedSaslMechanism, AuthError::new(cause)));
    };
    if previous.is_some_and(|previous| is_raw || previous != mechanism) {
        let cause = "re-authentication needs SaslHandshake v1 and the mechanism of the first login";
        return Err((ResponseError::IllegalSaslState, AuthError::new(cause)));
    }
    Ok(Attempt {
        mechanism,
        exchange,
        max_session: sasl.max_session(mechanism),
        is_raw,
        is_reauthentication: previous.is_some(),
    })
}

/// Sends `reply` as the connection's last, after a delay that slows down password guessing.
async fn close_after(context: &Context, reply: Reply) -> Reply {
    sleep(context.node.failed_login_delay()).await;
    match reply {
        Reply::Send(response) => Reply::SendThenClose(response, CloseReason::NotAuthenticated),
        _ => Reply::Close(CloseReason::NotAuthenticated),
    }
}

/// SaslHandshake on a listener without SASL.
pub(crate) async fn unexpected_handshake(
    _: &RequestContext,
    _: SaslHandshakeRequest,
) -> SaslHandshakeResponse {
    SaslHandshakeResponse::default().with_error_code(ResponseError::IllegalSaslState.code())
}

/// SaslAuthenticate while no login is in progress.
pub(crate) async fn unexpected_authenticate(
    _: &RequestContext,
    _: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    let message = "SaslAuthenticate request received after successful authentication";
    SaslAuthenticateResponse::default()
        .with_error_code(ResponseError::IllegalSaslState.code())
        .with_error_message(Some(message.into()))
}
