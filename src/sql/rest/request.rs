//! Request bodies and content negotiation.

use std::collections::BTreeMap;

use axum::{
    body::Body,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use futures::StreamExt as _;
use ottla_core::http::Caller;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use super::{
    App, JSON, KSQL_JSON,
    error::{ApiError, COMMAND_QUEUE_TIMEOUT},
};
use crate::{engine::Session, model::limits};

/// Leaves room for the escapes and the variables of the largest statement.
const BODY_BYTES: usize = 4 * limits::STATEMENT_BYTES;

type Values = Option<BTreeMap<String, Value>>;

/// The body of `/ksql`, `/query` and `/query-stream`. Each accepts the field names of the others.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Statements {
    ksql: Option<String>,
    sql: Option<String>,
    streams_properties: Values,
    properties: Values,
    session_variables: Values,
    command_sequence_number: Option<i64>,
}

impl Statements {
    /// Returns the text and its session, once this server has carried out the command that the
    /// request names.
    pub(super) async fn open(
        self,
        app: &App,
        caller: &Caller,
    ) -> Result<(String, Session), ApiError> {
        let text = self.ksql.or(self.sql).ok_or_else(|| {
            ApiError::bad_request("the request has no statement; put it in the field ksql or sql")
        })?;
        let mut session = app.engine.session(&caller.identity).await?;
        for (key, value) in self.streams_properties.into_iter().chain(self.properties).flatten() {
            let set = session.set_property(&key, scalar(&key, value)?.as_deref());
            set.map_err(ApiError::bad_request)?;
        }
        for (name, value) in self.session_variables.into_iter().flatten() {
            session
                .define(&name, scalar(&name, value)?.as_deref())
                .map_err(ApiError::bad_request)?;
        }
        // Clients send -1 before their first command.
        if let Some(sequence) = self.command_sequence_number.and_then(|it| it.try_into().ok()) {
            let reached = session.wait_for(sequence).await;
            reached.map_err(|error| ApiError::from(error).with_code(COMMAND_QUEUE_TIMEOUT))?;
        }
        Ok((text, session))
    }
}

fn scalar(name: &str, value: Value) -> Result<Option<String>, ApiError> {
    match value {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text)),
        Value::Bool(_) | Value::Number(_) => Ok(Some(value.to_string())),
        Value::Array(_) | Value::Object(_) => Err(ApiError::bad_request(format!(
            "the value of '{name}' must be a string, a number or a boolean"
        ))),
    }
}

/// Reads a JSON body, whatever its content type is.
pub(super) async fn read<T: DeserializeOwned>(body: Body) -> Result<T, ApiError> {
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::new());
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(unreadable)?;
        if bytes.len() + chunk.len() > BODY_BYTES {
            let message = format!("the request is larger than {BODY_BYTES} bytes; split it");
            return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        bytes.extend_from_slice(&chunk);
    }
    parse(&bytes)
}

pub(super) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(bytes).map_err(|error| {
        ApiError::bad_request(format!("the request is not the expected JSON object: {error}"))
    })
}

pub(super) fn unreadable(error: axum::Error) -> ApiError {
    ApiError::bad_request(format!("cannot read the request's body: {error}"))
}

/// The offered media type that the client prefers. A wildcard or no `Accept` header is the first.
pub(super) fn negotiate(
    headers: &HeaderMap,
    offered: &[&'static str],
) -> Result<&'static str, ApiError> {
    let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let mut ranges = values.flat_map(|value| value.split(',')).filter(|it| !it.trim().is_empty());
    let first = ranges.next().unwrap_or("*/*");
    let mut best: Option<((f32, bool), &str)> = None;
    for range in [first].into_iter().chain(ranges) {
        let mut parts = range.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0);
        let is_exact = !matches!(name, "*/*" | "application/*");
        let found = offered.iter().find(|offer| !is_exact || offer.eq_ignore_ascii_case(name));
        if let Some(offer) = found
            && weight > 0.0
            && best.is_none_or(|(rank, _)| (weight, is_exact) > rank)
        {
            best = Some(((weight, is_exact), offer));
        }
    }
    best.map(|(_, offer)| offer).ok_or_else(|| {
        let message = format!("the Accept header must allow one of {}", offered.join(", "));
        ApiError::new(StatusCode::NOT_ACCEPTABLE, message)
    })
}

/// A JSON response, with ksqlDB's versioned content type if the client prefers it.
pub(super) fn json(headers: &HeaderMap, body: &Value) -> Response {
    let kind = negotiate(headers, &[JSON, KSQL_JSON]).unwrap_or(JSON);
    ([(header::CONTENT_TYPE, kind)], body.to_string()).into_response()
}
