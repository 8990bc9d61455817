//! The TCP listener seam: the system's sockets in production, a simulated network in tests.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _},
    time::Duration,
};
#[cfg(target_os = "linux")]
use std::{os::fd::BorrowedFd, task::Poll};

use ottla_core::config::BrokerLayers;
use socket2::{Domain, Protocol, Socket, TcpKeepalive, Type};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

use super::stream::SendFile;

/// Accepts connections.
///
/// A test crate implements it for turmoil's listener in three lines; nothing else on the client
/// or operator plane touches a socket.
pub trait Listener: Send + 'static {
    /// An accepted connection.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// How a stream takes records straight from a file, where it can.
    const SEND_FILE: Option<SendFile<Self::Stream>> = None;

    /// Binds another listener of this kind, which rejects connections until [`Listener::open`]. An
    /// empty `host` stands for every IPv4 and IPv6 address. May block to resolve `host`.
    ///
    /// # Errors
    /// If the address is in use or not local. By default, always: listeners of this kind cannot be
    /// added at run time.
    fn reserve_host(_host: &str, _port: u16, _buffers: SocketBuffers) -> io::Result<Self>
    where
        Self: Sized,
    {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Lets connections in from now on, where they were refused so far.
    ///
    /// # Errors
    /// Where another listens at its address by now.
    fn open(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Waits for the next connection. Must be cancel safe.
    ///
    /// # Errors
    /// Where a connection could not be accepted. The listener stays usable: the caller tries
    /// again, after a pause where the system is out of something.
    fn accept(&mut self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;

    /// The address that it listens on, with the port that the system chose for port 0.
    ///
    /// # Errors
    /// Where the system does not say.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// What the system keeps for connections.
#[derive(Debug, Clone, Copy)]
pub struct SocketBuffers {
    /// Bytes on their way to a client: `socket.send.buffer.bytes`. None leaves it to the system.
    pub send_bytes: Option<usize>,
    /// Bytes that a client sent: `socket.receive.buffer.bytes`. None leaves it to the system.
    pub receive_bytes: Option<usize>,
    /// Connections that wait to be accepted: `socket.listen.backlog.size`.
    pub backlog: i32,
}

impl Default for SocketBuffers {
    fn default() -> Self {
        Self { send_bytes: None, receive_bytes: None, backlog: 1024 }
    }
}

impl SocketBuffers {
    /// The settings of the listener `name`. A key with the listener's prefix wins.
    pub fn of_listener(layers: BrokerLayers<'_>, name: &str) -> Self {
        let number = |key| {
            layers.find_for_listener(name, key).or_else(|| layers.find(key).value)?.as_integer()
        };
        let bytes = |key| usize::try_from(number(key)?).ok();
        let backlog = number("socket.listen.backlog.size").and_then(|n| i32::try_from(n).ok());
        Self {
            send_bytes: bytes("socket.send.buffer.bytes"),
            receive_bytes: bytes("socket.receive.buffer.bytes"),
            backlog: backlog.unwrap_or(Self::default().backlog),
        }
    }
}

/// A silent peer is probed after this long, and given up after `PROBES` unanswered probes.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(60);
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
const PROBES: u32 = 6;
/// Sent bytes that stay unacknowledged for this long end the connection.
const USER_TIMEOUT: Duration = Duration::from_secs(60);

/// The system's TCP listener.
#[derive(Debug)]
pub struct TcpListener(State);

#[derive(Debug)]
enum State {
    Reserved { socket: Socket, backlog: i32 },
    Open(tokio::net::TcpListener),
}

impl TcpListener {
    /// Listens on `address`. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Where the address is taken, or not one of this machine.
    pub fn bind(address: SocketAddr, buffers: SocketBuffers) -> io::Result<Self> {
        let mut listener = Self::reserve(address, buffers)?;
        listener.open()?;
        Ok(listener)
    }

    /// Takes `address`, and refuses connections until [`Listener::open`]: a client that is refused asks
    /// another broker, one that is let in waits for an answer.
    ///
    /// # Errors
    /// Where the address is taken, or not one of this machine.
    pub fn reserve(address: SocketAddr, buffers: SocketBuffers) -> io::Result<Self> {
        Self::reserve_socket(tcp_socket(Domain::for_address(address))?, address, buffers)
    }

    /// Reserves `port` on every address. `ipv6` creates the IPv6 socket; if the machine has no IPv6,
    /// only IPv4 is used.
    fn reserve_all(
        port: u16,
        buffers: SocketBuffers,
        ipv6: impl FnOnce() -> io::Result<Socket>,
    ) -> io::Result<Self> {
        let both = ipv6().and_then(|socket| {
            // The default depends on net.ipv6.bindv6only.
            socket.set_only_v6(false)?;
            Self::reserve_socket(socket, (Ipv6Addr::UNSPECIFIED, port).into(), buffers)
        });
        match both {
            // A port conflict must not silently cost one address family.
            Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                Self::reserve((Ipv4Addr::UNSPECIFIED, port).into(), buffers)
            }
            both => both,
        }
    }

    fn reserve_socket(
        socket: Socket,
        address: SocketAddr,
        buffers: SocketBuffers,
    ) -> io::Result<Self> {
        // A restarted node takes its port back while old connections are in TIME_WAIT.
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        // Before it listens: connections take over the buffers, and announce the window, of the
        // socket that accepted them.
        if let Some(bytes) = buffers.send_bytes {
            socket.set_send_buffer_size(bytes)?;
        }
        if let Some(bytes) = buffers.receive_bytes {
            socket.set_recv_buffer_size(bytes)?;
        }
        Ok(Self(State::Reserved { socket, backlog: buffers.backlog }))
    }
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    #[cfg(target_os = "linux")]
    const SEND_FILE: Option<SendFile<TcpStream>> = Some(send_file);

    fn reserve_host(host: &str, port: u16, buffers: SocketBuffers) -> io::Result<Self> {
        if host.is_empty() {
            return Self::reserve_all(port, buffers, || tcp_socket(Domain::IPV6));
        }
        let address = (host, port).to_socket_addrs()?.next();
        Self::reserve(address.ok_or(io::ErrorKind::AddrNotAvailable)?, buffers)
    }

    fn open(&mut self) -> io::Result<()> {
        if let State::Reserved { socket, backlog } = &self.0 {
            socket.listen(*backlog)?;
            self.0 = State::Open(tokio::net::TcpListener::from_std(socket.try_clone()?.into())?);
        }
        Ok(())
    }

    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        let State::Open(listener) = &self.0 else { return Err(io::ErrorKind::NotConnected.into()) };
        let (stream, peer) = listener.accept().await?;
        detect_half_open(&stream)?;
        // An IPv6 socket reports an IPv4 client as ::ffff:a.b.c.d.
        let ip = peer.ip().to_canonical();
        Ok((stream, if ip.is_ipv4() { (ip, peer.port()).into() } else { peer }))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            State::Reserved { socket, .. } => {
                socket.local_addr()?.as_socket().ok_or(io::ErrorKind::Unsupported.into())
            }
            State::Open(listener) => listener.local_addr(),
        }
    }
}

fn tcp_socket(domain: Domain) -> io::Result<Socket> {
    Socket::new(domain, Type::STREAM, Some(Protocol::TCP))
}

#[cfg(target_os = "linux")]
fn send_file(
    stream: &TcpStream,
    cx: &mut std::task::Context<'_>,
    file: BorrowedFd<'_>,
    position: u64,
    length: usize,
) -> Poll<io::Result<usize>> {
    loop {
        std::task::ready!(stream.poll_write_ready(cx))?;
        let sent = stream.try_io(tokio::io::Interest::WRITABLE, || {
            Ok(rustix::fs::sendfile(stream, file, Some(&mut position.clone()), length)?)
        });
        match sent {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            sent => return Poll::Ready(sent),
        }
    }
}

/// Has the system notice a peer that vanished without a word, and send small responses at once.
fn detect_half_open(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_AFTER).with_interval(KEEPALIVE_EVERY);
    socket.set_tcp_keepalive(&keepalive.with_retries(PROBES))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn has_ipv6() -> bool {
        std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
    }

    /// The socket never listens, so the test exposes no port.
    #[test]
    fn an_empty_host_binds_both_address_families() {
        let listener = TcpListener::reserve_host("", 0, SocketBuffers::default()).unwrap();
        let State::Reserved { socket, .. } = &listener.0 else { panic!("it listens") };
        let address = listener.local_addr().unwrap();
        assert!(address.ip().is_unspecified());
        assert!(!has_ipv6() || (address.is_ipv6() && !socket.only_v6().unwrap()));
        let ipv4 = SocketAddr::from((Ipv4Addr::LOCALHOST, address.port()));
        let conflict = tcp_socket(Domain::IPV4).unwrap().bind(&ipv4.into()).unwrap_err();
        assert_eq!(conflict.kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn an_empty_host_falls_back_to_ipv4() {
        let no_ipv6 = || Err(rustix::io::Errno::AFNOSUPPORT.into());
        let listener = TcpListener::reserve_all(0, SocketBuffers::default(), no_ipv6).unwrap();
        assert_eq!(listener.local_addr().unwrap().ip(), Ipv4Addr::UNSPECIFIED);
    }

    #[tokio::test]
    async fn an_ipv4_client_of_an_ipv6_socket_has_its_ipv4_address() {
        let host = if has_ipv6() { "::ffff:127.0.0.1" } else { "127.0.0.1" };
        let mut listener = TcpListener::reserve_host(host, 0, SocketBuffers::default()).unwrap();
        listener.open().unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap();
        assert_eq!(listener.accept().await.unwrap().1, client.local_addr().unwrap());
    }

    #[test]
    fn a_listener_can_have_its_own_buffer_sizes() {
        let file = [
            ("listener.name.wan.socket.send.buffer.bytes", "4096"),
            ("socket.receive.buffer.bytes", "-1"),
        ];
        let file = BTreeMap::from(file.map(|(key, text)| (key.to_owned(), text.to_owned())));
        let layers = BrokerLayers { file: &file, ..BrokerLayers::DEFAULTS };
        let sizes = ["WAN", "LAN"].map(|name| SocketBuffers::of_listener(layers, name));
        let sizes = sizes.map(|buffers| (buffers.send_bytes, buffers.receive_bytes));
        assert_eq!(sizes, [(Some(4096), None), (Some(102_400), None)]);
    }
}
