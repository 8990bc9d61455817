//! The settings for full disks.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The free space that a log directory keeps.
    SpaceConfig from BrokerLayers<'_> {
        reserve_bytes: i64 = "ottla.log.reserve.bytes",
    }
}
