//! The transactional producer: a state machine on top of the batching producer.
//!
//! Each call records its new state before it awaits, so a dropped future leaves a state from which
//! only safe calls are possible.
//!
//! Invariants: a commit is requested only after every record and offset of the transaction was
//! acknowledged; an abort is never requested while a commit may have taken effect; no record is in
//! flight when a transaction ends.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::{error::TransactionError, requests::Requests};
use crate::{
    cluster::Client,
    error::ClientError,
    offsets::{GroupMetadata, Partition},
    produce::Acks,
    producer::{Producer, ProducerConfig, Receipt, Transaction},
    records::{BatchEncoder, Record, Writer},
    retrying,
    wire::Error as WireError,
};

/// The settings of a [`TransactionalProducer`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TransactionConfig {
    /// Identifies the producer across restarts. A new producer fences older ones with the same id.
    pub transactional_id: String,
    /// How long a transaction may stay open before the coordinator aborts it.
    pub timeout: Duration,
    /// Whether to use the protocol from before KIP-890 even if `transaction.version` is 2.
    pub legacy_protocol: bool,
    /// The batching settings. `acks` and `idempotent` are ignored, because transactions need both.
    pub producer: ProducerConfig,
}

impl TransactionConfig {
    /// Kafka's defaults for `transactional_id`.
    #[must_use]
    pub fn new(transactional_id: impl Into<String>) -> Self {
        Self {
            transactional_id: transactional_id.into(),
            timeout: Duration::from_secs(60),
            legacy_protocol: false,
            producer: ProducerConfig::default(),
        }
    }
}

#[derive(Debug)]
enum State {
    Ready,
    Open,
    /// EndTxn may have been sent for a commit.
    Committing,
    Aborting,
    Failed(TransactionError),
}

/// A producer whose records and offsets become visible atomically.
///
/// Dropping it leaves an open transaction to the coordinator, which aborts it after its timeout or
/// when the next producer with the same transactional id starts.
///
/// # Example
/// ```no_run
/// # use ottla_client::*;
/// # async fn example(client: Client, record: Record) -> Result<(), TransactionError> {
/// let mut producer = TransactionalProducer::init(client, TransactionConfig::new("billing")).await?;
/// producer.begin().await?;
/// producer.send("invoices", None, record).await?;
/// match producer.commit().await {
///     Err(TransactionError::Abortable(_)) => producer.abort().await,
///     other => other,
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct TransactionalProducer {
    client: Client,
    id: Arc<str>,
    timeout: Duration,
    batches: Producer,
    requests: Requests,
    writer: Writer,
    state: State,
    /// The current or last transaction.
    transaction: Arc<Transaction>,
    /// Whether the coordinator may know of the current transaction.
    is_started: bool,
    /// The partitions that were registered with the legacy protocol.
    partitions: BTreeSet<Partition>,
    /// Whether an EndTxn of the current transaction has an unknown outcome.
    end_in_doubt: bool,
    /// Whether the next transaction needs a new epoch, which the legacy protocol does not provide.
    needs_new_epoch: bool,
}

/// Fails the transaction unless the call that created it runs to completion.
struct CancelGuard(Option<Arc<Transaction>>, &'static str);

impl Drop for CancelGuard {
    fn drop(&mut self) {
        if let Some(transaction) = &self.0 {
            transaction.fail(ClientError::Cancelled { operation: self.1 });
        }
    }
}

impl TransactionalProducer {
    /// Fences every earlier producer with this transactional id and ends its open transaction.
    ///
    /// # Errors
    /// `Retriable` after the operation timeout. `Fatal` if the cluster has no transactions or
    /// rejects the id or the timeout.
    pub async fn init(client: Client, config: TransactionConfig) -> Result<Self, TransactionError> {
        let TransactionConfig { transactional_id, timeout, legacy_protocol, producer } = config;
        let version = client.transaction_version().await;
        let version = version.map_err(TransactionError::from_coordinator)?;
        let legacy_protocol = legacy_protocol || version < 2;
        let mut requests = Requests::new(&client, &transactional_id, legacy_protocol);
        let writer =
            requests.init(timeout, None).await.map_err(TransactionError::from_coordinator)?;
        let id: Arc<str> = transactional_id.into();
        let producer = ProducerConfig { acks: Acks::All, idempotent: true, ..producer };
        Ok(Self {
            batches: Producer::new(client.clone(), producer),
            transaction: Arc::new(Transaction::new(Arc::clone(&id), writer, legacy_protocol)),
            client,
            id,
            timeout,
            requests,
            writer,
            state: State::Ready,
            is_started: false,
            partitions: BTreeSet::new(),
            end_in_doubt: false,
            needs_new_epoch: false,
        })
    }

    /// The current producer id. It changes when the epoch overflows.
    #[must_use]
    pub const fn producer_id(&self) -> i64 {
        self.writer.id.0
    }

    /// The current epoch. With KIP-890 it rises after every transaction.
    #[must_use]
    pub const fn producer_epoch(&self) -> i16 {
        self.writer.epoch.0
    }

    /// Whether the producer uses the protocol from before KIP-890.
    #[must_use]
    pub const fn uses_legacy_protocol(&self) -> bool {
        self.requests.legacy_protocol
    }

    /// Starts a transaction. Sends no request, unless the legacy protocol needs a new epoch.
    ///
    /// # Errors
    /// `Retriable`, a fatal error, or `InvalidState` if the previous transaction has not ended.
    pub async fn begin(&mut self) -> Result<(), TransactionError> {
        if !matches!(self.state, State::Ready) {
            return Err(self.invalid_state("begin a transaction"));
        }
        if self.needs_new_epoch {
            let bumped = self.requests.init(self.timeout, Some(self.writer)).await;
            self.writer =
                bumped.map_err(|error| self.note(TransactionError::from_coordinator(error)))?;
            self.needs_new_epoch = false;
        }
        let id = Arc::clone(&self.id);
        let transaction = Arc::new(Transaction::new(id, self.writer, self.uses_legacy_protocol()));
        let begun = self.batches.begin(Arc::clone(&transaction)).await;
        begun.map_err(|error| self.note(TransactionError::Fatal(error)))?;
        (self.transaction, self.state) = (transaction, State::Open);
        (self.is_started, self.end_in_doubt) = (false, false);
        self.partitions.clear();
        Ok(())
    }

    /// Adds a record to the transaction, as [`Producer::send`] does. The receipt may be dropped:
    /// if the record fails, so does the commit. Dropping this future also fails the commit.
    ///
    /// # Errors
    /// `Abortable` or a fatal error if this or an earlier record failed, or `InvalidState`.
    pub async fn send(
        &mut self,
        topic: &str,
        partition: Option<i32>,
        record: Record,
    ) -> Result<Receipt, TransactionError> {
        self.send_with_header_names(topic, partition, record, &[]).await
    }

    /// Like [`TransactionalProducer::send`]; see [`Producer::send_with_header_names`].
    pub async fn send_with_header_names(
        &mut self,
        topic: &str,
        partition: Option<i32>,
        record: Record,
        names: &[bytes::Bytes],
    ) -> Result<Receipt, TransactionError> {
        let guard = self.enter("send")?;
        let sent = async {
            let to = self.batches.route(topic, partition, &record).await?;
            self.register(&to).await?;
            self.batches.enqueue(to, record, names).await
        }
        .await;
        self.leave(guard, sent)
    }

    /// Like [`TransactionalProducer::send`] for a whole batch. If it fails, so does the commit.
    pub async fn send_batch(
        &mut self,
        to: Partition,
        batch: BatchEncoder,
    ) -> Result<(), TransactionError> {
        let guard = self.enter("send_batch")?;
        if batch.is_empty() {
            return self.leave(guard, Ok(()));
        }
        let sent = async {
            self.register(&to).await?;
            self.batches.enqueue_batch(to, batch.finish(), Arc::clone(&self.transaction)).await
        }
        .await;
        self.leave(guard, sent)
    }

    /// The offset after the last acknowledged record that `send_batch` added to each partition, in
    /// the current or last transaction.
    #[must_use]
    pub fn end_offsets(&self) -> BTreeMap<Partition, i64> {
        self.transaction.end_offsets()
    }

    /// Prepares for a write to `partition`, which the legacy protocol must first announce.
    async fn register(&mut self, partition: &Partition) -> Result<(), ClientError> {
        self.is_started = true;
        if self.requests.legacy_protocol && !self.partitions.contains(partition) {
            self.requests.add_partition(self.writer, partition).await?;
            self.partitions.insert(partition.clone());
        }
        Ok(())
    }

    /// Commits `offsets`, each the next offset to read, for `group` as part of the transaction.
    /// Dropping this future fails the commit.
    ///
    /// # Errors
    /// As [`TransactionalProducer::send`]. `Abortable` if the member was fenced from its group.
    pub async fn send_offsets(
        &mut self,
        offsets: &BTreeMap<Partition, i64>,
        group: &GroupMetadata,
    ) -> Result<(), TransactionError> {
        let guard = self.enter("send_offsets")?;
        if offsets.is_empty() {
            return self.leave(guard, Ok(()));
        }
        self.is_started = true;
        let sent = self.requests.commit_offsets(self.writer, offsets, group).await;
        self.leave(guard, sent)
    }

    /// Waits until every record of the transaction is written. Cancel-safe.
    ///
    /// # Errors
    /// As [`TransactionalProducer::send`].
    pub async fn flush(&mut self) -> Result<(), TransactionError> {
        self.check_open("flush")?;
        self.batches.flush().await;
        self.check_open("flush")
    }

    /// Flushes and commits the transaction. If this future is dropped, call `commit` again.
    ///
    /// # Errors
    /// See [`TransactionError`]. Only errors with
    /// [`may_have_committed`](TransactionError::may_have_committed) leave the outcome open.
    pub async fn commit(&mut self) -> Result<(), TransactionError> {
        if !matches!(self.state, State::Committing) {
            self.check_open("commit")?;
            self.flush().await?;
            self.state = State::Committing;
        }
        let Err(error) = self.end(true).await else { return Ok(()) };
        let error = TransactionError::from_commit(error, self.end_in_doubt);
        if let TransactionError::Abortable(cause) = &error {
            self.transaction.fail(cause.clone());
            self.state = State::Open;
        }
        Err(self.note(error))
    }

    /// Discards the unsent records and aborts the transaction. If this future is dropped, call
    /// `abort` again.
    ///
    /// # Errors
    /// `Retriable`, a fatal error, or `InvalidState` if no transaction is open or its commit may
    /// have taken effect.
    pub async fn abort(&mut self) -> Result<(), TransactionError> {
        if !matches!(self.state, State::Open | State::Aborting) {
            return Err(self.invalid_state("abort"));
        }
        self.state = State::Aborting;
        self.transaction.start_abort();
        self.batches.flush().await;
        match self.end(false).await {
            Ok(()) => Ok(()),
            // The coordinator never received the request that would have started the transaction.
            // A new epoch fences that request in case it is only delayed.
            Err(error)
                if self.uses_legacy_protocol()
                    && error.wire() == Some(WireError::InvalidTxnState) =>
            {
                (self.state, self.needs_new_epoch) = (State::Ready, true);
                Ok(())
            }
            Err(error) => Err(self.note(TransactionError::from_coordinator(error))),
        }
    }

    /// Sends EndTxn, unless the transaction is empty, and makes the producer ready.
    async fn end(&mut self, commit: bool) -> Result<(), ClientError> {
        if self.is_started {
            let Self { client, requests, writer, end_in_doubt, .. } = self;
            let deadline = client.deadline();
            *writer =
                retrying!(client, deadline, requests.end_once(*writer, commit, end_in_doubt))?;
            // Within one epoch, a failed record leaves a gap in the sequences, and a delayed request
            // of this transaction would act on the next one.
            self.needs_new_epoch = self.uses_legacy_protocol()
                && (self.end_in_doubt || self.transaction.failure().is_some());
        }
        self.state = State::Ready;
        Ok(())
    }

    fn enter(&mut self, operation: &'static str) -> Result<CancelGuard, TransactionError> {
        self.check_open(operation)?;
        Ok(CancelGuard(Some(Arc::clone(&self.transaction)), operation))
    }

    fn leave<T>(
        &mut self,
        mut guard: CancelGuard,
        result: Result<T, ClientError>,
    ) -> Result<T, TransactionError> {
        guard.0 = None;
        result.map_err(|error| {
            self.transaction.fail(error.clone());
            self.note(TransactionError::in_transaction(error))
        })
    }

    /// Fails unless a transaction is open and can still commit.
    fn check_open(&mut self, operation: &'static str) -> Result<(), TransactionError> {
        if !matches!(self.state, State::Open) {
            return Err(self.invalid_state(operation));
        }
        match self.transaction.failure().cloned() {
            Some(error) => Err(self.note(TransactionError::in_transaction(error))),
            None => Ok(()),
        }
    }

    /// Makes a fatal error permanent.
    fn note(&mut self, error: TransactionError) -> TransactionError {
        if error.is_fatal() {
            self.state = State::Failed(error.clone());
        }
        error
    }

    fn invalid_state(&self, operation: &'static str) -> TransactionError {
        let state = match &self.state {
            State::Ready => "no transaction is open",
            State::Open => "a transaction is open",
            State::Committing => "the outcome of a commit is unknown; call commit again",
            State::Aborting => "an abort is incomplete; call abort again",
            State::Failed(error) => return error.clone(),
        };
        TransactionError::InvalidState { operation, state }
    }
}
