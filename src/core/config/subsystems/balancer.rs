//! The settings of the balancer and of leadership that `BrokerConfig` does not have.

use crate::config::{definition::definitions, fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The limit of the balancer's in-flight moves.
    BalancerConfig from BrokerLayers<'_>:
    "ottla.balancer.max.inflight.bytes" as max_inflight_bytes: i64 =
        Some("268435456"), at_least(1024), High, ClusterWide,
        "Total size of the replicas that the balancer lets one node receive, and send, at a time; a \
         replica counts as at most half of this";
}

definitions! {
    /// The keys that decide which replica leads or is in sync.
    DEFINITIONS:
    "ottla.broker.unfence.backoff.max.ms": Int = Some("30000"), at_least(0), Low, ReadOnly,
        "Longest time the controller keeps a repeatedly fenced broker fenced; 0 disables flap \
         damping";
    "ottla.leader.rebalance.delay.ms": Long = Some("15000"), at_least(-1), Low, ClusterWide,
        "Time a partition must be stable before its leadership returns to the preferred replica \
         ahead of the periodic check; -1 for never, which is the default if \
         leader.imbalance.check.interval.seconds is set";
    "ottla.replica.slow.threshold.ms": Long = Some("100"), at_least(-1), Medium, ClusterWide,
        "Delay behind its peers from which a replica that is also ten times slower than they are \
         leaves the ISR after a second; -1 waits for replica.lag.time.max.ms";
}

definitions! {
    TOPIC_DEFINITIONS:
    "ottla.leader.zones": List = Some(""), List { may_be_empty: true }, Medium, ClusterWide,
        "Values of broker.rack that are preferred for the topic's leaders; empty for no preference";
}
