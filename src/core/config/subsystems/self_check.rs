//! The settings with which a node checks its own clock and progress.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// When a node distrusts its wall clock, and when it counts as stuck.
    SelfCheckConfig from BrokerLayers<'_>:
    "ottla.clock.max.skew.ms" as clock_max_skew_ms: i64 =
        Some("60000"), at_least(5000), Low, ClusterWide,
        "Largest jump of a node's clock, or difference from the majority of the voters, at which it \
         still expires data by time";
    "ottla.clock.jump.hold.ms" as clock_jump_hold_ms: i64 =
        Some("3600000"), at_least(0), Low, ClusterWide,
        "Longest time that a node expires nothing after a jump of its clock that other nodes do not \
         confirm";
    "ottla.broker.stall.timeout.ms" as stall_timeout_ms: i32 =
        Some("10000"), at_least(1000), Low, ReadOnly,
        "Time without progress of the data threads after which a broker gives up its leaderships; \
         three times this for a single thread, or for the reads of a log directory";
}
