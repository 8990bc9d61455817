//! The session routes: who the caller is, login with a password, and logout.

use axum::{
    Json,
    http::{header, request::Parts},
    response::{IntoResponse, Response},
};
use ottla_core::{
    http::{Credentials, Policy},
    security::{CallerIdentity, Secret},
};
use serde::{Deserialize, Serialize};

use super::Api;
use crate::{ApiError, auth::Visit, call::Input};

pub(super) fn routes(api: Api) -> Api {
    api.get("/session", describe)
        .post("/session", log_in)
        .delete("/session", log_out)
        .described_by(include_str!("openapi.json"))
}

#[derive(Debug, Serialize)]
struct Session {
    authenticated: bool,
    login_required: bool,
    principal: Option<String>,
    oidc: bool,
    node_id: i32,
    cluster_id: Option<String>,
    version: &'static str,
    schemas: bool,
}

impl Session {
    fn new(visit: &Visit, policy: Policy, user: Option<CallerIdentity>) -> Self {
        let (host, login_required) = (&visit.shared.host, policy == Policy::Authenticated);
        Self {
            authenticated: user.is_some(),
            login_required,
            cluster_id: (user.is_some() || !login_required).then(|| host.cluster_id().to_string()),
            principal: user.map(|user| user.principal.to_string()),
            oidc: visit.offers_oidc(),
            node_id: host.node_id().wire(),
            version: env!("CARGO_PKG_VERSION"),
            schemas: visit.shared.tools.schemas.can_encode(),
        }
    }
}

/// It has no `Debug`, because of the password.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Login {
    username: String,
    password: String,
}

async fn describe(visit: Visit, mut head: Parts) -> Result<Response, ApiError> {
    let policy = visit.shared.host.policy()?;
    let sender = if policy == Policy::Open { Ok(None) } else { visit.sender(&mut head).await };
    Ok(sender.map(|user| Json(Session::new(&visit, policy, user))).into_response())
}

async fn log_in(visit: Visit, login: Result<Input<Login>, ApiError>) -> Result<Response, ApiError> {
    // The parser's message could quote the password.
    let Input(Login { username, password }) = login.map_err(|error| {
        let message = "send at most 4 KiB of JSON with the strings `username` and `password`";
        ApiError::new(error.status(), message)
    })?;
    let policy = visit.shared.host.policy()?;
    if policy == Policy::Open {
        return Err(ApiError::conflict("this cluster is not secured: use it without a login"));
    }
    if username.is_empty() || username.contains(char::is_control) {
        return Err(ApiError::bad_request("`username` must be printable text, and not empty"));
    }
    let credentials = Credentials::Basic { user: username, password: Secret::new(password) };
    let started = visit.start_session(credentials).await.map(|(user, cookie)| {
        ([(header::SET_COOKIE, cookie)], Json(Session::new(&visit, policy, Some(user))))
    });
    Ok(started.into_response())
}

async fn log_out(visit: Visit) -> Result<Response, ApiError> {
    let cookie = visit.end_session();
    let session = Session::new(&visit, visit.shared.host.policy()?, None);
    Ok(([(header::SET_COOKIE, cookie)], Json(session)).into_response())
}
