//! The console's composition root.

use std::sync::{Arc, OnceLock};

use axum::{Router, middleware::from_fn_with_state};
use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_core::service::{ConsoleSettings, Host, Service, UpstreamSettings};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::{
    api, assets,
    auth::{Auth, oidc, origin},
    call::{Shared, Slot},
    history,
    tools::Tools,
    upstream::{self, Upstream},
};

/// The console of one node. It serves its pages before the node has started.
#[derive(Debug)]
pub struct Console {
    auth: Arc<Auth>,
    tools: Tools,
    connect: UpstreamSettings,
    sql: UpstreamSettings,
    slot: Slot,
    tasks: Mutex<JoinSet<()>>,
}

impl Console {
    #[must_use]
    pub fn new(settings: ConsoleSettings, tools: Tools) -> Arc<Self> {
        let slot = Arc::new(OnceLock::new());
        let (connect, sql) = (settings.connect.clone(), settings.sql.clone());
        let auth = Auth::new(settings, Arc::clone(&slot));
        Arc::new(Self { auth, tools, connect, sql, slot, tasks: Mutex::default() })
    }

    /// The routes, which check access themselves. There is no fallback.
    pub fn router(&self) -> Router {
        // `layer` would also wrap the fallback, which the listener's other paths share.
        api::router()
            .merge(assets::routes())
            .merge(oidc::routes())
            .route_layer(from_fn_with_state(Arc::clone(&self.auth), origin::check))
            .with_state(Arc::clone(&self.slot))
    }

    /// Connects the console to its node. Must be called once, within a tokio runtime.
    pub fn attach(&self, host: Arc<dyn Host>) {
        let workers = Upstream::new(upstream::CONNECT, self.connect.clone());
        let sql_servers = Upstream::new(upstream::SQL, self.sql.clone());
        let shared = self
            .slot
            .get_or_init(|| Arc::new(Shared::new(host, self.tools.clone(), workers, sql_servers)));
        let mut tasks = self.tasks.lock();
        tasks.spawn(history::run(Arc::clone(shared)));
        tasks.spawn(Arc::clone(&self.auth).expire_sessions());
    }
}

impl Service for Console {
    fn handle_call(&self, request: Bytes) -> BoxFuture<'_, Bytes> {
        let response = self.slot.get().map(|shared| history::handle_call(shared, &request));
        Box::pin(async move { response.unwrap_or_default() })
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        self.tools.placement.stop();
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        Box::pin(async move { tasks.shutdown().await })
    }
}
