//! Tests of mirrors. The simulation has faults and competing tasks.

mod columns;

use tokio::sync::Semaphore;

use super::*;
use crate::iceberg::{
    catalog::Table,
    commit::{Edit, Plan, TableWriter, Work, fixtures::source},
    rows::{Formats, Leaf, Listing, Reader, cells},
    spec::{Content, DataFile, MAIN, Snapshot},
    upkeep::{Policy, Rounds},
};

const MIRROR: &str = "ottla.mirror.enabled=true";
const UNCHANGED: &str = "__debezium_unavailable_value";

/// Reads JSON with single quotes, in which `~` is the placeholder.
fn json(text: &str) -> Data {
    data(&text.replace('\'', "\"").replace('~', UNCHANGED))
}

fn record(key: &str, value: &str) -> Record {
    Record { topic: "t".into(), key: json(key), value: json(value), ..Record::default() }
}

/// A Debezium event without schemas, whose key is `id`.
fn event(op: &str, id: i64, fields: &str) -> Record {
    let row = format!("{{'id': {id}{}{fields}}}", if fields.is_empty() { "" } else { ", " });
    let (before, after) = if op == "d" { (&*row, "null") } else { ("null", &*row) };
    let value =
        format!("{{'before': {before}, 'after': {after}, 'source': {{'db': 'a'}}, 'op': '{op}'}}");
    record(&format!("{{'id': {id}}}"), &value)
}

fn truncate() -> Record {
    record("null", "{'source': {'db': 'a'}, 'op': 't', 'ts_ms': 1}")
}

/// The three records of a key change.
fn key_change(old: i64, new: i64, fields: &str) -> [Record; 3] {
    let with = |name: &str, record| Record {
        headers: vec![Header { name: name.into(), data: json("1") }],
        ..record
    };
    let tombstone = record(&format!("{{'id': {old}}}"), "null");
    [
        with("__debezium.newkey", event("d", old, "")),
        tombstone,
        with("__debezium.oldkey", event("c", new, fields)),
    ]
}

/// A row with a schema, and without a key.
fn typed(fields: Vec<(&str, Schema, Value)>) -> Record {
    let values = Value::Struct(fields.iter().map(|it| it.2.clone()).collect());
    let fields = fields.into_iter().map(|(name, schema, _)| Field::new(name, schema));
    Record {
        value: Data::new(Schema::new(Type::Struct(fields.collect())), values),
        ..Record::default()
    }
}

fn id(value: i32) -> (&'static str, Schema, Value) {
    ("id", Schema::new(Type::Int32), Value::Int32(value))
}

fn named(kind: Type, name: &str) -> Schema {
    let mut schema = Schema::new(kind);
    schema.name = Some(name.into());
    schema
}

/// The field `n`, with the unscaled value 123.
fn decimal(precision: u32, scale: i32) -> (&'static str, Schema, Value) {
    let mut schema = named(Type::Bytes, logical::DECIMAL);
    schema.parameters.insert("scale".into(), scale.to_string());
    schema.parameters.insert(logical::PRECISION.into(), precision.to_string());
    ("n", schema, Value::Bytes(vec![123].into()))
}

/// A task, and the next offset of its partition.
struct Run {
    task: Task,
    next: i64,
}

impl Run {
    async fn put_in(
        &mut self,
        partition: Partition,
        records: impl IntoIterator<Item = Record>,
    ) -> Vec<String> {
        let consume = |record| {
            self.next += 1;
            SinkRecord {
                origin: Origin { partition: partition.clone(), offset: self.next - 1 },
                record,
            }
        };
        let records = records.into_iter().map(consume).collect();
        self.task.put(records, true).await.unwrap().iter().map(|it| it.error.to_string()).collect()
    }

    /// Returns the errors of the rejected records.
    async fn put(&mut self, records: impl IntoIterator<Item = Record>) -> Vec<String> {
        self.put_in(partition(), records).await
    }

    /// Returns the group's offset.
    async fn commit(&mut self, records: impl IntoIterator<Item = Record>) -> i64 {
        assert_eq!(self.put(records).await, [""; 0]);
        commit(&mut self.task, self.next).await.unwrap()
    }

    fn problems(&self) -> Vec<String> {
        self.task.report.problems().into_keys().collect()
    }
}

impl Fixture {
    async fn run(&self, keys: &str) -> Run {
        let (task, start) = self.open(keys, None).await;
        Run { task, next: start.unwrap_or(0) }
    }

    async fn table(&self, name: &str) -> Table {
        let (_, catalog) = super::super::open(&self.config(""), &self.environment).unwrap();
        catalog.load_table(&TableName::parse(name).unwrap()).await.unwrap().unwrap()
    }

    async fn total(&self, name: &str) -> usize {
        self.table("db.t").await.metadata.head(MAIN).unwrap().summary[&format!("total-{name}")]
            .parse()
            .unwrap()
    }

    /// The live rows, sorted, each with the values of its leaves. It checks the snapshot's totals.
    async fn live_in(&self, name: &str) -> Vec<String> {
        let (table, mut rows) = (self.table(name).await, Vec::new());
        let (head, metadata) = (table.metadata.head(MAIN), &table.metadata);
        let leaves =
            Formats::default().rewritten(metadata, metadata.current_schema_id).unwrap().leaves;
        let listing = Listing::read(&table, head, 0, |_| true).await.unwrap();
        for file in &listing.files {
            let deleted = listing.deletes.positions(&table, file).await.unwrap();
            let mut reader = Reader::open(&table, file, &leaves, &Vec::from_iter(0..leaves.len()))
                .await
                .unwrap();
            while let Some(batch) = reader.next(&deleted).await.unwrap() {
                rows.extend(batch.iter().map(|(_, row)| show(&leaves, row)));
            }
        }
        let total = |name: &str| head.unwrap().summary[name].parse::<usize>().unwrap();
        assert_eq!(total("total-records") - total("total-position-deletes"), rows.len());
        rows.sort();
        rows
    }

    async fn live(&self) -> Vec<String> {
        self.live_in("db.t").await
    }

    /// Changes the metadata file, as another engine would.
    fn edit_metadata(&self, edit: impl FnOnce(&mut serde_json::Value)) {
        let directory = self.directory.path().join("db/t/metadata");
        let version = fs::read_to_string(directory.join("version-hint.text")).unwrap();
        let path = directory.join(format!("v{version}.metadata.json"));
        let mut metadata = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        edit(&mut metadata);
        fs::write(path, metadata.to_string()).unwrap();
    }

    /// One round of upkeep, by a writer that takes over the partition.
    async fn upkeep(&self, is_mirror: bool) {
        self.edit_metadata(|it| it["properties"]["ottla.upkeep.enabled"] = "true".into());
        let writer = TableWriter::new(self.table("db.t").await, "c", None);
        writer.claim(&[source(0)]).await.unwrap();
        let mut rounds = Rounds::new(writer, Policy { is_mirror, ..Policy::default() });
        rounds.run(&Semaphore::new(1)).await.unwrap();
        self.edit_metadata(|it| it["properties"]["ottla.upkeep.enabled"] = "false".into());
    }
}

fn show(leaves: &[Leaf], row: &[u8]) -> String {
    let mut cells = Vec::from_iter(cells(leaves, row));
    cells.sort_by_key(|cell| cell.leaf);
    let values =
        cells.iter().map(|cell| match cell.value.and_then(|it| leaves[cell.leaf].literal(it)) {
            None => "-".into(),
            Some(Literal::String(text)) => text,
            Some(Literal::Int(number)) => number.to_string(),
            Some(Literal::Long(number)) => number.to_string(),
            Some(Literal::Double(number)) => number.to_string(),
            Some(other) => format!("{other:?}"),
        });
    Vec::from_iter(values).join(" ")
}

#[tokio::test]
async fn each_key_keeps_its_current_row_in_both_modes() {
    for (mode, delete_files) in [("merge-on-read", 4), ("copy-on-write", 0)] {
        let it = Fixture::new();
        let keys = format!(
            "{MIRROR}|.default-partition-by=zone|.auto-create-props.write.delete.mode={mode}"
        );
        let mut run = it.run(&keys).await;
        let zone = |id, zone: &str| event("c", id, &format!("'zone': '{zone}'"));
        run.commit([
            event("d", 9, ""),
            zone(1, "a"),
            zone(2, "a"),
            zone(3, "b"),
            zone(4, "a"),
            zone(4, "b"),
        ])
        .await;
        assert_eq!(it.live().await, ["1 a", "2 a", "3 b", "4 b"]);
        assert_eq!(it.table("db.t").await.metadata.schema().identifier_field_ids, [1]);

        run.commit([zone(1, "b"), event("u", 3, "'zone': 'b', 'new': 7"), zone(5, "c")]).await;
        assert_eq!(it.live().await, ["1 b -", "2 a -", "3 b 7", "4 b -", "5 c -"]);
        // Only the key of a delete is converted.
        assert_eq!(
            run.commit([event("d", 5, "'zone': []"), record("{'id': 3}", "null")]).await,
            11
        );
        assert_eq!(it.live().await, ["1 b -", "2 a -", "4 b -"]);
        assert_eq!(it.total("delete-files").await, delete_files);
        assert_eq!(run.commit([event("d", 77, "")]).await, 12);
        assert_eq!(it.run(&keys).await.next, 12);

        it.edit_metadata(|metadata| {
            metadata["partition-specs"]
                .as_array_mut()
                .unwrap()
                .push(serde_json::json!({"spec-id": 1, "fields": []}));
            metadata["default-spec-id"] = 1.into();
        });
        let mut run = it.run(&keys).await;
        run.commit([zone(2, "z")]).await;
        assert_eq!(it.live().await, ["1 b -", "2 z -", "4 b -"]);
        it.upkeep(true).await;
        assert_eq!((it.total("delete-files").await, it.total("records").await), (0, 3));

        let mut run = it.run(&keys).await;
        run.commit([zone(6, "a"), truncate(), zone(7, "a")]).await;
        assert_eq!((it.live().await, run.problems()), (vec!["7 a -".into()], vec![]));
    }
}

#[tokio::test]
async fn unchanged_values_come_from_the_batch_or_the_table() {
    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    let full =
        |id: i64| event("c", id, &format!("'n': 0, 'text': 't{id}', 'list': ['x', null, 'y']"));
    let unchanged = |id| event("u", id, "'n': 1, 'text': '~', 'list': ['~']");
    run.commit([full(1), full(2), unchanged(2), full(3)]).await;
    let partly = event("u", 3, "'n': 2, 'text': 'new', 'list': ['~'], 'more': 5");
    run.commit([unchanged(1), unchanged(1), unchanged(2), partly, unchanged(3)]).await;
    assert_eq!(it.live().await, ["1 1 t1 x - y -", "2 1 t2 x - y -", "3 1 new x - y -"]);
    assert!(run.problems().is_empty());

    run.commit([event("d", 1, ""), unchanged(1), unchanged(8)]).await;
    assert_eq!(it.live().await, ["2 1 t2 x - y -", "3 1 new x - y -"]);
    let problem = &run.task.report.problems()["unavailable_value.db.t"];
    for part in ["table 'db.t'", "'list', 'text'", "2 record(s) since 20", "10 to 11 of t-0"] {
        assert!(problem.contains(part), "{problem}");
    }
    assert_eq!(run.task.report.skipped()["error"], 2);
}

#[tokio::test]
async fn an_unavailable_value_fails_its_commit_unless_it_may_be_null_or_a_snapshot_follows() {
    let update = event("u", 2, "'text': '~'");
    let pending =
        Record { headers: vec![crate::postgres::headers::snapshot_pending()], ..update.clone() };
    for (keys, record, expected) in [
        ("", update.clone(), None),
        ("ottla.lossy.modes=replace_with_null", update, Some(&["1 a", "2 -", "3 c"][..])),
        ("", pending, Some(&["1 a", "3 c"])),
    ] {
        let it = Fixture::new();
        let mut run = it.run(&format!("{MIRROR}|{keys}")).await;
        run.commit([event("c", 1, "'text': 'a'")]).await;
        run.put([record, event("c", 3, "'text': 'c'")]).await;
        run.task.put(Vec::new(), false).await.unwrap();
        let result = commit(&mut run.task, 3).await;
        assert_eq!(it.live().await, expected.unwrap_or(&["1 a"]));
        assert!(run.problems().is_empty());
        if expected.is_none() {
            assert!(result.unwrap_err().to_string().contains("offset 1 of t-0, one of 1"));
            assert_eq!(it.run(MIRROR).await.next, 1);
        }
    }
}

#[tokio::test]
async fn a_key_change_keeps_unchanged_values_wherever_a_commit_or_a_restart_divides_it() {
    for (cut, restarts) in (0..=4).flat_map(|cut| [(cut, false), (cut, true)]) {
        let it = Fixture::new();
        let mut run = it.run(MIRROR).await;
        let moves = [key_change(1, 2, "'text': '~'"), key_change(2, 3, "'text': '~'")].concat();
        let log = [vec![event("c", 1, "'text': 'large'")], moves].concat();
        let durable = run.commit(log[..=cut].to_vec()).await;
        assert_eq!((durable, it.live().await.len()), ([1, 1, 1, 4, 4][cut], 1));
        if restarts {
            run.task.close(&[partition()]).await.unwrap();
            run = it.run(MIRROR).await;
        }
        assert_eq!(run.commit(log[run.next as usize..].to_vec()).await, 7);
        assert_eq!((it.live().await, run.problems()), (vec!["3 large".into()], vec![]));
        assert_eq!(run.task.report.commits().unwrap().pending_rows, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn the_delete_of_a_key_change_without_a_create_is_committed_eventually() {
    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    let [delete, ..] = key_change(1, 2, "");
    assert_eq!(run.commit([event("c", 1, ""), delete]).await, 1);
    tokio::time::advance(Duration::from_secs(60)).await;
    assert_eq!((durable(&mut run.task, 2).await, it.live().await.len()), (Ok(2), 0));
}

#[tokio::test]
async fn an_unknown_order_is_reported_and_prevents_a_truncate() {
    let it = Fixture::new();
    it.run(MIRROR).await.commit([event("c", 1, "")]).await;
    // The topic has grown while the connector was stopped.
    let (mut run, second) = (it.run(MIRROR).await, Partition::new("t", 1));
    run.task.open(&[(second.clone(), None)]).await.unwrap();
    let problem = &run.task.report.problems()["order.db.t"];
    assert!(problem.ends_with("1 row(s) that change from these offsets on: 1 of t-0"), "{problem}");
    assert!(run.put([truncate()]).await[0].contains("several partitions"));
    run.commit([event("c", 2, "")]).await;

    let mut run = it.run(MIRROR).await;
    run.task.open(&[(second.clone(), None)]).await.unwrap();
    run.put([event("u", 1, "")]).await;
    assert!(run.problems().is_empty());
    run.put_in(second.clone(), [event("u", 1, "")]).await;
    run.commit([]).await;
    assert!(run.task.report.problems()["order.db.t"].ends_with("offsets 4 to 4 of t-1"));

    let mut run = it.run(MIRROR).await;
    run.task.open(&[(second, None)]).await.unwrap();
    run.commit([record("null", "{'id': 1}")]).await;
    assert!(run.task.report.problems()["order.db.t"].contains("without a key"));
}

#[tokio::test]
async fn each_table_receives_its_own_topic_with_its_own_key() {
    let it = Fixture::new();
    let keys = format!(
        "{MIRROR}|iceberg.tables=db.t,db.u|iceberg.table.db.t.ottla.topic=t|\
         iceberg.table.db.u.ottla.topic=u|iceberg.table.db.u.id-columns=name"
    );
    let (mut run, other) = (it.run(&keys).await, Partition::new("u", 0));
    run.task.identify_topic("u", TopicId(uuid::Uuid::from_u128(2)));
    run.task.open(&[(other.clone(), None)]).await.unwrap();
    let rows = [("'a'", "{'n': 1}"), ("'b'", "{'n': 2}"), ("'a'", "null"), ("'b'", "{'n': 3}")];
    assert_eq!(run.put_in(other, rows.map(|(key, value)| record(key, value))).await, [""; 0]);
    run.commit([event("c", 1, ""), truncate(), event("c", 2, "")]).await;
    assert_eq!([it.live().await, it.live_in("db.u").await], [["2"], ["3 b"]]);
    let properties = &it.table("db.u").await.metadata.properties;
    assert_eq!(properties.keys().filter(|it| it.starts_with("ottla.offsets.")).count(), 1);
    assert_eq!(properties["ottla.history.max-snapshots"], "100");
    // The stored form, which later releases must read.
    assert_eq!(properties["ottla.topics.c"], r#"{"u":1}"#);
    assert_eq!(it.run(&keys).await.next, 7);
}

#[tokio::test]
async fn records_without_the_tables_key_are_rejected_or_reported() {
    let it = Fixture::new();
    let mut run = it.run(&format!("{MIRROR}|.schema-case-insensitive=true")).await;
    assert!(run.put([record("null", "{'id': 1}")]).await[0].contains("a mirror needs a key"));
    run.commit([record("{'id': 1}", "{'ID': 1, 'a': 1}"), record("{'id': 2}", "{'id': 2}")]).await;
    let rejected = run
        .put([
            record("{'id': 1}", "{'id': null}"),
            Record { key: json("{'id': 1, 'a': 1}"), ..event("u", 1, "'a': 2") },
            record("null", "{'before': {'a': 1}, 'after': null, 'source': {}, 'op': 'd'}"),
            record("null", "{'before': null, 'after': null, 'source': {}, 'op': 'x'}"),
        ])
        .await;
    let causes = ["is required", "but the table's is (ID)", "no value for a column", "unknown op"];
    assert!(
        rejected.len() == 4 && rejected.iter().zip(causes).all(|(it, cause)| it.contains(cause)),
        "{rejected:?}"
    );
    run.commit([record("null", "null"), event("d", 2, ""), record("'text'", "null")]).await;
    assert_eq!((it.live().await, run.problems()), (vec!["1 1".into()], vec![]));
    run.commit([record("{'other': 1}", "null")]).await;
    assert_eq!(run.problems(), ["tombstone.db.t"]);
    assert_eq!(run.task.report.skipped()["tombstone"], 3);
}

#[tokio::test]
async fn an_update_of_configured_key_columns_deletes_the_old_row() {
    let it = Fixture::new();
    let mut run = it.run(&format!("{MIRROR}|.default-id-columns=name")).await;
    run.commit([event("c", 1, "'name': 'a', 'text': 'large'")]).await;
    let update = "{'before': {'id': 1, 'name': 'a'}, \
                  'after': {'id': 1, 'name': 'b', 'text': '~'}, 'source': {}, 'op': 'u'}";
    run.commit([record("{'id': 1}", update)]).await;
    assert_eq!(it.live().await, ["1 b large"]);
}

#[tokio::test]
async fn keys_match_after_a_promotion_and_as_floating_point_numbers() {
    let narrow = |id, real| {
        typed(vec![
            ("id", Schema::new(Type::Int32), Value::Int32(id)),
            ("real", Schema::new(Type::Float32), Value::Float32(real)),
        ])
    };
    let wide = |id, real| {
        let added = ("new", Schema::new(Type::Int32), Value::Int32(7));
        typed(vec![
            ("id", Schema::new(Type::Int64), Value::Int64(id)),
            ("real", Schema::new(Type::Float64), Value::Float64(real)),
            added,
        ])
    };
    let it = Fixture::new();
    let mut run = it.run(&format!("{MIRROR}|.default-id-columns=id, real")).await;
    run.commit([narrow(1, f32::NAN), narrow(1, -0.0), narrow(1, 0.5)]).await;
    run.commit([narrow(2, 0.5), narrow(3, 1.5), wide(1, f64::NAN), wide(1, 0.0), wide(2, 0.5)])
        .await;
    assert_eq!(it.live().await, ["1 0 7", "1 0.5 -", "1 NaN 7", "2 0.5 7", "3 1.5 -"]);
    assert!(it.table("db.t").await.metadata.schema().identifier_field_ids.is_empty());
    assert_eq!(run.problems(), ["new_column.new.db.t"]);
}

#[tokio::test]
async fn tabulars_keys_leave_no_duplicate_and_no_stale_row() {
    let it = Fixture::new();
    let mut run = it.run(".cdc-field=_cdc.op|.default-partition-by=zone").await;
    let row = |id, op, zone| {
        record(
            &format!("{{'id': {id}}}"),
            &format!("{{'id': {id}, 'zone': '{zone}', '_cdc': {{'op': '{op}'}}}}"),
        )
    };
    run.commit([row(1, "I", "a"), row(2, "I", "a"), row(3, "I", "a")]).await;
    run.commit([
        row(1, "I", "a"),
        row(2, "U", "b"),
        row(3, " delete", ""),
        row(4, "T", "a"),
        record("{'id': 1}", "null"),
    ])
    .await;
    assert_eq!(it.live().await, ["1 a I", "2 b U", "4 a T"]);
    run.commit([record("null", "{'_cdc': {'op': 'T'}}")]).await;
    assert_eq!(it.live().await, [""; 0]);
}

#[tokio::test]
async fn an_appended_table_becomes_a_mirror_and_a_replay_converges() {
    let it = Fixture::new();
    let rows = ["{'id': 1, 'n': 1}", "{'id': 1, 'n': 2}", "{'id': 2, 'n': 3}", "{'n': 4}"];
    it.run("").await.commit(rows.map(|it| record("null", it))).await;
    let log = [event("u", 1, "'n': 5"), event("c", 3, "'n': 6"), event("d", 2, "")];
    for _ in 0..2 {
        let mut run = it.run(MIRROR).await;
        assert_eq!(run.next, 4);
        for record in log.clone() {
            run.commit([record]).await;
        }
        assert_eq!(it.live().await, ["- 4", "1 5", "3 6"]);
        let (config, topics) = (it.config(MIRROR), BTreeMap::from([("t".to_owned(), TOPIC_ID)]));
        let changes = Some([(partition(), Some(4))].into());
        IcebergSink.alter_offsets(topics, "c", &config, &it.environment, changes).await.unwrap();
    }
}

#[tokio::test]
async fn a_commit_reads_no_file_outside_the_bounds_of_its_keys() {
    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    let rows =
        |ids: [i64; 2]| ids.map(|id| record(&format!("{{'tenant': 'a', 'id': {id}}}"), "{'n': 1}"));
    run.commit(rows([20, 10])).await;
    let table = it.table("db.t").await;
    let listing = Listing::read(&table, table.metadata.head(MAIN), 0, |_| true).await.unwrap();
    fs::write(&listing.files[0].path, vec![0; listing.files[0].size as usize]).unwrap();
    run.commit(rows([9, 21])).await;
    run.put(rows([15, 30])).await;
    let error = commit(&mut run.task, run.next).await.unwrap_err().to_string();
    assert!(error.contains("no Parquet footer"), "{error}");
}

#[tokio::test]
async fn a_full_buffer_asks_for_a_commit() {
    let it = Fixture::new();
    let mut run = it.run(&format!("{MIRROR}|ottla.buffer.bytes=1048576")).await;
    let large = |id| event("c", id, &format!("'text': '{}'", "x".repeat(300_000)));
    run.put([1, 1, 1, 1, 2, 3].map(large)).await;
    assert!(!run.task.wants_commit());
    run.put([large(4)]).await;
    assert!(run.task.wants_commit());
    assert_eq!((durable(&mut run.task, 7).await, run.task.open_memory()), (Ok(7), 0));
}

#[tokio::test]
async fn equality_deletes_and_format_3_are_rejected() {
    struct Add(DataFile);
    impl Plan for Add {
        fn edit<'a>(
            &'a self,
            _: &'a Table,
            _: Option<&'a Snapshot>,
        ) -> futures::future::BoxFuture<'a, Result<Option<Edit>>> {
            Box::pin(async { Ok(Some(Edit::adding([&self.0]))) })
        }
    }
    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    run.commit([event("c", 1, "")]).await;
    let other = TableWriter::new(it.table("db.t").await, "other", None);
    other.claim(&[source(0)]).await.unwrap();
    let plan =
        Add(DataFile { content: Content::EqualityDeletes, record_count: 1, ..DataFile::default() });
    other.advance(&Work { plan: Some(&plan), ..Work::default() }, &[].into()).await.unwrap();
    run.put([event("c", 2, "")]).await;
    assert!(commit(&mut run.task, 2).await.unwrap_err().to_string().contains("equality deletes"));
    for cause in ["equality deletes", "format version 3"] {
        let errors = IcebergSink.validate(&it.config(MIRROR), &it.environment).await.errors;
        assert!(errors[0].message.contains(cause), "{errors:?}");
        it.edit_metadata(|it| (it["format-version"], it["next-row-id"]) = (3.into(), 0.into()));
    }
}

#[tokio::test]
async fn format_3_keeps_row_ids_through_an_upgrade_and_merges() {
    let it = Fixture::new();
    let row = |n: i64| [record("null", &format!("{{'n': {n}}}"))];
    it.run("").await.commit(row(0)).await;
    it.edit_metadata(|it| (it["format-version"], it["next-row-id"]) = (3.into(), 0.into()));
    let mut run = it.run("").await;
    for n in 1..8 {
        run.commit(row(n)).await;
    }
    let table = it.table("db.t").await;
    let mut files =
        Listing::read(&table, table.metadata.head(MAIN), 0, |_| true).await.unwrap().files;
    files.sort_by_key(|file| file.sequence_number);
    let ids = Vec::from_iter(files.iter().map(|file| file.first_row_id.unwrap()));
    assert!(
        ids.is_sorted_by(|a, b| a < b) && Some(ids[7]) < table.metadata.next_row_id(),
        "{ids:?}"
    );
    it.upkeep(false).await;
    let expected =
        files.iter().enumerate().map(|(n, it)| format!("{n} {} {}", ids[n], it.sequence_number));
    assert_eq!((it.total("data-files").await, it.live().await), (1, expected.collect()));
}

#[tokio::test]
async fn an_absent_field_gets_its_write_default() {
    let it = Fixture::new();
    let keys = ".auto-create-props.format-version=3";
    let first = "{'a': 1, 'b': 'x', 'c': {'d': 1, 'e': 2}, 'f': [1]}";
    it.run(keys).await.commit([record("null", first)]).await;
    it.edit_metadata(|metadata| {
        let fields = &mut metadata["schemas"][0]["fields"];
        (fields[1]["write-default"], fields[1]["required"]) = ("y".into(), true.into());
        fields[2]["write-default"] = serde_json::json!({});
        fields[2]["type"]["fields"][1]["write-default"] = 9.into();
        fields[3]["write-default"] = serde_json::json!([4, 5]);
    });
    it.run(keys)
        .await
        .commit(["{'a': 2}", "{'a': 3, 'c': null, 'f': null, 'g': 1}"].map(|it| record("null", it)))
        .await;
    assert_eq!(it.live().await, ["1 x 1 2 1 - - -", "2 y - 9 4 5 - - -", "3 y - - - 1 - -"]);
    assert!(it.table("db.t").await.metadata.schema().fields[1].required);
}

#[tokio::test]
async fn format_2_has_no_write_default() {
    let it = Fixture::new();
    it.run("").await.commit([record("null", "{'a': 1, 'b': 'x'}")]).await;
    it.edit_metadata(|it| it["schemas"][0]["fields"][1]["write-default"] = "y".into());
    it.run("").await.commit([record("null", "{'a': 2}")]).await;
    assert_eq!(it.live().await, ["1 x", "2 -"]);
}

#[tokio::test]
async fn debeziums_decimals_and_infinities_are_converted_only_on_request() {
    let parts = [("scale", Type::Int32), ("value", Type::Bytes)];
    let parts = parts.into_iter().map(|(name, kind)| Field::new(name, Schema::new(kind)));
    let schema = named(Type::Struct(parts.collect()), "io.debezium.data.VariableScaleDecimal");
    let value =
        Value::Struct([Value::Int32(1), Value::Bytes(vec![15].into())].into_iter().collect());
    let variable = typed(vec![("n", schema, value)]);
    let enabled = "ottla.debezium.types.enabled=true";
    for (keys, stored) in [("", r#"{"scale":1,"value":"Dw=="}"#), (enabled, "1.5")] {
        let it = Fixture::new();
        it.run(keys).await.commit([record("null", "{'n': 'a'}"), variable.clone()]).await;
        assert!(it.live().await.contains(&stored.to_owned()), "{:?}", it.live().await);
    }

    let it = Fixture::new();
    let time = |name, kind, value| (name, named(kind, &format!("io.debezium.time.{name}")), value);
    let row = |days, micros, text: &str| {
        typed(vec![
            time("Date", Type::Int32, Value::Int32(days)),
            time("MicroTimestamp", Type::Int64, Value::Int64(micros)),
            time("ZonedTimestamp", Type::String, text.into()),
            decimal(39, 1),
        ])
    };
    let rows =
        [row(-2_147_472_692, i64::MAX, "infinity"), row(-2_147_472_691, i64::MIN, "-infinity")];
    let mut run = it.run(enabled).await;
    let rejected = run.put(rows.clone()).await;
    assert!(rejected.len() == 2 && rejected[1].contains(keys::INFINITE_TIMES), "{rejected:?}");
    it.run(&format!("{enabled}|{}=true", keys::INFINITE_TIMES)).await.commit(rows).await;
    let expected = ["-", ""].map(|it| format!("{it}{} {it}{1} {it}{1} 12.3", i32::MAX, i64::MAX));
    assert_eq!(it.live().await, expected);
}

#[tokio::test]
async fn a_record_key_that_the_tables_key_does_not_determine_is_reported() {
    for (id_columns, key, is_ordered) in [
        ("id", "{'id': 1}", true),
        ("id, name", "{'id': 1}", true),
        ("id, name", "'a'", true),
        ("id", "'1'", true),
        ("id", "{'copy': 1}", true),
        ("name", "{'id': 1}", false),
        ("id", "{'id': 1, 'name': 'a'}", false),
        ("id", "'a'", false),
        ("id", "2", false),
    ] {
        let it = Fixture::new();
        let mut run = it.run(&format!("{MIRROR}|.default-id-columns={id_columns}")).await;
        run.task.open(&[(Partition::new("t", 1), None)]).await.unwrap();
        run.commit([record(key, "{'id': 1, 'name': 'a'}")]).await;
        assert_eq!(run.problems().is_empty(), is_ordered, "{key} for {id_columns}");
    }
}

#[tokio::test]
async fn rows_that_two_tasks_commit_from_different_topics_are_reported() {
    let it = Fixture::new();
    let (mut first, mut second) = (it.run(MIRROR).await, it.run(MIRROR).await);
    let other = Partition::new("u", 0);
    second.task.close(&[partition()]).await.unwrap();
    second.task.identify_topic("u", TopicId(uuid::Uuid::from_u128(2)));
    second.task.open(&[(other.clone(), None)]).await.unwrap();
    second.put_in(other, [event("c", 1, "")]).await;
    first.commit([event("c", 1, "")]).await;
    second.task.expect_last_commit();
    second.task.pre_commit(&SinkOffsets::new()).await.unwrap();
    assert_eq!((first.problems(), second.problems()), (vec![], vec!["topics.db.t".into()]));
}

#[tokio::test]
async fn a_replayed_key_change_with_unchanged_values_is_reported() {
    let moved = key_change(1, 2, "'text': '~'").to_vec();
    let log = [vec![event("c", 1, "'text': 'old'")], moved, vec![event("c", 1, "'text': 'new'")]];
    for changes in [Some([(partition(), Some(1))].into()), None] {
        let it = Fixture::new();
        let mut run = it.run(MIRROR).await;
        run.commit(log.concat()).await;
        assert!(run.problems().is_empty());
        let (config, topics) = (it.config(MIRROR), BTreeMap::from([("t".to_owned(), TOPIC_ID)]));
        IcebergSink.alter_offsets(topics, "c", &config, &it.environment, changes).await.unwrap();
        // The stored form, which later releases must read.
        let property = "ottla.replays.AAAAAAAAAAAAAAAAAAAAAQ.c";
        assert_eq!(it.table("db.t").await.metadata.properties[property], r#"{"0":5}"#);

        let mut run = Run { next: 1, ..it.run(MIRROR).await };
        run.commit(log[1..].concat()).await;
        assert_eq!(run.problems(), ["replayed_key_change.db.t"]);
        assert!(!it.table("db.t").await.metadata.properties.contains_key(property));
        let mut run = it.run(MIRROR).await;
        run.commit(key_change(2, 3, "'text': '~'")).await;
        assert!(run.problems().is_empty());
    }
}

#[tokio::test]
async fn a_field_with_a_new_type_gets_a_new_column() {
    let it = Fixture::new();
    let keys = format!("{MIRROR}|.default-id-columns=id|ottla.mirror.replace.columns.enabled=true");
    let mut run = it.run(&keys).await;
    run.commit([typed(vec![id(1), decimal(6, 2)]), typed(vec![id(2), decimal(9, 2)])]).await;
    assert!(run.problems().is_empty());
    let text = ("n", Schema::new(Type::String), "abc".into());
    run.commit([typed(vec![id(2), decimal(10, 4)]), typed(vec![id(3), text])]).await;
    let columns = describe(&it.table("db.t").await.metadata.schema().fields);
    assert_eq!(columns, "id:!int n_old_2:decimal(38, 2) n_old_3:decimal(38, 4) n:string");
    assert_eq!(it.live().await, ["1 Decimal(123) - -", "2 - Decimal(123) -", "3 - - abc"]);
    assert_eq!(run.problems(), ["new_column.n.db.t"]);
}

#[tokio::test]
async fn a_value_that_the_capture_could_not_represent_is_restored_or_rejected() {
    let bits = |length: i32| {
        named(Type::Bytes, "io.debezium.data.Bits").with_parameter("length", length.to_string())
    };
    let (cents, wide, one) = (decimal(9, 2).1, decimal(50, 2).1, Value::Bytes(vec![1].into()));
    let zoned = named(Type::String, "io.debezium.time.ZonedTime");
    for (schema, value, text, modes, expected) in [
        (zoned, "10:00:00Z".into(), "12:00:00+02", "", Ok("12:00:00+02")),
        (wide, Value::Null, "NaN", "", Ok("NaN")),
        (cents.clone(), Value::Null, "NaN", "", Err("add replace_with_null")),
        (cents, Value::Null, "NaN", "replace_with_null", Ok("-")),
        (bits(3), one.clone(), "001", "", Ok("Bytes([1])")),
        (bits(i32::MAX), one.clone(), "1", "", Ok("Bytes([1])")),
        (bits(i32::MAX), one, "001", "", Err("add drop_fields")),
        (logical::time(), Value::Int32(1), "00:00:00.0011", "", Err("add truncate_times")),
    ] {
        let row = typed(vec![id(1), ("n", schema.with_optional(true), value)]).value;
        let after = ("after", (*row.schema.unwrap()).clone(), row.value);
        let mut event = typed(vec![after, ("op", Schema::new(Type::String), "c".into())]);
        Arc::make_mut(event.value.schema.as_mut().unwrap()).name = Some("t.Envelope".into());
        event.headers.push(crate::postgres::headers::with_exact_value("n", text));
        for (mode, suffix) in [(MIRROR, ""), ("", " c")] {
            let it = Fixture::new();
            let keys = format!("{mode}|.default-id-columns=id|ottla.lossy.modes={modes}");
            let mut run = it.run(&keys).await;
            match expected {
                Ok(stored) => {
                    run.commit([event.clone()]).await;
                    assert_eq!(it.live().await, [format!("1 {stored}{suffix}")]);
                }
                Err(advice) => assert!(run.put([event.clone()]).await[0].contains(advice)),
            }
            assert!(run.problems().is_empty());
        }
    }
}

#[tokio::test]
async fn a_new_mirror_that_reads_from_the_earliest_offset_expects_offset_zero() {
    let (it, reset) = (Fixture::new(), "consumer.override.auto.offset.reset");
    for (keys, committed, start) in [
        (format!("{MIRROR}|{reset}=earliest"), None, Some(0)),
        (format!("{MIRROR}|{reset}=earliest"), Some(7), Some(7)),
        (format!("{MIRROR}|{reset}=latest"), None, None),
        (format!("{reset}=earliest"), None, None),
    ] {
        assert_eq!(it.open(&keys, committed).await.1, start, "{keys}");
    }
}
