//! The settings of Streams groups.

use crate::config::{
    checks::group_rules,
    fields::config_struct,
    layers::{BrokerLayers, GroupLayers},
};

config_struct! {
    /// The broker's settings for all Streams groups.
    StreamsConfig from BrokerLayers<'_> {
        rebalance_protocols: Vec<String> = "group.coordinator.rebalance.protocols",
        max_size: i32 = "group.streams.max.size",
    }
}

config_struct! {
    /// The settings in force for one Streams group.
    StreamsGroupConfig from GroupLayers<'_> {
        assignment_interval_ms: i32 = "streams.assignment.interval.ms",
        heartbeat_interval_ms: i32 = "streams.heartbeat.interval.ms",
        session_timeout_ms: i32 = "streams.session.timeout.ms",
        initial_rebalance_delay_ms: i32 = "streams.initial.rebalance.delay.ms",
        standby_replicas: i32 = "streams.num.standby.replicas",
        rack_aware_tags: Vec<String> = "streams.rack.aware.assignment.tags",
    }
}

pub(in crate::config) fn has_effect(name: &str) -> bool {
    StreamsConfig::KEYS.contains(&name)
        || StreamsGroupConfig::KEYS.contains(&name)
        || group_rules::is_default_or_limit(name, StreamsGroupConfig::KEYS)
}
