//! Tests of mirrors. The simulation has faults and competing tasks.

mod changes;
mod columns;
mod formats;
mod order;
mod repair;
mod row_keys;
mod topics;
mod unchanged;

use tokio::sync::Semaphore;

use super::*;
use crate::{
    catalog::Table,
    commit::{Edit, Plan, Source, TableWriter, Work, tests::fixtures::source},
    rows::{Formats, Leaf, Listing, Reader, cells},
    sink::Tables,
    spec::{Content, DataFile, MAIN, Snapshot},
    upkeep::{Policy, Rounds},
};

const MIRROR: &str = "ottla.mirror.enabled=true";
/// A mirror whose table has its own topic.
const OWN: &str = "ottla.mirror.enabled=true|topics=t";
const OTHER_TOPIC_ID: TopicId = TopicId(uuid::Uuid::from_u128(2));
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

fn begin(id: i64, partitions: i32) -> Record {
    Record::from_marker(
        &Marker { id, phase: Phase::Begin, table: "s.t".into(), partitions },
        "t".into(),
    )
}

fn end(id: i64, partitions: i32) -> Record {
    Record::from_marker(
        &Marker { id, phase: Phase::End, table: "s.t".into(), partitions },
        "t".into(),
    )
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

    /// Like [`Self::commit`], but during a repair the group gets no offset.
    async fn stage(
        &mut self,
        partition: Partition,
        records: impl IntoIterator<Item = Record>,
    ) -> Option<i64> {
        assert_eq!(self.put_in(partition.clone(), records).await, [""; 0]);
        self.task.expect_last_commit();
        let durable = self.task.pre_commit(&[(partition.clone(), self.next)].into()).await.unwrap();
        assert_eq!(self.task.take_failed_topics(), []);
        durable.get(&partition).copied()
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

    async fn resume(&self, keys: &str, committed: i64) -> Run {
        let (task, start) = self.open(keys, Some(committed)).await;
        Run { task, next: start.unwrap() }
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

    async fn live_in(&self, name: &str) -> Vec<String> {
        live_rows(&self.table(name).await).await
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

/// The live rows, sorted, each with the values of its leaves. It checks the snapshot's totals.
async fn live_rows(table: &Table) -> Vec<String> {
    let mut rows = Vec::new();
    let (head, metadata) = (table.metadata.head(MAIN), &table.metadata);
    let leaves = Formats::default().rewritten(metadata, metadata.current_schema_id).unwrap().leaves;
    let listing = Listing::read(table, head, 0, |_| true).await.unwrap();
    for file in &listing.files {
        let deleted = listing.deletes.positions(table, file).await.unwrap();
        let mut reader =
            Reader::open(table, file, &leaves, &Vec::from_iter(0..leaves.len())).await.unwrap();
        while let Some(batch) = reader.next(&deleted).await.unwrap() {
            rows.extend(batch.iter().map(|(_, row)| show(&leaves, row)));
        }
    }
    let total = |name: &str| head.unwrap().summary[name].parse::<usize>().unwrap();
    assert_eq!(total("total-records") - total("total-position-deletes"), rows.len());
    rows.sort();
    rows
}
