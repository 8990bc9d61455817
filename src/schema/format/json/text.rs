//! The text of a schema: its nesting, its canonical and normalized forms, and positions in it.
//!
//! `serde_json` keeps neither the order of members, nor their offsets, nor the digits of long
//! numbers. [`Tree`] does. It only reads text that `serde_json` has accepted.

use indexmap::IndexMap;
use serde_json::Value;

use super::keywords::Shape;
use crate::format::{Position, limits};

/// The offset of the first bracket or brace that exceeds [`limits::DEPTH`].
pub(super) fn excess_nesting(text: &[u8]) -> Option<usize> {
    let (mut depth, mut offset) = (0_usize, 0);
    while let Some(byte) = text.get(offset) {
        match byte {
            b'"' => offset = closing_quote(text, offset),
            b'[' | b'{' if depth == limits::DEPTH => return Some(offset),
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        offset += 1;
    }
    None
}

fn closing_quote(text: &[u8], opening: usize) -> usize {
    let mut offset = opening + 1;
    loop {
        match text.get(offset) {
            None | Some(b'"') => return offset,
            Some(b'\\') => offset += 2,
            Some(_) => offset += 1,
        }
    }
}

/// The text without white space and with uniform escapes. Members keep their order.
pub(super) fn canonical(text: &str) -> String {
    Tree::parse(text).to_text()
}

/// The canonical text with sorted members, and sorted `required` and `type` lists.
pub(super) fn normalized(text: &str) -> String {
    let mut tree = Tree::parse(text);
    tree.sort_members();
    tree.sort_name_lists();
    tree.to_text()
}

/// The position of the value that these member names and array indexes lead to.
pub(super) fn position_of(text: &str, path: &[String]) -> Position {
    let root = Tree::parse(text);
    let found = path.iter().fold(&root, |tree, step| tree.child(step).unwrap_or(tree));
    position_at(text, found.offset)
}

/// The position of a byte offset. Columns count characters.
pub(super) fn position_at(text: &str, offset: usize) -> Position {
    let before = (0..=offset).rev().find_map(|end| text.get(..end)).unwrap_or_default();
    let line = before.rsplit('\n').next().unwrap_or_default();
    Position { line: before.matches('\n').count() + 1, column: line.chars().count() + 1 }
}

struct Tree<'a> {
    offset: usize,
    content: Content<'a>,
}

enum Content<'a> {
    /// A number, `true`, `false` or `null`, as written.
    Literal(&'a str),
    String(String),
    Array(Vec<Tree<'a>>),
    /// As in `serde_json`, the last of two members with one name counts.
    Object(IndexMap<String, Tree<'a>>),
}

impl<'a> Tree<'a> {
    fn parse(text: &'a str) -> Self {
        let empty = Self { offset: 0, content: Content::Literal("") };
        Reader { text, offset: 0 }.next().unwrap_or(empty)
    }

    fn child(&self, step: &str) -> Option<&Self> {
        match &self.content {
            Content::Array(items) => items.get(step.parse::<usize>().ok()?),
            Content::Object(members) => members.get(step),
            _ => None,
        }
    }

    fn for_each_child(&mut self, visit: fn(&mut Self)) {
        match &mut self.content {
            Content::Array(items) => items.iter_mut().for_each(visit),
            Content::Object(members) => members.values_mut().for_each(visit),
            _ => {}
        }
    }

    fn sort_members(&mut self) {
        if let Content::Object(members) = &mut self.content {
            members.sort_keys();
        }
        self.for_each_child(Self::sort_members);
    }

    /// Visits subschemas only: a list named `required` inside a `default` is data.
    fn sort_name_lists(&mut self) {
        let Content::Object(members) = &mut self.content else { return };
        for (keyword, member) in members {
            match (Shape::of(keyword), &mut member.content) {
                (Shape::Names, Content::Array(names)) => names.sort_by_cached_key(Self::to_text),
                (Shape::Schemas, Content::Object(_)) => member.sort_name_lists(),
                (Shape::Schemas | Shape::SchemaMap, _) => {
                    member.for_each_child(Self::sort_name_lists);
                }
                _ => {}
            }
        }
    }

    fn to_text(&self) -> String {
        let mut text = String::new();
        self.write(&mut text);
        text
    }

    fn write(&self, out: &mut String) {
        let quoted = |string: &str| Value::from(string).to_string();
        let separator = |index| if index == 0 { "" } else { "," };
        match &self.content {
            Content::Literal(literal) => out.push_str(literal),
            Content::String(string) => out.push_str(&quoted(string)),
            Content::Array(items) => {
                out.push('[');
                for (index, item) in items.iter().enumerate() {
                    out.push_str(separator(index));
                    item.write(out);
                }
                out.push(']');
            }
            Content::Object(members) => {
                out.push('{');
                for (index, (name, member)) in members.iter().enumerate() {
                    out.extend([separator(index), &quoted(name), ":"]);
                    member.write(out);
                }
                out.push('}');
            }
        }
    }
}

/// Yields the values up to the end of the current array or object. Member names count as values.
struct Reader<'a> {
    text: &'a str,
    offset: usize,
}

impl<'a> Iterator for Reader<'a> {
    type Item = Tree<'a>;

    fn next(&mut self) -> Option<Tree<'a>> {
        const SEPARATORS: [char; 6] = [' ', '\t', '\r', '\n', ',', ':'];
        let rest = self.text.get(self.offset..)?.trim_start_matches(SEPARATORS);
        let offset = self.text.len() - rest.len();
        self.offset = offset + 1;
        let content = match rest.bytes().next()? {
            b']' | b'}' => return None,
            b'[' => Content::Array(self.by_ref().collect()),
            b'{' => {
                let mut members = IndexMap::new();
                while let Some(Tree { content: Content::String(name), .. }) = self.next() {
                    members.insert(name, self.next()?);
                }
                Content::Object(members)
            }
            b'"' => {
                self.offset = closing_quote(self.text.as_bytes(), offset) + 1;
                Content::String(serde_json::from_str(self.text.get(offset..self.offset)?).ok()?)
            }
            _ => {
                let is_end = |c| SEPARATORS.contains(&c) || c == ']' || c == '}';
                let literal = rest.split(is_end).next()?;
                self.offset = offset + literal.len();
                Content::Literal(literal)
            }
        };
        Some(Tree { offset, content })
    }
}
