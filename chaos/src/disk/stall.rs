//! Disks on which one kind of operation hangs or is slow, real or simulated.

use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// What a disk does for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// Making written data durable.
    Sync,
    /// Writing.
    Write,
    /// Reading what is not cached.
    Read,
}

/// It expires without a further call, so that an aborted run leaves no thread hanging.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stall {
    pub(crate) operation: Operation,
    /// The extra time of each operation. With `None`, it hangs until the stall ends.
    pub(crate) delay: Option<Duration>,
    pub(crate) lasts: Duration,
}

/// The stalls of one disk, each with its start in milliseconds.
#[derive(Debug, Default)]
pub(crate) struct Stalls(Mutex<Vec<(Stall, i64)>>);

impl Stalls {
    pub(crate) fn add(&self, stall: Stall, now_ms: i64) {
        self.0.lock().push((stall, now_ms));
    }

    /// The delay of a job that starts now and performs `operations`. A disk that was never stalled
    /// does not read the clock.
    pub(crate) fn delay(&self, operations: &[Operation], now_ms: impl Fn() -> i64) -> Duration {
        let stalls = self.0.lock();
        let matching = stalls.iter().filter(|(stall, _)| operations.contains(&stall.operation));
        let delays = matching.map(|(stall, since_ms)| {
            let elapsed = Duration::from_millis(u64::try_from(now_ms() - since_ms).unwrap_or(0));
            let left = stall.lasts.saturating_sub(elapsed);
            stall.delay.map_or(left, |delay| delay.min(left))
        });
        delays.max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_delays_only_its_operation_and_never_beyond_its_end() {
        let (stalls, lasts) = (Stalls::default(), Duration::from_secs(10));
        stalls.add(Stall { operation: Operation::Sync, delay: None, lasts }, 1_000);
        stalls.add(Stall { operation: Operation::Read, delay: Some(lasts / 5), lasts }, 1_000);
        let seconds = |operation: Operation| {
            [4_000_i64, 10_000, 12_000].map(|now| stalls.delay(&[operation], || now).as_secs())
        };
        assert_eq!(seconds(Operation::Sync), [7, 1, 0]);
        assert_eq!(seconds(Operation::Read), [2, 1, 0]);
        assert_eq!(seconds(Operation::Write), [0, 0, 0]);
    }
}
