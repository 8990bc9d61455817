//! `Cast`, which converts between primitive types by Java's rules.

use std::str::FromStr;

use bigdecimal::{
    BigDecimal, ToPrimitive as _, Zero as _,
    num_bigint::{BigInt, ToBigInt as _},
};
use ottla_data::converter::text;

use super::{
    Nulls, Side, check_not_empty, keys, replace_null_key,
    row::{self, Row, in_field, type_name},
};
use crate::api::{
    Config, ConfigDef, Data, Error, Key, KeyType, Record, Report, Result, Schema, SchemaCache,
    SchemaRef, Transform, Type, Value, logical,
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

    /// Returns the greatest loss among the values.
    fn cast(&mut self, data: &mut Data) -> Result<Option<Loss>> {
        let mut worst = None;
        let mut cast = |schema: Option<&Schema>, value: &Value, target: &Type| {
            let result = cast(schema, value, target)?;
            worst = worst.max(Loss::between(schema, value, &result));
            Ok(result)
        };
        let targets = match &self.spec {
            Spec::Fields(targets) => targets,
            Spec::Whole(target) => {
                data.value = cast(data.schema.as_deref(), &data.value, target)?;
                if let Some(schema) = &mut data.schema {
                    let derive = || Ok((cast_whole_schema(schema, target)?.into(), Vec::new()));
                    *schema = self.schemas.get_or_try_insert(schema, derive)?.0.clone();
                }
                return Ok(worst);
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
        Ok(worst)
    }
}

impl Transform for Cast {
    fn report(&self) -> Option<Report> {
        Some(self.nulls.report.clone())
    }

    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let data = self.side.of(&mut record);
        if !data.value.is_null()
            && let Some(loss) = self.cast(data)?
        {
            loss.report(&self.nulls.report);
        }
        Ok(Some(record))
    }
}

/// What a cast has done to a value, from the least to the most harmful.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Loss {
    Rounded,
    NotBoolean,
    OutOfRange,
}

impl Loss {
    fn between(schema: Option<&Schema>, from: &Value, to: &Value) -> Option<Self> {
        match (from, to) {
            (Value::String(text), Value::Boolean(false)) => {
                return (!text.eq_ignore_ascii_case("false")).then_some(Self::NotBoolean);
            }
            (_, Value::Null | Value::String(_)) | (Value::Boolean(_), _) => return None,
            (Value::Float32(_), Value::Float32(_) | Value::Float64(_)) => return None,
            _ if from == to || from.as_i64().is_some_and(|it| to.as_i64() == Some(it)) => {
                return None;
            }
            _ => {}
        }
        match (number(schema, from), number(None, to), to) {
            // A fraction, and in Java also a multiple of 2^64, is false.
            (Some(from), _, Value::Boolean(flag)) => {
                (*flag == from.is_zero()).then_some(Self::NotBoolean)
            }
            (Some(from), Some(to), _) if from == to => None,
            (Some(_), Some(_), Value::Float32(_) | Value::Float64(_)) => Some(Self::Rounded),
            (Some(from), Some(to), _) if from.with_scale(0) == to => Some(Self::Rounded),
            (None, _, Value::Float32(_) | Value::Float64(_)) => None,
            _ => Some(Self::OutOfRange),
        }
    }

    fn report(self, report: &Report) {
        let (reason, problem) = match self {
            Self::Rounded => return report.add_altered("number_rounded", 1),
            Self::NotBoolean => (
                "not_a_boolean",
                "a value that does not mean false was cast to false; only the string true and \
                 whole numbers other than 0 become true, so remove the cast",
            ),
            Self::OutOfRange => (
                "number_out_of_range",
                "a number does not fit the type that it was cast to, and became another number; \
                 cast it to a wider type",
            ),
        };
        report.add_altered(reason, 1);
        report.set_past_problem(reason, problem.to_owned());
    }
}

/// The finite number that a value is written as.
fn number(schema: Option<&Schema>, value: &Value) -> Option<BigDecimal> {
    match value {
        Value::Float32(number) => number.to_string().parse().ok(),
        Value::Float64(number) => number.to_string().parse().ok(),
        // Through a float, which bounds the exponent.
        Value::String(text) => (text.parse::<i64>().ok().map(BigDecimal::from))
            .or_else(|| parse_float::<f64>(text)?.to_string().parse().ok()),
        Value::Bytes(bytes) => logical::to_decimal(bytes, logical::scale(schema?).ok()?).ok(),
        _ => value.as_i64().map(BigDecimal::from),
    }
}

fn cast_fields(schema: &Schema, targets: &[(String, Type)]) -> Result<(SchemaRef, Vec<usize>)> {
    let (mut fields, mut positions) = (schema.fields().to_vec(), Vec::new());
    for (name, target) in targets {
        if let Some((index, field)) = schema.field(name) {
            fields[index].schema = cast_schema(field, target).map_err(in_field(name))?.into();
            positions.push(index);
        }
    }
    Ok((row::derive_struct(schema, fields)?.with_optional(schema.optional).into(), positions))
}

fn cast_schema(schema: &Schema, target: &Type) -> Result<Schema> {
    let default = schema.default.as_ref().map(|default| cast(Some(schema), default, target));
    let default = default.transpose().map_err(|error| error.context("the schema's default"))?;
    Ok(Schema { optional: schema.optional, default, ..Schema::new(target.clone()) })
}

fn cast_whole_schema(schema: &Schema, target: &Type) -> Result<Schema> {
    let cast = cast_schema(schema, target)?;
    // Differs from Kafka, which keeps the name of a logical type, so that converters fail.
    let logical = [logical::DATE, logical::TIME, logical::TIMESTAMP, logical::DECIMAL];
    if logical.iter().any(|name| schema.is_named(name)) {
        return Ok(cast);
    }
    Ok(Schema { kind: cast.kind, default: cast.default, ..schema.clone() })
}

fn cast(schema: Option<&Schema>, value: &Value, target: &Type) -> Result<Value> {
    let decimal = schema.filter(|schema| schema.is_named(logical::DECIMAL));
    let cast = match (value, decimal) {
        (Value::Null, _) => Some(Value::Null),
        (Value::Array(_) | Value::Map(_) | Value::Struct(_), _) => None,
        (Value::String(text), _) => parse(text, target),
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
        Error::data(format!("cannot cast this {from} value to {to}; check the transform's spec"))
    })
}

/// A narrower integer keeps the low bits.
fn from_integer(number: i64, target: &Type) -> Option<Value> {
    Some(match target {
        Type::Int8 => Value::Int8(number as i8),
        Type::Int16 => Value::Int16(number as i16),
        Type::Int32 => Value::Int32(number as i32),
        Type::Int64 => Value::Int64(number),
        Type::Float32 => Value::Float32(number as f32),
        Type::Float64 => Value::Float64(number as f64),
        Type::Boolean => Value::Boolean(number != 0),
        _ => return None,
    })
}

fn from_float(number: f64, target: &Type) -> Option<Value> {
    match target {
        Type::Float32 => Some(Value::Float32(number as f32)),
        Type::Float64 => Some(Value::Float64(number)),
        // Java saturates at 32 bits before it narrows further.
        Type::Int8 | Type::Int16 | Type::Int32 => from_integer((number as i32).into(), target),
        _ => from_integer(number as i64, target),
    }
}

fn from_decimal(number: &BigDecimal, target: &Type) -> Option<Value> {
    match target {
        // Through text, which rounds correctly.
        Type::Float32 | Type::Float64 => parse(&text::decimal(number), target),
        _ => from_integer((number.to_bigint()? & BigInt::from(u64::MAX)).to_u64()? as i64, target),
    }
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
        Type::Boolean => Some(Value::Boolean(text.eq_ignore_ascii_case("true"))),
        Type::String => Some(text.into()),
        _ => None,
    }
}

fn parse_float<T: FromStr>(text: &str) -> Option<T> {
    let text = text.trim_matches(|c| c <= ' ');
    if matches!(text.trim_start_matches(['+', '-']), "NaN" | "Infinity") {
        return text.parse().ok();
    }
    let number = text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text);
    number.contains(|c: char| c.is_ascii_digit()).then(|| number.parse().ok())?
}
