//! Java's `SimpleDateFormat` in UTC and the US locale.
//!
//! The S3 sink's `path.format` follows Joda-Time instead, whose letters and weeks differ.
//!
//! Differs from Kafka: dates before 15 October 1582 are Gregorian, as in the converters.

use std::fmt::Write as _;

use jiff::civil::{Date, DateTime};
use ottla_connect_api::{Error, Result};
use ottla_core::base::calendar::{self, EPOCH};
pub(super) use ottla_data::date_pattern::MILLIS_PER_DAY;
use ottla_data::date_pattern::{DAYS, MAX_PATTERN_BYTES, MONTHS, Token, tokens};

const LETTERS: &str = "GyYMLwWDdFEuaHkKhmsSzZX";
/// The letters that depend on the week, which are not parsed.
const WEEK_LETTERS: &str = "YwWF";

#[derive(Clone, Copy)]
enum Item {
    Literal(char),
    /// A letter and its number of repetitions.
    Field(char, usize),
}

impl Item {
    fn is_number(self) -> bool {
        match self {
            Self::Field('M' | 'L', width) => width < 3,
            Self::Field(letter, _) => !"GEazZX".contains(letter),
            Self::Literal(_) => false,
        }
    }
}

pub(super) struct DateFormat(Vec<Item>);

impl DateFormat {
    pub(super) fn new(pattern: &str) -> Result<Self, String> {
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(format!("The pattern is longer than {MAX_PATTERN_BYTES} bytes"));
        }
        let item = |token| match token {
            Token::Symbol(c) | Token::Quoted(c) => Ok(Item::Literal(c)),
            Token::Field(c, width) if !LETTERS.contains(c) || (c == 'X' && width > 3) => {
                Err(format!("Illegal pattern character '{c}'; quote literal text"))
            }
            Token::Field(c, width) => Ok(Item::Field(c, width)),
            Token::OpenQuote => Err("Unterminated quote".to_owned()),
        };
        tokens(pattern).into_iter().map(item).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn check(pattern: &str) -> Result<(), String> {
        Self::new(pattern).map(drop)
    }

    pub(super) fn can_parse(&self) -> bool {
        !self.0.iter().any(|item| matches!(item, Item::Field(c, _) if WEEK_LETTERS.contains(*c)))
    }

    pub(super) fn format(&self, millis: i64) -> Result<String> {
        let out_of_range = || Error::data("the time is outside the years ±9999; check its unit");
        let time = calendar::utc(millis).ok_or_else(out_of_range)?;
        let mut out = String::new();
        for &item in &self.0 {
            match item {
                Item::Literal(c) => out.push(c),
                Item::Field(letter, width) if item.is_number() => {
                    // Writing to a string cannot fail.
                    let _ = write!(out, "{:0width$}", number(time, letter, width));
                }
                Item::Field(letter, width) => out.push_str(name(time, letter, width)),
            }
        }
        Ok(out)
    }

    /// Returns milliseconds since the epoch. Like Java, it ignores trailing text and carries a
    /// field that is out of range over to the next. `now_ms` selects the century of a short year.
    pub(super) fn parse(&self, text: &str, now_ms: i64) -> Option<Reading> {
        let mut parsed = Parsed { year: 1970, month: 1, day: 1, ..Parsed::default() };
        let (mut input, mut is_misread) = (Input(text), false);
        for (index, &item) in self.0.iter().enumerate() {
            let (letter, width) = match item {
                Item::Field(letter, width) => (letter, width),
                Item::Literal(c) => {
                    input.0 = input.0.strip_prefix(c)?;
                    continue;
                }
            };
            input.0 = input.0.trim_start_matches([' ', '\t']);
            match letter {
                _ if item.is_number() => {
                    // The width matters only if another number follows without a separator.
                    let abuts = self.0.get(index + 1).is_some_and(|next| next.is_number());
                    let before = input.0.len();
                    let number = input.number(if abuts { width } else { usize::MAX })?;
                    let is_short = width <= 2 && before - input.0.len() == 2;
                    parsed.set(letter, number, is_short)?;
                    // Java reads the fraction .5 as five milliseconds.
                    let follows_point = matches!(self.0[..index], [.., Item::Literal('.' | ',')]);
                    is_misread |= (letter, width) == ('S', 3)
                        && follows_point
                        && before - input.0.len() != 3
                        && number != 0;
                }
                'M' | 'L' => parsed.month = input.name(&MONTHS)? + 1,
                'E' => drop(input.name(&DAYS)?),
                'a' => parsed.half_day = input.name(&["AM", "PM"])?,
                'G' => parsed.is_bc = input.name(&["AD", "BC"])? == 1,
                _ => parsed.offset_minutes = input.offset()?,
            }
        }
        if parsed.has_short_year {
            let now = calendar::utc(now_ms)?;
            let earliest = i64::from(now.year()) - 80;
            parsed.year = earliest + (parsed.year - earliest).rem_euclid(100);
            let start = now.checked_sub(jiff::Span::new().years(80)).ok()?;
            if i128::from(parsed.millis()?) < start.duration_since(EPOCH).as_millis() {
                parsed.year += 100;
            }
        }
        let rest = input.0.trim_start_matches(|c: char| c.is_ascii_digit() || ".,:T ".contains(c));
        Some(Reading {
            millis: parsed.millis()?,
            is_out_of_range: is_misread || !parsed.is_in_range(),
            has_rest: !["", "Z", "UTC", "GMT", "+00", "+0000", "+00:00"].contains(&rest.trim()),
        })
    }
}

/// A parsed time, and what Java's leniency has accepted in its text.
pub(super) struct Reading {
    pub millis: i64,
    /// Whether a field was carried into the next one, as February 30 is into March.
    pub is_out_of_range: bool,
    /// Whether a zone or other text follows, beyond the finer digits that the pattern leaves out.
    pub has_rest: bool,
}

fn number(time: DateTime, letter: char, width: usize) -> i16 {
    let year = |year: i16| {
        let of_era = if year > 0 { year } else { 1 - year };
        if width == 2 { of_era % 100 } else { of_era }
    };
    let (day, hour) = (i16::from(time.day()), i16::from(time.hour()));
    let weekday = i16::from(time.weekday().to_sunday_zero_offset());
    // A week starts on Sunday, and belongs to the year of its Saturday.
    let saturday = time.day_of_year() + 6 - weekday;
    let is_in_next_year = saturday > time.days_in_year();
    match letter {
        'y' => year(time.year()),
        'Y' => year(time.year() + i16::from(is_in_next_year)),
        'M' | 'L' => time.month().into(),
        'w' if is_in_next_year => 1,
        'w' => (saturday - 1) / 7 + 1,
        'W' => (day + 5 - weekday) / 7 + 1,
        'D' => time.day_of_year(),
        'd' => day,
        'F' => (day - 1) / 7 + 1,
        'u' => time.weekday().to_monday_one_offset().into(),
        'H' => hour,
        'k' => (hour + 23) % 24 + 1,
        'K' => hour % 12,
        'h' => (hour + 11) % 12 + 1,
        'm' => time.minute().into(),
        's' => time.second().into(),
        _ => time.millisecond(),
    }
}

fn name(time: DateTime, letter: char, width: usize) -> &'static str {
    let shorten = |name: &'static str| if width < 4 { &name[..3] } else { name };
    match letter {
        'M' | 'L' => shorten(MONTHS[time.month() as usize - 1]),
        'E' => shorten(DAYS[time.weekday().to_sunday_zero_offset() as usize]),
        'G' if time.year() > 0 => "AD",
        'G' => "BC",
        'a' if time.hour() < 12 => "AM",
        'a' => "PM",
        'z' if width < 4 => "UTC",
        'z' => "Coordinated Universal Time",
        'Z' => "+0000",
        _ => "Z",
    }
}

/// The fields of a parsed time. Each fits 32 bits, so sums of milliseconds cannot overflow.
#[derive(Default)]
struct Parsed {
    year: i64,
    has_short_year: bool,
    is_bc: bool,
    month: i64,
    day: i64,
    is_day_of_year: bool,
    /// The hour of a 24-hour clock, which takes precedence.
    hour: Option<i64>,
    half_day: i64,
    half_day_hour: i64,
    minute: i64,
    second: i64,
    millisecond: i64,
    offset_minutes: i64,
}

impl Parsed {
    fn set(&mut self, letter: char, number: i64, is_short: bool) -> Option<()> {
        match letter {
            'y' => (self.year, self.has_short_year) = (number, is_short && number >= 0),
            'M' | 'L' => self.month = number,
            'D' => (self.month, self.day, self.is_day_of_year) = (1, number, true),
            'd' => (self.day, self.is_day_of_year) = (number, false),
            'H' => self.hour = Some(number),
            'k' => self.hour = Some(if number == 24 { 0 } else { number }),
            'K' => self.half_day_hour = number,
            'h' => self.half_day_hour = if number == 12 { 0 } else { number },
            'm' => self.minute = number,
            's' => self.second = number,
            'S' => self.millisecond = number,
            'u' => {}
            _ => return None,
        }
        Some(())
    }

    fn is_in_range(&self) -> bool {
        let first = || Date::new(self.year.try_into().ok()?, self.month.try_into().ok()?, 1).ok();
        let days = first().map_or(0, |first| {
            if self.is_day_of_year { first.days_in_year() } else { first.days_in_month().into() }
        });
        let hour = self.hour.map_or((self.half_day_hour, 12), |hour| (hour, 24));
        [
            (self.day - 1, days.into()),
            hour,
            (self.minute, 60),
            (self.second, 60),
            (self.millisecond, 1000),
        ]
        .iter()
        .all(|(value, limit)| (0..*limit).contains(value))
    }

    fn millis(&self) -> Option<i64> {
        let months = if self.is_bc { 1 - self.year } else { self.year } * 12 + self.month - 1;
        let (year, month) = (months.div_euclid(12), months.rem_euclid(12) + 1);
        let first = Date::new(year.try_into().ok()?, month.try_into().ok()?, 1).ok()?;
        let start = i64::try_from(first.duration_since(EPOCH.date()).as_millis()).ok()?;
        let hour = self.hour.unwrap_or(self.half_day * 12 + self.half_day_hour);
        let minutes = ((self.day - 1) * 24 + hour) * 60 + self.minute - self.offset_minutes;
        Some(start + (minutes * 60 + self.second) * 1000 + self.millisecond)
    }
}

/// The text that is not parsed yet.
struct Input<'a>(&'a str);

impl Input<'_> {
    fn accept(&mut self, prefix: &str) -> bool {
        let split = self.0.split_at_checked(prefix.len());
        let split = split.filter(|(start, _)| start.eq_ignore_ascii_case(prefix));
        split.map(|(_, rest)| self.0 = rest).is_some()
    }

    fn digits(&mut self, limit: usize) -> Option<i64> {
        let count = self.0.bytes().take(limit).take_while(u8::is_ascii_digit).count();
        let (digits, rest) = self.0.split_at(count);
        self.0 = rest;
        digits.parse::<i32>().ok().map(i64::from)
    }

    fn number(&mut self, limit: usize) -> Option<i64> {
        if self.accept("-") { self.digits(limit - 1).map(|it| -it) } else { self.digits(limit) }
    }

    /// The position of a name, which may be shortened to three letters.
    fn name(&mut self, names: &[&str]) -> Option<i64> {
        let accept = |name: &&str| self.accept(name) || self.accept(name.get(..3).unwrap_or(name));
        names.iter().position(accept)?.try_into().ok()
    }

    /// Minutes east of UTC. The names of other time zones are ambiguous, and are not accepted.
    fn offset(&mut self) -> Option<i64> {
        let is_named =
            ["UTC", "GMT", "Z", "Coordinated Universal Time"].iter().any(|it| self.accept(it));
        let Some(sign) = [("+", 1), ("-", -1)].iter().find(|(sign, _)| self.accept(sign)) else {
            return is_named.then_some(0);
        };
        let hours = self.digits(2)?;
        let has_minutes = self.accept(":") || self.0.starts_with(|c: char| c.is_ascii_digit());
        let minutes = if has_minutes { self.digits(2)? } else { 0 };
        (hours < 24 && minutes < 60).then_some(sign.1 * (hours * 60 + minutes))
    }
}
