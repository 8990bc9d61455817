//! Keys of topics.

use crate::config::{
    definition::definitions,
    subsystems::schema_validation::{STRATEGIES, TOPIC_NAME_STRATEGY},
    validator::{
        Validator::{
            Any, Between, BetweenOr, Fraction, List, ListOf, NonEmpty, OneOf, ThrottledReplicas,
        },
        at_least,
    },
};

definitions! {
    TOPIC:
    "cleanup.policy": List = Some("delete"),
        ListOf { allowed: &["compact", "delete"], may_be_empty: true }, Medium, ClusterWide,
        "Cleanup policy for old segments: delete, compact or both";
    "compression.gzip.level": Int = Some("-1"), BetweenOr(1, 9, -1), Medium, ClusterWide,
        "Level for compression.type=gzip";
    "compression.lz4.level": Int = Some("9"), Between(1, 17), Medium, ClusterWide,
        "Level for compression.type=lz4";
    "compression.type": String = Some("producer"),
        OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]), Medium, ClusterWide,
        "Compression codec for stored batches; 'producer' keeps the producer's codec";
    "compression.zstd.level": Int = Some("3"), Between(-131_072, 22), Medium, ClusterWide,
        "Level for compression.type=zstd";
    "confluent.key.schema.validation": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Reject a record unless its key is null or has a schema ID that is registered under its subject";
    "confluent.key.subject.name.strategy": String = Some(TOPIC_NAME_STRATEGY),
        OneOf(STRATEGIES), Medium, ClusterWide,
        "How schema validation names the subject of a key";
    "confluent.schema.validation.context.name": String = Some("default"), NonEmpty, Low, ClusterWide,
        "Schema Registry context in which schema validation looks for subjects";
    "confluent.value.schema.validation": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Reject a record unless its value is null or has a schema ID that is registered under its subject";
    "confluent.value.subject.name.strategy": String = Some(TOPIC_NAME_STRATEGY),
        OneOf(STRATEGIES), Medium, ClusterWide,
        "How schema validation names the subject of a value";
    "delete.retention.ms": Long = Some("86400000"), at_least(0), Medium, ClusterWide,
        "Retention time of tombstones on a compacted topic";
    "errors.deadletterqueue.group.enable": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Let share groups use this topic as a dead-letter queue";
    "file.delete.delay.ms": Long = Some("60000"), at_least(0), Medium, ClusterWide,
        "Delay before a deleted file is removed from disk";
    "flush.messages": Long = Some("1"), at_least(1), Medium, ClusterWide,
        "Number of records appended to a partition before it is flushed to disk",
        differs "1 instead of no limit: records are on disk before they are acknowledged";
    "flush.ms": Long = Some("9223372036854775807"), at_least(0), Medium, ClusterWide,
        "Maximum time a record stays in memory before it is flushed to disk";
    "follower.replication.throttled.replicas": List = Some(""),
        ThrottledReplicas, Medium, ClusterWide,
        "Replicas that are throttled as followers, as PARTITION:BROKER,… or *";
    "index.interval.bytes": Int = Some("4096"), at_least(0), Medium, ClusterWide,
        "Bytes of records between offset index entries";
    internal "internal.segment.bytes": Int = None, Any, Medium, ClusterWide,
        "Size of a segment without its lower bound, for tests";
    "leader.replication.throttled.replicas": List = Some(""),
        ThrottledReplicas, Medium, ClusterWide,
        "Replicas that are throttled as leaders, as PARTITION:BROKER,… or *";
    "local.retention.bytes": Long = Some("-2"), at_least(-2), Medium, ClusterWide,
        "Local retention size of a log with remote storage; -2 uses retention.bytes";
    "local.retention.ms": Long = Some("-2"), at_least(-2), Medium, ClusterWide,
        "Local retention time of a log with remote storage; -2 uses retention.ms";
    "max.compaction.lag.ms": Long = Some("9223372036854775807"), at_least(1), Medium, ClusterWide,
        "Maximum time a record remains uncompacted";
    "max.decompressed.message.bytes": Int = Some("2147483639"),
        Between(1, 2_147_483_639), Medium, ClusterWide,
        "Maximum size of one record in a produced batch that is compressed, after decompression";
    "max.message.bytes": Int = Some("1048588"), at_least(0), Medium, ClusterWide,
        "Maximum record batch size, after compression";
    "message.timestamp.after.max.ms": Long = Some("3600000"), at_least(0), Medium, ClusterWide,
        "How far ahead of the broker's clock a record's timestamp may be";
    "message.timestamp.before.max.ms": Long = Some("9223372036854775807"),
        at_least(0), Medium, ClusterWide,
        "How far behind the broker's clock a record's timestamp may be";
    "message.timestamp.type": String = Some("CreateTime"),
        OneOf(&["CreateTime", "LogAppendTime"]), Medium, ClusterWide,
        "Whether record timestamps are the producer's create time or the broker's log append time";
    "min.cleanable.dirty.ratio": Double = Some("0.5"), Fraction(0.0, 1.0), Medium, ClusterWide,
        "Minimum ratio of uncompacted to total log size for a log to be compacted";
    "min.compaction.lag.ms": Long = Some("0"), at_least(0), Medium, ClusterWide,
        "Minimum time a record remains uncompacted";
    "min.insync.replicas": Int = Some("1"), at_least(1), Medium, ClusterWide,
        "In-sync replicas that an acks=all write needs. If unset, half of the replicas, rounded up";
    "ottla.key.payload.validation": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Like confluent.key.schema.validation, and the whole key must also match its schema";
    "ottla.leader.zones": List = Some(""), List { may_be_empty: true }, Medium, ClusterWide,
        "Values of broker.rack that are preferred for the topic's leaders; empty for no preference";
    "ottla.masking.visible.fields": List = Some(""), List { may_be_empty: true }, Medium, ClusterWide,
        "Fields that the console shows to a user with only the masked right, such as \
         key,value.items[*].id,header.trace; it hides all others";
    "ottla.record.validation.enable": Boolean = Some("true"), Any, Low, ClusterWide,
        "Check every produced record; false trusts the batch header, so that a faulty producer can \
         block consumers or make records expire early";
    "ottla.value.payload.validation": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Like confluent.value.schema.validation, and the whole value must also match its schema";
    "preallocate": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Preallocate the file of a new segment on disk";
    "remote.copy.lag.bytes": Long = Some("-1"), at_least(-1), Medium, ClusterWide,
        "Bytes of newer records after which a segment may be copied to remote storage; -1 uses \
         local.retention.bytes";
    "remote.copy.lag.ms": Long = Some("0"), at_least(-1), Medium, ClusterWide,
        "Age at which a segment may be copied to remote storage; -1 uses local.retention.ms";
    "remote.log.copy.disable": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Stop copying segments to remote storage; existing remote segments still expire";
    "remote.log.delete.on.disable": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Delete remote segments when remote storage is disabled";
    "remote.storage.enable": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Keep old segments in remote storage";
    "retention.bytes": Long = Some("-1"), Any, Medium, ClusterWide,
        "Maximum size of a partition before old segments are deleted; -1 for no limit";
    "retention.ms": Long = Some("604800000"), at_least(-1), Medium, ClusterWide,
        "Retention time of records; -1 for no limit";
    "segment.bytes": Int = Some("1073741824"), at_least(1_048_576), Medium, ClusterWide,
        "Maximum size of a log segment";
    "segment.index.bytes": Int = Some("10485760"), at_least(4), Medium, ClusterWide,
        "Maximum size of an index file";
    "segment.jitter.ms": Long = Some("0"), at_least(0), Medium, ClusterWide,
        "Maximum random jitter subtracted from segment.ms";
    "segment.ms": Long = Some("604800000"), at_least(1), Medium, ClusterWide,
        "Maximum time before a new segment is rolled";
    "unclean.leader.election.enable": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Allow a replica outside the ISR to become leader, which may lose records";
}
