//! The operator HTTP endpoint of a process: its listener, TLS and access control.
//!
//! It serves from before the node starts until after the node has stopped, so it reads the quorum's
//! local image and never waits for a leader to decide who may read.

mod can_stop;
mod console;
mod guard;
mod password_cache;
mod state;

use std::{io, sync::Arc};

use axum::{Router, routing::get};
use ottla_access::net::{Listener as _, SocketBuffers, TcpListener};
use ottla_core::{
    base::Blocking,
    config::{HttpListener, NodeConfig},
    http::{Access, Limits, Server, Tls},
    tls::FileValues,
};
use ottla_observability::{LogLevel, Readiness, Registry, http};
use tokio::{sync::oneshot, task::JoinHandle};
use tracing::warn;

use super::{Operator, ProcessError, readiness::for_clients, services::CreateConsole};
pub(super) use console::{Availability, PendingConsole};
pub(super) use guard::NodeGuard;
pub(super) use state::{SecurityState, Services};

pub(super) const STARTING: &str = "the node is starting: try again in a moment";

/// A browser opens up to six connections, and a live tail keeps one. Probes must still get a slot.
const CONNECTIONS: usize = 256;

/// A running endpoint.
pub(super) struct Endpoint {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
    /// The process takes it once the node is ready.
    pub(super) console: Option<PendingConsole>,
}

impl Endpoint {
    /// Binds `ottla.http.listener` and serves it. Returns `None` if that key is empty.
    pub(super) fn start(
        config: &Arc<NodeConfig>,
        tls_files: &FileValues,
        registry: &Registry,
        readiness: &Readiness,
        operator: &Operator,
        log_level: LogLevel,
        create_console: Option<CreateConsole>,
    ) -> Result<Option<Self>, ProcessError> {
        let Some(address) = &config.http_listener else { return Ok(None) };
        let tls =
            start_tls(HttpListener::OPERATOR, config, tls_files, registry).map_err(|source| {
                ProcessError::System { what: "set up TLS for ottla.http.listener", source }
            })?;
        let bind = || -> io::Result<_> {
            let mut listener =
                TcpListener::reserve_host(&address.host, address.port, SocketBuffers::default())?;
            listener.open()?;
            Ok((listener.local_addr()?, listener))
        };
        let (bound, listener) =
            bind().map_err(|source| ProcessError::Bind { address: address.to_string(), source })?;
        let exposes_credentials = tls.is_none() && !bound.ip().to_canonical().is_loopback();
        let guard = metrics::with_local_recorder(registry, || {
            let (config, state) = (Arc::clone(config), operator.security.clone());
            Arc::new(NodeGuard::new(HttpListener::OPERATOR, config, state, exposes_credentials))
        });
        let sources = http::Sources {
            registry: registry.clone(),
            readiness: readiness.clone(),
            log_level: Some(log_level),
        };
        let console = create_console.map(|create| {
            let parts = metrics::with_local_recorder(registry, || {
                create(config.console_settings(tls_files))
            });
            PendingConsole::new(parts, config, Arc::clone(&guard), bound, tls.is_some())
        });
        let (console, console_routes) = console.unzip();
        let check = can_stop::StopCheck::new(config.node_id, operator.clone(), Arc::clone(&guard));
        let routes = operator.add_routes(check.add_route(http::routes(guard, sources)));
        let routes = routes.merge(Access::Public, serving_route(config, readiness, operator));
        let routes = routes.merge(Access::Public, console_routes.unwrap_or_default());
        let (stop, stopped) = oneshot::channel();
        let server =
            Server { tls, limits: Limits { connections: CONNECTIONS, ..Limits::default() } };
        let serving = http::serve_routes(server, listener, routes, async { drop(stopped.await) });
        let task = tokio::spawn(async move {
            if let Err(error) = serving.await {
                warn!(%error, "cannot serve health and metrics");
            }
        });
        Ok(Some(Self { stop, task, console }))
    }

    /// Waits a few seconds for in-flight requests.
    pub(super) async fn stop(self) {
        drop(self.stop);
        let _ = self.task.await;
    }
}

/// `GET /servingz`: 200 if new clients should connect to this node, otherwise 503.
fn serving_route(config: &NodeConfig, readiness: &Readiness, operator: &Operator) -> Router {
    let (readiness, operator) = (readiness.clone(), operator.clone());
    let is_controller_only = config.is_controller_only();
    let respond = move || {
        let is_shut_out =
            operator.cluster().is_some_and(|cluster| cluster.leader_search.is_shut_out());
        std::future::ready(http::verdict(&for_clients(&readiness, is_shut_out, is_controller_only)))
    };
    Router::new().route("/servingz", get(respond))
}

/// Loads the TLS files, if TLS is enabled, and watches them until the runtime stops.
pub(super) fn start_tls(
    listener: HttpListener,
    config: &NodeConfig,
    tls_files: &FileValues,
    registry: &Registry,
) -> io::Result<Option<Tls>> {
    let invalid = |cause: String| io::Error::new(io::ErrorKind::InvalidInput, cause);
    let properties =
        config.http_tls_properties(listener).map_err(|error| invalid(error.to_string()))?;
    let Some(properties) = properties else { return Ok(None) };
    let files = config.layers(&(), &()).listener_tls_files(listener.name, tls_files);
    let tls = Tls::load(properties, files).map_err(|error| invalid(error.to_string()))?;
    // Its own thread, so that a hung log disk does not delay a renewal.
    tokio::spawn(tls.clone().watch(Blocking::threads("ottla-http-tls", 1, 1)?));
    let reported = tls.clone();
    registry.on_render(Box::new(move |render| {
        let status = ottla_tasks::tls::Status {
            expires_ms: reported.expiry_seconds().map(|seconds| seconds * 1000),
            is_rejected: reported.has_rejected_files(),
        };
        status.render(listener.name, render);
    }));
    Ok(Some(tls))
}
