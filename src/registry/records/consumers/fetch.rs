//! A consumer instance's request for records.
//!
//! The response holds its instance until the connection has taken all but its last byte. Only then do
//! the positions advance, so a client can neither receive a complete response that does not count nor
//! overtake one.

use std::{convert::Infallible, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ottla_client::{Fetched, Partition};
use ottla_core::security::Operation;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::{
    instance::Polled,
    instances::Lease,
    lease_instance,
    settings::{FORMATS, Format, RESPONSE_BYTES, WAIT_MAX},
};
use crate::{
    charge::Charge,
    error::{ApiError, code},
    records::{
        call::{Call, Reply, reply},
        failure::{KAFKA_FAILED, WRONG_FORMAT, bad_request},
        range::Options,
        reader::{DEFERRAL, Page, PageSize, Pages},
        render::View,
    },
};

/// A poll without any wait sends no fetch. A long one would delay a shutdown.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(500);
/// The connection takes the next chunk only when the client has made room.
const CHUNK_BYTES: usize = 32 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    /// -1 selects the default, as for `max_bytes`.
    timeout: Option<i64>,
    max_bytes: Option<i64>,
    #[serde(default)]
    plain_json: bool,
}

/// The members of a rendered record that the REST Proxy has, and the causes of a failure.
#[derive(Serialize, Deserialize)]
struct Rendered<'a> {
    topic: String,
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    partition: i32,
    offset: i64,
    #[serde(skip_serializing)]
    error: Option<String>,
    #[serde(skip_serializing)]
    key_error: Option<String>,
    #[serde(skip_serializing)]
    value_error: Option<String>,
}

impl Rendered<'_> {
    /// The error is why the record cannot be returned. Clients would take a null for a tombstone.
    fn convert(json: &str, view: View) -> Result<(String, usize), String> {
        let record: Rendered<'_> = serde_json::from_str(json).map_err(|error| error.to_string())?;
        for (part, cause) in
            [("size", &record.error), ("key", &record.key_error), ("value", &record.value_error)]
        {
            cause
                .as_ref()
                .map_or(Ok(()), |cause| Err(format!("its {part} is unusable: {cause}")))?;
        }
        let size = |json: &RawValue| match view {
            View::Binary => json.get().trim_matches(['"', '=']).len() * 3 / 4,
            _ => json.get().len(),
        };
        let bytes = [record.key, record.value].into_iter().flatten().map(size).sum();
        Ok((serde_json::to_string(&record).map_err(|error| error.to_string())?, bytes))
    }
}

/// The records of a response.
#[derive(Default)]
struct Gathered {
    /// The elements of the array.
    json: String,
    /// The size of the keys and values.
    bytes: usize,
    is_full: bool,
}

impl Gathered {
    /// Adds the records that fit, and returns the offset after them. The first record always fits.
    fn add(
        &mut self,
        partition: &Partition,
        page: Page,
        view: View,
        max_bytes: usize,
    ) -> Result<i64, ApiError> {
        for (offset, json) in page.records {
            let (json, bytes) = match Rendered::convert(&json, view) {
                Err(cause) if self.json.is_empty() => {
                    let message = format!(
                        "Cannot return the record at offset {offset} of {partition}, because \
                         {cause}. Read it in another format, or skip it with a POST of offset {} \
                         to positions",
                        offset + 1
                    );
                    return Err(ApiError::new(KAFKA_FAILED, message));
                }
                Ok(record) if self.json.is_empty() => record,
                Ok(record) if !self.is_full && self.bytes + record.1 <= max_bytes => record,
                _ => {
                    self.is_full = true;
                    return Ok(offset);
                }
            };
            self.json.extend([if self.json.is_empty() { "" } else { "," }, &json]);
            self.bytes += bytes;
            self.is_full = self.bytes >= max_bytes || self.json.len() >= RESPONSE_BYTES;
        }
        Ok(page.next_offset)
    }
}

struct Fetch {
    call: Call,
    instance: Lease,
    view: View,
    max_bytes: usize,
    gathered: Gathered,
    /// For `gathered`.
    charge: Charge,
}

impl Fetch {
    async fn gather(&mut self, wait: Duration) -> Result<(), ApiError> {
        let (deadline, min_bytes) = (Instant::now() + wait, self.instance.settings.min_bytes());
        loop {
            let wait = deadline.saturating_duration_since(Instant::now());
            match self.instance.poll(wait.clamp(POLL_MIN, POLL_MAX)).await? {
                Polled::Records(fetched) => self.add(fetched).await?,
                Polled::Revoked => self.gathered = Gathered::default(),
                Polled::Nothing => {}
            }
            let has_enough =
                self.gathered.bytes >= min_bytes || self.instance.memory.shortage().is_some();
            let is_done = (!self.gathered.json.is_empty() && has_enough)
                || Instant::now() >= deadline
                || *self.call.gateway.stopping.borrow();
            if self.gathered.is_full || (is_done && !self.instance.has_ready()) {
                return Ok(());
            }
        }
    }

    async fn add(&mut self, fetched: Fetched) -> Result<(), ApiError> {
        let (partition, view, max_bytes) = (fetched.partition.clone(), self.view, self.max_bytes);
        // The records may have been fetched before the right was revoked, or for another address.
        self.call.authorize(Operation::Read, &partition.topic)?;
        let mut pages =
            Pages::new(&self.instance.memory, &partition.topic, &Options::with_format(view));
        let mut fetched = Some(fetched);
        loop {
            let bytes = (max_bytes - self.gathered.bytes.min(max_bytes)).clamp(1, RESPONSE_BYTES);
            let size = PageSize { records: usize::MAX, bytes };
            let Some(page) = pages.next(&self.call, fetched.take(), size).await? else {
                return Ok(());
            };
            if page.is_deferred {
                self.instance.refetch(&partition, page.next_offset);
                self.instance.drop_prefetched();
                tokio::time::sleep(DEFERRAL).await;
                return Ok(());
            }
            let (mut gathered, of) = (std::mem::take(&mut self.gathered), partition.clone());
            let add = move || gathered.add(&of, page, view, max_bytes).map(|next| (next, gathered));
            let next_offset;
            (next_offset, self.gathered) = self.call.catalog().run(add).await??;
            self.instance.progress.include(&partition, next_offset);
            let charged = self.instance.memory.resize(&mut self.charge, self.gathered.json.len());
            self.gathered.is_full |= charged.is_err();
            if self.gathered.is_full {
                // Fetching the rest again keeps decompressed batches out of idle instances.
                self.instance.refetch(&partition, next_offset);
                return Ok(());
            }
        }
    }
}

fn check_accept(call: &Call, format: &Format) -> Result<(), ApiError> {
    let accepted = call.header("accept").unwrap_or_default().to_ascii_lowercase();
    let is_accepted = |format: &Format| accepted.contains(format.media_type);
    if is_accepted(format) || !FORMATS.iter().any(is_accepted) {
        return Ok(());
    }
    let message = format!(
        "The consumer's format does not match the Accept header; set it to {}",
        format.media_type
    );
    Err(ApiError::new(WRONG_FORMAT, message))
}

fn unless_default(name: &str, value: Option<i64>) -> Result<Option<u64>, ApiError> {
    let value = value.filter(|value| *value != -1).map(u64::try_from).transpose();
    value.map_err(|_| bad_request(format!("{name} must be at least 0, or -1 for its default")))
}

pub(in crate::records) async fn records(call: Call) -> Reply {
    // This GET moves positions, and any page can make a browser send one.
    if call.is_cross_site() {
        let message = "A page of another origin may not consume records; send the request directly";
        return Err(ApiError::new(code::FORBIDDEN, message));
    }
    let Query { timeout, max_bytes, plain_json } = call.query()?;
    let wait = unless_default("timeout", timeout)?.map(Duration::from_millis);
    let max_bytes = unless_default("max_bytes", max_bytes)?.and_then(|it| it.try_into().ok());
    if wait.is_some_and(|wait| wait > WAIT_MAX) {
        return Err(bad_request(format!("timeout must be at most {}", WAIT_MAX.as_millis())));
    }
    let mut instance = lease_instance(&call).await?;
    let (format, wait) = (instance.settings.format()?, wait.unwrap_or(instance.settings.wait()));
    check_accept(&call, format)?;
    let view = match format.view {
        view if !plain_json => view,
        View::Schema => View::Plain,
        _ => return Err(bad_request("plain_json needs an instance whose format has schemas")),
    };
    instance.prepare(&call).await?;
    let (max_bytes, gathered) = (max_bytes.unwrap_or(usize::MAX), Gathered::default());
    let charge = instance.memory.empty_charge();
    let mut fetch = Fetch { call, instance, view, max_bytes, gathered, charge };
    fetch.gather(wait).await?;

    let Fetch { call, mut instance, gathered, .. } = fetch;
    let json = call.share.hold(format!("[{}", gathered.json).into()).ok_or_else(|| {
        ApiError::new(code::UNAVAILABLE, "The node holds too many responses; retry shortly")
    })?;
    let starts = (0..json.len()).step_by(CHUNK_BYTES);
    let chunks = starts.map(move |start| json.slice(start..json.len().min(start + CHUNK_BYTES)));
    let end = async move {
        // Lets the connection write what it has, and notice a client that has left.
        tokio::task::yield_now().await;
        instance.progress.sent();
        Bytes::from_static(b"]")
    };
    let chunks = stream::iter(chunks).chain(stream::once(end));
    reply(format.media_type, Body::from_stream(chunks.map(Ok::<_, Infallible>)))
}
