//! Finds the schema that a produce request names, and converts JSON to keys and values.

use std::sync::Arc;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use ottla_core::{
    base::error_text::USE_PLAIN_JSON,
    http::{Event, Outcome},
    security::Operation,
};
use ottla_schema::{
    format::{
        Format, Schema,
        plain::{JsonError, JsonStyle},
    },
    wire,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    call::Call,
    failure::{INVALID_SCHEMA, TOO_LARGE},
    sessions::REQUEST_BYTES,
    text::compact_json,
};
use crate::{
    error::{ApiError, code},
    state::{SchemaRequest, State, Version},
};

/// The records of one request.
pub(super) const RECORDS: usize = 10_000;
/// The JSON of a key or value that has a schema. Its parsed form is many times larger.
pub(crate) const STRUCTURED_BYTES: usize = 2 << 20;

/// How a request names a schema. Subjects are qualified.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Selector {
    Id {
        context: String,
        id: i32,
    },
    Version {
        subject: String,
        version: i32,
    },
    /// A schema to register, unless the subject has it.
    Text {
        subject: String,
        format: Format,
        text: String,
    },
}

/// A registered schema.
#[derive(Debug, Clone)]
pub(super) struct Registered {
    pub(super) version: Version,
    pub(super) schema: Arc<Schema>,
    /// The form of the request's data.
    style: JsonStyle,
}

/// The query of a produce request.
#[derive(Deserialize)]
struct Options {
    #[serde(default)]
    plain_json: bool,
}

impl Selector {
    /// Finds the schema with the caller's rights.
    pub(super) async fn resolve(&self, call: &Call) -> Result<Registered, ApiError> {
        let Options { plain_json } = call.query()?;
        let style = if plain_json { JsonStyle::Plain } else { JsonStyle::Standard };
        let resolve = async {
            let (state, version) = self.find(call).await?;
            let schema = call.catalog().parsed(&state, &version).await?;
            Ok(Registered { version, schema, style })
        };
        // The registry's codes for these statuses have other meanings in the REST Proxy's API.
        resolve.await.map_err(|error: ApiError| match error.status().as_u16() {
            404 | 422 => ApiError { code: INVALID_SCHEMA, ..error },
            500 => ApiError { code: code::UNAVAILABLE, ..error },
            _ => error,
        })
    }

    async fn find(&self, call: &Call) -> Result<(Arc<State>, Version), ApiError> {
        let (catalog, caller) = (call.catalog(), &call.caller);
        match self {
            Self::Id { context, id } => {
                let state = catalog.state_with_id(context, *id).await?;
                let version = catalog.readable(caller, state.versions_of_id(context, *id), id)?;
                let version = version.clone();
                Ok((state, version))
            }
            Self::Version { subject, version } => {
                let (state, subject) =
                    catalog.open_subject(caller, Operation::Read, subject).await?;
                let version = state.select(&subject, *version, false)?.clone();
                Ok((state, version))
            }
            Self::Text { subject, format, text } => {
                let before = catalog.store().local().ok();
                let request = SchemaRequest::new(*format, text);
                let version = catalog.register(caller, subject, request, false).await?;
                let has_version = |state: &Arc<State>| {
                    let found = state.version(&version.subject, version.version);
                    found.is_some_and(|found| found.id == version.id)
                };
                if let Some(state) = before.filter(has_version) {
                    return Ok((state, version));
                }
                audit_registration(call, &version);
                Ok((catalog.latest().await?, version))
            }
        }
    }
}

fn audit_registration(call: &Call, Version { subject, version, id, .. }: &Version) {
    call.catalog().host().audit(Event {
        outcome: Outcome::Changed,
        principal: Some(call.caller.principal.clone()),
        address: call.caller.address,
        action: "POST /topics/{topic}".to_owned(),
        detail: format!("register schema {id} as version {version} of subject {subject:?}"),
    });
}

impl Registered {
    pub(super) fn expect_format(self, expected: Option<Format>) -> Result<Self, ApiError> {
        let (id, format) = (self.version.id, self.schema.format());
        match expected.filter(|expected| *expected != format) {
            None => Ok(self),
            Some(expected) => Err(ApiError::new(
                INVALID_SCHEMA,
                format!("Schema {id} has type {format}, but the request's format is {expected}"),
            )),
        }
    }
}

/// How JSON becomes the bytes of a key or value.
#[derive(Debug, Clone)]
pub(super) enum Encoding {
    /// From a base64 string.
    Binary,
    Text,
    Json,
    Schema {
        registered: Registered,
        /// A Protobuf message other than the first.
        message: Option<String>,
    },
}

impl Encoding {
    /// Also returns a warning if the JSON probably does not mean what was typed. The error completes
    /// the sentence "The value …".
    pub(super) fn encode(&self, data: &RawValue) -> Result<(Bytes, Option<String>), String> {
        let json = data.get();
        let string = || serde_json::from_str::<String>(json).map_err(|_| "must be a JSON string");
        match self {
            Self::Binary => Ok((decode_base64(&string()?)?, None)),
            Self::Text => Ok((string()?.into(), None)),
            Self::Json => Ok((compact_json(json).into(), None)),
            Self::Schema { .. } if json.len() > STRUCTURED_BYTES => Err(format!(
                "has more than {STRUCTURED_BYTES} bytes of JSON; encode it in the client and send \
                 it as binary"
            )),
            Self::Schema { registered: Registered { version, schema, style }, message } => {
                match schema.encode_typed_json(json.as_bytes(), *style, message.as_deref()) {
                    Ok((payload, warning)) => Ok((
                        wire::join(version.id, &payload).into(),
                        warning.as_deref().map(for_http),
                    )),
                    Err(JsonError::Syntax(error)) => Err(format!("is not usable JSON: {error}")),
                    Err(error) => {
                        Err(for_http(&format!("does not match schema {}: {error}", version.id)))
                    }
                }
            }
        }
    }

    pub(super) const fn registered(&self) -> Option<&Registered> {
        match self {
            Self::Schema { registered, .. } => Some(registered),
            _ => None,
        }
    }
}

/// A message of the codecs, which name no parameter.
fn for_http(message: &str) -> String {
    message.replace(USE_PLAIN_JSON, "add ?plain_json=true")
}

pub(super) fn decode_base64(text: &str) -> Result<Bytes, String> {
    let bytes = BASE64_STANDARD.decode(text);
    bytes.map(Bytes::from).map_err(|error| format!("is not base64: {error}"))
}

/// Bounds the encoded records of a request, which a schema's defaults can make larger than its body.
#[derive(Default)]
pub(super) struct Budget {
    used_bytes: usize,
}

impl Budget {
    pub(super) fn charge(&mut self, bytes: usize) -> Result<(), ApiError> {
        self.used_bytes += bytes;
        if self.used_bytes <= REQUEST_BYTES {
            return Ok(());
        }
        Err(too_large(&format!("{} MiB of encoded records", REQUEST_BYTES >> 20)))
    }
}

/// The error for a request that exceeds `limit`.
pub(super) fn too_large(limit: &str) -> ApiError {
    let message = format!("No record was written: a request may have at most {limit}; split it");
    ApiError::new(TOO_LARGE, message)
}
