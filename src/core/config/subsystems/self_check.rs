//! The settings with which a node checks its own clock and progress.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// When a node distrusts its wall clock, and when it counts as stuck.
    SelfCheckConfig from BrokerLayers<'_> {
        clock_max_skew_ms: i64 = "ottla.clock.max.skew.ms",
        clock_jump_hold_ms: i64 = "ottla.clock.jump.hold.ms",
        stall_timeout_ms: i32 = "ottla.broker.stall.timeout.ms",
    }
}
