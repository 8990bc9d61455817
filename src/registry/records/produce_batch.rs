//! Version 3's `records:batch`: one JSON document of records, whose reports are matched by ID.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::{json, value::RawValue};

use super::{
    call::{Call, JSON, Reply, reply},
    failure::bad_request,
    produce_v2::bounded,
    produce_v3::{Parsed, open, write},
};
use crate::error::ApiError;

const ID_CHARS: usize = 80;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    #[serde(deserialize_with = "bounded")]
    entries: Vec<Box<RawValue>>,
}

/// The encoder reads the value.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    #[serde(rename = "plain_json")]
    _plain_json: Option<bool>,
}

/// The other members are those of a record.
#[derive(Deserialize)]
struct Entry {
    id: String,
}

fn parse(body: &[u8]) -> Result<(Vec<String>, Parsed), ApiError> {
    let invalid = |cause: String| bad_request(format!("No record was written: {cause}"));
    let batch: Batch = serde_json::from_slice(body)
        .map_err(|error| invalid(format!("the body is invalid: {error}")))?;
    if batch.entries.is_empty() {
        return Err(invalid("\"entries\" must not be empty".to_owned()));
    }
    let (mut ids, mut seen, mut parsed) = (Vec::new(), BTreeSet::new(), Parsed::default());
    for (index, json) in batch.entries.iter().enumerate() {
        let id = serde_json::from_str(json.get()).ok().map(|Entry { id }| id);
        let Some(id) = id.filter(|id| (1..=ID_CHARS).contains(&id.chars().count())) else {
            return Err(invalid(format!(
                "entries[{index}] needs an \"id\", a string of 1 to {ID_CHARS} characters"
            )));
        };
        if !seen.insert(id.clone()) {
            return Err(invalid(format!("several entries have the ID {id:?}; make each unique")));
        }
        ids.push(id);
        parsed.push(json.get().as_bytes(), true)?;
    }
    Ok((ids, parsed))
}

pub(super) async fn produce(call: Call) -> Reply {
    call.query::<Query>()?;
    let topic = open(&call).await?;
    let body = call.body().await?;
    let (ids, parsed) = call.catalog().run(move || parse(&body)).await??;
    let (mut successes, mut failures) = (Vec::new(), Vec::new());
    for (id, report) in ids.into_iter().zip(write(&call, topic, parsed).await?) {
        match report {
            Ok(mut report) => {
                report.as_object_mut().and_then(|members| members.remove("error_code"));
                report["id"] = id.into();
                successes.push(report);
            }
            Err(ApiError { code, message }) => {
                failures.push(json!({ "id": id, "error_code": code, "message": message }));
            }
        }
    }
    let body = json!({ "successes": successes, "failures": failures });
    let mut response = reply(JSON, body.to_string())?;
    *response.status_mut() = StatusCode::MULTI_STATUS;
    Ok(response)
}
