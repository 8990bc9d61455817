//! Runs the core's ticks in batches, so that an idle node does not wake up for each.

use std::time::Duration;

use tokio::time::Instant;

pub(super) struct Ticker {
    period: Duration,
    /// When the next tick is due.
    next: Instant,
}

impl Ticker {
    pub(super) const fn new(period: Duration, now: Instant) -> Self {
        Self { period, next: now }
    }

    /// When `batch` ticks are due.
    pub(super) fn deadline(&self, batch: u32) -> Instant {
        self.next + self.period * batch.saturating_sub(1)
    }

    /// Takes the ticks that are due. Drops those beyond `batch`, because a burst after a stall would
    /// look like silence of the leader.
    pub(super) fn take_due(&mut self, batch: u32, now: Instant) -> u32 {
        let mut due = 0;
        while due < batch && self.next <= now {
            self.next += self.period;
            due += 1;
        }
        if self.next <= now {
            self.next = now + self.period;
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_keep_the_rate_and_a_stall_causes_no_burst() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut ticker = Ticker::new(Duration::from_millis(50), start);
        assert_eq!([0, 10, 120, 349].map(|ms| ticker.take_due(5, at(ms))), [1, 0, 2, 4]);
        assert_eq!(ticker.deadline(5), at(550));
        assert_eq!(ticker.take_due(5, at(9_000)), 5);
        assert_eq!(ticker.deadline(1), at(9_050));
    }
}
