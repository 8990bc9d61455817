//! Maps schemas to column types, and values to the text that PostgreSQL parses.

pub(super) mod bytes;
pub(super) mod geometry;
mod interval;
pub(super) mod precision;

use std::{
    cell::{Cell, RefCell},
    fmt::Write as _,
};

use jiff::tz::TimeZone;
use ottla_connect_api::{Error, Lossy, Result, Schema, Type, Value, logical};
use serde_json::Value as Json;

use super::{change, table::Column};
use crate::time::{self, MICROS_PER_DAY};

/// Debezium's numbers for infinite dates, which have overflowed in Java.
const INFINITY_DAYS: i32 = -2_147_472_692;
const NEGATIVE_INFINITY_DAYS: i32 = INFINITY_DAYS + 1;
/// The longest `bit(n)`. Debezium gives an unbounded `bit varying` a larger length.
const MAX_BITS: usize = 83_886_080;

const NUMBER_TYPES: [&str; 6] = ["int2", "int4", "int8", "numeric", "float4", "float8"];

/// Limits the text of one row. A decimal of one byte can have thousands of digits.
const MAX_ROW_BYTES: usize = if cfg!(test) { 1 << 20 } else { 256 << 20 };

/// What the values of one row share.
pub(super) struct RowFormat<'a> {
    pub(super) zone: &'a TimeZone,
    /// Nested values count once at each level.
    bytes: Cell<usize>,
    /// The modifier of the current column's type.
    modifier: Cell<i32>,
    /// What the current value loses in its column.
    pub(super) losses: RefCell<Vec<Lossy>>,
}

impl<'a> RowFormat<'a> {
    pub(super) const fn new(zone: &'a TimeZone) -> Self {
        Self {
            zone,
            bytes: Cell::new(0),
            modifier: Cell::new(-1),
            losses: RefCell::new(Vec::new()),
        }
    }

    pub(super) fn note(&self, loss: Lossy, is_lost: bool) {
        if is_lost && !self.losses.borrow().contains(&loss) {
            self.losses.borrow_mut().push(loss);
        }
    }

    pub(super) fn count(&self, bytes: usize) -> Result<()> {
        self.bytes.set(self.bytes.get() + bytes);
        if self.bytes.get() > MAX_ROW_BYTES {
            return Err(Error::data(format!("the row's text exceeds {MAX_ROW_BYTES} bytes")));
        }
        Ok(())
    }
}

/// The unit of a number.
#[derive(Clone, Copy)]
pub(super) enum Unit {
    Millis,
    Micros,
    Nanos,
}

impl Unit {
    pub(super) fn to_micros(self, number: i64, row: &RowFormat<'_>) -> Result<i64> {
        match self {
            Self::Millis => number.checked_mul(1000).ok_or_else(out_of_range),
            Self::Micros => Ok(number),
            Self::Nanos => {
                row.note(Lossy::TruncateTimes, number % 1000 != 0);
                Ok(number.div_euclid(1000))
            }
        }
    }
}

/// The meaning of a schema's name.
#[derive(Clone, Copy)]
pub(super) enum Logical {
    None,
    Decimal,
    VariableDecimal,
    Date,
    Time(Unit),
    /// An instant.
    Timestamp,
    /// A local date and time, counted as if it were UTC.
    LocalTimestamp(Unit),
    Duration(Unit),
    /// An ISO 8601 date or timestamp for a column of this type.
    IsoDate(&'static str),
    /// A string that a column of this type parses as it is.
    Text(&'static str),
    Bits,
    Point,
    Geometry,
}

impl Logical {
    /// Whether it is a number of nanoseconds, which no database's temporal types hold.
    pub(super) const fn has_nanos(self) -> bool {
        matches!(
            self,
            Self::Time(Unit::Nanos)
                | Self::LocalTimestamp(Unit::Nanos)
                | Self::Duration(Unit::Nanos)
        )
    }
}

pub(super) fn logical(schema: &Schema) -> Logical {
    let name = match schema.name.as_deref() {
        None => return Logical::None,
        Some(logical::DECIMAL) => return Logical::Decimal,
        Some(logical::DATE) => return Logical::Date,
        Some(logical::TIME) => return Logical::Time(Unit::Millis),
        Some(logical::TIMESTAMP) => return Logical::Timestamp,
        Some(name) => name.strip_prefix("io.debezium.").unwrap_or_default(),
    };
    match name {
        "time.Date" => Logical::Date,
        "time.Time" => Logical::Time(Unit::Millis),
        "time.MicroTime" => Logical::Time(Unit::Micros),
        "time.NanoTime" => Logical::Time(Unit::Nanos),
        "time.Timestamp" => Logical::LocalTimestamp(Unit::Millis),
        "time.MicroTimestamp" => Logical::LocalTimestamp(Unit::Micros),
        "time.NanoTimestamp" => Logical::LocalTimestamp(Unit::Nanos),
        "time.MicroDuration" => Logical::Duration(Unit::Micros),
        "time.NanoDuration" => Logical::Duration(Unit::Nanos),
        "time.IsoDate" => Logical::IsoDate("date"),
        "time.IsoTimestamp" => Logical::IsoDate("timestamp"),
        "time.ZonedTimestamp" => Logical::IsoDate("timestamptz"),
        "time.IsoTime" => Logical::Text("time"),
        "time.ZonedTime" => Logical::Text("timetz"),
        "time.Interval" => Logical::Text("interval"),
        "data.Json" => Logical::Text("json"),
        "data.Uuid" => Logical::Text("uuid"),
        "data.Xml" => Logical::Text("xml"),
        "data.Tsvector" => Logical::Text("tsvector"),
        "data.VariableScaleDecimal" => Logical::VariableDecimal,
        "data.Bits" => Logical::Bits,
        "data.geometry.Point" => Logical::Point,
        "data.geometry.Geometry" | "data.geometry.Geography" => Logical::Geometry,
        _ => Logical::None,
    }
}

/// The type of a new column. It contains no text from the schema.
pub(super) fn column_type(schema: &Schema) -> Result<String> {
    let name = match (logical(schema), &schema.kind) {
        (logical, _) if logical.has_nanos() => "bigint",
        (Logical::Decimal | Logical::VariableDecimal, _) => "numeric",
        (Logical::Date, _) => "date",
        (Logical::Time(_), _) => "time",
        (Logical::Timestamp | Logical::LocalTimestamp(_), _) => "timestamp",
        (Logical::Duration(_), _) => "interval",
        (Logical::IsoDate(name) | Logical::Text(name), _) => name,
        (Logical::Bits, _) => "varbit",
        (Logical::Point, _) => "point",
        (_, Type::Boolean) => "boolean",
        (_, Type::Int8 | Type::Int16) => "smallint",
        (_, Type::Int32) => "integer",
        (_, Type::Int64) => "bigint",
        (_, Type::Float32) => "real",
        (_, Type::Float64) => "double precision",
        (_, Type::String) => "text",
        (_, Type::Bytes) if bytes::is_text(schema) => "text",
        (Logical::Geometry, _) | (_, Type::Bytes) => "bytea",
        (_, Type::Map { .. }) => "jsonb",
        // The rows of a multidimensional array cannot be null, empty or of different lengths.
        (_, Type::Array(element)) if matches!(element.kind, Type::Array(_)) => "jsonb",
        (_, Type::Array(element)) => return Ok(column_type(element)? + "[]"),
        (_, Type::Struct(_)) => return Err(nested_struct()),
    };
    Ok(name.to_owned())
}

/// Formats a value, and notes in `row` what it loses.
pub(super) fn for_column(
    cell: &change::Cell<'_>,
    column: &Column,
    row: &RowFormat<'_>,
) -> Result<Option<String>> {
    row.modifier.set(column.modifier);
    let target = column.type_name.as_str();
    // Such a column stores the field's representation instead of the source's type.
    let takes_field = !cell.value.is_null()
        && (["bytea", "json", "jsonb"].contains(&target)
            || NUMBER_TYPES.contains(&target) && cell.value.as_i64().is_some());
    match cell.exact.filter(|_| !takes_field) {
        Some(text) => format(&Schema::new(Type::String), &text.into(), target, row),
        None => format(cell.schema, &cell.value, target, row),
    }
}

/// Formats a value for a column whose base type is named `target`. A null stays null, whatever the
/// schema's default.
pub(super) fn format(
    schema: &Schema,
    value: &Value,
    target: &str,
    row: &RowFormat<'_>,
) -> Result<Option<String>> {
    let text = match (logical(schema), value, value.as_i64()) {
        (_, Value::Null, _) => return Ok(None),
        // Confluent's connector creates such columns for the logical types that it does not know.
        (_, _, Some(number)) if NUMBER_TYPES.contains(&target) => number.to_string(),
        (Logical::Bits, Value::Bytes(bytes), _) if target == "bytea" => hex(bytes),
        (Logical::IsoDate(_), Value::String(text), _) if ["text", "varchar"].contains(&target) => {
            text.to_string()
        }
        (Logical::Decimal, Value::Bytes(bytes), _) => {
            decimal(bytes, logical::scale(schema)?.into())?
        }
        (Logical::VariableDecimal, ..) => {
            match [part(schema, value, "scale"), part(schema, value, "value")] {
                [Value::Int32(scale), Value::Bytes(bytes)] => decimal(bytes, (*scale).into())?,
                _ => return Err(mismatch()),
            }
        }
        (Logical::Point | Logical::Geometry, ..) if ["geometry", "geography"].contains(&target) => {
            hex(&geometry::extended(schema, value)?).split_off(2)
        }
        (Logical::Point, ..) if target != "bytea" => {
            row.note(Lossy::DropFields, geometry::srid(schema, value) != 0);
            match [part(schema, value, "x"), part(schema, value, "y")] {
                [Value::Float64(x), Value::Float64(y)] => format!("({x},{y})"),
                _ => return Err(mismatch()),
            }
        }
        (Logical::Point | Logical::Geometry, ..) => hex(&geometry::extended(schema, value)?),
        (Logical::Time(unit), _, Some(number)) if target == "interval" => {
            time::format_duration(unit.to_micros(number, row)?)
        }
        (Logical::Date, Value::Int32(i32::MAX | INFINITY_DAYS), _) => "infinity".to_owned(),
        (Logical::Date, Value::Int32(i32::MIN | NEGATIVE_INFINITY_DAYS), _) => {
            "-infinity".to_owned()
        }
        (Logical::Date, Value::Int32(days), _) => time::format_date(*days),
        (Logical::Time(unit), _, Some(number)) => match unit.to_micros(number, row)? {
            micros @ 0..=MICROS_PER_DAY => time::format_time(micros),
            _ => return Err(out_of_range()),
        },
        (Logical::Timestamp, _, Some(number)) => timestamp(number, Unit::Millis, row.zone, row)?,
        (Logical::LocalTimestamp(unit), _, Some(number)) => {
            timestamp(number, unit, &TimeZone::UTC, row)?
        }
        (Logical::Duration(_), _, Some(i64::MAX)) => "infinity".to_owned(),
        (Logical::Duration(_), _, Some(i64::MIN)) => "-infinity".to_owned(),
        (Logical::Duration(unit), _, Some(number)) => {
            let micros = unit.to_micros(number, row)?;
            let (days, rest) = (micros / MICROS_PER_DAY, micros % MICROS_PER_DAY);
            let sign = if rest < 0 { '-' } else { '+' };
            format!("{days} days {sign}{}", time::format_time(rest.abs()))
        }
        (Logical::IsoDate(_), Value::String(text), _) => with_era(text),
        (Logical::Bits, Value::Bytes(bytes), _) => {
            // The source's type is `bit varying` too if the column has the same limit.
            let is_varying = target == "varbit" && row.modifier.get() > 0;
            bits(schema, bytes, is_varying.then(|| row.modifier.get()))
        }
        (Logical::Text("json"), Value::String(text), _) if target == "hstore" => {
            hstore(&serde_json::from_str(text).unwrap_or_default())?
        }
        (Logical::None | Logical::Text(_), ..) => plain(schema, value, target, row)?,
        _ => return Err(mismatch()),
    };
    let text = match (value, target) {
        (Value::Float32(_), "float4") | (Value::Float64(_), "float8") => text,
        _ => {
            let (text, loss) = precision::fit(text, target, row.modifier.get());
            loss.into_iter().for_each(|loss| row.note(loss, true));
            text
        }
    };
    // The offset of a number is that of the connector's zone, which the column is meant to have.
    row.note(Lossy::DropZones, value.as_str().is_some() && precision::drops_zone(&text, target));
    if text.contains('\0') {
        return Err(Error::data("the string has a NUL byte, which PostgreSQL cannot store"));
    }
    row.count(text.len())?;
    Ok(Some(text))
}

fn plain(schema: &Schema, value: &Value, target: &str, row: &RowFormat<'_>) -> Result<String> {
    Ok(match (value, &schema.kind) {
        (Value::Boolean(flag), _) if target.ends_with("bit") || NUMBER_TYPES.contains(&target) => {
            u8::from(*flag).to_string()
        }
        (Value::Boolean(flag), _) => flag.to_string(),
        (Value::Float32(number), _) => number.to_string(),
        (Value::Float64(number), _) => number.to_string(),
        // Debezium's spellings with decimal.handling.mode=string.
        (Value::String(text), _) if target == "numeric" => match &**text {
            "POSITIVE_INFINITY" => "Infinity".to_owned(),
            "NEGATIVE_INFINITY" => "-Infinity".to_owned(),
            text => text.to_owned(),
        },
        (Value::String(text), _) => text.to_string(),
        (Value::Bytes(text), _) if bytes::is_text(schema) && target != "bytea" => {
            str::from_utf8(text).map_err(|_| mismatch())?.to_owned()
        }
        (Value::Bytes(bytes), _) => hex(bytes),
        (Value::Array(elements), Type::Array(element))
            if !["json", "jsonb", "vector", "halfvec"].contains(&target) =>
        {
            array(element, elements, target.trim_start_matches('_'), row)?
        }
        (Value::Map(_), _) if target == "hstore" => hstore(&json(schema, value, row)?)?,
        (Value::Map(_), Type::Map { .. }) | (Value::Array(_), Type::Array(_)) => {
            json(schema, value, row)?.to_string()
        }
        (Value::Struct(_), _) => return Err(nested_struct()),
        _ => value.as_i64().ok_or_else(mismatch)?.to_string(),
    })
}

pub(super) fn part<'a>(schema: &'a Schema, value: &'a Value, name: &str) -> &'a Value {
    value.field(Some(schema), name).map_or(&Value::Null, |(_, value)| value)
}

fn decimal(unscaled: &[u8], scale: i64) -> Result<String> {
    let scale = i32::try_from(scale).ok().filter(|_| scale.abs() <= logical::MAX_SCALE.into());
    Ok(logical::to_decimal(unscaled, scale.ok_or_else(out_of_range)?)?.to_plain_string())
}

fn timestamp(number: i64, unit: Unit, zone: &TimeZone, row: &RowFormat<'_>) -> Result<String> {
    // Debezium divides its infinities by 1000 for a column with millisecond precision.
    let micros = match unit {
        _ if number >= time::INFINITY || number <= time::NEGATIVE_INFINITY => number,
        unit => unit.to_micros(number, row)?,
    };
    Ok(match micros {
        time::INFINITY.. => "infinity".to_owned(),
        ..=time::NEGATIVE_INFINITY => "-infinity".to_owned(),
        micros => time::format_timestamp(micros, zone),
    })
}

/// ISO 8601 has a year zero and signed years, and PostgreSQL has eras.
fn with_era(text: &str) -> String {
    let text = match text {
        // Debezium's infinities with time.precision.mode=isostring.
        "-5877611-06-21Z" | "+292278994-08-16T23:00:00Z" => "infinity",
        "-5877611-06-22Z" | "-292275055-05-16T23:00:00Z" => "-infinity",
        text => text.trim_start_matches('+'),
    };
    let unsigned = text.trim_start_matches('-');
    match unsigned.split_once('-').and_then(|(year, rest)| Some((year.parse::<u32>().ok()?, rest)))
    {
        Some((year, rest)) if year == 0 || unsigned != text => {
            format!("{:04}-{rest} BC", u64::from(year) + 1)
        }
        _ => text.to_owned(),
    }
}

/// Debezium's bits are little-endian, without the length of a `bit varying` value.
fn bits(schema: &Schema, bytes: &[u8], varying_limit: Option<i32>) -> String {
    let digits: String = bytes.iter().rev().map(|byte| format!("{byte:08b}")).collect();
    let length = schema.parameters.get("length").and_then(|length| length.parse().ok());
    let is_fixed =
        |length: &usize| *length <= MAX_BITS && i32::try_from(*length).ok() != varying_limit;
    let width = length.filter(is_fixed).unwrap_or(0);
    let digits = digits.trim_start_matches('0');
    "0".repeat(width.saturating_sub(digits.len())) + digits
}

pub(super) fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 + 2 * bytes.len());
    text.push_str("\\x");
    for byte in bytes {
        let _ = write!(text, "{byte:02x}");
    }
    text
}

/// Quotes an element of an array or an hstore.
fn element(text: Option<&str>) -> String {
    text.map_or("NULL".to_owned(), |text| {
        format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
    })
}

fn array(schema: &Schema, values: &[Value], target: &str, row: &RowFormat<'_>) -> Result<String> {
    let format = |value: &Value| match (&schema.kind, value) {
        (Type::Array(inner), Value::Array(values)) => array(inner, values, target, row),
        _ => Ok(element(format(schema, value, target, row)?.as_deref())),
    };
    Ok(format!("{{{}}}", values.iter().map(format).collect::<Result<Vec<_>>>()?.join(",")))
}

fn hstore(object: &Json) -> Result<String> {
    let entries = object.as_object().ok_or_else(|| Error::data("an hstore needs a JSON object"))?;
    let entry = |(key, value): (&String, &Json)| {
        let value = match value {
            Json::Null => None,
            Json::String(text) => Some(text.clone()),
            other => Some(other.to_string()),
        };
        format!("{}=>{}", element(Some(key)), element(value.as_deref()))
    };
    Ok(entries.iter().map(entry).collect::<Vec<_>>().join(","))
}

/// Logical types and bytes become strings in PostgreSQL's text form.
pub(super) fn json(schema: &Schema, value: &Value, row: &RowFormat<'_>) -> Result<Json> {
    let is_plain = matches!(logical(schema), Logical::None);
    Ok(match (value, &schema.kind) {
        (Value::Array(values), Type::Array(element)) => {
            values.iter().map(|value| json(element, value, row)).collect::<Result<_>>()?
        }
        (Value::Map(entries), Type::Map { key: keys, value: values }) => {
            let entry = |(key, value): &(Value, Value)| {
                // A key that is itself JSON would double its escapes at every level.
                if matches!(key, Value::Null | Value::Array(_) | Value::Map(_)) {
                    return Err(Error::data("a map's keys must be primitive and not null"));
                }
                let key = format(keys, key, "text", row)?.unwrap_or_default();
                Ok((key, json(values, value, row)?))
            };
            let object: serde_json::Map<_, _> = entries.iter().map(entry).collect::<Result<_>>()?;
            row.note(Lossy::DropFields, object.len() < entries.len());
            Json::Object(object)
        }
        (Value::Boolean(flag), _) => (*flag).into(),
        (Value::Float32(number), _) if number.is_finite() => (*number).into(),
        (Value::Float64(number), _) if number.is_finite() => (*number).into(),
        _ if is_plain && value.as_i64().is_some() => value.as_i64().into(),
        _ => format(schema, value, "text", row)?.into(),
    })
}

pub(super) fn mismatch() -> Error {
    Error::data("the value does not match its schema")
}

pub(super) fn out_of_range() -> Error {
    Error::data("the value is out of range for its type")
}

pub(super) fn nested_struct() -> Error {
    Error::data(
        "a nested struct has no column type; use the Flatten transform, or for change events \
         io.debezium.connector.jdbc.JdbcSinkConnector",
    )
}
