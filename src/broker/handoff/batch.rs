//! Defers wake-ups until the end of a batch of work, so that the woken side finds all of it.
//!
//! A batch may span disk I/O that hangs. It therefore holds only its own wake-ups: the work itself
//! must be queued immediately, and every other thread that queues work must wake the target too.

use std::{cell::RefCell, future::poll_fn, pin::Pin, sync::Arc};

use tokio::sync::Notify;

use super::poll_woken;

/// Something that processes queued work once it is woken. Waking it needlessly does no harm.
pub trait Wakeup: Send + Sync + 'static {
    fn wake(self: Arc<Self>);
}

impl Wakeup for Notify {
    fn wake(self: Arc<Self>) {
        self.notify_one();
    }
}

type Targets = Vec<Arc<dyn Wakeup>>;

thread_local! {
    /// The targets of the innermost batch on this thread, each once.
    static TARGETS: RefCell<Option<Targets>> = const { RefCell::new(None) };
}

/// Wakes `target` at the end of this thread's batch, or immediately if there is none.
pub fn wake_after_batch(target: &Arc<impl Wakeup>) {
    let is_deferred = TARGETS.with_borrow_mut(|targets| {
        let Some(targets) = targets else { return false };
        let is_target = |known| std::ptr::addr_eq(Arc::as_ptr(known), Arc::as_ptr(target));
        if !targets.iter().any(is_target) {
            targets.push(Arc::clone(target) as _);
        }
        true
    });
    if !is_deferred {
        Arc::clone(target).wake();
    }
}

/// Collects this thread's wake-ups until it is dropped. It must not be held over an `await`.
pub struct Batch {
    outer: Option<Targets>,
    /// Keeps it on its thread.
    _thread: std::marker::PhantomData<*const ()>,
}

impl Batch {
    pub fn start() -> Self {
        Self { outer: TARGETS.replace(Some(Vec::new())), _thread: std::marker::PhantomData }
    }

    /// Ends the batch, and polls the inline futures that it wakes on this thread.
    pub fn continue_here(self) {
        poll_woken(|| drop(self));
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        TARGETS.replace(self.outer.take()).into_iter().flatten().for_each(Wakeup::wake);
    }
}

/// Makes each poll of `future` a batch, so its wake-ups never wait for anything that it awaits.
pub fn batched<F: Future + Unpin>(mut future: F) -> impl Future<Output = F::Output> {
    poll_fn(move |cx| {
        let _batch = Batch::start();
        Pin::new(&mut future).poll(cx)
    })
}
