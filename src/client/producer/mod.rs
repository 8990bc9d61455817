//! The producer: gathers records into batches and sees them written, in order and, unless that is
//! turned off, once.
//!
//! Callers hand records to one task, which owns everything below. Per partition it fills an open
//! batch until that is full or has lingered, then queues it. Batches of a partition are numbered
//! (sequence) when they are first sent. A batch that the broker rejects for its size is split
//! (KIP-126).
//!
//! Invariants: a partition's queue is in the order of its sequences, batches without one last; a
//! partition sends one batch at a time until one got through, at first and after each failure, and
//! to one leader at a time, so that no batch overtakes another; the producer id changes only while
//! nothing is in flight. A batch that may
//! have been written under an old id is never sent under a new one.
//!
//! Reference: KIP-98.

mod batch;
mod task;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, InitProducerIdRequest, ProducerId};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use self::{batch::Bulk, task::Task};
use super::{
    cluster::{Client, Lane, Target},
    error::ClientError,
    metadata::TopicView,
    offsets::Partition,
    produce::Acks,
    records::{Body, Record, Writer, partition_for_key},
    retrying,
    wire::Compression,
};
use crate::base;

/// How a producer behaves.
#[derive(Debug, Clone)]
pub struct ProducerConfig {
    /// When a batch counts as written.
    pub acks: Acks,
    /// The codec of batches.
    pub compression: Compression,
    /// The codec's level; its default where none.
    pub compression_level: Option<i32>,
    /// How long a batch waits for more records.
    pub linger: Duration,
    /// When a batch is full, in bytes before compression.
    pub batch_bytes: usize,
    /// The largest request.
    pub request_bytes: usize,
    /// How many requests may be in flight per broker. At most 5 keep their order when idempotent.
    pub in_flight: usize,
    /// Whether records are written once although requests are repeated. Needs `acks` of all.
    pub idempotent: bool,
    /// How long a record may take from being sent to being acknowledged. The time starts again
    /// after each throttle of a successful write.
    pub delivery_timeout: Duration,
    /// How much may wait to be written; more makes `send` wait.
    pub buffer_bytes: usize,
}

impl Default for ProducerConfig {
    fn default() -> Self {
        Self {
            acks: Acks::All,
            compression: Compression::None,
            compression_level: None,
            linger: Duration::from_millis(5),
            batch_bytes: 16 << 10,
            request_bytes: 1 << 20,
            in_flight: 5,
            idempotent: true,
            delivery_timeout: Duration::from_secs(120),
            buffer_bytes: 32 << 20,
        }
    }
}

/// Where a record went.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivery {
    /// The partition's number.
    pub partition: i32,
    /// The record's offset; -1 where the broker did not say.
    pub offset: i64,
    /// What the broker stamped it with; -1 where it kept the record's own time.
    pub log_append_time_ms: i64,
    /// The id of the broker that appended it; none where another one may have.
    pub broker: Option<i32>,
}

type Outcome = Result<Delivery, ClientError>;

/// Why the producer gave up on a record, and whether the record may be in the log anyway.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{error}")]
#[non_exhaustive]
pub struct SendError {
    /// The final error.
    pub error: ClientError,
    /// Whether any attempt may have been appended. The final error does not tell.
    pub maybe_written: bool,
    /// After a delivery timeout, the retriable error that last blocked the record.
    #[source]
    pub cause: Option<ClientError>,
}

type Reply = oneshot::Sender<Result<Delivery, SendError>>;

/// Reports the outcome of a record.
#[derive(Debug)]
pub struct Receipt(oneshot::Receiver<Result<Delivery, SendError>>);

impl Receipt {
    /// Waits until the record is written or given up.
    ///
    /// # Errors
    /// Why it was given up.
    pub async fn delivered(mut self) -> Outcome {
        self.outcome().await.map_err(|failed| failed.error)
    }

    /// Like [`Receipt::delivered`], with the details of a failure. Cancel-safe.
    ///
    /// # Errors
    /// Why the producer gave up.
    ///
    /// # Panics
    /// If it is called again after it has returned.
    pub async fn outcome(&mut self) -> Result<Delivery, SendError> {
        let closed = SendError { error: ClientError::Closed, maybe_written: true, cause: None };
        (&mut self.0).await.unwrap_or(Err(closed))
    }
}

enum Command {
    Send { to: Partition, record: Record, reply: Reply, held: Permit },
    SendEncoded { to: Partition, body: Body, reply: Reply, held: Permit },
    SendBatch { body: Body, bulk: Arc<Bulk> },
    Flush(oneshot::Sender<()>),
    Begin(Arc<Transaction>),
}

/// One transaction, shared between a transactional producer and the batching task.
#[derive(Debug)]
pub(crate) struct Transaction {
    id: Arc<str>,
    writer: Writer,
    legacy_protocol: bool,
    /// The first error of any record or call in the transaction.
    failure: OnceLock<ClientError>,
    aborting: AtomicBool,
    /// The offset after the last acknowledged record of the pre-encoded batches.
    end_offsets: Mutex<BTreeMap<Partition, i64>>,
}

impl Transaction {
    pub(crate) fn new(id: Arc<str>, writer: Writer, legacy_protocol: bool) -> Self {
        let (failure, end_offsets) = (OnceLock::new(), Mutex::default());
        Self { id, writer, legacy_protocol, failure, aborting: false.into(), end_offsets }
    }

    pub(crate) fn end_offsets(&self) -> BTreeMap<Partition, i64> {
        self.end_offsets.lock().clone()
    }

    pub(crate) fn failure(&self) -> Option<&ClientError> {
        self.failure.get()
    }

    /// Prevents the commit. Only the first error is kept.
    pub(crate) fn fail(&self, error: ClientError) {
        self.failure.get_or_init(|| error);
    }

    /// Makes the task discard unsent records when it next wakes.
    pub(crate) fn start_abort(&self) {
        self.aborting.store(true, Ordering::Release);
    }

    fn is_doomed(&self) -> bool {
        self.failure().is_some() || self.aborting.load(Ordering::Acquire)
    }
}

type Permit = OwnedSemaphorePermit;

/// A producer. Dropping it abandons what was not flushed.
#[derive(Debug)]
pub struct Producer {
    client: Client,
    commands: mpsc::Sender<Command>,
    buffer: Arc<Semaphore>,
    config: Arc<ProducerConfig>,
    /// Where records without a key go; the task moves on with each batch.
    sticky: Sticky,
    task: tokio::task::AbortHandle,
}

type Sticky = Arc<Mutex<BTreeMap<Arc<str>, u32>>>;

impl Producer {
    /// Starts a producer's task.
    #[must_use]
    pub fn new(client: Client, mut config: ProducerConfig) -> Self {
        config.idempotent &= config.acks == Acks::All;
        config.in_flight = config.in_flight.max(1);
        if config.idempotent {
            config.in_flight = config.in_flight.min(5);
        }
        let config = Arc::new(config);
        let (commands, inbox) = mpsc::channel(1024);
        let sticky = Sticky::default();
        let task = Task::new(client.clone(), Arc::clone(&config), Arc::clone(&sticky), inbox);
        let task = tokio::spawn(task.run()).abort_handle();
        let buffer = Arc::new(Semaphore::new(config.buffer_bytes.min(Semaphore::MAX_PERMITS)));
        Self { client, commands, buffer, config, sticky, task }
    }

    /// Hands over a record; waits while the buffer is full. Without a partition, one is chosen as
    /// Kafka's producers do: by the key, or else batch by batch among those that have a leader.
    ///
    /// # Errors
    /// Where the topic cannot be found, the record is too large or the producer has ended.
    pub async fn send(
        &self,
        topic: &str,
        partition: Option<i32>,
        record: Record,
    ) -> Result<Receipt, ClientError> {
        self.send_with_header_names(topic, partition, record, &[]).await
    }

    /// Like [`Self::send`], with `names` in place of the names of the record's first headers. A
    /// copy needs this, because a log can hold names that are not UTF-8.
    pub async fn send_with_header_names(
        &self,
        topic: &str,
        partition: Option<i32>,
        record: Record,
        names: &[Bytes],
    ) -> Result<Receipt, ClientError> {
        let to = self.route(topic, partition, &record).await?;
        self.enqueue(to, record, names).await
    }

    /// Checks the record's size and chooses its partition.
    pub(crate) async fn route(
        &self,
        topic: &str,
        partition: Option<i32>,
        record: &Record,
    ) -> Result<Partition, ClientError> {
        let size_bytes = record.size_bytes();
        let limit_bytes = self.config.request_bytes.min(self.config.buffer_bytes);
        if size_bytes > limit_bytes {
            return Err(ClientError::RecordTooLarge { size_bytes, limit_bytes });
        }
        let view = match self.client.view().topic(topic) {
            Some(view) => Arc::clone(view),
            None => {
                let deadline = self.client.deadline();
                retrying!(self.client, deadline, async { self.client.topic(topic).await })?
            }
        };
        let count = i32::try_from(view.partitions.len()).unwrap_or(i32::MAX);
        let partition = match (partition, &record.key) {
            (Some(partition), _) => partition,
            (None, Some(key)) => partition_for_key(key, count),
            (None, None) => {
                let turn = *self.sticky.lock().entry(Arc::clone(&view.name)).or_default();
                sticky_partition(&view, turn)
            }
        };
        Ok(Partition { topic: Arc::clone(&view.name), partition })
    }

    pub(crate) async fn enqueue(
        &self,
        to: Partition,
        record: Record,
        header_names: &[Bytes],
    ) -> Result<Receipt, ClientError> {
        let permits = u32::try_from(record.size_bytes()).unwrap_or(u32::MAX);
        let buffer = Arc::clone(&self.buffer);
        let held = buffer.acquire_many_owned(permits).await.map_err(|_| ClientError::Closed)?;
        let (reply, receipt) = oneshot::channel();
        let command = if header_names.is_empty() {
            Command::Send { to, record, reply, held }
        } else {
            // A batch of one record is never split, which would decode the names as text.
            let (codec, level) = (self.config.compression, self.config.compression_level);
            let body = Body::with_header_names(&record, header_names, codec, level)?;
            Command::SendEncoded { to, body, reply, held }
        };
        self.commands.send(command).await.map_err(|_| ClientError::Closed)?;
        Ok(Receipt(receipt))
    }

    /// Queues a pre-encoded batch, whose outcome is reported only to `transaction`.
    pub(crate) async fn enqueue_batch(
        &self,
        to: Partition,
        body: Body,
        transaction: Arc<Transaction>,
    ) -> Result<(), ClientError> {
        let permits = body.size_bytes().min(self.config.buffer_bytes);
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        let buffer = Arc::clone(&self.buffer);
        let held = buffer.acquire_many_owned(permits).await.map_err(|_| ClientError::Closed)?;
        let bulk = Arc::new(Bulk { to, transaction, _held: held });
        self.commands.send(Command::SendBatch { body, bulk }).await.map_err(|_| ClientError::Closed)
    }

    /// Makes the following records part of `transaction`. The caller must have flushed.
    pub(crate) async fn begin(&self, transaction: Arc<Transaction>) -> Result<(), ClientError> {
        self.commands.send(Command::Begin(transaction)).await.map_err(|_| ClientError::Closed)
    }

    /// Sends what waits, and returns when all of it is written or given up.
    pub async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        if self.commands.send(Command::Flush(done)).await.is_ok() {
            // An ended task has nothing left to flush.
            drop(flushed.await);
        }
    }
}

/// The partition for keyless records in this `turn`. Leaderless ones are skipped, unless all are.
fn sticky_partition(topic: &TopicView, turn: u32) -> i32 {
    let first = turn as usize % topic.partitions.len().max(1);
    let (before, rest) = topic.partitions.split_at(first);
    let available = rest.iter().chain(before).find(|partition| partition.leader >= 0);
    available.or(rest.first()).map_or(0, |partition| partition.partition)
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Asks for a producer id and epoch; sequences begin at 0.
pub async fn identify(client: &Client) -> Result<Writer, ClientError> {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(None)
        .with_transaction_timeout_ms(60_000)
        .with_producer_id(ProducerId(-1))
        .with_producer_epoch(-1);
    let response = client.call(Target::Any, Lane::GENERAL, &request).await?;
    ClientError::check(ApiKey::InitProducerId, response.error_code, None, || "producer".into())?;
    Ok(Writer {
        id: base::ProducerId(response.producer_id.0),
        epoch: base::ProducerEpoch(response.producer_epoch),
        base_sequence: 0,
    })
}
