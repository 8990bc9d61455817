//! Limits the memory and the bandwidth of fetches, and the rate of retries.

use std::{sync::Arc, time::Duration};

use ottla_client::ClientError;
use ottla_core::base::{Backoff, RateLimiter};
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep},
};

const MEMORY_BYTES: usize = 128 << 20;
/// A throttled fetch requests this much time's worth of bytes, and as much unused time is credited.
const THROTTLE_STEP: Duration = Duration::from_millis(100);

/// Bounds the fetch responses of a node, from the request until their batches are committed.
#[derive(Debug)]
pub(super) struct Memory(Arc<Semaphore>);

/// Counts a response against [`Memory`] until its last clone is dropped.
#[derive(Debug, Clone)]
pub(super) struct Reservation {
    _permit: Arc<OwnedSemaphorePermit>,
}

impl Memory {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(MEMORY_BYTES)))
    }

    /// Every holder has a deadline, so this wait ends.
    pub(super) async fn reserve(&self, bytes: usize) -> OwnedSemaphorePermit {
        let permit = Arc::clone(&self.0).acquire_many_owned(bytes.min(MEMORY_BYTES) as u32);
        permit.await.expect("the semaphore is never closed")
    }

    /// Adjusts a permit to the size of the response, whose first batch may exceed the limit.
    pub(super) async fn settle(
        &self,
        mut permit: OwnedSemaphorePermit,
        bytes: usize,
    ) -> Reservation {
        let permit = match permit.split(bytes) {
            Some(part) => part,
            None => {
                drop(permit);
                self.reserve(bytes).await
            }
        };
        Reservation { _permit: Arc::new(permit) }
    }
}

/// This node's share of a link's rate. A response is charged after it arrives.
#[derive(Debug)]
pub(super) struct Throttle(Mutex<RateLimiter>);

impl Throttle {
    pub(super) fn new() -> Self {
        Self(Mutex::new(RateLimiter::with_burst(THROTTLE_STEP)))
    }

    pub(super) fn set_rate(&self, bytes_per_second: Option<f64>) {
        let rate = bytes_per_second.map(|rate| rate.max(1.0) as u64);
        self.0.lock().set_rate(rate, Instant::now());
    }

    /// Waits until a fetch may start, and returns the most bytes that it should request.
    pub(super) async fn wait(&self) -> usize {
        loop {
            let delay = {
                let mut limiter = self.0.lock();
                let Some(rate) = limiter.rate() else { return usize::MAX };
                let delay = limiter.delay(Instant::now());
                if delay.is_zero() {
                    return (rate as f64 * THROTTLE_STEP.as_secs_f64()).ceil() as usize;
                }
                delay
            };
            // Short sleeps, because the rate may change.
            sleep(delay.min(THROTTLE_STEP)).await;
        }
    }

    pub(super) fn charge(&self, bytes: usize) {
        self.0.lock().charge(bytes as u64);
    }
}

/// The delay after `failures` consecutive failures to use the source, of which `error` is the last.
pub(super) fn backoff(failures: u32, error: Option<&ClientError>) -> Duration {
    // Repeated logins with wrong credentials can lock the account.
    let is_login = error.is_some_and(|error| error.authentication().is_some());
    let (first_ms, max_ms) = if is_login { (2_000, 60_000) } else { (50, 2_000) };
    Backoff::from_millis(first_ms, max_ms).pause(failures.saturating_sub(1))
}
