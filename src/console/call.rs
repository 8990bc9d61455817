//! What a handler receives: the caller, the node and validated input.

use std::sync::{Arc, OnceLock};

use axum::{
    Json,
    extract::{FromRequest, FromRequestParts, Path, Query, Request},
    http::{StatusCode, request::Parts},
};
use ottla_client::{Client, Connect};
use ottla_core::{
    http::Caller,
    security::{Operation, Resource},
    service::Host,
};
use serde::de::DeserializeOwned;

use crate::{
    ApiError, api::HealthCache, clients::Clients, history::History, tools::Tools,
    upstream::Upstream,
};

/// The state of the routes. It is empty until the node has started.
pub(crate) type Slot = Arc<OnceLock<Arc<Shared>>>;

/// What all requests share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) tools: Tools,
    pub(crate) history: History,
    pub(crate) health: HealthCache,
    pub(crate) workers: Upstream,
    pub(crate) sql_servers: Upstream,
    clients: Clients,
}

impl Shared {
    pub(crate) fn new(
        host: Arc<dyn Host>,
        tools: Tools,
        workers: Upstream,
        sql_servers: Upstream,
    ) -> Self {
        let clients = Clients::new(Arc::clone(&host));
        Self {
            host,
            tools,
            history: History::default(),
            health: HealthCache::default(),
            workers,
            sql_servers,
            clients,
        }
    }

    /// The state, or 503 while the node is starting.
    pub(crate) fn of(slot: &Slot) -> Result<Arc<Self>, ApiError> {
        slot.get().cloned().ok_or_else(|| {
            ApiError::unavailable(
                "this node is starting, or waits for its cluster: try again, or open another node",
            )
        })
    }
}

/// A request of an authenticated caller.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) caller: Caller,
    pub(crate) shared: Arc<Shared>,
}

impl Call {
    /// The same request, with the caller's masked rights as well. Only the scanner may fetch records
    /// with it, because that masks them.
    pub(crate) fn masked(&self) -> Self {
        let mut call = self.clone();
        call.caller.identity.is_masked = true;
        call
    }

    pub(crate) const fn is_masked(&self) -> bool {
        self.caller.identity.is_masked
    }

    /// Whether the caller has only the masked right to a topic's records.
    pub(crate) fn sees_masked(&self, topic: &str) -> bool {
        let may_read = |call: &Self| call.allows(Operation::Read, Resource::topic(topic));
        !may_read(self) && may_read(&self.masked())
    }

    /// The caller's cached Kafka client. The brokers authorize each of its requests.
    pub(crate) fn client(&self) -> Result<Client, ApiError> {
        self.shared.clients.cached(&self.caller)
    }

    /// A client whose connections close when it is dropped, for reads that can be cancelled.
    pub(crate) fn new_client(&self) -> Result<Client, ApiError> {
        self.shared.clients.create(&self.caller)
    }

    /// Opens connections as the caller, for a tool that creates its own clients.
    pub(crate) fn connector(&self) -> Arc<dyn Connect> {
        self.shared.clients.connector(&self.caller)
    }

    /// Checks a right for data that does not come through the caller's client.
    pub(crate) fn require(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), ApiError> {
        Ok(self.shared.host.authorize(&self.caller, operation, resource)?)
    }

    /// Checks a right without an audit event, for filtering a list.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.shared.host.is_allowed(&self.caller, operation, resource)
    }
}

impl FromRequestParts<Slot> for Call {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, slot: &Slot) -> Result<Self, ApiError> {
        let shared = Shared::of(slot)?;
        let caller = parts.extensions.get::<Caller>().cloned();
        let caller =
            caller.ok_or_else(|| ApiError::new(StatusCode::UNAUTHORIZED, "log in first"))?;
        Ok(Self { caller, shared })
    }
}

/// A JSON body.
#[derive(Debug)]
pub(crate) struct Input<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Input<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let body = Json::from_request(request, state).await;
        body.map(|Json(value)| Self(value)).map_err(|it| ApiError::new(it.status(), it.body_text()))
    }
}

/// The parameters in the query string.
#[derive(Debug)]
pub(crate) struct Params<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Params<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let query = Query::try_from_uri(&parts.uri);
        query.map(|Query(value)| Self(value)).map_err(|it| ApiError::bad_request(it.body_text()))
    }
}

/// The parameters in the path.
#[derive(Debug)]
pub(crate) struct Segment<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Segment<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let path = Path::from_request_parts(parts, state).await;
        path.map(|Path(value)| Self(value)).map_err(|it| ApiError::bad_request(it.body_text()))
    }
}

/// Fails unless the caller has repeated the name of what a destructive request acts on.
pub(crate) fn confirm(name: &str, confirmation: Option<&str>) -> Result<(), ApiError> {
    if confirmation == Some(name) {
        return Ok(());
    }
    Err(ApiError::bad_request(format!(
        "this cannot be undone: set `confirm` to {name:?} to proceed"
    )))
}
