//! The options of `produce` that encode JSON input with a registered schema.

use bytes::Bytes;
use clap::{Args, builder::NonEmptyStringValueParser};
use ottla_client::{Header, Record};
use ottla_core::base::error_text::USE_PLAIN_JSON;
use ottla_schema::{
    client::{RegistryClient, VersionName},
    format::{
        Schema,
        plain::{JsonError, JsonStyle},
    },
    subject::{context_of, qualify},
    wire::{self, Part},
};
use uuid::Uuid;

use super::{connection::RegistryArgs, source::version};
use crate::{
    Shared,
    common::{failure::Failure, output::warn},
    records::lines::LineError,
};

#[derive(Debug, Args)]
#[command(next_help_heading = "Schema options")]
pub(crate) struct EncodeArgs {
    /// Read each value as JSON, and encode it with the latest schema of the subject TOPIC-value;
    /// implied by the --value options
    #[arg(long)]
    encode_value: bool,
    /// Subject of the values' schema
    #[arg(long, value_name = "SUBJECT", value_parser = NonEmptyStringValueParser::new())]
    value_subject: Option<String>,
    /// Version of the values' schema
    #[arg(long, value_name = "VERSION", value_parser = version)]
    value_version: Option<VersionName>,
    /// ID of the values' schema
    #[arg(long, value_name = "ID", conflicts_with_all = ["value_subject", "value_version"])]
    value_schema_id: Option<i32>,
    /// Protobuf message of the values (default: the schema's first)
    #[arg(long, value_name = "NAME")]
    value_message: Option<String>,
    /// Read each key as JSON, and encode it with the latest schema of the subject TOPIC-key;
    /// implied by the following --key options
    #[arg(long)]
    encode_key: bool,
    /// Subject of the keys' schema
    #[arg(long, value_name = "SUBJECT", value_parser = NonEmptyStringValueParser::new())]
    key_subject: Option<String>,
    /// Version of the keys' schema
    #[arg(long, value_name = "VERSION", value_parser = version)]
    key_version: Option<VersionName>,
    /// ID of the keys' schema
    #[arg(long, value_name = "ID", conflicts_with_all = ["key_subject", "key_version"])]
    key_schema_id: Option<i32>,
    /// Protobuf message of the keys (default: the schema's first)
    #[arg(long, value_name = "NAME")]
    key_message: Option<String>,
    /// Read plain JSON: decimals as numbers, dates and times as text, and bytes as base64
    #[arg(long)]
    plain_json: bool,
    /// Name each schema by its GUID in a record header, instead of by its ID in a prefix
    #[arg(long)]
    schema_id_header: bool,
    /// Context of the subjects and IDs
    #[arg(long, value_name = "CONTEXT")]
    schema_context: Option<String>,
    #[command(flatten)]
    registry: RegistryArgs,
}

/// The options for keys or for values.
struct Choice<'a> {
    part: Part,
    is_enabled: bool,
    subject: Option<&'a str>,
    version: Option<VersionName>,
    id: Option<i32>,
    message: Option<&'a str>,
}

impl Choice<'_> {
    fn is_made(&self) -> bool {
        self.is_enabled
            || self.subject.or(self.message).is_some()
            || self.version.is_some()
            || self.id.is_some()
    }

    async fn load(
        &self,
        client: &RegistryClient,
        args: &EncodeArgs,
        topic: &str,
    ) -> Result<Option<Encoder>, Failure> {
        if !self.is_made() {
            return Ok(None);
        }
        let context = args.schema_context.as_deref().unwrap_or_default();
        let default = format!("{topic}-{}", self.part);
        let subject = qualify(context, self.subject.unwrap_or(&default));
        // An alias may lead to another context, which has IDs of its own.
        let (id, definition, located) = match self.id {
            Some(id) => (id, client.schema(context, id).await?, subject.clone()),
            None => {
                let version = self.version.unwrap_or(VersionName::Latest);
                let found = client.version(&subject, version, false).await?;
                (found.id, found.definition, found.subject)
            }
        };
        let schema = client.parse(context_of(&subject), &definition).await?;
        let mut guid = None;
        if args.schema_id_header {
            guid = Some(client.guid(context_of(&located), id).await?);
        }
        let style = if args.plain_json { JsonStyle::Plain } else { JsonStyle::Standard };
        let message = self.message.map(str::to_owned);
        Ok(Some(Encoder { part: self.part, id, guid, schema, style, message, has_warned: false }))
    }
}

impl EncodeArgs {
    /// Contacts the registry only if an option selects a schema.
    pub(crate) async fn load(
        &self,
        shared: &Shared,
        topic: &str,
        has_keys: bool,
        headers: &[(String, String)],
    ) -> Result<Encoders, Failure> {
        let key = Choice {
            part: Part::Key,
            is_enabled: self.encode_key,
            subject: self.key_subject.as_deref(),
            version: self.key_version,
            id: self.key_schema_id,
            message: self.key_message.as_deref(),
        };
        let value = Choice {
            part: Part::Value,
            is_enabled: self.encode_value,
            subject: self.value_subject.as_deref(),
            version: self.value_version,
            id: self.value_schema_id,
            message: self.value_message.as_deref(),
        };
        if key.is_made() && !has_keys {
            return Err(Failure::usage("a key schema needs --key or --key-separator"));
        }
        if !key.is_made() && !value.is_made() {
            let has_style = self.plain_json || self.schema_id_header;
            if self.registry.is_given() || self.schema_context.is_some() || has_style {
                return Err(Failure::usage(
                    "nothing is encoded; add --encode-value or --encode-key",
                ));
            }
            return Ok(Encoders { key: None, value: None });
        }
        for choice in [&key, &value].into_iter().filter(|choice| choice.is_made()) {
            let outcome = choice.part.reject_header(headers.iter().map(|(name, _)| name.as_str()));
            outcome.map_err(|error| Failure::usage(error.to_string()))?;
        }
        let client = self.registry.client(shared)?;
        Ok(Encoders {
            key: key.load(&client, self, topic).await?,
            value: value.load(&client, self, topic).await?,
        })
    }
}

struct Encoder {
    part: Part,
    id: i32,
    /// Present if a header names the schema.
    guid: Option<Uuid>,
    schema: Schema,
    style: JsonStyle,
    message: Option<String>,
    has_warned: bool,
}

/// A message of the codecs, which name no option.
fn for_terminal(message: &str) -> String {
    message.replace(USE_PLAIN_JSON, "add --plain-json")
}

impl Encoder {
    fn encode(
        &mut self,
        text: &[u8],
        line_number: u64,
        headers: &mut Vec<Header>,
    ) -> Result<Bytes, LineError> {
        let encoded = self.schema.encode_typed_json(text, self.style, self.message.as_deref());
        let (payload, warning) = encoded.map_err(|error| {
            let text = for_terminal(&error.to_string());
            let cause = match error {
                JsonError::Syntax(_) => {
                    format!("is not JSON: {}", text.replace("line 1 column", "column"))
                }
                JsonError::Mismatch(_) => format!("does not match schema {}: {text}", self.id),
            };
            LineError::Invalid { part: if self.part == Part::Key { "key" } else { "value" }, cause }
        })?;
        // Not at the end of the input, so that the user can stop before more is written.
        if let Some(warning) = warning.filter(|_| !self.has_warned) {
            self.has_warned = true;
            warn(&format!(
                "in the {} of line {line_number}, {}",
                self.part,
                for_terminal(&warning)
            ));
        }
        let Some(guid) = self.guid else { return Ok(wire::join(self.id, &payload).into()) };
        let (header, data) = wire::join_in_header(guid, self.schema.format(), &payload);
        headers.push(Header { name: self.part.header_name().into(), value: Some(header.into()) });
        Ok(Bytes::copy_from_slice(data))
    }
}

/// The schemas of the keys and the values, if they have any.
pub(crate) struct Encoders {
    key: Option<Encoder>,
    value: Option<Encoder>,
}

impl Encoders {
    pub(crate) const fn encodes(&self, part: Part) -> bool {
        match part {
            Part::Key => self.key.is_some(),
            Part::Value => self.value.is_some(),
        }
    }

    /// Replaces JSON with its encoding. A null key or value stays null.
    pub(crate) fn encode(
        &mut self,
        mut record: Record,
        line_number: u64,
    ) -> Result<Record, LineError> {
        for (encoder, field) in
            [(&mut self.key, &mut record.key), (&mut self.value, &mut record.value)]
        {
            if let (Some(encoder), Some(bytes)) = (encoder, field) {
                *bytes = encoder.encode(bytes, line_number, &mut record.headers)?;
            }
        }
        Ok(record)
    }
}
