//! Converts a Connect value to the primitive type of its column.
//!
//! It accepts what the Java sink accepts, unless the result would be another value. Only two losses
//! are allowed, and both are noted in [`Losses`].

use std::borrow::Cow;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bigdecimal::{BigDecimal, ToPrimitive as _};
use jiff::{civil, fmt::temporal::Pieces};
use ottla_data::{api::LOGICAL_TYPE, converter::json};

use super::envelope::Typed;
use crate::{
    api::{Error, Result, Schema, Value, logical},
    iceberg::{
        rows::signed,
        spec::{Literal, Type},
    },
    postgres::calendar::days_from_civil,
};

const DAY_NANOS: i128 = 86_400_000_000_000;
const MILLI_NANOS: i128 = 1_000_000;
/// The longest text, and the largest exponent, that is read as a number.
const MAX_DIGITS: usize = 400;
/// PostgreSQL's limit for the digits of a `numeric` on either side of the point.
const MAX_VARIABLE_SCALE: u32 = 131_072;
/// The days with which Debezium represents PostgreSQL's infinite dates. Both have overflowed.
const INFINITE_DATE: i32 = days_from_civil(-5_877_611, 6, 21) as i32;
const MINUS_INFINITE_DATE: i32 = days_from_civil(-5_877_611, 6, 22) as i32;
const INEXACT: &str = "would be rounded, or is out of range";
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

/// What a row lacks of its record.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Losses {
    /// A time had digits below a microsecond, or was a leap second.
    pub(super) time_truncated: bool,
    /// A text had a UTC offset, and its column has no time zone.
    pub(super) time_zone_dropped: bool,
    pub(super) field_dropped: bool,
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
fn time_unit(schema: &Schema) -> Option<(bool, i128)> {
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

/// `source` is not null. The error completes a sentence about the value.
pub(super) fn convert<'a>(
    kind: &Type,
    source: Typed<'a>,
    losses: &mut Losses,
) -> Result<Scalar<'a>, &'static str> {
    Ok(match (kind, source.value) {
        (Type::Boolean, Value::Boolean(flag)) => Scalar::Boolean(*flag),
        (Type::Boolean, Value::String(text)) => {
            Scalar::Boolean(text.to_ascii_lowercase().parse().map_err(|_| "is not a boolean")?)
        }
        (Type::Int, _) => Scalar::Int(narrow(integer(source, losses)?)?),
        (Type::Long, _) => Scalar::Long(narrow(integer(source, losses)?)?),
        (Type::Float, Value::Float32(number)) => Scalar::Float(*number),
        (Type::Float, _) => Scalar::Float(float(double(source)?).ok_or(INEXACT)?),
        (Type::Double, _) => Scalar::Double(double(source)?),
        (Type::Decimal { precision, scale }, _) => {
            let number = unscaled(source, (*scale).into())?;
            let fits = number.unsigned_abs() < 10_u128.saturating_pow((*precision).into());
            Scalar::Decimal(fits.then_some(number).ok_or(INEXACT)?)
        }
        (Type::Date, _) => {
            let nanos = nanos(kind, source, losses)?;
            Scalar::Int(narrow(
                (nanos % DAY_NANOS == 0).then_some(nanos / DAY_NANOS).ok_or(INEXACT)?,
            )?)
        }
        (Type::Time | Type::Timestamp | Type::Timestamptz, _) => {
            let nanos = nanos(kind, source, losses)?;
            if *kind == Type::Time && !(0..DAY_NANOS).contains(&nanos) {
                return Err("is not a time of day");
            }
            let micros = nanos.div_euclid(1000);
            losses.time_truncated |= micros * 1000 != nanos;
            Scalar::Long(narrow(micros)?)
        }
        (Type::String, Value::String(text)) => Scalar::Bytes(text.as_bytes().into()),
        (Type::String, value) => {
            let is_binary = matches!(value, Value::Bytes(_)) && decimal_bytes(source).is_none();
            if is_binary || source.schema.and_then(time_unit).is_some() {
                return Err(MISMATCH);
            }
            Scalar::Bytes(text(source).map_err(|_| MISMATCH)?.into_owned().into_bytes().into())
        }
        (Type::Uuid, Value::String(text)) => {
            let uuid = uuid::Uuid::try_parse(text).map_err(|_| "is not a UUID")?;
            Scalar::Bytes(uuid.as_bytes().to_vec().into())
        }
        (Type::Uuid | Type::Fixed(_) | Type::Binary, _) => Scalar::Bytes(binary(kind, source)?),
        _ => return Err(MISMATCH),
    })
}

/// Like [`convert`], but also reads Debezium's decimals of variable scale, and PostgreSQL's
/// infinities. Those become the largest number or its negative, which sort correctly.
pub(super) fn convert_debezium<'a>(
    kind: &Type,
    source: Typed<'a>,
    losses: &mut Losses,
) -> Result<Scalar<'a>, &'static str> {
    let name = source.schema.and_then(|it| it.name.as_deref()?.strip_prefix("io.debezium."));
    Ok(match (name.unwrap_or_default(), kind, source.value) {
        ("data.VariableScaleDecimal", _, Value::Struct(parts)) => {
            let [Value::Int32(scale), Value::Bytes(bytes)] = &parts[..] else {
                return Err(MISMATCH);
            };
            if scale.unsigned_abs() > MAX_VARIABLE_SCALE {
                return Err(INEXACT);
            }
            let digits = logical::to_decimal(bytes, *scale).map_err(|_| INEXACT)?.to_plain_string();
            let value = Value::from(digits.as_str());
            match convert(kind, Typed { schema: None, value: &value }, losses)? {
                Scalar::Int(it) if *kind == Type::Int => Scalar::Int(it),
                Scalar::Long(it) if *kind == Type::Long => Scalar::Long(it),
                Scalar::Float(it) => Scalar::Float(it),
                Scalar::Double(it) => Scalar::Double(it),
                Scalar::Decimal(it) => Scalar::Decimal(it),
                _ if *kind == Type::String => Scalar::Bytes(digits.into_bytes().into()),
                _ => return Err(MISMATCH),
            }
        }
        ("time.Date", Type::Date, Value::Int32(INFINITE_DATE)) => Scalar::Int(i32::MAX),
        ("time.Date", Type::Date, Value::Int32(MINUS_INFINITE_DATE)) => Scalar::Int(-i32::MAX),
        ("time.MicroTimestamp", Type::Timestamp, Value::Int64(i64::MIN)) => Scalar::Long(-i64::MAX),
        (_, Type::Timestamptz, Value::String(it)) if &**it == "infinity" => Scalar::Long(i64::MAX),
        (_, Type::Timestamptz, Value::String(it)) if &**it == "-infinity" => {
            Scalar::Long(-i64::MAX)
        }
        _ => return convert(kind, source, losses),
    })
}

/// A string as it is, a decimal's digits, and JSON for everything else.
pub(super) fn text(source: Typed<'_>) -> Result<Cow<'_, str>> {
    if let Value::String(text) = source.value.detail().map_or(source.value, |it| it.1) {
        return Ok(Cow::Borrowed(text));
    }
    if let Some((bytes, scale)) = decimal_bytes(source) {
        return Ok(logical::to_decimal(bytes, scale)?.to_plain_string().into());
    }
    let (mut out, mut value) = (Vec::new(), source.value.clone());
    value.remove_details();
    let decimals = json::DecimalFormat::Numeric;
    let style = json::Style { decimals, replace_null_with_default: false };
    json::write(&mut out, source.schema, &value, style)?;
    String::from_utf8(out).map(Cow::Owned).map_err(Error::data)
}

fn narrow<T: TryFrom<i128>>(number: i128) -> Result<T, &'static str> {
    number.try_into().map_err(|_| INEXACT)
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

fn integer(source: Typed<'_>, losses: &mut Losses) -> Result<i128, &'static str> {
    if let Some(number) = whole(source) {
        return Ok(number);
    }
    if let Some((millis, Value::Int32(_))) = source.value.detail() {
        losses.time_truncated = true;
        return millis.as_i64().map(Into::into).ok_or(MISMATCH);
    }
    unscaled(source, 0)
}

/// The number's digits. Those of a floating-point number are the shortest that identify it.
fn exact(source: Typed<'_>) -> Result<BigDecimal, &'static str> {
    let parse = |text: &str| {
        let number = (text.len() <= MAX_DIGITS).then(|| text.parse::<BigDecimal>().ok());
        number.flatten().ok_or("is not a finite number")
    };
    let number = match source.value.detail().map_or(source.value, |it| it.1) {
        Value::String(text) => parse(text)?,
        Value::Float32(number) => parse(&format!("{number:e}"))?,
        Value::Float64(number) => parse(&format!("{number:e}"))?,
        _ => match decimal_bytes(source) {
            Some((bytes, scale)) => logical::to_decimal(bytes, scale).map_err(|_| INEXACT)?,
            None => whole(source).ok_or(MISMATCH)?.into(),
        },
    };
    let is_bounded = number.fractional_digit_count().unsigned_abs() <= MAX_DIGITS as u64;
    is_bounded.then_some(number).ok_or(INEXACT)
}

fn unscaled(source: Typed<'_>, scale: i32) -> Result<i128, &'static str> {
    match decimal_bytes(source) {
        Some((bytes, own)) if own == scale && bytes.len() <= 16 => Ok(signed(bytes)),
        _ => {
            let number = exact(source)?;
            let scaled = Some(number.with_scale(scale.into())).filter(|it| *it == number);
            scaled.and_then(|it| it.into_bigint_and_exponent().0.to_i128()).ok_or(INEXACT)
        }
    }
}

fn double(source: Typed<'_>) -> Result<f64, &'static str> {
    match source.value.detail().map_or(source.value, |it| it.0) {
        Value::Float64(number) => return Ok(*number),
        Value::Float32(number) => return Ok((*number).into()),
        Value::String(text) if ["NaN", "Infinity", "-Infinity"].contains(&&**text) => {
            return text.parse().map_err(|_| MISMATCH);
        }
        _ => {}
    }
    if let Some(number) = whole(source) {
        return Some(number as f64).filter(|it| *it as i128 == number).ok_or(INEXACT);
    }
    let digits = exact(source)?.to_scientific_notation();
    let number = digits.parse().ok().filter(|it| !json::is_rounded(&digits, *it));
    number.ok_or(INEXACT)
}

/// The float with the same value or the same digits.
fn float(number: f64) -> Option<f32> {
    let short = number as f32;
    let is_same = f64::from(short) == number || short.to_string().parse() == Ok(number);
    (is_same || number.is_nan()).then_some(short)
}

/// The nanoseconds since 1970, or for a time of day since midnight.
fn nanos(kind: &Type, source: Typed<'_>, losses: &mut Losses) -> Result<i128, &'static str> {
    let (value, rest) = match source.value.detail() {
        Some((value, Value::Int32(rest))) => (value, i128::from(*rest)),
        _ => (source.value, 0),
    };
    if let Value::String(text) = value {
        return parse_time(kind, text, losses).ok_or("is not a date or time in ISO 8601");
    }
    let unit = match source.schema.and_then(time_unit) {
        Some((is_of_day, unit)) if is_of_day == (*kind == Type::Time) => unit,
        Some(_) => return Err(MISMATCH),
        None if *kind == Type::Date => DAY_NANOS,
        None => MILLI_NANOS,
    };
    let number = integer(Typed { value, ..source }, losses)?;
    number.checked_mul(unit).and_then(|it| it.checked_add(rest)).ok_or(INEXACT)
}

fn parse_time(kind: &Type, text: &str, losses: &mut Losses) -> Option<i128> {
    let dated;
    let pieces = Pieces::parse(match kind {
        Type::Time => {
            dated = format!("1970-01-01T{text}");
            dated.as_str()
        }
        _ => text,
    });
    let pieces = pieces.ok()?;
    // The parser reads a leap second as the second before it.
    let clock = text.split_once(['T', 't', ' ']).map_or(text, |it| it.1);
    losses.time_truncated |= pieces.time().is_some_and(|it| it.second() == 59)
        && clock.bytes().filter(u8::is_ascii_digit).nth(4) == Some(b'6');
    let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let nanos = local.duration_since(civil::DateTime::constant(1970, 1, 1, 0, 0, 0, 0)).as_nanos();
    let offset = pieces.to_numeric_offset().map_or(0, |it| i128::from(it.seconds()));
    if *kind == Type::Timestamptz {
        return Some(nanos - offset * 1000 * MILLI_NANOS);
    }
    losses.time_zone_dropped |= offset != 0;
    Some(nanos)
}
