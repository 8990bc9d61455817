//! The JSON of a schema or of a plain value, with the order of members and the offset of each value.

use indexmap::IndexMap;
use serde_json::{Number, Value};

use super::{Position, SchemaError};
use crate::json::{self, Parsed, SyntaxError, Tree};

/// An error at a byte offset of a schema's text.
#[derive(Debug)]
pub(super) struct Invalid {
    pub(super) offset: usize,
    pub(super) message: String,
}

impl Invalid {
    pub(super) fn locate(self, text: &str) -> SchemaError {
        SchemaError { message: self.message, position: Some(position_at(text, self.offset)) }
    }
}

/// The position of a byte offset. Columns count characters.
pub(super) fn position_at(text: &str, offset: usize) -> Position {
    let before = &text[..text.floor_char_boundary(offset)];
    let column = before.chars().rev().take_while(|&c| c != '\n').count() + 1;
    Position { line: before.matches('\n').count() + 1, column }
}

#[derive(Debug, Clone)]
pub struct Json {
    pub(super) offset: usize,
    pub node: Node,
}

#[derive(Debug, Clone)]
pub enum Node {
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

    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Self> {
        match &self.node {
            Node::Object(members) => members.get(key),
            _ => None,
        }
    }

    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        match &self.node {
            Node::String(text) => Some(text),
            _ => None,
        }
    }

    /// The text of a number or of a string.
    pub(super) fn text(&self) -> Option<&str> {
        match &self.node {
            Node::Number(text) | Node::String(text) => Some(text),
            _ => None,
        }
    }

    /// For error messages.
    pub(super) fn describe(&self) -> String {
        match &self.node {
            Node::Null => "null".to_owned(),
            Node::Boolean(flag) => flag.to_string(),
            Node::Number(text) => format!("{text:.50}"),
            Node::String(_) => "a string".to_owned(),
            Node::Array(_) => "an array".to_owned(),
            Node::Object(_) => "an object".to_owned(),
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

    pub(super) fn children_mut(&mut self) -> Vec<&mut Self> {
        match &mut self.node {
            Node::Array(items) => items.iter_mut().collect(),
            Node::Object(members) => members.values_mut().collect(),
            _ => Vec::new(),
        }
    }

    /// The text without white space and with uniform escapes. Registries store it.
    pub(super) fn to_text(&self, sorts_members: bool) -> String {
        let mut text = String::new();
        self.write(&mut text, sorts_members);
        text
    }

    fn write(&self, out: &mut String, sorts_members: bool) {
        let quoted = |text: &str| Value::from(text).to_string();
        let separator = |index| if index == 0 { "" } else { "," };
        match &self.node {
            Node::Null | Node::Boolean(_) => out.push_str(&self.to_value().to_string()),
            Node::Number(text) => out.push_str(text),
            Node::String(text) => out.push_str(&quoted(text)),
            Node::Array(items) => {
                out.push('[');
                for (index, item) in items.iter().enumerate() {
                    out.push_str(separator(index));
                    item.write(out, sorts_members);
                }
                out.push(']');
            }
            Node::Object(members) => {
                let mut members: Vec<_> = members.iter().collect();
                if sorts_members {
                    members.sort_by_key(|(name, _)| *name);
                }
                out.push('{');
                for (index, (name, member)) in members.into_iter().enumerate() {
                    out.extend([separator(index), &quoted(name), ":"]);
                    member.write(out, sorts_members);
                }
                out.push('}');
            }
        }
    }

    /// Gives `1.50` and `15e-1` the same text.
    pub(super) fn unify_numbers(&mut self) -> Result<(), Invalid> {
        if let Node::Number(text) = &mut self.node {
            if text.parse::<Number>().is_err() {
                return Err(self.invalid("the number is too large for a double"));
            }
            let fraction = text.contains(['.', 'e', 'E']).then(|| text.parse().ok()).flatten();
            if let Some(number) = fraction.and_then(Number::from_f64) {
                *text = number.to_string();
            }
        }
        self.children_mut().into_iter().try_for_each(Self::unify_numbers)
    }
}

impl<'a> Tree<'a> for Json {
    const IS_SCHEMA: bool = true;
    /// The size of the text bounds them.
    const MAX_VALUES: usize = usize::MAX;

    fn new(offset: usize, value: Parsed<'a, Self>) -> Self {
        let node = match value {
            Parsed::Null => Node::Null,
            Parsed::Boolean(flag) => Node::Boolean(flag),
            Parsed::Number(text) => Node::Number(text.to_owned()),
            Parsed::String(text) => Node::String(text.into_owned()),
            Parsed::Array(items) => Node::Array(items),
            Parsed::Object(members) => {
                let members = members.into_iter().map(|(name, value)| (name.into_owned(), value));
                Node::Object(Box::new(members.collect()))
            }
        };
        Self { offset, node }
    }
}

/// Reads one JSON value that nests at most `depth` deep.
pub(super) fn read(text: &str, depth: usize) -> Result<Json, Invalid> {
    json::parse(text, depth).map(|document| document.root).map_err(|SyntaxError { offset, problem }| {
        let message = match problem {
            json::TOO_DEEP => format!(
                "the schema nests more than {depth} levels deep; move inner types into references"
            ),
            _ => format!("invalid JSON: {problem}"),
        };
        Invalid { offset, message }
    })
}

/// Recurses at most `levels` deep.
pub(super) fn is_deeper_than(value: &Value, levels: usize) -> bool {
    let deeper = |child| is_deeper_than(child, levels - 1);
    match value {
        Value::Array(items) => levels == 0 || items.iter().any(deeper),
        Value::Object(members) => levels == 0 || members.values().any(deeper),
        _ => false,
    }
}
