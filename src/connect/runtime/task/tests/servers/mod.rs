//! Runs tasks against the cluster at `OTTLA_TEST_BOOTSTRAP`.

use ottla_client::{
    ConsumedRecord, Consumer, ConsumerConfig, GroupConfig, Partition, Producer, ProducerConfig,
    Record, Resource,
};
use ottla_service::topic_log::TopicLog;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::support::{self, Probe, State, raw};
use crate::task::*;

mod captures;
mod gaps;
mod pauses;
mod recreated;
mod repairs;
mod reports;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A connector, its worker and its topic, which all have the same unique name.
struct Fixture {
    name: String,
    client: Client,
    probe: Probe,
    runtime: Runtime,
    stored: StoredConfig,
}

impl Fixture {
    /// `@` in `keys` stands for the name.
    fn new(keys: &str) -> Self {
        let bootstrap = [std::env::var("OTTLA_TEST_BOOTSTRAP").expect("OTTLA_TEST_BOOTSTRAP")];
        let probe = Probe::default();
        let name = format!("task{}x", uuid::Uuid::new_v4().simple());
        let mut fixture = Self {
            client: support::client(&bootstrap),
            runtime: support::runtime(&bootstrap, &name, &probe),
            stored: StoredConfig::default(),
            name,
            probe,
        };
        fixture.set(keys);
        fixture
    }

    fn source(keys: &str, values: &str) -> Self {
        let base = "connector.class=ListSource topic=@ topic.creation.default.partitions=1";
        let fixture = Self::new(&format!("{base} {keys}"));
        fixture.append(values);
        fixture
    }

    async fn sink(keys: &str, values: &str) -> Self {
        let base = "connector.class=ListSink topics=@ consumer.override.heartbeat.interval.ms=100";
        let fixture = Self::new(&format!("{base} {keys}"));
        fixture.produce("", 1, values).await;
        fixture
    }

    fn set(&mut self, keys: &str) {
        self.stored.properties.extend(raw(&keys.replace('@', &self.name)));
    }

    fn append(&self, values: &str) {
        self.probe.state.lock().values.extend(values.split_whitespace().map(Into::into));
    }

    fn start(&self, task: u32) -> TaskHandle {
        let id = TaskId { connector: self.name.clone(), task };
        let spec = TaskSpec { id, stored: self.stored.clone(), keys: raw(""), is_paused: false };
        self.runtime.start_task(spec, true, Arc::new(self.probe.clone()), None)
    }

    /// Starts task 0, with the probe as its store.
    fn start_stored(&self) -> TaskHandle {
        let id = TaskId { connector: self.name.clone(), task: 0 };
        let spec = TaskSpec { id, stored: self.stored.clone(), keys: raw(""), is_paused: false };
        let probe = Arc::new(self.probe.clone());
        self.runtime.start_task(spec, true, probe.clone(), Some(probe))
    }

    async fn until(&self, condition: impl Fn(&State) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !condition(&self.probe.state.lock()) {
            assert!(Instant::now() < deadline, "timed out: {:?}", self.probe.state.lock().statuses);
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Starts sink task 0, and waits until it is stalled in `open`.
    async fn start_stalled(&self) -> TaskHandle {
        self.probe.state.lock().stalled = Some(0);
        let task = self.start(0);
        self.until(|state| state.owned.contains_key(&0)).await;
        task
    }

    /// Waits for the state, and returns its trace.
    async fn status(&self, state: RunState) -> String {
        self.until(|it| it.statuses.last().is_some_and(|(last, _)| *last == state)).await;
        self.probe.state.lock().statuses.last().unwrap().1.clone().unwrap_or_default()
    }

    /// Waits until the task has stopped at a gap, accepts the loss, and returns the task's trace.
    async fn accept_gap(&self, task: &TaskHandle) -> String {
        let trace = self.status(RunState::Failed).await;
        assert!(trace.contains("To accept the loss and continue, run: ottla connect"), "{trace}");
        self.probe.state.lock().losses.retain(|_, loss| loss.dismiss());
        task.show_losses();
        trace
    }

    /// Writes the values to the partitions in turn.
    async fn produce(&self, suffix: &str, partitions: i32, values: &str) {
        let name = format!("{}{suffix}", self.name);
        let topic = NewTopic { name, partitions: Some(partitions), ..NewTopic::default() };
        topic_log::create_if_missing(&self.client, &topic).await.unwrap();
        let producer = Producer::new(self.client.clone(), ProducerConfig::default());
        for (index, value) in (0..).zip(values.split_whitespace()) {
            drop(
                producer.send(&topic.name, Some(index % partitions), record(value)).await.unwrap(),
            );
        }
        producer.flush().await;
    }

    async fn records(&self, suffix: &str) -> Vec<ConsumedRecord> {
        let mut log =
            TopicLog::open(&self.client, &format!("{}{suffix}", self.name)).await.unwrap();
        let mut records = Vec::new();
        log.read_to_end(|record| records.push(record)).await.unwrap();
        records
    }

    async fn values(&self, suffix: &str) -> String {
        let text =
            |record: ConsumedRecord| String::from_utf8(record.value.unwrap().into()).unwrap();
        self.records(suffix).await.into_iter().map(text).collect::<Vec<_>>().join(" ")
    }

    fn stored(&self) -> String {
        self.probe.state.lock().stored.join(" ")
    }

    /// The problems about lost data that no user has dismissed.
    fn losses(&self) -> String {
        Vec::from_iter(self.probe.state.lock().losses.values().filter_map(|it| it.text()))
            .join("\n")
    }

    /// The only number in each committed offset.
    async fn offsets(&self) -> Vec<i64> {
        let entries = self.runtime.offsets(&self.name, &self.stored).await.unwrap();
        let number = |entry: OffsetEntry| entry.offset?.values().next()?.as_i64();
        entries.into_iter().map(|entry| number(entry).unwrap()).collect()
    }

    async fn until_committed(&self, offsets: &[i64]) {
        let deadline = Instant::now() + TIMEOUT;
        while self.offsets().await != offsets {
            assert!(Instant::now() < deadline, "timed out: {:?}", self.probe.state.lock().statuses);
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn alter(&self, partition: Json, offset: Json) -> Result<()> {
        let entry = OffsetEntry { partition, offset: offset.as_object().cloned() };
        self.runtime.alter_offsets(&self.name, &self.stored, &[entry]).await
    }

    async fn open_transaction(&self, id: &str, value: &str) -> TransactionalProducer {
        let mut producer = init_producer(self.client.clone(), id.to_owned()).await.unwrap();
        producer.begin().await.unwrap();
        drop(producer.send(&self.name, None, record(value)).await.unwrap());
        producer.flush().await.unwrap();
        producer
    }
}

fn record(value: &str) -> Record {
    let timestamp_ms = support::environment().clock.wall_ms();
    if let Some(marker) = support::marker(value) {
        return marker.to_produced(timestamp_ms);
    }
    let flag = |name: &str| ottla_client::Header { name: name.into(), value: Some("true".into()) };
    if value == "notice" {
        let mut notice = record("end:1");
        notice.headers.push(flag(ottla_data::capture::MERGED_HEADER));
        return notice;
    }
    let headers =
        Vec::from_iter((value == "truncate").then(|| flag(ottla_data::capture::TRUNCATE_HEADER)));
    Record { value: Some(value.to_owned().into()), headers, timestamp_ms, ..Record::default() }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_log_waits_for_open_transactions_and_must_be_compacted() {
    let it = Fixture::new("");
    it.produce("", 1, "a").await;
    let mut open = it.open_transaction(&it.name, "aborted").await;
    it.produce("", 1, "b").await;
    let abort = async {
        sleep(Duration::from_millis(150)).await;
        open.abort().await.unwrap();
    };
    assert_eq!(tokio::join!(it.values(""), abort).0, "a b");
    let topic = NewTopic { name: it.name.clone(), ..NewTopic::default() };
    let error = topic_log::ensure_compacted(&it.client, &topic).await.unwrap_err();
    assert!(
        matches!(&error, Error::Fatal(text) if text.contains("cleanup.policy=delete")),
        "{error}"
    );
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_source_resumes_exactly_after_an_error_a_pause_and_a_stop() {
    for exact in [true, false] {
        let keys = format!("exact={exact} topic.creation.default.retention.ms=7200000");
        let it = Fixture::source(&keys, "a b retry c");
        let task = it.start(0);
        it.until(|state| state.acknowledged == 4).await;
        assert_eq!(it.status(RunState::Running).await, "");
        let trace = Some("lost the connection with [hidden]".to_owned());
        assert!(it.probe.state.lock().statuses.contains(&(RunState::Running, trace)));
        task.set_paused(true);
        it.status(RunState::Paused).await;
        it.append("d");
        assert_eq!(it.values("").await, "a b retry c");
        task.set_paused(false);
        it.until(|state| state.acknowledged == 5).await;
        let metrics = it.runtime.metrics(&it.name).remove(0);
        assert_eq!((metrics.records, metrics.bytes, metrics.errors), (5, 9, 1));
        task.stop(TIMEOUT).await;
        assert_eq!((&*it.values("").await, it.offsets().await), ("a b retry c d", vec![5]));
        assert!(it.probe.state.lock().topics.contains(&it.name));
        let (topic, key) = (Resource::Topic(it.name.clone()), ["retention.ms".to_owned()]);
        let configs = it.client.describe_configs(&topic, Some(&key), false).await.unwrap();
        assert_eq!(configs[0].value.as_deref(), Some("7200000"));
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_fenced_source_restarts_only_if_it_is_current() {
    let it = Fixture::source("", "a");
    let task = it.start(0);
    it.until(|state| state.acknowledged == 1).await;
    it.runtime.fence_tasks(&it.name, &it.stored, 2).await.unwrap();
    it.append("b");
    it.until(|state| state.acknowledged == 2).await;

    it.probe.state.lock().is_superseded = true;
    let mut successor = it.open_transaction(&format!("{0}-{0}-0", it.name), "successor").await;
    it.append("zombie");
    it.until(|_| task.is_finished()).await;
    successor.commit().await.unwrap();
    assert_eq!((&*it.values("").await, it.offsets().await), ("a b successor", vec![2]));
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_source_fails_on_a_bad_record_and_keeps_the_earlier_ones() {
    let large = "x".repeat(2000);
    for (value, expected) in [
        ("bad", "VALUE_CONVERTER failed on a record for"),
        ("panic", "a plugin panicked (a bug near [hidden])"),
        (&large, "raise producer.override.max.request.size"),
    ] {
        let it = Fixture::source("producer.override.max.request.size=1024", "a");
        let _task = it.start(0);
        it.until(|state| state.acknowledged == 1).await;
        it.append(&format!("{value} b"));
        let trace = it.status(RunState::Failed).await;
        assert!(trace.contains(expected) && !trace.contains("hunter2"), "{trace}");
        assert_eq!((&*it.values("").await, it.offsets().await), ("a", vec![1]));
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_record_above_the_topics_limit_fails_the_source() {
    let it = Fixture::source("topic.creation.default.max.message.bytes=1000", &"x".repeat(2000));
    let _task = it.start(0);
    let trace = it.status(RunState::Failed).await;
    assert!(trace.contains("raise the topic's max.message.bytes"), "{trace}");
    assert!(it.offsets().await.is_empty());
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_batch_above_the_topics_limit_is_split() {
    let values: Vec<_> = (0..200).map(|index| format!("{index:0300}")).collect();
    let values = values.join(" ");
    for keys in ["exact=false", "exact=true", "producer.override.compression.type=lz4"] {
        let limit =
            "topic.creation.default.max.message.bytes=400 producer.override.batch.size=9000";
        let it = Fixture::source(&format!("{limit} {keys}"), &values);
        let _task = it.start(0);
        let has_error = |state: &State| state.statuses.iter().any(|(_, trace)| trace.is_some());
        it.until(|state| state.acknowledged == 200 || has_error(state)).await;
        assert_eq!(it.probe.state.lock().statuses, [(RunState::Running, None)]);
        assert_eq!(it.values("").await, values);
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn tolerance_skips_bad_records_but_never_retriable_ones() {
    let keys = "errors.tolerance=all transforms=t transforms.t.type=Drop transforms.t.predicate=p \
                transforms.t.negate=true predicates=p predicates.p.type=Contains predicates.p.text=a";
    let mut it = Fixture::source(keys, "a x bad flaky aa");
    let task = it.start(0);
    let is_error = |trace: &str| !trace.starts_with("Problem: ");
    it.until(|state| state.statuses.iter().any(|it| it.1.as_deref().is_some_and(is_error))).await;
    assert_eq!(it.runtime.metrics(&it.name)[0].skipped, 1);
    task.stop(TIMEOUT).await;
    assert_eq!((&*it.values("").await, it.offsets().await), ("a", vec![3]));

    it.set("errors.retry.timeout=-1 errors.retry.delay.max.ms=10");
    let _task = it.start(0);
    it.until(|state| state.acknowledged == 5).await;
    assert_eq!(it.values("").await, "a flaky aa");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn revocation_fails_a_source_and_aborts_its_transaction() {
    let keys = "transaction.boundary=interval transaction.boundary.interval.ms=600000";
    let it = Fixture::source(keys, "a");
    let _task = it.start(0);
    it.until(|_| it.runtime.metrics(&it.name)[0].records == 1).await;
    let mut log = TopicLog::open(&it.client, &it.name).await.unwrap();
    while log.end_offsets().await.unwrap().values().all(|end| *end == 0) {
        sleep(Duration::from_millis(5)).await;
    }
    it.probe.revocation.notify_one();
    assert_eq!(it.status(RunState::Failed).await, "the owner lost its rights");
    assert_eq!(it.values("").await, "");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_source_continues_from_a_jvm_offset_which_can_be_altered_and_reset() {
    for own_topic in ["", "@.own"] {
        let mut it = Fixture::source(&format!("offsets.storage.topic={own_topic}"), "a b c");
        it.runtime.create_offsets_topic().await.unwrap();
        let key = Some(format!(r#"["{}",{{"b":2,"a":1}}]"#, it.name).into());
        let producer = Producer::new(it.client.clone(), ProducerConfig::default());
        let jvm = Record { key, ..record(r#"{"next":2}"#) };
        let receipt = producer.send(&format!("{}.offsets", it.name), None, jvm).await.unwrap();
        receipt.delivered().await.unwrap();
        let task = it.start(0);
        it.until(|state| state.acknowledged == 3).await;
        task.stop(TIMEOUT).await;
        assert_eq!((&*it.values("").await, it.offsets().await), ("c", vec![3]));

        let partition = json!({"a": 1, "b": 2});
        assert!(matches!(it.alter(partition.clone(), json!({"n": 1})).await, Err(Error::Data(_))));
        it.alter(partition, json!({"next": 1})).await.unwrap();
        assert_eq!(it.offsets().await, [1]);
        it.runtime.reset_offsets(&it.name, &it.stored).await.unwrap();
        assert!(it.offsets().await.is_empty());
        it.set("offsets.storage.topic=");
        assert!(it.offsets().await.is_empty());
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_sink_commits_only_durable_records_and_skips_aborted_ones() {
    let it = Fixture::sink("", "a b").await;
    it.open_transaction(&it.name, "aborted").await.abort().await.unwrap();
    it.produce("", 1, "c").await;
    it.probe.state.lock().durable_limit = Some(1);
    let task = it.start(0);
    it.until(|state| state.stored.len() == 3).await;
    let error = it.runtime.reset_offsets(&it.name, &it.stored).await.unwrap_err();
    assert!(error.to_string().contains("still has members"), "{error}");
    task.stop(TIMEOUT).await;
    assert_eq!((&*it.stored(), it.offsets().await), ("a b c", vec![1]));

    let partition = json!({"kafka_topic": it.name, "kafka_partition": 0});
    let missing = json!({"kafka_topic": it.name, "kafka_partition": 7});
    assert!(matches!(it.alter(missing, Json::Null).await, Err(Error::Data(_))));
    assert!(matches!(it.alter(partition.clone(), json!({})).await, Err(Error::Data(_))));
    it.alter(partition.clone(), Json::Null).await.unwrap();
    assert!(it.offsets().await.is_empty());
    it.alter(partition, json!({"kafka_offset": 2})).await.unwrap();
    assert_eq!(it.offsets().await, [2]);
    for _ in 0..2 {
        it.runtime.reset_offsets(&it.name, &it.stored).await.unwrap();
        assert!(it.offsets().await.is_empty());
    }
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_sink_seeks_and_sends_failed_records_to_the_dead_letter_topic() {
    let keys = "errors.tolerance=all errors.deadletterqueue.topic.name=@.dlq \
                errors.deadletterqueue.context.headers.enable=true";
    let it = Fixture::sink(keys, "old a bad reject b").await;
    it.probe.state.lock().seek = Some(1);
    let task = it.start_stored();
    it.until(|state| state.stored.len() == 2).await;
    task.stop(TIMEOUT).await;
    assert!(it.probe.state.lock().losses.is_empty());
    assert_eq!((&*it.stored(), it.offsets().await), ("a b", vec![5]));
    assert_eq!(it.values(".dlq").await, "bad reject");
    let letters = it.records(".dlq").await;
    let header = |index: usize, name: &str| {
        let name = format!("__connect.errors.{name}");
        letters[index].headers.iter().find(|it| *it.name == name).unwrap().value.clone().unwrap()
    };
    assert_eq!([header(0, "offset"), header(0, "stage")], ["2", "VALUE_CONVERTER"]);
    assert_eq!([header(1, "offset"), header(1, "stage")], ["3", "TASK_PUT"]);
    assert_eq!(header(0, "exception.message"), "not convertible with [hidden]");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_sink_never_commits_past_a_record_that_failed() {
    let fails = async |keys: &str, value: &str, expected: &str| {
        let it = Fixture::sink(keys, &format!("a {value} b")).await;
        let small = NewTopic {
            name: format!("{}.dlq", it.name),
            configs: vec![("max.message.bytes".into(), "100".into())],
            ..NewTopic::default()
        };
        topic_log::create_if_missing(&it.client, &small).await.unwrap();
        let _task = it.start(0);
        let trace = it.status(RunState::Failed).await;
        assert!(trace.contains(expected), "{trace}");
        assert!(it.offsets().await.iter().all(|offset| *offset <= 1));
        assert!(!it.stored().contains('b'));
    };
    let full = "errors.tolerance=all errors.deadletterqueue.topic.name=@.dlq \
                errors.deadletterqueue.context.headers.enable=true";
    tokio::join!(
        fails("", "bad", "VALUE_CONVERTER failed on the record at offset 1"),
        fails("", "reject", "TASK_PUT failed on the record at offset 1"),
        fails(full, "bad", "cannot store a dead letter"),
    );
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn sink_tasks_share_partitions_and_find_new_topics_without_repeats() {
    let keys = "topics= topics.regex=@(-more)? consumer.override.metadata.max.age.ms=100";
    let it = Fixture::sink(keys, "a").await;
    it.produce("-less", 1, "unmatched").await;
    let first = it.start(0);
    it.until(|state| state.stored.len() == 1).await;
    let second = it.start(1);
    it.produce("-more", 2, "b c").await;
    let owns = |state: &State, task| state.owned.get(&task).is_some_and(|it| !it.is_empty());
    it.until(|state| state.stored.len() >= 3 && owns(state, 0) && owns(state, 1)).await;
    first.stop(TIMEOUT).await;
    it.produce("-more", 2, "d e").await;
    it.until(|state| state.stored.len() >= 5).await;
    assert!(it.probe.state.lock().owned[&1].contains(&Partition::new(&*it.name, 0)));
    second.stop(TIMEOUT).await;
    it.probe.state.lock().stored.sort();
    assert_eq!((&*it.stored(), it.offsets().await), ("a b c d e", vec![1, 2, 2]));
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_sink_that_lost_a_partition_while_opening_it_writes_nothing() {
    let keys = "consumer.override.max.poll.interval.ms=1000 \
                consumer.override.heartbeat.interval.ms=40000";
    let mut it = Fixture::sink(keys, "a b").await;
    let _zombie = it.start_stalled().await;
    it.set("consumer.override.heartbeat.interval.ms=100");
    let successor = it.start(1);
    it.until(|state| state.stored.len() == 2).await;
    successor.stop(TIMEOUT).await;
    it.probe.state.lock().stalled = None;
    it.produce("", 1, "c").await;
    it.until(|state| state.stored.len() > 2).await;
    assert_eq!(it.stored(), "a b c");
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_sink_can_check_during_a_write_whether_it_has_lost_its_partition() {
    let it = Fixture::sink("consumer.override.max.poll.interval.ms=1000", "confirm").await;
    it.probe.state.lock().is_put_stalled = true;
    let _zombie = it.start(0);
    it.until(|state| state.stored.len() == 1).await;
    let _successor = it.start(1);
    it.until(|state| state.stored.len() == 2).await;
    it.probe.state.lock().is_put_stalled = false;
    it.until(|state| ["0:false", "1:true"].iter().all(|it| state.stored.contains(&(*it).into())))
        .await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn an_aborted_sink_leaves_its_group() {
    let it = Fixture::sink("consumer.override.session.timeout.ms=300000", "a").await;
    it.start_stalled().await.stop(Duration::ZERO).await;
    let _successor = it.start(1);
    it.until(|state| state.stored == ["a"]).await;
}

#[tokio::test]
#[ignore = "needs a cluster"]
async fn a_consumer_that_is_closed_while_it_joins_does_not_block_the_group() {
    let it = Fixture::sink("", "a").await;
    let _first = it.start(0);
    it.until(|state| state.stored == ["a"]).await;
    let session_timeout = Duration::from_secs(300);
    let group = GroupConfig { session_timeout, ..GroupConfig::new(format!("connect-{}", it.name)) };
    for steps in 1..8 {
        let mut consumer = Consumer::new(it.client.clone(), ConsumerConfig::default());
        consumer.subscribe(&[&it.name], GroupConfig { auto_commit: None, ..group.clone() });
        let mut join = Box::pin(consumer.poll_event(Duration::ZERO));
        for _ in 0..steps {
            if futures::poll!(&mut join).is_ready() {
                break;
            }
            sleep(Duration::from_millis(10)).await;
        }
        drop(join);
        consumer.close().await.unwrap();
    }
    let _second = it.start(1);
    it.probe.state.lock().owned.clear();
    it.until(|state| state.owned.values().any(|owned| !owned.is_empty())).await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "needs a cluster"]
    async fn a_busy_sink_keeps_its_session_during_a_rebalance() {
        let it = Fixture::sink("consumer.override.session.timeout.ms=6000", "a").await;
        let _busy = it.start_stalled().await;
        let _waiting = it.start(1);
        sleep(Duration::from_secs(8)).await;
        assert_eq!(it.stored(), "");
        it.probe.state.lock().stalled = None;
        it.until(|state| state.stored == ["a"]).await;
    }
}
