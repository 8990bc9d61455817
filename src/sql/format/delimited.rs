//! The DELIMITED format: one line of CSV, with the quoting of RFC 4180.
//!
//! `csv-core` cannot serve: its delimiter is one byte, and it accepts a quote that is not closed.

use std::borrow::Cow;

use super::{alteration::Alteration, scalar};
use crate::model::{Column, Error, Result, SqlType, Value};

pub(super) const COMMA: char = ',';

/// Fills `out` with the columns that are `needed`, and returns how it has changed a value. An empty
/// field is null.
pub(super) fn read(
    bytes: &[u8],
    delimiter: char,
    columns: &[Column],
    needed: &[bool],
    out: &mut [Value],
) -> Result<Option<Alteration>> {
    let text = str::from_utf8(bytes).map_err(|_| Error::data("it is not UTF-8"))?;
    let (mut rest, mut count) = (Some(text.trim_end_matches(['\r', '\n'])), 0);
    let mut alteration = None;
    while let Some(text) = rest {
        let field;
        (field, rest) = split(text, delimiter)?;
        if needed.get(count) == Some(&true) {
            let Column { name, sql_type } = &columns[count];
            if is_empty_string(sql_type, text, &field) {
                alteration = alteration.max(Some(Alteration::LostPresence));
            }
            let field = if *sql_type == SqlType::String { &*field } else { field.trim_ascii() };
            if !field.is_empty() {
                out[count] = scalar::parse(sql_type, field, false).ok_or_else(|| {
                    scalar::mismatch(sql_type).context(format_args!("field {name}"))
                })?;
                alteration = alteration.max(scalar::loss(field, &out[count]));
            }
        }
        count += 1;
    }
    if count != columns.len() {
        return Err(Error::data(format!("it has {count} fields instead of {}", columns.len())));
    }
    Ok(alteration)
}

/// Writes the `values` that [`read`] has returned for `bytes`. A field keeps its text if its value
/// has lost some of it.
pub(super) fn retain(
    bytes: &[u8],
    delimiter: char,
    columns: &[Column],
    values: &[Value],
) -> Option<Vec<u8>> {
    let mut text = str::from_utf8(bytes).ok()?.trim_end_matches(['\r', '\n']);
    let (mut out, mut buffer) = (Vec::with_capacity(bytes.len()), [0; 4]);
    let encoded = delimiter.encode_utf8(&mut buffer).as_bytes();
    for (index, (column, value)) in columns.iter().zip(values).enumerate() {
        let (field, rest) = split(text, delimiter).ok()?;
        let is_empty = is_empty_string(&column.sql_type, text, &field);
        let field = field.trim_ascii();
        let kept = (is_empty || scalar::loss(field, value).is_some()).then(|| Value::from(field));
        write_field(&mut out, encoded, index, kept.as_ref().unwrap_or(value), |_| is_empty);
        text = rest.unwrap_or_default();
    }
    Some(out)
}

/// `field` is the first one of `text`.
fn is_empty_string(sql_type: &SqlType, text: &str, field: &str) -> bool {
    field.is_empty() && *sql_type == SqlType::String && text.starts_with('"')
}

/// Returns the first field, and the text after its delimiter if it has one.
fn split(text: &str, delimiter: char) -> Result<(Cow<'_, str>, Option<&str>)> {
    let Some(quoted) = text.strip_prefix('"') else {
        return Ok(match text.split_once(delimiter) {
            Some((field, rest)) => (field.into(), Some(rest)),
            None => (text.into(), None),
        });
    };
    let mut end = 0;
    loop {
        end += quoted[end..].find('"').ok_or_else(|| Error::data("a quote is not closed"))?;
        if !quoted[end + 1..].starts_with('"') {
            break;
        }
        end += 2;
    }
    let field = &quoted[..end];
    let field = if field.contains('"') { field.replace("\"\"", "\"").into() } else { field.into() };
    let rest = quoted[end + 1..].trim_start_matches(|it| it == ' ' && it != delimiter);
    match rest.strip_prefix(delimiter) {
        None if !rest.is_empty() => Err(Error::data("a quoted field is followed by other text")),
        rest => Ok((field, rest)),
    }
}

/// With `matches_ksqldb`, the first field is also quoted unless it starts with a letter or a digit,
/// as in older versions of Apache Commons CSV.
pub(super) fn write(out: &mut Vec<u8>, delimiter: char, values: &[Value], matches_ksqldb: bool) {
    let mut buffer = [0; 4];
    let delimiter = delimiter.encode_utf8(&mut buffer).as_bytes();
    for (index, value) in values.iter().enumerate() {
        write_field(out, delimiter, index, value, |field| {
            matches_ksqldb
                && index == 0
                && field.first().is_some_and(|first| !first.is_ascii_alphanumeric())
        });
    }
}

fn write_field(
    out: &mut Vec<u8>,
    delimiter: &[u8],
    index: usize,
    value: &Value,
    forces_quotes: impl FnOnce(&[u8]) -> bool,
) {
    if index > 0 {
        out.extend_from_slice(delimiter);
    }
    let start = out.len();
    scalar::write(out, value);
    let field = &out[start..];
    if !value.is_null() && (forces_quotes(field) || needs_quotes(field, delimiter, index == 0)) {
        let field = out.split_off(start);
        out.push(b'"');
        for byte in field {
            out.extend(std::iter::repeat_n(byte, if byte == b'"' { 2 } else { 1 }));
        }
        out.push(b'"');
    }
}

/// The minimal quoting of Apache Commons CSV. A key's partition depends on it.
fn needs_quotes(field: &[u8], delimiter: &[u8], is_first: bool) -> bool {
    let (Some(first), Some(last)) = (field.first(), field.last()) else { return is_first };
    *first <= b'#'
        || *last <= b' '
        || field.iter().any(|byte| matches!(byte, b'"' | b'\r' | b'\n'))
        || field.windows(delimiter.len()).any(|part| part[0] == delimiter[0] && part == delimiter)
}
