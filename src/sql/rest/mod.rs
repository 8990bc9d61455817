//! ksqlDB's REST API.
//!
//! The handlers only translate. The guard authenticates a caller, and the engine authorizes each
//! statement. A response that streams rows drives its query, so a slow client slows the query down
//! and a disconnect cancels it.
//!
//! References: ksqlDB's public REST API documentation.

mod entities;
mod error;
mod inserts;
mod request;
mod rows;
mod statements;
mod statistics;
mod status;
#[cfg(test)]
mod tests;

use std::{panic::AssertUnwindSafe, sync::Arc};

use axum::{
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
    routing::MethodFilter,
};
use futures::FutureExt as _;
use ottla_core::http::{Access, Guard, HttpError, Routes, is_cross_site};

use self::error::ApiError;
use crate::engine::Engine;

/// The paths whose request bodies stay open.
pub(crate) const OPEN_BODIES: &[&str] = &["/inserts-stream"];

const JSON: &str = "application/json";
const KSQL_JSON: &str = "application/vnd.ksql.v1+json";
const DELIMITED: &str = "application/vnd.ksqlapi.delimited.v1";

const RESPONSE_HEADERS: [(&str, &str); 3] = [
    ("cache-control", "no-store"),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
];

pub(crate) struct Options {
    pub engine: Engine,
    /// Renders the body of `GET /metrics`.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
}

type App = Arc<Options>;

/// The routes of one listener. The guard only authenticates, because the engine authorizes each
/// statement. An `HttpError` of the guard is returned in ksqlDB's error format.
///
/// Each route sets its own body limit.
pub(crate) fn routes<G: Guard<Right = ()>>(guard: Arc<G>, options: Options) -> Routes<G> {
    const USER: Access<()> = Access::Needs(());
    let (get, post) = (MethodFilter::GET, MethodFilter::POST);
    Routes::<G, App>::new(guard)
        .route(post, "/ksql", USER, statements::execute)
        .route(post, "/query", USER, rows::query)
        .route(post, "/query-stream", USER, rows::query_stream)
        .route(post, "/close-query", USER, rows::close_query)
        .route(post, "/inserts-stream", USER, inserts::stream)
        .route(get, "/status", USER, statements::statuses)
        .route(get, "/status/{*command}", USER, statements::status)
        .route(get, "/queries", USER, statements::queries)
        .route(get, "/is_valid_property/{key}", USER, statements::is_valid_property)
        .route(get, "/", USER, status::info)
        .route(get, "/info", USER, status::info)
        .route(get, "/v1/metadata", USER, status::metadata)
        .route(get, "/v1/metadata/id", USER, status::cluster_id)
        .route(get, "/metrics", USER, status::metrics)
        .route(get, "/healthcheck", Access::Public, status::health)
        .with_state(Arc::new(options))
        .wrap(gate)
}

/// Keeps the pages of other sites away, also from an open API, and completes every response.
async fn gate(request: Request, next: Next) -> Response {
    let response = if !request.method().is_safe() && is_cross_site(request.headers(), false) {
        let message = "the REST API rejects cross-site requests; send the request directly";
        HttpError::forbidden(message).into_response()
    } else {
        AssertUnwindSafe(next.run(request)).catch_unwind().await.unwrap_or_else(|_| panicked())
    };
    let mut response = in_ksql_format(response);
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn panicked() -> Response {
    let message = "the request caused a panic, which the server has logged; please report it";
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message).into_response()
}

/// Gives ksqlDB's body to the errors of the router and of the shared HTTP layer.
#[must_use]
pub(crate) fn in_ksql_format(response: Response) -> Response {
    let (status, kind) = (response.status(), response.headers().get(header::CONTENT_TYPE));
    let error = match response.extensions().get::<HttpError>() {
        Some(error) => ApiError::new(status, error),
        None if status.is_success() || kind.is_some_and(|it| it == JSON || it == KSQL_JSON) => {
            return response;
        }
        None => ApiError::new(status, format!("HTTP {status}")),
    };
    let (mut head, _) = response.into_parts();
    head.extensions.remove::<HttpError>();
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    Response::from_parts(head, error.body.to_string().into())
}
