//! The services in a node's process, and the connections of all services to this broker.
//!
//! Every node serves such connections, whether or not it runs a service. Until one arrives or a
//! service starts, this module has no task and no thread.
//!
//! Invariant: a [`host::NodeHost`] and the cluster plane refer to [`Services`] weakly, so a service
//! never keeps a stopped node's log directories open.

mod host;
mod launch;
mod links;
mod reservation;
mod sample;
mod streams;

use std::{
    collections::BTreeMap,
    mem,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use ottla_access::net::{ConnectionSecurity, Origin, Server};
use ottla_api::{Api, Context};
use ottla_core::{
    base::Blocking,
    config::{HttpListener, SecurityProtocol},
    security::{CallerIdentity, Principal},
    service::{Actor, Duplex, Host, Service, ServiceName},
};
use ottla_observability::Registry;
use parking_lot::Mutex;
use tokio::{task::JoinSet, time::timeout};
use tracing::warn;

use super::{
    Node, Seams,
    endpoint::{Availability, SecurityState},
};
pub(super) use launch::{AttachConsole, CreateConsole, Reserved, StartLinks};
pub use launch::{ConsoleParts, Launcher, Launchers};

/// How long a stopping node waits for its services.
const STOP_MAX: Duration = Duration::from_secs(8);
/// How long it then waits for the in-flight requests of other nodes' services.
const DRAIN_MAX: Duration = Duration::from_secs(1);

pub(super) struct Services {
    context: Context,
    server: Arc<Server<Api>>,
    security: SecurityState,
    metrics: Registry,
    /// Each service gets its own pool of this kind.
    blocking: Blocking,
    seed: u64,
    running: Mutex<BTreeMap<ServiceName, Arc<dyn Service>>>,
    /// `None` unless the link service runs.
    links: Mutex<Option<links::Attachment>>,
    /// One task per connection or call. `None` once the node has stopped.
    tasks: Mutex<Option<JoinSet<()>>>,
}

/// Who can reach a service through its HTTP listener.
#[derive(Debug, Clone, Copy)]
pub(super) struct ListenerExposure {
    /// Whether the listener has no TLS although other hosts can reach it.
    pub(super) exposes_credentials: bool,
    pub(super) availability: Availability,
}

impl ListenerExposure {
    const fn always(exposes_credentials: bool) -> Self {
        Self { exposes_credentials, availability: Availability::Always }
    }
}

const fn listener_of(service: ServiceName) -> HttpListener {
    match service {
        ServiceName::Registry => HttpListener::REGISTRY,
        ServiceName::Console | ServiceName::Links => HttpListener::OPERATOR,
    }
}

impl Node {
    /// Starts a service. The node passes calls from other nodes to it, and stops it before its own
    /// controlled shutdown. Metrics that `start` creates are the node's.
    pub fn start_service<S: Service>(
        &self,
        name: ServiceName,
        start: impl FnOnce(Arc<dyn Host>) -> Arc<S>,
    ) -> Arc<S> {
        let service = self.services.with_host(name, ListenerExposure::always(false), start);
        self.services.add(name, Arc::clone(&service) as _);
        service
    }
}

impl Services {
    /// Accepts the streams of other nodes' services from now on.
    pub(super) fn new(context: &Context, server: &Arc<Server<Api>>, seams: &Seams) -> Arc<Self> {
        let services = Arc::new(Self {
            context: context.clone(),
            server: Arc::clone(server),
            security: seams.operator.security.clone(),
            metrics: seams.registry.clone(),
            blocking: seams.log_io.clone(),
            // Independent of the node's generator, which has the seed itself.
            seed: !seams.seed,
            running: Mutex::default(),
            links: Mutex::default(),
            tasks: Mutex::new(Some(JoinSet::new())),
        });
        if let Some(transport) = context.cluster.local.transport().cloned() {
            let dialer = streams::Dialer { service: ServiceName::Console, transport };
            context.relay.attach(Box::new(dialer));
        }
        let weak = Arc::downgrade(&services);
        context.cluster.serve_services(Box::new(move |class, stream| {
            if let Some(services) = weak.upgrade() {
                services.spawn(streams::accept(weak.clone(), class, stream));
            }
        }));
        services
    }

    pub(super) fn start_console(
        self: &Arc<Self>,
        exposure: ListenerExposure,
        attach: AttachConsole,
    ) {
        self.add(ServiceName::Console, self.with_host(ServiceName::Console, exposure, attach));
    }

    pub(super) fn start_links(self: &Arc<Self>, start: StartLinks) {
        self.add(ServiceName::Links, self.with_link_hosts(start));
    }

    /// Calls `start` with a new host.
    fn with_host<T>(
        self: &Arc<Self>,
        name: ServiceName,
        exposure: ListenerExposure,
        start: impl FnOnce(Arc<dyn Host>) -> T,
    ) -> T {
        metrics::with_local_recorder(&self.metrics, || {
            start(Arc::new(host::NodeHost::new(self, name, exposure)))
        })
    }

    fn add(&self, name: ServiceName, service: Arc<dyn Service>) {
        self.running.lock().insert(name, service);
    }

    /// Drops `task` if the node has stopped.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = &mut *self.tasks.lock() {
            while tasks.try_join_next().is_some() {}
            tasks.spawn(task);
        }
    }

    /// Serves the Kafka protocol on `stream`, for a client that is authenticated as `actor`.
    fn serve<S: Duplex>(
        &self,
        service: ServiceName,
        actor: Actor,
        stream: S,
    ) -> impl Future<Output = ()> + Send + use<S> {
        let (identity, address, origin) = match actor {
            Actor::Service => (
                CallerIdentity::without_groups(Principal::service(service.coordination_id())),
                SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
                Origin::Service(service),
            ),
            Actor::Caller(caller) => {
                // No other service masks what it reads.
                let is_masked = service == ServiceName::Console && caller.is_masked;
                (CallerIdentity { is_masked, ..caller.identity }, caller.address, Origin::Delegated)
            }
        };
        // No login is due, and the connection cannot request delegation tokens.
        let protocol = SecurityProtocol::Plaintext;
        let security =
            ConnectionSecurity { protocol, identity: Some(identity), origin, activity: None };
        self.server.serve_stream(stream, address, listener_of(service).name, security)
    }

    /// Stops the services of this node. Those of other nodes can still use the broker.
    pub(super) async fn stop(&self) {
        self.context.link_commands.close();
        let running: Vec<_> = self.running.lock().values().cloned().collect();
        let stopped = join_all(running.iter().map(|service| service.stop()));
        if timeout(STOP_MAX, stopped).await.is_err() {
            warn!("timed out waiting for the services to stop");
        }
        drop(mem::take(&mut *self.running.lock()));
        drop(self.links.lock().take());
    }

    /// Must be called after the server was stopped, which closes the idle connections.
    pub(super) async fn close_connections(&self) {
        let Some(mut tasks) = self.tasks.lock().take() else { return };
        let _ = timeout(DRAIN_MAX, async { while tasks.join_next().await.is_some() {} }).await;
        tasks.shutdown().await;
    }
}
