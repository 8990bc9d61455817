//! UDP ports that stay bound for a whole test, so that no other process can take one while its
//! node is down.

use std::{
    fmt, io,
    net::{SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use ottla_transport::{Datagrams, Socket};

use rustix::net::sockopt;
use tokio::io::ReadBuf;

/// The size that [`Socket::bind`] requests. The kernel may grant less.
const BUFFER_BYTES: usize = 4 << 20;

/// A bound loopback port, which one node at a time can lease.
#[derive(Debug, Clone)]
pub(crate) struct Port {
    socket: Arc<UdpSocket>,
    leased: Arc<AtomicBool>,
}

impl Port {
    pub(super) fn bind() -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        sockopt::set_socket_recv_buffer_size(&socket, BUFFER_BYTES).unwrap();
        sockopt::set_socket_send_buffer_size(&socket, BUFFER_BYTES).unwrap();
        Self { socket: Arc::new(socket), leased: Arc::default() }
    }

    /// Hands the port to a node until the node drops the returned socket.
    pub(super) fn lease(&self) -> Socket {
        assert!(!self.leased.swap(true, Ordering::SeqCst), "another node still uses {self}");
        // A closed port would have dropped the datagrams that arrived while no node was running.
        while self.socket.recv_from(&mut [0]).is_ok() {}
        let receiver = tokio::net::UdpSocket::from_std(self.socket.try_clone().unwrap()).unwrap();
        Socket::simulated(Lease { port: self.clone(), receiver })
    }

    pub(super) fn is_leased(&self) -> bool {
        self.leased.load(Ordering::SeqCst)
    }
}

/// Formats as `host:port`.
impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket.local_addr().unwrap().fmt(f)
    }
}

#[derive(Debug)]
struct Lease {
    port: Port,
    receiver: tokio::net::UdpSocket,
}

impl Datagrams for Lease {
    fn send(&self, to: SocketAddr, datagram: &[u8]) {
        // A failed send is packet loss, which QUIC recovers from.
        let _ = self.port.socket.send_to(datagram, to);
    }

    fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        let mut buffer = ReadBuf::new(buffer);
        self.receiver.poll_recv_from(cx, &mut buffer).map_ok(|from| (buffer.filled().len(), from))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.receiver.local_addr()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.port.leased.store(false, Ordering::SeqCst);
    }
}
