//! Node-wide bounds on the number, the memory and the rate of uploads, and on small requests.

use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_core::base::RateLimiter;
use parking_lot::Mutex;
use tokio::{
    sync::{self, Notify, Semaphore, SemaphorePermit},
    time,
};

use super::settings::NodeSettings;

/// Reads and writes of manifests and pages, and deletions.
const REQUESTS_MAX: usize = 32;
/// Downloads that verify uploaded records. Each has about 4 MiB.
const READ_BACKS_MAX: usize = 16;
/// Uploads of the cluster's own state, in addition to the others.
const URGENT_MAX: usize = 4;
/// How soon a waiting upload notices a change of the limits.
const RECHECK: Duration = Duration::from_secs(1);

pub(super) struct Limits {
    requests: Semaphore,
    read_backs: Semaphore,
    /// For ordinary uploads, and for urgent ones.
    lanes: [Lane; 2],
    rate_limiter: Mutex<RateLimiter>,
    /// When the next turn of the scrub of evicted records starts.
    scrub_turn_ms: Mutex<u64>,
}

#[derive(Default)]
struct Lane {
    /// Held by the upload that is next, so that they start in order.
    turn: sync::Mutex<()>,
    /// The number and the bytes of the uploads in flight.
    used: Mutex<(usize, u64)>,
    released: Notify,
}

/// The right to one upload.
pub(super) struct Slot<'a> {
    limits: &'a Limits,
    lane: &'a Lane,
    bytes: u64,
    /// What the rate limit has counted for it.
    charged: u64,
    is_used: bool,
}

impl Limits {
    pub(super) fn new() -> Self {
        let requests = Semaphore::new(REQUESTS_MAX);
        let rate_limiter = Mutex::default();
        Self {
            requests,
            read_backs: Semaphore::new(READ_BACKS_MAX),
            lanes: Default::default(),
            rate_limiter,
            scrub_turn_ms: Mutex::new(0),
        }
    }

    /// Reserves the scrub's rate for so many requests. Returns when they may start.
    pub(super) fn reserve_scrub(&self, requests: u64, per_second: u64, now_ms: u64) -> u64 {
        let mut next_ms = self.scrub_turn_ms.lock();
        let start_ms = now_ms.max(*next_ms);
        *next_ms = start_ms + (requests * 1_000).div_ceil(per_second.max(1));
        start_ms
    }

    pub(super) async fn request(&self) -> SemaphorePermit<'_> {
        self.requests.acquire().await.expect("the semaphore is never closed")
    }

    pub(super) async fn read_back(&self) -> SemaphorePermit<'_> {
        self.read_backs.acquire().await.expect("the semaphore is never closed")
    }

    /// Waits until an upload of at most `bytes` may start. One that exceeds the memory limit runs
    /// alone. Urgent ones count against the rate limit, but do not wait for it.
    pub(super) async fn upload(
        &self,
        bytes: u64,
        is_urgent: bool,
        settings: &ArcSwap<NodeSettings>,
    ) -> Slot<'_> {
        let lane = &self.lanes[usize::from(is_urgent)];
        let _turn = lane.turn.lock().await;
        loop {
            let settings = settings.load_full();
            let (count_max, bytes_max) = match is_urgent {
                true => (URGENT_MAX, settings.upload_memory_bytes / 4),
                false => (
                    settings.remote.max_uploads.unsigned_abs() as usize,
                    settings.upload_memory_bytes,
                ),
            };
            let rate = u64::try_from(settings.remote.copy_bytes_per_second).unwrap_or(0);
            let delay = self
                .rate_limiter
                .lock()
                .sleep_at(rate, time::Instant::now())
                .filter(|_| !is_urgent);
            let fits = |(count, used): (usize, u64)| {
                count == 0 || count < count_max && used + bytes <= bytes_max
            };
            if delay.is_none() && fits(*lane.used.lock()) {
                let mut used = lane.used.lock();
                *used = (used.0 + 1, used.1 + bytes);
                // In advance, or all that wait would start before the first has read its size.
                self.rate_limiter.lock().charge(bytes);
                return Slot { limits: self, lane, bytes, charged: bytes, is_used: false };
            }
            let _ = time::timeout(delay.unwrap_or(RECHECK).min(RECHECK), lane.released.notified())
                .await;
        }
    }
}

impl Slot<'_> {
    /// Corrects what the rate limit has counted, once the size is known.
    pub(super) fn charge(&mut self, bytes: u64) {
        let charged = std::mem::replace(&mut self.charged, bytes);
        self.limits.rate_limiter.lock().correct(charged, bytes);
        self.is_used = true;
        self.lane.released.notify_one();
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        if !self.is_used {
            self.charge(0);
        }
        let mut used = self.lane.used.lock();
        *used = (used.0 - 1, used.1 - self.bytes);
        self.lane.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use ottla_core::config::{BrokerLayers, RemoteConfig};
    use tokio::time::Instant;

    use super::*;

    fn settings(change: impl FnOnce(&mut RemoteConfig)) -> ArcSwap<NodeSettings> {
        let mut settings = NodeSettings::resolve(BrokerLayers::DEFAULTS);
        settings.upload_memory_bytes = 100;
        change(&mut settings.remote);
        ArcSwap::from_pointee(settings)
    }

    #[test]
    fn the_scrubs_of_all_partitions_share_one_rate() {
        let limits = Limits::new();
        let starts_ms = [0, 0, 100, 60_000].map(|now_ms| limits.reserve_scrub(32, 10, now_ms));
        assert_eq!(starts_ms, [0, 3_200, 6_400, 60_000]);
    }

    #[tokio::test(start_paused = true)]
    async fn uploads_are_bounded_in_number_and_memory() {
        let (limits, settings) = (Limits::new(), settings(|remote| remote.max_uploads = 2));
        let start = |bytes, is_urgent| limits.upload(bytes, is_urgent, &settings).now_or_never();
        let oversized = start(500, false).unwrap();
        assert!(start(1, false).is_none() && start(1, true).is_some());
        drop(oversized);
        let first = start(60, false).unwrap();
        assert!(start(41, false).is_none());
        let _second = start(10, false).unwrap();
        assert!(start(1, false).is_none());
        drop(first);
        assert!(start(90, false).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_limit_counts_the_actual_size() {
        let (limits, settings) = (Limits::new(), settings(|it| it.copy_bytes_per_second = 10));
        let started = Instant::now();
        limits.upload(90, false, &settings).await.charge(30);
        drop(limits.upload(90, true, &settings).await);
        assert_eq!(started.elapsed(), Duration::ZERO);
        limits.upload(90, false, &settings).await.charge(30);
        assert_eq!(started.elapsed().as_secs_f64().round(), 3.0);
    }
}
