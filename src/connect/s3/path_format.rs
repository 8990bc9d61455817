//! The subset of Joda-Time patterns that `path.format` accepts.

use std::fmt::Write;

use jiff::civil::DateTime;
use object_store::path::Path;
use ottla_connect_api::Problem;
use ottla_data::date_pattern::{MAX_PATTERN_BYTES, Token, tokens};

const KEY: &str = "path.format";

enum Item {
    Literal(char),
    /// A number with its minimum width.
    Number(fn(DateTime) -> i16, usize),
    /// An English name, by its `strftime` directive.
    Name(&'static str),
}

pub(super) struct PathFormat(Vec<Item>);

impl PathFormat {
    pub(super) fn parse(pattern: &str, locale: &str) -> Result<Self, Problem> {
        let (mut items, mut is_quoted) = (Vec::new(), false);
        for token in tokens(pattern) {
            match token {
                Token::Symbol(c) | Token::Quoted(c) => items.push(Item::Literal(c)),
                Token::Field(c, width) => items.push(field(c, width).ok_or_else(|| {
                    Problem::new(KEY, format!("{KEY} does not support '{c}'; quote literal text"))
                })?),
                Token::OpenQuote => is_quoted = true,
            }
        }
        let language = locale.split(['-', '_']).next().unwrap_or_default();
        let is_english = ["en", "us"].iter().any(|one| language.eq_ignore_ascii_case(one));
        if !is_english && items.iter().any(|item| matches!(item, Item::Name(_))) {
            let message = "month and day names are available only in English; use numbers";
            return Err(Problem::new("locale", message));
        }
        // Fields produce no slash or dot, so one sample shows the structure of every path.
        let format = Self(items);
        let sample = format.format(DateTime::ZERO);
        let is_path = !sample.is_empty() && Path::parse(&sample).is_ok();
        if is_quoted || !is_path || pattern.len() > MAX_PATTERN_BYTES {
            let message = "path.format must be a short path without an open quote, '..' or '//'";
            return Err(Problem::new(KEY, message));
        }
        Ok(format)
    }

    pub(super) fn format(&self, time: DateTime) -> String {
        let mut path = String::new();
        for item in &self.0 {
            let _ = match item {
                Item::Literal(c) => path.write_char(*c),
                Item::Number(read, width) => write!(path, "{:0width$}", read(time)),
                Item::Name(directive) => write!(path, "{}", time.strftime(directive)),
            };
        }
        path.trim_matches('/').to_owned()
    }
}

fn field(letter: char, width: usize) -> Option<Item> {
    let read: fn(DateTime) -> i16 = match (letter, width) {
        ('M', 3) => return Some(Item::Name("%b")),
        ('M', 4..) => return Some(Item::Name("%B")),
        ('E', ..=3) => return Some(Item::Name("%a")),
        ('E', _) => return Some(Item::Name("%A")),
        ('y' | 'Y', 2) => |time| time.year().rem_euclid(100),
        ('y' | 'Y', _) => DateTime::year,
        ('x', 2) => |time| time.iso_week_date().year().rem_euclid(100),
        ('x', _) => |time| time.iso_week_date().year(),
        ('w', _) => |time| time.iso_week_date().week().into(),
        ('e', _) => |time| time.weekday().to_monday_one_offset().into(),
        ('M', _) => |time| time.month().into(),
        ('D', _) => DateTime::day_of_year,
        ('d', _) => |time| time.day().into(),
        ('H', _) => |time| time.hour().into(),
        ('m', _) => |time| time.minute().into(),
        ('s', _) => |time| time.second().into(),
        _ => return None,
    };
    Some(Item::Number(read, width))
}
