//! Regular expressions with the syntax and meaning of Java 17's `java.util.regex`.
//!
//! Kafka uses them everywhere except in subscriptions and in filters for transactional IDs, which
//! are RE2 (see `Pattern`). A pattern is translated for the `regex` crate and matches in linear
//! time. Only the rules for principals may backtrack. A pattern that Java rejects is read as in
//! Ottla 0.2.0, which used the crate's own syntax.

mod changes;
mod classes;
mod released;
mod replacement;
mod rule;
#[cfg(test)]
pub(crate) mod tests;
mod translate;

use regex::{Captures, Error, Regex, RegexBuilder};

pub(super) use self::changes::is_equivalent;
use self::translate::{Engine, SyntaxError};
pub(crate) use self::{
    changes::warning,
    rule::{RulePattern, TooComplex},
};
pub use self::{
    changes::{Names, find_all_warning, log_warning, search_warning},
    replacement::Replacement,
};

/// The limit for a pattern in a query, a transform or a client metrics subscription.
const MAX_PATTERN_BYTES: usize = 8 << 10;
/// The limit for a pattern in another setting, which may list many names.
const MAX_SETTING_BYTES: usize = 256 << 10;
const MAX_COMPILED_SETTING_BYTES: usize = 10 << 20;

/// Compiles a pattern of at most 8 KiB that searches a text. Report its [`search_warning`] when it
/// takes effect.
///
/// # Errors
/// If the pattern is invalid, too large, or needs backtracking.
pub fn compile(pattern: &str, max_compiled_bytes: usize) -> Result<Regex, Error> {
    check_length(pattern, MAX_PATTERN_BYTES)?;
    match translate::translate(pattern, Engine::Linear) {
        Ok(translation) => build(&translation.text, max_compiled_bytes),
        Err(error @ SyntaxError::Invalid(_)) => {
            let own = || is_rust(pattern).then(|| pattern.to_owned());
            build(&released::translate(pattern).or_else(own).ok_or(error)?, max_compiled_bytes)
        }
        Err(error) => Err(error.into()),
    }
}

/// Compiles a setting's pattern that must match a whole name, as Java's `Matcher.matches` does.
/// Call [`log_warning`] when the setting takes effect.
///
/// # Errors
/// If the pattern is invalid, too large, or needs backtracking.
pub fn whole(pattern: &str) -> Result<Regex, Error> {
    build(&whole_text(pattern)?, MAX_COMPILED_SETTING_BYTES)
}

/// Like [`whole`], and also returns an upper estimate of the compiled pattern's memory in bytes.
///
/// # Errors
/// As [`whole`].
pub fn whole_with_size(pattern: &str) -> Result<(Regex, usize), Error> {
    // The crate reports only whether a pattern exceeds a limit, so this tries growing limits.
    let (text, mut limit) = (whole_text(pattern)?, MAX_COMPILED_SETTING_BYTES >> 10);
    loop {
        match build(&text, limit) {
            Err(Error::CompiledTooBig(_)) if limit < MAX_COMPILED_SETTING_BYTES => limit *= 4,
            // The limit applies to the forward and the reverse automaton separately.
            built => return built.map(|regex| (regex, text.len() + 2 * limit)),
        }
    }
}

fn whole_text(pattern: &str) -> Result<String, Error> {
    Ok(match read_setting(pattern, Engine::Linear)? {
        Reading::Java(translation) => anchored(&translation.text),
        Reading::Rust(_) => anchored(pattern),
    })
}

/// The matches of Java's `Matcher.find`, which allows an empty match directly after another match.
pub fn find_all<'t>(regex: &Regex, text: &'t str) -> impl Iterator<Item = Captures<'t>> {
    let mut start = Some(0);
    std::iter::from_fn(move || {
        let groups = regex.captures_at(text, start?)?;
        start = next_start(text, &groups.get_match().range());
        Some(groups)
    })
}

/// The offset at which the search continues after a match.
fn next_start(text: &str, found: &std::ops::Range<usize>) -> Option<usize> {
    let step = if found.is_empty() { text[found.end..].chars().next()?.len_utf8() } else { 0 };
    Some(found.end + step)
}

/// The translation of a pattern, if Java accepts it and it needs no backtracking.
pub(super) fn strict_translation(pattern: &str) -> Result<String, Error> {
    check_length(pattern, MAX_PATTERN_BYTES)?;
    let translation = translate::translate(pattern, Engine::Linear)?;
    if translation.has_rust_name { Err(translate::BAD_NAME.into()) } else { Ok(translation.text) }
}

/// The syntax in which a setting's pattern is read.
enum Reading {
    Java(translate::Translation),
    /// With the reason why it cannot be read as Java.
    Rust(SyntaxError),
}

fn read_setting(pattern: &str, engine: Engine) -> Result<Reading, Error> {
    check_length(pattern, MAX_SETTING_BYTES)?;
    match translate::translate(pattern, engine) {
        Ok(it) if it.has_rust_name && is_rust(pattern) => Ok(Reading::Rust(translate::BAD_NAME)),
        Ok(translation) => Ok(Reading::Java(translation)),
        Err(SyntaxError::TooLarge) => Err(SyntaxError::TooLarge.into()),
        Err(error) if is_rust(pattern) => Ok(Reading::Rust(error)),
        Err(error) => Err(error.into()),
    }
}

fn is_rust(pattern: &str) -> bool {
    regex_syntax::parse(pattern).is_ok()
}

/// `text` must be valid by itself, so that no parenthesis escapes the anchors.
fn anchored(text: &str) -> String {
    format!(r"\A(?:{text})\z")
}

fn build(text: &str, max_compiled_bytes: usize) -> Result<Regex, Error> {
    RegexBuilder::new(text).size_limit(max_compiled_bytes).build().map_err(|error| match error {
        // The other lines quote the translation.
        Error::Syntax(lines) => {
            let cause = lines.lines().last().unwrap_or_default();
            Error::Syntax(cause.trim_start_matches("error: ").to_owned())
        }
        error => error,
    })
}

fn check_length(pattern: &str, max_bytes: usize) -> Result<(), Error> {
    if pattern.len() > max_bytes {
        return Err(Error::Syntax(format!("the regex is longer than {max_bytes} bytes")));
    }
    Ok(())
}
