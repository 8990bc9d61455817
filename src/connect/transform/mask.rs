//! `MaskField`, which replaces the values of fields.
//!
//! It fails closed: a named field is masked or the record fails. So does a record in which the
//! config evidently means a field that it does not match.

use ottla_connect_api::{
    Config, ConfigDef, Data, Error, Key, KeyType, Record, Result, Schema, Transform, Type, Value,
    logical,
};

use super::{
    Nulls, Side, cast, check_not_empty, keys, list, replace_null_key,
    row::{self, Row, in_field, type_name},
};

pub(super) struct MaskField {
    side: Side,
    names: Vec<String>,
    replacement: Option<String>,
    nulls: Nulls,
}

impl MaskField {
    pub(super) fn definition() -> ConfigDef {
        let fields = Key::new("fields", KeyType::List, "The top-level fields to mask.");
        let replacement = "The new value of strings and numbers. By default, empty or zero.";
        keys([
            fields.required().check(check_not_empty),
            Key::new("replacement", KeyType::String, replacement),
            replace_null_key(),
        ])
    }

    pub(super) fn new(config: &Config, side: Side) -> Result<Self> {
        Ok(Self {
            side,
            names: list(config, "fields"),
            replacement: config.get("replacement").map(str::to_owned),
            nulls: Nulls::new(config),
        })
    }

    fn mask(&self, schema: Option<&Schema>, value: &Value) -> Result<Value> {
        let decimal = schema.filter(|schema| schema.is_named(logical::DECIMAL));
        let times = [logical::DATE, logical::TIME, logical::TIMESTAMP];
        let is_time = schema.is_some_and(|schema| times.iter().any(|name| schema.is_named(name)));
        let replacement = self.replacement.as_deref();
        let number = |kind| cast::parse(replacement.unwrap_or("0"), &kind);
        let masked = match (value, decimal) {
            (Value::Null, _) => Some(Value::Null),
            (Value::String(_), _) => Some(replacement.unwrap_or_default().into()),
            (Value::Bytes(_), Some(schema)) => {
                let (scale, number) = (logical::scale(schema)?, replacement.unwrap_or("0").parse());
                number.ok().and_then(|number| logical::from_decimal(&number, scale).ok())
            }
            _ if is_time && replacement.is_some() => None,
            (Value::Int8(_), _) => number(Type::Int8),
            (Value::Int16(_), _) => number(Type::Int16),
            (Value::Int32(_), _) => number(Type::Int32),
            (Value::Int64(_), _) => number(Type::Int64),
            (Value::Float32(_), _) => number(Type::Float32),
            (Value::Float64(_), _) => number(Type::Float64),
            _ if replacement.is_some() => None,
            (Value::Boolean(_), _) => Some(Value::Boolean(false)),
            (Value::Array(_), _) => Some(Value::Array(Vec::new())),
            (Value::Map(_), _) => Some(Value::Map(Vec::new())),
            (Value::Bytes(_) | Value::Struct(_), _) => None,
        };
        masked.ok_or_else(|| {
            let kind = type_name(value);
            let with = if replacement.is_some() { " with the replacement" } else { "" };
            Error::data(format!(
                "cannot mask this {kind} value{with}; exclude it with ReplaceField"
            ))
        })
    }

    /// Differs from Kafka, which passes such records unmasked.
    fn check_for_near_miss(&self, data: &Data, name: &str) -> Result<()> {
        let is_variant = |other: &str| {
            other.eq_ignore_ascii_case(name) && !self.names.iter().any(|name| name == other)
        };
        let has_variant = match (&data.schema, &data.value) {
            (_, Value::Map(entries)) => {
                entries.iter().any(|(key, _)| key.as_str().is_some_and(is_variant))
            }
            (Some(schema), _) => schema.fields().iter().any(|field| is_variant(&field.name)),
            _ => false,
        };
        let is_change_event = has_path(data, ["op"]) && has_path(data, ["source"]);
        let is_column = || ["before", "after"].iter().any(|row| has_path(data, [row, name]));
        let problem = if has_variant {
            "the record spells this field in another case; add that spelling to fields"
        } else if has_path(data, name.split('.')) {
            "cannot mask a nested field; put Flatten before this transform"
        } else if is_change_event && is_column() {
            "cannot mask a column of a change event; put ExtractNewRecordState first"
        } else {
            return Ok(());
        };
        Err(in_field(name)(Error::data(problem)))
    }
}

impl Transform for MaskField {
    fn field_after<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        (matches!(self.side, Side::Key) || self.names.iter().all(|it| it != name)).then_some(name)
    }

    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let data = self.side.of(&mut record);
        // Differs from Kafka, which fails on a tombstone.
        if data.value.is_null() {
            return Ok(Some(record));
        }
        for name in self.names.iter().filter(|name| !has_path(data, [name.as_str()])) {
            self.check_for_near_miss(data, name)?;
        }
        match self.nulls.row(data)? {
            Row::Map(entries) => {
                for name in &self.names {
                    row::update_entry(entries, name, |value| self.mask(None, value))?;
                }
            }
            Row::Struct(schema, values) => {
                for (field, value) in schema.fields().iter().zip(values) {
                    if self.names.iter().any(|name| **name == *field.name) {
                        let masked = self.mask(Some(&field.schema), value);
                        *value = masked.map_err(in_field(&field.name))?;
                    }
                }
            }
        }
        Ok(Some(record))
    }
}

fn has_path(data: &Data, path: impl IntoIterator<Item = impl AsRef<str>>) -> bool {
    let root = (data.schema.as_ref(), &data.value);
    let found = path.into_iter().try_fold(root, |(schema, value), name| {
        value.field(schema.map(|schema| &**schema), name.as_ref())
    });
    found.is_some()
}
