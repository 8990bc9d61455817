//! A JSON parser and tree that keep the order of members and the digits of numbers.
//!
//! `serde_json` keeps neither, and fields and decimals depend on them.

use std::borrow::Cow;

use indexmap::IndexMap;

use super::write_string;
use crate::{
    api::{Error, MAX_DEPTH, Result},
    converter::limits::MAX_VALUES,
};

/// One level of a Connect schema takes up to four levels of JSON.
const MAX_NESTING: usize = 4 * MAX_DEPTH + 4;
/// Objects up to this size are searched without an index.
pub(super) const SMALL_OBJECT: usize = 16;

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Json<'a> {
    Null,
    Boolean(bool),
    /// As written.
    Number(Cow<'a, str>),
    String(Cow<'a, str>),
    Array(Vec<Self>),
    /// The names are distinct.
    Object(Vec<(Cow<'a, str>, Self)>),
}

impl<'a> Json<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self> {
        let text = str::from_utf8(bytes).map_err(|error| {
            Error::data(format!("invalid JSON at byte {}: it is not UTF-8", error.valid_up_to()))
        })?;
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let mut parser = Parser { text, position: 0, values: 0 };
        let json = parser.value(0)?;
        match parser.peek() {
            None => Ok(json),
            Some(_) => Err(parser.error("text follows the value")),
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Self> {
        self.members().iter().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    /// The string in the member `name`.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.get(name)?.as_str()
    }

    /// The number in the member `name`.
    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        match self.get(name)? {
            Self::Number(digits) => digits.parse().ok(),
            _ => None,
        }
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    /// Empty unless this is an object.
    pub(crate) fn members(&self) -> &[(Cow<'a, str>, Self)] {
        match self {
            Self::Object(members) => members,
            _ => &[],
        }
    }

    /// Empty unless this is an array.
    pub(crate) fn items(&self) -> &[Self] {
        match self {
            Self::Array(items) => items,
            _ => &[],
        }
    }

    /// The members of the object in the member `name` whose values are strings.
    pub(crate) fn strings(&self, name: &str) -> impl Iterator<Item = (String, String)> {
        let members = self.get(name).map_or(&[][..], Self::members).iter();
        members.filter_map(|(key, value)| Some((key.to_string(), value.as_str()?.to_owned())))
    }

    pub(crate) const fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean(_) => "boolean",
            Self::Number(_) => "number",
            Self::String(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }

    pub(crate) fn into_owned(self) -> Json<'static> {
        let own = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
        match self {
            Self::Null => Json::Null,
            Self::Boolean(flag) => Json::Boolean(flag),
            Self::Number(digits) => Json::Number(own(digits)),
            Self::String(text) => Json::String(own(text)),
            Self::Array(items) => Json::Array(items.into_iter().map(Self::into_owned).collect()),
            Self::Object(members) => Json::Object(
                members.into_iter().map(|(name, value)| (own(name), value.into_owned())).collect(),
            ),
        }
    }

    /// The text without white space.
    pub(crate) fn to_text(&self) -> String {
        let mut out = Vec::new();
        self.write(&mut out);
        String::from_utf8_lossy(&out).into_owned()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.extend_from_slice(b"null"),
            Self::Boolean(flag) => out.extend_from_slice(if *flag { b"true" } else { b"false" }),
            Self::Number(digits) => out.extend_from_slice(digits.as_bytes()),
            Self::String(text) => write_string(out, text),
            Self::Array(items) => {
                out.push(b'[');
                for (index, item) in items.iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    item.write(out);
                }
                out.push(b']');
            }
            Self::Object(members) => {
                out.push(b'{');
                for (index, (name, value)) in members.iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    write_string(out, name);
                    out.push(b':');
                    value.write(out);
                }
                out.push(b'}');
            }
        }
    }
}

impl From<&str> for Json<'static> {
    fn from(text: &str) -> Self {
        Self::String(text.to_owned().into())
    }
}

impl From<bool> for Json<'static> {
    fn from(flag: bool) -> Self {
        Self::Boolean(flag)
    }
}

impl From<i64> for Json<'static> {
    fn from(number: i64) -> Self {
        Self::Number(number.to_string().into())
    }
}

impl From<Vec<Self>> for Json<'static> {
    fn from(items: Vec<Self>) -> Self {
        Self::Array(items)
    }
}

impl From<&IndexMap<String, String>> for Json<'static> {
    fn from(strings: &IndexMap<String, String>) -> Self {
        let add = |object: Object, (name, text): (&String, &String)| object.with(name, &**text);
        strings.iter().fold(Object::default(), add).into()
    }
}

impl From<Object> for Json<'static> {
    fn from(object: Object) -> Self {
        Self::Object(object.0)
    }
}

/// Builds a JSON object.
#[derive(Default)]
pub(crate) struct Object(Vec<(Cow<'static, str>, Json<'static>)>);

impl Object {
    /// An object whose first member is `type`.
    pub(crate) fn of_type(name: &str) -> Self {
        Self::default().with("type", name)
    }

    pub(crate) fn with(mut self, name: &str, value: impl Into<Json<'static>>) -> Self {
        self.0.push((name.to_owned().into(), value.into()));
        self
    }

    pub(crate) fn with_some(self, name: &str, value: Option<impl Into<Json<'static>>>) -> Self {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }
}

struct Parser<'a> {
    text: &'a str,
    position: usize,
    values: usize,
}

impl<'a> Parser<'a> {
    fn value(&mut self, depth: usize) -> Result<Json<'a>> {
        self.values += 1;
        if depth > MAX_NESTING {
            return Err(self.error("it is nested too deeply"));
        }
        if self.values > MAX_VALUES {
            return Err(self.error("it has too many values"));
        }
        match self.peek() {
            Some(b'"') => self.string().map(Json::String),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b'{') => self.object(depth),
            Some(b'[') => {
                let mut items = Vec::new();
                self.position += 1;
                while self.has_next(b']', items.is_empty())? {
                    items.push(self.value(depth + 1)?);
                }
                Ok(Json::Array(items))
            }
            _ if self.accept("null") => Ok(Json::Null),
            _ if self.accept("true") => Ok(Json::Boolean(true)),
            _ if self.accept("false") => Ok(Json::Boolean(false)),
            _ => Err(self.error("expected a value")),
        }
    }

    fn object(&mut self, depth: usize) -> Result<Json<'a>> {
        let mut members: Vec<(Cow<'a, str>, Json<'a>)> = Vec::new();
        let mut may_repeat = false;
        self.position += 1;
        while self.has_next(b'}', members.is_empty())? {
            if self.peek() != Some(b'"') {
                return Err(self.error("expected a name in double quotes"));
            }
            let name = self.string()?;
            if self.peek() != Some(b':') {
                return Err(self.error("expected a colon"));
            }
            self.position += 1;
            may_repeat = may_repeat
                || members.len() > SMALL_OBJECT
                || members.iter().any(|(other, _)| *other == name);
            members.push((name, self.value(depth + 1)?));
        }
        if may_repeat {
            // As in Jackson, a repeated name keeps its first position and its last value.
            members = members.into_iter().collect::<IndexMap<_, _>>().into_iter().collect();
        }
        Ok(Json::Object(members))
    }

    /// Consumes the comma before the next item, or the closing bracket.
    fn has_next(&mut self, close: u8, is_first: bool) -> Result<bool> {
        match self.peek() {
            Some(byte) if byte == close || (byte == b',' && !is_first) => {
                self.position += 1;
                Ok(byte != close)
            }
            _ if is_first => Ok(true),
            _ => Err(self.error("expected a comma or a closing bracket")),
        }
    }

    fn number(&mut self) -> Result<Json<'a>> {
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
        Ok(Json::Number(self.text[start..self.position].into()))
    }

    fn digits(&mut self) -> Result<()> {
        let count = self.rest().iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.position += count;
        if count == 0 { Err(self.error("expected a digit")) } else { Ok(()) }
    }

    fn string(&mut self) -> Result<Cow<'a, str>> {
        let mut unescaped = String::new();
        self.position += 1;
        loop {
            let start = self.position;
            let length = self.rest().iter().position(|byte| matches!(byte, b'"' | b'\\' | ..0x20));
            self.position += length.ok_or_else(|| self.error("a string is not closed"))?;
            let plain = &self.text[start..self.position];
            if self.accept("\"") {
                return Ok(if unescaped.is_empty() {
                    plain.into()
                } else {
                    (unescaped + plain).into()
                });
            }
            unescaped.push_str(plain);
            let escaped = self.escape();
            unescaped.push(escaped.ok_or_else(|| self.error("a string has an invalid character"))?);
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
        Some(decoded.unwrap_or(char::REPLACEMENT_CHARACTER))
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

    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        loop {
            match self.text.as_bytes().get(self.position) {
                Some(b' ' | b'\t' | b'\n' | b'\r') => self.position += 1,
                byte => return byte.copied(),
            }
        }
    }

    fn rest(&self) -> &'a [u8] {
        &self.text.as_bytes()[self.position..]
    }

    #[cold]
    fn error(&self, problem: &str) -> Error {
        Error::data(format!("invalid JSON at byte {}: {problem}", self.position))
    }
}
