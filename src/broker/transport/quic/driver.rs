//! A connection's own task: its timers, its bulk data, and the wait for a full send buffer.
//!
//! It runs on the runtime that dialed or accepted the connection. The lane of an accepted connection
//! is unknown until its first frame, so its driver starts on the control runtime and may move.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use ottla_core::base::Workload;
use quinn_proto::{ConnectionError, EndpointEvent};
use tokio::time::{Instant, sleep_until};

use super::{
    now,
    state::{Blocked, Core, State, TRANSMIT_BYTES},
};

/// The most transmits in one poll, after which other tasks run. tokio responds to each yield by waking
/// another worker, which steals the task and starts with a cold cache.
const TURN_TRANSMITS: usize = 4;
/// The timer of a connection that has no timeout.
const NO_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Starts the driver on the current runtime.
pub(super) fn spawn(core: Arc<Core>) {
    let mut driver = Driver { workload: core.workload(), core };
    tokio::spawn(async move {
        if poll_fn(|cx| driver.poll(cx)).await == End::Drained {
            return;
        }
        let data = driver.core.router.runtimes.handle(Workload::Data).cloned();
        // A timer belongs to the runtime that created it.
        (driver.workload, driver.core.state.lock().timer) = (Workload::Data, None);
        let data = data.expect("only a node with two runtimes has a control runtime");
        data.spawn(poll_fn(move |cx| driver.poll(cx)));
    });
}

/// Dropping it ends the connection.
struct Driver {
    core: Arc<Core>,
    /// Its current runtime.
    workload: Workload,
}

#[derive(PartialEq, Eq)]
enum End {
    /// The connection has finished closing.
    Drained,
    /// It continues on the data runtime.
    Moves,
}

impl Driver {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        let core = &*self.core;
        core.driver.register(cx.waker());
        if core.workload() != self.workload {
            return Poll::Ready(End::Moves);
        }
        for _ in 0..TURN_TRANSMITS {
            let mut state = core.state.lock();
            // Packets come first, because they may have arrived before a timeout.
            core.receive(&mut state, self.workload);
            state.proto.handle_timeout(now());
            self.poll_unblock(&mut state, cx);
            let was_blocked = state.blocked.is_some();
            let has_more = core.transmit(&mut state, TRANSMIT_BYTES);
            if state.is_released {
                return Poll::Ready(End::Drained);
            }
            let is_newly_blocked = !was_blocked && state.blocked.is_some();
            let is_due = poll_timer(&mut state, cx).is_ready();
            if !(has_more || is_newly_blocked || is_due) {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Sends the blocked packets, or has the task woken once their send buffer has space.
    fn poll_unblock(&self, state: &mut State, cx: &mut Context<'_>) {
        while let Some(Blocked { transmit, contents, full }) = &mut state.blocked
            && Pin::new(&mut *full).poll(cx).is_ready()
        {
            match self.core.router.socket.send(transmit, contents) {
                Ok(()) => state.blocked = None,
                Err(again) => *full = again,
            }
        }
    }
}

/// Sets the timer to the connection's next timeout, unless it expires earlier anyway.
fn poll_timer(state: &mut State, cx: &mut Context<'_>) -> Poll<()> {
    let due = state.proto.poll_timeout().map_or_else(|| Instant::now() + NO_TIMEOUT, Instant::from);
    let timer = state.timer.get_or_insert_with(|| Box::pin(sleep_until(due)));
    if timer.is_elapsed() || due < timer.deadline() {
        timer.as_mut().reset(due);
    }
    timer.as_mut().poll(cx)
}

impl Drop for Driver {
    fn drop(&mut self) {
        let state = &mut *self.core.state.lock();
        (state.timer, state.blocked) = (None, None);
        // Both do nothing unless the runtime shuts down before the connection has drained.
        self.core.fail(state, ConnectionError::LocallyClosed);
        self.core.report(state, EndpointEvent::drained());
    }
}
