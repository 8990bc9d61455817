//! Tests through [`Schema`], the way that the registry uses the format.

mod compatibility;
mod parsing;
mod payloads;
mod printing;
mod spellings;

use crate::format::{Dependency, Format, Schema, SchemaError};

fn try_parse(text: &str, files: &[(&str, &str)]) -> Result<Schema, SchemaError> {
    let dependency =
        |&(name, text): &(&str, &str)| Dependency { name: name.into(), text: text.into() };
    Schema::parse(Format::Protobuf, text, &files.iter().map(dependency).collect::<Vec<_>>())
}

fn parse_with(text: &str, files: &[(&str, &str)]) -> Schema {
    try_parse(text, files).unwrap_or_else(|error| panic!("{error}\nin: {text}"))
}

fn parse(text: &str) -> Schema {
    parse_with(text, &[])
}

fn proto3(declarations: &str) -> String {
    format!("syntax = \"proto3\"; {declarations}")
}

fn serialized(schema: &Schema) -> String {
    schema.formatted("serialized").unwrap().unwrap()
}
