//! The checks around every route, and the final form of every response.
//!
//! The cross-site check keeps the pages of other sites away. The Host check stops DNS rebinding, in
//! which a site points its own name at the worker. It applies only to an open API, because a
//! browser holds no credentials for such a name.

use std::{panic::AssertUnwindSafe, sync::Arc};

use axum::{
    body::{Body, to_bytes},
    extract::Request,
    http::{HeaderMap, HeaderValue, StatusCode, header, request::Parts},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use futures::FutureExt as _;
use ottla_core::{
    base::error_text::CONNECT_ALLOWED_HOSTS,
    http::{HttpError, Peer, SessionUser, identify_sender, is_cross_site, unlisted_host},
};

use super::{ApiError, App, BODY_MAX_BYTES, peers};
use crate::security::Forwarded;

const RESPONSE_HEADERS: [(&str, &str); 3] = [
    ("cache-control", "no-store"),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
];

pub(super) async fn pass(app: Arc<App>, is_https: bool, request: Request, next: Next) -> Response {
    // The worker that forwarded a request completes the Location with its own address.
    let origin = (authority(request.headers()))
        .filter(|_| !request.headers().contains_key(peers::FORWARDED))
        .map(|host| format!("{}://{host}", if is_https { "https" } else { "http" }));
    let handled = async {
        match admit(&app, is_https, request).await {
            Ok(request) => next.run(request).await,
            Err(rejection) => rejection,
        }
    };
    let response = AssertUnwindSafe(handled).catch_unwind().await.unwrap_or_else(|_| {
        let message = "the request caused a panic, which the worker has logged; please report it";
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message).into_response()
    });
    let mut response = in_kafka_format(response);
    let headers = response.headers_mut();
    if let (Some(origin), Some(path)) = (origin, headers.get(header::LOCATION))
        && let Ok(location) =
            HeaderValue::from_bytes(&[origin.as_bytes(), path.as_bytes()].concat())
    {
        headers.insert(header::LOCATION, location);
    }
    for (name, value) in RESPONSE_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Runs before a route's access rule, and prepares what that rule cannot wait for.
async fn admit(app: &App, is_https: bool, request: Request) -> Result<Request, Response> {
    let (mut head, mut body) = request.into_parts();
    if is_cross_site(&head.headers, is_https) {
        let message = "the REST API rejects cross-site requests; send the request directly";
        return Err(HttpError::forbidden(message).into_response());
    }
    if head.uri.path().trim_end_matches('/') == "/health" {
        return Ok(Request::from_parts(head, body));
    }
    let is_secured = app.security.access.is_secured().await;
    if !is_secured.map_err(|error| HttpError::unavailable(error).into_response())? {
        check_host(&app.hosts, &head.headers).map_err(ApiError::into_response)?;
    } else if head.headers.contains_key(peers::CALLER) {
        body = accept_forwarded(app, &mut head, body).await.map_err(ApiError::into_response)?;
    } else if !head.headers.contains_key(header::AUTHORIZATION) {
        let peer = Peer::of(&head.extensions).map_err(HttpError::into_response)?;
        let action = head.method.to_string();
        if let Some(caller) = identify_sender(&*app.security, &head, &peer, action).await? {
            app.security
                .access
                .load_right(&caller.principal)
                .await
                .map_err(HttpError::into_response)?;
        }
    }
    Ok(Request::from_parts(head, body))
}

/// Verifies the caller that another worker vouches for.
async fn accept_forwarded(app: &App, head: &mut Parts, body: Body) -> Result<Body, ApiError> {
    let body = to_bytes(body, BODY_MAX_BYTES).await;
    let body = body.map_err(|_| ApiError::plain(StatusCode::PAYLOAD_TOO_LARGE))?;
    let path = head.uri.path_and_query().map_or("", |path| path.as_str());
    let request = Forwarded { method: head.method.as_str(), path, body: &body };
    let signed = head.headers.get(peers::CALLER).and_then(|value| value.to_str().ok());
    let caller = signed.and_then(|signed| app.security.verify_caller(signed, request));
    let caller = caller.ok_or_else(|| {
        let message = "the signature of a forwarded request is invalid; check that all workers \
                       have the same ottla.connect.secret.key and synchronized clocks";
        ApiError::new(StatusCode::FORBIDDEN, message)
    })?;
    head.extensions.insert(SessionUser(caller));
    Ok(body.into())
}

/// The request's only Host header.
fn authority(headers: &HeaderMap) -> Option<&str> {
    let mut values = headers.get_all(header::HOST).iter();
    values.next().filter(|_| values.next().is_none())?.to_str().ok()
}

fn check_host(allowed: &[String], headers: &HeaderMap) -> Result<(), ApiError> {
    let unlisted = unlisted_host(headers, allowed).map_err(ApiError::bad_request)?;
    let Some(name) = unlisted else { return Ok(()) };
    let message = format!(
        "the REST API is not served under the host name {name}; add that name to the worker's \
         {CONNECT_ALLOWED_HOSTS}"
    );
    Err(ApiError::new(StatusCode::FORBIDDEN, message))
}

/// Gives Kafka Connect's body to the errors of the router and of the shared HTTP layer.
fn in_kafka_format(response: Response) -> Response {
    let (status, kind) = (response.status(), response.headers().get(header::CONTENT_TYPE));
    let error = match response.extensions().get::<HttpError>() {
        Some(error) => ApiError::new(status, error),
        None if status.is_success() || kind.is_some_and(|it| it == "application/json") => {
            return response;
        }
        None => ApiError::plain(status),
    };
    let (mut head, _) = response.into_parts();
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Response::from_parts(head, error.body().to_string().into())
}
