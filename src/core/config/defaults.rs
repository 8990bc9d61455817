//! The defaults that depend on the cluster's size, or on another setting.

use std::net::IpAddr;

use super::{
    BrokerConfig, BrokerLayers, HttpListener, Layer, ListenerSet,
    listener::{ADVERTISED, LISTENERS, split_address},
};
use crate::base::host_port;

/// The replication factor of a topic that states none, once the cluster has that many brokers.
pub const DEFAULT_REPLICAS: usize = 3;

/// The `min.insync.replicas` of a topic with this many replicas, if neither it nor the cluster sets one.
#[must_use]
pub const fn default_min_isr(replicas: usize) -> usize {
    replicas.div_ceil(2)
}

/// The value of a key that is not set.
pub(super) struct Fitted {
    pub(super) key: &'static str,
    pub(super) value: String,
    /// The key that the usual default conflicts with.
    pub(super) cause: &'static str,
}

pub(super) fn fitted(file: &dyn Layer) -> Vec<Fitted> {
    let layers = BrokerLayers { file, ..BrokerLayers::DEFAULTS };
    let all = [request_memory(layers), listeners(file), operator_port(layers)];
    all.into_iter().flatten().filter(|one| file.value(one.key).is_none()).collect()
}

/// The memory for in-flight requests must hold the largest request.
fn request_memory(layers: BrokerLayers<'_>) -> Option<Fitted> {
    let key = BrokerConfig::NAMES.queued_max_request_bytes;
    let cause = BrokerConfig::NAMES.socket_request_max_bytes;
    let number = |key| layers.find(key).value?.as_integer();
    let largest = number(cause)?;
    (largest > number(key)?).then(|| Fitted { key, value: largest.to_string(), cause })
}

/// An advertised address shows that clients are expected from other machines.
fn listeners(file: &dyn Layer) -> Option<Fitted> {
    let (key, cause) = (LISTENERS, ADVERTISED);
    file.value(cause).map(|_| Fitted { key, value: "PLAINTEXT://:9092".to_owned(), cause })
}

/// The operator API leaves its port to a client listener.
fn operator_port(layers: BrokerLayers<'_>) -> Option<Fitted> {
    let key = HttpListener::OPERATOR.address_key;
    let (host, usual) = split_address(layers.find(key).value?.as_text()?)?;
    let mut listeners = ListenerSet::parse(layers).ok()?.listeners;
    listeners.retain(|one| {
        ["", "localhost", &host].contains(&one.host.as_str())
            || one.host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
    });
    let port = (usual..=u16::MAX).find(|port| listeners.iter().all(|one| one.port != *port))?;
    (port != usual).then(|| Fitted { key, value: host_port(&host, port), cause: LISTENERS })
}
