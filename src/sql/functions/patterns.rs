//! Functions of regular expressions, which have Java's syntax and match in linear time.

use ottla_connect::transform::java_regex::{Alphabet, translate};
use regex::{Captures, Regex, RegexBuilder};

use super::{
    Function,
    arguments::{Arguments, Outcome, Stop, check_length, fail, string},
    pure,
};
use crate::model::{Error, Result, Value};

const MAX_PATTERN_BYTES: usize = 8 << 10;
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
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(Error::data(format!("the regex is longer than {MAX_PATTERN_BYTES} bytes")));
    }
    let translated = translate(pattern, Alphabet::Unicode).map_err(Error::data)?;
    let regex = RegexBuilder::new(&translated).crlf(true).size_limit(MAX_COMPILED_BYTES).build();
    regex.map_err(|error| {
        // The other lines quote the translated expression.
        let error = error.to_string();
        let cause = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
        Error::data(format!("Invalid regex: {cause}"))
    })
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
    for groups in regex.captures_iter(a.text(1)?) {
        found.push(group_value(&groups, group));
        check_length(found.len())?;
    }
    Ok(Value::Array(found))
}

fn replace(a: &mut Arguments<'_>) -> Outcome {
    let (text, regex, replacement) = (a.text(0)?, a.regex(1)?, a.text(2)?);
    let (mut out, mut copied) = (String::new(), 0);
    for groups in regex.captures_iter(text) {
        let whole = groups.get_match();
        out.push_str(&text[copied..whole.start()]);
        copied = whole.end();
        let mut input = replacement.chars();
        while let Some(next) = input.next() {
            match next {
                '\\' => match input.next() {
                    Some(escaped) => out.push(escaped),
                    None => return fail("the replacement ends with a backslash"),
                },
                '$' => {
                    let Some((group, rest)) = reference(&regex, input.as_str()) else {
                        return fail("a $ in the replacement does not name a group; escape it");
                    };
                    out.extend(groups.get(group).map(|found| found.as_str()));
                    input = rest.chars();
                }
                _ => out.push(next),
            }
            if out.len() > text.len() {
                check_length(out.len())?;
            }
        }
    }
    Ok(string(out + &text[copied..]))
}

/// Reads the reference after a `$`. A number takes as many digits as still name a group.
fn reference<'a>(regex: &Regex, text: &'a str) -> Option<(usize, &'a str)> {
    if let Some(named) = text.strip_prefix('{') {
        let (name, rest) = named.split_once('}')?;
        return Some((regex.capture_names().position(|it| it == Some(name))?, rest));
    }
    let digits = text.bytes().take(4).take_while(u8::is_ascii_digit).count();
    let numbers = (1..=digits).map_while(|end| Some((text[..end].parse().ok()?, &text[end..])));
    numbers.take_while(|(group, _)| *group < regex.captures_len()).last()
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
