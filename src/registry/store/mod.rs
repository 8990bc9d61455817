//! A state machine that is replicated through a compacted topic, with one fenced writer.
//!
//! [`TopicStore`] runs four tasks on each node: the `reader` applies the topic, the `barrier` finds
//! its end for linearizable reads, the `election` chooses the writer, and the `writer` commits
//! commands if this node is elected. src/registry/README.md explains the design.
//!
//! Invariants:
//! - A published state holds whole transactions of one incarnation of the topic.
//! - A transaction commits only if it was decided on a state with all earlier transactions.
//! - Safety depends on the producer's epoch alone. The election only keeps writers from competing.

mod barrier;
mod batch;
mod election;
mod failure;
mod forward;
mod link;
mod metrics;
mod reader;
mod replica;
mod topic;
mod topic_store;
mod writer;

use std::{fmt, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_core::service::Origin;
pub(crate) use topic_store::TopicStore;

/// One record of the state topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub key: Bytes,
    /// `None` is a tombstone.
    pub value: Option<Bytes>,
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Decision {
    /// Written atomically. Empty if the command changes nothing.
    pub entries: Vec<Entry>,
    /// Returned to the submitter once the entries are committed.
    pub response: Bytes,
}

/// State that is built from the topic's records. It does no I/O, and a clone is cheap.
pub(crate) trait Machine: Clone + Default + Send + Sync + 'static {
    /// Applies a committed record. A record that it cannot understand is skipped. The entry's
    /// bytes are slices of a fetch response, so a machine copies what it keeps.
    fn apply(&mut self, entry: &Entry, timestamp_ms: Option<i64>);

    /// The estimated memory of the state, which is charged to the `schemas` budget.
    fn memory_bytes(&self) -> usize {
        0
    }

    /// Tells the writer's copy, before it decides, what last may have dropped records of the topic.
    fn set_origin(&mut self, _origin: Option<Origin>) {}

    /// Decides a command on the writer. It may take long, and a command may arrive twice.
    fn decide(&self, command: &[u8], now_ms: i64) -> Decision;
}

/// Why the store cannot serve a request. The same request may succeed later.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error("the registry is still loading its topic; retry shortly")]
    Loading,
    #[error("the registry has too many pending writes; retry shortly")]
    Overloaded,
    /// Nothing was changed.
    #[error("the registry's topic or writer is unavailable: {cause}")]
    Unavailable { cause: String },
    #[error("the write timed out and may still be applied; retry it: {cause}")]
    Indeterminate { cause: String },
    /// Nothing was changed.
    #[error(
        "the registry is read-only, because cluster link {link} mirrors its topic; make the change \
         in the source cluster, or run `ottla link promote {link}`"
    )]
    Mirrored { link: String },
}

/// Reads and changes the replicated state, on any node.
pub trait Store<M>: fmt::Debug + Send + Sync + 'static {
    /// The state that this node has applied, which may be stale.
    fn local(&self) -> Result<Arc<M>, StoreError>;

    /// A state that includes every write that was acknowledged before the call.
    fn latest(&self) -> BoxFuture<'_, Result<Arc<M>, StoreError>>;

    /// Has the writer decide `command`, and returns the decision's response once it is committed.
    fn submit(&self, command: Bytes) -> BoxFuture<'_, Result<Bytes, StoreError>>;
}

/// A machine for tests, which keeps the last value of each key.
#[cfg(test)]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Table(std::collections::BTreeMap<Bytes, Bytes>);

#[cfg(test)]
impl Machine for Table {
    fn apply(&mut self, entry: &Entry, _: Option<i64>) {
        match &entry.value {
            Some(value) => self.0.insert(entry.key.clone(), value.clone()),
            None => self.0.remove(&entry.key),
        };
    }

    /// Gives each distinct command the next number.
    fn decide(&self, command: &[u8], _: i64) -> Decision {
        assert_ne!(command, b"panic");
        if let Some(number) = self.0.get(command) {
            return Decision { entries: Vec::new(), response: number.clone() };
        }
        let number = Bytes::from(self.0.len().to_string());
        let entry = Entry { key: Bytes::copy_from_slice(command), value: Some(number.clone()) };
        Decision { entries: vec![entry], response: number }
    }
}
