//! The DELIMITED format: one line of CSV, with the quoting of RFC 4180.
//!
//! `csv-core` cannot serve: its delimiter is one byte, and it accepts a quote that is not closed.

use std::borrow::Cow;

use super::{Part, loss::Losses, scalar};
use crate::model::{Column, Error, Result, Source, SqlType, Value};

const COMMA: char = ',';

/// The variant of CSV in a source's keys or values.
#[derive(Clone, Copy)]
pub(super) struct Dialect {
    delimiter: char,
    part: Part,
    /// In ksqlDB, `""` is null like an empty field.
    matches_ksqldb: bool,
}

impl Dialect {
    pub(super) fn new(source: &Source, part: Part, delimiter: Option<char>) -> Self {
        let delimiter = delimiter.unwrap_or(COMMA);
        Self { delimiter, part, matches_ksqldb: source.matches_ksqldb() }
    }

    /// Fills `out` with the columns that are `needed`. An empty field without quotes is null.
    pub(super) fn read(
        self,
        bytes: &[u8],
        columns: &[Column],
        needed: &[bool],
        out: &mut [Value],
        losses: &mut Losses,
    ) -> Result<()> {
        let text = str::from_utf8(bytes).map_err(|_| Error::data("it is not UTF-8"))?;
        let (mut rest, mut count) = (Some(text.trim_end_matches(['\r', '\n'])), 0);
        while let Some(text) = rest {
            let field;
            (field, rest) = split(text, self.delimiter)?;
            if needed.get(count) == Some(&true) {
                let Column { name, sql_type } = &columns[count];
                let field = if *sql_type == SqlType::String { &*field } else { field.trim_ascii() };
                let can_be_empty = || {
                    matches!(sql_type, SqlType::String | SqlType::Bytes)
                        && text.starts_with('"')
                        && !self.matches_ksqldb
                };
                if !field.is_empty() || can_be_empty() {
                    out[count] = scalar::parse(sql_type, field, false).ok_or_else(|| {
                        scalar::mismatch(sql_type).context(format_args!("field {name}"))
                    })?;
                    if let Some(loss) = scalar::loss(field, &out[count]) {
                        losses.column = Some(count);
                        losses.add(loss);
                    }
                }
            }
            count += 1;
        }
        if count != columns.len() {
            return Err(Error::data(format!("it has {count} fields instead of {}", columns.len())));
        }
        Ok(())
    }

    /// Writes the `values` that [`read`](Self::read) has returned for `bytes`. A field keeps its
    /// text if its value has lost some of it.
    pub(super) fn retain(self, bytes: &[u8], values: &[Value]) -> Option<Vec<u8>> {
        let mut text = str::from_utf8(bytes).ok()?.trim_end_matches(['\r', '\n']);
        let (mut out, mut buffer) = (Vec::with_capacity(bytes.len()), [0; 4]);
        let delimiter = self.delimiter.encode_utf8(&mut buffer).as_bytes();
        for (index, value) in values.iter().enumerate() {
            let (field, rest) = split(text, self.delimiter).ok()?;
            let field = field.trim_ascii();
            let kept = scalar::loss(field, value).map(|_| Value::from(field));
            write_field(
                &mut out,
                delimiter,
                index,
                kept.as_ref().unwrap_or(value),
                <[u8]>::is_empty,
            );
            text = rest.unwrap_or_default();
        }
        Some(out)
    }

    /// A key has the quotes of Apache Commons CSV, because they select its partition. For ksqlDB's
    /// older version, that includes a first field that starts with neither a letter nor a digit.
    pub(super) fn write(self, out: &mut Vec<u8>, values: &[Value]) {
        let mut buffer = [0; 4];
        let delimiter = self.delimiter.encode_utf8(&mut buffer).as_bytes();
        for (index, value) in values.iter().enumerate() {
            write_field(out, delimiter, index, value, |field| match (self.part, field.first()) {
                (Part::Key, Some(first)) => {
                    self.matches_ksqldb && index == 0 && !first.is_ascii_alphanumeric()
                }
                (Part::Value, None) => !self.matches_ksqldb,
                _ => false,
            });
        }
    }

    /// Whether [`write`](Self::write) would write one of the values as null.
    pub(super) fn loses_empty_field(self, values: &[Value]) -> bool {
        let is_empty = |value: &Value| match value {
            Value::String(text) => text.is_empty(),
            Value::Bytes(bytes) => bytes.is_empty(),
            _ => false,
        };
        self.part == Part::Key && values.iter().skip(1).any(is_empty)
    }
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
