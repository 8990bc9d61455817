//! The parts of a Connect schema that Protobuf's types lack, as the `params` of Confluent's
//! `field_meta` and `message_meta` options.
//!
//! Differs from Confluent, which stores only `connect.type`, `precision` and `scale` there, and so
//! loses logical names and parameters. Its converter ignores the additional entries.

use std::{collections::BTreeMap, fmt::Write as _};

use prost_reflect::{DescriptorPool, DynamicMessage};

use crate::{
    api::{PRESENCE, Result, Schema, Type},
    converter::json::{self, Style},
};

pub(super) const FIELD_OPTION: &str = "confluent.field_meta";
pub(super) const MESSAGE_OPTION: &str = "confluent.message_meta";
/// The prefix of the entries about a field or a message.
pub(super) const OWN: &str = "connect.";
/// The prefix of the entries about the items of a repeated field.
pub(super) const ITEMS: &str = "connect.items.";

#[derive(Default)]
pub(super) struct Metadata(pub(super) BTreeMap<String, String>);

impl Metadata {
    /// Reads the option `name` of a field or a message.
    pub(super) fn read(options: &DynamicMessage, pool: &DescriptorPool, name: &str) -> Self {
        let read = || -> Option<BTreeMap<_, _>> {
            let option = pool.get_extension_by_name(name)?;
            let (_, meta) = options.extensions().find(|(known, _)| *known == option)?;
            let params = meta.as_message()?.get_field_by_name("params")?;
            let entries = params.as_map()?.iter();
            entries.map(|(k, v)| Some((k.as_str()?.to_owned(), v.as_str()?.to_owned()))).collect()
        };
        Self(read().unwrap_or_default())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Whether `derive` wrote the top-level message that has these entries.
    pub(super) fn is_derived(&self) -> bool {
        self.get("connect.optional").is_some()
    }

    /// Adds `schema`. `implied_optional` is what a reader assumes without an entry.
    pub(super) fn describe(
        &mut self,
        prefix: &str,
        schema: &Schema,
        implied_optional: Option<bool>,
    ) -> Result<()> {
        let is_stated = implied_optional != Some(schema.optional);
        // The text is part of the registered schema, so it follows no config.
        let style = Style { replace_null_with_default: true, ..Style::default() };
        let default = json::default_json(schema, style, false)?;
        let entries = [
            ("optional", is_stated.then(|| schema.optional.to_string())),
            ("name", schema.name.clone()),
            ("version", schema.version.map(|version| version.to_string())),
            ("doc", schema.doc.clone()),
            ("default", default.map(|json| json.to_text())),
        ];
        for (name, value) in entries {
            self.0.extend(value.map(|value| (format!("{prefix}{name}"), value)));
        }
        for (name, value) in schema.parameters.iter().filter(|(name, _)| *name != PRESENCE) {
            self.0.insert(format!("{prefix}parameters.{name}"), value.clone());
        }
        if matches!(schema.kind, Type::Int8 | Type::Int16) {
            self.0.insert("connect.type".to_owned(), schema.kind.name().to_owned());
        }
        Ok(())
    }

    /// The inverse of [`describe`](Self::describe).
    pub(super) fn restore(&self, prefix: &str, kind: Type, implied_optional: bool) -> Schema {
        let get = |name: &str| self.get(&format!("{prefix}{name}"));
        let start = format!("{prefix}parameters.");
        let parameters = (self.0.iter()).filter_map(|(name, value)| {
            Some((name.strip_prefix(&start)?.to_owned(), value.clone()))
        });
        let mut schema = Schema {
            kind,
            optional: get("optional").map_or(implied_optional, |flag| flag == "true"),
            default: None,
            name: get("name").map(str::to_owned),
            version: get("version").and_then(|version| version.parse().ok()),
            doc: get("doc").map(str::to_owned),
            parameters: parameters.collect(),
        };
        schema.default =
            get("default").and_then(|json| json::parse_as(&schema, json.as_bytes()).ok());
        schema
    }

    /// The option `name` with its value, as `.proto` text.
    pub(super) fn to_option(&self, name: &str) -> Option<String> {
        let entry = |(key, value): (&String, &String)| {
            format!("{{key: \"{}\", value: \"{}\"}}", escape(key), escape(value))
        };
        let entries: Vec<_> = self.0.iter().map(entry).collect();
        // The name is absolute, because the file's package may contain `confluent`.
        (!entries.is_empty()).then(|| format!("(.{name}) = {{params: [{}]}}", entries.join(", ")))
    }
}

fn escape(text: &str) -> String {
    text.chars().fold(String::new(), |mut escaped, character| {
        if character.is_ascii_control() || matches!(character, '"' | '\\') {
            // Writing to a string cannot fail.
            let _ = write!(escaped, "\\{:03o}", u32::from(character));
        } else {
            escaped.push(character);
        }
        escaped
    })
}
