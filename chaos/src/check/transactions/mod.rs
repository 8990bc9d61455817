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

#[cfg(test)]
mod tests {
    //! Each anomaly is reported, and the legal history that resembles it is not.

    use super::*;
    use crate::history::{
        CommittedRead, Ownership, Process,
        TransactionOutcome::{self, Aborted, Committed, Unknown},
    };

    /// A history in which each operation starts ten microseconds after the previous one.
    #[derive(Default)]
    struct Script(Vec<Op>);

    impl Script {
        fn push(&mut self, process: Process, what: What) -> OpId {
            let began_us = self.0.len() as u64 * 10;
            self.0.push(Op { process, began_us, ended_us: Some(began_us + 1), what });
            self.0.len() - 1
        }

        /// Sends are partitions and numbers. The commit is requested immediately.
        fn transaction(
            &mut self,
            outcome: TransactionOutcome,
            sends: &[(Partition, Number)],
        ) -> OpId {
            let sends = sends.iter().copied();
            let transaction = Transaction {
                transactional_id: "a".to_owned(),
                sends: sends
                    .map(|(partition, number)| TransactionalSend {
                        partition,
                        number,
                        offset: None,
                        input: None,
                    })
                    .collect(),
                offsets: Vec::new(),
                commit_us: (outcome != Aborted).then_some(self.0.len() as u64 * 10),
                zombie: false,
                outcome,
                error: None,
            };
            self.push(1, What::Transaction(transaction))
        }

        fn edit(&mut self, op: OpId) -> &mut Transaction {
            let What::Transaction(transaction) = &mut self.0[op].what else { panic!("{op}") };
            transaction
        }

        fn poll(
            &mut self,
            transaction: Option<OpId>,
            partition: Partition,
            records: &[(i64, Number)],
        ) {
            let (reading, records) = (Reading::Along, records.to_vec());
            let process = 10 + transaction.unwrap_or_default() as Process;
            let read =
                CommittedRead { transaction, ..CommittedRead::new(reading, partition, records) };
            self.push(process, What::ReadCommitted(read));
        }

        fn final_read(&mut self, partition: Partition, records: &[(i64, Number)]) {
            let (reading, records) = (Reading::AtTheEnd, records.to_vec());
            let read = CommittedRead::new(reading, partition, records);
            self.push(0, What::ReadCommitted(read));
        }

        fn owns(
            &mut self,
            process: Process,
            membership: u64,
            epoch: i32,
            partitions: &[Partition],
        ) {
            let partitions = partitions.to_vec();
            self.push(process, What::Owned(Ownership { membership, epoch, partitions }));
        }

        fn found(&self) -> Vec<Kind> {
            let mut kinds: Vec<_> = crate::check::check(&self.0).iter().map(|it| it.kind).collect();
            kinds.sort_unstable();
            kinds.dedup();
            kinds
        }
    }

    #[test]
    fn interleaved_transactions_and_offset_gaps_are_legal() {
        let mut script = Script::default();
        script.transaction(Committed, &[(0, 1), (1, 2)]);
        script.transaction(Committed, &[(0, 3), (1, 4)]);
        script.transaction(Aborted, &[(0, 5)]);
        script.poll(None, 0, &[(0, 1)]);
        script.poll(None, 0, &[(4, 3)]);
        // The opposite orders in the two partitions are a write cycle (G0).
        script.final_read(0, &[(0, 1), (4, 3)]);
        script.final_read(1, &[(0, 4), (1, 2)]);
        assert_eq!(script.found(), []);
    }

    #[test]
    fn a_record_may_be_read_if_its_outcome_is_unknown_but_not_if_it_is_aborted() {
        for (outcome, expected) in [(Aborted, &[Kind::AbortedRead][..]), (Unknown, &[])] {
            let mut script = Script::default();
            script.transaction(outcome, &[(0, 1)]);
            script.final_read(0, &[(0, 1)]);
            assert_eq!(script.found(), expected);
        }
    }

    #[test]
    fn a_record_may_be_read_before_the_commit_returns_but_not_before_it_is_requested() {
        for (commit_us, expected) in [(15, &[Kind::UncommittedRead][..]), (5, &[])] {
            let mut script = Script::default();
            let op = script.transaction(Committed, &[(0, 1)]);
            script.edit(op).commit_us = Some(commit_us);
            script.0[op].ended_us = Some(18);
            script.poll(None, 0, &[(0, 1)]);
            script.final_read(0, &[(0, 1)]);
            assert_eq!(script.found(), expected);
        }
    }

    #[test]
    fn a_cycle_of_reads_is_found_and_a_diamond_is_legal() {
        // Each pair is a reader and the transaction that it reads from.
        let cycles = |edges: &[(OpId, OpId)]| {
            let mut script = Script::default();
            for op in 0..4 {
                script.transaction(Committed, &[(op, op as Number)]);
                script.edit(op as OpId).commit_us = Some(0);
            }
            for (reader, writer) in edges {
                script.poll(Some(*reader), *writer as Partition, &[(0, *writer as Number)]);
            }
            (0..4).for_each(|op| script.final_read(op, &[(0, op as Number)]));
            let anomalies = check(&script.0);
            assert!(anomalies.iter().all(|it| it.kind == Kind::ReadCycle), "{anomalies:?}");
            anomalies.into_iter().map(|it| it.proof).collect::<Vec<_>>()
        };
        assert_eq!(cycles(&[(0, 1), (1, 2), (2, 3), (3, 1)]), [[1, 2, 3]]);
        assert_eq!(cycles(&[(2, 2)]), [[2]]);
        assert!(cycles(&[(0, 1), (0, 2), (1, 3), (2, 3)]).is_empty());
    }

    #[test]
    fn a_transaction_is_visible_wholly_or_not_at_all() {
        let found = |outcome, visible: usize| {
            let mut script = Script::default();
            let sends = [(0, 1), (1, 2)];
            script.transaction(outcome, &sends);
            for (partition, number) in &sends[..visible] {
                script.final_read(*partition, &[(0, *number)]);
            }
            script.found()
        };
        assert_eq!(found(Committed, 0), [Kind::LostTransaction]);
        assert_eq!(found(Committed, 1), [Kind::TornTransaction]);
        assert_eq!(found(Unknown, 1), [Kind::TornTransaction]);
        for (outcome, visible) in [(Committed, 2), (Unknown, 0), (Unknown, 2), (Aborted, 0)] {
            assert_eq!(found(outcome, visible), []);
        }
    }

    #[test]
    fn a_run_without_a_final_read_reports_aborted_reads_but_no_loss() {
        let mut script = Script::default();
        script.transaction(Committed, &[(0, 1)]);
        script.transaction(Aborted, &[(0, 2)]);
        script.poll(None, 0, &[(0, 1), (2, 2)]);
        script.push(0, What::BrokenOff { reason: "a node exited".to_owned() });
        assert_eq!(script.found(), [Kind::AbortedRead]);
    }

    #[test]
    fn duplicated_reordered_moved_and_invented_records_are_found() {
        let found = |offset, log: &[(i64, Number)]| {
            let mut script = Script::default();
            let op = script.transaction(Committed, &[(0, 1), (0, 2)]);
            script.edit(op).sends[0].offset = offset;
            script.final_read(0, log);
            script.found()
        };
        assert_eq!(found(None, &[(0, 1), (1, 2), (2, 2)]), [Kind::Duplicate]);
        assert_eq!(found(None, &[(0, 2), (1, 1)]), [Kind::Reordered]);
        assert_eq!(found(Some(0), &[(1, 1), (2, 2)]), [Kind::Disagreement]);
        assert_eq!(found(Some(0), &[(0, 1), (1, 2), (2, 9)]), [Kind::Invented]);
    }

    #[test]
    fn a_consumer_neither_skips_nor_repeats_nor_reads_a_record_that_vanishes() {
        let found = |polls: &[(i64, Number)]| {
            let mut script = Script::default();
            script.transaction(Committed, &[(0, 1), (0, 2)]);
            script.transaction(Unknown, &[(0, 3)]);
            polls.iter().for_each(|record| script.poll(None, 0, &[*record]));
            script.final_read(0, &[(0, 1), (1, 2)]);
            script.found()
        };
        assert_eq!(found(&[(1, 2)]), [Kind::PollSkip]);
        assert_eq!(found(&[(0, 1), (0, 1)]), [Kind::PollBackwards]);
        assert_eq!(found(&[(0, 1), (1, 2), (3, 3)]), [Kind::LostRead]);
    }

    #[test]
    fn a_zombie_must_not_commit() {
        let mut script = Script::default();
        let op = script.transaction(Committed, &[(0, 1)]);
        script.edit(op).zombie = true;
        script.final_read(0, &[(0, 1)]);
        assert_eq!(script.found(), [Kind::ZombieCommit]);
    }

    #[test]
    fn each_input_below_the_committed_offset_has_exactly_one_output() {
        // Each attempt to process the one input has an outcome, and its output is visible or not.
        let found = |attempts: &[(TransactionOutcome, bool)], offset| {
            let mut script = Script::default();
            script.transaction(Committed, &[(0, 1)]);
            let mut outputs = Vec::new();
            for (number, (outcome, is_visible)) in (2..).zip(attempts) {
                let op = script.transaction(*outcome, &[(1, number)]);
                script.edit(op).sends[0].input = Some(1);
                outputs.extend(is_visible.then_some((number as i64, number)));
            }
            script.final_read(0, &[(0, 1)]);
            script.final_read(1, &outputs);
            script.push(0, What::Committed { partition: 0, offset });
            script.found()
        };
        assert_eq!(found(&[(Aborted, false), (Unknown, false), (Committed, true)], 1), []);
        assert_eq!(found(&[(Unknown, true)], 2), []);
        assert_eq!(found(&[(Unknown, false)], -1), []);
        assert_eq!(found(&[(Aborted, false)], 1), [Kind::TornOffsets]);
        assert_eq!(found(&[(Committed, true)], -1), [Kind::TornOffsets]);
        assert_eq!(found(&[(Unknown, true), (Committed, true)], 1), [Kind::ProcessedTwice]);
    }

    #[test]
    fn a_partition_that_is_assigned_before_its_release_has_two_owners() {
        for (is_early, expected) in [(true, &[Kind::TwoOwners][..]), (false, &[])] {
            let mut script = Script::default();
            script.owns(1, 0, 1, &[0, 1]);
            script.owns(2, 0, 2, if is_early { &[1] } else { &[] });
            script.owns(1, 0, 1, &[0]);
            script.owns(2, 0, 2, &[1]);
            script.owns(1, 0, 2, &[0]);
            assert_eq!(script.found(), expected);
        }
    }

    #[test]
    fn a_fenced_member_that_does_not_know_yet_is_not_an_owner() {
        let mut script = Script::default();
        script.owns(1, 0, 1, &[0, 1]);
        script.owns(2, 0, 3, &[0, 1]);
        // A deposed coordinator's revocation arrives late, and then the member rejoins.
        script.owns(1, 0, 2, &[0]);
        script.owns(1, 1, 4, &[]);
        script.owns(1, 1, 5, &[]);
        assert_eq!(script.found(), []);
    }

    #[test]
    fn an_outdated_assignment_that_arrives_late_is_not_a_second_owner() {
        let mut script = Script::default();
        script.owns(1, 0, 3, &[0]);
        script.owns(2, 0, 2, &[0]);
        script.owns(1, 0, 3, &[]);
        script.owns(1, 0, 4, &[]);
        assert_eq!(script.found(), []);
    }

    #[test]
    fn the_last_stable_offset_must_reach_the_high_watermark() {
        for (last_stable, expected) in [(4, &[Kind::HangingTransaction][..]), (5, &[])] {
            let mut script = Script::default();
            script.push(0, What::StableOffset { partition: 0, last_stable, high_watermark: 5 });
            assert_eq!(script.found(), expected);
        }
    }

    #[test]
    fn a_group_has_converged_when_each_partition_has_one_owner() {
        let mut script = Script::default();
        script.owns(1, 0, 1, &[0]);
        assert_eq!(unconverged(&script.0, 2).unwrap().partition, Some(1));
        script.owns(2, 0, 2, &[0, 1]);
        assert_eq!(unconverged(&script.0, 2).unwrap().proof, [0, 1]);
        script.owns(1, 1, 0, &[]);
        assert_eq!(unconverged(&script.0, 2), None);
    }

    #[test]
    fn a_run_must_process_its_input_and_do_every_kind_of_work() {
        let mut script = Script::default();
        script.owns(1, 0, 1, &[0]);
        let input = script.transaction(Committed, &[(0, 1)]);
        script.edit(input).sends[0].offset = Some(0);
        for (outcome, is_done) in [(Aborted, false), (Committed, true)] {
            let output = script.transaction(outcome, &[(1, 2)]);
            script.edit(output).offsets = vec![(0, 1)];
            assert_eq!(unprocessed(&script.0, 1).is_none(), is_done);
            assert_eq!(idle(&script.0).is_none(), is_done);
        }
    }
}
