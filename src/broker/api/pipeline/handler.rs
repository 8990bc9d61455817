//! The start of the request pipeline: decodes a frame under the memory guard, attaches the caller,
//! and passes the request to the [`Session`] if it belongs to a login, otherwise to the [`meter`].

use std::net::IpAddr;

use ottla_access::{
    audit::{Event, Kind},
    net::{
        Admit, CloseReason, Connection, ConnectionSecurity, Frame, Gate, Handler, Origin, Reply,
        RequestClass, RequestMemory, Started,
    },
};
use ottla_core::protocol::{
    api::{self, Body},
    messages::{ApiKey, RequestKind},
};
use ottla_replication::Carrier;
use tracing::debug;

use super::{
    class,
    meter::{self, Usage},
    reply::without_length,
    request::RequestContext,
    session::{Route, Session},
};
use crate::Context;

/// The memory that a decoded request may take before the login, in addition to its frame.
const LOGIN_DECODED_MAX_BYTES: usize = 4 << 10;

/// Handles the requests of client connections.
#[derive(Debug, Clone)]
pub struct Api {
    context: Context,
}

impl Api {
    /// Creates a handler that serves requests from `context`.
    #[must_use]
    pub const fn new(context: Context) -> Self {
        Self { context }
    }
}

impl Handler for Api {
    type Session = Session;

    fn admit(&self, address: IpAddr) -> Admit {
        self.context.throttler.admit(self.context.image().quotas(), address)
    }

    fn open(&self, connection: Connection, security: ConnectionSecurity) -> Session {
        if let (Some(identity), Origin::Client) = (&security.identity, security.origin) {
            let login = tls_login(&connection);
            let principal = Some(identity.principal.clone());
            self.context.audit.record(Event { succeeded: true, principal, ..login });
        }
        Session::new(&self.context, connection, security)
    }

    fn handshake_failed(&self, connection: &Connection, cause: &dyn std::error::Error) {
        self.context.audit.record(Event { detail: cause.to_string(), ..tls_login(connection) });
    }

    fn gate(&self, session: &Session) -> Gate {
        let muted_until =
            session.throttle().and_then(|throttle| throttle.muted_until(&self.context));
        Gate { muted_until, ..session.gate() }
    }

    fn classify(&self, request: &Frame) -> RequestClass {
        class::of(request)
    }

    async fn start(&self, session: &Session, frame: Frame, memory: &mut RequestMemory) -> Started {
        let route = session.route(&self.context, frame.api_key());
        match route {
            Route::Reject(cause) => return session.reject(&self.context, cause).into(),
            Route::RawToken => {
                return session.authenticate_raw(&self.context, &frame.payload).await.into();
            }
            Route::Table | Route::Handshake | Route::Authenticate => {}
        }
        let (caller, frame_bytes) = (session.caller(), frame.payload.len());
        let mut usage = Usage::new(&self.context, frame_bytes);
        let decoded = match usage.timed(|| api::check_request(frame.payload.clone())) {
            Ok(checked)
                if checked.memory_bytes() > LOGIN_DECODED_MAX_BYTES
                    && session.gate().login_deadline.is_some() =>
            {
                return session.reject(&self.context, "a login request has too many fields").into();
            }
            Ok(checked) => {
                // The decoded form can be many times larger than the frame.
                memory.grow(checked.memory_bytes()).await;
                usage.timed(|| checked.decode_body())
            }
            Err(error) => Err(error),
        };
        let decoded =
            decoded.inspect_err(|error| self.context.error_counts.count_undecodable(error));
        let (key, header, body) = match decoded {
            Ok(request) => request,
            Err(error) => {
                debug!(peer = %caller.address, %error, "cannot decode a request");
                let reply = undecodable(&error);
                if matches!(reply, Reply::Close(_)) {
                    let log = &self.context.undecodable;
                    log.record(caller.address, &caller.principal, &frame.payload, &error);
                }
                return reply.into();
            }
        };
        drop(frame.payload);
        // The memory is released once the records are written, so that a Produce that waits for
        // replicas does not keep other requests from being read.
        let carrier = (key == ApiKey::Produce)
            .then(|| Carrier { bytes: frame_bytes, memory: Some(memory.share()) });
        let context = RequestContext {
            shared: self.context.clone(),
            caller,
            // A copy, because a slice would keep the whole frame in memory.
            client_id: session.client_id(header.client_id.as_deref().unwrap_or_default()),
            key,
            version: header.request_api_version,
            correlation_id: header.correlation_id,
            carrier: carrier.unwrap_or_default(),
            shortage: memory.shortage(),
            meter: None,
            reasons: None,
        };
        match (route, body) {
            (Route::Handshake, Body::Codec(RequestKind::SaslHandshake(request))) => {
                session.handshake(&context, &request).await.into()
            }
            (Route::Authenticate, Body::Codec(RequestKind::SaslAuthenticate(request))) => {
                session.authenticate(&context, &request).await.into()
            }
            (_, body) => meter::dispatch(context, body, session.throttle(), usage).await,
        }
    }
}

/// The audit event of a TLS handshake, without its outcome.
fn tls_login(connection: &Connection) -> Event {
    Event {
        kind: Kind::Login,
        succeeded: false,
        principal: None,
        address: connection.peer,
        listener: connection.listener.clone(),
        action: "SSL".to_owned(),
        resource: String::new(),
        detail: String::new(),
    }
}

fn undecodable(error: &api::DecodeError) -> Reply {
    match error.answer() {
        Some(response) => Reply::Send(without_length(response).into()),
        None => Reply::Close(match error {
            api::DecodeError::UnknownApi { .. } | api::DecodeError::UnsupportedVersion { .. } => {
                CloseReason::UnsupportedRequest
            }
            _ => CloseReason::MalformedRequest,
        }),
    }
}
