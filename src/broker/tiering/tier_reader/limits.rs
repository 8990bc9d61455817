//! Limits on downloads. Both follow settings that can change while the node runs.

use std::time::Duration;

use tokio::{
    sync::{Mutex, Semaphore, SemaphorePermit},
    time::{Instant, sleep},
};

/// How long a throttled download may take to notice a new limit.
const RECHECK_SECONDS: f64 = 1.0;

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
pub(super) struct RateLimiter {
    /// The unpaid bytes at an instant. Downloads queue for the lock.
    debt: Mutex<Option<(f64, Instant)>>,
}

impl RateLimiter {
    /// Returns whether the download had to wait.
    pub(super) async fn acquire(&self, bytes: u64, bytes_per_second: impl Fn() -> i64) -> bool {
        if bytes_per_second() == i64::MAX {
            return false;
        }
        let (mut debt, mut has_waited) = (self.debt.lock().await, false);
        loop {
            let (now, rate) = (Instant::now(), bytes_per_second().max(1) as f64);
            let unpaid = debt.map_or(0.0, |(bytes, at)| bytes - (now - at).as_secs_f64() * rate);
            // A timer cannot wait for less than a millisecond, so that much debt is carried over.
            if unpaid <= rate / 1_000.0 {
                *debt = Some((unpaid.max(0.0) + bytes as f64, now));
                return has_waited;
            }
            (*debt, has_waited) = (Some((unpaid, now)), true);
            sleep(Duration::from_secs_f64((unpaid / rate).min(RECHECK_SECONDS))).await;
        }
    }
}
