//! `Flatten`, which replaces nested structs and maps with fields whose names are paths.
//!
//! It recurses once for each level of nesting, which converters limit.

use std::{mem, sync::Arc};

use indexmap::IndexMap;
use ottla_connect_api::{
    Config, ConfigDef, Error, Field, Key, KeyType, Lossy, LossyModes, Record, Result, Schema,
    SchemaCache, SchemaRef, Transform, Type, Value,
};

use super::{
    Nulls, Side, allow_overwrite, keys, replace_null_key,
    row::{self, Entries, Row},
    text_or_empty,
};

/// The names of one record. Each repeats those of its parents, so the input does not bound them.
const MAX_NAME_BYTES: usize = 16 << 20;

pub(super) struct Flatten {
    side: Side,
    delimiter: String,
    nulls: Nulls,
    modes: LossyModes,
    schemas: SchemaCache<SchemaRef>,
}

impl Flatten {
    pub(super) fn definition() -> ConfigDef {
        let doc = "The text between the names of a field and its parent.";
        keys([Key::new("delimiter", KeyType::String, doc).default("."), replace_null_key()])
    }

    pub(super) fn new(config: &Config, side: Side) -> Result<Self> {
        let delimiter = text_or_empty(config, "delimiter").unwrap_or_default().to_owned();
        let (nulls, modes) = (Nulls::new(config), LossyModes::new(config.raw()));
        Ok(Self { side, delimiter, nulls, modes, schemas: SchemaCache::default() })
    }
}

impl Transform for Flatten {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let data = self.side.of(&mut record);
        if data.value.is_null() {
            return Ok(Some(record));
        }
        // A key's bytes select its partition, so it cannot keep what Kafka's transform removes.
        let keeps_empty_maps =
            matches!(self.side, Side::Value) && !self.modes.allows(Lossy::DropFields);
        let mut names = Names { delimiter: &self.delimiter, keeps_empty_maps, ..Names::default() };
        match Row::new(data)? {
            Row::Map(entries) => {
                let mut flat = IndexMap::new();
                names.flatten_map("", mem::take(entries), &mut flat)?;
                entries.extend(flat.into_iter().map(|(name, value)| (Value::String(name), value)));
                if names.has_dropped_map {
                    self.modes
                        .require(Lossy::DropFields, "an empty map in the key has no field")?;
                }
                if names.has_collision {
                    allow_overwrite(self.modes, "set a delimiter that no field name contains")?;
                }
            }
            Row::Struct(schema, values) => {
                let derived = self.schemas.get_or_try_insert(schema, || {
                    let (mut flat, default) = (Vec::new(), schema.default.as_ref());
                    names.flatten_schema("", schema, schema.optional, default, &mut flat)?;
                    Ok(row::derive_struct(schema, flat)?.into())
                })?;
                let nested = mem::replace(values, Vec::with_capacity(derived.fields().len()));
                flatten_struct(schema, Some(nested), self.nulls, values);
                *schema = derived.clone();
            }
        }
        Ok(Some(record))
    }
}

#[derive(Default)]
struct Names<'a> {
    delimiter: &'a str,
    bytes: usize,
    has_collision: bool,
    keeps_empty_maps: bool,
    has_dropped_map: bool,
}

impl Names<'_> {
    fn join(&mut self, parent: &str, name: &str) -> Result<Arc<str>> {
        let delimiter = if parent.is_empty() { "" } else { self.delimiter };
        self.bytes += parent.len() + delimiter.len() + name.len();
        if self.bytes > MAX_NAME_BYTES {
            let limit = MAX_NAME_BYTES >> 20;
            return Err(Error::data(format!("the flattened field names exceed {limit} MiB")));
        }
        Ok([parent, delimiter, name].concat().into())
    }

    fn flatten_map(
        &mut self,
        parent: &str,
        entries: Entries,
        flat: &mut IndexMap<Arc<str>, Value>,
    ) -> Result<()> {
        for (key, value) in entries {
            let key = key.as_str().ok_or_else(|| {
                Error::data("cannot flatten a map with a key that is not a string")
            })?;
            let name = self.join(parent, key)?;
            match value {
                Value::Map(entries) if !entries.is_empty() => {
                    self.flatten_map(&name, entries, flat)?;
                }
                Value::Map(_) if !self.keeps_empty_maps => self.has_dropped_map = true,
                value => self.has_collision |= flat.insert(name, value).is_some(),
            }
        }
        Ok(())
    }

    /// A field inherits optionality from its parents, and a default if it has none.
    fn flatten_schema(
        &mut self,
        parent: &str,
        schema: &Schema,
        is_optional: bool,
        default: Option<&Value>,
        flat: &mut Vec<Field>,
    ) -> Result<()> {
        for field in schema.fields() {
            let name = self.join(parent, &field.name)?;
            let optional = is_optional || field.schema.optional;
            let inherited = default.and_then(|default| default.field(Some(schema), &field.name));
            let inherited = inherited.map(|(_, value)| value).filter(|value| !value.is_null());
            let default = field.schema.default.as_ref().or(inherited);
            match field.schema.kind {
                Type::Struct(_) => {
                    self.flatten_schema(&name, &field.schema, optional, default, flat)?;
                }
                Type::Map { .. } => {
                    let advice = "cannot flatten a map with a schema; exclude it with ReplaceField";
                    return Err(row::in_field(&name)(Error::data(advice)));
                }
                _ => {
                    let (default, schema) = (default.cloned(), Schema::clone(&field.schema));
                    flat.push(Field::new(name, Schema { optional, default, ..schema }));
                }
            }
        }
        Ok(())
    }
}

/// `values` is `None` for a null struct, all of whose fields become null.
fn flatten_struct(
    schema: &Schema,
    mut values: Option<Vec<Value>>,
    nulls: Nulls,
    flat: &mut Vec<Value>,
) {
    if let Some(values) = &mut values {
        nulls.fill(schema, values);
    }
    let mut values = values.into_iter().flatten();
    for Field { schema, .. } in schema.fields() {
        match (&schema.kind, values.next().unwrap_or_default()) {
            (Type::Struct(_), Value::Struct(inner)) => {
                flatten_struct(schema, Some(inner), nulls, flat);
            }
            (Type::Struct(_), _) => flatten_struct(schema, None, nulls, flat),
            (_, value) => flat.push(value),
        }
    }
}
