//! Backpressure for connections that pipeline large requests, or many that wait.
//!
//! A leader appends faster than its followers replicate. Without a limit it would run far ahead of
//! them, and they would be served from the log instead of from memory. While the node has too many
//! bytes in flight, each connection therefore gets one large request at a time, as in Kafka.
//!
//! The state of a waiting request, such as a long poll, is in no budget. The node therefore also limits
//! how many wait on all connections, beyond the few that each may always have.
//!
//! Invariant: a connection waits only for its own responses, so one cannot block another.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

/// Smaller requests do not count. The limit on a connection's requests bounds them.
pub(super) const LARGE_BYTES: usize = 64 << 10;
/// The node's limit for each core,
const BYTES_PER_CORE: usize = 4 << 20;
/// and its least value.
pub(super) const MIN_BYTES: usize = 8 << 20;

/// The waiting requests that a connection may always have: those of an idempotent producer.
pub(super) const OWN_WAITING: usize = 5;
/// The node's limit for all further ones.
pub(super) const SHARED_WAITING_MAX: usize = 4_096;

/// The large requests in flight on all connections of a node.
#[derive(Debug)]
pub(super) struct Pipelining {
    max_bytes: usize,
    bytes: Arc<AtomicUsize>,
    shared_waiting: AtomicUsize,
}

impl Pipelining {
    pub(super) fn new(cores: usize) -> Self {
        Self {
            max_bytes: (cores * BYTES_PER_CORE).max(MIN_BYTES),
            bytes: Arc::default(),
            shared_waiting: AtomicUsize::new(0),
        }
    }

    pub(super) fn connection(&self) -> Pipeline<'_> {
        Pipeline { node: self, requests: Arc::new(()), waiting: 0 }
    }
}

/// The large requests in flight on one connection.
#[derive(Debug)]
pub(super) struct Pipeline<'a> {
    node: &'a Pipelining,
    /// Each of them holds a reference.
    requests: Arc<()>,
    waiting: usize,
}

impl Pipeline<'_> {
    /// Whether the next request must wait for a response.
    pub(super) fn is_full(&self) -> bool {
        let Pipelining { max_bytes, bytes, shared_waiting } = self.node;
        (Arc::strong_count(&self.requests) > 1 && bytes.load(Relaxed) >= *max_bytes)
            || (self.waiting >= OWN_WAITING && shared_waiting.load(Relaxed) >= SHARED_WAITING_MAX)
    }

    /// Sets the number of started requests whose responses cannot be sent yet.
    pub(super) fn set_waiting(&mut self, waiting: usize) {
        let [before, now] = [self.waiting, waiting].map(|count| count.saturating_sub(OWN_WAITING));
        self.waiting = waiting;
        if now != before {
            // The addition wraps, so it also subtracts.
            self.node.shared_waiting.fetch_add(now.wrapping_sub(before), Relaxed);
        }
    }

    /// Counts a large request until the result is dropped.
    pub(super) fn enter(&self, bytes: usize) -> Option<InFlight> {
        (bytes >= LARGE_BYTES).then(|| {
            self.node.bytes.fetch_add(bytes, Relaxed);
            let node_bytes = Arc::clone(&self.node.bytes);
            InFlight { node_bytes, bytes, _connection: Arc::clone(&self.requests) }
        })
    }
}

impl Drop for Pipeline<'_> {
    fn drop(&mut self) {
        self.set_waiting(0);
    }
}

/// A large request that has no response yet.
#[derive(Debug)]
pub(super) struct InFlight {
    node_bytes: Arc<AtomicUsize>,
    bytes: usize,
    _connection: Arc<()>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.node_bytes.fetch_sub(self.bytes, Relaxed);
    }
}
