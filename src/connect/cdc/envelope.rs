//! Builds Debezium's change, transaction and heartbeat records. No I/O.

use std::{fmt::Display, sync::Arc};

use indexmap::IndexMap;
use ottla_connect_api::{
    BadRecord, Data, Error, Field, Header, Record, Report, Result, Schema, SchemaRef, Type, Value,
};
use ottla_core::security::random_bytes;

use super::{
    repair::Repairs,
    settings::Common,
    values::{named, optional, required},
};

/// The release of Debezium whose format the records have.
pub(super) const FORMAT_VERSION: &str = "3.7.1.Final";

const SOURCE_FIELD: usize = 2;
const SNAPSHOT_FIELD: usize = 4;

/// The values of `source.snapshot`, in the order of [`Mark::NAMES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mark {
    Middle,
    First,
    FirstInTable,
    LastInTable,
    Last,
    Incremental = 6,
}

impl Mark {
    const NAMES: [&str; 7] = [
        "true",
        "first",
        "first_in_data_collection",
        "last_in_data_collection",
        "last",
        "false",
        "incremental",
    ];

    pub(super) fn value(self) -> Value {
        Self::NAMES[self as usize].into()
    }

    /// Changes the mark of a snapshot's record.
    pub(super) fn apply(self, record: &mut Record) {
        if let Value::Struct(envelope) = &mut record.value.value
            && let Some(Value::Struct(source)) = envelope.get_mut(SOURCE_FIELD)
        {
            source[SNAPSHOT_FIELD] = self.value();
        }
    }
}

/// Marks the first and last records of a snapshot and of its tables.
pub(super) struct Marks {
    /// The mark of the next row, if it is the first of the snapshot or of its table.
    next: Option<Mark>,
    rows: u64,
    /// The newest record. Its mark depends on whether another row follows.
    held: Option<Record>,
}

impl Marks {
    pub(super) const fn new() -> Self {
        Self { next: Some(Mark::First), rows: 0, held: None }
    }

    pub(super) fn begin_batch(&mut self, records: &mut Vec<Record>) {
        records.extend(self.held.take());
    }

    /// Forgets the newest record if the runtime has rejected an earlier one of its topic.
    pub(super) fn discard(&mut self, withheld: &[Arc<str>]) {
        self.held.take_if(|record| withheld.contains(&record.topic));
    }

    /// Follows each row, with its record. A bad row has none.
    pub(super) fn row(&mut self, records: &mut [Record]) {
        let Some(record) = records.last_mut() else { return };
        self.rows += 1;
        if let Some(mark) = self.next.take() {
            mark.apply(record);
        }
    }

    pub(super) fn end_table(&mut self, records: &mut [Record]) {
        if let (None, Some(record)) = (self.next, records.last_mut()) {
            // The first record keeps its mark if it is its table's only one.
            if self.rows > 1 {
                Mark::LastInTable.apply(record);
            }
            self.next = Some(Mark::FirstInTable);
        }
    }

    pub(super) fn end_batch(&mut self, records: &mut Vec<Record>, is_complete: bool) {
        if !is_complete {
            self.held = records.pop();
        } else if let Some(last) = records.last_mut() {
            Mark::Last.apply(last);
        }
    }
}

/// The first fields of every connector's source block.
pub(super) fn source_fields() -> Vec<Field> {
    let snapshot = named(Type::String, "data.Enum")
        .with_parameter("allowed", Mark::NAMES.join(","))
        .with_default("false".into())
        .with_optional(true);
    vec![
        required("version", Type::String),
        required("connector", Type::String),
        required("name", Type::String),
        required("ts_ms", Type::Int64),
        Field::new("snapshot", snapshot),
        required("db", Type::String),
        optional("sequence", Type::String),
        optional("ts_us", Type::Int64),
        optional("ts_ns", Type::Int64),
    ]
}

/// The envelope of a table whose rows have the schema `row`.
pub(super) fn schema(name: String, row: SchemaRef, source: SchemaRef) -> Schema {
    let fields = vec![
        Field::new("before", row.clone()),
        Field::new("after", row),
        Field::new("source", source),
        transaction_field(),
        required("op", Type::String),
        optional("ts_ms", Type::Int64),
        optional("ts_us", Type::Int64),
        optional("ts_ns", Type::Int64),
    ];
    Schema::new(Type::Struct(fields)).with_name(name).with_version(2)
}

pub(super) fn transaction_field() -> Field {
    let block = vec![
        required("id", Type::String),
        required("total_order", Type::Int64),
        required("data_collection_order", Type::Int64),
    ];
    Field::new("transaction", event_schema("event.block", block))
}

fn event_schema(name: &str, fields: Vec<Field>) -> Schema {
    Schema::new(Type::Struct(fields)).with_name(name).with_version(1).with_optional(true)
}

/// A topic that is not a table's.
pub(super) struct Channel {
    topic: Arc<str>,
    key: SchemaRef,
    value: SchemaRef,
}

impl Channel {
    pub(super) fn new(topic: &str, key: (&str, Field), value: (&str, Vec<Field>)) -> Self {
        let schema =
            |name, fields| Arc::new(named(Type::Struct(fields), &format!("connector.{name}")));
        Self {
            topic: topic.into(),
            key: schema(key.0, vec![key.1]),
            value: schema(value.0, value.1),
        }
    }

    fn transactions(topic: &str) -> Self {
        let count =
            vec![required("data_collection", Type::String), required("event_count", Type::Int64)];
        let fields = vec![
            required("status", Type::String),
            required("id", Type::String),
            optional("event_count", Type::Int64),
            optional(
                "data_collections",
                Type::Array(event_schema("event.collection", count).into()),
            ),
            required("ts_ms", Type::Int64),
        ];
        let key = ("common.TransactionMetadataKey", required("id", Type::String));
        Self::new(topic, key, ("common.TransactionMetadataValue", fields))
    }

    pub(super) fn record(&self, key: Value, fields: Vec<Value>) -> Record {
        Record {
            topic: self.topic.clone(),
            key: Data::new(self.key.clone(), Value::Struct(vec![key])),
            value: Data::new(self.value.clone(), Value::Struct(fields)),
            ..Record::default()
        }
    }
}

/// The number of a transaction's change records, in total and by table.
#[derive(Debug, Default)]
pub(super) struct Counts {
    total: i64,
    by_table: IndexMap<Arc<str>, i64>,
}

impl Counts {
    /// Counts a record, and returns its field `transaction`.
    pub(super) fn block(&mut self, id: Value, table: &Arc<str>) -> Value {
        let count = self.by_table.entry(table.clone()).or_default();
        *count += 1;
        self.total += 1;
        Value::Struct(vec![id, Value::Int64(self.total), Value::Int64(*count)])
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Op {
    Read,
    Create,
    Update,
    Delete,
    Truncate,
}

impl Op {
    const CODES: [&str; 5] = ["r", "c", "u", "d", "t"];
}

/// What a change record consists of.
pub(super) struct Event {
    pub op: Op,
    pub key: Data,
    pub before: Value,
    pub after: Value,
    pub header: Option<Header>,
    /// Ottla's headers.
    pub own: Vec<Header>,
}

impl Event {
    pub(super) const fn new(op: Op, key: Data, before: Value, after: Value) -> Self {
        Self { op, key, before, after, header: None, own: Vec::new() }
    }

    /// Marks the delete and the create that stand for an update of the key.
    pub(super) fn link(delete: &mut Self, create: &mut Self) {
        let header =
            |name: &str, data: &Data| Some(Header { name: name.into(), data: data.clone() });
        delete.header = header("__debezium.newkey", &create.key);
        create.header = header("__debezium.oldkey", &delete.key);
    }
}

/// Collects the records of a batch.
pub(super) struct Output {
    pub records: Vec<Record>,
    pub bad_records: Vec<BadRecord>,
    /// The time at which the connector processes the records.
    pub now_ms: i64,
    pub report: Report,
    /// Whether the change was emitted and counted before a restart.
    pub is_replay: bool,
    /// The `__debezium.context` headers.
    pub headers: Vec<Header>,
    pub repairs: Repairs,
    /// On PostgreSQL, the table of the streamed change.
    pub table_oid: Option<u32>,
    settings: Common,
    operations: [Value; 5],
    transactions: Option<Channel>,
    heartbeats: Channel,
}

impl Output {
    pub(super) fn new(settings: Common, connector: &str, report: Report) -> Self {
        let run_id = uuid::Builder::from_random_bytes(random_bytes()).into_uuid().to_string();
        let string = Arc::new(Schema::new(Type::String));
        let header = |(name, value): (&str, &str)| Header {
            name: format!("__debezium.context.{name}").into(),
            data: Data::new(string.clone(), value.into()),
        };
        let context = [
            ("connectorLogicalName", &*settings.prefix),
            ("taskId", "0"),
            ("connectorName", connector),
            ("runId", &run_id),
        ];
        let context = context.into_iter().filter(|_| settings.emits_context_headers);
        Self {
            records: Vec::new(),
            bad_records: Vec::new(),
            now_ms: 0,
            report,
            is_replay: false,
            headers: context.map(header).collect(),
            repairs: Repairs::default(),
            table_oid: None,
            operations: Op::CODES.map(Value::from),
            transactions: settings.transaction_topic.as_deref().map(Channel::transactions),
            heartbeats: Channel::new(
                &settings.heartbeat_topic,
                ("common.ServerNameKey", required("serverName", Type::String)),
                ("common.Heartbeat", vec![required("ts_ms", Type::Int64)]),
            ),
            settings,
        }
    }

    pub(super) fn take_records(&mut self) -> Vec<Record> {
        let next = Vec::with_capacity(self.records.len());
        std::mem::replace(&mut self.records, next)
    }

    /// For a reader without `errors.tolerance`, to which a bad record is an error.
    pub(super) fn take_exact_records(&mut self) -> Result<Vec<Record>> {
        match self.bad_records.pop() {
            Some(BadRecord { description, error }) => Err(error.context(description)),
            None => Ok(self.take_records()),
        }
    }

    /// The number of records in the batch, including the bad ones.
    pub(super) const fn batch_size(&self) -> usize {
        self.records.len() + self.bad_records.len()
    }

    /// Reports a row of `table` whose record would not be exact. `place` is in the database's log.
    pub(super) fn reject(&mut self, op: Op, table: &str, place: impl Display, error: Error) {
        if self.skip(op, table, &place) || self.is_replay {
            return;
        }
        let description = match op {
            Op::Read => format!("a row of {table} in the snapshot at {place}"),
            _ => format!("the change of {table} at {place}"),
        };
        let stops_table = !self.settings.skips_bad_records
            && self.repairs.handle_failure(table, error.clone().context(&description)).is_ok();
        if !stops_table {
            self.bad_records.push(BadRecord { description, error });
        }
    }

    /// Whether the config requests transaction metadata.
    pub(super) const fn has_transactions(&self) -> bool {
        self.transactions.is_some()
    }

    /// Returns whether the table is withheld or the config omits the operation, and accounts for it.
    pub(super) fn skip(&mut self, op: Op, table: &str, place: impl Display) -> bool {
        if self.repairs.drops(table, self.table_oid.filter(|_| op != Op::Read)) {
            return true;
        } else if !self.settings.skips(Op::CODES[op as usize]) {
            return false;
        }
        self.count_skipped("skipped_operation");
        if op == Op::Truncate
            && !self.settings.accepts_lost_truncates
            && !self.is_replay
            && !self.repairs.handle_gap(table, "skipped.operations has omitted a TRUNCATE")
        {
            let message = format!(
                "the topic of {table} lacks the TRUNCATE at {place}, so its copies keep the deleted \
                 rows; compare or rebuild them, and set skipped.operations to none to deliver \
                 truncates, or to t to accept their loss"
            );
            self.report.set_past_problem(&format!("gap.{table}"), message);
        }
        true
    }

    pub(super) fn count_skipped(&self, reason: &'static str) {
        self.report.add_skipped(reason, (!self.is_replay).into());
    }

    /// Emits a transaction's BEGIN record, if the config requests it.
    pub(super) fn begin(&mut self, id: Value, time_us: i64) {
        self.boundary("BEGIN", id, time_us, Value::Null, Value::Null);
    }

    /// Emits a transaction's END record, if the config requests it.
    pub(super) fn end(&mut self, id: Value, time_us: i64, counts: &mut Counts) {
        let count = |(table, count)| Value::Struct(vec![Value::String(table), Value::Int64(count)]);
        let by_table = Value::Array(counts.by_table.drain(..).map(count).collect());
        self.boundary("END", id, time_us, Value::Int64(counts.total), by_table);
    }

    fn boundary(&mut self, status: &str, id: Value, time_us: i64, total: Value, counts: Value) {
        if let Some(channel) = &self.transactions {
            let fields =
                vec![status.into(), id.clone(), total, counts, Value::Int64(time_us / 1000)];
            self.records.push(channel.record(id, fields));
        }
    }

    pub(super) fn heartbeat(&mut self) {
        let name = Value::from(&*self.settings.prefix);
        self.records.push(self.heartbeats.record(name, vec![Value::Int64(self.now_ms)]));
    }

    /// Emits a change record, and the tombstone of a delete. `block` is its field `transaction`.
    pub(super) fn push(
        &mut self,
        table: &str,
        topic: &Arc<str>,
        schema: &SchemaRef,
        event: Event,
        source: Value,
        block: Value,
    ) {
        let Event { op, key, before, after, header, mut own } = event;
        own.extend(self.repairs.order_header(table).filter(|_| op != Op::Read));
        let now = |factor| Value::Int64(self.now_ms.saturating_mul(factor));
        let (now_ms, now_us, now_ns) = (now(1), now(1000), now(1_000_000));
        let code = self.operations[op as usize].clone();
        let envelope = vec![before, after, source, block, code, now_ms, now_us, now_ns];
        let record = Record {
            topic: topic.clone(),
            partition: None,
            key,
            value: Data::new(schema.clone(), Value::Struct(envelope)),
            timestamp_ms: None,
            headers: header.into_iter().chain(self.headers.iter().cloned()).chain(own).collect(),
            origin: None,
        };
        let tombstone = (op == Op::Delete && self.settings.emits_tombstones).then(|| Record {
            topic: record.topic.clone(),
            key: record.key.clone(),
            headers: record.headers.clone(),
            ..Record::default()
        });
        if op == Op::Truncate && !self.is_replay {
            self.repairs.handle_truncate(table, topic);
        }
        if op == Op::Read || !self.repairs.spools(table) {
            self.records.push(record);
            self.records.extend(tombstone);
        } else if !self.is_replay {
            std::iter::once(record).chain(tombstone).for_each(|it| self.repairs.spool(it));
        }
    }
}
