//! Keeps the endpoint receiving while the data runtime is busy or blocked.
//!
//! Control and bulk connections share a socket, which quinn's endpoint driver reads. On the control
//! runtime that task would hand every replicated datagram to another thread, so it runs on the data
//! runtime. A standby task on the control runtime checks every [`CHECK_INTERVAL`] that the socket
//! was drained, and otherwise polls the driver itself.
//!
//! The socket's readiness events come from the data runtime too, so the standby cannot rely on them.

use std::{
    io::{self, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit, UdpSocketState},
};
use tokio::{runtime::Handle, task, time};

use super::runtime::Task;

/// A datagram waits for the data runtime for at most twice this long.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The interval after the standby has received a datagram. It doubles up to [`CHECK_INTERVAL`].
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(1);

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
        }))
    }

    /// Spawns this socket's endpoint driver on the current runtime, and its standby on `control`.
    /// The standby exits after the driver.
    pub(super) fn spawn_driver(self: &Arc<Self>, task: Task, control: &Handle) {
        let driver = Driver { task: Some(task), waker: Waker::noop().clone() };
        let driver = Arc::new(Mutex::new(driver));
        let (socket, watched) = (Arc::downgrade(self), Arc::downgrade(&driver));
        let mut standby = Some((control.clone(), stand_by(socket, watched)));
        tokio::spawn(std::future::poll_fn(move |cx| {
            let mut driver = driver.lock();
            driver.waker.clone_from(cx.waker());
            // Not earlier, because quinn keeps the waker of the first poll.
            if let Some((control, standby)) = standby.take() {
                control.spawn(standby);
            }
            driver.poll()
        }));
    }

    /// Polls the driver unless the data runtime keeps up. Returns whether that received a datagram.
    fn check(&self, driver: &Mutex<Driver>) -> bool {
        if self.was_drained.swap(false, Relaxed) {
            return false;
        }
        let Some(mut driver) = driver.try_lock() else { return false };
        self.is_standby_polling.store(true, Relaxed);
        let _ = driver.poll();
        self.is_standby_polling.store(false, Relaxed);
        self.standby_received.swap(false, Relaxed)
    }
}

/// The references are weak so that the standby does not keep the port bound.
async fn stand_by(socket: Weak<StandbySocket>, driver: Weak<Mutex<Driver>>) {
    let mut interval = CHECK_INTERVAL;
    while let Some(received) =
        socket.upgrade().zip(driver.upgrade()).map(|(socket, driver)| socket.check(&driver))
    {
        if received {
            // One poll does a limited amount of work, so more datagrams may be queued.
            interval = CHECK_INTERVAL_MIN;
            task::yield_now().await;
        } else {
            time::sleep(interval).await;
            interval = (interval * 2).min(CHECK_INTERVAL);
        }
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
            }
            return polled;
        }
        // The data runtime's task is already scheduled or waits for readiness, so `Pending` needs no
        // waker here. Like quinn's own socket, this ignores errors.
        let Ok(count) = self.state.recv((&*self.direct).into(), buffers, meta) else {
            return Poll::Pending;
        };
        self.standby_received.store(true, Relaxed);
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
