//! The settings of the transaction coordinator.

use crate::config::{fields::config_struct, layers::BrokerLayers};

config_struct! {
    /// The `transaction.*` settings of the coordinator and its topic.
    TransactionConfig from BrokerLayers<'_>:
    "transaction.max.timeout.ms" as max_timeout_ms: i32 =
        Some("900000"), at_least(1), High, ReadOnly,
        "Maximum transaction timeout that a producer may request";
    "transactional.id.expiration.ms" as id_expiration_ms: i32 =
        Some("604800000"), at_least(1), High, ReadOnly,
        "Idle time after which a transactional id expires";
    "transaction.remove.expired.transaction.cleanup.interval.ms"
        as id_expiration_check_interval_ms: i32 = Some("3600000"), at_least(1), Low, ReadOnly,
        "Interval between checks for expired transactional ids";
    /// The partition's leader checks this for older clients.
    "transaction.partition.verification.enable" as verify_partitions: bool =
        Some("true"), Any, Low, ClusterWide,
        "Check that a partition is part of the transaction before a write";
    "transaction.state.log.load.buffer.size" as load_buffer_bytes: i32 =
        Some("5242880"), at_least(1), High, ReadOnly,
        "Batch size in bytes for loading transaction state";
    "transaction.state.log.min.isr" as topic_min_isr: i32 = Some("2"), at_least(1), High, ReadOnly,
        "min.insync.replicas of the transaction topic";
    "transaction.state.log.num.partitions" as topic_partitions: i32 =
        Some("50"), at_least(1), High, ReadOnly,
        "Number of partitions of the transaction topic; cannot change after the topic is created";
    "transaction.state.log.replication.factor" as topic_replication_factor: i16 =
        Some("3"), at_least(1), High, ReadOnly,
        "Replication factor of the transaction topic";
    "transaction.state.log.segment.bytes" as topic_segment_bytes: i32 =
        Some("104857600"), at_least(1), High, ReadOnly,
        "Segment size of the transaction topic";
}
