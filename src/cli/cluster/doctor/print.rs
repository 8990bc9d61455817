//! Formats a diagnosis as text or JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::diagnosis::{Check, Diagnosis, Fault, Finding, Severity, Skip, Status, name};
use crate::common::output::printable;

/// The text shows this many items of a list, and this many entries for one id.
const SHOWN_MAX: usize = 10;

#[derive(Serialize)]
pub(super) struct Json<'a> {
    status: Status,
    /// `passed`, `skipped`, `warnings` or `errors`.
    checks: BTreeMap<String, &'static str>,
    findings: &'a [Finding],
    skipped: &'a [Skip],
    ignored: &'a [Finding],
}

impl<'a> Json<'a> {
    pub(super) fn new(diagnosis: &'a Diagnosis, checks: &[Check]) -> Self {
        Self {
            status: diagnosis.verdict().status(),
            checks: results(diagnosis, checks),
            findings: &diagnosis.findings,
            skipped: &diagnosis.skipped,
            ignored: &diagnosis.ignored,
        }
    }
}

/// The result of each check, by its name.
pub(super) fn results(diagnosis: &Diagnosis, checks: &[Check]) -> BTreeMap<String, &'static str> {
    let result = |check: &Check| {
        let result = match diagnosis.verdict_of(|other| other == *check).status() {
            Status::Healthy => "passed",
            Status::Incomplete => "skipped",
            Status::Warnings => "warnings",
            Status::Errors => "errors",
        };
        (name(check), result)
    };
    checks.iter().map(result).collect()
}

/// The first items, separated by commas, and the number of the others.
pub(super) fn some_of<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let mut items = items.into_iter();
    let shown: Vec<_> = items.by_ref().take(SHOWN_MAX).map(|item| item.to_string()).collect();
    match items.count() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Findings that differ only in their object share an entry, and so do skips with the same reason.
pub(super) fn text(diagnosis: &Diagnosis, checks: usize, nodes: usize) -> String {
    let mut lines = Vec::new();
    let mut findings = BTreeMap::<(Severity, Fault), BTreeMap<(&str, &str), Vec<&str>>>::new();
    for Finding { id, severity, object, cause, next, .. } in &diagnosis.findings {
        let entries = findings.entry((*severity, *id)).or_default();
        entries.entry((cause.as_str(), next.as_str())).or_default().push(object.as_str());
    }
    for ((severity, id), entries) in &findings {
        let (id, severity) =
            (name(id), if *severity == Severity::Error { "error" } else { "warning" });
        for ((cause, next), objects) in entries.iter().take(SHOWN_MAX) {
            lines.push(format!("{severity} [{id}] {}", some_of(objects)));
            lines.extend([format!("  cause: {cause}"), format!("  next: {next}"), String::new()]);
        }
        let more: usize = entries.values().skip(SHOWN_MAX).map(Vec::len).sum();
        if more > 0 {
            lines.push(format!("{severity} [{id}] {more} more; --output json lists them all"));
            lines.push(String::new());
        }
    }
    let mut skips = BTreeMap::<(&str, &str), (BTreeSet<Check>, BTreeSet<&str>)>::new();
    for Skip { check, object, reason, next } in &diagnosis.skipped {
        let (checks, objects) = skips.entry((reason.as_str(), next.as_str())).or_default();
        checks.insert(*check);
        objects.insert(object.as_str());
    }
    for ((reason, next), (checks, objects)) in &skips {
        let checks: Vec<_> = checks.iter().map(name).collect();
        lines.push(format!("skipped [{}] {}", checks.join(", "), some_of(objects)));
        lines.extend([format!("  reason: {reason}"), format!("  next: {next}"), String::new()]);
    }
    if diagnosis.verdict().status() == Status::Healthy {
        lines.push(format!("No problems found: {checks} check(s) passed on {nodes} node(s)."));
    }
    if !diagnosis.ignored.is_empty() {
        lines.push(format!("Ignored {} finding(s).", diagnosis.ignored.len()));
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}
