//! The regular expressions of configs, in Java's syntax.

pub use ottla_core::base::java_regex::Replacement;
use ottla_core::base::java_regex::compile;
use regex::{Regex, RegexBuilder};

const MAX_COMPILED_BYTES: usize = 10 << 20;

pub struct JavaRegex {
    anywhere: Regex,
    whole: Regex,
}

impl JavaRegex {
    pub fn new(pattern: &str) -> Result<Self, String> {
        let anywhere = compile(pattern, MAX_COMPILED_BYTES).map_err(invalid)?;
        // Built from the same translation, so that both read the pattern alike.
        let mut whole = RegexBuilder::new(&format!(r"\A(?:{anywhere})\z"));
        Ok(Self { whole: whole.size_limit(MAX_COMPILED_BYTES).build().map_err(invalid)?, anywhere })
    }

    pub fn check(pattern: &str) -> Result<(), String> {
        Self::new(pattern).map(drop)
    }

    pub fn matches(&self, text: &str) -> bool {
        self.whole.is_match(text)
    }

    pub fn replacement(&self, text: &str) -> Result<Replacement, &'static str> {
        Replacement::parse(text, self.anywhere.capture_names())
    }

    /// The replaced text, if the expression matches all of it.
    pub fn rewrite(&self, text: &str, replacement: &Replacement) -> Option<String> {
        self.matches(text).then(|| self.replace_first(text, replacement))
    }

    fn replace_first(&self, text: &str, replacement: &Replacement) -> String {
        let expand = |groups: &regex::Captures<'_>| -> String {
            replacement.expand(|group| Some(groups.get(group)?.as_str())).collect()
        };
        self.anywhere.replace(text, expand).into_owned()
    }
}

fn invalid(error: regex::Error) -> String {
    format!("Invalid regex: {error}")
}
