//! The JSON of a schema's text.
//!
//! Unlike `serde_json::Value`, it keeps the order of members and the offset of each value, and it
//! allows comments, as Java Avro does.

use indexmap::IndexMap;
use serde_json::{Number, Value};

use crate::format::{Position, SchemaError, limits};

/// An error at a byte offset of a schema's text.
#[derive(Debug)]
pub(super) struct Invalid {
    pub(super) offset: usize,
    pub(super) message: String,
}

impl Invalid {
    pub(super) fn locate(self, text: &str) -> SchemaError {
        let before = &text[..text.floor_char_boundary(self.offset)];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|&c| c != '\n').count() + 1;
        SchemaError { message: self.message, position: Some(Position { line, column }) }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Json {
    pub(super) offset: usize,
    pub(super) node: Node,
}

#[derive(Debug, Clone)]
pub(super) enum Node {
    Null,
    Boolean(bool),
    /// Text, so that an integer of any size stays exact.
    Number(String),
    String(String),
    Array(Vec<Json>),
    Object(Box<IndexMap<String, Json>>),
}

impl Json {
    pub(super) fn invalid(&self, message: impl Into<String>) -> Invalid {
        Invalid { offset: self.offset, message: message.into() }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Self> {
        match &self.node {
            Node::Object(members) => members.get(key),
            _ => None,
        }
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        match &self.node {
            Node::String(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn as_array(&self) -> Option<&[Self]> {
        match &self.node {
            Node::Array(items) => Some(items),
            _ => None,
        }
    }

    pub(super) fn to_value(&self) -> Value {
        match &self.node {
            Node::Null => Value::Null,
            Node::Boolean(value) => Value::Bool(*value),
            Node::Number(text) => text.parse().map_or(Value::Null, Value::Number),
            Node::String(text) => Value::String(text.clone()),
            Node::Array(items) => items.iter().map(Self::to_value).collect(),
            Node::Object(members) => {
                Value::Object(members.iter().map(|(key, v)| (key.clone(), v.to_value())).collect())
            }
        }
    }
}

/// Reads one JSON value that nests at most [`limits::DEPTH`] deep.
pub(super) fn read(text: &str) -> Result<Json, Invalid> {
    let mut scanner = Scanner { text, offset: 0 };
    let json = scanner.value(0)?;
    match scanner.peek()? {
        None => Ok(json),
        Some(_) => Err(scanner.expected("the end of the schema")),
    }
}

struct Scanner<'a> {
    text: &'a str,
    offset: usize,
}

impl<'a> Scanner<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.offset..]
    }

    fn invalid(&self, message: impl Into<String>) -> Invalid {
        Invalid { offset: self.offset, message: message.into() }
    }

    fn expected(&self, what: &str) -> Invalid {
        self.invalid(match self.rest().chars().next() {
            Some(found) => format!("invalid JSON: expected {what}, but found {found:?}"),
            None => format!("invalid JSON: expected {what}, but the text ends"),
        })
    }

    /// Skips white space and comments, and returns the next byte.
    fn peek(&mut self) -> Result<Option<u8>, Invalid> {
        loop {
            let rest = self.rest();
            self.offset += match rest.as_bytes() {
                [b' ' | b'\t' | b'\r' | b'\n', ..] => 1,
                [b'/', b'/', ..] => rest.find(['\r', '\n']).unwrap_or(rest.len()),
                [b'/', b'*', ..] => match rest[2..].find("*/") {
                    Some(length) => length + 4,
                    None => return Err(self.invalid("the comment is not closed; add */")),
                },
                other => return Ok(other.first().copied()),
            };
        }
    }

    fn accept(&mut self, byte: u8) -> Result<bool, Invalid> {
        let found = self.peek()? == Some(byte);
        self.offset += usize::from(found);
        Ok(found)
    }

    fn value(&mut self, depth: usize) -> Result<Json, Invalid> {
        let first = self.peek()?;
        let offset = self.offset;
        let node = match first {
            Some(b'[' | b'{') if depth == limits::DEPTH => {
                return Err(self.invalid(format!(
                    "the schema nests more than {} levels deep; move inner types into references",
                    limits::DEPTH
                )));
            }
            Some(b'[') => self.array(depth + 1)?,
            Some(b'{') => self.object(depth + 1)?,
            Some(b'"') => Node::String(self.string()?),
            _ => self.word()?,
        };
        Ok(Json { offset, node })
    }

    /// Reads the comma-separated elements between the current bracket and `close`.
    fn elements(
        &mut self,
        close: u8,
        mut element: impl FnMut(&mut Self) -> Result<(), Invalid>,
    ) -> Result<(), Invalid> {
        self.offset += 1;
        if self.accept(close)? {
            return Ok(());
        }
        loop {
            element(self)?;
            if self.accept(close)? {
                return Ok(());
            }
            if !self.accept(b',')? {
                return Err(self.expected(&format!("',' or '{}'", char::from(close))));
            }
        }
    }

    fn array(&mut self, depth: usize) -> Result<Node, Invalid> {
        let mut items = Vec::new();
        self.elements(b']', |scanner| scanner.value(depth).map(|item| items.push(item)))?;
        Ok(Node::Array(items))
    }

    fn object(&mut self, depth: usize) -> Result<Node, Invalid> {
        let mut members = IndexMap::new();
        self.elements(b'}', |scanner| {
            if scanner.peek()? != Some(b'"') {
                return Err(scanner.expected("a key in double quotes"));
            }
            let key = scanner.string()?;
            if !scanner.accept(b':')? {
                return Err(scanner.expected("':'"));
            }
            members.insert(key, scanner.value(depth)?);
            Ok(())
        })?;
        Ok(Node::Object(Box::new(members)))
    }

    fn string(&mut self) -> Result<String, Invalid> {
        let mut strings = serde_json::Deserializer::from_str(self.rest()).into_iter::<String>();
        let Some(Ok(text)) = strings.next() else {
            return Err(self.invalid(
                "invalid JSON: the string is not closed, or has a control character or a bad escape",
            ));
        };
        self.offset += strings.byte_offset();
        Ok(text)
    }

    fn word(&mut self) -> Result<Node, Invalid> {
        let rest = self.rest();
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && !"+-.".contains(c));
        let word = &rest[..end.unwrap_or(rest.len())];
        let node = match word {
            "null" => Node::Null,
            "true" => Node::Boolean(true),
            "false" => Node::Boolean(false),
            _ if word.parse::<Number>().is_ok() => Node::Number(canonical_number(word)),
            _ => return Err(self.expected("a value")),
        };
        self.offset += word.len();
        Ok(node)
    }
}

/// Gives `1.50` and `15e-1` the same text.
fn canonical_number(word: &str) -> String {
    let fraction = word.contains(['.', 'e', 'E']).then(|| word.parse().ok()).flatten();
    fraction.and_then(Number::from_f64).map_or_else(|| word.to_owned(), |n| n.to_string())
}
