//! Formats an instant by a pattern.

use std::fmt::Write as _;

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};

use super::{Item, names, out_of_range};
use crate::model::{Error, Result};

/// The fields that the formatted value has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fields {
    Date,
    Time,
    All,
}

impl Fields {
    fn check(self, item: &Item) -> Result<()> {
        let (letter, needed) = match *item {
            Item::Number(letter, _) | Item::Text(letter, _) => {
                (letter, if "ahHkKmsSAnN".contains(letter) { Self::Time } else { Self::Date })
            }
            Item::Zone(letter, _) => (letter, Self::All),
            Item::Literal(_) | Item::Optional(_) => return Ok(()),
        };
        if self == Self::All || self == needed {
            return Ok(());
        }
        let kind = if self == Self::Date { "DATE" } else { "TIME" };
        Err(Error::data(format!("a {kind} has no field {letter}; remove it from the pattern")))
    }
}

pub(super) fn format(
    items: &[Item],
    millis: i64,
    zone: &TimeZone,
    fields: Fields,
) -> Result<String> {
    let instant = Timestamp::from_millisecond(millis).map_err(|_| out_of_range())?;
    let local = zone.to_datetime(instant);
    let mut writer = Writer { out: String::new(), instant, local, zone, fields };
    writer.items(items)?;
    Ok(writer.out)
}

/// Writing to a string cannot fail, so the results of `write!` are ignored.
struct Writer<'a> {
    out: String,
    instant: Timestamp,
    local: DateTime,
    zone: &'a TimeZone,
    fields: Fields,
}

impl Writer<'_> {
    fn items(&mut self, items: &[Item]) -> Result<()> {
        for item in items {
            self.fields.check(item)?;
            match *item {
                Item::Literal(character) => self.out.push(character),
                Item::Number(letter, count) => self.number(letter, count),
                Item::Text(letter, count) => {
                    let first = i64::from(!matches!(letter, 'G' | 'a'));
                    let index = (field(self.local, letter) - first) as usize;
                    self.out.extend(names(letter, count).get(index).copied());
                }
                Item::Zone(letter, count) => self.zone(letter, count),
                Item::Optional(ref items) => {
                    let start = self.out.len();
                    if self.items(items).is_err() {
                        self.out.truncate(start);
                    }
                }
            }
        }
        Ok(())
    }

    fn number(&mut self, letter: char, count: usize) {
        let value = field(self.local, letter);
        let value = match (letter, count) {
            ('u' | 'y' | 'Y', 2) => value.abs() % 100,
            ('S', _) => value / 10_i64.pow(9 - count as u32),
            _ => value,
        };
        let sign = if value < 0 { "-" } else { "" };
        let _ = write!(self.out, "{sign}{:0count$}", value.abs());
    }

    fn zone(&mut self, letter: char, count: usize) {
        let info = self.zone.to_offset_info(self.instant);
        let seconds = info.offset().seconds();
        match (letter, count, self.zone.iana_name()) {
            ('V', _, Some(name)) => self.out.push_str(name),
            ('z', _, Some(_)) => self.out.push_str(info.abbreviation()),
            ('V' | 'z' | 'X', ..) | ('Z', 5, _) if seconds == 0 => self.out.push('Z'),
            ('V' | 'z', ..) | ('Z', 5, _) => self.offset(seconds, 5),
            ('O', ..) | ('Z', 4, _) => {
                self.out.push_str("GMT");
                if seconds != 0 {
                    self.offset(seconds, if count == 1 { 0 } else { 5 });
                }
            }
            ('Z', ..) => self.offset(seconds, 2),
            _ => self.offset(seconds, count),
        }
    }

    /// `style` is the count of `x`, or 0 for the short form of `O`.
    fn offset(&mut self, offset_seconds: i32, style: usize) {
        let sign = if offset_seconds < 0 { '-' } else { '+' };
        let total = offset_seconds.abs();
        let (hours, minutes, seconds) = (total / 3600, total / 60 % 60, total % 60);
        let separator = if matches!(style, 0 | 3 | 5) { ":" } else { "" };
        let width = if style == 0 { 1 } else { 2 };
        let _ = write!(self.out, "{sign}{hours:0width$}");
        if style > 1 || minutes != 0 {
            let _ = write!(self.out, "{separator}{minutes:02}");
        }
        if style > 3 && seconds != 0 {
            let _ = write!(self.out, "{separator}{seconds:02}");
        }
    }
}

/// The value of a field. That of `S` is in nanoseconds, and Sunday is day 1.
pub(super) fn field(time: DateTime, letter: char) -> i64 {
    let (year, day, hour) = (i64::from(time.year()), i64::from(time.day()), i64::from(time.hour()));
    let weekday = i64::from(time.weekday().to_sunday_zero_offset());
    let nanos = i64::from(time.subsec_nanosecond());
    let second_of_day = (hour * 60 + i64::from(time.minute())) * 60 + i64::from(time.second());
    // A week belongs to the year of its Saturday.
    let saturday = i64::from(time.day_of_year()) + 6 - weekday;
    let is_in_next_year = saturday > i64::from(time.days_in_year());
    match letter {
        'G' => i64::from(year > 0),
        'y' if year <= 0 => 1 - year,
        'u' | 'y' => year,
        'Y' => year + i64::from(is_in_next_year),
        'Q' | 'q' => (i64::from(time.month()) + 2) / 3,
        'M' | 'L' => time.month().into(),
        'w' if is_in_next_year => 1,
        'w' => (saturday - 1) / 7 + 1,
        'W' => (day + 5 - weekday) / 7 + 1,
        'D' => time.day_of_year().into(),
        'd' => day,
        'F' => (day - 1) / 7 + 1,
        'E' | 'e' | 'c' => weekday + 1,
        'a' => hour / 12,
        'H' => hour,
        'k' => (hour + 23) % 24 + 1,
        'K' => hour % 12,
        'h' => (hour + 11) % 12 + 1,
        'm' => time.minute().into(),
        's' => time.second().into(),
        'A' => second_of_day * 1000 + nanos / 1_000_000,
        'N' => second_of_day * 1_000_000_000 + nanos,
        _ => nanos,
    }
}
