//! Checks of the transactional workload.
//!
//! Writes of different transactions interleave in Kafka, so write cycles (G0) are legal. Markers and
//! aborted records occupy offsets, so gaps are legal too. A transaction with an unknown outcome may
//! commit or abort, but only as a whole.

mod atomicity;
mod cycles;
mod offsets;
mod owners;
mod reads;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub(crate) use self::{offsets::unprocessed, owners::unconverged};
use super::{Anomaly, Kind};
use crate::history::{
    Number, Op, OpId, Partition, Reading, Transaction, TransactionSummary, TransactionalSend, What,
    tiered::{Event, is_transactional},
};

/// A record and the transaction that sent it.
#[derive(Clone, Copy)]
struct Write<'a> {
    op: OpId,
    transaction: &'a Transaction,
    send: &'a TransactionalSend,
}

/// The records that one poll or fetch returned to a `read_committed` reader.
#[derive(Clone, Copy)]
struct Read<'a> {
    reading: Reading,
    partition: Partition,
    records: &'a [(i64, Number)],
    /// The transaction that the poll is part of.
    transaction: Option<OpId>,
    /// The offset at which it started, unless it continues the reader's previous read.
    start: Option<i64>,
}

impl<'a> Read<'a> {
    fn of(what: &'a What) -> Option<Self> {
        match what {
            What::ReadCommitted(read) => {
                // Group members rewind after an abort or a rebalance, so only each poll is ordered.
                let first = read.records.first().map(|(offset, _)| *offset);
                Some(Self {
                    reading: read.reading,
                    partition: read.partition,
                    records: &read.records,
                    transaction: read.transaction,
                    start: first.filter(|_| read.reading == Reading::InGroup),
                })
            }
            What::Tiered(read) if is_transactional(read.partition) => {
                let Event::Fetch { from, .. } = read.event else { return None };
                Some(Self {
                    reading: read.reading,
                    partition: read.partition,
                    records: &read.records,
                    transaction: None,
                    start: Some(from),
                })
            }
            _ => None,
        }
    }
}

/// A history, indexed for the checks.
struct Index<'a> {
    ops: &'a [Op],
    writes: BTreeMap<Number, Write<'a>>,
    /// The final `read_committed` read: each record and the operation that read it.
    log: BTreeMap<(Partition, i64), (Number, OpId)>,
    /// The offsets of each record in `log`.
    offsets: BTreeMap<Number, Vec<i64>>,
}

impl<'a> Index<'a> {
    fn new(ops: &'a [Op]) -> Self {
        let mut index =
            Self { ops, writes: BTreeMap::new(), log: BTreeMap::new(), offsets: BTreeMap::new() };
        for (op, transaction) in index.transactions() {
            let writes = transaction.sends.iter();
            index.writes.extend(writes.map(|send| (send.number, Write { op, transaction, send })));
        }
        for (op, read) in index.reads().filter(|(_, read)| read.reading == Reading::AtTheEnd) {
            for (offset, number) in read.records {
                index.log.insert((read.partition, *offset), (*number, op));
                index.offsets.entry(*number).or_default().push(*offset);
            }
        }
        index
    }

    fn transactions(&self) -> impl Iterator<Item = (OpId, &'a Transaction)> + use<'a> {
        self.ops.iter().enumerate().filter_map(|(id, op)| match &op.what {
            What::Transaction(transaction) => Some((id, transaction)),
            _ => None,
        })
    }

    fn reads(&self) -> impl Iterator<Item = (OpId, Read<'a>)> + use<'a> {
        self.ops.iter().enumerate().filter_map(|(id, op)| Some((id, Read::of(&op.what)?)))
    }
}

pub(super) fn check(ops: &[Op]) -> Vec<Anomaly> {
    let index = Index::new(ops);
    let mut anomalies = reads::check(&index);
    anomalies.extend(cycles::check(&index));
    anomalies.extend(atomicity::check(&index));
    anomalies.extend(offsets::check(&index));
    anomalies.extend(owners::check(ops));
    anomalies.extend(ops.iter().enumerate().filter_map(|(id, op)| match op.what {
        What::StableOffset { partition, last_stable, high_watermark }
            if last_stable < high_watermark =>
        {
            let says = format!(
                "the last stable offset stays at {last_stable}, below the high watermark \
                 {high_watermark}, although every transaction has ended or timed out"
            );
            Some(Anomaly::at(Kind::HangingTransaction, partition, says, &[id]))
        }
        _ => None,
    }));
    anomalies
}

/// Reports a run that did too little for its checks to mean anything.
pub(crate) fn idle(ops: &[Op]) -> Option<Anomaly> {
    let summary = TransactionSummary::of(ops);
    let TransactionSummary { committed, with_offsets, aborted, rebalances, .. } = summary;
    let says = format!("the run did too little work to check: {summary}");
    [committed, with_offsets, aborted, rebalances]
        .contains(&0)
        .then(|| Anomaly::of_cluster(Kind::NoWork, says))
}
