//! Tests of the task on an in-memory store, and of the config.

mod faults;
mod servers;
mod simulation;

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt, aws::AmazonS3Builder, memory::InMemory};
use ottla_client::Partition;
use ottla_connect_api::*;
use ottla_core::base::{TokioClock, TopicId};

use super::{
    S3Sink,
    client::{self, Credentials},
    commit::Bucket,
    keys,
    settings::Settings,
    task::Task,
};

pub(super) const PREFIX: &str = "_ottla-connect";
/// 2026-03-29T00:59:00Z, a minute before Paris changes to summer time.
const NOW_MS: i64 = 1_774_745_940_000;

pub(super) fn config(keys: &[(&str, &str)]) -> Config {
    let format = format("json.Json");
    let defaults = [("s3.bucket.name", "test"), ("flush.size", "3"), ("format.class", &format)];
    let raw = defaults.iter().chain(keys).map(|&(key, value)| (key.into(), value.into()));
    keys::definition().parse(raw.collect()).unwrap()
}

pub(super) fn format(name: &str) -> String {
    format!("io.confluent.connect.s3.format.{name}Format")
}

pub(super) fn partitioner(name: &str) -> String {
    format!("io.confluent.connect.storage.partitioner.{name}Partitioner")
}

pub(super) fn record(partition: i32, offset: i64, value: Data) -> SinkRecord {
    let record =
        Record { topic: "t".into(), value, timestamp_ms: Some(offset * 1000), ..Record::default() };
    SinkRecord { origin: Origin { partition: Partition::new("t", partition), offset }, record }
}

/// A record with a unique `id`, and a `group` that alternates.
pub(super) fn event(partition: i32, offset: i64) -> SinkRecord {
    static SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
        let fields = ["id", "group"].map(|name| Field::new(name, Schema::new(Type::Int64)));
        Schema::new(Type::Struct(fields.into())).into()
    });
    let values = [i64::from(partition) * 1000 + offset, offset % 3].map(Value::Int64);
    record(partition, offset, Data::new(SCHEMA.clone(), Value::Struct(values.into())))
}

pub(super) fn events(offsets: std::ops::Range<i64>) -> Vec<SinkRecord> {
    offsets.map(|offset| event(0, offset)).collect()
}

pub(super) fn with_field(offset: i64, name: &str, value: Value) -> SinkRecord {
    record(0, offset, Data::schemaless(Value::Map(vec![(name.into(), value)])))
}

pub(super) async fn contents(store: &dyn ObjectStore) -> BTreeMap<String, Bytes> {
    let mut all = BTreeMap::new();
    for meta in store.list(None).try_collect::<Vec<_>>().await.unwrap() {
        let bytes = store.get(&meta.location).await.unwrap().bytes().await.unwrap();
        all.insert(meta.location.into(), bytes);
    }
    all
}

#[derive(Default)]
pub(super) struct Fixture(pub(super) Arc<InMemory>);

impl Fixture {
    fn bucket(&self) -> Bucket {
        Bucket::new(self.0.clone(), PREFIX, "c")
    }

    /// Opens partition 0 of the topic with this ID, and returns where the task starts.
    pub(super) async fn open(&self, keys: &[(&str, &str)], topic_id: u128) -> (Task, Option<i64>) {
        let settings = Settings::new(&config(keys)).unwrap();
        let mut task = Task::new(
            settings,
            self.bucket(),
            TokioClock::starting_at(NOW_MS),
            History::default(),
            Report::default(),
        );
        task.identify_topic("t", TopicId(uuid::Uuid::from_u128(topic_id)));
        let offsets = task.open(&[(Partition::new("t", 0), None)]).await.unwrap();
        (task, offsets.into_values().next())
    }

    /// Each published object as `name:lines`, without `topics/t/`.
    async fn objects(&self) -> Vec<String> {
        let describe = |(name, bytes): (String, Bytes)| {
            let lines = bytes.iter().filter(|byte| **byte == b'\n').count();
            let name = name.strip_prefix("topics/t/").unwrap_or(&name);
            (!name.starts_with(PREFIX)).then(|| format!("{name}:{lines}"))
        };
        contents(&*self.0).await.into_iter().filter_map(describe).collect()
    }
}

/// Writes as the runtime does with `errors.tolerance=all`.
pub(super) async fn put_all(task: &mut Task, records: Vec<SinkRecord>) -> Vec<Rejected> {
    let mut rejected = task.put(records, true).await.unwrap();
    while let Some(rest) = task.take_unwritten() {
        rejected.extend(task.put(rest, true).await.unwrap());
    }
    rejected
}

async fn durable(task: &mut Task, consumed: i64) -> i64 {
    let partition = Partition::new("t", 0);
    task.pre_commit(&[(partition.clone(), consumed)].into()).await.unwrap()[&partition]
}

#[tokio::test]
async fn offsets_follow_commits_and_a_new_owner_fences_the_old_one() {
    let fixture = Fixture::default();
    let (mut old, start) = fixture.open(&[], 1).await;
    assert_eq!(start, None);
    old.put(events(0..4), false).await.unwrap();
    assert!(old.wants_commit());
    assert_eq!(durable(&mut old, 4).await, 3);
    assert!(!old.wants_commit());

    let (mut new, start) = fixture.open(&[("flush.size", "2")], 1).await;
    assert_eq!(start, Some(3));
    assert!(matches!(old.put(events(4..6), false).await, Err(Error::Retriable(_))));
    new.put(events(3..5), false).await.unwrap();
    assert_eq!(durable(&mut new, 9).await, 9);
    let expected = ["partition=0/t+0+0000000000.json:3", "partition=0/t+0+0000000003.json:2"];
    assert_eq!(fixture.objects().await, expected);
}

#[tokio::test]
async fn a_new_topic_and_a_reset_write_new_names_and_keep_the_old_objects() {
    let fixture = Fixture::default();
    fixture.open(&[], 1).await.0.put(events(0..3), false).await.unwrap();
    let (mut task, start) = fixture.open(&[], 2).await;
    assert_eq!(start, Some(0));
    task.put(events(0..3), false).await.unwrap();

    fixture.bucket().alter_offsets(None).await.unwrap();
    let (mut task, start) = fixture.open(&[], 2).await;
    assert_eq!(start, None);
    task.put(events(0..3), false).await.unwrap();
    let names = ["+1", "+2", ""].map(|suffix| format!("partition=0/t+0+0000000000{suffix}.json:3"));
    assert_eq!(fixture.objects().await, names);

    let changes = [(Partition::new("t", 0), Some(1))];
    fixture.bucket().alter_offsets(Some(changes.into())).await.unwrap();
    assert_eq!(fixture.open(&[], 2).await.1, Some(1));
}

#[tokio::test]
async fn objects_of_others_are_neither_overwritten_nor_deleted() {
    let fixture = Fixture::default();
    let names = ["topics/t/partition=0/t+0+0000000000.json", "_ottla-connect/c/t/0/staged-notes"];
    for name in names {
        fixture.0.put(&name.into(), "foreign".into()).await.unwrap();
    }
    let error = fixture.open(&[], 1).await.0.put(events(0..3), true).await.unwrap_err();
    assert!(matches!(&error, Error::Fatal(text) if text.contains("already exists")), "{error}");
    assert_eq!(fixture.open(&[], 1).await.1, None);
    let all = contents(&*fixture.0).await;
    assert!(names.iter().all(|name| all[*name] == "foreign"));
    assert_eq!(all.len(), 3);
}

#[tokio::test]
async fn field_values_and_topic_names_stay_inside_their_directory() {
    let (fixture, class) = (Fixture::default(), partitioner("Field"));
    let keys = [("partitioner.class", &*class), ("partition.field.name", "f"), ("flush.size", "4")];
    let (mut task, _) = fixture.open(&keys, 1).await;
    let mut records = vec![
        with_field(0, "f", "../../x\n%".into()),
        with_field(1, "other", Value::Null),
        with_field(2, "f", "x".repeat(300)[..].into()),
        with_field(3, "f", Value::Float64(1.0)),
        with_field(4, "f", Value::Null),
        with_field(5, "f", "../../x\n%".into()),
        with_field(6, "f", Value::Boolean(true)),
    ];
    records[6].record.topic = "..".into();
    let rejected = task.put(records, true).await.unwrap();
    assert_eq!(Vec::from_iter(rejected.iter().map(|it| it.origin.offset)), [1, 2, 3]);
    // The files are full, but their commit would pass records that have no dead letter yet.
    assert_eq!(fixture.objects().await, [""; 0]);
    let rest = task.take_unwritten().unwrap();
    assert_eq!(put_all(&mut task, rest).await, []);
    let expected = [
        "topics/%2E%2E/f=true/t+0+0000000006.json:1",
        "f=..%2F..%2Fx%0A%25/t+0+0000000000.json:2",
        "f=null/t+0+0000000004.json:1",
    ];
    assert_eq!(fixture.objects().await, expected);

    let records =
        (7..20).map(|offset| with_field(offset, ["f", "g"][offset as usize / 8 % 2], Value::Null));
    assert_eq!(task.put(records.collect(), false).await.unwrap().len(), 1);
    assert_eq!((durable(&mut task, 7).await, fixture.objects().await.len()), (7, 3));

    let mut intruder = event(0, 0);
    intruder.record.topic = PREFIX.into();
    assert!(
        Settings::new(&config(&[("topics.dir", "")])).unwrap().directory(&intruder, 0).is_err()
    );
}

#[test]
fn time_directories_follow_the_zone_the_duration_and_the_pattern() {
    let directory = |class, keys: &[(&str, &str)], record: SinkRecord| {
        let class = partitioner(class);
        let settings = Settings::new(&config(&[&[("partitioner.class", &*class)], keys].concat()));
        let settings = settings.unwrap();
        let timestamp_ms = settings.extractor.timestamp_ms(&record.record, NOW_MS)?;
        Ok::<_, Error>(settings.directory(&record, timestamp_ms)?.replace("topics/t/", ""))
    };
    let paris = [("timezone", "Europe/Paris"), ("timestamp.extractor", "RecordField")];
    let at = |value| directory("Hourly", &paris, with_field(0, "timestamp", value));
    assert_eq!(at(Value::Int64(NOW_MS)).unwrap(), "year=2026/month=03/day=29/hour=01");
    assert_eq!(at("2026-03-29T01:00:00Z".into()).unwrap(), "year=2026/month=03/day=29/hour=03");
    assert_eq!(at("1969-12-30".into()).unwrap(), "year=1969/month=12/day=30/hour=01");
    assert!(at(Value::Int64(i64::MAX)).is_err() && at("soon".into()).is_err());

    let by_record = [("timestamp.extractor", "Record")];
    assert_eq!(directory("Daily", &by_record, event(0, 0)).unwrap(), "year=1970/month=01/day=01");
    let custom = [
        ("path.format", "yy-MMM-E/'o''clock'=H.mm/xxxx'w'ww/"),
        ("partition.duration.ms", "600000"),
    ];
    let expected = "26-Mar-Sun/o'clock=0.50/2026w13";
    assert_eq!(directory("TimeBased", &custom, event(0, 0)).unwrap(), expected);
}

#[tokio::test(start_paused = true)]
async fn files_rotate_by_record_time_and_by_schedule() {
    let fixture = Fixture::default();
    let keys = [
        ("flush.size", "99"),
        ("timestamp.extractor", "Record"),
        ("rotate.interval.ms", "2000"),
        ("rotate.schedule.interval.ms", "600000"),
    ];
    let (mut task, _) = fixture.open(&keys, 1).await;
    task.put(events(0..5), false).await.unwrap();
    for (wait_ms, expected) in [(59_999, 4), (1, 5)] {
        tokio::time::advance(Duration::from_millis(wait_ms)).await;
        task.put(Vec::new(), false).await.unwrap();
        assert_eq!(durable(&mut task, 5).await, expected);
    }
    assert_eq!(fixture.objects().await.len(), 3);
}

#[tokio::test]
async fn a_schema_change_rotates_unless_the_record_can_be_converted() {
    let versioned = |offset, version: i32| {
        let field = |name| Field::new(name, Schema::new(Type::Int64).with_optional(true));
        let fields: Vec<_> = ["a", "b"].into_iter().take(version as usize).map(field).collect();
        let value = Value::Struct(vec![Value::Int64(offset); fields.len()]);
        record(0, offset, Data::new(Schema::new(Type::Struct(fields)).with_version(version), value))
    };
    let cases = [
        ("NONE", r#"{"a":0} |{"a":1,"b":1} |{"a":2} "#),
        ("BACKWARD", r#"{"a":0} |{"a":1,"b":1} {"a":2,"b":null} {"a":3,"b":3} "#),
        ("FORWARD", r#"{"a":0} {"a":1} {"a":2} "#),
    ];
    for (mode, expected) in cases {
        let fixture = Fixture::default();
        let (mut task, _) = fixture.open(&[("schema.compatibility", mode)], 1).await;
        let records = (0..4).map(|offset| versioned(offset, 1 + offset as i32 % 2));
        task.put(records.collect(), false).await.unwrap();
        let objects = contents(&*fixture.0).await.split_off("topics");
        let texts = objects.values().map(|all| String::from_utf8_lossy(all).replace('\n', " "));
        assert_eq!(Vec::from_iter(texts).join("|"), expected, "{mode}");
    }
}

#[tokio::test]
async fn a_record_that_a_newer_schema_cannot_hold_starts_a_new_file() {
    let number = || Schema::new(Type::Int64);
    let data = |version, field, value| {
        let schema = Schema::new(Type::Struct(vec![field])).with_version(version);
        Data::new(schema, Value::Struct(vec![value]))
    };
    let newer = data(2, Field::new("a", number().with_default(Value::Int64(7))), Value::Int64(0));
    for (name, value, expected) in
        [("a", Value::Null, r#"{"a":null}"#), ("b", Value::Int64(1), r#"{"b":1}"#)]
    {
        let fixture = Fixture::default();
        let (mut task, _) = fixture.open(&[("schema.compatibility", "BACKWARD")], 1).await;
        let older = data(1, Field::new(name, number().with_optional(true)), value);
        let values = [newer.clone(), older, newer.clone()];
        task.put((0..).zip(values).map(|(at, it)| record(0, at, it)).collect(), false)
            .await
            .unwrap();
        let objects = contents(&*fixture.0).await.split_off("topics");
        let texts = objects.values().map(|all| String::from_utf8_lossy(all).trim().to_owned());
        assert_eq!(Vec::from_iter(texts), [r#"{"a":0}"#, expected]);
    }
}

#[test]
fn a_timestamp_field_has_the_unit_of_its_schema() {
    let extractor = super::partitioner::Extractor::Field("at".into());
    for (name, number) in
        [("Timestamp", -2), ("MicroTimestamp", -1001), ("NanoTimestamp", -1_000_001)]
    {
        let field = Field::new(
            "at",
            Schema::new(Type::Int64).with_name(format!("io.debezium.time.{name}")),
        );
        let data = Data::new(
            Schema::new(Type::Struct(vec![field])),
            Value::Struct(vec![Value::Int64(number)]),
        );
        assert_eq!(extractor.timestamp_ms(&record(0, 0, data).record, 0), Ok(-2), "{name}");
    }
}

#[tokio::test]
async fn memory_is_bounded_over_all_open_files() {
    let (fixture, class) = (Fixture::default(), partitioner("Field"));
    let keys = [
        ("partitioner.class", &*class),
        ("partition.field.name", "id"),
        ("flush.size", "99999"),
        ("ottla.buffer.bytes", "1048576"),
    ];
    let (mut task, _) = fixture.open(&keys, 1).await;
    task.open(&[(Partition::new("t", 1), None)]).await.unwrap();
    for offset in 0..200 {
        task.put(vec![event(0, offset), event(1, offset)], false).await.unwrap();
        assert!(task.memory() <= 1 << 20);
    }
    assert!(fixture.objects().await.len() > 100);
    task.close(&[0, 1].map(|index| Partition::new("t", index))).await.unwrap();
    assert_eq!(task.memory(), 0);
}

#[tokio::test]
async fn a_null_value_fails_the_task_or_is_counted() {
    let (mut task, _) = Fixture::default().open(&[], 1).await;
    let error = task.put(vec![record(0, 0, Data::default())], true).await.unwrap_err();
    assert!(matches!(error, Error::Fatal(text) if text.contains("behavior.on.null.values")));

    let (mut task, _) = Fixture::default().open(&[("behavior.on.null.values", "ignore")], 1).await;
    task.put(vec![record(0, 0, Data::default()), event(0, 1)], false).await.unwrap();
    assert_eq!(task.report.skipped(), [("null_value", 1)].into());
}

#[test]
fn invalid_settings_name_their_key() {
    let (field, time) = (partitioner("Field"), partitioner("TimeBased"));
    let timed = |pattern| {
        vec![
            ("partitioner.class", &*time),
            ("partition.duration.ms", "1"),
            ("path.format", pattern),
        ]
    };
    let (write, with_keys) = ((keys::ON_NULL, "write"), (keys::STORE_KEYS, "true"));
    let (bytes, extension) = (format("bytearray.ByteArray"), "format.bytearray.extension");
    let cases = [
        (vec![write], "store.kafka.keys"),
        (vec![write, with_keys, (keys::TOMBSTONES, "../a")], "tombstone.encoded.partition"),
        (vec![write, with_keys, (keys::TOMBSTONES, "/")], "tombstone.encoded.partition"),
        (vec![with_keys, ("format.class", &*bytes), (extension, ".keys.avro")], extension),
        (vec![("topics.dir", "a/../b")], "topics.dir"),
        (vec![("topics.dir", "_ottla-connect/a")], "ottla.commit.prefix"),
        (vec![("timezone", "Mars")], "timezone"),
        (vec![("partitioner.class", &*field)], "partition.field.name"),
        (timed("../YYYY"), "path.format"),
        (timed("year=YYYY"), "path.format"),
        ([timed("MMM"), vec![("locale", "fr-FR")]].concat(), "locale"),
    ];
    for (keys, expected) in cases {
        assert_eq!(Settings::new(&config(&keys)).err().unwrap().key, expected);
    }
    let mut raw = config(&[("s3.wan.mode", "true")]).raw().clone();
    let invalid = [("s3.region", "a/b"), ("s3.acl.canned", "public-read")];
    raw.extend(invalid.map(|(key, value)| (key.into(), value.into())));
    let Validation { errors, warnings } = S3Sink.definition().validate(&raw);
    assert_eq!(Vec::from_iter(errors.iter().map(|it| &it.key)), ["s3.region", "s3.acl.canned"]);
    assert_eq!(warnings.len(), 1);
}

/// Inspects only the decisions: no client is created, so nothing looks for credentials.
#[test]
fn the_workers_credentials_and_hosts_need_the_operators_consent() {
    let (closed, open) =
        (Sandbox::default(), Sandbox { cloud_credentials: true, ..Sandbox::default() });
    assert_eq!(Credentials::choose(&config(&[]), &closed).unwrap_err().key, keys::ACCESS_KEY);
    assert_eq!(Credentials::choose(&config(&[]), &open), Ok(Credentials::Worker));
    let half = config(&[(keys::ACCESS_KEY, "id")]);
    assert_eq!(Credentials::choose(&half, &open).unwrap_err().key, keys::SECRET_KEY);

    let sandbox = Sandbox { hosts: Some(vec!["*.localhost:1".into()]), ..Sandbox::default() };
    let endpoint = |url, is_path_style| {
        let keys = [("store.url", url), ("s3.path.style.access.enabled", is_path_style)];
        client::endpoint(&config(&keys), &sandbox).ok().map(String::from)
    };
    assert_eq!(endpoint("http://localhost:1", "false").unwrap(), "http://test.localhost:1/");
    assert_eq!(endpoint("http://localhost:1", "true"), None);
    assert_eq!(endpoint("http://user:password@a.localhost:1", "true"), None);
}

#[test]
fn encryption_keys_select_the_algorithm() {
    let algorithm = |keys: &[(&str, &str)]| {
        let builder = client::encrypt(AmazonS3Builder::new(), &config(keys)).ok()?;
        Some(builder.get_config_value(&"aws_server_side_encryption".parse().unwrap()))
    };
    let (kms, key) = (("s3.sse.kms.key.id", "k"), "A".repeat(43) + "=");
    assert_eq!(algorithm(&[]), Some(None));
    assert_eq!(algorithm(&[("s3.ssea.name", "aes256")]), Some(Some("AES256".into())));
    assert_eq!(algorithm(&[("s3.ssea.name", "aws:kms"), kms]), Some(Some("aws:kms".into())));
    assert_eq!(algorithm(&[("s3.sse.customer.key", &key)]), Some(Some("sse-c".into())));
    assert_eq!(algorithm(&[kms]), None);
}

#[tokio::test]
async fn a_store_without_conditional_puts_is_rejected_and_its_errors_are_not_quoted() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let denied = "<Error><Code>AccessDenied</Code><Request>the-token</Request></Error>";
    let list = async move |uri: axum::http::Uri| match uri.to_string().contains("probe") {
        true => (axum::http::StatusCode::OK, "<ListBucketResult></ListBucketResult>"),
        false => (axum::http::StatusCode::FORBIDDEN, denied),
    };
    let methods = axum::routing::put(async |_: Bytes| [("etag", "\"1\"")]).get(list);
    let server =
        tokio::spawn(async { axum::serve(listener, axum::Router::new().fallback(methods)).await });

    let config = config(&[("store.url", &url), (keys::ACCESS_KEY, "a"), (keys::SECRET_KEY, "b")]);
    let environment = Environment { sandbox: Arc::default(), clock: TokioClock::starting_at(0) };
    let Problem { message, .. } = S3Sink.validate(&config, &environment).await.errors.remove(0);
    assert!(message.contains("403 (AccessDenied)") && !message.contains("the-token"), "{message}");
    let id = TaskId { connector: "c".into(), task: 0 };
    let error = S3Sink
        .start(TaskContext::unstored(id, config, environment), History::default())
        .await
        .err()
        .unwrap();
    assert!(matches!(error, Error::Fatal(text) if text.contains("If-None-Match")));
    server.abort();
}

#[tokio::test]
async fn a_key_without_effect_is_a_warning() {
    let parquet = format!("format.class={}", format("parquet.Parquet"));
    let hourly = format!("partitioner.class={}", partitioner("Hourly"));
    for (keys, expected) in [
        ("s3.compression.type=gzip s3.compression.level=1 json.decimal.format=NUMERIC", ""),
        ("s3.compression.level=1", "s3.compression.level"),
        ("parquet.codec=gzip avro.codec=snappy", "parquet.codec avro.codec"),
        ("store.kafka.keys=true avro.codec=snappy s3.compression.type=gzip", ""),
        (&format!("store.kafka.headers=true headers.{parquet} parquet.codec=gzip"), ""),
        (&format!("keys.{parquet} parquet.codec=gzip"), "keys.format.class parquet.codec"),
        ("tombstone.encoded.partition=deleted", "tombstone.encoded.partition"),
        ("format.bytearray.extension=.txt", "format.bytearray.extension"),
        (&format!("{parquet} parquet.codec=gzip s3.compression.type=gzip"), "s3.compression.type"),
        ("partition.field.name=a path.format=YYYY", "partition.field.name path.format"),
        ("timezone=UTC timestamp.extractor=Record", "timezone timestamp.extractor"),
        ("timezone=UTC rotate.schedule.interval.ms=9", ""),
        ("timestamp.extractor=RecordField timestamp.field=a rotate.interval.ms=9", ""),
        (&format!("{hourly} locale=en timezone=UTC timestamp.extractor=Record"), ""),
        (&format!("{hourly} path.format=YYYY timestamp.field=a"), "path.format timestamp.field"),
    ] {
        let pairs: Vec<_> = keys.split(' ').filter_map(|pair| pair.split_once('=')).collect();
        let environment =
            Environment { sandbox: Arc::default(), clock: TokioClock::starting_at(0) };
        // Without credentials, validation sends no request.
        let found = S3Sink.validate(&config(&pairs), &environment).await;
        let names: Vec<_> = found.warnings.iter().map(|it| &*it.key).collect();
        assert_eq!(names.join(" "), expected, "{keys}");
    }
}
