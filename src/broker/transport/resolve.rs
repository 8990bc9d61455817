//! Finds the addresses behind names.

use std::{fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_core::base::dns::{DnsCache, DnsPolicy};

/// Connections are rare, so entries expire quickly and a moved peer is found soon. An outdated
/// address is harmless, because the handshake verifies the peer.
const DNS_POLICY: DnsPolicy =
    DnsPolicy { time_to_live: Duration::from_secs(1), refresh_wait: Duration::from_millis(100) };

/// A cache in front of `resolver`.
pub(super) fn cached(resolver: Arc<dyn Resolve>) -> DnsCache {
    DnsCache::new(DNS_POLICY, move |host, port| {
        let resolver = Arc::clone(&resolver);
        Box::pin(async move { resolver.resolve(&host, port).await })
    })
}

/// Finds the addresses behind names. The transport caches the results and applies a timeout.
pub trait Resolve: fmt::Debug + Send + Sync + 'static {
    /// The addresses of `host`, which may be an address itself, best first.
    fn resolve<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>>;
}

/// Asks the system.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemResolver;

impl Resolve for SystemResolver {
    fn resolve<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { Ok(tokio::net::lookup_host((host, port)).await?.collect()) })
    }
}
