//! The bounds on schemas and payloads.

use super::{Dependency, SchemaError};

/// The text of one schema.
pub const SCHEMA_BYTES: usize = 2 << 20;
/// The text of a schema together with all of its references.
pub const RESOLVED_BYTES: usize = 8 << 20;
/// The direct and indirect references of a schema.
pub const REFERENCES: usize = 1_000;
/// Nested brackets and braces in a schema's text, and nested values in a payload.
pub const DEPTH: usize = 120;
/// The incompatibilities that one check reports.
pub const INCOMPATIBILITIES: usize = 100;

pub(super) fn check_sizes(text: &str, dependencies: &[Dependency]) -> Result<(), SchemaError> {
    let referenced: usize = dependencies.iter().map(|dependency| dependency.text.len()).sum();
    let checks = [
        (text.len(), SCHEMA_BYTES, "bytes; split it and use references"),
        (dependencies.len(), REFERENCES, "direct and indirect references; merge some of them"),
        (text.len() + referenced, RESOLVED_BYTES, "bytes with its references; remove unused ones"),
    ];
    match checks.into_iter().find(|(actual, limit, _)| actual > limit) {
        Some((actual, limit, what)) => Err(SchemaError::new(format!(
            "the limit is {limit}, but the schema has {actual} {what}"
        ))),
        None => Ok(()),
    }
}
