//! What a record does to a mirror: it is a row, a delete or a truncate. No I/O.

use ottla_connect_api::{
    Config, Data, Error, Problem, Record, Result, Schema, Value,
    headers::{SNAPSHOT_PENDING_HEADER, TRUNCATE_HEADER, is_merged, unavailable_field},
    placeholder::Placeholder,
};

use super::{envelope::Typed, keys};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    /// An insert too, because a snapshot or a replay repeats keys.
    Upsert,
    Delete,
    Tombstone,
    Truncate,
}

pub(crate) struct Change<'a> {
    pub(crate) operation: Operation,
    /// The record's key.
    pub(super) key: Data,
    /// The old row, of which only the key columns may be meaningful.
    pub(super) before: Data,
    /// Whether it was a Debezium envelope, whose key is that of the source table.
    pub(super) is_envelope: bool,
    /// Whether it is the delete, or the create that follows it, of a row whose key has changed.
    pub(super) is_key_change: bool,
    /// `None` for an insert or a snapshot's row, which has all of its values.
    placeholder: Option<&'a Placeholder>,
    /// The fields that lack their values according to the capture's headers.
    unavailable: Vec<String>,
    /// Whether it is a row of a snapshot of a whole table. False for a flattened row, because that looks
    /// like a streamed change.
    pub(super) is_snapshot_row: bool,
    /// Whether a snapshot will send its row again.
    pub(super) awaits_snapshot: bool,
    /// Whether it is an upsert only because `cdc-field` does not name the field with its operation.
    pub(super) may_be_delete: bool,
    /// Whether it is a plain row of a sink that applies tombstones, which may be its only deletes.
    pub(super) relies_on_tombstones: bool,
    /// When the source made a streamed insert or update.
    pub(super) source_time_ms: Option<i64>,
    /// The path of the operation, if that needs no column.
    pub(super) dispensable: &'a [String],
}

impl Change<'_> {
    /// Whether a field of the row only stands in for the value that the previous row has.
    pub(super) fn is_unchanged(&self, name: &str, field: Typed<'_>) -> bool {
        self.placeholder.is_some_and(|placeholder| field.is_placeholder(placeholder))
            || self.unavailable.iter().any(|unavailable| unavailable == name)
    }
}

/// How a mirror reads its records.
pub(super) struct Changes {
    /// Whether it reads envelopes and tombstones, and takes missing key columns from the record's key.
    /// Tabular's keys alone do none of this, because their configs rely on that.
    pub(super) is_native: bool,
    /// The path of the field with the operation. Empty if there is none.
    cdc_field: Vec<String>,
    /// False if that path is the default, which a row need not have.
    expects_cdc_field: bool,
    evolves: bool,
    /// Whether a field selects the table, and so can separate the source tables of one topic.
    is_routed: bool,
    placeholder: Placeholder,
}

impl Changes {
    /// `None` if the sink appends.
    pub(super) fn new(config: &Config) -> Result<Option<Self>, Problem> {
        if !keys::is_mirror(config) {
            return Ok(None);
        }
        let cdc_field = keys::cdc_field(config).into_iter().flat_map(|it| it.split('.'));
        Ok(Some(Self {
            is_native: config.flag(keys::MIRROR),
            cdc_field: cdc_field.map(Into::into).collect(),
            expects_cdc_field: config.get(keys::CDC_FIELD).is_some(),
            evolves: config.flag(keys::EVOLVE),
            is_routed: config.get(keys::ROUTE_FIELD).is_some(),
            placeholder: Placeholder::new(config.text(keys::PLACEHOLDER))
                .map_err(|reason| Problem::new(keys::PLACEHOLDER, reason))?,
        }))
    }

    /// Leaves the new row as the record's value. The inner error is the reason to skip the record.
    pub(super) fn read(&self, record: &mut Record) -> Result<Result<Change<'_>, &'static str>> {
        let mut value = std::mem::take(&mut record.value);
        let envelope = envelope_op(Typed::of(&value)).filter(|_| self.is_native);
        let operation = match envelope {
            _ if value.value.is_null() && (!self.is_native || record.key.value.is_null()) => {
                return Ok(Err("tombstone"));
            }
            _ if value.value.is_null() => Operation::Tombstone,
            Some("c" | "r" | "u") => Operation::Upsert,
            Some("d") => Operation::Delete,
            Some("t") => Operation::Truncate,
            Some("m") => return Ok(Err("logical_message")),
            Some(_) => return Err(Error::data("the change event has an unknown op")),
            None => self.operation_of_row(Typed::of(&value), record),
        };
        if operation == Operation::Truncate
            && !self.is_routed
            && record.headers.iter().any(is_merged)
        {
            return Err(Error::data(
                "the source table was truncated, but its topic also has the rows of other tables; \
                 mirror each table from a topic of its own",
            ));
        }
        let (is_envelope, is_new_row) = (envelope.is_some(), matches!(envelope, Some("c" | "r")));
        let may_be_delete = !is_envelope
            && operation == Operation::Upsert
            && self.misses_operation(Typed::of(&value));
        let source = matches!(envelope, Some("c" | "u")).then(|| Typed::of(&value).field("source"));
        let source_time_ms = source.flatten().and_then(|it| it.field("ts_ms")?.value.as_i64());
        let snapshot_mark = || Typed::of(&value).field("source")?.field("snapshot")?.value.as_str();
        let is_snapshot_row = envelope == Some("r") && snapshot_mark() != Some("incremental");
        let (before, header);
        (before, record.value, header) = match (is_envelope, operation) {
            (true, Operation::Upsert) => {
                (take(&mut value, "before"), take(&mut value, "after"), OLD_KEY)
            }
            (true, _) => (take(&mut value, "before"), Data::default(), NEW_KEY),
            (false, Operation::Upsert) => (Data::default(), value, OLD_KEY),
            (false, _) => (value, Data::default(), NEW_KEY),
        };
        if operation == Operation::Upsert && record.value.value.is_null() {
            return Err(Error::data("the change event has no 'after'"));
        }
        let is_key_change = record.headers.iter().any(|it| &*it.name == header);
        Ok(Ok(Change {
            operation,
            key: record.key.clone(),
            before,
            is_envelope,
            is_key_change,
            is_snapshot_row,
            may_be_delete,
            source_time_ms,
            relies_on_tombstones: self.is_native && !is_envelope,
            dispensable: if is_envelope || self.evolves { &[] } else { &self.cdc_field },
            placeholder: (is_key_change || !is_new_row).then_some(&self.placeholder),
            unavailable: record
                .headers
                .iter()
                .filter_map(unavailable_field)
                .map(Into::into)
                .collect(),
            awaits_snapshot: record.headers.iter().any(|it| &*it.name == SNAPSHOT_PENDING_HEADER),
        }))
    }

    /// Whether a row lacks its `cdc-field`, or a transform has marked it as a delete.
    fn misses_operation(&self, row: Typed<'_>) -> bool {
        let is_true =
            |it: Typed<'_>| *it.value == Value::Boolean(true) || it.value.as_str() == Some("true");
        let marked = keys::TRANSFORM_OP.split('.').try_fold(row, Typed::field);
        matches!(marked.and_then(|it| it.value.as_str()), Some("D"))
            || self.is_native && row.field("__deleted").is_some_and(is_true)
            || self.expects_cdc_field && row.find(&self.cdc_field).is_none()
    }

    fn operation_of_row(&self, row: Typed<'_>, record: &Record) -> Operation {
        // A truncate has no key, so it cannot be stored as a row, even if deletes are.
        if record.headers.iter().any(|it| &*it.name == TRUNCATE_HEADER)
            || record.key.value.is_null() && is_truncate_event(row)
        {
            return Operation::Truncate;
        }
        let Some(root) = self.cdc_field.first() else { return Operation::Upsert };
        let text = row.find(&self.cdc_field).and_then(|it| it.member().value.as_str());
        let text = text.unwrap_or_default().trim();
        // Tabular's sink inserts a row with any other letter, so a truncate must have no row.
        let has_row = || row.fields().any(|(name, it)| name != root && !it.value.is_null());
        match text {
            "T" | "t" if !has_row() => Operation::Truncate,
            _ if text.starts_with(['D', 'd']) => Operation::Delete,
            _ => Operation::Upsert,
        }
    }
}

/// Debezium's headers on the delete event, and on the create event, of a key change.
const NEW_KEY: &str = "__debezium.newkey";
const OLD_KEY: &str = "__debezium.oldkey";

/// The `op` of a Debezium envelope. Converters rename or drop its schema, so its fields identify it.
fn envelope_op(value: Typed<'_>) -> Option<&str> {
    let op = value.field("op")?.value.as_str()?;
    let has = |name| value.field(name).is_some();
    let is_named =
        value.schema.and_then(|it| it.name.as_ref()).is_some_and(|it| it.ends_with("Envelope"));
    // A JSON writer may omit null fields, and a truncate or a message has neither row.
    let has_source = value.field("source").is_some_and(Typed::has_fields);
    let is_envelope = match op {
        _ if has("after") && (is_named || has("before")) => is_named || op.len() == 1,
        "t" | "m" => has_source && has("ts_ms"),
        _ => has_source && (has("after") || has("before")),
    };
    is_envelope.then_some(op)
}

pub(super) fn is_truncate_event(value: Typed<'_>) -> bool {
    envelope_op(value) == Some("t")
}

/// Moves a field out of a struct or a JSON object.
fn take(Data { schema, value }: &mut Data, name: &str) -> Data {
    let field = schema.as_deref().and_then(|it: &Schema| it.field(name));
    let taken = match value {
        Value::Struct(values) => field.and_then(|(index, _)| values.get_mut(index)),
        Value::Map(entries) => {
            entries.iter_mut().find(|(key, _)| key.as_str() == Some(name)).map(|it| &mut it.1)
        }
        _ => None,
    };
    Data {
        schema: field.map(|it| it.1.clone()),
        value: taken.map(std::mem::take).unwrap_or_default(),
    }
}
