//! `ReplaceField`, `HoistField` and `SetSchemaMetadata`, which keep values and change their shape.

use std::{collections::BTreeMap, mem, sync::Arc};

use indexmap::IndexMap;
use ottla_connect_api::{
    Config, ConfigDef, Error, Field, Key, KeyType, LossyModes, Record, Result, Schema, SchemaCache,
    SchemaRef, Transform, Type, Value,
};

use super::{
    Nulls, Side, allow_overwrite, keys, list, replace_null_key,
    row::{self, Entries, Row},
};

type Renames = BTreeMap<String, Arc<str>>;

/// The fields to keep, and their new names.
#[derive(Default)]
pub(super) struct Selection {
    rules: Rules,
    /// Each with whether a field is kept, by its position.
    schemas: SchemaCache<(SchemaRef, Vec<bool>)>,
}

#[derive(Default)]
struct Rules {
    exclude: Vec<Arc<str>>,
    /// Empty includes all.
    include: Vec<Arc<str>>,
    renames: Renames,
    modes: LossyModes,
}

impl Rules {
    fn keeps(&self, name: &str) -> bool {
        let has = |names: &[Arc<str>]| names.iter().any(|it| **it == *name);
        (self.include.is_empty() || has(&self.include)) && !has(&self.exclude)
    }

    /// The name of a field in the result, if it is kept.
    fn name(&self, name: &Arc<str>) -> Option<Arc<str>> {
        self.keeps(name).then(|| self.renames.get(&**name).unwrap_or(name).clone())
    }

    fn derive(&self, schema: &Schema) -> Result<(SchemaRef, Vec<bool>)> {
        let rename =
            |field: &Field| Some(Field::new(self.name(&field.name)?, field.schema.clone()));
        let fields: Vec<_> = schema.fields().iter().map(rename).collect();
        let kept = fields.iter().map(Option::is_some).collect();
        Ok((row::derive_struct(schema, fields.into_iter().flatten().collect())?.into(), kept))
    }

    fn select(&self, entries: Entries) -> Result<Entries> {
        let mut is_overwritten = false;
        let mut kept = IndexMap::with_capacity(entries.len());
        for (key, value) in entries {
            let Value::String(key) = key else {
                return Err(Error::data(
                    "cannot select from a map with a key that is not a string",
                ));
            };
            if let Some(name) = self.name(&key) {
                is_overwritten |= kept.contains_key(&name);
                // A renamed entry replaces one that already has its name, in either order.
                if name != key || !kept.contains_key(&name) {
                    kept.insert(name, value);
                }
            }
        }
        if is_overwritten {
            allow_overwrite(self.modes, "exclude or rename the other field too")?;
        }
        Ok(kept.into_iter().map(|(name, value)| (Value::String(name), value)).collect())
    }
}

impl Selection {
    pub(super) fn excluding(exclude: Vec<Arc<str>>, modes: LossyModes) -> Self {
        Self { rules: Rules { exclude, modes, ..Rules::default() }, ..Self::default() }
    }

    pub(super) fn apply(&mut self, row: Row<'_>) -> Result<()> {
        match row {
            Row::Map(entries) => *entries = self.rules.select(mem::take(entries))?,
            Row::Struct(schema, values) => {
                let (derived, kept) =
                    self.schemas.get_or_try_insert(schema, || self.rules.derive(schema))?;
                row::retain(values, kept);
                *schema = derived.clone();
            }
        }
        Ok(())
    }
}

pub(super) struct ReplaceField {
    side: Side,
    selection: Selection,
    nulls: Nulls,
}

impl ReplaceField {
    pub(super) fn definition() -> ConfigDef {
        let renames = Key::new("renames", KeyType::List, "A list of old:new pairs.");
        keys([
            Key::new("exclude", KeyType::List, "The fields to remove, even if they are included."),
            Key::new("include", KeyType::List, "The only fields to keep."),
            renames.check(|renames| parse_renames(renames).map(drop)),
            replace_null_key(),
        ])
        // Kafka 4 ignores these former names, and so keeps the fields that they should remove.
        .former("blacklist", "exclude")
        .former("whitelist", "include")
    }

    pub(super) fn new(config: &Config, side: Side) -> Result<Self> {
        let renames = parse_renames(config.text("renames")).map_err(Error::fatal)?;
        let rules = Rules {
            exclude: list(config, "exclude"),
            include: list(config, "include"),
            renames,
            modes: LossyModes::new(config.raw()),
        };
        let selection = Selection { rules, ..Selection::default() };
        Ok(Self { side, selection, nulls: Nulls::new(config) })
    }
}

impl Transform for ReplaceField {
    fn field_after<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        let rules = &self.selection.rules;
        match self.side {
            Side::Key => Some(name),
            Side::Value => rules.keeps(name).then(|| rules.renames.get(name).map_or(name, |it| it)),
        }
    }

    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let data = self.side.of(&mut record);
        if !data.value.is_null() {
            self.selection.apply(self.nulls.row(data)?)?;
        }
        Ok(Some(record))
    }
}

fn parse_renames(renames: &str) -> Result<Renames, String> {
    let parse = |pair: &str| match pair.split(':').collect::<Vec<_>>()[..] {
        [old, new] if !new.is_empty() => Ok((old.to_owned(), new.into())),
        _ => Err(format!("Invalid rename mapping: {pair}")),
    };
    renames.split(',').map(str::trim).filter(|pair| !pair.is_empty()).map(parse).collect()
}

pub(super) struct HoistField {
    side: Side,
    name: Arc<str>,
    schemas: SchemaCache<SchemaRef>,
}

impl HoistField {
    pub(super) fn definition() -> ConfigDef {
        let doc = "The name of the single field of the new struct or map.";
        keys([Key::new("field", KeyType::String, doc).required()])
    }

    pub(super) fn new(config: &Config, side: Side) -> Result<Self> {
        Ok(Self { side, name: config.text("field").into(), schemas: SchemaCache::default() })
    }
}

impl Transform for HoistField {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let data = self.side.of(&mut record);
        let value = mem::take(&mut data.value);
        data.value = match &mut data.schema {
            None => Value::Map(vec![(Value::String(self.name.clone()), value)]),
            Some(schema) => {
                let derived = self.schemas.get_or_try_insert(schema, || {
                    let field = Field::new(self.name.clone(), schema.clone());
                    Ok(Schema::new(Type::Struct(vec![field])).into())
                })?;
                *schema = derived.clone();
                Value::Struct(vec![value])
            }
        };
        Ok(Some(record))
    }
}

pub(super) struct SetSchemaMetadata {
    side: Side,
    name: Option<String>,
    version: Option<i32>,
    nulls: Nulls,
    schemas: SchemaCache<SchemaRef>,
}

impl SetSchemaMetadata {
    pub(super) fn definition() -> ConfigDef {
        keys([
            Key::new("schema.name", KeyType::String, "The schema's new name."),
            Key::new("schema.version", KeyType::Int, "The schema's new version."),
            replace_null_key(),
        ])
    }

    pub(super) fn new(config: &Config, side: Side) -> Result<Self> {
        let name = config.get("schema.name").map(str::to_owned);
        let version = config.get("schema.version").and_then(|version| version.parse().ok());
        if name.is_none() && version.is_none() {
            return Err(Error::fatal("SetSchemaMetadata requires schema.name or schema.version"));
        }
        let nulls = Nulls::new(config);
        Ok(Self { side, name, version, nulls, schemas: SchemaCache::default() })
    }
}

impl Transform for SetSchemaMetadata {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        let data = self.side.of(&mut record);
        if let Some(schema) = &mut data.schema {
            if let Value::Struct(values) = &mut data.value {
                self.nulls.fill(schema, values);
            }
            let derived = self.schemas.get_or_try_insert(schema, || {
                let name = self.name.as_ref().or(schema.name.as_ref()).cloned();
                let version = self.version.or(schema.version);
                Ok(Schema { name, version, ..Schema::clone(schema) }.into())
            })?;
            *schema = derived.clone();
        } else if !data.value.is_null() {
            return Err(Error::data("the data has no schema; use a converter that provides one"));
        }
        Ok(Some(record))
    }
}
