//! Maps a result column to a schema, and its text to a value.

use jiff::tz::TimeZone;
use ottla_connect_api::{
    Error, Lossy, Result, Schema, Type, Value,
    calendar::{civil_from_days, days_from_civil},
    logical,
};
use tokio_postgres::types::Type as SqlType;

use super::options::{GRANULARITY, Options};
use crate::{number, session::Dialect, time};

#[expect(clippy::struct_excessive_bools, reason = "independent facts from the catalog")]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) type_name: String,
    pub(super) decoder: Decoder,
    pub(super) is_decimal: bool,
    pub(super) is_integer: bool,
    pub(super) is_not_null: bool,
    /// Whether it is an identity, serial or `AUTO_INCREMENT` column.
    pub(super) is_generated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decoder {
    Boolean,
    /// MySQL's `BIT(1)`, `YEAR` as its first day, and binary types.
    Bit,
    Year,
    Raw,
    Int8,
    Int16,
    Int32,
    Int64,
    Float32,
    Float64,
    Decimal {
        precision: i32,
        scale: i32,
    },
    Date,
    Time,
    /// It can be negative or exceed a day.
    MicroTime,
    Timestamp {
        has_zone: bool,
        unit: Unit,
    },
    Bytes,
    /// The server's text form, for every other type.
    Text,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Millis,
    Micros,
    Nanos,
    /// Debezium's `MicroTimestamp`: a time without a zone, counted as if it were UTC.
    Local,
    /// Debezium's `ZonedTimestamp`: an instant in ISO 8601.
    Iso,
}

impl Column {
    /// Whether the config lets a value that its schema cannot hold become null.
    pub(super) fn may_become_null(&self, options: &Options) -> bool {
        let has_such_values = match options.database.dialect() {
            Dialect::Postgres => {
                self.is_decimal && !matches!(self.decoder, Decoder::Text | Decoder::Float64)
            }
            Dialect::MySql => self.decoder.has_date(),
        };
        has_such_values && options.allows(Lossy::ReplaceWithNull, self.decoder)
    }

    /// Returns the exact value, one with a loss that the config allows, or the error of a bad record.
    pub(super) fn decode(&self, bytes: &[u8], options: &Options) -> Result<Value> {
        let (decoder, dialect) = (self.decoder, options.database.dialect());
        let as_null =
            |cause| options.require(Lossy::ReplaceWithNull, decoder, cause).map(|()| Value::Null);
        if dialect == Dialect::MySql && decoder.is_zero_date(bytes) {
            return as_null(
                "the date is zero or invalid; correct the row, or cast the column in a query",
            );
        }
        let value = decoder.decode(bytes, &options.zone);
        let is_special = || [&b"NaN"[..], b"Infinity", b"-Infinity"].contains(&bytes);
        let overflows = |value: &Value| matches!(value, Value::Float64(number) if number.is_infinite() && !is_special());
        let Some(value) = value.filter(|value| !overflows(value)) else {
            if self.is_decimal && is_special() {
                return as_null("a decimal cannot be NaN or infinite; cast the column in a query");
            }
            return Err(Error::data(
                "the value is invalid or out of range for its schema; correct the row, or cast the \
                 column in a query",
            ));
        };
        if let Some((loss, cause)) = self.loss(bytes, &options.zone) {
            options.require(loss, decoder, cause)?;
        }
        Ok(value)
    }

    /// What decoding a value loses, and how to keep it.
    fn loss(&self, bytes: &[u8], zone: &TimeZone) -> Option<(Lossy, &'static str)> {
        let text = || str::from_utf8(bytes).ok();
        let has_micros = || {
            let fraction = bytes.iter().skip_while(|byte| **byte != b'.').skip(1);
            fraction.take_while(|byte| byte.is_ascii_digit()).skip(3).any(|byte| *byte != b'0')
        };
        let is_skipped = |local| {
            let instant = time::to_instant(zone, local);
            instant + time::offset_at(zone, instant) != local
        };
        Some(match self.decoder {
            Decoder::Timestamp { has_zone: false, .. }
                if *zone != TimeZone::UTC
                    && text().and_then(time::parse_timestamp).is_some_and(is_skipped) =>
            {
                (Lossy::DropZones, "a clock change in db.timezone skips this time; check that key")
            }
            Decoder::Time | Decoder::Timestamp { unit: Unit::Millis, .. } if has_micros() => (
                Lossy::TruncateTimes,
                "the time has microseconds; set timestamp.granularity=adaptive, which changes the \
                 field's type",
            ),
            Decoder::Float64
                if self.is_decimal && text().is_some_and(number::is_rounded::<f64>) =>
            {
                (Lossy::RoundNumbers, "a double would round the number; set numeric.mapping=none")
            }
            Decoder::Boolean if !matches!(bytes, [b't' | b'f' | b'0' | b'1']) => (
                Lossy::RoundNumbers,
                "the TINYINT(1) is neither 0 nor 1; add tinyInt1isBit=false to the URL to read \
                 numbers, or tinyInt1isBit=true to read it as true",
            ),
            _ => return None,
        })
    }
}

impl Decoder {
    /// For a column with this many digits of a second.
    pub(super) fn timestamp(has_zone: bool, digits: i32, options: &Options) -> Self {
        let unit = match options.config.choice(GRANULARITY) {
            "micros_long" => Unit::Micros,
            "nanos_long" => Unit::Nanos,
            "adaptive" if digits > 3 && (has_zone || options.zone != TimeZone::UTC) => Unit::Iso,
            "adaptive" if digits > 3 => Unit::Local,
            _ => Unit::Millis,
        };
        Self::Timestamp { has_zone, unit }
    }

    /// For a column whose values may not fit Connect's `Time`, unless `fits`.
    pub(super) fn time(fits: bool, options: &Options) -> Self {
        if !fits && options.config.choice(GRANULARITY) == "adaptive" {
            Self::MicroTime
        } else {
            Self::Time
        }
    }

    pub(super) fn new(column: &tokio_postgres::Column, options: &Options) -> Self {
        let digits = if column.type_modifier() < 0 { 6 } else { column.type_modifier() };
        match *column.type_() {
            SqlType::BOOL => Self::Boolean,
            SqlType::INT2 => Self::Int16,
            SqlType::INT4 => Self::Int32,
            SqlType::INT8 | SqlType::OID => Self::Int64,
            SqlType::FLOAT4 => Self::Float32,
            SqlType::FLOAT8 => Self::Float64,
            SqlType::NUMERIC => {
                postgres_numeric(column.type_modifier(), options.config.choice("numeric.mapping"))
            }
            SqlType::DATE => Self::Date,
            SqlType::TIME => Self::time(digits <= 3, options),
            SqlType::TIMESTAMP => Self::timestamp(false, digits, options),
            SqlType::TIMESTAMPTZ => Self::timestamp(true, digits, options),
            SqlType::BYTEA => Self::Bytes,
            _ => Self::Text,
        }
    }

    pub(super) fn schema(self) -> Schema {
        let debezium = |kind, name| Schema::new(kind).with_name(name).with_version(1);
        Schema::new(match self {
            Self::Boolean | Self::Bit => Type::Boolean,
            Self::Int8 => Type::Int8,
            Self::Int16 => Type::Int16,
            Self::Int32 => Type::Int32,
            Self::Int64 | Self::Timestamp { unit: Unit::Micros | Unit::Nanos, .. } => Type::Int64,
            Self::Float32 => Type::Float32,
            Self::Float64 => Type::Float64,
            Self::Bytes | Self::Raw => Type::Bytes,
            Self::Text => Type::String,
            Self::Decimal { precision, scale } => {
                let precision = precision.to_string();
                return logical::decimal(scale).with_parameter(logical::PRECISION, precision);
            }
            Self::Date | Self::Year => return logical::date(),
            Self::Time => return logical::time(),
            Self::MicroTime => return debezium(Type::Int64, "io.debezium.time.MicroTime"),
            Self::Timestamp { unit: Unit::Local, .. } => {
                return debezium(Type::Int64, "io.debezium.time.MicroTimestamp");
            }
            Self::Timestamp { unit: Unit::Iso, .. } => {
                return debezium(Type::String, "io.debezium.time.ZonedTimestamp");
            }
            Self::Timestamp { .. } => return logical::timestamp(),
        })
    }

    pub(super) const fn has_date(self) -> bool {
        matches!(self, Self::Date | Self::Year | Self::Timestamp { .. })
    }

    /// Whether MySQL's value is no day of the calendar, such as `0000-00-00` or `2024-02-30`.
    fn is_zero_date(self, bytes: &[u8]) -> bool {
        if self == Self::Year {
            return bytes == b"0";
        }
        let date =
            bytes.get(..10).filter(|date| self.has_date() && date[4] == b'-' && date[7] == b'-');
        let number =
            |digits: &[u8]| digits.iter().fold(0, |sum, digit| sum * 10 + i64::from(digit & 15));
        date.map(|date| (number(&date[..4]), number(&date[5..7]), number(&date[8..])))
            .is_some_and(|date| civil_from_days(days_from_civil(date.0, date.1, date.2)) != date)
    }

    /// Returns `None` if the schema cannot hold the value, as with a decimal's NaN.
    fn decode(self, bytes: &[u8], zone: &TimeZone) -> Option<Value> {
        let text = if self == Self::Raw { "" } else { str::from_utf8(bytes).ok()? };
        Some(match (self, text) {
            (Self::Raw, _) => Value::Bytes(bytes.to_vec().into()),
            (Self::Boolean | Self::Bit, _) => Value::Boolean(!matches!(text, "f" | "0" | "\0")),
            (Self::Year, _) => Value::Int32(
                days_from_civil(text.parse::<u16>().ok()?.into(), 1, 1).try_into().ok()?,
            ),
            (Self::Int8, _) => Value::Int8(text.parse().ok()?),
            (Self::Int16, _) => Value::Int16(text.parse().ok()?),
            (Self::Int32, _) => Value::Int32(text.parse().ok()?),
            (Self::Int64, _) => Value::Int64(text.parse().ok()?),
            (Self::Float32, _) => Value::Float32(text.parse().ok()?),
            (Self::Float64, _) => Value::Float64(text.parse().ok()?),
            (Self::Decimal { scale, .. }, _) => {
                logical::from_decimal(&text.parse().ok()?, scale).ok()?
            }
            (Self::Date, "infinity") => Value::Int32(i32::MAX),
            (Self::Date, "-infinity") => Value::Int32(i32::MIN),
            (Self::Date, _) => Value::Int32(time::parse_date(text)?.try_into().ok()?),
            (Self::Time, _) => {
                let micros = time::parse_time(text).filter(|it| *it <= time::MICROS_PER_DAY)?;
                Value::Int32((micros / 1000).try_into().ok()?)
            }
            (Self::MicroTime, _) => {
                let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
                let (hours, rest) = text.split_once(':')?;
                let hours = i64::from(hours.parse::<u16>().ok()?) * 3600 * time::MICROS_PER_SECOND;
                Value::Int64(sign * (hours + time::parse_time(&format!("0:{rest}"))?))
            }
            (Self::Timestamp { unit: Unit::Iso, .. }, "infinity" | "-infinity") => text.into(),
            (Self::Timestamp { .. }, "infinity") => Value::Int64(time::INFINITY),
            (Self::Timestamp { .. }, "-infinity") => Value::Int64(time::NEGATIVE_INFINITY),
            (Self::Timestamp { has_zone, unit }, _) => {
                // A higher number would be read as infinity.
                let micros = instant(text, has_zone, zone).filter(|at| *at < time::INFINITY)?;
                Value::Int64(match unit {
                    Unit::Millis => micros.div_euclid(1000),
                    Unit::Micros | Unit::Local => micros,
                    Unit::Iso => return Some(time::format_iso(micros).as_str().into()),
                    Unit::Nanos => micros.checked_mul(1000)?,
                })
            }
            (Self::Bytes, _) => {
                let digit = |byte: u8| char::from(byte).to_digit(16);
                let byte =
                    |&[high, low]: &[u8; 2]| u8::try_from(digit(high)? << 4 | digit(low)?).ok();
                let (pairs, _) = text.strip_prefix("\\x")?.as_bytes().as_chunks::<2>();
                Value::Bytes(pairs.iter().map(byte).collect::<Option<Vec<_>>>()?.into())
            }
            (Self::Text, _) => text.into(),
        })
    }
}

/// The microseconds since the epoch of a finite timestamp.
pub(super) fn instant(text: &str, has_zone: bool, zone: &TimeZone) -> Option<i64> {
    let micros = time::parse_timestamp(text)?;
    Some(if has_zone { micros } else { time::to_instant(zone, micros) })
}

fn postgres_numeric(type_modifier: i32, mapping: &str) -> Decoder {
    if type_modifier < 4 {
        // No fixed scale holds every value of an unconstrained column.
        return if mapping == "best_fit_eager_double" { Decoder::Float64 } else { Decoder::Text };
    }
    // Less 4, it has the precision in the high half, and a signed scale in the low 11 bits.
    let bits = type_modifier - 4;
    numeric(bits >> 16, ((bits & 0x7ff) ^ 0x400) - 0x400, mapping)
}

pub(super) fn numeric(precision: i32, scale: i32, mapping: &str) -> Decoder {
    let is_eager = mapping == "best_fit_eager_double";
    let is_best_fit = mapping.starts_with("best_fit");
    if (scale == 0 && mapping != "none") || (scale < 0 && is_best_fit) {
        match precision - scale {
            ..=2 => return Decoder::Int8,
            3..=4 => return Decoder::Int16,
            5..=9 => return Decoder::Int32,
            10..=18 => return Decoder::Int64,
            _ => {}
        }
    }
    if scale > 0 && (is_eager || (is_best_fit && precision <= 18)) {
        return Decoder::Float64;
    }
    Decoder::Decimal { precision, scale }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numeric_mapping_follows_precision_and_scale() {
        let decimal = |precision, scale| Decoder::Decimal { precision, scale };
        for (precision, scale, mapping, expected) in [
            (9, 0, "none", decimal(9, 0)),
            (9, 0, "precision_only", Decoder::Int32),
            (9, 2, "precision_only", decimal(9, 2)),
            (9, 2, "best_fit", Decoder::Float64),
            (2, -3, "best_fit", Decoder::Int32),
            (19, 0, "best_fit", decimal(19, 0)),
            (30, 2, "best_fit", decimal(30, 2)),
            (30, 2, "best_fit_eager_double", Decoder::Float64),
        ] {
            assert_eq!(postgres_numeric((precision << 16 | scale & 0x7ff) + 4, mapping), expected);
        }
        assert_eq!(postgres_numeric(-1, "best_fit"), Decoder::Text);
    }
}
