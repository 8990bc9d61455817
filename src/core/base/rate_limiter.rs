//! Limits bytes to a rate that can change at any time. It reads no clock.
//!
//! Bytes that are sent become a debt, which the current rate repays. Nothing may be sent while a debt
//! remains. Unused time is saved up to a burst, so that a late timer does not lower the rate.
//!
//! Invariant: in any period, it admits at most what the rate allows in that period and in the burst,
//! and one more admission.

use std::time::Duration;

use tokio::time::Instant;

/// The debt is in billionths of a byte, so that a rate times nanoseconds is exact.
const PRECISION: i128 = 1_000_000_000;
/// A timer cannot wait for less, so a smaller debt is carried over.
const SHORTEST_SLEEP: Duration = Duration::from_millis(1);

/// The default has no limit yet, and saves no unused time.
#[derive(Debug, Default)]
pub struct RateLimiter {
    burst: Duration,
    /// Bytes per second, or `None` for no limit.
    rate: Option<u64>,
    /// Negative if time was unused.
    debt: i128,
    repaid_at: Option<Instant>,
}

impl RateLimiter {
    /// A limiter that has no limit yet, and saves up to `burst` of unused time.
    #[must_use]
    pub fn with_burst(burst: Duration) -> Self {
        Self { burst, ..Self::default() }
    }

    /// Bytes per second, or `None` for no limit.
    #[must_use]
    pub const fn rate(&self) -> Option<u64> {
        self.rate
    }

    /// Changes the rate, also for the remaining debt.
    pub fn set_rate(&mut self, rate: Option<u64>, now: Instant) {
        // The time until now counts at the former rate.
        self.repay(now);
        if rate.is_none() {
            self.debt = 0;
        }
        self.rate = rate;
        self.bound_savings();
    }

    /// The time until bytes may be sent. It is `Duration::MAX` if the rate is zero.
    pub fn delay(&mut self, now: Instant) -> Duration {
        self.repay(now);
        match self.rate {
            Some(0) => Duration::MAX,
            Some(rate) if self.debt > 0 => {
                let nanos = self.debt.unsigned_abs().div_ceil(rate.into());
                Duration::from_nanos(nanos.try_into().unwrap_or(u64::MAX))
            }
            _ => Duration::ZERO,
        }
    }

    /// For a loop that reads its rate from a setting: sets a rate of at least one byte per second,
    /// and returns how long to sleep, if at all.
    pub fn sleep_at(&mut self, rate: u64, now: Instant) -> Option<Duration> {
        self.set_rate(Some(rate.max(1)), now);
        Some(self.delay(now)).filter(|delay| *delay >= SHORTEST_SLEEP)
    }

    /// Returns whether `bytes` may be sent now, and if so charges them.
    pub fn admit(&mut self, bytes: u64, now: Instant) -> bool {
        // Any size is admitted without a debt, so that a batch above the burst cannot wait forever.
        let is_ready = self.delay(now).is_zero();
        if is_ready {
            self.charge(bytes);
        }
        is_ready
    }

    /// Adds bytes to the debt. The time since the previous delay counts towards them.
    pub fn charge(&mut self, bytes: u64) {
        self.correct(0, bytes);
    }

    /// Replaces an estimate that was charged by the actual number of bytes.
    pub fn correct(&mut self, charged: u64, actual: u64) {
        if self.rate.is_some() {
            self.debt += (i128::from(actual) - i128::from(charged)) * PRECISION;
            self.bound_savings();
        }
    }

    fn repay(&mut self, now: Instant) {
        let elapsed = self.repaid_at.map_or(Duration::ZERO, |at| now.duration_since(at));
        self.repaid_at = self.repaid_at.max(Some(now));
        self.debt = self.debt.saturating_sub(self.allowed_in(elapsed));
        self.bound_savings();
    }

    fn bound_savings(&mut self) {
        self.debt = self.debt.max(-self.allowed_in(self.burst));
    }

    fn allowed_in(&self, time: Duration) -> i128 {
        i128::from(self.rate.unwrap_or(0)).saturating_mul(time.as_nanos().cast_signed())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BURST: Duration = Duration::from_millis(25);

    #[derive(Debug, Clone)]
    enum Step {
        Pass(Duration),
        Send { admitted: u64, actual: u64 },
        Rate(u64),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let send = (1..300_000_u64, 0..300_000_u64)
            .prop_map(|(admitted, actual)| Step::Send { admitted, actual });
        let step = prop_oneof![
            3 => (0..200_000_u64).prop_map(|micros| Step::Pass(Duration::from_micros(micros))),
            6 => send,
            1 => (0..50_000_000_u64).prop_map(Step::Rate),
        ];
        prop::collection::vec(step, 1..200)
    }

    proptest! {
        /// What was sent since any moment is within what the rates since then allow.
        #[test]
        fn no_more_is_sent_than_the_rate_allows(steps in steps()) {
            let mut limiter = RateLimiter::with_burst(BURST);
            let (mut now, mut rate, mut largest) = (Instant::now(), 1_000_000, 0);
            limiter.set_rate(Some(rate), now);
            // What the rates have allowed less what was sent, and its maximum. Their difference is
            // the excess of the worst period that ends now.
            let (mut left, mut most_left) = (0_i128, 0_i128);
            for step in steps {
                match step {
                    Step::Pass(time) => {
                        now += time;
                        left += time.as_nanos().cast_signed() * i128::from(rate);
                    }
                    Step::Rate(next) => {
                        rate = next;
                        limiter.set_rate(Some(rate), now);
                    }
                    Step::Send { admitted, actual } => {
                        if limiter.admit(admitted, now) {
                            limiter.correct(admitted, actual);
                            left -= i128::from(actual) * PRECISION;
                            largest = largest.max(actual);
                        }
                    }
                }
                most_left = most_left.max(left);
                let burst = 50_000_000 * BURST.as_nanos().cast_signed();
                let bound = burst + i128::from(largest) * PRECISION;
                prop_assert!(most_left - left <= bound, "{} beyond {bound}", most_left - left);
            }
        }

        /// A sender that is always ready gets the whole rate, although its timers are late.
        #[test]
        fn the_rate_is_reached(
            rate in 10_000..200_000_000_u64,
            late_us in 0..5_000_u64,
            frame in 1..262_144_u64,
        ) {
            let start = Instant::now();
            let mut limiter = RateLimiter::with_burst(BURST);
            limiter.set_rate(Some(rate), start);
            let (mut now, mut sent) = (start, 0_u64);
            for _ in 0..100_000 {
                let delay = limiter.delay(now);
                if !delay.is_zero() {
                    now += delay + Duration::from_micros(late_us);
                }
                if now - start >= Duration::from_secs(60) {
                    break;
                }
                prop_assert!(limiter.admit(frame, now));
                sent += frame;
            }
            let allowed = u128::from(rate) * (now - start).as_micros() / 1_000_000;
            let slack = u128::from(rate) / 10 + u128::from(frame);
            prop_assert!(u128::from(sent) <= allowed + slack, "{sent} of {allowed}");
            prop_assert!(u128::from(sent) + slack >= allowed, "{sent} of {allowed}");
        }
    }

    #[test]
    fn another_rate_is_in_force_at_once_also_for_what_is_owed() {
        let start = Instant::now();
        let later = start + Duration::from_secs(1);
        let mut limiter = RateLimiter::with_burst(BURST);
        limiter.set_rate(Some(1_000), start);
        assert!(limiter.admit(10_000, start));
        assert_eq!(limiter.delay(start), Duration::from_secs(10));
        limiter.set_rate(Some(1_000_000), later);
        assert_eq!(limiter.delay(later), Duration::from_millis(9));
        limiter.set_rate(Some(0), later);
        assert_eq!(limiter.delay(later), Duration::MAX, "a rate of zero stops all");
        limiter.set_rate(None, later);
        assert!(limiter.admit(u64::MAX, later));
        assert!(limiter.admit(u64::MAX, later), "no limit");
    }

    #[test]
    fn a_debt_below_a_timer_tick_is_carried_over() {
        let now = Instant::now();
        let mut limiter = RateLimiter::default();
        assert_eq!(limiter.sleep_at(1_000_000, now), None);
        limiter.charge(600);
        assert_eq!(limiter.sleep_at(1_000_000, now), None);
        limiter.charge(600);
        assert_eq!(limiter.sleep_at(1_000_000, now), Some(Duration::from_micros(1_200)));
    }
}
