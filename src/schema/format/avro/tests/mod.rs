mod generator;
mod java_avro;
mod parsing;
mod payloads;
mod resolution;

use crate::format::{Dependency, Format, Schema, SchemaError};

fn parse_with(text: &str, references: &[impl AsRef<str>]) -> Result<Schema, SchemaError> {
    let dependency = |text: &str| Dependency { name: "other".into(), text: text.into() };
    let dependencies: Vec<_> = references.iter().map(|text| dependency(text.as_ref())).collect();
    let schema = Schema::parse(Format::Avro, text, &dependencies)?;
    schema.check_new().map(|()| schema)
}

fn parse(text: &str) -> Result<Schema, SchemaError> {
    parse_with(text, &[] as &[&str])
}

fn schema(text: &str) -> Schema {
    parse(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// A record with the given fields, which are separated by commas.
fn record(name: &str, fields: &str) -> String {
    format!(r#"{{"type":"record","name":"{name}","fields":[{fields}]}}"#)
}

fn field(name: &str, kind: &str) -> String {
    format!(r#"{{"name":"{name}","type":{kind}}}"#)
}

/// Records `T0` to `T{count - 1}`. `fields` receives the quoted name of the previous type.
fn chain(count: usize, first: &str, fields: impl Fn(&str) -> String) -> Vec<String> {
    let link = |index: usize| match index {
        0 => record("T0", first),
        _ => record(&format!("T{index}"), &fields(&format!("\"T{}\"", index - 1))),
    };
    (0..count).map(link).collect()
}
