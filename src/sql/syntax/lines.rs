//! Line ends and positions. A line ends with LF, CRLF or CR, but sqlparser knows only LF.

use std::borrow::Cow;

use sqlparser::{
    dialect::Dialect,
    tokenizer::{Location, Token, Tokenizer},
};

use super::START;
use crate::model::Position;

/// Replaces each CR that ends a line with LF, except inside quotes. Offsets and positions remain.
pub(crate) fn with_line_feeds<'a>(dialect: &dyn Dialect, text: &'a str) -> Cow<'a, str> {
    if !text.match_indices('\r').any(|(at, _)| ends_line(&text[at..])) {
        return text.into();
    }
    let replace = |(at, ch): (usize, char)| if ends_line(&text[at..]) { '\n' } else { ch };
    let replaced: String = text.char_indices().map(replace).collect();
    // The caller's tokenizer reports the same error.
    let Ok(tokens) = Tokenizer::new(dialect, &replaced).tokenize_with_location() else {
        return replaced.into();
    };
    let (mut result, mut locator) = (String::new(), Locator::new(&replaced, START));
    for token in tokens.iter().filter(|it| !matches!(it.token, Token::Whitespace(_))) {
        let (start, end) = (locator.offset(token.span.start), locator.offset(token.span.end));
        result.push_str(&replaced[result.len()..start]);
        result.push_str(&text[start..end]);
    }
    result.push_str(&replaced[result.len()..]);
    result.into()
}

/// Whether the first character of `rest` is the last one of a line.
fn ends_line(rest: &str) -> bool {
    rest.starts_with(['\r', '\n']) && !rest.starts_with("\r\n")
}

/// Converts between sqlparser's locations, byte offsets and positions. It only moves forward.
pub(crate) struct Locator<'a> {
    text: &'a str,
    offset: usize,
    /// In `text`, as sqlparser counts.
    location: Position,
    /// In the request.
    position: Position,
}

impl<'a> Locator<'a> {
    pub(crate) const fn new(text: &'a str, start: Position) -> Self {
        Self { text, offset: 0, location: START, position: start }
    }

    pub(crate) fn locate(&mut self, location: Location) -> Position {
        self.offset(location);
        self.position
    }

    pub(super) fn position(&mut self, offset: usize) -> Position {
        while self.offset < offset && self.step() {}
        self.position
    }

    pub(super) fn offset(&mut self, to: Location) -> usize {
        while (self.location.line, self.location.column) < (to.line, to.column) && self.step() {}
        self.offset
    }

    fn step(&mut self) -> bool {
        let rest = &self.text[self.offset..];
        let Some(ch) = rest.chars().next() else { return false };
        let after = |at: Position, is_line_end| match is_line_end {
            true => Position { line: at.line + 1, column: 1 },
            false => Position { column: at.column + 1, ..at },
        };
        self.offset += ch.len_utf8();
        self.location = after(self.location, ch == '\n');
        self.position = after(self.position, ends_line(rest));
        true
    }
}
