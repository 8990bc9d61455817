//! Slows down the writes that clients cause in a coordinator's log, to which no storage limit applies.
//!
//! The writes in flight share the rate that the disk allows equally. Each waits in proportion to its
//! size, so a heavy writer gains nothing from more connections or groups, and small writes pass.

use std::{sync::Arc, time::Duration};

use ottla_core::{base::LogLimit, protocol::ResponseError};

/// Shorter delays are below the resolution of timers.
const DELAY_MIN: Duration = Duration::from_millis(1);
const DELAY_REPORTED: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub struct WriteThrottle {
    /// Each write in flight holds a clone.
    in_flight: Arc<()>,
    warnings: LogLimit,
}

/// Counts a write as in flight until it is dropped.
#[must_use]
pub struct InFlight {
    _share: Arc<()>,
}

impl WriteThrottle {
    /// Waits until a write of `bytes` fits into `rate` bytes per second, and reports a long delay.
    ///
    /// A write that is alone waits at most `delay_max`. Another that would wait longer gets a retriable
    /// error.
    pub async fn admit(
        &self,
        bytes: usize,
        rate: u64,
        delay_max: Duration,
        report: impl FnOnce(&LogLimit) + Send,
    ) -> Result<InFlight, ResponseError> {
        let (write, delay) = self.enter(bytes, rate, delay_max);
        if delay >= DELAY_REPORTED {
            report(&self.warnings);
        }
        if delay > delay_max {
            return Err(ResponseError::CoordinatorNotAvailable);
        }
        if delay >= DELAY_MIN {
            tokio::time::sleep(delay).await;
        }
        Ok(write)
    }

    fn enter(&self, bytes: usize, rate: u64, delay_max: Duration) -> (InFlight, Duration) {
        let write = InFlight { _share: Arc::clone(&self.in_flight) };
        let count = u32::try_from(Arc::strong_count(&self.in_flight) - 1).unwrap_or(u32::MAX);
        let alone = Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64).min(delay_max);
        (write, alone.saturating_mul(count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_in_flight_share_the_rate_and_a_lone_one_is_never_rejected() {
        let (throttle, max) = (WriteThrottle::default(), Duration::from_secs(5));
        let (heavy, delays): (Vec<_>, Vec<_>) =
            (0..3).map(|_| throttle.enter(2_048, 1_024, max)).unzip();
        assert_eq!(delays, [2, 4, 6].map(Duration::from_secs));
        assert_eq!(throttle.enter(64, 1_024, max).1, Duration::from_millis(250));
        drop(heavy);
        assert_eq!(throttle.enter(1 << 20, 1_024, max).1, max);
    }
}
