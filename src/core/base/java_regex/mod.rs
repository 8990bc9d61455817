//! Regular expressions with the syntax and meaning of Java 17's `java.util.regex`.
//!
//! Kafka uses them everywhere except in subscriptions and in filters for transactional IDs, which
//! are RE2 (see `Pattern`). A pattern is translated for the `regex` crate and matches in linear
//! time. Only the rules for principals may backtrack. A pattern that Java rejects is read in
//! the crate's own syntax.

mod classes;
mod replacement;
mod rule;
#[cfg(test)]
pub(crate) mod tests;
mod translate;

use regex::{Captures, Error, Regex, RegexBuilder};

pub use self::replacement::Replacement;
pub(crate) use self::rule::{RulePattern, TooComplex};
use self::translate::{Engine, SyntaxError};

/// The limit for a pattern in a query, a transform or a client metrics subscription.
const MAX_PATTERN_BYTES: usize = 8 << 10;
/// The limit for a pattern in another setting, which may list many names.
const MAX_SETTING_BYTES: usize = 256 << 10;
const MAX_COMPILED_SETTING_BYTES: usize = 10 << 20;

/// Compiles a pattern of at most 8 KiB that searches a text.
///
/// # Errors
/// If the pattern is invalid, too large, or needs backtracking.
pub fn compile(pattern: &str, max_compiled_bytes: usize) -> Result<Regex, Error> {
    check_length(pattern, MAX_PATTERN_BYTES)?;
    match translate::translate(pattern, Engine::Linear) {
        Ok(translation) => build(&translation.text, max_compiled_bytes),
        Err(SyntaxError::Invalid(_)) if is_rust(pattern) => build(pattern, max_compiled_bytes),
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

/// Warns if a pattern for [`whole`] can match differently than in Kafka.
pub fn log_warning(key: &str, pattern: &str) {
    if let Some(warning) = warning(key, pattern) {
        tracing::warn!("{warning}");
    }
}

/// The text that [`log_warning`] logs.
pub(crate) fn warning(key: &str, pattern: &str) -> Option<String> {
    difference_from_kafka(key, pattern, Engine::Linear)
}

fn difference_from_kafka(key: &str, pattern: &str, engine: Engine) -> Option<String> {
    let difference = match read_setting(pattern, engine).ok()? {
        // Kafka rejects the pattern, so it has no other meaning there.
        Reading::Rust(SyntaxError::Invalid(_)) => return None,
        Reading::Rust(cause) => {
            &format!("is read in Rust's syntax and can match differently in Kafka, because {cause}")
        }
        Reading::Java(java) if java.has_empty_loop && engine == Engine::Backtracking => {
            "repeats a part that can match nothing, so it can give another name than in Kafka"
        }
        Reading::Java(_) => return None,
    };
    Some(format!("{key}: the pattern '{pattern}' {difference}; check the names that it matches"))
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
