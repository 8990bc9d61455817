//! Broker keys of replication and of moving replicas.

use crate::config::definition::definitions;
use crate::config::validator::Validator::Any;
use crate::config::validator::at_least;

definitions! {
    REPLICATION:
    "alter.log.dirs.replication.quota.window.num": Int = Some("11"), at_least(1), Low, ReadOnly,
        "Number of samples retained for the log directory move quota";
    "alter.log.dirs.replication.quota.window.size.seconds": Int = Some("1"),
        at_least(1), Low, ReadOnly,
        "Duration of each sample for the log directory move quota";
    "default.replication.factor": Int = Some("1"), Any, Medium, ReadOnly,
        "Replication factor of a new topic that states none. If unset, one per broker up to 3";
    internal "follower.replication.throttled.rate": Long = Some("9223372036854775807"),
        at_least(0), Medium, ClusterWide,
        "Replication rate limit for throttled followers, in bytes per second";
    internal "leader.replication.throttled.rate": Long = Some("9223372036854775807"),
        at_least(0), Medium, ClusterWide,
        "Replication rate limit for throttled leaders, in bytes per second";
    "min.insync.replicas": Int = Some("1"), at_least(1), High, ClusterWide,
        "In-sync replicas that an acks=all write needs. If unset, half of the replicas, rounded up";
    "num.replica.alter.log.dirs.threads": Int = None, Any, High, ReadOnly,
        "Threads that move replicas between directories";
    "num.replica.fetchers": Int = Some("1"), at_least(1), High, ClusterWide,
        "Number of replication streams from each other node";
    internal "replica.alter.log.dirs.io.max.bytes.per.second": Long = Some("9223372036854775807"),
        at_least(0), Medium, ClusterWide,
        "Rate limit for moving replicas between log directories, in bytes per second";
    "replica.fetch.backoff.ms": Int = Some("1000"), at_least(0), Medium, ReadOnly,
        "Follower backoff after a failed fetch";
    "replica.fetch.max.bytes": Int = Some("1048576"), at_least(0), Medium, ReadOnly,
        "Maximum bytes a follower fetches per partition at a time";
    "replica.fetch.min.bytes": Int = Some("1"), Any, High, ReadOnly,
        "Minimum bytes a follower waits for in a fetch";
    "replica.fetch.response.max.bytes": Int = Some("10485760"), at_least(0), Medium, ReadOnly,
        "Maximum bytes a follower fetches at a time across all partitions";
    "replica.fetch.wait.max.ms": Int = Some("500"), Any, High, ReadOnly,
        "Maximum time a follower waits for new records";
    "replica.high.watermark.checkpoint.interval.ms": Long = Some("5000"), Any, High, ReadOnly,
        "Interval between high watermark checkpoints";
    "replica.lag.time.max.ms": Long = Some("30000"), Any, High, ReadOnly,
        "Time without catching up after which a follower is removed from the ISR";
    "replica.selector.class": String = None, Any, Medium, ReadOnly,
        "Class that chooses the replica a consumer reads from";
    "replica.socket.receive.buffer.bytes": Int = Some("65536"), Any, High, ReadOnly,
        "Receive buffer of a replication connection";
    "replica.socket.timeout.ms": Int = Some("30000"), Any, High, ReadOnly,
        "Socket timeout of a replication connection";
    "replication.quota.window.num": Int = Some("11"), at_least(1), Low, ReadOnly,
        "Number of samples retained for replication quotas";
    "replication.quota.window.size.seconds": Int = Some("1"), at_least(1), Low, ReadOnly,
        "Duration of each sample for replication quotas";
    "unclean.leader.election.enable": Boolean = Some("false"), Any, High, ClusterWide,
        "Allow a replica outside the ISR to become leader, which may lose records";
    internal "unclean.leader.election.interval.ms": Long = Some("300000"),
        at_least(1), Medium, ReadOnly,
        "Interval between checks for leaderless partitions that could elect a leader";
}
