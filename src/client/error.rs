//! What can go wrong between the client and a cluster, and which of it is worth another try.

use std::{io, sync::Arc};

use kafka_protocol::messages::ApiKey;

use super::{
    auth::AuthenticationError,
    rights::missing_right,
    wire::{CompressionError, Error as WireError, ShapeError},
};
use crate::protocol::Key;

/// A failed call. Cheap to clone, since all records of a batch fail with the same one.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// No connection was established. See [`ClientError::authentication`] for TLS and SASL.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// `host:port`.
        address: Arc<str>,
        /// Why.
        source: Arc<io::Error>,
    },
    /// The connection ended while something was expected of it.
    #[error("lost the connection to {address} before receiving a response")]
    Disconnected {
        /// `host:port`.
        address: Arc<str>,
    },
    /// A broker did not answer in time.
    #[error("no response from {address} to {api:?} within {timeout_ms} ms")]
    Timeout {
        /// `host:port`.
        address: Arc<str>,
        /// What was asked.
        api: Key,
        /// How long the client waited.
        timeout_ms: u64,
    },
    /// The deadline of the whole operation passed; `last` is what the latest attempt met.
    #[error("gave up after {attempts} attempts: {last}")]
    DeadlineExceeded {
        /// How often it was tried.
        attempts: u32,
        /// The latest failure.
        last: Arc<Self>,
    },
    /// Broker and client share no version of an API.
    #[error("{address} supports no version of {api:?} in this client's range ({min} to {max})")]
    UnsupportedVersion {
        /// `host:port`.
        address: Arc<str>,
        /// What was to be asked.
        api: Key,
        /// The lowest version the client speaks.
        min: i16,
        /// The highest version the client speaks.
        max: i16,
    },
    /// A response that is not what the protocol says, so the connection was closed.
    #[error("{address} sent a malformed response to {api:?}: {source}")]
    Malformed {
        /// `host:port`.
        address: Arc<str>,
        /// What was asked.
        api: Key,
        /// What is wrong with it.
        source: Malformed,
    },
    /// A request that the codec cannot express in the version the broker speaks.
    #[error(
        "cannot encode {api:?} in version {version}, the highest that both broker and client \
         support"
    )]
    Inexpressible {
        /// What was to be asked.
        api: Key,
        /// The version.
        version: i16,
    },
    /// The cluster said no.
    #[error("{api:?} of {subject} failed with {error:?}{}", detail(*.api, *.error, .message))]
    Refused {
        /// What was asked.
        api: Key,
        /// The topic, partition, group or resource it was about.
        subject: Arc<str>,
        /// Kafka's error code.
        error: WireError,
        /// The broker's own words, where it had any.
        message: Option<Arc<str>>,
    },
    /// A response left out what was asked for.
    #[error("the {api:?} response has no entry for {subject}")]
    Missing {
        /// What was asked.
        api: Key,
        /// What is absent.
        subject: Arc<str>,
    },
    /// A partition that has no leader now.
    #[error("partition {topic}-{partition} has no leader")]
    NoLeader {
        /// The topic.
        topic: Arc<str>,
        /// The partition's number.
        partition: i32,
    },
    /// A node id that the cluster's metadata does not list.
    #[error("broker {node} is not in the cluster metadata")]
    UnknownBroker {
        /// The id.
        node: i32,
    },
    /// A batch that was given up although it may have been written.
    #[error(
        "timed out waiting for an acknowledgement; the records may or may not have been written"
    )]
    OutcomeUnknown,
    /// A record that does not fit into a batch of the configured size.
    #[error("the record is {size_bytes} bytes, more than the limit of {limit_bytes}")]
    RecordTooLarge {
        /// What the record takes.
        size_bytes: usize,
        /// What is allowed.
        limit_bytes: usize,
    },
    /// A batch that never got through.
    #[error("delivery timed out after {attempts} attempts; the batch was not written")]
    Undelivered {
        /// How often it was sent.
        attempts: u32,
    },
    /// Records that could not be compressed.
    #[error("cannot compress a batch: {source}")]
    Compression {
        /// Why.
        source: Arc<CompressionError>,
    },
    /// Records that could not be read out of a batch.
    #[error("a record batch is invalid: {source}")]
    Batch {
        /// Why.
        source: Arc<super::fetched::BatchError>,
    },
    /// A group whose leader shares out partitions in a way this client cannot read.
    #[error("the assignment of group {group} is not in the consumer protocol format")]
    ForeignAssignment {
        /// The group.
        group: Arc<str>,
    },
    /// A position outside the partition, and nothing said where to go on.
    #[error("offset {offset} is out of range for {partition}")]
    OutOfRange {
        /// The partition.
        partition: super::offsets::Partition,
        /// The position.
        offset: i64,
    },
    /// The producer, consumer or client was closed.
    #[error("the client has been closed")]
    Closed,
    /// A bootstrap address that is not `host:port`.
    #[error("'{0}' is not an address: expected HOST:PORT")]
    Address(Arc<str>),
    /// The cluster has not finalized a feature that the call needs.
    #[error("the feature {feature} is at level 0 in this cluster")]
    FeatureDisabled {
        /// The feature's name.
        feature: &'static str,
    },
    /// A record was discarded because its transaction was aborted or had failed.
    #[error("the record was discarded because its transaction cannot commit")]
    TransactionAborted,
    /// The caller dropped the future of a call that was part of a transaction.
    #[error("a call to {operation} was cancelled before it completed")]
    Cancelled {
        /// The method.
        operation: &'static str,
    },
}

/// What is wrong with a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The guard refused it.
    #[error(transparent)]
    Shape(#[from] ShapeError),
    /// The codec refused what the guard had passed.
    #[error("it cannot be decoded")]
    Codec,
    /// It answers another request than the one at the head of the queue.
    #[error("its correlation id is {found}, expected {expected}")]
    Correlation {
        /// What it says.
        found: i32,
        /// What the oldest request has.
        expected: i32,
    },
    /// A frame longer than the client allows, or with a negative length.
    #[error("its frame declares a length of {0} bytes")]
    FrameLength(i32),
}

fn detail(api: Key, error: WireError, message: &Option<Arc<str>>) -> String {
    let message = message.as_ref().map(|text| format!(": {text}"));
    let right = missing_right(api, error).map(|right| format!(" (requires {right})"));
    message.into_iter().chain(right).collect()
}

impl ClientError {
    pub(crate) fn connect(address: &Arc<str>, cause: impl Into<io::Error>) -> Self {
        Self::Connect { address: Arc::clone(address), source: Arc::new(cause.into()) }
    }

    /// The failure of TLS or SASL that caused this error, if any. Such an error is not retried.
    #[must_use]
    pub fn authentication(&self) -> Option<&AuthenticationError> {
        match self {
            Self::Connect { source, .. } => source.get_ref()?.downcast_ref(),
            _ => None,
        }
    }

    /// An error code of the cluster about `subject`.
    pub(crate) fn refused(
        api: impl Into<Key>,
        subject: impl Into<Arc<str>>,
        error: WireError,
        message: Option<&str>,
    ) -> Self {
        let message = message.filter(|text| !text.is_empty()).map(Into::into);
        Self::Refused { api: api.into(), subject: subject.into(), error, message }
    }

    /// Whether the credentials are at fault, so that a login at another broker would fail too.
    pub(crate) fn rejects_credentials(&self) -> bool {
        matches!(
            self.authentication(),
            Some(AuthenticationError::Rejected { .. } | AuthenticationError::Token { .. })
        )
    }

    /// `Err` where `code` is an error code.
    pub(crate) fn check(
        api: impl Into<Key>,
        code: i16,
        message: Option<&str>,
        subject: impl FnOnce() -> String,
    ) -> Result<(), Self> {
        WireError::try_from_code(code)
            .map_or(Ok(()), |error| Err(Self::refused(api, subject(), error, message)))
    }

    /// Reports a request that the cluster does not support as a lack of `feature`.
    pub(crate) fn or_disabled(self, feature: &'static str) -> Self {
        match self {
            Self::UnsupportedVersion { .. }
            | Self::Refused { error: WireError::UnsupportedVersion, .. } => {
                Self::FeatureDisabled { feature }
            }
            other => other,
        }
    }

    /// Kafka's error code, where the cluster answered with one.
    #[must_use]
    pub fn wire(&self) -> Option<WireError> {
        match self {
            Self::Refused { error, .. } => Some(*error),
            Self::DeadlineExceeded { last, .. } => last.wire(),
            _ => None,
        }
    }

    /// Whether the same call may succeed later.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Connect { .. } => self.authentication().is_none(),
            Self::Disconnected { .. }
            | Self::Timeout { .. }
            | Self::NoLeader { .. }
            | Self::Missing { .. }
            | Self::UnknownBroker { .. } => true,
            // The codec's table predates Kafka 4.0, which made this error retriable.
            Self::Refused { error: WireError::ConcurrentTransactions, .. } => true,
            // The position is in a deleted topic, and no new metadata makes it one of the new topic.
            Self::Refused {
                api: Key::Codec(ApiKey::OffsetCommit),
                error: WireError::UnknownTopicId,
                ..
            } => false,
            Self::Refused { error, .. } => error.is_retriable(),
            _ => false,
        }
    }

    /// Whether nothing that would serve the call could be reached in time.
    #[must_use]
    pub fn is_unreachable(&self) -> bool {
        match self {
            Self::Connect { .. } => self.authentication().is_none(),
            Self::Disconnected { .. }
            | Self::Timeout { .. }
            | Self::NoLeader { .. }
            | Self::UnknownBroker { .. }
            | Self::Undelivered { .. }
            | Self::OutcomeUnknown => true,
            Self::DeadlineExceeded { last, .. } => last.is_unreachable() || last.is_retriable(),
            Self::Refused { error, .. } => matches!(error, WireError::RequestTimedOut),
            _ => false,
        }
    }

    /// Whether the client's picture of leaders and brokers is out of date.
    #[must_use]
    pub(crate) fn invalidates_metadata(&self) -> bool {
        match self {
            Self::Refused { error, .. } => matches!(
                error,
                WireError::NotLeaderOrFollower
                    | WireError::LeaderNotAvailable
                    | WireError::UnknownTopicOrPartition
                    | WireError::UnknownTopicId
                    | WireError::InconsistentTopicId
                    | WireError::FencedLeaderEpoch
                    | WireError::UnknownLeaderEpoch
                    | WireError::ReplicaNotAvailable
                    | WireError::OffsetNotAvailable
                    | WireError::NotController
                    | WireError::KafkaStorageError
            ),
            _ => self.is_retriable(),
        }
    }
}
