//! The settings for finding and repairing damaged logs.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The limits of the scrub, of the files that a repair keeps, and of an election's wait for logs.
    RepairConfig from BrokerLayers<'_>:
    "ottla.election.candidate.timeout.ms" as candidate_timeout_ms: i64 =
        Some("-1"), at_least(-1), Medium, ClusterWide,
        "Time that a crashed in-sync replica waits for the others to confirm its log before it \
         leads, which loses any records that it lost without noticing; -1 waits indefinitely";
    "ottla.log.quarantine.bytes" as quarantine_bytes: i64 =
        Some("2147483648"), at_least(0), Low, ClusterWide,
        "Space in each log directory for damaged files that a repair has replaced; the oldest are \
         removed first";
    "ottla.log.scrub.bytes.per.second" as scrub_bytes_per_second: i64 =
        Some("8388608"), at_least(0), Low, ClusterWide,
        "Rate at which each log directory is read in the background to find damage, and each \
         compacted partition's copy in the object store; 0 turns the scrub off";
    "ottla.log.scrub.interval.ms" as scrub_interval_ms: i64 =
        Some("86400000"), at_least(100), Low, ClusterWide,
        "Minimum time between the starts of two scrubs of a log directory, or of a partition's \
         manifest and copy in the object store";
}
