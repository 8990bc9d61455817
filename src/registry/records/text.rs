//! Text forms that requests and responses use: compact JSON and RFC 3339 times.

use ottla_core::base::calendar;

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
    let days = calendar::days_of_date(year.into(), month.into(), day.into())?;
    if hour > 23 || minute > 59 || second > 59 {
        return None;
    }
    let minutes = (days * 24 + i64::from(hour)) * 60 + i64::from(minute) - zone_minutes;
    let seconds = minutes * 60 + i64::from(second);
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
    calendar::rfc3339(time_ms)
}
