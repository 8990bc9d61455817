//! Broker keys of tiered storage.

use crate::config::definition::definitions;

definitions! {
    REMOTE:
    "follower.fetch.last.tiered.offset.enable": Boolean = Some("false"), Any, Medium, ClusterWide,
        "Let a new follower start from the last offset in remote storage";
    "log.local.retention.bytes": Long = Some("-2"), at_least(-2), Medium, ClusterWide,
        "Local retention size of a log with remote storage; -2 uses log.retention.bytes";
    "log.local.retention.ms": Long = Some("-2"), at_least(-2), Medium, ClusterWide,
        "Local retention time of a log with remote storage; -2 uses log.retention.ms";
    "log.remote.copy.lag.bytes": Long = Some("-1"), at_least(-1), Medium, ClusterWide,
        "Bytes of newer records after which a segment may be copied to remote storage; -1 uses \
         log.local.retention.bytes";
    "log.remote.copy.lag.ms": Long = Some("0"), at_least(-1), Medium, ClusterWide,
        "Age at which a segment may be copied to remote storage; -1 uses log.local.retention.ms";
    "remote.log.index.file.cache.total.size.bytes": Long = Some("1073741824"),
        at_least(1), Low, ClusterWide,
        "Size of the disk cache for indexes fetched from remote storage";
    internal "remote.log.index.file.cache.ttl.ms": Long = Some("900000"),
        at_least(-1), Low, ReadOnly,
        "Time an unused index from remote storage stays cached";
    "remote.log.manager.copy.quota.window.num": Int = Some("11"), at_least(1), Medium, ReadOnly,
        "Number of samples retained for the remote copy quota";
    "remote.log.manager.copy.quota.window.size.seconds": Int = Some("1"),
        at_least(1), Medium, ReadOnly,
        "Duration of each sample for the remote copy quota";
    "remote.log.manager.expiration.thread.pool.size": Int = Some("10"),
        at_least(1), Medium, ClusterWide,
        "Threads that delete expired segments from remote storage";
    "remote.log.manager.fetch.quota.window.num": Int = Some("11"), at_least(1), Medium, ReadOnly,
        "Number of samples retained for the remote fetch quota";
    "remote.log.manager.fetch.quota.window.size.seconds": Int = Some("1"),
        at_least(1), Medium, ReadOnly,
        "Duration of each sample for the remote fetch quota";
    "remote.log.manager.follower.thread.pool.size": Int = Some("2"),
        at_least(1), Medium, ClusterWide,
        "Threads that build a follower's state from remote storage";
    internal "remote.log.manager.task.retry.backoff.max.ms": Long = Some("30000"),
        at_least(1), Low, ReadOnly,
        "Maximum backoff before retrying a remote storage task";
    internal "remote.log.manager.task.retry.backoff.ms": Long = Some("500"),
        at_least(1), Low, ReadOnly,
        "Initial backoff before retrying a remote storage task";
    internal "remote.log.manager.task.retry.jitter": Double = Some("0.2"),
        Fraction(0.0, 0.5), Low, ReadOnly,
        "Random jitter applied to the retry backoff of a remote storage task";
    "remote.log.manager.thread.pool.size": Int = Some("2"), at_least(1), Medium, ReadOnly,
        "Threads of the remote storage tasks";
    "remote.log.metadata.custom.metadata.max.bytes": Int = Some("128"), at_least(0), Low, ReadOnly,
        "Maximum size of the custom metadata that remote storage may add to a segment";
    "remote.log.metadata.manager.class.name": String = Some("org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager"),
        NonEmpty, Medium, ReadOnly,
        "Class of the remote log metadata manager";
    "remote.log.metadata.manager.class.path": String = None, Any, Medium, ReadOnly,
        "Class path of the remote log metadata manager";
    "remote.log.metadata.manager.impl.prefix": String = Some("rlmm.config."),
        NonEmpty, Medium, ReadOnly,
        "Prefix of the properties passed to the remote log metadata manager";
    "remote.log.metadata.manager.listener.name": String = None, NonEmpty, Medium, ReadOnly,
        "Listener that the remote log metadata manager connects to";
    "remote.log.storage.manager.class.name": String = None, NonEmpty, Medium, ReadOnly,
        "Class of the remote storage manager";
    "remote.log.storage.manager.class.path": String = None, Any, Medium, ReadOnly,
        "Class path of the remote storage manager";
    "remote.log.storage.manager.impl.prefix": String = Some("rsm.config."),
        NonEmpty, Medium, ReadOnly,
        "Prefix of the properties passed to the remote storage manager";
    "remote.log.storage.system.enable": Boolean = Some("false"), Any, Medium, ReadOnly,
        "Allow topics to keep old segments in remote storage";
}
