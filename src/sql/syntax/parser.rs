//! The cursor over a statement's tokens, and the rules that all parts of the grammar use.

use super::{
    Types,
    lexer::{Kind, Lexeme},
    lines::Locator,
};
use crate::model::{Error, Position, Result, ast::Name, limits::COLUMNS};

/// The planner copies an alias once for each column of its source.
const NAME_BYTES: usize = 1024;

/// The words that are names only in quotes. ksqlDB reserves these and more.
const RESERVED: [&str; 44] = [
    "ALL", "AND", "AS", "BETWEEN", "BY", "CASE", "CAST", "CREATE", "DESCRIBE", "DISTINCT", "DROP",
    "ELSE", "EMIT", "END", "FALSE", "FROM", "FULL", "GROUP", "HAVING", "IN", "INNER", "INSERT",
    "INTO", "IS", "JOIN", "LEFT", "LIKE", "LIMIT", "NOT", "NULL", "ON", "OR", "OUTER", "RIGHT",
    "SELECT", "STREAM", "TABLE", "THEN", "TRUE", "WHEN", "WHERE", "WINDOW", "WITH", "WITHIN",
];

pub(super) fn is_reserved(word: &str) -> bool {
    RESERVED.contains(&word)
}

pub(super) struct Parser<'a> {
    pub text: &'a str,
    pub types: &'a Types,
    pub lexemes: Vec<Lexeme>,
    pub index: usize,
    end: Lexeme,
    /// The expressions that enclose the current token.
    pub nesting: usize,
    /// The size of the statement's types so far, with custom types expanded.
    pub type_nodes: usize,
    /// Whether the last error is an exceeded limit, which applies to ad-hoc queries too.
    pub is_over_limit: bool,
}

impl<'a> Parser<'a> {
    pub(super) fn new(
        text: &'a str,
        lexemes: Vec<Lexeme>,
        start: Position,
        types: &'a Types,
    ) -> Self {
        let position = Locator::new(text, start).position(text.len());
        let end = Lexeme { kind: Kind::End, bytes: text.len()..text.len(), position };
        Self {
            text,
            types,
            lexemes,
            index: 0,
            end,
            nesting: 0,
            type_nodes: 0,
            is_over_limit: false,
        }
    }

    pub(super) fn peek(&self, ahead: usize) -> &Lexeme {
        self.lexemes.get(self.index + ahead).unwrap_or(&self.end)
    }

    pub(super) fn position(&self) -> Position {
        self.peek(0).position
    }

    /// The current token as it was written.
    pub(super) fn written(&self) -> &'a str {
        &self.text[self.peek(0).bytes.clone()]
    }

    /// The unquoted word `ahead` tokens on, or an empty string.
    pub(super) fn word(&self, ahead: usize) -> &str {
        match &self.peek(ahead).kind {
            Kind::Word(word) => word,
            _ => "",
        }
    }

    pub(super) fn is_symbol(&self, ahead: usize, symbol: &'static str) -> bool {
        self.peek(ahead).kind == Kind::Symbol(symbol)
    }

    /// Whether the next tokens are `keywords`, which are separated by spaces.
    pub(super) fn is_at(&self, keywords: &str) -> bool {
        keywords.split(' ').enumerate().all(|(ahead, keyword)| self.word(ahead) == keyword)
    }

    pub(super) fn is_name(&self, ahead: usize) -> bool {
        match &self.peek(ahead).kind {
            Kind::Word(word) => !is_reserved(word),
            Kind::Quoted(_) => true,
            _ => false,
        }
    }

    pub(super) fn is_at_end(&self, ahead: usize) -> bool {
        matches!(self.peek(ahead).kind, Kind::End | Kind::Symbol(";"))
    }

    pub(super) fn eat(&mut self, keywords: &str) -> bool {
        let is_match = self.is_at(keywords);
        if is_match {
            self.index += keywords.split(' ').count();
        }
        is_match
    }

    pub(super) fn eat_symbol(&mut self, symbol: &'static str) -> bool {
        let is_match = self.is_symbol(0, symbol);
        self.index += usize::from(is_match);
        is_match
    }

    pub(super) fn expect(&mut self, keywords: &str) -> Result<()> {
        for keyword in keywords.split(' ') {
            if !self.eat(keyword) {
                return Err(self.expected(keyword));
            }
        }
        Ok(())
    }

    pub(super) fn expect_symbol(&mut self, symbol: &'static str) -> Result<()> {
        if self.eat_symbol(symbol) { Ok(()) } else { Err(self.expected(&format!("'{symbol}'"))) }
    }

    pub(super) fn finish(&self) -> Result<()> {
        match self.peek(0).kind {
            Kind::End => Ok(()),
            _ => Err(self.expected("the end of the statement")),
        }
    }

    pub(super) fn error(&self, message: impl std::fmt::Display) -> Error {
        Error::statement(message).at(self.position())
    }

    pub(super) fn expected(&self, what: &str) -> Error {
        let found = match self.peek(0).kind {
            Kind::End => "the end of the statement".to_owned(),
            // A string may be a secret.
            Kind::String(_) => "a string".to_owned(),
            _ => format!("'{}'", self.written().chars().take(60).collect::<String>()),
        };
        self.error(format!("syntax error: expected {what}, but found {found}"))
    }

    pub(super) fn name(&mut self, what: &str) -> Result<Name> {
        if is_reserved(self.word(0)) {
            let mut error = self.expected(what);
            error.message.push_str("; to use a reserved word as a name, put it in backquotes");
            return Err(error);
        }
        self.any_name(what)
    }

    /// A name in a place where a reserved word is not ambiguous.
    pub(super) fn any_name(&mut self, what: &str) -> Result<Name> {
        let (text, tokens) = match &self.peek(0).kind {
            Kind::Word(text) | Kind::Quoted(text) => (text.clone(), 1),
            _ => self.digit_name().ok_or_else(|| self.expected(what))?,
        };
        if !(1..=NAME_BYTES).contains(&text.len()) {
            return Err(self.error(format!("a name must have from 1 to {NAME_BYTES} bytes")));
        }
        let name = Name { text, position: self.position() };
        self.index += tokens;
        Ok(name)
    }

    /// The name and the number of its tokens, if the next one starts with a digit, as `7d` does.
    pub(super) fn digit_name(&self) -> Option<(String, usize)> {
        let (first, second) = (self.peek(0), self.peek(1));
        let digits = self.written();
        if !digits.starts_with(|ch: char| ch.is_ascii_digit())
            || !digits.chars().all(char::is_alphanumeric)
        {
            return None;
        }
        match &second.kind {
            Kind::Word(word) if second.bytes.start == first.bytes.end => {
                Some((digits.to_uppercase() + word, 2))
            }
            // The tokenizer reads `7L` as one token.
            _ => (first.kind == Kind::Other).then(|| (digits.to_uppercase(), 1)),
        }
    }

    pub(super) fn string(&mut self, what: &str) -> Result<String> {
        let Kind::String(text) = self.peek(0).kind.clone() else {
            return Err(self.expected(&format!("{what} in single quotes")));
        };
        self.index += 1;
        Ok(text)
    }

    pub(super) fn integer(&mut self) -> Result<u64> {
        let Kind::Number(digits) = &self.peek(0).kind else {
            return Err(self.expected("a whole number"));
        };
        let number = digits.parse().map_err(|_| self.expected("a whole number below 2^64"))?;
        self.index += 1;
        Ok(number)
    }

    /// One or more items, separated by commas.
    pub(super) fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat_symbol(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// A [`list`](Self::list) that has at most as many items as a row has columns.
    pub(super) fn columns<T>(
        &mut self,
        item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let position = self.position();
        let items = self.list(item)?;
        if items.len() > COLUMNS {
            self.is_over_limit = true;
            let message = format!("the list exceeds the limit of {COLUMNS} columns; use fewer");
            return Err(Error::statement(message).at(position));
        }
        Ok(items)
    }

    /// Zero or more items, and then the symbol `close`.
    pub(super) fn list_until<T>(
        &mut self,
        close: &'static str,
        item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let items = if self.is_symbol(0, close) { Vec::new() } else { self.list(item)? };
        self.close(close)?;
        Ok(items)
    }

    /// The symbol that ends a list.
    pub(super) fn close(&mut self, symbol: &'static str) -> Result<()> {
        if self.eat_symbol(symbol) {
            return Ok(());
        }
        Err(self.expected(&format!("',' or '{symbol}'")))
    }
}

/// Rejects the second use of a name.
pub(super) fn check_distinct(what: &str, names: &mut dyn Iterator<Item = &Name>) -> Result<()> {
    let mut seen = std::collections::BTreeSet::new();
    for name in names {
        if !seen.insert(&name.text) {
            let message = format!("duplicate {what} {}; use each once", super::quote(&name.text));
            return Err(Error::statement(message).at(name.position));
        }
    }
    Ok(())
}
