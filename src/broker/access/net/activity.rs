//! What one connection has transferred, and what it has queued now.
//!
//! Connections share nothing here, so counting causes no contention. A scrape adds them up.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use futures::task::AtomicWaker;
use ottla_core::protocol::messages::ApiKey;
use tokio::time::Instant;

/// The APIs whose waiting requests are counted separately. All others share one further count.
pub const WAITING_APIS: [ApiKey; 3] = [ApiKey::Produce, ApiKey::Fetch, ApiKey::ShareFetch];

/// The values of [`Activity::readable_at`] that are not times.
const NOT_READING: u64 = u64::MAX;
const AWAITING_BYTES: u64 = u64::MAX - 1;

/// The counters of one connection. Times are nanoseconds since it opened.
#[derive(Debug)]
pub struct Activity {
    opened_at: Instant,
    active_at: AtomicU64,
    /// When the socket became readable, until the connection's task reads it.
    readable_at: AtomicU64,
    requests: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    pub(super) waiting: [AtomicU32; WAITING_APIS.len() + 1],
    pub(super) queued_responses: AtomicU32,
}

/// An [`Activity`] at one moment.
#[derive(Debug)]
pub struct ActivitySample {
    pub age: Duration,
    /// The time since the last request or response. It is zero while a request waits.
    pub idle: Duration,
    pub requests: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// Whether bytes of a request wait for a thread.
    pub has_queued_request: bool,
    /// The waiting requests of each of [`WAITING_APIS`], and then those of all other APIs.
    pub waiting: [u32; WAITING_APIS.len() + 1],
    pub queued_responses: u32,
}

impl Default for Activity {
    /// A connection that opens now.
    fn default() -> Self {
        Self {
            opened_at: Instant::now(),
            active_at: AtomicU64::new(0),
            readable_at: AtomicU64::new(NOT_READING),
            requests: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            sent_bytes: AtomicU64::new(0),
            waiting: Default::default(),
            queued_responses: AtomicU32::new(0),
        }
    }
}

impl Activity {
    pub fn sample(&self, now: Instant) -> ActivitySample {
        let age = now.saturating_duration_since(self.opened_at);
        let waiting = self.waiting.each_ref().map(|count| count.load(Relaxed));
        let idle = age.saturating_sub(Duration::from_nanos(self.active_at.load(Relaxed)));
        ActivitySample {
            age,
            idle: if waiting.iter().any(|count| *count > 0) { Duration::ZERO } else { idle },
            requests: self.requests.load(Relaxed),
            received_bytes: self.received_bytes.load(Relaxed),
            sent_bytes: self.sent_bytes.load(Relaxed),
            has_queued_request: self.readable_at.load(Relaxed) < AWAITING_BYTES,
            waiting,
            queued_responses: self.queued_responses.load(Relaxed),
        }
    }

    pub(super) fn count_request(&self, bytes: u64, now: Instant) {
        self.requests.fetch_add(1, Relaxed);
        self.received_bytes.fetch_add(bytes, Relaxed);
        self.active_at.store(self.nanos_at(now), Relaxed);
    }

    pub(super) fn count_response(&self, bytes: u64, now: Instant) {
        self.sent_bytes.fetch_add(bytes, Relaxed);
        self.active_at.store(self.nanos_at(now), Relaxed);
    }

    fn nanos_at(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.opened_at).as_nanos() as u64
    }
}

/// Finds out when a request arrived, as opposed to when it was read.
///
/// The task that reads a request also handles it, so Kafka's request queue corresponds to the
/// runtime's queue of tasks. Reads are therefore polled with a waker that records when it is called.
pub(super) struct Arrivals {
    wakeup: Arc<Wakeup>,
    waker: Waker,
    arrived_at: Option<Instant>,
}

struct Wakeup {
    activity: Arc<Activity>,
    task: AtomicWaker,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let now = self.activity.nanos_at(Instant::now());
        // Only the first wake-up counts, and none while the connection is not reading.
        let _ = self.activity.readable_at.compare_exchange(AWAITING_BYTES, now, Relaxed, Relaxed);
        self.task.wake();
    }
}

impl Arrivals {
    pub(super) fn new(activity: Arc<Activity>) -> Self {
        let wakeup = Arc::new(Wakeup { activity, task: AtomicWaker::new() });
        Self { waker: Waker::from(Arc::clone(&wakeup)), wakeup, arrived_at: None }
    }

    /// Runs a read of the connection. It is cancel safe if `read` is.
    pub(super) async fn watch<F: Future>(&mut self, read: F) -> F::Output {
        let mut read = std::pin::pin!(read);
        std::future::poll_fn(|cx| -> Poll<F::Output> {
            let Wakeup { activity, task } = &*self.wakeup;
            task.register(cx.waker());
            let readable_at = activity.readable_at.swap(AWAITING_BYTES, Relaxed);
            let polled = read.as_mut().poll(&mut Context::from_waker(&self.waker));
            if polled.is_pending() {
                self.arrived_at = None;
            } else if readable_at < AWAITING_BYTES {
                self.arrived_at = Some(activity.opened_at + Duration::from_nanos(readable_at));
            }
            polled
        })
        .await
    }

    /// Stops measuring until the next read. Returns when the socket became readable for the last
    /// read, if that had to wait.
    pub(super) fn pause(&mut self) -> Option<Instant> {
        self.wakeup.activity.readable_at.store(NOT_READING, Relaxed);
        self.arrived_at.take()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::{sync::mpsc, time::advance};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_is_queued_from_its_wakeup_unless_the_connection_is_muted() {
        let activity = Arc::new(Activity::default());
        let mut arrivals = Arrivals::new(Arc::clone(&activity));
        let (client, mut socket) = mpsc::unbounded_channel();
        let is_queued = || activity.sample(Instant::now()).has_queued_request;
        for is_muted in [false, true] {
            assert_eq!(arrivals.watch(socket.recv()).now_or_never(), None);
            if is_muted {
                arrivals.pause();
            }
            advance(Duration::from_secs(1)).await;
            assert!(!is_queued());
            let sent_at = Instant::now();
            client.send(7).unwrap();
            advance(Duration::from_secs(2)).await;
            assert_eq!(is_queued(), !is_muted);
            assert_eq!(arrivals.watch(socket.recv()).await, Some(7));
            assert_eq!(arrivals.pause(), (!is_muted).then_some(sent_at));
            assert!(!is_queued());
        }
    }
}
