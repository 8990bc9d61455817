//! Formats dates and times in UTC, as Java does.

use std::fmt::Write;

use ottla_connect_api::calendar::{MICROS_PER_DAY, MICROS_PER_SECOND, civil_from_days};

/// Appends a number below 100. This is several times faster than `write!`.
fn push_pair(text: &mut String, number: i64) {
    text.extend([number / 10, number % 10].map(|digit| char::from(b'0' + (digit % 10) as u8)));
}

pub(crate) fn date(days: i64) -> String {
    let (year, month, day) = civil_from_days(days);
    let mut text = String::with_capacity(32);
    if (0..10_000).contains(&year) {
        push_pair(&mut text, year / 100);
        push_pair(&mut text, year % 100);
    } else {
        let _ = write!(text, "{year:+05}");
    }
    for part in [month, day] {
        text.push('-');
        push_pair(&mut text, part);
    }
    text
}

/// Appends a time with at least `digits` fractional digits.
fn push_time(text: &mut String, time_us: i64, digits: usize) {
    let (seconds, fraction) = (time_us / MICROS_PER_SECOND, time_us % MICROS_PER_SECOND);
    for (part, separator) in [(seconds / 3600, ':'), (seconds / 60 % 60, ':'), (seconds % 60, '.')]
    {
        push_pair(text, part);
        text.push(separator);
    }
    for part in [fraction / 10_000, fraction / 100 % 100, fraction % 100] {
        push_pair(text, part);
    }
    let shortest = text.len() - 6 + digits.min(6);
    text.truncate(text.trim_end_matches('0').len().max(shortest));
    text.truncate(text.trim_end_matches('.').len());
    text.push('Z');
}

pub(crate) fn time(time_us: i64) -> String {
    let mut text = String::with_capacity(16);
    push_time(&mut text, time_us, 0);
    text
}

pub(crate) fn timestamp(time_us: i64, digits: usize) -> String {
    let mut text = date(time_us.div_euclid(MICROS_PER_DAY));
    text.push('T');
    push_time(&mut text, time_us.rem_euclid(MICROS_PER_DAY), digits);
    text
}
