//! Topics, plans and servers for the tests. The plans are built without the planner.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use futures::{StreamExt as _, future::BoxFuture};
use ottla_client::{
    ClientConfig, Committed, ConsumedRecord, Consumer, ConsumerConfig, Producer, ProducerConfig,
    Record, TcpConnect,
};
use ottla_core::base::SystemClock;
use tokio::time::Instant;

use crate::format::{SubjectNeed, SubjectRights};
pub(super) use crate::model::{plan::*, *};
pub(super) use crate::runtime::*;

/// Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(90);

pub(super) fn client() -> Client {
    let bootstrap = std::env::var("OTTLA_TEST_BOOTSTRAP").unwrap();
    let config = ClientConfig {
        bootstrap: bootstrap.split(',').map(str::to_owned).collect(),
        ..ClientConfig::default()
    };
    Client::new(config, Arc::new(TcpConnect)).unwrap()
}

pub(super) async fn eventually(what: &str, mut is_true: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_true().await {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Prepares a query and commits its start offsets, as the engine does with its command.
pub(super) async fn prepare(server: &Runtime, query: &PersistentQuery) -> Start {
    let (start, first) = server.prepare(query, Incarnation::new(0, false)).await.unwrap();
    let offsets = first.offsets.into_iter().map(|(it, offset)| (it, Committed::at(offset)));
    client().commit(&first.group, &offsets.collect()).await.unwrap();
    start
}

/// Reads a query to its end.
pub(super) async fn collect(mut events: Events) -> Result<Vec<Event>> {
    let mut all = Vec::new();
    while let Some(batch) = timeout(TIMEOUT, events.next()).await.unwrap() {
        all.extend(batch?);
    }
    Ok(all)
}

/// A sink that only its query writes, and that no table reads.
struct OwnSink;

#[async_trait::async_trait]
impl SinkCatalog for OwnSink {
    fn is_shared(&self) -> bool {
        false
    }

    fn was_replaced(&self) -> bool {
        false
    }

    async fn mark_stale(&self) -> Result<Option<String>> {
        Ok(None)
    }
}

#[derive(Clone, Default)]
pub(super) struct User(pub(super) Arc<AtomicBool>);

#[async_trait::async_trait]
impl Owner for User {
    async fn clients(&self) -> Result<Arc<dyn Clients>> {
        if self.0.load(Ordering::Relaxed) {
            return Err(Error::forbidden("revoked"));
        }
        Ok(Arc::new(self.clone()))
    }

    fn principal(&self) -> &'static str {
        "User:test"
    }

    fn subject_rights(&self) -> Arc<dyn SubjectRights> {
        Arc::new(self.clone())
    }
}

#[async_trait::async_trait]
impl SubjectRights for User {
    async fn are_enforced(&self) -> Result<bool> {
        Ok(false)
    }

    async fn authorize(&self, _: &SubjectNeed) -> Result<()> {
        Ok(())
    }
}

impl Clients for User {
    fn client<'a>(&'a self, _: &'a str) -> BoxFuture<'a, ottla_service::Result<Client>> {
        Box::pin(async { Ok(client()) })
    }

    fn revoked(&self) -> BoxFuture<'_, ottla_service::Error> {
        Box::pin(async {
            while !self.0.load(Ordering::Relaxed) {
                sleep(Duration::from_millis(10)).await;
            }
            ottla_service::Error::fatal("revoked")
        })
    }
}

pub(super) struct Service {
    pub(super) id: String,
    pub(super) client: Client,
    pub(super) user: User,
    directory: tempfile::TempDir,
}

impl Service {
    pub(super) fn new() -> Self {
        drop(tracing_subscriber::fmt().with_test_writer().try_init());
        let id = format!("runtime{}_", uuid::Uuid::new_v4().simple());
        Self {
            id,
            client: client(),
            user: User::default(),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    /// Waits until an earlier server with this name has released its directory.
    pub(super) async fn server(&self, name: &str) -> Runtime {
        let mut runtime = None;
        let options = || Options {
            service_id: self.id.clone(),
            client: client(),
            registry: Registry::default(),
            clock: Arc::new(SystemClock),
            state_dir: self.directory.path().join(name),
            replication_factor: None,
            resources: Resources { uncommitted_bytes: 20_000, ..Resources::default() },
        };
        eventually("the state directory", async || {
            runtime = Runtime::open(options()).ok();
            runtime.is_some()
        })
        .await;
        runtime.unwrap()
    }

    /// Creates a topic with a string key and one value column, in `DELIMITED`.
    pub(super) async fn source(
        &self,
        name: &str,
        kind: SourceKind,
        value: SqlType,
        partitions: i32,
    ) -> Arc<Source> {
        let topic = format!("{}{name}", self.id);
        let new =
            NewTopic { name: topic.clone(), partitions: Some(partitions), ..NewTopic::default() };
        self.client.create_topic(&new, false).await.unwrap();
        let format = |kind| Format { is_unwrapped: true, ..Format::of(kind) };
        Arc::new(Source {
            name: name.to_owned(),
            kind,
            topic,
            partitions,
            keys: vec![Column::new("K", SqlType::String)],
            values: vec![Column::new("V", value)],
            headers: Vec::new(),
            key_format: format(FormatKind::Kafka),
            value_format: format(FormatKind::Delimited),
            window: None,
            timestamp: None,
            is_read_only: false,
            statement: String::new(),
        })
    }

    /// Writes keys, values and timestamps. An empty value is a tombstone.
    pub(super) async fn produce<T: ToString>(
        &self,
        source: &Source,
        records: impl IntoIterator<Item = (T, T, i64)>,
    ) {
        let producer = Producer::new(self.client.clone(), ProducerConfig::default());
        let mut receipts = Vec::new();
        for (key, value, timestamp_ms) in records {
            let value = Some(value.to_string()).filter(|value| !value.is_empty()).map(Into::into);
            let record = Record {
                key: Some(key.to_string().into()),
                value,
                timestamp_ms,
                headers: Vec::new(),
            };
            receipts.push(producer.send(&source.topic, None, record).await.unwrap());
        }
        for receipt in receipts {
            receipt.delivered().await.unwrap();
        }
    }

    /// The keys and values of at least `count` committed records.
    pub(super) async fn consume(&self, topic: &str, count: usize) -> Vec<(String, String)> {
        let config = ConsumerConfig { read_committed: true, ..ConsumerConfig::default() };
        let mut consumer = Consumer::new(client(), config);
        let topic = metadata::describe_one(&self.client, topic, None).await.unwrap();
        consumer.assign(topic.all_partitions().map(|partition| (partition, 0)));
        let (mut records, deadline) = (Vec::new(), Instant::now() + TIMEOUT);
        while records.len() < count || consumer.has_ready() {
            assert!(
                Instant::now() < deadline,
                "{} has {} of {count} records",
                topic.name,
                records.len()
            );
            if let Some(fetched) = consumer.poll(Duration::from_millis(100)).await.unwrap() {
                records.extend(fetched.records().unwrap());
            }
        }
        let text = |bytes: Option<bytes::Bytes>| {
            String::from_utf8(bytes.unwrap_or_default().into()).unwrap()
        };
        records
            .into_iter()
            .map(|record: ConsumedRecord| (text(record.key), text(record.value)))
            .collect()
    }

    pub(super) fn persistent(&self, topology: Topology, sink: &Arc<Source>) -> PersistentQuery {
        let owner = Arc::new(self.user.clone());
        PersistentQuery {
            id: "Q".into(),
            topology,
            sink: Arc::clone(sink),
            sink_catalog: Arc::new(OwnSink),
            settings: settings(),
            owner,
        }
    }

    pub(super) fn push(&self, topology: Topology, limit: Option<u64>) -> PushQuery {
        PushQuery {
            id: "P".into(),
            topology,
            settings: settings(),
            owner: Arc::new(self.user.clone()),
            limit,
        }
    }

    pub(super) fn pull(&self, source: &Arc<Source>, keys: Option<&[&str]>) -> PullQuery {
        PullQuery {
            id: "L".into(),
            source: Arc::clone(source),
            keys: keys.map(|keys| keys.iter().map(|key| vec![Value::from(*key)]).collect()),
            window_start_ms: i64::MIN..=i64::MAX,
            window_end_ms: i64::MIN..=i64::MAX,
            topology: select(source, 1),
            owner: Arc::new(self.user.clone()),
            limit: None,
        }
    }
}

fn settings() -> QuerySettings {
    QuerySettings {
        commit_interval: Duration::from_millis(20),
        cache_bytes: 0,
        offset_reset: OffsetReset::Earliest,
        session_timeout: Duration::from_secs(6),
        ..QuerySettings::default()
    }
}

#[derive(Debug)]
struct Pick(usize);

impl Projection for Pick {
    fn evaluate(&self, rows: &[&Row], _: &mut Vec<Error>) -> Option<Vec<Row>> {
        Some(rows.iter().map(|row| vec![row[self.0].clone()]).collect())
    }
}

#[derive(Debug)]
struct Count(i64);

impl Aggregates for Count {
    fn arguments(&self, _: &[&Row], _: &mut Vec<Error>) -> Result<Option<AggregateArguments>> {
        Ok(Some(Box::new(())))
    }

    fn create(&self) -> Result<Box<dyn AggregateState>> {
        Ok(Box::new(Self(0)))
    }

    fn restore(&self, snapshot: &Row) -> Result<Box<dyn AggregateState>> {
        let mut count = Self(0);
        count.merge(snapshot).map(|()| Box::new(count) as _)
    }
}

impl AggregateState for Count {
    fn add(&mut self, _: &AggregateArguments, _: usize) -> Result<()> {
        self.merge(&vec![Value::Bigint(1)])
    }

    fn retract(&mut self, _: &AggregateArguments, _: usize) -> Result<()> {
        self.merge(&vec![Value::Bigint(-1)])
    }

    fn merge(&mut self, snapshot: &Row) -> Result<()> {
        let [Value::Bigint(count)] = snapshot[..] else { panic!("{snapshot:?}") };
        self.0 += count;
        Ok(())
    }

    fn results(&mut self) -> Result<Row> {
        Ok(vec![Value::Bigint(self.0)])
    }

    fn snapshot(&mut self) -> Result<Row> {
        self.results()
    }

    fn size(&self) -> usize {
        8
    }
}

fn topology(stages: impl IntoIterator<Item = Stage>) -> Topology {
    let result = ResultShape {
        kind: SourceKind::Stream,
        keys: Vec::new(),
        values: Vec::new(),
        window: None,
    };
    Topology { stages: stages.into_iter().map(Arc::new).collect(), result }
}

fn input(input: usize, kind: SourceKind) -> Box<Node> {
    Box::new(Node::Input { input, kind })
}

fn project(input: Box<Node>, column: usize) -> Node {
    Node::Project { input, columns: Arc::new(Pick(column)) }
}

fn rekey_by_value(stream: &Arc<Source>) -> Stage {
    let (kind, key) = (SourceKind::Stream, Arc::new(Pick(1)));
    let root = Node::Rekey { input: input(0, kind), kind, key, drops_null_keys: true };
    Stage { inputs: vec![Input::Source(Arc::clone(stream))], partitions: stream.partitions, root }
}

pub(super) fn select(source: &Arc<Source>, column: usize) -> Topology {
    let inputs = vec![Input::Source(Arc::clone(source))];
    topology([Stage {
        inputs,
        partitions: source.partitions,
        root: project(input(0, source.kind), column),
    }])
}

/// `SELECT V, COUNT(*) FROM stream GROUP BY V`
pub(super) fn count_by_value(stream: &Arc<Source>, window: Option<Windowing>) -> Topology {
    let aggregation = Aggregation {
        input: input(0, SourceKind::Stream),
        input_kind: SourceKind::Stream,
        aggregates: Arc::new(Count(0)),
        window,
        emits_final: false,
        emits_old: false,
        state: 1,
    };
    let inputs = vec![Input::Shuffle { stage: 0, partitioning: Partitioning::Internal }];
    let root = project(Box::new(Node::Aggregate(aggregation)), 1);
    topology([rekey_by_value(stream), Stage { inputs, partitions: stream.partitions, root }])
}

/// `SELECT table.V FROM stream JOIN table ON stream.V = table.K`
pub(super) fn join_on_value(stream: &Arc<Source>, table: &Arc<Source>) -> Topology {
    let width = stream.row_columns().len();
    let join = Join {
        kind: JoinKind::Left,
        left: input(0, SourceKind::Stream),
        right: input(1, SourceKind::Table),
        left_width: width,
        right_width: width,
        state: 1,
    };
    let shuffle = Input::Shuffle { stage: 0, partitioning: Partitioning::Like(Arc::clone(table)) };
    let inputs = vec![shuffle, Input::Source(Arc::clone(table))];
    let root = project(Box::new(Node::StreamTableJoin(join)), width + 1);
    topology([rekey_by_value(stream), Stage { inputs, partitions: table.partitions, root }])
}
