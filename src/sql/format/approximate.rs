//! Finds the columns that only approximate a value or stand in for it, as a capture's header shows.

use ottla_client::Header;
use ottla_data::capture::{EXACT_PREFIX, MISSING_PREFIX, SEND_UNCHANGED, UNCHANGED_PREFIX};

use crate::model::{Column, Error, MATCH_KSQLDB, SqlType};

/// The field of a change event that has the row which those headers describe.
const NEW_ROW: &str = "after";

/// Fails if the query reads such a field. `is_read` takes the index of a value column, and that of
/// the field if it is in a struct.
pub(super) fn check(
    columns: &[Column],
    headers: &[Header],
    is_read: impl Fn(usize, Option<usize>) -> bool,
) -> Result<(), Error> {
    for Header { name, .. } in headers {
        let mut prefixes = [UNCHANGED_PREFIX, MISSING_PREFIX, EXACT_PREFIX].into_iter();
        let Some(field) = prefixes.find_map(|prefix| name.strip_prefix(prefix)) else { continue };
        let upper = field.to_uppercase();
        let is_named = |column: &Column| column.name.to_uppercase() == upper;
        let reads_field = |(index, column): (usize, &Column)| {
            let is_new_row = column.name.eq_ignore_ascii_case(NEW_ROW);
            match &column.sql_type {
                _ if is_named(column) => is_read(index, None),
                SqlType::Struct(fields) if is_new_row => {
                    (0..fields.len()).any(|at| is_named(&fields[at]) && is_read(index, Some(at)))
                }
                // Text or a map has every field of the row.
                _ => is_new_row && is_read(index, None),
            }
        };
        if columns.iter().enumerate().any(reads_field) {
            return Err(error(name, field));
        }
    }
    Ok(())
}

fn error(header: &str, field: &str) -> Error {
    let (fault, remedy) = match header.starts_with(EXACT_PREFIX) {
        true => ("cannot represent its source's value", String::new()),
        false => ("lacks its unchanged value", format!("{SEND_UNCHANGED}, ")),
    };
    Error::data(format!(
        "field {field:.100} {fault}, as the header {header:.120} shows; {remedy}select or declare \
         only other fields, or accept the loss with {MATCH_KSQLDB}"
    ))
}
