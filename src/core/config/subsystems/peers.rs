//! Settings of the connections between nodes.

use crate::config::{definition::definitions, fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The `ottla.cluster.*` settings that `NodeConfig` lacks.
    PeerConfig from BrokerLayers<'_>:
    "ottla.cluster.connect.timeout.ms" as connect_timeout_ms: i32 =
        Some("1000"), Between(100, 60_000), Low, ReadOnly,
        "Time to wait for another node's first response to a new connection; each later step of \
         the handshake may take five times as long, and ottla.cluster.idle.timeout.ms applies too";
}

definitions! {
    /// The keys that `NodeConfig` parses into addresses and paths.
    DEFINITIONS:
    "ottla.cluster.listener" as ADDRESS: String = Some("0.0.0.0:9192"), Any, High, ReadOnly,
        "Listen address for inter-node traffic (QUIC over UDP), as HOST:PORT; an empty host \
         listens on IPv4 and IPv6";
    "ottla.cluster.advertised.listener" as ADVERTISED_ADDRESS: String = None, Any, High, ReadOnly,
        "Address advertised to other nodes, as HOST:PORT; defaults to ottla.cluster.listener, with \
         the canonical host name in place of a wildcard address";
    "ottla.cluster.tls.ca" as TLS_CA: String = None, Any, High, ReadOnly,
        "PEM file with the CA certificates that sign the cluster's node certificates";
    "ottla.cluster.tls.cert" as TLS_CERT: String = None, Any, High, ReadOnly,
        "PEM file with this node's certificate; create one with `ottla cert node`";
    "ottla.cluster.tls.key" as TLS_KEY: String = None, Any, High, ReadOnly,
        "PEM file with this node's private key";
}
