//! Keeps the endpoint receiving while the data runtime is busy or blocked.
//!
//! Control and bulk connections share a socket, which quinn's endpoint driver reads. On the control
//! runtime that task would hand every replicated datagram to another thread, so it runs on the data
//! runtime. A standby task on the control runtime polls the driver too, in one of two ways:
//!
//! - While few datagrams arrive, each one wakes the standby, through a registration of its own. An
//!   idle node therefore needs no timer.
//! - Under load, it checks every [`CHECK_INTERVAL`] that the socket was drained, and polls only if not.

use std::{
    io::{self, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit, UdpSocketState},
};
use tokio::{
    io::Interest,
    runtime::Handle,
    task::{self, JoinSet},
    time::{self, Instant},
};

use super::{runtime::Task, udp};

/// A datagram waits for the data runtime for at most twice this long.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The interval after the standby has received a datagram. It doubles up to [`CHECK_INTERVAL`].
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// With more reads than this in a [`LOAD_INTERVAL`], a timer causes fewer wake-ups than the socket.
const QUIET_READS_MAX: u32 = 100;
const LOAD_INTERVAL: Duration = Duration::from_secs(1);

/// A system socket that also works while the runtime that it is registered with is stalled.
#[derive(Debug)]
pub(super) struct StandbySocket {
    registered: Arc<dyn AsyncUdpSocket>,
    /// The same socket, for system calls that ignore readiness.
    direct: Arc<UdpSocket>,
    state: UdpSocketState,
    /// Whether the standby is the one that polls the driver. Changes under the driver's lock.
    is_standby_polling: AtomicBool,
    /// Whether the standby's last poll received a datagram.
    standby_received: AtomicBool,
    /// Whether the data runtime has emptied the socket since the last check.
    was_drained: AtomicBool,
    /// The successful reads of both runtimes in the current [`LOAD_INTERVAL`].
    reads: AtomicU32,
}

/// The endpoint driver, which either runtime may poll.
struct Driver {
    /// `None` once it has finished.
    task: Option<Task>,
    /// Wakes the task on the data runtime. The standby polls with it too, so no wake-up is lost.
    waker: Waker,
}

impl Driver {
    fn poll(&mut self) -> Poll<()> {
        if let Some(task) = &mut self.task {
            ready!(task.as_mut().poll(&mut Context::from_waker(&self.waker)));
            self.task = None;
            self.waker.wake_by_ref();
        }
        Poll::Ready(())
    }
}

impl StandbySocket {
    /// `direct` and `registered` must be the same socket.
    pub(super) fn new(
        registered: Arc<dyn AsyncUdpSocket>,
        direct: Arc<UdpSocket>,
    ) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            registered,
            state: UdpSocketState::new((&*direct).into())?,
            direct,
            is_standby_polling: AtomicBool::new(false),
            standby_received: AtomicBool::new(false),
            was_drained: AtomicBool::new(false),
            reads: AtomicU32::new(0),
        }))
    }

    /// Wraps this socket's endpoint driver, so that its first poll spawns a standby on `control`.
    /// The standby is aborted when the driver exits.
    pub(super) fn share_driver(self: &Arc<Self>, task: Task, control: &Handle) -> Task {
        let driver = Driver { task: Some(task), waker: Waker::noop().clone() };
        let driver = Arc::new(Mutex::new(driver));
        let standby = Standby { socket: Arc::downgrade(self), driver: Arc::downgrade(&driver) };
        let mut standby = Some((control.clone(), standby));
        let mut tasks = JoinSet::new();
        Box::pin(std::future::poll_fn(move |cx| {
            let mut driver = driver.lock();
            driver.waker.clone_from(cx.waker());
            // Not earlier, because quinn keeps the waker of the first poll.
            if let Some((control, standby)) = standby.take() {
                tasks.spawn_on(standby.run(), &control);
            }
            driver.poll()
        }))
    }
}

/// The task on the control runtime. Its methods return `None` once the endpoint is gone.
struct Standby {
    socket: Weak<StandbySocket>,
    driver: Weak<Mutex<Driver>>,
}

/// The result of the standby's attempt to poll the driver.
#[derive(PartialEq)]
enum Polled {
    /// One poll does a limited amount of work, so more datagrams may be queued.
    Received,
    Empty,
    /// The data runtime is polling it.
    Locked,
}

impl Standby {
    async fn run(self) -> Option<()> {
        loop {
            self.follow_readiness().await?;
            self.check_periodically().await?;
        }
    }

    /// Polls the driver for each datagram, until the load is high.
    async fn follow_readiness(&self) -> Option<()> {
        let duplicate = self.socket.upgrade()?.direct.try_clone();
        let Ok(io) = duplicate.and_then(|socket| udp::register(socket, Interest::READABLE)) else {
            // No file descriptor is free, and the timer needs none.
            return Some(());
        };
        let mut since = Instant::now();
        while self.socket.upgrade()?.reads.load(Relaxed) <= QUIET_READS_MAX {
            let mut readiness = io.readable().await.ok()?;
            let polled = self.poll()?;
            match polled {
                Polled::Received => {}
                Polled::Empty => readiness.clear_ready(),
                // The data runtime may have missed the latest datagram, and may stall next.
                Polled::Locked => time::sleep(CHECK_INTERVAL).await,
            }
            if self.end_interval(&mut since)?.is_some_and(|reads| reads > QUIET_READS_MAX) {
                break;
            }
        }
        Some(())
    }

    /// Polls the driver whenever the data runtime has not drained the socket, until the load is low.
    async fn check_periodically(&self) -> Option<()> {
        let (mut interval, mut since) = (CHECK_INTERVAL_MIN, Instant::now());
        while self.end_interval(&mut since)?.is_none_or(|reads| reads > QUIET_READS_MAX) {
            let was_drained = self.socket.upgrade()?.was_drained.swap(false, Relaxed);
            if !was_drained && self.poll()? == Polled::Received {
                interval = CHECK_INTERVAL_MIN;
                task::yield_now().await;
            } else {
                time::sleep(interval).await;
                interval = (interval * 2).min(CHECK_INTERVAL);
            }
        }
        Some(())
    }

    /// If a [`LOAD_INTERVAL`] has passed, starts the next one and returns the number of reads.
    fn end_interval(&self, since: &mut Instant) -> Option<Option<u32>> {
        let socket = self.socket.upgrade()?;
        Some((since.elapsed() >= LOAD_INTERVAL).then(|| {
            *since = Instant::now();
            socket.reads.swap(0, Relaxed)
        }))
    }

    fn poll(&self) -> Option<Polled> {
        let (socket, shared) = self.socket.upgrade().zip(self.driver.upgrade())?;
        let Some(mut driver) = shared.try_lock() else { return Some(Polled::Locked) };
        socket.is_standby_polling.store(true, Relaxed);
        let _ = driver.poll();
        socket.is_standby_polling.store(false, Relaxed);
        let has_received = socket.standby_received.swap(false, Relaxed);
        Some(if has_received { Polled::Received } else { Polled::Empty })
    }
}

impl AsyncUdpSocket for StandbySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.registered).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.registered.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        if !self.is_standby_polling.load(Relaxed) {
            let polled = self.registered.poll_recv(cx, buffers, meta);
            if polled.is_pending() {
                self.was_drained.store(true, Relaxed);
            } else {
                self.reads.fetch_add(1, Relaxed);
            }
            return polled;
        }
        // The data runtime's task is already scheduled or waits for readiness, so `Pending` needs no
        // waker here. Like quinn's own socket, this ignores errors.
        let Ok(count) = self.state.recv((&*self.direct).into(), buffers, meta) else {
            return Poll::Pending;
        };
        self.standby_received.store(true, Relaxed);
        self.reads.fetch_add(1, Relaxed);
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.registered.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.registered.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.registered.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.registered.may_fragment()
    }
}
