//! The settings for full disks.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The free space that a log directory keeps.
    SpaceConfig from BrokerLayers<'_>:
    "ottla.log.reserve.bytes" as reserve_bytes: i64 = Some("-1"), at_least(-1), Medium, ClusterWide,
        "Free space below which a log directory rejects produce requests; -1 is 1% of its volume, \
         at least an eighth of it up to 256 MiB, and at most 10 GiB";
}
