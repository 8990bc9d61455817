//! Reads YAML, and therefore JSON, into a tree whose nodes know their line.
//!
//! A scalar stays text until its reader chooses a type, so `no`, `1.10` and `007` keep their spelling.

use std::{borrow::Cow, collections::BTreeMap};

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};

use super::error::Problem;

const DEPTH_MAX: usize = 16;
/// Bounds the tree, including the copies that anchors and aliases create.
const TREE_MAX_BYTES: usize = 256 << 20;
/// Typographic quotes and dashes, and invisible characters. They would become part of a name.
const PASTED: [char; 9] = [
    '\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}', '\u{201e}', '\u{2013}', '\u{a0}', '\u{200b}',
    '\u{feff}',
];

#[derive(Debug, Clone)]
pub(super) struct Node {
    /// For the value of a key, the key's line.
    pub(super) line: usize,
    value: Value,
}

#[derive(Debug, Clone)]
enum Value {
    Null,
    Text(String),
    List(Vec<Node>),
    Map(Map),
}

pub(super) type Map = BTreeMap<String, Node>;

impl Node {
    pub(super) fn problem(&self, message: impl ToString) -> Problem {
        Problem::new(Some(self.line), message)
    }

    pub(super) const fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    pub(super) fn text(&self, name: &str) -> Result<&str, Problem> {
        match &self.value {
            Value::Text(text) => Ok(text),
            Value::Null => {
                Err(self.problem(format!("{name} has no value; give one, or remove it")))
            }
            _ => Err(self.problem(format!("{name} must be a single value"))),
        }
    }

    /// One value, or a list of them.
    pub(super) fn texts(&self, name: &str) -> Result<Vec<&str>, Problem> {
        match &self.value {
            Value::List(items) => items.iter().map(|item| item.text(name)).collect(),
            _ => Ok(vec![self.text(name)?]),
        }
    }

    pub(super) fn list(&self, name: &str) -> Result<&[Self], Problem> {
        match &self.value {
            Value::List(items) => Ok(items),
            _ => Err(self.problem(format!("{name} must be a list; start each entry with '- '"))),
        }
    }

    /// A key without a value counts as an empty map.
    pub(super) fn map(&self, name: &str) -> Result<&Map, Problem> {
        static EMPTY: Map = Map::new();
        match &self.value {
            Value::Map(entries) => Ok(entries),
            Value::Null => Ok(&EMPTY),
            _ => Err(self.problem(format!(
                "{name} must consist of 'NAME: VALUE' lines, with a space after the colon and no \
                 leading '-'"
            ))),
        }
    }

    /// A map that has only `known` keys.
    pub(super) fn fields(&self, name: &str, known: &[&str]) -> Result<&Map, Problem> {
        let entries = self.map(name)?;
        let unknown = entries.iter().filter(|(key, _)| !known.contains(&key.as_str()));
        match unknown.min_by_key(|(_, node)| node.line) {
            None => Ok(entries),
            Some((key, node)) => Err(node.problem(format!(
                "unknown key '{key:.100}' in {name}; check the indentation, or use one of {}",
                known.join(", ")
            ))),
        }
    }
}

/// The file's only document.
pub(super) fn parse(text: &str) -> Result<Node, Problem> {
    // The parser would take a NUL for the end of the file.
    if let Some(index) = text.lines().position(|line| line.contains('\0')) {
        return Err(Problem::new(Some(index + 1), "found a NUL character; save the file as UTF-8"));
    }
    let text = join_surrogates(text);
    let mut reader =
        Reader { parser: Parser::new_from_str(&text), anchors: BTreeMap::new(), bytes: 0 };
    let mut document = None;
    loop {
        match reader.event()? {
            (Event::StreamEnd, _) => break,
            (Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd, _) => {}
            (event, line) => {
                let node = reader.node(event, line, 0)?;
                if !node.is_null() && document.replace(node).is_some() {
                    let message = "a second document starts here; merge it into the first";
                    return Err(Problem::new(Some(line), message));
                }
            }
        }
    }
    document.ok_or_else(|| Problem::new(Some(1), "the file is empty; 'ottla export' writes one"))
}

/// JSON escapes a character above U+FFFF as a surrogate pair (RFC 8259, section 7), which the YAML
/// parser rejects. Rewrites those of a JSON document as YAML's `\UXXXXXXXX`.
fn join_surrogates(text: &str) -> Cow<'_, str> {
    if !text.contains("\\u") || serde_json::from_str::<serde::de::IgnoredAny>(text).is_err() {
        return Cow::Borrowed(text);
    }
    let unit = |escape: &str| u16::from_str_radix(escape.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let pair = |escapes: &str| {
        let first = char::decode_utf16([unit(escapes)?, unit(escapes.get(6..)?)?]).next()?;
        first.ok().filter(|character| character.len_utf16() == 2)
    };
    let (mut joined, mut rest) = (String::with_capacity(text.len()), text);
    // In valid JSON, a backslash starts an escape, and an ASCII character follows it.
    while let Some(start) = rest.find('\\') {
        let character = pair(&rest[start..]);
        let end = start + if character.is_some() { 12 } else { 2 };
        match character {
            Some(it) => joined.extend([&rest[..start], &format!("\\U{:08X}", u32::from(it))]),
            None => joined.push_str(&rest[..end]),
        }
        rest = &rest[end..];
    }
    Cow::Owned(joined + rest)
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// Each anchored node, with its size.
    anchors: BTreeMap<usize, (Node, usize)>,
    bytes: usize,
}

impl<'a> Reader<'a> {
    fn event(&mut self) -> Result<(Event<'a>, usize), Problem> {
        match self.parser.next() {
            Some(Ok((event, span))) => Ok((event, span.start.line())),
            Some(Err(error)) => {
                let hint = if error.info().contains("alias") { "; write * as \"*\"" } else { "" };
                let message = format!("invalid YAML: {}{hint}", error.info());
                Err(Problem::new(Some(error.marker().line()), message))
            }
            None => Err(Problem::new(None, "the file ends unexpectedly")),
        }
    }

    /// The node that starts with `event`.
    fn node(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<Node, Problem> {
        let problem = |message: &str| Problem::new(Some(line), message);
        if depth > DEPTH_MAX {
            return Err(problem("the file is nested too deeply"));
        }
        let before = self.bytes;
        self.charge(size_of::<Node>(), line)?;
        let (value, anchor) = match event {
            Event::Scalar(text, style, anchor, None) => {
                self.scalar(&text, style, line)?;
                let is_null = style == ScalarStyle::Plain
                    && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                (if is_null { Value::Null } else { Value::Text(text.into_owned()) }, anchor)
            }
            Event::SequenceStart(anchor, None) => (Value::List(self.list(depth + 1)?), anchor),
            Event::MappingStart(anchor, None) => (Value::Map(self.map(depth + 1)?), anchor),
            Event::Alias(anchor) => {
                let found = self.anchors.get(&anchor).cloned();
                let (node, bytes) = found.ok_or_else(|| problem("the alias refers to itself"))?;
                if depth + height(&node) > DEPTH_MAX {
                    return Err(problem("the file is nested too deeply"));
                }
                self.charge(bytes, line)?;
                (node.value, 0)
            }
            _ => return Err(problem("tags are not supported; quote a value that starts with !")),
        };
        let node = Node { line, value };
        if anchor != 0 {
            let bytes = self.bytes - before;
            self.charge(bytes, line)?;
            self.anchors.insert(anchor, (node.clone(), bytes));
        }
        Ok(node)
    }

    fn scalar(&mut self, text: &str, style: ScalarStyle, line: usize) -> Result<(), Problem> {
        if style == ScalarStyle::Plain
            && let Some(found) = text.chars().find(|one| PASTED.contains(one))
        {
            let message = format!(
                "found the typographic or invisible character U+{:04X}; retype it, or put the text \
                 in straight quotes if it is intended",
                u32::from(found)
            );
            return Err(Problem::new(Some(line), message));
        }
        self.charge(text.len(), line)
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Node>, Problem> {
        let mut items = Vec::new();
        loop {
            match self.event()? {
                (Event::SequenceEnd, _) => return Ok(items),
                (event, line) => items.push(self.node(event, line, depth)?),
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<Map, Problem> {
        let (mut entries, mut merged) = (Map::new(), Vec::new());
        loop {
            let (key, style, line) = match self.event()? {
                (Event::MappingEnd, _) => break,
                (Event::Scalar(key, style, 0, None), line) => (key, style, line),
                (_, line) => {
                    return Err(Problem::new(Some(line), "a key must be plain or quoted text"));
                }
            };
            self.scalar(&key, style, line)?;
            let (event, _) = self.event()?;
            let node = self.node(event, line, depth)?;
            if key == "<<" && style == ScalarStyle::Plain {
                match node.value {
                    Value::List(items) => merged.extend(items),
                    value => merged.push(Node { line, value }),
                }
            } else if let Some(first) = entries.insert(key.to_string(), node) {
                let message = format!("'{key:.100}' is already on line {}; keep one", first.line);
                return Err(Problem::new(Some(line), message));
            }
        }
        for defaults in &merged {
            for (key, node) in defaults.map("the value of <<")? {
                entries.entry(key.clone()).or_insert_with(|| node.clone());
            }
        }
        Ok(entries)
    }

    fn charge(&mut self, bytes: usize, line: usize) -> Result<(), Problem> {
        self.bytes += bytes;
        if self.bytes > TREE_MAX_BYTES {
            return Err(Problem::new(
                Some(line),
                "the file expands to more than 256 MiB; split it",
            ));
        }
        Ok(())
    }
}

fn height(node: &Node) -> usize {
    match &node.value {
        Value::Null | Value::Text(_) => 0,
        Value::List(items) => 1 + items.iter().map(height).max().unwrap_or(0),
        Value::Map(entries) => 1 + entries.values().map(height).max().unwrap_or(0),
    }
}
