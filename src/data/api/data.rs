//! Kafka Connect's values.

use std::sync::Arc;

use bytes::Bytes;

use super::{Schema, SchemaRef};

/// A value. A [logical type](super::logical) has the variant of its underlying type.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Value {
    #[default]
    Null,
    Boolean(bool),
    Int8(i8),
    Int16(i16),
    Int32(i32),
    Int64(i64),
    Float32(f32),
    Float64(f64),
    String(Arc<str>),
    Bytes(Bytes),
    Array(Vec<Self>),
    /// Entries in order. A JSON object without a schema is a map with string keys.
    Map(Vec<(Self, Self)>),
    /// One value for each field of the schema, in order. It never occurs without a schema.
    Struct(Vec<Self>),
}

impl Value {
    #[must_use]
    pub const fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    /// An integer of any width.
    #[must_use]
    pub fn as_i64(&self) -> Option<i64> {
        match *self {
            Self::Int8(number) => Some(number.into()),
            Self::Int16(number) => Some(number.into()),
            Self::Int32(number) => Some(number.into()),
            Self::Int64(number) => Some(number),
            _ => None,
        }
    }

    /// A field of a struct, with its schema, or the entry of a map with string keys.
    #[must_use]
    pub fn field<'a>(
        &'a self,
        schema: Option<&'a Schema>,
        name: &str,
    ) -> Option<(Option<&'a SchemaRef>, &'a Self)> {
        match self {
            Self::Struct(values) => {
                let (index, schema) = schema?.field(name)?;
                Some((Some(schema), values.get(index)?))
            }
            Self::Map(entries) => {
                let (_, value) = entries.iter().find(|(key, _)| key.as_str() == Some(name))?;
                let schema = schema.and_then(|schema| match &schema.kind {
                    super::Type::Map { value, .. } => Some(value),
                    _ => None,
                });
                Some((schema, value))
            }
            _ => None,
        }
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::String(text.into())
    }
}

/// A key, value or header with its schema, if it has one. The default is null without a schema.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Data {
    pub schema: Option<SchemaRef>,
    pub value: Value,
}

impl Data {
    pub fn new(schema: impl Into<SchemaRef>, value: Value) -> Self {
        Self { schema: Some(schema.into()), value }
    }

    #[must_use]
    pub const fn schemaless(value: Value) -> Self {
        Self { schema: None, value }
    }
}
