//! Avro records whose fields are identified by Iceberg's field IDs, because names differ by writer.

use std::collections::BTreeMap;

use ottla_connect_api::{Error, Result};
use ottla_connect_file::avro_file::{FileReader, malformed};
use ottla_data::converter::avro::write_long;
use ottla_schema::avro::{Blocks, Reader};
use serde_json::{Value as Json, json};

/// A manifest's schema has about half as many levels.
const MAX_LEVELS: usize = 16;
const MAX_SCHEMA_NODES: usize = 10_000;
/// The values of one record, which has about 20 for each column of the table.
const MAX_VALUES: usize = 1 << 20;

#[derive(Debug, Clone)]
enum Shape {
    Null,
    Boolean,
    Integer,
    /// Also floating-point numbers, whose encoding is Iceberg's single-value serialization.
    Fixed(usize),
    Bytes,
    Array(Box<Self>),
    Union(Vec<Self>),
    Record(Vec<(i32, Self)>),
}

#[derive(Debug, Default)]
pub(super) enum Datum<'a> {
    #[default]
    Null,
    /// Also a boolean.
    Integer(i64),
    /// Also a string, or a floating-point number.
    Bytes(&'a [u8]),
    Array(Vec<Self>),
    Record(Vec<(i32, Self)>),
}

struct SchemaParser<'a> {
    /// The complete definitions, so that no type can contain itself.
    named: BTreeMap<&'a str, &'a Json>,
    nodes_left: usize,
}

impl<'a> SchemaParser<'a> {
    fn parse(&mut self, schema: &'a Json, level: usize) -> Option<Shape> {
        self.nodes_left = self.nodes_left.checked_sub(1).filter(|_| level < MAX_LEVELS)?;
        let mut child = |schema: &'a Json| self.parse(schema, level + 1);
        if let Some(branches) = schema.as_array() {
            return branches.iter().map(child).collect::<Option<_>>().map(Shape::Union);
        }
        let shape = match schema.as_str().or_else(|| schema["type"].as_str())? {
            "null" => Shape::Null,
            "boolean" => Shape::Boolean,
            "int" | "long" => Shape::Integer,
            "float" => Shape::Fixed(4),
            "double" => Shape::Fixed(8),
            "bytes" | "string" => Shape::Bytes,
            "array" => Shape::Array(child(&schema["items"])?.into()),
            "record" => {
                let fields = schema["fields"].as_array()?.iter().map(|field| {
                    Some((field["field-id"].as_i64()?.try_into().ok()?, child(&field["type"])?))
                });
                Shape::Record(fields.collect::<Option<_>>()?)
            }
            "fixed" => Shape::Fixed(schema["size"].as_u64()?.try_into().ok()?),
            name => return self.parse(self.named.get(name.rsplit('.').next()?)?, level + 1),
        };
        let name = schema["name"].as_str().and_then(|name| name.rsplit('.').next());
        self.named.extend(name.map(|name| (name, schema)));
        Some(shape)
    }
}

impl Shape {
    fn parse(schema: &[u8]) -> Result<Self> {
        let schema: Json = serde_json::from_slice(schema).unwrap_or_default();
        let mut parser = SchemaParser { named: BTreeMap::new(), nodes_left: MAX_SCHEMA_NODES };
        let shape = parser.parse(&schema, 0);
        shape.ok_or_else(|| Error::fatal("its Avro schema is not one of Iceberg's, with field IDs"))
    }

    fn read<'a>(&self, reader: &mut Reader<'a>, values_left: &mut usize) -> Result<Datum<'a>> {
        let too_many = || Error::fatal(format!("a record has more than {MAX_VALUES} values"));
        *values_left = values_left.checked_sub(1).ok_or_else(too_many)?;
        Ok(match self {
            Self::Null => Datum::Null,
            Self::Boolean => Datum::Integer(reader.boolean().map_err(malformed)?.into()),
            Self::Integer => Datum::Integer(reader.long().map_err(malformed)?),
            Self::Fixed(size) => Datum::Bytes(reader.take(*size).map_err(malformed)?),
            Self::Bytes => Datum::Bytes(reader.bytes().map_err(malformed)?),
            Self::Union(branches) => {
                let index = reader.index(branches.len(), "union").map_err(malformed)?;
                branches[index].read(reader, values_left)?
            }
            Self::Array(item) => {
                let (mut blocks, mut items) = (Blocks::default(), Vec::new());
                while blocks.has_item(reader).map_err(malformed)? {
                    items.push(item.read(reader, values_left)?);
                }
                Datum::Array(items)
            }
            Self::Record(fields) => {
                let read = |(id, shape): &(i32, Self)| Ok((*id, shape.read(reader, values_left)?));
                Datum::Record(fields.iter().map(read).collect::<Result<_>>()?)
            }
        })
    }
}

/// Passes each record of a container file to `visit`.
pub(super) fn read_file(file: &[u8], mut visit: impl FnMut(Datum<'_>) -> Result<()>) -> Result<()> {
    let mut file = FileReader::new(file)?;
    let shape = Shape::parse(file.schema)?;
    while let Some((block, records)) = file.next_block()? {
        let mut reader = Reader::new(&block);
        for _ in 0..records {
            visit(shape.read(&mut reader, &mut { MAX_VALUES })?)?;
        }
        reader.finish().map_err(malformed)?;
    }
    Ok(())
}

/// Reads one record that is not in a container file.
pub(super) fn read_record<'a>(schema: &[u8], record: &'a [u8]) -> Result<Datum<'a>> {
    Shape::parse(schema)?.read(&mut Reader::new(record), &mut { MAX_VALUES })
}

/// What a field's value can be read as.
pub(super) trait FromDatum<'a>: Sized {
    fn from_datum(datum: Datum<'a>) -> Option<Self>;
}

impl<'a> FromDatum<'a> for Datum<'a> {
    fn from_datum(datum: Self) -> Option<Self> {
        Some(datum)
    }
}

impl FromDatum<'_> for i64 {
    fn from_datum(datum: Datum<'_>) -> Option<Self> {
        if let Datum::Integer(number) = datum { Some(number) } else { None }
    }
}

impl FromDatum<'_> for i32 {
    fn from_datum(datum: Datum<'_>) -> Option<Self> {
        i64::from_datum(datum)?.try_into().ok()
    }
}

impl FromDatum<'_> for Vec<u8> {
    fn from_datum(datum: Datum<'_>) -> Option<Self> {
        if let Datum::Bytes(bytes) = datum { Some(bytes.into()) } else { None }
    }
}

impl FromDatum<'_> for String {
    fn from_datum(datum: Datum<'_>) -> Option<Self> {
        Self::from_utf8(Vec::from_datum(datum)?).ok()
    }
}

impl<'a> Datum<'a> {
    /// Removes a field from a record. A field that the file lacks is null.
    pub(super) fn optional<T: FromDatum<'a>>(&mut self, id: i32) -> Result<Option<T>> {
        let Self::Record(fields) = self else { return Err(invalid_field(id)) };
        match fields.iter_mut().find(|field| field.0 == id).map(|it| std::mem::take(&mut it.1)) {
            None | Some(Self::Null) => Ok(None),
            Some(value) => T::from_datum(value).map(Some).ok_or_else(|| invalid_field(id)),
        }
    }

    pub(super) fn required<T: FromDatum<'a>>(&mut self, id: i32) -> Result<T> {
        self.optional(id)?.ok_or_else(|| invalid_field(id))
    }

    /// The IDs of the fields of the record in the field `id`.
    pub(super) fn field_ids(&self, id: i32) -> Vec<i32> {
        let Self::Record(fields) = self else { return Vec::new() };
        match fields.iter().find(|field| field.0 == id) {
            Some((_, Self::Record(inner))) => inner.iter().map(|field| field.0).collect(),
            _ => Vec::new(),
        }
    }

    /// A null list is empty.
    pub(super) fn list<T: FromDatum<'a>>(&mut self, id: i32) -> Result<Vec<T>> {
        let items = match self.optional(id)? {
            None => Some(Vec::new()),
            Some(Self::Array(items)) => items.into_iter().map(T::from_datum).collect(),
            Some(_) => None,
        };
        items.ok_or_else(|| invalid_field(id))
    }

    /// A map from column IDs. Its values' field ID follows that of its keys.
    pub(super) fn map<T: FromDatum<'a>>(&mut self, id: i32, key: i32) -> Result<BTreeMap<i32, T>> {
        let pair = |mut pair: Self| Ok((pair.required(key)?, pair.required(key + 1)?));
        self.list(id)?.into_iter().map(pair).collect()
    }
}

pub(super) fn invalid_field(id: i32) -> Error {
    Error::fatal(format!("the field with the ID {id} is missing or invalid"))
}

pub(super) fn record(name: &str, fields: Vec<Json>) -> Json {
    json!({"type": "record", "name": name, "fields": fields})
}

pub(super) fn required(id: i32, name: &str, kind: impl Into<Json>) -> Json {
    json!({"name": name, "type": kind.into(), "field-id": id})
}

pub(super) fn optional(id: i32, name: &str, kind: impl Into<Json>) -> Json {
    json!({"name": name, "type": ["null", kind.into()], "default": null, "field-id": id})
}

pub(super) fn list(element_id: i32, items: impl Into<Json>) -> Json {
    json!({"type": "array", "items": items.into(), "element-id": element_id})
}

pub(super) fn write_optional<T>(
    out: &mut Vec<u8>,
    value: Option<T>,
    write: impl FnOnce(&mut Vec<u8>, T),
) {
    write_long(out, value.is_some().into());
    if let Some(value) = value {
        write(out, value);
    }
}

pub(super) fn write_list<I: ExactSizeIterator>(
    out: &mut Vec<u8>,
    items: I,
    mut write: impl FnMut(&mut Vec<u8>, I::Item),
) {
    if items.len() > 0 {
        write_long(out, items.len() as i64);
    }
    items.for_each(|item| write(out, item));
    write_long(out, 0);
}
