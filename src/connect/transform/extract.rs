//! `ExtractField` and `ValueToKey`, which build a key or value from the fields at given paths.

use std::sync::Arc;

use indexmap::IndexSet;
use ottla_connect_api::{
    Config, ConfigDef, Data, Error, Field, Key, KeyType, Record, Result, Schema, SchemaCache,
    SchemaRef, Transform, Type, Value, text_mark,
};

use super::{Nulls, SYNTAX, Side, check_not_empty, keys, replace_null_key, row};

const fn syntax_key() -> Key {
    let doc = "V1 takes a name literally. V2 reads it as a path, such as a.b or a.`b.c`.";
    Key::new(SYNTAX, KeyType::String, doc).default("V1").choices(&["V1", "V2"])
}

struct Path {
    names: Vec<String>,
    nulls: Nulls,
}

impl Path {
    fn new(config: &Config, text: &str) -> Result<Self> {
        let is_nested = config.choice(SYNTAX) == "V2";
        let names = if is_nested { parse_path(text)? } else { vec![text.to_owned()] };
        Ok(Self { names, nulls: Nulls::new(config) })
    }

    fn schema(&self, root: &SchemaRef) -> Result<SchemaRef> {
        let mut schema = root;
        for name in &self.names {
            schema = row::require_field(schema, name)?.1;
        }
        Ok(schema.clone())
    }

    /// Null if a parent is null, or if a map lacks the entry.
    fn value(&self, root: &Data) -> Result<Value> {
        let (mut schema, mut value) = (root.schema.as_deref(), &root.value);
        for name in &self.names {
            match (schema, value) {
                (_, Value::Null) => break,
                (Some(_), Value::Struct(_)) | (None, Value::Map(_)) => {}
                _ => return Err(row::not_a_row(value)),
            }
            let Some((field, child)) = value.field(schema, name) else { return Ok(Value::Null) };
            schema = field.map(|field| &**field);
            let default = schema.and_then(|schema| schema.default.as_ref());
            let default = default.filter(|_| self.nulls.are_replaced && child.is_null());
            value = default.unwrap_or(child);
        }
        Ok(value.clone())
    }
}

/// Splits a path of KIP-821. A backtick closes a name only before a dot or at the end, and not
/// after a backslash.
fn parse_path(path: &str) -> Result<Vec<String>> {
    let unclosed = || Error::fatal(format!("the field path {path} lacks a closing backtick"));
    let (mut names, mut rest) = (Vec::new(), path);
    while !rest.is_empty() {
        let Some(quoted) = rest.strip_prefix('`') else {
            let (name, after) = rest.split_once('.').unwrap_or((rest, ""));
            names.push(name.to_owned());
            rest = after;
            continue;
        };
        let closes = |&index: &usize| {
            let after = &quoted[index + 1..];
            (after.is_empty() || after.starts_with('.')) && !quoted[..index].ends_with('\\')
        };
        let end = quoted.match_indices('`').map(|(index, _)| index).find(closes);
        let end = end.ok_or_else(unclosed)?;
        names.push(quoted[..end].replace("\\`.", "`."));
        rest = quoted.get(end + 2..).unwrap_or_default();
    }
    Ok(names)
}

pub(super) struct ExtractField {
    side: Side,
    path: Path,
}

impl ExtractField {
    pub(super) fn definition() -> ConfigDef {
        let field = Key::new("field", KeyType::String, "The field to extract.");
        keys([field.required(), syntax_key(), replace_null_key()])
    }

    pub(super) fn new(config: &Config, side: Side) -> Result<Self> {
        Ok(Self { side, path: Path::new(config, config.text("field"))? })
    }
}

impl Transform for ExtractField {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let data = self.side.of(&mut record);
        let value = self.path.value(data)?;
        let schema = data.schema.as_ref().map(|schema| self.path.schema(schema)).transpose()?;
        *data = Data { schema, value };
        Ok(Some(record))
    }
}

pub(super) struct ValueToKey {
    /// Each field of the key is named after its whole path.
    fields: Vec<(Arc<str>, Path)>,
    schemas: SchemaCache<SchemaRef>,
}

impl ValueToKey {
    pub(super) fn definition() -> ConfigDef {
        let fields = Key::new("fields", KeyType::List, "The fields that form the key.");
        keys([fields.required().check(check_not_empty), syntax_key(), replace_null_key()])
    }

    pub(super) fn new(config: &Config) -> Result<Self> {
        let names: IndexSet<&str> = config.list("fields").into_iter().collect();
        let field = |name: &str| Ok((name.into(), Path::new(config, name)?));
        let fields = names.into_iter().map(field).collect::<Result<_>>()?;
        Ok(Self { fields, schemas: SchemaCache::default() })
    }
}

impl Transform for ValueToKey {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        if record.value.value.is_null() {
            return Err(row::not_a_row(&Value::Null));
        }
        let values = self.fields.iter().map(|(_, path)| path.value(&record.value));
        let values = values.collect::<Result<Vec<_>>>()?;
        record.key = if let Some(schema) = &record.value.schema {
            let derived = self.schemas.get_or_try_insert(schema, || {
                let fields = self.fields.iter().map(|(name, path)| {
                    Ok(Field::new(name.clone(), text_mark::without_mark(path.schema(schema)?)))
                });
                Ok(Schema::new(Type::Struct(fields.collect::<Result<_>>()?)).into())
            })?;
            Data::new(derived.clone(), Value::Struct(values))
        } else {
            let names = self.fields.iter().map(|(name, _)| Value::String(name.clone()));
            Data::schemaless(Value::Map(names.zip(values).collect()))
        };
        Ok(Some(record))
    }
}
