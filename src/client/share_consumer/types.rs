//! The share consumer's settings, and what it returns.

use std::time::Duration;

use tokio::time::Instant;

use crate::{ClientError, Partition, WireError, base::TopicId, protocol::batch::Record};

/// A partition as the protocol names it.
pub(super) type PartitionId = (TopicId, i32);

/// How a share consumer behaves. The start and the isolation level are configs of the group.
#[derive(Debug, Clone)]
pub struct ShareConfig {
    pub group: String,
    pub topics: Vec<String>,
    /// How long a leader waits for records. An acknowledgement may wait this long behind a fetch.
    pub max_wait: Duration,
    /// The most bytes in one response, one batch aside.
    pub max_bytes: i32,
    /// How many records a fetch requests. A leader rounds this up to whole batches.
    pub max_records: usize,
    /// Acquires at most `max_records` at a time (KIP-1206), and so fetches from one leader at a
    /// time. If an older broker acquires more, later polls return the surplus.
    pub is_limit_exact: bool,
}

impl ShareConfig {
    #[must_use]
    pub fn new(group: &str, topics: &[&str]) -> Self {
        Self {
            group: group.to_owned(),
            topics: topics.iter().map(|&topic| topic.to_owned()).collect(),
            max_wait: Duration::from_millis(500),
            max_bytes: 50 << 20,
            max_records: 500,
            is_limit_exact: false,
        }
    }
}

/// A record that the consumer has acquired.
#[derive(Debug, Clone)]
pub struct ShareRecord {
    pub acquisition: Acquisition,
    pub record: Record,
}

/// One delivery of one offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acquisition {
    pub partition: Partition,
    pub topic_id: TopicId,
    pub offset: i64,
    /// 1 for the first delivery.
    pub delivery_count: i16,
    /// The broker that delivered the record.
    pub node: i32,
    /// The epoch in which `node` led the partition, from the metadata before the fetch. ShareFetch
    /// does not check it, so the node may have become leader again in a later epoch.
    pub leader_epoch: Option<i32>,
    /// Numbers this consumer's share sessions. A lock ends with its session.
    pub session: u64,
    /// The lock started between this time and `received_at`.
    pub requested_at: Instant,
    pub received_at: Instant,
    /// How long the lock lasts unless it is renewed.
    pub lock_duration: Duration,
}

/// What a consumer decides about a record. The values are those of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckType {
    /// The record is finished.
    Accept = 1,
    /// The record is delivered again, up to the group's delivery limit.
    Release = 2,
    /// The record is not delivered again, and goes to the dead-letter topic if there is one.
    Reject = 3,
    /// The lock starts again (KIP-1222). The record still needs another acknowledgement.
    Renew = 4,
}

/// The result of one acknowledgement.
#[derive(Debug, Clone)]
pub struct Acknowledged {
    pub acquisition: Acquisition,
    pub ack_type: AckType,
    pub outcome: AckOutcome,
    /// The acknowledgement took effect, if at all, after this time.
    pub requested_at: Instant,
    /// When the outcome became known.
    pub received_at: Instant,
}

/// Whether an acknowledgement took effect.
#[derive(Debug, Clone)]
pub enum AckOutcome {
    Confirmed,
    /// It had no effect. A leader rejects all of a request's acknowledgements for one partition if
    /// one of their locks has expired.
    Refused(ClientError),
    /// It may have taken effect, or may still do so.
    Unknown(ClientError),
}

impl AckOutcome {
    /// The outcome of a request that was sent.
    pub(super) fn of(result: Result<(), ClientError>) -> Self {
        use WireError as E;
        let Err(error) = result else { return Self::Confirmed };
        // Any other error, even NotLeaderOrFollower, can follow a write to the share coordinator.
        match error.wire() {
            Some(
                E::InvalidRecordState
                | E::InvalidRequest
                | E::ShareSessionNotFound
                | E::InvalidShareSessionEpoch
                | E::ShareSessionLimitReached
                | E::GroupAuthorizationFailed
                | E::TopicAuthorizationFailed
                | E::UnsupportedVersion,
            ) => Self::Refused(error),
            _ => Self::Unknown(error),
        }
    }

    /// `None` if the acknowledgement is confirmed.
    #[must_use]
    pub const fn error(&self) -> Option<&ClientError> {
        match self {
            Self::Confirmed => None,
            Self::Refused(error) | Self::Unknown(error) => Some(error),
        }
    }
}
