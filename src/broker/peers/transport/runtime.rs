//! Where quinn's tasks run: tokio, with a meter of the processor time that they take.
//!
//! A connection's driver runs on the runtime that dialed or accepted the connection, until a
//! [`Migration`] moves it to the data runtime. `standby` covers the endpoint driver.
//!
//! The tasks encrypt, decrypt, send and receive. What is done with what they carry is done elsewhere.
//! Reading a thread's clock takes a third of a microsecond, so only every eighth turn of a task is
//! measured, and counted eight times. The figure goes nowhere but to whoever shows it.

use std::{
    fmt,
    future::{Future, poll_fn},
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use parking_lot::Mutex;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use rustix::time::{ClockId, clock_gettime};
use tokio::{
    runtime::{self, Handle},
    time::{Instant, Sleep, sleep_until},
};

use super::standby::StandbySocket;
use crate::base::{Runtimes, Workload};

/// One of so many turns is measured.
const MEASURED: u32 = 8;

/// The processor time that quinn's tasks took, as far as it is known.
#[derive(Debug, Clone, Default)]
pub(super) struct Meter(Arc<AtomicU64>);

impl Meter {
    pub(super) fn seconds(&self) -> f64 {
        self.0.load(Relaxed) as f64 / 1e9
    }
}

/// Tokio, whose tasks are measured.
#[derive(Debug)]
pub(super) struct Metered {
    meter: Meter,
    runtimes: Runtimes,
    /// Taken by the first task that quinn spawns, which is the endpoint driver.
    standby: Mutex<Option<Arc<StandbySocket>>>,
}

impl Metered {
    /// The runtime for one endpoint. If its socket is a `standby`, the driver gets a standby task.
    pub(super) fn new(
        meter: Meter,
        runtimes: Runtimes,
        standby: Option<Arc<StandbySocket>>,
    ) -> Arc<Self> {
        Arc::new(Self { meter, runtimes, standby: Mutex::new(standby) })
    }
}

tokio::task_local! {
    /// Applies to the connection driver that quinn is about to spawn.
    static MIGRATION: Migration;
}

/// Moves an accepted connection's driver to the data runtime. A connection's lane is unknown until
/// its first frame arrives, so every handshake starts on the control runtime.
#[derive(Debug, Clone, Default)]
pub(super) struct Migration(Arc<AtomicBool>);

impl Migration {
    /// Attaches to the driver that `accept` spawns.
    pub(super) fn attach<T>(&self, accept: impl FnOnce() -> T) -> T {
        MIGRATION.sync_scope(self.clone(), accept)
    }

    /// The driver moves when it is next woken.
    pub(super) fn start(&self) {
        self.0.store(true, Relaxed);
    }

    async fn drive(self, mut driver: MeteredTask, data: Handle) {
        let has_finished = poll_fn(|cx| {
            if self.0.load(Relaxed) {
                return Poll::Ready(false);
            }
            Pin::new(&mut driver).poll(cx).map(|()| true)
        });
        if !has_finished.await {
            data.spawn(driver);
        }
    }
}

/// A timer that follows its task to another runtime. A plain [`Sleep`] would keep waking the first.
#[derive(Debug)]
struct Timer {
    sleep: Pin<Box<Sleep>>,
    runtime: runtime::Id,
}

impl Timer {
    fn new(at: Instant) -> Self {
        Self { sleep: Box::pin(sleep_until(at)), runtime: Handle::current().id() }
    }
}

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, at: std::time::Instant) {
        Sleep::reset(self.sleep.as_mut(), at.into());
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.runtime != Handle::current().id() {
            *self = Self::new(self.sleep.deadline());
        }
        Future::poll(self.sleep.as_mut(), cx)
    }
}

pub(super) type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

struct MeteredTask {
    task: Task,
    turn: u32,
    meter: Meter,
}

impl Future for MeteredTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.turn = self.turn.wrapping_add(1);
        if !self.turn.is_multiple_of(MEASURED) {
            return self.task.as_mut().poll(cx);
        }
        let before = thread_ns();
        let polled = self.task.as_mut().poll(cx);
        let took_ns = thread_ns().saturating_sub(before);
        self.meter.0.fetch_add(took_ns * u64::from(MEASURED), Relaxed);
        polled
    }
}

/// What the thread has run for.
fn thread_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let (seconds, rest) = (u64::try_from(time.tv_sec), u64::try_from(time.tv_nsec));
    seconds.unwrap_or(0) * 1_000_000_000 + rest.unwrap_or(0)
}

impl Runtime for Metered {
    fn new_timer(&self, at: std::time::Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer::new(at.into()))
    }

    fn spawn(&self, task: Task) {
        let task = MeteredTask { task, turn: 0, meter: self.meter.clone() };
        let standby = self.standby.lock().take();
        if let Some((socket, control)) = standby.zip(self.runtimes.handle(Workload::Control)) {
            socket.spawn_driver(Box::pin(task), control);
        } else if let Some(data) = self.runtimes.handle(Workload::Data)
            && let Ok(migration) = MIGRATION.try_with(Migration::clone)
        {
            tokio::spawn(migration.drive(task, data.clone()));
        } else {
            tokio::spawn(task);
        }
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> std::time::Instant {
        TokioRuntime.now()
    }
}

impl fmt::Debug for MeteredTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MeteredTask").field("turn", &self.turn).finish_non_exhaustive()
    }
}
