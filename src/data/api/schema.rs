//! Kafka Connect's schemas.

use std::sync::Arc;

use indexmap::IndexMap;

use super::{Result, Value};

/// The deepest nesting of a schema or a value that a converter accepts.
pub const MAX_DEPTH: usize = 64;

pub type SchemaRef = Arc<Schema>;

#[derive(Debug, Clone, PartialEq)]
pub enum Type {
    Boolean,
    Int8,
    Int16,
    Int32,
    Int64,
    Float32,
    Float64,
    String,
    Bytes,
    Array(SchemaRef),
    Map { key: SchemaRef, value: SchemaRef },
    Struct(Vec<Field>),
}

impl Type {
    /// The name that Kafka Connect uses in messages, in lower case.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Boolean => "boolean",
            Self::Int8 => "int8",
            Self::Int16 => "int16",
            Self::Int32 => "int32",
            Self::Int64 => "int64",
            Self::Float32 => "float32",
            Self::Float64 => "float64",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Array(_) => "array",
            Self::Map { .. } => "map",
            Self::Struct(_) => "struct",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Field {
    pub name: Arc<str>,
    pub schema: SchemaRef,
}

impl Field {
    pub fn new(name: impl Into<Arc<str>>, schema: impl Into<SchemaRef>) -> Self {
        Self { name: name.into(), schema: schema.into() }
    }
}

/// The type of a value. Create each schema once and share it, because caches look up its address.
#[derive(Debug, Clone, PartialEq)]
pub struct Schema {
    pub kind: Type,
    pub optional: bool,
    pub default: Option<Value>,
    /// The name of a struct, or of a [logical type](super::logical).
    pub name: Option<String>,
    pub version: Option<i32>,
    pub doc: Option<String>,
    pub parameters: IndexMap<String, String>,
}

impl Schema {
    /// A required schema without a name.
    #[must_use]
    pub fn new(kind: Type) -> Self {
        Self {
            kind,
            optional: false,
            default: None,
            name: None,
            version: None,
            doc: None,
            parameters: IndexMap::new(),
        }
    }

    #[must_use]
    pub const fn with_optional(mut self, optional: bool) -> Self {
        self.optional = optional;
        self
    }

    #[must_use]
    pub fn with_name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    #[must_use]
    pub const fn with_version(mut self, version: i32) -> Self {
        self.version = Some(version);
        self
    }

    #[must_use]
    pub fn with_default(mut self, default: Value) -> Self {
        self.default = Some(default);
        self
    }

    #[must_use]
    pub fn with_parameter(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.parameters.insert(name.into(), value.into());
        self
    }

    #[must_use]
    pub fn is_named(&self, name: &str) -> bool {
        self.name.as_deref() == Some(name)
    }

    /// The fields of a struct. Other types have none.
    #[must_use]
    pub fn fields(&self) -> &[Field] {
        match &self.kind {
            Type::Struct(fields) => fields,
            _ => &[],
        }
    }

    /// The position and schema of a struct's field.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<(usize, &SchemaRef)> {
        let index = self.fields().iter().position(|field| &*field.name == name)?;
        Some((index, &self.fields()[index].schema))
    }
}

/// A bounded cache of what is derived from schemas, such as an encoder or a transformed schema.
#[derive(Debug)]
pub struct SchemaCache<T> {
    /// By address. Holding the schema prevents the reuse of its address.
    entries: IndexMap<usize, (SchemaRef, T)>,
}

impl<T> Default for SchemaCache<T> {
    fn default() -> Self {
        Self { entries: IndexMap::new() }
    }
}

impl<T> SchemaCache<T> {
    const CAPACITY: usize = 1024;

    /// Returns the entry of `schema` or of an equal schema, and creates it if there is none.
    pub fn get_or_try_insert(
        &mut self,
        schema: &SchemaRef,
        create: impl FnOnce() -> Result<T>,
    ) -> Result<&mut T> {
        let address = Arc::as_ptr(schema).addr();
        let known = (self.entries.get_index_of(&address))
            .or_else(|| self.entries.values().position(|(other, _)| other == schema));
        let index = if let Some(index) = known {
            index
        } else {
            let entry = create()?;
            if self.entries.len() >= Self::CAPACITY {
                self.entries.drain(..Self::CAPACITY / 2);
            }
            self.entries.insert_full(address, (schema.clone(), entry)).0
        };
        Ok(&mut self.entries[index].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Error;

    fn version(version: usize) -> SchemaRef {
        Schema::new(Type::Int32).with_version(version.try_into().unwrap()).into()
    }

    #[test]
    fn only_a_struct_has_fields() {
        let fields = vec![Field::new("a", version(1)), Field::new("b", version(2))];
        let schema = Schema::new(Type::Struct(fields)).with_name("row");
        assert_eq!((schema.field("b"), schema.field("B")), (Some((1, &version(2))), None));
        assert!(schema.is_named("row") && version(1).fields().is_empty());
    }

    #[test]
    fn the_cache_finds_equal_schemas_and_keeps_no_failure() {
        let mut cache = SchemaCache::default();
        assert!(cache.get_or_try_insert(&version(1), || Err(Error::data("failed"))).is_err());
        assert_eq!(cache.get_or_try_insert(&version(1), || Ok(1)), Ok(&mut 1));
        assert_eq!(cache.get_or_try_insert(&version(1), || Ok(2)), Ok(&mut 1));
        assert_eq!(cache.get_or_try_insert(&version(2), || Ok(3)), Ok(&mut 3));
    }

    #[test]
    fn the_cache_is_bounded_and_stays_correct_when_addresses_are_reused() {
        let (mut cache, capacity) = (SchemaCache::default(), SchemaCache::<usize>::CAPACITY);
        for number in 0..2 * capacity {
            assert_eq!(*cache.get_or_try_insert(&version(number), || Ok(number)).unwrap(), number);
            assert!(cache.entries.len() <= capacity);
        }
    }
}
