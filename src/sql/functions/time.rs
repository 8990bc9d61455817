//! Functions of dates and times. The default time zone is UTC.

use jiff::tz::TimeZone;
use ottla_core::base::{Clock as _, SystemClock};

use super::{
    Body, Function,
    arguments::{Arguments, Outcome, fail, string},
    pure,
};
use crate::{
    date_pattern::{Fields, Leniency, MILLIS_PER_DAY, civil_time, instant_millis},
    model::{Error, Result, SqlType, Value},
};

const SHIFT_DATE: &str = "unit UNIT, count INTEGER, date DATE -> DATE";
const SHIFT_TIME: &str = "unit UNIT, count INTEGER, time TIME -> TIME";
const SHIFT_TIMESTAMP: &str = "unit UNIT, count INTEGER, timestamp TIMESTAMP -> TIMESTAMP";

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[Function] = &[
    pure("CONVERT_TZ", "timestamp TIMESTAMP, from_zone STRING, to_zone STRING -> TIMESTAMP",
        "Converts a local time from one time zone to another.", convert_zone),
    pure("DATEADD", SHIFT_DATE, "Adds an interval to a date.", |a| shift(a, 1)),
    pure("DATESUB", SHIFT_DATE, "Subtracts an interval from a date.", |a| shift(a, -1)),
    pure("DATETOSTRING", "days INTEGER, pattern STRING -> STRING",
        "Formats days since the epoch. Deprecated: use FORMAT_DATE.", format_date),
    pure("FORMAT_DATE", "date DATE, pattern STRING -> STRING", "Formats a date.", format_date),
    pure("FORMAT_TIME", "time TIME, pattern STRING -> STRING", "Formats a time.",
        |a| format(a, 1, Fields::Time)),
    pure("FORMAT_TIMESTAMP", "timestamp TIMESTAMP, pattern STRING, zone STRING? -> STRING",
        "Formats a timestamp.", |a| format(a, 1, Fields::All)),
    pure("FROM_DAYS", "days INTEGER -> DATE", "Converts days since the epoch to a date.",
        |a| Ok(Value::Date(a.integer(0)? as i32))),
    pure("FROM_UNIXTIME", "milliseconds BIGINT -> TIMESTAMP",
        "Converts milliseconds since the epoch to a timestamp.",
        |a| Ok(Value::Timestamp(a.integer(0)?))),
    pure("PARSE_DATE", "text STRING, pattern STRING -> DATE", "Parses a date.", parse_local),
    pure("PARSE_TIME", "text STRING, pattern STRING -> TIME", "Parses a time.", parse_local),
    pure("PARSE_TIMESTAMP", "text STRING, pattern STRING, zone STRING? -> TIMESTAMP",
        "Parses a timestamp.", parse_instant),
    pure("STRINGTODATE", "text STRING, pattern STRING -> INTEGER",
        "Parses a date to days since the epoch. Deprecated: use PARSE_DATE.", parse_local),
    pure("STRINGTOTIMESTAMP", "text STRING, pattern STRING, zone STRING? -> BIGINT",
        "Parses a timestamp to milliseconds. Deprecated: use PARSE_TIMESTAMP.", parse_instant),
    pure("TIMEADD", SHIFT_TIME, "Adds an interval to a time.", |a| shift(a, 1)),
    pure("TIMESTAMPADD", SHIFT_TIMESTAMP, "Adds an interval to a timestamp.", |a| shift(a, 1)),
    pure("TIMESTAMPSUB", SHIFT_TIMESTAMP, "Subtracts an interval from a timestamp.",
        |a| shift(a, -1)),
    pure("TIMESTAMPTOSTRING", "milliseconds BIGINT, pattern STRING, zone STRING? -> STRING",
        "Formats milliseconds since the epoch. Deprecated: use FORMAT_TIMESTAMP.",
        |a| format(a, 1, Fields::All)),
    pure("TIMESUB", SHIFT_TIME, "Subtracts an interval from a time.", |a| shift(a, -1)),
    Function::new("UNIX_DATE", "date DATE? -> INTEGER",
        "The days since the epoch of a date, or of today.", Body::Volatile(unix_time)),
    Function::new("UNIX_TIMESTAMP", "timestamp TIMESTAMP? -> BIGINT",
        "The milliseconds since the epoch of a timestamp, or of now.", Body::Volatile(unix_time)),
];

pub(super) fn unit_millis(unit: &str) -> Result<i64> {
    let unit = unit.to_ascii_uppercase();
    match unit.strip_suffix('S').unwrap_or(&unit) {
        "MILLISECOND" => Ok(1),
        "SECOND" => Ok(1000),
        "MINUTE" => Ok(60_000),
        "HOUR" => Ok(3_600_000),
        "DAY" => Ok(MILLIS_PER_DAY),
        _ => Err(Error::data("the unit must be MILLISECONDS, SECONDS, MINUTES, HOURS or DAYS")),
    }
}

/// An argument in milliseconds.
fn millis(a: &Arguments<'_>, index: usize) -> Outcome<i64> {
    Ok(a.integer(index)? * if a.types[index] == SqlType::Date { MILLIS_PER_DAY } else { 1 })
}

/// Converts milliseconds to the result's type. An `INTEGER` counts days.
fn result(a: &Arguments<'_>, millis: i64) -> Outcome {
    let days = || i32::try_from(millis.div_euclid(MILLIS_PER_DAY)).or_else(|_| overflow());
    Ok(match a.result {
        SqlType::Date => Value::Date(days()?),
        SqlType::Integer => Value::Integer(days()?),
        SqlType::Time => Value::Time(millis.rem_euclid(MILLIS_PER_DAY) as i32),
        SqlType::Bigint => Value::Bigint(millis),
        _ => Value::Timestamp(millis),
    })
}

fn overflow<T>() -> Outcome<T> {
    fail("the result is out of range")
}

fn shift(a: &mut Arguments<'_>, sign: i64) -> Outcome {
    let interval = sign * a.integer(1)? * unit_millis(a.text(0)?)?;
    millis(a, 2)?.checked_add(interval).map_or_else(overflow, |millis| result(a, millis))
}

fn convert_zone(a: &mut Arguments<'_>) -> Outcome {
    let instant = instant_millis(civil_time(a.integer(0)?)?, &*a.zone(1)?)?;
    let timestamp = jiff::Timestamp::from_millisecond(instant).or_else(|_| overflow())?;
    Ok(Value::Timestamp(instant + i64::from(a.zone(2)?.to_offset(timestamp).seconds()) * 1000))
}

fn format_date(a: &mut Arguments<'_>) -> Outcome {
    format(a, MILLIS_PER_DAY, Fields::Date)
}

fn format(a: &mut Arguments<'_>, unit_ms: i64, fields: Fields) -> Outcome {
    let (millis, pattern) = (a.integer(0)? * unit_ms, a.pattern(1)?);
    let zone = if a.has(2) { &*a.zone(2)? } else { &TimeZone::UTC };
    Ok(string(pattern.format(millis, zone, fields)?))
}

fn parse_local(a: &mut Arguments<'_>) -> Outcome {
    let clamps_day = a.matches_ksqldb;
    let leniency = Leniency { ignores_rest: clamps_day && *a.result == SqlType::Date, clamps_day };
    let millis = a.pattern(1)?.parse_local(a.text(0)?, leniency)?;
    result(a, millis)
}

fn parse_instant(a: &mut Arguments<'_>) -> Outcome {
    let leniency = Leniency { clamps_day: a.matches_ksqldb, ..Leniency::default() };
    let millis = a.pattern(1)?.parse_in(a.text(0)?, &*a.zone(2)?, leniency)?;
    result(a, millis)
}

fn unix_time(a: &mut Arguments<'_>) -> Outcome {
    result(a, if a.has(0) { millis(a, 0)? } else { SystemClock.wall_ms() })
}
