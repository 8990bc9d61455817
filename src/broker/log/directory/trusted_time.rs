//! Stores the last time that the node trusted, so that it can recognize a wrong clock after a restart.

use super::LogDirectory;
use crate::error::LogError;

/// The stored time is at most about this old while the clock is trusted.
const INTERVAL_MS: u64 = 5 * 60_000;

impl LogDirectory {
    /// `None` for a new or unconverted directory. Does no I/O.
    pub fn trusted_time_ms(&self) -> Option<i64> {
        self.disk.state().trusted_ms
    }

    /// Stores `now_ms` unless the stored time is recent. Blocks.
    pub fn record_trusted_time(&self, now_ms: i64) -> Result<(), LogError> {
        // A stored time in the future is replaced, because the current clock is the trusted one.
        let is_recent =
            |stored_ms: i64| stored_ms <= now_ms && now_ms.abs_diff(stored_ms) < INTERVAL_MS;
        if self.trusted_time_ms().is_some_and(is_recent) {
            return Ok(());
        }
        self.disk.update_state(|state| state.trusted_ms = Some(now_ms))
    }
}
