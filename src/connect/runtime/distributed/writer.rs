//! The leader's writes to the config topic.
//!
//! All leaders of a group use one transactional ID. A writer initializes it, reads the topic to its
//! end, and only then decides. A commit therefore proves that nothing was written since the state
//! that it was decided from, even if two workers both consider themselves the leader.

use std::{sync::Arc, time::Duration};

use ottla_client::{TransactionConfig, TransactionError, TransactionalProducer};
use ottla_service::topic_log::transaction_error;
use tokio::{
    sync::{Mutex, MutexGuard, Notify},
    time::{sleep, timeout},
};

use super::{
    HerderError,
    codec::Entry,
    configs::Command,
    shared::{Shared, backoff, within},
    state::State,
};

/// Readers wait this long for the transaction of a crashed leader if no other worker takes over.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// A longer read may be blocked by a deposed leader's transaction, which a new producer aborts.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPTS: u32 = 3;

#[derive(Default)]
pub(super) struct Writer {
    /// Empty during a write and after a failed one, so that the next write initializes it again.
    producer: Arc<Mutex<Option<TransactionalProducer>>>,
    failed: Notify,
}

impl Writer {
    /// Waits for the write in flight. No other write starts until the result is dropped.
    pub(super) async fn pause(&self) -> MutexGuard<'_, Option<TransactionalProducer>> {
        self.producer.lock().await
    }
}

enum Failure {
    /// Nothing was committed.
    Aborted(HerderError),
    Other(HerderError),
}

impl From<HerderError> for Failure {
    fn from(error: HerderError) -> Self {
        Self::Other(error)
    }
}

impl From<TransactionError> for Failure {
    fn from(error: TransactionError) -> Self {
        let cause = transaction_error(&error).context("cannot write to the config topic");
        let cause = HerderError::Storage(cause);
        if error.may_have_committed() { Self::Other(cause) } else { Self::Aborted(cause) }
    }
}

/// Carries out `command`, and returns once this worker's state includes it. `inspect` receives the
/// state that the command was decided from.
pub(super) async fn write<T: Send + 'static>(
    shared: &Arc<Shared>,
    command: Command,
    inspect: impl Fn(&State) -> T + Send + Sync + 'static,
) -> Result<T, HerderError> {
    let lock = Arc::clone(&shared.writer.producer).lock_owned();
    let mut slot = within("waiting for other writes to the config topic", lock).await?;
    let shared = Arc::clone(shared);
    // A cancelled caller must not leave a transaction open, because it would block all readers.
    let written = tokio::spawn(async move {
        let mut attempt = 1;
        let result = loop {
            let step = write_once(&shared, &mut slot, &command, &inspect);
            match within("writing to the config topic", step).await {
                Ok(Ok(value)) => break Ok(value),
                Ok(Err(Failure::Aborted(_))) if attempt < ATTEMPTS => attempt += 1,
                Ok(Err(Failure::Aborted(error) | Failure::Other(error))) | Err(error) => {
                    break Err(error);
                }
            }
        };
        if slot.is_none() {
            shared.writer.failed.notify_waiters();
        }
        result
    });
    written.await.unwrap_or(Err(HerderError::Rebalancing))
}

async fn write_once<T>(
    shared: &Shared,
    slot: &mut Option<TransactionalProducer>,
    command: &Command,
    inspect: &impl Fn(&State) -> T,
) -> Result<T, Failure> {
    shared.read(State::check_leader)?;
    // A new leader must fence the leaders since its own last term.
    let may_reuse = slot.is_some() && !matches!(command, Command::Lead { .. });
    if may_reuse && let Ok(read) = timeout(STALL_TIMEOUT, shared.refresh_configs()).await {
        read?;
    } else {
        *slot = None;
        shared.confirm_membership().await;
        shared.read(State::check_leader)?;
        let mut config =
            TransactionConfig::new(format!("connect-cluster-{}", shared.settings.group_id));
        config.timeout = TRANSACTION_TIMEOUT;
        config.producer.linger = Duration::ZERO;
        *slot = Some(TransactionalProducer::init(shared.client.clone(), config).await?);
        shared.refresh_configs().await?;
    }
    let (entries, value) = shared.read(|state| (state.configs.decide(command), inspect(state)));
    let entries = entries?;
    if !entries.is_empty()
        && let Some(mut producer) = slot.take()
    {
        commit(shared, &mut producer, entries).await?;
        *slot = Some(producer);
        shared.refresh_configs().await?;
    }
    Ok(value)
}

async fn commit(
    shared: &Shared,
    producer: &mut TransactionalProducer,
    entries: Vec<Entry>,
) -> Result<(), TransactionError> {
    producer.begin().await?;
    for entry in entries {
        producer.send(&shared.settings.config_topic.name, Some(0), shared.record(entry)).await?;
    }
    producer.commit().await
}

/// Takes the transactional ID when this worker becomes the leader, and again after each failed
/// write. That fences the previous leader and ends any open transaction.
pub(super) async fn hold_transactional_id(shared: &Arc<Shared>) {
    let mut failures = 0;
    loop {
        let failed = shared.writer.failed.notified();
        let lead = Command::Lead { worker_id: shared.settings.worker_id.clone() };
        match write(shared, lead, |_| ()).await {
            Ok(()) => {
                failures = 0;
                failed.await;
            }
            Err(error) => {
                failures += 1;
                tracing::warn!(%error, "the leader cannot write to the config topic");
                sleep(backoff(failures, Duration::from_secs(10))).await;
            }
        }
    }
}
