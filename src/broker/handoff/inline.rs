//! Futures that the thread which wakes them may poll, while their data is in its cache.
//!
//! A future in [`run_inline`] belongs to an ordinary task. If it is woken within [`poll_woken`], that
//! call polls it. Every other wake-up goes to its own task.
//!
//! # Invariants
//! - Each wake-up is followed by a poll, in the task or on the waking thread.
//! - An inline poll starts no other, and a loop that waits with [`next_round`] runs once in it. So a
//!   thread does a bounded amount of work for others.
//! - The future is dropped with its own task, and no poll outlasts that.

use std::{
    cell::RefCell,
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    task::yield_now,
};

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

thread_local! {
    /// The futures that were woken within [`poll_woken`].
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
    fn poll_here(self: Arc<Self>) {
        let Some(mut slot) = self.future.try_lock() else { return self.owner.wake() };
        let Some(future) = slot.as_mut() else { return };
        let waker = Waker::from(Arc::clone(&self));
        if future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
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

/// Runs `future`, which must not block or use task-local values. Any thread within the context of the
/// data runtime may poll it.
pub async fn run_inline<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> T {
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

/// Waits for `signal` between two rounds of an inline future's loop. If it was signalled during the
/// last round, the future's own task continues, or other threads could keep this one here forever.
pub async fn next_round(signal: &Notify) {
    let mut signalled = pin!(signal.notified());
    if signalled.as_mut().enable() { yield_now().await } else { signalled.await }
}

/// Calls `wake`, and then polls the inline futures that it has woken. They wait for it, so it must
/// not block. The caller must hold no lock that they take.
pub fn poll_woken(wake: impl FnOnce()) {
    let outer = WOKEN.replace(Some(Vec::new()));
    wake();
    WOKEN.replace(outer).into_iter().flatten().for_each(Inline::poll_here);
}
