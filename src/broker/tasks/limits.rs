//! What clients may take, from the settings of the broker, also as they change at run time.

use std::{sync::Arc, time::Duration};

use rustix::process::{Resource, getrlimit};
use tokio::sync::watch;

use crate::{
    cluster::view::{DynamicConfig, Published},
    config::{NodeConfig, Value},
    metadata::{ConfigResource, MetadataImage},
    net::{Acceptance, Handler, Limits, Server},
};

const MAX_CONNECTIONS: &str = "max.connections";
const CREATION_RATE: &str = "max.connection.creation.rate";

/// A time that no connection lives to see; the end of time itself cannot be reckoned with.
const FOREVER: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);

/// The limits as they are set now.
pub(crate) fn limits(config: &DynamicConfig, image: &MetadataImage) -> Limits {
    let by_listener = of_listeners(config.node(), image);
    let config = config.current();
    let defaults = Limits::default();
    Limits {
        request_max_bytes: count(config.socket_request_max_bytes),
        acceptance: Acceptance {
            max_connections: count(config.max_connections).min(files_max() / 4 * 3),
            creation_rate: config.max_connection_creation_rate.unsigned_abs(),
        },
        by_listener,
        max_connections_per_ip: count(config.max_connections_per_ip),
        max_connections_per_ip_overrides: config
            .connections_per_ip()
            .map(|(address, limit)| (address.to_canonical(), count(limit)))
            .collect(),
        max_idle: u64::try_from(config.connections_max_idle_ms)
            .map_or(FOREVER, |ms| Duration::from_millis(ms).min(FOREVER)),
        request_memory_bytes: usize::try_from(config.queued_max_request_bytes)
            .unwrap_or(usize::MAX >> 4),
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

/// What is set as `listener.name.LISTENER.KEY`.
fn of_listeners(
    node: &NodeConfig,
    image: &MetadataImage,
) -> crate::base::HashMap<String, Acceptance> {
    let broker = image.config_map(&ConfigResource::broker(node.node_id));
    let cluster_default = image.config_map(&ConfigResource::all_brokers());
    let layers = node.layers(&broker, &cluster_default);
    let set = |listener: &str, key| {
        let value = layers.find_for_listener(listener, key).as_ref().and_then(Value::as_integer);
        value.and_then(|value| u32::try_from(value).ok())
    };
    let mut limits = crate::base::HashMap::default();
    for listener in &node.listeners {
        let mut acceptance = Acceptance::default();
        if let Some(most) = set(&listener.name, MAX_CONNECTIONS) {
            acceptance.max_connections = most as usize;
        }
        if let Some(rate) = set(&listener.name, CREATION_RATE) {
            acceptance.creation_rate = rate;
        }
        limits.insert(listener.name.clone(), acceptance);
    }
    limits
}

/// Applies configuration changes to the server until the task is aborted.
pub(crate) async fn follow<H: Handler>(
    mut changes: watch::Receiver<()>,
    config: DynamicConfig,
    published: Published,
    server: Arc<Server<H>>,
) {
    while changes.changed().await.is_ok() {
        server.set_limits(limits(&config, &published.image()));
    }
}
