//! The settings of consumer groups (KIP-848).

use crate::config::{definition::definitions, fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The `group.consumer.*` settings of the group coordinator.
    ConsumerGroupConfig from BrokerLayers<'_>:
    "group.coordinator.rebalance.protocols" as rebalance_protocols: Vec<String> =
        Some("classic,consumer,streams"),
        ListOf { allowed: &["consumer", "classic", "share", "streams"], may_be_empty: false },
        Medium, ReadOnly,
        "Enabled rebalance protocols";
    "group.consumer.assignors" as assignors: Vec<String> =
        Some("uniform,range"), List { may_be_empty: false }, Medium, ReadOnly,
        "Server-side assignors for consumer groups; the first is the default";
    "group.consumer.max.size" as max_size: i32 = Some("2147483647"), at_least(1), Medium, ReadOnly,
        "Maximum number of members in a consumer group";
    "group.consumer.migration.policy" as migration_policy: String = Some("bidirectional"),
        OneOfAnyCase(&["disabled", "downgrade", "upgrade", "bidirectional"]), Medium, ReadOnly,
        "Policy for migrating groups between the classic and consumer protocols";
    internal "group.consumer.regex.refresh.interval.ms" as regex_refresh_interval_ms: i32 =
        Some("600000"), at_least(10_000), Medium, ReadOnly,
        "Interval between refreshes of regular expression subscriptions";
    "group.consumer.assignment.interval.ms" as assignment_interval_ms: i32 =
        Some("1000"), at_least(0), Medium, ClusterWide,
        "Minimum interval between assignment updates for a consumer group";
    "group.consumer.min.assignment.interval.ms" as min_assignment_interval_ms: i32 =
        Some("0"), at_least(0), Medium, ReadOnly,
        "Minimum consumer.assignment.interval.ms that a group may set";
    "group.consumer.max.assignment.interval.ms" as max_assignment_interval_ms: i32 =
        Some("15000"), at_least(0), Medium, ReadOnly,
        "Maximum consumer.assignment.interval.ms that a group may set";
    "group.consumer.heartbeat.interval.ms" as heartbeat_interval_ms: i32 =
        Some("5000"), at_least(1), Medium, ReadOnly,
        "Heartbeat interval given to consumer group members";
    "group.consumer.min.heartbeat.interval.ms" as min_heartbeat_interval_ms: i32 =
        Some("5000"), at_least(1), Medium, ReadOnly,
        "Minimum consumer.heartbeat.interval.ms that a group may set";
    "group.consumer.max.heartbeat.interval.ms" as max_heartbeat_interval_ms: i32 =
        Some("15000"), at_least(1), Medium, ReadOnly,
        "Maximum consumer.heartbeat.interval.ms that a group may set";
    "group.consumer.session.timeout.ms" as session_timeout_ms: i32 =
        Some("45000"), at_least(1), Medium, ReadOnly,
        "Time without a heartbeat after which a consumer group member is removed";
    "group.consumer.min.session.timeout.ms" as min_session_timeout_ms: i32 =
        Some("45000"), at_least(1), Medium, ReadOnly,
        "Minimum consumer.session.timeout.ms that a group may set";
    "group.consumer.max.session.timeout.ms" as max_session_timeout_ms: i32 =
        Some("60000"), at_least(1), Medium, ReadOnly,
        "Maximum consumer.session.timeout.ms that a group may set";
}

definitions! {
    /// The group keys that the coordinator reads.
    GROUP_DEFINITIONS:
    "consumer.assignment.interval.ms": Int = Some("1000"), at_least(0), Medium, ClusterWide,
        "Minimum interval between assignment updates for this consumer group";
    "consumer.heartbeat.interval.ms": Int = Some("5000"), at_least(1), Medium, ClusterWide,
        "Heartbeat interval given to members of this consumer group";
    "consumer.session.timeout.ms": Int = Some("45000"), at_least(1), Medium, ClusterWide,
        "Time without a heartbeat after which a member of this consumer group is removed";
}
