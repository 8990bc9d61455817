//! Reads a schema file and the options that describe it.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use clap::{Args, builder::NonEmptyStringValueParser};
use ottla_core::base::text::decode_file;
use ottla_schema::{
    client::{Definition, RegistryClient, VersionName},
    format::{Format, limits},
    subject::{Reference, context_of, qualify},
};

use crate::common::failure::Failure;

/// Holds the largest schema in UTF-16.
const FILE_BYTES: usize = 2 * limits::SCHEMA_BYTES + 2;

#[derive(Debug, Args)]
pub(super) struct Source {
    /// Subject, such as orders-value or :.CONTEXT:orders-value
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(super) subject: String,
    /// Schema file, or - for standard input
    file: PathBuf,
    /// Schema type: avro, json or protobuf (default: by the extension .avsc, .json or .proto)
    #[arg(long = "type", value_name = "TYPE")]
    format: Option<Format>,
    /// Schema that this one refers to by NAME; the version defaults to the latest (repeatable)
    #[arg(short, long, value_name = "NAME=SUBJECT[:VERSION]", value_parser = Target::parse)]
    reference: Vec<Target>,
    /// Ignore differences in order that do not change the schema's meaning
    #[arg(long)]
    pub(super) normalize: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Target {
    name: String,
    subject: String,
    version: VersionName,
}

impl Target {
    fn parse(text: &str) -> Result<Self, String> {
        let (name, target) = text.split_once('=').unwrap_or_default();
        let versioned = target.rsplit_once(':');
        let versioned = versioned.and_then(|(subject, last)| Some((subject, version(last).ok()?)));
        let (subject, version) = versioned.unwrap_or((target, VersionName::Latest));
        if name.is_empty() || subject.is_empty() {
            return Err("expected NAME=SUBJECT or NAME=SUBJECT:VERSION".to_owned());
        }
        Ok(Self { name: name.to_owned(), subject: subject.to_owned(), version })
    }
}

pub(super) fn version(text: &str) -> Result<VersionName, String> {
    match text.parse() {
        Ok(number @ 1..) => Ok(VersionName::Number(number)),
        _ if text == "latest" => Ok(VersionName::Latest),
        _ => Err("expected a positive number or 'latest'".to_owned()),
    }
}

/// Reads a text file, or standard input for `-`, in UTF-8 or UTF-16.
pub(super) fn read_text(path: &Path, limit_bytes: usize) -> Result<String, Failure> {
    let read = || {
        let input: Box<dyn Read> = if path == Path::new("-") {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(path)?)
        };
        let mut bytes = Vec::new();
        input.take(limit_bytes as u64 + 1).read_to_end(&mut bytes)?;
        if bytes.len() > limit_bytes {
            return Err(io::Error::other(format!("it is larger than {limit_bytes} bytes")));
        }
        decode_file(&bytes)
    };
    read().map_err(|source| Failure::File { path: path.to_owned(), source })
}

/// Avro schemas are often saved as `.json`, and their top-level types are invalid in JSON Schema.
fn format_of(path: &Path, text: &str) -> Option<Format> {
    let is_avro = || {
        let json: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
        json.is_array() || matches!(json["type"].as_str(), Some("record" | "enum" | "fixed"))
    };
    match path.extension()?.to_str()?.to_ascii_lowercase().as_str() {
        "avsc" => Some(Format::Avro),
        "json" => Some(if is_avro() { Format::Avro } else { Format::Json }),
        "proto" => Some(Format::Protobuf),
        _ => None,
    }
}

impl Source {
    /// Reads the file, and resolves each reference to a version number.
    pub(super) async fn load(&self, client: &RegistryClient) -> Result<Definition, Failure> {
        let schema = read_text(&self.file, FILE_BYTES)?.replace("\r\n", "\n");
        let schema_type = self.format.or_else(|| format_of(&self.file, &schema));
        let schema_type = schema_type.ok_or_else(|| {
            Failure::usage("the file's name does not tell the schema type; pass --type")
        })?;
        let mut references = Vec::new();
        for Target { name, subject, version } in self.reference.iter().cloned() {
            let version = match version {
                VersionName::Number(number) => number,
                VersionName::Latest => {
                    let qualified = qualify(context_of(&self.subject), &subject);
                    client.version(&qualified, version, false).await?.version
                }
            };
            references.push(Reference { name, subject, version });
        }
        Ok(Definition { schema_type, schema, references, ..Definition::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_may_have_a_context_and_a_version() {
        for (text, subject, version) in [
            ("a.proto=common", "common", VersionName::Latest),
            ("a.proto=common:3", "common", VersionName::Number(3)),
            ("a.proto=:.shop:common", ":.shop:common", VersionName::Latest),
            ("a.proto=:.shop:7:latest", ":.shop:7", VersionName::Latest),
        ] {
            let expected = Target { name: "a.proto".into(), subject: subject.into(), version };
            assert_eq!(Target::parse(text), Ok(expected));
        }
        assert!(
            ["common", "=common", "a=", "a=:1"].iter().all(|text| Target::parse(text).is_err())
        );
    }
}
