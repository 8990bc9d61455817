//! Splits SQL text into statements, and recognizes those that a client treats specially.

use std::{collections::BTreeMap, ops::Range};

use serde::Serialize;

/// A value stops growing here, because a `DEFINE` can repeat an earlier one.
const SUBSTITUTED_BYTES: usize = 4 << 20;

/// The values of `DEFINE`, by name in upper case.
pub type Variables = BTreeMap<String, String>;

/// A place in SQL text. Both numbers start at 1, and the column counts characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Position {
    pub line: usize,
    pub column: usize,
}

impl Position {
    /// The position of a byte of `text`.
    #[must_use]
    pub fn of(text: &str, offset: usize) -> Self {
        let before = text.get(..offset).unwrap_or(text);
        let earlier = line_starts(text).take_while(|start| *start <= before.len());
        let (line, start) = earlier.fold((0, 0), |(line, _), start| (line + 1, start));
        Self { line, column: before[start..].chars().count() + 1 }
    }

    /// The byte of `text` at this position, or the nearest one.
    #[must_use]
    pub fn offset(self, text: &str) -> usize {
        let mut starts = line_starts(text).skip(self.line.saturating_sub(1));
        let start = starts.next().unwrap_or(text.len());
        let line = text[start..starts.next().map_or(text.len(), |next| next - 1)].chars();
        start + line.take(self.column.saturating_sub(1)).map(char::len_utf8).sum::<usize>()
    }
}

/// The offset of each line. As in the SQL server, a line ends with LF, CRLF or CR.
fn line_starts(text: &str) -> impl Iterator<Item = usize> {
    let ends = text.match_indices(['\r', '\n']).filter(|(at, _)| !text[*at..].starts_with("\r\n"));
    std::iter::once(0).chain(ends.map(|(at, _)| at + 1))
}

/// One statement, from its first token up to and including its semicolon, if it has one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Statement<'a> {
    pub text: &'a str,
    /// Where it starts in the whole text.
    pub offset: usize,
}

/// What a statement means to a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// It returns rows. A live query has no end, unless it has a limit.
    Query {
        is_live: bool,
    },
    /// `SET`, or `UNSET` without a value.
    Set {
        key: String,
        value: Option<String>,
    },
    /// `DEFINE`, or `UNDEFINE` without a value. The name is in upper case.
    Define {
        name: String,
        value: Option<String>,
    },
    ShowVariables,
    RunScript(String),
    /// `DROP` or `TERMINATE`, with the name of its object.
    Destroy(String),
    Other,
}

impl Statement<'_> {
    /// A malformed statement is [`Action::Other`], so that the server reports its error.
    #[must_use]
    pub fn action(&self, variables: &Variables) -> Action {
        let all = Tokens::new(self.text).map(|token| &self.text[token]);
        let tokens: Vec<_> = all.filter(|token| *token != ";").collect();
        let is = |token: &str, word: &str| token.eq_ignore_ascii_case(word);
        let string = |token| Some(substitute(&unquote(token, "'")?, variables));
        let define = |name: &str, value| {
            let is_valid = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            is_valid.then(|| Action::Define { name: name.to_uppercase(), value })
        };
        let destroy = |token| {
            let name = unquote(token, "`").or_else(|| unquote(token, "\""));
            Action::Destroy(name.map_or_else(
                || substitute(token, variables).to_uppercase(),
                |name| substitute(&name, variables),
            ))
        };
        let Some((first, rest)) = tokens.split_first() else { return Action::Other };
        let action = || {
            Some(match (first.to_uppercase().as_str(), rest) {
                ("PRINT", _) => Action::Query { is_live: true },
                ("SELECT" | "WITH" | "VALUES" | "(", _) => {
                    Action::Query { is_live: rest.iter().any(|token| is(token, "EMIT")) }
                }
                ("SET", &[key, "=", value]) => {
                    Action::Set { key: string(key)?, value: Some(string(value)?) }
                }
                ("UNSET", &[key]) => Action::Set { key: string(key)?, value: None },
                ("DEFINE", &[name, "=", value]) => define(name, Some(string(value)?))?,
                ("UNDEFINE", &[name]) => define(name, None)?,
                ("SHOW" | "LIST", &[what]) if is(what, "VARIABLES") => Action::ShowVariables,
                ("RUN", &[what, path]) if is(what, "SCRIPT") => Action::RunScript(string(path)?),
                ("DROP", &[_, .., name, delete, _]) if is(delete, "DELETE") => destroy(name),
                ("DROP" | "TERMINATE", &[.., name]) => destroy(name),
                _ => return None,
            })
        };
        action().unwrap_or(Action::Other)
    }
}

/// The statements of `text`, without empty ones. The last may lack its semicolon.
#[must_use]
pub fn split(text: &str) -> Vec<Statement<'_>> {
    let (mut statements, mut start) = (Vec::new(), None);
    let mut tokens = Tokens::new(text).peekable();
    while let Some(token) = tokens.next() {
        let is_end = &text[token.clone()] == ";";
        if !is_end {
            start.get_or_insert(token.start);
        }
        if (is_end || tokens.peek().is_none())
            && let Some(offset) = start.take()
        {
            statements.push(Statement { text: &text[offset..token.end], offset });
        }
    }
    statements
}

/// Whether every statement, quote and comment in `text` has its end.
#[must_use]
pub fn is_complete(text: &str) -> bool {
    Tokens::new(text).last().is_none_or(|token| &text[token] == ";")
}

/// A name in backquotes.
#[must_use]
pub fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

pub(super) fn unquote(token: &str, quote: &str) -> Option<String> {
    let inner = token.strip_prefix(quote)?.strip_suffix(quote)?;
    let doubled = quote.repeat(2);
    // An unterminated token can end with an escaped quote.
    (!inner.replace(&doubled, "").contains(quote)).then(|| inner.replace(&doubled, quote))
}

/// Replaces each `${name}` that is defined.
fn substitute(text: &str, variables: &Variables) -> String {
    let mut parts = text.split("${");
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let found = part.split_once('}').filter(|_| result.len() < SUBSTITUTED_BYTES);
        match found.and_then(|(name, rest)| Some((variables.get(&name.to_uppercase())?, rest))) {
            Some((value, rest)) => result.extend([value.as_str(), rest]),
            None => result.extend(["${", part]),
        }
    }
    result
}

/// The byte ranges of words, quoted texts and single other characters. An unterminated quote or
/// comment is one token up to the end.
pub(super) struct Tokens<'a> {
    text: &'a str,
    offset: usize,
}

impl<'a> Tokens<'a> {
    pub(super) const fn new(text: &'a str) -> Self {
        Self { text, offset: 0 }
    }
}

impl Iterator for Tokens<'_> {
    type Item = Range<usize>;

    fn next(&mut self) -> Option<Range<usize>> {
        let is_word = |c: char| c.is_alphanumeric() || "_@${}".contains(c);
        loop {
            let rest = &self.text[self.offset..];
            let first = rest.chars().next()?;
            let (length, is_token) = if rest.starts_with("--") {
                (rest.find(['\r', '\n']), false)
            } else if let Some(comment) = rest.strip_prefix("/*") {
                let end = comment.find("*/").map(|end| end + 4);
                (end, end.is_none())
            } else if "'`\"".contains(first) {
                (quoted_length(rest, first), true)
            } else if is_word(first) {
                (rest.find(|c| !is_word(c)), true)
            } else {
                (Some(first.len_utf8()), !first.is_whitespace())
            };
            let start = self.offset;
            self.offset += length.unwrap_or(rest.len());
            if is_token {
                return Some(start..self.offset);
            }
        }
    }
}

fn quoted_length(text: &str, quote: char) -> Option<usize> {
    let mut end = 0;
    while text[end..].starts_with(quote) {
        end += text[end + 1..].find(quote)? + 2;
    }
    Some(end)
}
