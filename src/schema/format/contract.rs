//! What a registry's settings and data contracts need from a schema: tags, field names and the
//! lenient compatibility policy.

use serde::Deserialize;

use super::{Incompatibility, Parsed, Schema, SchemaError, guarded};

/// The tags of one record or field, as `schemaTagsToAdd` and `schemaTagsToRemove` list them.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Tags {
    pub(super) schema_entity: Entity,
    pub(super) tags: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "entityType", content = "entityPath")]
pub(super) enum Entity {
    #[serde(rename = "sr_record", alias = "SR_RECORD")]
    Record(String),
    /// The record's name, a dot and the field's name.
    #[serde(rename = "sr_field", alias = "SR_FIELD")]
    Field(String),
}

/// The schema's text with the tags of `previous` and of `add`, and without those of `remove`.
/// `None` if the schema is not Avro and needs no change.
pub fn retag(
    schema: Schema,
    previous: Option<&Schema>,
    add: &[Tags],
    remove: &[Tags],
) -> Result<Option<String>, SchemaError> {
    let has_tags = previous.is_some_and(|previous| {
        let text = previous.canonical();
        text.contains("\"confluent:tags\"") || (text.contains("_meta)") && text.contains("tags"))
    });
    let format = schema.format();
    match schema.parsed {
        Parsed::Avro(avro) => {
            let previous = previous.and_then(|previous| match &previous.parsed {
                Parsed::Avro(previous) => Some(previous),
                _ => None,
            });
            guarded(|| avro.retag(previous, add, remove)).map_err(SchemaError::new)?.map(Some)
        }
        _ if add.is_empty() && remove.is_empty() && !has_tags => Ok(None),
        _ => Err(SchemaError::new(format!(
            "schemaTagsToAdd, schemaTagsToRemove and propagateSchemaTags need Avro; write the \
             tags in the text of a {format} schema"
        ))),
    }
}

/// Whether the schema's top-level record, object or messages have this field.
#[must_use]
pub fn has_field(schema: &Schema, name: &str) -> bool {
    match &schema.parsed {
        Parsed::Avro(schema) => schema.has_field(name),
        Parsed::Json(schema) => schema.has_field(name),
        Parsed::Protobuf(schema) => {
            schema.descriptor().messages().any(|message| message.get_field_by_name(name).is_some())
        }
    }
}

/// [`Schema::incompatibilities`], if a JSON writer never writes a property that only the reader
/// declares.
#[must_use]
pub fn lenient_incompatibilities(reader: &Schema, writer: &Schema) -> Vec<Incompatibility> {
    let lenient = match (&reader.parsed, &writer.parsed) {
        (Parsed::Json(reader), Parsed::Json(writer)) => {
            guarded(|| reader.lenient_incompatibilities(writer)).ok()
        }
        _ => None,
    };
    lenient.unwrap_or_else(|| reader.incompatibilities(writer))
}
