//! The composition root: starts the runtime, the engine and the REST API, and stops them in order.

mod listeners;
mod state_directory;

use std::{convert::Infallible, io, pin::pin, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::Request,
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use metrics_exporter_prometheus::PrometheusHandle;
use ottla_client::ClientError;
use ottla_core::{
    base::{LogLimit, SystemClock},
    http::{Access, HttpError, Routes, TlsLoadError},
};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use self::{listeners::Listeners, state_directory::StateDirectory};
use crate::{
    adhoc,
    engine::{self, Authority as _, Engine},
    model::{Error, ErrorKind},
    rest,
    runtime::{self, Runtime},
    security::Security,
    settings::Settings,
};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long a stop waits for the users' delegation tokens to be expired.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(2);
const METRICS_UPKEEP: Duration = Duration::from_secs(5);

/// Why a server cannot run.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("cannot listen on {address}: {cause}; set listeners to a free address of this machine")]
    Listen { address: String, cause: io::Error },
    #[error("cannot serve HTTPS: {0}; check the listeners.https.ssl.* keys")]
    Https(TlsLoadError),
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    #[error("cannot create the default state directory: {0}; set ksql.streams.state.dir")]
    StateDirectory(io::Error),
    #[error("{0}; check bootstrap.servers, security.protocol and the sasl.* and ssl.* keys")]
    Cluster(ClientError),
    #[error(transparent)]
    ClientAuth(ottla_service::Error),
    #[error(transparent)]
    Start(#[from] Error),
}

/// A server whose ports are open.
pub struct Server {
    settings: Settings,
    security: Arc<Security>,
    listeners: Listeners,
    runtime: Runtime,
    metrics: PrometheusHandle,
    /// Dropped after the runtime.
    _state: StateDirectory,
}

impl Server {
    /// Opens the listeners and the state directory. It does not contact the cluster.
    pub async fn bind(settings: Settings, metrics: PrometheusHandle) -> Result<Self, ServerError> {
        settings.warnings.iter().for_each(|warning| warn!("{warning}"));
        let security = Arc::new(Security::new(&settings).map_err(ServerError::Cluster)?);
        let listeners = Listeners::bind(&settings).await?;
        let configured = settings.config.get("ksql.streams.state.dir");
        let state = StateDirectory::new(
            configured,
            listeners.first().port,
            settings.listeners[0].port == 0,
        );
        let state = state.map_err(ServerError::StateDirectory)?;
        let runtime = Runtime::open(runtime::Options {
            service_id: settings.service_id(),
            client: security.server_client("ottla-sql")?,
            registry: settings.registry.clone(),
            clock: Arc::new(SystemClock),
            state_dir: state.path.clone(),
            replication_factor: settings.replication_factor(),
            resources: settings.resources(),
        })?;
        Ok(Self { settings, security, listeners, runtime, metrics, _state: state })
    }

    /// The URL of the first listener, with its actual port.
    #[must_use]
    pub fn url(&self) -> String {
        self.listeners.first().to_string()
    }

    /// Serves until `stop` completes. It waits for an unreachable cluster, and fails if the cluster
    /// rejects the server. It calls `on_ready` when statements are accepted; until then, every request
    /// gets status 503.
    pub async fn run(
        self,
        on_ready: impl FnOnce(),
        stop: impl Future<Output = ()>,
    ) -> Result<(), ServerError> {
        let lifecycle = async {
            let result = self.serve(on_ready, stop).await;
            self.runtime.shutdown().await;
            let _ = timeout(EXPIRY_TIMEOUT, self.security.access.shutdown()).await;
            result
        };
        tokio::select! {
            result = lifecycle => result,
            never = self.security.access.watch_cluster() => match never {},
            never = maintain(&self.metrics) => match never {},
        }
    }

    async fn serve(
        &self,
        on_ready: impl FnOnce(),
        stop: impl Future<Output = ()>,
    ) -> Result<(), ServerError> {
        let mut stop = pin!(stop);
        let started = async {
            tokio::select! {
                engine = self.start() => engine.map(Some),
                () = &mut stop => Ok(None),
            }
        };
        let Some(engine) = self.listeners.serve(|| self.routes_while_starting(), started).await??
        else {
            return Ok(());
        };
        engine.set_host(self.listeners.first().authority());
        if let Some(workers) = &self.settings.workers {
            engine.use_workers(Arc::clone(workers));
        }
        info!(service = engine.service_id(), url = self.url(), "started the server");
        on_ready();
        let served = self.listeners.serve(|| self.routes(&engine), stop).await;
        info!("stopping the server");
        engine.shutdown().await;
        served
    }

    /// Starts the engine once the cluster is reachable.
    async fn start(&self) -> Result<Engine, ServerError> {
        let log_limit = LogLimit::default();
        loop {
            let cause = match self.security.access.cluster_id().await {
                Err(error) if !error.is_unreachable() => return Err(ServerError::Cluster(error)),
                Err(error) => format!("cannot reach the cluster: {error}; check bootstrap.servers"),
                Ok(_) => {
                    let checked = self.security.access.check_client_auth().await;
                    checked.map_err(ServerError::ClientAuth)?;
                    match Engine::start(self.engine_options()).await {
                        Err(error) if error.kind == ErrorKind::Retriable => error.message,
                        started => return Ok(started?),
                    }
                }
            };
            if log_limit.permits().is_some() {
                warn!("the server cannot start yet, and will try again: {cause}");
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn engine_options(&self) -> engine::Options {
        let (settings, config) = (&self.settings, &self.settings.config);
        engine::Options {
            service_id: settings.service_id(),
            authority: self.security.clone(),
            runtime: self.runtime.clone(),
            registry: settings.registry.clone(),
            clock: Arc::new(SystemClock),
            properties: settings.properties(),
            secret_keys: settings.secret_keys.iter().map(|key| key.expose().into()).collect(),
            replication_factor: settings.replication_factor(),
            authorization_interval: settings.authorization_interval(),
            max_persistent_queries: config.count("ksql.query.persistent.active.limit"),
            max_push_queries: config.count("ksql.max.push.queries"),
            max_pull_queries: config.count("ksql.query.pull.max.concurrent.requests"),
            max_ad_hoc_queries: config.count("ottla.sql.adhoc.max.queries"),
            ad_hoc_limits: adhoc::Limits {
                memory_bytes: config.count("ottla.sql.adhoc.memory.bytes"),
                ..adhoc::Limits::default()
            },
        }
    }

    fn routes(&self, engine: &Engine) -> Routes<Security> {
        let (security, metrics) = (Arc::clone(&self.security), self.metrics.clone());
        let render = move || {
            ottla_logging::record_metrics();
            metrics.render()
        };
        engine.use_bearers(Arc::clone(&security.bearers));
        let options = rest::Options { engine: engine.clone(), metrics: Arc::new(render) };
        rest::routes(Arc::clone(&security), options)
            .wrap(move |request, next| check_host(Arc::clone(&security), request, next))
    }

    fn routes_while_starting(&self) -> Routes<Security> {
        let starting = async || {
            let message = "the server is starting; if this lasts, its log has the cause";
            rest::in_ksql_format(HttpError::unavailable(message).into_response())
        };
        Routes::new(Arc::clone(&self.security))
            .merge(Access::Public, Router::new().fallback(starting))
    }
}

/// A load balancer checks the health under any name.
async fn check_host(security: Arc<Security>, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    if head.uri.path() != "/healthcheck"
        && let Err(error) = security.check_host(&head.headers).await
    {
        return rest::in_ksql_format(error.into_response());
    }
    next.run(Request::from_parts(head, body)).await
}

/// Histograms keep every sample until this or a scrape drains them.
async fn maintain(metrics: &PrometheusHandle) -> Infallible {
    loop {
        sleep(METRICS_UPKEEP).await;
        metrics.run_upkeep();
    }
}

#[cfg(test)]
mod tests {
    //! Tests of a whole server, over its own port.

    use metrics_exporter_prometheus::PrometheusBuilder;
    use ottla_core::security::random_bytes;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
        sync::oneshot,
    };

    use super::*;
    use crate::settings::tests::settings;

    /// Returns the server and its address.
    async fn bind(bootstrap: &str, state: &tempfile::TempDir) -> (Server, String) {
        let entries = [
            &*format!("bootstrap.servers={bootstrap}"),
            &format!("ksql.service.id=server-{:x}", u64::from_le_bytes(random_bytes())),
            &format!("state.dir={}", state.path().display()),
            "listeners=http://127.0.0.1:0",
            "ottla.sql.rest.allowed.hosts=sql.test",
        ];
        let metrics = PrometheusBuilder::new().build_recorder().handle();
        let server = Server::bind(settings(&entries).unwrap(), metrics).await.unwrap();
        let address = server.listeners.first().authority();
        (server, address)
    }

    async fn request(address: &str, route: &str, headers: &str) -> String {
        let (mut stream, mut response) =
            (TcpStream::connect(address).await.unwrap(), String::new());
        let head = format!("{route} HTTP/1.1\r\nconnection: close\r\n{headers}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    #[tokio::test]
    async fn a_server_that_waits_for_its_cluster_responds_with_503_and_can_be_stopped() {
        let silent_broker = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let state = tempfile::tempdir().unwrap();
        let (server, address) =
            bind(&silent_broker.local_addr().unwrap().to_string(), &state).await;
        let checks = async {
            for route in ["GET /healthcheck", "POST /ksql"] {
                let response = request(&address, route, "host: localhost").await;
                assert!(response.contains(r#""error_code":50300"#), "{response}");
            }
        };
        server.run(|| panic!("the cluster never responded"), checks).await.unwrap();
        assert!(TcpStream::connect(&address).await.is_err());
    }

    mod servers {
        use super::*;

        #[tokio::test]
        #[ignore = "needs a broker"]
        async fn a_web_page_cannot_use_an_unsecured_server() {
            let state = tempfile::tempdir().unwrap();
            let (server, address) =
                bind(&std::env::var("OTTLA_TEST_BOOTSTRAP").unwrap(), &state).await;
            let (report, ready) = oneshot::channel();
            let checks = async {
                ready.await.unwrap();
                for (route, headers, status) in [
                    ("GET /info", "host: localhost:1", "200"),
                    ("GET /info", "host: [::1]:1", "200"),
                    ("GET /info", "host: SQL.test", "200"),
                    ("GET /info", "host: other.test", "403"),
                    ("GET /info", "host: localhost\r\nhost: other.test", "400"),
                    ("GET /healthcheck", "host: other.test", "200"),
                    ("POST /ksql", "host: other.test\r\norigin: http://other.test", "403"),
                    ("POST /ksql", "host: localhost\r\norigin: http://other.test", "403"),
                    ("POST /query-stream", "host: localhost\r\nsec-fetch-site: same-site", "403"),
                ] {
                    let response = request(&address, route, headers).await;
                    assert_eq!(response.split(' ').nth(1), Some(status), "{headers}: {response}");
                }
            };
            server.run(|| report.send(()).unwrap(), checks).await.unwrap();
        }
    }
}
