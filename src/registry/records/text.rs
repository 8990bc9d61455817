//! Text forms that requests and responses use: compact JSON and RFC 3339 times.

use time::{Date, Month, OffsetDateTime};

pub(super) use ottla_schema::format::plain::compact_json;

/// Parses `2026-01-31T12:00:00.5+01:00` to milliseconds since the epoch, which it must not precede.
pub(super) fn parse_time(text: &str) -> Option<i64> {
    let (date, time) = text.split_once(['T', 't'])?;
    let (time, zone) = time.split_at(time.find(['Z', 'z', '+', '-'])?);
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let [year, month, day] = numbers(date, '-')?;
    let [hour, minute, second] = numbers(time, ':')?;
    let zone_minutes = match zone.split_at(1) {
        ("Z" | "z", "") => 0,
        (sign @ ("+" | "-"), zone) => {
            let [hours, minutes] = numbers(zone, ':').filter(|[h, m]| *h < 24 && *m < 60)?;
            i64::from(hours * 60 + minutes) * if sign == "-" { -1 } else { 1 }
        }
        _ => return None,
    };
    if !is_digits(fraction) {
        return None;
    }
    let digits = fraction.bytes().chain([b'0'; 2]).take(3);
    let millis = digits.fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0'));
    let small = |number: u16| u8::try_from(number).ok();
    let month = Month::try_from(small(month)?).ok()?;
    let date = Date::from_calendar_date(year.into(), month, small(day)?).ok()?;
    let local = date.with_hms(small(hour)?, small(minute)?, small(second)?).ok()?;
    let seconds = local.assume_utc().unix_timestamp() - zone_minutes * 60;
    (seconds >= 0).then_some(seconds * 1_000 + millis)
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn numbers<const N: usize>(text: &str, separator: char) -> Option<[u16; N]> {
    let number = |part: &str| part.parse().ok().filter(|_| is_digits(part));
    text.splitn(N, separator).map(number).collect::<Option<Vec<u16>>>()?.try_into().ok()
}

/// Formats milliseconds since the epoch in UTC.
pub(super) fn format_time(time_ms: i64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp(time_ms.div_euclid(1_000)).ok()?;
    let ((hour, minute, second), millis) = (time.to_hms(), time_ms.rem_euclid(1_000));
    Some(format!("{}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z", time.date()))
}
