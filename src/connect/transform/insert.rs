//! `InsertField`, which adds a record's metadata or a constant as fields.

use ottla_connect_api::{
    Config, ConfigDef, Error, Field, Key, KeyType, LossyModes, Record, Result, Schema, SchemaCache,
    SchemaRef, Transform, Type, Value, logical,
};

use super::{
    Nulls, Side, allow_overwrite, keys, replace_null_key,
    row::{self, Row},
    text_or_empty,
};

enum Source {
    Topic,
    Partition,
    Offset,
    Timestamp,
    Static(Value),
}

impl Source {
    fn read(&self, record: &Record) -> Result<Value> {
        Ok(match self {
            Self::Topic => Value::String(record.topic.clone()),
            Self::Partition => record.partition.map_or(Value::Null, Value::Int32),
            Self::Offset => match &record.origin {
                Some(origin) => Value::Int64(origin.offset),
                None => return Err(Error::data("only a sink has offsets; remove offset.field")),
            },
            Self::Timestamp => record.timestamp_ms.map_or(Value::Null, Value::Int64),
            Self::Static(value) => value.clone(),
        })
    }
}

pub(super) struct InsertField {
    side: Side,
    fields: Vec<(Field, Source)>,
    nulls: Nulls,
    modes: LossyModes,
    schemas: SchemaCache<SchemaRef>,
}

impl InsertField {
    pub(super) fn definition() -> ConfigDef {
        let key = |name, doc| Key::new(name, KeyType::String, doc);
        keys([
            key("topic.field", "The field for the topic. The suffix ! makes any field required."),
            key("partition.field", "The field for the partition."),
            key("offset.field", "The field for the offset. Only for sinks."),
            key("timestamp.field", "The field for the record's timestamp."),
            key("static.field", "The field for static.value."),
            key("static.value", "The string to insert."),
            replace_null_key(),
        ])
    }

    pub(super) fn new(config: &Config, side: Side) -> Result<Self> {
        let constant = text_or_empty(config, "static.value");
        if config.get("static.field").is_some() && constant.is_none() {
            return Err(Error::fatal("static.field requires static.value"));
        }
        let constant = Source::Static(constant.unwrap_or_default().into());
        let sources = [
            ("topic.field", Schema::new(Type::String), Source::Topic),
            ("partition.field", Schema::new(Type::Int32), Source::Partition),
            ("offset.field", Schema::new(Type::Int64), Source::Offset),
            ("timestamp.field", logical::timestamp(), Source::Timestamp),
            ("static.field", Schema::new(Type::String), constant),
        ];
        let fields = sources.into_iter().filter_map(|(key, schema, source)| {
            let spec = config.get(key)?;
            let name = spec.strip_suffix(['!', '?']).unwrap_or(spec);
            Some((Field::new(name, schema.with_optional(!spec.ends_with('!'))), source))
        });
        let fields: Vec<_> = fields.collect();
        if fields.is_empty() {
            return Err(Error::fatal("InsertField requires a field, such as topic.field"));
        }
        let (nulls, modes) = (Nulls::new(config), LossyModes::new(config.raw()));
        Ok(Self { side, fields, nulls, modes, schemas: SchemaCache::default() })
    }
}

impl Transform for InsertField {
    fn apply(&mut self, mut record: Record) -> Result<Option<Record>> {
        if self.side.of(&mut record).value.is_null() {
            return Ok(Some(record));
        }
        let added = self.fields.iter().map(|(field, source)| Ok((field, source.read(&record)?)));
        let added = added.collect::<Result<Vec<_>>>()?;
        match self.nulls.row(self.side.of(&mut record))? {
            Row::Map(entries) => {
                for (field, value) in added.into_iter().filter(|(_, value)| !value.is_null()) {
                    row::update_entry(entries, &field.name, |old| {
                        if !old.is_null() && *old != value {
                            allow_overwrite(self.modes, "insert the field under another name")?;
                        }
                        Ok(value.clone())
                    })?;
                }
            }
            Row::Struct(schema, values) => {
                let derived = self.schemas.get_or_try_insert(schema, || {
                    let fields = schema.fields().iter().chain(added.iter().map(|(it, _)| *it));
                    Ok(row::derive_struct(schema, fields.cloned().collect())?.into())
                })?;
                *schema = derived.clone();
                for (field, value) in added {
                    if value.is_null() && !field.schema.optional {
                        let error = Error::data("the record has no value for it; remove the !");
                        return Err(row::in_field(&field.name)(error));
                    }
                    values.push(value);
                }
            }
        }
        Ok(Some(record))
    }
}
