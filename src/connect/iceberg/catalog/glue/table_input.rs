//! What Glue stores about a table, as Iceberg's `IcebergToGlueConverter` derives it. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};

use crate::spec::{Field, TableMetadata, Type};

const MAX_COMMENT_CHARS: usize = 255;
const MAX_DESCRIPTION_CHARS: usize = 2048;
/// Lake Formation grants access to these locations together with the table's.
const LOCATION_PROPERTIES: [&str; 4] = [
    "write.data.path",
    "write.metadata.path",
    "write.object-storage.path",
    "write.folder-storage.path",
];

/// An update replaces the whole entry, so it repeats what users have set in the `existing` one.
pub(super) fn table_input(
    name: &str,
    table: &TableMetadata,
    location: &str,
    existing: Option<&Json>,
) -> Json {
    let existing = existing.unwrap_or(&Json::Null);
    let mut parameters = existing["Parameters"].as_object().cloned().unwrap_or_default();
    parameters.insert("table_type".into(), "ICEBERG".into());
    if let Some(previous) = parameters.insert("metadata_location".into(), location.into()) {
        parameters.insert("previous_metadata_location".into(), previous);
    }
    let others = LOCATION_PROPERTIES.iter().filter_map(|key| table.properties.get(*key));
    let mut input = json!({
        "Name": name, "TableType": "EXTERNAL_TABLE", "Parameters": parameters,
        "StorageDescriptor": {
            "Location": table.location, "AdditionalLocations": BTreeSet::from_iter(others),
            "Columns": columns(table, &existing["StorageDescriptor"]["Columns"]),
        },
    });
    for key in ["Description", "Owner"].into_iter().filter(|key| existing[*key].is_string()) {
        input[key] = existing[key].clone();
    }
    if let Some(comment) = table.properties.get("comment") {
        input["Description"] = line(comment, MAX_DESCRIPTION_CHARS).into();
    }
    input
}

/// Glue would reject the commit for a longer text. The metadata file has all of it.
fn line(text: &str, max_chars: usize) -> String {
    text.chars().take(max_chars).map(|it| if it.is_control() { ' ' } else { it }).collect()
}

/// The current columns, followed by those that only earlier schemas have.
fn columns(table: &TableMetadata, existing: &Json) -> Vec<Json> {
    let existing = existing.as_array().into_iter().flatten().rev();
    let comments: BTreeMap<_, _> =
        existing.filter_map(|it| Some((it["Name"].as_str()?, it["Comment"].as_str()?))).collect();
    let (mut columns, mut names) = (Vec::new(), BTreeSet::new());
    for schema in std::iter::once(table.schema()).chain(&table.schemas) {
        for field in schema.fields.iter().filter(|field| names.insert(&field.name)) {
            let mut column = json!({"Name": field.name, "Type": type_name(&field.kind), "Parameters": {
                "iceberg.field.id": field.id.to_string(),
                "iceberg.field.optional": (!field.required).to_string(),
                "iceberg.field.current": (schema.id == table.current_schema_id).to_string(),
            }});
            let doc = field.doc.as_deref().filter(|doc| !doc.is_empty());
            if let Some(comment) = doc.or_else(|| comments.get(&*field.name).copied()) {
                column["Comment"] = line(comment, MAX_COMMENT_CHARS).into();
            }
            columns.push(column);
        }
    }
    columns
}

/// Hive's nearest type. Engines take the real one from the metadata file.
fn type_name(kind: &Type) -> String {
    match kind {
        Type::Long => "bigint".into(),
        Type::Time | Type::Uuid => "string".into(),
        Type::Timestamptz => "timestamp".into(),
        Type::Fixed(_) => "binary".into(),
        Type::Decimal { precision, scale } => format!("decimal({precision},{scale})"),
        Type::Struct(fields) => {
            let member = |field: &Field| format!("{}:{}", field.name, type_name(&field.kind));
            format!("struct<{}>", Vec::from_iter(fields.iter().map(member)).join(","))
        }
        Type::List(element) => format!("array<{}>", type_name(&element.kind)),
        Type::Map(key, value) => {
            format!("map<{},{}>", type_name(&key.kind), type_name(&value.kind))
        }
        same => same.to_string(),
    }
}
