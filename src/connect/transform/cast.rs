//! `Cast`, which converts between primitive types by Java's rules.
//!
//! Differs from Kafka: a number may lose digits that its new type lacks, but never overflows.

use std::str::FromStr;

use bigdecimal::{BigDecimal, ToPrimitive as _, Zero as _, num_bigint::ToBigInt as _};
use ottla_connect_api::{
    Config, ConfigDef, Data, Error, Key, KeyType, Record, Result, Schema, SchemaCache, SchemaRef,
    Transform, Type, Value, logical,
};
use ottla_data::converter::{is_unsigned, text};

use super::{
    Nulls, Side, check_not_empty, keys, replace_null_key,
    row::{self, Row, in_field, type_name},
};

const TARGETS: [Type; 8] = [
    Type::Int8,
    Type::Int16,
    Type::Int32,
    Type::Int64,
    Type::Float32,
    Type::Float64,
    Type::Boolean,
    Type::String,
];

enum Spec {
    Whole(Type),
    Fields(Vec<(String, Type)>),
}

impl Spec {
    fn parse(spec: &str) -> Result<Self, String> {
        check_not_empty(spec)?;
        let target = |name: &str| {
            let target = TARGETS.into_iter().find(|it| it.name().eq_ignore_ascii_case(name.trim()));
            target.ok_or_else(|| {
                let names = TARGETS.map(|it| it.name()).join(", ");
                format!("Cannot cast to '{name}'; use one of: {names}")
            })
        };
        if !spec.contains([',', ':']) {
            return target(spec).map(Self::Whole);
        }
        let mut fields: Vec<(String, Type)> = Vec::new();
        for item in spec.split(',').filter(|item| !item.trim().is_empty()) {
            let (name, kind) = (item.split_once(':'))
                .ok_or("Expected a single type, or a list of field:type pairs")?;
            fields.retain(|(earlier, _)| earlier != name.trim());
            fields.push((name.trim().to_owned(), target(kind)?));
        }
        Ok(Self::Fields(fields))
    }
}

pub(super) struct Cast {
    side: Side,
    spec: Spec,
    nulls: Nulls,
    /// Each with the positions of the fields to cast.
    schemas: SchemaCache<(SchemaRef, Vec<usize>)>,
}

impl Cast {
    pub(super) fn definition() -> ConfigDef {
        let doc = "A list of field:type pairs, or one type for the whole key or value.";
        let spec = Key::new("spec", KeyType::List, doc).required();
        keys([spec.check(|spec| Spec::parse(spec).map(drop)), replace_null_key()])
    }

    pub(super) fn new(config: &Config, side: Side) -> Result<Self> {
        let spec = Spec::parse(config.text("spec")).map_err(Error::fatal)?;
        let nulls = Nulls::new(config);
        Ok(Self { side, spec, nulls, schemas: SchemaCache::default() })
    }

    fn cast(&mut self, data: &mut Data) -> Result<()> {
        let targets = match &self.spec {
            Spec::Fields(targets) => targets,
            Spec::Whole(target) => {
                data.value = cast(data.schema.as_deref(), &data.value, target)?;
                if let Some(schema) = &mut data.schema {
                    let derive = || Ok((cast_whole_schema(schema, target).into(), Vec::new()));
                    *schema = self.schemas.get_or_try_insert(schema, derive)?.0.clone();
                }
                return Ok(());
            }
        };
        match self.nulls.row(data)? {
            Row::Map(entries) => targets.iter().try_for_each(|(name, target)| {
                row::update_entry(entries, name, |value| cast(None, value, target))
            })?,
            Row::Struct(schema, values) => {
                let (derived, positions) =
                    self.schemas.get_or_try_insert(schema, || cast_fields(schema, targets))?;
                for &index in &*positions {
                    let (from, to) = (&schema.fields()[index], &derived.fields()[index]);
                    values[index] = cast(Some(&from.schema), &values[index], &to.schema.kind)
                        .map_err(in_field(&from.name))?;
                }
                *schema = derived.clone();
            }
        }
        Ok(())
    }
}

impl Transform for Cast {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let data = self.side.of(&mut record);
        if !data.value.is_null() {
            self.cast(data)?;
        }
        Ok(Some(record))
    }
}

fn cast_fields(schema: &Schema, targets: &[(String, Type)]) -> Result<(SchemaRef, Vec<usize>)> {
    let (mut fields, mut positions) = (schema.fields().to_vec(), Vec::new());
    for (name, target) in targets {
        if let Some((index, field)) = schema.field(name) {
            fields[index].schema = cast_schema(field, target).into();
            positions.push(index);
        }
    }
    Ok((row::derive_struct(schema, fields)?.with_optional(schema.optional).into(), positions))
}

/// A default that cannot be cast is dropped, because the values may still fit.
fn cast_schema(schema: &Schema, target: &Type) -> Schema {
    let default = schema.default.as_ref().and_then(|it| cast(Some(schema), it, target).ok());
    Schema { optional: schema.optional, default, ..Schema::new(target.clone()) }
}

fn cast_whole_schema(schema: &Schema, target: &Type) -> Schema {
    let cast = cast_schema(schema, target);
    // Differs from Kafka, which keeps the name of a logical type, so that converters fail.
    let logical = [logical::DATE, logical::TIME, logical::TIMESTAMP, logical::DECIMAL];
    if logical.iter().any(|name| schema.is_named(name)) {
        return cast;
    }
    Schema { kind: cast.kind, default: cast.default, ..schema.clone() }
}

fn cast(schema: Option<&Schema>, value: &Value, target: &Type) -> Result<Value> {
    let decimal = schema.filter(|schema| schema.is_named(logical::DECIMAL));
    let cast = match (value, decimal) {
        (Value::Null, _) => Some(Value::Null),
        (Value::Array(_) | Value::Map(_) | Value::Struct(_), _) => None,
        (Value::String(text), _) => parse(text, target),
        (Value::Int64(bits @ ..0), _) if schema.is_some_and(is_unsigned) => {
            parse(&bits.cast_unsigned().to_string(), target)
        }
        _ if *target == Type::String => {
            Some(Value::String(text::convert_to_string(schema, value)?.into()))
        }
        (Value::Bytes(bytes), Some(schema)) => {
            from_decimal(&logical::to_decimal(bytes, logical::scale(schema)?)?, target)
        }
        (Value::Boolean(flag), _) => from_integer((*flag).into(), target),
        (Value::Float32(number), _) => from_float((*number).into(), target),
        (Value::Float64(number), _) => from_float(*number, target),
        _ => value.as_i64().and_then(|number| from_integer(number, target)),
    };
    cast.ok_or_else(|| {
        let (from, to) = (type_name(value), target.name());
        Error::data(format!("this {from} value does not fit {to}; cast it to another type"))
    })
}

fn from_integer(number: i64, target: &Type) -> Option<Value> {
    match target {
        Type::Int8 => number.try_into().ok().map(Value::Int8),
        Type::Int16 => number.try_into().ok().map(Value::Int16),
        Type::Int32 => number.try_into().ok().map(Value::Int32),
        Type::Int64 => Some(Value::Int64(number)),
        Type::Float32 => Some(Value::Float32(number as f32)),
        Type::Float64 => Some(Value::Float64(number as f64)),
        Type::Boolean => Some(Value::Boolean(number != 0)),
        _ => None,
    }
}

fn from_float(number: f64, target: &Type) -> Option<Value> {
    match target {
        Type::Float32 => {
            let narrow = number as f32;
            (narrow.is_finite() == number.is_finite()).then_some(Value::Float32(narrow))
        }
        Type::Float64 => Some(Value::Float64(number)),
        Type::Boolean => to_boolean(number == 0.0, number.abs() >= 1.0),
        _ => from_integer(number.to_i64()?, target),
    }
}

fn from_decimal(number: &BigDecimal, target: &Type) -> Option<Value> {
    match target {
        // Through text, which rounds correctly.
        Type::Float32 | Type::Float64 => parse(&text::decimal(number), target),
        Type::Boolean => to_boolean(number.is_zero(), !number.to_bigint()?.is_zero()),
        _ => from_integer(number.to_bigint()?.to_i64()?, target),
    }
}

/// `None` for a value that means neither, which Java takes for false.
fn to_boolean(is_false: bool, is_true: bool) -> Option<Value> {
    (is_false || is_true).then_some(Value::Boolean(is_true))
}

/// Parses a primitive value like Java's `Integer.parseInt` and its relatives.
pub(super) fn parse(text: &str, target: &Type) -> Option<Value> {
    match target {
        Type::Int8 => text.parse().ok().map(Value::Int8),
        Type::Int16 => text.parse().ok().map(Value::Int16),
        Type::Int32 => text.parse().ok().map(Value::Int32),
        Type::Int64 => text.parse().ok().map(Value::Int64),
        Type::Float32 => parse_float(text).map(Value::Float32),
        Type::Float64 => parse_float(text).map(Value::Float64),
        Type::Boolean => {
            to_boolean(text.eq_ignore_ascii_case("false"), text.eq_ignore_ascii_case("true"))
        }
        Type::String => Some(text.into()),
        _ => None,
    }
}

fn parse_float<T: FromStr + Copy + Into<f64>>(text: &str) -> Option<T> {
    let text = text.trim_matches(|c| c <= ' ');
    if matches!(text.trim_start_matches(['+', '-']), "NaN" | "Infinity") {
        return text.parse().ok();
    }
    let number = text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text);
    number.parse().ok().filter(|parsed: &T| (*parsed).into().is_finite())
}
