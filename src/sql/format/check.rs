//! Which columns each format can hold.

use super::{Part, name_of, timestamp::TimestampReader};
use crate::model::{
    Codec, Column, Error, Format, FormatKind, HeaderColumn, Result, Source, SqlType,
};

/// Checks that `format` can hold `columns`: their number, their types and the wrapping.
pub(crate) fn check_columns(format: &Format, part: Part, columns: &[Column]) -> Result<()> {
    let (kind, name) = (format.kind(), format.name());
    let fail = |reason: &str| Err(Error::statement(format!("the {part} format {name} {reason}")));
    match kind {
        FormatKind::None if part == Part::Value => return fail("is only for keys"),
        FormatKind::None if !columns.is_empty() => {
            return fail("allows no key column; remove it, or set another KEY_FORMAT");
        }
        FormatKind::Kafka if columns.len() > 1 => {
            return fail("supports only one column; use JSON, DELIMITED, AVRO or PROTOBUF");
        }
        FormatKind::Protobuf if format.is_unwrapped => {
            return fail("cannot unwrap a single column");
        }
        _ => {}
    }
    if let Codec::Delimited(Some('"' | '\r' | '\n')) = format.codec {
        return fail("cannot use a quote or a line break as delimiter");
    }
    if !format.uses_registry() && (format.schema_id.is_some() || format.schema_name.is_some()) {
        return fail("has no schema ID or schema name; use AVRO, PROTOBUF or JSON_SR");
    }
    for Column { name, sql_type } in columns {
        if let Some(reason) = unsupported(format, part, sql_type) {
            return fail(&format!("cannot hold column {name} of type {sql_type}: {reason}"));
        }
    }
    Ok(())
}

fn unsupported(format: &Format, part: Part, sql_type: &SqlType) -> Option<&'static str> {
    use SqlType::{Array, Bigint, Boolean, Decimal, Integer, Map, Struct};
    let (kind, inner) = (format.kind(), |sql_type: &SqlType| unsupported(format, part, sql_type));
    match (kind, sql_type) {
        (FormatKind::Kafka, Boolean | Decimal { .. } | Array(_) | Map(..) | Struct(_)) => {
            Some("Kafka has no serializer for it; use JSON or AVRO")
        }
        (FormatKind::Delimited, Array(_) | Map(..) | Struct(_)) => {
            Some("it has no nested types; use JSON or AVRO")
        }
        (_, Map(..)) if part == Part::Key => {
            Some("a key cannot contain a map, because equal maps can have different bytes")
        }
        (_, Map(key, value)) => match **key {
            SqlType::String => inner(value),
            Integer | Bigint | Boolean if kind == FormatKind::Protobuf => inner(value),
            _ => Some("the keys of a map must be strings"),
        },
        (_, Array(element))
            if matches!(format.codec, Codec::ProtobufNosr(_))
                && matches!(**element, Array(_) | Map(..)) =>
        {
            Some("Protobuf has no arrays of arrays or of maps; put the inner one in a STRUCT")
        }
        (_, Array(element)) => inner(element),
        (_, Struct(fields)) => fields.iter().find_map(|field| inner(&field.sql_type)),
        _ => None,
    }
}

/// Checks both formats, the header columns and the timestamp column of a source.
pub(crate) fn check_source(source: &Source) -> Result<()> {
    check_columns(&source.key_format, Part::Key, &source.keys)?;
    check_columns(&source.value_format, Part::Value, &source.values)?;
    let entry = [("KEY", SqlType::String), ("VALUE", SqlType::Bytes)];
    let entry = SqlType::Struct(entry.map(|(name, it)| Column::new(name, it)).into());
    let all = SqlType::Array(entry.into());
    for (index, HeaderColumn { column, header }) in source.headers.iter().enumerate() {
        let (name, expected) =
            (&column.name, if header.is_some() { &SqlType::Bytes } else { &all });
        if column.sql_type != *expected {
            return Err(Error::statement(format!(
                "header column {name} must have type {expected}"
            )));
        }
        let overlaps =
            |it: &&HeaderColumn| header.is_none() || it.header.is_none() || it.header == *header;
        if let Some(other) = source.headers[..index].iter().find(overlaps) {
            return Err(Error::statement(format!(
                "columns {} and {name} read the same header; remove one",
                other.column.name
            )));
        }
    }
    TimestampReader::new(source).map(drop)
}

/// Checks that a statement can write records in the formats of `source`.
pub(crate) fn check_writable(source: &Source) -> Result<()> {
    if [&source.key_format, &source.value_format].iter().any(|it| it.codec == Codec::ConnectJson) {
        return Err(Error::statement(format!(
            "cannot write to {}, because CONNECT_JSON can only be read; use JSON or AVRO",
            source.name
        )));
    }
    Ok(())
}

/// The value of [`Format::is_unwrapped`]. `wraps` is the `WRAP_SINGLE_VALUE` property.
pub(crate) fn is_unwrapped(
    kind: FormatKind,
    part: Part,
    columns: usize,
    wraps: Option<bool>,
) -> Result<bool> {
    let is_flat = matches!(kind, FormatKind::Kafka | FormatKind::Delimited);
    let reason = match wraps.filter(|_| part == Part::Value) {
        None if part == Part::Key => return Ok(columns == 1 && kind != FormatKind::Protobuf),
        None => return Ok(columns == 1 && is_flat),
        Some(_) if columns != 1 => "is only valid with a single value column".to_owned(),
        Some(true) if is_flat => format!("cannot be true for format {}", name_of(kind)),
        Some(false) if kind == FormatKind::Protobuf => "cannot be false for format PROTOBUF".into(),
        Some(wraps) => return Ok(!wraps),
    };
    Err(Error::statement(format!("WRAP_SINGLE_VALUE {reason}")))
}
