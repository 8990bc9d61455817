//! Values with a unit, such as `7d` or `1GiB`. The name of the key gives the unit of its plain
//! number.
//!
//! Differs from Kafka: Kafka accepts plain numbers only. Units are converted before a value is
//! stored or sent, so DescribeConfigs and Kafka's tools never see one.

use super::definition::{Scope, ValueType};
use super::keys::definition;

const SECOND: u128 = 1_000;
const MINUTE: u128 = 60 * SECOND;
const HOUR: u128 = 60 * MINUTE;
const DAY: u128 = 24 * HOUR;

/// Fractions are exact multiples of 10^-9.
const FRACTION_DIGITS: usize = 9;
const SCALE: u128 = 1_000_000_000;

/// Why a value with a unit cannot be converted. Messages omit the key and the value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// The key is a duration, but the value is not.
    #[error("must be a number of {0}, or a duration with the unit ms, s, m, h, d or w, such as 7d")]
    NotDuration(&'static str),
    /// The key is a size or a byte rate, but the value is not.
    #[error(
        "must be a number of bytes, or a size with the unit KiB, MiB, GiB, TiB (powers of 1024) or \
         kB, MB, GB, TB (powers of 1000), such as 1GiB"
    )]
    NotSize,
    /// The key cannot represent the value exactly.
    #[error("must be a whole number of {0}")]
    Fraction(&'static str),
    /// The result does not fit the key's type.
    #[error("must be at most {max} {unit}")]
    TooLarge {
        /// The greatest value of the key's type.
        max: i64,
        /// The unit of the key.
        unit: &'static str,
    },
}

/// What the plain number of a key counts.
#[derive(Clone, Copy)]
enum Quantity {
    Time { name: &'static str, millis: u128 },
    Bytes,
    ByteRate,
}

impl Quantity {
    fn of(key: &str) -> Option<Self> {
        let time = |name, millis| Some(Self::Time { name, millis });
        let ends = |suffixes: &[&str]| suffixes.iter().any(|suffix| key.ends_with(suffix));
        match key.rsplit('.').next()? {
            "ms" | "millis" | "relogin" => time("milliseconds", 1),
            "seconds" | "secs" => time("seconds", SECOND),
            "minutes" => time("minutes", MINUTE),
            "hours" => time("hours", HOUR),
            _ if ends(&[".bytes.per.second", ".throttled.rate"]) => Some(Self::ByteRate),
            _ if ends(&[".bytes", ".buffer.size", ".receive.size", ".bytes.between.snapshots"]) => {
                Some(Self::Bytes)
            }
            _ => None,
        }
    }
}

/// Converts a value with a unit to Kafka's plain number for `key`, a broker, topic, group or
/// client-metrics key. Any other value is returned unchanged and is not validated.
///
/// # Errors
/// If the key is a duration or a size, and the value has a unit that does not fit it.
pub fn convert_units(key: &str, value: &str) -> Result<String, UnitError> {
    let scopes = [Scope::Broker, Scope::Topic, Scope::Group, Scope::ClientMetrics];
    let found = scopes.into_iter().find_map(|scope| definition(scope, key));
    let max = match found.map(|found| found.value_type) {
        Some(ValueType::Short) => i64::from(i16::MAX),
        Some(ValueType::Int) => i64::from(i32::MAX),
        Some(ValueType::Long | ValueType::Double) => i64::MAX,
        _ => return Ok(value.to_owned()),
    };
    let text = value.trim();
    let has_unit = text.starts_with(|first: char| first.is_ascii_digit())
        && text.contains(char::is_alphabetic)
        && text.parse::<f64>().is_err();
    let Some(quantity) = Quantity::of(key).filter(|_| has_unit) else {
        return Ok(value.to_owned());
    };
    let (scaled, divisor, unit) = match quantity {
        Quantity::Time { name, millis } => {
            (duration(text).ok_or(UnitError::NotDuration(name))?, millis * SCALE, name)
        }
        Quantity::Bytes => (size(text).ok_or(UnitError::NotSize)?, SCALE, "bytes"),
        Quantity::ByteRate => {
            let text = text.strip_suffix("/s").unwrap_or(text);
            (size(text).ok_or(UnitError::NotSize)?, SCALE, "bytes per second")
        }
    };
    let number = i64::try_from(scaled / divisor).ok().filter(|number| *number <= max);
    let number = number.ok_or(UnitError::TooLarge { max, unit })?;
    // A fraction of a byte, as in 0.1GiB, is dropped. A fraction of an hour would be missed.
    if matches!(quantity, Quantity::Time { .. }) && !scaled.is_multiple_of(divisor) {
        return Err(UnitError::Fraction(unit));
    }
    Ok(number.to_string())
}

/// The milliseconds of a text such as `1h30m`, times [`SCALE`].
fn duration(mut text: &str) -> Option<u128> {
    let mut total = 0_u128;
    while !text.is_empty() {
        let (number, unit, rest) = term(text)?;
        let factor = match unit.to_ascii_lowercase().as_str() {
            // It could mean months.
            _ if unit == "M" => return None,
            "ms" => 1,
            "s" | "sec" | "second" | "seconds" => SECOND,
            "m" | "min" | "minute" | "minutes" => MINUTE,
            "h" | "hour" | "hours" => HOUR,
            "d" | "day" | "days" => DAY,
            "w" | "week" | "weeks" => 7 * DAY,
            _ => return None,
        };
        total = total.saturating_add(number.saturating_mul(factor));
        text = rest;
    }
    Some(total)
}

/// The bytes of a text such as `1.5GiB`, times [`SCALE`].
fn size(text: &str) -> Option<u128> {
    let (number, unit, rest) = term(text)?;
    // A bare K, M or G is rejected: it is binary for the JVM and decimal for Kubernetes.
    let factor: u128 = match unit.to_ascii_lowercase().as_str() {
        // A lower-case b after a capital usually means bits.
        _ if unit.ends_with('b') && unit.starts_with(char::is_uppercase) => return None,
        "b" => 1,
        "kib" | "ki" => 1 << 10,
        "mib" | "mi" => 1 << 20,
        "gib" | "gi" => 1 << 30,
        "tib" | "ti" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return None,
    };
    rest.is_empty().then_some(number.saturating_mul(factor))
}

/// Splits off the first number, times [`SCALE`], and its unit.
fn term(text: &str) -> Option<(u128, &str, &str)> {
    let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() || fraction.len() > FRACTION_DIGITS {
        return None;
    }
    let number: u128 = format!("{whole}{fraction:0<FRACTION_DIGITS$}").parse().ok()?;
    let rest = rest.trim_start();
    let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
    Some((number, unit, rest.trim_start()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_converted_to_the_unit_of_the_key() {
        for (key, value, expected) in [
            ("retention.ms", "7d", "604800000"),
            ("log.retention.ms", " 1h 30m ", "5400000"),
            ("log.retention.hours", "2 weeks", "336"),
            ("offsets.retention.minutes", "1.5h", "90"),
            ("quota.window.size.seconds", "2000ms", "2"),
            ("segment.bytes", "1GiB", "1073741824"),
            ("retention.bytes", "1.5 TB", "1500000000000"),
            ("retention.bytes", "0.1Ki", "102"),
            ("offsets.load.buffer.size", "5mib", "5242880"),
            ("leader.replication.throttled.rate", "20MiB/s", "20971520"),
            ("listener.name.internal.socket.send.buffer.bytes", "1MiB", "1048576"),
        ] {
            assert_eq!(convert_units(key, value).as_deref(), Ok(expected), "{key}={value}");
        }
    }

    #[test]
    fn other_values_are_unchanged() {
        for (key, value) in [
            ("retention.ms", "-1"),
            ("retention.ms", "1000"),
            ("retention.ms", "soon"),
            ("log.cleaner.io.max.bytes.per.second", "1.7976931348623157E308"),
            ("num.partitions", "7d"),
            ("group.max.size", "1KiB"),
            ("broker.rack", "1d"),
            ("unknown.ms", "1d"),
        ] {
            assert_eq!(convert_units(key, value).as_deref(), Ok(value), "{key}");
        }
    }

    #[test]
    fn a_wrong_or_ambiguous_unit_is_rejected() {
        let too_large = |max, unit| UnitError::TooLarge { max, unit };
        for (key, value, expected) in [
            ("retention.ms", "1GiB", UnitError::NotDuration("milliseconds")),
            ("retention.ms", "1M", UnitError::NotDuration("milliseconds")),
            ("retention.ms", "1h30", UnitError::NotDuration("milliseconds")),
            ("retention.ms", "1,5h", UnitError::NotDuration("milliseconds")),
            ("segment.bytes", "1G", UnitError::NotSize),
            ("segment.bytes", "1Gb", UnitError::NotSize),
            ("segment.bytes", "1MiB/s", UnitError::NotSize),
            ("log.retention.hours", "90m", UnitError::Fraction("hours")),
            ("segment.bytes", "2GiB", too_large(i64::from(i32::MAX), "bytes")),
            ("retention.ms", "99999999999999999999999w", too_large(i64::MAX, "milliseconds")),
        ] {
            assert_eq!(convert_units(key, value), Err(expected), "{key}={value}");
        }
    }
}
