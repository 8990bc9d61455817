//! A send buffer for each host, while the socket's own is full.
//!
//! Linux charges a datagram to its socket until it leaves the machine. One for a dead host of the
//! subnet first waits 3 s for ARP, so a few such hosts fill the buffer that all peers share. TCP has a
//! buffer per connection, and these sockets provide the same isolation.
//!
//! # Invariants
//! - Peers and firewalls see the address and port of the shared socket.
//! - These sockets take no datagram from the shared one, because they are bound to a multicast group
//!   that no socket joins. Linux then selects the source address as for a wildcard (`__inet_bind`).
//! - A dead host delays only the datagrams that are addressed to it.

use std::{
    collections::VecDeque,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use ottla_core::base::LogLimit;
use parking_lot::Mutex;
use quinn::udp::{Transmit, UdpSocketState};
use socket2::{Domain, Protocol, SockRef, Type};
use tokio::time::Instant;
use tracing::warn;

use crate::socket::BUFFER_BYTES;

/// Multicast groups that are reserved for documentation (RFC 6676).
const GROUP_V4: Ipv4Addr = Ipv4Addr::new(233, 252, 0, 1);
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff0e, 0, 0, 0, 0, 0xdb8, 0, 1);
/// Beyond this many hosts, the least recently used socket is closed. The kernel still sends its data.
const SOCKETS_MAX: usize = 128;
/// How long an unused socket stays open.
const UNUSED_MAX: Duration = Duration::from_secs(10);

/// The overflow sockets of one shared socket.
#[derive(Debug)]
pub(super) struct Overflow {
    /// Where the shared socket is bound.
    local: SocketAddr,
    /// The least recently used is first.
    hosts: Mutex<VecDeque<Host>>,
    /// Whether `hosts` has entries, so that an ordinary send takes no lock.
    is_in_use: AtomicBool,
    failures: LogLimit,
}

#[derive(Debug)]
struct Host {
    ip: IpAddr,
    socket: Arc<UdpSocket>,
    used_at: Instant,
}

impl Overflow {
    pub(super) fn new(local: SocketAddr) -> Self {
        Self {
            local,
            hosts: Mutex::default(),
            is_in_use: AtomicBool::new(false),
            failures: LogLimit::default(),
        }
    }

    /// The socket for the destination of `transmit`, and the transmit to send on it. `None` if the
    /// sender has to wait for `shared`.
    pub(super) fn route<'a>(
        &self,
        shared: &UdpSocket,
        transmit: &Transmit<'a>,
    ) -> Option<(Arc<UdpSocket>, Transmit<'a>)> {
        // The binding relies on Linux's behavior.
        if !cfg!(target_os = "linux") {
            return None;
        }
        // A dual-stack socket maps IPv4 addresses, but each overflow socket has one family.
        let mut destination = transmit.destination;
        destination.set_ip(destination.ip().to_canonical());
        let source = transmit.src_ip.unwrap_or(self.local.ip()).to_canonical();
        let src_ip = (!source.is_unspecified()).then_some(source);
        match self.socket(shared, destination.ip()) {
            Ok(socket) => Some((socket, Transmit { destination, src_ip, ..transmit.clone() })),
            Err(error) => {
                if let Some(more) = self.failures.permits() {
                    warn!(
                        %error, more,
                        "cannot open another UDP socket while the send buffer is full, so dead \
                         hosts may delay live peers: check the limit on open files, and raise \
                         net.core.wmem_max"
                    );
                }
                None
            }
        }
    }

    /// Closes the sockets that have not been needed recently.
    pub(super) fn close_unused(&self) {
        if self.is_in_use.load(Relaxed) {
            let mut hosts = self.hosts.lock();
            while hosts.front().is_some_and(|host| host.used_at.elapsed() >= UNUSED_MAX) {
                hosts.pop_front();
            }
            self.is_in_use.store(!hosts.is_empty(), Relaxed);
        }
    }

    fn socket(&self, shared: &UdpSocket, ip: IpAddr) -> io::Result<Arc<UdpSocket>> {
        let mut hosts = self.hosts.lock();
        let known = hosts.iter().rposition(|host| host.ip == ip);
        let socket = match known.and_then(|index| hosts.remove(index)) {
            Some(host) => host.socket,
            None => Arc::new(self.bind(shared, ip)?),
        };
        if hosts.len() == SOCKETS_MAX {
            hosts.pop_front();
        }
        hosts.push_back(Host { ip, socket: Arc::clone(&socket), used_at: Instant::now() });
        self.is_in_use.store(true, Relaxed);
        Ok(socket)
    }

    fn bind(&self, shared: &UdpSocket, host: IpAddr) -> io::Result<UdpSocket> {
        let group = if host.is_ipv4() { IpAddr::V4(GROUP_V4) } else { IpAddr::V6(GROUP_V6) };
        let address = SocketAddr::new(group, self.local.port());
        let socket =
            socket2::Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
        // A wildcard address includes the group. A second node still cannot take the port, because it
        // binds without this option.
        SockRef::from(shared).set_reuse_port(true)?;
        socket.set_reuse_port(true)?;
        socket.set_send_buffer_size(BUFFER_BYTES)?;
        socket.bind(&address.into())?;
        // Makes it non-blocking and forbids fragmentation.
        UdpSocketState::new((&socket).into())?;
        Ok(socket.into())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sockets_are_reused_bounded_and_closed_when_unused() {
        let shared = UdpSocket::bind("127.0.0.1:0").unwrap();
        let overflow = Overflow::new(shared.local_addr().unwrap());
        let socket = |host| overflow.socket(&shared, IpAddr::from([127, 0, 1, host])).unwrap();
        let busy = socket(0);
        for host in 1..200 {
            assert!(!Arc::ptr_eq(&socket(host), &busy));
            assert!(Arc::ptr_eq(&socket(0), &busy));
        }
        overflow.close_unused();
        assert_eq!(overflow.hosts.lock().len(), SOCKETS_MAX);
        tokio::time::advance(UNUSED_MAX).await;
        overflow.close_unused();
        assert!(overflow.hosts.lock().is_empty());
    }
}
