//! Regular expressions in RE2 syntax, which consumers use to subscribe to topics (KIP-848).
//!
//! Kafka parses them with RE2/J. The `regex` crate reads some of the same text differently
//! (`\Q..\E`, a literal `{`, `[a&&b]`, `(?x)`), so no user text reaches it: `translate` parses the
//! pattern by RE2's rules and emits an equivalent expression. Topic names are ASCII, so every
//! class is reduced to its ASCII members, which keeps the automaton small.

mod ascii;
#[cfg(test)]
mod tests;
mod translate;

use regex::bytes::{Regex, RegexBuilder};

use super::java_regex;

// Differs from Kafka, which has none of the next three limits.
const MAX_PATTERN_BYTES: usize = 8 << 10;
const MAX_NESTING: usize = 50;
const MAX_COMPILED_BYTES: usize = 512 << 10;
/// RE2's limit for the counts in `x{n,m}`.
const MAX_REPEAT: u32 = 1000;

/// A compiled expression that matches whole names in time linear in their length.
#[derive(Debug, Clone)]
pub struct Pattern {
    regex: Regex,
    /// Whether a character outside ASCII is matched as `?`, so that an RE2 `.` matches it.
    masks_unicode: bool,
}

/// Why a pattern was rejected. Syntax errors use RE2/J's descriptions, which Kafka returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("missing closing )")]
    MissingParenthesis,
    #[error("unexpected )")]
    UnexpectedParenthesis,
    #[error("missing closing ]")]
    MissingBracket,
    #[error("invalid character class range")]
    InvalidRange,
    /// Includes backreferences.
    #[error("invalid escape sequence")]
    InvalidEscape,
    #[error("trailing backslash at end of expression")]
    TrailingBackslash,
    #[error("invalid named capture")]
    InvalidGroupName,
    #[error("duplicate capture group name")]
    DuplicateGroupName,
    /// Includes look-around and unknown flags.
    #[error("invalid or unsupported Perl syntax")]
    UnsupportedSyntax,
    #[error("missing argument to repetition operator")]
    MissingRepeatArgument,
    #[error("invalid nested repetition operator")]
    NestedRepeat,
    #[error("invalid repeat count")]
    InvalidRepeatCount,
    #[error("the expression is longer than {MAX_PATTERN_BYTES} bytes; shorten it")]
    TooLong,
    #[error("groups are nested more than {MAX_NESTING} deep; simplify the expression")]
    TooDeep,
    #[error("the expression compiles to more than {MAX_COMPILED_BYTES} bytes; repeat less")]
    TooLarge,
}

impl Pattern {
    /// Compiles `pattern`.
    ///
    /// # Errors
    /// If it is not valid RE2, is longer than 8 KiB, nests more than 50 groups or compiles to more
    /// than 512 KiB.
    pub fn new(pattern: &str) -> Result<Self, PatternError> {
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(PatternError::TooLong);
        }
        // The translation has balanced parentheses and no flags, so it cannot escape the anchors.
        let anchored = format!(r"\A(?:{})\z", translate::translate(pattern)?);
        let regex =
            RegexBuilder::new(&anchored).unicode(false).size_limit(MAX_COMPILED_BYTES).build();
        match regex {
            Ok(regex) => Ok(Self { regex, masks_unicode: false }),
            Err(regex::Error::CompiledTooBig(_)) => Err(PatternError::TooLarge),
            // The translation is well formed, which leaves only the crate's own nesting limit.
            Err(_) => Err(PatternError::TooDeep),
        }
    }

    /// Compiles a pattern in Java's syntax, or else in RE2's.
    pub(crate) fn java_or_re2(pattern: &str) -> Result<Self, regex::Error> {
        let java = java_regex::strict_translation(pattern).and_then(|text| {
            RegexBuilder::new(&format!(r"\A(?:{text})\z")).size_limit(MAX_COMPILED_BYTES).build()
        });
        match java {
            Ok(regex) => Ok(Self { regex, masks_unicode: false }),
            Err(error) => {
                Ok(Self { masks_unicode: true, ..Self::new(pattern).map_err(|_| error)? })
            }
        }
    }

    /// Whether the pattern matches all of `name`. One from [`Self::new`] matches only ASCII.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        if self.masks_unicode {
            return self.regex.is_match(name.replace(|c: char| !c.is_ascii(), "?").as_bytes());
        }
        self.regex.is_match(name.as_bytes())
    }
}
