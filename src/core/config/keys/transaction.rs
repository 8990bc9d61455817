//! Broker keys of transactions.

use crate::config::definition::definitions;
use crate::config::validator::Validator::Any;
use crate::config::validator::at_least;

definitions! {
    TRANSACTION:
    "add.partitions.to.txn.retry.backoff.max.ms": Int = Some("100"), at_least(0), High, ReadOnly,
        "Maximum time a transactional produce waits for its partition to be added";
    "add.partitions.to.txn.retry.backoff.ms": Int = Some("20"), at_least(1), High, ReadOnly,
        "Backoff between attempts to add a partition to a transaction";
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": Int = Some("10000"),
        at_least(1), Low, ReadOnly,
        "Interval between checks for timed-out transactions";
    "transaction.max.timeout.ms": Int = Some("900000"), at_least(1), High, ReadOnly,
        "Maximum transaction timeout that a producer may request";
    "transaction.partition.verification.enable": Boolean = Some("true"), Any, Low, ClusterWide,
        "Check that a partition is part of the transaction before a write";
    "transaction.remove.expired.transaction.cleanup.interval.ms": Int = Some("3600000"),
        at_least(1), Low, ReadOnly,
        "Interval between checks for expired transactional ids";
    "transaction.state.log.load.buffer.size": Int = Some("5242880"), at_least(1), High, ReadOnly,
        "Batch size in bytes for loading transaction state";
    "transaction.state.log.min.isr": Int = Some("2"), at_least(1), High, ReadOnly,
        "min.insync.replicas of the transaction topic";
    "transaction.state.log.num.partitions": Int = Some("50"), at_least(1), High, ReadOnly,
        "Number of partitions of the transaction topic; cannot change after the topic is created";
    "transaction.state.log.replication.factor": Short = Some("3"), at_least(1), High, ReadOnly,
        "Replication factor of the transaction topic";
    "transaction.state.log.segment.bytes": Int = Some("104857600"), at_least(1), High, ReadOnly,
        "Segment size of the transaction topic";
    "transaction.two.phase.commit.enable": Boolean = Some("false"), Any, Low, ReadOnly,
        "Allow two-phase commit with an external transaction coordinator";
    "transactional.id.expiration.ms": Int = Some("604800000"), at_least(1), High, ReadOnly,
        "Idle time after which a transactional id expires";
}
