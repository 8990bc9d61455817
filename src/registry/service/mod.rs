//! The registry's composition root: starts the store and serves the HTTP listener.

mod guard;
mod middleware;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_core::{
    http::{Accept, Limits, Server, Tls},
    service::{Host, Service},
};
use ottla_service::HostGuard;
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinSet};

use crate::{
    api, catalog::Catalog, records, state::State, store::TopicStore, validation::Validator,
};
pub(crate) use guard::is_administrative;
use middleware::Middleware;
pub(crate) use middleware::{BODY_BYTES, Share};

/// Every application that serializes keeps a connection.
const CONNECTIONS_MAX: usize = 4_096;
/// The bodies of all in-flight requests get an eighth of the memory limit, within these bounds.
const BODIES_MIN_BYTES: usize = 64 << 20;
const BODIES_MAX_BYTES: usize = 256 << 20;

/// A running Schema Registry. Dropping it aborts its tasks.
#[derive(Debug)]
pub struct Registry {
    store: Arc<TopicStore<State>>,
    catalog: Catalog,
    stopping: watch::Sender<bool>,
    server: Mutex<JoinSet<()>>,
}

impl Registry {
    /// Serves HTTP on `listener`, or HTTPS with `tls`. It does not wait for the cluster. Must be
    /// called within a tokio runtime; its metrics use the current recorder. `counts_map_entries` is
    /// `ottla.registry.protobuf.count.map.entries`.
    pub fn start(
        host: Arc<dyn Host>,
        listener: impl Accept + 'static,
        tls: Option<Tls>,
        counts_map_entries: bool,
    ) -> Arc<Self> {
        let store = TopicStore::start(Arc::clone(&host));
        let catalog = Catalog::new(Arc::clone(&host), Arc::clone(&store) as _, counts_map_entries);
        host.set_record_validator(Arc::new(Validator::new(catalog.clone())));
        let (stopping, mut stop) = watch::channel(false);
        let bodies_bytes =
            (host.memory_limit_bytes() / 8).clamp(BODIES_MIN_BYTES, BODIES_MAX_BYTES);
        let middleware = Arc::new(Middleware::new(tls.is_some(), bodies_bytes));
        let guard = Arc::new(HostGuard { host, is_administrative });
        let routes = api::routes::<_, ()>(guard, (), catalog.clone());
        let (routes, close_consumers) =
            records::add_routes(routes, catalog.clone(), tls.is_some(), stop.clone());
        let routes =
            routes.wrap(move |request, next| Arc::clone(&middleware).handle(request, next));
        let stopped = async move { drop(stop.wait_for(|stopping| *stopping).await) };
        let mut server = JoinSet::new();
        let served = Server { limits: limits(), tls }.serve(listener, routes, stopped);
        server.spawn(async move {
            served.await;
            close_consumers.await;
        });
        Arc::new(Self { store, catalog, stopping, server: Mutex::new(server) })
    }

    #[must_use]
    pub const fn catalog(&self) -> &Catalog {
        &self.catalog
    }
}

fn limits() -> Limits {
    Limits {
        connections: CONNECTIONS_MAX,
        body_bytes: BODY_BYTES,
        body_timeout: Duration::from_secs(30),
        drain_timeout: Duration::from_secs(3),
        ..Limits::default()
    }
}

impl Service for Registry {
    fn handle_call(&self, request: Bytes) -> BoxFuture<'_, Bytes> {
        Box::pin(self.store.handle_call(request))
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        self.stopping.send_replace(true);
        let mut server = std::mem::take(&mut *self.server.lock());
        Box::pin(async move {
            // In-flight requests still need the store.
            server.join_next().await;
            self.store.stop().await;
        })
    }
}
