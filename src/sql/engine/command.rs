//! The records of the command topic.
//!
//! A record's key is its sequence number, its value is a [`Command`] as JSON, and a header has the
//! HMAC-SHA256 of the service ID and the value. A command holds the result of a statement, so that
//! replay needs neither the registry nor a topic's metadata.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use ottla_client::{ConsumedRecord, Header, Record};
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::{User, properties::Properties, topic_notes::Note};
use crate::{
    model::{
        Catalog, Error, Result, Source, SqlType,
        ast::{Query, Statement},
    },
    planner::Planner,
    runtime::{Accepted, Start},
    syntax::{self, Types},
};

pub(super) const VERSION: u32 = 1;
/// The size of a command's value.
pub(super) const MAX_BYTES: usize = 8 << 20;
const SIGNATURE: &str = "signature";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Command {
    pub(super) version: u32,
    /// The number of commands before this one.
    pub(super) sequence: u64,
    pub(super) user: User,
    /// ksqlDB's command ID, such as ``stream/`ORDERS`/create``.
    pub(super) id: String,
    /// The result that the user receives.
    pub(super) message: String,
    pub(super) action: Action,
    /// The loss that a `Resume` of one query accepts. It is no action, which release 0.5.0 would reject.
    #[serde(default, skip_serializing_if = "Accepted::is_empty")]
    pub(super) accepted: Accepted,
    /// Release 0.5.0 ignores this field too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) note: Option<Note>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    /// Creates or replaces a source over a topic.
    Declare(Source),
    /// Creates or replaces a query together with its sink.
    Derive(Definition),
    /// Creates a query that writes to an existing stream.
    Insert(Definition),
    /// Also terminates the query that the source was created with.
    Drop(String),
    CreateType {
        name: String,
        #[serde(rename = "type")]
        sql_type: SqlType,
    },
    DropType(String),
    Terminate(Vec<String>),
    Pause(Vec<String>),
    Resume(Vec<String>),
}

/// Everything from which a server plans a persistent query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Definition {
    pub(super) id: String,
    pub(super) statement: String,
    /// The sources that it reads, as they were when it was created.
    pub(super) sources: Vec<Source>,
    /// The custom types that the statement may name.
    pub(super) types: Types,
    pub(super) sink: Source,
    /// The server's settings and the request's overrides, under their canonical keys.
    pub(super) properties: BTreeMap<String, String>,
    pub(super) start: Start,
}

impl Definition {
    pub(super) fn query(&self) -> Result<Query> {
        match syntax::parse_stored(&self.statement, &self.types)? {
            Statement::CreateAsSelect { query, .. } | Statement::InsertInto { query, .. } => {
                Ok(*query)
            }
            _ => Err(Error::fatal(format!("the statement of query {} has no SELECT", self.id))),
        }
    }

    pub(super) fn planner(&self) -> Planner<'_> {
        let semantics = Properties::stored(self.properties.clone()).semantics();
        Planner { semantics, sink: &self.sink.values }
    }

    pub(super) fn catalog(&self) -> Catalog {
        let entry = |source: &Source| (source.name.clone(), Arc::new(source.clone()));
        Catalog { sources: self.sources.iter().map(entry).collect(), types: self.types.clone() }
    }

    /// The topics of the sources and the sink.
    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        self.sources.iter().chain([&self.sink]).map(|source| source.topic.as_str())
    }
}

/// Converts between commands and signed records.
pub(super) struct Codec {
    service_id: String,
    keys: Vec<hmac::Key>,
}

impl Codec {
    /// The first of the `secrets` signs, and all of them verify.
    pub(super) fn new(service_id: &str, secrets: &[Vec<u8>]) -> Self {
        let keys = secrets.iter().map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret));
        Self { service_id: service_id.to_owned(), keys: keys.collect() }
    }

    pub(super) fn encode(&self, command: &Command, timestamp_ms: i64) -> Result<Record> {
        let value = serde_json::to_vec(command).map_err(Error::fatal)?;
        if value.len() > MAX_BYTES {
            return Err(Error::statement(format!(
                "the statement and its schemas take more than {MAX_BYTES} bytes; use fewer columns"
            )));
        }
        // The parser limits nesting, and one unreadable command would block every later one.
        if serde_json::from_slice::<Command>(&value).is_err() {
            return Err(Error::statement("a type is nested too deeply to be stored; flatten it"));
        }
        let signature = self.keys.first().map(|key| {
            let tag = hmac::sign(key, &self.signed_bytes(&value));
            Header { name: SIGNATURE.into(), value: Some(Bytes::copy_from_slice(tag.as_ref())) }
        });
        Ok(Record {
            key: Some(command.sequence.to_string().into()),
            value: Some(value.into()),
            headers: signature.into_iter().collect(),
            timestamp_ms,
        })
    }

    /// Also returns whether the command's user can be trusted. Without a key, every one is.
    pub(super) fn decode(&self, record: &ConsumedRecord) -> Result<(Command, bool)> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        let value = record.value.as_deref().unwrap_or_default();
        let malformed = |error| Error::fatal(format!("the command is malformed: {error}"));
        let Versioned { version } = serde_json::from_slice(value).map_err(malformed)?;
        if version != VERSION {
            return Err(Error::fatal(format!(
                "the command has version {version}, but this server reads version {VERSION}; \
                 upgrade it"
            )));
        }
        let header = record.headers.iter().find(|header| &*header.name == SIGNATURE);
        let tag = header.and_then(|header| header.value.as_deref()).unwrap_or_default();
        let signed = self.signed_bytes(value);
        let is_trusted = self.keys.is_empty()
            || self.keys.iter().any(|key| hmac::verify(key, &signed, tag).is_ok());
        Ok((serde_json::from_slice(value).map_err(malformed)?, is_trusted))
    }

    fn signed_bytes(&self, value: &[u8]) -> Vec<u8> {
        [b"ottla-sql command\0", self.service_id.as_bytes(), b"\0", value].concat()
    }
}
