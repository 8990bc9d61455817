//! Extracts what a record changes: its table, operation, key and other fields.

use std::{borrow::Cow, sync::LazyLock};

use ottla_connect_api::{
    Data, Error, Origin, Record, Result, Schema, SinkRecord, Type, Value,
    headers::{
        SNAPSHOT_PENDING_HEADER, TRUNCATE_HEADER, exact_value, is_merged, unavailable_field,
    },
};

use super::{
    Flavor,
    foreign_keys::actions::Event,
    locks,
    options::{KeyMode, Operation, Options},
    source::{self, Source},
    values::{self, Logical, Unit, bytes},
};
use crate::time::MICROS_PER_DAY;

/// PostgreSQL's limit for a table.
const MAX_COLUMNS: usize = 1600;

static KAFKA_SCHEMAS: LazyLock<[Schema; 3]> =
    LazyLock::new(|| [Type::String, Type::Int32, Type::Int64].map(Schema::new));

pub(super) struct Cell<'a> {
    pub(super) name: &'a str,
    pub(super) schema: &'a Schema,
    pub(super) value: Cow<'a, Value>,
    /// PostgreSQL's text of a value that the field cannot represent.
    pub(super) exact: Option<&'a str>,
    /// Whether `value` only stands in for a TOAST value that the update did not change.
    pub(super) is_unchanged: bool,
}

impl<'a> Cell<'a> {
    const fn new(name: &'a str, schema: &'a Schema, value: Cow<'a, Value>) -> Self {
        Self { name, schema, value, exact: None, is_unchanged: false }
    }

    /// Whether it is a time that is negative or exceeds a day, as MySQL's `TIME` can be.
    pub(super) fn is_outside_day(&self) -> bool {
        matches!(values::logical(self.schema), Logical::Time(Unit::Micros))
            && self.value.as_i64().is_some_and(|micros| !(0..=MICROS_PER_DAY).contains(&micros))
    }
}

pub(super) struct Change<'a> {
    /// As configured, before it is parsed.
    pub(super) table: String,
    pub(super) operation: Operation,
    /// The key's fields, then the others.
    pub(super) cells: Vec<Cell<'a>>,
    pub(super) key_len: usize,
    /// Whether Debezium has described the fields.
    pub(super) is_captured: bool,
    /// Whether it is a change event of MySQL or MariaDB.
    pub(super) is_from_mysql: bool,
    /// Whether the source had the row before.
    pub(super) is_update: bool,
    pub(super) transaction: Option<i64>,
    /// `None` unless it is a streamed event of PostgreSQL, and is written by its key.
    pub(super) event: Option<Event>,
}

/// A struct with its schema.
#[derive(Clone, Copy)]
struct Row<'a> {
    schema: &'a Schema,
    value: &'a Value,
}

impl<'a> Row<'a> {
    fn new(schema: Option<&'a Schema>, value: &'a Value) -> Option<Self> {
        let (Some(schema), Value::Struct(values)) = (schema, value) else { return None };
        (values.len() == schema.fields().len()).then_some(Self { schema, value })
    }

    fn cells(self) -> impl Iterator<Item = Cell<'a>> {
        let values = match self.value {
            Value::Struct(values) => &values[..],
            _ => &[],
        };
        self.schema
            .fields()
            .iter()
            .zip(values)
            .map(|(field, value)| Cell::new(&field.name, &field.schema, Cow::Borrowed(value)))
    }

    fn text(self, name: &str) -> Option<&'a str> {
        self.value.field(Some(self.schema), name)?.1.as_str()
    }

    fn child(self, name: &str) -> Option<Self> {
        let (schema, value) = self.value.field(Some(self.schema), name)?;
        Self::new(schema.map(|schema| &**schema), value)
    }

    fn is_envelope(self) -> bool {
        self.schema.name.as_deref().is_some_and(|name| name.ends_with("Envelope"))
            && ["op", "after"].iter().all(|name| self.schema.field(name).is_some())
    }

    /// Without GTIDs, MySQL's events show only which rows were logged together.
    fn transaction(self) -> Option<i64> {
        let source = self.child("source")?;
        let number = |name| source.value.field(Some(source.schema), name)?.1.as_i64();
        match self.is_from_mysql() {
            true => source.text("gtid").map(|gtid| locks::key(&[gtid])).or_else(|| number("pos")),
            // A snapshot's ID is one that the server has yet to assign, so the next transaction may
            // have it too. Its complement is negative, and equals no real one.
            false if self.text("op") == Some("r") => number("txId").map(|id| !id),
            false => number("txId"),
        }
    }

    fn event(self) -> Option<Event> {
        match self.text("op").filter(|_| !self.is_from_mysql())? {
            "c" => Some(Event::Insert),
            "u" => Some(Event::Update),
            "d" => Some(Event::Delete),
            _ => None,
        }
    }

    fn is_from_mysql(self) -> bool {
        matches!(
            self.child("source").and_then(|it| it.text("connector")),
            Some("mysql" | "mariadb")
        )
    }

    fn is_message(self) -> bool {
        self.schema.is_named("io.debezium.connector.postgresql.MessageValue")
    }
}

impl<'a> Change<'a> {
    /// The inner error is the reason for which the settings ignore the record.
    pub(super) fn new(
        sink_record: &'a SinkRecord,
        options: &'a Options,
    ) -> Result<Result<Self, &'static str>> {
        let SinkRecord { origin, record } = sink_record;
        let is_debezium = options.flavor == Flavor::Debezium;
        let mut table = options.table_name(&record.topic);
        let value = Row::new(record.value.schema.as_deref(), &record.value.value);
        let envelope = value.filter(|row| is_debezium && row.is_envelope());
        // A sink that needs no key stores it as a row.
        let is_flat_truncate =
            matches!(options.key_mode, KeyMode::RecordKey | KeyMode::RecordValue)
                && record.key.value.is_null()
                && record.headers.iter().any(|header| &*header.name == TRUNCATE_HEADER);
        let (operation, row) = match (envelope, value) {
            (Some(envelope), _) => match (envelope.text("op"), envelope.child("after")) {
                (Some("d"), _) => (Operation::Delete, None),
                (Some("t"), _) => (Operation::Truncate, None),
                (Some("c" | "r" | "u"), Some(after)) => (options.operation, Some(after)),
                _ => return Err(Error::data("the change event has an unknown op, or no 'after'")),
            },
            (_, Some(row)) if is_debezium && row.is_message() => return Ok(Err("logical_message")),
            _ if is_flat_truncate && (is_debezium || options.truncates == Some(true)) => {
                (Operation::Truncate, None)
            }
            (None, Some(row))
                if is_flat_truncate || row.is_envelope() && row.text("op") == Some("t") =>
            {
                return Err(Error::data(
                    "the source table was truncated, which only the class \
                     io.debezium.connector.jdbc.JdbcSinkConnector can apply",
                ));
            }
            (_, Some(row)) => (options.operation, Some(row)),
            _ if record.value.value.is_null() => (Operation::Delete, None),
            _ => return Err(without_schema("value")),
        };
        match operation {
            Operation::Delete if !options.deletes && !is_debezium => {
                return Err(Error::data(
                    "the record is a tombstone; set delete.enabled=true, or filter tombstones out",
                ));
            }
            Operation::Delete if !options.deletes => return Ok(Err("delete_disabled")),
            Operation::Truncate if options.truncates.is_none() => {
                return Err(Error::data(
                    "the source table was truncated; set truncate.enabled to true to empty its \
                     copy, or to false to keep the rows",
                ));
            }
            Operation::Truncate if options.truncates == Some(false) => {
                return Ok(Err("truncate_disabled"));
            }
            Operation::Truncate
                if record.headers.iter().any(is_merged)
                    && !options.table_format.contains("${source.table}") =>
            {
                return Err(Error::data(
                    "the source table was truncated, but its topic also has the rows of other \
                     tables; delete its rows from the copy and set truncate.enabled=false, or name \
                     the copies by ${source.table}",
                ));
            }
            _ => {}
        }
        if options.table_format.contains("${source.") {
            // A tombstone has no source, and the delete event before it has removed the row.
            if record.value.value.is_null() {
                return Ok(Err("tombstone"));
            }
            table = source::substitute(table, Source::of(record).as_ref())?;
        }

        let mut cells = match operation {
            Operation::Truncate => Vec::new(),
            _ => key_cells(origin, &record.key, row, options)?,
        };
        let key_len = cells.len();
        // Only the value's schema marks text. A delete event has that schema too.
        let columns = envelope.and_then(|it| it.schema.field("after")).map(|(_, after)| &**after);
        let columns = columns.or(row.map(|row| row.schema));
        for key in cells.iter_mut().filter(|key| bytes::is_unmarked(key.schema)) {
            if let Some((_, schema)) = columns.and_then(|columns| columns.field(key.name))
                && bytes::is_text(schema)
            {
                key.schema = schema;
            }
        }
        for cell in row.into_iter().flat_map(Row::cells) {
            let is_key = cells[..key_len].iter().any(|key| key.name == cell.name);
            if !is_key && options.writes_field(&record.topic, cell.name) {
                cells.push(Cell { is_unchanged: options.placeholder.matches(&cell.value), ..cell });
            }
        }
        for field in record.headers.iter().filter_map(unavailable_field) {
            let cell = cells[key_len..].iter_mut().find(|cell| cell.name == field);
            cell.into_iter().for_each(|cell| cell.is_unchanged = true);
        }
        for (field, text) in record.headers.iter().filter_map(exact_value) {
            let cell = cells[key_len..].iter_mut().find(|cell| cell.name == field);
            cell.into_iter().for_each(|cell| cell.exact = Some(text));
        }
        if cells.len() > MAX_COLUMNS || (cells.is_empty() && operation != Operation::Truncate) {
            return Err(Error::data(format!(
                "the record has {} fields to write, but needs 1 to {MAX_COLUMNS}; check {}",
                cells.len(),
                options.keys.fields
            )));
        }
        let name = row.and_then(|row| row.schema.name.as_deref()).unwrap_or_default();
        let transaction = envelope.and_then(Row::transaction);
        let is_keyed = key_len > 0 && operation != Operation::Insert;
        let event = envelope.filter(|_| is_keyed && transaction.is_some()).and_then(Row::event);
        Ok(Ok(Self {
            is_captured: envelope.is_some() || name.ends_with(".Value"),
            is_from_mysql: envelope.is_some_and(Row::is_from_mysql),
            is_update: envelope.is_some_and(|envelope| envelope.text("op") == Some("u")),
            transaction,
            event,
            table,
            operation,
            cells,
            key_len,
        }))
    }
}

fn envelope(record: &Record) -> Option<Row<'_>> {
    Row::new(record.value.schema.as_deref(), &record.value.value).filter(|row| row.is_envelope())
}

/// The source transaction of a change event.
pub(super) fn transaction(record: &Record) -> Option<i64> {
    envelope(record)?.transaction()
}

/// The database, the schema and the table in the `source` of a change event.
pub(super) fn source_names(record: &Record) -> Option<[Option<&str>; 3]> {
    let source = envelope(record)?.child("source")?;
    Some(["db", "schema", "table"].map(|field| source.text(field)))
}

/// Whether every record of the consumed topic goes to the same table as this one.
pub(super) fn has_own_topic(SinkRecord { origin, record }: &SinkRecord, options: &Options) -> bool {
    let source_table = || envelope(record)?.child("source")?.text("table");
    *record.topic == *origin.partition.topic
        && (!options.table_format.contains("${source.")
            || source_table() == record.topic.rsplit('.').next())
}

/// Whether the record is the delete event of a row whose key has changed.
pub(super) fn starts_key_change(record: &Record) -> bool {
    record.headers.iter().any(|header| &*header.name == "__debezium.newkey")
        && envelope(record).is_some_and(|envelope| envelope.text("op") == Some("d"))
}

/// Whether the record is the create event of a row whose key has changed.
fn ends_key_change(record: &Record) -> bool {
    record.headers.iter().any(|header| &*header.name == "__debezium.oldkey")
}

fn snapshot_mark(record: &Record) -> Option<&str> {
    envelope(record)?.child("source")?.text("snapshot")
}

/// Whether the record belongs to a snapshot of whole tables, or precedes one.
pub(super) fn awaits_snapshot(record: &Record) -> bool {
    record.headers.iter().any(|header| &*header.name == SNAPSHOT_PENDING_HEADER)
        || snapshot_mark(record).is_some_and(|mark| !["false", "incremental"].contains(&mark))
}

/// How a repair has moved a change out of the source's order.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reordered {
    /// It has overtaken the changes of a withheld table.
    Early,
    /// It was withheld, so the changes of other tables have overtaken it.
    Late,
    /// The same, and its table has caught up with it.
    Last,
}

pub(super) fn reordered(record: &Record) -> Option<Reordered> {
    let header = record.headers.iter().find(|header| &*header.name == "__ottla.reordered")?;
    Some(match header.data.value.as_str() {
        Some("late") => Reordered::Late,
        Some("last") => Reordered::Last,
        _ => Reordered::Early,
    })
}

/// Whether the record is a snapshot's row that can arrive inside a source transaction, as a repair's does.
pub(super) fn is_interleaved_row(record: &Record) -> bool {
    postgres_op(record) == Some("r") && snapshot_mark(record) != Some("incremental")
}

/// Whether the record belongs to `transaction`. `None` if it does not show whether that has ended.
pub(super) fn continues(record: &Record, transaction: Option<i64>) -> Option<bool> {
    let is_message =
        Row::new(record.value.schema.as_deref(), &record.value.value).is_some_and(Row::is_message);
    let is_neutral = record.value.value.is_null() || is_message || is_interleaved_row(record);
    (!is_neutral).then(|| self::transaction(record) == transaction)
}

/// Whether the record creates a row under a new key, and that row was gone again when the capture
/// read its unchanged values. A later record then deletes or moves it.
pub(super) fn is_gone_from_source(record: &Record) -> bool {
    ends_key_change(record)
        && record.headers.iter().any(|header| unavailable_field(header).is_some())
}

/// Whether one of the records after `index` deletes the row of that record's key.
pub(super) fn is_deleted_later(records: &[SinkRecord], index: usize) -> bool {
    let Record { topic, key, .. } = &records[index].record;
    records[index + 1..].iter().any(|SinkRecord { record, .. }| {
        record.key.value == key.value
            && record.topic == *topic
            && (record.value.value.is_null()
                || envelope(record).is_some_and(|envelope| envelope.text("op") == Some("d")))
    })
}

pub(super) fn ends_snapshot(record: &Record) -> bool {
    snapshot_mark(record) == Some("last")
}

/// The index of the create event that completes the key change at `start`.
pub(super) fn key_change_end(records: &[SinkRecord], start: usize) -> Option<usize> {
    let delete = records.get(start).filter(|delete| starts_key_change(&delete.record))?;
    let end = start + 1 + usize::from(records.get(start + 1)?.record.value.value.is_null());
    let create = records.get(end)?;
    let source = |record| Some(envelope(record)?.child("source")?.value);
    // The next record may belong to a change whose delete event is in another partition.
    let is_partner = envelope(&create.record)?.text("op") == Some("c")
        && create.origin.partition == delete.origin.partition
        && source(&create.record)? == source(&delete.record)?;
    is_partner.then_some(end)
}

/// The index of the delete event whose key change the record at `end` completes.
pub(super) fn key_change_start(records: &[SinkRecord], end: usize) -> Option<usize> {
    (end.saturating_sub(2)..end).find(|start| key_change_end(records, *start) == Some(end))
}

/// The index of the delete event at `index`, or of the one whose tombstone is at `index`.
pub(super) fn delete_event(records: &[SinkRecord], index: usize) -> Option<usize> {
    let own = &records[index].record;
    let at = index.checked_sub(own.value.value.is_null().into())?;
    let event = &records[at].record;
    let is_same = at == index || event.topic == own.topic && event.key.value == own.key.value;
    (is_same && envelope(event)?.text("op") == Some("d")).then_some(at)
}

/// The `op` of a change event of PostgreSQL.
fn postgres_op(record: &Record) -> Option<&str> {
    envelope(record).filter(|envelope| !envelope.is_from_mysql())?.text("op")
}

fn key_cells<'a>(
    origin: &Origin,
    key: &'a Data,
    row: Option<Row<'a>>,
    options: &'a Options,
) -> Result<Vec<Cell<'a>>> {
    let (names, setting) = (&options.key_fields, options.keys.key_fields);
    let select = |row: Row<'a>| -> Result<Vec<_>> {
        if names.is_empty() {
            return Ok(row.cells().take(MAX_COLUMNS + 1).collect());
        }
        let find = |name: &String| {
            row.cells().find(|cell| cell.name == name).ok_or_else(|| {
                Error::data(format!("the record has no key field {name}; check {setting}"))
            })
        };
        names.iter().map(find).collect()
    };
    let cells = match options.key_mode {
        KeyMode::None => return Ok(Vec::new()),
        KeyMode::Kafka => {
            let values = [
                Value::String(origin.partition.topic.clone()),
                Value::Int32(origin.partition.partition),
                Value::Int64(origin.offset),
            ];
            (names.iter().zip(&*KAFKA_SCHEMAS).zip(values))
                .map(|((name, schema), value)| Cell::new(name, schema, Cow::Owned(value)))
                .collect()
        }
        KeyMode::RecordValue => row.map(select).transpose()?.unwrap_or_default(),
        KeyMode::RecordKey if key.value.is_null() => Vec::new(),
        KeyMode::RecordKey => {
            let schema = key.schema.as_deref().ok_or_else(|| without_schema("key"))?;
            match (Row::new(Some(schema), &key.value), &names[..]) {
                (Some(row), _) => select(row)?,
                (None, [name]) => {
                    vec![Cell::new(name, schema, Cow::Borrowed(&key.value))]
                }
                (None, _) => {
                    let message =
                        format!("the key is primitive, so {setting} must name one column");
                    return Err(Error::data(message));
                }
            }
        }
    };
    let is_unusable =
        |cell: &Cell<'_>| cell.value.is_null() || options.placeholder.matches(&cell.value);
    if cells.is_empty() || cells.iter().any(is_unusable) {
        let mode = options.keys.key_mode;
        return Err(Error::data(format!("the primary key is null or unavailable; check {mode}")));
    }
    Ok(cells)
}

fn without_schema(part: &str) -> Error {
    Error::data(format!(
        "the record's {part} is not a struct with a schema; use Avro, Protobuf, JSON Schema, or \
         JsonConverter with schemas.enable=true"
    ))
}
