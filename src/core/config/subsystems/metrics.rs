//! The limits on the number of metric series.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// How many series a node exports for topics, partitions and groups.
    MetricsConfig from BrokerLayers<'_> {
        max_group_lag_series: i32 = "ottla.metrics.max.group.lag.series",
        max_partitions: i32 = "ottla.metrics.max.partitions",
        max_topics: i32 = "ottla.metrics.max.topics",
    }
}
