//! Backpressure for connections that pipeline large requests.
//!
//! A leader appends faster than its followers replicate. Without a limit it would run far ahead of
//! them, and they would be served from the log instead of from memory. While the node has too many
//! bytes in flight, each connection therefore gets one large request at a time, as in Kafka.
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

/// The large requests in flight on all connections of a node.
#[derive(Debug)]
pub(super) struct Pipelining {
    max_bytes: usize,
    bytes: Arc<AtomicUsize>,
}

impl Pipelining {
    pub(super) fn new(cores: usize) -> Self {
        Self { max_bytes: (cores * BYTES_PER_CORE).max(MIN_BYTES), bytes: Arc::default() }
    }

    pub(super) fn connection(&self) -> Pipeline<'_> {
        Pipeline { node: self, requests: Arc::new(()) }
    }
}

/// The large requests in flight on one connection.
#[derive(Debug)]
pub(super) struct Pipeline<'a> {
    node: &'a Pipelining,
    /// Each of them holds a reference.
    requests: Arc<()>,
}

impl Pipeline<'_> {
    /// Whether the next request must wait for a response.
    pub(super) fn is_full(&self) -> bool {
        Arc::strong_count(&self.requests) > 1
            && self.node.bytes.load(Relaxed) >= self.node.max_bytes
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
