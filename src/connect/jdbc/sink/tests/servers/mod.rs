//! Tests of the sink against a real server.

mod actions;
mod balance;
mod dropped;
mod evolution;
mod exact;
mod fencing;
mod integrity;
mod mysql;
mod order;
mod pauses;
mod repairs;
mod replay;
mod types;
mod unchanged;
mod version_18;
mod writes;

use std::sync::Arc;

use ottla_client::Partition;
use ottla_connect_api::{
    Data, Error, Field, Header, History, Origin, Record, Report, Schema, SinkConnector as _,
    SinkRecord, SinkTask, TaskContext, Type, Value,
};

use crate::sink::{Flavor, JdbcSink};
use crate::tests::support::{Fixture, Running, assert_contains};

const CONFLUENT: JdbcSink = JdbcSink(Flavor::Confluent);
const DEBEZIUM: JdbcSink = JdbcSink(Flavor::Debezium);
const UPSERT: &str = "insert.mode=upsert | pk.mode=record_key | delete.enabled=true";
const REPLICA: &str = "insert.mode=upsert | primary.key.mode=record_key | delete.enabled=true \
    | collection.name.format=${source.table} | schema.evolution=basic";
const UNCHANGED: &str = "__debezium_unavailable_value";

/// The keys of a replica whose `tables` have no events.
fn following(tables: &str) -> String {
    format!("{REPLICA} | ottla.cascade.tables={tables}")
}

fn partition() -> Partition {
    Partition { topic: "t".into(), partition: 0 }
}

type Sink = Running<dyn SinkTask>;

async fn start(db: &Fixture, sink: &JdbcSink, keys: &str) -> Sink {
    start_in(db, sink, keys, Report::default(), History::default()).await
}

async fn start_in(
    db: &Fixture,
    sink: &JdbcSink,
    keys: &str,
    report: Report,
    history: History,
) -> Sink {
    let context = TaskContext { report: report.clone(), ..db.context(db.config(sink, keys)) };
    Running { task: sink.start(context, history).await.unwrap(), report }
}

/// PostgreSQL, and each server of MySQL's family.
async fn databases(setup: &str) -> Vec<Fixture> {
    let mut all = vec![Fixture::new(setup).await];
    for server in ottla_connect_database::mysql::testing::servers() {
        all.push(Fixture::mysql(&server, setup).await);
    }
    all
}

fn optional(kind: Type) -> Schema {
    Schema::new(kind).with_optional(true)
}

fn int(number: i32) -> Data {
    Data::new(Schema::new(Type::Int32), Value::Int32(number))
}

fn text(text: &str) -> Data {
    Data::new(optional(Type::String), text.into())
}

fn row(fields: impl IntoIterator<Item = (impl Into<Arc<str>>, Data)>) -> Data {
    let (fields, values) = (fields.into_iter())
        .map(|(name, data)| (Field::new(name, data.schema.unwrap()), data.value))
        .unzip();
    Data::new(optional(Type::Struct(fields)), Value::Struct(values))
}

/// A record of the topic `t` whose key has the field `id`.
fn record(id: i32, value: Data) -> Record {
    Record { topic: "t".into(), key: row([("id", int(id))]), value, ..Record::default() }
}

fn named(id: i32, name: &str) -> Record {
    record(id, row([("name", text(name))]))
}

fn tombstone(id: i32) -> Record {
    record(id, Data::default())
}

fn number(number: Option<i32>) -> Data {
    Data::new(optional(Type::Int32), number.map_or(Value::Null, Value::Int32))
}

/// A change event of the table `table` in the source transaction `transaction`.
fn change(transaction: i32, table: &str, op: &str, id: i32, fields: &[(&str, Data)]) -> Record {
    let after = row([("id", int(id))].into_iter().chain(fields.iter().cloned()));
    let source = row([("table", text(table)), ("txId", int(transaction))]);
    let mut envelope = row([("after", after), ("source", source), ("op", text(op))]);
    Arc::make_mut(envelope.schema.as_mut().unwrap()).name = Some("shop.Envelope".into());
    record(id, envelope)
}

/// The three records of an update of the key.
fn key_change(table: &str, old: i32, new: i32, fields: &[(&str, Data)]) -> [Record; 3] {
    let headers = vec![Header { name: "__debezium.newkey".into(), data: text("") }];
    let delete = Record { headers, ..change(old, table, "d", old, &[]) };
    [delete, tombstone(old), change(old, table, "c", new, fields)]
}

fn problems(task: &Sink) -> String {
    task.report.problems().into_values().collect()
}

/// The skipped records, as `reason=count`.
fn counts(task: &Sink) -> Vec<String> {
    task.report.skipped().into_iter().map(|(reason, count)| format!("{reason}={count}")).collect()
}

fn numbered(first: i64, records: impl IntoIterator<Item = Record>) -> Vec<SinkRecord> {
    let number =
        |(offset, record)| SinkRecord { origin: Origin { partition: partition(), offset }, record };
    (first..).zip(records).map(number).collect()
}

/// Numbers the records from offset 0, and returns the offsets and messages of the rejected ones, or
/// the failure of their topic. Like the runtime, it closes a topic that is paused.
async fn try_put(
    task: &mut Sink,
    records: impl IntoIterator<Item = Record>,
    tolerates_errors: bool,
) -> Result<Vec<(i64, String)>, Error> {
    let rejected = task.put(numbered(0, records), tolerates_errors).await?;
    let failed = task.take_failed_topics().pop();
    if failed.is_some() || !tolerates_errors && !rejected.is_empty() {
        task.close(&[partition()]).await?;
    }
    if let Some(failed) = failed {
        return Err(failed.error);
    }
    assert!(rejected.iter().all(|rejected| matches!(rejected.error, Error::Data(_))));
    Ok(rejected.iter().map(|one| (one.origin.offset, one.error.to_string())).collect())
}

async fn put(task: &mut Sink, records: impl IntoIterator<Item = Record>) {
    assert_eq!(try_put(task, records, false).await, Ok(Vec::new()));
}

/// Ends the task's wait for more records.
async fn time_out(task: &mut Sink) {
    assert_eq!(try_time_out(task).await, Ok(Vec::new()));
}

async fn try_time_out(task: &mut Sink) -> Result<Vec<(i64, String)>, Error> {
    tokio::time::pause();
    tokio::time::advance(std::time::Duration::from_secs(6)).await;
    tokio::time::resume();
    try_put(task, [], false).await
}

/// The message with which the task rejects `record`.
async fn rejection(task: &mut Sink, record: Record) -> String {
    try_put(task, [record], true).await.unwrap().pop().expect("the record was stored").1
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn validation_names_the_key_at_fault() {
    let db = Fixture::new("CREATE TABLE t ()").await;
    for (sink, keys, expected) in [
        (&CONFLUENT, "topics=t | connection.password=wrong", "connection.password: "),
        (&CONFLUENT, "topics=t,gone", "table.name.format: the table \"gone\" does not exist"),
        (&CONFLUENT, "topics=shop.public.t", "RegexRouter"),
        (&CONFLUENT, "topics=pg_authid", "system table"),
        (&CONFLUENT, "delete.enabled=true", "pk.mode: "),
        (&DEBEZIUM, "insert.mode=upsert", "primary.key.mode: "),
        (&DEBEZIUM, "topics=a.b", "\"a_b\" does not exist; create it, or set schema.evolution"),
        (&DEBEZIUM, "table.name.format=gone", "table.name.format: the table \"gone\" does not"),
        (&DEBEZIUM, "ottla.progress.table=a.b.c.d", "ottla.progress.table: "),
        (&DEBEZIUM, "collection.name.format=${source.lsn}", "may contain only"),
    ] {
        assert_contains(db.problems(sink, keys).await, expected);
    }
    assert_eq!(db.problems(&CONFLUENT, "topics=t,gone | auto.create=true").await, "");
}
