//! Broker keys of replication and of moving replicas.

use crate::config::definition::definitions;

definitions! {
    REPLICATION:
    "alter.log.dirs.replication.quota.window.num": Int = Some("11"), at_least(1), Low, ReadOnly,
        "Number of samples retained for the log directory move quota";
    "alter.log.dirs.replication.quota.window.size.seconds": Int = Some("1"),
        at_least(1), Low, ReadOnly,
        "Duration of each sample for the log directory move quota";
    "min.insync.replicas": Int = Some("1"), at_least(1), High, ClusterWide,
        "In-sync replicas that an acks=all write needs. If unset, half of the replicas, rounded up";
    "num.replica.fetchers": Int = Some("1"), at_least(1), High, ClusterWide,
        "Number of replication streams from each other node";
    "replica.fetch.backoff.ms": Int = Some("1000"), at_least(0), Medium, ReadOnly,
        "Follower backoff after a failed fetch";
    "replica.fetch.max.bytes": Int = Some("1048576"), at_least(0), Medium, ReadOnly,
        "Maximum bytes a follower fetches per partition at a time";
    "replica.fetch.min.bytes": Int = Some("1"), Any, High, ReadOnly,
        "Minimum bytes a follower waits for in a fetch";
    "replica.fetch.response.max.bytes": Int = Some("10485760"), at_least(0), Medium, ReadOnly,
        "Maximum bytes a follower fetches at a time across all partitions";
    "replica.fetch.wait.max.ms" as FETCH_WAIT: Int = Some("500"), Any, High, ReadOnly,
        "Maximum time a follower waits for new records";
    "replica.high.watermark.checkpoint.interval.ms": Long = Some("5000"), Any, High, ReadOnly,
        "Interval between high watermark checkpoints";
    "replica.socket.receive.buffer.bytes": Int = Some("65536"), Any, High, ReadOnly,
        "Receive buffer of a replication connection";
    "replica.socket.timeout.ms" as SOCKET_TIMEOUT: Int = Some("30000"), Any, High, ReadOnly,
        "Socket timeout of a replication connection";
    "replication.quota.window.num": Int = Some("11"), at_least(1), Low, ReadOnly,
        "Number of samples retained for replication quotas";
    "replication.quota.window.size.seconds": Int = Some("1"), at_least(1), Low, ReadOnly,
        "Duration of each sample for replication quotas";
    "unclean.leader.election.enable": Boolean = Some("false"), Any, High, ClusterWide,
        "Allow a replica outside the ISR to become leader, which may lose records";
}
