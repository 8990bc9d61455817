//! The `AvroConverter` plugin.

use std::sync::Arc;

use bytes::Bytes;
use ottla_schema::{avro::graph, format::Format};

use super::{Node, Options, decode, derive, encode, parse};
use crate::{
    api::{ConfigDef, Converter, Error, Plugin, Result, Schema, SchemaRef, Value},
    converter::{
        IGNORE_DEFAULT, Tracker,
        registry::{self, Codec, METADATA, Mapping, Parsed, SCRUB, flag},
    },
};

const ENHANCED: &str = "enhanced.avro.schema.support";

pub(crate) const PLUGIN: Plugin<dyn Converter> = Plugin {
    classes: &["io.confluent.connect.avro.AvroConverter"],
    definition,
    create: |config, part, environment| {
        let options = Options {
            connect_metadata: config.flag(METADATA),
            enhanced: config.flag(ENHANCED),
            scrub_invalid_names: config.flag(SCRUB),
            replace_null_with_default: !config.flag(IGNORE_DEFAULT),
        };
        registry::create(Avro { options, marks_logical_types: false }, config, part, environment)
    },
};

fn definition() -> ConfigDef {
    let enhanced = flag(ENHANCED, false, "Writes enums, and names union members in full.");
    (registry::definition().group("Format", registry::naming_keys()).group("Format", [enhanced]))
        .tuning(&["avro.use.logical.type.converters", "avro.remove.java.properties"])
        .tuning(&["allow.optional.map.keys"])
        .unsupported("discard.type.doc.default", &["false"], "remove it")
        .unsupported("specific.avro.reader", &["false"], "the worker has no Java classes")
}

struct Avro {
    options: Options,
    marks_logical_types: bool,
}

impl Mapping for Avro {
    const FORMAT: Format = Format::Avro;

    fn mark_logical_types(&mut self) {
        self.marks_logical_types = true;
    }

    fn derive(&self, schema: Option<&Schema>) -> Result<String> {
        derive::derive(schema, self.options)
    }

    fn codec(&self, parsed: &Arc<Parsed>, _indexes: &[usize]) -> Result<Arc<dyn Codec>> {
        let graph = graph(&parsed.schema).ok_or_else(|| Error::data("the schema is not Avro"))?;
        let (schema, root) = parse::parse(graph, self.options, self.marks_logical_types)?;
        let (with_logical_types, _) = parse::parse(graph, self.options, true)?;
        Ok(Arc::new(AvroCodec { schema, with_logical_types, root, options: self.options }))
    }
}

/// In Confluent's wire format, a value of the schema `bytes` has no length.
struct AvroCodec {
    schema: Option<SchemaRef>,
    /// `schema` with the units of its times.
    with_logical_types: Option<SchemaRef>,
    root: Node,
    options: Options,
}

impl Codec for AvroCodec {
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
        if let (Node::Bytes, Value::Bytes(bytes)) = (&self.root, value) {
            out.extend_from_slice(bytes);
            return Ok(());
        }
        encode::write(out, &self.root, schema, value, self.options, tracker)
    }

    fn target(&self) -> Option<&SchemaRef> {
        self.with_logical_types.as_ref()
    }

    fn read(&self, payload: &[u8], _: &Tracker) -> Result<Value> {
        match self.root {
            Node::Bytes => Ok(Value::Bytes(Bytes::copy_from_slice(payload))),
            _ => decode::read(&self.root, self.schema.as_deref(), payload),
        }
    }
}
