//! Converts fetched records to JSON. No I/O.
//!
//! A key or value that does not fit the requested format is reported in its record, together with
//! its bytes.

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ottla_core::protocol::batch::Record;
use ottla_schema::{
    format::{Schema, plain::JsonStyle},
    wire::{Frame, Part, SchemaId},
};
use serde::Deserialize;
use serde_json::{Value, de::from_str, json, value::RawValue};

use super::text::compact_json;

/// A larger record is reported without its contents.
const RECORD_BYTES: usize = 8 << 20;
/// What the JSON of a header adds to its bytes.
const HEADER_OVERHEAD_BYTES: usize = 32;
/// The JSON of a key or value that was decoded with a schema.
pub(crate) const DECODED_BYTES: usize = 16 << 20;

/// The JSON form of a key or value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum View {
    /// A base64 string.
    #[default]
    Binary,
    Text,
    Json,
    /// Decoded with the schema that its header or its prefix names.
    Schema,
    /// The same, as plain JSON.
    Plain,
}

impl View {
    const fn uses_schema(self) -> bool {
        matches!(self, Self::Schema | Self::Plain)
    }
}

/// Each schema that some records name with its ID, or why it is not available to the caller.
pub(super) type Schemas = BTreeMap<SchemaId, Result<(i32, Arc<Schema>), String>>;

#[derive(Debug, Clone)]
pub(super) struct Renderer {
    pub(super) topic: Arc<str>,
    pub(super) key: View,
    pub(super) value: View,
}

/// Drops the contents of a record that is too large to render.
pub(super) fn without_excess(mut record: Record) -> Record {
    record.size_bytes += record.headers.len() * HEADER_OVERHEAD_BYTES;
    if record.size_bytes > RECORD_BYTES {
        (record.key, record.value, record.headers) = Default::default();
    }
    record
}

impl Renderer {
    /// The IDs of the schemas that rendering `record` needs.
    pub(super) fn schema_ids(&self, record: &Record) -> impl Iterator<Item = SchemaId> + use<> {
        let id = |view: View, part: Part, bytes: Option<&[u8]>| {
            let bytes = bytes.filter(|_| view.uses_schema())?;
            let header = part.header(record.headers.iter());
            Frame::read(header.as_deref(), bytes).ok().map(|frame| frame.id)
        };
        let key = id(self.key, Part::Key, record.key.as_deref());
        key.into_iter().chain(id(self.value, Part::Value, record.value.as_deref()))
    }

    /// One line of JSON. `record` has passed [`without_excess`].
    pub(super) fn render(&self, partition: i32, record: &Record, schemas: &Schemas) -> String {
        let mut object = Object::default();
        object.add("topic", json!(&*self.topic));
        object.add("partition", partition);
        object.add("offset", record.offset.0);
        object.add("timestamp", record.timestamp_ms);
        if record.size_bytes > RECORD_BYTES {
            let limit = RECORD_BYTES >> 20;
            let message = format!("the record exceeds {limit} MiB; read it with a Kafka client");
            object.add("error", json!(message));
            return object.finish();
        }
        object.add_field(Part::Key, self.key, record, schemas);
        object.add_field(Part::Value, self.value, record, schemas);
        let headers = record.headers.iter().map(|(name, value)| {
            let (name, value) = (json!(String::from_utf8_lossy(&name)), value.as_deref());
            format!(r#"{{"name":{name},"value":{}}}"#, value.map_or(Value::Null, base64))
        });
        object.add("headers", format!("[{}]", headers.collect::<Vec<_>>().join(",")));
        object.finish()
    }
}

fn base64(bytes: &[u8]) -> Value {
    BASE64_STANDARD.encode(bytes).into()
}

fn convert(
    view: View,
    header: Option<&[u8]>,
    bytes: &[u8],
    schemas: &Schemas,
) -> Result<String, String> {
    let text = || str::from_utf8(bytes).map_err(|error| format!("it is not UTF-8: {error}"));
    match view {
        View::Binary => Ok(base64(bytes).to_string()),
        View::Text => Ok(json!(text()?).to_string()),
        View::Json => match from_str::<&RawValue>(text()?) {
            Ok(json) => Ok(compact_json(json.get())),
            Err(error) => Err(format!("it is not JSON: {error}")),
        },
        View::Schema | View::Plain => {
            let frame = Frame::read(header, bytes).map_err(|error| error.to_string())?;
            let (_, schema) =
                schemas.get(&frame.id).ok_or("its schema was not loaded")?.as_ref()?;
            let style = if view == View::Plain { JsonStyle::Plain } else { JsonStyle::Standard };
            let json = frame.payload(schema.format()).and_then(|it| schema.to_json(&it, style));
            let json = json.map_err(|error| error.message)?;
            if json.len() > DECODED_BYTES {
                return Err(format!("its JSON exceeds {} MiB", DECODED_BYTES >> 20));
            }
            Ok(json)
        }
    }
}

/// A JSON object that keeps the order of its members.
#[derive(Default)]
struct Object(String);

impl Object {
    /// `name` needs no escapes, and `json` displays as JSON.
    fn add(&mut self, name: &str, json: impl std::fmt::Display) {
        let separator = if self.0.is_empty() { '{' } else { ',' };
        self.0 += &format!("{separator}\"{name}\":{json}");
    }

    fn add_field(&mut self, part: Part, view: View, record: &Record, schemas: &Schemas) {
        let (name, bytes) = match part {
            Part::Key => ("key", &record.key),
            Part::Value => ("value", &record.value),
        };
        let Some(bytes) = bytes else { return self.add(name, Value::Null) };
        let header = view.uses_schema().then(|| part.header(record.headers.iter())).flatten();
        match convert(view, header.as_deref(), bytes, schemas) {
            Ok(json) => self.add(name, json),
            Err(cause) => {
                self.add(name, Value::Null);
                self.add(&format!("{name}_error"), json!(cause));
                self.add(&format!("{name}_base64"), base64(bytes));
            }
        }
        let Some(frame) = Frame::read(header.as_deref(), bytes).ok().filter(|_| view.uses_schema())
        else {
            return;
        };
        if let (SchemaId::Id(id), _) | (_, Some(&Ok((id, _)))) = (frame.id, schemas.get(&frame.id))
        {
            self.add(&format!("{name}_schema_id"), id);
        }
    }

    fn finish(self) -> String {
        self.0 + "}"
    }
}
