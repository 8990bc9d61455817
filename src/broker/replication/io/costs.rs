//! Chooses between the journal and a segment's own sync by what each costs on this disk. No I/O.
//!
//! The journal writes a flush's bytes twice, and a segment's sync spends several disk operations on one
//! log. A flush goes to the journal if its bytes take less time there than those operations do.

use std::time::Duration;

/// The limit until both costs are known.
const INITIAL_BYTES: f64 = 262_144.0;
/// Below this, hundreds of logs would wait for their syncs while the journal is idle.
const MIN_BYTES: f64 = 65_536.0;
/// A smaller commit shows the disk's latency rather than its bandwidth.
const COMMIT_MIN_BYTES: u64 = 256 << 10;
/// A larger sync shows the disk's bandwidth rather than the cost of its operations.
const SYNC_MAX_BYTES: u64 = 1 << 20;

/// Moving averages of the recent commits and syncs.
#[derive(Debug, Default)]
pub(super) struct Costs {
    commit: Option<Cost>,
    sync: Option<Cost>,
}

#[derive(Debug, Clone, Copy)]
struct Cost {
    bytes: f64,
    seconds: f64,
}

impl Cost {
    fn add(average: &mut Option<Self>, bytes: u64, duration: Duration) {
        let new = Self { bytes: bytes as f64, seconds: duration.as_secs_f64() };
        let old = average.unwrap_or(new);
        let mix = |old: f64, new: f64| old + (new - old) / 16.0;
        *average =
            Some(Self { bytes: mix(old.bytes, new.bytes), seconds: mix(old.seconds, new.seconds) });
    }
}

impl Costs {
    pub(super) fn handle_committed(&mut self, bytes: u64, duration: Duration) {
        if bytes >= COMMIT_MIN_BYTES && !duration.is_zero() {
            Cost::add(&mut self.commit, bytes, duration);
        }
    }

    /// A segment's sync took `duration`, while `concurrent` syncs shared the disk.
    pub(super) fn handle_synced(&mut self, bytes: u64, duration: Duration, concurrent: usize) {
        if bytes <= SYNC_MAX_BYTES {
            Cost::add(&mut self.sync, bytes, duration / concurrent.max(1) as u32);
        }
    }

    /// The largest flush for which the journal is cheaper.
    pub(super) fn journal_max_bytes(&self) -> u64 {
        let break_even = |(commit, sync): (Cost, Cost)| {
            sync.seconds * commit.bytes / commit.seconds - sync.bytes
        };
        self.commit.zip(self.sync).map_or(INITIAL_BYTES, break_even).max(MIN_BYTES) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit on a disk with this bandwidth, whose syncs take `operations` more than their bytes.
    fn limit_kib(mib_per_second: u64, operations: Duration) -> u64 {
        let transfer = |bytes: u64| Duration::from_secs(bytes) / (mib_per_second << 20) as u32;
        let mut costs = Costs::default();
        for _ in 0..100 {
            costs.handle_committed(2 << 20, transfer(2 << 20));
            costs.handle_synced(300 << 10, (transfer(300 << 10) + operations) * 8, 8);
            // Neither says anything about the break-even point.
            costs.handle_committed(4_096, Duration::from_secs(1));
            costs.handle_synced(100 << 20, Duration::from_secs(9), 1);
        }
        (costs.journal_max_bytes() + 512) >> 10
    }

    #[test]
    fn the_limit_rises_with_the_cost_of_a_sync_and_with_the_bandwidth() {
        assert_eq!(Costs::default().journal_max_bytes(), 256 << 10);
        assert_eq!(limit_kib(500, Duration::from_millis(1)), 512);
        assert_eq!(limit_kib(125, Duration::from_millis(1)), 128);
        assert_eq!(limit_kib(500, Duration::from_micros(20)), 64);
    }
}
