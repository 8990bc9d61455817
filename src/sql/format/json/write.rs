//! Writes values as JSON.

use ottla_data::converter::json::write_string;

use crate::{
    format::{bare_column, scalar},
    model::{Column, Format, SqlType, Value},
};

/// Appends one value for the REST API. A decimal keeps all its digits.
fn write(out: &mut Vec<u8>, sql_type: &SqlType, value: &Value) {
    append::<true, false>(out, sql_type, value);
}

/// Appends a row for the REST API, as an array.
pub(crate) fn write_row(out: &mut Vec<u8>, columns: &[Column], row: &[Value]) {
    list(out, *b"[]", columns.iter().zip(row), |out, (column, value)| {
        write(out, &column.sql_type, value);
    });
}

/// Writes the keys or the values of records.
pub(in crate::format) enum Writer {
    Bare(SqlType),
    /// Each column's quoted name with its colon, and its type.
    Object(Vec<(Vec<u8>, SqlType)>),
}

impl Writer {
    pub(in crate::format) fn of(format: &Format, columns: &[Column]) -> Self {
        bare_column(format, columns)
            .map_or_else(|| Self::object(columns), |it| Self::Bare(it.sql_type.clone()))
    }

    pub(in crate::format) fn object(columns: &[Column]) -> Self {
        let member = |column: &Column| {
            let mut name = Vec::new();
            write_string(&mut name, &column.name);
            name.push(b':');
            (name, column.sql_type.clone())
        };
        Self::Object(columns.iter().map(member).collect())
    }

    pub(in crate::format) fn write(&self, out: &mut Vec<u8>, values: &[Value]) {
        self.write_as::<false>(out, values);
    }

    /// Writes the result of [`Reader::read_text`](super::Reader::read_text).
    pub(in crate::format) fn write_text(&self, out: &mut Vec<u8>, values: &[Value]) {
        self.write_as::<true>(out, values);
    }

    fn write_as<const TEXT: bool>(&self, out: &mut Vec<u8>, values: &[Value]) {
        match self {
            Self::Bare(sql_type) => {
                values.iter().for_each(|it| append::<false, TEXT>(out, sql_type, it));
            }
            Self::Object(members) => {
                list(out, *b"{}", members.iter().zip(values), |out, ((name, sql_type), value)| {
                    out.extend_from_slice(name);
                    append::<false, TEXT>(out, sql_type, value);
                });
            }
        }
    }
}

/// With `TEXT`, a string is JSON text, unless it is the key of a map.
fn append<const ISO: bool, const TEXT: bool>(out: &mut Vec<u8>, sql_type: &SqlType, value: &Value) {
    match (value, sql_type) {
        (Value::String(text), _) if TEXT => out.extend_from_slice(text.as_bytes()),
        (Value::String(text), _) => write_string(out, text),
        (Value::Array(items), SqlType::Array(element)) => {
            list(out, *b"[]", items, |out, item| append::<ISO, TEXT>(out, element, item));
        }
        (Value::Map(entries), SqlType::Map(key_type, value_type)) => {
            list(out, *b"{}", entries, |out, (key, value)| {
                let start = out.len();
                append::<ISO, false>(out, key_type, key);
                if out[start] != b'"' {
                    let text = out.split_off(start);
                    write_string(out, &String::from_utf8_lossy(&text));
                }
                out.push(b':');
                append::<ISO, TEXT>(out, value_type, value);
            });
        }
        (Value::Struct(values), SqlType::Struct(fields)) => {
            list(out, *b"{}", fields.iter().zip(values), |out, (field, value)| {
                write_string(out, &field.name);
                out.push(b':');
                append::<ISO, TEXT>(out, &field.sql_type, value);
            });
        }
        (Value::Null | Value::Array(_) | Value::Map(_) | Value::Struct(_), _) => {
            out.extend_from_slice(b"null");
        }
        (Value::Bytes(_), _) => quoted(out, value),
        (Value::Double(number), _) if !number.is_finite() => quoted(out, value),
        (Value::Date(_) | Value::Time(_) | Value::Timestamp(_), _) if ISO => quoted(out, value),
        _ => scalar::write(out, value),
    }
}

/// For values whose text needs no escapes.
fn quoted(out: &mut Vec<u8>, value: &Value) {
    out.push(b'"');
    scalar::write_iso(out, value);
    out.push(b'"');
}

fn list<T>(
    out: &mut Vec<u8>,
    [open, close]: [u8; 2],
    items: impl IntoIterator<Item = T>,
    mut write: impl FnMut(&mut Vec<u8>, T),
) {
    out.push(open);
    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write(out, item);
    }
    out.push(close);
}
