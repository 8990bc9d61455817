//! The errors of the herder's operations.

use ottla_connect_api::{self as api, TaskId};
use ottla_core::base::error_text::CONNECTOR_EXISTS;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HerderError {
    /// Nothing changed. Send the request to the leader.
    #[error("this worker is not the leader; send the request to {leader_url}")]
    NotLeader { leader_url: String },
    /// Nothing changed. Kafka Connect responds with 409.
    #[error("Cannot complete request momentarily due to no known leader; try again")]
    Rebalancing,
    #[error("Connector {0} not found")]
    UnknownConnector(String),
    #[error("Unknown task: {0}")]
    UnknownTask(TaskId),
    #[error("Connector {0} {CONNECTOR_EXISTS}")]
    AlreadyExists(String),
    /// The revision of a compare-and-set is no longer the current one.
    #[error("the config of connector {0} changed during the request; try again")]
    Conflict(String),
    #[error(
        "Connectors must be in the STOPPED state before their offsets can be modified. This can be \
         done for the specified connector by issuing a 'PUT' request to the \
         '/connectors/{0}/stop' endpoint"
    )]
    NotStopped(String),
    #[error(
        "connector {0} has no review with this digest; nothing was approved, so review it again"
    )]
    OutdatedReview(String),
    #[error("the config of connector {0} and its tasks exceeds 900 KiB; shorten it")]
    TooLarge(String),
    /// The connector's config cannot be prepared, or an operation on its offsets failed.
    /// [`api::Error::Data`] means that the request is invalid.
    #[error(transparent)]
    Connector(api::Error),
    /// An internal topic cannot be created, read or written. A write may still take effect.
    #[error(transparent)]
    Storage(api::Error),
    /// A write may still take effect.
    #[error("timed out while {0}; check that the Kafka cluster is available, and try again")]
    Timeout(&'static str),
}
