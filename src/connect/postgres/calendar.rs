//! Parses PostgreSQL's ISO text into counts since the Unix epoch.
//!
//! The calendar arithmetic is here because PostgreSQL's years exceed jiff's ±9999.

pub(crate) const MICROS_PER_SECOND: i64 = 1_000_000;
pub(crate) const MICROS_PER_DAY: i64 = 86_400 * MICROS_PER_SECOND;

/// The numbers with which the JDBC driver and Debezium represent infinite timestamps.
pub(crate) const INFINITY: i64 = 9_223_372_036_825_200_000;
pub(crate) const NEGATIVE_INFINITY: i64 = -9_223_372_036_832_400_000;

/// The days from 0000-03-01 to the epoch, and in the calendar's cycle of 400 years.
const EPOCH_DAYS: i64 = 719_468;
const CYCLE_DAYS: i64 = 146_097;

/// Parses `2024-02-29` or `0044-03-15 BC` into days.
pub(crate) fn parse_date(text: &str) -> Option<i64> {
    let (text, is_bc) = without_era(text);
    days(text, is_bc)
}

fn without_era(text: &str) -> (&str, bool) {
    text.strip_suffix(" BC").map_or((text, false), |text| (text, true))
}

fn days(date: &str, is_bc: bool) -> Option<i64> {
    let mut parts = date.splitn(3, '-').map(|part| part.parse::<u32>().ok().map(i64::from));
    let (year, month, day) = (parts.next()??, parts.next()??, parts.next()??);
    Some(days_from_civil(if is_bc { 1 - year } else { year }, month, day))
}

/// The days since the epoch in the proleptic Gregorian calendar, in which 1 BC is the year 0.
pub(crate) const fn days_from_civil(year: i64, month: i64, day: i64) -> i64 {
    // Years start in March here, so that a leap day is the last of its year.
    let year = if month <= 2 { year - 1 } else { year };
    let (cycle, year) = (year.div_euclid(400), year.rem_euclid(400));
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    cycle * CYCLE_DAYS + year * 365 + year / 4 - year / 100 + day_of_year - EPOCH_DAYS
}

/// The inverse of [`days_from_civil`].
pub(crate) fn civil_from_days(days: i64) -> (i64, i64, i64) {
    let days = days + EPOCH_DAYS;
    let (cycle, day) = (days.div_euclid(CYCLE_DAYS), days.rem_euclid(CYCLE_DAYS));
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let month = (month + 2) % 12 + 1;
    (cycle * 400 + year + i64::from(month <= 2), month, day)
}

/// Parses `HH[:MM[:SS[.ffffff]]]` into microseconds.
pub(crate) fn parse_time(text: &str) -> Option<i64> {
    let (clock, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let scale = 10_i64.pow(6_u32.checked_sub(fraction.len().try_into().ok()?)?);
    let mut micros = i64::from(fraction.parse::<u32>().ok()?) * scale;
    for (part, seconds) in clock.splitn(3, ':').zip([3600, 60, 1]) {
        micros += i64::from(part.parse::<u8>().ok()?) * seconds * MICROS_PER_SECOND;
    }
    Some(micros)
}

/// Parses a time with an optional offset from UTC. Both are in microseconds.
pub(crate) fn parse_zoned_time(text: &str) -> Option<(i64, i64)> {
    match (text.split_once('+'), text.split_once('-')) {
        (Some((time, offset)), _) => Some((parse_time(time)?, parse_time(offset)?)),
        (_, Some((time, offset))) => Some((parse_time(time)?, -parse_time(offset)?)),
        _ => Some((parse_time(text)?, 0)),
    }
}

/// Parses a finite timestamp into microseconds, which the last years of PostgreSQL's range exceed.
/// One without an offset is read as UTC.
pub(crate) fn parse_timestamp(text: &str) -> Option<i64> {
    let (text, is_bc) = without_era(text);
    let (date, time) = text.split_once(' ')?;
    let (local, offset) = parse_zoned_time(time)?;
    days(date, is_bc)?.checked_mul(MICROS_PER_DAY)?.checked_add(local - offset)
}
