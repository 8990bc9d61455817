//! What the connectors' tests against real servers share.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use ottla_connect_api::*;
use parking_lot::Mutex;
use serde_json::{Value as Json, json};

use crate::{mysql::MySqlConnector, settings::Common};

/// Bounds the polls of a test that waits for something, so that a bug fails instead of hanging.
pub(crate) const MAX_POLLS: usize = 240;

/// A task with the report of its context.
pub(crate) struct Task(pub Box<dyn SourceTask>, pub Report);

impl Task {
    pub(crate) const fn report(&self) -> &Report {
        &self.1
    }
}

impl Deref for Task {
    type Target = dyn SourceTask;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl DerefMut for Task {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut *self.0
    }
}

/// Keeps the problems about lost data and the pins from one run to the next, as the runtime does.
#[derive(Default)]
pub(crate) struct Reports(Mutex<Report>, Arc<Mutex<Pins>>);

impl Reports {
    pub(crate) fn pins(&self) -> Arc<Mutex<Pins>> {
        self.1.clone()
    }

    /// Does what the confirmation of a review does.
    pub(crate) fn approve(&self) {
        self.1.lock().values_mut().for_each(|pin| pin.is_approved = pin.proposal.is_some());
    }

    pub(crate) fn next(&self) -> Report {
        let report = Report::default();
        let last = std::mem::replace(&mut *self.0.lock(), report.clone());
        let current = last.current_problems();
        for (key, message) in last.problems() {
            if !current.contains_key(&key) {
                report.set_past_problem(&key, message);
            }
        }
        report
    }
}

/// Takes a batch's bad records, or fails as the runtime does without `errors.tolerance=all`.
pub(crate) fn tolerate(batch: &mut SourceBatch, config: &RawConfig) -> Result<Vec<BadRecord>> {
    let is_tolerant = config.get("errors.tolerance").is_some_and(|mode| mode == "all");
    match batch.bad_records.first() {
        Some(bad) if !is_tolerant => Err(bad.error.clone()),
        _ => Ok(std::mem::take(&mut batch.bad_records)),
    }
}

/// The first column of a record's new row, which is its ID, and the others with their schemas.
pub(crate) fn after(record: &Record) -> (i32, Vec<(&Value, &Schema)>) {
    let (index, schema) = record.value.schema.as_ref().unwrap().field("after").unwrap();
    if let (Value::Struct(envelope), Type::Struct(fields)) = (&record.value.value, &schema.kind)
        && let Value::Struct(values) = &envelope[index]
        && let [Value::Int32(id), others @ ..] = &values[..]
    {
        return (*id, others.iter().zip(fields[1..].iter().map(|field| &*field.schema)).collect());
    }
    panic!("{record:?} has no new row");
}

/// The columns that are not null, as text, in which a NaN equals itself.
pub(crate) fn rows_by_id(records: &[Record]) -> BTreeMap<i32, String> {
    let row = |(id, columns): (i32, Vec<(&Value, &Schema)>)| {
        let values = columns.into_iter().map(|(value, _)| value).enumerate();
        (id, format!("{:?}", Vec::from_iter(values.filter(|(_, value)| !value.is_null()))))
    };
    records.iter().map(after).map(row).collect()
}

/// Checks a value against its schema, and returns it as JSON. Bytes become an array.
fn to_json(value: &Value, schema: &Schema) -> Json {
    match (value, &schema.kind) {
        (Value::Null, _) if schema.optional => Json::Null,
        (Value::Boolean(value), Type::Boolean) => json!(value),
        (Value::Int8(value), Type::Int8) => json!(value),
        (Value::Int16(value), Type::Int16) => json!(value),
        (Value::Int32(value), Type::Int32) => json!(value),
        (Value::Int64(value), Type::Int64) => json!(value),
        (Value::Float32(value), Type::Float32) => json!(value),
        (Value::Float64(value), Type::Float64) => json!(value),
        (Value::String(value), Type::String) => json!(**value),
        (Value::Bytes(value), Type::Bytes) => json!(value[..]),
        (Value::Array(values), Type::Array(schema)) => {
            values.iter().map(|value| to_json(value, schema)).collect()
        }
        (Value::Map(entries), Type::Map { value: schema, .. }) => {
            entries.iter().map(|(k, v)| (k.as_str().unwrap(), to_json(v, schema))).collect()
        }
        (Value::Struct(values), Type::Struct(fields)) if values.len() == fields.len() => {
            fields.iter().zip(values).map(|(f, v)| (&*f.name, to_json(v, &f.schema))).collect()
        }
        _ => panic!("{value:?} does not match {schema:?}"),
    }
}

pub(crate) fn payload(data: &Data) -> Json {
    data.schema.as_ref().map_or(Json::Null, |schema| to_json(&data.value, schema))
}

/// Each record as `table op key after`, with `-` for a tombstone's operation, or as `table phase`.
pub(crate) fn summary(records: &[Record], prefix: &str) -> Vec<String> {
    let line = |record: &Record| {
        let (topic, value) = (record.topic.trim_start_matches(prefix), payload(&record.value));
        if let Some(marker) = record.marker() {
            return format!("{topic} {:?}", marker.phase).to_lowercase();
        }
        let op = value["op"].as_str().unwrap_or("-");
        format!("{topic} {op} {} {}", payload(&record.key), value["after"]).replace('"', "")
    };
    records.iter().map(line).collect()
}

/// Each marker as `table phase`.
pub(crate) fn markers(records: &[Record]) -> Vec<String> {
    let line = |Marker { table, phase, .. }| {
        format!("{} {phase:?}", table.rsplit('.').next().unwrap()).to_lowercase()
    };
    records.iter().filter_map(Record::marker).map(line).collect()
}

/// The records of a topic that make up its copy: those since the last repair, without its markers.
pub(crate) fn since_repair<'a>(records: &'a [Record], topic: &str) -> Vec<&'a Record> {
    let (mut kept, mut is_complete) = (Vec::new(), true);
    for record in records.iter().filter(|record| *record.topic == *topic) {
        match record.marker().map(|marker| marker.phase) {
            Some(Phase::Begin) => (kept, is_complete) = (Vec::new(), false),
            Some(Phase::End) => is_complete = true,
            None => kept.push(record),
        }
    }
    assert!(is_complete, "the repair of {topic} has not ended");
    kept
}

/// The shared settings of a config, which needs no connection keys.
pub(crate) fn settings(mut config: RawConfig) -> Common {
    for key in ["topic.prefix", "database.hostname", "database.user"] {
        config.insert(key.to_owned(), "p".to_owned());
    }
    let definition = MySqlConnector { is_mariadb: false }.definition();
    Common::new(&definition.parse(config).unwrap(), "database").unwrap()
}

pub(crate) fn assert_fatal<T>(result: Result<T>, expected: &str) {
    let error = result.err();
    assert!(matches!(&error, Some(Error::Fatal(text)) if text.contains(expected)), "{error:?}");
}
