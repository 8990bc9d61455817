//! `schema.compatibility`: converts a record to the schema of the open files, if that is allowed.

use std::sync::Arc;

use ottla_connect_api::{Data, Schema, SchemaRef, Type, Value};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compatibility {
    None,
    /// Older records are converted to the newest schema seen.
    Backward,
    /// Newer records are converted to the oldest schema seen, which drops their new fields.
    Forward,
}

impl Compatibility {
    pub(super) fn new(name: &str) -> Self {
        match name {
            "BACKWARD" | "FULL" => Self::Backward,
            "FORWARD" => Self::Forward,
            _ => Self::None,
        }
    }

    /// Returns `data` with the schema `current`, or unchanged if it needs new files.
    pub(super) fn adapt(self, data: Data, current: Option<&SchemaRef>) -> Data {
        let (Some(own), Some(current)) = (&data.schema, current) else { return data };
        let is_allowed = match (self, own.version, current.version) {
            (Self::Backward, Some(own), Some(current)) => own < current,
            (Self::Forward, Some(own), Some(current)) => own > current,
            _ => false,
        };
        let drops_fields = self == Self::Forward;
        match is_allowed.then(|| project(&data.value, own, current, drops_fields)).flatten() {
            Some(value) => Data::new(current.clone(), value),
            None => data,
        }
    }
}

pub(super) fn is_same(a: Option<&SchemaRef>, b: Option<&SchemaRef>) -> bool {
    matches!((a, b), (Some(a), Some(b)) if Arc::ptr_eq(a, b)) || a == b
}

/// Returns `None` if `to` cannot hold the value.
fn project(value: &Value, from: &Schema, to: &Schema, drops_fields: bool) -> Option<Value> {
    let project =
        |value: &Value, from: &Schema, to: &Schema| project(value, from, to, drops_fields);
    let absent =
        |schema: &Schema| schema.default.clone().or(schema.optional.then_some(Value::Null));
    if from.name != to.name || from.parameters.get("scale") != to.parameters.get("scale") {
        return None;
    }
    Some(match (value, &from.kind, &to.kind) {
        (Value::Null, ..) => to.optional.then_some(Value::Null)?,
        (Value::Struct(values), _, Type::Struct(fields)) => {
            let mut own = from.fields().iter().zip(values);
            if !drops_fields
                && own.any(|(field, value)| !value.is_null() && to.field(&field.name).is_none())
            {
                return None;
            }
            let fields = fields.iter().map(|field| match from.field(&field.name) {
                Some((index, schema)) => project(values.get(index)?, schema, &field.schema),
                None => absent(&field.schema),
            });
            Value::Struct(fields.collect::<Option<_>>()?)
        }
        (Value::Array(items), Type::Array(from), Type::Array(to)) => {
            Value::Array(items.iter().map(|item| project(item, from, to)).collect::<Option<_>>()?)
        }
        (Value::Map(entries), Type::Map { key, value }, Type::Map { key: k, value: v }) => {
            let entry = |(a, b): &(_, _)| Some((project(a, key, k)?, project(b, value, v)?));
            Value::Map(entries.iter().map(entry).collect::<Option<_>>()?)
        }
        (_, from, to) if from == to => value.clone(),
        (Value::Float32(number), _, Type::Float64) => Value::Float64((*number).into()),
        (_, _, Type::Int16) => Value::Int16(value.as_i64()?.try_into().ok()?),
        (_, _, Type::Int32) => Value::Int32(value.as_i64()?.try_into().ok()?),
        (_, _, Type::Int64) => Value::Int64(value.as_i64()?),
        (_, _, Type::Float64) => Value::Float64(i32::try_from(value.as_i64()?).ok()?.into()),
        _ => return None,
    })
}
