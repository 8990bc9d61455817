//! Several herders in one process, against a real cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_client::{
    Client, ClientConfig, Connect, NewTopic, Producer, ProducerConfig, Record as KafkaRecord,
    TcpConnect, TransactionConfig, TransactionalProducer,
};
use ottla_connect_api::{
    Catalog, Clients, Config, ConfigDef, Connector, ConnectorKind, Converter, Data, Environment,
    Error, Layout, Pin, Plugin, Prepared, Preparer, Proposal, RawConfig, Record, Result, Review,
    RunState, SourceBatch, SourceConnector, SourceOffset, SourceOffsets, SourcePartition,
    SourceTask, StoredConfig, TargetState, TaskContext, TaskId, Validation,
};
use ottla_core::base::{Clock as _, SystemClock};
use ottla_service::topic_log::{TopicLog, create_if_missing, ensure_compacted};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::distributed::{ConnectorInfo, Health, Herder, HerderError, Settings};
use crate::task::OffsetEntry;

/// What the test connector does, and what its tasks have done.
#[derive(Default)]
struct Probe {
    running: BTreeSet<TaskId>,
    starts: BTreeMap<TaskId, u32>,
    /// The tasks that started while another instance of them was running.
    overlaps: Vec<TaskId>,
    task_configs_error: Option<Error>,
    task_count: Option<usize>,
    failing_task: Option<u32>,
    /// The task that reports two losses before its first offset.
    losing_task: Option<u32>,
    /// The reason of a proposal at which the task stops, unless it is approved.
    proposal: Option<String>,
}

/// Each task writes one record to the topic with the connector's name, unless it has an offset.
struct Once(Arc<Mutex<Probe>>);

struct OnceTask {
    id: TaskId,
    probe: Arc<Mutex<Probe>>,
    is_done: bool,
    offset: SourceOffset,
}

fn partition(task: u32) -> SourcePartition {
    SourcePartition::new(&json!({ "task": task }))
}

impl Connector for Once {
    fn classes(&self) -> &'static [&'static str] {
        &["test.Once"]
    }

    fn definition(&self) -> ConfigDef {
        ConfigDef::default()
    }

    fn validate<'a>(&'a self, _: &'a Config, _: &'a Environment) -> BoxFuture<'a, Validation> {
        Box::pin(async { Validation::default() })
    }

    fn task_configs<'a>(
        &'a self,
        _: &'a Config,
        max_tasks: usize,
        _: &'a Environment,
    ) -> BoxFuture<'a, Result<Vec<RawConfig>>> {
        let probe = self.0.lock();
        let keys = vec![RawConfig::new(); probe.task_count.unwrap_or(max_tasks)];
        Box::pin(std::future::ready(probe.task_configs_error.clone().map_or(Ok(keys), Err)))
    }
}

impl SourceConnector for Once {
    fn supports_exactly_once(&self, _: &Config) -> bool {
        true
    }

    fn check_offset(&self, _: &SourcePartition, _: Option<&SourceOffset>) -> Result<()> {
        Ok(())
    }

    fn start(
        &self,
        _cluster: String,
        context: TaskContext,
        offsets: SourceOffsets,
    ) -> BoxFuture<'static, Result<Box<dyn SourceTask>>> {
        let (connector, reason) = (Self(self.0.clone()), self.0.lock().proposal.clone());
        Box::pin(async move {
            if let Some(reason) = reason
                && !context.pins.load().await?.get("t").is_some_and(|pin| pin.is_approved)
            {
                let (layout, partitions) = (Some(Layout::default()), BTreeSet::new());
                let proposal = Some(Proposal { after: 0, reason, layout, partitions });
                let pin = Pin { proposal, ..Pin::default() };
                context.pins.store(&[("t".to_owned(), Some(pin))].into()).await?;
                return Err(Error::fatal("needs a review"));
            }
            connector.start_task(context, &offsets).await
        })
    }
}

impl Once {
    fn start_task(
        &self,
        TaskContext { id, report, .. }: TaskContext,
        offsets: &SourceOffsets,
    ) -> BoxFuture<'static, Result<Box<dyn SourceTask>>> {
        let mut probe = self.0.lock();
        *probe.starts.entry(id.clone()).or_default() += 1;
        if probe.failing_task == Some(id.task) {
            return Box::pin(async { Err(Error::fatal("planted failure")) });
        }
        if !probe.running.insert(id.clone()) {
            probe.overlaps.push(id.clone());
        }
        let is_done = offsets.contains_key(&partition(id.task));
        let offset = offsets.get(&partition(id.task)).cloned().unwrap_or_else(done);
        if probe.losing_task == Some(id.task) && !is_done {
            report.set_past_problem("event", "an event".into());
            report.set_past_problem("gap.t", "a gap".into());
        }
        let task: Box<dyn SourceTask> =
            Box::new(OnceTask { id, probe: self.0.clone(), is_done, offset });
        Box::pin(async { Ok(task) })
    }
}

impl SourceTask for OnceTask {
    fn poll(&mut self) -> BoxFuture<'_, Result<SourceBatch>> {
        Box::pin(async {
            let mut batch = SourceBatch::default();
            if std::mem::replace(&mut self.is_done, true) {
                sleep(Duration::from_millis(20)).await;
            } else {
                batch
                    .records
                    .push(Record { topic: (*self.id.connector).into(), ..Record::default() });
                batch.offsets.insert(partition(self.id.task), self.offset.clone());
            }
            Ok(batch)
        })
    }
}

impl Drop for OnceTask {
    fn drop(&mut self) {
        self.probe.lock().running.remove(&self.id);
    }
}

fn done() -> SourceOffset {
    SourceOffset::from_iter([("done".to_owned(), true.into())])
}

struct NullConverter;

impl Converter for NullConverter {
    fn serialize<'a>(
        &'a mut self,
        _: &'a str,
        _: &'a Data,
    ) -> BoxFuture<'a, Result<Option<Bytes>>> {
        Box::pin(async { Ok(None) })
    }

    fn deserialize<'a>(&'a mut self, _: &'a str, _: Option<Bytes>) -> BoxFuture<'a, Result<Data>> {
        Box::pin(async { Ok(Data::default()) })
    }
}

/// An unsecured cluster.
struct Plain;

impl Clients for Plain {
    fn client<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Client>> {
        Box::pin(async { Ok(client()) })
    }

    fn revoked(&self) -> BoxFuture<'_, Error> {
        Box::pin(std::future::pending())
    }
}

impl Preparer for Plain {
    fn prepare<'a>(
        &'a self,
        _: &'a str,
        stored: &'a StoredConfig,
    ) -> BoxFuture<'a, Result<Prepared>> {
        let (config, redact) = (stored.properties.clone(), Arc::new(str::to_owned));
        Box::pin(async { Ok(Prepared { config, clients: Arc::new(Self), redact }) })
    }
}

fn client() -> Client {
    client_over(Arc::new(TcpConnect))
}

fn client_over(connect: Arc<dyn Connect>) -> Client {
    let bootstrap = vec![std::env::var("OTTLA_TEST_BOOTSTRAP").unwrap()];
    let config = ClientConfig { bootstrap, ..ClientConfig::default() };
    Client::new(config, connect).unwrap()
}

/// One group of workers. Its name is also that of its connector and of the connector's topic.
struct Cluster {
    name: String,
    probe: Arc<Mutex<Probe>>,
    /// These apply to the workers that start next.
    rebalance_delay: Duration,
    connect: Arc<dyn Connect>,
}

impl Cluster {
    async fn new(test: &str) -> Self {
        let name = format!("herder-{test}-{}-{}", std::process::id(), SystemClock.wall_ms());
        create_if_missing(&client(), &topic(&name, 1)).await.unwrap();
        Self {
            name,
            probe: Arc::default(),
            rebalance_delay: Duration::from_secs(3600),
            connect: Arc::new(TcpConnect),
        }
    }

    async fn start(&self, host: &str) -> Result<Herder, HerderError> {
        let mut settings = Settings::new(&self.name, host, &format!("http://{host}.invalid"));
        settings.session_timeout = Duration::from_secs(6);
        settings.heartbeat_interval = Duration::from_millis(100);
        settings.task_config_interval = Duration::from_millis(100);
        settings.rebalance_delay = self.rebalance_delay;
        let catalog = Catalog {
            connectors: vec![ConnectorKind::Source(Arc::new(Once(self.probe.clone())))],
            converters: vec![Plugin {
                classes: &["test.Null"],
                definition: ConfigDef::default,
                create: |_, _, _| Ok(Box::new(NullConverter)),
            }],
            ..Catalog::default()
        };
        let environment = Environment { sandbox: Arc::default(), clock: Arc::new(SystemClock) };
        let client = client_over(self.connect.clone());
        Herder::start(settings, client, Arc::new(catalog), environment, Arc::new(Plain)).await
    }

    /// A worker that is a member of the group.
    async fn join(&self, host: &str) -> Herder {
        let herder = self.start(host).await.unwrap();
        eventually(async || (herder.health() == Health::Healthy).then_some(())).await;
        herder
    }

    fn config(&self, tasks: u32) -> StoredConfig {
        let properties = [
            ("name", &*self.name),
            ("connector.class", "Once"),
            ("tasks.max", &tasks.to_string()),
            ("key.converter", "Null"),
            ("value.converter", "Null"),
            ("header.converter", "Null"),
        ];
        let properties = properties.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        StoredConfig { properties, ..StoredConfig::default() }
    }

    fn task(&self, task: u32) -> TaskId {
        TaskId { connector: self.name.clone(), task }
    }

    /// Waits for a summary such as `Running: a Running, b Failed`, whose tasks are sorted.
    async fn shows(&self, herder: &Herder, expected: &str) -> ConnectorInfo {
        let mut last = String::new();
        eventually(async || {
            let info = herder.connector(&self.name).await.unwrap();
            let statuses = info.tasks.iter().map(|task| &task.status);
            let mut tasks: Vec<_> =
                statuses.map(|it| format!(" {} {:?}", it.worker_id, it.state)).collect();
            tasks.sort();
            let summary = format!("{:?}:{}", info.status.state, tasks.join(","));
            if summary != last {
                println!("{}: waiting for '{expected}': {info:?}", SystemClock.wall_ms());
            }
            last = summary;
            (last == expected).then_some(info)
        })
        .await
    }

    /// Waits until every task is in `state`, and has these problems, such as `|a gap,an event`.
    async fn has_problems(&self, herder: &Herder, state: RunState, expected: &str) {
        eventually(async || {
            let tasks = herder.connector(&self.name).await.unwrap().tasks;
            let problems = Vec::from_iter(tasks.iter().map(|task| {
                let trace = task.status.trace.as_deref().unwrap_or_default();
                Vec::from_iter(["a gap", "an event"].into_iter().filter(|it| trace.contains(it)))
                    .join(",")
            }));
            let is_in_state = !tasks.is_empty() && tasks.iter().all(|it| it.status.state == state);
            (is_in_state && problems.join("|") == expected).then_some(())
        })
        .await;
    }

    async fn has_records(&self, expected: usize) {
        let mut log = TopicLog::open(&client(), &self.name).await.unwrap();
        let mut count = 0;
        eventually(async || {
            log.read_to_end(|_| count += 1).await.unwrap();
            (count >= expected).then_some(())
        })
        .await;
        assert_eq!(count, expected);
    }
}

fn topic(name: &str, partitions: i32) -> NewTopic {
    let (name, partitions) = (name.to_owned(), Some(partitions));
    NewTopic { name, partitions, replication_factor: None, configs: Vec::new() }
}

async fn eventually<T>(mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let poll = async {
        loop {
            match check().await {
                Some(value) => return value,
                None => sleep(Duration::from_millis(10)).await,
            }
        }
    };
    timeout(Duration::from_secs(60), poll).await.expect("the condition never held")
}

/// A producer that stands for a zombie, with an open transaction.
async fn zombie(transactional_id: String, topic: &str) -> TransactionalProducer {
    let config = TransactionConfig::new(transactional_id);
    let mut producer = TransactionalProducer::init(client(), config).await.unwrap();
    producer.begin().await.unwrap();
    let record = KafkaRecord { key: Some("zombie".into()), ..KafkaRecord::default() };
    let record = KafkaRecord { timestamp_ms: SystemClock.wall_ms(), ..record };
    producer.send(topic, Some(0), record).await.unwrap();
    producer.flush().await.unwrap();
    producer
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn only_the_digest_of_the_present_review_approves_it() {
    let cluster = Cluster::new("review").await;
    let (name, a) = (&*cluster.name, cluster.join("a").await);
    let digest = async || Review::new(&a.pins(name).await.unwrap()).digest.unwrap();
    cluster.probe.lock().proposal = Some("first".to_owned());
    a.create(name, cluster.config(1), TargetState::Started).await.unwrap();
    cluster.shows(&a, "Running: a Failed").await;
    let first = digest().await;

    a.dismiss(name, None).await.unwrap();
    a.set_target_state(name, TargetState::Stopped).await.unwrap();
    a.reset_offsets(name).await.unwrap();
    a.delete(name).await.unwrap();
    a.create(name, cluster.config(1), TargetState::Stopped).await.unwrap();
    assert!(digest().await == first && !a.pins(name).await.unwrap()["t"].is_approved);

    cluster.probe.lock().proposal = Some("second".to_owned());
    a.set_target_state(name, TargetState::Started).await.unwrap();
    eventually(async || (digest().await != first).then_some(())).await;
    cluster.shows(&a, "Running: a Failed").await;
    assert!(matches!(a.approve(name, &first).await, Err(HerderError::OutdatedReview(_))));
    a.approve(name, &digest().await).await.unwrap();
    cluster.shows(&a, "Running: a Running").await;
    a.shutdown().await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_loss_stays_until_it_is_dismissed_or_the_offsets_are_reset() {
    use RunState::{Paused, Running};
    let cluster = Cluster::new("loss").await;
    let (name, both) = (&*cluster.name, "a gap,an event");
    cluster.probe.lock().losing_task = Some(1);
    let a = cluster.join("a").await;
    a.create(name, cluster.config(2), TargetState::Started).await.unwrap();
    cluster.has_problems(&a, Running, &format!("|{both}")).await;
    cluster.has_records(2).await;

    // Another worker, fewer tasks, and a pause.
    let b = cluster.join("b").await;
    a.shutdown().await;
    cluster.shows(&b, "Running: b Running, b Running").await;
    cluster.has_problems(&b, Running, &format!("|{both}")).await;
    b.put(name, cluster.config(1)).await.unwrap();
    cluster.has_problems(&b, Running, both).await;
    b.put(name, cluster.config(2)).await.unwrap();
    cluster.has_problems(&b, Running, &format!("|{both}")).await;
    b.set_target_state(name, TargetState::Paused).await.unwrap();
    cluster.has_problems(&b, Paused, &format!("|{both}")).await;

    b.dismiss(name, Some(&ottla_connect_api::loss_id("gap.t"))).await.unwrap();
    cluster.has_problems(&b, Paused, "|an event").await;
    b.set_target_state(name, TargetState::Started).await.unwrap();
    cluster.has_problems(&b, Running, "|an event").await;
    assert_eq!(b.shared.read(|state| state.statuses.losses(name).len()), 1);

    assert_eq!(b.connector(name).await.unwrap().status.trace, None);
    b.set_target_state(name, TargetState::Stopped).await.unwrap();
    let trace = cluster.shows(&b, "Stopped:").await.status.trace.unwrap();
    assert!(trace.starts_with("Problem: ") && trace.contains("an event"), "{trace}");
    b.reset_offsets(name).await.unwrap();
    assert!(b.losses(name).await.unwrap().is_empty());
    assert_eq!(b.connector(name).await.unwrap().status.trace, None);
    b.set_target_state(name, TargetState::Started).await.unwrap();
    cluster.has_problems(&b, Running, &format!("|{both}")).await;
    cluster.has_records(4).await;

    assert!(b.losses(name).await.unwrap().values().all(|loss| loss.time_ms > Some(0)));
    b.dismiss(name, None).await.unwrap();
    cluster.has_problems(&b, Running, "|").await;
    b.shutdown().await;
}

/// One scenario, because each new group waits for `group.initial.rebalance.delay.ms`.
#[tokio::test]
#[ignore = "needs a cluster"]
async fn workers_share_a_connector_through_its_whole_life() {
    let cluster = Cluster::new("life").await;
    let name = &*cluster.name;
    let a = cluster.join("a").await;
    let created = a.create(name, cluster.config(3), TargetState::Stopped).await.unwrap();
    cluster.shows(&a, "Stopped:").await;
    let skip_first = OffsetEntry { partition: partition(0).to_json(), offset: Some(done()) };
    a.alter_offsets(name, std::slice::from_ref(&skip_first)).await.unwrap();
    assert_eq!(a.offsets(name).await.unwrap(), [skip_first]);
    a.set_target_state(name, TargetState::Started).await.unwrap();
    cluster.shows(&a, "Running: a Running, a Running, a Running").await;
    cluster.has_records(2).await;
    assert_eq!(a.reset_offsets(name).await, Err(HerderError::NotStopped(name.to_owned())));

    // A new worker takes one task, and the others keep running.
    let b = cluster.join("b").await;
    let info = cluster.shows(&b, "Running: a Running, a Running, b Running").await;
    assert_eq!(info.tasks[2].worker_url.as_deref(), Some("http://b.invalid"));
    let starts = || cluster.probe.lock().starts.values().copied().collect::<Vec<_>>();
    eventually(async || (starts() == [1, 1, 2]).then_some(())).await;
    let not_leader = HerderError::NotLeader { leader_url: "http://a.invalid".to_owned() };
    assert_eq!(b.delete(name).await, Err(not_leader));
    assert_eq!(b.connector(name).await.unwrap().topics, [name]);
    b.reset_topics(name).await.unwrap();
    assert!(a.connector(name).await.unwrap().topics.is_empty());

    cluster.probe.lock().failing_task = Some(2);
    a.restart_task(&cluster.task(2)).await.unwrap();
    let info = cluster.shows(&b, "Running: a Running, a Running, b Failed").await;
    assert!(info.tasks[2].status.trace.as_ref().unwrap().contains("planted failure"));
    cluster.probe.lock().failing_task = None;
    let restarting = a.restart_connector(name, true, true).await.unwrap();
    let states: Vec<_> = restarting.tasks.iter().map(|task| task.status.state).collect();
    assert_eq!(states, [RunState::Running, RunState::Running, RunState::Restarting]);
    eventually(async || (starts() == [1, 1, 4]).then_some(())).await;

    // The producer of a task that the new config removes is fenced.
    let mut zombie = zombie(format!("{name}-{name}-2"), name).await;
    a.replace_if(name, created.revision, cluster.config(2)).await.unwrap();
    assert_eq!(b.connector(name).await.unwrap().config, cluster.config(2));
    cluster.shows(&b, "Running: a Running, b Running").await;
    assert!(zombie.commit().await.is_err());

    a.set_target_state(name, TargetState::Paused).await.unwrap();
    cluster.shows(&b, "Paused: a Paused, b Paused").await;
    a.set_target_state(name, TargetState::Started).await.unwrap();

    // The leader leaves, and its task does not wait for the rebalance delay.
    a.shutdown().await;
    cluster.shows(&b, "Running: b Running, b Running").await;
    cluster.has_records(2).await;
    b.set_target_state(name, TargetState::Stopped).await.unwrap();
    b.reset_offsets(name).await.unwrap();
    assert_eq!(b.offsets(name).await.unwrap(), []);
    b.delete(name).await.unwrap();
    assert_eq!(b.connectors().await.unwrap(), []);
    let has_no_statuses =
        || b.shared.read(|it| it.statuses.obsolete(&it.configs, &it.plan).is_empty());
    eventually(async || has_no_statuses().then_some(())).await;
    b.shutdown().await;
    assert_eq!(cluster.probe.lock().overlaps, []);
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_shutdown_waits_for_the_write_in_flight() {
    let cluster = Cluster::new("shutdown").await;
    let a = cluster.join("a").await;
    let write = a.shared.writer.pause().await;
    let mut shutdown = std::pin::pin!(a.shutdown());
    tokio::select! {
        biased;
        () = sleep(Duration::from_millis(300)) => drop(write),
        () = &mut shutdown => panic!("the shutdown did not wait"),
    }
    shutdown.await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn unsuitable_config_topics_are_rejected_and_left_unchanged() {
    let client = client();
    let error = async |cluster: &Cluster| cluster.start("a").await.err().unwrap().to_string();
    let configs = |cluster: &Cluster| format!("{}-configs", cluster.name);

    let cluster = Cluster::new("retention").await;
    create_if_missing(&client, &topic(&configs(&cluster), 1)).await.unwrap();
    assert!(error(&cluster).await.contains("cleanup.policy=delete"));

    let cluster = Cluster::new("unlimited").await;
    let mut unlimited = topic(&configs(&cluster), 1);
    unlimited.configs.push(("retention.ms".to_owned(), "-1".to_owned()));
    create_if_missing(&client, &unlimited).await.unwrap();
    assert!(error(&cluster).await.contains("a restore from the object store would lack"));

    let cluster = Cluster::new("partitions").await;
    ensure_compacted(&client, &topic(&configs(&cluster), 2)).await.unwrap();
    assert!(error(&cluster).await.contains("has 2 partitions"));

    let cluster = Cluster::new("jvm").await;
    ensure_compacted(&client, &topic(&configs(&cluster), 1)).await.unwrap();
    let record = KafkaRecord {
        key: Some("connector-orders".into()),
        value: Some(r#"{"properties":{}}"#.into()),
        headers: Vec::new(),
        timestamp_ms: SystemClock.wall_ms(),
    };
    let producer = Producer::new(client.clone(), ProducerConfig::default());
    producer.send(&configs(&cluster), None, record).await.unwrap().delivered().await.unwrap();
    assert!(error(&cluster).await.contains("offset 0 was not written by ottla-connect"));
    let mut log = TopicLog::open(&client, &configs(&cluster)).await.unwrap();
    assert!(log.end_offsets().await.unwrap().into_values().eq([1]));
}

mod long {
    use std::io;

    use ottla_client::Stream;
    use tokio::sync::watch;

    use super::*;

    #[tokio::test]
    #[ignore = "needs a cluster"]
    async fn the_leader_follows_the_task_configs_and_reports_their_failures() {
        let cluster = Cluster::new("configs").await;
        let (name, a) = (&*cluster.name, cluster.join("a").await);
        cluster.probe.lock().task_configs_error = Some(Error::retriable("database is down"));
        assert!(a.put(name, cluster.config(2)).await.unwrap().1);
        let info = cluster.shows(&a, "Failed:").await;
        assert!(info.status.trace.unwrap().contains("database is down"));
        cluster.probe.lock().task_configs_error = None;
        cluster.shows(&a, "Running: a Running, a Running").await;
        cluster.probe.lock().task_count = Some(1);
        cluster.shows(&a, "Running: a Running").await;

        // A fatal error lasts until a restart, and leaves the tasks running.
        cluster.probe.lock().task_configs_error = Some(Error::fatal("wrong password"));
        cluster.shows(&a, "Failed: a Running").await;
        cluster.probe.lock().task_configs_error = None;
        sleep(Duration::from_millis(500)).await;
        cluster.shows(&a, "Failed: a Running").await;
        a.restart_connector(name, false, false).await.unwrap();
        cluster.shows(&a, "Running: a Running").await;
        a.shutdown().await;
    }

    #[tokio::test]
    #[ignore = "needs a cluster"]
    async fn a_deposed_leaders_transaction_is_aborted_and_a_fenced_leader_recovers() {
        let cluster = Cluster::new("fencing").await;
        let (name, a, b) = (&*cluster.name, cluster.join("a").await, cluster.join("b").await);
        let (id, configs) = (format!("connect-cluster-{name}"), format!("{name}-configs"));
        a.create(name, cluster.config(1), TargetState::Paused).await.unwrap();
        cluster.shows(&a, "Paused:").await;

        let mut deposed = zombie(id.clone(), &configs).await;
        a.put(name, cluster.config(2)).await.unwrap();
        a.set_target_state(name, TargetState::Started).await.unwrap();
        assert!(deposed.commit().await.is_err());
        cluster.shows(&b, "Running: a Running, b Running").await;

        let mut deposed = zombie(id, &configs).await;
        a.shutdown().await;
        cluster.shows(&b, "Running: b Running, b Running").await;
        assert!(deposed.commit().await.is_err());
        b.shutdown().await;
    }

    #[tokio::test]
    #[ignore = "needs a cluster"]
    async fn the_tasks_of_a_crashed_worker_wait_for_its_return_or_for_the_delay() {
        let mut cluster = Cluster::new("crash").await;
        let a = cluster.join("a").await;
        cluster.rebalance_delay = Duration::from_secs(1);
        let b = cluster.join("b").await;
        a.put(&cluster.name, cluster.config(2)).await.unwrap();
        cluster.has_records(2).await;
        drop(b);
        cluster.shows(&a, "Running: a Running, b Unassigned").await;
        let b = cluster.join("b").await;
        cluster.shows(&a, "Running: a Running, b Running").await;

        // The next leader's delay applies.
        drop(a);
        cluster.shows(&b, "Running: b Running, b Running").await;
        cluster.has_records(2).await;
        b.shutdown().await;

        let restarted = cluster.join("c").await;
        cluster.shows(&restarted, "Running: c Running, c Running").await;
        restarted.shutdown().await;
        assert_eq!(cluster.probe.lock().overlaps, []);
    }

    /// Connections to the cluster that carry no bytes while the value is true.
    #[derive(Debug)]
    struct Partitioned(watch::Receiver<bool>);

    impl Connect for Partitioned {
        fn connect<'a>(
            &'a self,
            host: &'a str,
            port: u16,
        ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
            Box::pin(async move {
                let mut remote = TcpConnect.connect(host, port).await?;
                let (local, mut relay) = tokio::io::duplex(1 << 16);
                let mut is_cut = self.0.clone();
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        Ok(()) = async { is_cut.wait_for(|it| *it).await.map(drop) } => {
                            let _ = is_cut.wait_for(|it| !*it).await;
                        }
                        _ = tokio::io::copy_bidirectional(&mut relay, &mut remote) => {}
                    }
                });
                Ok(Box::new(local) as Box<dyn Stream>)
            })
        }
    }

    #[tokio::test]
    #[ignore = "needs a cluster"]
    async fn a_partitioned_leader_stops_its_tasks_and_rejoins_as_a_follower() {
        let mut cluster = Cluster::new("partition").await;
        let is_partitioned = watch::Sender::new(false);
        cluster.connect = Arc::new(Partitioned(is_partitioned.subscribe()));
        let a = cluster.join("a").await;
        cluster.connect = Arc::new(TcpConnect);
        let b = cluster.join("b").await;
        a.put(&cluster.name, cluster.config(2)).await.unwrap();
        cluster.has_records(2).await;
        // The cut must not hold back a status, which would arrive when it ends.
        cluster.shows(&b, "Running: a Running, b Running").await;

        is_partitioned.send_replace(true);
        cluster.shows(&b, "Running: a Unassigned, b Running").await;
        eventually(async || (cluster.probe.lock().running.len() == 1).then_some(())).await;
        assert!(matches!(a.health(), Health::Unhealthy(_)));

        is_partitioned.send_replace(false);
        cluster.shows(&b, "Running: a Running, b Running").await;
        assert_eq!(a.leader_url().as_deref(), Some("http://b.invalid"));
        cluster.has_records(2).await;
        tokio::join!(a.shutdown(), b.shutdown());
        assert_eq!(cluster.probe.lock().overlaps, []);
    }
}
