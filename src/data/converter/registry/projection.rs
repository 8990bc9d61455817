//! Fits a value to a registered schema that was not derived from the value's own.
//!
//! Fields match by name. A field that the target lacks is dropped, and one that the value lacks
//! receives its default. Numbers convert only if they keep their value.

use crate::{
    api::{Error, Field, Result, Schema, Type, Value, logical},
    converter::{
        avro,
        json::{self, Style},
        limits::deeper,
        values::{self, in_field, mismatch},
    },
};

pub(super) fn project(source: Option<&Schema>, value: &Value, target: &Schema) -> Result<Value> {
    fit(source, value, target, 0)
}

fn fit(source: Option<&Schema>, value: &Value, target: &Schema, depth: usize) -> Result<Value> {
    if let Some(union) = source.filter(|schema| is_union(schema))
        && let Value::Struct(members) = value
    {
        let (index, member) = values::union_member(members)?.unwrap_or((0, &Value::Null));
        let schema = union.fields().get(index).map(|field| &*field.schema);
        return fit(schema, member, target, deeper(depth)?);
    }
    if value.is_null() {
        return values::or_default(target, value, !target.optional).cloned();
    }
    if is_union(target) {
        return member(source, value, target.fields(), deeper(depth)?);
    }
    if target.is_named(json::UNTYPED) && !source.is_some_and(|s| s.is_named(json::UNTYPED)) {
        let mut text = Vec::new();
        json::write(&mut text, source, value, Style::default())?;
        return Ok(Value::from(&*String::from_utf8_lossy(&text)));
    }
    if let Some((from, to)) = source.and_then(logical_name).zip(logical_name(target))
        && from != to
    {
        return Err(Error::data(format!("a {from} cannot be written as a {to}")));
    }
    let inner = source.map(|schema| &schema.kind);
    Ok(match (&target.kind, value) {
        (Type::Bytes, _) if values::is_decimal(target) => {
            let number = match (source.filter(|schema| values::is_decimal(schema)), value) {
                (Some(schema), Value::Bytes(bytes)) => Some(values::decimal(schema, bytes)?),
                (None, Value::Bytes(_)) => return Ok(value.clone()),
                (_, Value::Float64(number)) => values::parse_decimal(&format!("{number:e}")),
                _ => value.as_i64().map(Into::into),
            };
            let number = number.ok_or_else(|| mismatch("decimal", value))?;
            logical::from_decimal(&number, logical::scale(target)?)?
        }
        (Type::Boolean, Value::Boolean(_))
        | (Type::Float32, Value::Float32(_))
        | (Type::Float64, Value::Float64(_))
        | (Type::String, Value::String(_))
        | (Type::Bytes, Value::Bytes(_)) => value.clone(),
        (Type::Float64, Value::Float32(number)) => Value::Float64((*number).into()),
        (Type::Array(target), Value::Array(items)) => {
            let source = if let Some(Type::Array(item)) = inner { Some(&**item) } else { None };
            let items = items.iter().map(|item| fit(source, item, target, deeper(depth)?));
            Value::Array(items.collect::<Result<_>>()?)
        }
        (Type::Map { key: key_target, value: value_target }, Value::Map(entries)) => {
            let (keys, values) = match inner {
                Some(Type::Map { key, value }) => (Some(&**key), Some(&**value)),
                _ => (None, None),
            };
            let depth = deeper(depth)?;
            let entries = entries.iter().map(|(key, value)| {
                Ok((fit(keys, key, key_target, depth)?, fit(values, value, value_target, depth)?))
            });
            Value::Map(entries.collect::<Result<_>>()?)
        }
        (Type::Struct(fields), Value::Struct(_) | Value::Map(_)) => {
            let fields = fields.iter().map(|Field { name, schema: target }| {
                let fitted = match field(source, value, name) {
                    Some((source, value)) => fit(source, value, target, deeper(depth)?),
                    None => values::or_default(target, &Value::Null, true).cloned(),
                };
                fitted.map_err(in_field(name))
            });
            Value::Struct(fields.collect::<Result<_>>()?)
        }
        (kind, _) => number(kind, value).ok_or_else(|| mismatch(kind.name(), value))?,
    })
}

fn number(kind: &Type, value: &Value) -> Option<Value> {
    if let (Type::Float32, Value::Float64(wide)) = (kind, value) {
        let narrow = *wide as f32;
        return (format!("{narrow:e}") == format!("{wide:e}")).then_some(Value::Float32(narrow));
    }
    let whole = value.as_i64()?;
    match kind {
        Type::Float32 if whole.unsigned_abs() <= 1 << 24 => Some(Value::Float32(whole as f32)),
        Type::Float64 if whole.unsigned_abs() <= 1 << 53 => Some(Value::Float64(whole as f64)),
        _ => values::integer(kind, whole).ok(),
    }
}

/// Finds a field by its name, or by its scrubbed name.
fn field<'a>(
    source: Option<&'a Schema>,
    value: &'a Value,
    name: &str,
) -> Option<(Option<&'a Schema>, &'a Value)> {
    let scrubbed = || {
        let is_it = |f: &&Field| values::identifier(&f.name, true).is_ok_and(|own| own == name);
        value.field(source, &source?.fields().iter().find(is_it)?.name)
    };
    let (schema, value) = value.field(source, name).or_else(scrubbed)?;
    Some((schema.map(|schema| &**schema), value))
}

/// Selects the first member that fits, starting with those of the value's name and type.
fn member(
    source: Option<&Schema>,
    value: &Value,
    members: &[Field],
    depth: usize,
) -> Result<Value> {
    let mut candidates: Vec<_> = members.iter().map(|field| &*field.schema).enumerate().collect();
    candidates.sort_by_key(|(_, member)| {
        source.map(|source| (source.name != member.name, source.kind.name() != member.kind.name()))
    });
    let fitted = candidates.into_iter().find_map(|(index, member)| {
        Some(values::union_of(members.len(), index, fit(source, value, member, depth).ok()?))
    });
    fitted.ok_or_else(|| mismatch("union", value))
}

fn is_union(schema: &Schema) -> bool {
    schema.is_named(avro::UNION) || schema.is_named(json::UNION)
}

fn logical_name(schema: &Schema) -> Option<&str> {
    let names = [logical::DECIMAL, logical::DATE, logical::TIME, logical::TIMESTAMP];
    schema.name.as_deref().filter(|name| names.contains(name)).map(values::simple_name)
}
