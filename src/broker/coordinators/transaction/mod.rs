//! The transaction coordinator.
//!
//! [`TransactionShard`] is the state machine of one partition of `__transaction_state`. It takes
//! requests and the time, and returns records, responses and markers to write. It does no I/O: the
//! [`coordinator`](crate::coordinator) runtime runs it, and `txn_channel` delivers
//! its markers.
//!
//! Invariants:
//! - The state is the result of replaying the records, and every response waits for them to commit.
//! - Markers are written only after the decision (`PrepareCommit` or `PrepareAbort`) is committed.
//! - A decision is final. The id's next transaction starts only when all its markers are committed.
//! - An epoch never decreases, and `i16::MAX` appears only in markers, never in a response.
//! - A rejected request changes nothing.
//!
//! References: KIP-98, KIP-360 (epoch bump), KIP-890 (transaction version 2), KIP-1228 (markers).
#![cfg_attr(doc, doc = include_str!("transactions.md"))]

mod budget;
mod entry;
mod metrics;
mod records;
mod shard;
#[cfg(test)]
mod tests;
mod timeouts;
mod timers;
mod transitions;

use std::{sync::Arc, time::Duration};

use ottla_core::{base::ProducerId, protocol::batch::Marker};

pub use self::{
    entry::{Entry, Partitions, Producer, State},
    metrics::Metrics,
    shard::TransactionShard,
};

/// A transactional id.
pub type Id = Arc<str>;

/// The entries of a shard. Clones share structure.
pub type Entries = imbl::OrdMap<Id, Arc<Entry>>;

/// The longest transactional id that a record key can store.
const MAX_ID_BYTES: usize = i16::MAX as usize;

/// The coordinator's limits.
#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// `transaction.max.timeout.ms`
    pub max_timeout_ms: i32,
    /// `transactional.id.expiration.ms`
    pub id_expiration_ms: i64,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`
    pub id_expiration_check_interval: Duration,
}

/// The protocol that a request uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Transaction versions 0 and 1: a producer keeps its epoch between transactions.
    Classic,
    /// Transaction version 2: every commit or abort bumps the epoch.
    V2,
}

/// What a producer asks of its transactional id.
#[derive(Debug, Clone)]
pub enum Operation {
    /// InitProducerId. `current` is set by a producer that bumps its own epoch.
    Init { timeout_ms: i32, current: Option<Producer> },
    /// Adds partitions to the transaction, which starts it.
    Add { producer: Producer, partitions: Partitions, protocol: Protocol },
    /// EndTxn.
    End { producer: Producer, commit: bool, protocol: Protocol },
}

/// A request to a shard.
#[derive(Debug, Clone)]
pub enum Request {
    /// `unused_id` is needed only after [`Response::NeedsProducerId`].
    Change {
        id: Id,
        operation: Operation,
        unused_id: Option<ProducerId>,
    },
    /// Yields the entry if `producer` may write to its partitions.
    Verify {
        id: Id,
        producer: Producer,
    },
    Describe(Id),
    List,
    /// The outcome of a [`WriteMarkers`].
    MarkersWritten(Id),
}

/// A shard's response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The id and epoch that the producer continues with.
    Producer(Producer),
    /// Nothing was changed; repeat the request with an unused producer id.
    NeedsProducerId,
    Entry(Arc<Entry>),
    Entries(Entries),
    Rejected(ottla_core::protocol::ResponseError),
}

/// An outbound effect: commit `marker` in every partition, however long that takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteMarkers {
    pub id: Id,
    pub marker: Marker,
    pub partitions: Partitions,
}
