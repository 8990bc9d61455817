//! Reads dates and times from text and from row images, and converts them.

use ottla_connect_api::{
    Value,
    calendar::{MICROS_PER_DAY, MICROS_PER_SECOND, civil_from_days, days_from_civil},
};

use super::codec::{Inexact, unconvertible};
use crate::{
    mysql::binlog::{Storage, big_endian, little_endian},
    values::{Unit, iso},
};

/// A date and a time as the server stores them. The month and the day may be zero.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Civil {
    pub year: i64,
    pub month: i64,
    pub day: i64,
    pub time_us: i64,
}

fn number(digits: &[u8]) -> Option<i64> {
    let add =
        |sum: i64, digit: &u8| digit.is_ascii_digit().then(|| sum * 10 + i64::from(digit - b'0'));
    digits.iter().try_fold(0, add)
}

const fn clock_us(hours: i64, minutes: i64, seconds: i64) -> i64 {
    ((hours * 60 + minutes) * 60 + seconds) * MICROS_PER_SECOND
}

/// Hours, and then six bits each for minutes and seconds.
pub(super) const fn packed_clock_us(bits: i64) -> i64 {
    clock_us(bits >> 12, bits >> 6 & 63, bits & 63)
}

const fn decimal_clock_us(digits: i64) -> i64 {
    clock_us(digits / 10_000, digits / 100 % 100, digits % 100)
}

/// Each byte of a stored fraction has two digits.
fn fraction_us(fraction: u64, bytes: usize) -> Option<i64> {
    i64::try_from(fraction).ok()?.checked_mul(*[0, 10_000, 100, 1].get(bytes)?)
}

/// Reads `[-]HHH:MM:SS[.ffffff]`.
pub(super) fn time_from_text(text: &[u8]) -> Option<i64> {
    let (sign, text) = text.strip_prefix(b"-").map_or((1, text), |rest| (-1, rest));
    let (hours, rest) = text.split_at(text.iter().take(4).position(|byte| *byte == b':')?);
    let clock = clock_us(number(hours)?, number(rest.get(1..3)?)?, number(rest.get(4..6)?)?);
    let fraction = rest.get(7..).unwrap_or_default();
    let unit = [0, 100_000, 10_000, 1000, 100, 10, 1].get(fraction.len())?;
    Some(sign * (clock + number(fraction)? * unit))
}

pub(super) fn time_from_binlog(storage: Storage, bytes: &[u8]) -> Option<i64> {
    if storage == Storage::OldTime {
        return Some(decimal_clock_us(little_endian(bytes).cast_signed() << 40 >> 40));
    }
    // The fraction is part of one number, whose offset makes negative times sort first.
    let bits = 8 * bytes.len().checked_sub(3).filter(|bytes| *bytes <= 3)?;
    let signed = big_endian(bytes).cast_signed() - (0x80_0000 << bits);
    let fraction = fraction_us(signed.unsigned_abs() & ((1 << bits) - 1), bits / 8)?;
    Some(signed.signum() * (packed_clock_us(signed.abs() >> bits) + fraction))
}

impl Civil {
    /// Reads `YYYY-MM-DD[ HH:MM:SS[.ffffff]]`.
    pub(super) fn from_text(text: &[u8]) -> Option<Self> {
        let [year, month, day] = [0..4, 5..7, 8..10].map(|range| number(text.get(range)?));
        let time_us = text.get(11..).map_or(Some(0), time_from_text)?;
        Some(Self { year: year?, month: month?, day: day?, time_us })
    }

    /// The year and the month are one number, followed by five bits for the day and 17 for the time.
    pub(super) const fn from_packed(bits: i64, fraction_us: i64) -> Self {
        let (months, time_us) =
            (bits >> 22 & 0x1_ffff, packed_clock_us(bits & 0x1_ffff) + fraction_us);
        Self { year: months / 13, month: months % 13, day: bits >> 17 & 31, time_us }
    }

    fn from_epoch(seconds: u64, fraction_us: i64) -> Self {
        let micros = seconds.cast_signed() * MICROS_PER_SECOND + fraction_us;
        let (year, month, day) = civil_from_days(micros / MICROS_PER_DAY);
        if micros == 0 {
            Self::default()
        } else {
            Self { year, month, day, time_us: micros % MICROS_PER_DAY }
        }
    }

    pub(super) fn from_binlog(storage: Storage, bytes: &[u8]) -> Option<Self> {
        let split = |whole: usize| {
            let (whole, fraction) = bytes.split_at_checked(whole)?;
            Some((big_endian(whole), fraction_us(big_endian(fraction), fraction.len())?))
        };
        match storage {
            Storage::DateTime(_) => {
                split(5).map(|(bits, us)| Self::from_packed(bits.cast_signed(), us))
            }
            Storage::Timestamp(_) => split(4).map(|(seconds, us)| Self::from_epoch(seconds, us)),
            Storage::OldTimestamp => Some(Self::from_epoch(little_endian(bytes.get(..4)?), 0)),
            Storage::OldDateTime => {
                let digits = i64::try_from(little_endian(bytes)).ok()?;
                let (date, time_us) = (digits / 1_000_000, decimal_clock_us(digits % 1_000_000));
                Some(Self {
                    year: date / 10_000,
                    month: date / 100 % 100,
                    day: date % 100,
                    time_us,
                })
            }
            _ => {
                let bits = little_endian(bytes.get(..3)?).cast_signed();
                Some(Self { year: bits >> 9, month: bits >> 5 & 15, day: bits & 31, time_us: 0 })
            }
        }
    }

    pub(super) const fn is_zero(&self) -> bool {
        self.month == 0 || self.day == 0
    }

    /// Microseconds since the Unix epoch. `None` if the calendar has no such day.
    pub(super) fn epoch_us(&self) -> Option<i64> {
        let Self { year, month, day, time_us } = *self;
        let days = (year <= 9999 && month <= 12).then(|| days_from_civil(year, month, day))?;
        (day <= 28 || civil_from_days(days).2 == day).then(|| days * MICROS_PER_DAY + time_us)
    }
}

/// The representation of a `DATE`, a `DATETIME` or a `TIMESTAMP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    Days,
    IsoDate,
    Instant(Unit),
}

const COARSE: &str = "set time.precision.mode=adaptive_time_microseconds";

impl Moment {
    pub(super) fn value(self, epoch_us: i64) -> Result<Value, Inexact> {
        let days = epoch_us.div_euclid(MICROS_PER_DAY);
        Ok(match self {
            Self::Days => Value::Int32(days as i32),
            Self::IsoDate => Value::from(&*(iso::date(days) + "Z")),
            Self::Instant(Unit::Iso) => Value::from(&*iso::timestamp(epoch_us, 0)),
            Self::Instant(Unit::Micros) => Value::Int64(epoch_us),
            Self::Instant(Unit::Nanos) => {
                Value::Int64(epoch_us.checked_mul(1000).ok_or(unconvertible(COARSE))?)
            }
            Self::Instant(Unit::Millis) => Value::Int64(epoch_us.div_euclid(1000)),
        })
    }

    /// `zero` stands for a zero date. `adjusts` moves the years before 100 as Debezium does.
    pub(super) fn convert(
        self,
        mut civil: Civil,
        zero: Option<&Value>,
        adjusts: bool,
    ) -> Result<Value, Inexact> {
        if civil.is_zero() {
            return zero.cloned().ok_or(unconvertible(
                "it is a zero date; correct the row, or choose a marker with \
                 ZeroDateFallbackConverter",
            ));
        }
        if adjusts && civil.year < 100 {
            civil.year += if civil.year < 70 { 2000 } else { 1900 };
        }
        let no_such_day = unconvertible("the calendar has no such day; correct the row");
        self.value(civil.epoch_us().ok_or(no_such_day)?)
    }
}

/// Converts a `TIME`, which is a duration of up to 839 hours in either direction.
pub(super) fn time_value(unit: Unit, micros: i64) -> Result<Value, Inexact> {
    match (unit, micros) {
        (Unit::Micros, _) => Ok(Value::Int64(micros)),
        (Unit::Nanos, _) => Ok(Value::Int64(micros * 1000)),
        (Unit::Millis, 0..=MICROS_PER_DAY) => Ok(Value::Int32((micros / 1000) as i32)),
        (Unit::Iso, 0..MICROS_PER_DAY) => Ok(Value::from(&*iso::time(micros))),
        _ => Err(unconvertible(
            "for times outside a day, set time.precision.mode=adaptive_time_microseconds",
        )),
    }
}
