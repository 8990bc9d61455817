//! Parses PostgreSQL's ISO text into counts since the Unix epoch.

use ottla_connect_api::calendar::{MICROS_PER_DAY, MICROS_PER_SECOND, days_from_civil};

/// Parses `2024-02-29` or `0044-03-15 BC` into days.
pub fn parse_date(text: &str) -> Option<i64> {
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

/// Parses `HH[:MM[:SS[.ffffff]]]` into microseconds.
pub fn parse_time(text: &str) -> Option<i64> {
    let (clock, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let scale = 10_i64.pow(6_u32.checked_sub(fraction.len().try_into().ok()?)?);
    let mut micros = i64::from(fraction.parse::<u32>().ok()?) * scale;
    for (part, seconds) in clock.splitn(3, ':').zip([3600, 60, 1]) {
        micros += i64::from(part.parse::<u8>().ok()?) * seconds * MICROS_PER_SECOND;
    }
    Some(micros)
}

/// Parses a time with an optional offset from UTC. Both are in microseconds.
pub fn parse_zoned_time(text: &str) -> Option<(i64, i64)> {
    match (text.split_once('+'), text.split_once('-')) {
        (Some((time, offset)), _) => Some((parse_time(time)?, parse_time(offset)?)),
        (_, Some((time, offset))) => Some((parse_time(time)?, -parse_time(offset)?)),
        _ => Some((parse_time(text)?, 0)),
    }
}

/// Parses a finite timestamp into microseconds, which the last years of PostgreSQL's range exceed.
/// One without an offset is read as UTC.
pub fn parse_timestamp(text: &str) -> Option<i64> {
    let (text, is_bc) = without_era(text);
    let (date, time) = text.split_once(' ')?;
    let (local, offset) = parse_zoned_time(time)?;
    days(date, is_bc)?.checked_mul(MICROS_PER_DAY)?.checked_add(local - offset)
}
