//! Java's regular expressions and replacement strings, for topic names and SQL functions.
//!
//! `base::Pattern` has no capture groups and follows RE2, so this module translates to the `regex`
//! crate itself. It rewrites or rejects the syntax that the crate would read differently.

use regex::bytes::{Regex, RegexBuilder};

const MAX_PATTERN_BYTES: usize = 8 << 10;
const MAX_COMPILED_BYTES: usize = 512 << 10;

pub(super) struct JavaRegex {
    anywhere: Regex,
    whole: Regex,
}

/// A parsed argument of Java's `Matcher.replaceFirst`.
pub(super) struct Replacement(Vec<Piece>);

enum Piece {
    Literal(char),
    Group(usize),
}

impl JavaRegex {
    pub(super) fn new(pattern: &str) -> Result<Self, String> {
        if pattern.len() > MAX_PATTERN_BYTES || !pattern.is_ascii() {
            return Err(format!("The expression must be at most {MAX_PATTERN_BYTES} ASCII bytes"));
        }
        let compile = |pattern: &str| {
            let regex =
                RegexBuilder::new(pattern).unicode(false).size_limit(MAX_COMPILED_BYTES).build();
            regex.map_err(|error| {
                // The other lines quote the translated expression.
                let error = error.to_string();
                let reason = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
                format!("Invalid regex: {reason}")
            })
        };
        let pattern = translate(pattern, Alphabet::Ascii)?;
        // The first compilation shows that the parentheses balance, so the anchors enclose all.
        Ok(Self { anywhere: compile(&pattern)?, whole: compile(&format!(r"\A(?:{pattern})\z"))? })
    }

    pub(super) fn check(pattern: &str) -> Result<(), String> {
        Self::new(pattern).map(drop)
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        self.whole.is_match(text.as_bytes())
    }

    /// Parses `$1`, `${name}` and backslash escapes.
    pub(super) fn replacement(&self, text: &str) -> Result<Replacement, &'static str> {
        let (mut pieces, mut input) = (Vec::new(), text.chars());
        while let Some(next) = input.next() {
            pieces.push(match next {
                '\\' => Piece::Literal(input.next().ok_or("it ends with a backslash")?),
                '$' => {
                    let group = self.group(input.as_str());
                    let (group, rest) = group.ok_or("a $ does not name a group of the regex")?;
                    input = rest.chars();
                    Piece::Group(group)
                }
                _ => Piece::Literal(next),
            });
        }
        Ok(Replacement(pieces))
    }

    /// Parses the reference after a `$`. A number takes as many digits as still name a group.
    fn group<'a>(&self, text: &'a str) -> Option<(usize, &'a str)> {
        if let Some(named) = text.strip_prefix('{') {
            let (name, rest) = named.split_once('}')?;
            return Some((self.anywhere.capture_names().position(|it| it == Some(name))?, rest));
        }
        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        let numbers = (1..=digits).map_while(|end| Some((text[..end].parse().ok()?, &text[end..])));
        numbers.take_while(|(group, _)| *group < self.anywhere.captures_len()).last()
    }

    pub(super) fn replace_first(&self, text: &str, replacement: &Replacement) -> String {
        let replaced = self.anywhere.replace(text.as_bytes(), |groups: &regex::bytes::Captures| {
            let mut out = Vec::new();
            for piece in &replacement.0 {
                match *piece {
                    Piece::Literal(c) => out.extend(c.encode_utf8(&mut [0; 4]).bytes()),
                    Piece::Group(at) => {
                        out.extend(groups.get(at).map_or(&[][..], |it| it.as_bytes()));
                    }
                }
            }
            out
        });
        String::from_utf8_lossy(&replaced).into_owned()
    }
}

/// The text that an expression is matched against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alphabet {
    /// For an expression that is compiled with Unicode off.
    Ascii,
    Unicode,
}

/// Translates Java's syntax to that of the `regex` crate. The error names the unsupported syntax.
pub fn translate(pattern: &str, alphabet: Alphabet) -> Result<String, String> {
    let unsupported = |what: &str| Err(format!("Invalid regex: {what} is not supported"));
    let (mut out, mut input) = (String::new(), pattern.chars());
    let (mut class_depth, mut after_repeat) = (0_usize, false);
    while let Some(next) = input.next() {
        let rest = input.as_str();
        let follows_repeat = std::mem::take(&mut after_repeat);
        match next {
            '\\' => input = escape(rest, alphabet, &mut out)?.chars(),
            '[' => {
                class_depth += 1;
                let (open, rest) = rest.strip_prefix('^').map_or(("[", rest), |rest| ("[^", rest));
                let (first, rest) = rest.strip_prefix(']').map_or(("", rest), |rest| (r"\]", rest));
                out.extend([open, first]);
                input = rest.chars();
            }
            ']' if class_depth > 0 => {
                class_depth -= 1;
                out.push(']');
            }
            // The crate has `[[:alpha:]]`, and the set operators `~~` and `--`.
            ':' | '~' if class_depth > 0 => literal(next, &mut out),
            '-' if class_depth > 0 && rest.starts_with('-') => return unsupported("-- in a class"),
            _ if class_depth > 0 => out.push(next),
            '+' if follows_repeat => return unsupported("a possessive quantifier"),
            '(' if rest.starts_with('?') => {
                let mut flags = rest[1..].chars().take_while(|c| c.is_alphabetic() || *c == '-');
                if flags.any(|flag| !"ims-".contains(flag)) {
                    return unsupported("a flag other than i, m and s");
                }
                out.push(next);
            }
            _ => {
                after_repeat = matches!(next, '*' | '+' | '?' | '}');
                out.push(next);
            }
        }
    }
    Ok(out)
}

/// Translates what follows a backslash, and returns the remaining text.
fn escape<'a>(text: &'a str, alphabet: Alphabet, out: &mut String) -> Result<&'a str, String> {
    let first = text.chars().next().ok_or("Invalid regex: trailing backslash")?;
    let (letter, rest) = text.split_at(first.len_utf8());
    let is_unicode = alphabet == Alphabet::Unicode;
    let unsupported = || format!("Invalid regex: this use of \\{letter} is not supported");
    match letter {
        "Q" => {
            let (quoted, rest) = rest.split_once(r"\E").unwrap_or((rest, ""));
            quoted.chars().for_each(|c| literal(c, out));
            return Ok(rest);
        }
        "p" | "P" => {
            let braced = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
            let (name, rest) = braced.ok_or_else(unsupported)?;
            let class = match name {
                // A general category, such as `Lu`.
                _ if is_unicode && name.len() <= 2 => {
                    out.extend(["\\", letter, "{", name, "}"]);
                    return Ok(rest);
                }
                "L" => "Alpha",
                "Ll" => "Lower",
                "Lu" => "Upper",
                "N" | "Nd" => "Digit",
                "Alnum" | "Alpha" | "ASCII" | "Blank" | "Cntrl" | "Digit" | "Graph" | "Lower"
                | "Print" | "Punct" | "Space" | "Upper" | "XDigit" => name,
                _ => return Err(unsupported()),
            };
            let negation = if letter == "P" { "^" } else { "" };
            out.push_str(&format!("[[:{negation}{}:]]", class.to_ascii_lowercase()));
            return Ok(rest);
        }
        "Z" => out.push_str(r"\z"),
        // Java's predefined classes contain only ASCII characters.
        "d" | "D" | "s" | "S" | "w" | "W" if is_unicode => {
            let negation = if first.is_ascii_uppercase() { "^" } else { "" };
            let class = match first.to_ascii_lowercase() {
                'd' => "digit",
                's' => "space",
                _ => "word",
            };
            out.extend(["[[:", negation, class, ":]]"]);
        }
        "u" if is_unicode => out.push_str(r"\u"),
        _ if "AzbBdDsSwWtnrfax".contains(letter) => out.extend(["\\", letter]),
        _ if letter.starts_with(char::is_alphanumeric) => return Err(unsupported()),
        _ => letter.chars().for_each(|c| literal(c, out)),
    }
    Ok(rest)
}

fn literal(character: char, out: &mut String) {
    if character.is_ascii() {
        out.push_str(&format!(r"\x{:02X}", u32::from(character)));
    } else {
        out.push(character);
    }
}
