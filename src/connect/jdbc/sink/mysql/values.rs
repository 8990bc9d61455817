//! Maps schemas to MySQL's column types, and values to literals of a column's type.
//!
//! Strict mode rejects what does not fit a column, but it rounds without an error. So formatting
//! a value also notes what it loses.

use bigdecimal::BigDecimal;
use jiff::{Timestamp, tz::TimeZone};
use ottla_connect_api::{Error, Lossy, Result, Schema, Type, Value, logical};
use ottla_connect_database::mysql::{quote_bytes, quote_literal};

use crate::{
    number,
    sink::{
        change::Cell,
        table::{Column, Generation},
        values::{self, Logical, RowFormat, Unit, geometry, mismatch, out_of_range, precision},
    },
    time::{self, MICROS_PER_DAY},
};

/// MySQL's and MariaDB's collation that tells all strings apart, even by trailing spaces.
pub(super) const EXACT_COLLATIONS: [&str; 2] = ["utf8mb4_0900_bin", "utf8mb4_nopad_bin"];
/// An index of InnoDB holds 3072 bytes.
const MAX_KEY_CHARS: usize = 768;
/// Beyond the range of a double.
const MAX_EXPONENT: u64 = 400;
/// The limits of `DECIMAL`.
const MAX_PRECISION: i32 = 65;
pub(in crate::sink) const MAX_SCALE: i32 = 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Family {
    /// Integers, decimals, floats and years.
    Number,
    Bit,
    Temporal,
    Binary,
    Geometry,
    Json,
    Text,
}

fn family(column: &Column) -> Family {
    match column.type_name.as_str() {
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "float"
        | "double" | "year" => Family::Number,
        "bit" => Family::Bit,
        "date" | "time" | "datetime" | "timestamp" => Family::Temporal,
        "binary" | "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" | "vector" => {
            Family::Binary
        }
        "geometry" | "point" | "linestring" | "polygon" | "multipoint" | "multilinestring"
        | "multipolygon" | "geomcollection" | "geometrycollection" => Family::Geometry,
        "json" => Family::Json,
        _ => Family::Text,
    }
}

pub(in crate::sink) fn is_number(column: &Column) -> bool {
    family(column) == Family::Number
}

/// A column of a type such as `decimal(5,2) unsigned`. Its modifier is the last number.
pub(super) fn column(sql: String, kind: &str) -> Column {
    let modifier =
        kind.split_once(')').and_then(|(head, _)| head.rsplit(['(', ',']).next()?.parse().ok());
    Column {
        sql,
        type_name: kind.split(['(', ' ']).next().unwrap_or_default().to_owned(),
        type_sql: kind.to_owned(),
        declared: kind.to_owned(),
        modifier: modifier.unwrap_or(-1),
        kind: None,
        is_not_null: false,
        is_required: false,
        generation: Generation::None,
        has_exact_text: false,
    }
}

/// The type of a new column, which is part of a key of `key_len` columns unless that is 0. It
/// contains no text from the schema.
pub(in crate::sink) fn column_type(
    schema: &Schema,
    key_len: usize,
    is_from_mysql: bool,
    is_mariadb: bool,
) -> Result<String> {
    let bits = schema.parameters.get("length").and_then(|length| length.parse::<u8>().ok());
    let is_binary = values::bytes::is_unmarked(schema);
    let name = match (values::logical(schema), &schema.kind) {
        (logical, _) if logical.has_nanos() => "bigint",
        (Logical::Decimal, _) if let Some(scale) = decimal_scale(schema)? => {
            return Ok(format!("decimal({MAX_PRECISION},{scale})"));
        }
        (Logical::Date | Logical::IsoDate("date"), _) => "date",
        (Logical::Time(_) | Logical::Text("time"), _) => "time(6)",
        (Logical::Timestamp, _) => "datetime(3)",
        // TIMESTAMP ends in 2038.
        (Logical::LocalTimestamp(_) | Logical::IsoDate(_), _) => "datetime(6)",
        (Logical::Bits, _) if matches!(bits, Some(1..=64)) => {
            return Ok(format!("bit({})", bits.unwrap_or(64)));
        }
        (Logical::Point, _) => "point",
        (Logical::Geometry, _) => "geometry",
        // The type rounds long numbers and drops repeated keys, so it holds only its own values.
        (Logical::Text("json"), _) if key_len == 0 && is_from_mysql => "json",
        (_, Type::Map { .. } | Type::Array(_)) if key_len == 0 => "json",
        (_, Type::Int32) if schema.is_named("io.debezium.time.Year") => "year",
        (_, Type::Boolean) => "tinyint(1)",
        (_, Type::Int8) => "tinyint",
        (_, Type::Int16) => "smallint",
        (_, Type::Int32) => "int",
        (_, Type::Int64) => "bigint",
        (_, Type::Float32) => "float",
        (_, Type::Float64) => "double",
        (_, Type::Bytes) if is_binary && key_len == 0 => "longblob",
        (_, Type::Bytes) if is_binary => {
            return Ok(format!("varbinary({})", MAX_KEY_CHARS / key_len));
        }
        (Logical::None, Type::Struct(_)) => return Err(values::nested_struct()),
        _ if key_len == 0 => "longtext CHARACTER SET utf8mb4",
        _ => {
            let (length, collation) =
                (MAX_KEY_CHARS / key_len, EXACT_COLLATIONS[usize::from(is_mariadb)]);
            return Ok(format!("varchar({length}) CHARACTER SET utf8mb4 COLLATE {collation}"));
        }
    };
    Ok(name.to_owned())
}

/// The scale of a `DECIMAL` that holds every value of a `Decimal`, if there is one.
fn decimal_scale(schema: &Schema) -> Result<Option<i32>> {
    let scale = logical::scale(schema)?;
    let precision = schema.parameters.get(logical::PRECISION).and_then(|it| it.parse::<i32>().ok());
    let digits = precision.unwrap_or(0).saturating_sub(scale.min(0));
    Ok((scale <= MAX_SCALE && digits <= MAX_PRECISION).then_some(scale.max(0)))
}

/// The default of a new column of the type `kind`.
pub(in crate::sink) fn default(
    schema: &Schema,
    value: &Value,
    kind: &str,
    zone: &TimeZone,
) -> Result<Option<String>> {
    let column = column(String::new(), kind);
    let needs_expression =
        kind.starts_with("long") || matches!(family(&column), Family::Json | Family::Geometry);
    let wrap = |literal: String| match literal.strip_prefix("_utf8mb4 ") {
        // MariaDB garbles a literal with an introducer in a stored expression.
        Some(hex) => format!("(CONVERT({hex} USING utf8mb4))"),
        None if needs_expression => format!("({literal})"),
        None => literal,
    };
    Ok(literal(schema, value, &column, &RowFormat::new(zone))?.map(wrap))
}

/// Returns a value's literal, and notes in `row` what it loses.
pub(in crate::sink) fn for_column(
    cell: &Cell<'_>,
    column: &Column,
    row: &RowFormat<'_>,
) -> Result<Option<String>> {
    let takes_field = match family(column) {
        Family::Binary | Family::Geometry | Family::Json => !cell.value.is_null(),
        Family::Number => cell.value.as_i64().is_some(),
        Family::Bit | Family::Temporal | Family::Text => false,
    };
    let literal = match cell.exact.filter(|_| !takes_field) {
        Some(text) => literal(&Schema::new(Type::String), &text.into(), column, row)?,
        None => literal(cell.schema, &cell.value, column, row)?,
    };
    row.count(literal.as_ref().map_or(0, String::len))?;
    Ok(literal)
}

fn literal(
    schema: &Schema,
    value: &Value,
    column: &Column,
    row: &RowFormat<'_>,
) -> Result<Option<String>> {
    let (logical, family) = (values::logical(schema), family(column));
    let bytes = |bytes: &[u8]| {
        // BINARY appends zeros.
        row.note(
            Lossy::ReplaceText,
            column.type_name == "binary"
                && usize::try_from(column.modifier).is_ok_and(|it| bytes.len() < it),
        );
        quote_bytes(bytes)
    };
    Ok(Some(match (family, logical, value) {
        (_, _, Value::Null) => return Ok(None),
        (Family::Number, ..) => number(schema, value, column, row)?,
        (Family::Bit, ..) => bit(schema, value, row)?.ok_or_else(out_of_range)?.to_string(),
        (Family::Geometry, Logical::Point | Logical::Geometry, _) => {
            let (srid, wkb) = geometry::parts(schema, value)?;
            quote_bytes(&[&srid.to_le_bytes()[..], &wkb[..]].concat())
        }
        (Family::Binary, Logical::Point | Logical::Geometry, _) => {
            bytes(&geometry::extended(schema, value)?)
        }
        (Family::Binary, Logical::None | Logical::Bits, Value::Bytes(raw)) => bytes(raw),
        (Family::Geometry | Family::Text, _, Value::Bytes(raw))
            if values::bytes::is_unmarked(schema) =>
        {
            bytes(raw)
        }
        (Family::Binary, ..) => bytes(text(schema, value, column, row)?.as_bytes()),
        _ => {
            let text = text(schema, value, column, row)?;
            text_loss(&text, column)?.into_iter().for_each(|loss| row.note(loss, true));
            quote_literal(&text)
        }
    }))
}

fn text_loss(text: &str, column: &Column) -> Result<Option<Lossy>> {
    let fit = |text: &str, target, modifier| precision::fit(text.to_owned(), target, modifier).1;
    let digits = column.modifier.max(0);
    Ok(match column.type_name.as_str() {
        "date" => fit(text, "date", -1),
        "time" => fit(text.trim_start_matches('-'), "time", digits),
        "datetime" | "timestamp" => fit(text, "timestamp", digits),
        "varchar" if text.ends_with(' ') => fit(text, "varchar", digits + 4),
        "json" => rounds_json(text).then_some(Lossy::RoundNumbers),
        // The server would take a number that is no label as a position in the list.
        "enum" | "set"
            if text.trim().parse::<u64>().is_ok()
                && !column.type_sql.contains(&format!("'{text}'")) =>
        {
            return Err(Error::data("the value is not one of the column's labels"));
        }
        _ => None,
    })
}

/// MySQL keeps a JSON number as a 64-bit integer or a double.
fn rounds_json(text: &str) -> bool {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let is_separator = |c: char| {
        is_quoted ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_quoted || !matches!(c, '0'..='9' | '-' | '+' | '.' | 'e' | 'E')
    };
    text.split(is_separator).any(|it| {
        it.len() > 15
            && it.parse::<i64>().is_err()
            && it.parse::<u64>().is_err()
            && number::is_rounded::<f64>(it)
    })
}

/// An unquoted number, because MySQL compares a string with a number as a double.
fn number(schema: &Schema, value: &Value, column: &Column, row: &RowFormat<'_>) -> Result<String> {
    let (kind, logical) = (column.type_name.as_str(), values::logical(schema));
    let text = match (value, value.as_i64()) {
        (Value::Int32(days), _) if kind == "year" && matches!(logical, Logical::Date) => {
            let date = local(i64::from(*days).saturating_mul(MICROS_PER_DAY))?;
            row.note(Lossy::TruncateTimes, &date[4..10] != "-01-01");
            date[..4].to_owned()
        }
        (_, Some(number)) => number.to_string(),
        (Value::Boolean(flag), _) => u8::from(*flag).to_string(),
        (Value::Bytes(_), _)
            if matches!(logical, Logical::Bits) || values::bytes::is_unmarked(schema) =>
        {
            bit(schema, value, row)?.ok_or_else(out_of_range)?.to_string()
        }
        _ => {
            let text = text(schema, value, column, row)?;
            let number = Some(text.trim())
                .filter(|it| it.len() < 1000)
                .and_then(|it| it.parse::<BigDecimal>().ok());
            let number =
                number.filter(|it| it.fractional_digit_count().unsigned_abs() <= MAX_EXPONENT);
            number.ok_or_else(|| Error::data("the value is not a finite number"))?.to_plain_string()
        }
    };
    let is_float = matches!(kind, "float" | "double");
    let scale = if kind == "decimal" || is_float { column.modifier } else { 0 };
    let has_scale = scale >= 0 || !is_float;
    row.note(Lossy::RoundNumbers, has_scale && precision::scale(&text) > scale.max(0));
    let float = match (kind, value) {
        // A short year would get a century.
        ("year", _) if text.parse::<f64>().is_ok_and(|year| year > 0.0 && year < 100.0) => {
            return Err(out_of_range());
        }
        ("float", Value::Float32(number)) => Some(f64::from(*number)),
        ("double", Value::Float64(number)) => Some(*number),
        ("float", _) => {
            row.note(Lossy::RoundNumbers, number::is_rounded::<f32>(&text));
            text.parse::<f32>().ok().map(f64::from)
        }
        ("double", _) => {
            row.note(Lossy::RoundNumbers, number::is_rounded::<f64>(&text));
            text.parse().ok()
        }
        _ => return Ok(text),
    };
    float
        .filter(|float| float.is_finite())
        .map(|float| format!("{float:e}"))
        .ok_or_else(out_of_range)
}

/// Debezium's bits are little-endian, and plain bytes big-endian.
fn bit(schema: &Schema, value: &Value, row: &RowFormat<'_>) -> Result<Option<u64>> {
    let append = |number: u64, byte: &u8| number.checked_mul(256)?.checked_add((*byte).into());
    Ok(match (values::logical(schema), value) {
        (Logical::Bits, Value::Bytes(bytes)) => bytes.iter().rev().try_fold(0, append),
        (Logical::None, Value::Bytes(bytes)) => bytes.iter().try_fold(0, append),
        (_, Value::Boolean(flag)) => Some(u64::from(*flag)),
        (_, Value::String(digits)) => u64::from_str_radix(digits, 2).ok(),
        _ => values::format(schema, value, "text", row)?.and_then(|text| text.parse().ok()),
    })
}

fn local(micros: i64) -> Result<String> {
    time::format_local(micros).ok_or_else(out_of_range)
}

fn text(schema: &Schema, value: &Value, column: &Column, row: &RowFormat<'_>) -> Result<String> {
    // The session's zone is UTC.
    let instant = |micros: i64| match column.type_name.as_str() {
        "timestamp" => local(micros),
        _ => local(micros.saturating_add(time::offset_at(row.zone, micros))),
    };
    let is_temporal = family(column) == Family::Temporal;
    Ok(match (values::logical(schema), value, value.as_i64()) {
        (Logical::Date, _, Some(days)) => {
            local(days.saturating_mul(MICROS_PER_DAY))?[..10].to_owned()
        }
        (Logical::Time(unit) | Logical::Duration(unit), _, Some(number)) => {
            time::format_duration(unit.to_micros(number, row)?)
        }
        (Logical::Timestamp, _, Some(number)) => instant(Unit::Millis.to_micros(number, row)?)?,
        (Logical::LocalTimestamp(unit), _, Some(number)) => local(unit.to_micros(number, row)?)?,
        // The server would read the digits as those of a date.
        (_, _, Some(_)) if is_temporal => {
            return Err(Error::data(
                "a plain number is no date or time; use the TimestampConverter transform",
            ));
        }
        (logical, Value::String(text), _) if is_temporal => match text.parse::<Timestamp>() {
            Ok(at) if !matches!(logical, Logical::IsoDate("timestamp")) => {
                row.note(Lossy::TruncateTimes, at.subsec_nanosecond() % 1000 != 0);
                instant(at.as_microsecond())?
            }
            _ => text.trim_end_matches('Z').replace('T', " "),
        },
        (_, Value::String(text), _) => text.to_string(),
        (_, Value::Array(_) | Value::Map(_), _) => values::json(schema, value, row)?.to_string(),
        _ => values::format(schema, value, "text", row)?.ok_or_else(mismatch)?,
    })
}
