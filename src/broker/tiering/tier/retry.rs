//! The retry policy of tiered storage: pauses that double up to a limit, with jitter.

use ottla_core::base::Backoff;
use rand::{RngExt, rngs::SmallRng};

use super::policy::Now;

pub(super) const RETRY_MIN_MS: u64 = 200;
pub(super) const RETRY_MAX_MS: u64 = 30_000;

/// The consecutive failures of one kind of work, and when it may run again.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Retry {
    pub(super) failures: u32,
    until_ms: u64,
}

impl Retry {
    /// A pause that no failure has caused.
    pub(super) const fn until(until_ms: u64) -> Self {
        Self { failures: 0, until_ms }
    }

    /// Counts a failure, and returns the pause before the next attempt.
    pub(crate) fn next_pause_ms(&mut self, random: &mut SmallRng) -> u64 {
        let most_ms = Backoff::from_millis(RETRY_MIN_MS, RETRY_MAX_MS).pause_ms(self.failures);
        self.failures = self.failures.saturating_add(1);
        random.random_range(most_ms / 2..=most_ms)
    }

    pub(super) fn fail(&mut self, random: &mut SmallRng, now: Now) {
        self.until_ms = now.after(self.next_pause_ms(random));
    }

    /// The end of the pause, if it lasts.
    pub(super) fn deadline(&self, now: Now) -> Option<u64> {
        (self.until_ms > now.monotonic_ms).then_some(self.until_ms)
    }
}
