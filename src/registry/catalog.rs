//! One node's access to the registry: state, parsed schemas, rights and registration.
//!
//! The REST API, records over HTTP, the console and the broker's validation share one [`Catalog`].
//!
//! Invariants:
//! - Parsing never runs on an async worker, and the running and waiting jobs are bounded.
//! - Only a lookup of a live ID may use a stale state. An ID never changes its meaning, so
//!   consumers can continue while the topic is unavailable. The console also shows a stale
//!   state then, with a warning.

mod cache;
mod spelling;
mod subjects;

use std::{fmt, sync::Arc};

use ottla_core::{
    http::Caller,
    security::{Operation, Principal, Resource},
    service::Host,
};
use parking_lot::RwLock;
use tokio::sync::Semaphore;

use cache::Cache;
use ottla_schema::format::Schema;

use crate::{
    charge::Charge,
    error::{ApiError, code},
    state::{
        Command, Outcome, Reference, SchemaRequest, State, Version, context_of, is_global, qualify,
        to_json,
    },
    store::Store,
};

/// The jobs that run on the blocking pool concurrently.
const JOBS_RUNNING: usize = 4;
/// The jobs that run or wait. Further ones are rejected.
const JOBS_ADMITTED: usize = 1_024;

/// A handle to the registry. A clone is cheap.
#[derive(Clone)]
pub struct Catalog(Arc<Shared>);

struct Shared {
    host: Arc<dyn Host>,
    store: Arc<dyn Store<State>>,
    cache: RwLock<Cache>,
    admitted: Arc<Semaphore>,
    running: Arc<Semaphore>,
    /// `ottla.registry.protobuf.count.map.entries`.
    counts_map_entries: bool,
}

impl fmt::Debug for Catalog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Catalog").finish_non_exhaustive()
    }
}

fn unavailable(cause: &str) -> ApiError {
    ApiError::new(code::UNAVAILABLE, format!("The registry is {cause}; retry shortly"))
}

impl Catalog {
    /// `counts_map_entries` is `ottla.registry.protobuf.count.map.entries`.
    pub(crate) fn new(
        host: Arc<dyn Host>,
        store: Arc<dyn Store<State>>,
        counts_map_entries: bool,
    ) -> Self {
        Self(Arc::new(Shared {
            cache: RwLock::new(Cache::new(host.memory_limit_bytes())),
            host,
            store,
            admitted: Arc::new(Semaphore::new(JOBS_ADMITTED)),
            running: Arc::new(Semaphore::new(JOBS_RUNNING)),
            counts_map_entries,
        }))
    }

    #[must_use]
    pub fn host(&self) -> &Arc<dyn Host> {
        &self.0.host
    }

    #[must_use]
    pub fn store(&self) -> &Arc<dyn Store<State>> {
        &self.0.store
    }

    /// A state with every write that was acknowledged before the call.
    pub async fn latest(&self) -> Result<Arc<State>, ApiError> {
        Ok(self.0.store.latest().await?)
    }

    /// This node's state if the ID has a live version in it, otherwise the latest state.
    pub(crate) async fn state_with_id(
        &self,
        context: &str,
        id: i32,
    ) -> Result<Arc<State>, ApiError> {
        match self.0.store.local() {
            Ok(state) if state.schema(context, id).is_some_and(|found| !found.deleted) => Ok(state),
            _ => self.latest().await,
        }
    }

    /// The parsed schema of a version, if it is in the cache.
    #[must_use]
    pub(crate) fn cached(&self, version: &Version) -> Option<Arc<Schema>> {
        self.0.cache.read().get(version)
    }

    /// The parsed schema of a version of `state`.
    pub async fn parsed(&self, state: &State, version: &Version) -> Result<Arc<Schema>, ApiError> {
        if let Some(schema) = self.cached(version) {
            return Ok(schema);
        }
        let (catalog, state, version) = (self.clone(), state.clone(), version.clone());
        self.run(move || catalog.parse(&state, &version)).await?
    }

    /// The blocking part of [`Self::parsed`].
    fn parse(&self, state: &State, version: &Version) -> Result<Arc<Schema>, ApiError> {
        // Another job may have parsed it while this one waited.
        if let Some(schema) = self.cached(version) {
            return Ok(schema);
        }
        let mut schema = state.parse(version)?;
        if self.0.counts_map_entries {
            schema = schema.counting_map_entries().map_err(ApiError::invalid_schema)?;
        }
        let bytes = schema.measure_bytes();
        self.0.cache.write().insert(version, schema, bytes).ok_or_else(|| {
            let message = "The schemas in use take too much of the node's memory; retry, or use \
                           fewer different schemas in a request";
            ApiError::new(code::UNAVAILABLE, message)
        })
    }

    /// Runs a long computation on the blocking pool. Fails if too many are waiting.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let admitted = Arc::clone(&self.0.admitted).try_acquire_owned();
        let admitted = admitted.map_err(|_| unavailable("overloaded"))?;
        let running = Arc::clone(&self.0.running).acquire_owned().await;
        // The job holds the permits, because it continues if its caller disconnects.
        let job = move || {
            let _permits = (admitted, running);
            job()
        };
        self.0.host.blocking().run(job).await.map_err(|_| unavailable("stopping"))
    }

    /// Checks a right on a qualified subject, and audits a denial.
    pub fn authorize(
        &self,
        caller: &Caller,
        operation: Operation,
        subject: &str,
    ) -> Result<(), ApiError> {
        self.authorize_resource(caller, operation, Resource::subject(subject))
    }

    pub(crate) fn authorize_resource(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), ApiError> {
        self.0.host.authorize(caller, operation, resource).map_err(|error| {
            let mut error = ApiError::from(error);
            // Many clients send their credentials only after a 401.
            if error.code == code::FORBIDDEN && caller.principal == Principal::anonymous() {
                error.code = code::UNAUTHENTICATED;
            }
            error
        })
    }

    /// Checks a right on a qualified subject without an audit event.
    #[must_use]
    pub fn is_allowed(&self, caller: &Caller, operation: Operation, subject: &str) -> bool {
        self.0.host.is_allowed(caller, operation, Resource::subject(subject))
    }

    /// The first of the versions of the schema `name` that the caller may read.
    pub(crate) fn readable<'a>(
        &self,
        caller: &Caller,
        versions: impl Iterator<Item = &'a Version>,
        name: impl fmt::Display,
    ) -> Result<&'a Version, ApiError> {
        let mut versions = versions.peekable();
        let first = *versions.peek().ok_or_else(|| ApiError::schema_not_found(&name))?;
        let allowed =
            versions.find(|found| self.is_allowed(caller, Operation::Read, &found.subject));
        if let Some(version) = allowed {
            return Ok(version);
        }
        match self.authorize(caller, Operation::Read, &first.subject) {
            Ok(()) => Ok(first),
            Err(error) if error.status().is_server_error() => Err(error),
            // The host's message would reveal the subject.
            Err(error) => Err(ApiError::new(
                error.code,
                format!("{} needs Read on a subject of schema {name}", caller.principal.as_str()),
            )),
        }
    }

    /// Checks Read on the direct and indirect references of a schema of `subject`.
    pub(crate) fn authorize_references(
        &self,
        caller: &Caller,
        state: &State,
        subject: &str,
        references: &[Reference],
    ) -> Result<(), ApiError> {
        // Before they are resolved, so that an error does not reveal which of them exist.
        for reference in references {
            let target = qualify(context_of(subject), &reference.subject);
            self.authorize(caller, Operation::Read, &target)?;
        }
        let mut resolved = state.resolve(subject, references)?.into_iter();
        resolved
            .try_for_each(|found| self.authorize(caller, Operation::Read, &found.version.subject))
    }

    /// Checks a right on a subject and, if that is an alias, on its target. Returns the latest
    /// state and the subject to use.
    pub(crate) async fn open_subject(
        &self,
        caller: &Caller,
        operation: Operation,
        subject: &str,
    ) -> Result<(Arc<State>, String), ApiError> {
        self.authorize(caller, operation, subject)?;
        let state = self.latest().await?;
        let target = state.resolve_alias(subject).into_owned();
        if target != subject {
            self.authorize(caller, operation, &target)?;
        }
        Ok((state, target))
    }

    /// Registers a schema, or returns the version that already has it. Checks the caller's rights.
    pub async fn register(
        &self,
        caller: &Caller,
        subject: &str,
        request: SchemaRequest,
        normalize: bool,
    ) -> Result<Version, ApiError> {
        let (state, subject) = self.open_subject(caller, Operation::Write, subject).await?;
        let (catalog, caller, name) = (self.clone(), caller.clone(), subject.clone());
        // Known and malformed schemas, which are most requests, never reach the writer.
        let prepare = move || -> Result<Registration, ApiError> {
            request.check()?;
            catalog.authorize_references(&caller, &state, &name, &request.references)?;
            let candidate = catalog.candidate(&state, &name, &request, normalize)?;
            if let Some(known) = state.registered(&candidate) {
                return Ok(Registration::Known(known.clone()));
            }
            let mut charge = Charge::for_schemas(&**catalog.host(), Some(&caller), &name);
            if state.is_live(&name) {
                charge.try_resize(candidate.memory_bytes())?;
            } else {
                charge = charge.admit(candidate.memory_bytes())?;
            }
            Ok(Registration::New(Command::Register { subject: name, request, normalize }, charge))
        };
        match self.run(prepare).await?? {
            Registration::Known(version) => Ok(version),
            Registration::New(command, _charge) => match self.submit(&command).await? {
                Outcome::Registered(value) => {
                    let version = value.version;
                    Ok(value.into_version(subject.into(), version))
                }
                _ => Err(ApiError::new(code::STORE_FAILED, "The writer returned no ID; retry")),
            },
        }
    }

    /// The registry's own settings and a change of an existing mode are always admitted, because a
    /// deletion may need them.
    fn admit_setting(&self, command: &Command) -> Result<Option<Charge>, ApiError> {
        let Some((scope, bytes)) = command.added_setting() else { return Ok(None) };
        let has_mode = || self.0.store.local().is_ok_and(|state| state.own_mode(scope).is_some());
        if is_global(scope) || (matches!(command, Command::SetMode { .. }) && has_mode()) {
            return Ok(None);
        }
        let mut charge = Charge::for_schemas(&*self.0.host, None, scope);
        charge.try_resize(bytes)?;
        Ok(Some(charge))
    }

    /// Has the writer decide and commit a command. The caller's rights must have been checked.
    pub(crate) async fn submit(&self, command: &Command) -> Result<Outcome, ApiError> {
        let _charge = self.admit_setting(command)?;
        Outcome::decode(&self.0.store.submit(to_json(command).into()).await?)
    }
}

/// Whether a registration needs the writer.
enum Registration {
    Known(Version),
    /// The charge covers the schema until it is part of the state.
    New(Command, Charge),
}
