//! The settings for finding and repairing damaged logs.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The limits of the scrub, of the files that a repair keeps, and of an election's wait for logs.
    RepairConfig from BrokerLayers<'_> {
        candidate_timeout_ms: i64 = "ottla.election.candidate.timeout.ms",
        quarantine_bytes: i64 = "ottla.log.quarantine.bytes",
        scrub_bytes_per_second: i64 = "ottla.log.scrub.bytes.per.second",
        scrub_interval_ms: i64 = "ottla.log.scrub.interval.ms",
    }
}
