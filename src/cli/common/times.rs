//! Durations and points in time as people write them.

use std::time::Duration;

use ottla_core::base::{Clock as _, SystemClock, calendar};

/// The time `age` before now in milliseconds since the Unix epoch, or 0 if that is earlier.
pub(crate) fn ago_ms(age: Duration) -> i64 {
    SystemClock.wall_ms().saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX)).max(0)
}

/// Parses the age of records like [`duration`], but rejects `1M`, which may be meant as a month.
pub(crate) fn age(text: &str) -> Result<Duration, String> {
    if text.contains('M') && !text.starts_with('P') {
        return Err("the unit M is ambiguous: write m for minutes, or 30d for a month".to_owned());
    }
    duration(text)
}

/// Reads `250ms`, `90s`, `5m`, `2h`, `7d` or, as ISO 8601 has it, `P1DT2H30M5S`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let wrong = || {
        format!("invalid duration '{text}': use a form such as 500ms, 30s, 5m, 2h, 7d or PT1H30M")
    };
    let iso = text.strip_prefix('P');
    let mut rest = iso.unwrap_or(text);
    let mut total = 0.0;
    let mut parts = 0;
    let mut of_day = iso.is_none();
    while !rest.is_empty() {
        if let (Some(_), Some(after)) = (iso, rest.strip_prefix('T')) {
            of_day = true;
            rest = after;
            continue;
        }
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(wrong)?;
        let number: f64 = rest[..digits].parse().map_err(|_| wrong())?;
        rest = &rest[digits..];
        let letters = if iso.is_some() {
            1
        } else {
            rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len())
        };
        let unit = rest.get(..letters).ok_or_else(wrong)?.to_lowercase();
        let seconds = match unit.as_str() {
            "ms" => 0.001,
            "s" if of_day => 1.0,
            "m" if of_day => 60.0,
            "h" if of_day => 3600.0,
            "d" => 86_400.0,
            "w" => 7.0 * 86_400.0,
            _ => return Err(wrong()),
        };
        total += number * seconds;
        parts += 1;
        rest = &rest[letters..];
    }
    if parts == 0 {
        return Err(wrong());
    }
    Duration::try_from_secs_f64(total).map_err(|_| wrong())
}

/// Parses a time since the Unix epoch, in milliseconds or with the suffix `ms` or `s`, or
/// `2026-01-31T12:00:00[.5][Z|+01:00]` (UTC by default).
pub(crate) fn timestamp_ms(text: &str) -> Result<i64, String> {
    if let Ok(number) = text.parse() {
        return check_unit(number).map(|()| number);
    }
    for (suffix, factor) in [("ms", 1), ("s", 1000)] {
        let number = text.strip_suffix(suffix).and_then(|number| number.parse::<u64>().ok());
        if let Some(ms) = number.and_then(|n| i64::try_from(n.checked_mul(factor)?).ok()) {
            return Ok(ms);
        }
    }
    let wrong = || {
        format!(
            "invalid timestamp '{text}': use a form such as 1767225600000 or 2026-01-01T00:00:00Z"
        )
    };
    let read: toml::value::Datetime = text.parse().map_err(|_| wrong())?;
    let date = read.date.ok_or_else(wrong)?;
    let days = calendar::days_of_date(date.year.into(), date.month.into(), date.day.into());
    let mut seconds = days.ok_or_else(wrong)? * 86_400;
    let mut millis = 0;
    if let Some(time) = read.time {
        seconds += i64::from(time.hour) * 3600 + i64::from(time.minute) * 60;
        seconds += i64::from(time.second.unwrap_or(0));
        millis = i64::from(time.nanosecond.unwrap_or(0) / 1_000_000);
    }
    if let Some(toml::value::Offset::Custom { minutes }) = read.offset {
        seconds -= i64::from(minutes) * 60;
    }
    // In ListOffsets, negative timestamps have special meanings.
    Ok((seconds * 1000 + millis).max(0))
}

/// Rejects a number that is implausible as milliseconds but plausible in another unit. Taken as
/// milliseconds, it would silently select all records or none.
fn check_unit(number: i64) -> Result<(), String> {
    /// The years 2001 to 2100.
    const PLAUSIBLE_SECONDS: std::ops::Range<i64> = 1_000_000_000..4_133_980_800;
    let is_plausible = |per_second: i64| PLAUSIBLE_SECONDS.contains(&(number / per_second));
    let (year, month, day) = (number / 10_000, number / 100 % 100, number % 100);
    let (unit, meant) = if is_plausible(1) {
        ("seconds", format!("{number}s"))
    } else if is_plausible(1_000_000) {
        ("microseconds", (number / 1_000).to_string())
    } else if is_plausible(1_000_000_000) {
        ("nanoseconds", (number / 1_000_000).to_string())
    } else if (2001..=2100).contains(&year) && (1..=12).contains(&month) && (1..=31).contains(&day)
    {
        ("a date", format!("{year}-{month:02}-{day:02}"))
    } else {
        return Ok(());
    };
    Err(format!(
        "a plain number means milliseconds since the epoch, but this looks like {unit}: write \
         {meant}, or {number}ms if you mean milliseconds"
    ))
}

/// Formats milliseconds since the epoch as `2026-01-31T12:00:00Z`. A time outside the years 1970 to
/// 9999 stays a number.
pub(crate) fn utc(ms: i64) -> String {
    calendar::utc(ms)
        .filter(|_| ms >= 0)
        .map_or_else(|| ms.to_string(), |time| format!("{time:.0}Z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_as_people_and_iso_write_them() {
        for (text, ms) in [
            ("250ms", 250),
            ("90s", 90_000),
            ("1.5h", 5_400_000),
            ("1h30m", 5_400_000),
            ("7d", 604_800_000),
            ("PT1H30M", 5_400_000),
            ("P1DT1S", 86_401_000),
        ] {
            assert_eq!(duration(text).unwrap().as_millis(), ms, "{text}");
        }
        for wrong in ["", "5", "P", "5x", "s", "P5M", "-1s", "P1\u{e9}"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_age_in_months_is_not_read_as_minutes() {
        for text in ["1M", "6M15d", "P1M", "1mo"] {
            assert!(age(text).is_err(), "{text}");
        }
        for text in ["1m", "PT1M"] {
            assert_eq!(age(text).unwrap().as_secs(), 60, "{text}");
        }
    }

    #[test]
    fn formatted_times_parse_again() {
        for text in ["1970-01-01T00:00:00Z", "2024-02-29T23:59:59Z", "9999-12-31T01:02:03Z"] {
            assert_eq!(utc(timestamp_ms(text).unwrap()), text);
        }
        assert_eq!([utc(-1), utc(i64::MAX)], ["-1".to_owned(), i64::MAX.to_string()]);
    }

    #[test]
    fn times_are_utc_unless_they_say_otherwise() {
        for (text, ms) in [
            ("12345", 12_345),
            ("1970-01-01", 0),
            ("2000-03-01T00:00:00Z", 951_868_800_000),
            ("2026-01-01T01:00:00.250+01:00", 1_767_225_600_250),
            ("2024-02-29T23:59:59", 1_709_251_199_000),
        ] {
            assert_eq!(timestamp_ms(text).unwrap(), ms, "{text}");
        }
        assert!(timestamp_ms("noon").is_err());
        assert_eq!(timestamp_ms("1969-12-31T23:59:59.999Z").unwrap(), 0);
    }

    #[test]
    fn a_number_in_another_unit_is_rejected_with_the_right_spelling() {
        for (text, meant) in [
            ("1767225600", "1767225600s"),
            ("1767225600000000", "1767225600000"),
            ("1767225600000000000", "1767225600000"),
            ("20260101", "2026-01-01"),
        ] {
            let error = timestamp_ms(text).unwrap_err();
            assert!(error.contains(&format!("write {meant},")), "{error}");
            assert_eq!(timestamp_ms(meant).unwrap(), 1_767_225_600_000);
            assert_eq!(timestamp_ms(&format!("{text}ms")).unwrap().to_string(), text);
        }
        assert_eq!(timestamp_ms("0").unwrap(), 0);
        assert_eq!(timestamp_ms("9223372036854775807").unwrap(), i64::MAX);
        assert!(timestamp_ms("9223372036854775807s").is_err());
    }
}
