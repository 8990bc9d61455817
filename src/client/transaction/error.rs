//! The errors of a transactional producer, classified by what the caller must do next.

use crate::{error::ClientError, wire::Error as WireError};

/// A failed call of a [`TransactionalProducer`](super::TransactionalProducer).
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// The transaction will never commit. Abort it; the producer can then start another.
    #[error("the transaction cannot commit and must be aborted: {0}")]
    Abortable(#[source] ClientError),
    /// `init`, `begin` or `abort` did not complete in time. Repeat the call.
    #[error("the transaction coordinator is unavailable: {0}")]
    Retriable(#[source] ClientError),
    /// The transaction may or may not have committed. Call `commit` again; `abort` is rejected.
    #[error("the outcome of the commit is unknown: {0}")]
    CommitUnknown(#[source] ClientError),
    /// A newer producer has this transactional id, or the coordinator aborted the transaction and
    /// raised the epoch. The transaction did not commit. Drop the producer.
    #[error("the producer is fenced: {0}")]
    Fenced(#[source] ClientError),
    /// The producer cannot continue. The transaction did not commit. Drop the producer.
    #[error("the transactional producer failed: {0}")]
    Fatal(#[source] ClientError),
    /// An earlier attempt may have committed the transaction, and this producer can no longer find
    /// out, typically because it was fenced meanwhile. Drop the producer.
    #[error("the outcome of the commit is unknown, and the producer cannot continue: {0}")]
    FatalCommitUnknown(#[source] ClientError),
    /// The call is not valid in the producer's state. Nothing changed.
    #[error("cannot {operation} while {state}")]
    InvalidState {
        /// The call.
        operation: &'static str,
        /// The producer's state.
        state: &'static str,
    },
}

impl TransactionError {
    /// Whether the producer is unusable. Every later call returns the same error.
    #[must_use]
    pub const fn is_fatal(&self) -> bool {
        matches!(self, Self::Fenced(_) | Self::Fatal(_) | Self::FatalCommitUnknown(_))
    }

    /// Whether the transaction may have committed despite the error.
    #[must_use]
    pub const fn may_have_committed(&self) -> bool {
        matches!(self, Self::CommitUnknown(_) | Self::FatalCommitUnknown(_))
    }

    /// The underlying error.
    #[must_use]
    pub const fn cause(&self) -> Option<&ClientError> {
        match self {
            Self::Abortable(cause)
            | Self::Retriable(cause)
            | Self::CommitUnknown(cause)
            | Self::Fenced(cause)
            | Self::Fatal(cause)
            | Self::FatalCommitUnknown(cause) => Some(cause),
            Self::InvalidState { .. } => None,
        }
    }

    /// Classifies an error of a record or of `send_offsets`.
    pub(super) fn in_transaction(error: ClientError) -> Self {
        match error.wire() {
            Some(WireError::ProducerFenced) => Self::Fenced(error),
            Some(
                WireError::TransactionalIdAuthorizationFailed | WireError::InvalidProducerIdMapping,
            ) => Self::Fatal(error),
            // This includes InvalidProducerEpoch, which a partition also returns after a transaction
            // timeout. The abort shows whether the producer is fenced.
            _ => Self::Abortable(error),
        }
    }

    /// Classifies an error of InitProducerId or of an abort.
    pub(super) fn from_coordinator(error: ClientError) -> Self {
        match (&error, error.wire()) {
            (ClientError::DeadlineExceeded { .. }, _) => Self::Retriable(error),
            (_, Some(WireError::ProducerFenced | WireError::InvalidProducerEpoch)) => {
                Self::Fenced(error)
            }
            _ => Self::Fatal(error),
        }
    }

    /// Classifies an error of a commit. `in_doubt` is true if any attempt may have taken effect.
    pub(super) fn from_commit(error: ClientError, in_doubt: bool) -> Self {
        match (&error, error.wire()) {
            (ClientError::DeadlineExceeded { .. }, _) => Self::CommitUnknown(error),
            // The coordinator acknowledges a repeated commit, so this transaction was aborted.
            (_, Some(WireError::InvalidTxnState)) => Self::Abortable(error),
            (_, Some(WireError::TransactionAbortable)) if !in_doubt => Self::Abortable(error),
            _ if in_doubt => Self::FatalCommitUnknown(error),
            _ => Self::from_coordinator(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ApiKey;

    use super::{TransactionError as T, *};

    fn rejected(error: WireError) -> ClientError {
        ClientError::refused(ApiKey::EndTxn, "id", error, None)
    }

    #[test]
    fn fencing_proves_an_abort_only_if_no_commit_attempt_is_in_doubt() {
        for error in [WireError::ProducerFenced, WireError::InvalidProducerEpoch] {
            let certain = T::from_commit(rejected(error), false);
            assert!(matches!(certain, T::Fenced(_)) && !certain.may_have_committed());
            let doubtful = T::from_commit(rejected(error), true);
            assert!(doubtful.is_fatal() && doubtful.may_have_committed());
        }
    }

    #[test]
    fn a_timeout_leaves_a_commit_unknown_and_an_abort_retriable() {
        let last = rejected(WireError::NotCoordinator).into();
        let timeout = ClientError::DeadlineExceeded { attempts: 3, last };
        assert!(matches!(T::from_commit(timeout.clone(), true), T::CommitUnknown(_)));
        assert!(matches!(T::from_coordinator(timeout.clone()), T::Retriable(_)));
        assert!(matches!(T::in_transaction(timeout), T::Abortable(_)));
    }

    #[test]
    fn a_fenced_group_member_does_not_fence_the_producer() {
        use WireError::{FencedInstanceId, IllegalGeneration, UnknownMemberId};
        for error in [IllegalGeneration, UnknownMemberId, FencedInstanceId] {
            assert!(matches!(T::in_transaction(rejected(error)), T::Abortable(_)));
        }
    }
}
