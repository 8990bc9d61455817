//! Bounds on what an untrusted schema or payload may expand to.

use crate::api::{Error, MAX_DEPTH, Result, Schema, Type, Value};

/// The estimated memory of one Connect schema, with a copy of a named type for each use.
const SCHEMA_BYTES: usize = 16 << 20;
/// The estimate for one type, without its texts.
const TYPE_BYTES: usize = 256;
/// A payload may expand to this many values, plus [`VALUES_PER_BYTE`] for each of its bytes. Nulls
/// and absent fields occupy no bytes, so its size alone does not bound the memory.
const FREE_VALUES: usize = 100_000;
const VALUES_PER_BYTE: usize = 64;
/// The values of any payload.
pub(super) const MAX_VALUES: usize = 4_000_000;

/// Returns the depth of what is inside a value or a type at `depth`.
pub(super) fn deeper(depth: usize) -> Result<usize> {
    if depth >= MAX_DEPTH {
        return Err(Error::data(format!("the data is nested more than {MAX_DEPTH} levels deep")));
    }
    Ok(depth + 1)
}

/// The values that one payload may still produce.
pub(super) struct ValueBudget(usize);

impl ValueBudget {
    pub(super) fn for_payload(bytes: usize) -> Self {
        Self(bytes.saturating_mul(VALUES_PER_BYTE).saturating_add(FREE_VALUES).min(MAX_VALUES))
    }

    pub(super) fn spend(&mut self, values: usize) -> Result<()> {
        self.0 = self.0.checked_sub(values).ok_or_else(|| {
            Error::data(format!(
                "the payload expands to too many values; the limit is {FREE_VALUES} plus \
                 {VALUES_PER_BYTE} for each byte, and at most {MAX_VALUES}"
            ))
        })?;
        Ok(())
    }

    /// Copies a value that is not in the payload, such as a schema's default.
    pub(super) fn copy(&mut self, value: &Value) -> Result<Value> {
        self.spend(value_bytes(value) / size_of::<Value>())?;
        Ok(value.clone())
    }
}

/// The memory that one schema may still take.
pub(super) struct SchemaBudget(usize);

impl SchemaBudget {
    pub(super) const fn new() -> Self {
        Self(SCHEMA_BYTES)
    }

    pub(super) fn spend(&mut self, bytes: usize) -> Result<()> {
        self.0 = self.0.checked_sub(bytes).ok_or_else(|| {
            Error::data(format!(
                "the schema exceeds {} MiB when its named types are expanded; simplify it",
                SCHEMA_BYTES >> 20
            ))
        })?;
        Ok(())
    }

    /// Charges for a schema, but not for the schemas inside it.
    pub(super) fn charge(&mut self, schema: &Schema) -> Result<()> {
        self.spend(own_bytes(schema))
    }
}

/// The estimated memory of a schema and the schemas inside it.
pub(super) fn schema_bytes(schema: &Schema) -> usize {
    own_bytes(schema)
        + match &schema.kind {
            Type::Array(item) => schema_bytes(item),
            Type::Map { key, value } => schema_bytes(key) + schema_bytes(value),
            _ => schema.fields().iter().map(|field| schema_bytes(&field.schema)).sum(),
        }
}

fn own_bytes(schema: &Schema) -> usize {
    let texts = schema.name.iter().chain(&schema.doc).map(String::len);
    let parameters = schema.parameters.iter().map(|(name, value)| 64 + name.len() + value.len());
    let fields = schema.fields().iter().map(|field| field.name.len());
    let default = schema.default.iter().map(value_bytes);
    TYPE_BYTES + texts.chain(parameters).chain(fields).chain(default).sum::<usize>()
}

fn value_bytes(value: &Value) -> usize {
    size_of::<Value>()
        + match value {
            Value::String(text) => text.len(),
            Value::Bytes(bytes) => bytes.len(),
            Value::Array(items) | Value::Struct(items) => items.iter().map(value_bytes).sum(),
            Value::Map(entries) => {
                entries.iter().map(|(key, value)| value_bytes(key) + value_bytes(value)).sum()
            }
            _ => 0,
        }
}
