//! Time zones, by the IDs that `java.time.ZoneId.of` accepts.

use jiff::{
    civil::DateTime,
    tz::{Offset, TimeZone},
};

use super::out_of_range;
use crate::model::{Error, Result};

const MAX_OFFSET_SECONDS: i32 = 18 * 3600;

/// Accepts a region such as `Europe/Paris`, or an offset such as `Z`, `+02:00` or `GMT-5`.
pub(crate) fn time_zone(id: &str) -> Result<TimeZone> {
    let prefixed = ["UTC", "GMT", "UT"].iter().find_map(|prefix| id.strip_prefix(prefix));
    let zone = match offset(prefixed.unwrap_or(id)) {
        Some((seconds, "")) => fixed(seconds),
        _ if matches!(id, "Z" | "UT") => fixed(0),
        _ => TimeZone::get(id).ok().filter(|zone| !zone.is_unknown()),
    };
    zone.ok_or_else(|| {
        Error::statement("unknown time zone; use an ID such as UTC, Europe/Paris or +02:00")
    })
}

/// The instant of a local time. As in Java, a time in a gap moves forward by the gap's length, and
/// a time that occurs twice is the earlier one.
pub(crate) fn instant_millis(local: DateTime, zone: &TimeZone) -> Result<i64> {
    let instant = zone.to_timestamp(local).map_err(|_| out_of_range())?;
    Ok(instant.as_nanosecond().div_euclid(1_000_000) as i64)
}

pub(super) fn fixed(seconds: i32) -> Option<TimeZone> {
    Offset::from_seconds(seconds).ok().map(TimeZone::fixed)
}

/// Reads `+H`, `+HH`, `+HH[:]MM` or `+HH[:]MM[:]SS`. Returns seconds and the remaining text.
pub(super) fn offset(text: &str) -> Option<(i32, &str)> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let text = text.strip_prefix(['+', '-'])?;
    let (hours, mut rest) = digits(text, 2).or_else(|| digits(text, 1))?;
    let mut seconds = hours * 3600;
    let separator = if rest.starts_with(':') { ":" } else { "" };
    for unit in [60, 1] {
        let next = rest.strip_prefix(separator).and_then(|rest| digits(rest, 2));
        let Some((count @ ..60, after)) = next else { break };
        seconds += count * unit;
        rest = after;
    }
    (seconds <= MAX_OFFSET_SECONDS).then_some((sign * seconds, rest))
}

fn digits(text: &str, count: usize) -> Option<(i32, &str)> {
    let (digits, rest) = text.split_at_checked(count)?;
    digits.bytes().all(|byte| byte.is_ascii_digit()).then_some((digits.parse().ok()?, rest))
}

/// The region that Java reads a common abbreviation as.
pub(super) fn region(abbreviation: &str) -> Option<&'static str> {
    Some(match abbreviation {
        "EST" | "EDT" => "America/New_York",
        "CST" | "CDT" => "America/Chicago",
        "MST" | "MDT" => "America/Denver",
        "PST" | "PDT" => "America/Los_Angeles",
        "AKST" | "AKDT" => "America/Anchorage",
        "HST" => "Pacific/Honolulu",
        "CET" | "CEST" => "Europe/Paris",
        "EET" | "EEST" => "Europe/Bucharest",
        "JST" => "Asia/Tokyo",
        "AEST" | "AEDT" => "Australia/Sydney",
        _ => return None,
    })
}
