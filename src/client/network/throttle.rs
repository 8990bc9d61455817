//! Client-side throttling (KIP-219).
//!
//! A broker responds immediately to a client that exceeds its quota, and then stops reading the
//! connection for `throttle_time_ms`. The client sends nothing for that time, and does not count it
//! against the timeout of a request.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout_at};

/// Bounds the delay that one response can impose.
const THROTTLE_MAX: Duration = Duration::from_secs(300);

/// The end of the latest throttle of one connection.
#[derive(Debug, Default)]
pub(crate) struct Throttle(Mutex<Option<Instant>>);

impl Throttle {
    /// Applies the `throttle_time_ms` of a response that has just arrived.
    pub(crate) fn extend(&self, throttle_time_ms: i32) {
        if let Ok(ms @ 1..) = u64::try_from(throttle_time_ms) {
            let end = Instant::now() + Duration::from_millis(ms).min(THROTTLE_MAX);
            let mut until = self.0.lock();
            *until = until.max(Some(end));
        }
    }

    fn end_after(&self, instant: Instant) -> Option<Instant> {
        self.0.lock().filter(|end| *end > instant)
    }

    pub(crate) fn is_active(&self) -> bool {
        self.end_after(Instant::now()).is_some()
    }

    /// Waits until requests may be sent.
    pub(crate) async fn wait(&self) {
        while let Some(end) = self.end_after(Instant::now()) {
            sleep_until(end).await;
        }
    }

    /// Runs `future` for at most `within`, counted from now or from the end of a throttle.
    pub(crate) async fn timeout<F: Future>(
        &self,
        within: Duration,
        future: F,
    ) -> Option<F::Output> {
        let (mut future, mut from) = (std::pin::pin!(future), Instant::now());
        loop {
            match timeout_at(from + within, &mut future).await {
                Ok(output) => return Some(output),
                Err(_) => from = self.end_after(from)?,
            }
        }
    }
}
