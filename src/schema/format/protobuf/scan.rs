//! An iterative scan of .proto text, which bounds the recursion and the memory of the parser.
//!
//! It rejects every malformed string and comment, so that the parser cannot disagree with it about
//! which brackets count.

use crate::format::{Position, SchemaError};

/// Nested brackets of any kind. The parser itself allows 31 nested messages, as protoc does.
pub(super) const NESTING: usize = 64;
/// Declarations, options and list items in one file.
pub(super) const ELEMENTS: usize = 100_000;
/// A name with all of its dots and scopes.
pub(super) const NAME_BYTES: usize = 512;
/// The parser copies the options of an `extensions` statement to each of its ranges.
const COPIED_OPTION_BYTES: usize = 1 << 20;

pub(super) const EDITIONS: &str =
    "Protobuf editions are not supported; use syntax = \"proto2\" or syntax = \"proto3\"";

pub(super) fn error_at(text: &str, offset: usize, message: impl ToString) -> SchemaError {
    let before = &text[..text.floor_char_boundary(offset)];
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    SchemaError { message: message.to_string(), position: Some(Position { line, column }) }
}

pub(super) fn scan(text: &str) -> Result<(), SchemaError> {
    let mut scanner = Scanner::default();
    let mut offset = 0;
    while offset < text.len() {
        let step = scanner.step(&text.as_bytes()[offset..]);
        offset += step.map_err(|message| error_at(text, offset, message))?;
    }
    if scanner.tokens == 0 {
        return Err(error_at(text, 0, "the schema is empty; send .proto text or a descriptor"));
    }
    Ok(())
}

#[derive(Default)]
struct Scanner {
    tokens: usize,
    /// The closing bracket for each open one.
    open: Vec<u8>,
    elements: usize,
    /// The length of the dotted name that the last token ended.
    name_bytes: usize,
    after_dot: bool,
    /// The ranges of the current `extensions` statement, or 0 outside one.
    ranges: usize,
    copied_bytes: usize,
}

impl Scanner {
    /// Returns the length of the token, comment or white space that `rest` starts with.
    fn step(&mut self, rest: &[u8]) -> Result<usize, String> {
        let length = match rest {
            [b'/', b'/', ..] | [b'#', ..] => return Ok(run(rest, |byte| byte != b'\n')),
            [b'/', b'*', ..] => return block_comment(rest),
            [byte, ..] if byte.is_ascii_whitespace() || *byte == 0x0b => return Ok(1),
            [b'"' | b'\'', ..] => string(rest)?,
            _ => run(rest, is_word).max(1),
        };
        self.token(&rest[..length])?;
        Ok(length)
    }

    fn token(&mut self, token: &[u8]) -> Result<(), String> {
        match token {
            b"edition" if self.tokens == 0 => return Err(EDITIONS.into()),
            b"extensions" if self.ranges == 0 => self.ranges = 1,
            b"{" => self.open.push(b'}'),
            b"[" => self.open.push(b']'),
            b"(" => self.open.push(b')'),
            b"<" => self.open.push(b'>'),
            [close @ (b'}' | b']' | b')' | b'>')] => self.close(*close)?,
            _ => {}
        }
        self.tokens += 1;
        self.elements += usize::from(matches!(token, b";" | b"," | b"{" | b"["));
        self.measure_name(token);
        self.measure_copies(token);
        if self.open.len() > NESTING {
            Err(format!("brackets are nested more than {NESTING} deep; flatten the schema"))
        } else if self.elements > ELEMENTS {
            Err(format!("the file has more than {ELEMENTS} elements; split it"))
        } else if self.name_bytes > NAME_BYTES {
            Err(format!("a name is longer than {NAME_BYTES} bytes; shorten it"))
        } else if self.copied_bytes > COPIED_OPTION_BYTES {
            Err("too many extension ranges share their options; merge the ranges".into())
        } else {
            Ok(())
        }
    }

    fn close(&mut self, found: u8) -> Result<(), String> {
        let shown = char::from(found);
        match self.open.pop() {
            Some(expected) if expected == found => Ok(()),
            Some(expected) => {
                Err(format!("expected '{}', but found '{shown}'", char::from(expected)))
            }
            None => Err(format!("'{shown}' has no opening bracket")),
        }
    }

    fn measure_name(&mut self, token: &[u8]) {
        let dot = token == b".";
        let word = token.first().copied().is_some_and(is_word);
        if dot || (word && self.after_dot) {
            self.name_bytes += token.len();
        } else {
            self.name_bytes = if word { token.len() } else { 0 };
        }
        self.after_dot = dot;
    }

    fn measure_copies(&mut self, token: &[u8]) {
        if self.ranges == 0 {
            return;
        }
        if self.open.contains(&b']') {
            self.copied_bytes += (self.ranges - 1) * token.len();
        } else if token == b"," {
            self.ranges += 1;
        } else if token == b";" {
            self.ranges = 0;
        }
    }
}

const fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn run(bytes: &[u8], accept: impl Fn(u8) -> bool) -> usize {
    bytes.iter().take_while(|byte| accept(**byte)).count()
}

fn block_comment(rest: &[u8]) -> Result<usize, String> {
    let mut pairs = rest.windows(2).enumerate().skip(2);
    match pairs.find(|(_, pair)| matches!(*pair, b"*/" | b"/*")) {
        Some((offset, b"*/")) => Ok(offset + 2),
        Some(_) => Err("this comment contains \"/*\", but comments cannot be nested".into()),
        None => Err("this comment is not closed; add \"*/\"".into()),
    }
}

fn string(rest: &[u8]) -> Result<usize, String> {
    let mut offset = 1;
    loop {
        match &rest[offset..] {
            [] | [b'\n' | 0, ..] => return Err("this string is not closed on its line".into()),
            [b'\\', escape @ ..] if is_escape(escape) => offset += 2,
            [b'\\', ..] => return Err("this string has an invalid escape sequence".into()),
            [byte, ..] if *byte == rest[0] => return Ok(offset + 1),
            _ => offset += 1,
        }
    }
}

fn is_escape(escape: &[u8]) -> bool {
    let hex = |digits: usize| {
        escape.get(1..=digits).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    match escape.first() {
        Some(b'x' | b'X') => hex(1),
        Some(b'u') => hex(4),
        Some(b'U') => hex(8),
        Some(byte) => b"abfnrtv?\\'\"01234567".contains(byte),
        None => false,
    }
}
