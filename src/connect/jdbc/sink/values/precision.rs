//! Detects the values that a column rounds or truncates without an error.

use ottla_connect_api::Lossy;

use super::interval;
use crate::number;

/// Prepares text for a column of the type `target`. Also returns what the stored value loses.
pub(in crate::sink) fn fit(text: String, target: &str, modifier: i32) -> (String, Option<Lossy>) {
    use Lossy::{ReplaceText, RoundNumbers, TruncateTimes};
    let digits = |most| if modifier < 0 { most } else { (modifier & 0xffff).min(most) };
    let (loss, is_lost) = match target {
        "int2" | "int4" | "int8" => {
            let (text, is_rounded) = integer(text);
            return (text, is_rounded.then_some(RoundNumbers));
        }
        "numeric" if modifier >= 4 => (RoundNumbers, scale(&text) > (modifier - 4) << 21 >> 21),
        "money" => (RoundNumbers, scale(&text) > modifier),
        "float4" => (RoundNumbers, number::is_rounded::<f32>(&text)),
        "float8" => (RoundNumbers, number::is_rounded::<f64>(&text)),
        "date" => (TruncateTimes, has_nonzero_digit(split_time(&text).0)),
        "time" | "timetz" => (TruncateTimes, has_date(&text) || second_digits(&text) > digits(6)),
        "interval" if interval::is_truncated(&text, modifier) => (TruncateTimes, true),
        "timestamp" | "timestamptz" | "interval" => {
            (TruncateTimes, second_digits(&text) > digits(6))
        }
        // Only spaces are truncated. Any other excess is an error.
        "varchar" if modifier >= 4 && text.ends_with(' ') => {
            (ReplaceText, text.chars().count() > (modifier - 4).unsigned_abs() as usize)
        }
        "name" => (ReplaceText, text.len() > 63),
        "char" => (ReplaceText, text.len() > 1 && !text.starts_with('\\')),
        _ => return (text, None),
    };
    (text, is_lost.then_some(loss))
}

/// Whether `text` has a zone other than UTC, which a column of the type `target` ignores.
pub(in crate::sink) fn drops_zone(text: &str, target: &str) -> bool {
    const NOT_ZONES: [&str; 8] = ["", "Z", "UTC", "GMT", "AM", "PM", "AD", "BC"];
    let is_zone = |word: &str| !NOT_ZONES.iter().any(|other| other.eq_ignore_ascii_case(word));
    ["date", "time", "timestamp"].contains(&target) && {
        let (_, suffix) = split_time(text);
        has_nonzero_digit(suffix) || suffix.split(|c: char| !c.is_alphabetic()).any(is_zone)
    }
}

fn has_nonzero_digit(text: &str) -> bool {
    text.bytes().any(|byte| matches!(byte, b'1'..=b'9'))
}

/// Rounds as the assignment of a `numeric` does. An integer's own parser rejects `3.00`.
fn integer(text: String) -> (String, bool) {
    let Some((whole, fraction)) = text.split_once('.') else { return (text, false) };
    let is_fraction = fraction.bytes().all(|byte| byte.is_ascii_digit());
    let Some(number) = whole.parse::<i64>().ok().filter(|_| is_fraction) else {
        return (text, false);
    };
    let step = i128::from(fraction >= "5") * if whole.starts_with('-') { -1 } else { 1 };
    ((i128::from(number) + step).to_string(), fraction.bytes().any(|byte| byte != b'0'))
}

/// The smallest scale that holds a number, such as -2 for 300.
pub(in crate::sink) fn scale(text: &str) -> i32 {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let length = |digits: &str| i32::try_from(digits.len()).unwrap_or(i32::MAX);
    let scale = match fraction.trim_end_matches('0') {
        _ if !has_nonzero_digit(mantissa) => return i32::MIN,
        "" => length(whole.trim_end_matches('0')) - length(whole),
        fraction => length(fraction),
    };
    scale.saturating_sub(exponent.parse().unwrap_or(0))
}

fn has_date(text: &str) -> bool {
    text.split_once(':').is_some_and(|(before, _)| before.contains('-'))
}

/// The time of day in a timestamp, and what follows it.
fn split_time(text: &str) -> (&str, &str) {
    let Some(colon) = text.find(':') else { return ("", "") };
    let rest = &text[text[..colon].trim_end_matches(|c: char| c.is_ascii_digit()).len()..];
    rest.split_at(rest.find(|c| !matches!(c, '0'..='9' | ':' | '.')).unwrap_or(rest.len()))
}

/// The significant digits of the fraction of a second.
fn second_digits(text: &str) -> i32 {
    let fraction = text.rsplit_once('.').map_or("", |(_, fraction)| fraction);
    let digits = fraction.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
    digits.trim_end_matches('0').len().try_into().unwrap_or(i32::MAX)
}
