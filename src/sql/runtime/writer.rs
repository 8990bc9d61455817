//! Collects the records of a query's tasks into batches, and writes them in transactions.
//!
//! Batches and commits pass through one queue, so a commit covers exactly the batches before it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_client::{
    BatchEncoder, Client, GroupMetadata, Header, Partition, ProducerConfig, TransactionConfig,
    TransactionalProducer,
};
use tokio::{
    sync::{Mutex, mpsc, oneshot},
    time::timeout,
};

use super::{compute::Background, errors, layout::Layout, metadata::Topic};
use crate::model::{Error, Result, headers_size};

const BATCH_BYTES: usize = 256 << 10;
/// The size of all open batches at which they are sent.
const OPEN_BYTES: usize = 2 << 20;
/// The batches that tasks can produce while a commit is in flight.
const QUEUE_BATCHES: usize = 16;
const IN_FLIGHT_BYTES: usize = 4 << 20;
/// At least what a batch with one record needs besides the key, the value and the headers.
pub(super) const RECORD_OVERHEAD_BYTES: usize = 100;
/// Added to twice the commit interval. It is also how long a killed server blocks its successor.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The default of the broker's `transaction.max.timeout.ms`.
const MAX_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(900);
/// A longer interval is shortened to this, so that transactions end before their timeout.
pub(super) const MAX_COMMIT_INTERVAL: Duration = Duration::from_secs(600);
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

enum Message {
    Batch(Partition, BatchEncoder),
    Commit(BTreeMap<Partition, i64>, GroupMetadata),
}

/// A partition, a key, a value, a timestamp and headers.
pub(super) type Outgoing<'a> = (i32, Option<&'a [u8]>, Option<&'a [u8]>, i64, &'a [Header]);

/// The end offset of each partition that a committed transaction wrote to.
pub(super) type EndOffsets = BTreeMap<Partition, i64>;

#[derive(Default)]
struct OpenBatches {
    topics: BTreeMap<Arc<str>, Vec<BatchEncoder>>,
    bytes: usize,
}

pub(super) struct Outbox {
    /// It stays locked while a batch is queued, which keeps each partition's batches in order.
    open: Mutex<OpenBatches>,
    queue: mpsc::Sender<Message>,
}

impl Outbox {
    /// `max_batch_bytes` is the topic's limit.
    pub(super) async fn append<'a>(
        &self,
        topic: &Topic,
        max_batch_bytes: usize,
        records: impl Iterator<Item = Outgoing<'a>>,
    ) -> Result<()> {
        let mut guard = self.open.lock().await;
        let open = &mut *guard;
        let batches = open.topics.entry(Arc::clone(&topic.name)).or_default();
        batches.resize_with(topic.partitions as usize, BatchEncoder::default);
        for (partition, key, value, timestamp_ms, headers) in records {
            let bytes = key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len);
            let bytes = RECORD_OVERHEAD_BYTES + bytes + headers_size(headers);
            if bytes > max_batch_bytes {
                return Err(Error::fatal(format_args!(
                    "a record of {bytes} bytes exceeds the limit of {max_batch_bytes} of topic {}; \
                     create the query again with smaller rows or aggregates",
                    topic.name
                )));
            }
            let batch = &mut batches[partition as usize];
            if !batch.is_empty() && batch.size_bytes() + bytes > BATCH_BYTES.min(max_batch_bytes) {
                open.bytes = open.bytes.saturating_sub(batch.size_bytes());
                self.send(Message::Batch(topic.partition(partition), std::mem::take(batch)))
                    .await?;
            }
            let before = batch.size_bytes();
            match headers {
                [] => batch.push(key, value, timestamp_ms),
                _ => batch.push_with_headers(key, value, timestamp_ms, headers),
            }
            open.bytes += batch.size_bytes() - before;
        }
        if open.bytes > OPEN_BYTES { self.send_open(open).await } else { Ok(()) }
    }

    /// Sends the batches that are not full.
    pub(super) async fn flush(&self) -> Result<()> {
        self.send_open(&mut *self.open.lock().await).await
    }

    /// Starts to commit everything so far. No task may be running.
    pub(super) async fn commit(
        &self,
        offsets: BTreeMap<Partition, i64>,
        member: GroupMetadata,
    ) -> Result<()> {
        self.flush().await?;
        self.send(Message::Commit(offsets, member)).await
    }

    async fn send_open(&self, open: &mut OpenBatches) -> Result<()> {
        open.bytes = 0;
        for (topic, batches) in &mut open.topics {
            for (partition, batch) in (0..).zip(batches) {
                if !batch.is_empty() {
                    let partition = Partition::new(Arc::clone(topic), partition);
                    self.send(Message::Batch(partition, std::mem::take(batch))).await?;
                }
            }
        }
        Ok(())
    }

    async fn send(&self, message: Message) -> Result<()> {
        self.queue.send(message).await.map_err(|_| stopped())
    }
}

pub(super) fn stopped() -> Error {
    Error::retriable("the query's producer has stopped")
}

pub(super) struct Writer {
    pub(super) outbox: Arc<Outbox>,
    /// The outcome of each commit. An error, which a batch can cause too, is the last entry.
    pub(super) outcomes: mpsc::Receiver<Result<EndOffsets>>,
    stop: oneshot::Sender<()>,
    task: Background,
}

impl Writer {
    /// Fences this server's previous producer, and ends its open transaction.
    pub(super) async fn start(
        server: Client,
        transactional_id: String,
        commit_interval: Duration,
        layout: Arc<Layout>,
        owner: Client,
    ) -> Result<Self> {
        let mut config = TransactionConfig::new(transactional_id);
        config.timeout = (TRANSACTION_TIMEOUT + 2 * commit_interval).min(MAX_TRANSACTION_TIMEOUT);
        config.producer = ProducerConfig {
            buffer_bytes: IN_FLIGHT_BYTES,
            delivery_timeout: 3 * TRANSACTION_TIMEOUT,
            ..ProducerConfig::default()
        };
        let producer = TransactionalProducer::init(server, config).await;
        let mut producer = producer.map_err(|error| {
            errors::transaction(&error).context("cannot start the query's producer")
        })?;
        let (queue, mut messages) = mpsc::channel(QUEUE_BATCHES);
        let (report, outcomes) = mpsc::channel(2);
        let (stop, stopped) = oneshot::channel();
        let task = Background::spawn(async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                Err(error) = write(&mut producer, &mut messages, &report, &layout, &owner) => {
                    drop(report.try_send(Err(error)));
                }
            }
            drop(messages);
            // An open transaction would block readers until its timeout. The producer rejects the
            // abort if none is open, or if its commit may have succeeded.
            drop(timeout(ABORT_TIMEOUT, producer.abort()).await);
        });
        Ok(Self {
            outbox: Arc::new(Outbox { open: Mutex::default(), queue }),
            outcomes,
            stop,
            task,
        })
    }

    /// Aborts the open transaction, and returns the error that stopped the writer earlier, if any.
    pub(super) async fn close(mut self) -> Option<Error> {
        drop(self.stop);
        drop((&mut self.task.0).await);
        std::iter::from_fn(|| self.outcomes.try_recv().ok()).find_map(Result::err)
    }
}

async fn write(
    producer: &mut TransactionalProducer,
    messages: &mut mpsc::Receiver<Message>,
    report: &mpsc::Sender<Result<EndOffsets>>,
    layout: &Layout,
    owner: &Client,
) -> Result<()> {
    let failed = |error| errors::transaction(&error);
    let mut is_open = false;
    while let Some(message) = messages.recv().await {
        if !std::mem::replace(&mut is_open, true) {
            producer.begin().await.map_err(failed)?;
        }
        match message {
            Message::Batch(partition, batch) => {
                producer.send_batch(partition, batch).await.map_err(failed)?;
            }
            Message::Commit(offsets, member) => {
                // The producer has the server's rights, so every commit checks the owner's.
                let sent = async { producer.send_offsets(&offsets, &member).await.map_err(failed) };
                tokio::try_join!(layout.verify(owner), sent)?;
                producer.commit().await.map_err(failed)?;
                is_open = false;
                report.send(Ok(producer.end_offsets())).await.map_err(|_| stopped())?;
            }
        }
    }
    Ok(())
}
