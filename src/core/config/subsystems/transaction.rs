//! The settings of the transaction coordinator.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The `transaction.*` settings of the coordinator and its topic.
    TransactionConfig from BrokerLayers<'_> {
        /// The longest transaction timeout that a producer may request.
        max_timeout_ms: i32 = "transaction.max.timeout.ms",
        /// The idle time after which a transactional id is forgotten.
        id_expiration_ms: i32 = "transactional.id.expiration.ms",
        /// The interval between scans for such ids.
        id_expiration_check_interval_ms: i32 =
            "transaction.remove.expired.transaction.cleanup.interval.ms",
        /// Whether a leader verifies that an older client has added a partition to its transaction.
        verify_partitions: bool = "transaction.partition.verification.enable",
        /// The size of each read while a shard loads.
        load_buffer_bytes: i32 = "transaction.state.log.load.buffer.size",
        /// The topic's `min.insync.replicas`.
        topic_min_isr: i32 = "transaction.state.log.min.isr",
        /// The topic's partition count.
        topic_partitions: i32 = "transaction.state.log.num.partitions",
        /// The topic's target replication factor.
        topic_replication_factor: i16 = "transaction.state.log.replication.factor",
        /// The topic's `segment.bytes`.
        topic_segment_bytes: i32 = "transaction.state.log.segment.bytes",
    }
}
