//! The log a shard keeps its records in, as the coordinator sees it.

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use ottla_core::base::{Offset, ProducerEpoch, ProducerId};

/// A future behind a pointer, so that the trait can be used as `dyn ShardLog`.
pub type BoxFuture<'a, T> = futures::future::BoxFuture<'a, T>;

/// One partition of an internal topic during one leadership of this node.
///
/// An implementation belongs to the leader epoch it was made for: once that has passed, every
/// method fails with its `NotLeader`.
pub trait ShardLog: Send + Sync + 'static {
    /// Appends one whole record batch (v2, offsets from 0) and waits until it is committed.
    ///
    /// The caller never has two appends under way. Ends when the leadership does, whatever the
    /// state of the replicas: the caller has no other way out of a wait for them.
    ///
    /// # Errors
    /// See [`AppendError`], which says of each error whether the batch may be in the log.
    fn append(&self, batch: Bytes) -> BoxFuture<'_, Result<(), AppendError>>;

    /// Appends several batches and waits until all are committed. After a rejection none is in the log.
    ///
    /// # Errors
    /// See [`AppendError`].
    fn append_all(&self, batches: Vec<Bytes>) -> BoxFuture<'_, Result<(), AppendError>> {
        Box::pin(async move {
            for (index, batch) in batches.into_iter().enumerate() {
                match self.append(batch).await {
                    Err(error) if index > 0 && error.is_refusal() => {
                        return Err(AppendError::OutcomeUnknown);
                    }
                    result => result?,
                }
            }
            Ok(())
        })
    }

    /// Where the log began and ended when this leadership began: what is to be replayed.
    ///
    /// # Errors
    /// Where the leadership has passed or the log directory is offline.
    fn extent(&self) -> BoxFuture<'_, Result<std::ops::Range<Offset>, ReadError>>;

    /// Whole committed batches from the one that holds `from` on, about `max_bytes` of them.
    ///
    /// At least one, however large. Waits until there is one: records that an earlier leader left
    /// uncommitted become visible only with the high watermark. Empty where nothing is left
    /// at or after `from` because compaction has removed it.
    ///
    /// # Errors
    /// Where the leadership has passed or the log cannot be read.
    fn read(&self, from: Offset, max_bytes: usize) -> BoxFuture<'_, Result<Bytes, ReadError>>;

    /// The size up to which changes share a batch.
    fn max_batch_bytes(&self) -> usize {
        1_048_588
    }

    /// The size of the largest batch that the log accepts, which then has a single change.
    fn max_change_bytes(&self) -> usize {
        self.max_batch_bytes()
    }

    /// Whether this node does not hear for now if others lead the partition: what it knows may be out of
    /// date. A log that has no others never is.
    fn is_cut_off(&self) -> bool {
        false
    }
}

/// Why an append did not succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// Refused before it was written: this node does not lead the partition any more.
    #[error("this node is not the partition's leader")]
    NotLeader,
    /// Refused before it was written: fewer replicas are in sync than the topic asks for.
    #[error("not enough replicas are in sync")]
    NotEnoughReplicas,
    /// Refused before it was written: over [`ShardLog::max_change_bytes`].
    #[error("the batch is larger than the topic allows")]
    TooLarge,
    /// The log directory failed; the batch may be in the log.
    #[error("the log directory failed")]
    Storage,
    /// The leadership ended before the batch was committed; it may be committed yet.
    #[error("leadership was lost before the batch was committed")]
    OutcomeUnknown,
    /// Rejected: the log has a newer epoch of the batch's producer.
    #[error("epoch {epoch} of producer {producer_id} is fenced")]
    ProducerFenced {
        /// The batch's producer.
        producer_id: ProducerId,
        /// The batch's epoch.
        epoch: ProducerEpoch,
    },
    /// Rejected: the log has a marker for this producer from a newer transaction coordinator.
    #[error("coordinator epoch {coordinator_epoch} is fenced for producer {producer_id}")]
    CoordinatorFenced {
        /// The marker's producer.
        producer_id: ProducerId,
        /// The marker's coordinator epoch.
        coordinator_epoch: i32,
    },
}

impl AppendError {
    /// Whether the batch is certainly not in the log, so that the state can go back and go on.
    #[must_use]
    pub(crate) const fn is_refusal(self) -> bool {
        match self {
            Self::NotEnoughReplicas
            | Self::TooLarge
            | Self::ProducerFenced { .. }
            | Self::CoordinatorFenced { .. } => true,
            Self::NotLeader | Self::Storage | Self::OutcomeUnknown => false,
        }
    }

    /// What a client is told whose request depended on the batch, as Kafka maps it.
    #[must_use]
    pub(crate) const fn response_error(self) -> ResponseError {
        match self {
            Self::NotEnoughReplicas => ResponseError::CoordinatorNotAvailable,
            Self::TooLarge => ResponseError::UnknownServerError,
            Self::ProducerFenced { .. } => ResponseError::InvalidProducerEpoch,
            Self::CoordinatorFenced { .. } => ResponseError::TransactionCoordinatorFenced,
            Self::NotLeader | Self::Storage | Self::OutcomeUnknown => ResponseError::NotCoordinator,
        }
    }
}

/// Why the log could not be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This node does not lead the partition any more.
    #[error("this node is not the partition's leader")]
    NotLeader,
    /// The log is damaged, or its directory failed.
    #[error("the log is damaged, or its directory failed")]
    Storage,
}
