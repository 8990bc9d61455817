//! The `JsonSchemaConverter` plugin, with Confluent's mapping between JSON Schema and Connect.
//!
//! Payloads are JSON, which `json` reads and writes according to the Connect schema.

mod derive;
mod parse;

use std::sync::Arc;

use ottla_schema::format::Format;

use super::{
    IGNORE_DEFAULT, REPLACE_NULL, Tracker,
    json::{self, Json, Reader, Style, Writer},
    registry::{self, Codec, Mapping, Parsed, flag},
    tracker::is_set,
};
use crate::api::{ConfigDef, Converter, Error, Plugin, Result, Schema, SchemaRef, Value};

const ADDITIONAL: &str = "object.additional.properties";
const OPTIONAL: &str = "use.optional.for.nonrequired";
const VALIDATE: &str = "json.fail.invalid.schema";
/// The parameter that marks an enum, and the prefix of those with its symbols.
const ENUM: &str = "io.confluent.connect.json.Enum";

pub(super) const PLUGIN: Plugin<dyn Converter> = Plugin {
    classes: &["io.confluent.connect.json.JsonSchemaConverter"],
    definition,
    create: |config, part, environment| {
        let mut style = json::style(config);
        // Either key can ask for defaults, unless the other asks for nulls.
        if is_set(config, IGNORE_DEFAULT) {
            let is_allowed = style.replace_null_with_default || !is_set(config, REPLACE_NULL);
            style.replace_null_with_default = is_allowed && !config.flag(IGNORE_DEFAULT);
        }
        let options = Options {
            style,
            allows_additional_properties: config.flag(ADDITIONAL),
            optional_unless_required: config.flag(OPTIONAL),
            validates: config.flag(VALIDATE),
        };
        registry::create(options, config, part, environment)
    },
};

fn definition() -> ConfigDef {
    let keys = [
        flag(ADDITIONAL, true, "Whether derived schemas allow properties that they do not list."),
        flag(OPTIONAL, false, "Makes fields with a connect.index optional unless required."),
        flag(VALIDATE, false, "Validates each payload against its JSON Schema."),
    ];
    (registry::definition().merge(json::style_keys()).group("Format", keys))
        .tuning(&["json.indent.output", "json.oneof.for.nullables", "json.schema.spec.version"])
        .tuning(&["json.write.dates.iso8601", "json.fail.unknown.properties"])
        .tuning(&[registry::SCRUB, registry::METADATA])
}

#[derive(Clone, Copy)]
struct Options {
    style: Style,
    allows_additional_properties: bool,
    optional_unless_required: bool,
    validates: bool,
}

impl Mapping for Options {
    const FORMAT: Format = Format::Json;

    fn derive(&self, schema: Option<&Schema>) -> Result<String> {
        derive::derive(schema, *self)
    }

    fn codec(&self, parsed: &Arc<Parsed>, _indexes: &[usize]) -> Result<Arc<dyn Codec>> {
        Ok(Arc::new(JsonCodec {
            schema: parse::parse(parsed, *self, false)?,
            with_hints: parse::parse(parsed, *self, true)?,
            validator: self.validates.then(|| parsed.clone()),
            style: self.style,
        }))
    }
}

struct JsonCodec {
    schema: Option<SchemaRef>,
    /// `schema` with what a Connect schema cannot express. It has the same shape.
    with_hints: Option<SchemaRef>,
    validator: Option<Arc<Parsed>>,
    style: Style,
}

impl JsonCodec {
    fn validate(&self, payload: &[u8]) -> Result<()> {
        // The validator's message may quote the payload.
        match self.validator.as_ref().map(|parsed| parsed.schema.validate(payload)) {
            Some(Err(_)) => Err(Error::data(format!(
                "the payload is not valid under the JSON Schema, which {VALIDATE} requires"
            ))),
            _ => Ok(()),
        }
    }
}

impl Codec for JsonCodec {
    fn schema(&self) -> Option<&SchemaRef> {
        self.schema.as_ref()
    }

    fn write(
        &self,
        out: &mut Vec<u8>,
        schema: Option<&Schema>,
        value: &Value,
        tracker: &Tracker,
    ) -> Result<()> {
        let start = out.len();
        Writer { out, style: self.style, is_json_schema: true, tracker }.value(schema, value, 0)?;
        self.validate(&out[start..])
    }

    fn target(&self) -> Option<&SchemaRef> {
        self.with_hints.as_ref()
    }

    fn read(&self, payload: &[u8], tracker: &Tracker) -> Result<Value> {
        self.validate(payload)?;
        Reader::for_json_schema(payload.len(), self.style.replace_null_with_default)
            .noting(tracker)
            .read(self.with_hints.as_deref(), &Json::parse_payload(payload, tracker)?)
    }
}
