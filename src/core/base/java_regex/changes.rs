//! Finds the patterns whose meaning differs from that in Ottla 0.2.0, which used Rust's syntax.

use regex_syntax::hir::{Capture, Class, ClassUnicode, Hir, HirKind, Look, Repetition};

use super::{
    MAX_PATTERN_BYTES, Reading, classes, read_setting, released,
    translate::{Engine, SyntaxError, translate},
};

const CHANGED: &str =
    "has Java's meaning, as in Kafka, and can match differently than in Ottla 0.2.0";
const CHANGED_OUTSIDE_ASCII: &str = "has Java's meaning, as in Kafka, and matches characters \
                                     outside ASCII differently than in Ottla 0.2.0";
const MATCHES_AGAIN: &str = "can match the empty text directly after another match, as in Kafka \
                             but not in Ottla 0.2.0";

/// The names that a setting's pattern is matched against.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Names {
    /// Such as those of topics.
    Ascii,
    Unicode,
}

/// Warns if a pattern for [`super::whole`] has another meaning than in Ottla 0.2.0 or in Kafka.
pub fn log_warning(key: &str, pattern: &str, names: Names) {
    if let Some(warning) = warning(key, pattern, names) {
        tracing::warn!("{warning}");
    }
}

pub(crate) fn warning(key: &str, pattern: &str, names: Names) -> Option<String> {
    describe(key, pattern, names, Engine::Linear)
}

pub(super) fn rule_warning(key: &str, pattern: &str) -> Option<String> {
    describe(key, pattern, Names::Unicode, Engine::Backtracking)
}

fn describe(key: &str, pattern: &str, names: Names, engine: Engine) -> Option<String> {
    let has_changed = |names| {
        let linear = translate(pattern, Engine::Linear);
        super::is_rust(pattern) && !linear.is_ok_and(|it| is_equivalent(pattern, &it.text, names))
    };
    let change = match read_setting(pattern, engine).ok()? {
        Reading::Rust(SyntaxError::Invalid(_)) => return None,
        Reading::Rust(cause) => {
            &format!("is read in Rust's syntax and can match differently in Kafka, because {cause}")
        }
        Reading::Java(_) if has_changed(Names::Ascii) => CHANGED,
        Reading::Java(java) if java.has_empty_loop && engine == Engine::Backtracking => {
            "repeats a part that can match nothing, so it can give another name than in Kafka"
        }
        Reading::Java(_) if has_changed(names) => CHANGED_OUTSIDE_ASCII,
        Reading::Java(_) => return None,
    };
    Some(format!("{key}: the pattern '{pattern}' {change}; check the names that it matches"))
}

/// The warning for a pattern of [`super::compile`] that has another meaning than in Ottla 0.2.0.
/// `user` names its setting or function.
#[must_use]
pub fn search_warning(user: &str, pattern: &str, names: Names) -> Option<String> {
    describe_search(user, pattern, names, false)
}

/// The [`search_warning`] of a pattern that is used with [`super::find_all`].
#[must_use]
pub fn find_all_warning(user: &str, pattern: &str) -> Option<String> {
    describe_search(user, pattern, Names::Unicode, true)
}

fn describe_search(user: &str, pattern: &str, names: Names, finds_all: bool) -> Option<String> {
    super::check_length(pattern, MAX_PATTERN_BYTES).ok()?;
    let old = released::translate(pattern)?;
    // A pattern that Java rejects keeps its translation.
    let new = translate(pattern, Engine::Linear).ok();
    let has_changed = |names| new.as_ref().is_some_and(|it| !is_equivalent(&old, &it.text, names));
    let is_always_empty =
        || regex_syntax::parse(&old).is_ok_and(|hir| hir.properties().maximum_len() == Some(0));
    let change = if has_changed(Names::Ascii) {
        CHANGED
    } else if finds_all && may_match_again(&old) && !is_always_empty() {
        MATCHES_AGAIN
    } else if has_changed(names) {
        CHANGED_OUTSIDE_ASCII
    } else {
        return None;
    };
    Some(format!("{user}: the pattern '{pattern}' {change}; check its results"))
}

/// Whether two expressions in Rust's syntax have the same structure and classes.
pub(in crate::base) fn is_equivalent(one: &str, other: &str, names: Names) -> bool {
    // Without line breaks, the long s and the Kelvin sign. Otherwise every `.` and nearly every
    // `(?i)` would be reported.
    let alphabet = classes::known(match names {
        Names::Ascii => " -~",
        Names::Unicode => r"^\n\r\x85\x{2028}\x{2029}\x{17f}\x{212a}",
    });
    let restricted = |text| regex_syntax::parse(text).ok().map(|hir| restrict(hir, &alphabet));
    restricted(one) == restricted(other)
}

fn restrict(hir: Hir, alphabet: &ClassUnicode) -> Hir {
    let all = |parts: Vec<Hir>| parts.into_iter().map(|part| restrict(part, alphabet)).collect();
    let restrict_class = |mut set: ClassUnicode| {
        set.intersect(alphabet);
        Hir::class(Class::Unicode(set))
    };
    match hir.into_kind() {
        HirKind::Empty => Hir::empty(),
        HirKind::Literal(literal) => {
            let class = |c| restrict_class(classes::of([c]));
            Hir::concat(String::from_utf8_lossy(&literal.0).chars().map(class).collect())
        }
        HirKind::Class(Class::Unicode(set)) => restrict_class(set),
        HirKind::Class(Class::Bytes(set)) => {
            set.to_unicode_class().map_or_else(Hir::fail, restrict_class)
        }
        HirKind::Look(Look::StartLF | Look::StartCRLF) => Hir::look(Look::Start),
        HirKind::Look(Look::EndLF | Look::EndCRLF) => Hir::look(Look::End),
        HirKind::Look(look) => Hir::look(look),
        HirKind::Repetition(it) => {
            Hir::repetition(Repetition { sub: restrict(*it.sub, alphabet).into(), ..it })
        }
        // Groups are numbered alike in every syntax.
        HirKind::Capture(Capture { sub, .. }) => restrict(*sub, alphabet),
        HirKind::Concat(parts) => Hir::concat(all(parts)),
        HirKind::Alternation(parts) => Hir::alternation(all(parts)),
    }
}

/// False for a pattern that 0.2.0 rejected.
pub(super) fn may_match_again(pattern: &str) -> bool {
    regex_syntax::parse(pattern).is_ok_and(|hir| {
        let properties = hir.properties();
        properties.minimum_len() == Some(0) && !properties.look_set_prefix().contains(Look::Start)
    })
}

/// False for a pattern that 0.2.0 rejected.
pub(super) fn may_match_in_parts(pattern: &str) -> bool {
    may_match_again(pattern)
        || regex_syntax::parse(pattern).is_ok_and(|hir| !reaches_end(&hir, true))
}

/// Whether the preferred match certainly ends at the end of the text, if any match does.
fn reaches_end(hir: &Hir, has_fixed_start: bool) -> bool {
    let is_fixed = |hir: &Hir| hir.properties().minimum_len() == hir.properties().maximum_len();
    match hir.kind() {
        _ if hir.properties().look_set_suffix().contains(Look::End) => true,
        _ if has_fixed_start && is_fixed(hir) => true,
        HirKind::Capture(group) => reaches_end(&group.sub, has_fixed_start),
        HirKind::Concat(parts) => parts.split_last().is_some_and(|(last, before)| {
            reaches_end(last, has_fixed_start && before.iter().all(is_fixed))
        }),
        HirKind::Repetition(Repetition { greedy: true, max: None, sub, .. }) => {
            let is_dot = **sub == Hir::dot(regex_syntax::hir::Dot::AnyCharExceptLF);
            is_dot || has_fixed_start && matches!(sub.kind(), HirKind::Class(_))
        }
        _ => false,
    }
}
