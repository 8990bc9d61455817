//! The options of `consume` that decode records with the schemas that they name.

use std::collections::BTreeMap;

use bytes::Bytes;
use clap::Args;
use ottla_client::Partition;
use ottla_core::protocol::batch::Record;
use ottla_schema::{
    client::{RegistryClient, RegistryError},
    error::code,
    format::{Schema, plain::JsonStyle},
    wire::{Frame, Part, SchemaId},
};
use serde_json::value::RawValue;

use super::{SchemaFailure, connection::RegistryArgs};
use crate::{
    Shared,
    common::{failure::Failure, output::warn},
    records::record_format::{Decoded, DecodedFields},
};

/// The cache is emptied between fetches once it has this many schemas.
const CACHED_SCHEMAS: usize = 1_000;
/// Further undecodable records are only counted.
const WARNINGS: u64 = 10;

#[derive(Debug, Args)]
#[command(next_help_heading = "Schema options")]
pub(crate) struct DecodeArgs {
    /// Print each value as JSON, decoded with its schema from the registry
    #[arg(long)]
    decode_value: bool,
    /// Print each key as JSON, decoded with its schema from the registry
    #[arg(long)]
    decode_key: bool,
    /// Print plain JSON: decimals as numbers, dates and times as text, and unions without type names
    #[arg(long)]
    plain_json: bool,
    /// Context of the schema IDs
    #[arg(long, value_name = "CONTEXT")]
    schema_context: Option<String>,
    #[command(flatten)]
    registry: RegistryArgs,
}

impl DecodeArgs {
    /// Whether the key and the value are to be decoded.
    pub(crate) const fn parts(&self) -> [bool; 2] {
        [self.decode_key, self.decode_value]
    }

    pub(crate) fn decoder(&self, shared: &Shared) -> Result<Option<Decoder>, Failure> {
        if !self.decode_key && !self.decode_value {
            if self.registry.is_given() || self.schema_context.is_some() || self.plain_json {
                return Err(Failure::usage(
                    "nothing is decoded; add --decode-value or --decode-key",
                ));
            }
            return Ok(None);
        }
        Ok(Some(Decoder {
            client: self.registry.client(shared)?,
            context: self.schema_context.clone().unwrap_or_default(),
            decodes_keys: self.decode_key,
            decodes_values: self.decode_value,
            style: if self.plain_json { JsonStyle::Plain } else { JsonStyle::Standard },
            schemas: BTreeMap::new(),
            failures: 0,
        }))
    }
}

pub(crate) struct Decoder {
    client: RegistryClient,
    context: String,
    decodes_keys: bool,
    decodes_values: bool,
    style: JsonStyle,
    /// Each schema with its ID, or why it is unusable.
    schemas: BTreeMap<SchemaId, Result<(i32, Schema), String>>,
    failures: u64,
}

impl Decoder {
    /// The key and the value with their schema ID headers, if they are to be decoded.
    fn fields<'a>(&self, record: &'a Record) -> [Option<(Option<Bytes>, &'a Bytes)>; 2] {
        let key = (Part::Key, record.key.as_ref().filter(|_| self.decodes_keys));
        let value = (Part::Value, record.value.as_ref().filter(|_| self.decodes_values));
        [key, value].map(|(part, bytes)| bytes.map(|it| (part.header(record.headers.iter()), it)))
    }

    /// Fetches the schemas of `records`. Fails if the registry is unavailable or denies access.
    pub(crate) async fn load(&mut self, records: &[Record]) -> Result<(), Failure> {
        if self.schemas.len() >= CACHED_SCHEMAS {
            self.schemas.clear();
        }
        for record in records {
            for (header, bytes) in self.fields(record).into_iter().flatten() {
                let Ok(Frame { id, .. }) = Frame::read(header.as_deref(), bytes) else { continue };
                if !self.schemas.contains_key(&id) {
                    let schema = self.fetch(id).await?;
                    self.schemas.insert(id, schema);
                }
            }
        }
        Ok(())
    }

    async fn fetch(&self, id: SchemaId) -> Result<Result<(i32, Schema), String>, RegistryError> {
        let (id, definition) = match self.client.resolve(&self.context, id).await {
            Err(error) if error.code() == Some(code::SCHEMA_NOT_FOUND) => {
                return Ok(Err(match id {
                    SchemaId::Id(_) => format!("the registry has no schema with ID {id}"),
                    SchemaId::Guid(_) => {
                        format!("the context has no schema with GUID {id}; check --schema-context")
                    }
                }));
            }
            found => found?,
        };
        match self.client.parse(&self.context, &definition).await {
            Err(error @ RegistryError::Schema(_)) => Ok(Err(error.to_string())),
            parsed => parsed.map(|schema| Ok((id, schema))),
        }
    }

    /// Decodes a record that was passed to the latest [`Self::load`].
    pub(crate) fn decode(&mut self, partition: &Partition, record: &Record) -> DecodedFields {
        let [key, value] = self.decode_as(record, self.style);
        let cause =
            |field: &Option<Result<Decoded, String>>| field.as_ref()?.as_ref().err().cloned();
        let failed = Some("key").zip(cause(&key)).or_else(|| Some("value").zip(cause(&value)));
        if let Some((part, cause)) = failed {
            self.failures += 1;
            if self.failures <= WARNINGS {
                let offset = record.offset.0;
                warn(&format!(
                    "cannot decode the {part} at offset {offset} of {partition}: {cause}"
                ));
            }
        }
        DecodedFields { key, value }
    }

    /// Like [`Self::decode`], but returns the key and the value without reporting a failure.
    pub(crate) fn decode_as(
        &self,
        record: &Record,
        style: JsonStyle,
    ) -> [Option<Result<Decoded, String>>; 2] {
        self.fields(record).map(|field| {
            field.map(|(header, bytes)| self.decode_field(header.as_deref(), bytes, style))
        })
    }

    fn decode_field(
        &self,
        header: Option<&[u8]>,
        bytes: &[u8],
        style: JsonStyle,
    ) -> Result<Decoded, String> {
        let frame = Frame::read(header, bytes).map_err(|error| error.to_string())?;
        let (id, schema) =
            self.schemas.get(&frame.id).ok_or("its schema was not loaded")?.as_ref()?;
        let json = frame.payload(schema.format()).and_then(|it| schema.to_json(&it, style));
        let json = RawValue::from_string(json.map_err(|error| error.message)?);
        Ok(Decoded { schema_id: *id, json: json.map_err(|error| error.to_string())? })
    }

    /// Fails if a record could not be decoded.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        match self.failures {
            0 => Ok(()),
            count => Err(SchemaFailure::Undecoded(count).into()),
        }
    }
}
