//! Derives the fields of an index's mapping from a schema. No I/O.
//!
//! A field's type cannot change later, so numbers get the widest type, and a column may widen.

use ottla_connect_api::{MAX_DEPTH, Schema, Type, logical};
use serde_json::{Map, Value as Json, json};

use super::document::is_object;

/// Marks a mapping that the connector has created, and may therefore extend.
const MARK: &str = "ottla";

/// The request that adds the missing fields of `schema` to the mapping `current`. There is none if
/// no field is missing, or if a user has defined the mapping.
pub(super) fn extension(current: &Json, schema: &Schema, is_compact: bool) -> Option<Json> {
    let is_empty = current.as_object().is_some_and(Map::is_empty);
    if !is_empty && current["_meta"][MARK].is_null() {
        return None;
    }
    let mut request = missing(current, &field(schema, is_compact, 0)?)?;
    if is_empty {
        request["_meta"] = json!({ MARK: "derived from schemas" });
    }
    Some(request).filter(|request| request["properties"].is_object())
}

fn missing(current: &Json, wanted: &Json) -> Option<Json> {
    if current.is_null() {
        return Some(wanted.clone());
    }
    if current["type"].as_str().is_some_and(|kind| kind != "object") {
        return None;
    }
    let absent = |(name, wanted): (&String, &Json)| {
        Some((name.clone(), missing(&current["properties"][name], wanted)?))
    };
    let fields: Map<_, _> = wanted["properties"].as_object()?.iter().filter_map(absent).collect();
    (!fields.is_empty()).then(|| json!({ "properties": fields }))
}

/// `None` leaves the field to the server's dynamic mapping.
fn field(schema: &Schema, is_compact: bool, depth: usize) -> Option<Json> {
    let object = |members: Vec<(&str, &Schema)>| {
        let member = |(name, schema): (&str, _)| {
            Some((name.to_owned(), field(schema, is_compact, depth + 1)?))
        };
        json!({ "properties": members.into_iter().filter_map(member).collect::<Map<_, _>>() })
    };
    Some(match (&schema.kind, schema.name.as_deref()) {
        _ if depth > MAX_DEPTH => return None,
        // In the default order of formats, 2024 milliseconds would be a year.
        (_, Some(logical::TIMESTAMP)) => {
            json!({"type": "date", "format": "epoch_millis||strict_date_optional_time"})
        }
        // A value such as `infinity` stays in the document, and the server lists it in `_ignored`.
        (_, Some("io.debezium.time.ZonedTimestamp")) => {
            json!({"type": "date", "ignore_malformed": true})
        }
        (Type::Float32 | Type::Float64, _) | (_, Some(logical::DECIMAL)) => {
            json!({"type": "double"})
        }
        (Type::Boolean, _) => json!({"type": "boolean"}),
        (Type::Int8 | Type::Int16 | Type::Int32 | Type::Int64, _) => json!({"type": "long"}),
        (Type::String, _) => {
            json!({"type": "text", "fields": {"keyword": {"type": "keyword", "ignore_above": 256}}})
        }
        (Type::Bytes, _) => json!({"type": "binary"}),
        (Type::Array(item), _) => field(item, is_compact, depth + 1)?,
        (Type::Map { key, .. }, _) if is_object(key, is_compact) || depth == 0 => return None,
        (Type::Map { key, value }, _) => object(vec![("key", key), ("value", value)]),
        (Type::Struct(fields), _) => {
            object(fields.iter().map(|it| (&*it.name, &*it.schema)).collect())
        }
    })
}
