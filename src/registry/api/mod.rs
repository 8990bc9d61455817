//! Version 1 of the REST API of Confluent's Schema Registry.
//!
//! Every handler takes a `Call` and checks the caller's rights itself, because they depend on the
//! subject. Each route also exists under `/contexts/{context}`, and with a trailing slash.
//!
//! Reference: Confluent's "Schema Registry API Reference".

mod body;
mod call;
mod response;
mod schemas;
mod settings;
mod subjects;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    response::{IntoResponse as _, Response},
    routing::MethodFilter,
};
use futures::future::BoxFuture;
use ottla_core::http::{Access, Guard, Routes};
use serde_json::json;

use call::Call;
use response::{Reply, json, negotiate, relabel};

use crate::{
    catalog::Catalog,
    error::{ApiError, code},
    warnings::Warnings,
};

type Handler = fn(Call) -> BoxFuture<'static, Reply>;

struct Route {
    method: MethodFilter,
    path: &'static str,
    handler: Handler,
}

macro_rules! table {
    ($($method:ident $path:literal $handler:path;)*) => {
        &[$(Route {
            method: MethodFilter::$method,
            path: $path,
            handler: |call| Box::pin($handler(call)),
        }),*]
    };
}

/// The routes that also exist within a context.
const CONTEXTUAL: &[Route] = table! {
    GET "" root;
    POST "" root;
    GET "/schemas" schemas::list;
    GET "/schemas/types" schemas::types;
    GET "/schemas/ids/{id}" schemas::get;
    GET "/schemas/ids/{id}/schema" schemas::text;
    GET "/schemas/ids/{id}/subjects" schemas::subjects_of_id;
    GET "/schemas/ids/{id}/versions" schemas::versions_of_id;
    GET "/schemas/guids/{guid}" schemas::get;
    GET "/schemas/guids/{guid}/ids" schemas::ids_of_guid;
    GET "/subjects" subjects::list;
    POST "/subjects/{subject}" subjects::look_up;
    DELETE "/subjects/{subject}" subjects::delete;
    GET "/subjects/{subject}/metadata" subjects::with_metadata;
    GET "/subjects/{subject}/versions" subjects::versions;
    POST "/subjects/{subject}/versions" subjects::register;
    GET "/subjects/{subject}/versions/{version}" subjects::version;
    DELETE "/subjects/{subject}/versions/{version}" subjects::delete_version;
    GET "/subjects/{subject}/versions/{version}/schema" subjects::text;
    GET "/subjects/{subject}/versions/{version}/referencedby" subjects::referenced_by;
    POST "/compatibility/subjects/{subject}/versions" subjects::check;
    POST "/compatibility/subjects/{subject}/versions/{version}" subjects::check;
    GET "/config" settings::config;
    PUT "/config" settings::update_config;
    DELETE "/config" settings::delete_config;
    GET "/config/{subject}" settings::config;
    PUT "/config/{subject}" settings::update_config;
    DELETE "/config/{subject}" settings::delete_config;
    GET "/mode" settings::mode;
    PUT "/mode" settings::set_mode;
    DELETE "/mode" settings::delete_mode;
    GET "/mode/{subject}" settings::mode;
    PUT "/mode/{subject}" settings::set_mode;
    DELETE "/mode/{subject}" settings::delete_mode;
    GET "/contexts" settings::contexts;
    GET "/v1/metadata/id" cluster_id;
    GET "/v1/metadata/version" release;
};

const TOP_LEVEL: &[Route] = table! {
    DELETE "/contexts/{context}" settings::delete_context;
};

/// The routes of the API and the router's fallback. `guard` must grant `right` to every caller that
/// may reach the handlers.
#[must_use]
pub(crate) fn routes<G: Guard, S>(
    guard: Arc<G>,
    right: G::Right,
    catalog: Catalog,
) -> Routes<G, S> {
    let mut routes = Routes::new(guard);
    let tables = [("", CONTEXTUAL), ("/contexts/{context}", CONTEXTUAL), ("", TOP_LEVEL)];
    for (prefix, table) in tables {
        for &Route { method, path, handler } in table {
            let handler = move |State(catalog): State<Catalog>, request: Request| {
                respond(handler, catalog, request)
            };
            let paths = [format!("{prefix}{path}"), format!("{prefix}{path}/")];
            for path in paths.iter().filter(|path| !path.is_empty()) {
                routes = routes.route(method, path, Access::Needs(right), handler);
            }
        }
    }
    let not_found = async || ApiError::new(code::NO_ROUTE, "HTTP 404 Not Found");
    routes.merge(Access::Public, Router::new().fallback(not_found)).with_state(catalog)
}

async fn respond(handler: Handler, catalog: Catalog, request: Request) -> Response {
    let media_type = match negotiate(request.headers()) {
        Ok(media_type) => media_type,
        Err(error) => return error.into_response(),
    };
    let warnings = Warnings::default();
    let reply = async { handler(Call::read(catalog, request, warnings.clone()).await?).await };
    let mut response = reply.await.into_response();
    warnings.attach(&mut response);
    relabel(response, media_type)
}

async fn root(_: Call) -> Reply {
    json(&json!({}))
}

async fn cluster_id(call: Call) -> Reply {
    let id = call.catalog.host().cluster_id().to_string();
    let clusters = json!({ "kafka-cluster": id, "schema-registry-cluster": "schema-registry" });
    json(&json!({ "id": id, "scope": { "path": [], "clusters": clusters } }))
}

async fn release(_: Call) -> Reply {
    json(&json!({ "version": env!("CARGO_PKG_VERSION"), "commitId": "" }))
}
