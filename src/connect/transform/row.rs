//! Access to the fields of a key or value, and the derivation of struct schemas.

use std::collections::BTreeSet;

use ottla_connect_api::{Data, Error, Field, Result, Schema, SchemaRef, Type, Value};

pub(super) type Entries = Vec<(Value, Value)>;

/// A key or value that has fields.
pub(super) enum Row<'a> {
    /// There is one value for each field.
    Struct(&'a mut SchemaRef, &'a mut Vec<Value>),
    /// A map without a schema.
    Map(&'a mut Entries),
}

impl<'a> Row<'a> {
    pub(super) fn new(data: &'a mut Data) -> Result<Self> {
        match (&mut data.schema, &mut data.value) {
            (Some(schema), Value::Struct(values)) => {
                if schema.fields().len() != values.len() {
                    return Err(Error::data("a struct does not have the fields of its schema"));
                }
                Ok(Self::Struct(schema, values))
            }
            (None, Value::Map(entries)) => Ok(Self::Map(entries)),
            (_, value) => Err(not_a_row(value)),
        }
    }
}

pub(super) fn not_a_row(value: &Value) -> Error {
    let advice = match value {
        Value::Null => "skip tombstones with the RecordIsTombstone predicate",
        _ => "check the converter and the order of the transforms",
    };
    let found = type_name(value);
    Error::data(format!(
        "expected a struct, or a map without a schema, but found {found}; {advice}"
    ))
}

pub(super) const fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Boolean(_) => "boolean",
        Value::Int8(_) => "int8",
        Value::Int16(_) => "int16",
        Value::Int32(_) => "int32",
        Value::Int64(_) => "int64",
        Value::Float32(_) => "float32",
        Value::Float64(_) => "float64",
        Value::String(_) => "string",
        Value::Bytes(_) => "bytes",
        Value::Array(_) => "array",
        Value::Map(_) => "map",
        Value::Struct(_) => "struct",
    }
}

/// Adds a field's name to an error.
pub(super) fn in_field(name: &str) -> impl Fn(Error) -> Error {
    move |error| error.context(format_args!("field '{name:.100}'"))
}

/// The position and schema of a field that the config names.
pub(super) fn require_field<'a>(schema: &'a Schema, name: &str) -> Result<(usize, &'a SchemaRef)> {
    schema.field(name).ok_or_else(|| {
        Error::data(format!(
            "the schema has no field '{name:.100}'; correct the name, or add a predicate"
        ))
    })
}

/// A copy of a map's entry, which is null if it is absent.
pub(super) fn entry(entries: &Entries, name: &str) -> Value {
    let entry = entries.iter().rfind(|(key, _)| key.as_str() == Some(name));
    entry.map(|(_, value)| value.clone()).unwrap_or_default()
}

/// Replaces every entry called `name`. Like Kafka, it treats an absent entry as null and adds it.
pub(super) fn update_entry(
    entries: &mut Entries,
    name: &str,
    mut update: impl FnMut(&Value) -> Result<Value>,
) -> Result<()> {
    if !entries.iter().any(|(key, _)| key.as_str() == Some(name)) {
        entries.push((name.into(), Value::Null));
    }
    for (_, value) in entries.iter_mut().filter(|(key, _)| key.as_str() == Some(name)) {
        *value = update(value).map_err(in_field(name))?;
    }
    Ok(())
}

/// A required struct with the name, version, doc and parameters of `original`.
pub(super) fn derive_struct(original: &Schema, fields: Vec<Field>) -> Result<Schema> {
    let mut names = BTreeSet::new();
    if let Some(Field { name, .. }) = fields.iter().find(|field| !names.insert(&*field.name)) {
        return Err(Error::data(format!(
            "the result would have two fields called '{name:.100}'; rename or exclude one"
        )));
    }
    Ok(Schema { kind: Type::Struct(fields), optional: false, default: None, ..original.clone() })
}

/// Keeps the values whose position is true in `kept`.
pub(super) fn retain(values: &mut Vec<Value>, kept: &[bool]) {
    let mut kept = kept.iter();
    values.retain(|_| kept.next() == Some(&true));
}
