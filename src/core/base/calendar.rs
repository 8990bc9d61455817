//! Converts between counts since the Unix epoch and the proleptic Gregorian calendar, in UTC.
//!
//! `jiff` covers the years ±9999. Databases and Iceberg have more, which only [`days_from_civil`] and
//! [`civil_from_days`] reach.

use jiff::{
    SignedDuration,
    civil::{Date, DateTime, date},
};

pub const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

pub const MICROS_PER_SECOND: i64 = 1_000_000;
pub const MICROS_PER_DAY: i64 = 86_400 * MICROS_PER_SECOND;

/// The days from 0000-03-01 to the epoch, and in the calendar's cycle of 400 years.
const EPOCH_DAYS: i64 = 719_468;
const CYCLE_DAYS: i64 = 146_097;

/// The time in UTC, if it is within the years ±9999. A `jiff::Timestamp` lacks 9999-12-31.
#[must_use]
pub fn civil_time(since_epoch: SignedDuration) -> Option<DateTime> {
    EPOCH.checked_add(since_epoch).ok()
}

/// [`civil_time`] for milliseconds since the epoch.
#[must_use]
pub fn utc(unix_ms: i64) -> Option<DateTime> {
    civil_time(SignedDuration::from_millis(unix_ms))
}

/// Formats a time as `2026-01-31T12:00:00.000Z`.
#[must_use]
pub fn rfc3339(unix_ms: i64) -> Option<String> {
    utc(unix_ms).map(|time| format!("{time:.3}Z"))
}

/// The day on which a time falls, for a message. A time out of range gives the last day.
#[must_use]
pub fn day(unix_ms: i64) -> Date {
    utc(unix_ms).map_or(Date::MAX, DateTime::date)
}

/// The days since the epoch, if the calendar has that date.
#[must_use]
pub fn days_of_date(year: i64, month: i64, day: i64) -> Option<i64> {
    let date = Date::new(year.try_into().ok()?, month.try_into().ok()?, day.try_into().ok()?);
    date.is_ok().then(|| days_from_civil(year, month, day))
}

/// The days since the epoch. 1 BC is the year 0.
pub const fn days_from_civil(year: i64, month: i64, day: i64) -> i64 {
    // Years start in March here, so that a leap day is the last of its year.
    let year = if month <= 2 { year - 1 } else { year };
    let (cycle, year) = (year.div_euclid(400), year.rem_euclid(400));
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    cycle * CYCLE_DAYS + year * 365 + year / 4 - year / 100 + day_of_year - EPOCH_DAYS
}

/// The inverse of [`days_from_civil`].
pub fn civil_from_days(days: i64) -> (i64, i64, i64) {
    let days = days + EPOCH_DAYS;
    let (cycle, day) = (days.div_euclid(CYCLE_DAYS), days.rem_euclid(CYCLE_DAYS));
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let month = (month + 2) % 12 + 1;
    (cycle * 400 + year + i64::from(month <= 2), month, day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_arithmetic_agrees_with_jiff() {
        for days in (-4_371_587..=2_932_896).step_by(97) {
            let date = day(days * 86_400_000);
            let (year, month, day) = (date.year().into(), date.month().into(), date.day().into());
            assert_eq!(civil_from_days(days), (year, month, day));
            assert_eq!(days_of_date(year, month, day), Some(days));
        }
        assert_eq!(days_of_date(2100, 2, 29), None);
    }

    #[test]
    fn times_have_three_digits_after_the_seconds() {
        assert_eq!(rfc3339(0).unwrap(), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(-1).unwrap(), "1969-12-31T23:59:59.999Z");
        assert_eq!(rfc3339(253_402_300_799_999).unwrap(), "9999-12-31T23:59:59.999Z");
        assert_eq!(rfc3339(253_402_300_800_000), None);
    }
}
