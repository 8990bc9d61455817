//! The balancer's settings that `BrokerConfig` does not have.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The limit of the balancer's in-flight moves.
    BalancerConfig from BrokerLayers<'_> {
        max_inflight_bytes: i64 = "ottla.balancer.max.inflight.bytes",
    }
}

/// The keys that decide which replica leads or is in sync. They are read by name.
pub(in crate::config) const LEADER_KEYS: &[&str] =
    &["ottla.leader.rebalance.delay.ms", "ottla.leader.zones", "ottla.replica.slow.threshold.ms"];
