//! Follows a topic with server-sent events.
//!
//! Each event's ID holds the position in every partition, so a client can resume on any node and the
//! server stores nothing. The connection pulls the events, so a slow client slows the fetches.
//!
//! Reference: the HTML standard, "Server-sent events".

use std::{convert::Infallible, fmt, time::Duration};

use axum::body::Body;
use ottla_client::{Client, OffsetSpec, TopicView};
use ottla_core::security::Operation;
use serde_json::json;
use tokio::time::Instant;

use super::{
    call::{Call, Reply, fresh_topic, reply},
    failure::{TOPIC_RECREATED, bad_request, check_partition},
    range::{Options, Start, check_range, start_positions},
    reader::{Page, PageSize, Positions, Reader},
    slots::Slot,
};
use crate::error::ApiError;

/// Keeps an event's ID within the size of a request header.
const PARTITIONS: usize = 512;
const PAGE: PageSize = PageSize { records: 100, bytes: 256 << 10 };
/// How often the rights are checked while no record arrives.
const POLL: Duration = Duration::from_secs(1);
/// The interval of keep-alives and of metadata checks.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// The client must then reconnect, which checks its credentials again.
const LIFETIME: Duration = Duration::from_secs(15 * 60);

/// An event's ID: `TOPIC_ID/PARTITION:OFFSET,…`, with the next offset of each partition.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    topic_id: String,
    positions: Positions,
}

impl Cursor {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (topic_id, positions) = text.rsplit_once('/')?;
        let position = |pair: &str| {
            let (partition, offset) = pair.split_once(':')?;
            Some((partition.parse().ok()?, offset.parse().ok()?))
        };
        let positions = positions.split(',').map(position).collect::<Option<_>>()?;
        Some(Self { topic_id: topic_id.to_owned(), positions })
    }

    fn check_topic(&self, topic: &TopicView) -> Result<(), ApiError> {
        if self.topic_id == topic.id.to_string() {
            return Ok(());
        }
        let message = format!(
            "The position belongs to another topic, or {} was recreated; start without \
             Last-Event-ID",
            topic.name
        );
        Err(ApiError::new(TOPIC_RECREATED, message))
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.topic_id)?;
        self.positions.iter().enumerate().try_for_each(|(index, (partition, offset))| {
            write!(f, "{}{partition}:{offset}", if index == 0 { '/' } else { ',' })
        })
    }
}

fn selected_partitions(options: &Options, topic: &TopicView) -> Result<Vec<i32>, ApiError> {
    let mut selected: Vec<i32> = match &options.partitions {
        None => topic.partitions.iter().map(|view| view.partition).collect(),
        Some(list) => {
            let numbers = list.split(',').map(str::parse).collect::<Result<_, _>>();
            numbers.map_err(|_| bad_request("partitions must be numbers, separated by commas"))?
        }
    };
    selected.sort_unstable();
    selected.dedup();
    if selected.len() > PARTITIONS {
        let message = format!("A tail reads at most {PARTITIONS} partitions; set partitions");
        return Err(bad_request(message));
    }
    selected.iter().try_for_each(|number| check_partition(topic, Some(*number)))?;
    Ok(selected)
}

/// Makes `cursor` cover exactly the selected partitions. One that it lacks starts at its earliest
/// offset. Returns whether it lacked any.
async fn cover(
    cursor: &mut Cursor,
    client: &Client,
    topic: &TopicView,
    options: &Options,
) -> Result<bool, ApiError> {
    cursor.check_topic(topic)?;
    let mut added = selected_partitions(options, topic)?;
    // A broker with older metadata may not know a partition yet.
    if options.partitions.is_some() {
        cursor.positions.retain(|number, _| added.contains(number));
    }
    added.retain(|number| !cursor.positions.contains_key(number));
    let earliest = Start::Spec(OffsetSpec::Earliest);
    cursor.positions.append(&mut start_positions(client, topic, &added, earliest, false).await?);
    Ok(!added.is_empty())
}

pub(super) async fn start(call: Call) -> Reply {
    let options: Options = call.query()?;
    if options.count.or(options.max_bytes).is_some() {
        return Err(bad_request("count and max_bytes do not apply to a tail"));
    }
    let start = options.start(OffsetSpec::Latest)?;
    let slot = call.gateway.tails.take(&call.caller.principal)?;
    let memory = call.memory(call.param("topic").unwrap_or_default());
    let client = memory.client()?;
    let topic = call.topic(&client, Operation::Read).await?;
    let cursor = match call.header("last-event-id").filter(|id| !id.is_empty()) {
        Some(id) => {
            let invalid = || bad_request("Last-Event-ID must be the ID of an event of this tail");
            let mut cursor = Cursor::parse(id).ok_or_else(invalid)?;
            cover(&mut cursor, &client, &topic, &options).await?;
            cursor.positions.keys().try_for_each(|at| check_partition(&topic, Some(*at)))?;
            check_range(&client, &topic, &cursor.positions).await?;
            cursor
        }
        None => {
            let (selected, committed) =
                (selected_partitions(&options, &topic)?, options.is_read_committed());
            let positions = start_positions(&client, &topic, &selected, start, committed).await?;
            Cursor { topic_id: topic.id.to_string(), positions }
        }
    };
    let mut reader = Reader::new(&memory, client.clone(), &topic.name, &options, POLL * 5)?;
    reader.assign(&cursor.positions)?;
    let tail = Tail {
        topic: topic.name.to_string(),
        expires: Instant::now() + LIFETIME,
        last_keep_alive: None,
        _slot: slot,
        call,
        client,
        options,
        reader,
        cursor,
    };
    let events = futures::stream::unfold(Some(tail), |tail| async move {
        let (text, tail) = tail?.step().await;
        Some((Ok::<_, Infallible>(text), tail))
    });
    let mut response = reply("text/event-stream", Body::from_stream(events))?;
    // Otherwise nginx holds the events back.
    response.headers_mut().insert("x-accel-buffering", axum::http::HeaderValue::from_static("no"));
    Ok(response)
}

struct Tail {
    call: Call,
    client: Client,
    topic: String,
    options: Options,
    reader: Reader,
    cursor: Cursor,
    expires: Instant,
    last_keep_alive: Option<Instant>,
    _slot: Slot,
}

impl Tail {
    /// The next events, and the tail unless they are its last.
    async fn step(mut self) -> (String, Option<Self>) {
        let mut stopping = self.call.gateway.stopping.clone();
        let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
        let reason = tokio::select! {
            biased;
            () = stopped => "the node is stopping",
            () = tokio::time::sleep_until(self.expires) => "the tail has reached its time limit",
            events = self.events() => return match events {
                Ok(events) => (events, Some(self)),
                // Browsers use the name `error` for a lost connection.
                Err(error) => (format!("event: failure\ndata: {}\n\n", json!(error)), None),
            },
        };
        let data = json!({ "message": format!("{reason}; reconnect with Last-Event-ID") });
        (format!("event: end\ndata: {data}\n\n"), None)
    }

    async fn events(&mut self) -> Result<String, ApiError> {
        loop {
            if self.last_keep_alive.is_none_or(|last| last.elapsed() >= KEEP_ALIVE) {
                if self.last_keep_alive.is_some() {
                    self.check_metadata().await?;
                }
                self.last_keep_alive = Some(Instant::now());
                let data = json!({ "next_offsets": self.cursor.positions });
                return Ok(format!("event: position\nid: {}\ndata: {data}\n\n", self.cursor));
            }
            let page = self.reader.next(&self.call, PAGE, POLL).await?;
            // After the fetch, so that nothing is sent once the right is revoked.
            self.call.authorize(Operation::Read, &self.topic)?;
            if let Some(topic) = self.client.view().topic(&self.topic) {
                self.cursor.check_topic(topic)?;
            }
            let events = page.map(|page| self.record_events(page)).unwrap_or_default();
            if !events.is_empty() {
                return Ok(events);
            }
        }
    }

    fn record_events(&mut self, page: Page) -> String {
        let mut events = String::new();
        for (offset, json) in page.records {
            self.cursor.positions.insert(page.partition, offset + 1);
            events += &format!("id: {}\ndata: {json}\n\n", self.cursor);
        }
        self.cursor.positions.insert(page.partition, page.next_offset);
        events
    }

    /// Fails if the topic was deleted, and starts reading partitions that were added.
    async fn check_metadata(&mut self) -> Result<(), ApiError> {
        let topic = fresh_topic(&self.client, &self.topic).await?;
        if cover(&mut self.cursor, &self.client, &topic, &self.options).await? {
            self.reader.assign(&self.cursor.positions)?;
        }
        Ok(())
    }
}
