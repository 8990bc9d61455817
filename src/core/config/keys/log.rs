//! Broker keys of partition logs, many of them the defaults of topic keys.

use crate::config::{CompressionType, TimestampType, definition::definitions};

definitions! {
    LOG:
    "compression.gzip.level": Int = Some("-1"), BetweenOr(1, 9, -1), Medium, ClusterWide,
        "Level for compression.type=gzip";
    "compression.lz4.level": Int = Some("9"), Between(1, 17), Medium, ClusterWide,
        "Level for compression.type=lz4";
    "compression.type": String = Some("producer"), OneOf(CompressionType::TEXTS), High, ClusterWide,
        "Compression codec for stored batches; 'producer' keeps the producer's codec";
    "compression.zstd.level": Int = Some("3"), Between(-131_072, 22), Medium, ClusterWide,
        "Level for compression.type=zstd";
    "cordoned.log.dirs": List = Some(""), List { may_be_empty: true }, Medium, PerBroker,
        "Cordoned log directories, which receive no new replicas";
    "log.cleaner.delete.retention.ms": Long = Some("86400000"), at_least(0), Medium, ClusterWide,
        "Retention time of tombstones on a compacted topic";
    "log.cleaner.io.buffer.load.factor": Double = Some("0.9"), Any, Medium, ClusterWide,
        "Maximum load factor of the log cleaner's deduplication buffer";
    "log.cleaner.io.buffer.size": Int = Some("524288"), at_least(0), Medium, ClusterWide,
        "Total memory for log cleaner I/O buffers, across all threads";
    "log.cleaner.max.compaction.lag.ms" as MAX_LAG: Long =
        Some("9223372036854775807"), at_least(1), Medium, ClusterWide,
        "Maximum time a record remains uncompacted";
    "log.cleaner.min.cleanable.ratio": Double = Some("0.5"),
        Fraction(0.0, 1.0), Medium, ClusterWide,
        "Minimum ratio of uncompacted to total log size for a log to be compacted";
    "log.cleaner.min.compaction.lag.ms" as MIN_LAG: Long =
        Some("0"), at_least(0), Medium, ClusterWide,
        "Minimum time a record remains uncompacted";
    "log.cleanup.policy": List = Some("delete"),
        ListOf { allowed: &["compact", "delete"], may_be_empty: true }, Medium, ClusterWide,
        "Cleanup policy for old segments: delete, compact or both";
    "log.flush.interval.messages": Long = Some("1"), at_least(1), High, ClusterWide,
        "Number of records appended to a partition before it is flushed to disk",
        differs "1 instead of no limit: records are on disk before they are acknowledged";
    "log.flush.interval.ms": Long = None, at_least(0), High, ClusterWide,
        "Maximum time a record stays in memory before it is flushed to disk";
    "log.flush.scheduler.interval.ms": Long = Some("9223372036854775807"), Any, High, ReadOnly,
        "Interval between checks for logs to flush";
    "log.flush.start.offset.checkpoint.interval.ms": Int = Some("60000"),
        at_least(0), High, ReadOnly,
        "Interval between log start offset checkpoints";
    "log.index.interval.bytes": Int = Some("4096"), at_least(0), Medium, ClusterWide,
        "Bytes of records between offset index entries";
    "log.index.size.max.bytes": Int = Some("10485760"), at_least(4), Medium, ClusterWide,
        "Maximum size of an index file";
    internal "log.initial.task.delay.ms": Long = Some("30000"), at_least(0), Low, ReadOnly,
        "Delay after startup before periodic log tasks begin";
    "log.message.timestamp.after.max.ms": Long = Some("3600000"), at_least(0), Medium, ClusterWide,
        "How far ahead of the broker's clock a record's timestamp may be";
    "log.message.timestamp.before.max.ms": Long = Some("9223372036854775807"),
        at_least(0), Medium, ClusterWide,
        "How far behind the broker's clock a record's timestamp may be";
    "log.message.timestamp.type": String =
        Some("CreateTime"), OneOf(TimestampType::TEXTS), Medium, ClusterWide,
        "Whether record timestamps are the producer's create time or the broker's log append time";
    "log.preallocate": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Preallocate the file of a new segment on disk";
    "log.retention.bytes": Long = Some("-1"), Any, High, ClusterWide,
        "Maximum size of a partition before old segments are deleted; -1 for no limit";
    "log.retention.hours": Int = Some("168"), Any, High, ReadOnly,
        "Retention time in hours, used if neither log.retention.minutes nor log.retention.ms is \
         set";
    "log.retention.minutes": Int = None, Any, High, ReadOnly,
        "Retention time in minutes, used if log.retention.ms is not set";
    "log.retention.ms" as RETENTION: Long = None, Any, High, ClusterWide,
        "Retention time of records; at least 1, or -1 for no limit";
    "log.roll.hours": Int = Some("168"), at_least(1), High, ReadOnly,
        "Maximum hours before a new segment is rolled, used if log.roll.ms is not set";
    "log.roll.jitter.hours": Int = Some("0"), at_least(0), High, ReadOnly,
        "Maximum random jitter in hours subtracted from the roll time, used if log.roll.jitter.ms \
         is not set";
    "log.roll.jitter.ms": Long = None, at_least(0), High, ClusterWide,
        "Maximum random jitter subtracted from log.roll.ms";
    "log.roll.ms": Long = None, at_least(1), High, ClusterWide,
        "Maximum time before a new segment is rolled";
    "log.segment.bytes": Int = Some("1073741824"), at_least(1_048_576), High, ClusterWide,
        "Maximum size of a log segment";
    "log.segment.delete.delay.ms": Long = Some("60000"), at_least(0), High, ClusterWide,
        "Delay before a deleted file is removed from disk";
    "max.decompressed.message.bytes": Int = Some("2147483639"),
        Between(1, 2_147_483_639), Medium, ClusterWide,
        "Maximum size of one record in a produced batch that is compressed, after decompression";
    "ottla.leader.zones": List = Some(""), List { may_be_empty: true }, Medium, ClusterWide,
        "Values of broker.rack that are preferred for leaders, unless the topic overrides this; \
         empty for no preference";
    "ottla.record.validation.enable": Boolean = Some("true"), Any, Low, ClusterWide,
        "Check every produced record, unless the topic overrides this; false trusts the batch \
         header";
    internal "producer.id.expiration.check.interval.ms": Int = Some("600000"),
        at_least(1), Low, ReadOnly,
        "Interval between checks for expired producer ids";
}
