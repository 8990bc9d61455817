//! The budget for responses that are built but not yet sent.
//!
//! The size of a response is known only once it exists, so charging never fails. Three rules bound
//! the memory instead:
//!
//! 1. A connection with [`BACKLOG_BYTES`] unsent is not read. Only such connections are charged.
//! 2. A listing waits while the clients that are reading hold half of the budget. Those that have
//!    stopped do not count, so they delay nobody.
//! 3. Beyond the budget, the connection that has taken no bytes for the longest time is closed.
//!
//! Invariant: the charged connections, without the largest, hold at most the budget. A response of
//! any size can therefore be sent.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    task::{Context, Poll},
    time::Duration,
};

use futures::task::AtomicWaker;
use metrics::Gauge;
use parking_lot::Mutex;
use tokio::{
    sync::Mutex as AsyncMutex,
    task::yield_now,
    time::{Instant, sleep},
};

const BACKLOG_BYTES: usize = 32 << 10;
/// A client that has taken no bytes for this long has stopped reading.
const STALL: Duration = Duration::from_millis(250);
/// The concurrent listings of one API. A coordinator or a thread pool builds some of them, and they
/// are charged only when their connection has received them.
const LISTINGS_MAX: usize = 16;
/// A listing that takes longer waits for something else, and no longer counts.
const LISTING_TIME_MAX: Duration = Duration::from_secs(1);
/// How often the first waiting listing checks for capacity.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// After this many checks it starts regardless, so that slow readers cannot block the others.
const CHECKS_MAX: u32 = 20;

/// The unsent responses of all connections of a node.
pub(super) struct ResponseBudget {
    limit_bytes: usize,
    ledger: Mutex<Ledger>,
    /// Held by the listing that has waited longest.
    first_waiter: AsyncMutex<()>,
    gauge: Gauge,
}

#[derive(Default)]
struct Ledger {
    used_bytes: usize,
    /// By connection ID.
    holders: BTreeMap<u64, Holder>,
    /// When the unfinished listings started, by API key and connection ID.
    listings: BTreeMap<(i16, u64), Instant>,
}

struct Holder {
    bytes: usize,
    status: Arc<Status>,
}

/// The part of a [`Backlog`] that other connections use.
struct Status {
    progressed_at: Mutex<Instant>,
    is_evicted: AtomicBool,
    task: AtomicWaker,
}

impl Ledger {
    fn remove(&mut self, connection: u64) -> Option<Holder> {
        let holder = self.holders.remove(&connection)?;
        self.used_bytes -= holder.bytes;
        Some(holder)
    }

    fn evict_down_to(&mut self, limit_bytes: usize) {
        while self.used_bytes > limit_bytes {
            let largest = self.holders.values().map(|holder| holder.bytes).max().unwrap_or(0);
            if self.used_bytes - largest <= limit_bytes {
                return;
            }
            let stalest =
                self.holders.iter().min_by_key(|(_, holder)| *holder.status.progressed_at.lock());
            let stalest = stalest.map(|(connection, _)| *connection);
            let Some(holder) = stalest.and_then(|connection| self.remove(connection)) else {
                return;
            };
            holder.status.is_evicted.store(true, SeqCst);
            holder.status.task.wake();
        }
    }

    fn has_capacity(&self, api_key: i16, limit_bytes: usize, now: Instant) -> bool {
        let listings = self.listings.range((api_key, 0)..=(api_key, u64::MAX));
        let recent = listings.filter(|(_, started_at)| now < **started_at + LISTING_TIME_MAX);
        let reading = self.holders.values().filter(|holder| {
            let progressed_at = *holder.status.progressed_at.lock();
            now < progressed_at + STALL
        });
        recent.count() < LISTINGS_MAX
            && (self.used_bytes < limit_bytes
                || reading.map(|holder| holder.bytes).sum::<usize>() < limit_bytes)
    }
}

impl ResponseBudget {
    pub(super) fn new(limit_bytes: usize, gauge: Gauge) -> Self {
        Self { limit_bytes, ledger: Mutex::default(), first_waiter: AsyncMutex::new(()), gauge }
    }

    pub(super) fn connection(&self, connection: u64) -> Backlog<'_> {
        let status = Arc::new(Status {
            progressed_at: Mutex::new(Instant::now()),
            is_evicted: AtomicBool::new(false),
            task: AtomicWaker::new(),
        });
        Backlog {
            budget: self,
            connection,
            bytes: AtomicUsize::new(0),
            has_listing: AtomicBool::new(false),
            status,
        }
    }

    fn has_capacity(&self, api_key: i16) -> bool {
        self.ledger.lock().has_capacity(api_key, self.limit_bytes / 2, Instant::now())
    }
}

/// The unsent responses of one connection. Only the connection's task uses it.
pub(super) struct Backlog<'a> {
    budget: &'a ResponseBudget,
    connection: u64,
    bytes: AtomicUsize,
    has_listing: AtomicBool,
    status: Arc<Status>,
}

impl Backlog<'_> {
    /// Whether the client must take responses before its next request is read.
    pub(super) fn is_full(&self) -> bool {
        self.bytes.load(Relaxed) >= BACKLOG_BYTES
    }

    /// Whether a listing has started and has no response yet.
    pub(super) fn has_listing(&self) -> bool {
        self.has_listing.load(Relaxed)
    }

    /// Waits until a listing may start. The connection must have no other.
    pub(super) async fn start_listing(&self, api_key: i16) -> Listing<'_> {
        let budget = self.budget;
        if !budget.has_capacity(api_key) {
            let _first = budget.first_waiter.lock().await;
            // Otherwise the waiters would follow each other without a poll of the sockets.
            yield_now().await;
            for _ in 0..CHECKS_MAX {
                if budget.has_capacity(api_key) {
                    break;
                }
                sleep(CHECK_INTERVAL).await;
            }
        }
        budget.ledger.lock().listings.insert((api_key, self.connection), Instant::now());
        let had_listing = self.has_listing.swap(true, Relaxed);
        assert!(!had_listing, "a connection has one listing at a time");
        Listing { backlog: self, api_key }
    }

    /// Counts a response until the result is dropped.
    pub(super) fn charge(&self, bytes: usize) -> Charge<'_> {
        self.set_bytes(self.bytes.load(Relaxed) + bytes);
        Charge { backlog: self, bytes }
    }

    /// The client has taken bytes.
    pub(super) fn record_progress(&self) {
        if self.is_full() {
            *self.status.progressed_at.lock() = Instant::now();
        }
    }

    /// Ready if the connection must close. Call it after anything that may have charged a response.
    pub(super) fn poll_evicted(&self, cx: &Context<'_>) -> Poll<()> {
        if self.is_full() {
            self.status.task.register(cx.waker());
        }
        if self.status.is_evicted.load(SeqCst) { Poll::Ready(()) } else { Poll::Pending }
    }

    fn set_bytes(&self, bytes: usize) {
        let was_full = self.is_full();
        self.bytes.store(bytes, Relaxed);
        if !was_full && !self.is_full() {
            return;
        }
        if !was_full {
            self.record_progress();
        }
        let mut ledger = self.budget.ledger.lock();
        ledger.remove(self.connection);
        if self.is_full() && !self.status.is_evicted.load(SeqCst) {
            let status = Arc::clone(&self.status);
            ledger.holders.insert(self.connection, Holder { bytes, status });
            ledger.used_bytes += bytes;
            ledger.evict_down_to(self.budget.limit_bytes);
        }
        self.budget.gauge.set(ledger.used_bytes as f64);
    }
}

/// A response that has not been sent completely.
pub(super) struct Charge<'a> {
    backlog: &'a Backlog<'a>,
    bytes: usize,
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.backlog.set_bytes(self.backlog.bytes.load(Relaxed) - self.bytes);
    }
}

/// A listing that has no response yet.
pub(super) struct Listing<'a> {
    backlog: &'a Backlog<'a>,
    api_key: i16,
}

impl Drop for Listing<'_> {
    fn drop(&mut self) {
        let Backlog { budget, connection, has_listing, .. } = self.backlog;
        budget.ledger.lock().listings.remove(&(self.api_key, *connection));
        has_listing.store(false, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use futures::FutureExt as _;
    use tokio::time::advance;

    use super::*;

    const MIB: usize = 1 << 20;

    fn is_evicted(backlog: &Backlog<'_>) -> bool {
        backlog.poll_evicted(&Context::from_waker(Waker::noop())).is_ready()
    }

    #[tokio::test(start_paused = true)]
    async fn the_connection_that_has_stalled_longest_is_evicted_and_any_one_response_fits() {
        let budget = ResponseBudget::new(2 * MIB, Gauge::noop());
        let backlogs = [0, 1, 2, 3].map(|id| budget.connection(id));
        let mut charges = Vec::new();
        for (backlog, bytes) in backlogs.iter().zip([100 * MIB, MIB, MIB]) {
            charges.push(backlog.charge(bytes));
            advance(STALL).await;
        }
        assert!(!backlogs.iter().any(is_evicted));
        backlogs[0].record_progress();
        charges.push(backlogs[3].charge(MIB));
        assert_eq!(backlogs.each_ref().map(is_evicted), [false, true, false, false]);
        drop(charges);
        assert_eq!(budget.ledger.lock().used_bytes, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_listing_waits_briefly_for_readers_and_not_for_clients_that_have_stopped() {
        let budget = ResponseBudget::new(2 * MIB, Gauge::noop());
        let (holder, other) = (budget.connection(0), budget.connection(1));
        let (_charge, began) = (holder.charge(MIB), Instant::now());
        drop(other.start_listing(3).await);
        assert!((CHECK_INTERVAL * CHECKS_MAX..STALL).contains(&began.elapsed()));
        advance(STALL).await;
        assert!(other.start_listing(3).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn few_listings_of_one_api_run_concurrently_unless_they_hang() {
        let budget = ResponseBudget::new(MIB, Gauge::noop());
        let backlogs: Vec<_> = (0..=LISTINGS_MAX as u64).map(|id| budget.connection(id)).collect();
        let mut listings = Vec::new();
        for backlog in &backlogs[1..] {
            listings.push(backlog.start_listing(15).await);
        }
        assert!(backlogs[0].start_listing(15).now_or_never().is_none());
        assert!(backlogs[0].start_listing(3).now_or_never().is_some());
        advance(LISTING_TIME_MAX).await;
        assert!(backlogs[0].start_listing(15).now_or_never().is_some());
        drop(listings);
        assert!(budget.ledger.lock().listings.is_empty());
    }
}
