//! Ottla's own headers of change events, which a source or a transform writes and a sink reads.

use crate::api::{Data, Header, Schema, Type};

/// On a change that precedes the first complete snapshot of its table.
pub(crate) const SNAPSHOT_PENDING: &str = "__ottla.snapshot.pending";
/// On a truncate that `DebeziumTransform` has made a row, to which other transforms may add fields.
pub(crate) const TRUNCATE: &str = "__ottla.truncate";
/// On a truncate whose topic does not have exactly the rows of its table.
const MERGED: &str = "__ottla.merged";
/// Followed by a field's name.
const EXACT_PREFIX: &str = "__ottla.exact.";
/// Followed by the name of a field that has the placeholder, inside a whole change event.
const UNCHANGED_PREFIX: &str = "__ottla.unchanged.";
/// Followed by the name of any other field that lacks its unchanged value: one whose type has no
/// placeholder, or one that a transform has taken out of its event.
const MISSING_PREFIX: &str = "__ottla.missing.";
/// The remedy in each error about such a field.
pub(crate) const SEND_UNCHANGED: &str = "set REPLICA IDENTITY FULL on the source table";
/// Keeps a header converter from reading the text as a number or an array.
const TEXT_PREFIX: &str = "text=";

fn header(name: &str, text: &str) -> Header {
    Header { name: name.into(), data: Data::new(Schema::new(Type::String), text.into()) }
}

pub(crate) fn snapshot_pending() -> Header {
    header(SNAPSHOT_PENDING, "true")
}

pub(crate) fn truncate() -> Header {
    header(TRUNCATE, "true")
}

pub(crate) fn merged() -> Header {
    header(MERGED, "true")
}

pub(crate) fn is_merged(header: &Header) -> bool {
    &*header.name == MERGED
}

pub(crate) fn unchanged(field: &str) -> Header {
    header(&format!("{UNCHANGED_PREFIX}{field}"), "true")
}

pub(crate) fn missing(field: &str) -> Header {
    header(&format!("{MISSING_PREFIX}{field}"), "true")
}

/// The field of [`missing`].
pub(crate) fn missing_field(header: &Header) -> Option<&str> {
    header.name.strip_prefix(MISSING_PREFIX)
}

/// The field of [`unchanged`] or [`missing`].
pub(crate) fn unavailable_field(header: &Header) -> Option<&str> {
    header.name.strip_prefix(UNCHANGED_PREFIX).or_else(|| missing_field(header))
}

/// Carries PostgreSQL's text of a value that its field cannot represent.
pub(crate) fn with_exact_value(field: &str, text: &str) -> Header {
    header(&exact_name(field), &format!("{TEXT_PREFIX}{text}"))
}

pub(crate) fn exact_name(field: &str) -> String {
    format!("{EXACT_PREFIX}{field}")
}

/// The field of [`with_exact_value`], whatever a header converter has made of the text.
pub(crate) fn exact_field(header: &Header) -> Option<&str> {
    header.name.strip_prefix(EXACT_PREFIX)
}

/// The field and the text of [`with_exact_value`].
pub(crate) fn exact_value(header: &Header) -> Option<(&str, &str)> {
    Some((exact_field(header)?, header.data.value.as_str()?.strip_prefix(TEXT_PREFIX)?))
}
