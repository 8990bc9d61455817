//! The regular expressions of a schema: their compiled size, and the worst-case cost of a match.
//!
//! A schema uses the linear-time engine unless one of its patterns needs backtracking.

use std::collections::BTreeMap;

use jsonschema::{Draft, PatternCache, PatternOptions, ValidationOptions};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{index::Fault, value::excerpt};

const PATTERN_BYTES: usize = 8_192;
/// The text of all distinct patterns.
const TEXT_BYTES: usize = 256 << 10;
/// The escapes `\c`, `\0` and `\b` in a pattern. The crate parses it again for each of them.
const REPARSED_ESCAPES: usize = 64;
/// The automata of a schema: one for each pattern, and two more for each lookaround,
/// backreference, word boundary or case-insensitive class, which is slow to compile.
const AUTOMATA: usize = 1_000;
/// The compiled size of all automata, which share it equally.
const TOTAL_BYTES: usize = 64 << 20;
const AUTOMATON_BYTES: usize = 10 << 20;
/// The backtracking steps of one match.
const BACKTRACKS: u64 = 10_000;

/// What matching a text against some patterns may cost.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Cost {
    /// The automaton states that can be active at the same time.
    states: u64,
    /// The patterns that backtrack.
    backtracking: u64,
}

impl Cost {
    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            states: self.states.saturating_add(other.states),
            backtracking: self.backtracking + other.backtracking,
        }
    }

    /// The steps for a text of this length.
    pub(super) fn steps(self, bytes: usize) -> u64 {
        let bytes = bytes as u64 + 1;
        let backtracks = self.backtracking * BACKTRACKS / 4;
        (self.states.saturating_mul(bytes) / 8).saturating_add(backtracks * (1 + bytes / 64))
    }
}

pub(super) struct Pattern {
    pub(super) cost: Cost,
    matcher: jsonschema::Validator,
}

impl Pattern {
    /// Returns `None` if the match exceeds the limit on backtracking.
    pub(super) fn matches(&self, text: &str) -> Option<bool> {
        match self.matcher.validate(&Value::from(text)) {
            Ok(()) => Some(true),
            Err(error) => {
                let kind = error.kind();
                matches!(kind, jsonschema::error::ValidationErrorKind::Pattern { .. })
                    .then_some(false)
            }
        }
    }
}

pub(super) struct Patterns {
    compiled: BTreeMap<String, Pattern>,
    cache: PatternCache,
    automaton_bytes: usize,
    pub(super) backtracking: bool,
}

impl Patterns {
    /// `places` holds each pattern with the place to report an error at.
    pub(super) fn compile<'a>(places: &BTreeMap<&str, &'a Value>) -> Result<Self, Fault<'a>> {
        let fault = |text: &str, problem: &str| {
            Fault::at(places[text], format!("the pattern \"{}\" {problem}", excerpt(text)))
        };
        let (mut scans, mut automata, mut bytes) = (Vec::new(), 0, 0);
        for text in places.keys().copied() {
            let scan = Scan::of(text).map_err(|problem| fault(text, &problem))?;
            automata += 1 + 2 * (scan.assertions + folded_classes(text));
            bytes += text.len();
            if automata > AUTOMATA || bytes > TEXT_BYTES {
                let limit = format!("{AUTOMATA} patterns or {TEXT_BYTES} bytes of patterns");
                return Err(fault(text, &format!("exceeds the limit of {limit}; remove some")));
            }
            scans.push((text, scan));
        }
        let mut patterns = Self {
            compiled: BTreeMap::new(),
            cache: PatternCache::new(),
            automaton_bytes: AUTOMATON_BYTES.min(TOTAL_BYTES / automata.max(1)),
            backtracking: false,
        };
        let needs_backtracking =
            |(text, scan): &(&str, Scan)| scan.assertions > 0 && patterns.matcher(text).is_none();
        patterns.backtracking = scans.iter().any(needs_backtracking);
        for (text, scan) in scans {
            let matcher = patterns.matcher(text).ok_or_else(|| {
                let limit = patterns.automaton_bytes;
                let problem = "is not a regular expression, or compiles to more than";
                fault(text, &format!("{problem} {limit} bytes; correct or simplify it"))
            })?;
            let backtracking = u64::from(patterns.backtracking && scan.assertions > 0);
            let cost = Cost { states: scan.states, backtracking };
            patterns.compiled.insert(text.to_owned(), Pattern { cost, matcher });
        }
        Ok(patterns)
    }

    /// A pattern of this schema.
    pub(super) fn get(&self, text: &str) -> &Pattern {
        &self.compiled[text]
    }

    /// Options for a validator that shares the compiled patterns.
    pub(super) fn options(&self) -> ValidationOptions<'static> {
        let options = jsonschema::options().with_draft(Draft::Draft202012).offline();
        let options = options.with_pattern_cache(self.cache.clone());
        let (size, cache_size) = (self.automaton_bytes, self.automaton_bytes.min(2 << 20));
        if self.backtracking {
            let engine = PatternOptions::fancy_regex().backtrack_limit(BACKTRACKS as usize);
            options.with_pattern_options(engine.size_limit(size).dfa_size_limit(cache_size))
        } else {
            let engine = PatternOptions::regex();
            options.with_pattern_options(engine.size_limit(size).dfa_size_limit(cache_size))
        }
    }

    fn matcher(&self, text: &str) -> Option<jsonschema::Validator> {
        self.options().build(&json!({ "pattern": text })).ok()
    }
}

/// Whether no text matches both patterns, judging by their literal prefixes.
pub(super) fn are_disjoint(left: &str, right: &str) -> bool {
    literal_prefix(left).bytes().zip(literal_prefix(right).bytes()).any(|(a, b)| a != b)
}

fn literal_prefix(pattern: &str) -> &str {
    let Some(rest) = pattern.strip_prefix('^').filter(|rest| !rest.contains('|')) else {
        return "";
    };
    let is_literal = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-:/@".contains(byte);
    let length = rest.bytes().take_while(is_literal).count();
    let last_is_optional = rest[length..].starts_with(['?', '*', '{']);
    &rest[..length.saturating_sub(usize::from(last_is_optional))]
}

/// What a pattern's text shows about its cost. The engine checks the syntax.
struct Scan {
    states: u64,
    /// Constructs that may need backtracking.
    assertions: usize,
}

impl Scan {
    fn of(pattern: &str) -> Result<Self, String> {
        if pattern.len() > PATTERN_BYTES {
            return Err(format!("is longer than {PATTERN_BYTES} bytes; shorten it"));
        }
        if occurrences(pattern, &["\\c", "\\0", "\\b"]) > REPARSED_ESCAPES {
            return Err(format!("has more than {REPARSED_ESCAPES} of \\c, \\0 and \\b; use \\x"));
        }
        let unsupported = || Err("uses syntax that ECMA-262 does not have; remove it".to_owned());
        let mut scan = Self { states: 0, assertions: 0 };
        // The states before each open group, and those of the last atom.
        let (mut outer, mut atom) = (Vec::new(), 0_u64);
        // While the match has one possible position, a repeated character has one active state.
        let mut is_fixed = pattern.starts_with('^') && !pattern.contains('|');
        let mut rest = pattern;
        while let Some(character) = take_character(&mut rest) {
            match character {
                '\\' => match take_character(&mut rest) {
                    Some('g') => return unsupported(),
                    Some('1'..='9' | 'k' | 'b' | 'B' | 'G' | 'K' | 'R' | 'Z') => {
                        scan.assertions += 1;
                    }
                    _ => {}
                },
                '[' => skip_class(&mut rest),
                '(' => {
                    let starts = |prefixes: &[&str]| prefixes.iter().any(|p| rest.starts_with(p));
                    if starts(&["?=", "?!", "?<=", "?<!", "?>"]) {
                        scan.assertions += 1;
                    } else if starts(&["?"]) && !starts(&["?<", "?P<"]) && flags(rest).is_none() {
                        return unsupported();
                    }
                    outer.push(scan.states);
                    is_fixed = false;
                }
                '*' | '+' | '?' => {
                    scan.assertions += usize::from(rest.starts_with('+'));
                    is_fixed = false;
                    continue;
                }
                '{' => {
                    if let Some(count) = take_repetitions(&mut rest) {
                        atom = atom.saturating_mul(count.max(1));
                        scan.states = scan.states.saturating_add(if is_fixed { 0 } else { atom });
                        is_fixed = false;
                        continue;
                    }
                }
                _ => {}
            }
            scan.states = scan.states.saturating_add(1);
            atom = match character {
                ')' => scan.states - outer.pop().unwrap_or(0),
                _ => 1,
            };
        }
        // Dialects disagree on where such a class ends, so assume that all repetitions are nested.
        if occurrences(pattern, &["[]", "[^]"]) > 0 {
            let counts = pattern.split('{').filter_map(|mut rest| take_repetitions(&mut rest));
            scan.states = counts.fold(pattern.len() as u64, |all, n| all.saturating_mul(n.max(1)));
        }
        Ok(scan)
    }
}

fn occurrences(pattern: &str, parts: &[&str]) -> usize {
    parts.iter().map(|part| pattern.matches(part).count()).sum()
}

/// The flags of a group such as `(?:` or `(?i)`, given the text after its parenthesis.
fn flags(group: &str) -> Option<&str> {
    let rest = group.strip_prefix('?')?;
    let after = rest.trim_start_matches(['i', 'm', 's', '-']);
    after.starts_with([':', ')']).then(|| &rest[..rest.len() - after.len()])
}

/// An upper bound on the character classes that ignore case.
fn folded_classes(pattern: &str) -> usize {
    let ignores_case = pattern.split('(').filter_map(flags).any(|flags| flags.contains('i'));
    if ignores_case { occurrences(pattern, &["[", "\\p", "\\P", "\\D", "\\S", "\\W"]) } else { 0 }
}

fn take_character(rest: &mut &str) -> Option<char> {
    let mut characters = rest.chars();
    let first = characters.next();
    *rest = characters.as_str();
    first
}

fn skip_class(rest: &mut &str) {
    while let Some(character) = take_character(rest).filter(|character| *character != ']') {
        if character == '\\' {
            take_character(rest);
        }
    }
}

/// Takes `2,5}` and returns the larger number.
fn take_repetitions(rest: &mut &str) -> Option<u64> {
    let (counts, after) = rest.split_once('}')?;
    let counts = counts.split(',').map(str::trim).filter(|count| !count.is_empty());
    let largest =
        counts.map(str::parse).collect::<Result<Vec<u64>, _>>().ok()?.into_iter().max()?;
    *rest = after;
    Some(largest)
}
