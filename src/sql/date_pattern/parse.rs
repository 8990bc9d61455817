//! Parses text by a pattern, as Java's `SMART` resolver does, but ignoring case.
//!
//! A field that the pattern lacks is that of 1970-01-01T00:00. A redundant field must agree.

use jiff::{
    SignedDuration,
    civil::{Date, DateTime, Time},
    tz::TimeZone,
};

use super::{Item, Leniency, format::field, names, time_zone, zone};
use crate::model::{Error, Result};

const NANOS_PER_DAY: i64 = 86_400_000_000_000;
const MAX_DIGITS: usize = 18;
const MAX_ZONE_BYTES: usize = 64;

pub(super) fn parse(
    items: &[Item],
    text: &str,
    Leniency { ignores_rest, clamps_day }: Leniency,
) -> Result<(DateTime, Option<TimeZone>)> {
    let mut parser = Parser { rest: text, fields: Vec::new(), offset: None, zone: None };
    if parser.items(items).is_none() || !(ignores_rest || parser.rest.is_empty()) {
        let index = text.len() - parser.rest.len();
        return Err(Error::data(format!("the text does not match the pattern at index {index}")));
    }
    if parser.get('Y').is_some() && ['w', 'y', 'u'].iter().all(|it| parser.get(*it).is_none()) {
        return Err(Error::data("Y is the week-based year and needs a week; use y for the year"));
    }
    let local = parser.resolve(clamps_day);
    let local = local.ok_or_else(|| Error::data("the text is not a valid date or time"))?;
    Ok((local, parser.offset.and_then(zone::fixed).or(parser.zone)))
}

#[derive(Clone)]
struct Parser<'a> {
    rest: &'a str,
    /// In the units of [`field`].
    fields: Vec<(char, i64)>,
    offset: Option<i32>,
    zone: Option<TimeZone>,
}

/// The least and the most digits of a number.
fn widths(letter: char, count: usize) -> (usize, usize) {
    match (letter, count) {
        ('D', 2) => (2, 3),
        ('u' | 'y' | 'Y', 3) | ('A' | 'n' | 'N', _) => (count, MAX_DIGITS),
        ('S' | 'W' | 'e' | 'c', _) | (_, 2..) => (count, count),
        _ => (1, MAX_DIGITS),
    }
}

impl Parser<'_> {
    fn items(&mut self, items: &[Item]) -> Option<()> {
        for (index, item) in items.iter().enumerate() {
            match *item {
                Item::Literal(character) => self.accept(character.encode_utf8(&mut [0; 4]))?,
                Item::Number(letter, count) => self.number(letter, count, &items[index + 1..])?,
                Item::Text(letter, count) => {
                    let names = names(letter, count);
                    let index = names.iter().position(|name| self.accept(name).is_some())?;
                    self.set(letter, index as i64 + i64::from(!matches!(letter, 'G' | 'a')));
                }
                Item::Zone('V' | 'z', _) => self.zone()?,
                Item::Zone(letter, count) => self.offset(letter, count)?,
                Item::Optional(ref items) => {
                    let before = self.clone();
                    if self.items(items).is_none() {
                        *self = before;
                    }
                }
            }
        }
        Some(())
    }

    fn accept(&mut self, prefix: &str) -> Option<()> {
        let (start, rest) = self.rest.split_at_checked(prefix.len())?;
        start.eq_ignore_ascii_case(prefix).then(|| self.rest = rest)
    }

    fn number(&mut self, letter: char, count: usize, following: &[Item]) -> Option<()> {
        let is_negative = letter == 'u' && count != 2 && self.accept("-").is_some();
        let (least, most) = widths(letter, count);
        // A number of variable width leaves the digits of adjacent fixed-width numbers.
        let fixed = following.iter().map_while(|item| match *item {
            Item::Number(letter, count) => Some(widths(letter, count)).filter(|it| it.0 == it.1),
            _ => None,
        });
        let reserved: usize = fixed.map(|(width, _)| width).sum();
        let available = self.rest.bytes().take(most + reserved).take_while(u8::is_ascii_digit);
        let available = available.count();
        if available < least {
            return None;
        }
        let (digits, rest) = self.rest.split_at(available.saturating_sub(reserved).max(least));
        let value: i64 = digits.parse().ok()?;
        self.rest = rest;
        let value = match (letter, count) {
            ('u' | 'y' | 'Y', 2) => 2000 + value,
            ('S', _) => value * 10_i64.pow(9 - count as u32),
            _ if is_negative => -value,
            _ => value,
        };
        self.set(letter, value);
        Some(())
    }

    fn offset(&mut self, letter: char, count: usize) -> Option<()> {
        let is_localized = letter == 'O' || (letter, count) == ('Z', 4);
        if is_localized {
            self.accept("GMT")?;
        }
        let (seconds, rest) = match zone::offset(self.rest) {
            Some(parsed) => parsed,
            None if is_localized || self.accept("Z").is_some() => (0, self.rest),
            None => return None,
        };
        (self.offset, self.rest) = (Some(seconds), rest);
        Some(())
    }

    /// Reads the longest prefix that names a zone.
    fn zone(&mut self) -> Option<()> {
        let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || b"/_+-:".contains(byte);
        let length = self.rest.bytes().take(MAX_ZONE_BYTES).take_while(is_part).count();
        let (zone, rest) = (1..=length).rev().find_map(|end| {
            let (id, rest) = self.rest.split_at(end);
            let is_whole_word = !rest.starts_with(|next: char| next.is_ascii_alphabetic());
            is_whole_word.then(|| Some((time_zone(zone::region(id).unwrap_or(id)).ok()?, rest)))?
        })?;
        (self.zone, self.rest) = (Some(zone), rest);
        Some(())
    }

    fn set(&mut self, letter: char, value: i64) {
        let letter = match letter {
            'L' => 'M',
            'q' => 'Q',
            'e' | 'c' => 'E',
            'n' => 'S',
            _ => letter,
        };
        self.fields.push((letter, value));
    }

    fn get(&self, letter: char) -> Option<i64> {
        self.fields.iter().find(|(it, _)| *it == letter).map(|(_, value)| *value)
    }

    fn resolve(&self, clamps_day: bool) -> Option<DateTime> {
        let nanos = self.nanos_of_day()?;
        let midnight = self.date()?.to_datetime(Time::midnight());
        let same_day = SignedDuration::from_nanos(nanos % NANOS_PER_DAY);
        let same_day = midnight.checked_add(same_day).ok()?;
        let has_day = ['d', 'D', 'w'].iter().any(|it| self.get(*it).is_some());
        let has_year = ['u', 'y', 'Y'].iter().any(|it| self.get(*it).is_some());
        let agrees = |&(letter, value): &(char, i64)| match letter {
            'E' | 'W' | 'w' | 'F' if !(has_day && has_year) => true,
            'd' if value > i64::from(same_day.days_in_month()) => {
                clamps_day && self.get('D').is_none()
            }
            'H' if value == 24 => true,
            'h' if value == 0 => true,
            _ => field(same_day, letter) == value,
        };
        self.fields.iter().all(agrees).then_some(())?;
        midnight.checked_add(SignedDuration::from_nanos(nanos)).ok()
    }

    fn date(&self) -> Option<Date> {
        let of_era = self.get('y').map(|it| if self.get('G') == Some(0) { 1 - it } else { it });
        let year = self.get('u').or(of_era);
        let after = |date: Date, days: i64| {
            date.checked_add(SignedDuration::from_secs(days.checked_mul(86_400)?)).ok()
        };
        let first_of = |year: i64, month: i64| {
            Date::new(year.try_into().ok()?, month.try_into().ok()?, 1).ok()
        };
        if let (None, Some(year), Some(week @ 1..=53)) = (year, self.get('Y'), self.get('w')) {
            let first = first_of(year, 1)?;
            let start = i64::from(first.weekday().to_sunday_one_offset());
            return after(first, (week - 1) * 7 + self.get('E').unwrap_or(1) - start);
        }
        let year = year.unwrap_or(1970);
        if let Some(day) = self.get('D') {
            return after(first_of(year, 1)?, day - 1).filter(|it| i64::from(it.year()) == year);
        }
        let month = self.get('M').or_else(|| Some(self.get('Q')? * 3 - 2)).unwrap_or(1);
        let first = first_of(year, month)?;
        let day = Some(self.get('d').unwrap_or(1)).filter(|day| (1..=31).contains(day))?;
        after(first, day.min(first.days_in_month().into()) - 1)
    }

    /// A whole day for 24:00.
    fn nanos_of_day(&self) -> Option<i64> {
        let within =
            |letter, most: i64| Some(self.get(letter).unwrap_or(0)).filter(|it| *it <= most);
        if self.get('N').is_some() {
            return within('N', NANOS_PER_DAY - 1);
        }
        if self.get('A').is_some() {
            return Some(within('A', NANOS_PER_DAY / 1_000_000 - 1)? * 1_000_000);
        }
        let hour = match (self.get('H'), self.get('k')) {
            (Some(_), _) => within('H', 24)?,
            (None, Some(_)) => within('k', 24)? % 24,
            (None, None) => (within('h', 12)? % 12).max(within('K', 11)?) + within('a', 1)? * 12,
        };
        let seconds = (hour * 60 + within('m', 59)?) * 60 + within('s', 59)?;
        Some(seconds * 1_000_000_000 + within('S', 999_999_999)?).filter(|it| *it <= NANOS_PER_DAY)
    }
}
