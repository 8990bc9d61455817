//! What the body of a function reads: one row's arguments, and its compiled patterns.

use std::{fmt, sync::Arc};

use jiff::tz::TimeZone;
use regex::Regex;

use super::{json, patterns};
use crate::{
    date_pattern::{DatePattern, time_zone},
    model::{Error, Result, SqlType, Value, limits},
};

/// The compiled patterns that one call keeps, if they vary by row.
const CACHED_PATTERNS: usize = 16;

/// Ends a body early. Reading a null argument with `?` makes the result null.
#[derive(Debug)]
pub(super) enum Stop {
    Null,
    Failed(String),
}

pub(super) type Outcome<T = Value> = Result<T, Stop>;

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error.message)
    }
}

pub(super) fn fail<T>(cause: impl fmt::Display) -> Outcome<T> {
    Err(Stop::Failed(cause.to_string()))
}

/// Fails if a result of `length` bytes or elements would exceed the limit.
pub(super) fn check_length(length: usize) -> Outcome<()> {
    const LIMIT: usize = limits::GENERATED_LENGTH;
    if length > LIMIT {
        return fail(format_args!("the result would have more than {LIMIT} bytes or elements"));
    }
    Ok(())
}

pub(super) fn string(text: impl Into<Arc<str>>) -> Value {
    Value::String(text.into())
}

/// A position or a length, as an `INTEGER`.
pub(super) fn integer(count: usize) -> Value {
    i32::try_from(count).map_or(Value::Null, Value::Integer)
}

/// The results of a compiler, by source text. The oldest entry is evicted first.
struct Memo<T>(Vec<(Box<str>, Result<Arc<T>>)>);

impl<T> Default for Memo<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Memo<T> {
    fn get(&mut self, source: &str, compile: fn(&str) -> Result<T>) -> Outcome<Arc<T>> {
        if let Some((_, compiled)) = self.0.iter().find(|(known, _)| **known == *source) {
            return Ok(compiled.clone()?);
        }
        if self.0.len() == CACHED_PATTERNS {
            drop(self.0.remove(0));
        }
        let compiled = compile(source).map(Arc::new);
        self.0.push((source.into(), compiled.clone()));
        Ok(compiled?)
    }
}

#[derive(Default)]
pub(super) struct Cache {
    regexes: Memo<Regex>,
    patterns: Memo<DatePattern>,
    zones: Memo<TimeZone>,
    paths: Memo<Vec<json::Step>>,
}

/// The values have the types of the selected overload. An accessor stops at a null.
pub(super) struct Arguments<'a> {
    pub(super) values: &'a [Value],
    pub(super) types: &'a [SqlType],
    pub(super) result: &'a SqlType,
    pub(super) cache: &'a mut Cache,
    pub(super) matches_ksqldb: bool,
}

impl<'a> Arguments<'a> {
    /// Whether the call has this optional argument.
    pub(super) const fn has(&self, index: usize) -> bool {
        index < self.values.len()
    }

    pub(super) fn value(&self, index: usize) -> Outcome<&'a Value> {
        self.values.get(index).filter(|value| !value.is_null()).ok_or(Stop::Null)
    }

    pub(super) fn text(&self, index: usize) -> Outcome<&'a str> {
        if let Value::String(text) = self.value(index)? { Ok(text) } else { Err(Stop::Null) }
    }

    /// `default` replaces an omitted argument, not a null.
    pub(super) fn text_or(&self, index: usize, default: &'a str) -> Outcome<&'a str> {
        if self.has(index) { self.text(index) } else { Ok(default) }
    }

    /// The bytes of a `STRING` or of `BYTES`.
    pub(super) fn bytes(&self, index: usize) -> Outcome<&'a [u8]> {
        match self.value(index)? {
            Value::Bytes(bytes) => Ok(bytes),
            _ => self.text(index).map(str::as_bytes),
        }
    }

    /// An integer, or the number that represents a date or a time.
    pub(super) fn integer(&self, index: usize) -> Outcome<i64> {
        match *self.value(index)? {
            Value::Integer(number) | Value::Date(number) | Value::Time(number) => Ok(number.into()),
            Value::Bigint(number) | Value::Timestamp(number) => Ok(number),
            _ => Err(Stop::Null),
        }
    }

    /// `default` replaces an omitted argument, not a null.
    pub(super) fn integer_or(&self, index: usize, default: i64) -> Outcome<i64> {
        if self.has(index) { self.integer(index) } else { Ok(default) }
    }

    pub(super) fn double(&self, index: usize) -> Outcome<f64> {
        if let Value::Double(number) = self.value(index)? { Ok(*number) } else { Err(Stop::Null) }
    }

    pub(super) fn array(&self, index: usize) -> Outcome<&'a [Value]> {
        if let Value::Array(items) = self.value(index)? { Ok(items) } else { Err(Stop::Null) }
    }

    pub(super) fn map(&self, index: usize) -> Outcome<&'a [(Value, Value)]> {
        if let Value::Map(entries) = self.value(index)? { Ok(entries) } else { Err(Stop::Null) }
    }

    /// The text of a result's bytes. In ksqlDB, U+FFFD replaces invalid UTF-8.
    pub(super) fn utf8(&self, bytes: &[u8]) -> Outcome<String> {
        match str::from_utf8(bytes) {
            Ok(text) => Ok(text.to_owned()),
            Err(_) if self.matches_ksqldb => Ok(String::from_utf8_lossy(bytes).into_owned()),
            Err(_) => fail("the bytes are not UTF-8"),
        }
    }

    pub(super) fn regex(&mut self, index: usize) -> Outcome<Arc<Regex>> {
        self.cache.regexes.get(self.text(index)?, patterns::compile)
    }

    pub(super) fn pattern(&mut self, index: usize) -> Outcome<Arc<DatePattern>> {
        self.cache.patterns.get(self.text(index)?, DatePattern::new)
    }

    /// UTC if the argument is omitted.
    pub(super) fn zone(&mut self, index: usize) -> Outcome<Arc<TimeZone>> {
        self.cache.zones.get(self.text_or(index, "UTC")?, time_zone)
    }

    pub(super) fn path(&mut self, index: usize) -> Outcome<Arc<Vec<json::Step>>> {
        self.cache.paths.get(self.text(index)?, json::path)
    }
}
