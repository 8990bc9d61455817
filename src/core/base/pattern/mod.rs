//! Regular expressions in RE2 syntax, which consumers use to subscribe to topics (KIP-848).
//!
//! Kafka parses them with RE2/J. The `regex` crate reads some of the same text differently
//! (`\Q..\E`, a literal `{`, `[a&&b]`, `(?x)`), so no user text reaches it: `translate` parses the
//! pattern by RE2's rules and emits an equivalent expression. Topic names are ASCII, so every
//! class is reduced to its ASCII members, which keeps the automaton small.

mod ascii;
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{PatternError::*, *};

    #[test]
    fn matches_whole_names_by_the_rules_of_re2() {
        let cases = [
            ("orders.*", "orders-eu", "my-orders"),
            ("a|b", "b", "ab"),
            ("", "", "a"),
            (r"\Qa.b\E-\d+", "a.b-12", "axb-12"),
            (r"\Qa.b", "a.b", "axb"),
            (r"\Qab\E+", "abb", "abab"),
            (r"\Q)|(.*", ")|(.*", "a"),
            ("a{,2}", "a{,2}", "aa"),
            ("a{01}", "a{01}", "a"),
            ("a{2,3}?", "aaa", "aaaa"),
            ("[a&&b]", "&", "c"),
            ("[]a-]+", "]-a", "b"),
            ("[[a]]", "a]", "a"),
            (r"[\w-.]+", "a-b.c", "a b"),
            ("[[:^alpha:][:upper:]]+", "A1", "a"),
            ("(?i)a(?-i:b)c", "AbC", "ABC"),
            ("((?i)a)b", "Ab", "AB"),
            ("(?i)[^k]", "a", "K"),
            (r"(?i)\x{212a}", "k", "a"),
            (r"\pL\p{Lu}\PL\p{^Greek}", "aB1x", "ab1x"),
            (r"\101\x42\_\<", "AB_<", "AB_"),
            (r"(?P<x>a)(?<y>b)\b", "ab", "a"),
            ("(?m)^a$", "a", "a\nb"),
            ("a+(?i)?", "", "b"),
            ("é|a", "a", "e"),
            ("[a-z._-]{1,1000}", "a.b", ""),
        ];
        for (pattern, matching, other) in cases {
            let compiled =
                Pattern::new(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
            assert!(compiled.matches(matching), "{pattern} must match {matching}");
            assert!(!compiled.matches(other), "{pattern} must not match {other}");
        }
    }

    #[test]
    fn rejects_what_re2_rejects() {
        let cases = [
            ("(a", MissingParenthesis),
            ("a)|(.*", UnexpectedParenthesis),
            ("[", MissingBracket),
            ("[]", MissingBracket),
            ("[b-a]", InvalidRange),
            ("[[:nope:]]", InvalidRange),
            (r"\p{Alpha}", InvalidRange),
            (r"(a)\1", InvalidEscape),
            (r"\u0041", InvalidEscape),
            (r"\x{110000}", InvalidEscape),
            (r"a\Z", InvalidEscape),
            ("a\\", TrailingBackslash),
            ("(?=a)", UnsupportedSyntax),
            ("(?!a)", UnsupportedSyntax),
            ("(?x)a #", UnsupportedSyntax),
            ("(?i-)", UnsupportedSyntax),
            ("(?<!a)b", InvalidGroupName),
            ("(?<x>a)(?<x>b)", DuplicateGroupName),
            ("*", MissingRepeatArgument),
            ("a|+", MissingRepeatArgument),
            ("a*+", NestedRepeat),
            ("a{2}{3}", NestedRepeat),
            ("a{1001}", InvalidRepeatCount),
            ("a{2,1}", InvalidRepeatCount),
            ("a{99999999999}", InvalidRepeatCount),
        ];
        for (pattern, error) in cases {
            assert_eq!(Pattern::new(pattern).err(), Some(error), "{pattern}");
        }
    }

    #[test]
    fn enforces_its_limits() {
        let nested = |depth| format!("{}a{}", "(b|c".repeat(depth), ")*".repeat(depth));
        assert!(Pattern::new(&nested(MAX_NESTING)).is_ok());
        assert_eq!(Pattern::new(&nested(MAX_NESTING + 1)).err(), Some(TooDeep));
        assert!(Pattern::new(&"a".repeat(MAX_PATTERN_BYTES)).is_ok());
        assert_eq!(Pattern::new(&"a".repeat(MAX_PATTERN_BYTES + 1)).err(), Some(TooLong));
        assert_eq!(Pattern::new("((a{1000}){1000}){1000}").err(), Some(TooLarge));
        // A backtracking matcher would not finish these.
        assert!(!Pattern::new("(a*)*b").unwrap().matches(&"a".repeat(249)));
        assert!(Pattern::new(r"((((\b){1000}){1000}){1000}){1000}a").unwrap().matches("a"));
    }

    proptest! {
        #[test]
        fn the_translation_is_always_well_formed(pattern in r"[ab()|*+?{}\[\]^$.\\:,1QEipé-]{0,12}") {
            if let Ok(translated) = translate::translate(&pattern) {
                let built = RegexBuilder::new(&translated).unicode(false).build();
                prop_assert!(!matches!(built, Err(regex::Error::Syntax(_))), "{translated}");
            }
        }

        #[test]
        fn quoted_text_matches_only_itself(text in "[ -DF-~]{0,12}") {
            let pattern = Pattern::new(&format!(r"\Q{text}\E")).unwrap();
            let longer = format!("{text}a");
            prop_assert!(pattern.matches(&text) && !pattern.matches(&longer));
        }
    }
}
