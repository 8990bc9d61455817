//! Functions of regular expressions, which have Java's syntax and match in linear time.

use ottla_core::base::java_regex::{self, Replacement, find_all};
use regex::{Captures, Regex};

use super::{
    Function,
    arguments::{Arguments, Outcome, Stop, check_length, fail, string},
    pure,
};
use crate::model::{Error, Result, Value};

const MAX_COMPILED_BYTES: usize = 1 << 20;

#[rustfmt::skip]
pub(super) const FUNCTIONS: &[Function] = &[
    pure("REGEXP_EXTRACT", "regex STRING, text STRING, group INTEGER? -> STRING",
        "The first match, or one of its groups.", extract),
    pure("REGEXP_EXTRACT_ALL", "regex STRING, text STRING, group INTEGER? -> ARRAY<STRING>",
        "Every match, or one group of each.", extract_all),
    pure("REGEXP_REPLACE", "text STRING, regex STRING, replacement STRING -> STRING",
        "Replaces every match. The replacement may refer to groups, as $1 or ${name}.", replace),
    pure("REGEXP_SPLIT_TO_ARRAY", "text STRING, regex STRING -> ARRAY<STRING>",
        "Splits at every match.", split),
];

pub(super) fn compile(pattern: &str) -> Result<Regex> {
    java_regex::compile(pattern, MAX_COMPILED_BYTES)
        .map_err(|error| Error::data(format!("Invalid regex: {error}")))
}

/// The group that argument 2 selects. One that the regex lacks makes the result null.
fn selected_group(a: &Arguments<'_>, regex: &Regex) -> Outcome<usize> {
    let group = usize::try_from(a.integer_or(2, 0)?).ok();
    group.filter(|group| *group < regex.captures_len()).ok_or(Stop::Null)
}

fn group_value(groups: &Captures<'_>, group: usize) -> Value {
    groups.get(group).map_or(Value::Null, |found| found.as_str().into())
}

fn extract(a: &mut Arguments<'_>) -> Outcome {
    let regex = a.regex(0)?;
    let groups = regex.captures(a.text(1)?).ok_or(Stop::Null)?;
    Ok(group_value(&groups, selected_group(a, &regex)?))
}

fn extract_all(a: &mut Arguments<'_>) -> Outcome {
    let regex = a.regex(0)?;
    let (group, mut found) = (selected_group(a, &regex)?, Vec::new());
    for groups in find_all(&regex, a.text(1)?) {
        found.push(group_value(&groups, group));
        check_length(found.len())?;
    }
    Ok(Value::Array(found))
}

fn replace(a: &mut Arguments<'_>) -> Outcome {
    let (text, regex, replacement) = (a.text(0)?, a.regex(1)?, a.text(2)?);
    let (mut out, mut copied) = (String::new(), 0);
    let replacement = Replacement::parse(replacement, regex.capture_names());
    for groups in find_all(&regex, text) {
        // As in Java, an invalid replacement is an error only if there is a match.
        let replacement = match &replacement {
            Ok(replacement) => replacement,
            Err(cause) => return fail(format!("the replacement is invalid: {cause}; escape it")),
        };
        let whole = groups.get_match();
        out.push_str(&text[copied..whole.start()]);
        copied = whole.end();
        for part in replacement.expand(|group| Some(groups.get(group)?.as_str())) {
            out.push_str(part);
            if out.len() > text.len() {
                check_length(out.len())?;
            }
        }
    }
    Ok(string(out + &text[copied..]))
}

/// An empty match at either end does not split.
fn split(a: &mut Arguments<'_>) -> Outcome {
    let (text, regex) = (a.text(0)?, a.regex(1)?);
    let (mut parts, mut start) = (Vec::new(), 0);
    for found in regex.find_iter(text).filter(|it| it.end() > 0 && it.start() < text.len()) {
        parts.push(text[start..found.start()].into());
        start = found.end();
        check_length(parts.len())?;
    }
    parts.push(text[start..].into());
    Ok(Value::Array(parts))
}
