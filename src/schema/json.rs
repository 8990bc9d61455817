//! The JSON parser for schemas, plain JSON and the converters' payloads.
//!
//! `serde_json` keeps neither the order of members, nor their offsets, nor the digits of numbers.
//! This parser passes all three to a [`Tree`], which keeps those that it needs.

use std::{borrow::Cow, marker::PhantomData};

use indexmap::IndexMap;

/// Objects up to this size are searched without an index.
pub const SMALL_OBJECT: usize = 16;

/// A value whose items or members are already trees.
#[derive(Debug)]
pub enum Parsed<'a, T> {
    Null,
    Boolean(bool),
    /// As written.
    Number(&'a str),
    String(Cow<'a, str>),
    Array(Vec<T>),
    /// As in Jackson, a repeated name keeps its first position and its last value.
    Object(Vec<(Cow<'a, str>, T)>),
}

/// What the parser builds.
pub trait Tree<'a>: Sized {
    /// A schema may have comments, as in Java Avro. Half a surrogate pair is an error in a schema,
    /// whose text must not change, and U+FFFD in a payload.
    const IS_SCHEMA: bool;
    const MAX_VALUES: usize;

    fn new(offset: usize, value: Parsed<'a, Self>) -> Self;
}

/// Why a text is rejected. It never quotes the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyntaxError {
    pub offset: usize,
    pub problem: &'static str,
}

/// The problem of a text that exceeds the limit on nesting.
pub const TOO_DEEP: &str = "it is nested too deeply";

type Result<T> = std::result::Result<T, SyntaxError>;

/// A whole text.
#[derive(Debug)]
pub struct Document<T> {
    pub root: T,
    /// The first name with which an object has lost a value, because a later member had it too.
    pub repeated_name: Option<String>,
}

/// Parses one value, in which at most `nesting` arrays and objects enclose each other.
pub fn parse<'a, T: Tree<'a>>(text: &'a str, nesting: usize) -> Result<Document<T>> {
    let mut parser =
        Parser { text, position: 0, values: 0, repeated_name: None, tree: PhantomData };
    let root = parser.value(nesting)?;
    match parser.peek() {
        None => Ok(Document { root, repeated_name: parser.repeated_name }),
        Some(_) => Err(parser.error("text follows the value")),
    }
}

struct Parser<'a, T> {
    text: &'a str,
    position: usize,
    values: usize,
    repeated_name: Option<String>,
    tree: PhantomData<T>,
}

impl<'a, T: Tree<'a>> Parser<'a, T> {
    fn value(&mut self, nesting: usize) -> Result<T> {
        self.values += 1;
        if self.values > T::MAX_VALUES {
            return Err(self.error("it has too many values"));
        }
        let first = self.peek();
        let offset = self.position;
        Ok(match first {
            Some(b'"') => T::new(offset, Parsed::String(self.string()?)),
            Some(b'-' | b'0'..=b'9') => T::new(offset, Parsed::Number(self.number()?)),
            Some(b'{' | b'[') if nesting == 0 => return Err(self.error(TOO_DEEP)),
            Some(b'{') => T::new(offset, Parsed::Object(self.members(nesting - 1)?)),
            Some(b'[') => {
                let mut items = Vec::new();
                self.position += 1;
                while self.has_next(b']', items.is_empty())? {
                    items.push(self.value(nesting - 1)?);
                }
                T::new(offset, Parsed::Array(items))
            }
            _ if self.accept("null") => T::new(offset, Parsed::Null),
            _ if self.accept("true") => T::new(offset, Parsed::Boolean(true)),
            _ if self.accept("false") => T::new(offset, Parsed::Boolean(false)),
            _ => return Err(self.error("expected a value")),
        })
    }

    fn members(&mut self, nesting: usize) -> Result<Vec<(Cow<'a, str>, T)>> {
        let mut members: Vec<(Cow<'a, str>, T)> = Vec::new();
        let mut may_repeat = false;
        self.position += 1;
        while self.has_next(b'}', members.is_empty())? {
            if self.peek() != Some(b'"') {
                return Err(self.error("expected a key in double quotes"));
            }
            let name = self.string()?;
            if self.peek() != Some(b':') {
                return Err(self.error("expected ':'"));
            }
            self.position += 1;
            may_repeat = may_repeat
                || members.len() > SMALL_OBJECT
                || members.iter().any(|(other, _)| *other == name);
            members.push((name, self.value(nesting)?));
        }
        if may_repeat {
            let mut distinct = IndexMap::with_capacity(members.len());
            for (name, value) in members {
                let (index, replaced) = distinct.insert_full(name, value);
                if replaced.is_some() && self.repeated_name.is_none() {
                    self.repeated_name =
                        distinct.get_index(index).map(|(name, _)| name.to_string());
                }
            }
            members = distinct.into_iter().collect();
        }
        Ok(members)
    }

    /// Consumes the comma before the next item, or the closing bracket.
    fn has_next(&mut self, close: u8, is_first: bool) -> Result<bool> {
        match self.peek() {
            Some(byte) if byte == close || (byte == b',' && !is_first) => {
                self.position += 1;
                Ok(byte != close)
            }
            _ if is_first => Ok(true),
            _ if close == b']' => Err(self.error("expected ',' or ']'")),
            _ => Err(self.error("expected ',' or '}'")),
        }
    }

    fn number(&mut self) -> Result<&'a str> {
        let start = self.position;
        self.accept("-");
        if !self.accept("0") {
            self.digits()?;
        }
        if self.accept(".") {
            self.digits()?;
        }
        if self.accept("e") || self.accept("E") {
            let _ = self.accept("+") || self.accept("-");
            self.digits()?;
        }
        Ok(&self.text[start..self.position])
    }

    fn digits(&mut self) -> Result<()> {
        let count = self.rest().iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.position += count;
        if count == 0 { Err(self.error("expected a digit")) } else { Ok(()) }
    }

    #[inline]
    fn string(&mut self) -> Result<Cow<'a, str>> {
        let (start, content) = (self.position + 1, &self.rest()[1..]);
        match plain_length(content) {
            Some(length) if content[length] == b'"' => {
                self.position = start + length + 1;
                Ok(self.text[start..start + length].into())
            }
            _ => self.escaped_string().map(Cow::Owned),
        }
    }

    fn escaped_string(&mut self) -> Result<String> {
        let unclosed = SyntaxError { offset: self.position, problem: "a string is not closed" };
        let mut unescaped = String::new();
        self.position += 1;
        loop {
            let start = self.position;
            self.position += plain_length(self.rest()).ok_or(unclosed)?;
            unescaped.push_str(&self.text[start..self.position]);
            if self.accept("\"") {
                return Ok(unescaped);
            }
            let problem = "a string has a control character or an invalid escape";
            let invalid = SyntaxError { offset: self.position, problem };
            unescaped.push(self.escape().ok_or(invalid)?);
        }
    }

    fn escape(&mut self) -> Option<char> {
        let &[b'\\', letter, ..] = self.rest() else { return None };
        if letter != b'u' {
            let index = b"\"\\/bfnrt".iter().position(|known| *known == letter)?;
            self.position += 2;
            return Some(b"\"\\/\x08\x0c\n\r\t"[index].into());
        }
        let first = self.code_unit()?;
        self.position += 6;
        let is_low = |unit: &u16| (0xdc00..0xe000).contains(unit);
        let second = self.code_unit().filter(|unit| is_low(unit) && first & 0xfc00 == 0xd800);
        self.position += if second.is_some() { 6 } else { 0 };
        let decoded = char::decode_utf16([first].into_iter().chain(second)).next()?;
        decoded.ok().or((!T::IS_SCHEMA).then_some(char::REPLACEMENT_CHARACTER))
    }

    fn code_unit(&self) -> Option<u16> {
        let digits = self.rest().strip_prefix(b"\\u")?.get(..4)?;
        let add = |unit: u16, digit: &u8| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16);
        digits.iter().try_fold(0, add)
    }

    fn accept(&mut self, token: &str) -> bool {
        let is_next = self.rest().starts_with(token.as_bytes());
        self.position += if is_next { token.len() } else { 0 };
        is_next
    }

    /// Skips white space and comments, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        loop {
            match self.text.as_bytes().get(self.position) {
                Some(b' ' | b'\t' | b'\n' | b'\r') => self.position += 1,
                Some(b'/') if T::IS_SCHEMA && self.skip_comment() => {}
                byte => return byte.copied(),
            }
        }
    }

    fn skip_comment(&mut self) -> bool {
        let rest = &self.text[self.position..];
        let length = match rest.as_bytes() {
            [_, b'/', ..] => rest.find(['\r', '\n']).unwrap_or(rest.len()),
            [_, b'*', ..] => rest[2..].find("*/").map_or(0, |length| length + 4),
            _ => 0,
        };
        self.position += length;
        length > 0
    }

    fn rest(&self) -> &'a [u8] {
        &self.text.as_bytes()[self.position..]
    }

    #[cold]
    fn error(&self, problem: &'static str) -> SyntaxError {
        let is_open = |rest: &str| !rest.contains("*/");
        let comment = self.text[self.position..].strip_prefix("/*").filter(|_| T::IS_SCHEMA);
        let problem = if comment.is_some_and(is_open) {
            "the comment is not closed; add */"
        } else {
            problem
        };
        SyntaxError { offset: self.position, problem }
    }
}

/// The position of the first quote, backslash or control character. It tests eight bytes at a time.
#[inline]
fn plain_length(bytes: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::MAX / 0xff;
    let (words, tail) = bytes.as_chunks();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        // A byte that is too small borrows, which sets its top bit. Only later bytes are affected.
        let borrows = word.wrapping_sub(ONES * 0x20)
            | (word ^ (ONES * b'"' as u64)).wrapping_sub(ONES)
            | (word ^ (ONES * b'\\' as u64)).wrapping_sub(ONES);
        let found = borrows & !word & (ONES << 7);
        if found != 0 {
            return Some(index * 8 + found.trailing_zeros() as usize / 8);
        }
    }
    Some(words.len() * 8 + tail.iter().position(|byte| matches!(byte, b'"' | b'\\' | ..0x20))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scan_stops_at_exactly_the_special_bytes() {
        for filler in [b' ', b'#', b']', 0x80, 0xff] {
            for (at, byte) in (0..19).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
                let mut bytes = [filler; 19];
                bytes[at] = byte;
                let is_special = byte < 0x20 || b"\"\\".contains(&byte);
                assert_eq!(plain_length(&bytes), is_special.then_some(at), "{bytes:?}");
            }
        }
    }
}
