//! Debezium's outbox `EventRouter`, which turns the rows of an outbox table into messages.

mod expand;

use std::sync::Arc;

use ottla_connect_api::java_regex::JavaRegex;
use ottla_connect_api::{
    Adjustment, Config, ConfigDef, Data, Error, Field, Header, Key, KeyType, Plugin, Record,
    Report, Result, Route, Schema, SchemaRef, Transform, Type, Value, logical, text_mark,
};

pub(super) use self::expand::changed_defaults;
use self::expand::{EMPTY_ARRAYS, EXPAND, Expander, NULLS};
use super::{
    is_envelope, keys, report_bare_event,
    route::Rewriter,
    row::{self, Row, in_field},
    timestamp::debezium_units_per_second,
};

const ID: &str = "table.field.event.id";
const KEY: &str = "table.field.event.key";
const PAYLOAD: &str = "table.field.event.payload";
const TIMESTAMP: &str = "table.field.event.timestamp";
const VERSION: &str = "table.field.event.schema.version";
const PLACEMENT: &str = "table.fields.additional.placement";
const MISSING: &str = "table.field.additional.missing";
const FORMER_MISSING: &str = "table.fields.additional.error.on.missing";
const ON_UPDATE: &str = "table.op.invalid.behavior";
const ROUTE: &str = "route.by.field";

pub(super) const PLUGIN: Plugin<dyn Transform> = Plugin {
    classes: &["io.debezium.transforms.outbox.EventRouter"],
    definition,
    create: |config, _, _| Ok(Box::new(EventRouter::new(config)?)),
};

fn definition() -> ConfigDef {
    let text = |name, doc| Key::new(name, KeyType::String, doc);
    let flag = |name, doc| Key::new(name, KeyType::Boolean, doc).default("false");
    let choice = |name, all: &'static [_], doc| text(name, doc).choices(all).default(all[0]);
    let placement = "More columns, each as column:header|envelope|partition, and optionally :name.";
    keys([
        text(ID, "The column for the header id.").default("id"),
        text(KEY, "The column for the key.").default("aggregateid"),
        text(PAYLOAD, "The column for the value.").default("payload"),
        text(TIMESTAMP, "The column for the timestamp. By default, the event's ts_ms."),
        text(VERSION, "The column for the version of the envelope's schema."),
        Key::new(PLACEMENT, KeyType::List, placement).check(|list| Extra::parse(list).map(drop)),
        choice(MISSING, &["error", "ignore"], "What to do if such a column is missing."),
        Key::new(FORMER_MISSING, KeyType::Boolean, "Deprecated. Whether that is an error."),
        choice(ON_UPDATE, &["warn", "error", "fatal"], "Whether an update fails the task."),
        flag(EXPAND, "Whether a JSON string becomes a struct."),
        choice(
            NULLS,
            &["optional_bytes", "ignore"],
            "Whether an expanded payload keeps its null members.",
        ),
        choice(
            EMPTY_ARRAYS,
            &["optional_string", "ignore"],
            "Whether an expanded payload keeps its empty arrays.",
        ),
        choice("field.name.adjustment.mode", Adjustment::NAMES, "How to adapt its names to Avro."),
        text(ROUTE, "The string column that selects the topic.").default("aggregatetype"),
        text("route.topic.regex", "A regular expression for that column's whole value.")
            .default("(?<routedByValue>.*)")
            .check(JavaRegex::check),
        text("route.topic.replacement", "The topic, with $1 or ${name} for a group.")
            .default("outbox.event.${routedByValue}"),
        flag("route.tombstone.on.empty.payload", "Whether an empty payload becomes a tombstone."),
    ])
    .former("debezium.op.invalid.behavior", ON_UPDATE)
    // In Debezium 1, this column was the key unless another was named.
    .former("table.field.event.payload.id", KEY)
    .deprecated(FORMER_MISSING, "use table.field.additional.missing")
    .tuning(&["table.field.event.payload.id", "table.field.event.type", "tracing.*"])
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Header,
    Envelope,
    Partition,
}

/// An item of [`PLACEMENT`].
struct Extra {
    column: String,
    place: Place,
    name: Arc<str>,
}

impl Extra {
    fn parse(list: &str) -> Result<Vec<Self>, String> {
        let parse = |item: &str| {
            let parts: Vec<_> = item.split(':').map(str::trim).collect();
            let (column, place, name) = match parts[..] {
                _ if parts.contains(&"") => return None,
                [column, place] => (column, place, column),
                [column, place, name] => (column, place, name),
                _ => return None,
            };
            let place = match &*place.to_ascii_lowercase() {
                "header" => Place::Header,
                "envelope" => Place::Envelope,
                "partition" => Place::Partition,
                _ => return None,
            };
            Some(Self { column: column.to_owned(), place, name: name.into() })
        };
        let invalid = |item| format!("'{item}' is not column:header|envelope|partition[:name]");
        let items = list.split(',').filter(|item| !item.trim().is_empty());
        items.map(|item| parse(item).ok_or_else(|| invalid(item))).collect()
    }
}

/// A row of the outbox table.
struct Event<'a> {
    schema: &'a Schema,
    values: &'a [Value],
}

impl Event<'_> {
    fn find(&self, column: &str) -> Option<(SchemaRef, Value)> {
        let (index, schema) = self.schema.field(column)?;
        Some((schema.clone(), self.values.get(index)?.clone()))
    }

    /// The column that the config's `key` names.
    fn column(&self, column: &str, key: &str) -> Result<(SchemaRef, Value)> {
        self.find(column).ok_or_else(|| {
            Error::data(format!(
                "the table has no column '{column}'; correct {key}, or limit the transform to the \
                 outbox table with a predicate"
            ))
        })
    }

    fn data(&self, column: &str, key: &str) -> Result<Data> {
        self.column(column, key).map(|(schema, value)| Data::new(schema, value))
    }
}

/// A partition or a version.
fn small_number(value: &Value, column: &str) -> Result<Option<i32>> {
    let number = value.as_i64().and_then(|it| i32::try_from(it).ok()).filter(|it| *it >= 0);
    if number.is_none() && !value.is_null() {
        return Err(in_field(column)(Error::data("expected an integer from 0 to 2147483647")));
    }
    Ok(number)
}

fn millis(schema: &Schema, value: &Value) -> Result<i64> {
    let millis = match (schema.name.as_deref().unwrap_or_default(), value) {
        (logical::TIMESTAMP, Value::Int64(millis)) => Some(*millis),
        (name, Value::Int64(units)) if name.ends_with("Timestamp") => {
            let unit = debezium_units_per_second(name);
            unit.and_then(|unit| i64::try_from(i128::from(*units) * 1000 / unit).ok())
        }
        // Differs from Debezium, which fails on a timestamptz.
        (_, Value::String(text)) => text.parse().ok().map(jiff::Timestamp::as_millisecond),
        _ => None,
    };
    millis.filter(|millis| *millis >= 0).ok_or_else(|| {
        Error::data(format!("expected a timestamp from 1970 on; correct {TIMESTAMP}"))
    })
}

struct EventRouter {
    columns: Columns,
    extras: Vec<Extra>,
    ignores_missing: bool,
    fails_on_update: bool,
    emits_tombstones: bool,
    expander: Option<Expander>,
    topics: Rewriter,
    id_header: Arc<str>,
    report: Report,
}

/// The names of the outbox table's columns.
struct Columns {
    id: String,
    key: String,
    payload: String,
    route: String,
    timestamp: Option<String>,
    version: Option<String>,
}

impl EventRouter {
    fn new(config: &Config) -> Result<Self> {
        let ignores_missing = config.choice(MISSING) == "ignore";
        let former = config.get(FORMER_MISSING).map(|_| !config.flag(FORMER_MISSING));
        if config.raw().contains_key(MISSING) && former == Some(!ignores_missing) {
            return Err(Error::fatal(format!("{FORMER_MISSING} contradicts {MISSING}; remove it")));
        }
        let (name, report) = (|key| config.text(key).to_owned(), Report::default());
        Ok(Self {
            columns: Columns {
                id: name(ID),
                key: name(KEY),
                payload: name(PAYLOAD),
                route: name(ROUTE),
                timestamp: config.get(TIMESTAMP).map(str::to_owned),
                version: config.get(VERSION).map(str::to_owned),
            },
            extras: Extra::parse(config.text(PLACEMENT)).map_err(Error::fatal)?,
            ignores_missing: former.unwrap_or(ignores_missing),
            fails_on_update: config.choice(ON_UPDATE) == "fatal",
            emits_tombstones: config.flag("route.tombstone.on.empty.payload"),
            expander: (config.flag(EXPAND)).then(|| Expander::new(config, report.clone())),
            topics: Rewriter::new(config, "route.topic.regex", "route.topic.replacement")?,
            id_header: "id".into(),
            report,
        })
    }

    /// Completes `message`, which has the headers and the time of the change event.
    fn route(&mut self, event: &Event<'_>, mut message: Record) -> Result<Record> {
        let columns = &self.columns;
        let payload = event.column(&columns.payload, PAYLOAD)?;
        let Value::String(route) = event.column(&columns.route, ROUTE)?.1 else {
            let error = Error::data("the column that selects the topic is null or not a string");
            return Err(in_field(&columns.route)(error));
        };
        message.topic = self.topics.rewrite(&route).unwrap_or_else(|| route.clone());
        let (key_schema, key) = event.column(&columns.key, KEY)?;
        message.key = Data::new(text_mark::without_mark(key_schema), key);
        let id = event.data(&columns.id, ID)?;
        message.headers.push(Header { name: self.id_header.clone(), data: id });
        if let Some(column) = &columns.timestamp {
            let (schema, value) = event.column(column, TIMESTAMP)?;
            if !value.is_null() {
                message.timestamp_ms = Some(millis(&schema, &value).map_err(in_field(column))?);
            }
        }

        let mut enclosed = Vec::new();
        for Extra { column, place, name } in &self.extras {
            if self.ignores_missing && event.schema.field(column).is_none() {
                continue;
            }
            let (schema, value) = event.column(column, PLACEMENT)?;
            match place {
                Place::Header => {
                    let data = Data::new(schema, value);
                    message.headers.push(Header { name: name.clone(), data });
                }
                Place::Envelope => enclosed.push((Field::new(name.clone(), schema), value)),
                Place::Partition => message.partition = small_number(&value, column)?,
            }
        }

        let text = payload.1.as_str().map(str::trim);
        let is_empty = payload.1.is_null() || text == Some("");
        if is_empty && self.emits_tombstones {
            return Ok(message);
        }
        let expanded = (self.expander.as_ref().zip(text).filter(|_| !is_empty))
            .map(|(expander, text)| expander.expand(&columns.payload, text));
        let expanded = expanded.transpose().map_err(in_field(&columns.payload))?;
        let (schema, value) = expanded.flatten().unwrap_or(payload);
        message.value = if self.extras.iter().any(|extra| extra.place == Place::Envelope) {
            enclosed.insert(0, (Field::new("payload", schema), value));
            self.enclose(event, &route, enclosed)?
        } else {
            Data::new(schema, value)
        };
        Ok(message)
    }

    /// Builds the value of a message that has columns beside its payload.
    fn enclose(&self, event: &Event<'_>, route: &str, all: Vec<(Field, Value)>) -> Result<Data> {
        let name = match event.schema.name.as_deref().map(|it| (it, it.rsplit_once('.'))) {
            Some((_, Some((namespace, last)))) => format!("{namespace}.{route}.{last}"),
            Some((name, None)) => format!("{route}.{name}"),
            None => route.to_owned(),
        };
        let mut named = Schema::new(Type::Struct(Vec::new())).with_name(name);
        if let Some(column) = &self.columns.version {
            named.version = small_number(&event.column(column, VERSION)?.1, column)?;
        }
        let (fields, values) = all.into_iter().unzip();
        Ok(Data::new(row::derive_struct(&named, fields)?, Value::Struct(values)))
    }

    fn skip_update(&self, topic: &str) -> Result<()> {
        let message = format!("an outbox row of '{topic}' was updated, which emits no message");
        if self.fails_on_update {
            return Err(Error::fatal(format!("{message}; set {ON_UPDATE}=warn to skip updates")));
        }
        let advice = "insert a row for each message, or add u to the source's skipped.operations";
        self.report.set_past_problem("outbox_update", format!("{message}; {advice}"));
        Ok(())
    }
}

impl Transform for EventRouter {
    fn report(&self) -> Option<Report> {
        Some(self.report.clone())
    }

    fn route(&mut self, _topic: &Arc<str>) -> Option<Route> {
        Some(Route::Mixed)
    }

    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        if record.value.value.is_null() {
            return Ok(None);
        }
        if !is_envelope(record.value.schema.as_ref()) {
            report_bare_event(&self.report, &record.value);
            return Ok(Some(record));
        }
        let Row::Struct(schema, envelope) = Row::new(&mut record.value)? else {
            return Ok(Some(record));
        };
        match envelope[row::require_field(schema, "op")?.0].as_str() {
            Some("d" | "t") => return Ok(None),
            Some("u") => return self.skip_update(&record.topic).map(|()| None),
            _ => {}
        }
        let (after, row_schema) = row::require_field(schema, "after")?;
        let Value::Struct(values) = &envelope[after] else {
            return Err(Error::data("the change event has no row in 'after'"));
        };
        let message = Record {
            timestamp_ms: schema.field("ts_ms").and_then(|(index, _)| envelope[index].as_i64()),
            // A source partitions the message by its new key.
            partition: record.partition.filter(|_| record.origin.is_some()),
            headers: record.headers,
            origin: record.origin,
            ..Record::default()
        };
        self.route(&Event { schema: row_schema, values }, message).map(Some)
    }
}
