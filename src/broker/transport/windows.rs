//! Divides `ottla.cluster.replica.window.bytes` among the bulk connections of one direction.
//!
//! A connection keeps its window until it closes: QUIC cannot take back credit, and quinn fixes a
//! stream's window at the handshake.
//!
//! Invariant: the windows add up to at most the budget, plus [`WINDOW_MIN_BYTES`] for each connection
//! that found the budget used up. Replication never waits for the budget.

use ottla_core::config::BudgetConfig;
use parking_lot::Mutex;

const WINDOW_MIN_BYTES: u32 = 1 << 20;
/// Allows one stream 10 Gbit/s at a round-trip time of 6 ms.
const WINDOW_MAX_BYTES: u32 = 32 << 20;
/// The bounds of the default budget.
const BUDGET_MIN_BYTES: u64 = 32 << 20;
pub(super) const BUDGET_MAX_BYTES: u64 = 4 << 30;

/// The configured budget, or its default for the node's memory.
pub(super) fn budget_bytes(config: &BudgetConfig) -> u64 {
    let share = config.memory_limit_bytes.map_or(u64::MAX, |bytes| bytes.unsigned_abs() / 16);
    let default = share.clamp(BUDGET_MIN_BYTES, BUDGET_MAX_BYTES);
    config.replica_window_bytes.map_or(default, i64::unsigned_abs)
}

/// The windows of one direction.
pub(super) struct Windows {
    budget_bytes: u64,
    /// `ottla.cluster.replica.connections`.
    connections_max: u8,
    reserved_bytes: Mutex<u64>,
}

/// A connection's part of the budget, until it is dropped.
pub(super) struct Window<'a> {
    windows: &'a Windows,
    pub(super) bytes: u32,
}

impl Windows {
    pub(super) fn new(budget_bytes: u64, connections_max: u8) -> Self {
        Self { budget_bytes, connections_max, reserved_bytes: Mutex::default() }
    }

    /// How many connections with each of `peers` fit in the budget.
    pub(super) fn connections(&self, peers: usize) -> u8 {
        let fitting = self.peer_bytes(peers) / u64::from(WINDOW_MIN_BYTES);
        u8::try_from(fitting).unwrap_or(u8::MAX).min(self.connections_max).max(1)
    }

    /// Reserves an equal share, but leaves most of the free bytes for nodes that join later.
    pub(super) fn reserve(&self, peers: usize) -> Window<'_> {
        let share = self.peer_bytes(peers) / u64::from(self.connections(peers));
        let mut reserved = self.reserved_bytes.lock();
        let free = self.budget_bytes.saturating_sub(*reserved);
        let bytes = u32::try_from(share.min(free / 4)).unwrap_or(u32::MAX);
        let bytes = bytes.clamp(WINDOW_MIN_BYTES, WINDOW_MAX_BYTES);
        *reserved += u64::from(bytes);
        Window { windows: self, bytes }
    }

    fn peer_bytes(&self, peers: usize) -> u64 {
        self.budget_bytes / peers.max(1) as u64
    }
}

impl Drop for Window<'_> {
    fn drop(&mut self) {
        *self.windows.reserved_bytes.lock() -= u64::from(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::config::BrokerLayers;

    use super::*;

    /// The connections per peer, and the MiB of all their windows.
    fn connect_all(memory_gib: i64, peers: usize) -> (u8, u64) {
        let mut config = BudgetConfig::resolve(BrokerLayers::DEFAULTS);
        config.memory_limit_bytes = Some(memory_gib << 30);
        let windows = Windows::new(budget_bytes(&config), 8);
        let connections = windows.connections(peers);
        let open: Vec<_> =
            (0..peers * usize::from(connections)).map(|_| windows.reserve(peers)).collect();
        let bytes: u64 = open.iter().map(|window| u64::from(window.bytes)).sum();
        drop(open);
        assert_eq!(*windows.reserved_bytes.lock(), 0);
        (connections, bytes >> 20)
    }

    #[test]
    fn three_nodes_get_full_windows_and_a_hundred_share_the_budget() {
        assert_eq!(connect_all(32, 2), (8, 16 * 32));
        assert!(matches!(connect_all(32, 99), (8, 2_000..=2_048)));
        assert!(matches!(connect_all(4, 99), (2, 250..=256)));
        assert!(matches!(connect_all(1_024, 99), (8, 4_000..=4_096)));
        assert_eq!(connect_all(1, 99), (1, 99));
    }
}
