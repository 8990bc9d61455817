//! The composition root: starts the REST API and the herder, and stops them in order.

use std::{io, pin::pin, sync::Arc, time::Duration};

use futures::future::join_all;
use metrics_exporter_prometheus::PrometheusHandle;
use ottla_client::ClientError;
use ottla_connect_api::{self as api, Catalog, Environment, Part, with_prefix};
use ottla_core::{
    base::{Blocking, LogLimit, SystemClock},
    http::{Limits, Server, Tls, TlsLoadError},
    tls::TlsError,
};
use ottla_service::{logging::Loggers, process::Socket};
use tokio::{
    net::TcpListener,
    sync::watch,
    time::{sleep, timeout},
};
use tracing::{info, warn};

use crate::{
    distributed::{self, Herder, HerderError},
    rest::{self, App, Peers, Startup},
    security::Security,
    settings::{Listener, Settings},
};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long a stop waits for the connectors' delegation tokens to be expired.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECTIONS_MAX: usize = 256;

/// Why a worker cannot run.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    #[error("cannot listen on {address}: {cause}; set listeners to a free address of this machine")]
    Listen { address: String, cause: io::Error },
    #[error("cannot serve HTTPS: {0}; check the listeners.https.ssl.* keys")]
    Https(TlsLoadError),
    #[error("cannot set up HTTPS to other workers: {0}; check the listeners.https.ssl.* keys")]
    PeerTls(TlsError),
    #[error("cannot create the HTTP client: {0}")]
    PeerClient(reqwest::Error),
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    #[error("{0}; check bootstrap.servers, security.protocol and the sasl.* and ssl.* keys")]
    Cluster(ClientError),
    #[error("the worker's {key} is invalid: {cause}")]
    Converter { key: &'static str, cause: api::Error },
    #[error(transparent)]
    ClientAuth(api::Error),
    #[error(transparent)]
    Herder(HerderError),
}

/// A worker whose ports are open.
pub struct Worker {
    app: Arc<App>,
    listeners: Vec<(Listener, TcpListener)>,
    tls: Option<(Tls, Blocking)>,
    herder: distributed::Settings,
}

impl Worker {
    /// Opens the listeners. It does not contact the cluster.
    pub async fn bind(
        settings: Settings,
        catalog: Catalog,
        loggers: Loggers,
        metrics: PrometheusHandle,
    ) -> Result<Self, WorkerError> {
        settings.warnings.iter().for_each(|warning| warn!("{warning}"));
        let sandbox = Arc::new(settings.sandbox());
        for directory in sandbox.directories.iter().filter(|directory| !directory.is_dir()) {
            warn!(?directory, "an entry of ottla.connect.allowed.directories is not a directory");
        }
        let environment = Environment { sandbox, clock: Arc::new(SystemClock) };
        check_converters(&settings, &catalog, &environment)?;
        let catalog = Arc::new(catalog);
        let security = Security::new(&settings, Arc::clone(&catalog), environment.clone());
        let security = Arc::new(security.map_err(WorkerError::Cluster)?);
        let mut tls = None;
        if settings.listeners.iter().any(|listener| listener.is_https) {
            let (properties, files) = settings.https();
            let loaded = Tls::load(properties, files).map_err(WorkerError::Https)?;
            tls = Some((loaded, Blocking::threads("tls", 1, 1).map_err(WorkerError::Thread)?));
        }
        let mut listeners = Vec::new();
        for listener in &settings.listeners {
            let failed = |cause| WorkerError::Listen { address: listener.to_string(), cause };
            let socket =
                TcpListener::bind((&*listener.host, listener.port)).await.map_err(failed)?;
            let port = socket.local_addr().map_err(failed)?.port();
            if settings.authenticates() && !listener.is_https && !listener.is_loopback() {
                warn!(%listener, "callers send their passwords unencrypted; use an https listener");
            }
            listeners.push((Listener { port, ..listener.clone() }, socket));
        }
        let bound: Vec<_> = listeners.iter().map(|(listener, _)| listener.clone()).collect();
        let advertised = settings.advertised(&bound).expect("the settings were validated");
        let (properties, files) = settings.peer_tls(&advertised);
        let peer_tls = ottla_core::tls::reloading_client_config(&properties, &files);
        let peers = Peers::new(&*peer_tls.map_err(WorkerError::PeerTls)?);
        let app = Arc::new(App {
            startup: watch::Sender::new(Startup::Waiting(None)),
            peers: peers.map_err(WorkerError::PeerClient)?,
            comparisons: rest::Comparisons::default(),
            url: advertised.to_string(),
            hosts: settings.rest_hosts(),
            exactly_once: settings.exactly_once(),
            catalog,
            environment,
            security,
            loggers,
            metrics,
        });
        Ok(Self { app, listeners, tls, herder: settings.herder(&advertised) })
    }

    /// The URL of the first listener, with its actual port.
    #[must_use]
    pub fn url(&self) -> String {
        self.listeners.first().map(|(listener, _)| listener.to_string()).unwrap_or_default()
    }

    /// Serves until `stop` completes. It waits for an unreachable cluster, and fails if the cluster
    /// rejects the worker.
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<(), WorkerError> {
        let Self { app, listeners, tls, herder } = self;
        let stopping = watch::Sender::new(false);
        let servers = join_all(listeners.into_iter().map(|(listener, socket)| {
            let (connections, body_bytes) = (CONNECTIONS_MAX, rest::BODY_MAX_BYTES);
            let server = Server {
                limits: Limits { connections, body_bytes, ..Limits::default() },
                tls: tls.as_ref().filter(|_| listener.is_https).map(|(tls, _)| tls.clone()),
            };
            let mut stopping = stopping.subscribe();
            let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
            server.serve(Socket(socket), rest::routes(&app, listener.is_https), stopped)
        }));
        let reload_tls = async {
            if let Some((tls, blocking)) = tls.clone() {
                tls.watch(blocking).await;
            }
            std::future::pending().await
        };
        let lifecycle = async {
            let mut stop = pin!(stop);
            let started = tokio::select! {
                started = start(&app, &herder) => started.map(Some),
                () = &mut stop => Ok(None),
            };
            if let Ok(Some(herder)) = &started {
                stop.await;
                info!("stopping the worker");
                herder.shutdown().await;
                let _ = timeout(EXPIRY_TIMEOUT, app.security.access.shutdown()).await;
            }
            stopping.send_replace(true);
            started.map(drop)
        };
        tokio::select! {
            (result, _) = async { tokio::join!(lifecycle, servers) } => result,
            never = app.security.access.watch_cluster() => match never {},
            never = reload_tls => never,
        }
    }
}

/// Starts the herder once the cluster is reachable.
async fn start(app: &App, settings: &distributed::Settings) -> Result<Herder, WorkerError> {
    let log_limit = LogLimit::default();
    loop {
        let cause = match app.security.access.cluster_id().await {
            Err(error) if !error.is_unreachable() => return Err(WorkerError::Cluster(error)),
            Err(error) => format!("cannot reach the cluster: {error}; check bootstrap.servers"),
            Ok(cluster_id) => {
                app.security.access.check_client_auth().await.map_err(WorkerError::ClientAuth)?;
                let client = app.security.worker_client().map_err(WorkerError::Cluster)?;
                let (catalog, environment) = (Arc::clone(&app.catalog), app.environment.clone());
                let preparer = Arc::clone(&app.security);
                match Herder::start(settings.clone(), client, catalog, environment, preparer).await
                {
                    Ok(herder) => {
                        info!(group = settings.group_id, url = settings.url, "started the worker");
                        app.startup
                            .send_replace(Startup::Done { herder: herder.clone(), cluster_id });
                        return Ok(herder);
                    }
                    Err(HerderError::Storage(api::Error::Retriable(cause))) => cause,
                    Err(error @ HerderError::Timeout(_)) => error.to_string(),
                    Err(error) => return Err(WorkerError::Herder(error)),
                }
            }
        };
        if log_limit.permits().is_some() {
            warn!("the worker cannot start yet, and will try again: {cause}");
        }
        app.startup.send_replace(Startup::Waiting(Some(cause)));
        sleep(RETRY_PAUSE).await;
    }
}

/// Creates each default converter once, so that a mistake fails the start rather than every task.
fn check_converters(
    settings: &Settings,
    catalog: &Catalog,
    environment: &Environment,
) -> Result<(), WorkerError> {
    let defaults = settings.connector_defaults();
    for (key, part) in [
        ("key.converter", Part::Key),
        ("value.converter", Part::Value),
        ("header.converter", Part::Header),
    ] {
        let invalid = |cause| WorkerError::Converter { key, cause };
        let class = defaults.get(key).map_or("", String::as_str);
        let unknown = || invalid(api::Error::fatal(format!("there is no converter {class}")));
        let plugin = catalog.converter(class).ok_or_else(unknown)?;
        let own = with_prefix(&defaults, &format!("{key}."));
        for warning in (plugin.definition)().validate(&own).warnings {
            warn!("{key}.{}", warning.message);
        }
        let config = (plugin.definition)().parse(own).map_err(invalid)?;
        (plugin.create)(&config, part, environment).map_err(invalid)?;
    }
    Ok(())
}
