//! Polls a driver again as soon as it wakes itself.
//!
//! quinn's drivers yield after 20 sent datagrams or 50 µs of reading. tokio responds to each yield by
//! waking another worker, which steals the driver and starts with a cold cache.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

use futures::task::AtomicWaker;

/// The most polls in one turn, after which other tasks run.
pub(super) const POLLS_MAX: usize = 8;

const IDLE: u8 = 0;
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

/// Groups the polls of one driver into turns.
#[derive(Default)]
pub(super) struct Turns(Arc<Signal>);

#[derive(Default)]
struct Signal {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        if self.state.swap(WOKEN, SeqCst) == IDLE {
            self.task.wake();
        }
    }
}

/// Why a turn ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ended {
    Finished,
    /// The driver waits for an event.
    Idle,
    /// The driver has more work, and its task has been woken.
    Yielded,
}

impl Ended {
    pub(super) fn into_poll(self) -> Poll<()> {
        if self == Self::Finished { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Turns {
    /// Calls `poll` for as long as it is woken meanwhile, up to [`POLLS_MAX`] times.
    pub(super) fn run(
        &self,
        task: &Waker,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<()>,
    ) -> Ended {
        self.0.task.register(task);
        let waker = Waker::from(Arc::clone(&self.0));
        for _ in 0..POLLS_MAX {
            // A swap, so that the poll sees what preceded the latest wake-up.
            self.0.state.swap(POLLING, SeqCst);
            if poll(&mut Context::from_waker(&waker)).is_ready() {
                return Ended::Finished;
            }
            if self.0.state.compare_exchange(POLLING, IDLE, SeqCst, SeqCst).is_ok() {
                return Ended::Idle;
            }
        }
        task.wake_by_ref();
        Ended::Yielded
    }
}
