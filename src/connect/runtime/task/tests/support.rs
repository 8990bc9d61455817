//! Small plugins and a herder's stand-in, for the tests of the runtime.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_client::{Client, ClientConfig, Connect, NewTopic, Partition, Stream, TcpConnect};
use ottla_connect_api::*;
use ottla_core::base::SystemClock;
use parking_lot::Mutex;
use serde_json::json;
use tokio::{
    io::{self, AsyncReadExt as _, AsyncWriteExt as _},
    sync::Notify,
    time::sleep,
};

use crate::task::{Runtime, RuntimeSettings, TaskHost};

/// Parses `key=value` pairs that are separated by spaces.
pub(crate) fn raw(pairs: &str) -> RawConfig {
    let pairs = pairs.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

pub(crate) fn position(next: i64) -> SourceOffsets {
    let offset = [("next".to_owned(), next.into())].into_iter().collect();
    [(SourcePartition::new(&json!({"a": 1, "b": 2})), offset)].into()
}

pub(crate) fn next_of(offsets: &SourceOffsets) -> i64 {
    offsets.values().next().map_or(0, |offset| offset["next"].as_i64().unwrap())
}

pub(crate) fn record(topic: &str, value: &str) -> Record {
    Record { topic: topic.into(), value: Data::schemaless(value.into()), ..Record::default() }
}

/// Parses `begin:ID` or `end:ID`.
pub(crate) fn marker(text: &str) -> Option<Marker> {
    let (phase, id) = text.split_once(':')?;
    let (phase, id) = (serde_json::from_value(phase.into()).ok()?, id.parse().ok()?);
    Some(Marker { id, phase, table: "shop.orders".to_owned(), partitions: 0 })
}

/// What a test gives to the plugins and the host, and what they observe.
#[derive(Default)]
pub(crate) struct State {
    /// The source's values. `retry` fails one poll, `panic` panics, and a [`marker`] is one.
    pub(crate) values: Vec<String>,
    pub(crate) has_retried: bool,
    pub(crate) acknowledged: i64,
    /// The sink's values. It rejects `reject`, and reports `lose` as lost. It stores a marker as
    /// `Begin:ID:TOPIC` or `End:ID:TOPIC`.
    pub(crate) stored: Vec<String>,
    /// Whether the sink stores the value `broken`. Otherwise that fails its topic.
    pub(crate) is_mended: bool,
    pub(crate) opens: usize,
    /// The sink reports no higher offset as durable.
    pub(crate) durable_limit: Option<i64>,
    pub(crate) seek: Option<i64>,
    /// The sink task whose `open` does not return yet.
    pub(crate) stalled: Option<u32>,
    /// Whether the sink's `put` of records does not return yet.
    pub(crate) is_put_stalled: bool,
    /// Whether the network delays offset commits. It must be set before the task starts.
    pub(crate) is_commit_stalled: bool,
    pub(crate) has_stalled_commit: bool,
    pub(crate) owned: BTreeMap<u32, BTreeSet<Partition>>,
    pub(crate) statuses: Vec<(RunState, Option<String>)>,
    pub(crate) topics: BTreeSet<String>,
    pub(crate) other_source: Option<String>,
    pub(crate) is_superseded: bool,
    /// What the source and the sink report.
    pub(crate) report: Report,
    pub(crate) losses: Losses,
    pub(crate) known_topics: KnownTopics,
    /// Whether storing losses fails.
    pub(crate) is_store_down: bool,
    pub(crate) failed_stores: u32,
}

#[derive(Clone, Default)]
pub(crate) struct Probe {
    pub(crate) state: Arc<Mutex<State>>,
    pub(crate) revocation: Arc<Notify>,
}

impl TaskHost for Probe {
    fn pin_store(&self) -> Arc<dyn PinStore> {
        Arc::new(Mutex::new(Pins::new()))
    }

    fn status(&self, _: &TaskId, state: RunState, trace: Option<String>) {
        self.state.lock().statuses.push((state, trace));
    }

    fn topic_used(&self, _: &TaskId, topic: &str) {
        self.state.lock().topics.insert(topic.to_owned());
    }

    fn other_source(&self, _: &TaskId, _: &str) -> Option<String> {
        self.state.lock().other_source.clone()
    }

    fn is_current<'a>(&'a self, _: &'a TaskId) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async { Ok(!self.state.lock().is_superseded) })
    }
}

impl LossStore for Probe {
    fn known_topics(&self) -> BoxFuture<'_, Result<KnownTopics>> {
        Box::pin(async { Ok(self.state.lock().known_topics.clone()) })
    }

    fn store_topics<'a>(&'a self, changes: &'a TopicChanges) -> BoxFuture<'a, Result<()>> {
        let topics = &mut self.state.lock().known_topics;
        topics.retain(|name, _| !changes.contains_key(name));
        topics.extend(changes.clone().into_iter().filter_map(|(name, known)| Some((name, known?))));
        Box::pin(async { Ok(()) })
    }

    fn losses(&self) -> Losses {
        self.state.lock().losses.clone()
    }

    fn store<'a>(&'a self, changes: &'a LossChanges) -> BoxFuture<'a, Result<()>> {
        Box::pin(async {
            let mut state = self.state.lock();
            if state.is_store_down {
                state.failed_stores += 1;
                return Err(Error::retriable("the store is down"));
            }
            changes.apply(&mut state.losses, 0, 0);
            Ok(())
        })
    }
}

pub(crate) fn client(bootstrap: &[String]) -> Client {
    client_over(bootstrap, Arc::new(TcpConnect))
}

fn client_over(bootstrap: &[String], network: Arc<dyn Connect>) -> Client {
    let config = ClientConfig { bootstrap: bootstrap.to_vec(), ..ClientConfig::default() };
    Client::new(config, network).unwrap()
}

/// A network that holds each `OffsetCommit` request while [`State::is_commit_stalled`] is set.
struct SlowCommits(Probe);

impl SlowCommits {
    async fn relay(self, client: io::DuplexStream, broker: Box<dyn Stream>) -> io::Result<u64> {
        const API_KEY: [u8; 2] = 8_i16.to_be_bytes();
        let (mut from_client, mut to_client) = io::split(client);
        let (mut from_broker, mut to_broker) = io::split(broker);
        let requests = async {
            loop {
                let size = from_client.read_u32().await?;
                let mut request = vec![0; size as usize];
                from_client.read_exact(&mut request).await?;
                while request.starts_with(&API_KEY) && self.0.state.lock().is_commit_stalled {
                    self.0.state.lock().has_stalled_commit = true;
                    sleep(Duration::from_millis(5)).await;
                }
                to_broker.write_all(&[&size.to_be_bytes()[..], &request[..]].concat()).await?;
            }
        };
        tokio::select! {
            result = requests => result,
            result = io::copy(&mut from_broker, &mut to_client) => result,
        }
    }
}

impl std::fmt::Debug for SlowCommits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SlowCommits")
    }
}

impl Connect for SlowCommits {
    fn connect<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let broker = TcpConnect.connect(host, port).await?;
            let (near, far) = io::duplex(64 << 10);
            tokio::spawn(Self(self.0.clone()).relay(far, broker));
            Ok(Box::new(near) as Box<dyn Stream>)
        })
    }
}

#[derive(Clone)]
struct Access(Vec<String>, Probe);

impl Clients for Access {
    fn client<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Client>> {
        let client = if self.1.state.lock().is_commit_stalled {
            client_over(&self.0, Arc::new(SlowCommits(self.1.clone())))
        } else {
            client(&self.0)
        };
        Box::pin(async { Ok(client) })
    }

    fn revoked(&self) -> BoxFuture<'_, Error> {
        Box::pin(async {
            self.1.revocation.notified().await;
            Error::retriable("the owner lost its rights")
        })
    }
}

impl Preparer for Access {
    fn prepare<'a>(
        &'a self,
        _: &'a str,
        stored: &'a StoredConfig,
    ) -> BoxFuture<'a, Result<Prepared>> {
        let mut config = raw("key.converter=Text value.converter=Text");
        config.extend(stored.properties.clone());
        let redact = Arc::new(|message: &str| message.replace("hunter2", "[hidden]"));
        Box::pin(async move { Ok(Prepared { config, clients: Arc::new(self.clone()), redact }) })
    }
}

pub(crate) fn environment() -> Environment {
    Environment { sandbox: Arc::default(), clock: Arc::new(SystemClock) }
}

/// A worker whose group is `name`, and whose offsets topic is `name.offsets`.
pub(crate) fn runtime(bootstrap: &[String], name: &str, probe: &Probe) -> Runtime {
    let offsets_topic =
        NewTopic { name: format!("{name}.offsets"), partitions: Some(2), ..NewTopic::default() };
    let settings = RuntimeSettings {
        group_id: name.to_owned(),
        offsets_topic,
        offset_flush_interval: Duration::from_millis(50),
        exactly_once: true,
    };
    let preparer = Arc::new(Access(bootstrap.to_vec(), probe.clone()));
    let mut catalog = catalog(probe);
    ottla_connect_transform::register(&mut catalog);
    ottla_connect_cdc::register(&mut catalog);
    Runtime::new(settings, client(bootstrap), Arc::new(catalog), environment(), preparer)
}

pub(crate) fn catalog(probe: &Probe) -> Catalog {
    let suffix =
        || ConfigDef::default().group("", [Key::new("text", KeyType::String, "").required()]);
    Catalog {
        connectors: vec![
            ConnectorKind::Source(Arc::new(ListSource(probe.clone()))),
            ConnectorKind::Sink(Arc::new(ListSink(probe.clone()))),
        ],
        converters: vec![Plugin {
            classes: &["Text", "org.apache.kafka.connect.storage.SimpleHeaderConverter"],
            definition: || ConfigDef::default().group("", [Key::new("key", KeyType::Password, "")]),
            create: |_, _, _| Ok(Box::new(Text { outages: 2 })),
        }],
        transforms: vec![Plugin {
            classes: &["Drop"],
            definition: ConfigDef::default,
            create: |_, _, _| Ok(Box::new(DropAll)),
        }],
        predicates: vec![Plugin {
            classes: &["Contains"],
            definition: suffix,
            create: |config, _, _| match config.text("text") {
                "!" => Err(Error::fatal("the text is reserved")),
                text => Ok(Box::new(Contains(text.to_owned()))),
            },
        }],
    }
}

/// Rejects `bad`. Each instance fails twice on `flaky`, as if a registry were down.
struct Text {
    outages: u32,
}

impl Text {
    fn check(&mut self, text: Option<&str>) -> Result<()> {
        match text {
            Some("bad") => Err(Error::data("not convertible with hunter2")),
            Some("flaky") if self.outages > 0 => {
                self.outages -= 1;
                Err(Error::retriable("the registry is down"))
            }
            _ => Ok(()),
        }
    }
}

impl Converter for Text {
    fn serialize<'a>(
        &'a mut self,
        _: &'a str,
        data: &'a Data,
    ) -> BoxFuture<'a, Result<Option<Bytes>>> {
        let text = data.value.as_str();
        Box::pin(async move { self.check(text).map(|()| text.map(|it| it.to_owned().into())) })
    }

    fn deserialize<'a>(
        &'a mut self,
        _: &'a str,
        bytes: Option<Bytes>,
    ) -> BoxFuture<'a, Result<Data>> {
        Box::pin(async move {
            let text = bytes.as_ref().map(|bytes| str::from_utf8(bytes).unwrap());
            self.check(text).map(|()| Data::schemaless(text.map_or(Value::Null, Value::from)))
        })
    }
}

struct DropAll;

impl Transform for DropAll {
    fn apply(&mut self, _: Record) -> Result<Option<Record>> {
        Ok(None)
    }
}

struct Contains(String);

impl Predicate for Contains {
    fn test(&self, record: &Record) -> bool {
        record.value.value.as_str().is_some_and(|text| text.contains(&self.0))
    }
}

struct ListSource(Probe);

impl Connector for ListSource {
    fn classes(&self) -> &'static [&'static str] {
        &["ListSource"]
    }

    fn definition(&self) -> ConfigDef {
        let exact = Key::new("exact", KeyType::Boolean, "").default("true");
        ConfigDef::default().group("List", [Key::new("topic", KeyType::String, ""), exact])
    }

    fn validate<'a>(&'a self, _: &'a Config, _: &'a Environment) -> BoxFuture<'a, Validation> {
        Box::pin(async { Validation::default() })
    }
}

impl SourceConnector for ListSource {
    fn supports_exactly_once(&self, config: &Config) -> bool {
        config.flag("exact")
    }

    fn check_offset(&self, _: &SourcePartition, offset: Option<&SourceOffset>) -> Result<()> {
        let is_valid = offset.is_none_or(|offset| offset.contains_key("next"));
        is_valid.then_some(()).ok_or_else(|| Error::fatal("the offset lacks 'next'"))
    }

    fn start(
        &self,
        _cluster: String,
        context: TaskContext,
        offsets: SourceOffsets,
    ) -> BoxFuture<'static, Result<Box<dyn SourceTask>>> {
        let topic = context.config.text("topic").to_owned();
        self.0.state.lock().report = context.report;
        let task = ListReader { probe: self.0.clone(), topic, next: next_of(&offsets) };
        Box::pin(async { Ok(Box::new(task) as Box<dyn SourceTask>) })
    }
}

/// Returns one value in each poll.
struct ListReader {
    probe: Probe,
    topic: String,
    next: i64,
}

impl SourceTask for ListReader {
    fn poll(&mut self) -> BoxFuture<'_, Result<SourceBatch>> {
        Box::pin(async {
            let value = self.probe.state.lock().values.get(self.next as usize).cloned();
            let Some(value) = value else {
                sleep(Duration::from_millis(10)).await;
                return Ok(SourceBatch::default());
            };
            assert!(value != "panic", "a bug near hunter2");
            if value == "retry"
                && !std::mem::replace(&mut self.probe.state.lock().has_retried, true)
            {
                return Err(Error::retriable("lost the connection with hunter2"));
            }
            self.next += 1;
            let marker = marker(&value)
                .map(|marker| Record::from_marker(&marker, self.topic.as_str().into()));
            let records = vec![marker.unwrap_or_else(|| record(&self.topic, &value))];
            let offsets = position(self.next);
            Ok(SourceBatch { records, offsets, ..SourceBatch::default() })
        })
    }

    fn committed<'a>(&'a mut self, offsets: &'a SourceOffsets) -> BoxFuture<'a, Result<()>> {
        self.probe.state.lock().acknowledged = next_of(offsets);
        Box::pin(async { Ok(()) })
    }
}

struct ListSink(Probe);

impl Connector for ListSink {
    fn classes(&self) -> &'static [&'static str] {
        &["ListSink"]
    }

    fn definition(&self) -> ConfigDef {
        let isolates = Key::new("isolates", KeyType::Boolean, "").default("false");
        ConfigDef::default().group("List", [Key::new("repairs", KeyType::String, ""), isolates])
    }

    fn validate<'a>(&'a self, _: &'a Config, _: &'a Environment) -> BoxFuture<'a, Validation> {
        Box::pin(async { Validation::default() })
    }
}

impl SinkConnector for ListSink {
    fn isolates_topics(&self, config: &Config) -> bool {
        config.flag("isolates")
    }

    fn on_repair(&self, config: &Config) -> OnRepair {
        match config.get("repairs") {
            Some("replaces") => OnRepair::Replaces,
            Some(_) => OnRepair::KeepsRows,
            None => OnRepair::Appends,
        }
    }

    fn start(
        &self,
        context: TaskContext,
        _: History,
    ) -> BoxFuture<'static, Result<Box<dyn SinkTask>>> {
        self.0.state.lock().report = context.report;
        let task = ListWriter {
            probe: self.0.clone(),
            task: context.id.task,
            isolates_topics: self.isolates_topics(&context.config),
            ..ListWriter::default()
        };
        Box::pin(async { Ok(Box::new(task) as Box<dyn SinkTask>) })
    }
}

#[derive(Default)]
struct ListWriter {
    probe: Probe,
    task: u32,
    isolates_topics: bool,
    /// What follows a tolerated record.
    unwritten: Option<Vec<SinkRecord>>,
    /// The records that have failed their topics.
    broken: Vec<Origin>,
    failed: Vec<FailedTopic>,
    checks: Option<OwnershipChecks>,
}

impl SinkTask for ListWriter {
    fn use_ownership(&mut self, checks: OwnershipChecks) {
        self.checks = Some(checks);
    }

    fn open<'a>(
        &'a mut self,
        partitions: &'a [(Partition, Option<i64>)],
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        let mut state = self.probe.state.lock();
        state.opens += 1;
        let partitions = partitions.iter().map(|(partition, _)| partition.clone());
        state.owned.entry(self.task).or_default().extend(partitions.clone());
        let seeks = partitions.filter_map(|partition| Some((partition, state.seek?))).collect();
        drop(state);
        Box::pin(async {
            while self.probe.state.lock().stalled == Some(self.task) {
                sleep(Duration::from_millis(5)).await;
            }
            Ok(seeks)
        })
    }

    fn put(
        &mut self,
        records: Vec<SinkRecord>,
        tolerates_errors: bool,
    ) -> BoxFuture<'_, Result<Vec<Rejected>>> {
        let (mut rejected, has_records) = (Vec::<Rejected>::new(), !records.is_empty());
        let confirms = records.iter().any(|it| it.record.value.value.as_str() == Some("confirm"));
        for SinkRecord { origin, record } in records {
            if tolerates_errors && !rejected.is_empty() {
                self.unwritten.get_or_insert_default().push(SinkRecord { origin, record });
                continue;
            }
            let marker = record.marker();
            let marker = marker.map(|it| format!("{:?}:{}:{}", it.phase, it.id, record.topic));
            let is_same_topic = |other: &Origin| other.partition.topic == origin.partition.topic;
            let is_rejected =
                rejected.iter().any(|it| !self.isolates_topics || is_same_topic(&it.origin));
            match marker.as_deref().or(record.value.value.as_str()).unwrap() {
                _ if is_rejected && !tolerates_errors || self.broken.iter().any(is_same_topic) => {}
                "broken" if !self.probe.state.lock().is_mended => {
                    let (topic, error) =
                        (origin.partition.topic.clone(), Error::fatal("hunter2 has no table"));
                    self.failed.push(FailedTopic { topic, error });
                    self.broken.push(origin);
                }
                "reject" => {
                    rejected.push(Rejected { origin, error: Error::data("no such column") });
                }
                "truncate" if record.headers.iter().any(headers::is_merged) => {
                    self.probe.state.lock().stored.push("merged".to_owned());
                }
                "lose" => {
                    self.probe
                        .state
                        .lock()
                        .report
                        .set_past_problem("key", "hunter2 is lost".into());
                }
                value => self.probe.state.lock().stored.push(value.to_owned()),
            }
        }
        Box::pin(async move {
            while has_records && self.probe.state.lock().is_put_stalled {
                sleep(Duration::from_millis(5)).await;
            }
            if confirms {
                let (check, response) = tokio::sync::oneshot::channel();
                self.checks.as_ref().unwrap().send(check).await.unwrap();
                let is_owner = response.await.unwrap().is_ok();
                self.probe.state.lock().stored.push(format!("{}:{is_owner}", self.task));
            }
            Ok(rejected)
        })
    }

    fn pre_commit<'a>(
        &'a mut self,
        consumed: &'a SinkOffsets,
    ) -> BoxFuture<'a, Result<SinkOffsets>> {
        let limit = self.probe.state.lock().durable_limit.unwrap_or(i64::MAX);
        let mut durable: SinkOffsets =
            consumed.iter().map(|(it, offset)| (it.clone(), limit.min(*offset))).collect();
        for Origin { partition, offset } in &self.broken {
            durable.retain(|other, _| other.topic != partition.topic);
            durable.insert(partition.clone(), *offset);
        }
        Box::pin(async { Ok(durable) })
    }

    fn take_unwritten(&mut self) -> Option<Vec<SinkRecord>> {
        self.unwritten.take()
    }

    fn take_failed_topics(&mut self) -> Vec<FailedTopic> {
        std::mem::take(&mut self.failed)
    }

    fn close<'a>(&'a mut self, partitions: &'a [Partition]) -> BoxFuture<'a, Result<()>> {
        self.broken.retain(|origin| !partitions.contains(&origin.partition));
        let mut state = self.probe.state.lock();
        state.owned.entry(self.task).or_default().retain(|it| !partitions.contains(it));
        Box::pin(async { Ok(()) })
    }
}
