//! Executes statements.
//!
//! The catalog is the state of a command topic that every server of the service replays. A statement
//! that changes it is decided from the topic's end and appended as one command. A reconciler then
//! starts and stops the persistent queries.
//!
//! Invariants:
//! - A statement describes, reads, writes, creates and deletes only the topics and subjects that its
//!   user may.
//! - A query stops when its user loses a right on one of its topics.
//! - Only the creator or a cluster administrator changes a stream, a table, a type or a query.
//! - A request cannot change an address, a path or a credential.

mod access;
mod activity;
mod ad_hoc;
mod assertion;
mod authority;
mod bearers;
mod change;
mod command;
mod command_topic;
mod connectors;
mod declare;
mod derive;
mod describe;
mod explain;
mod insert;
mod outcome;
mod print;
mod properties;
mod query;
mod reconciler;
mod session;
mod state;
mod subjects;
#[cfg(test)]
pub(crate) mod tests;
mod threads;
mod topic_notes;
mod topics;
mod transient;
mod with;
mod workers;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use ottla_client::{Client, ClientError, WireError};
use ottla_core::{base::Clock, security::CallerIdentity};
use ottla_service::topic_log;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout},
};
use tracing::warn;

use self::{
    access::Users, command::Codec, command_topic::CommandTopic, properties::Properties,
    state::State, threads::StatementThreads, transient::Transients,
};
pub(crate) use self::{
    activity::Activity,
    authority::{Authority, User},
    bearers::Bearers,
    insert::{Inserter, Pending},
    outcome::{
        Batch, CommandStatus, Ending, Explanation, Outcome, Property, QueryKind, QueryListing,
        ResultRow, Rows, SourceDescription, SourceDetails, TopicListing,
    },
    session::{Answer, Executed, Failed, Session},
    workers::{CONNECT_URL, Workers},
};
pub(crate) use crate::runtime::ErrorReport;
use crate::{
    format::Registry,
    model::{Error, Result},
    runtime::Runtime,
};

const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the result of a health check is reused. Anyone may request one.
const HEALTH_MAX_AGE: Duration = Duration::from_secs(1);

pub(crate) struct Options {
    pub service_id: String,
    pub authority: Arc<dyn Authority>,
    pub runtime: Runtime,
    /// The registry with the server's rights. A statement uses `Session::registry`.
    pub registry: Registry,
    pub clock: Arc<dyn Clock>,
    /// The server's settings under the keys that the operator gave, without any secret. `SHOW
    /// PROPERTIES` lists them. The engine validates and applies those that a request may override
    /// (`ksql.streams.*`, also without the prefix, the default formats and the output topic prefix).
    pub properties: BTreeMap<String, String>,
    /// `ottla.sql.secret.key`, then the previous key, if any. The first signs commands, so that a
    /// client that may write to the command topic cannot run a query as another user.
    pub secret_keys: Vec<Vec<u8>>,
    /// Of the command topic. The default is the broker's.
    pub replication_factor: Option<i16>,
    /// How long a right is cached, and how often a running query's rights are checked.
    pub authorization_interval: Duration,
    /// `ksql.query.persistent.active.limit`, for all servers of the service together.
    pub max_persistent_queries: usize,
    /// `ksql.max.push.queries`. It also counts `PRINT` and `ASSERT` statements, and insert streams.
    pub max_push_queries: usize,
    /// `ksql.query.pull.max.concurrent.requests`.
    pub max_pull_queries: usize,
    pub max_ad_hoc_queries: usize,
    pub ad_hoc_limits: crate::adhoc::Limits,
}

/// Clones share the engine.
#[derive(Clone)]
pub(crate) struct Engine {
    shared: Arc<Shared>,
    /// Aborted when the last clone is dropped.
    tasks: Arc<Mutex<JoinSet<()>>>,
}

struct Shared {
    options: Options,
    /// Has the server's rights.
    client: Client,
    defaults: Properties,
    commands: CommandTopic,
    users: Arc<Users>,
    transients: Arc<Transients>,
    threads: StatementThreads,
    workers: OnceLock<Arc<Workers>>,
    host: OnceLock<String>,
    /// Held while a command is decided and written.
    deciding: tokio::sync::Mutex<()>,
    /// The number of commands that the runtime follows.
    reconciled: watch::Sender<u64>,
    /// The stored queries that this server cannot plan.
    unplanned: Mutex<BTreeMap<String, Error>>,
    /// The latest health check, and whether it reached the cluster.
    probe: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

impl Engine {
    /// Creates and replays the command topic, and starts the persistent queries. After a retriable
    /// error, such as an unreachable cluster, it can be called again.
    pub(crate) async fn start(mut options: Options) -> Result<Self> {
        let defaults = Properties::of_server(&options.properties)?;
        let client = options.authority.server_client("ottla-sql-commands")?;
        let codec = Codec::new(&options.service_id, &std::mem::take(&mut options.secret_keys));
        let (commands, follower) = CommandTopic::open(
            client.clone(),
            &options.service_id,
            options.replication_factor,
            codec,
        )
        .await?;
        let users = Users::new(
            client.clone(),
            Arc::clone(&options.authority),
            options.authorization_interval,
        );
        let shared = Arc::new(Shared {
            client,
            defaults,
            commands,
            users: Arc::new(users),
            transients: Arc::new(Transients::new(&options)),
            threads: StatementThreads::new(),
            workers: OnceLock::new(),
            host: OnceLock::new(),
            deciding: tokio::sync::Mutex::default(),
            reconciled: watch::Sender::new(0),
            unplanned: Mutex::default(),
            probe: tokio::sync::Mutex::default(),
            options,
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(follower.run());
        tasks.spawn(Arc::clone(&shared.users).evict_idle());
        if let Err(error) = declare::processing_log(&shared).await {
            warn!(%error, "cannot create the processing log; queries run without it");
        }
        let state = shared.commands.state();
        reconciler::reconcile(&shared, &State::default(), &state).await;
        // After a failed replay, a leftover may belong to a query that this server does not know.
        if state.failure.is_none() {
            shared.options.runtime.remove_leftovers(state.replayed());
        }
        tasks.spawn(reconciler::run(Arc::clone(&shared), state));
        Ok(Self { shared, tasks: Arc::new(Mutex::new(tasks)) })
    }

    /// Enables the connector statements. Only the first call has an effect.
    pub(crate) fn use_workers(&self, workers: Arc<Workers>) {
        self.shared.workers.get_or_init(|| workers);
    }

    /// Sets the host and port that name this server in statistics. Only the first call has an effect.
    pub(crate) fn set_host(&self, host: String) {
        self.shared.host.get_or_init(|| host);
    }

    /// Stops following the command topic and ends the transient queries. Call it before the
    /// runtime's shutdown.
    pub(crate) async fn shutdown(&self) {
        self.shared.transients.stop_all();
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
    }

    /// A session without overrides and variables, for an authenticated caller.
    pub(crate) async fn session(&self, caller: &CallerIdentity) -> Result<Session> {
        let user = self.shared.options.authority.user(caller).await?;
        Ok(Session::new(
            Arc::clone(&self.shared),
            self.shared.users.of_caller(&user, caller).await?,
        ))
    }

    /// Lets callers with groups run statements.
    pub(crate) fn use_bearers(&self, bearers: Arc<Bearers>) {
        self.shared.users.bearers.get_or_init(|| bearers);
    }

    #[must_use]
    pub(crate) fn service_id(&self) -> &str {
        &self.shared.options.service_id
    }

    #[must_use]
    pub(crate) fn cluster_id(&self) -> Option<Arc<str>> {
        self.shared.client.view().cluster_id.clone()
    }

    /// False after a command that this server cannot replay.
    #[must_use]
    pub(crate) fn follows_commands(&self) -> bool {
        self.shared.commands.state().failure.is_none()
    }

    pub(crate) async fn reaches_cluster(&self) -> bool {
        let mut probe = self.shared.probe.lock().await;
        if let Some((_, is_reachable)) = probe.filter(|(at, _)| at.elapsed() < HEALTH_MAX_AGE) {
            return is_reachable;
        }
        let refresh = timeout(HEALTH_TIMEOUT, self.shared.client.refresh(&[], false));
        let is_reachable = matches!(refresh.await, Ok(Ok(())));
        *probe = Some((Instant::now(), is_reachable));
        is_reachable
    }
}

fn connect_error(error: ottla_service::Error) -> Error {
    match error {
        ottla_service::Error::Data(message) => Error::data(message),
        ottla_service::Error::Retriable(message) => Error::retriable(message),
        ottla_service::Error::Fatal(message) => Error::fatal(message),
    }
}

/// Classifies the error of a request that a statement made with its user's client.
fn client_error(error: &ClientError) -> Error {
    let is_denied = matches!(
        error.wire(),
        Some(
            WireError::TopicAuthorizationFailed
                | WireError::ClusterAuthorizationFailed
                | WireError::GroupAuthorizationFailed
        )
    );
    match topic_log::client_error(error) {
        _ if is_denied => Error::forbidden(error),
        ottla_service::Error::Retriable(message) => Error::retriable(message),
        // A token that expired early is replaced at the next check.
        _ if error.authentication().is_some() => Error::retriable(error),
        _ => Error::statement(error),
    }
}

/// Fails with a retriable error if `action` takes longer than `limit`.
async fn within<T>(
    limit: Duration,
    action: &str,
    future: impl Future<Output = Result<T>>,
) -> Result<T> {
    timeout(limit, future).await.unwrap_or_else(|_| {
        Err(Error::retriable(format!("timed out {action}; check the cluster and try again")))
    })
}
