//! The operator endpoint's routes for health, metrics and the log level.
//!
//! | Request | Response |
//! |---|---|
//! | `GET /healthz` | 200 while the process runs |
//! | `GET /readyz` | 200 if the node has started and knows a quorum leader, otherwise 503; the conditions as JSON |
//! | `GET /metrics` | The metrics in Prometheus' text format |
//! | `GET /metrics/detail` | The same with the series per partition and per request stage |
//! | `GET /metrics/kafka?names=SETS` | The metrics under Kafka's names; 400 for an unknown set |
//! | `GET /logs` | The newest lines of the log |
//! | `GET /loglevel` | The current directives, as text |
//! | `PUT /loglevel` | Applies the directives in the body; 400 if they are invalid |

use std::{io, net::SocketAddr, sync::Arc};

use axum::{
    Extension, Json,
    extract::{Query, State},
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::MethodFilter,
};
use ottla_access::net::Listener;
use ottla_core::{
    base::run_blocking_inline,
    http::{
        Accept, Access, AuditNote, Caller, Credentials, Event, Guard, HttpError, LoginError,
        Policy, Routes, Server,
    },
    security::CallerIdentity,
};
use serde_json::json;
use tokio::{sync::Mutex, time::Instant};
use tracing::info;

use super::{
    LogLevel, Readiness, Registry,
    kafka_names::{NameSets, Translator},
    logging::SetLevelError,
};

const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The data behind the routes.
#[derive(Debug, Clone)]
pub struct Sources {
    /// For `/metrics`.
    pub registry: Registry,
    /// For `/readyz`.
    pub readiness: Readiness,
    /// For `/loglevel`, which returns 404 if the embedding application owns the log.
    pub log_level: Option<LogLevel>,
}

/// What a route of the operator endpoint requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    ReadMetrics,
    Read,
    ReadLogs,
    ChangeLogLevel,
    Bootstrap,
    ChangeVoters,
}

/// Serves the routes on `listener`, without TLS or authentication, until `stop` completes. It then
/// waits a few seconds for in-flight requests.
///
/// # Errors
/// If the listener's address is unavailable.
pub async fn serve<L: Listener>(
    listener: L,
    sources: Sources,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let routes = routes(Arc::new(Unguarded), sources);
    serve_routes(Server::default(), listener, routes, stop).await
}

/// The routes of this module.
pub fn routes<G: Guard<Right = Right>, S>(guard: Arc<G>, sources: Sources) -> Routes<G, S> {
    let healthy = async || Json(json!({ "status": "ok" }));
    let translator = Arc::new(Mutex::new(Translator::new(Instant::now())));
    Routes::<G, Detailed>::new(guard)
        .route(MethodFilter::GET, "/metrics/detail", Access::Needs(Right::ReadMetrics), detail)
        .route(MethodFilter::GET, "/metrics/kafka", Access::Needs(Right::ReadMetrics), kafka)
        .with_state::<Sources>(Detailed { registry: sources.registry.clone(), translator })
        .route(MethodFilter::GET, "/healthz", Access::Public, healthy)
        .route(MethodFilter::GET, "/readyz", Access::Public, ready)
        .route(MethodFilter::GET, "/metrics", Access::Needs(Right::ReadMetrics), metrics)
        .route(MethodFilter::GET, "/logs", Access::Needs(Right::ReadLogs), logs)
        .route(MethodFilter::GET, "/loglevel", Access::Needs(Right::Read), level)
        .route(MethodFilter::PUT, "/loglevel", Access::Needs(Right::ChangeLogLevel), set_level)
        .with_state(sources)
}

/// Like [`serve`], with a given server and routes.
pub async fn serve_routes<L: Listener, G: Guard>(
    server: Server,
    listener: L,
    routes: Routes<G>,
    stop: impl Future<Output = ()>,
) -> io::Result<()> {
    let address = listener.local_addr()?;
    info!(%address, tls = server.tls.is_some(), "serving health, readiness and metrics");
    server.serve(Connections(listener), routes, stop).await;
    Ok(())
}

struct Connections<L>(L);

impl<L: Listener> Accept for Connections<L> {
    type Stream = L::Stream;

    fn accept(&mut self) -> impl Future<Output = io::Result<(L::Stream, SocketAddr)>> + Send {
        self.0.accept()
    }
}

/// Allows every request.
struct Unguarded;

impl Guard for Unguarded {
    type Right = Right;

    async fn policy(&self, _: Right) -> Result<Policy, HttpError> {
        Ok(Policy::Open)
    }

    async fn authenticate(&self, _: &Credentials) -> Result<CallerIdentity, LoginError> {
        Ok(CallerIdentity::anonymous())
    }

    fn authorize(&self, _: &Caller, _: Right) -> Result<(), HttpError> {
        Ok(())
    }

    fn audit(&self, _: Event) {}
}

async fn ready(State(sources): State<Sources>) -> (StatusCode, Json<serde_json::Value>) {
    verdict(&sources.readiness.conditions())
}

/// The response of a probe that requires all of `conditions`.
pub fn verdict(conditions: &[super::Condition]) -> (StatusCode, Json<serde_json::Value>) {
    let ready = conditions.iter().all(|condition| condition.ready);
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(json!({ "ready": ready, "conditions": conditions })))
}

async fn metrics(State(sources): State<Sources>) -> Response {
    ([(header::CONTENT_TYPE, METRICS_TYPE)], sources.registry.render()).into_response()
}

/// The state of the routes that have series per partition.
#[derive(Clone)]
struct Detailed {
    registry: Registry,
    /// Both routes lock it while they render, so that scrapes use at most one core.
    translator: Arc<Mutex<Translator>>,
}

async fn detail(State(state): State<Detailed>) -> Response {
    let _turn = state.translator.lock().await;
    let text = run_blocking_inline(|| state.registry.detailed_snapshot().finish());
    ([(header::CONTENT_TYPE, METRICS_TYPE)], text).into_response()
}

async fn kafka(
    State(state): State<Detailed>,
    Query(parameters): Query<Vec<(String, String)>>,
) -> Response {
    if let Some((unknown, _)) = parameters.iter().find(|(name, _)| name != "names") {
        let error = format!("{unknown:?} is not a parameter of this route; the only one is names");
        return (StatusCode::BAD_REQUEST, line(&error)).into_response();
    }
    // Prometheus repeats a parameter for each element of its list.
    let names: Vec<String> = parameters.into_iter().map(|(_, value)| value).collect();
    let sets = match names.join(",").parse::<NameSets>() {
        _ if names.is_empty() => NameSets::ALL,
        Ok(sets) => sets,
        Err(error) => return (StatusCode::BAD_REQUEST, line(&error)).into_response(),
    };
    let mut translator = state.translator.lock().await;
    let text = run_blocking_inline(|| {
        let translated =
            translator.translate(&state.registry.detailed_snapshot(), sets, Instant::now());
        translated.finish()
    });
    ([(header::CONTENT_TYPE, METRICS_TYPE)], text).into_response()
}

async fn logs(State(sources): State<Sources>) -> (StatusCode, String) {
    match sources.log_level {
        Some(log) => (StatusCode::OK, log.recent_lines()),
        None => (StatusCode::NOT_FOUND, line(&"the embedding application owns this node's log")),
    }
}

async fn level(State(sources): State<Sources>) -> Response {
    match sources.log_level {
        Some(level) => (StatusCode::OK, line(&level.current())).into_response(),
        None => no_level(),
    }
}

async fn set_level(
    State(sources): State<Sources>,
    Extension(note): Extension<AuditNote>,
    directives: String,
) -> Response {
    let Some(level) = sources.log_level else { return no_level() };
    match level.set(&directives) {
        Ok(()) => {
            let directives = level.current();
            note.set(format!("set the log level to {directives}"));
            info!(directives, "the log level was changed");
            (StatusCode::OK, line(&directives)).into_response()
        }
        Err(error @ SetLevelError::Level(_)) => {
            (StatusCode::BAD_REQUEST, line(&error)).into_response()
        }
        Err(error @ SetLevelError::Ended(_)) => {
            (StatusCode::INTERNAL_SERVER_ERROR, line(&error)).into_response()
        }
    }
}

fn no_level() -> Response {
    (StatusCode::NOT_FOUND, line(&"the log level cannot be changed on this node")).into_response()
}

fn line(text: &impl std::fmt::Display) -> String {
    format!("{text}\n")
}
