//! Ottla's own headers of change events, which a source or a transform writes and a sink reads.

use ottla_data::capture::{EXACT_PREFIX, MERGED_HEADER, MISSING_PREFIX, UNCHANGED_PREFIX};
pub(crate) use ottla_data::capture::{SEND_UNCHANGED, SNAPSHOT_PENDING_HEADER, TRUNCATE_HEADER};

use super::{Data, Header, Schema, Type};

/// Keeps a header converter from reading the text as a number or an array.
const TEXT_PREFIX: &str = "text=";

fn header(name: &str, text: &str) -> Header {
    Header { name: name.into(), data: Data::new(Schema::new(Type::String), text.into()) }
}

pub(crate) fn snapshot_pending() -> Header {
    header(SNAPSHOT_PENDING_HEADER, "true")
}

pub(crate) fn truncate() -> Header {
    header(TRUNCATE_HEADER, "true")
}

pub(crate) fn merged() -> Header {
    header(MERGED_HEADER, "true")
}

pub(crate) fn is_merged(header: &Header) -> bool {
    &*header.name == MERGED_HEADER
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
