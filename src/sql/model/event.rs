//! What flows through a query.

use super::{Error, Row};

/// A time window is half-open. A session includes its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Window {
    pub start_ms: i64,
    pub end_ms: i64,
}

/// A record of a stream, or a change of a table.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Event {
    /// One value for each key column. A null key has only nulls.
    pub key: Row,
    pub window: Option<Window>,
    /// Every column that expressions can read, copies of the keys included. `None` is a tombstone.
    pub row: Option<Row>,
    /// The row that this change of a table retracts, if an operator downstream needs it.
    pub old: Option<Row>,
    pub timestamp_ms: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RejectedAt {
    Deserialization,
    Processing,
    Serialization,
    Production,
}

/// An entry for the processing log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rejected {
    pub at: RejectedAt,
    pub error: Error,
    /// The record's topic, partition and offset, if they are known.
    pub origin: Option<(String, i32, i64)>,
}
