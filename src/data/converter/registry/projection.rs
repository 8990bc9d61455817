//! Fits a value to a registered schema that was not derived from the value's own.
//!
//! Fields match by name. A field that the target lacks is a loss, and one that the value lacks
//! receives its default. Numbers and times convert only if they keep their value.

use std::cmp::Reverse;

use ottla_schema::format::Format;

use super::times::{self, Unit};
use crate::{
    api::{Error, Field, Loss, Result, Schema, Type, Value, logical},
    converter::{
        Tracker, avro, is_unsigned,
        json::{self, Json, Style},
        limits::deeper,
        values::{self, in_field, mismatch},
    },
};

/// The parameter of a target's field in which a null is read as zero or as empty.
pub(crate) const HAS_NO_NULL: &str = "ottla.has.no.null";

#[derive(Clone, Copy)]
struct Context<'a> {
    format: Format,
    tracker: &'a Tracker,
}

pub(super) fn project(
    source: Option<&Schema>,
    value: &Value,
    target: &Schema,
    format: Format,
    tracker: &Tracker,
) -> Result<Value> {
    fit(source, value, target, 0, Context { format, tracker })
}

fn fit(
    source: Option<&Schema>,
    value: &Value,
    target: &Schema,
    depth: usize,
    context: Context<'_>,
) -> Result<Value> {
    let tracker = context.tracker;
    if let Some(union) = source.filter(|schema| is_union(schema))
        && let Value::Struct(members) = value
    {
        let (index, member) = values::union_member(members)?.unwrap_or((0, &Value::Null));
        let schema = union.fields().get(index).map(|field| &*field.schema);
        return fit(schema, member, target, deeper(depth)?, context);
    }
    if value.is_null() {
        if target.parameters.contains_key(HAS_NO_NULL) {
            let cause = "the field is not optional in the registered schema, so a null would be \
                         read as zero or as empty";
            tracker.lose(Loss::DroppedField, cause)?;
        }
        let fitted = values::or_default(target, value, !target.optional)?;
        // Only the codec knows whether the config lets a default replace the null.
        return Ok(if tracker.is_exact() { Value::Null } else { fitted.clone() });
    }
    if is_union(target) {
        return member(source, value, target.fields(), deeper(depth)?, context);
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
    if let Some((source, count)) = source.zip(value.as_i64()).filter(|_| tracker.is_exact()) {
        let units = Unit::of(source).and_then(|from| Some((from, Unit::of(target)?)));
        if let Some(units) = units.filter(|(from, to)| from != to) {
            let holds_nanos = context.format == Format::Protobuf;
            return times::convert(count, units, target, holds_nanos, tracker);
        }
    }
    if value.as_i64().is_some_and(i64::is_negative)
        && is_unsigned(target) != source.is_some_and(is_unsigned)
    {
        tracker.overflow("the number does not fit, because only one of the types has a sign")?;
    }
    let inner = source.map(|schema| &schema.kind);
    Ok(match (&target.kind, value) {
        (kind, _) if value.detail().is_some() && inner == Some(kind) => value.clone(),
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
            let items = items.iter().map(|item| fit(source, item, target, deeper(depth)?, context));
            Value::Array(items.collect::<Result<_>>()?)
        }
        (Type::Map { key: key_target, value: value_target }, Value::Map(entries)) => {
            let (keys, values) = match inner {
                Some(Type::Map { key, value }) => (Some(&**key), Some(&**value)),
                _ => (None, None),
            };
            let depth = deeper(depth)?;
            let entries = entries.iter().map(|(key, value)| {
                Ok((
                    fit(keys, key, key_target, depth, context)?,
                    fit(values, value, value_target, depth, context)?,
                ))
            });
            Value::Map(entries.collect::<Result<_>>()?)
        }
        (Type::Struct(fields), Value::Struct(_) | Value::Map(_)) => {
            let mut found = 0;
            let fitted = fields.iter().map(|Field { name, schema: target }| {
                let own = field(source, value, name);
                found += usize::from(own.is_some());
                let fitted = match own {
                    Some((source, value)) => fit(source, value, target, deeper(depth)?, context),
                    None => values::or_default(target, &Value::Null, true).cloned(),
                };
                fitted.map_err(in_field(name))
            });
            let fitted = fitted.collect::<Result<_>>()?;
            match value {
                Value::Struct(all) if found < all.len() => drop_field(source, fields, tracker)?,
                Value::Map(all) if found < all.len() => drop_field(None, fields, tracker)?,
                _ => {}
            }
            Value::Struct(fitted)
        }
        (kind, _) => number(kind, value).ok_or_else(|| mismatch(kind.name(), value))?,
    })
}

/// Reports that `targets` lack a field. The keys of a map are data, so only a struct's is named.
fn drop_field(source: Option<&Schema>, targets: &[Field], tracker: &Tracker) -> Result<()> {
    tracker.lose(Loss::DroppedField, "the registered schema lacks a field").map_err(|error| {
        let is_target = |name: &str| targets.iter().any(|target| *target.name == *name);
        let mut names = source.map_or(&[][..], Schema::fields).iter().map(|field| &*field.name);
        let is_lost = |name: &&str| {
            !is_target(name) && !values::identifier(name, true).is_ok_and(|it| is_target(&it))
        };
        match names.find(is_lost) {
            Some(name) => in_field(name)(error),
            None => error,
        }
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

/// Selects the first member that fits, starting with those of the value's name and type. Among
/// structs of one rank, it selects the one that violates the fewest constants and keeps the most.
fn member(
    source: Option<&Schema>,
    value: &Value,
    members: &[Field],
    depth: usize,
    context: Context<'_>,
) -> Result<Value> {
    let mut candidates: Vec<_> = members.iter().map(|field| &*field.schema).enumerate().collect();
    let rank = |member: &Schema| {
        source.map(|source| (source.name != member.name, source.kind.name() != member.kind.name()))
    };
    candidates.sort_by_key(|(_, member)| rank(member));
    let attempt =
        |(index, member)| Ok((index, member, fit(source, value, member, depth, context)?));
    let (mut candidates, mut struct_error) = (candidates.into_iter(), None);
    let best = candidates.find_map(|candidate| match attempt(candidate) {
        Ok(found) => Some(found),
        Err(error) => {
            // The closest struct's error names the field that does not fit.
            if struct_error.is_none() && !candidate.1.fields().is_empty() {
                struct_error = Some(error);
            }
            None
        }
    });
    let struct_error = struct_error.filter(|_| matches!(value, Value::Struct(_) | Value::Map(_)));
    let mut best = best.ok_or_else(|| struct_error.unwrap_or_else(|| mismatch("union", value)))?;
    let first = best.1;
    let is_rival = |member: &Schema| {
        !first.fields().is_empty() && !member.fields().is_empty() && rank(member) == rank(first)
    };
    let cost = |(_, member, value): &(usize, &Schema, Value)| {
        let (violations, kept) = score(member, value);
        (violations, Reverse(kept))
    };
    for rival in candidates.filter(|(_, member)| is_rival(member)).flat_map(attempt) {
        best = std::cmp::min_by_key(best, rival, cost);
    }
    Ok(values::union_of(members.len(), best.0, best.2))
}

/// Counts the values that violate their schema's constants, and those that are not null or a default.
fn score(schema: &Schema, value: &Value) -> (usize, usize) {
    let add = |sum: (usize, usize), part: (usize, usize)| (sum.0 + part.0, sum.1 + part.1);
    let constant = match (&schema.kind, value) {
        (_, Value::Null) => return (0, 0),
        _ if schema.default.as_ref() == Some(value) => return (0, 0),
        (Type::Struct(fields), Value::Struct(values)) => {
            let parts = fields.iter().zip(values).map(|(field, value)| score(&field.schema, value));
            return parts.fold((0, usize::from(!is_union(schema))), add);
        }
        (Type::Array(item), Value::Array(items)) => {
            return items.iter().map(|value| score(item, value)).fold((0, 1), add);
        }
        (Type::Map { value: item, .. }, Value::Map(entries)) => {
            return entries.iter().map(|(_, value)| score(item, value)).fold((0, 1), add);
        }
        _ if !schema.parameters.contains_key(json::CONSTANTS) => return (0, 1),
        (_, Value::Boolean(flag)) => Json::Boolean(*flag),
        (_, Value::String(text)) => Json::String((&**text).into()),
        (_, Value::Float64(number)) => Json::Number(number.to_string().into()),
        _ => value.as_i64().map_or(Json::Null, Json::from),
    };
    let key = json::constant_key(&constant);
    (key.is_some_and(|key| !schema.parameters.contains_key(&key)).into(), 1)
}

fn is_union(schema: &Schema) -> bool {
    schema.is_named(avro::UNION) || schema.is_named(json::UNION)
}

fn logical_name(schema: &Schema) -> Option<&str> {
    let names = [logical::DECIMAL, logical::DATE, logical::TIME, logical::TIMESTAMP];
    schema.name.as_deref().filter(|name| names.contains(name)).map(values::simple_name)
}
