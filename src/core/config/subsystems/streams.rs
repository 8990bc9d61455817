//! The settings of Streams groups.

use crate::config::{
    ConsumerGroupConfig,
    definition::definitions,
    fields::{config_struct, read},
    layers::{BrokerLayers, GroupLayers},
};

definitions! {
    DEFINITIONS:
    "group.streams.max.size" as MAX_SIZE: Int = Some("2147483647"), at_least(1), Medium, ReadOnly,
        "Maximum number of members in a streams group";
}

/// The broker's settings for all Streams groups. It shares a key with [`ConsumerGroupConfig`].
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsConfig {
    pub rebalance_protocols: Vec<String>,
    pub max_size: i32,
}

impl StreamsConfig {
    /// Resolves every field from the layers.
    pub fn resolve(layers: BrokerLayers<'_>) -> Self {
        Self {
            rebalance_protocols: read(layers.find(ConsumerGroupConfig::NAMES.rebalance_protocols)),
            max_size: read(layers.find(MAX_SIZE)),
        }
    }
}

config_struct! {
    /// The settings in force for one Streams group.
    StreamsGroupConfig from GroupLayers<'_>:
    "streams.assignment.interval.ms" as assignment_interval_ms: i32 =
        Some("1000"), at_least(0), Medium, ClusterWide,
        "Minimum interval between assignment updates for this streams group";
    "streams.heartbeat.interval.ms" as heartbeat_interval_ms: i32 =
        Some("5000"), at_least(1), Medium, ClusterWide,
        "Heartbeat interval given to members of this streams group";
    "streams.session.timeout.ms" as session_timeout_ms: i32 =
        Some("45000"), at_least(1), Medium, ClusterWide,
        "Time without a heartbeat after which a member of this streams group is removed";
    "streams.initial.rebalance.delay.ms" as initial_rebalance_delay_ms: i32 =
        Some("3000"), at_least(0), Medium, ClusterWide,
        "Time this streams group waits for more members when it is empty";
    "streams.num.standby.replicas" as standby_replicas: i32 =
        Some("0"), at_least(0), Medium, ClusterWide,
        "Number of standby replicas for each task of this streams group";
    "streams.rack.aware.assignment.tags" as rack_aware_tags: Vec<String> =
        Some(""), Any, Low, ClusterWide,
        "Client tags that members of this streams group should report; the assignor ignores them";
}
