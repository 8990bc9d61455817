//! The settings of consumer groups (KIP-848).

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The `group.consumer.*` settings of the group coordinator.
    ConsumerGroupConfig from BrokerLayers<'_> {
        /// The enabled group protocols.
        rebalance_protocols: Vec<String> = "group.coordinator.rebalance.protocols",
        /// The assignors that members may request. The first is the default.
        assignors: Vec<String> = "group.consumer.assignors",
        /// The most members of one group.
        max_size: i32 = "group.consumer.max.size",
        /// The directions in which a group with members may change its protocol.
        migration_policy: String = "group.consumer.migration.policy",
        /// The age at which the matches of a regular expression are refreshed.
        regex_refresh_interval_ms: i32 = "group.consumer.regex.refresh.interval.ms",
        /// The default of `consumer.assignment.interval.ms`.
        assignment_interval_ms: i32 = "group.consumer.assignment.interval.ms",
        /// Its minimum.
        min_assignment_interval_ms: i32 = "group.consumer.min.assignment.interval.ms",
        /// Its maximum.
        max_assignment_interval_ms: i32 = "group.consumer.max.assignment.interval.ms",
        /// The default of `consumer.heartbeat.interval.ms`.
        heartbeat_interval_ms: i32 = "group.consumer.heartbeat.interval.ms",
        /// Its minimum.
        min_heartbeat_interval_ms: i32 = "group.consumer.min.heartbeat.interval.ms",
        /// Its maximum.
        max_heartbeat_interval_ms: i32 = "group.consumer.max.heartbeat.interval.ms",
        /// The default of `consumer.session.timeout.ms`.
        session_timeout_ms: i32 = "group.consumer.session.timeout.ms",
        /// Its minimum.
        min_session_timeout_ms: i32 = "group.consumer.min.session.timeout.ms",
        /// Its maximum.
        max_session_timeout_ms: i32 = "group.consumer.max.session.timeout.ms",
    }
}
