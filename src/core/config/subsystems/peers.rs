//! Settings of the connections between nodes.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The `ottla.cluster.*` settings that `NodeConfig` lacks.
    PeerConfig from BrokerLayers<'_> {
        connect_timeout_ms: i32 = "ottla.cluster.connect.timeout.ms",
    }
}
