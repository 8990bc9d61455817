//! Runs source and sink tasks, as Kafka Connect's `Worker` does.
//!
//! [`Runtime`] starts tasks and manages their offsets. It decides neither where a task runs nor
//! where its status is stored: the herder does, through [`TaskHost`]. [`check()`] validates a config.
//! `docs/connect/delivery.md` states the guarantees.

mod check;
mod defaults;
mod detached;
mod findings;
mod keys;
mod lenient;
mod metrics;
mod offset_requests;
mod overrides;
mod pipeline;
mod sink;
mod source;
mod stamp;
mod supervisor;
#[cfg(test)]
mod tests;
mod unchanged;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use ottla_client::{Client, NewTopic, TransactionConfig, TransactionalProducer};
use ottla_connect_api::{
    Catalog, Config, ConnectorKind, Environment, Error, LossStore, PinStore, Prepared, Preparer,
    RawConfig, Result, RunState, SourceOffset, StoredConfig, TaskId,
};
use ottla_service::topic_log::{self, transaction_error};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use self::{
    check::OTHER_PLUGINS,
    metrics::Counters,
    supervisor::{Reporter, contain_panic, redact},
};
pub(crate) use self::{
    check::{Checked, NamedKey, check},
    defaults::{changed_defaults, former_value, retained_defaults},
    detached::{DetachedConnector, DetachedPair},
    keys::{sink_definition, source_definition},
    metrics::TaskMetrics,
    supervisor::TaskHandle,
};

/// The worker's keys that affect tasks.
#[derive(Debug, Clone)]
pub(crate) struct RuntimeSettings {
    /// `group.id`, the prefix of transactional IDs.
    pub group_id: String,
    /// `offset.storage.*`. A connector's own offsets topic gets the same settings.
    pub offsets_topic: NewTopic,
    /// `offset.flush.interval.ms`.
    pub offset_flush_interval: Duration,
    /// Whether `exactly.once.source.support` is `enabled`.
    pub exactly_once: bool,
}

/// What a task needs from the herder. The synchronous methods must not block.
pub(crate) trait TaskHost: Send + Sync {
    /// Receives each change to `Running`, `Paused` or `Failed`, and of the trace. The herder reports
    /// `Unassigned` after [`TaskHandle::stop`].
    fn status(&self, id: &TaskId, state: RunState, trace: Option<String>);

    /// Receives a topic that the task has used. Repeated at most every 10 seconds for a topic, so
    /// that it reappears after a reset of the active topics.
    fn topic_used(&self, id: &TaskId, topic: &str);

    /// Another source connector that has written to this topic, as its active topics show.
    fn other_source(&self, id: &TaskId, topic: &str) -> Option<String>;

    /// Whether this worker still owns the task, with the config that it was started with. Called
    /// for a transactional source whenever its producer has been initialized, and before it is
    /// initialized again. If not, the task exits without a status.
    fn is_current<'a>(&'a self, id: &'a TaskId) -> BoxFuture<'a, Result<bool>>;

    /// Where the connector's pinned columns are stored.
    fn pin_store(&self) -> Arc<dyn PinStore>;
}

/// A task to start.
#[derive(Debug, Clone)]
pub(crate) struct TaskSpec {
    pub id: TaskId,
    pub stored: StoredConfig,
    /// This task's entry of [`Runtime::task_configs`].
    pub keys: RawConfig,
    pub is_paused: bool,
}

/// An element of `offsets` in the REST API, for a source or a sink.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OffsetEntry {
    pub partition: Json,
    /// `None` removes the offset.
    pub offset: Option<SourceOffset>,
}

/// The task runtime of a worker. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Runtime(Arc<Inner>);

struct Inner {
    settings: RuntimeSettings,
    client: Client,
    catalog: Arc<Catalog>,
    environment: Environment,
    preparer: Arc<dyn Preparer>,
    counters: Mutex<BTreeMap<TaskId, Weak<Counters>>>,
}

impl Runtime {
    /// `client` has the worker's own rights.
    #[must_use]
    pub(crate) fn new(
        settings: RuntimeSettings,
        client: Client,
        catalog: Arc<Catalog>,
        environment: Environment,
        preparer: Arc<dyn Preparer>,
    ) -> Self {
        let counters = Mutex::default();
        Self(Arc::new(Inner { settings, client, catalog, environment, preparer, counters }))
    }

    /// Creates the worker's offsets topic unless it exists, and checks that it is compacted.
    pub(crate) async fn create_offsets_topic(&self) -> Result<()> {
        topic_log::ensure_compacted(&self.0.client, &self.0.settings.offsets_topic).await.map(drop)
    }

    /// Checks a connector's config and returns the keys of each of its tasks. Errors are redacted.
    pub(crate) async fn task_configs(
        &self,
        connector: &str,
        stored: &StoredConfig,
    ) -> Result<Vec<RawConfig>> {
        let prepared = self.prepare(connector, stored).await?;
        guarded(&prepared, async {
            let (kind, config) = self.parse(connector, prepared.config.clone())?;
            let max_tasks = config.count("tasks.max");
            let tasks =
                kind.connector().task_configs(&config, max_tasks, &self.0.environment).await?;
            if tasks.len() > max_tasks {
                return Err(Error::fatal(format!(
                    "the connector needs {} tasks, but tasks.max is {max_tasks}; raise it",
                    tasks.len()
                )));
            }
            Ok(tasks)
        })
        .await
    }

    /// Starts a task in the background. Failures are reported to `host`.
    ///
    /// Unless the task's keys are trusted, each run first checks them against the connector's.
    /// Without a store, a problem about lost data lasts only until the task stops.
    pub(crate) fn start_task(
        &self,
        spec: TaskSpec,
        is_trusted: bool,
        host: Arc<dyn TaskHost>,
        store: Option<Arc<dyn LossStore>>,
    ) -> TaskHandle {
        let reporter = Arc::new(Reporter::new(spec.id.clone(), host, store));
        let mut counters = self.0.counters.lock();
        counters.retain(|_, counters| counters.strong_count() > 0);
        counters.insert(spec.id.clone(), Arc::downgrade(&reporter.counters));
        TaskHandle::start(self.clone(), spec, is_trusted, reporter)
    }

    pub(crate) fn preparer(&self) -> &dyn Preparer {
        &*self.0.preparer
    }

    /// Fences the producers of tasks `0..count` of a source, and ends their open transactions. Does
    /// nothing for a sink, or if the worker has exactly-once support disabled.
    pub(crate) async fn fence_tasks(
        &self,
        connector: &str,
        stored: &StoredConfig,
        count: u32,
    ) -> Result<()> {
        let is_sink = matches!(self.kind(&stored.properties), Ok(ConnectorKind::Sink(_)));
        if is_sink || count == 0 || !self.0.settings.exactly_once {
            return Ok(());
        }
        let prepared = self.prepare(connector, stored).await?;
        guarded(&prepared, async {
            let client = admin_client(&prepared, connector).await?;
            let fence = |task| {
                let id = TaskId { connector: connector.to_owned(), task };
                init_producer(
                    client.clone(),
                    source::transactional_id(&self.0.settings.group_id, &id),
                )
            };
            let fenced = stream::iter(0..count).map(fence).buffer_unordered(8);
            fenced.try_for_each(|_| std::future::ready(Ok(()))).await
        })
        .await
    }

    /// The metrics of the connector's tasks on this worker, since each was started here.
    pub(crate) fn metrics(&self, connector: &str) -> Vec<TaskMetrics> {
        let counters = self.0.counters.lock();
        let own = counters.iter().filter(|(id, _)| id.connector == connector);
        own.filter_map(|(_, counters)| Some(counters.upgrade()?.snapshot())).collect()
    }

    /// The config that a connector runs with.
    async fn prepare(&self, connector: &str, stored: &StoredConfig) -> Result<Prepared> {
        let mut prepared = self.0.preparer.prepare(connector, stored).await?;
        defaults::retain(&self.0.catalog, &mut prepared.config, stored);
        Ok(prepared)
    }

    /// The Kafka cluster's ID and `group.id`.
    async fn cluster_name(&self) -> Result<String> {
        let Inner { client, settings, .. } = &*self.0;
        if client.view().cluster_id.is_none() {
            client.refresh(&[], false).await.map_err(Error::retriable)?;
        }
        let id = client.view().cluster_id.clone();
        Ok(format!("{}/{}", id.as_deref().unwrap_or_default(), settings.group_id))
    }

    fn kind(&self, config: &RawConfig) -> Result<&ConnectorKind> {
        let class = config.get("connector.class").map_or("", |class| class.trim());
        self.0.catalog.connector(class).ok_or_else(|| {
            Error::fatal(format!(
                "this worker has no connector of the class '{class}'; {OTHER_PLUGINS}"
            ))
        })
    }

    /// Validates a config again, because it may come from another release or a changed provider.
    fn parse(&self, connector: &str, mut raw: RawConfig) -> Result<(ConnectorKind, Config)> {
        let Inner { catalog, environment, settings, .. } = &*self.0;
        raw.insert("name".to_owned(), connector.to_owned());
        match check(catalog, environment, settings.exactly_once, &raw) {
            Checked { kind: Some(kind), config: Some(config), validation, .. }
                if validation.errors.is_empty() =>
            {
                Ok((kind, config))
            }
            Checked { validation, .. } => {
                let errors: Vec<_> = validation.errors.into_iter().map(|it| it.message).collect();
                Err(Error::fatal(format!(
                    "the connector's config is invalid: {}",
                    errors.join("\n")
                )))
            }
        }
    }
}

/// Contains a plugin's panic, and redacts the error.
async fn guarded<T>(prepared: &Prepared, work: impl Future<Output = Result<T>>) -> Result<T> {
    contain_panic(work).await.map_err(|error| redact(prepared, error))
}

async fn admin_client(prepared: &Prepared, connector: &str) -> Result<Client> {
    prepared.clients.client(&format!("connector-adminclient-{connector}")).await
}

/// Fences every earlier producer of the transactional ID.
async fn init_producer(client: Client, id: String) -> Result<TransactionalProducer> {
    TransactionalProducer::init(client, TransactionConfig::new(&id)).await.map_err(|error| {
        transaction_error(&error).context(format!("cannot use the transactional ID '{id}'"))
    })
}
