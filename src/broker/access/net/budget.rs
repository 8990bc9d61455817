//! Bounds on the memory that connections hold together: request bytes, and buffers for records.
//!
//! A request takes its share as its bytes arrive. It takes more in advance only while at least half
//! of the budget stays free. Taking and returning memory needs no lock unless a request waits.

use std::{
    any::Any,
    ops::{Deref, DerefMut},
    sync::{
        Arc,
        atomic::{
            AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Mutex as AsyncMutex, Notify, OwnedSemaphorePermit, Semaphore},
    time::sleep,
};

/// How often a long poll checks for a [`Shortage`]. It is above the clients' default wait, so that
/// a node that is short of memory does not get more fetches.
const SHORTAGE_INTERVAL: Duration = Duration::from_secs(1);

/// The bytes of requests that may be in memory at one time, of all connections together.
///
/// One request at a time may go beyond the bound. Without that, requests that each hold a part of
/// the memory could wait for each other for ever. So the real bound is `bytes` plus the largest
/// request.
#[derive(Debug, Clone)]
pub(super) struct Budget(Arc<Account>);

#[derive(Debug)]
struct Account {
    total_bytes: usize,
    used_bytes: AtomicUsize,
    /// The requests that wait for memory. Others do not overtake them.
    waiters: AtomicUsize,
    /// Held by the request that has waited longest.
    turn: AsyncMutex<()>,
    released: Notify,
    overdraft: Arc<Semaphore>,
}

/// Counts a request as waiting until it is dropped.
struct Waiter<'a>(&'a Account);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, SeqCst);
    }
}

/// What one request has taken from a [`Budget`]. Returned when dropped.
#[derive(Debug, Default)]
pub(super) struct Reservation {
    /// Set if `bytes` is not zero.
    account: Option<Arc<Account>>,
    bytes: usize,
    overdraft: Option<OwnedSemaphorePermit>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let Some(account) = &self.account else { return };
        account.used_bytes.fetch_sub(self.bytes, SeqCst);
        if account.waiters.load(SeqCst) > 0 {
            account.released.notify_one();
        }
    }
}

/// The memory that one request has taken so far, for its handler to take more.
///
/// It is given back once the response has been built, or what was made of [`RequestMemory::share`] is
/// dropped.
#[derive(Debug)]
pub struct RequestMemory {
    budget: Budget,
    reservation: Reservation,
    bytes: usize,
}

impl RequestMemory {
    /// `reservation` covers the `bytes` of the request itself.
    pub(super) const fn new(budget: Budget, reservation: Reservation, bytes: usize) -> Self {
        Self { budget, reservation, bytes }
    }

    /// Hands over what was taken, to be held by the parts of the request that outlive its start, and
    /// no longer than they are there.
    pub fn share(&mut self) -> Arc<dyn Any + Send + Sync> {
        self.bytes = 0;
        Arc::new(std::mem::take(&mut self.reservation))
    }

    /// For a request that may hold its memory for as long as its client asks.
    pub fn shortage(&self) -> Shortage {
        Shortage(self.budget.clone())
    }

    /// Waits until there is room for `bytes` more, as for a request's decoded form.
    ///
    /// It ends without room where no other request is beyond the bound, so that requests that each
    /// hold a part cannot wait for each other for ever.
    pub async fn grow(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
        self.budget.grow(&mut self.reservation, self.bytes).await;
    }
}

/// Tells a long poll to respond early, because other requests need its memory.
#[derive(Debug, Clone)]
pub struct Shortage(Budget);

impl Shortage {
    pub async fn wait(&self) {
        sleep(SHORTAGE_INTERVAL).await;
        while self.0.0.waiters.load(SeqCst) == 0 {
            sleep(SHORTAGE_INTERVAL).await;
        }
    }
}

impl Reservation {
    pub(super) const fn is_empty(&self) -> bool {
        self.bytes == 0 && self.overdraft.is_none()
    }
}

impl Account {
    /// Takes `bytes` if no more than `limit` are used then.
    fn take(&self, bytes: usize, limit: usize) -> bool {
        let add = |used: usize| used.checked_add(bytes).filter(|used| *used <= limit);
        self.used_bytes.try_update(SeqCst, SeqCst, add).is_ok()
    }

    /// Takes `bytes` after the requests that already wait. Cancel safe.
    async fn take_in_turn(&self, bytes: usize) {
        self.waiters.fetch_add(1, SeqCst);
        let _waiter = Waiter(self);
        let _turn = self.turn.lock().await;
        while !self.take(bytes, self.total_bytes) {
            self.released.notified().await;
        }
    }
}

impl Budget {
    pub(super) fn new(bytes: usize) -> Self {
        Self(Arc::new(Account {
            total_bytes: bytes.max(1),
            used_bytes: AtomicUsize::new(0),
            waiters: AtomicUsize::new(0),
            turn: AsyncMutex::new(()),
            released: Notify::new(),
            overdraft: Arc::new(Semaphore::new(1)),
        }))
    }

    /// How many bytes are taken, without the overdraft.
    pub(super) fn used_bytes(&self) -> usize {
        self.0.used_bytes.load(Relaxed)
    }

    /// Waits until `reservation` covers `bytes`. Cancel safe.
    pub(super) async fn grow(&self, reservation: &mut Reservation, bytes: usize) {
        if self.try_grow(reservation, bytes) {
            return;
        }
        // If one request alone exceeds the bound, only the overdraft can serve it.
        tokio::select! {
            biased;
            () = self.0.take_in_turn(bytes - reservation.bytes) => self.record(reservation, bytes),
            permit = Arc::clone(&self.0.overdraft).acquire_owned() => {
                reservation.overdraft = Some(permit.expect("the semaphore is never closed"));
            }
        }
    }

    /// Makes `reservation` cover `bytes`, if that needs no wait.
    pub(super) fn try_grow(&self, reservation: &mut Reservation, bytes: usize) -> bool {
        self.try_grow_within(reservation, bytes, self.0.total_bytes)
    }

    /// Makes `reservation` cover `bytes` that have not arrived, if half of the budget stays free.
    pub(super) fn try_grow_ahead(&self, reservation: &mut Reservation, bytes: usize) -> bool {
        self.try_grow_within(reservation, bytes, self.0.total_bytes / 2)
    }

    fn try_grow_within(&self, reservation: &mut Reservation, bytes: usize, limit: usize) -> bool {
        if reservation.overdraft.is_some() || bytes <= reservation.bytes {
            return true;
        }
        let is_taken =
            self.0.waiters.load(SeqCst) == 0 && self.0.take(bytes - reservation.bytes, limit);
        if is_taken {
            self.record(reservation, bytes);
        }
        is_taken
    }

    fn record(&self, reservation: &mut Reservation, bytes: usize) {
        reservation.bytes = bytes;
        reservation.account.get_or_insert_with(|| Arc::clone(&self.0));
    }
}

/// Buffers through which records move from file to socket.
#[derive(Debug, Clone)]
pub(super) struct Pool(Arc<PoolInner>);

#[derive(Debug)]
struct PoolInner {
    spare: Mutex<Vec<Box<[u8]>>>,
    in_use: AtomicUsize,
    kept: usize,
}

/// A buffer's size: small enough to stay in a core's second-level cache between read and write.
pub(super) const BUFFER_BYTES: usize = 128 << 10;

/// A buffer of [`BUFFER_BYTES`] on loan.
#[derive(Debug)]
pub(super) struct Buffer {
    bytes: Box<[u8]>,
    pool: Pool,
}

impl Pool {
    /// Keeps up to `kept` buffers for reuse, and is scarce beyond as many in use.
    pub(super) fn new(kept: usize) -> Self {
        let spare = Mutex::new(Vec::new());
        Self(Arc::new(PoolInner { spare, in_use: AtomicUsize::new(0), kept }))
    }

    pub(super) fn take(&self) -> Buffer {
        self.0.in_use.fetch_add(1, Relaxed);
        let spare = self.0.spare.lock().pop();
        let bytes = spare.unwrap_or_else(|| vec![0; BUFFER_BYTES].into_boxed_slice());
        Buffer { bytes, pool: self.clone() }
    }

    /// Whether a connection that waits for a slow client should give its buffer back.
    pub(super) fn is_scarce(&self) -> bool {
        self.0.in_use.load(Relaxed) > self.0.kept
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let pool = &self.pool.0;
        pool.in_use.fetch_sub(1, Relaxed);
        let mut spare = pool.spare.lock();
        if spare.len() < pool.kept {
            spare.push(std::mem::take(&mut self.bytes));
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.bytes
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn two_requests_that_each_hold_a_part_do_not_wait_for_each_other_for_ever() {
        let budget = Budget::new(100);
        let (mut one, mut other) = (Reservation::default(), Reservation::default());
        budget.grow(&mut one, 50).await;
        budget.grow(&mut other, 50).await;
        budget.grow(&mut one, 80).await;
        assert!(budget.grow(&mut other, 80).now_or_never().is_none(), "only one goes beyond");
        drop(one);
        budget.grow(&mut other, 80).await;
        assert_eq!(budget.used_bytes(), 80);
        drop(other);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[tokio::test]
    async fn waiting_requests_are_served_in_order_and_may_give_up() {
        let budget = Budget::new(100);
        let [mut most, mut overdraft, mut first, mut second, mut third] = Default::default();
        budget.grow(&mut most, 90).await;
        budget.grow(&mut overdraft, 1_000).await;
        let mut first = Box::pin(budget.grow(&mut first, 1_000));
        let mut second = Box::pin(budget.grow(&mut second, 50));
        assert!(
            futures::poll!(&mut first).is_pending() && futures::poll!(&mut second).is_pending()
        );
        assert!(!budget.try_grow(&mut third, 1), "it overtakes those that wait");
        drop(first);
        assert!(futures::poll!(&mut second).is_pending());
        drop(most);
        second.await;
        assert!(budget.try_grow(&mut third, 1));
        assert_eq!(budget.used_bytes(), 51);
    }

    #[test]
    fn concurrent_requests_stay_within_the_bound_and_miss_no_release() {
        let budget = Budget::new(100);
        let runtime = || tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut overdraft = Reservation::default();
        runtime().block_on(budget.grow(&mut overdraft, 1_000));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    runtime().block_on(async {
                        for _ in 0..500 {
                            let mut reservation = Reservation::default();
                            budget.grow(&mut reservation, 60).await;
                            assert_eq!(budget.used_bytes(), 60);
                        }
                    });
                });
            }
        });
        assert_eq!(budget.used_bytes(), 0);
    }

    #[tokio::test]
    async fn shared_memory_is_given_back_with_the_last_part() {
        let budget = Budget::new(100);
        let mut reservation = Reservation::default();
        budget.grow(&mut reservation, 50).await;
        let mut memory = RequestMemory::new(budget.clone(), reservation, 50);
        let part = memory.share();
        let parts = [Arc::clone(&part), part];
        assert_eq!(budget.used_bytes(), 50);
        drop(parts);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[tokio::test]
    async fn a_request_larger_than_the_whole_budget_is_served_alone() {
        let budget = Budget::new(10);
        let mut large = Reservation::default();
        budget.grow(&mut large, 1000).await;
        assert!(budget.grow(&mut Reservation::default(), 1000).now_or_never().is_none());
    }

    #[test]
    fn buffers_are_reused_and_those_beyond_the_bound_freed() {
        let pool = Pool::new(1);
        let buffers = [pool.take(), pool.take()];
        assert!(pool.is_scarce());
        drop(buffers);
        assert!(!pool.is_scarce());
        assert_eq!(pool.0.spare.lock().len(), 1);
    }
}
