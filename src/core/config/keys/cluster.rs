//! Broker keys of the node, its identity and the metadata quorum.

use crate::config::definition::definitions;

definitions! {
    CLUSTER:
    "controlled.shutdown.enable": Boolean = Some("true"), Any, Medium, ReadOnly,
        "Move leadership to other brokers before the node shuts down";
    internal "controller.performance.always.log.threshold.ms": Long = Some("2000"),
        at_least(0), Medium, ReadOnly,
        "Log every controller event that takes longer than this";
    internal "controller.performance.sample.period.ms": Long = Some("60000"),
        at_least(100), Medium, ReadOnly,
        "Interval between summaries of the slowest controller events";
    "controller.quorum.append.linger.ms": Int = Some("25"), at_least(0), Medium, ReadOnly,
        "Time the quorum leader accumulates writes before flushing them";
    "controller.quorum.auto.join.enable": Boolean = Some("false"), Any, Low, ReadOnly,
        "Let a controller join the quorum as a voter automatically";
    "controller.quorum.election.backoff.max.ms": Int = Some("1000"), at_least(0), High, ReadOnly,
        "Maximum backoff before a new election after a failed one";
    "controller.quorum.election.timeout.ms": Int = Some("1000"), at_least(0), High, ReadOnly,
        "Time a candidate waits for votes before starting a new election";
    "controller.quorum.fetch.max.bytes": Int = Some("1048576"), at_least(1), Low, ReadOnly,
        "Maximum size of a metadata log fetch response";
    "controller.quorum.fetch.snapshot.max.bytes": Int = Some("1048576"), at_least(1), Low, ReadOnly,
        "Maximum size of a metadata snapshot fetch response";
    "controller.quorum.fetch.timeout.ms": Int = Some("2000"), at_least(0), High, ReadOnly,
        "Time without contact with the leader after which an election starts";
    "controller.quorum.request.timeout.ms": Int = Some("2000"), at_least(0), Medium, ReadOnly,
        "Timeout for requests between voters";
    "controller.quorum.retry.backoff.ms": Int = Some("20"), at_least(0), Low, ReadOnly,
        "Backoff before retrying a failed request between voters";
    "controller.socket.timeout.ms": Int = Some("30000"), Any, Medium, ReadOnly,
        "Socket timeout for connections to a controller";
    "early.start.listeners": List = None, List { may_be_empty: true }, High, ReadOnly,
        "Listeners that start before the authorizer is ready";
    "initial.broker.registration.timeout.ms": Int = Some("60000"), Any, Medium, ReadOnly,
        "Time to wait for the initial broker registration before the node exits";
    internal "internal.metadata.delete.delay.millis": Long = Some("60000"), Any, Low, ReadOnly,
        "Delay before a deleted metadata segment is removed from disk";
    internal "internal.metadata.log.segment.bytes": Int = None, Any, Low, ReadOnly,
        "Size of a metadata segment, for tests";
    internal "internal.metadata.max.batch.size.in.bytes": Int = Some("8388608"), Any, Low, ReadOnly,
        "Maximum batch size in the metadata log";
    "metadata.log.max.record.bytes.between.snapshots": Long = Some("20971520"),
        at_least(1), High, ReadOnly,
        "Bytes of metadata records after which a snapshot is created";
    "metadata.log.max.snapshot.interval.ms": Long = Some("3600000"), at_least(0), High, ReadOnly,
        "Time after which a metadata snapshot is created if the metadata has changed";
    "metadata.log.segment.bytes": Int = Some("1073741824"), at_least(8_388_608), High, ReadOnly,
        "Maximum size of a metadata log segment";
    "metadata.log.segment.ms": Long = Some("604800000"), Any, High, ReadOnly,
        "Maximum time before a new metadata log segment is rolled";
    "metadata.max.idle.interval.ms": Int = Some("500"), at_least(0), Low, ReadOnly,
        "Interval between no-op records in an idle metadata log; 0 disables them";
    "metadata.max.retention.bytes": Long = Some("104857600"), Any, High, ReadOnly,
        "Maximum combined size of the metadata log and snapshots to retain";
    "metadata.max.retention.ms": Long = Some("604800000"), Any, High, ReadOnly,
        "Retention time of the metadata log and snapshots";
    internal "server.max.startup.time.ms": Long = Some("9223372036854775807"),
        at_least(0), Medium, ReadOnly,
        "Maximum time allowed for startup";
    internal "unstable.api.versions.enable": Boolean = Some("false"), Any, High, ReadOnly,
        "Enable unstable API versions";
    internal "unstable.feature.versions.enable": Boolean = Some("false"), Any, High, ReadOnly,
        "Enable unstable feature versions";
}
