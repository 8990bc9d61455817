//! The patterns of `java.time.format.DateTimeFormatter`, for functions and `TIMESTAMP_FORMAT`.
//!
//! The locale is US English: a week starts on Sunday, and week 1 contains 1 January. Connect's
//! patterns follow `SimpleDateFormat` instead, whose letters and parsing rules differ.
//!
//! No error quotes the parsed text, because errors go to the processing log.

mod format;
mod parse;
mod zone;

use jiff::{civil::DateTime, tz::TimeZone};
use ottla_core::base::calendar::{self, EPOCH};
pub(crate) use ottla_data::date_pattern::MILLIS_PER_DAY;
use ottla_data::date_pattern::{DAYS, MAX_PATTERN_BYTES, MONTHS, Token, tokens};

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
    calendar::utc(millis).ok_or_else(out_of_range)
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

#[cfg(test)]
mod tests {
    //! Examples of patterns, after the documentation of `DateTimeFormatter`.

    use proptest::prelude::*;

    use super::*;

    /// 2021-12-26T23:04:05.067Z, a Sunday in week 1 of 2022.
    const INSTANT: i64 = 1_640_559_845_067;

    #[test]
    fn every_letter_formats() {
        for (zone, pattern, expected) in [
            ("UTC", "yyyy-MM-dd'T'HH:mm:ss.SSSX", "2021-12-26T23:04:05.067Z"),
            ("UTC", "G GGGG u yy YYYY w W F D", "AD Anno Domini 2021 21 2022 1 5 4 360"),
            ("UTC", "M MMM MMMM MMMMM Q QQQ QQQQ", "12 Dec December D 4 Q4 4th quarter"),
            ("UTC", "E EEEE e ee ccc", "Sun Sunday 1 01 Sun"),
            ("UTC", "h K k a m s S SSSSSS n A", "11 11 23 PM 4 5 0 067000 67000000 83045067"),
            ("UTC", "'o''clock' '' [HH] x Z ZZZZ ZZZZZ VV", "o'clock ' 23 +00 +0000 GMT Z UTC"),
            (
                "America/Los_Angeles",
                "HH z VV X XXX O",
                "15 PST America/Los_Angeles -08 -08:00 GMT-8",
            ),
            ("Asia/Kolkata", "dd HH:mm X xx O OOOO", "27 04:34 +0530 +0530 GMT+5:30 GMT+05:30"),
            ("-3", "HH VV", "20 -03:00"),
        ] {
            let zone = time_zone(zone).unwrap();
            let text = DatePattern::new(pattern).unwrap().format(INSTANT, &zone, Fields::All);
            assert_eq!(text.unwrap(), expected, "{pattern}");
        }
        let date =
            |pattern| DatePattern::new(pattern)?.format(INSTANT, &TimeZone::UTC, Fields::Date);
        assert_eq!(date("yyyy[ HH]").unwrap(), "2021");
        assert!(date("yyyy HH").unwrap_err().message.contains("a DATE has no field H"));
        for pattern in ["'open", "yyyy-MM-ddTHH", "]", "#", "zzzz", "ddd", "B"] {
            assert!(DatePattern::new(pattern).is_err(), "{pattern}");
        }
    }

    #[test]
    fn text_parses_or_is_rejected() {
        for (pattern, text, expected) in [
            ("yyyy-MM-dd HH:mm:ss.SSS", "2021-12-26 23:04:05.067", "2021-12-26T23:04:05.067"),
            ("yyyyMMddHHmmssSSS", "20211226230405067", "2021-12-26T23:04:05.067"),
            ("yMMdd", "20211226", "2021-12-26T00:00:00"),
            ("d/M/yy h:mm a", "1/2/03 12:30 am", "2003-02-01T00:30:00"),
            ("EEE, dd MMM yyyy HH:mm Z", "sun, 26 DEC 2021 23:04 +0100", "2021-12-26T22:04:00"),
            ("yyyy-MM-dd HH z", "2021-07-01 12 PDT", "2021-07-01T19:00:00"),
            ("yyyy-MM-dd HH:mm VV", "2021-03-28 02:30 Europe/Paris", "2021-03-28T01:30:00"),
            ("yyyy-MM-dd HH:mm VV", "2021-10-31 02:30 Europe/Paris", "2021-10-31T00:30:00"),
            (
                "yyyy-MM-dd HHXXX'['VV']'",
                "2021-10-31 02+01:00[Europe/Paris]",
                "2021-10-31T01:00:00",
            ),
            ("yyyy-MM-dd[ HH[:mm]]", "2021-12-26 07", "2021-12-26T07:00:00"),
            ("yyyy-MM", "2021-12", "2021-12-01T00:00:00"),
            ("HH:mm", "01:02", "1970-01-01T01:02:00"),
            ("yyyy-DDD", "2020-366", "2020-12-31T00:00:00"),
            ("YYYY-ww-e", "2022-01-1", "2021-12-26T00:00:00"),
            ("yyyy-MM-dd", "2021-02-31", "not a valid date"),
            ("yyyy-MM-dd HH:mm", "2021-12-31 24:00", "2022-01-01T00:00:00"),
            ("yyyy-MM-dd ss.SSSSSS", "1969-12-31 01.000999", "1969-12-31T00:00:01"),
            ("yyyy-MM-dd", "2021-1-05", "at index 5"),
            ("yyyy-MM-dd", "2021-01-05x", "at index 10"),
            ("HH z", "12 ZONE", "at index 3"),
            ("yyyy-MM-dd", "2021-13-05", "not a valid date"),
            ("yyyy-MM-dd", "2021-01-32", "not a valid date"),
            ("yyyy-DDD", "2021-366", "not a valid date"),
            ("HH:mm", "24:01", "not a valid date"),
            ("HH a", "13 AM", "not a valid date"),
            ("EEE yyyy-MM-dd", "Mon 2021-12-26", "not a valid date"),
            ("YYYY-MM-dd", "2021-12-26", "use y for the year"),
        ] {
            match DatePattern::new(pattern).unwrap().parse_in(
                text,
                &TimeZone::UTC,
                Leniency::default(),
            ) {
                Ok(millis) => {
                    assert_eq!(civil_time(millis).unwrap().to_string(), expected, "{text}");
                }
                Err(error) => assert!(error.message.contains(expected), "{text}: {error}"),
            }
        }
    }

    proptest! {
        #[test]
        fn formatted_text_parses_back(millis in -60_000_000_000_000_i64..250_000_000_000_000) {
            let zone = time_zone("America/St_Johns").unwrap();
            for pattern in ["G yyyy MMMM d EEE h:m:s.SSS a XXXXX", "YYYY w e A xxxx", "u D N ZZZZZ"] {
                let pattern = DatePattern::new(pattern).unwrap();
                let text = pattern.format(millis, &zone, Fields::All).unwrap();
                prop_assert_eq!(pattern.parse_in(&text, &TimeZone::UTC, Leniency::default()), Ok(millis), "{}", text);
            }
        }

        #[test]
        fn no_input_panics(pattern in "[uyYQMdDwEeHhkmSAnNXzé\\[\\] ]{0,5}", text in "[0-9+: é-]{0,22}") {
            if let Ok(pattern) = DatePattern::new(&pattern) {
                drop(pattern.parse_in(&text, &TimeZone::UTC, Leniency::default()));
            }
        }
    }
}
