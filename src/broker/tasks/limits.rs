//! Derives the connection and request limits from the broker's settings, and follows their changes.

use std::{
    net::{IpAddr, ToSocketAddrs as _},
    sync::Arc,
    time::Duration,
};

use ottla_access::net::{Acceptance, Handler, Limits, Server};
use ottla_cluster::view::{DynamicConfig, Published};
use ottla_core::{
    base::{Blocking, HashMap},
    config::{BrokerConfig, ListenerSet, NodeConfig, Value},
};
use ottla_metadata::{ConfigResource, MetadataImage};
use rustix::process::{Resource, getrlimit};
use tokio::sync::watch;
use tracing::warn;

const MAX_CONNECTIONS: &str = "max.connections";
const CREATION_RATE: &str = "max.connection.creation.rate";

/// A time that no connection lives to see; the end of time itself cannot be reckoned with.
const FOREVER: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);

/// A small `queued.max.request.bytes` only delays requests, but a small response budget would close
/// connections.
const RESPONSE_MEMORY_MIN_BYTES: usize = 32 << 20;

/// The current limits. Host names are resolved on `blocking`.
pub async fn limits(config: &DynamicConfig, image: &MetadataImage, blocking: &Blocking) -> Limits {
    let by_listener = of_listeners(config.node(), image);
    let config = config.current();
    let defaults = Limits::default();
    let request_memory_bytes = usize::try_from(config.queued_max_request_bytes)
        .ok()
        .filter(|bytes| *bytes > 0)
        .unwrap_or(usize::MAX >> 4);
    Limits {
        request_max_bytes: count(config.socket_request_max_bytes),
        acceptance: Acceptance {
            max_connections: count(config.max_connections).min(files_max() / 4 * 3),
            creation_rate: config.max_connection_creation_rate.unsigned_abs(),
        },
        by_listener,
        max_connections_per_ip: count(config.max_connections_per_ip),
        max_connections_per_ip_overrides: per_address(&config, blocking).await,
        max_idle: u64::try_from(config.connections_max_idle_ms)
            .map_or(FOREVER, |ms| Duration::from_millis(ms).min(FOREVER)),
        request_memory_bytes,
        response_memory_bytes: (request_memory_bytes / 2).max(RESPONSE_MEMORY_MIN_BYTES),
        ..defaults
    }
}

/// Files that the process may have open. Connections get three quarters of them: where a log cannot
/// open its own, its directory goes offline.
fn files_max() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

fn count(value: i32) -> usize {
    usize::try_from(value).unwrap_or(0)
}

/// `max.connections.per.ip.overrides` by address. An address that is listed itself takes precedence
/// over a host name that resolves to it.
async fn per_address(config: &BrokerConfig, blocking: &Blocking) -> HashMap<IpAddr, usize> {
    let mut limits = Vec::new();
    for (host, limit) in config.connections_per_host() {
        if host.parse::<IpAddr>().is_ok() {
            continue;
        }
        let name = (host.to_owned(), 0);
        match blocking.run(move || name.to_socket_addrs()).await {
            Ok(Ok(found)) => limits.extend(found.map(|address| (address.ip(), limit))),
            Ok(Err(error)) => warn!(
                host, %error,
                "ignoring an entry of max.connections.per.ip.overrides: cannot resolve its host name"
            ),
            Err(_) => break,
        }
    }
    let all = limits.into_iter().chain(config.connections_per_ip());
    all.map(|(address, limit)| (address.to_canonical(), count(limit))).collect()
}

/// What is set as `listener.name.LISTENER.KEY`.
fn of_listeners(node: &NodeConfig, image: &MetadataImage) -> HashMap<String, Acceptance> {
    let broker = image.config_map(&ConfigResource::broker(node.node_id));
    let cluster_default = image.config_map(&ConfigResource::all_brokers());
    let layers = node.layers(&broker, &cluster_default);
    let set = |listener: &str, key| {
        let value = layers.find_for_listener(listener, key).as_ref().and_then(Value::as_integer);
        value.and_then(|value| u32::try_from(value).ok())
    };
    let mut limits = HashMap::default();
    for listener in ListenerSet::resolve(layers).unwrap_or_default().listeners {
        let mut acceptance = Acceptance::default();
        if let Some(most) = set(&listener.name, MAX_CONNECTIONS) {
            acceptance.max_connections = most as usize;
        }
        if let Some(rate) = set(&listener.name, CREATION_RATE) {
            acceptance.creation_rate = rate;
        }
        limits.insert(listener.name, acceptance);
    }
    limits
}

/// Applies configuration changes to the server until the task is aborted.
pub async fn follow<H: Handler>(
    mut changes: watch::Receiver<()>,
    config: DynamicConfig,
    published: Published,
    server: Arc<Server<H>>,
    blocking: Blocking,
) {
    while changes.changed().await.is_ok() {
        server.set_limits(limits(&config, &published.image(), &blocking).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn limits_of(file: &str) -> Limits {
        let file = format!("node.id = 1\nlisteners = 'PLAINTEXT://h:1'\n{file}");
        let image = MetadataImage::default();
        let config = DynamicConfig::new(Arc::new(NodeConfig::from_toml(&file).unwrap()), &image);
        limits(&config, &image, &Blocking::inline()).await
    }

    #[tokio::test]
    async fn overrides_apply_to_host_names_and_to_mapped_addresses() {
        let file = "max.connections.per.ip.overrides = 'localhost:3,[::ffff:127.0.0.2]:4'";
        let overrides = limits_of(file).await.max_connections_per_ip_overrides;
        assert_eq!(overrides[&IpAddr::from([127, 0, 0, 1])], 3);
        assert_eq!(overrides[&IpAddr::from([127, 0, 0, 2])], 4);
    }

    #[tokio::test]
    async fn request_memory_of_zero_means_no_limit() {
        let unlimited = limits_of("queued.max.request.bytes = -1").await.request_memory_bytes;
        assert_eq!(limits_of("queued.max.request.bytes = 0").await.request_memory_bytes, unlimited);
    }
}
