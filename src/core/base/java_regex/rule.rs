//! The pattern of a rule that maps an authenticated name to a principal.
//!
//! Only operators write these, and the result must be Kafka's, so they may backtrack within limits.

use std::ops::Range;

use regex::{Error, Regex};

use super::{
    MAX_COMPILED_SETTING_BYTES, Reading, Replacement, anchored, build,
    classes::LINE_BREAKS,
    difference_from_kafka, next_start, read_setting,
    translate::{Engine, translate},
};

const MAX_BACKTRACKS: usize = 1_000_000;
const MAX_BACKTRACKED_TEXT_BYTES: usize = 4 << 10;

/// A match exceeded a limit. The caller must reject the name, not try the next rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TooComplex;

#[derive(Debug, Clone)]
pub(crate) struct RulePattern {
    source: String,
    names: Vec<Option<String>>,
    matcher: Matcher,
    /// Replaces a linear matcher for the texts in which its `^` and `$` are not exact.
    for_line_breaks: Option<Matcher>,
}

#[derive(Debug, Clone)]
enum Matcher {
    Linear { anywhere: Regex, whole: Regex },
    Backtracking { anywhere: Box<fancy_regex::Regex>, whole: Box<fancy_regex::Regex> },
}

/// The span of each group, starting with the whole match.
type Groups = Vec<Option<Range<usize>>>;

impl RulePattern {
    pub(crate) fn new(pattern: &str) -> Result<Self, Error> {
        let source = pattern.to_owned();
        let Reading::Java(exact) = read_setting(pattern, Engine::Backtracking)? else {
            let regex = build(pattern, MAX_COMPILED_SETTING_BYTES)?;
            let names = regex.capture_names().map(|name| name.map(str::to_owned)).collect();
            let matcher = Matcher::linear(pattern)?;
            return Ok(Self { source, names, matcher, for_line_breaks: None });
        };
        let (matcher, for_line_breaks) = match translate(pattern, Engine::Linear) {
            Ok(linear) if linear.text == exact.text => (Matcher::linear(&linear.text)?, None),
            Ok(linear) => {
                (Matcher::linear(&linear.text)?, Some(Matcher::backtracking(&exact.text)?))
            }
            Err(_) => (Matcher::backtracking(&exact.text)?, None),
        };
        Ok(Self { source, names: exact.names, matcher, for_line_breaks })
    }

    /// The name of each group, starting with group 0.
    pub(crate) fn names(&self) -> impl ExactSizeIterator<Item = Option<&str>> {
        self.names.iter().map(Option::as_deref)
    }

    /// Reports a meaning that differs from that in Kafka.
    pub(crate) fn warning(&self, key: &str) -> Option<String> {
        difference_from_kafka(key, &self.source, Engine::Backtracking)
    }

    /// Whether the pattern matches all of `text`.
    pub(crate) fn matches(&self, text: &str) -> Result<bool, TooComplex> {
        match self.matcher_for(text)? {
            Matcher::Linear { whole, .. } => Ok(whole.is_match(text)),
            Matcher::Backtracking { whole, .. } => whole.is_match(text).map_err(|_| TooComplex),
        }
    }

    /// Replaces the first `limit` matches.
    pub(crate) fn replace(
        &self,
        text: &str,
        replacement: &Replacement,
        limit: usize,
    ) -> Result<String, TooComplex> {
        let matcher = self.matcher_for(text)?;
        let (mut out, mut copied, mut start) = (String::new(), 0, 0);
        for _ in 0..limit {
            let groups = matcher.find(text, start)?;
            let Some(Some(found)) = groups.first() else { break };
            out.push_str(&text[copied..found.start]);
            out.extend(replacement.expand(|group| text.get(groups.get(group)?.clone()?)));
            copied = found.end;
            let Some(next) = next_start(text, found) else { break };
            start = next;
        }
        Ok(out + &text[copied..])
    }

    fn matcher_for(&self, text: &str) -> Result<&Matcher, TooComplex> {
        let is_one_line = !text.is_empty() && !text.contains(|c| LINE_BREAKS.contains(c));
        match self.for_line_breaks.as_ref().filter(|_| !is_one_line).unwrap_or(&self.matcher) {
            Matcher::Backtracking { .. } if text.len() > MAX_BACKTRACKED_TEXT_BYTES => {
                Err(TooComplex)
            }
            matcher => Ok(matcher),
        }
    }
}

impl Matcher {
    fn linear(text: &str) -> Result<Self, Error> {
        let compile = |text: &str| build(text, MAX_COMPILED_SETTING_BYTES);
        Ok(Self::Linear { anywhere: compile(text)?, whole: compile(&anchored(text))? })
    }

    fn backtracking(text: &str) -> Result<Self, Error> {
        let compile = |text: &str| {
            let regex = fancy_regex::RegexBuilder::new(text)
                .backtrack_limit(MAX_BACKTRACKS)
                .delegate_size_limit(MAX_COMPILED_SETTING_BYTES)
                .build();
            regex.map(Box::new).map_err(|error| match error {
                // The position would be one in the translation.
                fancy_regex::Error::ParseError(_, cause) => Error::Syntax(cause.to_string()),
                error => Error::Syntax(error.to_string()),
            })
        };
        Ok(Self::Backtracking { anywhere: compile(text)?, whole: compile(&anchored(text))? })
    }

    /// The first match from `start` on. The list is empty if there is none.
    fn find(&self, text: &str, start: usize) -> Result<Groups, TooComplex> {
        Ok(match self {
            Self::Linear { anywhere, .. } => {
                let found = anywhere.captures_at(text, start);
                found.iter().flat_map(|it| it.iter()).map(|group| Some(group?.range())).collect()
            }
            Self::Backtracking { anywhere, .. } => {
                let found = anywhere.captures_from_pos(text, start).map_err(|_| TooComplex)?;
                found.iter().flat_map(|it| it.iter()).map(|group| Some(group?.range())).collect()
            }
        })
    }
}
