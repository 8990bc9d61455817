//! Name resolution for test nodes.

use std::{io, net::SocketAddr};

use futures::{FutureExt as _, future::BoxFuture};
use ottla_transport::{Resolve, SystemResolver};

/// The system resolver, except that names under `.invalid` fail without a DNS query, and that
/// `PORT-PORT.test` stands for those loopback ports, as one name does for several nodes.
#[derive(Debug)]
pub(super) struct TestResolver;

impl Resolve for TestResolver {
    fn resolve<'a>(
        &'a self,
        host: &'a str,
        port: u16,
    ) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        if host.ends_with(".invalid") {
            return std::future::ready(Err(io::ErrorKind::NotFound.into())).boxed();
        }
        if let Some(ports) = host.strip_suffix(".test") {
            let address = |port: &str| SocketAddr::from(([127, 0, 0, 1], port.parse().unwrap()));
            return std::future::ready(Ok(ports.split('-').map(address).collect())).boxed();
        }
        SystemResolver.resolve(host, port)
    }
}
