//! Parses a pattern by Java's rules, and writes an expression with the same meaning and groups.
//!
//! Flags are applied and classes are computed here, so the result has no syntax that the engines
//! would read differently.

use regex_syntax::hir::ClassUnicode;

use self::SyntaxError::{Invalid, TooDeep, TooLarge, Unsupported};
use super::classes::{self, LINE_BREAKS, NOTHING, negated_if};

const MAX_NESTING: usize = 50;
const MAX_TRANSLATION_BYTES: usize = 2 << 20;

pub(super) const BAD_NAME: SyntaxError = Invalid("invalid or repeated group name");
const BAD_ESCAPE: SyntaxError = Invalid("invalid escape sequence");
const BAD_COUNT: SyntaxError = Invalid("invalid repetition count");
const UNCLOSED_CLASS: SyntaxError = Invalid("unclosed character class");

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum SyntaxError {
    /// Java rejects the pattern too.
    #[error("{0}")]
    Invalid(&'static str),
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    #[error("groups or classes are nested more than {MAX_NESTING} deep")]
    TooDeep,
    #[error("its classes expand to more than {MAX_TRANSLATION_BYTES} bytes")]
    TooLarge,
}

impl From<SyntaxError> for regex::Error {
    fn from(error: SyntaxError) -> Self {
        Self::Syntax(error.to_string())
    }
}

type Parsed<T> = Result<T, SyntaxError>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Engine {
    /// `regex`. Its `^` and `$` are exact only in a text without line breaks.
    Linear,
    /// `fancy_regex`.
    Backtracking,
}

#[derive(Default)]
pub(super) struct Translation {
    pub(super) text: String,
    /// The name of each group, starting with group 0.
    pub(super) names: Vec<Option<String>>,
    /// Whether a group has a name that only Rust allows.
    pub(super) has_rust_name: bool,
    /// Whether a repeated part can match nothing. Engines differ in how they end such a loop.
    pub(super) has_empty_loop: bool,
}

/// The inline flags that are set.
#[derive(Clone, Copy, Default)]
pub(super) struct Flags(u8);

impl Flags {
    fn bit(letter: char) -> Option<u8> {
        "idmsuxU".find(letter).map(|position| 1 << position)
    }

    pub(super) fn has(self, letter: char) -> bool {
        Self::bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }

    fn set(&mut self, letter: char, is_on: bool) -> Parsed<()> {
        let bit = Self::bit(letter).ok_or(Invalid("unknown or unsupported flag"))?;
        self.0 = if is_on { self.0 | bit } else { self.0 & !bit };
        if letter == 'U' { self.set('u', is_on) } else { Ok(()) }
    }
}

pub(super) fn translate(pattern: &str, engine: Engine) -> Parsed<Translation> {
    let unquoted = unquote(pattern);
    let out = Translation { names: vec![None], ..Translation::default() };
    let mut parser = Parser { rest: &unquoted, flags: Flags::default(), depth: 0, engine, out };
    parser.alternatives()?;
    if parser.rest.is_empty() { Ok(parser.out) } else { Err(Invalid("unopened group")) }
}

/// Replaces `\Q…\E` by escapes. Java does this before it parses, so it also applies in a class.
fn unquote(pattern: &str) -> String {
    let (mut out, mut input) = (String::new(), pattern.chars());
    while let Some(next) = input.next() {
        if next != '\\' {
            out.push(next);
        } else if let Some(rest) = input.as_str().strip_prefix('Q') {
            let (quoted, rest) = rest.split_once(r"\E").unwrap_or((rest, ""));
            for c in quoted.chars() {
                match c {
                    '0'..='9' => out.push_str(r"\x3"),
                    _ if c.is_ascii() && !c.is_ascii_alphabetic() => out.push('\\'),
                    _ => {}
                }
                out.push(c);
            }
            input = rest.chars();
        } else {
            out.extend(['\\'].into_iter().chain(input.next()));
        }
    }
    out
}

/// The methods that translate a part of the pattern return whether that part can match nothing.
struct Parser<'a> {
    rest: &'a str,
    flags: Flags,
    depth: usize,
    engine: Engine,
    out: Translation,
}

/// An escape that is valid both inside and outside a class.
enum Escape {
    CodePoint(u32),
    Class(ClassUnicode),
}

impl Parser<'_> {
    fn alternatives(&mut self) -> Parsed<bool> {
        let mut can_be_empty = self.sequence()?;
        while self.eat('|') {
            self.emit("|");
            can_be_empty |= self.sequence()?;
        }
        Ok(can_be_empty)
    }

    fn sequence(&mut self) -> Parsed<bool> {
        let mut can_be_empty = true;
        while let Some(next) = self.peek().filter(|c| !"|)".contains(*c)) {
            let start = self.out.text.len();
            if next == '{' {
                // Java applies a count without an operand, as in `a{2}{3}`, to the empty text.
                self.quantifier(start, false)?;
                self.out.text.truncate(start);
            } else if let Some(atom_can_be_empty) = self.atom()? {
                can_be_empty &= self.quantifier(start, atom_can_be_empty)?;
            }
            if self.out.text.len() > MAX_TRANSLATION_BYTES {
                return Err(TooLarge);
            }
        }
        Ok(can_be_empty)
    }

    /// Returns `None` for a group that only sets flags.
    fn atom(&mut self) -> Parsed<Option<bool>> {
        let set = match self.next() {
            Some('(') => return self.nested(Self::group),
            Some('\\') => return self.escaped_atom().map(Some),
            Some(anchor @ ('^' | '$')) => {
                self.anchor(anchor, self.flags.has('m'));
                return Ok(Some(true));
            }
            Some('[') => self.nested(Self::class)?,
            Some('.') => {
                let excluded = if self.flags.has('s') { "" } else { self.line_breaks() };
                negated_if(true, classes::of(excluded.chars()))
            }
            Some('*' | '+' | '?') | None => return Err(Invalid("a quantifier has no operand")),
            Some(literal) => classes::single(literal.into(), self.flags),
        };
        classes::write(&set, &mut self.out.text);
        Ok(Some(false))
    }

    /// Applies a quantifier, if one follows, to the atom that was written at `start`.
    fn quantifier(&mut self, start: usize, can_be_empty: bool) -> Parsed<bool> {
        let (min, max) = match self.next_if(|c| "?*+{".contains(c)) {
            None => return Ok(can_be_empty),
            Some('?') => (0, Some(1)),
            Some('*') => (0, None),
            Some('+') => (1, None),
            Some(_) => self.count()?,
        };
        self.out.has_empty_loop |= can_be_empty && max.is_none_or(|max| max > 1);
        if can_be_empty && self.engine == Engine::Backtracking {
            // `fancy_regex` repeats neither an empty group nor look-around, so add an alternative.
            self.out.text.insert_str(start, "(?:");
            self.emit(&format!("|{NOTHING})"));
        }
        self.emit(&format!("{{{min},{}}}", max.map(|max| max.to_string()).unwrap_or_default()));
        if self.eat('?') {
            self.emit("?");
        } else if self.eat('+') {
            self.require_backtracking("a possessive quantifier")?;
            self.out.text.insert_str(start, "(?>");
            self.emit(")");
        }
        Ok(can_be_empty || min == 0)
    }

    fn count(&mut self) -> Parsed<(u32, Option<u32>)> {
        let min = self.number(10, 1, usize::MAX).ok_or(BAD_COUNT)?;
        let max = if self.eat(',') { self.number(10, 1, usize::MAX) } else { Some(min) };
        let is_valid = (min..=i32::MAX as u32).contains(&max.unwrap_or(min));
        if self.eat('}') && is_valid { Ok((min, max)) } else { Err(BAD_COUNT) }
    }

    fn group(&mut self) -> Parsed<Option<bool>> {
        let (outer_flags, mut is_assertion) = (self.flags, false);
        if !self.eat('?') {
            self.open_capture(None);
        } else if let Some(kind) = ["=", "!", "<=", "<!"].into_iter().find(|it| self.eat_raw(it)) {
            self.require_backtracking("look-around")?;
            self.emit(&format!("(?{kind}"));
            is_assertion = true;
        } else if self.eat_raw(">") {
            self.require_backtracking("an atomic group")?;
            self.emit("(?>");
        } else if self.eat_raw("<") {
            let name = Some(self.name()?);
            if self.out.names.contains(&name) {
                return Err(BAD_NAME);
            }
            self.open_capture(name);
        } else {
            let mut is_on = true;
            loop {
                match self.next().ok_or(Invalid("unclosed group"))? {
                    ')' => return Ok(None),
                    ':' => break,
                    '-' if is_on => is_on = false,
                    letter => self.flags.set(letter, is_on)?,
                }
            }
            self.emit("(?:");
        }
        let can_be_empty = self.alternatives()?;
        if !self.eat(')') {
            return Err(Invalid("unclosed group"));
        }
        self.emit(")");
        self.flags = outer_flags;
        Ok(Some(can_be_empty || is_assertion))
    }

    fn open_capture(&mut self, name: Option<String>) {
        // `fancy_regex` does not allow names together with numbered backreferences.
        match name.as_ref().filter(|_| self.engine == Engine::Linear) {
            Some(name) => self.emit(&format!("(?<{name}>")),
            None => self.emit("("),
        }
        self.out.names.push(name);
    }

    /// Reads `NAME>`.
    fn name(&mut self) -> Parsed<String> {
        let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let name: String = std::iter::from_fn(|| self.next_if(is_part)).collect();
        self.out.has_rust_name |= name.contains('_');
        let is_valid = name.starts_with(|c: char| !c.is_ascii_digit()) && self.eat('>');
        is_valid.then_some(name).ok_or(BAD_NAME)
    }

    fn anchor(&mut self, anchor: char, is_multi_line: bool) {
        let is_unix = self.flags.has('d');
        let mut one = String::new();
        classes::write(&classes::of(self.line_breaks().chars()), &mut one);
        let (or_crlf, outside_crlf) = if is_unix { ("", "") } else { (r"|\r\n", r"(?!(?<=\r)\n)") };
        let text = match (anchor, is_multi_line, self.engine) {
            ('^', false, _) => r"\A".to_owned(),
            (_, false, Engine::Linear) => r"\z".to_owned(),
            (_, true, Engine::Linear) if is_unix => format!("(?m:{anchor})"),
            (_, true, Engine::Linear) => format!("(?mR:{anchor})"),
            ('^', true, _) => format!(r"(?:(?:\A|(?<={one})){outside_crlf}(?!\z))"),
            (_, true, _) => format!(r"(?:\z|{outside_crlf}(?={one}))"),
            (_, false, _) => format!(r"(?:\z|{outside_crlf}(?=(?:{one}{or_crlf})\z))"),
        };
        self.emit(&text);
    }

    fn escaped_atom(&mut self) -> Parsed<bool> {
        match self.next_raw().ok_or(Invalid("trailing backslash"))? {
            'b' if self.rest.starts_with("{g}") => return Err(Unsupported(r"\b{g}")),
            letter @ ('A' | 'z' | 'b' | 'B') => self.out.text.extend(['\\', letter]),
            'Z' => self.anchor('$', false),
            'G' | 'X' => return Err(Unsupported(r"\G or \X")),
            first @ ('1'..='9' | 'k') => self.backreference(first)?,
            'R' => {
                self.emit(r"(?:\r\n|[\n-\r\x{85}\x{2028}\x{2029}])");
                return Ok(false);
            }
            letter => {
                let set = match self.escape(letter)? {
                    Escape::CodePoint(code) => classes::single(code, self.flags),
                    Escape::Class(set) => set,
                };
                classes::write(&set, &mut self.out.text);
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn backreference(&mut self, first: char) -> Parsed<()> {
        self.require_backtracking("a backreference")?;
        if self.flags.has('i') {
            return Err(Unsupported("a case-insensitive backreference"));
        }
        let group = if let Some(mut group) = first.to_digit(10) {
            // Further digits belong to the number while it names a group that has been opened.
            while let Some(longer) = self.peek().and_then(|c| Some(group * 10 + c.to_digit(10)?))
                && (longer as usize) < self.out.names.len()
            {
                group = longer;
                self.next();
            }
            group as usize
        } else if self.eat('<') {
            let name = Some(self.name()?);
            self.out.names.iter().position(|one| *one == name).ok_or(BAD_NAME)?
        } else {
            return Err(BAD_ESCAPE);
        };
        self.emit(&format!(r"(?:\{group})"));
        Ok(())
    }

    fn escape(&mut self, letter: char) -> Parsed<Escape> {
        if let Some(set) = classes::predefined(letter, self.flags) {
            return Ok(Escape::Class(set));
        }
        let code = match letter {
            'p' | 'P' => return Ok(Escape::Class(negated_if(letter == 'P', self.property()?))),
            'N' => return Err(Unsupported(r"\N")),
            'a' => Some(0x07),
            't' => Some(0x09),
            'n' => Some(0x0a),
            'f' => Some(0x0c),
            'r' => Some(0x0d),
            'e' => Some(0x1b),
            'c' => self.next().map(|c| u32::from(c) ^ 0x40),
            '0' if matches!(self.peek(), Some('0'..='3')) => self.number(8, 1, 3),
            '0' => self.number(8, 1, 2),
            'x' if self.eat('{') => self.number(16, 1, usize::MAX).filter(|_| self.eat('}')),
            'x' => self.number(16, 2, 2),
            'u' => self.utf16(),
            _ => (!letter.is_ascii_alphanumeric()).then_some(letter.into()),
        };
        code.filter(|code| *code <= u32::from(char::MAX)).map(Escape::CodePoint).ok_or(BAD_ESCAPE)
    }

    /// Reads the digits of `\uXXXX`, and a second such escape if the two are a surrogate pair.
    fn utf16(&mut self) -> Option<u32> {
        let (first, after_first) = (self.number(16, 4, 4)?, self.rest);
        if let 0xd800..0xdc00 = first
            && self.eat_raw(r"\u")
            && let Some(second @ 0xdc00..0xe000) = self.number(16, 4, 4)
        {
            return Some(0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00));
        }
        self.rest = after_first;
        Some(first)
    }

    fn property(&mut self) -> Parsed<ClassUnicode> {
        let parts =
            if self.eat('{') { self.rest.split_once('}') } else { self.rest.split_at_checked(1) };
        let (name, rest) = parts.ok_or(BAD_ESCAPE)?;
        self.rest = rest;
        classes::property(name, self.flags)
    }

    /// Reads a class after its `[`.
    fn class(&mut self) -> Parsed<ClassUnicode> {
        let is_negated = self.eat_raw("^");
        let set = self.members()?;
        self.next();
        Ok(negated_if(is_negated, set))
    }

    /// Reads up to the `]` that closes a class. One in the first position is a member.
    fn members(&mut self) -> Parsed<ClassUnicode> {
        let (mut set, mut is_first) = (ClassUnicode::empty(), true);
        while self.peek() != Some(']') || is_first {
            if self.eat('[') {
                set.union(&self.nested(Self::class)?);
            } else if self.eat_raw("&&") {
                if is_first || matches!(self.peek(), Some(']' | '&')) {
                    return Err(Unsupported("&& without two operands"));
                }
                set.intersect(&self.right_operand()?);
            } else {
                set.union(&self.member()?);
            }
            is_first = false;
        }
        Ok(set)
    }

    fn right_operand(&mut self) -> Parsed<ClassUnicode> {
        let mut set = ClassUnicode::empty();
        while self.eat('[') {
            set.union(&self.nested(Self::class)?);
        }
        match self.peek() {
            Some(']') => {}
            Some('&') if self.rest.starts_with("&&") => {}
            Some('&') => return Err(Unsupported("an unescaped & after an intersection")),
            _ => set.union(&self.nested(Self::members)?),
        }
        Ok(set)
    }

    /// Reads a character, a range or a predefined class. A `-` after the last is a member.
    fn member(&mut self) -> Parsed<ClassUnicode> {
        let first = match self.range_end(self.rest.starts_with(r"\v-"))? {
            Escape::CodePoint(code) => code,
            Escape::Class(set) => return Ok(set),
        };
        if self.peek() != Some('-') || self.rest[1..].starts_with(['[', ']']) {
            return Ok(classes::single(first, self.flags));
        }
        self.next();
        match self.range_end(true)? {
            Escape::CodePoint(last) if first <= last => Ok(classes::range(first, last, self.flags)),
            _ => Err(Invalid("invalid character range")),
        }
    }

    fn range_end(&mut self, is_in_range: bool) -> Parsed<Escape> {
        match self.next().ok_or(UNCLOSED_CLASS)? {
            '\\' => match self.next_raw().ok_or(UNCLOSED_CLASS)? {
                'v' if is_in_range => Ok(Escape::CodePoint(0x0b)),
                letter => self.escape(letter),
            },
            literal => Ok(Escape::CodePoint(literal.into())),
        }
    }

    fn nested<T>(&mut self, parse: fn(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.depth == MAX_NESTING {
            return Err(TooDeep);
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    fn require_backtracking(&self, feature: &'static str) -> Parsed<()> {
        if self.engine == Engine::Backtracking { Ok(()) } else { Err(Unsupported(feature)) }
    }

    fn line_breaks(&self) -> &'static str {
        if self.flags.has('d') { "\n" } else { LINE_BREAKS }
    }

    fn emit(&mut self, text: &str) {
        self.out.text.push_str(text);
    }

    /// Reads a number, saturated at `u32::MAX`.
    fn number(&mut self, radix: u32, min_digits: usize, max_digits: usize) -> Option<u32> {
        let digits = std::iter::from_fn(|| self.next_if(|c| c.is_digit(radix))?.to_digit(radix));
        let (count, value) = digits.take(max_digits).fold((0, 0_u32), |(count, value), digit| {
            (count + 1, value.saturating_mul(radix).saturating_add(digit))
        });
        (count >= min_digits).then_some(value)
    }

    /// With the flag `x`, skips white space and comments first. The `_raw` methods do not.
    fn peek(&mut self) -> Option<char> {
        while self.flags.has('x') {
            self.rest = self.rest.trim_start_matches(|c| matches!(c, ' ' | '\t'..='\r'));
            let Some(comment) = self.rest.strip_prefix('#') else { break };
            let line_breaks = self.line_breaks();
            self.rest = comment.trim_start_matches(|c| !line_breaks.contains(c));
        }
        self.rest.chars().next()
    }

    fn next(&mut self) -> Option<char> {
        self.next_if(|_| true)
    }

    fn next_if(&mut self, accepts: impl Fn(char) -> bool) -> Option<char> {
        self.peek().filter(|c| accepts(*c)).and_then(|_| self.next_raw())
    }

    fn eat(&mut self, expected: char) -> bool {
        self.next_if(|c| c == expected).is_some()
    }

    fn next_raw(&mut self) -> Option<char> {
        self.rest.chars().next().inspect(|c| self.rest = &self.rest[c.len_utf8()..])
    }

    fn eat_raw(&mut self, expected: &str) -> bool {
        self.rest.strip_prefix(expected).inspect(|rest| self.rest = rest).is_some()
    }
}
