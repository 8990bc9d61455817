//! Writes a source's records and offsets to the cluster, in a transaction or at least once.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures::FutureExt as _;
use ottla_client::{
    ClientError, Producer, Receipt, Record, SendError, TransactionError, TransactionalProducer,
    WireError,
};
use ottla_connect_api::{Error, Phase, Result, SourceOffsets};
use ottla_service::topic_log::{client_error, transaction_error};
use tokio::time::timeout;

use super::{
    offsets::OffsetStore,
    repairs::{Brackets, RoutedMarker},
    topics::Topics,
};
use crate::task::pipeline::Outgoing;

/// After this, the coordinator or the next producer aborts the transaction.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits the receipts that pile up behind the record of a slow partition.
const MAX_RECEIPTS: usize = 1 << 16;

/// Where a source's batches go. After an error, only `close` is called.
pub(super) trait Output: Send + 'static {
    fn send(&mut self, outgoing: Outgoing) -> impl Future<Output = Result<()>> + Send;

    /// Sends it to every partition of its topic.
    fn send_marker(&mut self, marker: RoutedMarker) -> impl Future<Output = Result<()>> + Send;

    /// Fails if a record is known to have failed. Does not wait.
    fn check(&mut self) -> Result<()>;

    /// Makes every sent record durable, and with them or after them `offsets`. After an error, the
    /// outcome is unknown.
    fn commit(&mut self, offsets: &SourceOffsets) -> impl Future<Output = Result<()>> + Send;

    /// Aborts the open transaction, if there is one.
    fn close(&mut self) -> impl Future<Output = ()> + Send;
}

enum Inner {
    Plain(Producer),
    Transactional(Box<TransactionalProducer>),
    Closed,
}

/// A producer that tracks its records until they are acknowledged.
pub(in crate::task) struct Writer {
    inner: Inner,
    is_open: bool,
    /// At most [`MAX_RECEIPTS`], oldest first.
    receipts: VecDeque<(Arc<str>, Receipt)>,
}

impl Writer {
    pub(in crate::task) const fn plain(producer: Producer) -> Self {
        Self { inner: Inner::Plain(producer), is_open: false, receipts: VecDeque::new() }
    }

    pub(in crate::task) fn transactional(producer: TransactionalProducer) -> Self {
        let inner = Inner::Transactional(Box::new(producer));
        Self { inner, is_open: false, receipts: VecDeque::new() }
    }

    const fn is_transactional(&self) -> bool {
        matches!(self.inner, Inner::Transactional(_))
    }

    pub(in crate::task) async fn send(
        &mut self,
        topic: Arc<str>,
        partition: Option<i32>,
        record: Record,
    ) -> Result<()> {
        if self.receipts.len() >= MAX_RECEIPTS
            && let Some((topic, mut receipt)) = self.receipts.pop_front()
        {
            let outcome = receipt.outcome().await.map_err(|failed| send_error(&topic, &failed));
            self.check().and(outcome)?;
        }
        let sent = match &mut self.inner {
            Inner::Plain(producer) => {
                producer.send(&topic, partition, record).await.map_err(|it| client_error(&it))
            }
            Inner::Transactional(producer) => {
                if !std::mem::replace(&mut self.is_open, true) {
                    producer.begin().await.map_err(|it| transaction_error(&it))?;
                }
                producer.send(&topic, partition, record).await.map_err(|it| transaction_error(&it))
            }
            Inner::Closed => Err(client_error(&ClientError::Closed)),
        };
        match sent {
            Ok(receipt) => self.receipts.push_back((topic, receipt)),
            // An earlier record may be the cause.
            Err(error) => return self.check().and(Err(error.context(action(&topic)))),
        }
        Ok(())
    }

    /// Removes the acknowledged records from the front, and fails if one of them failed.
    fn check(&mut self) -> Result<()> {
        while let Some((topic, mut receipt)) = self.receipts.pop_front() {
            match tokio::task::unconstrained(receipt.outcome()).now_or_never() {
                Some(Ok(_)) => {}
                // Another record has failed the transaction, and has the cause.
                Some(Err(SendError { error: ClientError::TransactionAborted, .. })) => {}
                Some(Err(failed)) => return Err(send_error(&topic, &failed)),
                None => {
                    self.receipts.push_front((topic, receipt));
                    break;
                }
            }
        }
        Ok(())
    }

    /// Waits until every record is durable, and commits the transaction if there is one.
    pub(in crate::task) async fn commit(&mut self) -> Result<()> {
        let failed = |error: TransactionError| transaction_error(&error).context("cannot commit");
        match &mut self.inner {
            Inner::Transactional(producer) if self.is_open => {
                let committed = producer.commit().await;
                self.is_open = committed.is_err();
                self.check().and(committed.map_err(failed))
            }
            Inner::Transactional(_) => Ok(()),
            Inner::Plain(_) if self.receipts.is_empty() => Ok(()),
            Inner::Plain(producer) => {
                producer.flush().await;
                while let Some((topic, mut receipt)) = self.receipts.pop_front() {
                    receipt.outcome().await.map_err(|failed| send_error(&topic, &failed))?;
                }
                Ok(())
            }
            Inner::Closed => Err(client_error(&ClientError::Closed)),
        }
    }

    /// Aborts the open transaction, which would block `read_committed` consumers until it expires.
    fn abort(&mut self) -> Option<impl Future<Output = ()> + Send + use<>> {
        match std::mem::replace(&mut self.inner, Inner::Closed) {
            Inner::Transactional(mut producer) if self.is_open => Some(async move {
                if let Ok(Err(error)) = timeout(ABORT_TIMEOUT, producer.abort()).await {
                    tracing::debug!(%error, "cannot abort the transaction");
                }
            }),
            _ => None,
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let (Some(abort), Ok(runtime)) = (self.abort(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(abort);
        }
    }
}

fn action(topic: &str) -> String {
    format!("cannot write to topic '{topic}'")
}

fn send_error(topic: &str, failed: &SendError) -> Error {
    let error = match (&failed.cause, failed.error.wire()) {
        (_, Some(WireError::MessageTooLarge | WireError::RecordListTooLarge)) => {
            Error::fatal(format!(
                "{}; raise the topic's max.message.bytes above the largest record",
                failed.error
            ))
        }
        (_, Some(WireError::InvalidRecord)) => Error::fatal(format!(
            "{}; a compacted topic rejects a record without a key, such as a captured TRUNCATE or \
             a repair's marker; if that is the cause, set the topic's cleanup.policy=delete, or for a \
             TRUNCATE skipped.operations=t, which leaves the truncated rows in the topic",
            failed.error
        )),
        (Some(cause), _) => client_error(&failed.error).context(cause),
        (None, _) => client_error(&failed.error),
    };
    error.context(action(topic))
}

pub(super) struct ClusterOutput {
    writer: Writer,
    topics: Topics,
    brackets: Brackets,
    store: OffsetStore,
    /// The topics whose repair has ended since the last commit.
    repaired: Vec<Arc<str>>,
}

impl ClusterOutput {
    pub(super) const fn new(
        writer: Writer,
        topics: Topics,
        brackets: Brackets,
        store: OffsetStore,
    ) -> Self {
        Self { writer, topics, brackets, store, repaired: Vec::new() }
    }
}

impl Output for ClusterOutput {
    async fn send(&mut self, outgoing: Outgoing) -> Result<()> {
        let Outgoing { topic, partition, record } = outgoing;
        if !self.topics.has(&topic, partition) {
            Box::pin(self.topics.prepare(&topic, partition)).await?;
        }
        self.topics.unless_deleted(self.writer.send(topic, partition, record)).await
    }

    async fn send_marker(&mut self, routed: RoutedMarker) -> Result<()> {
        let RoutedMarker { topic, mut marker, timestamp_ms } = routed;
        let partitions = Box::pin(self.topics.keyless_partitions(&topic)).await?;
        marker.partitions = self.brackets.admit(&topic, &marker, partitions)?;
        for partition in 0..marker.partitions {
            let (topic, record) = (Arc::clone(&topic), marker.to_produced(timestamp_ms));
            self.send(Outgoing { topic, partition: Some(partition), record }).await?;
        }
        self.repaired.extend((marker.phase == Phase::End).then_some(topic));
        Ok(())
    }

    fn check(&mut self) -> Result<()> {
        self.writer.check()
    }

    async fn commit(&mut self, offsets: &SourceOffsets) -> Result<()> {
        if self.writer.is_transactional() {
            self.topics.unless_deleted(self.store.commit(offsets, Some(&mut self.writer))).await?;
        } else {
            self.topics.unless_deleted(self.writer.commit()).await?;
            self.store.commit(offsets, None).await?;
        }
        while let Some(topic) = self.repaired.pop() {
            Box::pin(self.topics.outputs.handle_repair(&topic)).await?;
        }
        self.topics.forget_deleted().await;
        Ok(())
    }

    async fn close(&mut self) {
        if let Some(abort) = self.writer.abort() {
            abort.await;
        }
        self.store.close().await;
    }
}
