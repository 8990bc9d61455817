//! The text of values that are not nested, which JSON and DELIMITED share.

use std::{fmt, io::Write as _};

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use jiff::{Timestamp, civil, tz::Offset};
use ottla_data::converter::{json, text::float64};

use super::loss::Loss;
use crate::model::{Error, SqlType, Value};

const DAY_MS: i64 = 86_400_000;
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

pub(super) fn mismatch(sql_type: &SqlType) -> Error {
    match sql_type {
        SqlType::Decimal { .. } => Error::data(format!("it does not fit {sql_type}")),
        _ => Error::data(format!("it is not a valid {}", sql_type.base_name())),
    }
}

/// Parses a value. With `truncates`, an integer type drops a fraction.
pub(super) fn parse(sql_type: &SqlType, text: &str, truncates: bool) -> Option<Value> {
    let integer = || text.parse().ok().or_else(|| scaled(text, 0, truncates)?.try_into().ok());
    match sql_type {
        SqlType::String => Some(text.into()),
        SqlType::Integer | SqlType::Bigint => from_integer(sql_type, integer()?),
        SqlType::Double => text.parse().ok().map(Value::Double),
        SqlType::Boolean if text.eq_ignore_ascii_case("true") => Some(Value::Boolean(true)),
        SqlType::Boolean => text.eq_ignore_ascii_case("false").then_some(Value::Boolean(false)),
        SqlType::Decimal { precision, scale } => {
            decimal(scaled(text, *scale, false)?, *precision, *scale)
        }
        SqlType::Bytes => BASE64.decode(text).ok().map(|bytes| Value::Bytes(bytes.into())),
        SqlType::Date | SqlType::Time | SqlType::Timestamp => {
            from_integer(sql_type, integer().or_else(|| parse_iso(sql_type, text))?)
        }
        SqlType::Array(_) | SqlType::Map(..) | SqlType::Struct(_) => None,
    }
}

/// Whether `number` lacks digits of the `text` that it was parsed from.
pub(super) fn is_rounded(text: &str, number: f64) -> bool {
    // Java writes the smallest double, 5e-324, with two digits.
    json::is_rounded(text, number) && !text.trim_start_matches('-').eq_ignore_ascii_case("4.9E-324")
}

/// What [`parse`] has dropped of `text` to return `value`.
pub(super) fn loss(text: &str, value: &Value) -> Option<Loss> {
    let has_time_of_day = || text.contains([':', 'T', 't', ' ']);
    match value {
        Value::Double(number) => is_rounded(text, *number).then_some(Loss::Digits),
        Value::Date(_) if has_time_of_day() => {
            let time = text.parse::<civil::DateTime>().ok()?.time();
            (time != civil::Time::midnight()).then_some(Loss::PartOfTimestamp)
        }
        Value::Time(_) if has_time_of_day() && text.contains(['+', '-']) => {
            Some(Loss::PartOfTimestamp)
        }
        Value::Time(_) | Value::Timestamp(_) if has_time_of_day() => {
            has_nanos(text).then_some(Loss::Nanos)
        }
        Value::Integer(_)
        | Value::Bigint(_)
        | Value::Date(_)
        | Value::Time(_)
        | Value::Timestamp(_)
            if text.bytes().any(|byte| matches!(byte, b'.' | b'e' | b'E')) =>
        {
            (scaled(text, 0, false) != scaled(text, 0, true)).then_some(Loss::Fraction)
        }
        _ => None,
    }
}

/// Whether the text of a time has digits below a millisecond.
pub(crate) fn has_nanos(text: &str) -> bool {
    let (_, fraction) = text.split_once(['.', ',']).unwrap_or_default();
    fraction.bytes().take_while(u8::is_ascii_digit).skip(3).any(|digit| digit != b'0')
}

/// The value of a type that is stored as an integer, if it is in range.
pub(super) fn from_integer(sql_type: &SqlType, number: i64) -> Option<Value> {
    match sql_type {
        SqlType::Integer => number.try_into().ok().map(Value::Integer),
        SqlType::Bigint => Some(Value::Bigint(number)),
        SqlType::Date => number.try_into().ok().map(Value::Date),
        SqlType::Time if (0..DAY_MS).contains(&number) => Some(Value::Time(number as i32)),
        SqlType::Timestamp => Some(Value::Timestamp(number)),
        _ => None,
    }
}

fn decimal(unscaled: i128, precision: u8, scale: u8) -> Option<Value> {
    let fits = unscaled.unsigned_abs() < 10_u128.checked_pow(precision.into())?;
    fits.then_some(Value::Decimal { unscaled, scale })
}

/// Multiplies a number such as `-1.5e3` by ten to the power of `scale`, without rounding.
fn scaled(text: &str, scale: u8, truncates: bool) -> Option<i128> {
    let (sign, text) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let mut wanted =
        whole.len() as i64 + i64::from(exponent.parse::<i32>().ok()?) + i64::from(scale);
    let mut number = 0_i128;
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = digit.to_digit(10)?;
        if wanted > 0 {
            number = number.checked_mul(10)?.checked_add(digit.into())?;
        } else if digit != 0 && !truncates {
            return None;
        }
        wanted -= 1;
    }
    if number != 0 && wanted > 0 {
        number = number.checked_mul(10_i128.checked_pow(wanted.try_into().ok()?)?)?;
    }
    Some(sign * number)
}

/// Returns days for a date, and otherwise milliseconds. A timestamp without an offset is in UTC.
fn parse_iso(sql_type: &SqlType, text: &str) -> Option<i64> {
    let since_epoch = |time: civil::DateTime| {
        time.duration_since(civil::date(1970, 1, 1).into()).as_nanos().div_euclid(1_000_000) as i64
    };
    match sql_type {
        SqlType::Date => Some(since_epoch(text.parse::<civil::Date>().ok()?.into()) / DAY_MS),
        SqlType::Time => Some(since_epoch(civil::date(1970, 1, 1).to_datetime(text.parse().ok()?))),
        _ => match text.parse::<Timestamp>() {
            Ok(instant) => Some(since_epoch(Offset::UTC.to_datetime(instant))),
            Err(_) => text.parse().ok().map(since_epoch),
        },
    }
}

/// Appends a value without quotes or escapes. Dates and times are integers, and bytes are Base64.
pub(super) fn write(out: &mut Vec<u8>, value: &Value) {
    // Writing to a vector cannot fail.
    match value {
        Value::Boolean(flag) => out.extend_from_slice(if *flag { b"true" } else { b"false" }),
        Value::Integer(number) | Value::Date(number) | Value::Time(number) => {
            let _ = serde_json::to_writer(out, number);
        }
        Value::Bigint(number) | Value::Timestamp(number) => {
            let _ = serde_json::to_writer(out, number);
        }
        // In this range, Java's format is the same as the faster one of `serde_json`.
        Value::Double(number) if (1e-3..1e7).contains(&number.abs()) => {
            let _ = serde_json::to_writer(out, number);
        }
        Value::Double(number) => display(out, float64(*number)),
        Value::Decimal { unscaled, scale } => {
            let (sign, scale) = (if *unscaled < 0 { "-" } else { "" }, usize::from(*scale));
            display(out, format_args!("{sign}{:01$}", unscaled.unsigned_abs(), scale + 1));
            if scale > 0 {
                out.insert(out.len() - scale, b'.');
            }
        }
        Value::String(text) => out.extend_from_slice(text.as_bytes()),
        Value::Bytes(bytes) => out.extend_from_slice(BASE64.encode(bytes).as_bytes()),
        Value::Null | Value::Array(_) | Value::Map(_) | Value::Struct(_) => {}
    }
}

/// Like [`write`](fn@write), but dates and times within the years ±9999 are in ISO 8601.
pub(super) fn write_iso(out: &mut Vec<u8>, value: &Value) {
    let millis = match *value {
        Value::Date(days) => i64::from(days) * DAY_MS,
        Value::Time(millis) => millis.into(),
        Value::Timestamp(millis) => millis,
        _ => return write(out, value),
    };
    let epoch = civil::DateTime::from(civil::date(1970, 1, 1));
    match (value, epoch.checked_add(jiff::SignedDuration::from_millis(millis))) {
        (_, Err(_)) => write(out, value),
        (Value::Date(_), Ok(time)) => display(out, time.date()),
        (Value::Time(_), Ok(time)) if millis % 1000 == 0 => display(out, time.time()),
        (Value::Time(_), Ok(time)) => display(out, format_args!("{:.3}", time.time())),
        (_, Ok(time)) => display(out, format_args!("{time:.3}")),
    }
}

fn display(out: &mut Vec<u8>, text: impl fmt::Display) {
    let _ = write!(out, "{text}");
}
