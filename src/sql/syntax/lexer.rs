//! Adapts sqlparser's tokens: drops white space and comments, folds names, and adds byte offsets.

use std::{borrow::Cow, ops::Range};

use sqlparser::{
    dialect::Dialect,
    tokenizer::{Token, Tokenizer},
};

use super::{
    START,
    lines::{self, Locator},
    parser::is_reserved,
};
use crate::model::{Error, Position, Result, limits::STATEMENT_BYTES};

#[derive(Debug)]
struct KsqlDialect;

impl Dialect for KsqlDialect {
    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        ch == '`' || ch == '"'
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        ch.is_alphabetic() || ch == '_'
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        ch.is_alphanumeric() || ch == '_' || ch == '@'
    }
}

const SYMBOLS: [&str; 24] = [
    "(", ")", "[", "]", ",", ".", ";", "+", "-", "*", "/", "%", "||", "=", "<>", "!=", "<", "<=",
    ">", ">=", "->", "=>", ":=", "::",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Kind {
    /// A keyword or an unquoted name, in upper case.
    Word(String),
    /// A name in backquotes or double quotes.
    Quoted(String),
    String(String),
    Number(String),
    Symbol(&'static str),
    /// A token that only an ad-hoc query or a variable reference can contain.
    Other,
    End,
}

#[derive(Debug, Clone)]
pub(super) struct Lexeme {
    pub kind: Kind,
    pub bytes: Range<usize>,
    pub position: Position,
}

pub(super) fn check_size(bytes: usize) -> Result<()> {
    if bytes > STATEMENT_BYTES {
        return Err(Error::statement(format!(
            "the SQL text exceeds the limit of {STATEMENT_BYTES} bytes; send smaller requests"
        )));
    }
    Ok(())
}

/// Prepares a user's text for [`lex`]. Its first character is at `start`.
pub(super) fn normalize(text: &str, start: Position) -> Result<Cow<'_, str>> {
    check_size(text.len()).map_err(|error| error.at(start))?;
    Ok(lines::with_line_feeds(&KsqlDialect, text))
}

/// Tokenizes `text`, whose first character is at `start`. Only LF ends a `--` comment.
pub(super) fn lex(text: &str, start: Position) -> Result<Vec<Lexeme>> {
    check_size(text.len()).map_err(|error| error.at(start))?;
    let mut relative = Locator::new(text, START);
    let mut absolute = Locator::new(text, start);
    let tokens = Tokenizer::new(&KsqlDialect, text).tokenize_with_location().map_err(|error| {
        let position = absolute.locate(error.location);
        Error::statement(format!("syntax error: {}", error.message.trim_end_matches('.')))
            .at(position)
    })?;
    let mut lexemes = Vec::<Lexeme>::new();
    for token in tokens {
        let bytes = relative.offset(token.span.start)..relative.offset(token.span.end);
        let follows_name = lexemes.last().is_some_and(|last| match &last.kind {
            Kind::Word(word) => last.bytes.end == bytes.start && !is_reserved(word),
            Kind::Quoted(_) => last.bytes.end == bytes.start,
            _ => false,
        });
        let mut push = |kind, bytes: Range<usize>| {
            lexemes.push(Lexeme { kind, position: absolute.position(bytes.start), bytes });
        };
        match token.token {
            Token::Whitespace(_) => {}
            Token::Word(word) if word.quote_style.is_some() => {
                push(Kind::Quoted(word.value), bytes);
            }
            Token::Word(word) => push(Kind::Word(word.value.to_uppercase()), bytes),
            Token::SingleQuotedString(value) => push(Kind::String(value), bytes),
            // In `s.7d`, the dot is not part of a number.
            Token::Number(digits, is_long) if follows_name && digits.starts_with('.') => {
                push(Kind::Symbol("."), bytes.start..bytes.start + 1);
                let kind = if is_long { Kind::Other } else { Kind::Number(digits[1..].to_owned()) };
                push(kind, bytes.start + 1..bytes.end);
            }
            Token::Number(digits, false) => push(Kind::Number(digits), bytes),
            // The dialect has no shift operator, so this closes two types.
            Token::ShiftRight => {
                push(Kind::Symbol(">"), bytes.start..bytes.start + 1);
                push(Kind::Symbol(">"), bytes.start + 1..bytes.end);
            }
            _ => {
                let symbol = SYMBOLS.into_iter().find(|symbol| **symbol == text[bytes.clone()]);
                push(symbol.map_or(Kind::Other, Kind::Symbol), bytes);
            }
        }
    }
    Ok(lexemes)
}
