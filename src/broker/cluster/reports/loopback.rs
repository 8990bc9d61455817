//! Warnings about loopback addresses that are advertised in a cluster of several machines.

use std::{collections::BTreeSet, net::IpAddr};

use ottla_core::{
    base::NodeId,
    config::{Address, NodeConfig},
};
use ottla_metadata::{CLUSTER_LISTENER, MetadataImage};
use ottla_transport::Transport;

use crate::LocalNode;

/// The warnings for a starting node, which knows its peers only from its seeds.
pub fn loopback_warnings(config: &NodeConfig) -> Vec<String> {
    let own = &config.cluster_advertised_listener;
    if !has_remote_seed(&config.seeds, Some(&own.host)) {
        return Vec::new();
    }
    let clients = config.advertised_listeners.iter().map(|one| (&*one.name, &*one.host));
    let listeners = clients.chain([(CLUSTER_LISTENER, &*own.host)]);
    listeners.filter_map(|(name, host)| warning(config.node_id, name, host)).collect()
}

/// The warnings for all registered brokers and connected peers.
pub(crate) fn cluster_warnings(local: &LocalNode, image: &MetadataImage) -> Vec<String> {
    let peers = local.transport().map(Transport::inbound_peers).unwrap_or_default();
    let own = image.broker(local.node_id()).and_then(|own| own.endpoint(CLUSTER_LISTENER));
    let has_remote_peer = peers.iter().any(|peer| !is_loopback_ip(peer.remote.ip()));
    if !has_remote_peer && !has_remote_seed(&local.config().seeds, own.map(|own| &*own.host)) {
        return Vec::new();
    }
    let mut warnings = BTreeSet::new();
    for broker in image.nodes() {
        let endpoints = broker.endpoints.iter();
        warnings.extend(endpoints.filter_map(|one| warning(broker.id, &one.name, &one.host)));
    }
    // A node that its peers cannot reach may never register.
    for peer in &peers {
        let advertised = peer.advertised.as_ref();
        warnings
            .extend(advertised.and_then(|at| warning(peer.node_id, CLUSTER_LISTENER, &at.host)));
    }
    warnings.into_iter().collect()
}

fn has_remote_seed(seeds: &[Address], own_host: Option<&str>) -> bool {
    seeds.iter().any(|seed| !is_loopback(&seed.host) && Some(&*seed.host) != own_host)
}

pub fn is_loopback(host: &str) -> bool {
    let name = host.trim_end_matches('.').to_ascii_lowercase();
    name == "localhost" || name.ends_with(".localhost") || host.parse().is_ok_and(is_loopback_ip)
}

fn is_loopback_ip(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

fn warning(node: NodeId, listener: &str, host: &str) -> Option<String> {
    if !is_loopback(host) {
        return None;
    }
    let (audience, key) = if listener == CLUSTER_LISTENER {
        ("to other nodes".to_owned(), "ottla.cluster.advertised.listener")
    } else {
        (format!("to clients of listener {listener}"), "advertised.listeners")
    };
    Some(format!(
        "node {node} advertises the loopback address {host} {audience}, but the cluster has nodes \
         on other machines. Connections from other machines to this address will fail: set {key} \
         on node {node} to an address that they can reach"
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ottla_core::base::{DirectoryId, Runtimes};
    use ottla_metadata::{
        Batch,
        records::{BrokerEndpoint, RegisterBrokerRecord},
    };
    use ottla_quorum::Member;
    use uuid::Uuid;

    use super::*;
    use crate::ClusterConfig;

    fn config(client: &str, cluster: &str, seeds: &str) -> NodeConfig {
        let settings = [
            ("node.id", "1".to_owned()),
            ("log.dirs", "/data".to_owned()),
            ("advertised.listeners", format!("PLAINTEXT://{client}:9092")),
            ("ottla.cluster.advertised.listener", format!("{cluster}:9192")),
            ("ottla.seeds", seeds.to_owned()),
        ];
        NodeConfig::from_settings(settings.map(|(key, value)| (key.to_owned(), value)).into())
            .unwrap()
    }

    #[test]
    fn a_node_with_remote_seeds_warns_about_each_loopback_address() {
        let warnings = |client, cluster, seeds| loopback_warnings(&config(client, cluster, seeds));
        for host in ["127.0.0.1", "127.0.1.1", "localhost", "[::1]", "[::ffff:127.0.0.1]"] {
            let [client] = &warnings(host, "a", "a:9192,b:9192")[..] else { panic!("{host}") };
            assert!(client.contains("set advertised.listeners on node 1"), "{client}");
            let [cluster] = &warnings("a", host, "b:9192")[..] else { panic!("{host}") };
            assert!(cluster.contains("set ottla.cluster.advertised.listener"), "{cluster}");
        }
        assert!(warnings("a", "a", "b:9192").is_empty());
        assert!(warnings("localhost", "localhost", "127.0.0.1:9193").is_empty());
        assert!(warnings("localhost", "a", "a:9192").is_empty());
    }

    #[tokio::test]
    async fn the_status_warns_about_other_brokers() {
        let endpoint = BrokerEndpoint {
            name: "PLAINTEXT".to_owned(),
            host: "localhost".to_owned(),
            ..BrokerEndpoint::default()
        };
        let broker =
            RegisterBrokerRecord { broker_id: 2, end_points: vec![endpoint], ..Default::default() };
        let image = MetadataImage::default().apply(1, &Batch::new(vec![broker.into()])).0;
        let warnings = |seeds| {
            let cluster_config = ClusterConfig {
                member: Member { node_id: NodeId(1), directory_id: DirectoryId(Uuid::nil()) },
                cluster_id: None,
                seeds: config("a", "a", seeds).seeds,
                voters_target: 0,
                suspicion_timeout: Duration::ZERO,
                seed: 1,
            };
            cluster_warnings(&LocalNode::new(cluster_config, Runtimes::default()), &image)
        };
        assert!(warnings("b:9192")[0].starts_with("node 2 advertises the loopback address"));
        assert!(warnings("localhost:9192").is_empty());
    }
}
