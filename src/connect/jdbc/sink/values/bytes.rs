//! Tells binary data from the text of a type that a capture does not know, such as a composite.
//!
//! Both are bytes. The capture marks the text in the schema of a record's value, but not in that of
//! its key. Invariant: bytes without the mark are written only to a column that stores bytes,
//! unless the config accepts their hexadecimal form outside the key.

pub(in crate::sink) use ottla_connect_api::text_mark::{is_text, with_mark};
use ottla_connect_api::{Schema, Type};

use super::{Logical, logical};
use crate::{
    session::Dialect,
    sink::{change::Cell, mysql, table::Column},
};

pub(in crate::sink) const UNMARKED: &str = "the schema does not state whether the field's bytes \
    are binary data or text; use a binary column, or for a type such as a composite, take a new \
    snapshot with a converter that keeps schema parameters";

/// The schema of an array's elements, or else `schema` itself.
fn element(schema: &Schema) -> &Schema {
    match &schema.kind {
        Type::Array(inner) => element(inner),
        _ => schema,
    }
}

/// Whether the value or its elements are bytes that may be binary data or text.
pub(in crate::sink) fn is_unmarked(schema: &Schema) -> bool {
    let schema = element(schema);
    schema.kind == Type::Bytes && matches!(logical(schema), Logical::None) && !is_text(schema)
}

/// Whether `column` has the type that the sink would give this field if it had no mark.
pub(in crate::sink) fn has_binary_column(schema: &Schema, column: &Column) -> bool {
    matches!(
        (&schema.kind, column.type_name.as_str()),
        (Type::Bytes, "bytea" | "longblob" | "varbinary") | (Type::Array(_), "_bytea")
    )
}

/// Whether the column's value depends on a mark that the cell lacks.
pub(in crate::sink) fn is_ambiguous(cell: &Cell<'_>, column: &Column, dialect: Dialect) -> bool {
    let stores_bytes = || match (dialect, &cell.schema.kind, column.type_name.as_str()) {
        (Dialect::MySql, ..) => !mysql::values::is_number(column),
        // The sink's own type for an array of arrays.
        (_, Type::Array(inner), "jsonb") => matches!(inner.kind, Type::Array(_)),
        _ => has_binary_column(cell.schema, column),
    };
    is_unmarked(cell.schema) && !cell.value.is_null() && cell.exact.is_none() && !stores_bytes()
}
