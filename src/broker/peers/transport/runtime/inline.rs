//! Decrypts and reassembles packets on the thread that read them, while they are in its cache.
//!
//! A future in [`run_inline`] belongs to an ordinary task. If an endpoint driver wakes it, directly or
//! through a connection driver, the endpoint's task polls it before the next read. Every other wake-up
//! goes to its own task.
//!
//! # Invariants
//! - Each wake-up is followed by a poll in one of the two tasks.
//! - The future is dropped with its own task, and no poll outlasts that.
//! - The endpoint is not locked during an inline poll, so the standby can read the socket.

use std::{
    cell::RefCell,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::{sync::oneshot, task::coop::unconstrained};

use super::{
    Task,
    turn::{Ended, Turns},
};

/// After this many turns without draining its socket, an endpoint only reads until it is drained.
/// Other cores then decrypt, and Raft messages do not queue behind records in the socket.
pub(super) const BUSY_TURNS_MAX: usize = 2;

thread_local! {
    /// The futures that were woken within [`collect_woken`].
    static WOKEN: RefCell<Option<Vec<Arc<Inline>>>> = const { RefCell::new(None) };
}

struct Inline {
    /// `None` once it has finished or is cancelled.
    future: Mutex<Option<Task>>,
    owner: AtomicWaker,
}

impl Wake for Inline {
    fn wake(self: Arc<Self>) {
        // Fails while the thread exits.
        let collected = WOKEN
            .try_with(|woken| woken.borrow_mut().as_mut().map(|all| all.push(Arc::clone(&self))));
        if !matches!(collected, Ok(Some(()))) {
            self.owner.wake();
        }
    }
}

impl Inline {
    fn poll_for_endpoint(self: Arc<Self>) {
        let Some(mut slot) = self.future.try_lock() else { return self.owner.wake() };
        let Some(future) = slot.as_mut() else { return };
        let waker = Waker::from(Arc::clone(&self));
        // tokio's budget would stop after 128 packets per turn. The size of a read is the limit here.
        if Pin::new(&mut unconstrained(future)).poll(&mut Context::from_waker(&waker)).is_ready() {
            *slot = None;
            drop(slot);
            self.owner.wake();
        }
    }
}

/// Cancels the future when it is dropped.
struct Owner(Arc<Inline>);

impl Owner {
    fn poll(&self, task: &Waker) -> Poll<()> {
        self.0.owner.register(task);
        let waker = Waker::from(Arc::clone(&self.0));
        let mut slot = self.0.future.lock();
        let Some(future) = slot.as_mut() else { return Poll::Ready(()) };
        future.as_mut().poll(&mut Context::from_waker(&waker)).map(|()| *slot = None)
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        *self.0.future.lock() = None;
    }
}

/// Runs `future`, which consumes received packets. It must be on the endpoint's runtime, must not
/// block, and must not use task-local values.
pub(crate) async fn run_inline<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> T {
    let (sender, mut output) = oneshot::channel();
    let future: Task = Box::pin(async move {
        // The receiver outlives this future.
        let _ = sender.send(future.await);
    });
    let owner =
        Owner(Arc::new(Inline { future: Mutex::new(Some(future)), owner: AtomicWaker::new() }));
    poll_fn(|cx| owner.poll(cx.waker())).await;
    output.try_recv().expect("a finished future has sent its output")
}

/// Runs an endpoint driver, and after each of its polls the futures that received packets.
pub(super) fn drive_endpoint(mut driver: Task) -> impl Future<Output = ()> + Send {
    let (turns, mut busy_turns) = (Turns::default(), 0_usize);
    poll_fn(move |cx| {
        let ended = turns.run(cx.waker(), |cx| {
            if busy_turns >= BUSY_TURNS_MAX {
                return driver.as_mut().poll(cx);
            }
            let (polled, connections) = collect_woken(|| driver.as_mut().poll(cx));
            for connection in connections {
                let ((), readers) = collect_woken(|| connection.poll_for_endpoint());
                readers.into_iter().for_each(Inline::poll_for_endpoint);
            }
            polled
        });
        busy_turns = if ended == Ended::Yielded { busy_turns.saturating_add(1) } else { 0 };
        ended.into_poll()
    })
}

fn collect_woken<T>(work: impl FnOnce() -> T) -> (T, Vec<Arc<Inline>>) {
    WOKEN.set(Some(Vec::new()));
    let output = work();
    (output, WOKEN.take().unwrap_or_default())
}
