//! Ottla's own headers of change events, which a source or a transform writes and a sink reads.

use ottla_data::capture::{EXACT_PREFIX, MERGED_HEADER, MISSING_PREFIX, UNCHANGED_PREFIX};
pub use ottla_data::capture::{SEND_UNCHANGED, SNAPSHOT_PENDING_HEADER, TRUNCATE_HEADER};

use super::{Data, Header, Schema, Type};

/// On a delete from a partitioned table, which may be the first half of a move to another partition.
const PARTITIONED_HEADER: &str = "__ottla.partitioned";
/// Keeps a header converter from reading the text as a number or an array.
const TEXT_PREFIX: &str = "text=";

fn header(name: &str, text: &str) -> Header {
    Header { name: name.into(), data: Data::new(Schema::new(Type::String), text.into()) }
}

pub fn snapshot_pending() -> Header {
    header(SNAPSHOT_PENDING_HEADER, "true")
}

pub fn truncate() -> Header {
    header(TRUNCATE_HEADER, "true")
}

pub fn merged() -> Header {
    header(MERGED_HEADER, "true")
}

pub fn is_merged(header: &Header) -> bool {
    &*header.name == MERGED_HEADER
}

pub fn partitioned() -> Header {
    header(PARTITIONED_HEADER, "true")
}

pub fn is_partitioned(header: &Header) -> bool {
    &*header.name == PARTITIONED_HEADER
}

pub fn unchanged(field: &str) -> Header {
    header(&format!("{UNCHANGED_PREFIX}{field}"), "true")
}

pub fn missing(field: &str) -> Header {
    header(&format!("{MISSING_PREFIX}{field}"), "true")
}

/// The field of [`missing`].
pub fn missing_field(header: &Header) -> Option<&str> {
    header.name.strip_prefix(MISSING_PREFIX)
}

/// The field of [`unchanged`] or [`missing`].
pub fn unavailable_field(header: &Header) -> Option<&str> {
    header.name.strip_prefix(UNCHANGED_PREFIX).or_else(|| missing_field(header))
}

/// Carries PostgreSQL's text of a value that its field cannot represent.
pub fn with_exact_value(field: &str, text: &str) -> Header {
    header(&exact_name(field), &format!("{TEXT_PREFIX}{text}"))
}

pub fn exact_name(field: &str) -> String {
    format!("{EXACT_PREFIX}{field}")
}

/// The field of [`with_exact_value`], whatever a header converter has made of the text.
pub fn exact_field(header: &Header) -> Option<&str> {
    header.name.strip_prefix(EXACT_PREFIX)
}

/// The field and the text of [`with_exact_value`].
pub fn exact_value(header: &Header) -> Option<(&str, &str)> {
    Some((exact_field(header)?, header.data.value.as_str()?.strip_prefix(TEXT_PREFIX)?))
}
