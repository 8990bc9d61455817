//! What the date patterns of `SimpleDateFormat`, Joda-Time and `java.time` have in common: their
//! quoting, and the English names. The meaning of each letter depends on the dialect.

pub const MILLIS_PER_DAY: i64 = 86_400_000;
pub const MAX_PATTERN_BYTES: usize = 256;
#[rustfmt::skip]
pub const MONTHS: [&str; 12] = [
    "January", "February", "March", "April", "May", "June", "July", "August", "September",
    "October", "November", "December",
];
pub const DAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/// A part of a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Token {
    /// A letter and its number of repetitions.
    Field(char, usize),
    /// Any other character outside quotes.
    Symbol(char),
    /// A character inside quotes, or a doubled quote.
    Quoted(char),
    /// The end of a pattern whose last quote is open.
    OpenQuote,
}

#[must_use]
pub fn tokens(pattern: &str) -> Vec<Token> {
    let (mut tokens, mut input, mut is_quoted) = (Vec::new(), pattern.chars().peekable(), false);
    while let Some(c) = input.next() {
        if c == '\'' && input.next_if_eq(&c).is_none() {
            is_quoted = !is_quoted;
        } else if is_quoted || c == '\'' {
            tokens.push(Token::Quoted(c));
        } else if c.is_ascii_alphabetic() {
            tokens.push(Token::Field(c, 1 + std::iter::from_fn(|| input.next_if_eq(&c)).count()));
        } else {
            tokens.push(Token::Symbol(c));
        }
    }
    tokens.extend(is_quoted.then_some(Token::OpenQuote));
    tokens
}

#[cfg(test)]
mod tests {
    use super::{Token::*, *};

    #[test]
    fn quotes_hide_letters_and_symbols() {
        let expected = [
            Field('H', 2),
            Symbol('['),
            Quoted('\''),
            Quoted('a'),
            Quoted('\''),
            Quoted('['),
            Field('m', 1),
            OpenQuote,
        ];
        assert_eq!(tokens("HH['''a''['m'"), expected);
    }
}
