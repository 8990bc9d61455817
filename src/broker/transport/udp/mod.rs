//! The system's UDP socket.
//!
//! - It is registered for write readiness only while the send buffer is full. Otherwise every sent
//!   packet would wake the thread that waits in `epoll_wait`.
//! - While the send buffer is full, each host gets one of its own (`overflow`).
//! - It sets no ECN mark. Some routers drop marked packets, and quinn stops marking only after an
//!   acknowledgement (RFC 9000, 13.4.2).

mod offload;
mod overflow;

use std::{
    io::{self, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    os::fd::{AsRawFd, RawFd},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use parking_lot::RwLock;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use tokio::{
    io::{Interest, unix::AsyncFd},
    time::{Sleep, sleep},
};

use self::{offload::Offload, overflow::Overflow};

/// The most that the kernel merges into one received message (GRO).
pub(super) const RECEIVE_MAX_BYTES: usize = 64 << 10;
/// The wait for a full send buffer if no file descriptor is available to wait on.
const FULL_PAUSE: Duration = Duration::from_millis(1);

/// A socket that belongs to no runtime, so that any thread can send and any runtime can read.
#[derive(Debug)]
pub(super) struct SystemSocket {
    socket: UdpSocket,
    state: RwLock<UdpSocketState>,
    offload: Offload,
    overflow: Overflow,
}

impl SystemSocket {
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        let offload = Offload::new(state.max_gso_segments() > 1);
        let overflow = Overflow::new(socket.local_addr()?);
        Ok(Self { socket, state: RwLock::new(state), offload, overflow })
    }

    /// Registers the socket's metric with the current recorder.
    pub(super) fn report(&self) {
        self.offload.report();
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// The most datagrams that one call sends. It is 1 without segmentation offload (GSO).
    pub(super) fn segments_max(&self) -> usize {
        let segments = self.state.read().max_gso_segments();
        if segments == 1 {
            // quinn-udp has no other way to turn it on. The new state sets the same socket options.
            let renew = || {
                if let Ok(state) = UdpSocketState::new((&self.socket).into()) {
                    *self.state.write() = state;
                }
            };
            self.offload.retry(|| self.state.read().max_gso_segments() > 1, renew);
        }
        segments
    }

    pub(super) fn may_fragment(&self) -> bool {
        self.state.read().may_fragment()
    }

    /// Sends without waiting. Other errors count as loss, and quinn-udp logs them.
    pub(super) fn send(&self, transmit: &Transmit<'_>) -> Result<(), Full> {
        self.overflow.close_unused();
        if self.state.read().send((&self.socket).into(), transmit).is_ok() {
            return Ok(());
        }
        let Some((own, transmit)) = self.overflow.route(&self.socket, transmit) else {
            return Err(Full::of(&self.socket));
        };
        self.state.read().send((&*own).into(), &transmit).map_err(|_| Full::of(&own))
    }

    /// Reads without waiting, and returns the number of messages.
    pub(super) fn receive(
        &self,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> io::Result<usize> {
        match self.state.read().recv((&self.socket).into(), buffers, metas) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
            received => received,
        }
    }
}

impl AsRawFd for SystemSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

/// Registers `socket` with the current runtime.
#[expect(
    deprecated,
    reason = "the replacement is unsafe only because other types may change their descriptor"
)]
pub(super) fn register<T: AsRawFd>(socket: T, interest: Interest) -> io::Result<AsyncFd<T>> {
    AsyncFd::with_interest(socket, interest)
}

/// A send buffer is full. As a future, it completes when another send is worth trying.
#[derive(Debug)]
pub(super) struct Full(Wait);

#[derive(Debug)]
enum Wait {
    /// A second descriptor of the socket, if one was available. The first poll registers it.
    Unregistered(Option<UdpSocket>),
    Writable(AsyncFd<UdpSocket>),
    Pause(Pin<Box<Sleep>>),
}

impl Full {
    fn of(socket: &UdpSocket) -> Self {
        Self(Wait::Unregistered(socket.try_clone().ok()))
    }
}

impl Future for Full {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            self.0 = match &mut self.0 {
                Wait::Unregistered(socket) => socket
                    .take()
                    .and_then(|socket| register(socket, Interest::WRITABLE).ok())
                    .map_or_else(|| Wait::Pause(Box::pin(sleep(FULL_PAUSE))), Wait::Writable),
                Wait::Writable(io) => match io.poll_write_ready(cx) {
                    Poll::Ready(Ok(_)) => return Poll::Ready(()),
                    // It fails only while the runtime shuts down, which then drops the task.
                    Poll::Ready(Err(_)) | Poll::Pending => return Poll::Pending,
                },
                Wait::Pause(pause) => return pause.as_mut().poll(cx),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn offload_returns_after_a_rejected_send_with_growing_pauses() {
        let socket = SystemSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap();
        let supported = socket.segments_max();
        assert!(supported > 1);
        // The kernel rejects port 0 with EINVAL, and sends nothing.
        let destination = "127.0.0.1:0".parse().unwrap();
        let (contents, segment_size) = (&[0; 200], Some(100));
        for pause_s in [60, 120] {
            let transmit =
                Transmit { destination, ecn: None, contents, segment_size, src_ip: None };
            socket.send(&transmit).unwrap();
            for seconds in [pause_s - 1, 1, 0] {
                assert_eq!(socket.segments_max(), 1);
                tokio::time::advance(Duration::from_secs(seconds)).await;
            }
            assert_eq!(socket.segments_max(), supported);
        }
    }

    #[test]
    fn a_lasting_receive_error_is_returned() {
        let mut socket = SystemSocket::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap();
        let receive = |socket: &SystemSocket| {
            socket.receive(&mut [IoSliceMut::new(&mut [0; 8])], &mut [RecvMeta::default()])
        };
        assert_eq!(receive(&socket).unwrap(), 0);
        // Every read of this one fails with ENOTSOCK.
        socket.socket = std::os::fd::OwnedFd::from(tempfile::tempfile().unwrap()).into();
        receive(&socket).unwrap_err();
    }

    #[tokio::test]
    async fn the_wait_for_a_send_buffer_yields_and_ends_even_without_a_descriptor() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        for mut full in [Full::of(&socket), Full(Wait::Unregistered(None))] {
            assert_eq!((&mut full).now_or_never(), None);
            full.await;
        }
    }
}
