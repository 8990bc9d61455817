//! History operations of the transactional workload.
//!
//! The workload writes two topics. A history numbers their partitions consecutively: first the
//! input topic's, then the output topic's.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::AddAssign,
    str::FromStr,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    History, Number, Op, OpId, Partition, Process, Reading, Times, What, queue::QueueRead,
};

/// One transaction, from its start to the response to its commit or abort.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// The producer's transactional id.
    pub transactional_id: String,
    /// The records, in the order of sending.
    pub sends: Vec<TransactionalSend>,
    /// The group offsets that commit with the records.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub offsets: Vec<(Partition, i64)>,
    /// When the producer requested the commit, if it did.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub commit_us: Option<u64>,
    /// Whether a newer producer had taken over the transactional id before the commit was requested.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub zombie: bool,
    /// What the producer knows about the result.
    pub outcome: TransactionOutcome,
    /// The error that ended the transaction.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub error: Option<String>,
}

/// One record of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionalSend {
    /// The destination.
    pub partition: Partition,
    /// The record's unique number.
    pub number: Number,
    /// The acknowledged offset.
    pub offset: Option<i64>,
    /// The input record that this output record was produced for.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub input: Option<Number>,
}

/// What a producer knows about the result of its transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TransactionOutcome {
    /// The commit was acknowledged.
    Committed,
    /// It cannot commit: no commit was requested, or the commit was definitely rejected.
    Aborted,
    /// The commit was requested, and the producer did not learn its result.
    Unknown,
}

/// The records that one poll returned to a `read_committed` consumer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedRead {
    /// The kind of consumer.
    pub reading: Reading,
    /// The source.
    pub partition: Partition,
    /// Offsets and numbers.
    pub records: Vec<(i64, Number)>,
    /// The transaction that the poll is part of.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub transaction: Option<OpId>,
    /// Set by the queue workload, except in the final read of the records.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) queue: Option<QueueRead>,
}

impl CommittedRead {
    pub(crate) const fn new(
        reading: Reading,
        partition: Partition,
        records: Vec<(i64, Number)>,
    ) -> Self {
        Self { reading, partition, records, transaction: None, queue: None }
    }
}

/// A change of a KIP-848 member's epoch or partitions.
///
/// The member used its previous partitions until the operation began, and uses these from its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// Changes whenever the process leaves the group or is fenced.
    pub membership: u64,
    /// The member epoch.
    pub epoch: i32,
    /// The partitions that the member consumes.
    pub partitions: Vec<Partition>,
}

impl History {
    pub(crate) fn begin_transaction(&mut self, process: Process, transactional_id: &str) -> OpId {
        let transaction = Transaction {
            transactional_id: transactional_id.to_owned(),
            sends: Vec::new(),
            offsets: Vec::new(),
            commit_us: None,
            zombie: false,
            outcome: TransactionOutcome::Aborted,
            error: None,
        };
        self.begin(process, What::Transaction(transaction))
    }

    /// # Panics
    /// If `op` was not returned by [`Self::begin_transaction`].
    pub(crate) fn transaction(&mut self, op: OpId) -> &mut Transaction {
        match &mut self.ops[op].what {
            What::Transaction(transaction) => transaction,
            other => panic!("operation {op} is not a transaction: {other:?}"),
        }
    }

    /// Adds a record to a transaction and returns its number.
    pub(crate) fn send_in(
        &mut self,
        op: OpId,
        partition: Partition,
        input: Option<Number>,
    ) -> Number {
        let number = self.next_number;
        self.next_number += 1;
        let send = TransactionalSend { partition, number, offset: None, input };
        self.transaction(op).sends.push(send);
        number
    }

    /// Must be called before the commit is requested.
    pub(crate) fn committing(&mut self, op: OpId) {
        let now_us = self.now_us();
        let transaction = self.transaction(op);
        transaction.commit_us = Some(now_us);
        if !transaction.zombie {
            transaction.outcome = TransactionOutcome::Unknown;
        }
    }

    /// Ends a transaction with the result of its last call.
    pub(crate) fn end_transaction(&mut self, op: OpId, error: Option<String>) {
        self.ops[op].ended_us = Some(self.now_us());
        let sent = self.began + Duration::from_micros(self.ops[op].began_us);
        let transaction = self.transaction(op);
        transaction.error = error;
        if transaction.commit_us.is_none() || transaction.error.is_some() {
            return;
        }
        transaction.outcome = TransactionOutcome::Committed;
        for send in transaction.sends.clone() {
            let times = Times { due: sent, sent, acknowledged: Instant::now() };
            self.acknowledged.entry(send.partition).or_default().push(times);
            self.acknowledged_count += 1;
        }
    }
}

/// How much work a transactional run did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TransactionSummary {
    /// Transactions whose commit was acknowledged.
    pub committed: usize,
    /// Transactions that were aborted, abandoned or fenced.
    pub aborted: usize,
    /// Transactions whose commit has an unknown result.
    pub unknown: usize,
    /// Committed transactions that included group offsets.
    pub with_offsets: usize,
    /// Aborted transactions whose producer was a zombie.
    pub zombies: usize,
    /// Distinct member epochs at which a member's partitions changed.
    pub rebalances: usize,
}

impl TransactionSummary {
    /// Counts the operations of a history.
    #[must_use]
    pub fn of(ops: &[Op]) -> Self {
        let mut summary = Self::default();
        let mut owned = BTreeMap::new();
        let mut epochs = BTreeSet::new();
        for op in ops {
            match &op.what {
                What::Transaction(transaction) => {
                    match transaction.outcome {
                        TransactionOutcome::Committed => {
                            summary.committed += 1;
                            summary.with_offsets += usize::from(!transaction.offsets.is_empty());
                        }
                        TransactionOutcome::Aborted => summary.aborted += 1,
                        TransactionOutcome::Unknown => summary.unknown += 1,
                    }
                    summary.zombies += usize::from(transaction.zombie);
                }
                What::Owned(Ownership { epoch, partitions, .. }) => {
                    let before = owned.insert(op.process, partitions.as_slice());
                    if *epoch > 0 && before.unwrap_or_default() != partitions {
                        epochs.insert(*epoch);
                    }
                }
                _ => {}
            }
        }
        Self { rebalances: epochs.len(), ..summary }
    }
}

impl AddAssign for TransactionSummary {
    fn add_assign(&mut self, other: Self) {
        self.committed += other.committed;
        self.aborted += other.aborted;
        self.unknown += other.unknown;
        self.with_offsets += other.with_offsets;
        self.zombies += other.zombies;
        self.rebalances += other.rebalances;
    }
}

const PREFIX: &str = "transactions: ";

impl fmt::Display for TransactionSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { committed, aborted, unknown, with_offsets, zombies, rebalances } = self;
        write!(
            f,
            "{PREFIX}{committed} committed ({with_offsets} with offsets), {aborted} aborted \
             ({zombies} of zombies), {unknown} unknown; {rebalances} rebalances"
        )
    }
}

/// Parses the displayed form, so that a sweep can add up the output of its processes.
impl FromStr for TransactionSummary {
    type Err = ();

    fn from_str(line: &str) -> Result<Self, ()> {
        let words = line.trim().strip_prefix(PREFIX).ok_or(())?.split([' ', '(']);
        let counts: Vec<usize> = words.filter_map(|word| word.parse().ok()).collect();
        let [committed, with_offsets, aborted, zombies, unknown, rebalances] = counts[..] else {
            return Err(());
        };
        Ok(Self { committed, aborted, unknown, with_offsets, zombies, rebalances })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_acknowledged_commit_counts_as_committed() {
        let mut history = History::default();
        let error = || Some("timed out".to_owned());
        // Whether the producer is a zombie, whether it commits, and the error.
        let ends = [
            (false, true, None),
            (false, true, error()),
            (false, false, None),
            (true, true, error()),
        ];
        for (zombie, commits, error) in ends {
            let op = history.begin_transaction(1, "a");
            history.send_in(op, 0, None);
            history.transaction(op).zombie = zombie;
            if commits {
                history.committing(op);
            }
            history.end_transaction(op, error);
        }
        let summary = TransactionSummary::of(history.ops());
        assert_eq!((summary.committed, summary.unknown, summary.aborted), (1, 1, 2));
        assert_eq!((summary.zombies, history.acknowledged_count()), (1, 1));
        assert_eq!(summary.to_string().parse(), Ok(summary));
        for op in history.ops() {
            let line = serde_json::to_string(op).unwrap();
            assert_eq!(&serde_json::from_str::<Op>(&line).unwrap(), op);
        }
    }
}
