//! The endpoints about the worker itself: its version, health, metrics and log levels.

use std::{sync::Arc, time::Duration};

use axum::{
    Json,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use futures::future::join_all;
use ottla_service::logging::Logger;
use serde_json::{Map, Value, json};
use tracing::level_filters::LevelFilter;

use super::{ApiError, App, Reply, Startup, VERSION, call::Call};
use crate::distributed::Health;

const PEER_TIMEOUT: Duration = Duration::from_secs(10);
const LOGGER_NAME_MAX_BYTES: usize = 256;

pub(super) async fn root(State(app): State<Arc<App>>) -> Reply {
    let (_, id) = app.started().await?;
    let about =
        json!({ "version": VERSION, "commit": "unknown", "kafka_cluster_id": id.as_deref() });
    Ok(Json(about).into_response())
}

pub(super) fn starting(cause: Option<&str>) -> String {
    match cause {
        Some(cause) => format!("Worker is still starting up: {cause}"),
        None => "Worker is still starting up.".to_owned(),
    }
}

pub(super) async fn health(State(app): State<Arc<App>>) -> Response {
    let (health, cause) = match &*app.startup.borrow() {
        Startup::Waiting(cause) => (Health::Starting, cause.clone()),
        Startup::Done { herder, .. } => (herder.health(), None),
    };
    let (code, status, message) = match health {
        Health::Healthy => {
            let message = "Worker has completed startup and is ready to handle requests.";
            (StatusCode::OK, "healthy", message.to_owned())
        }
        Health::Starting => {
            (StatusCode::SERVICE_UNAVAILABLE, "starting", starting(cause.as_deref()))
        }
        Health::Unhealthy(cause) => (StatusCode::INTERNAL_SERVER_ERROR, "unhealthy", cause),
    };
    (code, Json(json!({ "status": status, "message": message }))).into_response()
}

pub(super) async fn metrics(State(app): State<Arc<App>>) -> Response {
    let kind = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    ottla_logging::record_metrics();
    (kind, app.metrics.render()).into_response()
}

fn describe(logger: Logger) -> Value {
    json!({ "level": logger.level.to_string().to_uppercase(), "last_modified": logger.modified_ms })
}

pub(super) async fn loggers(State(app): State<Arc<App>>) -> Response {
    let all = app.loggers.all().into_iter().map(|(name, logger)| (name, describe(logger)));
    Json(all.collect::<Map<_, _>>()).into_response()
}

pub(super) async fn logger(call: Call) -> Reply {
    let name = call.segment("logger");
    let logger = call.app.loggers.all().remove(name);
    let logger = logger.ok_or_else(|| ApiError::not_found(format!("Logger {name} not found.")))?;
    Ok(Json(describe(logger)).into_response())
}

/// With `scope=cluster`, it also sets the level on the other current members of the group.
pub(super) async fn set_level(call: Call) -> Reply {
    let (app, name, body) = (&call.app, call.segment("logger"), call.object()?);
    let text = body.get("level").and_then(Value::as_str).ok_or_else(|| {
        ApiError::bad_request("Desired 'level' parameter was not specified in request.")
    })?;
    let level = match text.to_ascii_uppercase().as_str() {
        "FATAL" => Some(LevelFilter::ERROR),
        "OFF" | "ERROR" | "WARN" | "INFO" | "DEBUG" | "TRACE" => text.parse().ok(),
        _ => None,
    };
    let level = level.ok_or_else(|| ApiError::not_found(format!("invalid log level '{text}'.")))?;
    let changed = (name.len() <= LOGGER_NAME_MAX_BYTES)
        .then(|| app.loggers.set(name, level, app.environment.clock.wall_ms()))
        .flatten()
        .ok_or_else(|| {
            ApiError::bad_request("a worker has at most 256 loggers of 256 bytes each")
        })?;
    if !call.parameters("scope").any(|scope| scope.eq_ignore_ascii_case("cluster")) {
        return Ok(Json(changed).into_response());
    }
    if !call.is_forwarded {
        let mut urls = app.herder().await?.worker_urls();
        urls.retain(|url| *url != app.url);
        let responses = join_all(urls.iter().map(|url| call.send(url, PEER_TIMEOUT))).await;
        let failed = (urls.iter().zip(responses))
            .find(|(_, response)| !response.as_ref().is_ok_and(|it| it.status.is_success()));
        if let Some((url, _)) = failed {
            let message = format!("cannot set the level on the worker {url}; try again");
            return Err(ApiError::unavailable(message));
        }
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}
