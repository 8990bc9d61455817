//! Decodes and encodes records with the registry in `ottla.console.registry.urls`.
//!
//! Invariants:
//! - The registry sees only the configured login. So that the console does not lend that login's
//!   rights, each use of a schema needs Read on one of its subjects in this cluster's ACLs.
//! - One schema is fetched at a time, which bounds the memory and the load on the registry.

mod cache;
mod connection;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use axum::http::StatusCode;
use bytes::Bytes;
use ottla_console::{ApiError, tools::Decoded};
use ottla_core::{
    config::{ConsoleMode, NodeConfig},
    http::Caller,
    security::{Operation, Resource},
    service::Host,
};
use ottla_schema::{
    client::{Definition, RegistryError, VersionName},
    format::{
        Schema,
        plain::{JsonError, JsonStyle},
    },
    subject::{DEFAULT_CONTEXT, context_of},
    to_partial_json,
    wire::{self, Frame, SchemaId},
};
use parking_lot::Mutex;
use tokio::{
    sync::OwnedMutexGuard,
    task::JoinHandle,
    time::{Instant, timeout},
};

use self::{
    cache::{Cache, Loaded, Lookup},
    connection::Connection,
};
use super::{decode::format_name, qualified};
use crate::common::failure::Failure;

/// Less than the message browser waits, so that the error names the registry.
const DECODE_WAIT: Duration = Duration::from_millis(2_500);
const ENCODE_WAIT: Duration = Duration::from_secs(12);
/// For a schema with all of its references.
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The limits of the node's own registry, for JSON to encode and for decoded JSON.
const INPUT_BYTES: usize = 2 << 20;
pub(super) const OUTPUT_BYTES: usize = 16 << 20;

#[derive(Debug)]
pub(super) struct ExternalRegistry {
    connection: Connection,
    host: OnceLock<Arc<dyn Host>>,
    cache: Mutex<Cache>,
    /// Held while a schema is fetched.
    fetching: Arc<tokio::sync::Mutex<()>>,
}

fn not_running() -> ApiError {
    ApiError::unavailable("this node is starting or shutting down: open another node")
}

fn check_size(json: &str, limit_bytes: usize) -> Result<(), ApiError> {
    if json.len() > limit_bytes {
        let message = format!("the JSON exceeds {} MiB; use a Kafka client", limit_bytes >> 20);
        return Err(ApiError::bad_request(message));
    }
    Ok(())
}

impl ExternalRegistry {
    /// `None` if the node has no console or no external registry.
    pub(super) fn configure(config: &NodeConfig) -> Result<Option<Self>, Failure> {
        if config.console_mode() == ConsoleMode::Disabled {
            return Ok(None);
        }
        Ok(Connection::configure(config)?.map(|connection| Self {
            connection,
            host: OnceLock::new(),
            cache: Mutex::default(),
            fetching: Arc::default(),
        }))
    }

    pub(super) fn attach(&self, host: Arc<dyn Host>) {
        self.host.get_or_init(|| host);
    }

    pub(super) async fn decode(
        self: &Arc<Self>,
        caller: &Caller,
        header: Option<Bytes>,
        data: Bytes,
        style: JsonStyle,
    ) -> Result<Option<Decoded>, ApiError> {
        let Ok(Frame { id, .. }) = Frame::read(header.as_deref(), &data) else { return Ok(None) };
        let loaded =
            timeout(DECODE_WAIT, self.look_up(id)).await.map_err(|_| self.timed_out())??;
        self.authorize(caller, &loaded)?;
        let is_masked = caller.is_masked;
        self.compute(move || {
            let (schema, schema_id) = (&loaded.schema, loaded.id);
            let frame = Frame::read(header.as_deref(), &data).map_err(ApiError::bad_request)?;
            let json = frame.payload(schema.format()).and_then(|it| {
                if is_masked { to_partial_json(schema, &it) } else { schema.to_json(&it, style) }
            });
            let json = json.map_err(|error| {
                ApiError::bad_request(format!(
                    "the data does not match schema {schema_id}: {error}"
                ))
            })?;
            check_size(&json, OUTPUT_BYTES)?;
            Ok(Some(Decoded { format: format_name(schema.format()), schema_id, json }))
        })
        .await
    }

    /// Uses the subject's latest version, which is never cached.
    pub(super) async fn encode(
        &self,
        caller: &Caller,
        subject: &str,
        json: &str,
        style: JsonStyle,
    ) -> Result<(Bytes, Option<String>), ApiError> {
        let subject = qualified(subject);
        self.host()?.authorize(caller, Operation::Read, Resource::subject(&subject))?;
        check_size(json, INPUT_BYTES)?;
        let latest = timeout(ENCODE_WAIT, self.load_latest(&subject)).await;
        let loaded = latest.map_err(|_| self.timed_out())??;
        // The subject may be an alias of another one.
        self.authorize(caller, &loaded)?;
        let json = json.to_owned();
        self.compute(move || {
            let Loaded { id, schema, .. } = loaded;
            let encoded = schema.encode_typed_json(json.as_bytes(), style, None);
            let (payload, warning) = encoded.map_err(|error| {
                ApiError::bad_request(match error {
                    JsonError::Syntax(_) => format!("the text is not JSON: {error}"),
                    JsonError::Mismatch(_) => {
                        format!("the JSON does not match schema {id}: {error}")
                    }
                })
            })?;
            Ok((Bytes::from(wire::join(id, &payload)), warning))
        })
        .await
    }

    /// Audits a denial. The error does not reveal the schema's subjects.
    fn authorize(&self, caller: &Caller, loaded: &Loaded) -> Result<(), ApiError> {
        let (host, subjects) = (self.host()?, &loaded.subjects);
        if subjects.iter().any(|it| host.is_allowed(caller, Operation::Read, Resource::subject(it)))
        {
            return Ok(());
        }
        let (operation, resource, right) = match subjects.first() {
            Some(subject) => (Operation::Read, Resource::subject(subject), "Read on a subject"),
            // A principal that manages the ACLs could grant itself any subject.
            None => (
                Operation::Alter,
                Resource::CLUSTER,
                "Alter on the cluster, because the registry lists no subject",
            ),
        };
        host.authorize(caller, operation, resource).map_err(|error| {
            if error.status().is_server_error() {
                return ApiError::from(error);
            }
            let (user, id) = (caller.principal.as_str(), loaded.id);
            ApiError::new(StatusCode::FORBIDDEN, format!("{user} needs {right} of schema {id}"))
        })
    }

    /// A stale schema is returned immediately, and refreshed in the background.
    async fn look_up(self: &Arc<Self>, id: SchemaId) -> Lookup {
        match self.cached(id) {
            Some((lookup, true)) => return lookup,
            Some((Ok(loaded), false)) => {
                if let Ok(turn) = Arc::clone(&self.fetching).try_lock_owned() {
                    self.spawn_load(id, turn);
                }
                return Ok(loaded);
            }
            _ => {}
        }
        let turn = Arc::clone(&self.fetching).lock_owned().await;
        match self.cached(id) {
            Some((lookup, true)) => lookup,
            _ => self.spawn_load(id, turn).await.map_err(|_| not_running())?,
        }
    }

    fn cached(&self, id: SchemaId) -> Option<(Lookup, bool)> {
        self.cache.lock().get(id, Instant::now())
    }

    /// The task outlives its request. Otherwise a slow registry would never fill the cache.
    fn spawn_load(self: &Arc<Self>, id: SchemaId, turn: OwnedMutexGuard<()>) -> JoinHandle<Lookup> {
        let registry = Arc::clone(self);
        tokio::spawn(async move {
            let loaded = timeout(LOAD_TIMEOUT, registry.load(id)).await;
            let lookup = loaded.unwrap_or_else(|_| Err(registry.timed_out())).map(Arc::new);
            registry.cache.lock().insert(id, lookup.clone(), Instant::now());
            drop(turn);
            lookup
        })
    }

    async fn load(&self, id: SchemaId) -> Result<Loaded, ApiError> {
        let found = self.connection.client.resolve(DEFAULT_CONTEXT, id).await;
        let (id, definition) =
            found.map_err(|error| self.explain(error, &format!("schema {id}")))?;
        let subjects = self.connection.subjects_of(id).await?;
        self.parse(DEFAULT_CONTEXT, id, definition, subjects).await
    }

    async fn load_latest(&self, subject: &str) -> Result<Loaded, ApiError> {
        let _turn = self.fetching.lock().await;
        let found = self.connection.client.version(subject, VersionName::Latest, false).await;
        let found = found.map_err(|error| self.explain(error, &format!("subject '{subject}'")))?;
        let subjects = vec![found.subject.clone()];
        self.parse(context_of(&found.subject), found.id, found.definition, subjects).await
    }

    async fn parse(
        &self,
        context: &str,
        id: i32,
        definition: Definition,
        subjects: Vec<String>,
    ) -> Result<Loaded, ApiError> {
        let dependencies = self.connection.client.dependencies(context, &definition).await;
        let dependencies = dependencies
            .map_err(|error| self.explain(error, &format!("the references of schema {id}")))?;
        self.compute(move || {
            let schema = Schema::parse(definition.schema_type, &definition.schema, &dependencies);
            // The cause quotes the schema, which the caller may not be allowed to read.
            let schema = schema.map_err(|_| {
                ApiError::conflict(format!(
                    "cannot parse schema {id}; 'ottla consume --decode-value --registry URL' shows why"
                ))
            })?;
            let names: usize = subjects.iter().map(|it| size_of::<String>() + it.len()).sum();
            Ok(Loaded { id, memory_bytes: schema.measure_bytes() + names, schema, subjects })
        })
        .await
    }

    /// Runs `job` on the blocking pool.
    async fn compute<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        self.host()?.blocking().run(job).await.map_err(|_| not_running())?
    }

    fn host(&self) -> Result<&Arc<dyn Host>, ApiError> {
        self.host.get().ok_or_else(not_running)
    }

    /// A registry's own "not found" may not name the object.
    fn explain(&self, error: RegistryError, object: &str) -> ApiError {
        let error = self.connection.explain(error);
        if error.status() != StatusCode::NOT_FOUND {
            return error;
        }
        ApiError::not_found(format!("cannot load {object}: {error}"))
    }

    fn timed_out(&self) -> ApiError {
        self.connection.outage("did not return the schema in time")
    }
}
