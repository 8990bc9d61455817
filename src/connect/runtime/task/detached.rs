//! Runs the converters and transforms of a source and a sink outside their tasks, for a comparison.
//!
//! It produces nothing and commits nothing. A converter may register a schema, as the source's task
//! would for the same record.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_client::{
    Client, ConsumedRecord, Consumer, ConsumerConfig, OffsetSpec, Partition, WireError, bulk,
};
use ottla_connect_api::{
    Capture, CaptureState, CapturedTable, Clients, Config, ConnectorKind, ConnectorPair,
    Environment, Error, Marker, Origin, PinStore, Pins, Prepared, Reading, Record, Result,
    RunState, SinkOffsets, SinkRecord, SourceOffsets, TaskId,
};
use ottla_service::topic_log::client_error;
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

use super::{
    Runtime, TaskHost,
    overrides::ConsumerSettings,
    pipeline::{Failure, Outgoing, Pipeline},
    sink::{Inputs, paused_text},
    source::offsets::OffsetStore,
    supervisor::{Command, Reporter, Run},
};

const POLL: Duration = Duration::from_secs(1);
/// The ACL operation Read, among the operations that a client may perform.
const READ_BIT: i32 = 1 << 3;

/// A host that keeps a run out of its connector's status.
struct SilentHost;

impl TaskHost for SilentHost {
    /// It starts no task, and only a task uses the pins of its context.
    fn pin_store(&self) -> Arc<dyn PinStore> {
        Arc::new(Mutex::new(Pins::new()))
    }

    fn status(&self, _: &TaskId, _: RunState, _: Option<String>) {}

    fn topic_used(&self, _: &TaskId, _: &str) {}

    fn other_source(&self, _: &TaskId, _: &str) -> Option<String> {
        None
    }

    fn is_current<'a>(&'a self, _: &'a TaskId) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async { Ok(false) })
    }
}

/// A connector's config, converters and transforms, without a running task.
pub(crate) struct DetachedConnector {
    pub(crate) kind: ConnectorKind,
    run: Arc<Run>,
    pipeline: Pipeline,
    offsets: Option<OffsetStore>,
}

impl DetachedConnector {
    pub(crate) fn new(runtime: &Runtime, name: &str, prepared: Prepared) -> Result<Self> {
        let mut raw = prepared.config.clone();
        // A retry would count in the metrics of the connector's task.
        raw.insert("errors.retry.timeout".to_owned(), "0".to_owned());
        let (kind, config) = runtime.parse(name, raw)?;
        let id = TaskId { connector: name.to_owned(), task: 0 };
        let run = Arc::new(Run {
            runtime: runtime.clone(),
            reporter: Arc::new(Reporter::new(id, Arc::new(SilentHost), None)),
            prepared,
            config,
            commands: watch::channel(Command::Run).1,
            started: Instant::now(),
            is_first: false,
            is_retry: false,
        });
        let pipeline = match &kind {
            ConnectorKind::Source(_) => Pipeline::new(&run)?,
            ConnectorKind::Sink(sink) => Pipeline::for_sink(&run, &**sink)?,
        };
        Ok(Self { kind, run, pipeline, offsets: None })
    }

    /// Removes the connector's secrets from a message.
    pub(crate) fn redact(&self, message: &str) -> String {
        (self.run.prepared.redact)(message)
    }

    pub(crate) fn config(&self) -> &Config {
        &self.run.config
    }

    pub(crate) fn environment(&self) -> &Environment {
        &self.run.runtime.0.environment
    }

    /// Fails for any other connector than a capture.
    pub(crate) fn capture(&self) -> Result<&dyn Capture> {
        self.kind.capture().ok_or_else(|| {
            Error::fatal(format!(
                "connector {} captures no PostgreSQL or MySQL tables",
                self.run.reporter.id.connector
            ))
        })
    }

    /// A source's committed offsets.
    pub(crate) async fn offsets(&mut self) -> Result<SourceOffsets> {
        let (Run { runtime, prepared, .. }, name) = (&*self.run, &self.run.reporter.id.connector);
        let store = match self.offsets.take() {
            Some(store) => store,
            None => {
                let client = super::admin_client(prepared, name).await?;
                OffsetStore::new(runtime, name, &prepared.config, &client)
            }
        };
        self.offsets.insert(store).load().await
    }
}

/// Converts a source's records as the sink would receive them, and reads the topics between the two.
pub(crate) struct DetachedPair {
    source: DetachedConnector,
    /// The source's pinned columns.
    pins: Pins,
    sink: DetachedConnector,
    /// Of the sink's tasks.
    sink_traces: Vec<String>,
    /// Has the rights of the user who compares.
    client: Client,
    inputs: Inputs,
    settings: ConsumerSettings,
}

fn failed(Failure { stage, error, .. }: Failure) -> Error {
    error.context(format!("{} failed", stage.name()))
}

impl DetachedPair {
    pub(crate) async fn new(
        source: DetachedConnector,
        pins: Pins,
        sink: DetachedConnector,
        sink_traces: Vec<String>,
        caller: &dyn Clients,
    ) -> Result<Self> {
        let name = &sink.run.reporter.id.connector;
        let settings = ConsumerSettings::new(name, sink.config().raw())?;
        let client = caller.client(&format!("connector-comparison-{name}")).await?;
        Ok(Self {
            inputs: Inputs::new(sink.config())?,
            source,
            pins,
            sink,
            sink_traces,
            client,
            settings,
        })
    }

    async fn receive(
        &mut self,
        partition: &Partition,
        consumed: &ConsumedRecord,
    ) -> Result<Option<SinkRecord>> {
        if Marker::from_consumed(consumed).is_some() {
            return Ok(None);
        }
        let record = self.sink.pipeline.incoming(partition, consumed).await.map_err(failed)?;
        let origin = Origin { partition: partition.clone(), offset: consumed.offset };
        Ok(record.map(|record| SinkRecord { origin, record }))
    }

    /// See [`ConnectorPair::read_topic`].
    async fn read(
        &mut self,
        topic: &str,
        starts: &SinkOffsets,
        visit: &mut (dyn FnMut(SinkRecord) -> Result<()> + Send),
    ) -> Result<bool> {
        let context = format!("cannot read topic '{topic}' with your rights");
        let failed = |error| client_error(&error).context(&context);
        let unreadable = |error| Error::fatal(format!("{context}: {error}"));
        self.client.invalidate();
        let count = match self.client.topic(topic).await {
            Err(error) if error.wire() == Some(WireError::UnknownTopicOrPartition) => {
                return Ok(false);
            }
            found => found.map_err(failed)?.partitions.len() as i32,
        };
        let operations = bulk::topic_operations(&self.client).await.map_err(failed)?;
        if operations.get(topic).is_none_or(|bits| bits & READ_BIT == 0) {
            return Err(Error::fatal(format!("{context}; you need Read on it")));
        }
        let specs = (0..count).map(|index| (Partition::new(topic, index), OffsetSpec::Latest));
        // A transaction's marker may reach the source's offsets before it reaches this topic.
        let (read_committed, reset) = (false, Some(OffsetSpec::Earliest));
        let config = ConsumerConfig { read_committed, reset, ..self.settings.consumer.clone() };
        for (partition, end) in
            self.client.list_offsets(&Vec::from_iter(specs)).await.map_err(failed)?
        {
            let mut consumer = Consumer::new(self.client.clone(), config.clone());
            let mut next = starts.get(&partition).copied().unwrap_or(0);
            consumer.assign([(partition.clone(), next)]);
            while next < end.unwrap_or(0) {
                let Some(fetched) = consumer.poll(POLL).await.map_err(failed)? else {
                    // Retention may have deleted the rest.
                    next = consumer.positions().get(&partition).copied().unwrap_or(next);
                    continue;
                };
                // One batch at a time, which bounds the memory for decompression.
                for batch in fetched.visible_batches().map_err(unreadable)? {
                    let mut records = Vec::new();
                    batch.read(&mut records).map_err(unreadable)?;
                    records.retain(|record| record.offset >= fetched.from);
                    for consumed in &records {
                        match self.receive(&partition, consumed).await {
                            Ok(None) | Err(Error::Data(_)) => {}
                            Ok(Some(record)) => visit(record)?,
                            Err(error) => return Err(error),
                        }
                    }
                    tokio::task::yield_now().await;
                }
                next = fetched.batches().last().map_or(next, |batch| batch.last_offset + 1);
            }
        }
        Ok(true)
    }
}

impl ConnectorPair for DetachedPair {
    fn redact(&self, message: &str) -> String {
        self.sink.redact(&self.source.redact(message))
    }

    fn has_transforms(&self) -> bool {
        [&self.source, &self.sink].iter().any(|it| !it.config().list("transforms").is_empty())
    }

    fn is_consumed(&self, topic: &str) -> bool {
        matches!(&self.inputs, Inputs::Names(names) if names.iter().any(|name| name == topic))
            || self.inputs.matches_pattern(topic)
    }

    fn is_paused(&self, topic: &str) -> bool {
        let text = paused_text(topic);
        self.sink_traces.iter().any(|trace| trace.contains(&text))
    }

    fn field_after<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.sink.pipeline.field_after(self.source.pipeline.field_after(name)?)
    }

    fn source_tables(&mut self) -> BoxFuture<'_, Result<Vec<CapturedTable>>> {
        Box::pin(async move {
            let tables =
                self.source.capture()?.tables(self.source.config(), self.source.environment());
            tables.await
        })
    }

    fn source_offsets(&mut self) -> BoxFuture<'_, Result<SourceOffsets>> {
        Box::pin(self.source.offsets())
    }

    fn read_tables<'a>(
        &'a mut self,
        tables: &'a [String],
    ) -> BoxFuture<'a, Result<Box<dyn Reading>>> {
        Box::pin(async move {
            let source = &mut self.source;
            let state = CaptureState {
                offsets: source.offsets().await?,
                connector: source.run.reporter.id.connector.clone(),
                pins: self.pins.clone(),
            };
            let reading =
                source.capture()?.read(source.config(), source.environment(), state, tables);
            reading.await
        })
    }

    fn deliver(&mut self, record: Record) -> BoxFuture<'_, Result<Option<SinkRecord>>> {
        Box::pin(async move {
            let outgoing = self.source.pipeline.outgoing(record, 0).await.map_err(failed)?;
            let Some(Outgoing { topic, record, .. }) = outgoing else { return Ok(None) };
            if !self.is_consumed(&topic) {
                return Ok(None);
            }
            let ottla_client::Record { key, value, headers, timestamp_ms } = record;
            let consumed = ConsumedRecord { offset: 0, timestamp_ms, key, value, headers };
            self.receive(&Partition::new(topic, 0), &consumed).await
        })
    }

    fn sink_offsets(&mut self) -> BoxFuture<'_, Result<SinkOffsets>> {
        Box::pin(async move {
            let committed = self.client.committed(&self.settings.group.group, None).await;
            let committed = committed.map_err(|error| {
                client_error(&error).context("cannot read the offsets of the sink's group")
            })?;
            Ok(committed.into_iter().map(|(it, committed)| (it, committed.offset)).collect())
        })
    }

    fn read_topic<'a>(
        &'a mut self,
        topic: &'a str,
        starts: &'a SinkOffsets,
        visit: &'a mut (dyn FnMut(SinkRecord) -> Result<()> + Send),
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(self.read(topic, starts, visit))
    }
}
