//! Fetches records as the caller and renders them in pages of bounded size.
//!
//! Batches are decompressed one page at a time, so memory does not depend on the compression ratio.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Display,
    sync::Arc,
    time::Duration,
};

use ottla_client::{Client, Consumer, ConsumerConfig, Fetched, Partition, RawBatch};
use ottla_core::protocol::batch::{HEADER_BYTES, Record, RecordLimits, Records};
use ottla_schema::{format::with_large_stack, wire::SchemaId};

use super::{
    call::Call,
    failure::{KAFKA_FAILED, from_kafka},
    memory::{Memory, consumer_bytes, working_bytes},
    range::Options,
    render::{Renderer, Schemas, without_excess},
};
use crate::{charge::Charge, error::ApiError};

/// The records of a page, before they are rendered.
const PAGE_RECORDS: usize = 500;
const PAGE_BYTES: usize = 1 << 20;
const BATCH_LIMITS: RecordLimits = RecordLimits { uncompressed_bytes: 64 << 20 };

/// The most that one fetch returns, unless its first batch is larger.
pub(super) const FETCH_BYTES: usize = 1 << 20;
/// The wait after a page for which the budget had no memory.
pub(super) const DEFERRAL: Duration = Duration::from_millis(100);

/// The next offset to read in each partition.
pub(super) type Positions = BTreeMap<i32, i64>;

/// The most that a page holds. It ends after the record that reaches `bytes`.
#[derive(Debug, Clone, Copy)]
pub(super) struct PageSize {
    pub(super) records: usize,
    pub(super) bytes: usize,
}

/// Consecutive records of one partition. Markers and aborted records may leave it empty.
pub(super) struct Page {
    pub(super) partition: i32,
    /// The offset and the JSON of each record.
    pub(super) records: Vec<(i64, String)>,
    pub(super) next_offset: i64,
    /// Whether it is empty for lack of memory. The consumer must fetch `next_offset` again.
    pub(super) is_deferred: bool,
}

/// The part of a fetch that has not been rendered.
struct Backlog {
    partition: Partition,
    batches: VecDeque<RawBatch>,
    current: Option<Records>,
    decoded: VecDeque<Record>,
    /// The output of the current batch so far, which its decompressor may keep.
    window_bytes: usize,
    /// What the fetch's charge already includes for decoding and rendering.
    prepaid_bytes: usize,
    next_offset: i64,
    /// The offset after the fetch's last batch.
    end: i64,
}

fn unreadable(partition: &Partition, cause: impl Display) -> ApiError {
    let message = format!("Cannot read a batch of {partition}: {cause}; use a Kafka client");
    ApiError::new(KAFKA_FAILED, message)
}

impl Backlog {
    fn new(fetched: Fetched) -> Result<Self, ApiError> {
        let batches = fetched.visible_batches().map_err(|e| unreadable(&fetched.partition, e))?;
        Ok(Self {
            batches: batches.into(),
            current: None,
            decoded: VecDeque::new(),
            window_bytes: 0,
            prepaid_bytes: working_bytes(fetched.bytes.len()),
            next_offset: fetched.from,
            end: fetched.batches().last().map_or(fetched.from, |last| last.last_offset + 1),
            partition: fetched.partition,
        })
    }

    /// Decodes a page of records, unless some are left.
    fn decode(mut self) -> Result<Self, ApiError> {
        let mut bytes = if self.decoded.is_empty() { 0 } else { PAGE_BYTES };
        while bytes < PAGE_BYTES && self.decoded.len() < PAGE_RECORDS {
            let Some(record) = self.next_record()? else { break };
            self.window_bytes += record.size_bytes;
            if record.offset.0 >= self.next_offset {
                bytes += record.size_bytes;
                self.decoded.push_back(without_excess(record));
            }
        }
        Ok(self)
    }

    fn next_record(&mut self) -> Result<Option<Record>, ApiError> {
        loop {
            if let Some(record) = self.current.as_mut().and_then(Iterator::next) {
                return record.map(Some).map_err(|error| unreadable(&self.partition, error));
            }
            (self.current, self.window_bytes) = (None, 0);
            let Some(batch) = self.batches.pop_front() else { return Ok(None) };
            let header = batch.header().map_err(|error| unreadable(&self.partition, error))?;
            let records = Records::new(header, batch.bytes.slice(HEADER_BYTES..), BATCH_LIMITS);
            self.current = Some(records.map_err(|error| unreadable(&self.partition, error))?);
        }
    }

    /// Without the fetch, which has its own charge.
    fn memory_bytes(&self) -> usize {
        let decoded_bytes = self.decoded.iter().map(|record| record.size_bytes).sum();
        self.window_bytes.max(decoded_bytes)
    }

    fn is_empty(&self) -> bool {
        self.decoded.is_empty() && self.current.is_none() && self.batches.is_empty()
    }

    fn render(&mut self, renderer: &Renderer, schemas: &Schemas, size: PageSize) -> Page {
        let (partition, mut records, mut bytes) = (self.partition.partition, Vec::new(), 0);
        while records.len() < size.records && bytes < size.bytes {
            let Some(record) = self.decoded.pop_front() else { break };
            let json = renderer.render(partition, &record, schemas);
            bytes += json.len();
            self.next_offset = record.offset.0 + 1;
            records.push((record.offset.0, json));
        }
        if self.is_empty() {
            self.next_offset = self.end;
        }
        Page { partition, records, next_offset: self.next_offset, is_deferred: false }
    }
}

pub(super) struct Reader {
    client: Client,
    consumer: Consumer,
    charge: Charge,
    pages: Pages,
}

/// Renders fetches of one topic.
pub(super) struct Pages {
    renderer: Renderer,
    context: String,
    backlog: Option<Backlog>,
    memory: Arc<Memory>,
    /// For the backlog and the latest page.
    charge: Charge,
}

impl Reader {
    /// A fetch waits up to `max_wait` at the broker. `client` must be a new one from `memory`.
    pub(super) fn new(
        memory: &Arc<Memory>,
        client: Client,
        topic: &str,
        options: &Options,
        max_wait: Duration,
    ) -> Result<Self, ApiError> {
        let charge = memory.admit(consumer_bytes(&client, 1))?;
        let config = ConsumerConfig {
            max_wait,
            max_bytes: FETCH_BYTES as i32,
            read_committed: options.is_read_committed(),
            reset: None,
            ..ConsumerConfig::default()
        };
        let consumer = Consumer::new(client.clone(), config);
        Ok(Self { client, consumer, charge, pages: Pages::new(memory, topic, options) })
    }

    pub(super) fn assign(&mut self, positions: &Positions) -> Result<(), ApiError> {
        self.pages
            .memory
            .resize(&mut self.charge, consumer_bytes(&self.client, positions.len()))?;
        let partition = |number: i32| Partition::new(self.pages.renderer.topic.clone(), number);
        self.consumer.assign(positions.iter().map(|(number, at)| (partition(*number), *at)));
        self.pages.backlog = None;
        Ok(())
    }

    /// Whether the latest fetch of each partition returned nothing.
    pub(super) fn is_caught_up(&self) -> bool {
        self.pages.backlog.is_none() && self.consumer.is_caught_up()
    }

    /// The error of a fetch that is being retried.
    pub(super) fn fetch_error(&self) -> Option<ApiError> {
        self.pages.memory.shortage().or_else(|| self.consumer.fetch_error().map(from_kafka))
    }

    /// The next page, or `None` if nothing arrived within `wait`. After an error or a cancellation,
    /// the reader must not be used again.
    pub(super) async fn next(
        &mut self,
        call: &Call,
        size: PageSize,
        wait: Duration,
    ) -> Result<Option<Page>, ApiError> {
        self.pages.memory.check_shortage()?;
        let fetched = match self.pages.backlog {
            Some(_) => None,
            None => {
                self.pages.charge.resize(0);
                self.consumer.poll(wait).await.map_err(|error| from_kafka(&error))?
            }
        };
        let page = self.pages.next(call, fetched, size).await?;
        if let Some(page) = page.as_ref().filter(|page| page.is_deferred) {
            let partition = Partition::new(self.pages.renderer.topic.clone(), page.partition);
            self.consumer.seek(&partition, page.next_offset);
            self.consumer.drop_prefetched();
            tokio::time::sleep(DEFERRAL).await;
        }
        Ok(page)
    }
}

impl Pages {
    pub(super) fn new(memory: &Arc<Memory>, topic: &str, options: &Options) -> Self {
        Self {
            renderer: options.renderer(topic),
            context: options.context.clone(),
            backlog: None,
            memory: Arc::clone(memory),
            charge: memory.empty_charge(),
        }
    }

    /// The next page of the current fetch or, if that has ended, the first page of `fetched`.
    pub(super) async fn next(
        &mut self,
        call: &Call,
        fetched: Option<Fetched>,
        size: PageSize,
    ) -> Result<Option<Page>, ApiError> {
        let catalog = call.catalog();
        let mut backlog = match self.backlog.take() {
            Some(backlog) => catalog.run(move || backlog.decode()).await??,
            None => {
                self.charge.resize(0);
                let Some(fetched) = fetched else { return Ok(None) };
                catalog.run(move || Backlog::new(fetched)?.decode()).await??
            }
        };
        let (partition, from) = (backlog.partition.partition, backlog.next_offset);
        let prepaid = backlog.prepaid_bytes;
        let excess = backlog.memory_bytes().saturating_sub(prepaid);
        if !self.memory.fit_records(&mut self.charge, excess) {
            return Ok(Some(self.defer(partition, from)));
        }
        let renderer = self.renderer.clone();
        let wanted = backlog.decoded.iter().take(size.records);
        let ids = wanted.flat_map(|record| renderer.schema_ids(record)).collect();
        let schemas = load_schemas(call, &self.context, ids).await?;
        let render = move || {
            let page = with_large_stack(|| backlog.render(&renderer, &schemas, size));
            (page, backlog)
        };
        let (page, backlog) = catalog.run(render).await?;
        self.backlog = Some(backlog).filter(|backlog| !backlog.is_empty());
        let page_bytes: usize = page.records.iter().map(|(_, json)| json.len()).sum();
        let bytes = page_bytes + self.backlog.as_ref().map_or(0, Backlog::memory_bytes);
        if !self.memory.fit_records(&mut self.charge, bytes.saturating_sub(prepaid)) {
            return Ok(Some(self.defer(partition, from)));
        }
        if self.backlog.is_none() {
            // The last page outlives the fetch and its charge.
            self.charge.resize(bytes);
        }
        self.memory.end_shortage();
        Ok(Some(page))
    }

    fn defer(&mut self, partition: i32, next_offset: i64) -> Page {
        self.backlog = None;
        self.charge.resize(0);
        Page { partition, records: Vec::new(), next_offset, is_deferred: true }
    }
}

/// Checks the caller's rights for every page. An unavailable registry fails the read, because that
/// says nothing about the records.
async fn load_schemas(
    call: &Call,
    context: &str,
    ids: BTreeSet<SchemaId>,
) -> Result<Schemas, ApiError> {
    let (catalog, mut schemas) = (call.catalog(), Schemas::new());
    if ids.is_empty() {
        return Ok(schemas);
    }
    let state = match catalog.store().local() {
        Ok(state) if ids.iter().all(|id| state.versions_named(context, *id).next().is_some()) => {
            state
        }
        _ => catalog.latest().await?,
    };
    for id in ids {
        let version = catalog.readable(&call.caller, state.versions_named(context, id), id);
        let schema = match version {
            Ok(version) => catalog.parsed(&state, version).await.map(|it| (version.id, it)),
            Err(error) => Err(error),
        };
        match schema {
            Err(error) if error.status().is_server_error() => return Err(error),
            schema => drop(schemas.insert(id, schema.map_err(|error| error.message))),
        }
    }
    Ok(schemas)
}
