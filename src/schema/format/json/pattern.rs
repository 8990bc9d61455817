//! The regular expressions of a schema: their compiled size, and the worst-case cost of a match.
//!
//! A schema uses the linear-time engine unless one of its patterns needs backtracking.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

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
const SMALL_AUTOMATON_BYTES: usize = 16 << 10;
/// The backtracking steps of one match.
const BACKTRACKS: u64 = 10_000;
/// The lower limits within which most matches finish.
const PROBED_BACKTRACKS: [u64; 2] = [32, 512];

/// What matching a text against some patterns may cost.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Cost {
    /// The automaton states that can be active at the same time.
    states: u64,
    /// The patterns that backtrack, as indexes into [`Patterns::probes`].
    backtracking: Vec<usize>,
}

impl Cost {
    pub(super) fn plus(mut self, other: &Self) -> Self {
        self.states = self.states.saturating_add(other.states);
        self.backtracking.extend(&other.backtracking);
        self
    }

    /// The most steps for a text of this length.
    pub(super) fn steps(&self, bytes: usize) -> u64 {
        self.steps_with(bytes, self.backtracking.len() as u64 * BACKTRACKS)
    }

    /// The steps for this text, which are at most [`Self::steps`]. Measures nothing if even a match
    /// without backtracking needs `available` steps.
    pub(super) fn measure(&self, text: &str, probes: &[Probe], available: u64) -> u64 {
        let mut backtracks = 0;
        for index in &self.backtracking {
            if self.steps_with(text.len(), backtracks) >= available {
                break;
            }
            backtracks += probes[*index].backtracks(text);
        }
        self.steps_with(text.len(), backtracks)
    }

    fn steps_with(&self, bytes: usize, backtracks: u64) -> u64 {
        let bytes = bytes as u64 + 1;
        (self.states.saturating_mul(bytes) / 8).saturating_add(backtracks / 4 * (1 + bytes / 64))
    }
}

/// Finds out how much a pattern backtracks on a text. The engine reports only whether a match
/// exceeds its limit, so this tries lower limits first.
pub(super) struct Probe {
    source: String,
    automaton_bytes: usize,
    /// One for each of [`PROBED_BACKTRACKS`], compiled on first use.
    matchers: [OnceLock<Option<jsonschema::Validator>>; 2],
}

impl Probe {
    /// A bound on the backtracking of this probe and of the match that follows it.
    fn backtracks(&self, text: &str) -> u64 {
        let finishes = |(limit, matcher): &(u64, &OnceLock<_>)| {
            let matcher: &Option<_> = matcher.get_or_init(|| {
                matcher_for(&engine_options(Some(*limit), self.automaton_bytes), &self.source)
            });
            matcher.as_ref().is_some_and(|matcher| matches(matcher, text).is_some())
        };
        let lowest = PROBED_BACKTRACKS.into_iter().zip(&self.matchers).find(finishes);
        lowest.map_or(BACKTRACKS, |(limit, _)| 2 * limit)
    }
}

pub(super) struct Pattern {
    pub(super) cost: Cost,
    /// The pattern in a spelling that the engine accepts. No two patterns have the same.
    pub(super) source: String,
    matcher: jsonschema::Validator,
    /// With those of its probes.
    automata: usize,
}

impl Pattern {
    /// Returns `None` if the match exceeds the limit on backtracking.
    pub(super) fn matches(&self, text: &str) -> Option<bool> {
        matches(&self.matcher, text)
    }
}

fn matches(matcher: &jsonschema::Validator, text: &str) -> Option<bool> {
    match matcher.validate(&Value::from(text)) {
        Ok(()) => Some(true),
        Err(error) => {
            let kind = error.kind();
            matches!(kind, jsonschema::error::ValidationErrorKind::Pattern { .. }).then_some(false)
        }
    }
}

pub(super) struct Patterns {
    compiled: BTreeMap<String, Pattern>,
    cache: PatternCache,
    automaton_bytes: usize,
    pub(super) backtracking: bool,
    pub(super) probes: Arc<[Probe]>,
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
            probes: Arc::new([]),
        };
        let needs_backtracking =
            |(text, scan): &(&str, Scan)| scan.assertions > 0 && patterns.matcher(text).is_none();
        patterns.backtracking = scans.iter().any(needs_backtracking);
        let mut sources: BTreeSet<_> = places.keys().map(|text| (*text).to_owned()).collect();
        let (automaton_bytes, mut probes) = (patterns.automaton_bytes, Vec::new());
        for (text, scan) in scans {
            let as_written = patterns.matcher(text).map(|matcher| (text.to_owned(), matcher));
            let compiled = as_written.or_else(|| {
                let mut source = with_literal_hyphens(text)?;
                while !sources.insert(source.clone()) {
                    source.push_str("(?:)");
                }
                patterns.matcher(&source).map(|matcher| (source, matcher))
            });
            let (source, matcher) = compiled.ok_or_else(|| {
                let problem = "is not a regular expression, or compiles to more than";
                fault(text, &format!("{problem} {automaton_bytes} bytes; correct or simplify it"))
            })?;
            let mut cost = Cost { states: scan.states, backtracking: Vec::new() };
            if patterns.backtracking && scan.assertions > 0 {
                cost.backtracking.push(probes.len());
                let (source, matchers) = (source.clone(), Default::default());
                probes.push(Probe { source, automaton_bytes, matchers });
            }
            let automata = if cost.backtracking.is_empty() {
                1
            } else {
                (1 + 2 * scan.assertions) * (1 + PROBED_BACKTRACKS.len())
            };
            patterns.compiled.insert(text.to_owned(), Pattern { cost, source, matcher, automata });
        }
        Ok(Self { probes: probes.into(), ..patterns })
    }

    /// An upper estimate of the compiled size. The engine reports only whether a pattern exceeds a
    /// limit, so this compiles each one with growing limits.
    pub(super) fn measure_bytes(&self) -> usize {
        let backtracks = self.backtracking.then_some(BACKTRACKS);
        let measure = |pattern: &Pattern| {
            let fits =
                |limit| matcher_for(&engine_options(backtracks, limit), &pattern.source).is_some();
            let mut limit = SMALL_AUTOMATON_BYTES;
            while limit < self.automaton_bytes && !fits(limit) {
                limit *= 4;
            }
            // The limit applies to the forward and the reverse automaton separately.
            2 * limit.min(self.automaton_bytes) * pattern.automata
        };
        self.compiled.values().map(measure).sum()
    }

    /// A pattern of this schema.
    pub(super) fn get(&self, text: &str) -> &Pattern {
        &self.compiled[text]
    }

    /// Options for a validator that shares the compiled patterns.
    pub(super) fn options(&self) -> ValidationOptions<'static> {
        let options = engine_options(self.backtracking.then_some(BACKTRACKS), self.automaton_bytes);
        options.with_pattern_cache(self.cache.clone())
    }

    fn matcher(&self, text: &str) -> Option<jsonschema::Validator> {
        matcher_for(&self.options(), text)
    }
}

/// Without a limit on `backtracks`, this selects the linear-time engine.
fn engine_options(backtracks: Option<u64>, size: usize) -> ValidationOptions<'static> {
    let options = jsonschema::options().with_draft(Draft::Draft202012).offline();
    let cache_size = size.min(2 << 20);
    if let Some(limit) = backtracks {
        let engine = PatternOptions::fancy_regex().backtrack_limit(limit as usize);
        options.with_pattern_options(engine.size_limit(size).dfa_size_limit(cache_size))
    } else {
        let engine = PatternOptions::regex();
        options.with_pattern_options(engine.size_limit(size).dfa_size_limit(cache_size))
    }
}

fn matcher_for(options: &ValidationOptions<'_>, text: &str) -> Option<jsonschema::Validator> {
    options.build(&json!({ "pattern": text })).ok()
}

/// Escapes each hyphen that joins a class such as `\w` to its neighbour, as in `[\w-.]`. It cannot
/// form a range, so ECMA-262's Annex B reads it as a character. `None` if the pattern has none.
fn with_literal_hyphens(pattern: &str) -> Option<String> {
    let starts_with_class = |text: &str| {
        let escaped = text.strip_prefix('\\');
        escaped.is_some_and(|name| name.starts_with(['d', 'D', 's', 'S', 'w', 'W', 'p', 'P']))
    };
    let (mut out, mut rest) = (String::new(), pattern);
    let (mut in_brackets, mut after_class) = (false, false);
    loop {
        let atom = rest;
        match take_character(&mut rest) {
            None => return (out != pattern).then_some(out),
            Some('-') if in_brackets && (after_class || starts_with_class(rest)) => {
                out.push_str(r"\x2D");
                after_class = false;
                continue;
            }
            Some('\\') => {
                let is_property = matches!(take_character(&mut rest), Some('p' | 'P'));
                if is_property && rest.starts_with('{') {
                    rest = rest.split_once('}').map_or("", |(_, after)| after);
                }
            }
            Some('[') => in_brackets = true,
            Some(']') => in_brackets = false,
            Some(_) => {}
        }
        out.push_str(&atom[..atom.len() - rest.len()]);
        after_class = starts_with_class(atom);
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
