//! What a masked view shows of JSON, and which fields a query may name.
//!
//! Invariant: the result depends only on the values at listed paths, and on the names and lengths
//! that a wildcard ranges over. Any other name may be the key of a map, and so personal data. Even
//! whether a further member exists stays hidden, so every object says that it may have some.

use std::borrow::Cow;

use ottla_core::security::masking::{Path, Step, UNDECODABLE, Visible};
use ottla_search::{Field, Part, json};

/// Stands for whatever is hidden.
pub(super) const HIDDEN: &str = "***";
const HIDDEN_JSON: &str = r#""***""#;
const OTHER_MEMBERS: &str = r#""*":"***""#;

/// The data as valid JSON, if it has the structure of an object or an array.
///
/// An invalid string or literal is replaced, such as text in Latin-1 or the `NaN` that Python writes.
/// If it made the whole record undecodable, the view would reveal that a hidden value is one.
pub(super) fn repair(data: &[u8]) -> Option<Cow<'_, str>> {
    if !matches!(data.trim_ascii_start().first(), Some(b'{' | b'[')) {
        return None;
    }
    if let Ok(json) = json::validate(data) {
        return Some(json.into());
    }
    let is_literal = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
    let (mut rest, mut out) = (data, String::with_capacity(data.len()));
    while let Some(first) = rest.first() {
        let length = match first {
            b'"' => string_length(rest)?,
            _ => rest.iter().take_while(|byte| is_literal(byte)).count(),
        };
        let token;
        (token, rest) = rest.split_at(length.max(1));
        match (token, json::validate(token)) {
            _ if length == 0 => out.push(char::from(*first)),
            (_, Ok(valid)) => out.push_str(valid),
            (b"NaN" | b"Infinity" | b"-Infinity", _) => {
                out.extend(["\"", &String::from_utf8_lossy(token), "\""]);
            }
            _ => out.extend(["\"", UNDECODABLE, "\""]),
        }
    }
    json::validate(out.as_bytes()).is_ok().then_some(out.into())
}

/// The length of the string at the start of `data`, with its quotes. `None` if it does not end.
fn string_length(data: &[u8]) -> Option<usize> {
    let mut at = 1;
    loop {
        match data.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// The listed parts of valid JSON. `None` if it has none.
pub(super) fn apply(json: &str, paths: &[Path]) -> Option<String> {
    let (paths, mut out) = (Vec::from_iter(paths.iter().map(Vec::as_slice)), String::new());
    write(json.trim(), &paths, &mut out).then_some(out)
}

/// Appends what `paths` show of a value. Returns false, and appends nothing, if they show nothing.
///
/// A path that ends at an object or an array shows none of its content, which may gain fields.
fn write(json: &str, paths: &[&[Step]], out: &mut String) -> bool {
    let is_listed = paths.iter().any(|path| path.is_empty());
    let (wildcard, [open, close], others) = match json.as_bytes().first() {
        Some(b'{') => (Step::AnyMember, ['{', '}'], OTHER_MEMBERS),
        Some(b'[') => (Step::AnyElement, ['[', ']'], HIDDEN_JSON),
        _ => {
            out.push_str(if is_listed { json } else { "" });
            return is_listed;
        }
    };
    let shows_each = paths.iter().any(|path| path.first() == Some(&wildcard));
    let (start, mut shows_any) = (out.len(), is_listed || shows_each);
    out.push(open);
    for (quoted_name, value) in json::children(json) {
        let name = quoted_name.and_then(json::unquote);
        let rests = paths.iter().filter_map(|path| match path.split_first()? {
            (Step::Member(listed), rest) => (Some(listed) == name.as_ref()).then_some(rest),
            (step, rest) => (*step == wildcard).then_some(rest),
        });
        let (rests, child_start) = (Vec::from_iter(rests), out.len());
        if rests.is_empty() {
            continue;
        }
        out.extend(quoted_name.into_iter().flat_map(|name| [name, ":"]));
        if write(value, &rests, out) {
            shows_any = true;
            out.push(',');
        } else if shows_each {
            out.extend([HIDDEN_JSON, ","]);
        } else {
            out.truncate(child_start);
        }
    }
    if !shows_each {
        out.push_str(others);
    } else if out.ends_with(',') {
        out.pop();
    }
    out.push(close);
    if !shows_any {
        out.truncate(start);
    }
    shows_any
}

/// Whether a condition or a column on `field` can see anything.
pub(super) fn shows(visible: &Visible, field: &Field) -> bool {
    let paths = match &field.part {
        Part::Key => &visible.key,
        Part::Value => &visible.value,
        Part::Header(name) => return visible.headers.contains(name),
    };
    let wanted = field.path.as_deref().unwrap_or_default();
    let overlap = |pair: (&json::Step, &Step)| match pair {
        (json::Step::Child(name), Step::Member(listed)) => name == listed,
        (json::Step::Child(index), Step::AnyElement) => index.parse::<usize>().is_ok(),
        _ => true,
    };
    let leads_to = |path: &Path| wanted.len() <= path.len() && wanted.iter().zip(path).all(overlap);
    paths.iter().any(|path| path.is_empty() || leads_to(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mask(list: &str, json: &str) -> Option<String> {
        apply(json, &Visible::parse(list).unwrap().value)
    }

    #[test]
    fn only_listed_values_and_what_wildcards_range_over_are_shown() {
        for (list, json, expected) in [
            ("value.id", r#" {"ann@x" : 1, "id" : 1.0 } "#, r#"{"id":1.0,"*":"***"}"#),
            ("value.id", r#"{"id":null}"#, r#"{"id":null,"*":"***"}"#),
            (
                "value.id",
                r#"{"id":1,"x":{"id":2},"\u0069d":3}"#,
                r#"{"id":1,"\u0069d":3,"*":"***"}"#,
            ),
            ("value.id", r#"{"id":{"by":"ann"}}"#, r#"{"id":{"*":"***"},"*":"***"}"#),
            ("value.id", r#"{"id":["ann"]}"#, r#"{"id":["***"],"*":"***"}"#),
            ("value.a.b,value.id", r#"{"a":{"c":1},"id":"}"}"#, r#"{"id":"}","*":"***"}"#),
            ("value.a.b,value.id", r#"{"a":null,"id":""}"#, r#"{"id":"","*":"***"}"#),
            ("value[*].id", r#"[{"id":1},{"x":1},"ann"]"#, r#"[{"id":1,"*":"***"},"***","***"]"#),
            ("value[*]", "[ ]", "[]"),
            ("value.*", r#"{"a":1,"b":{"c":2}}"#, r#"{"a":1,"b":{"*":"***"}}"#),
            ("value.*.n,value.b", r#"{"a":1,"b":2}"#, r#"{"a":"***","b":2}"#),
        ] {
            assert_eq!(mask(list, json).as_deref(), Some(expected), "{list} in {json}");
        }
    }

    #[test]
    fn an_invalid_scalar_affects_no_other_value() {
        for (scalar, shown) in [
            (&b"1.5"[..], "1.5"),
            (b"NaN", r#""NaN""#),
            (b"-Infinity", r#""-Infinity""#),
            (b"007", r#""(undecodable)""#),
            (b"\"M\xfcller\"", r#""(undecodable)""#),
            (b"\"a\n\\\"}\"", r#""(undecodable)""#),
            (br#""C:\x\\""#, r#""(undecodable)""#),
        ] {
            let data = [br#" {"a":["#, scalar, b"], \"id\":\"\xc3\xa9\"}"].concat();
            let json = repair(&data).unwrap();
            assert_eq!(mask("value.id", &json).unwrap(), r#"{"id":"é","*":"***"}"#);
            assert_eq!(
                mask("value.a[*]", &json).unwrap(),
                format!(r#"{{"a":[{shown}],"*":"***"}}"#)
            );
        }
        for data in
            [&br#"{"a":"b"#[..], br#"{"a":"b\"#, b"{\"a\":1 2}", b"[\xff]", b"[1", b"NaN", b""]
        {
            assert_eq!(repair(data), None, "{data:?}");
        }
    }

    #[test]
    fn data_of_another_shape_shows_nothing() {
        for (list, json) in [
            ("value.id", r#"{"ID":1,"\ud800":2}"#),
            ("value.id", r#""id""#),
            ("value.0", "[1]"),
            ("value[*].id", r#"{"ann@x":{"id":1}}"#),
            ("value.*", r#"["ann"]"#),
        ] {
            assert_eq!(mask(list, json), None, "{list} in {json}");
        }
    }

    #[test]
    fn a_query_may_name_only_fields_that_lead_to_a_listed_one() {
        let visible = Visible::parse("key,value.items[*].id,value.to.*,header.trace").unwrap();
        let is_shown = |text| shows(&visible, &ottla_search::columns(text).unwrap()[0].1);
        for text in
            "key.a.b value value.items[2].id value.*[*] value.to.city header.trace".split(' ')
        {
            assert!(is_shown(text), "{text}");
        }
        for text in "value.id value.items.id value.items[0].n value.to.a.b header.Trace".split(' ')
        {
            assert!(!is_shown(text), "{text}");
        }
    }
}
