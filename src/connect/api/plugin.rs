//! The traits of connectors, transforms and predicates.
//!
//! Recovery has one form. If a task returns [`Error::Retriable`], the runtime drops it, waits, and
//! starts a new one from the committed offsets. A task may be dropped at any `await`.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::BoxFuture;
use ottla_client::{Client, Partition};
use ottla_core::base::TopicId;
use ottla_data::api::is_named;

use super::{
    Capture, Config, ConfigDef, Converter, Environment, Error, History, Origin, OutputTopics,
    PinStore, Plugin, RawConfig, Record, Report, Result, SinkOffsets, SinkRecord, SinkTables,
    SourceBatch, SourceOffset, SourceOffsets, SourcePartition, TaskId, Validation,
};

/// What a task starts with.
#[derive(Clone)]
pub struct TaskContext {
    pub id: TaskId,
    /// The connector's config, overlaid with this task's keys.
    pub config: Config,
    pub environment: Environment,
    /// The runtime reads it until the run ends, also if the task fails to start.
    pub report: Report,
    /// The connector's pinned columns.
    pub pins: Arc<dyn PinStore>,
    /// Empty for a sink.
    pub outputs: OutputTopics,
}

#[cfg(any(test, feature = "testing"))]
impl TaskContext {
    /// A context whose report and pins no runtime stores.
    pub fn unstored(id: TaskId, config: Config, environment: Environment) -> Self {
        let pins = Arc::new(parking_lot::Mutex::new(super::Pins::new()));
        Self {
            id,
            config,
            environment,
            report: Report::default(),
            pins,
            outputs: OutputTopics::default(),
        }
    }
}

/// A key whose default differs from that of the product whose keys the connector takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangedDefault {
    pub key: &'static str,
    /// The other product's default, which release 0.5.0 also had. For `ottla.lossy.modes`, it is one
    /// mode, which applies beside those that a config lists.
    pub former: &'static str,
    /// What the present default does instead, such as "BIGINT UNSIGNED is a decimal".
    pub effect: &'static str,
    /// Whether a field's type, a record key or the config's validity depends on it. A connector that
    /// release 0.5.0 created then retains `former`, until its config sets the key.
    pub changes_schema: bool,
}

/// The key under which a task's config lists the keys that retain their former default.
pub const RETAINED_KEYS: &str = "ottla.retained.defaults";

/// Whether `key` retains its former default, so that its value is not the user's choice.
pub fn is_retained(config: &RawConfig, key: &str) -> bool {
    config.get(RETAINED_KEYS).is_some_and(|list| list.split(',').any(|listed| listed.trim() == key))
}

/// What sources and sinks have in common. Implementations hold no state.
pub trait Connector: Send + Sync {
    /// The class name, followed by its aliases. The simple name is accepted without being listed.
    fn classes(&self) -> &'static [&'static str];

    /// The connector's own keys, without those that all connectors have.
    fn definition(&self) -> ConfigDef;

    /// The changed defaults that matter for `config`, which is as stored. The runtime leaves out
    /// those whose key it sets.
    fn changed_defaults(&self, _config: &RawConfig) -> Vec<ChangedDefault> {
        Vec::new()
    }

    /// Checks a config that passed [`definition`](Self::definition): combinations of keys, and the
    /// external system, such as the password and the tables. It changes nothing there.
    fn validate<'a>(
        &'a self,
        config: &'a Config,
        environment: &'a Environment,
    ) -> BoxFuture<'a, Validation>;

    /// Describes what no other connector may use, with the key that selects it. `config` is as
    /// stored: its references are not resolved, and its secrets are not readable.
    fn exclusive_resource(&self, _config: &RawConfig) -> Option<(&'static str, String)> {
        None
    }

    /// Divides the work into at most `max_tasks` tasks, and returns the keys that each adds to the
    /// config. They must start with `task.`, and are stored unencrypted. Called again every minute,
    /// to find new work, and to check stored keys that have no valid signature.
    fn task_configs<'a>(
        &'a self,
        _config: &'a Config,
        max_tasks: usize,
        _environment: &'a Environment,
    ) -> BoxFuture<'a, Result<Vec<RawConfig>>> {
        Box::pin(async move { Ok(vec![RawConfig::new(); max_tasks]) })
    }
}

pub trait SourceConnector: Connector {
    /// Whether a task resumes exactly after the offsets of any batch.
    fn supports_exactly_once(&self, config: &Config) -> bool;

    /// Whether a task sets [`SourceBatch::is_inside_transaction`].
    fn defines_transactions(&self) -> bool {
        false
    }

    /// The connector's tables, if it captures those of a database.
    fn capture(&self) -> Option<&dyn Capture> {
        None
    }

    /// Checks an offset that a user submits. `None` removes the offset.
    fn check_offset(
        &self,
        partition: &SourcePartition,
        offset: Option<&SourceOffset>,
    ) -> Result<()>;

    /// Starts a task after `offsets`, which are all of the connector's committed offsets. `cluster` is a
    /// name that no other Connect cluster has.
    fn start(
        &self,
        cluster: String,
        context: TaskContext,
        offsets: SourceOffsets,
    ) -> BoxFuture<'static, Result<Box<dyn SourceTask>>>;
}

pub trait SourceTask: Send {
    /// Returns a bounded batch, or an empty one after at most about 500 ms without data. The
    /// runtime never cancels a poll and then polls again.
    fn poll(&mut self) -> BoxFuture<'_, Result<SourceBatch>>;

    /// Reports that `offsets` and every record before them are durable in the cluster.
    fn committed<'a>(&'a mut self, _offsets: &'a SourceOffsets) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// Releases the task's resources in an orderly stop. A pause also stops the task.
    fn stop(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

pub trait SinkConnector: Connector {
    /// Starts a task. A sink that stores its own offsets checks them against `history`.
    fn start(
        &self,
        context: TaskContext,
        history: History,
    ) -> BoxFuture<'static, Result<Box<dyn SinkTask>>>;

    /// Whether the sink stores headers as text. The default header converter then infers no types,
    /// which would turn `007` into `7`.
    fn stores_header_text(&self, _config: &Config) -> bool {
        false
    }

    /// Whether the sink stores more than Connect's types hold. It then receives Avro's logical types
    /// as parameters, binary headers unchanged and, without transforms, a value's
    /// [details](super::Value::with_detail).
    fn stores_exact_values(&self) -> bool {
        false
    }

    /// Whether the sink applies or stores the headers in which an exact capture has the values that
    /// their fields cannot hold. Otherwise a record with such a header is a bad record.
    fn keeps_exact_headers(&self, config: &Config) -> bool {
        self.stores_exact_values() || self.stores_header_text(config)
    }

    /// What the sink does with a field whose TOAST value an update has left out as unchanged.
    fn on_unchanged(&self, _config: &Config) -> OnUnchanged {
        OnUnchanged::Stores
    }

    /// What a capture's [repair](super::Marker) means for this sink's destination.
    fn on_repair(&self, _config: &Config) -> OnRepair {
        OnRepair::Appends
    }

    /// Whether each topic has a table of its own, so that the other topics can continue without one.
    /// A bad record that may not be skipped then pauses only its topic.
    fn isolates_topics(&self, _config: &Config) -> bool {
        false
    }

    /// The tables that the sink writes, for a mirror's plan and its comparison. `None` if the sink
    /// supports neither.
    fn tables(
        &self,
        _config: &Config,
        _environment: &Environment,
    ) -> Option<Result<Box<dyn SinkTables>>> {
        None
    }

    /// The groups of another product's sink, whose offsets this one takes over.
    fn inherited_groups(&self, _config: &RawConfig) -> Vec<String> {
        Vec::new()
    }

    /// Applies a user's change of the group's offsets, for a sink that tracks its own progress.
    /// The connector is stopped. `None` removes an offset, or in place of `changes` all of them.
    /// `topics` has the IDs of the topics in `changes`.
    fn alter_offsets<'a>(
        &'a self,
        _topics: BTreeMap<String, TopicId>,
        _connector: &'a str,
        _config: &'a Config,
        _environment: &'a Environment,
        _changes: Option<BTreeMap<Partition, Option<i64>>>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// A record that a sink cannot store, and has skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejected {
    pub origin: Origin,
    pub error: Error,
}

/// How a sink treats the stand-in for an unchanged TOAST value. To resolve one is to keep the value
/// that the destination has, or else to reject the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnUnchanged {
    /// It stores what it receives, so the runtime rejects the record.
    Stores,
    /// It resolves the top-level fields of a value.
    ResolvesRows,
    /// It also resolves the new row of a change event.
    ResolvesEvents,
}

/// How a sink treats a snapshot that is meant to replace a table's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnRepair {
    /// The destination is a log of events. The sink receives no markers.
    Appends,
    /// The destination has one row for each key, and keeps those that the snapshot lacks. The sink
    /// receives no markers, and the runtime reports that rows may be stale.
    KeepsRows,
    /// The sink receives the markers in [`SinkTask::put`], and replaces the copy in one commit.
    Replaces,
}

/// A topic whose table needs an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedTopic {
    /// The consumed topic, as in [`Origin`].
    pub topic: Arc<str>,
    /// States the cause and the remedy.
    pub error: Error,
}

/// The runtime responds to each request after a new heartbeat: with an error, unless the task still
/// owns its partitions.
pub type OwnershipChecks = tokio::sync::mpsc::Sender<tokio::sync::oneshot::Sender<Result<()>>>;

pub trait SinkTask: Send {
    /// Receives the current ID of a topic before [`open`](Self::open), if the cluster reports one.
    /// A sink that tracks its own progress needs it to recognize a topic that was created again.
    fn identify_topic(&mut self, _topic: &str, _id: TopicId) {}

    /// Like [`identify_topic`](Self::identify_topic), only for a topic that the connector has also
    /// read under another ID. Its offsets then no longer identify a record.
    fn identify_recreated_topic(&mut self, _topic: &str, _id: TopicId) {}

    /// Receives a client with the connector's rights, and the connector's group, before
    /// [`open`](Self::open). It is for a sink that reads the state of its predecessor from the cluster.
    fn use_client(&mut self, _client: &Client, _group: &str) {}

    /// Receives the means to check, during [`put`](Self::put), that the task still owns its
    /// partitions. It is for a sink that cannot fence stale writers in [`open`](Self::open).
    fn use_ownership(&mut self, _checks: OwnershipChecks) {}

    /// Receives newly assigned partitions with their committed offsets, if any. Returns the offsets
    /// to consume from instead, for a sink that tracks its own progress. The runtime then confirms
    /// that the task still owns the partitions, so a fence that is taken here excludes stale writers.
    fn open<'a>(
        &'a mut self,
        _partitions: &'a [(Partition, Option<i64>)],
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        Box::pin(async { Ok(SinkOffsets::new()) })
    }

    /// Stores or buffers records, which are in order within each partition. While idle, it is
    /// called about every second without records.
    ///
    /// Returns the records of this call that it cannot store. If `tolerates_errors` is false, the
    /// first one fails the task, and the sink must store nothing after it in its partition. If the sink
    /// [isolates topics](SinkConnector::isolates_topics), it pauses only that topic instead. The sink then
    /// returns the first such record of each topic, and stores the records of all other topics.
    fn put(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> BoxFuture<'_, Result<Vec<Rejected>>>;

    /// Returns the rest of the last `put`, which the runtime passes again once its rejected records are
    /// reported. A sink that stores its own offsets stops there, instead of committing past them.
    fn take_unwritten(&mut self) -> Option<Vec<SinkRecord>> {
        None
    }

    /// Returns the topics that have failed since the last call. The runtime calls it after each
    /// `open`, `put` and `pre_commit`. From the failure until [`close`](Self::close), the sink ignores
    /// the topic's records, and `pre_commit` returns no offset beyond those that it has stored.
    ///
    /// The runtime closes the topic's partitions and continues with the others. The task is `FAILED`
    /// while it has no others. To retry, it opens them again. It may then skip ahead to a repair's `Begin`
    /// marker, which supersedes the skipped records. So `open` leaves a failure that a repair would
    /// cure to the first record that is not such a marker.
    fn take_failed_topics(&mut self) -> Vec<FailedTopic> {
        Vec::new()
    }

    /// Whether the sink has made records durable and wants a commit before the next interval.
    fn wants_commit(&self) -> bool {
        false
    }

    /// Announces that the next [`pre_commit`](Self::pre_commit) is the last before the task gives
    /// up partitions, stops or fails on a record.
    fn expect_last_commit(&mut self) {}

    /// Returns the offsets below which every record is durable in the external system. `consumed`
    /// includes records that were filtered out or rejected.
    fn pre_commit<'a>(
        &'a mut self,
        consumed: &'a SinkOffsets,
    ) -> BoxFuture<'a, Result<SinkOffsets>>;

    /// Receives the offsets that the group has committed after [`pre_commit`](Self::pre_commit).
    fn committed(&mut self, _offsets: &SinkOffsets) {}

    /// Discards what is buffered for partitions that were revoked or lost.
    fn close<'a>(&'a mut self, _partitions: &'a [Partition]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// What a transform does with the rows of one topic, and so with a repair's [markers](super::Marker).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    To(Arc<str>),
    Dropped,
    /// The new topic depends on each record, or is meant for the rows of several tables.
    Mixed,
}

pub trait Transform: Send {
    /// Returns the changed record, or `None` to drop it.
    fn apply(&mut self, record: Record) -> Result<Option<Record>>;

    /// The transform's problems and counts. Called once, after its creation. The runtime counts
    /// a record that [`apply`](Self::apply) drops, unless the transform has counted it.
    fn report(&self) -> Option<Report> {
        None
    }

    /// The new name of a top-level field of the value, or `None` if the config masks or excludes it.
    fn field_after<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        Some(name)
    }

    /// `None` if the transform never changes a topic, and never drops all rows of one.
    fn route(&mut self, _topic: &Arc<str>) -> Option<Route> {
        None
    }
}

pub trait Predicate: Send {
    fn test(&self, record: &Record) -> bool;

    /// The result for every row in a snapshot of `topic`, or `None` if it depends on the row.
    fn test_rows(&self, _topic: &str) -> Option<bool> {
        None
    }
}

#[derive(Clone)]
pub enum ConnectorKind {
    Source(Arc<dyn SourceConnector>),
    Sink(Arc<dyn SinkConnector>),
}

impl ConnectorKind {
    #[must_use]
    pub fn connector(&self) -> &dyn Connector {
        match self {
            Self::Source(source) => &**source,
            Self::Sink(sink) => &**sink,
        }
    }

    #[must_use]
    pub fn capture(&self) -> Option<&dyn Capture> {
        match self {
            Self::Source(source) => source.capture(),
            Self::Sink(_) => None,
        }
    }

    /// The capture, if `config` sets `ottla.exact.copy`. The rest of `config` may be invalid.
    #[must_use]
    pub fn exact_capture(&self, config: &RawConfig) -> Option<&dyn Capture> {
        let is_exact = config.get("ottla.exact.copy")?.trim().eq_ignore_ascii_case("true");
        self.capture().filter(|_| is_exact)
    }
}

/// The plugins of a worker.
#[derive(Default)]
pub struct Catalog {
    pub connectors: Vec<ConnectorKind>,
    pub converters: Vec<Plugin<dyn Converter>>,
    pub transforms: Vec<Plugin<dyn Transform>>,
    pub predicates: Vec<Plugin<dyn Predicate>>,
}

impl Catalog {
    /// Finds a connector by its class, its simple name, or that name without `Connector`.
    #[must_use]
    pub fn connector(&self, name: &str) -> Option<&ConnectorKind> {
        self.connectors.iter().find(|kind| is_named(kind.connector().classes(), name, "Connector"))
    }

    #[must_use]
    pub fn converter(&self, name: &str) -> Option<&Plugin<dyn Converter>> {
        self.converters.iter().find(|plugin| is_named(plugin.classes, name, "Converter"))
    }

    #[must_use]
    pub fn transform(&self, name: &str) -> Option<&Plugin<dyn Transform>> {
        self.transforms.iter().find(|plugin| is_named(plugin.classes, name, "Transformation"))
    }

    #[must_use]
    pub fn predicate(&self, name: &str) -> Option<&Plugin<dyn Predicate>> {
        self.predicates.iter().find(|plugin| is_named(plugin.classes, name, "Predicate"))
    }
}
