//! Kafka Connect's REST API.
//!
//! Paths, bodies, status codes and the wording of errors are those of Kafka Connect 4.4, which tools
//! match. `docs/connect/overview.md` lists the differences. A read needs Describe on the cluster,
//! and a change or a validation needs Alter.

mod admin;
mod call;
mod configs;
mod connectors;
mod error;
mod gate;
mod mirrors;
mod peers;
mod plugins;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use axum::routing::MethodFilter as Method;
use metrics_exporter_prometheus::PrometheusHandle;
use ottla_connect_api::{Catalog, Environment};
use ottla_core::http::{Access, Routes};
use ottla_service::logging::Loggers;
use tokio::{sync::watch, time::timeout};

use self::error::{ApiError, Reply};
pub(crate) use self::{mirrors::Comparisons, peers::Peers};
use crate::{
    distributed::Herder,
    security::{Right, Security},
};

pub(crate) const BODY_MAX_BYTES: usize = 1 << 20;
/// How long a request waits for a worker that is starting.
const STARTUP_WAIT: Duration = Duration::from_secs(10);
/// The version of the worker and of each of its plugins.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The progress of the worker's start.
#[derive(Clone)]
pub(crate) enum Startup {
    /// With the cause of the last failed attempt.
    Waiting(Option<String>),
    Done {
        herder: Herder,
        cluster_id: Option<Arc<str>>,
    },
}

/// The state of the handlers.
pub(crate) struct App {
    pub(crate) startup: watch::Sender<Startup>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) environment: Environment,
    pub(crate) security: Arc<Security>,
    pub(crate) peers: Peers,
    pub(crate) comparisons: Comparisons,
    pub(crate) loggers: Loggers,
    pub(crate) metrics: PrometheusHandle,
    /// The advertised URL.
    pub(crate) url: String,
    /// The host names under which an open API is served.
    pub(crate) hosts: Vec<String>,
    pub(crate) exactly_once: bool,
}

impl App {
    /// Waits briefly for the start, and returns the herder and the cluster's ID.
    async fn started(&self) -> Result<(Herder, Option<Arc<str>>), ApiError> {
        let mut startup = self.startup.subscribe();
        let is_done = |startup: &Startup| matches!(startup, Startup::Done { .. });
        drop(timeout(STARTUP_WAIT, startup.wait_for(is_done)).await);
        match self.startup.borrow().clone() {
            Startup::Done { herder, cluster_id } => Ok((herder, cluster_id)),
            Startup::Waiting(cause) => {
                Err(ApiError::unavailable(admin::starting(cause.as_deref())))
            }
        }
    }

    async fn herder(&self) -> Result<Herder, ApiError> {
        Ok(self.started().await?.0)
    }
}

/// The routes of one listener. As in Kafka Connect, each path may end with a slash.
pub(crate) fn routes(app: &Arc<App>, is_https: bool) -> Routes<Security> {
    const READ: Access<Right> = Access::Needs(Right::Describe);
    const CHANGE: Access<Right> = Access::Needs(Right::Alter);
    let mut routes =
        Routes::new(Arc::clone(&app.security)).route(Method::GET, "/", READ, admin::root);
    macro_rules! table {
        ($($method:ident $path:literal $access:expr => $handler:expr;)*) => {$(
            for path in [$path, concat!($path, "/")] {
                routes = routes.route(Method::$method, path, $access, $handler);
            }
        )*};
    }
    table! {
        GET "/health" Access::Public => admin::health;
        GET "/metrics" READ => admin::metrics;
        GET "/admin/loggers" READ => admin::loggers;
        GET "/admin/loggers/{logger}" READ => admin::logger;
        PUT "/admin/loggers/{logger}" CHANGE => admin::set_level;
        GET "/connector-plugins" READ => plugins::list;
        GET "/connector-plugins/{plugin}/config" READ => plugins::keys;
        PUT "/connector-plugins/{plugin}/config/validate" CHANGE => plugins::validate;
        PUT "/connector-plugins/{plugin}/config/tables" CHANGE => mirrors::tables;
        GET "/connectors" READ => connectors::list;
        POST "/connectors" CHANGE => configs::create;
        GET "/connectors/{name}" READ => connectors::describe;
        DELETE "/connectors/{name}" CHANGE => connectors::delete;
        GET "/connectors/{name}/config" READ => connectors::config;
        PUT "/connectors/{name}/config" CHANGE => configs::put;
        PATCH "/connectors/{name}/config" CHANGE => configs::patch;
        GET "/connectors/{name}/status" READ => connectors::status;
        GET "/connectors/{name}/metrics" READ => connectors::metrics;
        POST "/connectors/{name}/restart" CHANGE => connectors::restart;
        PUT "/connectors/{name}/pause" CHANGE => connectors::pause;
        PUT "/connectors/{name}/resume" CHANGE => connectors::resume;
        PUT "/connectors/{name}/stop" CHANGE => connectors::stop;
        GET "/connectors/{name}/tasks" READ => connectors::tasks;
        GET "/connectors/{name}/tasks/{task}/status" READ => connectors::task_status;
        POST "/connectors/{name}/tasks/{task}/restart" CHANGE => connectors::restart_task;
        GET "/connectors/{name}/topics" READ => connectors::topics;
        PUT "/connectors/{name}/topics/reset" CHANGE => connectors::reset_topics;
        DELETE "/connectors/{name}/topics/{topic}" CHANGE => connectors::forget_topic;
        GET "/connectors/{name}/problems" READ => connectors::problems;
        DELETE "/connectors/{name}/problems" CHANGE => connectors::dismiss;
        DELETE "/connectors/{name}/problems/{id}" CHANGE => connectors::dismiss;
        GET "/connectors/{name}/review" READ => connectors::review;
        PUT "/connectors/{name}/review/{digest}" CHANGE => connectors::approve;
        GET "/connectors/{name}/snapshot" READ => mirrors::snapshot;
        GET "/connectors/{name}/backlog" READ => mirrors::backlog;
        PUT "/connectors/{name}/comparisons/{id}" CHANGE => mirrors::compare;
        GET "/connectors/{name}/offsets" READ => connectors::offsets;
        PATCH "/connectors/{name}/offsets" CHANGE => connectors::alter_offsets;
        DELETE "/connectors/{name}/offsets" CHANGE => connectors::reset_offsets;
    }
    let shared = Arc::clone(app);
    (routes.with_state(Arc::clone(app)))
        .wrap(move |request, next| gate::pass(Arc::clone(&shared), is_https, request, next))
}
