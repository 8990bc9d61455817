//! Limits on downloads. Both follow settings that can change while the node runs.

use std::time::Duration;

use ottla_core::base::RateLimiter;
use tokio::{
    sync::{Mutex, Semaphore, SemaphorePermit},
    time::{Instant, sleep},
};

/// How long a throttled download may take to notice a new limit.
const RECHECK: Duration = Duration::from_secs(1);

/// Admits a number of downloads at a time, in order.
#[derive(Debug)]
pub(super) struct DownloadSlots {
    semaphore: Semaphore,
    size: parking_lot::Mutex<usize>,
}

impl DownloadSlots {
    pub(super) fn new() -> Self {
        Self { semaphore: Semaphore::new(0), size: parking_lot::Mutex::new(0) }
    }

    pub(super) async fn acquire(&self, limit: usize) -> SemaphorePermit<'_> {
        let limit = limit.clamp(1, Semaphore::MAX_PERMITS);
        {
            let mut size = self.size.lock();
            if *size < limit {
                self.semaphore.add_permits(limit - *size);
                *size = limit;
            }
        }
        loop {
            let permit = self.semaphore.acquire().await.expect("it is never closed");
            let mut size = self.size.lock();
            if *size <= limit {
                return permit;
            }
            *size -= 1;
            permit.forget();
        }
    }
}

/// Lets a download start once the earlier ones are paid for. Unused time is not saved up.
#[derive(Debug, Default)]
pub(super) struct DownloadRate {
    /// Downloads queue for the lock.
    limiter: Mutex<RateLimiter>,
}

impl DownloadRate {
    /// Returns whether the download had to wait.
    pub(super) async fn acquire(&self, bytes: u64, bytes_per_second: impl Fn() -> i64) -> bool {
        if bytes_per_second() == i64::MAX {
            return false;
        }
        let rate = || u64::try_from(bytes_per_second()).unwrap_or(0);
        let mut limiter = self.limiter.lock().await;
        let mut has_waited = false;
        while let Some(delay) = limiter.sleep_at(rate(), Instant::now()) {
            has_waited = true;
            sleep(delay.min(RECHECK)).await;
        }
        limiter.charge(bytes);
        has_waited
    }
}
