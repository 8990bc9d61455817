//! The value of `sasl.jaas.config`: `LoginModule required name="value" …;`.
//!
//! The syntax is that of Java's JAAS files, with their comments and escapes. Errors give a position
//! and never quote the input, because it contains passwords.

mod file;

use std::{iter::Peekable, str::CharIndices};

use super::Properties;
pub(crate) use file::{Sections, SyntaxError};

const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// One login module and its options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JaasEntry {
    login_module: String,
    options: Properties,
}

/// A syntax error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected {expected} at byte {position}; the form is: LoginModule required name=\"value\" …;"
)]
pub struct JaasError {
    expected: &'static str,
    position: usize,
}

impl JaasEntry {
    /// Parses exactly one entry.
    ///
    /// # Errors
    /// If the text is anything else.
    pub fn parse(text: &str) -> Result<Self, JaasError> {
        let mut tokens = Tokens::new(text, Syntax::Value);
        let login_module = tokens.word("the class name of a login module")?;
        let entry = Self::read(login_module, &mut tokens)?;
        tokens.require(&Token::End, "nothing after the semicolon")?;
        Ok(entry)
    }

    /// Reads what follows the class name, including the semicolon.
    fn read(login_module: String, tokens: &mut Tokens<'_>) -> Result<Self, JaasError> {
        let flag = "required, requisite, sufficient or optional";
        if !FLAGS.contains(&tokens.word(flag)?.to_ascii_lowercase().as_str()) {
            return Err(tokens.error(flag));
        }
        let mut options = Properties::default();
        loop {
            let name = match tokens.next()? {
                Token::Semicolon => return Ok(Self { login_module, options }),
                Token::Word(name) => name,
                _ => return Err(tokens.error("an option or a semicolon")),
            };
            tokens.require(&Token::Equals, "'=' after the option's name")?;
            options.insert(name, tokens.word("the option's value")?);
        }
    }

    /// The class name, as it was written.
    #[must_use]
    pub fn login_module(&self) -> &str {
        &self.login_module
    }

    /// The value of an option, as it was written.
    #[must_use]
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options.raw(name)
    }

    /// The options, sorted by name.
    pub fn options(&self) -> impl Iterator<Item = (&str, &str)> {
        self.options.iter()
    }
}

/// Quotes a text for use as an option's value.
#[must_use]
pub fn quote(value: &str) -> String {
    let escaped = value.replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{}\"", escaped.replace('\n', "\\n").replace('\r', "\\r"))
}

/// The text of an entry with these options.
pub(crate) fn format_entry(
    login_module: &str,
    options: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
) -> String {
    let mut text = format!("{login_module} required");
    for (name, value) in options {
        text.extend([" ", &quote(name.as_ref()), "=", &quote(value.as_ref())]);
    }
    text + ";"
}

#[derive(Clone, Copy, PartialEq)]
enum Syntax {
    /// `sasl.jaas.config`. A word may contain slashes and braces, and quotes may span lines.
    Value,
    /// A file. As in Java, any slash starts a comment, and the end of a line closes a quote.
    File,
}

#[derive(PartialEq)]
enum Token {
    Word(String),
    Equals,
    Semicolon,
    Open,
    Close,
    End,
}

struct Tokens<'a> {
    text: &'a str,
    syntax: Syntax,
    rest: Peekable<CharIndices<'a>>,
    /// The start of the last token.
    position: usize,
}

impl<'a> Tokens<'a> {
    fn new(text: &'a str, syntax: Syntax) -> Self {
        Self { text, syntax, rest: text.char_indices().peekable(), position: 0 }
    }

    fn require(&mut self, token: &Token, expected: &'static str) -> Result<(), JaasError> {
        if self.next()? == *token { Ok(()) } else { Err(self.error(expected)) }
    }

    const fn error(&self, expected: &'static str) -> JaasError {
        JaasError { expected, position: self.position }
    }

    fn word(&mut self, expected: &'static str) -> Result<String, JaasError> {
        match self.next()? {
            Token::Word(word) => Ok(word),
            _ => Err(self.error(expected)),
        }
    }

    fn next(&mut self) -> Result<Token, JaasError> {
        let is_file = self.syntax == Syntax::File;
        while let Some((position, first)) = self.rest.next() {
            self.position = position;
            let ahead = &self.text[position..];
            match first {
                '=' => return Ok(Token::Equals),
                '{' if is_file => return Ok(Token::Open),
                '}' if is_file => return Ok(Token::Close),
                ';' => return Ok(Token::Semicolon),
                '"' | '\'' => return self.quoted(first).map(Token::Word),
                _ if first.is_whitespace() => {}
                _ if ahead.starts_with("/*") => {
                    let end = ahead[2..].find("*/").ok_or(self.error("the end of this comment"))?;
                    self.skip(end + 4);
                }
                '/' if is_file || ahead.starts_with("//") => {
                    self.skip(ahead.find('\n').unwrap_or(ahead.len()));
                }
                _ => {
                    let ends = |c: char| {
                        c.is_whitespace() || "=;\"'".contains(c) || is_file && "/{}".contains(c)
                    };
                    let length = ahead.find(ends).unwrap_or(ahead.len());
                    self.skip(length);
                    return Ok(Token::Word(ahead[..length].to_owned()));
                }
            }
        }
        self.position = self.text.len();
        Ok(Token::End)
    }

    /// Moves to `bytes` after the start of the token.
    fn skip(&mut self, bytes: usize) {
        let end = self.position + bytes;
        while self.rest.next_if(|(position, _)| *position < end).is_some() {}
    }

    fn quoted(&mut self, quote: char) -> Result<String, JaasError> {
        let unclosed = self.error("a closing quote for the value");
        let mut value = String::new();
        loop {
            match self.rest.next().ok_or(unclosed)?.1 {
                '\\' => value.push(self.escape().ok_or(unclosed)?),
                '\n' if self.syntax == Syntax::File => return Ok(value),
                c if c == quote => return Ok(value),
                c => value.push(c),
            }
        }
    }

    fn escape(&mut self) -> Option<char> {
        Some(match self.rest.next()?.1 {
            'a' => '\x07',
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            first @ '0'..='7' => {
                let mut code = first.to_digit(8)?;
                for _ in 0..if first <= '3' { 2 } else { 1 } {
                    let Some((_, digit)) = self.rest.next_if(|(_, c)| c.is_digit(8)) else { break };
                    code = code * 8 + digit.to_digit(8)?;
                }
                char::from_u32(code)?
            }
            other => other,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn quotes_comments_and_escapes_follow_java() {
        let text = r#"a.PlainLoginModule REQUIRED // user_x="y"
            user_alice = "p;=\"\101\n" /* user_y="z" */ "user_b b"='it' debug=true ;  "#;
        let entry = JaasEntry::parse(text).unwrap();
        assert_eq!(entry.login_module(), "a.PlainLoginModule");
        let expected = [("debug", "true"), ("user_alice", "p;=\"A\n"), ("user_b b", "it")];
        assert_eq!(Vec::from_iter(entry.options()), expected);
    }

    #[test]
    fn errors_give_the_position_and_no_secret() {
        for (text, position) in [
            ("", 0),
            ("M hunter2;", 2),
            ("M required a=\"hunter2\"", 22),
            ("M required a=\"hunter2;", 13),
            ("M required a=b hunter2;", 22),
            ("M required a=;", 13),
            ("M required; N required a=hunter2;", 12),
            ("M required /*/ hunter2;", 11),
        ] {
            let error = JaasEntry::parse(text).unwrap_err();
            assert_eq!(error.position, position, "{text}");
            assert!(!format!("{error} {error:?}").contains("hunter2"));
        }
        let entry = JaasEntry::parse("M required password=hunter2;").unwrap();
        assert!(!format!("{entry:?}").contains("hunter2"));
    }

    proptest! {
        #[test]
        fn any_value_survives_quoting(value in "(?s).*") {
            let entry = JaasEntry::parse(&format!("M required p={};", quote(&value))).unwrap();
            prop_assert_eq!(entry.option("p"), Some(value.as_str()));
        }

        #[test]
        fn an_error_points_into_the_text(text in "(M required )?[a=;\"'\\\\/*é0 \n]{0,24}") {
            if let Err(error) = JaasEntry::parse(&text) {
                prop_assert!(text.is_char_boundary(error.position));
            }
        }
    }
}
