//! Reads a socket, on the runtime that suits its load.
//!
//! Control and bulk connections share the listener. Whichever runtime reads it hands the other's
//! packets to another thread, so the two take turns:
//!
//! - While few packets are for the data runtime, only the control runtime waits for the socket. A Raft
//!   message then wakes one thread, and an idle node needs no timer.
//! - Otherwise the data runtime reads. The control runtime checks every [`CHECK_INTERVAL`] that the
//!   socket was drained, and reads it if not. So a stalled data runtime delays Raft only briefly.
//!
//! Any other socket, and a node with one runtime, has one reader.

use std::{
    future::poll_fn,
    io::{self, IoSliceMut},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use ottla_core::base::{LogLimit, Workload};
use parking_lot::MutexGuard;
use quinn::udp::RecvMeta;
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::watch,
    task::{JoinSet, yield_now},
    time::{Instant, sleep},
};
use tracing::error;

use super::{buffers::Buffers, endpoint::Router, state::Core};
use crate::{
    Datagrams,
    error::CloseCode,
    socket::Kind,
    udp::{SystemSocket, register},
};

/// The reads after which other tasks run.
const TURN_READS: u32 = 8;
/// After this many reads without draining the socket, a reader leaves the packets to the connections'
/// drivers. Other cores then decrypt, and Raft messages do not queue behind records in the socket.
const INLINE_READS_MAX: u32 = 2 * TURN_READS;
/// A datagram waits for the data runtime for at most twice this long.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The interval after the control runtime had to read. It doubles up to [`CHECK_INTERVAL`].
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// With more reads for the data runtime than this in a [`LOAD_INTERVAL`], it reads the socket itself.
const QUIET_READS_MAX: u32 = 100;
const LOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The wait after a failed read. The socket keeps the datagrams that arrive meanwhile.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

type Readiness = AsyncFd<Arc<SystemSocket>>;

/// Starts the tasks that read the socket of `router` until it is unused.
pub(super) fn start(router: &Arc<Router>, is_listener: bool) -> io::Result<()> {
    let mut reader = Reader::new(router, router.current_workload(), Arc::default());
    let mut readers = JoinSet::new();
    match (router.socket.kind.clone(), router.runtimes.handle(Workload::Control)) {
        (Kind::Simulated(socket), _) => {
            readers.spawn(async move { reader.read_simulated(&*socket).await });
        }
        (Kind::System(socket), Some(control)) if is_listener => {
            let (is_busy, busy) = watch::channel(false);
            let standby = Reader::new(router, Workload::Control, Arc::clone(&reader.load));
            readers.spawn_on(standby.stand_by(Arc::clone(&socket), is_busy), control);
            readers.spawn(reader.read_while_busy(socket, busy));
        }
        (Kind::System(socket), _) => {
            let readiness = register(socket, Interest::READABLE)?;
            readers.spawn(async move { reader.read_when_ready(&readiness).await });
        }
    }
    let closer = Closer(Arc::clone(router));
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = closer.0.until_unused() => {}
            _ = readers.join_next() => {}
        }
    });
    Ok(())
}

/// Closes an endpoint that is no longer read, as when its runtime shuts down.
struct Closer(Arc<Router>);

impl Drop for Closer {
    fn drop(&mut self) {
        self.0.close(CloseCode::Stopped.code(), b"the node is stopping");
    }
}

/// What the two readers of a listener know of each other.
#[derive(Default)]
struct Load {
    /// The reads with packets for the data runtime, in the current [`LOAD_INTERVAL`].
    data_reads: AtomicU32,
    /// Whether the data runtime has emptied the socket since the last check.
    was_drained: AtomicBool,
    errors: LogLimit,
}

struct Reader {
    router: Arc<Router>,
    workload: Workload,
    load: Arc<Load>,
    /// The reads since the socket was last drained.
    backlog_reads: u32,
    receivers: Vec<Arc<Core>>,
}

impl Reader {
    fn new(router: &Arc<Router>, workload: Workload, load: Arc<Load>) -> Self {
        let router = Arc::clone(router);
        Self { router, workload, load, backlog_reads: 0, receivers: Vec::new() }
    }

    /// Reads once, and has the connections handle their packets. Returns the number of messages.
    fn receive(
        &mut self,
        router: &Router,
        mut buffers: MutexGuard<'_, Buffers>,
        read: impl FnOnce(&mut [IoSliceMut<'_>], &mut [RecvMeta]) -> usize,
    ) -> usize {
        let sample = router.meter.start(&mut buffers.steps);
        let filled = buffers.fill(read);
        router.route(&mut buffers, filled, &mut self.receivers);
        drop((buffers, sample));
        let is_behind = self.backlog_reads >= INLINE_READS_MAX;
        self.backlog_reads = if filled.is_drained { 0 } else { self.backlog_reads.wrapping_add(1) };
        // Raft's packets go first.
        self.receivers.sort_by_key(|core| core.workload() == Workload::Data);
        if self.receivers.last().is_some_and(|core| core.workload() == Workload::Data) {
            self.load.data_reads.fetch_add(1, Relaxed);
        }
        for core in self.receivers.drain(..) {
            if is_behind { core.wake_driver() } else { core.receive_for(self.workload) }
        }
        filled.messages
    }

    const fn is_drained(&self) -> bool {
        self.backlog_reads == 0
    }

    const fn has_used_turn(&self) -> bool {
        self.backlog_reads.is_multiple_of(TURN_READS)
    }

    /// Waits before the next read. An error may consume no datagram and last, as a denial by a
    /// security module does, so an immediate retry would never release the thread.
    async fn pause_after(&self, error: io::Error) {
        // QUIC has no use for ICMP errors, which anyone can forge.
        if error.kind() == io::ErrorKind::ConnectionReset {
            return yield_now().await;
        }
        if let Some(more) = self.load.errors.permits() {
            error!(
                %error, more,
                "cannot read the cluster socket, so this node receives nothing from the others; \
                 retrying; check the host's free memory and its security policy (seccomp, SELinux, \
                 AppArmor)"
            );
        }
        sleep(ERROR_PAUSE).await;
    }

    async fn read_simulated(&mut self, socket: &dyn Datagrams) {
        loop {
            let error = poll_fn(|cx| self.poll_simulated(cx, socket)).await;
            self.pause_after(error).await;
        }
    }

    /// Reads until an error occurs.
    fn poll_simulated(&mut self, cx: &mut Context<'_>, socket: &dyn Datagrams) -> Poll<io::Error> {
        let router = Arc::clone(&self.router);
        loop {
            let mut failure = None;
            self.receive(&router, router.buffers.lock(), |slices, metas| {
                let mut messages = 0;
                while messages < slices.len() && failure.is_none() {
                    match socket.poll_receive(cx, &mut slices[messages]) {
                        Poll::Pending => break,
                        Poll::Ready(Ok((len, addr))) => {
                            let meta = &mut metas[messages];
                            (meta.addr, meta.len, meta.stride) = (addr, len, len);
                            messages += 1;
                        }
                        Poll::Ready(Err(error)) => failure = Some(error),
                    }
                }
                messages
            });
            if let Some(error) = failure {
                return Poll::Ready(error);
            }
            if self.is_drained() {
                return Poll::Pending;
            }
            if self.has_used_turn() {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }

    /// Reads a system socket once, and releases the buffers also if that fails.
    fn receive_from(
        &mut self,
        socket: &SystemSocket,
        router: &Router,
        buffers: MutexGuard<'_, Buffers>,
    ) -> io::Result<usize> {
        let mut received = Ok(0);
        self.receive(router, buffers, |to, metas| {
            received = socket.receive(to, metas);
            received.as_ref().map_or(0, |messages| *messages)
        });
        received
    }

    /// Returns only when the runtime shuts down.
    async fn read_when_ready(&mut self, readiness: &Readiness) {
        let (router, socket) = (Arc::clone(&self.router), readiness.get_ref());
        while let Ok(mut ready) = readiness.readable().await {
            let received = self.receive_from(socket, &router, router.buffers.lock());
            if let Err(error) = received {
                self.pause_after(error).await;
            } else if self.is_drained() {
                ready.clear_ready();
                self.load.was_drained.store(true, Relaxed);
            } else if self.has_used_turn() {
                yield_now().await;
            }
        }
    }

    /// The listener's task on the data runtime. It is registered with the socket only while `busy`,
    /// because each datagram would otherwise wake a thread of both runtimes.
    async fn read_while_busy(mut self, socket: Arc<SystemSocket>, mut busy: watch::Receiver<bool>) {
        while busy.wait_for(|is_busy| *is_busy).await.is_ok() {
            // Without a registration the control runtime keeps reading, by its timer.
            let Ok(readiness) = register(Arc::clone(&socket), Interest::READABLE) else {
                sleep(LOAD_INTERVAL).await;
                continue;
            };
            tokio::select! {
                biased;
                _ = busy.wait_for(|is_busy| !is_busy) => {}
                () = self.read_when_ready(&readiness) => return,
            }
        }
    }

    /// The listener's task on the control runtime.
    async fn stand_by(mut self, socket: Arc<SystemSocket>, is_busy: watch::Sender<bool>) {
        loop {
            // A new registration reports the datagrams that the data runtime leaves behind.
            if let Ok(readiness) = register(Arc::clone(&socket), Interest::READABLE) {
                is_busy.send_replace(false);
                if self.read_while_quiet(&readiness).await.is_err() {
                    return;
                }
            }
            is_busy.send_replace(true);
            self.check_while_busy(&socket).await;
        }
    }

    /// Returns the number of messages, or `None` if the data runtime is reading.
    fn try_receive(&mut self, socket: &SystemSocket) -> Option<io::Result<usize>> {
        let router = Arc::clone(&self.router);
        let buffers = router.buffers.try_lock()?;
        Some(self.receive_from(socket, &router, buffers))
    }

    /// Fails only when the runtime shuts down.
    async fn read_while_quiet(&mut self, readiness: &Readiness) -> io::Result<()> {
        let mut since = Instant::now();
        while self.load.data_reads.load(Relaxed) <= QUIET_READS_MAX {
            let mut ready = readiness.readable().await?;
            self.end_interval(&mut since);
            match self.try_receive(readiness.get_ref()) {
                None => sleep(CHECK_INTERVAL_MIN).await,
                Some(Err(error)) => self.pause_after(error).await,
                Some(_) if self.is_drained() => ready.clear_ready(),
                Some(_) if self.has_used_turn() => yield_now().await,
                Some(_) => {}
            }
        }
        Ok(())
    }

    async fn check_while_busy(&mut self, socket: &SystemSocket) {
        let (mut interval, mut since) = (CHECK_INTERVAL_MIN, Instant::now());
        self.load.data_reads.store(0, Relaxed);
        while self.end_interval(&mut since).is_none_or(|reads| reads > QUIET_READS_MAX) {
            let was_drained = self.load.was_drained.swap(false, Relaxed);
            let received = if was_drained { None } else { self.try_receive(socket) };
            match received {
                Some(Err(error)) => self.pause_after(error).await,
                Some(Ok(1..)) => {
                    interval = CHECK_INTERVAL_MIN;
                    yield_now().await;
                }
                Some(Ok(0)) | None => {
                    sleep(interval).await;
                    interval = (interval * 2).min(CHECK_INTERVAL);
                }
            }
        }
    }

    /// If a [`LOAD_INTERVAL`] has passed, starts the next one and returns its reads for the data runtime.
    fn end_interval(&self, since: &mut Instant) -> Option<u32> {
        (since.elapsed() >= LOAD_INTERVAL).then(|| {
            *since = Instant::now();
            self.load.data_reads.swap(0, Relaxed)
        })
    }
}
