//! Response bodies and their media types.

use std::{convert::Infallible, sync::Arc};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, header},
    response::Response,
};
use ottla_schema::format::Format;
use serde::Serialize;

use super::call::Call;
use crate::{
    error::{ApiError, MEDIA_TYPE, code},
    state::{Metadata, Reference, RuleSet, State, Version, to_json},
};

/// The media types of requests and responses, in order of preference.
pub(super) const MEDIA_TYPES: [&str; 3] =
    [MEDIA_TYPE, "application/vnd.schemaregistry+json", "application/json"];
/// The size at which a part of a list is sent.
const CHUNK_BYTES: usize = 64 << 10;

pub(super) type Reply = Result<Response, ApiError>;

/// A media type without its parameters.
pub(super) fn essence(media_type: &str) -> &str {
    media_type.split(';').next().unwrap_or_default().trim()
}

/// The media type of the response to a request with these headers.
pub(super) fn negotiate(headers: &HeaderMap) -> Result<&'static str, ApiError> {
    let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let ranges = values.flat_map(|value| value.split(',')).map(essence);
    let ranges: Vec<&str> = ranges.filter(|range| !range.is_empty()).collect();
    let accepts = |name: &str| ranges.iter().any(|range| range.eq_ignore_ascii_case(name));
    let accepts_any = ranges.is_empty() || accepts("*/*") || accepts("application/*");
    let named = MEDIA_TYPES.into_iter().find(|name| accepts(name));
    named.or(accepts_any.then_some(MEDIA_TYPE)).ok_or_else(|| {
        ApiError::new(code::NOT_ACCEPTABLE, format!("The Accept header must allow {MEDIA_TYPE}"))
    })
}

pub(super) fn relabel(mut response: Response, media_type: &'static str) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    // A schema's text is user input, which a browser must not take for a page.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

pub(super) fn json(value: &impl Serialize) -> Reply {
    Ok(Response::new(to_json(value).into()))
}

pub(super) fn raw(text: &str) -> Reply {
    Ok(Response::new(text.to_owned().into()))
}

/// A JSON array whose items are encoded as the client reads them.
pub(super) fn array<T: Send + 'static>(
    items: Vec<T>,
    encode: impl Fn(&T) -> Vec<u8> + Send + 'static,
) -> Reply {
    let mut items = items.into_iter().enumerate();
    let mut pending = Some(vec![b'[']);
    let chunks = std::iter::from_fn(move || {
        let mut chunk = pending.take()?;
        for (index, item) in items.by_ref() {
            chunk.extend((index > 0).then_some(b','));
            chunk.extend(encode(&item));
            if chunk.len() >= CHUNK_BYTES {
                pending = Some(Vec::new());
                return Some(chunk);
            }
        }
        chunk.push(b']');
        Some(chunk)
    });
    Ok(Response::new(Body::from_stream(futures::stream::iter(chunks.map(Ok::<_, Infallible>)))))
}

/// A schema in a response.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SchemaBody<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) guid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_type: Option<Format>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    references: &'a [Reference],
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<&'a Metadata>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule_set: Option<&'a RuleSet>,
    schema: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ts: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
}

impl<'a> SchemaBody<'a> {
    /// The schema alone, as a lookup by ID returns it.
    pub(super) fn schema(version: &'a Version, text: &'a str, is_extended: bool) -> Self {
        let schema = &version.schema;
        Self {
            subject: None,
            version: None,
            id: None,
            guid: is_extended.then(|| version.guid.to_string()),
            schema_type: (is_extended || schema.format != Format::Avro).then_some(schema.format),
            references: &schema.references,
            metadata: schema.contract.metadata.as_deref(),
            rule_set: schema.contract.rule_set.as_deref(),
            schema: text,
            max_id: None,
            ts: None,
            deleted: None,
        }
    }

    /// The schema with one of the versions that have it.
    pub(super) fn located(version: &'a Version, text: &'a str) -> Self {
        Self { id: None, deleted: None, ..Self::version(version, text, true) }
    }

    /// The schema with its subject, version and ID.
    pub(super) fn version(version: &'a Version, text: &'a str, is_extended: bool) -> Self {
        Self {
            subject: Some(&version.subject),
            version: Some(version.version),
            id: Some(version.id),
            // Python's client and franz-go read it from requests that lack the header.
            guid: Some(version.guid.to_string()),
            ts: version.timestamp_ms.filter(|_| is_extended),
            deleted: (is_extended || version.deleted).then_some(version.deleted),
            ..Self::schema(version, text, is_extended)
        }
    }
}

/// A version's text in the request's `format`. A format that does not apply is ignored.
pub(super) async fn formatted(
    call: &Call,
    state: &State,
    version: &Version,
) -> Result<Arc<str>, ApiError> {
    in_format(call, state, version, call.parameter("format")).await
}

pub(super) async fn in_format(
    call: &Call,
    state: &State,
    version: &Version,
    format: Option<&str>,
) -> Result<Arc<str>, ApiError> {
    let stored = call.catalog.text(version).await?;
    // Decided before the parse, which a mirrored schema may fail.
    let applies = |format: &&str| match version.schema.format {
        Format::Avro => format.eq_ignore_ascii_case("resolved"),
        Format::Protobuf => format.eq_ignore_ascii_case("serialized"),
        Format::Json => false,
    };
    let Some(format) = format.filter(applies).map(str::to_owned) else {
        return Ok(stored);
    };
    let Call { catalog, caller, .. } = call;
    // The result may contain the referenced schemas.
    catalog.authorize_references(caller, state, &version.subject, &version.schema.references)?;
    let schema = catalog.parsed(state, version).await?;
    let text = catalog.run(move || schema.formatted(&format)).await?;
    Ok(text.map_err(ApiError::invalid_schema)?.map_or(stored, Arc::from))
}

/// The response that describes a version.
pub(super) async fn version_reply(call: &Call, state: &State, version: &Version) -> Reply {
    let text = formatted(call, state, version).await?;
    json(&SchemaBody::version(version, &text, call.is_extended))
}
