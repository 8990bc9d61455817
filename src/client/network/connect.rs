//! The seam through which the client opens connections: the network's in production, the
//! simulation's in tests.

use std::{
    fmt, io,
    sync::{Arc, LazyLock},
    time::Duration,
};

use futures::future::BoxFuture;
use ottla_core::service::{Actor, Host};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, lookup_host},
};

use crate::base::{
    dns::{DnsCache, DnsPolicy},
    race,
};

/// The head start of each address over the next one (RFC 8305, 5).
pub(crate) const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The client cannot verify which broker it has reached, so it waits longer than a node does before
/// it falls back to an old address.
const DNS_POLICY: DnsPolicy =
    DnsPolicy { time_to_live: Duration::from_secs(5), refresh_wait: Duration::from_secs(2) };

static SYSTEM_DNS: LazyLock<DnsCache> = LazyLock::new(|| {
    DnsCache::new(DNS_POLICY, |host, port| {
        Box::pin(async move { Ok(lookup_host((host, port)).await?.collect()) })
    })
});

/// A byte stream to a broker.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// Opens byte streams to brokers.
///
/// An implementation must not cache addresses for long, so that a broker that moved is found again.
pub trait Connect: fmt::Debug + Send + Sync + 'static {
    /// Opens a stream to `host:port`. The caller sets the deadline by dropping the future.
    fn connect<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>>;

    /// Resolves `host` ahead of [`Connect::connect`], so that slow DNS does not count against the
    /// connect timeout. Must apply a timeout of its own, and leaves errors to `connect`.
    fn resolve_ahead<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, ()> {
        let _ = (host, port);
        Box::pin(std::future::ready(()))
    }

    /// Random bits for an id that must be unique across processes. With `None`, the client derives
    /// the id from [`ClientConfig::seed`](crate::ClientConfig::seed), so that a simulation replays.
    fn entropy(&self) -> Option<u128> {
        None
    }

    /// Receives the outcome of each attempt to set up a shared connection, including its handshake.
    fn observe(&self, host: &str, port: u16, failure: Option<&crate::ClientError>) {
        let _ = (host, port, failure);
    }

    /// The observer of long waits on its streams.
    fn delay_observer(&self) -> Option<Arc<dyn crate::DelayObserver>> {
        None
    }

    /// The budget that the Fetch responses on its streams are charged to.
    fn fetch_memory(&self) -> Option<Arc<dyn FetchMemory>> {
        None
    }
}

/// Admits Fetch responses before they are read.
pub trait FetchMemory: Send + Sync {
    /// Returns a guard that is dropped with the last reference to the response. `None` closes the
    /// connection, so a consumer repeats the fetch after a backoff.
    fn reserve(&self, bytes: usize) -> Option<Box<dyn Send>>;
}

/// Connects over the machine's network. Caches DNS lookups for a few seconds, and races the
/// addresses of a name.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpConnect;

impl Connect for TcpConnect {
    fn entropy(&self) -> Option<u128> {
        Some(uuid::Uuid::new_v4().as_u128())
    }

    fn connect<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            Ok(Box::new(connect_tcp(&SYSTEM_DNS, host, port).await?) as Box<dyn Stream>)
        })
    }

    fn resolve_ahead<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, ()> {
        Box::pin(SYSTEM_DNS.prime(host, port))
    }
}

/// Connects a service to its own cluster. The node opens each connection, authenticated as `actor`.
#[derive(Debug)]
pub struct HostConnect {
    host: Arc<dyn Host>,
    actor: Actor,
}

impl HostConnect {
    #[must_use]
    pub fn new(host: &Arc<dyn Host>, actor: Actor) -> Self {
        Self { host: Arc::clone(host), actor }
    }
}

impl Connect for HostConnect {
    fn connect<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = self.host.connect(&self.actor, host, port).await?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

/// Lets HTTP clients share the DNS cache.
#[derive(Debug)]
pub(crate) struct CachedDns;

impl CachedDns {
    pub(crate) fn is_unresolvable(host: &str) -> bool {
        SYSTEM_DNS.is_unresolvable(host, 0)
    }
}

impl reqwest::dns::Resolve for CachedDns {
    fn resolve(&self, name: reqwest::dns::Name) -> reqwest::dns::Resolving {
        Box::pin(async move {
            // reqwest replaces port 0 with the URL's.
            SYSTEM_DNS.prime(name.as_str(), 0).await;
            let addresses = SYSTEM_DNS.addresses(name.as_str(), 0).await?;
            Ok(Box::new(addresses.into_iter()) as reqwest::dns::Addrs)
        })
    }
}

async fn connect_tcp(dns: &DnsCache, host: &str, port: u16) -> io::Result<TcpStream> {
    dns.prime(host, port).await;
    let unshare = |error: Arc<io::Error>| io::Error::new(error.kind(), error.to_string());
    let addresses = dns.addresses(host, port).await.map_err(unshare)?;
    let attempts: Vec<_> = addresses.into_iter().map(TcpStream::connect).collect();
    let stream = race(attempts, ATTEMPT_DELAY).await.map_err(|errors| {
        // A host that rejected the connection is more informative than an unroutable family.
        let is_other = |error: &io::Error| error.kind() != io::ErrorKind::ConnectionRefused;
        errors.into_iter().min_by_key(is_other).unwrap_or_else(|| io::ErrorKind::NotFound.into())
    })?;
    // Requests are written whole, so waiting for more bytes only costs time.
    stream.set_nodelay(true)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::{
        net::{TcpListener, TcpSocket},
        time::timeout,
    };

    use super::*;

    const HANG_GUARD: Duration = Duration::from_secs(30);

    /// A listener that ignores further connections, because its accept queue is full.
    async fn unresponsive() -> (TcpListener, TcpStream) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let listener = socket.listen(0).unwrap();
        let queued = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (listener, queued)
    }

    #[tokio::test]
    async fn a_name_with_two_dead_addresses_connects_to_the_third() {
        let dead = [unresponsive().await, unresponsive().await];
        let live = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [&dead[0].0, &dead[1].0, &live].map(|one| one.local_addr().unwrap());
        let dns =
            DnsCache::new(DNS_POLICY, move |_, _| Box::pin(async move { Ok(addresses.to_vec()) }));
        let stream = timeout(HANG_GUARD, connect_tcp(&dns, "broker", 1)).await.unwrap().unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[2]);
    }
}
