//! The keywords of each draft, and the check of one subschema against its meta-schema.

use std::collections::BTreeSet;

use jsonschema::Draft;
use serde_json::{Map, Value, json};

use super::{index::Fault, value::excerpt};

/// Keywords that never affect validation, so they may have a value of any type.
const ANNOTATIONS: [&str; 11] = [
    "$comment",
    "contentEncoding",
    "contentMediaType",
    "contentSchema",
    "deprecated",
    "description",
    "examples",
    "format",
    "readOnly",
    "title",
    "writeOnly",
];

/// What a keyword's value holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// A subschema, or an array of them.
    Schemas,
    /// An object of subschemas or of lists of property names.
    SchemaMap,
    /// A list of names whose order has no meaning.
    Names,
    Other,
}

impl Shape {
    pub(super) fn of(keyword: &str) -> Self {
        match keyword {
            "additionalItems" | "additionalProperties" | "allOf" | "anyOf" | "contains" => {
                Self::Schemas
            }
            "else" | "if" | "items" | "not" | "oneOf" | "prefixItems" | "propertyNames" => {
                Self::Schemas
            }
            "then" | "unevaluatedItems" | "unevaluatedProperties" => Self::Schemas,
            "$defs" | "definitions" | "patternProperties" | "properties" => Self::SchemaMap,
            "dependencies" | "dependentRequired" | "dependentSchemas" => Self::SchemaMap,
            "required" | "type" => Self::Names,
            _ => Self::Other,
        }
    }
}

/// The draft that a document declares. An absent or unknown `$schema` selects draft 7.
pub(super) fn draft_of(root: &Value) -> Draft {
    let uri = root.get("$schema").and_then(Value::as_str).unwrap_or_default();
    let drafts = [
        ("/draft-04/", Draft::Draft4),
        ("/draft-06/", Draft::Draft6),
        ("/draft/2019-09/", Draft::Draft201909),
        ("/draft/2020-12/", Draft::Draft202012),
    ];
    drafts.into_iter().find(|(part, _)| uri.contains(part)).map_or(Draft::Draft7, |found| found.1)
}

/// Whether a keyword has a meaning in a draft. If not, it is a custom annotation.
pub(super) fn applies(draft: Draft, keyword: &str) -> bool {
    match keyword {
        "id" => draft == Draft::Draft4,
        "$id" | "const" | "contains" | "propertyNames" => draft >= Draft::Draft6,
        "if" | "then" | "else" => draft >= Draft::Draft7,
        "$anchor"
        | "dependentRequired"
        | "dependentSchemas"
        | "maxContains"
        | "minContains"
        | "unevaluatedItems"
        | "unevaluatedProperties" => draft >= Draft::Draft201909,
        "$recursiveAnchor" | "$recursiveRef" => draft == Draft::Draft201909,
        "additionalItems" => draft <= Draft::Draft201909,
        "$dynamicAnchor" | "$dynamicRef" | "prefixItems" => draft == Draft::Draft202012,
        _ => true,
    }
}

/// The subschemas directly below a schema.
pub(super) fn subschemas(draft: Draft, schema: &Map<String, Value>) -> Vec<&Value> {
    let mut found = Vec::new();
    for (keyword, value) in schema.iter().filter(|(keyword, _)| applies(draft, keyword)) {
        match (Shape::of(keyword), value) {
            (Shape::Schemas, Value::Array(items)) => found.extend(items),
            (Shape::Schemas, _) => found.push(value),
            (Shape::SchemaMap, Value::Object(members)) => found.extend(members.values()),
            _ => {}
        }
    }
    found.retain(|value| value.is_object());
    found
}

/// Checks the keywords of one subschema, but not the subschemas below it.
///
/// Breaches that leave no doubt about the meaning pass, as in Confluent's registry: annotations of
/// the wrong type, and lists of names that are empty or repeat a name.
///
/// On a whole document, the meta-schema's `anyOf` would hide the place of an error and collect an
/// unbounded number of others, and its `uniqueItems` can take quadratic time.
pub(super) fn check(draft: Draft, schema: &Value) -> Result<(), Fault<'_>> {
    let Value::Object(members) = schema else {
        return match schema {
            Value::Bool(_) => Ok(()),
            _ => Err(Fault::at(schema, "a schema must be an object or a boolean")),
        };
    };
    let mut shallow = Map::new();
    for (keyword, value) in members.iter().filter(|(keyword, _)| applies(draft, keyword)) {
        let is_empty_list = keyword == "required" && value.as_array().is_some_and(Vec::is_empty);
        if !is_empty_list && !ANNOTATIONS.contains(&keyword.as_str()) {
            shallow.insert(keyword.clone(), shallow_copy(keyword, value)?);
        }
    }
    let shallow = Value::Object(shallow);
    let (name, result) = match draft {
        Draft::Draft4 => ("4", jsonschema::draft4::meta::validate(&shallow)),
        Draft::Draft6 => ("6", jsonschema::draft6::meta::validate(&shallow)),
        Draft::Draft201909 => ("2019-09", jsonschema::draft201909::meta::validate(&shallow)),
        Draft::Draft202012 => ("2020-12", jsonschema::draft202012::meta::validate(&shallow)),
        _ => ("7", jsonschema::draft7::meta::validate(&shallow)),
    };
    result.map_err(|error| {
        let place = schema.pointer(error.instance_path().as_str()).unwrap_or(schema);
        Fault::at(place, format!("not valid in JSON Schema draft {name}: {}", excerpt(&error)))
    })
}

/// Empties subschemas, and patterns, which the meta-schema would parse before their size is checked.
fn shallow_copy<'a>(keyword: &str, value: &'a Value) -> Result<Value, Fault<'a>> {
    let emptied = |value: &'a Value| match value {
        Value::Object(_) => Ok(json!({})),
        Value::Bool(_) => Ok(value.clone()),
        _ => Err(Fault::at(value, "a schema must be an object or a boolean")),
    };
    let names = |list: &'a [Value]| match list.iter().find(|name| !name.is_string()) {
        Some(other) => Err(Fault::at(other, format!("`{keyword}` must list strings"))),
        None => {
            let distinct: BTreeSet<_> = list.iter().filter_map(Value::as_str).collect();
            Ok(if distinct.len() == list.len() { list.into() } else { Value::from_iter(distinct) })
        }
    };
    match (Shape::of(keyword), value) {
        (Shape::Schemas, Value::Array(items)) => items.iter().map(emptied).collect(),
        (Shape::Schemas, _) => emptied(value),
        (_, Value::Object(members)) if keyword == "patternProperties" => {
            members.values().map(|member| Ok(("", emptied(member)?))).collect()
        }
        (Shape::SchemaMap, Value::Object(members)) => {
            let copy = |(name, member): (&String, &'a Value)| match member {
                Value::Array(list) if list.is_empty() => Ok((name.clone(), json!([""]))),
                Value::Array(list) => Ok((name.clone(), names(list)?)),
                _ if keyword == "dependentRequired" => Ok((name.clone(), Value::Null)),
                _ => Ok((name.clone(), emptied(member)?)),
            };
            members.iter().map(copy).collect()
        }
        (Shape::Names, Value::Array(list)) if keyword == "type" && list.len() > 7 => {
            Err(Fault::at(value, "`type` lists more than the seven types"))
        }
        (Shape::Names, Value::Array(list)) => names(list),
        (_, Value::Array(list)) if keyword == "enum" && !list.is_empty() => Ok(json!([null])),
        // Generators write references such as `#/definitions/List<Item>`, which are not URIs.
        (_, Value::String(_)) if keyword == "$ref" => Ok(json!("#")),
        (_, Value::String(_)) if keyword == "pattern" => Ok(json!("")),
        _ => Ok(value.clone()),
    }
}
