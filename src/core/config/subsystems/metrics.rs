//! The limits on the number of metric series.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// How many series a node exports for topics, partitions and groups.
    MetricsConfig from BrokerLayers<'_>:
    "ottla.metrics.max.group.lag.series" as max_group_lag_series: i32 =
        Some("10000"), at_least(0), Low, ClusterWide,
        "Series of consumer and share group lag that a node exports; beyond this, partitions and \
         then groups are added up";
    "ottla.metrics.max.partitions" as max_partitions: i32 =
        Some("10000"), at_least(0), Low, ClusterWide,
        "Partitions for which a node exports offsets, size and state in its detailed metrics; the \
         others are counted in ottla_partitions_left_out";
    "ottla.metrics.max.topics" as max_topics: i32 = Some("2000"), at_least(0), Low, ClusterWide,
        "Topics for which a node exports traffic and size; the others are added up in one series";
}
