//! The patterns of `java.time.format.DateTimeFormatter`, for functions and `TIMESTAMP_FORMAT`.
//!
//! The locale is US English: a week starts on Sunday, and week 1 contains 1 January. Connect's
//! patterns follow `SimpleDateFormat` instead, whose letters and parsing rules differ.
//!
//! No error quotes the parsed text, because errors go to the processing log.

mod format;
mod parse;
#[cfg(test)]
mod tests;
mod zone;

use jiff::{SignedDuration, civil::DateTime, tz::TimeZone};
pub(crate) use ottla_data::date_pattern::MILLIS_PER_DAY;
use ottla_data::date_pattern::{DAYS, EPOCH, MAX_PATTERN_BYTES, MONTHS, Token, tokens};

pub(crate) use self::{
    format::Fields,
    zone::{instant_millis, time_zone},
};
use crate::model::{Error, Result};

#[derive(Debug, Clone)]
enum Item {
    Literal(char),
    /// A letter and its number of repetitions.
    Number(char, usize),
    Text(char, usize),
    Zone(char, usize),
    Optional(Vec<Self>),
}

/// The invalid text that parsing accepts, as ksqlDB does.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Leniency {
    /// Whether any text may follow the pattern.
    pub(crate) ignores_rest: bool,
    /// Whether 31 April is 30 April.
    pub(crate) clamps_day: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct DatePattern(Vec<Item>);

impl DatePattern {
    pub(crate) fn new(pattern: &str) -> Result<Self> {
        let items = if pattern.len() > MAX_PATTERN_BYTES {
            Err(format!("it is longer than {MAX_PATTERN_BYTES} bytes"))
        } else {
            items(&mut tokens(pattern).into_iter(), false)
        };
        items.map(Self).map_err(|cause| Error::statement(format!("invalid date pattern: {cause}")))
    }

    /// Returns milliseconds since the epoch. Text without a zone or an offset is in `zone`.
    pub(crate) fn parse_in(&self, text: &str, zone: &TimeZone, leniency: Leniency) -> Result<i64> {
        let (local, parsed_zone) = parse::parse(&self.0, text, leniency)?;
        instant_millis(local, parsed_zone.as_ref().unwrap_or(zone))
    }

    /// Returns the date and time as written, in milliseconds since the epoch. It ignores any zone.
    pub(crate) fn parse_local(&self, text: &str, leniency: Leniency) -> Result<i64> {
        Ok(local_millis(parse::parse(&self.0, text, leniency)?.0))
    }

    /// Formats an instant. A letter that is not among `fields` fails, unless it is optional.
    pub(crate) fn format(&self, millis: i64, zone: &TimeZone, fields: Fields) -> Result<String> {
        format::format(&self.0, millis, zone, fields)
    }
}

/// The date and time in UTC of `millis` since the epoch.
pub(crate) fn civil_time(millis: i64) -> Result<DateTime> {
    EPOCH.checked_add(SignedDuration::from_millis(millis)).map_err(|_| out_of_range())
}

/// Reverses [`civil_time`], and rounds down to a millisecond.
#[must_use]
pub(crate) fn local_millis(time: DateTime) -> i64 {
    time.duration_since(EPOCH).as_nanos().div_euclid(1_000_000) as i64
}

fn out_of_range() -> Error {
    Error::data("the time is outside the years -9999 to 9999; check its unit")
}

fn items(input: &mut impl Iterator<Item = Token>, is_optional: bool) -> Result<Vec<Item>, String> {
    let mut parsed = Vec::new();
    while let Some(token) = input.next() {
        parsed.push(match token {
            Token::Symbol('[') => Item::Optional(items(input, true)?),
            Token::Symbol(']') if is_optional => break,
            Token::Symbol(']') => return Err("] has no matching [".to_owned()),
            Token::Symbol(c @ ('{' | '}' | '#')) => {
                return Err(format!("{c} is reserved; quote it"));
            }
            Token::Symbol(c) | Token::Quoted(c) => Item::Literal(c),
            Token::Field(letter, count) => field(letter, count)?,
            Token::OpenQuote => return Err("a quote is not closed".to_owned()),
        });
    }
    Ok(parsed)
}

fn field(letter: char, count: usize) -> Result<Item, String> {
    Ok(match (letter, count) {
        ('u' | 'y' | 'Y' | 'A' | 'n' | 'N', ..=18)
        | ('S', ..=9)
        | ('D', ..=3)
        | ('M' | 'L' | 'Q' | 'q' | 'e' | 'd' | 'w' | 'h' | 'H' | 'k' | 'K' | 'm' | 's', ..=2)
        | ('c' | 'W' | 'F', 1) => Item::Number(letter, count),
        ('M' | 'L' | 'Q' | 'q' | 'e' | 'c', 3..=5) | ('G' | 'E', ..=5) | ('a', 1) => {
            Item::Text(letter, count)
        }
        ('V', 2) | ('z', ..=3) | ('O', 1 | 4) | ('X' | 'x' | 'Z', ..=5) => {
            Item::Zone(letter, count)
        }
        _ => {
            let letters = letter.to_string().repeat(count);
            return Err(format!("{letters} is not a supported field; quote literal text"));
        }
    })
}

/// The names of a text field's values, in order.
fn names(letter: char, count: usize) -> Vec<&'static str> {
    let full: &[&str] = match (letter, count) {
        ('M' | 'L', _) => &MONTHS,
        ('E' | 'e' | 'c', _) => &DAYS,
        ('G', 4 | 5) => &["Before Christ", "Anno Domini"],
        ('G', _) => &["BC", "AD"],
        ('a', _) => &["AM", "PM"],
        (_, 3) => &["Q1", "Q2", "Q3", "Q4"],
        _ => &["1st quarter", "2nd quarter", "3rd quarter", "4th quarter"],
    };
    let length = match count {
        4 => usize::MAX,
        5 => 1,
        _ => 3,
    };
    full.iter().map(|name| name.get(..length).unwrap_or(name)).collect()
}
