//! Converts the values of a Connect schema to the values of columns.

use std::mem;

use ottla_data::{
    api::{self, LOGICAL_TYPE, Schema, SchemaRef, Type, logical},
    converter::json::{self as connect_json, DecimalFormat, Style},
};

use super::{converted, schema};
use crate::{
    format::{
        Budget, json,
        loss::{Loss, Losses},
        map_of, scalar,
    },
    model::{Error, Result, SqlType, Value},
};

/// The name of a struct with a decimal's scale and its unscaled bytes.
pub(super) const VARIABLE_DECIMAL: &str = "io.debezium.data.VariableScaleDecimal";

/// What converting one key or value keeps track of.
pub(super) struct State<'a> {
    budget: Budget,
    losses: &'a mut Losses,
    /// Whether the fields of the next struct are the columns.
    is_root: bool,
    /// Whether a `STRING` does not show the JSON type of its untyped value.
    pub(super) hides_json_type: bool,
}

impl<'a> State<'a> {
    pub(super) const fn new(budget: Budget, is_bare: bool, losses: &'a mut Losses) -> Self {
        Self { budget, losses, is_root: !is_bare, hides_json_type: false }
    }
}

/// How the values of one schema become values of one type.
pub(super) enum Plan {
    /// A primitive that keeps its representation, or is widened.
    Same(SqlType),
    Array(Box<Self>),
    Map(Box<Self>, Box<Self>),
    /// For each column: its name, and its field's position and plan if it has a field.
    Struct(Vec<Option<(String, usize, Self)>>),
    /// The one member that is not null.
    Union(Vec<Self>),
    /// A string with JSON text.
    Untyped(Box<json::Reader>),
    /// A 64-bit unsigned integer. A `BIGINT`, which has no reader, keeps its bits.
    Unsigned(Option<Box<json::Reader>>),
    /// A [`VARIABLE_DECIMAL`].
    Decimal(Box<json::Reader>),
    /// An integer time, with the number of its units in one unit of the column.
    Time(SqlType, i64),
    /// Any other pair follows the rules of the JSON format.
    Coerce(Option<SchemaRef>, Box<json::Reader>),
    Mismatch(Error),
}

impl Plan {
    /// `needed` has an entry for each field of `target`, or none if all are needed.
    pub(super) fn new(target: &SqlType, source: &SchemaRef, needed: &[bool]) -> Self {
        Self::build(target, source, needed, false)
    }

    /// Like [`new`](Self::new), but a `STRING` gets the digits of a [`VARIABLE_DECIMAL`].
    pub(super) fn of_envelope(target: &SqlType, source: &SchemaRef, needed: &[bool]) -> Self {
        Self::build(target, source, needed, true)
    }

    fn build(target: &SqlType, source: &SchemaRef, needed: &[bool], is_envelope: bool) -> Self {
        let inner =
            |target: &SqlType, source: &SchemaRef| Self::build(target, source, &[], is_envelope);
        let is_time = matches!(target, SqlType::Date | SqlType::Time | SqlType::Timestamp);
        let reader = || Box::new(json::Reader::bare(target));
        match (target, &source.kind) {
            (SqlType::Struct(columns), Type::Struct(fields)) => {
                let matches = schema::match_fields(columns, fields).into_iter().zip(columns);
                let plans = matches.enumerate().map(|(position, (index, column))| {
                    let index = index.filter(|_| needed.get(position) != Some(&false))?;
                    Some((
                        column.name.clone(),
                        index,
                        inner(&column.sql_type, &fields[index].schema),
                    ))
                });
                Self::Struct(plans.collect())
            }
            _ if source.is_named(VARIABLE_DECIMAL)
                && (is_envelope || *target != SqlType::String) =>
            {
                Self::Decimal(reader())
            }
            (_, Type::Struct(members)) if schema::is_union(source) => {
                Self::Union(members.iter().map(|member| inner(target, &member.schema)).collect())
            }
            (SqlType::Array(target), Type::Array(source)) => {
                Self::Array(inner(target, source).into())
            }
            (SqlType::Map(key_type, value_type), Type::Map { key, value }) => {
                Self::Map(inner(key_type, key).into(), inner(value_type, value).into())
            }
            _ if source.is_named(connect_json::UNTYPED) => Self::Untyped(reader()),
            (_, Type::Int64) if schema::is_unsigned(source) => {
                Self::Unsigned((*target != SqlType::Bigint).then(reader))
            }
            _ => match time_unit(source).filter(|_| is_time) {
                Some((own, _)) if own != *target => {
                    Self::Mismatch(Error::data(format!("it is a {own} instead of a {target}")))
                }
                Some((own, units @ 2..)) => Self::Time(own, units),
                Some((own, _)) => Self::Same(own),
                None if schema::sql_type(source, false) == *target && !is_decimal(source) => {
                    Self::Same(target.clone())
                }
                None => Self::Coerce(Some(source.clone()), reader()),
            },
        }
    }

    /// `value` may have the [details](api::Value::with_detail) of its converter.
    pub(super) fn apply(&mut self, value: &api::Value, state: &mut State<'_>) -> Result<Value> {
        if let Some((plain, detail)) = value.detail() {
            if let (Self::Coerce(_, reader), api::Value::String(digits)) = (&mut *self, detail) {
                return read_json(reader, digits.as_bytes(), state);
            }
            match (plain, detail) {
                (api::Value::Float64(number), api::Value::String(digits))
                    if !scalar::is_rounded(digits, *number) => {}
                _ => state.losses.add(loss_of(detail)),
            }
            return self.apply(plain, state);
        }
        Ok(match (self, value) {
            (_, api::Value::Null) => Value::Null,
            (Self::Same(_), api::Value::Boolean(flag)) => Value::Boolean(*flag),
            (Self::Same(_), api::Value::Float32(number)) => Value::Double((*number).into()),
            (Self::Same(_), api::Value::Float64(number)) => Value::Double(*number),
            (Self::Same(_), api::Value::String(text)) => Value::String(text.clone()),
            (Self::Same(_), api::Value::Bytes(bytes)) => Value::Bytes(bytes[..].into()),
            (Self::Same(sql_type), _) => (value.as_i64())
                .and_then(|number| scalar::from_integer(sql_type, number))
                .ok_or_else(|| scalar::mismatch(sql_type))?,
            (Self::Time(sql_type, units), api::Value::Int64(number)) => {
                if number % *units != 0 {
                    state.losses.add(Loss::Nanos);
                }
                scalar::from_integer(sql_type, number.div_euclid(*units))
                    .ok_or_else(|| scalar::mismatch(sql_type))?
            }
            (Self::Array(plan), api::Value::Array(items)) => Value::Array(
                items.iter().map(|item| plan.apply(item, state)).collect::<Result<_>>()?,
            ),
            (Self::Map(keys, values), api::Value::Map(entries)) => {
                let entries = (entries.iter())
                    .map(|(key, value)| Ok((keys.apply(key, state)?, values.apply(value, state)?)));
                map_of(entries.collect::<Result<_>>()?)
            }
            (Self::Struct(plans), api::Value::Struct(values)) => {
                state.budget.spend(plans.len())?;
                let is_root = mem::take(&mut state.is_root);
                let fields = plans.iter_mut().enumerate().map(|(column, plan)| {
                    let Some((name, index, plan)) = plan else { return Ok(Value::Null) };
                    if is_root {
                        state.losses.column = Some(column);
                    }
                    let value = plan.apply(values.get(*index).unwrap_or(&api::Value::Null), state);
                    value.map_err(|error| error.context(format_args!("field {name}")))
                });
                Value::Struct(fields.collect::<Result<_>>()?)
            }
            (Self::Decimal(reader), api::Value::Struct(parts))
                if let [api::Value::Int32(scale), api::Value::Bytes(unscaled)] = &parts[..]
                    && (-logical::MAX_SCALE..=logical::MAX_SCALE).contains(scale) =>
            {
                let number = logical::to_decimal(unscaled, *scale).map_err(converted)?;
                read_json(reader, number.to_plain_string().as_bytes(), state)?
            }
            (Self::Union(plans), api::Value::Struct(members)) => {
                match plans.iter_mut().zip(members).find(|(_, member)| !member.is_null()) {
                    Some((plan, member)) => plan.apply(member, state)?,
                    None => Value::Null,
                }
            }
            (Self::Untyped(reader), api::Value::String(text)) => {
                read_untyped(reader, text.as_bytes(), state)?
            }
            (Self::Coerce(schema, reader), _) => {
                let style =
                    Style { decimals: DecimalFormat::Numeric, replace_null_with_default: false };
                let (mut text, mut plain) = (Vec::new(), None);
                if let Some(detail) = inner_detail(value) {
                    state.losses.add(loss_of(detail));
                    plain.insert(value.clone()).remove_details();
                }
                let value = plain.as_ref().unwrap_or(value);
                connect_json::write(&mut text, schema.as_deref(), value, style)
                    .map_err(converted)?;
                match schema {
                    Some(_) => read_json(reader, &text, state)?,
                    None => read_untyped(reader, &text, state)?,
                }
            }
            (Self::Unsigned(None), api::Value::Int64(number)) => {
                if *number < 0 {
                    state.losses.add(Loss::Sign);
                }
                Value::Bigint(*number)
            }
            (Self::Unsigned(Some(reader)), api::Value::Int64(number)) => {
                read_json(reader, number.cast_unsigned().to_string().as_bytes(), state)?
            }
            (Self::Mismatch(error), _) => return Err(error.clone()),
            _ => return Err(Error::data("it does not match its own schema")),
        })
    }
}

fn is_decimal(schema: &Schema) -> bool {
    schema.kind == Type::Bytes && schema.is_named(logical::DECIMAL)
}

/// The type of an integer that stands for a time, and the number of its units in one of that type.
pub(super) fn time_unit(schema: &Schema) -> Option<(SqlType, i64)> {
    const MICROS: i64 = 1000;
    const NANOS: i64 = 1_000_000;
    let avro = schema.parameters.get(LOGICAL_TYPE).map(|name| name.trim_start_matches("local-"));
    Some(match (&schema.kind, schema.name.as_deref().or(avro)?) {
        (Type::Int32, logical::DATE | "io.debezium.time.Date") => (SqlType::Date, 1),
        (Type::Int32, logical::TIME | "io.debezium.time.Time") => (SqlType::Time, 1),
        (Type::Int64, name) => match name {
            "io.debezium.time.MicroTime" | "time-micros" => (SqlType::Time, MICROS),
            "io.debezium.time.NanoTime" => (SqlType::Time, NANOS),
            logical::TIMESTAMP | "io.debezium.time.Timestamp" => (SqlType::Timestamp, 1),
            "io.debezium.time.MicroTimestamp" | "timestamp-micros" => (SqlType::Timestamp, MICROS),
            "io.debezium.time.NanoTimestamp" | "timestamp-nanos" => (SqlType::Timestamp, NANOS),
            _ => return None,
        },
        _ => return None,
    })
}

const fn loss_of(detail: &api::Value) -> Loss {
    if matches!(detail, api::Value::String(_)) { Loss::Digits } else { Loss::Nanos }
}

/// The first detail at any depth.
fn inner_detail(value: &api::Value) -> Option<&api::Value> {
    match (value.detail(), value) {
        (Some((_, detail)), _) => Some(detail),
        (_, api::Value::Array(items) | api::Value::Struct(items)) => {
            items.iter().find_map(inner_detail)
        }
        (_, api::Value::Map(entries)) => entries.iter().find_map(|(_, value)| inner_detail(value)),
        _ => None,
    }
}

pub(super) fn read_untyped(
    reader: &mut json::Reader,
    json: &[u8],
    state: &mut State<'_>,
) -> Result<Value> {
    let value = read_json(reader, json, state)?;
    let looks_nested = matches!(&value, Value::String(text) if text.starts_with(['{', '[']));
    state.hides_json_type |= reader.has_retyped || looks_nested;
    Ok(value)
}

fn read_json(reader: &mut json::Reader, text: &[u8], state: &mut State<'_>) -> Result<Value> {
    let mut value = [Value::Null];
    reader.read_within(text, &mut state.budget, &mut value, state.losses)?;
    Ok(mem::take(&mut value[0]))
}
