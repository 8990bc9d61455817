//! The Iceberg sinks' `DebeziumTransform`, which replaces a change event with its row and the field
//! `_cdc`. The reference is that class in Apache Iceberg, which equals the one in Tabular's 0.6.19.

use std::{mem, sync::Arc};

use ottla_connect_api::{
    Config, ConfigDef, Data, Error, Field, Key, KeyType, LossyModes, Plugin, Record, Result,
    Schema, SchemaCache, SchemaRef, Transform, Type, Value, headers, logical,
};

use super::{
    allow_overwrite, keys,
    row::{self, Row},
};

const PATTERN: &str = "cdc.target.pattern";
const METADATA: &str = "_cdc";

pub(super) const PLUGIN: Plugin<dyn Transform> = Plugin {
    classes: &[
        "org.apache.iceberg.connect.transforms.DebeziumTransform",
        "io.tabular.iceberg.connect.transforms.DebeziumTransform",
    ],
    definition,
    create: |config, _, _| Ok(Box::new(ChangeRow::new(config))),
};

fn definition() -> ConfigDef {
    let doc = "The value of _cdc.target, in which {db} and {table} are replaced.";
    keys([Key::new(PATTERN, KeyType::String, doc).default("{db}.{table}")])
}

/// The schema of the results for one schema of rows and one of keys.
struct Output {
    key: Option<SchemaRef>,
    schema: SchemaRef,
}

impl Output {
    fn new(row: &Schema, key: Option<&SchemaRef>) -> Result<Self> {
        let text = |name| Field::new(name, Schema::new(Type::String));
        let mut metadata = vec![
            text("op"),
            Field::new("ts", logical::timestamp()),
            Field::new("offset", Schema::new(Type::Int64).with_optional(true)),
            text("source"),
            text("target"),
        ];
        metadata.extend(key.map(|key| Field::new("key", key.clone())));
        let metadata = Field::new(METADATA, Schema::new(Type::Struct(metadata)));
        let fields = row.fields().iter().cloned().chain([metadata]).collect();
        Ok(Self { key: key.cloned(), schema: row::derive_struct(row, fields)?.into() })
    }

    fn has_key(&self, key: Option<&SchemaRef>) -> bool {
        match (&self.key, key) {
            (Some(own), Some(key)) => Arc::ptr_eq(own, key) || own == key,
            (own, key) => own.is_none() && key.is_none(),
        }
    }
}

struct ChangeRow {
    pattern: String,
    /// The schema of a truncate's row.
    no_fields: SchemaRef,
    outputs: SchemaCache<Output>,
    modes: LossyModes,
}

impl ChangeRow {
    fn new(config: &Config) -> Self {
        Self {
            pattern: config.text(PATTERN).into(),
            no_fields: Schema::new(Type::Struct(Vec::new())).into(),
            outputs: SchemaCache::default(),
            modes: LossyModes::new(config.raw()),
        }
    }

    /// The fields of `_cdc` before its key.
    fn metadata(
        &self,
        op: &str,
        record: &Record,
        has_schema: bool,
    ) -> Result<[(&'static str, Value); 5]> {
        let event = &record.value;
        let time = find(event, &["ts_ms"]).cloned().unwrap_or_default();
        let time = match has_schema {
            true => Value::Int64(time.as_i64().ok_or_else(|| not_an_event("ts_ms"))?),
            false => time,
        };
        let name = |field| find(event, &["source", field]).and_then(Value::as_str);
        let db = name("schema").or_else(|| name("db")).ok_or_else(|| not_an_event("source.db"))?;
        let table = name("table").ok_or_else(|| not_an_event("source.table"))?;
        let target = self.pattern.replace("{db}", db).replace("{table}", table);
        Ok([
            ("op", op.into()),
            ("ts", time),
            ("offset", record.origin.as_ref().map_or(Value::Null, |it| Value::Int64(it.offset))),
            ("source", Value::String(format!("{db}.{table}").into())),
            ("target", Value::String(target.into())),
        ])
    }
}

fn find<'a>(event: &'a Data, path: &[&str]) -> Option<&'a Value> {
    let step = |(schema, value): (Option<&'a SchemaRef>, &'a Value), name: &&str| {
        value.field(schema.map(|schema| &**schema), name)
    };
    path.iter().try_fold((event.schema.as_ref(), &event.value), step).map(|(_, value)| value)
}

/// Moves a field out of an event.
fn take(event: &mut Data, name: &str) -> Result<Data> {
    Ok(match Row::new(event)? {
        Row::Struct(schema, values) => {
            let (index, field) = row::require_field(schema, name)?;
            Data::new(field.clone(), mem::take(&mut values[index]))
        }
        Row::Map(entries) => {
            let found = entries.iter_mut().find(|it| it.0.as_str() == Some(name));
            Data::schemaless(found.map(|it| mem::take(&mut it.1)).unwrap_or_default())
        }
    })
}

fn not_an_event(field: &str) -> Error {
    Error::data(format!(
        "expected a change event of a table, but the record has no '{field}'; check the converter's \
         schemas.enable, and exclude other topics, such as those of heartbeats and messages"
    ))
}

impl Transform for ChangeRow {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        if record.value.value.is_null() {
            return Ok(Some(record));
        }
        let op = find(&record.value, &["op"]).and_then(Value::as_str);
        let (op, image) = match op.ok_or_else(|| not_an_event("op"))? {
            "u" => ("U", Some("after")),
            "d" => ("D", Some("before")),
            // Differs from Iceberg, whose transform fails on a truncate or drops it.
            "t" => ("T", None),
            _ => ("I", Some("after")),
        };
        let is_row = |value: &Value| matches!(value, Value::Struct(_) | Value::Map(_));
        let mut row = match image {
            Some(name) if find(&record.value, &[name]).is_some_and(is_row) => {
                take(&mut record.value, name)?
            }
            // Differs from Iceberg, whose transform fails on an event without its row or drops it.
            Some(_) if op == "D" && is_row(&record.key.value) => record.key.clone(),
            Some(_) if op == "D" => {
                return Err(Error::data(
                    "the delete event has no 'before', and its key has no fields, so it names no \
                     row; check key.converter, and the source table's key",
                ));
            }
            Some(name) => return Err(not_an_event(name)),
            None if record.value.schema.is_none() => Data::schemaless(Value::Map(Vec::new())),
            None => Data::new(self.no_fields.clone(), Value::Struct(Vec::new())),
        };
        let metadata = self.metadata(op, &record, row.schema.is_some())?;
        let key = &record.key;
        match Row::new(&mut row)? {
            // Differs from Iceberg, whose transform replaces each null that has a default.
            Row::Struct(input, fields) => {
                let key_schema =
                    key.schema.as_ref().filter(|it| it.optional || !key.value.is_null());
                let output =
                    self.outputs.get_or_try_insert(input, || Output::new(input, key_schema))?;
                if !output.has_key(key_schema) {
                    *output = Output::new(input, key_schema)?;
                }
                let metadata = metadata.into_iter().map(|(_, value)| value);
                let metadata = metadata.chain(key_schema.map(|_| key.value.clone()));
                fields.push(Value::Struct(metadata.collect()));
                *input = output.schema.clone();
            }
            Row::Map(entries) => {
                let has_offset = record.origin.is_some();
                let key = matches!(key.value, Value::Map(_)).then(|| ("key", key.value.clone()));
                let metadata = metadata.into_iter().filter(|it| it.0 != "offset" || has_offset);
                let metadata = metadata.chain(key).map(|(name, value)| (name.into(), value));
                if entries.extract_if(.., |it| it.0.as_str() == Some(METADATA)).count() > 0 {
                    allow_overwrite(self.modes, "rename or exclude the column _cdc")?;
                }
                entries.push((METADATA.into(), Value::Map(metadata.collect())));
            }
        }
        record.value = row;
        record.headers.extend(image.is_none().then(headers::truncate));
        Ok(Some(record))
    }
}
