//! Converts a Connect value to the primitive type of its column.
//!
//! It accepts what the Java sink accepts, and lists each way in which the result differs from the
//! value. The caller rejects the record unless the config allows all of these losses.

use std::borrow::Cow;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bigdecimal::{BigDecimal, RoundingMode, ToPrimitive as _};
use jiff::{civil, fmt::temporal::Pieces};
use ottla_connect_api::{
    Error, Lossy, Result, Schema, Value,
    calendar::{INFINITY, NEGATIVE_INFINITY, days_from_civil},
    logical,
};
use ottla_data::{api::LOGICAL_TYPE, converter::json};

use super::{envelope::Typed, evolve::Rules};
use crate::{
    rows::signed,
    spec::{Literal, Type},
};

const VARIABLE_DECIMAL: &str = "io.debezium.data.VariableScaleDecimal";
pub(super) const DAY_NANOS: i128 = 86_400_000_000_000;
pub(super) const MILLI_NANOS: i128 = 1_000_000;
/// The longest text, and the largest exponent, that is read as a number.
const MAX_DIGITS: usize = 400;
/// PostgreSQL's limit for the digits of a `numeric` on either side of the point.
const MAX_VARIABLE_SCALE: u32 = 131_072;
/// The days with which Debezium represents PostgreSQL's infinite dates. Both have overflowed.
const INFINITE_DATE: i32 = days_from_civil(-5_877_611, 6, 21) as i32;
const MINUS_INFINITE_DATE: i32 = days_from_civil(-5_877_611, 6, 22) as i32;
/// The calendar repeats after 400 years.
const ERA_YEARS: i64 = 400;
const ERA_DAYS: i128 = 146_097;
const NOT_FINITE_TEXTS: [&str; 3] = ["NaN", "Infinity", "-Infinity"];
const OUT_OF_RANGE: &str = "is out of range";
const NOT_FINITE: &str = "is not finite";
const NOT_A_TIME: &str = "is not a date or time in ISO 8601";
const MISMATCH: &str = "has another type";

/// A value in the form of its column. A string is its bytes.
pub(super) enum Scalar<'a> {
    Boolean(bool),
    Int(i32),
    Long(i64),
    Float(f32),
    Double(f64),
    Decimal(i128),
    Bytes(Cow<'a, [u8]>),
}

impl Scalar<'_> {
    pub(super) fn literal(&self, kind: &Type) -> Literal {
        match self {
            Self::Boolean(it) => Literal::Boolean(*it),
            Self::Int(it) => Literal::Int(*it),
            Self::Long(it) => Literal::Long(*it),
            Self::Float(it) => Literal::Float(*it),
            Self::Double(it) => Literal::Double(*it),
            Self::Decimal(it) => Literal::Decimal(*it),
            Self::Bytes(it) if *kind == Type::String => {
                Literal::String(String::from_utf8_lossy(it).into())
            }
            Self::Bytes(it) => Literal::Bytes(it.to_vec()),
        }
    }
}

/// Avro's logical type, if Connect has none for it.
pub(super) fn avro_type(schema: &Schema) -> Option<&str> {
    schema.parameters.get(LOGICAL_TYPE).map(String::as_str)
}

/// Whether an `Int64` holds the bits of an unsigned Protobuf integer.
pub(super) fn is_unsigned(schema: &Schema) -> bool {
    let keyword = schema.parameters.get("io.confluent.connect.protobuf.Type");
    keyword.is_some_and(|it| it == "uint64" || it == "fixed64")
}

/// For a schema of times: whether they count from midnight rather than 1970, and their unit in
/// nanoseconds.
pub(super) fn time_unit(schema: &Schema) -> Option<(bool, i128)> {
    let name = avro_type(schema).or(schema.name.as_deref())?;
    Some(match name.strip_prefix("io.debezium.time.").unwrap_or(name) {
        logical::TIMESTAMP | "Timestamp" | "local-timestamp-millis" => (false, MILLI_NANOS),
        "MicroTimestamp" | "timestamp-micros" | "local-timestamp-micros" => (false, 1000),
        "NanoTimestamp" | "timestamp-nanos" | "local-timestamp-nanos" => (false, 1),
        logical::DATE | "Date" => (false, DAY_NANOS),
        logical::TIME | "Time" => (true, MILLI_NANOS),
        "MicroTime" | "time-micros" => (true, 1000),
        "NanoTime" => (true, 1),
        _ => return None,
    })
}

/// `source` is not null. Returns `None` if the type has no such value, which is a loss too. The error
/// completes a sentence about the value.
pub(super) fn convert<'a>(
    kind: &Type,
    source: Typed<'a>,
    rules: Rules,
    losses: &mut Vec<Lossy>,
) -> Result<Option<Scalar<'a>>, &'static str> {
    let converted = match (kind, source.value) {
        (Type::Date | Type::Timestamp | Type::Timestamptz, _)
            if let Some(sign) = infinite_time(source) =>
        {
            match kind {
                _ if !rules.stores_infinite_times => Err(NOT_FINITE),
                Type::Date => Ok(Scalar::Int(sign * i32::MAX)),
                _ => Ok(Scalar::Long(i64::from(sign) * i64::MAX)),
            }
        }
        (_, Value::Struct(parts))
            if rules.reads_debezium_types
                && source.schema.is_some_and(|it| it.is_named(VARIABLE_DECIMAL)) =>
        {
            variable_decimal(kind, parts, losses)
        }
        _ => scalar(kind, source, losses),
    };
    if matches!(converted, Err(NOT_FINITE)) {
        losses.push(Lossy::ReplaceWithNull);
        return Ok(None);
    }
    converted.map(Some)
}

fn scalar<'a>(
    kind: &Type,
    source: Typed<'a>,
    losses: &mut Vec<Lossy>,
) -> Result<Scalar<'a>, &'static str> {
    Ok(match (kind, source.value) {
        (Type::Boolean, Value::Boolean(flag)) => Scalar::Boolean(*flag),
        (Type::Boolean, Value::String(text)) => {
            Scalar::Boolean(text.to_ascii_lowercase().parse().map_err(|_| "is not a boolean")?)
        }
        (Type::Int, _) => Scalar::Int(narrow(integer(source, losses)?)?),
        (Type::Long, _) => Scalar::Long(narrow(integer(source, losses)?)?),
        (Type::Float, Value::Float32(number)) => Scalar::Float(*number),
        (Type::Float, _) => Scalar::Float(float(source, losses)?),
        (Type::Double, _) => Scalar::Double(double(source, losses)?),
        (Type::Decimal { precision, scale }, _) => {
            let number = unscaled(source, (*scale).into(), losses)?;
            let fits = number.unsigned_abs() < 10_u128.saturating_pow((*precision).into());
            Scalar::Decimal(fits.then_some(number).ok_or(OUT_OF_RANGE)?)
        }
        (Type::Date, _) => {
            let nanos = nanos(kind, source, losses)?;
            losses.extend((nanos % DAY_NANOS != 0).then_some(Lossy::TruncateTimes));
            Scalar::Int(narrow(nanos.div_euclid(DAY_NANOS))?)
        }
        (Type::Time | Type::Timestamp | Type::Timestamptz, _) => {
            let nanos = nanos(kind, source, losses)?;
            if *kind == Type::Time && !(0..DAY_NANOS).contains(&nanos) {
                return Err("is not a time of day");
            }
            let micros = nanos.div_euclid(1000);
            losses.extend((micros * 1000 != nanos).then_some(Lossy::TruncateTimes));
            Scalar::Long(narrow(micros)?)
        }
        (Type::String, Value::String(text)) => Scalar::Bytes(text.as_bytes().into()),
        (Type::String, value) => {
            let is_binary = matches!(value, Value::Bytes(_)) && decimal_bytes(source).is_none();
            if is_binary || source.schema.and_then(time_unit).is_some() {
                return Err(MISMATCH);
            }
            let text = text(source, losses).map_err(|_| "has a part that JSON cannot hold")?;
            Scalar::Bytes(text.into_owned().into_bytes().into())
        }
        (Type::Uuid, Value::String(text)) => {
            let uuid = uuid::Uuid::try_parse(text).map_err(|_| "is not a UUID")?;
            Scalar::Bytes(uuid.as_bytes().to_vec().into())
        }
        (Type::Uuid | Type::Fixed(_) | Type::Binary, _) => Scalar::Bytes(binary(kind, source)?),
        _ => return Err(MISMATCH),
    })
}

/// The sign of PostgreSQL's `infinity` or `-infinity`, in any of Debezium's forms.
fn infinite_time(source: Typed<'_>) -> Option<i32> {
    let sign = match source.value {
        Value::String(text) if &**text == "infinity" => return Some(1),
        Value::String(text) if &**text == "-infinity" => return Some(-1),
        Value::Int32(INFINITE_DATE) | Value::Int64(i64::MAX | INFINITY) => 1,
        Value::Int32(MINUS_INFINITE_DATE) | Value::Int64(i64::MIN | NEGATIVE_INFINITY) => -1,
        _ => return None,
    };
    let name = source.schema?.name.as_deref()?;
    let is_time = name.starts_with("io.debezium.time.")
        || [logical::DATE, logical::TIMESTAMP].contains(&name);
    is_time.then_some(sign)
}

fn variable_decimal(
    kind: &Type,
    parts: &[Value],
    losses: &mut Vec<Lossy>,
) -> Result<Scalar<'static>, &'static str> {
    let [Value::Int32(scale), Value::Bytes(bytes)] = parts else { return Err(MISMATCH) };
    if scale.unsigned_abs() > MAX_VARIABLE_SCALE {
        return Err(OUT_OF_RANGE);
    }
    if *kind == Type::String {
        let number = logical::to_decimal(bytes, *scale).map_err(|_| OUT_OF_RANGE)?;
        return Ok(Scalar::Bytes(number.to_plain_string().into_bytes().into()));
    }
    let schema = logical::decimal(*scale);
    Ok(match scalar(kind, Typed { schema: Some(&schema), value: &parts[1] }, losses)? {
        Scalar::Int(it) if *kind == Type::Int => Scalar::Int(it),
        Scalar::Long(it) if *kind == Type::Long => Scalar::Long(it),
        Scalar::Float(it) => Scalar::Float(it),
        Scalar::Double(it) => Scalar::Double(it),
        Scalar::Decimal(it) => Scalar::Decimal(it),
        _ => return Err(MISMATCH),
    })
}

/// A string as it is, a number's digits, and JSON for everything else.
pub(super) fn text<'a>(source: Typed<'a>, losses: &mut Vec<Lossy>) -> Result<Cow<'a, str>> {
    if let Value::String(text) = source.value.detail().map_or(source.value, |it| it.1) {
        return Ok(Cow::Borrowed(text));
    }
    if let Some((bytes, scale)) = decimal_bytes(source) {
        return Ok(logical::to_decimal(bytes, scale)?.to_plain_string().into());
    }
    if let Some(number) = whole(source) {
        return Ok(number.to_string().into());
    }
    let (mut out, decimals) = (Vec::new(), json::DecimalFormat::Numeric);
    let style = json::Style { decimals, replace_null_with_default: false };
    json::write(&mut out, source.schema, &for_json(source, losses)?, style)?;
    String::from_utf8(out).map(Cow::Owned).map_err(Error::data)
}

/// The value without the details that the JSON writer does not know.
fn for_json(source: Typed<'_>, losses: &mut Vec<Lossy>) -> Result<Value> {
    let mut part = |part| for_json(part, losses);
    Ok(match (source.value.detail(), source.value) {
        (Some((_, Value::String(_))), number) if source.schema.is_some() => number.clone(),
        (Some((coarse, detail)), _) => {
            let is_number = detail.as_str().is_some();
            losses.push(if is_number { Lossy::RoundNumbers } else { Lossy::TruncateTimes });
            coarse.clone()
        }
        (_, Value::Struct(_)) if source.has_fields() => {
            Value::Struct(source.fields().map(|(_, field)| part(field)).collect::<Result<_>>()?)
        }
        (_, Value::Array(items)) => {
            Value::Array(items.iter().map(|it| part(source.item(it))).collect::<Result<_>>()?)
        }
        (_, Value::Map(entries)) => {
            let entries = (entries.iter())
                .map(|(key, value)| Ok((part(source.key(key))?, part(source.item(value))?)));
            Value::Map(entries.collect::<Result<_>>()?)
        }
        _ if whole(source) > Some(i64::MAX.into()) => {
            return Err(Error::data("an unsigned integer would become negative in JSON"));
        }
        (_, value) => value.clone(),
    })
}

fn narrow<T: TryFrom<i128>>(number: i128) -> Result<T, &'static str> {
    number.try_into().map_err(|_| OUT_OF_RANGE)
}

fn binary<'a>(kind: &Type, source: Typed<'a>) -> Result<Cow<'a, [u8]>, &'static str> {
    let bytes: Cow<'_, [u8]> = match source.value {
        Value::Bytes(bytes) if decimal_bytes(source).is_none() => Cow::Borrowed(bytes),
        // Avro lets bytes become a string, which is not Base64 even if it reads as such.
        Value::String(_) if source.schema.is_some() => return Err("is a string"),
        Value::String(text) => BASE64_STANDARD.decode(&**text).map_err(|_| "is not Base64")?.into(),
        _ => return Err(MISMATCH),
    };
    let length = match kind {
        Type::Uuid => 16,
        Type::Fixed(length) => *length as usize,
        _ => bytes.len(),
    };
    (bytes.len() == length).then_some(bytes).ok_or("has another length")
}

/// The unscaled value and the scale of a Connect decimal.
fn decimal_bytes(source: Typed<'_>) -> Option<(&[u8], i32)> {
    let Value::Bytes(bytes) = source.value else { return None };
    let schema = source.schema.filter(|it| it.is_named(logical::DECIMAL))?;
    Some((bytes, logical::scale(schema).ok()?))
}

/// An integer of any width, signed or not.
fn whole(source: Typed<'_>) -> Option<i128> {
    let number = source.value.as_i64()?;
    let is_high = number < 0 && source.schema.is_some_and(is_unsigned);
    Some(if is_high { number.cast_unsigned().into() } else { number.into() })
}

fn integer(source: Typed<'_>, losses: &mut Vec<Lossy>) -> Result<i128, &'static str> {
    if let Some(number) = whole(source) {
        return Ok(number);
    }
    if let Some((millis, Value::Int32(_))) = source.value.detail() {
        losses.push(Lossy::TruncateTimes);
        return millis.as_i64().map(Into::into).ok_or(MISMATCH);
    }
    unscaled(source, 0, losses)
}

/// The number's digits. Those of a floating-point number are the shortest that identify it.
fn exact(source: Typed<'_>) -> Result<BigDecimal, &'static str> {
    let parse = |text: &str| {
        let number = (text.len() <= MAX_DIGITS).then(|| text.parse::<BigDecimal>().ok());
        number.flatten().ok_or("is not a number")
    };
    let number = match source.value.detail().map_or(source.value, |it| it.1) {
        Value::String(text) if NOT_FINITE_TEXTS.contains(&&**text) => return Err(NOT_FINITE),
        Value::Float32(number) if !number.is_finite() => return Err(NOT_FINITE),
        Value::Float64(number) if !number.is_finite() => return Err(NOT_FINITE),
        Value::String(text) => parse(text)?,
        Value::Float32(number) => parse(&format!("{number:e}"))?,
        Value::Float64(number) => parse(&format!("{number:e}"))?,
        _ => match decimal_bytes(source) {
            Some((bytes, scale)) => logical::to_decimal(bytes, scale).map_err(|_| OUT_OF_RANGE)?,
            None => whole(source).ok_or(MISMATCH)?.into(),
        },
    };
    let is_bounded = number.fractional_digit_count().unsigned_abs() <= MAX_DIGITS as u64;
    is_bounded.then_some(number).ok_or(OUT_OF_RANGE)
}

fn unscaled(source: Typed<'_>, scale: i32, losses: &mut Vec<Lossy>) -> Result<i128, &'static str> {
    match decimal_bytes(source) {
        Some((bytes, own)) if own == scale && bytes.len() <= 16 => Ok(signed(bytes)),
        _ => {
            let number = exact(source)?;
            let scaled = number.with_scale_round(scale.into(), RoundingMode::HalfUp);
            losses.extend((scaled != number).then_some(Lossy::RoundNumbers));
            scaled.into_bigint_and_exponent().0.to_i128().ok_or(OUT_OF_RANGE)
        }
    }
}

fn double(source: Typed<'_>, losses: &mut Vec<Lossy>) -> Result<f64, &'static str> {
    match source.value {
        Value::Float64(number) => return Ok(*number),
        Value::Float32(number) => return Ok((*number).into()),
        Value::String(text) if NOT_FINITE_TEXTS.contains(&&**text) => {
            return text.parse().map_err(|_| MISMATCH);
        }
        _ => {}
    }
    if let Some(number) = whole(source) {
        losses.extend((number as f64 as i128 != number).then_some(Lossy::RoundNumbers));
        return Ok(number as f64);
    }
    let decimal = exact(source)?;
    let digits = decimal.to_scientific_notation();
    let number = digits.parse().ok().filter(|it: &f64| it.is_finite()).ok_or(OUT_OF_RANGE)?;
    // Text may be a longer name of a double, but each digit of a decimal counts.
    let is_rounded = match decimal_bytes(source) {
        Some(_) => format!("{number:e}").parse().ok() != Some(decimal),
        None => json::is_rounded(&digits, number),
    };
    losses.extend(is_rounded.then_some(Lossy::RoundNumbers));
    Ok(number)
}

/// A float is exact if it has the same value or, unless that is an integer's, the same digits.
fn float(source: Typed<'_>, losses: &mut Vec<Lossy>) -> Result<f32, &'static str> {
    let number = double(source, losses)?;
    let short = number as f32;
    if short.is_infinite() && number.is_finite() {
        return Err(OUT_OF_RANGE);
    }
    let has_digits = || whole(source).is_none() && short.to_string().parse() == Ok(number);
    let is_same = f64::from(short) == number || number.is_nan() || has_digits();
    losses.extend((!is_same).then_some(Lossy::RoundNumbers));
    Ok(short)
}

/// The nanoseconds since 1970, or for a time of day since midnight.
fn nanos(kind: &Type, source: Typed<'_>, losses: &mut Vec<Lossy>) -> Result<i128, &'static str> {
    let (value, rest) = match source.value.detail() {
        Some((value, Value::Int32(rest))) => (value, i128::from(*rest)),
        _ => (source.value, 0),
    };
    if let Value::String(text) = value {
        return parse_time(kind, text, losses);
    }
    let unit = match source.schema.and_then(time_unit) {
        Some((is_of_day, unit)) if is_of_day == (*kind == Type::Time) => unit,
        Some(_) => return Err(MISMATCH),
        None if *kind == Type::Date => DAY_NANOS,
        None => MILLI_NANOS,
    };
    let number = integer(Typed { value, ..source }, losses)?;
    number.checked_mul(unit).and_then(|it| it.checked_add(rest)).ok_or(OUT_OF_RANGE)
}

fn parse_time(kind: &Type, text: &str, losses: &mut Vec<Lossy>) -> Result<i128, &'static str> {
    let (eras, dated) = match kind {
        Type::Time => (0, format!("1970-01-01T{text}").into()),
        _ => shift_year(text).map_or((0, Cow::Borrowed(text)), |(eras, text)| (eras, text.into())),
    };
    let pieces = Pieces::parse(&*dated).map_err(|_| NOT_A_TIME)?;
    // The parser reads a leap second as the second before it.
    let clock = dated.split_once(['T', 't', ' ']).map_or("", |it| it.1);
    let is_leap_second = pieces.time().is_some_and(|it| it.second() == 59)
        && clock.bytes().filter(u8::is_ascii_digit).nth(4) == Some(b'6');
    losses.extend(is_leap_second.then_some(Lossy::TruncateTimes));
    let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let nanos = local.duration_since(civil::DateTime::constant(1970, 1, 1, 0, 0, 0, 0)).as_nanos()
        + i128::from(eras) * ERA_DAYS * DAY_NANOS;
    let offset = match pieces.to_numeric_offset() {
        Some(offset) => Some(i128::from(offset.seconds())),
        None => pieces.time_zone_annotation().is_none().then_some(0),
    };
    if *kind == Type::Timestamptz {
        return Ok(nanos - offset.ok_or("has a zone but no UTC offset")? * 1000 * MILLI_NANOS);
    }
    losses.extend((offset != Some(0)).then_some(Lossy::DropZones));
    Ok(nanos)
}

/// Moves a date whose year has a sign into the parser's range. Returns by how many eras it has moved.
fn shift_year(text: &str) -> Option<(i64, String)> {
    let (year, rest) = text.split_at(1 + text.strip_prefix(['+', '-'])?.find('-')?);
    let year = i64::from(year.parse::<i32>().ok()?);
    Some((year.div_euclid(ERA_YEARS), format!("{:04}{rest}", year.rem_euclid(ERA_YEARS))))
}
