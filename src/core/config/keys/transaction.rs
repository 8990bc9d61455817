//! Broker keys of transactions.

use crate::config::definition::definitions;

definitions! {
    TRANSACTION:
    "add.partitions.to.txn.retry.backoff.max.ms": Int = Some("100"), at_least(0), High, ReadOnly,
        "Maximum time a transactional produce waits for its partition to be added";
    "add.partitions.to.txn.retry.backoff.ms": Int = Some("20"), at_least(1), High, ReadOnly,
        "Backoff between attempts to add a partition to a transaction";
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": Int = Some("10000"),
        at_least(1), Low, ReadOnly,
        "Interval between checks for timed-out transactions";
    "transaction.two.phase.commit.enable": Boolean = Some("false"), Any, Low, ReadOnly,
        "Allow two-phase commit with an external transaction coordinator";
}
