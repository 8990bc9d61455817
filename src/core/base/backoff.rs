//! Exponential backoff: pauses that double up to a limit. It reads no clock, and callers that need
//! jitter add it from their own generator, so that simulations replay.

use std::time::Duration;

/// The pauses between consecutive failures.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    failures: u32,
}

impl Backoff {
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, failures: 0 }
    }

    #[must_use]
    pub const fn from_millis(first_ms: u64, longest_ms: u64) -> Self {
        Self::new(Duration::from_millis(first_ms), Duration::from_millis(longest_ms))
    }

    /// The pause after a failure that follows `earlier_failures`, for a caller that counts them.
    #[must_use]
    pub fn pause(&self, earlier_failures: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(earlier_failures)).min(self.longest)
    }

    /// [`Self::pause`] for a core that keeps its time in milliseconds.
    #[must_use]
    pub fn pause_ms(&self, earlier_failures: u32) -> u64 {
        self.pause(earlier_failures).as_millis().try_into().unwrap_or(u64::MAX)
    }

    /// Counts a failure, and returns the pause before the next attempt.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.pause(self.failures);
        self.failures = self.failures.saturating_add(1);
        pause
    }

    /// Starts again from the first pause.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_until_a_reset() {
        let mut backoff = Backoff::from_millis(100, 500);
        let pauses = [(); 5].map(|()| backoff.next_pause().as_millis());
        assert_eq!(pauses, [100, 200, 400, 500, 500]);
        assert_eq!(backoff.pause_ms(u32::MAX), 500);
        backoff.reset();
        assert_eq!(backoff.next_pause(), Duration::from_millis(100));
    }
}
