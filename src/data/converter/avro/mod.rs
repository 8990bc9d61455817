//! Avro schemas and Avro's binary encoding, with the mapping of Confluent's `AvroConverter`.
//!
//! Both directions work on a `Node` tree, which `parse` builds from the registry's parsed schema together with
//! the Connect schema. To write, `derive` first creates the Avro schema.

mod converter;
mod decode;
mod derive;
mod encode;
mod parse;

use std::sync::Arc;

use indexmap::IndexSet;
pub use ottla_core::base::varint::{write_bytes, write_long};
use ottla_schema::avro::parse_generated;

pub(super) use self::converter::PLUGIN;
use super::{Tracker, json::MAX_NESTING};
use crate::api::{Error, Result, Schema, SchemaRef, Value};

const NAMESPACE: &str = "io.confluent.connect.avro";
/// The name of the struct that stands for a union. It has one field for each member.
pub const UNION: &str = "io.confluent.connect.avro.Union";
/// The parameter with an enum's name, and the prefix of those with its symbols.
const ENUM: &str = "io.confluent.connect.avro.Enum";
/// The record that stands for an entry of a map whose keys are not strings.
const MAP_ENTRY: &str = "io.confluent.connect.avro.MapEntry";
/// The record that holds a value without a schema.
const ANYTHING: &str = "io.confluent.connect.avro.Anything";
/// The parameter with the size of a `fixed`.
const FIXED_SIZE: &str = "connect.fixed.size";

/// The settings of the mapping. The default is that of the converter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// `connect.meta.data`: whether Avro schemas have properties such as `connect.name`.
    pub connect_metadata: bool,
    /// `enhanced.avro.schema.support`: writes enums, and names union members in full.
    pub enhanced: bool,
    /// `scrub.invalid.names`.
    pub scrub_invalid_names: bool,
    /// The opposite of `ignore.default.for.nullables`.
    pub replace_null_with_default: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            connect_metadata: true,
            enhanced: false,
            scrub_invalid_names: false,
            replace_null_with_default: false,
        }
    }
}

/// Writes the values of one Connect schema. Create it once for each schema.
#[derive(Debug)]
pub struct Encoder {
    schema: Option<SchemaRef>,
    json: String,
    root: Node,
    options: Options,
}

impl Encoder {
    /// Without a schema, values are written as Confluent's `Anything` record.
    pub fn new(schema: Option<&SchemaRef>, options: Options) -> Result<Self> {
        let json = schema_json(schema.map(|schema| &**schema), options)?;
        let graph = parse_generated(&json, MAX_NESTING).map_err(Error::data)?;
        let (_, root) = parse::parse(&graph, options, false)?;
        Ok(Self { schema: schema.cloned(), json, root, options })
    }

    /// The Avro schema.
    #[must_use]
    pub fn schema_json(&self) -> &str {
        &self.json
    }

    /// Appends `value` in Avro's binary encoding. After an error, `out` is unchanged.
    pub fn write(&self, out: &mut Vec<u8>, value: &Value) -> Result<()> {
        let length = out.len();
        let (schema, tracker) = (self.schema.as_deref(), &Tracker::default());
        let result = encode::write(out, &self.root, schema, value, self.options, tracker);
        result.inspect_err(|_| out.truncate(length))
    }
}

/// The Avro schema of a Connect schema.
pub fn schema_json(schema: Option<&Schema>, options: Options) -> Result<String> {
    derive::derive(schema, options)
}

/// How the values of a Connect schema are encoded. It has the same shape as that schema.
#[derive(Debug)]
enum Node {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    String,
    Bytes,
    Fixed(usize),
    Enum(IndexSet<Arc<str>>),
    Array(Box<Self>),
    /// An Avro map, or an array of key and value records. Their encodings are the same.
    Map(Box<[Self; 2]>),
    Record(Vec<Self>),
    /// `members` omits `null`, which is the position of the null branch.
    Union {
        null: Option<usize>,
        members: Vec<Self>,
        is_struct: bool,
    },
    Anything,
}

/// The fields of [`ANYTHING`], of which at most one is set.
const ANYTHING_FIELDS: [&str; 9] =
    ["boolean", "bytes", "double", "float", "int", "long", "string", "array", "map"];
