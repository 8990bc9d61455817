//! The text forms of values, as literals and `CAST` read and write them.
//!
//! No error repeats the text, because it may come from a record.

use std::sync::LazyLock;

use jiff::{Timestamp, civil::DateTime, tz::Offset};
use regex::{Captures, Regex};

use super::cast::{DAY_MS, does_not_fit};
use crate::model::{Error, Result, SqlType, Value, limits};

const TIME: &str = r"(?<hour>[0-9]{2})(?::(?<minute>[0-9]{2})(?::(?<second>[0-9]{2})(?:\.(?<fraction>[0-9]{1,9}))?)?)?";
const DATE: &str = "(?<year>[0-9]{4})(?:-(?<month>[0-9]{2})(?:-(?<day>[0-9]{2}))?)?";
const ZONE: &str = r"Z|(?<sign>[+-])(?<zone_hour>[0-9]{2})(?::?(?<zone_minute>[0-5][0-9]))?";

static TIME_PATTERN: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(&format!("^{TIME}$")).ok());
static TIMESTAMP_PATTERN: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(&format!("^{DATE}(?:[T ](?:{TIME}(?:{ZONE})?)?)?$")).ok());

/// Writes a value as `CAST(value AS STRING)` does. Inside a collection, null is `null`.
pub(crate) fn format(value: &Value, sql_type: &SqlType) -> Result<String> {
    let joined = |parts: Result<Vec<String>>, separator| parts.map(|parts| parts.join(separator));
    Ok(match (value, sql_type) {
        (Value::Null, _) => "null".to_owned(),
        (Value::Boolean(flag), _) => flag.to_string(),
        (Value::Integer(number), _) => number.to_string(),
        (Value::Bigint(number), _) => number.to_string(),
        (Value::Double(number), _) => format_double(*number),
        (Value::Decimal { unscaled, scale }, _) => format_decimal(*unscaled, *scale),
        (Value::String(text), _) => text.to_string(),
        (Value::Date(days), _) => civil(i64::from(*days) * DAY_MS)?.date().to_string(),
        (Value::Time(millis), _) if millis % 1000 == 0 => {
            civil((*millis).into())?.time().to_string()
        }
        (Value::Time(millis), _) => format!("{:.3}", civil((*millis).into())?.time()),
        (Value::Timestamp(millis), _) => format!("{:.3}", civil(*millis)?),
        (Value::Array(items), SqlType::Array(element)) => {
            format!("[{}]", joined(items.iter().map(|item| format(item, element)).collect(), ", ")?)
        }
        (Value::Map(entries), SqlType::Map(key_type, value_type)) => {
            let entries = entries.iter().map(|(key, value)| {
                Ok(format!("{}={}", format(key, key_type)?, format(value, value_type)?))
            });
            format!("{{{}}}", joined(entries.collect(), ", ")?)
        }
        (Value::Struct(members), SqlType::Struct(fields)) => {
            let members = (fields.iter().zip(members).filter(|(_, member)| !member.is_null()))
                .map(|(field, v)| Ok(format!("{}={}", field.name, format(v, &field.sql_type)?)));
            format!("Struct{{{}}}", joined(members.collect(), ",")?)
        }
        _ => return Err(Error::data(format!("{sql_type} has no text form"))),
    })
}

/// Java's `Double.toString`.
#[must_use]
pub(crate) fn format_double(number: f64) -> String {
    if number.is_infinite() {
        return if number > 0.0 { "Infinity" } else { "-Infinity" }.to_owned();
    }
    if number.is_nan() || number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return format!("{number:?}");
    }
    let text = format!("{number:E}");
    if text.contains('.') { text } else { text.replace('E', ".0E") }
}

/// Writes every digit of the scale, and no exponent.
#[must_use]
pub(crate) fn format_decimal(unscaled: i128, scale: u8) -> String {
    let scale = usize::from(scale);
    let mut text = format!("{:0width$}", unscaled.unsigned_abs(), width = scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    if unscaled < 0 {
        text.insert(0, '-');
    }
    text
}

fn civil(millis: i64) -> Result<DateTime> {
    let instant = Timestamp::from_millisecond(millis)
        .map_err(|_| Error::data("the year is not between -9999 and 9999"))?;
    Ok(Offset::UTC.to_datetime(instant))
}

/// Reads a value as `CAST(text AS type)` does.
pub(crate) fn parse(text: &str, sql_type: &SqlType) -> Result<Value> {
    let text = text.trim();
    let invalid = || Error::data(format!("the text is not a valid {sql_type}"));
    Ok(match sql_type {
        SqlType::Boolean => Value::Boolean(parse_boolean(text).ok_or_else(invalid)?),
        SqlType::Integer => Value::Integer(text.parse().map_err(|_| invalid())?),
        SqlType::Bigint => Value::Bigint(text.parse().map_err(|_| invalid())?),
        SqlType::Double => {
            let number: f64 = text.parse().map_err(|_| invalid())?;
            if number.is_infinite() && text.contains(|character: char| character.is_ascii_digit()) {
                return Err(does_not_fit(sql_type));
            }
            Value::Double(number)
        }
        SqlType::Decimal { precision, scale } => {
            let unscaled = Digits::parse(text).ok_or_else(invalid)?.unscaled(*precision, *scale);
            let unscaled = unscaled.ok_or_else(|| does_not_fit(sql_type))?;
            Value::Decimal { unscaled, scale: *scale }
        }
        SqlType::Date => {
            let millis = timestamp(text).filter(|_| !text.contains(['T', ' ']));
            let millis = millis.ok_or_else(|| not_in_form("a date", "yyyy-MM-dd"))?;
            Value::Date(millis.div_euclid(DAY_MS) as i32)
        }
        SqlType::Time => {
            let parts = TIME_PATTERN.as_ref().and_then(|pattern| pattern.captures(text));
            let millis = parts.as_ref().and_then(time_of_day);
            Value::Time(millis.ok_or_else(|| not_in_form("a time", "HH:mm:ss[.SSS]"))?)
        }
        SqlType::Timestamp => Value::Timestamp(parse_timestamp(text)?),
        _ => return Err(invalid()),
    })
}

/// Reads an ISO 8601 timestamp, of which only the year is required, as milliseconds since the
/// epoch. Without an offset it is in UTC.
pub(crate) fn parse_timestamp(text: &str) -> Result<i64> {
    timestamp(text).ok_or_else(|| not_in_form("a timestamp", "yyyy-MM-ddTHH:mm:ss[.SSS][+HH:mm]"))
}

fn not_in_form(what: &str, form: &str) -> Error {
    Error::data(format!("the text is not {what} in the form {form}"))
}

fn timestamp(text: &str) -> Option<i64> {
    let parts = TIMESTAMP_PATTERN.as_ref()?.captures(text)?;
    let (month, day) = (part(&parts, "month", 1) as i8, part(&parts, "day", 1) as i8);
    let date = jiff::civil::Date::new(part(&parts, "year", 0) as i16, month, day).ok()?;
    let midnight =
        i64::try_from(date.duration_since(jiff::civil::date(1970, 1, 1)).as_millis()).ok()?;
    let offset_minutes = part(&parts, "zone_hour", 0) * 60 + part(&parts, "zone_minute", 0);
    let sign = if parts.name("sign").is_some_and(|sign| sign.as_str() == "-") { -1 } else { 1 };
    let time = time_of_day(&parts).filter(|_| offset_minutes <= 18 * 60)?;
    Some(midnight + i64::from(time - sign * offset_minutes * 60_000))
}

fn time_of_day(parts: &Captures<'_>) -> Option<i32> {
    let [hour, minute, second] = ["hour", "minute", "second"].map(|name| part(parts, name, 0));
    let fraction = parts.name("fraction").map_or("", |digits| digits.as_str());
    let millis: i32 = format!("{fraction:0<3.3}").parse().ok()?;
    (hour < 24 && minute < 60 && second < 60)
        .then_some(((hour * 60 + minute) * 60 + second) * 1000 + millis)
}

fn part(parts: &Captures<'_>, name: &str, default: i32) -> i32 {
    parts.name(name).and_then(|digits| digits.as_str().parse().ok()).unwrap_or(default)
}

/// Accepts any prefix of `true`, `yes`, `false` and `no`, in either case.
pub(super) fn parse_boolean(text: &str) -> Option<bool> {
    let starts = |word: &str| word.get(..text.len()).is_some_and(|w| w.eq_ignore_ascii_case(text));
    [("true", true), ("yes", true), ("false", false), ("no", false)]
        .into_iter()
        .find_map(|(word, flag)| (!text.is_empty() && starts(word)).then_some(flag))
}

/// Reads a numeric literal: a `DOUBLE` with an exponent, a `DECIMAL` with a point, and otherwise
/// the narrowest of `INTEGER`, `BIGINT` and `DECIMAL`.
pub(super) fn parse_number(text: &str) -> Result<(Value, SqlType)> {
    let digits = Digits::parse(text).ok_or_else(|| Error::statement("the text is not a number"))?;
    if text.contains(['e', 'E']) {
        let number = text.parse().ok().filter(|number: &f64| number.is_finite());
        let number =
            number.ok_or_else(|| Error::statement("the number is too large for DOUBLE"))?;
        return Ok((Value::Double(number), SqlType::Double));
    }
    if let Ok(number) = text.parse() {
        return Ok((Value::Integer(number), SqlType::Integer));
    }
    if let Ok(number) = text.parse() {
        return Ok((Value::Bigint(number), SqlType::Bigint));
    }
    let most = limits::DECIMAL_PRECISION;
    let (whole, scale) = (digits.whole.len(), digits.fraction.len());
    let precision = (whole.max(1) + scale).min(most.into()) as u8;
    let unscaled = (whole + scale <= most.into()).then(|| digits.unscaled(precision, scale as u8));
    let unscaled = unscaled.flatten().ok_or_else(|| {
        Error::statement(format!(
            "the number has more than {most} digits; write it with an exponent, as a DOUBLE"
        ))
    })?;
    let scale = scale as u8;
    Ok((Value::Decimal { unscaled, scale }, SqlType::Decimal { precision, scale }))
}

/// A decimal number's text. Its exponent never causes an allocation.
struct Digits<'a> {
    is_negative: bool,
    /// Without leading zeros.
    whole: &'a str,
    fraction: &'a str,
    exponent: i32,
}

impl<'a> Digits<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let mut digits = whole.bytes().chain(fraction.bytes()).peekable();
        (digits.peek().is_some() && digits.all(|digit| digit.is_ascii_digit())).then_some(Self {
            is_negative: text.starts_with('-'),
            whole: whole.trim_start_matches('0'),
            fraction,
            exponent: exponent.parse().ok()?,
        })
    }

    /// Rounds half away from zero. `None` if the result has more digits than `precision`.
    fn unscaled(&self, precision: u8, scale: u8) -> Option<i128> {
        let mut digits = self.whole.bytes().chain(self.fraction.bytes()).map(|digit| digit - b'0');
        let kept = self.whole.len() as i64 + i64::from(self.exponent) + i64::from(scale);
        let mut unscaled = 0_i128;
        for _ in 0..kept {
            let digit = match digits.next() {
                None if unscaled == 0 => break,
                digit => digit.unwrap_or(0),
            };
            unscaled = unscaled.checked_mul(10)?.checked_add(digit.into())?;
        }
        let rounds_up = kept >= 0 && digits.next().is_some_and(|digit| digit >= 5);
        let unscaled = unscaled.checked_add(rounds_up.into())?;
        (unscaled < 10_i128.checked_pow(precision.into())?).then_some(if self.is_negative {
            -unscaled
        } else {
            unscaled
        })
    }
}
