//! Where datagrams go: the system's UDP, or a simulation.

use std::{
    fmt, io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket},
    sync::Arc,
    task::{Context, Poll},
};

use metrics::{describe_gauge, gauge};
use quinn::udp::Transmit;
use socket2::{Domain, Protocol, Type};
use tracing::warn;

use super::{
    mtu,
    udp::{Full, RECEIVE_MAX_BYTES, SystemSocket},
};

/// The size requested for each socket buffer, so that a burst of a whole congestion window is not
/// dropped. The kernel grants at most `net.core.rmem_max` and `net.core.wmem_max`.
pub(super) const BUFFER_BYTES: usize = 4 << 20;

/// The most that one `sendmsg` takes: 65,535 bytes less the IPv6 and UDP headers.
const SEND_MAX_BYTES: usize = 65_487;

/// A UDP socket.
#[derive(Clone)]
pub struct Socket {
    pub(super) kind: Kind,
    buffers: Option<Buffers>,
}

#[derive(Debug, Clone)]
pub(super) enum Kind {
    System(Arc<SystemSocket>),
    Simulated(Arc<dyn Datagrams>),
}

/// The buffer sizes that the kernel granted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Buffers {
    pub(super) receive_bytes: usize,
    pub(super) send_bytes: usize,
}

impl Buffers {
    fn request(socket: &socket2::Socket, bytes: usize) -> io::Result<Self> {
        // Linux silently caps the size. Other kernels return an error and keep the default.
        let _ = socket.set_recv_buffer_size(bytes);
        let _ = socket.set_send_buffer_size(bytes);
        // Linux reports twice the granted size, to account for its bookkeeping (socket(7)).
        let factor = if cfg!(target_os = "linux") { 2 } else { 1 };
        Ok(Self {
            receive_bytes: socket.recv_buffer_size()? / factor,
            send_bytes: socket.send_buffer_size()? / factor,
        })
    }

    /// Publishes the sizes as metrics, and warns if either is less than requested.
    fn report(self) {
        let Self { receive_bytes, send_bytes } = self;
        describe_gauge!(
            "ottla_cluster_udp_buffer_bytes",
            "Size of the cluster socket's buffers, as granted by the kernel."
        );
        gauge!("ottla_cluster_udp_buffer_bytes", "direction" => "receive")
            .set(receive_bytes as f64);
        gauge!("ottla_cluster_udp_buffer_bytes", "direction" => "send").set(send_bytes as f64);
        let limits = [("net.core.rmem_max", receive_bytes), ("net.core.wmem_max", send_bytes)];
        let too_low = limits.iter().filter(|(_, bytes)| *bytes < BUFFER_BYTES);
        let settings: Vec<_> = too_low.map(|(name, _)| format!("{name}={BUFFER_BYTES}")).collect();
        if !settings.is_empty() {
            warn!(
                receive_bytes,
                send_bytes,
                "the kernel limits the UDP buffers of the cluster listener, which lowers \
                 replication throughput and may drop packets in a burst: run `sysctl -w {}` on \
                 the host and restart the node",
                settings.join(" ")
            );
        }
    }
}

/// A UDP socket that is not the system's.
pub trait Datagrams: fmt::Debug + Send + Sync + 'static {
    /// Sends a datagram at once, or loses it; never waits.
    fn send(&self, to: SocketAddr, datagram: &[u8]);

    /// Receives a datagram into `buffer`. Called by one task only.
    fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>>;

    /// Where it is bound.
    ///
    /// # Errors
    /// As the system's socket has them.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

impl Socket {
    /// Binds a system socket. `[::]` serves both IPv6 and IPv4.
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        Self::bind_with_buffers(address, BUFFER_BYTES)
    }

    /// Binds the first address of `host`. An empty host means all addresses of both families, or of
    /// IPv4 on a machine without IPv6.
    pub fn bind_host(host: &str, port: u16) -> io::Result<Self> {
        if !host.is_empty() {
            let address = (host, port).to_socket_addrs()?.next();
            return Self::bind(address.ok_or(io::ErrorKind::AddrNotAvailable)?);
        }
        match Self::bind((Ipv6Addr::UNSPECIFIED, port).into()) {
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                Self::bind((Ipv4Addr::UNSPECIFIED, port).into())
            }
            bound => bound,
        }
    }

    pub(super) fn bind_with_buffers(address: SocketAddr, buffer_bytes: usize) -> io::Result<Self> {
        let socket =
            socket2::Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
        if address.ip() == Ipv6Addr::UNSPECIFIED {
            // The default depends on net.ipv6.bindv6only.
            socket.set_only_v6(false)?;
        }
        let buffers = Some(Buffers::request(&socket, buffer_bytes)?);
        socket.bind(&address.into())?;
        Ok(Self {
            kind: Kind::System(Arc::new(SystemSocket::new(UdpSocket::from(socket))?)),
            buffers,
        })
    }

    /// A socket of a simulation.
    #[must_use]
    pub fn simulated(datagrams: impl Datagrams) -> Self {
        Self { kind: Kind::Simulated(Arc::new(datagrams)), buffers: None }
    }

    pub const fn is_system(&self) -> bool {
        self.buffers.is_some()
    }

    /// Publishes the metrics of a system socket.
    pub(super) fn report(&self) {
        if let (Kind::System(socket), Some(buffers)) = (&self.kind, self.buffers) {
            buffers.report();
            socket.report();
        }
    }

    /// `None` for a simulated socket.
    pub(super) const fn buffers(&self) -> Option<Buffers> {
        self.buffers
    }

    /// Where it is bound.
    ///
    /// # Errors
    /// Where the system does not say.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.kind {
            Kind::System(socket) => socket.local_addr(),
            Kind::Simulated(socket) => socket.local_addr(),
        }
    }

    /// Whether the kernel may fragment datagrams, which rules out probing for the path's MTU.
    pub(super) fn may_fragment(&self) -> bool {
        matches!(&self.kind, Kind::System(socket) if socket.may_fragment())
    }

    /// The size of a buffer that holds any received message.
    pub(super) fn message_max_bytes(&self) -> usize {
        if self.is_system() { RECEIVE_MAX_BYTES } else { mtu::JUMBO.into() }
    }

    /// How many datagrams of `datagram_bytes` one [`Self::send`] takes.
    pub(super) fn datagrams_max(&self, datagram_bytes: u16) -> usize {
        let fitting = SEND_MAX_BYTES / usize::from(datagram_bytes);
        match &self.kind {
            Kind::System(socket) => fitting.min(socket.segments_max()),
            Kind::Simulated(_) => fitting,
        }
    }

    /// Sends the datagrams at the start of `buffer` that `transmit` describes. Never waits.
    pub(super) fn send(&self, transmit: &quinn_proto::Transmit, buffer: &[u8]) -> Result<(), Full> {
        let quinn_proto::Transmit { destination, segment_size, src_ip, size, .. } = *transmit;
        let contents = &buffer[..size];
        match &self.kind {
            Kind::System(socket) => {
                socket.send(&Transmit { destination, ecn: None, contents, segment_size, src_ip })
            }
            Kind::Simulated(socket) => {
                let datagrams = contents.chunks(segment_size.unwrap_or(size).max(1));
                datagrams.for_each(|datagram| socket.send(destination, datagram));
                Ok(())
            }
        }
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Socket").field(&self.local_addr().ok()).finish()
    }
}
