//! The three schema formats: parsing, compatibility, and the encoding of records. No I/O.
//!
//! Schemas and payloads are untrusted. [`Schema`] is the only way into the parsers: it checks the
//! sizes in [`limits`] first, and runs each parser on a large stack with its panics contained. Each
//! format bounds its own nesting and work.

pub(crate) mod avro;
pub(crate) mod contract;
mod guard;
mod json;
pub mod limits;
pub(crate) mod partial;
pub mod plain;
pub(crate) mod protobuf;
pub(crate) mod syntax;
#[cfg(test)]
mod tests;

use std::{borrow::Cow, fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use guard::guarded;
pub use guard::with_large_stack;
pub(crate) use protobuf::split_message_indexes;

/// A schema language.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "UPPERCASE")]
pub enum Format {
    #[default]
    Avro,
    Json,
    Protobuf,
}

impl Format {
    /// The value of `schemaType` in the REST API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Json => "JSON",
            Self::Protobuf => "PROTOBUF",
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A name that is not a [`Format`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown schema type {0:?}; use AVRO, JSON or PROTOBUF")]
pub struct UnknownFormat(String);

impl FromStr for Format {
    type Err = UnknownFormat;

    fn from_str(name: &str) -> Result<Self, UnknownFormat> {
        let mut formats = [Self::Avro, Self::Json, Self::Protobuf].into_iter();
        let found = formats.find(|format| format.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| UnknownFormat(name.to_owned()))
    }
}

/// A schema that another one refers to, directly or indirectly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dependency {
    /// The reference's name: an Avro type name, a `$ref` URI or a Protobuf import path.
    pub name: Arc<str>,
    pub text: Arc<str>,
}

/// A place in a schema's text. Both numbers start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub line: usize,
    pub column: usize,
}

/// Why a text is not a usable schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct SchemaError {
    pub message: String,
    /// `None` only if the error has no single place, such as an exceeded size.
    pub position: Option<Position>,
}

impl SchemaError {
    fn new(message: impl fmt::Display) -> Self {
        Self { message: message.to_string(), position: None }
    }
}

impl fmt::Display for SchemaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Position { line, column }) = self.position {
            write!(f, "line {line}, column {column}: ")?;
        }
        f.write_str(&self.message)
    }
}

/// Why a payload or a JSON value does not match a schema. The message names the path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct PayloadError {
    pub message: String,
}

impl PayloadError {
    fn new(message: impl fmt::Display) -> Self {
        Self { message: message.to_string() }
    }
}

/// One reason why a reader's schema cannot read data that was written with a writer's schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incompatibility {
    /// The rule's name, such as `READER_FIELD_MISSING_DEFAULT_VALUE`.
    pub rule: &'static str,
    /// The place in the schemas, such as `/fields/1` or `#/properties/age`.
    pub path: String,
    /// A sentence about "the reader" and "the writer".
    pub description: String,
}

/// A parsed schema with its references resolved.
///
/// A *payload* is what follows the schema ID in a record's key or value. For Protobuf it starts
/// with the message indexes.
#[derive(Debug)]
pub struct Schema {
    parsed: Parsed,
    resolved_bytes: usize,
}

#[derive(Debug)]
enum Parsed {
    Avro(avro::AvroSchema),
    Json(json::JsonSchema),
    Protobuf(protobuf::ProtobufSchema),
}

/// Evaluates an expression for whichever format a [`Schema`] has.
macro_rules! dispatch {
    ($schema:expr, $inner:ident => $body:expr) => {
        match &$schema.parsed {
            Parsed::Avro($inner) => $body,
            Parsed::Json($inner) => $body,
            Parsed::Protobuf($inner) => $body,
        }
    };
}

impl Schema {
    /// Parses `text`. `dependencies` holds each direct and indirect reference once, and each of
    /// them follows its own references.
    pub fn parse(
        format: Format,
        text: &str,
        dependencies: &[Dependency],
    ) -> Result<Self, SchemaError> {
        limits::check_sizes(text, dependencies)?;
        let text = &*with_line_feeds(without_bom(text));
        let parse = || match format {
            Format::Avro => avro::AvroSchema::parse(text, dependencies).map(Parsed::Avro),
            Format::Json => json::JsonSchema::parse(text, dependencies).map(Parsed::Json),
            Format::Protobuf => {
                protobuf::ProtobufSchema::parse(text, dependencies).map(Parsed::Protobuf)
            }
        };
        let referenced: usize = dependencies.iter().map(|dependency| dependency.text.len()).sum();
        let parsed = guarded(parse).map_err(SchemaError::new)??;
        Ok(Self { parsed, resolved_bytes: text.len() + referenced })
    }

    /// The size of the text with all references. The schema's memory grows with it.
    #[must_use]
    pub const fn resolved_bytes(&self) -> usize {
        self.resolved_bytes
    }

    /// Estimates the schema's memory. This compiles its patterns again, because a short pattern can
    /// take megabytes.
    #[must_use]
    pub fn measure_bytes(&self) -> usize {
        /// The memory of the smallest schema, and that for each byte of text.
        const OVERHEAD_BYTES: usize = 4 << 10;
        const EXPANSION: usize = 16;
        let pattern_bytes = match &self.parsed {
            Parsed::Json(schema) => with_large_stack(|| schema.measure_pattern_bytes()),
            Parsed::Avro(_) | Parsed::Protobuf(_) => 0,
        };
        OVERHEAD_BYTES + self.resolved_bytes * EXPANSION + pattern_bytes
    }

    #[must_use]
    pub const fn format(&self) -> Format {
        match self.parsed {
            Parsed::Avro(_) => Format::Avro,
            Parsed::Json(_) => Format::Json,
            Parsed::Protobuf(_) => Format::Protobuf,
        }
    }

    /// Applies the rules for new schemas only. Other registries have stored schemas that break them,
    /// and those must stay usable after they are mirrored or imported.
    pub fn check_new(&self) -> Result<(), SchemaError> {
        match &self.parsed {
            Parsed::Avro(schema) => schema.check_new(),
            Parsed::Json(_) | Parsed::Protobuf(_) => Ok(()),
        }
    }

    /// The text that the registry stores, returns and compares. It does not depend on white space
    /// or line endings, and it parses to itself.
    #[must_use]
    pub fn canonical(&self) -> &str {
        dispatch!(self, schema => schema.canonical())
    }

    /// The text for `normalize=true`, which also ignores every order that has no meaning.
    pub fn normalized(&self) -> Result<String, SchemaError> {
        guarded(|| dispatch!(self, schema => schema.normalized())).map_err(SchemaError::new)
    }

    /// A text that is the same for all ways in which Java's client sends this schema: Avro with its
    /// references defined in place, and Protobuf in Java's order. `None` for JSON Schema.
    pub fn lookup_text(&self, normalize: bool) -> Result<Option<String>, SchemaError> {
        guarded(|| dispatch!(self, schema => schema.lookup_text(normalize)))
            .map_err(SchemaError::new)
    }

    /// The text with `map<>` for each Protobuf map entry that it spells out. `None` if that changes
    /// no message index, or if the source was a descriptor.
    pub fn with_map_shorthand(&self) -> Result<Option<String>, SchemaError> {
        let Parsed::Protobuf(schema) = &self.parsed else { return Ok(None) };
        guarded(|| schema.with_map_shorthand()).map_err(SchemaError::new)
    }

    /// The schema with the message indexes of Ottla 0.2.0, in which each `map<>` counts.
    pub fn counting_map_entries(self) -> Result<Self, SchemaError> {
        let Parsed::Protobuf(schema) = self.parsed else { return Ok(self) };
        let schema = guarded(|| schema.counting_map_entries()).map_err(SchemaError::new)?;
        Ok(Self { parsed: Parsed::Protobuf(schema), resolved_bytes: self.resolved_bytes })
    }

    /// The text that has the indexes of [`Self::counting_map_entries`], if the parsed one has not.
    #[must_use]
    pub fn respelled(&self) -> Option<&str> {
        let Parsed::Protobuf(schema) = &self.parsed else { return None };
        schema.respelled()
    }

    /// The Protobuf message that a payload's indexes select. They are not the positions in
    /// [`Self::descriptor`].
    #[must_use]
    pub fn message(&self, indexes: &[usize]) -> Option<prost_reflect::MessageDescriptor> {
        let Parsed::Protobuf(schema) = &self.parsed else { return None };
        schema.message(indexes)
    }

    /// The text in a `format` of the REST API, such as `resolved` or `serialized`. Returns `None`
    /// if that does not apply to this schema's language.
    pub fn formatted(&self, format: &str) -> Result<Option<String>, SchemaError> {
        guarded(|| dispatch!(self, schema => schema.formatted(format))).map_err(SchemaError::new)
    }

    /// The compiled file of a Protobuf schema.
    #[must_use]
    pub const fn descriptor(&self) -> Option<&prost_reflect::FileDescriptor> {
        match &self.parsed {
            Parsed::Protobuf(schema) => Some(schema.descriptor()),
            Parsed::Avro(_) | Parsed::Json(_) => None,
        }
    }

    /// The full name of a payload's record type, for the subject name strategies. An empty payload
    /// selects the schema's first type.
    #[must_use]
    pub fn record_name(&self, payload: &[u8]) -> Option<String> {
        dispatch!(self, schema => schema.record_name(payload))
    }

    /// Why this schema cannot read data that was written with `writer`. Empty if it can.
    #[must_use]
    pub fn incompatibilities(&self, writer: &Self) -> Vec<Incompatibility> {
        let whole =
            |rule, description| vec![Incompatibility { rule, path: "/".into(), description }];
        let check = || match (&self.parsed, &writer.parsed) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => reader.incompatibilities(writer),
            (Parsed::Json(reader), Parsed::Json(writer)) => reader.incompatibilities(writer),
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => {
                reader.incompatibilities(writer)
            }
            _ => whole(
                "SCHEMA_TYPE_CHANGED",
                format!("the reader is {} and the writer is {}", self.format(), writer.format()),
            ),
        };
        guarded(check).unwrap_or_else(|panic| whole("CHECK_FAILED", panic.to_string()))
    }

    /// Checks that all of `payload` is one value of this schema.
    pub fn validate(&self, payload: &[u8]) -> Result<(), PayloadError> {
        guarded(|| dispatch!(self, schema => schema.validate(payload)))
            .map_err(PayloadError::new)?
    }

    /// Converts a payload to its format's JSON encoding.
    pub fn decode(&self, payload: &[u8]) -> Result<Value, PayloadError> {
        guarded(|| dispatch!(self, schema => schema.decode(payload))).map_err(PayloadError::new)?
    }

    /// Converts JSON to a payload. `message` selects a Protobuf message other than the first.
    pub fn encode(&self, value: &Value, message: Option<&str>) -> Result<Vec<u8>, PayloadError> {
        let encode = || dispatch!(self, schema => schema.encode(value, message));
        guarded(encode).map_err(PayloadError::new)?
    }
}

/// Converts CRLF and CR to LF. Otherwise a Protobuf comment in a file with CR would hide the rest.
fn with_line_feeds(text: &str) -> Cow<'_, str> {
    if text.contains('\r') {
        text.replace("\r\n", "\n").replace('\r', "\n").into()
    } else {
        text.into()
    }
}

fn without_bom(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}
