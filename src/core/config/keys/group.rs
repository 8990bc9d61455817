//! Broker keys of consumer and streams groups and of committed offsets.

use crate::config::definition::definitions;

definitions! {
    GROUP:
    "group.coordinator.append.linger.ms": Int = Some("-1"), at_least(-1), Medium, ReadOnly,
        "Time the group coordinator accumulates records before appending them; -1 is adaptive";
    "group.coordinator.background.threads": Int = Some("2"), at_least(1), High, ReadOnly,
        "Number of background threads of the group coordinator";
    "group.coordinator.cached.buffer.max.bytes": Int = Some("1048588"),
        at_least(524_288), Medium, ClusterWide,
        "Maximum size of the append buffer that the group coordinator retains for reuse";
    "group.coordinator.threads": Int = Some("4"), at_least(1), High, ReadOnly,
        "Threads of the group coordinator";
    "group.streams.assignment.interval.ms": Int = Some("1000"), at_least(0), Medium, ClusterWide,
        "Minimum interval between assignment updates for a streams group";
    "group.streams.assignors": List = Some("sticky"), Any, Medium, ReadOnly,
        "Task assignors of streams groups; the first is the default";
    "group.streams.heartbeat.interval.ms": Int = Some("5000"), at_least(1), Medium, ReadOnly,
        "Heartbeat interval given to streams group members";
    "group.streams.initial.rebalance.delay.ms": Int = Some("3000"), at_least(0), Medium, ReadOnly,
        "Time an empty streams group waits for more members";
    "group.streams.max.assignment.interval.ms": Int = Some("15000"), at_least(0), Medium, ReadOnly,
        "Maximum streams.assignment.interval.ms that a group may set";
    "group.streams.max.heartbeat.interval.ms": Int = Some("15000"), at_least(1), Medium, ReadOnly,
        "Maximum streams.heartbeat.interval.ms that a group may set";
    "group.streams.max.session.timeout.ms": Int = Some("60000"), at_least(1), Medium, ReadOnly,
        "Maximum streams.session.timeout.ms that a group may set";
    "group.streams.max.standby.replicas": Int = Some("2"), at_least(0), Medium, ReadOnly,
        "Maximum streams.num.standby.replicas that a group may set";
    "group.streams.min.assignment.interval.ms": Int = Some("0"), at_least(0), Medium, ReadOnly,
        "Minimum streams.assignment.interval.ms that a group may set";
    "group.streams.min.heartbeat.interval.ms": Int = Some("5000"), at_least(1), Medium, ReadOnly,
        "Minimum streams.heartbeat.interval.ms that a group may set";
    "group.streams.min.session.timeout.ms": Int = Some("45000"), at_least(1), Medium, ReadOnly,
        "Minimum streams.session.timeout.ms that a group may set";
    "group.streams.num.standby.replicas": Int = Some("0"), at_least(0), Medium, ReadOnly,
        "Number of standby replicas for each task of a streams group";
    "group.streams.rack.aware.assignment.tags": List = Some(""), Any, Low, ReadOnly,
        "Client tags that members of a streams group should report; the assignor ignores them";
    "group.streams.session.timeout.ms": Int = Some("45000"), at_least(1), Medium, ReadOnly,
        "Time without a heartbeat after which a streams group member is removed";
    "group.streams.topology.description.plugin.class": Class = None, Any, Medium, ReadOnly,
        "Class that stores the topology descriptions of streams groups";
    "offsets.topic.compression.codec": Int = Some("0"), Any, High, ReadOnly,
        "Compression codec of the offsets topic: 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd";
}
