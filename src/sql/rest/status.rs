//! The routes that describe the server.

use axum::{
    Extension,
    extract::State,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use ottla_core::http::Caller;
use serde_json::{Value, json};

use super::{App, error::Reply, request};

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(super) async fn info(State(app): State<App>, headers: HeaderMap) -> Response {
    let info = json!({
        "version": VERSION,
        "kafkaClusterId": app.engine.cluster_id().as_deref(),
        "ksqlServiceId": app.engine.service_id(),
        "serverStatus": if app.engine.follows_commands() { "RUNNING" } else { "DEGRADED" },
    });
    request::json(&headers, &json!({ "KsqlServerInfo": info }))
}

pub(super) async fn metadata(State(app): State<App>, headers: HeaderMap) -> Response {
    request::json(&headers, &json!({ "version": VERSION, "clusterId": identity(&app) }))
}

pub(super) async fn cluster_id(State(app): State<App>, headers: HeaderMap) -> Response {
    request::json(&headers, &identity(&app))
}

fn identity(app: &App) -> Value {
    let clusters = json!({
        "kafka-cluster": app.engine.cluster_id().as_deref(),
        "ksql-cluster": app.engine.service_id(),
    });
    json!({ "id": "", "scope": { "path": [], "clusters": clusters } })
}

pub(super) async fn health(State(app): State<App>, headers: HeaderMap) -> Response {
    let (kafka, commands) = (app.engine.reaches_cluster().await, app.engine.follows_commands());
    let body = json!({
        "isHealthy": kafka && commands,
        "details": {
            "metastore": { "isHealthy": true },
            "kafka": { "isHealthy": kafka },
            "commandRunner": { "isHealthy": commands },
        },
    });
    let status = if kafka && commands { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, request::json(&headers, &body)).into_response()
}

pub(super) async fn metrics(State(app): State<App>, Extension(caller): Extension<Caller>) -> Reply {
    app.engine.session(&caller.identity).await?.require_monitor().await?;
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], (app.metrics)()).into_response())
}
