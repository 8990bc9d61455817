//! Dates and times as RFC 3339 text, in the years 0 to 9999.

use ottla_core::base::calendar;

const SECOND_NANOS: i128 = 1_000_000_000;
const DAY_NANOS: i128 = 86_400 * SECOND_NANOS;

/// What a count since midnight or since 1970 stands for. The number is the digits of a second's
/// fraction: 3 if the count is in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::format) enum Temporal {
    /// In days.
    Date,
    Time(u32),
    Timestamp(u32),
    LocalTimestamp(u32),
}

impl Temporal {
    /// For error messages.
    pub(in crate::format) fn describe(self) -> String {
        let (name, example, digits) = match self {
            Self::Date => return "a date such as \"2026-01-31\"".to_owned(),
            Self::Time(digits) => ("time", "12:30:00", digits),
            Self::Timestamp(digits) => ("timestamp", "2026-01-31T12:30:00Z", digits),
            Self::LocalTimestamp(digits) => ("local timestamp", "2026-01-31T12:30:00", digits),
        };
        format!("a {name} such as \"{example}\", with at most {digits} digits after the seconds")
    }

    /// `None` if the count is out of range. The texts of one kind sort as their counts do.
    pub(in crate::format) fn format(self, count: i64) -> Option<String> {
        let (digits, zone) = match self {
            Self::Date => return format_date(count),
            Self::Time(digits) => return format_time(i128::from(count) * unit(digits), digits),
            Self::Timestamp(digits) => (digits, "Z"),
            Self::LocalTimestamp(digits) => (digits, ""),
        };
        let nanos = i128::from(count) * unit(digits);
        let date = format_date(nanos.div_euclid(DAY_NANOS).try_into().ok()?)?;
        Some(format!("{date}T{}{zone}", format_time(nanos.rem_euclid(DAY_NANOS), digits)?))
    }

    /// `None` also if the text is more precise than the count.
    pub(in crate::format) fn parse(self, text: &str) -> Option<i64> {
        let (nanos, digits) = match self {
            Self::Date => return parse_date(text),
            Self::Time(digits) => (parse_time(text)?, digits),
            Self::LocalTimestamp(digits) => (parse_local(text)?, digits),
            Self::Timestamp(digits) => {
                let (local, zone) = text.split_at(text.rfind(['Z', 'z', '+', '-'])?);
                (parse_local(local)? - parse_offset(zone)?, digits)
            }
        };
        (nanos / unit(digits)).try_into().ok().filter(|_| nanos % unit(digits) == 0)
    }
}

/// The nanoseconds of the last of `digits` digits.
const fn unit(digits: u32) -> i128 {
    10_i128.pow(9 - digits)
}

fn format_date(days: i64) -> Option<String> {
    let date = calendar::utc(days.checked_mul(86_400_000)?)?.date();
    (date.year() >= 0).then(|| date.to_string())
}

fn format_time(nanos: i128, digits: u32) -> Option<String> {
    let (seconds, fraction) = (nanos / SECOND_NANOS, nanos % SECOND_NANOS / unit(digits));
    let (hour, minute, second) = (seconds / 3_600, seconds / 60 % 60, seconds % 60);
    let width = digits as usize;
    let text = format!("{hour:02}:{minute:02}:{second:02}.{fraction:0width$}");
    (0..DAY_NANOS).contains(&nanos).then_some(text)
}

/// The numbers between the separators, each of which must have its width.
pub(in crate::format) fn numbers<const N: usize>(
    text: &str,
    separator: char,
    widths: [usize; N],
) -> Option<[u16; N]> {
    let number = |(part, width): (&str, usize)| {
        part.parse().ok().filter(|_| part.len() == width && !part.starts_with('+'))
    };
    text.splitn(N, separator).zip(widths).map(number).collect::<Option<Vec<_>>>()?.try_into().ok()
}

fn parse_date(text: &str) -> Option<i64> {
    let [year, month, day] = numbers(text, '-', [4, 2, 2])?;
    calendar::days_of_date(year.into(), month.into(), day.into())
}

fn parse_time(text: &str) -> Option<i128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let [hour, minute, second] = numbers(whole, ':', [2; 3])?.map(i128::from);
    let is_fraction =
        (1..=9).contains(&fraction.len()) && fraction.bytes().all(|byte| byte.is_ascii_digit());
    if !is_fraction || hour > 23 || minute > 59 || second > 59 {
        return None;
    }
    let nanos = fraction.parse::<i128>().ok()? * unit(fraction.len() as u32);
    Some((hour * 3_600 + minute * 60 + second) * SECOND_NANOS + nanos)
}

fn parse_local(text: &str) -> Option<i128> {
    let (date, time) = text.split_once(['T', 't', ' '])?;
    Some(i128::from(parse_date(date)?) * DAY_NANOS + parse_time(time)?)
}

fn parse_offset(zone: &str) -> Option<i128> {
    let (sign, rest) = match zone.split_at(1) {
        ("Z" | "z", "") => return Some(0),
        ("+", rest) => (1, rest),
        ("-", rest) => (-1, rest),
        _ => return None,
    };
    let [hours, minutes] = numbers(rest, ':', [2; 2]).filter(|[h, m]| *h < 24 && *m < 60)?;
    Some(sign * i128::from(hours * 60 + minutes) * 60 * SECOND_NANOS)
}
