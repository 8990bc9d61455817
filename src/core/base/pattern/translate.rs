//! A one-pass parser of RE2 syntax that emits the syntax of the `regex` crate.
//!
//! The output consists of byte classes, assertions, non-capturing groups, alternation and counted
//! repetition. Flags are applied here. Greediness is dropped: it cannot change whether a whole
//! name matches.

use std::collections::BTreeSet;

use super::{MAX_NESTING, MAX_REPEAT, PatternError, ascii::AsciiSet};

pub(super) fn translate(pattern: &str) -> Result<String, PatternError> {
    let mut parser = Parser { rest: pattern, ..Parser::default() };
    while let Some(next) = parser.next() {
        parser.token(next)?;
    }
    if parser.enclosing.is_empty() {
        Ok(parser.output)
    } else {
        Err(PatternError::MissingParenthesis)
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Flags {
    ignore_case: bool,
    multi_line: bool,
    dot_matches_newline: bool,
}

#[derive(Debug, Default)]
struct Parser<'a> {
    rest: &'a str,
    output: String,
    flags: Flags,
    /// For each open group, the flags to restore when it closes.
    enclosing: Vec<Flags>,
    group_names: BTreeSet<&'a str>,
    /// Whether the output ends with an expression that can be repeated.
    has_operand: bool,
    /// Whether the previous token was a repetition operator.
    after_repeat: bool,
}

impl<'a> Parser<'a> {
    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Consumes the input up to and including `end`, if it occurs, and returns what precedes it.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let (before, after) = self.rest.split_once(end)?;
        self.rest = after;
        Some(before)
    }

    fn token(&mut self, first: char) -> Result<(), PatternError> {
        let counts = match first {
            '*' => Some((0, None)),
            '+' => Some((1, None)),
            '?' => Some((0, Some(1))),
            '{' => self.counts(),
            _ => None,
        };
        if let Some((min, max)) = counts {
            return self.repeat(min, max);
        }
        self.after_repeat = false;
        match first {
            '(' => self.open_group()?,
            ')' => {
                self.flags = self.enclosing.pop().ok_or(PatternError::UnexpectedParenthesis)?;
                self.operand(")");
            }
            '|' => {
                self.output.push('|');
                self.has_operand = false;
            }
            '^' => self.operand(if self.flags.multi_line { "(?m:^)" } else { r"\A" }),
            '$' => self.operand(if self.flags.multi_line { "(?m:$)" } else { r"\z" }),
            '.' if self.flags.dot_matches_newline => self.operand(&AsciiSet::ALL.to_class()),
            '.' => self.operand(&(!AsciiSet::of("\n")).to_class()),
            '[' => {
                let set = self.bracket_class()?;
                self.operand(&set.to_class());
            }
            '\\' => self.escape()?,
            literal => self.literal(literal.into()),
        }
        Ok(())
    }

    fn operand(&mut self, text: &str) {
        self.output.push_str(text);
        self.has_operand = true;
    }

    fn literal(&mut self, code: u32) {
        self.operand(&AsciiSet::range(code, code, self.flags.ignore_case).to_class());
    }

    /// Parses `n}`, `n,}` or `n,m}`. After any other text, the opening brace is a literal.
    fn counts(&mut self) -> Option<(u32, Option<u32>)> {
        let number = |text: &str| {
            let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            let is_canonical = text == "0" || !text.starts_with('0');
            (is_number && is_canonical).then(|| text.parse().unwrap_or(u32::MAX))
        };
        let (inner, rest) = self.rest.split_once('}')?;
        let counts = match inner.split_once(',') {
            None => (number(inner)?, number(inner)),
            Some((min, "")) => (number(min)?, None),
            Some((min, max)) => (number(min)?, Some(number(max)?)),
        };
        self.rest = rest;
        Some(counts)
    }

    fn repeat(&mut self, min: u32, max: Option<u32>) -> Result<(), PatternError> {
        if !(min..=MAX_REPEAT).contains(&max.unwrap_or(min)) {
            return Err(PatternError::InvalidRepeatCount);
        }
        if self.after_repeat {
            return Err(PatternError::NestedRepeat);
        }
        if !self.has_operand {
            return Err(PatternError::MissingRepeatArgument);
        }
        self.eat("?");
        self.after_repeat = true;
        let max = max.map(|max| max.to_string()).unwrap_or_default();
        self.output += &format!("{{{min},{max}}}");
        Ok(())
    }

    fn open_group(&mut self) -> Result<(), PatternError> {
        let outer = self.flags;
        if self.eat("?P<") || self.eat("?<") {
            let is_word = |name: &&str| {
                !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
            };
            let name = self.until(">").filter(is_word).ok_or(PatternError::InvalidGroupName)?;
            if !self.group_names.insert(name) {
                return Err(PatternError::DuplicateGroupName);
            }
        } else if self.eat("?") && self.set_flags()? == ')' {
            return Ok(());
        }
        if self.enclosing.len() == MAX_NESTING {
            return Err(PatternError::TooDeep);
        }
        self.enclosing.push(outer);
        self.output.push_str("(?:");
        self.has_operand = false;
        Ok(())
    }

    /// Applies the flags after `(?` and returns their terminator, `:` or `)`.
    fn set_flags(&mut self) -> Result<char, PatternError> {
        let (mut enable, mut previous) = (true, '?');
        loop {
            let next = self.next().ok_or(PatternError::UnsupportedSyntax)?;
            match next {
                'i' => self.flags.ignore_case = enable,
                'm' => self.flags.multi_line = enable,
                's' => self.flags.dot_matches_newline = enable,
                'U' => {}
                '-' if enable => enable = false,
                ':' | ')' if previous != '-' => return Ok(next),
                _ => return Err(PatternError::UnsupportedSyntax),
            }
            previous = next;
        }
    }

    /// Parses what follows a backslash outside brackets.
    fn escape(&mut self) -> Result<(), PatternError> {
        if let Some(assertion @ ("A" | "z" | "b" | "B")) = self.rest.get(..1) {
            self.next();
            self.operand(&format!(r"(?:\{assertion})"));
        } else if self.eat("Q") {
            let quoted = self.until(r"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
            quoted.chars().for_each(|literal| self.literal(literal.into()));
        } else if let Some(set) = self.escaped_class()? {
            self.operand(&set.to_class());
        } else {
            let code = self.escaped_character()?;
            self.literal(code);
        }
        Ok(())
    }

    /// Parses a Perl or Unicode class after a backslash, if one follows.
    fn escaped_class(&mut self) -> Result<Option<AsciiSet>, PatternError> {
        let Some(letter) = self.rest.chars().next() else { return Ok(None) };
        let negated = letter.is_ascii_uppercase();
        if let Some(set) = AsciiSet::perl(letter.to_ascii_lowercase()) {
            self.next();
            return Ok(Some(self.named_class(set, negated)));
        }
        if !self.eat("p") && !self.eat("P") {
            return Ok(None);
        }
        let name = if self.eat("{") {
            self.until("}").map(String::from)
        } else {
            self.next().map(String::from)
        };
        let name = name.ok_or(PatternError::InvalidRange)?;
        let (name, negated) = name.strip_prefix('^').map_or((&*name, negated), |n| (n, !negated));
        let set = AsciiSet::unicode(name).ok_or(PatternError::InvalidRange)?;
        Ok(Some(self.named_class(set, negated)))
    }

    /// RE2 folds case before it negates.
    fn named_class(&self, set: AsciiSet, negated: bool) -> AsciiSet {
        let set = if self.flags.ignore_case { set.with_both_cases() } else { set };
        if negated { !set } else { set }
    }

    /// Parses the code point after a backslash.
    fn escaped_character(&mut self) -> Result<u32, PatternError> {
        let next_octal = |rest: &str| rest.chars().next().and_then(|digit| digit.to_digit(8));
        match self.next().ok_or(PatternError::TrailingBackslash)? {
            // A single digit other than zero would be a backreference.
            first @ '0'..='7' if first == '0' || next_octal(self.rest).is_some() => {
                let mut code = u32::from(first) - u32::from('0');
                for _ in 0..2 {
                    let Some(digit) = next_octal(self.rest) else { break };
                    code = code * 8 + digit;
                    self.next();
                }
                Ok(code)
            }
            'x' => self.hex().ok_or(PatternError::InvalidEscape),
            'a' => Ok(0x07),
            't' => Ok(0x09),
            'n' => Ok(0x0a),
            'v' => Ok(0x0b),
            'f' => Ok(0x0c),
            'r' => Ok(0x0d),
            other if other.is_ascii_alphanumeric() => Err(PatternError::InvalidEscape),
            other => Ok(other.into()),
        }
    }

    fn hex(&mut self) -> Option<u32> {
        let digits = if self.eat("{") {
            self.until("}")?
        } else {
            let (digits, rest) = self.rest.split_at_checked(2)?;
            self.rest = rest;
            digits
        };
        let code = u32::from_str_radix(digits, 16).ok()?;
        (!digits.starts_with('+') && code <= u32::from(char::MAX)).then_some(code)
    }

    /// Parses what follows `[`. A `]` in the first position is a literal.
    fn bracket_class(&mut self) -> Result<AsciiSet, PatternError> {
        let negated = self.eat("^");
        let mut set = self.class_item()?;
        while !self.eat("]") {
            set = set | self.class_item()?;
        }
        Ok(if negated { !set } else { set })
    }

    fn class_item(&mut self) -> Result<AsciiSet, PatternError> {
        if self.rest.starts_with("[:") && self.rest.contains(":]") {
            let name = self.until(":]").and_then(|name| name.strip_prefix("[:")).unwrap_or("");
            let (name, negated) = name.strip_prefix('^').map_or((name, false), |n| (n, true));
            let set = AsciiSet::posix(name).ok_or(PatternError::InvalidRange)?;
            return Ok(self.named_class(set, negated));
        }
        let start = self.rest;
        if self.eat("\\")
            && let Some(set) = self.escaped_class()?
        {
            return Ok(set);
        }
        self.rest = start;
        let low = self.class_character()?;
        let is_range = !self.rest.starts_with("-]") && self.eat("-");
        let high = if is_range { self.class_character()? } else { low };
        if high < low {
            return Err(PatternError::InvalidRange);
        }
        Ok(AsciiSet::range(low, high, self.flags.ignore_case))
    }

    fn class_character(&mut self) -> Result<u32, PatternError> {
        match self.next().ok_or(PatternError::MissingBracket)? {
            '\\' => self.escaped_character(),
            literal => Ok(literal.into()),
        }
    }
}
