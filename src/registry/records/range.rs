//! Reads a range of one partition, and finds the offsets at which reads and tails start.

use std::time::Duration;

use bytes::Bytes;
use ottla_client::{Client, OffsetSpec, Partition, TopicView};
use ottla_core::security::Operation;
use serde::Deserialize;
use tokio::time::Instant;

use super::{
    call::{Call, JSON, Reply, reply},
    failure::{KAFKA_RETRIABLE, OUT_OF_RANGE, bad_request, from_kafka},
    reader::{PageSize, Positions, Reader},
    render::{Renderer, View},
    sessions::TIMEOUT,
    slots::Slot,
    text::parse_time,
};
use crate::error::ApiError;

const DEFAULT_SIZE: PageSize = PageSize { records: 100, bytes: 1 << 20 };
const LARGEST_SIZE: PageSize = PageSize { records: 10_000, bytes: 8 << 20 };
/// How long a fetch waits for records that should exist.
const POLL: Duration = Duration::from_millis(200);

/// The query of a read or a tail.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Options {
    offset: Option<String>,
    timestamp: Option<String>,
    isolation_level: Isolation,
    format: View,
    key_format: Option<View>,
    value_format: Option<View>,
    /// The context of the schema IDs.
    pub(super) context: String,
    pub(super) count: Option<usize>,
    pub(super) max_bytes: Option<usize>,
    pub(super) partitions: Option<String>,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Isolation {
    #[default]
    ReadCommitted,
    ReadUncommitted,
}

/// Where reading starts.
#[derive(Debug, Clone, Copy)]
pub(super) enum Start {
    Offset(i64),
    Spec(OffsetSpec),
}

impl Options {
    pub(super) fn with_format(format: View) -> Self {
        Self { format, ..Self::default() }
    }

    pub(super) fn is_read_committed(&self) -> bool {
        self.isolation_level == Isolation::ReadCommitted
    }

    pub(super) fn renderer(&self, topic: &str) -> Renderer {
        let view = |own: Option<View>| own.unwrap_or(self.format);
        Renderer { topic: topic.into(), key: view(self.key_format), value: view(self.value_format) }
    }

    pub(super) fn start(&self, default: OffsetSpec) -> Result<Start, ApiError> {
        let number = |text: &str| text.parse::<i64>().ok().filter(|number| *number >= 0);
        match (self.offset.as_deref(), self.timestamp.as_deref()) {
            (None, None) => Ok(Start::Spec(default)),
            (Some("earliest"), None) => Ok(Start::Spec(OffsetSpec::Earliest)),
            (Some("latest"), None) => Ok(Start::Spec(OffsetSpec::Latest)),
            (Some(text), None) => number(text).map(Start::Offset).ok_or_else(|| {
                bad_request("offset must be earliest, latest or a number that is not negative")
            }),
            (None, Some(text)) => match number(text).or_else(|| parse_time(text)) {
                Some(time_ms) => Ok(Start::Spec(OffsetSpec::Timestamp(time_ms))),
                None => Err(bad_request(
                    "timestamp must be milliseconds since the epoch, or a time such as \
                     2026-01-31T12:00:00Z",
                )),
            },
            (Some(_), Some(_)) => Err(bad_request("Give either offset or timestamp")),
        }
    }

    fn size(&self) -> Result<PageSize, ApiError> {
        let bounded = |name: &str, given: Option<usize>, default, limit| match given {
            Some(given) if !(1..=limit).contains(&given) => {
                Err(bad_request(format!("{name} must be between 1 and {limit}")))
            }
            _ => Ok(given.unwrap_or(default)),
        };
        Ok(PageSize {
            records: bounded("count", self.count, DEFAULT_SIZE.records, LARGEST_SIZE.records)?,
            bytes: bounded("max_bytes", self.max_bytes, DEFAULT_SIZE.bytes, LARGEST_SIZE.bytes)?,
        })
    }
}

/// The offsets that `spec` means. A partition without a record at or after a time has none.
pub(super) async fn list_offsets(
    client: &Client,
    topic: &TopicView,
    partitions: &[i32],
    spec: OffsetSpec,
    is_read_committed: bool,
) -> Result<Positions, ApiError> {
    let specs = partitions.iter().map(|number| (Partition::new(topic.name.clone(), *number), spec));
    let specs: Vec<_> = specs.collect();
    let found = if is_read_committed {
        client.list_stable_offsets(&specs).await
    } else {
        client.list_offsets(&specs).await
    };
    let found = found.map_err(|error| from_kafka(&error))?.into_iter();
    Ok(found.filter_map(|(partition, offset)| Some((partition.partition, offset?))).collect())
}

/// The first offset to read in each partition.
pub(super) async fn start_positions(
    client: &Client,
    topic: &TopicView,
    partitions: &[i32],
    start: Start,
    is_read_committed: bool,
) -> Result<Positions, ApiError> {
    let list = |spec| list_offsets(client, topic, partitions, spec, is_read_committed);
    match start {
        Start::Offset(offset) => {
            let positions = partitions.iter().map(|number| (*number, offset)).collect();
            check_range(client, topic, &positions).await?;
            Ok(positions)
        }
        // The ends come first, so that a record that arrives in between is not skipped.
        Start::Spec(spec @ OffsetSpec::Timestamp(_)) => {
            let mut positions = list(OffsetSpec::Latest).await?;
            positions.append(&mut list(spec).await?);
            Ok(positions)
        }
        Start::Spec(spec) => list(spec).await,
    }
}

/// An offset inside an open transaction is valid, although it cannot be read yet.
pub(super) async fn check_range(
    client: &Client,
    topic: &TopicView,
    positions: &Positions,
) -> Result<(), ApiError> {
    let partitions: Vec<_> = positions.keys().copied().collect();
    let starts = list_offsets(client, topic, &partitions, OffsetSpec::Earliest, false).await?;
    let ends = list_offsets(client, topic, &partitions, OffsetSpec::Latest, false).await?;
    for (partition, offset) in positions {
        let [start, end] = [&starts, &ends].map(|of| of.get(partition).copied().unwrap_or(0));
        if !(start..=end).contains(offset) {
            let message = format!(
                "Offset {offset} is out of range for {}-{partition}; use {start} to {end}",
                topic.name
            );
            return Err(ApiError::new(OUT_OF_RANGE, message));
        }
    }
    Ok(())
}

/// A response body that keeps its read's slot until the connection has sent it. Otherwise each slow
/// client would hold a response in memory without counting against the limit.
struct ReadBody {
    json: String,
    _slot: Slot,
}

impl AsRef<[u8]> for ReadBody {
    fn as_ref(&self) -> &[u8] {
        self.json.as_bytes()
    }
}

pub(super) async fn read(call: Call) -> Reply {
    let options: Options = call.query()?;
    if options.partitions.is_some() {
        return Err(bad_request("partitions applies only to a tail"));
    }
    let (mut left, start) = (options.size()?, options.start(OffsetSpec::Earliest)?);
    let slot = call.gateway.reads.take(&call.caller.principal)?;
    let client = call.session()?.client.clone();
    let topic = call.topic(&client, Operation::Read).await?;
    let (number, is_committed) = (call.partition(&topic)?, options.is_read_committed());
    let positions = start_positions(&client, &topic, &[number], start, is_committed).await?;
    let ends = list_offsets(&client, &topic, &[number], OffsetSpec::Latest, is_committed).await?;
    let [first, end] = [&positions, &ends].map(|of| of.get(&number).copied().unwrap_or(0));

    let memory = call.memory(&topic.name);
    let mut reader = Reader::new(&memory, memory.client()?, &topic.name, &options, POLL)?;
    reader.assign(&positions)?;
    let (mut charge, max_bytes) = (memory.empty_charge(), left.bytes);
    let (mut next, mut records, deadline) = (first, Vec::new(), Instant::now() + TIMEOUT);
    while next < end && left.records > 0 && left.bytes > 0 && !reader.is_caught_up() {
        if Instant::now() >= deadline {
            if next > first {
                break;
            }
            let timed_out = ApiError::new(KAFKA_RETRIABLE, "The fetch timed out; retry later");
            return Err(reader.fetch_error().unwrap_or(timed_out));
        }
        // Without memory for more, the response ends early.
        let is_short = next > first && memory.shortage().is_some();
        if is_short || memory.resize(&mut charge, max_bytes - left.bytes).is_err() {
            break;
        }
        let Some(page) = reader.next(&call, left, POLL).await? else { continue };
        next = page.next_offset;
        for (_, json) in page.records {
            (left.records, left.bytes) = (left.records - 1, left.bytes.saturating_sub(json.len()));
            records.push(json);
        }
    }
    // The fetch may have returned records that arrived after the end was listed.
    let (records, end) = (records.join(","), if next > first { end.max(next) } else { end });
    let json = format!(r#"{{"records":[{records}],"next_offset":{next},"end_offset":{end}}}"#);
    reply(JSON, Bytes::from_owner(ReadBody { json, _slot: slot }))
}
