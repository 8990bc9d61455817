//! Produces a copy of a stored record.
//!
//! The node reads the record itself, so the copy has the exact bytes of the key, the value and the
//! headers, whatever a page showed of them.

use axum::{Json, http::StatusCode};
use ottla_client::{Compression, Header, Record};
use ottla_core::{protocol::batch, security::Operation};
use serde::Deserialize;

use super::{
    browse::read_raw,
    produce::{HEADERS, Produced, RECORD_BYTES, choose_partition, not_written, send},
    query::Isolation,
    slots::Slots,
    source::Source,
};
use crate::{
    ApiError,
    call::{Call, Input, Segment},
};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Resend {
    partition: i32,
    offset: i64,
    /// By default the record's own topic.
    to_topic: Option<String>,
    to_partition: Option<i32>,
    #[serde(default)]
    keep_timestamp: bool,
}

pub(super) async fn resend(
    slots: Slots,
    call: Call,
    Segment(topic): Segment<String>,
    Input(input): Input<Resend>,
) -> Result<Json<Produced>, ApiError> {
    let _permit = slots.resend()?;
    let (target, partition, record) =
        prepare(slots, &call, topic, input).await.map_err(not_written)?;
    match send(&target, partition, record.clone(), Compression::None).await {
        // The original may fit the topic's limit only because its batch is compressed.
        Err(error) if error.status() == StatusCode::PAYLOAD_TOO_LARGE => {
            send(&target, partition, record, Compression::Zstd).await.map(Json)
        }
        result => result.map(Json),
    }
}

async fn prepare(
    slots: Slots,
    call: &Call,
    topic: String,
    input: Resend,
) -> Result<(Source, Option<i32>, Record), ApiError> {
    let to_topic = input.to_topic.as_deref().unwrap_or(&topic);
    let target = Source::open(call, to_topic, Operation::Write, Isolation::default()).await?;
    let stored = read_raw(slots, call.clone(), &(topic, input.partition, input.offset)).await?;
    let partition = choose_partition(call, &target, input.to_partition, stored.key.is_some())?;
    let now_ms = call.shared.host.clock().wall_ms();
    let record = Record {
        headers: headers(&stored)?,
        timestamp_ms: if input.keep_timestamp { stored.timestamp_ms } else { now_ms },
        key: stored.key,
        value: stored.value,
    };
    if record.size_bytes() > RECORD_BYTES {
        let limit = RECORD_BYTES >> 20;
        let message = format!("it is larger than {limit} MiB: copy it with a Kafka client");
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
    }
    Ok((target, partition, record))
}

fn headers(record: &batch::Record) -> Result<Vec<Header>, ApiError> {
    let rejected =
        |cause: &str| ApiError::conflict(format!("{cause}: copy it with a Kafka client"));
    if record.headers.len() > HEADERS {
        return Err(rejected(&format!("it has more than {HEADERS} headers")));
    }
    let copies = record.headers.iter().map(|(name, value)| match std::str::from_utf8(&name) {
        Ok(name) => Ok(Header { name: name.into(), value }),
        Err(_) => Err(rejected("the name of one of its headers is not UTF-8, as Kafka requires")),
    });
    copies.collect()
}
