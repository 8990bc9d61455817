//! Tests of the connector on a directory warehouse. Other readers check the files in the suites.

mod dropped;
mod exact;
mod mirror;

use std::{collections::BTreeMap, fs, path::PathBuf, sync::Arc, time::Duration};

use ottla_client::Partition;
use ottla_connect_api::*;
use ottla_core::base::{SystemClock, TopicId};
use ottla_data::converter::{avro, json};
use parquet::file::{reader::FileReader as _, serialized_reader::SerializedFileReader};

use super::{
    IcebergSink,
    destination::check_growth,
    envelope::{Input, Typed},
    evolve::{self, Names, Rules},
    keys,
    layout::{Layout, Row},
    task::Task,
    values,
};
use crate::{
    catalog::TableName,
    rows::{Encoder, Format, WriteOptions},
    spec::{self, Literal, PartitionSpec, Type as Kind},
};

const TOPIC_ID: TopicId = TopicId(uuid::Uuid::from_u128(1));

fn data(text: &str) -> Data {
    Data::schemaless(json::parse(text.as_bytes()).unwrap())
}

fn input(value: Data) -> Input<'static> {
    Input { value, ..Input::default() }
}

fn partition() -> Partition {
    Partition::new("t", 0)
}

fn records(first: i64, values: &[&str]) -> Vec<SinkRecord> {
    let record = |(offset, text): (i64, &&str)| SinkRecord {
        origin: Origin { partition: partition(), offset },
        record: Record { topic: "t".into(), value: data(text), ..Record::default() },
    };
    (first..).zip(values).map(record).collect()
}

fn describe(fields: &[spec::Field]) -> String {
    let describe_field = |field: &spec::Field| {
        let children: Vec<_> = field.kind.children().into_iter().cloned().collect();
        let kind = if children.is_empty() {
            field.kind.to_string()
        } else {
            format!("<{}>", describe(&children))
        };
        format!("{}:{}{kind}", field.name, if field.required { "!" } else { "" })
    };
    fields.iter().map(describe_field).collect::<Vec<_>>().join(" ")
}

struct Fixture {
    directory: tempfile::TempDir,
    /// The keys of another catalog than the directory.
    catalog: String,
    environment: Environment,
    log: ModelLog,
    /// What the runtime would have stored. Each new task receives it.
    losses: parking_lot::Mutex<Losses>,
    pins: Arc<parking_lot::Mutex<Pins>>,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let sandbox = Sandbox { directories: vec![directory.path().into()], ..Sandbox::default() };
        Self {
            directory,
            catalog: String::new(),
            environment: Environment { sandbox: sandbox.into(), clock: Arc::new(SystemClock) },
            log: ModelLog::new(1000),
            losses: Losses::new().into(),
            pins: Arc::default(),
        }
    }

    /// `keys` has pairs such as `a=b`, separated by `|`. A leading dot stands for `iceberg.tables.`.
    fn raw(&self, keys: &str) -> RawConfig {
        let all = format!(
            "name=c|iceberg.catalog.type=hadoop|iceberg.catalog.warehouse={}|iceberg.tables=db.t|\
             .auto-create-enabled=true|.evolve-schema-enabled=true|\
             .auto-create-props.ottla.upkeep.enabled=false|{}|{keys}",
            self.directory.path().display(),
            self.catalog
        );
        let all = all.replace("|.", "|iceberg.tables.");
        all.split('|')
            .filter_map(|it| it.split_once('='))
            .map(|(k, v)| (k.into(), v.into()))
            .collect()
    }

    fn config(&self, keys: &str) -> Config {
        keys::definition().parse(self.raw(keys)).unwrap()
    }

    /// Returns a task and where it starts, given the group's offset.
    async fn open(&self, keys: &str, committed: Option<i64>) -> (Task, Option<i64>) {
        self.open_with(keys, committed, self.log.history()).await
    }

    async fn open_with(
        &self,
        keys: &str,
        committed: Option<i64>,
        history: History,
    ) -> (Task, Option<i64>) {
        let mut task = self.task(keys, history);
        let start = task.open(&[(partition(), committed)]).await.unwrap().into_values().next();
        (task, start)
    }

    fn task(&self, keys: &str, history: History) -> Task {
        let (settings, catalog) = super::open(&self.config(keys), &self.environment).unwrap();
        let report = Report::default();
        report.offer_losses(&self.losses.lock());
        let mut task = Task::new("c".into(), settings, catalog, history, report, self.pins.clone());
        task.identify_topic("t", TOPIC_ID);
        task
    }

    /// Stores a task's problems, and returns all that are open.
    fn store_problems(&self, task: &Task) -> Vec<String> {
        let losses = &mut *self.losses.lock();
        task.report.take_loss_changes().apply(losses, 0, 0);
        task.report.offer_losses(losses);
        losses.values().filter_map(Loss::text).collect()
    }

    fn dismiss_problems(&self) {
        self.losses.lock().retain(|_, loss| loss.dismiss());
    }

    async fn metadata(&self, table: &str) -> Option<Arc<spec::TableMetadata>> {
        let (_, catalog) = super::open(&self.config(""), &self.environment).unwrap();
        catalog.load_table(&TableName::parse(table).unwrap()).await.unwrap().map(|it| it.metadata)
    }

    /// The rows of every uploaded file of a table, sorted.
    fn rows(&self, table: &str) -> Vec<String> {
        let mut rows = Vec::new();
        let mut paths: Vec<PathBuf> = vec![self.directory.path().join(table.replace('.', "/"))];
        while let Some(path) = paths.pop() {
            if path.extension().is_some_and(|it| it == "parquet") {
                rows.extend(read(fs::read(path).unwrap()));
            } else if let Ok(entries) = fs::read_dir(path) {
                paths.extend(entries.map(|it| it.unwrap().path()));
            }
        }
        rows.sort();
        rows
    }
}

fn read(file: Vec<u8>) -> Vec<String> {
    let reader = SerializedFileReader::new(bytes::Bytes::from(file)).unwrap();
    reader
        .get_row_iter(None)
        .unwrap()
        .map(|row| row.unwrap().to_string().replace('"', "'"))
        .collect()
}

async fn durable(task: &mut Task, consumed: i64) -> Result<i64> {
    Ok(task.pre_commit(&[(partition(), consumed)].into()).await?[&partition()])
}

async fn commit(task: &mut Task, consumed: i64) -> Result<i64> {
    task.expect_last_commit();
    durable(task, consumed).await
}

#[test]
fn a_schema_grows_without_changing_an_id() {
    let record = |fields: Vec<(&str, Schema)>| {
        let values = vec![Value::Null; fields.len()];
        let fields = fields.into_iter().map(|(name, schema)| Field::new(name, schema)).collect();
        input(Data::new(Schema::new(Type::Struct(fields)), Value::Struct(values)))
    };
    let (of, names) = (Schema::new, Names::default());
    let list = |kind| of(Type::Array(of(kind).into()));
    let first =
        vec![("a", of(Type::Int16)), ("b", list(Type::Float32)), ("gone", logical::decimal(2))];
    let mut schema = evolve::create(&record(first), &names);
    schema.assign_ids(0);
    assert_eq!(describe(&schema.fields), "a:!int b:!<element:!float> gone:!decimal(38, 2)");
    let second = vec![("new", logical::date()), ("b", list(Type::Float64)), ("a", of(Type::Int64))];
    let extended = evolve::extend(&schema, &record(second), &names);
    assert_eq!(
        describe(&extended.fields),
        "a:!long b:!<element:!double> gone:decimal(38, 2) new:date"
    );
    let ids = |schema: &spec::Schema| schema.fields.iter().map(|it| it.id).collect::<Vec<_>>();
    assert_eq!(ids(&extended), [ids(&schema), vec![0]].concat());

    let inferred = r#"{"n": null, "e": [], "l": [null, {"x": 1}, {"x": 1.5, "y": true}]}"#;
    let inferred = evolve::create(&input(data(inferred)), &names);
    assert_eq!(describe(&inferred.fields), "e:<element:string> l:<element:<x:double y:boolean>>");
}

#[test]
fn a_file_has_nested_values_field_ids_and_statistics() {
    let texts = [
        r#"{"id": 3, "s": {"name": "abcdefghijklmnopqrstuvwxyz"}, "l": [[1, null], [], null], "f": 1.5}"#,
        r#"{"f": "NaN", "l": [], "s": {}, "id": -2}"#,
        r#"{"id": 7}"#,
    ];
    let mut schema = evolve::create(&input(data(texts[0])), &Names::default());
    schema.assign_ids(0);
    let [id, name, float] = ["id", "s.name", "f"].map(|path| schema.find(path).unwrap().id);
    let layout = Layout::new(schema.clone(), PartitionSpec::default(), Names::default()).unwrap();
    let format =
        Format::new(schema, PartitionSpec::default(), WriteOptions::new(RawConfig::new()).unwrap())
            .unwrap();
    let (mut encoder, mut row) = (Encoder::new(&format, &[]).unwrap(), Row::default());
    for text in texts {
        layout.split(&input(data(text)), &mut row).unwrap();
        encoder.write(&format, std::slice::from_ref(&row.cells)).unwrap();
    }
    let (file, bytes) = (encoder.finish(&format).unwrap(), encoder.take_output());
    let expected = [
        "{id: 3, s: {name: 'abcdefghijklmnopqrstuvwxyz'}, l: [[1, null], [], null], f: 1.5}",
        "{id: -2, s: {name: null}, l: [], f: NaN}",
        "{id: 7, s: null, l: null, f: null}",
    ];
    assert_eq!(read(bytes.clone()), expected);
    let reader = SerializedFileReader::new(bytes::Bytes::from(bytes)).unwrap();
    let column = reader.metadata().file_metadata().schema_descr().column(1);
    assert_eq!(column.self_type().get_basic_info().id(), name);
    assert_eq!((file.record_count, file.split_offsets.len(), file.split_offsets[0]), (3, 3, 4));
    assert_eq!((file.null_counts[&name], file.nan_counts[&float]), (2, 1));
    let bounds = |id| (&file.lower_bounds[&id][..], &file.upper_bounds[&id][..]);
    assert_eq!(bounds(id), (&(-2_i64).to_le_bytes()[..], &7_i64.to_le_bytes()[..]));
    assert_eq!(bounds(name), (&b"abcdefghijklmnop"[..], &b"abcdefghijklmnoq"[..]));
    assert_eq!(bounds(float), (&1.5_f64.to_le_bytes()[..], &1.5_f64.to_le_bytes()[..]));
    assert_eq!(file.lower_bounds.len(), 3);
}

#[tokio::test]
async fn offsets_follow_commits_and_a_new_owner_fences_the_old_one() {
    let it = Fixture::new();
    let (mut old, start) = it.open("", None).await;
    assert_eq!(start, None);
    old.put(records(0, &["null", r#"{"a": 1}"#, r#"{"a": 2}"#]), false).await.unwrap();
    assert_eq!((old.wants_commit(), durable(&mut old, 3).await), (false, Ok(1)));
    assert_eq!(commit(&mut old, 4).await, Ok(4));
    let report = &old.report;
    assert_eq!((report.commits().unwrap().rows, report.skipped()["tombstone"]), (2, 1));

    old.put(records(4, &[r#"{"a": 3}"#]), false).await.unwrap();
    assert_eq!(it.open("", Some(1)).await.1, Some(4));
    assert!(matches!(commit(&mut old, 5).await, Err(Error::Retriable(_))));
    assert_eq!(it.open("", Some(9)).await.1, Some(9));

    let (config, topics) = (it.config(""), BTreeMap::from([("t".to_owned(), TOPIC_ID)]));
    for (changes, start) in [(Some([(partition(), Some(2))].into()), Some(2)), (None, None)] {
        let altered =
            IcebergSink.alter_offsets(topics.clone(), "c", &config, &it.environment, changes);
        altered.await.unwrap();
        assert_eq!(it.open("", None).await.1, start);
    }
}

#[tokio::test]
async fn a_record_that_does_not_fit_changes_no_table() {
    let it = Fixture::new();
    let (mut task, _) = it.open("", None).await;
    let values = ["1", "{}", r#"{"a": 1}"#, r#"{"b": 1, "a": 1.5}"#, r#"{"c": "x"}"#];
    let rejected = task.put(records(0, &values), true).await.unwrap();
    assert_eq!(Vec::from_iter(rejected.iter().map(|it| it.origin.offset)), [0, 1, 3]);
    assert!(
        rejected[2].error.to_string().starts_with("table 'db.t': the column 'a' has the type long")
    );
    assert_eq!(describe(&it.metadata("db.t").await.unwrap().schema().fields), "a:long c:string");

    let values = [r#"{"a": 5}"#, r#"{"a": []}"#, r#"{"a": 7}"#];
    assert_eq!(task.put(records(5, &values), false).await.unwrap().len(), 1);
    assert_eq!(commit(&mut task, 5).await, Ok(6));
    assert_eq!(it.rows("db.t"), ["{a: 1}", "{a: 5, c: null}", "{a: null, c: 'x'}"]);

    for (keys, count) in
        [("", 1), ("ottla.unknown.fields=drop", 0), ("ottla.lossy.modes=drop_fields", 0)]
    {
        let (mut task, _) = it.open(&format!(".evolve-schema-enabled=false|{keys}"), None).await;
        assert_eq!(task.put(records(6, &[r#"{"z": 1}"#]), true).await.unwrap().len(), count);
    }
}

#[tokio::test]
async fn a_field_whose_name_is_taken_is_rejected() {
    let it = Fixture::new();
    let (mut task, _) = it.open(".default-partition-by=bucket(id, 2)", None).await;
    let values = [
        r#"{"id": 0, "a": {"b": 1}, "a.b": 2}"#,
        r#"{"id": 1, "a": {"b": 1}, "l": [1], "x.y": 1}"#,
        r#"{"a.b": 2}"#,
        r#"{"l.element": 2}"#,
        r#"{"x": {"y": 2}}"#,
        r#"{"id_bucket": 2}"#,
        r#"{"a.c": 2}"#,
        r#"{"ID": 2}"#,
        r#"{"a": {"B": 2}}"#,
        r#"{"n": 1, "N": 2}"#,
    ];
    let rejected = task.put(records(0, &values), true).await.unwrap();
    assert_eq!(
        Vec::from_iter(rejected.iter().map(|it| it.origin.offset)),
        [0, 2, 3, 4, 5, 7, 8, 9]
    );
    assert!(rejected[5].error.to_string().contains("schema-case-insensitive"));
}

#[tokio::test]
async fn pending_rows_are_read_again_if_their_column_is_replaced() {
    let changes: [(fn(&mut spec::Field), _); 4] = [
        (|field| field.required = true, None),
        (|field| field.name = "renamed".into(), Some(1)),
        (|field| *field = spec::Field::new(0, "s", false, Kind::String), None),
        (
            |field| field.kind = Kind::Struct(vec![spec::Field::new(0, "z", false, Kind::Double)]),
            None,
        ),
    ];
    for (change, offset) in changes {
        let it = Fixture::new();
        let (mut task, _) = it.open("", None).await;
        task.put(records(0, &[r#"{"a": 1, "s": {"z": 2}}"#]), false).await.unwrap();
        let (_, catalog) = super::open(&it.config(""), &it.environment).unwrap();
        let mut table =
            catalog.load_table(&TableName::parse("db.t").unwrap()).await.unwrap().unwrap();
        let mut schema = table.metadata.schema().clone();
        change(&mut schema.fields[1]);
        assert!(table.update_schema(schema).await.unwrap());
        let result = commit(&mut task, 1).await;
        let is_retried = matches!(&result, Err(Error::Retriable(text)) if text.contains("dropped"));
        assert_eq!((is_retried, it.open("", None).await.1), (offset.is_none(), offset));
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_that_resumes_commits_its_backlog_early() {
    let it = Fixture::new();
    let is_due_after = async |task: &mut Task, offset, seconds| {
        task.put(records(offset, &[r#"{"a": 1}"#]), false).await.unwrap();
        tokio::time::advance(Duration::from_secs(seconds)).await;
        let is_due = durable(task, offset + 1).await.unwrap() > offset;
        commit(task, offset + 1).await.unwrap();
        is_due
    };
    assert!(!is_due_after(&mut it.open("", None).await.0, 0, 3).await);
    let (mut task, _) = it.open("", Some(1)).await;
    for (offset, seconds, is_due) in [(1, 1, false), (2, 3, true), (3, 30, true), (4, 30, false)] {
        assert_eq!(is_due_after(&mut task, offset, seconds).await, is_due, "{offset}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_interval_counts_from_the_last_commit() {
    let it = Fixture::new();
    let (mut task, _) = it.open("iceberg.control.commit.interval-ms=60000", None).await;
    for (offset, (idle, wait)) in (0..).zip([(0, 60), (100, 3), (12, 48), (59, 3)]) {
        tokio::time::advance(Duration::from_secs(idle)).await;
        task.put(records(offset, &[r#"{"a": 1}"#]), false).await.unwrap();
        tokio::time::advance(Duration::from_secs(wait - 1)).await;
        assert!(!task.wants_commit(), "{idle}");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(durable(&mut task, offset + 1).await, Ok(offset + 1), "{idle}");
    }
}

#[tokio::test]
async fn a_routed_table_stores_the_records_of_a_rewritten_log() {
    let it = Fixture::new();
    let run = async |value: &str, committed| {
        let (keys, history) =
            ("iceberg.tables=|.dynamic-enabled=true|.route-field=to", it.log.history());
        let (mut task, _) = it.open_with(keys, committed, history.clone()).await;
        it.log.read(&history, &partition(), 0..3).await.unwrap();
        task.put(records(0, &[value; 3]), false).await.unwrap();
        assert_eq!(commit(&mut task, 3).await, Ok(3));
    };
    run(r#"{"to": "db.a", "n": 1}"#, None).await;
    it.log.rewrite(2);
    for _ in 0..2 {
        run(r#"{"to": "db.a", "n": 2}"#, Some(0)).await;
    }
    it.log.restore(1);
    let (keys, history) =
        ("iceberg.tables=|.dynamic-enabled=true|.route-field=to", it.log.history());
    let (mut task, _) = it.open_with(keys, Some(0), history).await;
    let error = task.put(records(0, &[r#"{"to": "db.a", "n": 3}"#]), false).await.unwrap_err();
    assert!(error.to_string().contains("does not lead to the sink's offset 3"), "{error}");
    assert_eq!(it.rows("db.a"), [1, 1, 1, 2].map(|n| format!("{{to: 'db.a', n: {n}}}")));
}

#[tokio::test]
async fn a_field_that_becomes_a_union_or_a_string_keeps_its_value_or_is_rejected() {
    let it = Fixture::new();
    let (mut task, _) = it.open("", None).await;
    let members = [("string", Type::String), ("int", Type::Int32)]
        .map(|(name, kind)| Field::new(name, Schema::new(kind).with_optional(true)));
    let union = Schema::new(Type::Struct(members.into())).with_name(avro::UNION);
    let fields = vec![Field::new("s", union.clone()), Field::new("n", union)];
    let values = [vec!["b".into(), Value::Null], vec![Value::Null, Value::Int32(2)]];
    let mut both = records(0, &[r#"{"s": "a", "n": 1}"#, "null"]);
    both[1].record.value = Data::new(
        Schema::new(Type::Struct(fields)),
        Value::Struct(values.map(Value::Struct).into()),
    );
    assert_eq!(task.put(both, false).await, Ok(Vec::new()));
    commit(&mut task, 2).await.unwrap();
    assert_eq!(it.rows("db.t"), ["{s: 'a', n: 1}", "{s: 'b', n: 2}"]);
}

#[tokio::test(start_paused = true)]
async fn an_idle_task_follows_another_writers_schema() {
    let it = Fixture::new();
    let (mut other, _) = it.open("", None).await;
    other.put(records(0, &[r#"{"a": 1}"#]), false).await.unwrap();
    let (mut task, _) =
        it.open(".evolve-schema-enabled=false|ottla.unknown.fields=drop", None).await;
    other.put(records(1, &[r#"{"z": 1}"#]), false).await.unwrap();
    tokio::time::advance(Duration::from_secs(1)).await;
    task.put(records(0, &[r#"{"z": 1}"#]), false).await.unwrap();
    commit(&mut task, 1).await.unwrap();
    assert_eq!(it.rows("db.t").last().unwrap(), "{a: null, z: 1}");
}

#[tokio::test]
async fn rows_of_any_size_survive_the_reuse_of_blocks() {
    let it = Fixture::new();
    let ((mut task, _), mut expected) = (it.open("", None).await, Vec::new());
    for n in 10..70 {
        let text = "x".repeat([0, 3000, 7, 6000, 9000][n as usize % 5]);
        let value = format!(r#"{{"n": {n}, "l": ["{text}", null]}}"#);
        task.put(records(n, &[&value]), false).await.unwrap();
        expected.push(format!("{{n: {n}, l: ['{text}', null]}}"));
        if n % 20 == 9 {
            commit(&mut task, n + 1).await.unwrap();
        }
    }
    assert!(it.rows("db.t") == expected);
}

#[tokio::test]
async fn each_routed_table_skips_what_it_has() {
    let it = Fixture::new();
    let values = [r#"{"to": "db.A"}"#, r#"{"to": "db.b"}"#, r#"{"other": 1}"#, r#"{"to": "../x"}"#];
    let one = "iceberg.tables=db.a|.route-field=to|iceberg.table.db.a.route-regex=db\\.A";
    let (mut task, _) = it.open(one, None).await;
    assert_eq!(task.put(records(0, &values), false).await, Ok(Vec::new()));
    assert_eq!((commit(&mut task, 4).await, task.report.skipped()["no_route"]), (Ok(4), 3));

    let dynamic = "iceberg.tables=|.dynamic-enabled=true|.route-field=to";
    let (mut task, start) = it.open(dynamic, None).await;
    let rejected = task.put(records(0, &values), true).await.unwrap();
    assert_eq!((start, rejected.len(), commit(&mut task, 4).await), (None, 1, Ok(4)));
    assert_eq!([it.rows("db.a"), it.rows("db.b")], [["{to: 'db.A'}"], ["{to: 'db.b'}"]]);

    let (mut task, _) = it.open(&format!("{dynamic}|.auto-create-enabled=false"), Some(4)).await;
    task.put(records(4, &[r#"{"to": "db.c"}"#]), false).await.unwrap();
    assert_eq!(task.report.skipped()["unknown_table"], 1);
    assert!(it.metadata("db.c").await.is_none());
}

#[tokio::test]
async fn many_partitions_stay_within_the_buffer() {
    let it = Fixture::new();
    let (mut task, _) = it.open(".default-partition-by=p|ottla.buffer.bytes=1048576", None).await;
    for offset in 0..120 {
        let text = format!(r#"{{"p": {}, "text": "{}"}}"#, offset % 40, "x".repeat(20_000));
        task.put(records(offset, &[&text]), false).await.unwrap();
        assert!(task.open_memory() <= 1 << 20);
    }
    assert!(!it.rows("db.t").is_empty());
    assert_eq!((commit(&mut task, 120).await, it.rows("db.t").len()), (Ok(120), 120));
}

#[tokio::test(flavor = "multi_thread")]
async fn row_groups_in_flight_lose_no_row_and_stay_within_the_buffer() {
    // The first buffer ends row groups early, and the second has space for one in flight.
    for buffer_bytes in [10 << 20, 32 << 20] {
        let it = Fixture::new();
        let config = format!(
            ".default-partition-by=p|ottla.buffer.bytes={buffer_bytes}|\
             .write-props.write.parquet.row-group-size-bytes=6000000"
        );
        let (mut task, _) = it.open(&config, None).await;
        let padding = "x".repeat(500_000);
        for offset in 0..80 {
            let text = format!(r#"{{"p": {}, "n": {offset}, "text": "{padding}"}}"#, offset % 2);
            task.put(records(offset, &[&text]), false).await.unwrap();
            assert!(task.open_memory() <= buffer_bytes);
        }
        assert_eq!((commit(&mut task, 80).await, task.open_memory()), (Ok(80), 0));
        let rows = it.rows("db.t");
        assert_eq!((rows.len(), std::collections::BTreeSet::from_iter(&rows).len()), (80, 80));
    }
}

#[tokio::test]
async fn large_partition_values_cause_an_early_commit() {
    let it = Fixture::new();
    let (mut task, _) = it.open(".default-partition-by=p|ottla.buffer.bytes=1048576", None).await;
    for offset in 0..8 {
        let text = format!(r#"{{"p": "{offset}{}"}}"#, "x".repeat(1 << 20));
        assert!(!task.wants_commit());
        task.put(records(offset, &[&text]), false).await.unwrap();
    }
    assert!(task.wants_commit());
}

#[test]
fn schema_changes_cannot_grow_the_metadata_without_limit() {
    let schema = spec::Schema::new(vec![spec::Field::new(1, "a", false, Kind::Int); 100]);
    let mut table =
        spec::TableMetadata::new("/t", &schema, &PartitionSpec::default(), &[].into(), 0).unwrap();
    assert_eq!(check_growth(&table), Ok(()));
    table.schemas.resize(500, schema);
    assert!(matches!(check_growth(&table), Err(Error::Data(_))));
}

#[tokio::test]
async fn each_key_is_used_rejected_or_warned_about() {
    let it = Fixture::new();
    let (mut task, _) = it.open("", None).await;
    task.put(records(0, &[r#"{"flag": true}"#]), false).await.unwrap();
    for (keys, error, warning) in [
        (
            "iceberg.connect.group-id=connect-c|.default-partition-by=days(a), bucket(b, 2), c",
            "",
            "",
        ),
        (".upsert-mode-enabled=true|.default-id-columns=flag", "", ""),
        ("name=second", "", "the connector 'c'"),
        (
            ".cdc-field=op|.default-id-columns=id|.evolve-schema-enabled=false",
            "'id' has no column",
            "",
        ),
        (
            "ottla.mirror.enabled=true|.auto-create-props.format-version=3",
            "needs format version 2",
            "",
        ),
        ("ottla.mirror.enabled=true|ottla.unavailable.value.placeholder=hex:x", "hexadecimal", ""),
        ("iceberg.table.db.t.ottla.topic=u|topics=t", "one of the connector's topics", ""),
        ("iceberg.table.db.t.ottla.topic=t|topics=t", "", ""),
        ("iceberg.table.db.t.id-columns=id", "", "the sink appends unless"),
        ("iceberg.control.commit.threads=1", "", "has no effect"),
        ("iceberg.hadoop.fs.s3a.endpoint=x", "no Hadoop", ""),
        ("iceberg.hadoop.hive.metastore.uris=x", "REST endpoint", ""),
        ("iceberg.table.db.other.partition-by=a", "", "does not list the table"),
        (".write-props.write.format.default=orc", "only Parquet", ""),
        (".write-props.write.parquet.compression-codec=lzo", "the sink has zstd", ""),
        (".write-props.write.orc.stripe-size-bytes=1", "", "has no effect"),
        (".default-partition-by=week(a)", "is not a partition field", ""),
        (".default-partition-by=day(a), hour(a)", "two time transforms", ""),
        (".auto-create-props.format-version=1", "only format versions 2 and 3", ""),
        (".auto-create-props.ottla.upkeep.grace-ms=1h", "without a unit", ""),
        ("ottla.column.partition=_partition", "", "Iceberg reserves"),
        ("ottla.tables.namespace=db|topics.regex=.*", "its own table", ""),
        ("iceberg.tables=|ottla.tables.namespace=a/b", "NAMESPACE.TABLE", ""),
        ("iceberg.tables=|ottla.tables.namespace=db|iceberg.table.db.u.partition-by=a", "", ""),
        (".route-field=to", "no record would reach 'db.t'", ""),
        (".dynamic-enabled=true", "disable dynamic routing", ""),
        ("iceberg.connect.group-id=old", "set consumer.override.group.id", ""),
        ("consumer.override.isolation.level=read_uncommitted", "aborted records", ""),
        ("iceberg.tables=db.absent|.auto-create-enabled=false", "the table does not exist", ""),
        ("ottla.column.offset=flag", "the column 'flag' has the type boolean", ""),
        ("ottla.column.offset=o|.evolve-schema-enabled=false", "it has no column 'o'", ""),
        ("ottla.column.offset=o|ottla.column.key=O", "another key names the column", ""),
    ] {
        let definition = keys::definition().open(&["name", "topics", "topics.regex", "consumer.*"]);
        let mut raw = it.raw(keys);
        raw.retain(|key, _| !key.ends_with("upkeep.enabled"));
        let mut found = definition.validate(&raw);
        if let Ok(config) = definition.parse(raw) {
            let online = IcebergSink.validate(&config, &it.environment).await;
            found.errors.extend(online.errors);
            found.warnings.extend(online.warnings);
        }
        for (problems, expected) in [(found.errors, error), (found.warnings, warning)] {
            assert_eq!(problems.len(), usize::from(!expected.is_empty()), "{keys}: {problems:?}");
            assert!(problems.iter().all(|it| it.message.contains(expected)), "{problems:?}");
        }
    }
    assert!(it.metadata("db.absent").await.is_none());
}

#[tokio::test]
async fn columns_that_spark_cannot_read_are_warned_about() {
    let it = Fixture::new();
    let (mut task, _) = it.open("", None).await;
    let mut both = records(0, &[r#"{"_deleted": true, "s": {"_file": 1}}"#, "null"]);
    let schema = Schema::new(Type::Struct(vec![Field::new("clock", logical::time())]));
    both[1].record.value = Data::new(schema, Value::Struct(vec![Value::Int32(1)]));
    assert_eq!(task.put(both, false).await, Ok(Vec::new()));
    let warnings = IcebergSink.validate(&it.config(""), &it.environment).await.warnings;
    let named = warnings.iter().filter_map(|it| it.message.split('\'').nth(3));
    assert_eq!(Vec::from_iter(named), ["_deleted", "clock"]);
}
