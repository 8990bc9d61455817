//! Broker keys of share groups and their coordinator.

use crate::config::definition::definitions;

definitions! {
    SHARE:
    "group.share.assignment.interval.ms": Int = Some("1000"), at_least(0), Medium, ClusterWide,
        "Minimum interval between assignment updates for a share group";
    "group.share.assignors": List = Some("simple"), List { may_be_empty: false }, Medium, ReadOnly,
        "Assignors of share groups";
    "group.share.delivery.count.limit": Int = Some("5"), Between(2, 10), Medium, ReadOnly,
        "Maximum number of delivery attempts for a record in a share group";
    "group.share.heartbeat.interval.ms": Int = Some("5000"), at_least(1), Medium, ReadOnly,
        "Heartbeat interval given to share group members";
    "group.share.max.assignment.interval.ms": Int = Some("15000"), at_least(0), Medium, ReadOnly,
        "Maximum share.assignment.interval.ms that a group may set";
    "group.share.max.delivery.count.limit": Int = Some("10"), Between(5, 25), Medium, ReadOnly,
        "Maximum share.delivery.count.limit that a group may set";
    "group.share.max.heartbeat.interval.ms": Int = Some("15000"), at_least(1), Medium, ReadOnly,
        "Maximum share.heartbeat.interval.ms that a group may set";
    "group.share.max.partition.max.record.locks": Int = Some("4000"),
        Between(2000, 10_000), Medium, ReadOnly,
        "Maximum share.partition.max.record.locks that a group may set";
    "group.share.max.record.lock.duration.ms": Int = Some("60000"),
        Between(30_000, 3_600_000), Medium, ReadOnly,
        "Maximum share.record.lock.duration.ms that a group may set";
    "group.share.max.session.timeout.ms": Int = Some("60000"), at_least(1), Medium, ReadOnly,
        "Maximum share.session.timeout.ms that a group may set";
    "group.share.min.assignment.interval.ms": Int = Some("0"), at_least(0), Medium, ReadOnly,
        "Minimum share.assignment.interval.ms that a group may set";
    "group.share.min.delivery.count.limit": Int = Some("2"), Between(2, 5), Medium, ReadOnly,
        "Minimum share.delivery.count.limit that a group may set";
    "group.share.min.heartbeat.interval.ms": Int = Some("5000"), at_least(1), Medium, ReadOnly,
        "Minimum share.heartbeat.interval.ms that a group may set";
    "group.share.min.partition.max.record.locks": Int = Some("100"),
        Between(100, 2000), Medium, ReadOnly,
        "Minimum share.partition.max.record.locks that a group may set";
    "group.share.min.record.lock.duration.ms": Int = Some("15000"),
        Between(1000, 30_000), Medium, ReadOnly,
        "Minimum share.record.lock.duration.ms that a group may set";
    "group.share.min.session.timeout.ms": Int = Some("45000"), at_least(1), Medium, ReadOnly,
        "Minimum share.session.timeout.ms that a group may set";
    "group.share.partition.max.record.locks": Int = Some("2000"),
        Between(100, 10_000), Medium, ReadOnly,
        "Maximum number of record locks per partition for a share group";
    internal "group.share.persister.class.name": String = Some("org.apache.kafka.server.share.persister.DefaultStatePersister"),
        Any, Medium, ReadOnly,
        "Class that persists the state of share groups";
    "group.share.record.lock.duration.ms": Int = Some("30000"),
        Between(1000, 3_600_000), Medium, ReadOnly,
        "Duration of a record's acquisition lock in a share group";
    "group.share.session.timeout.ms": Int = Some("45000"), at_least(1), Medium, ReadOnly,
        "Time without a heartbeat after which a share group member is removed";
    "share.coordinator.append.linger.ms": Int = Some("-1"), at_least(-1), Medium, ReadOnly,
        "Time the share coordinator accumulates records before appending them; -1 is adaptive";
    "share.coordinator.cached.buffer.max.bytes": Int = Some("1048588"),
        at_least(524_288), Medium, ClusterWide,
        "Maximum size of the append buffer that the share coordinator retains for reuse";
    "share.coordinator.state.topic.compression.codec": Int = Some("0"), Any, High, ReadOnly,
        "Compression codec id of the share state topic";
    "share.coordinator.threads": Int = Some("1"), at_least(1), Medium, ReadOnly,
        "Threads of the share coordinator";
    "share.fetch.purgatory.purge.interval.requests": Int = Some("1000"), Any, Medium, ReadOnly,
        "Purge interval of the share fetch purgatory, in requests";
}
