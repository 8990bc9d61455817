//! The configuration of a topic, typed.

use std::collections::BTreeSet;

use super::definition::ValueType;
use super::fields::{FromValue, config_struct, text_enum};
use super::layers::TopicLayers;
use super::value::Value;

text_enum! {
    /// Which codec the broker stores batches in.
    CompressionType {
        /// Not compressed.
        Uncompressed = "uncompressed",
        /// Zstandard.
        Zstd = "zstd",
        /// LZ4.
        Lz4 = "lz4",
        /// Snappy.
        Snappy = "snappy",
        /// gzip.
        Gzip = "gzip",
        /// As the producer chose.
        Producer = "producer",
    }
}

text_enum! {
    /// Whose clock stamps records.
    TimestampType {
        /// The producer's.
        CreateTime = "CreateTime",
        /// The broker's.
        LogAppendTime = "LogAppendTime",
    }
}

/// What is done with old segments. Neither is possible, and keeps everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanupPolicy {
    /// Keep the newest record of each key.
    pub compact: bool,
    /// Delete segments by age and size.
    pub delete: bool,
}

impl FromValue for CleanupPolicy {
    const TYPE: ValueType = ValueType::List;

    fn from_value(value: Option<Value>) -> Option<Self> {
        let value = value?;
        let has = |policy: &str| value.as_list().iter().any(|one| one == policy);
        Some(Self { compact: has("compact"), delete: has("delete") })
    }
}

/// Replicas whose replication is throttled while they are out of sync (KIP-73).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ThrottledReplicas {
    /// None of the topic.
    #[default]
    None,
    /// All of the topic.
    All,
    /// These, as partition and broker.
    Named(BTreeSet<(i32, i32)>),
}

impl ThrottledReplicas {
    /// Whether the replica of `partition` on `broker` is among them.
    pub fn contains(&self, partition: i32, broker: i32) -> bool {
        match self {
            Self::None => false,
            Self::All => true,
            Self::Named(replicas) => replicas.contains(&(partition, broker)),
        }
    }
}

impl FromValue for ThrottledReplicas {
    const TYPE: ValueType = ValueType::List;

    fn from_value(value: Option<Value>) -> Option<Self> {
        let value = value?;
        Some(match value.as_list() {
            [] => Self::None,
            [all] if all == "*" => Self::All,
            pairs => Self::Named(pairs.iter().filter_map(|pair| replica(pair)).collect()),
        })
    }
}

fn replica(pair: &str) -> Option<(i32, i32)> {
    let (partition, broker) = pair.split_once(':')?;
    Some((partition.trim().parse().ok()?, broker.trim().parse().ok()?))
}

config_struct! {
    /// What a partition's log and the produce path need to know of their topic.
    TopicConfig from TopicLayers<'_>:
    "cleanup.policy" as cleanup_policy: CleanupPolicy = Some("delete"),
        ListOf { allowed: &["compact", "delete"], may_be_empty: true }, Medium, ClusterWide,
        "Cleanup policy for old segments: delete, compact or both";
    /// -1 uses the library's default.
    "compression.gzip.level" as compression_gzip_level: i32 =
        Some("-1"), BetweenOr(1, 9, -1), Medium, ClusterWide,
        "Level for compression.type=gzip";
    "compression.lz4.level" as compression_lz4_level: i32 =
        Some("9"), Between(1, 17), Medium, ClusterWide,
        "Level for compression.type=lz4";
    "compression.type" as compression_type: CompressionType =
        Some("producer"), OneOf(CompressionType::TEXTS), Medium, ClusterWide,
        "Compression codec for stored batches; 'producer' keeps the producer's codec";
    "compression.zstd.level" as compression_zstd_level: i32 =
        Some("3"), Between(-131_072, 22), Medium, ClusterWide,
        "Level for compression.type=zstd";
    "delete.retention.ms" as delete_retention_ms: i64 =
        Some("86400000"), at_least(0), Medium, ClusterWide,
        "Retention time of tombstones on a compacted topic";
    /// 1 flushes before every acknowledgement.
    "flush.messages" as flush_messages: i64 = Some("1"), at_least(1), Medium, ClusterWide,
        "Number of records appended to a partition before it is flushed to disk",
        differs "1 instead of no limit: records are on disk before they are acknowledged";
    "flush.ms" as flush_ms: i64 = Some("9223372036854775807"), at_least(0), Medium, ClusterWide,
        "Maximum time a record stays in memory before it is flushed to disk";
    "follower.replication.throttled.replicas"
        as follower_replication_throttled_replicas: ThrottledReplicas =
        Some(""), ThrottledReplicas, Medium, ClusterWide,
        "Replicas that are throttled as followers, as PARTITION:BROKER,… or *";
    "index.interval.bytes" as index_interval_bytes: i32 =
        Some("4096"), at_least(0), Medium, ClusterWide,
        "Bytes of records between offset index entries";
    "leader.replication.throttled.replicas"
        as leader_replication_throttled_replicas: ThrottledReplicas =
        Some(""), ThrottledReplicas, Medium, ClusterWide,
        "Replicas that are throttled as leaders, as PARTITION:BROKER,… or *";
    "max.compaction.lag.ms" as max_compaction_lag_ms: i64 =
        Some("9223372036854775807"), at_least(1), Medium, ClusterWide,
        "Maximum time a record remains uncompacted";
    "max.message.bytes" as max_message_bytes: i32 =
        Some("1048588"), at_least(0), Medium, ClusterWide,
        "Maximum record batch size, after compression";
    "message.timestamp.after.max.ms" as message_timestamp_after_max_ms: i64 =
        Some("3600000"), at_least(0), Medium, ClusterWide,
        "How far ahead of the broker's clock a record's timestamp may be";
    "message.timestamp.before.max.ms" as message_timestamp_before_max_ms: i64 =
        Some("9223372036854775807"), at_least(0), Medium, ClusterWide,
        "How far behind the broker's clock a record's timestamp may be";
    "message.timestamp.type" as message_timestamp_type: TimestampType =
        Some("CreateTime"), OneOf(TimestampType::TEXTS), Medium, ClusterWide,
        "Whether record timestamps are the producer's create time or the broker's log append time";
    "min.cleanable.dirty.ratio" as min_cleanable_dirty_ratio: f64 =
        Some("0.5"), Fraction(0.0, 1.0), Medium, ClusterWide,
        "Minimum ratio of uncompacted to total log size for a log to be compacted";
    "min.compaction.lag.ms" as min_compaction_lag_ms: i64 =
        Some("0"), at_least(0), Medium, ClusterWide,
        "Minimum time a record remains uncompacted";
    "min.insync.replicas" as min_insync_replicas: i32 = Some("1"), at_least(1), Medium, ClusterWide,
        "In-sync replicas that an acks=all write needs. If unset, half of the replicas, rounded up";
    "retention.bytes" as retention_bytes: i64 = Some("-1"), Any, Medium, ClusterWide,
        "Maximum size of a partition before old segments are deleted; -1 for no limit";
    "retention.ms" as retention_ms: i64 = Some("604800000"), at_least(-1), Medium, ClusterWide,
        "Retention time of records; -1 for no limit";
    "segment.bytes" as segment_bytes: i32 =
        Some("1073741824"), at_least(1_048_576), Medium, ClusterWide,
        "Maximum size of a log segment";
    "segment.index.bytes" as segment_index_bytes: i32 =
        Some("10485760"), at_least(4), Medium, ClusterWide,
        "Maximum size of an index file";
    "segment.jitter.ms" as segment_jitter_ms: i64 = Some("0"), at_least(0), Medium, ClusterWide,
        "Maximum random jitter subtracted from segment.ms";
    "segment.ms" as segment_ms: i64 = Some("604800000"), at_least(1), Medium, ClusterWide,
        "Maximum time before a new segment is rolled";
    "unclean.leader.election.enable" as unclean_leader_election_enable: bool =
        Some("false"), Any, Medium, ClusterWide,
        "Allow a replica outside the ISR to become leader, which may lose records";
}

config_struct! {
    /// Further topic settings for the produce path.
    ProduceConfig from TopicLayers<'_>:
    "max.decompressed.message.bytes" as max_decompressed_message_bytes: i32 =
        Some("2147483639"), Between(1, 2_147_483_639), Medium, ClusterWide,
        "Maximum size of one record in a produced batch that is compressed, after decompression";
    "ottla.record.validation.enable" as ottla_record_validation_enable: bool =
        Some("true"), Any, Low, ClusterWide,
        "Check every produced record; false trusts the batch header, so that a faulty producer can \
         block consumers or make records expire early";
}

impl Default for TopicConfig {
    /// The configuration of a topic for which, and for whose broker, nothing is set.
    fn default() -> Self {
        let broker = super::layers::BrokerLayers::DEFAULTS;
        Self::resolve(TopicLayers { topic: &(), broker })
    }
}
