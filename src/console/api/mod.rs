//! The JSON API under `/api/v1`. Each area has its routes and their OpenAPI description.

mod cluster;
mod configs;
mod connectors;
mod groups;
mod links;
mod messages;
mod openapi;
mod overview;
mod schemas;
pub(crate) mod security;
mod session;
mod sql;
mod topics;

use axum::{
    Router,
    extract::DefaultBodyLimit,
    handler::Handler,
    http::StatusCode,
    middleware::from_fn,
    routing::{MethodFilter, any, on},
};
use ottla_client::PerElement;

pub(crate) use self::overview::HealthCache;
use crate::{ApiError, auth::admission, call::Slot, tools::MoveOutcome};

pub(crate) const PREFIX: &str = "/api/v1";
/// The largest request body of a caller who may not have logged in.
const PUBLIC_BODY_BYTES: usize = 4 << 10;

/// The routes, and the parts of their description.
#[derive(Debug, Default)]
pub(crate) struct Api {
    router: Router<Slot>,
    /// The method, in lower case, and the path of each route.
    pub(crate) operations: Vec<(&'static str, &'static str)>,
    /// JSON objects with `paths` and `schemas`.
    pub(crate) descriptions: Vec<&'static str>,
}

impl Api {
    /// `handler` must not change anything.
    fn get<H: Handler<T, Slot>, T: 'static>(self, path: &'static str, handler: H) -> Self {
        self.route("get", MethodFilter::GET, path, handler)
    }

    fn post<H: Handler<T, Slot>, T: 'static>(self, path: &'static str, handler: H) -> Self {
        self.route("post", MethodFilter::POST, path, handler)
    }

    fn put<H: Handler<T, Slot>, T: 'static>(self, path: &'static str, handler: H) -> Self {
        self.route("put", MethodFilter::PUT, path, handler)
    }

    fn delete<H: Handler<T, Slot>, T: 'static>(self, path: &'static str, handler: H) -> Self {
        self.route("delete", MethodFilter::DELETE, path, handler)
    }

    fn route<H: Handler<T, Slot>, T: 'static>(
        mut self,
        name: &'static str,
        method: MethodFilter,
        path: &'static str,
        handler: H,
    ) -> Self {
        self.router = self.router.route(&format!("{PREFIX}{path}"), on(method, handler));
        self.operations.push((name, path));
        self
    }

    fn described_by(mut self, description: &'static str) -> Self {
        self.descriptions.push(description);
        self
    }

    fn into_router(self, body_bytes: usize) -> Router<Slot> {
        let wrong_method = async || {
            let message = format!("this path has no such method: see {PREFIX}/openapi.json");
            ApiError::new(StatusCode::METHOD_NOT_ALLOWED, message)
        };
        self.router
            .method_not_allowed_fallback(wrong_method)
            .route_layer(DefaultBodyLimit::max(body_bytes))
    }
}

/// The result of a change to several partitions. If all of them failed, it is the first error, so
/// that a denial has its own status.
fn outcome(results: &PerElement<()>) -> Result<MoveOutcome, ApiError> {
    let outcome = MoveOutcome::of(results);
    match results.first() {
        Some((_, Err(error))) if outcome.succeeded == 0 => Err(error.into()),
        _ => Ok(outcome),
    }
}

/// Every path under [`PREFIX`].
pub(crate) fn router() -> Router<Slot> {
    let unknown =
        any(async || ApiError::not_found(format!("no such route: see {PREFIX}/openapi.json")));
    routes()
        .into_router(admission::BODY_BYTES)
        .route_layer(from_fn(admission::admit))
        .merge(public_routes().into_router(PUBLIC_BODY_BYTES))
        .route(PREFIX, unknown.clone())
        .route(&format!("{PREFIX}/"), unknown.clone())
        .route(&format!("{PREFIX}/{{*unknown}}"), unknown)
}

/// The routes that need no login.
fn public_routes() -> Api {
    openapi::routes(session::routes(Api::default()))
}

/// The routes that run only for an admitted caller.
fn routes() -> Api {
    let areas = [
        overview::routes,
        cluster::routes,
        topics::routes,
        messages::routes,
        groups::routes,
        schemas::routes,
        connectors::routes,
        sql::routes,
        links::routes,
        security::routes,
    ];
    areas.into_iter().fold(Api::default(), |api, add| add(api))
}
