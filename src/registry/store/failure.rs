//! Failures of the store's tasks, and their backoff and logging.

use std::time::Duration;

use kafka_protocol::messages::ApiKey;
use ottla_client::{ClientError, TransactionError, WireError};
use ottla_core::{
    base::{Backoff, BlockingStopped, LogLimit},
    protocol::Key,
    service::HostError,
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    StoreError,
    topic::{TOPIC, Unsuitable},
};

const BACKOFF: Backoff = Backoff::from_millis(20, 500);
/// Shorter outages are normal while nodes start, stop and fail over.
const WARN_AFTER: Duration = Duration::from_secs(30);

/// Why one attempt failed.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Unsuitable(#[from] Unsuitable),
    #[error("{api:?} failed with {error:?}")]
    Kafka { api: Key, error: WireError },
    #[error("the {0:?} response lacks the requested entry")]
    Incomplete(ApiKey),
    #[error("timed out waiting for {0}")]
    Timeout(&'static str),
    #[error("topic {TOPIC} has no leader")]
    Leaderless,
    #[error("topic {TOPIC} was deleted or created again")]
    Replaced,
    #[error("max.message.bytes of topic {TOPIC} has changed")]
    Reconfigured,
    #[error("this node is not the registry's writer")]
    NotWriter,
    #[error("the node is shutting down")]
    Stopped,
}

impl Failure {
    /// Fails if `code` is an error code.
    pub(super) fn check(api: ApiKey, code: i16) -> Result<(), Self> {
        WireError::try_from_code(code)
            .map_or(Ok(()), |error| Err(Self::Kafka { api: api.into(), error }))
    }

    pub(super) const fn wire(&self) -> Option<WireError> {
        match self {
            Self::Kafka { error, .. } => Some(*error),
            _ => None,
        }
    }

    /// Whether retrying within one request is pointless.
    pub(super) const fn is_lasting(&self) -> bool {
        matches!(self, Self::Unsuitable(_) | Self::Stopped)
    }
}

impl From<BlockingStopped> for Failure {
    fn from(_: BlockingStopped) -> Self {
        Self::Stopped
    }
}

impl From<Failure> for StoreError {
    fn from(failure: Failure) -> Self {
        Self::Unavailable { cause: failure.to_string() }
    }
}

/// Runs `work` for at most `limit`. `what` completes "timed out waiting for".
pub(super) async fn within<T>(
    limit: Duration,
    what: &'static str,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    timeout(limit, work).await.unwrap_or(Err(Failure::Timeout(what)))
}

/// Pauses between the consecutive failures of a task, and logs them.
#[derive(Debug, Default)]
pub(super) struct Retries {
    failures: u32,
    failing_since: Option<Instant>,
    warnings: LogLimit,
}

impl Retries {
    pub(super) const fn reset(&mut self) {
        (self.failures, self.failing_since) = (0, None);
    }

    pub(super) async fn wait(&mut self) {
        let delay = BACKOFF.pause(self.failures);
        self.failures = self.failures.saturating_add(1);
        sleep(delay).await;
    }

    /// Logs the failure of a background task, as a warning if it persists, and waits.
    pub(super) async fn report(&mut self, task: &'static str, error: &Failure) {
        let failing_for = self.failing_since.get_or_insert_with(Instant::now).elapsed();
        let persists = failing_for >= WARN_AFTER || matches!(error, Failure::Unsuitable(_));
        if persists && self.warnings.permits().is_some() {
            tracing::warn!(task, %error, "the Schema Registry is unavailable; retrying");
        } else {
            tracing::debug!(task, %error, "a Schema Registry task failed; retrying");
        }
        self.wait().await;
    }
}
