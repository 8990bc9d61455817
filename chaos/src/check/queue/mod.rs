//! Checks of the queue workload.
//!
//! Delivery is at least once: a record may be delivered again until an accept or a reject is
//! confirmed. Locks are not stored, so a new leader may deliver a record that a consumer still
//! holds. An acknowledgement without a verdict may take effect at any time, or never.

mod leaders;
mod locks;
mod outcomes;
mod summary;
mod values;

use std::collections::BTreeMap;

use self::leaders::Leaders;
pub use self::summary::queue_summary;
use super::Anomaly;
use crate::history::{
    Number, Op, OpId, Outcome, Partition, Process, TransactionOutcome, What,
    queue::{Acknowledgement, Acquisition, Action, DeadLetter, PartitionEnd, QueueRead, Verdict},
};

/// A record that a producer sent.
struct Write {
    op: OpId,
    partition: Partition,
    /// The acknowledged offset.
    offset: Option<i64>,
    /// A record outside a transaction counts as committed once it is acknowledged.
    outcome: TransactionOutcome,
    /// The earliest time at which a consumer may receive it.
    visible_us: u64,
}

/// One delivery of a record.
struct Delivery<'a> {
    op: OpId,
    process: Process,
    number: Number,
    count: i16,
    /// The broker acquired the record between these times.
    sent_us: u64,
    received_us: u64,
    acquisition: &'a Acquisition,
}

/// One acknowledgement of a record.
struct Ack {
    op: OpId,
    process: Process,
    action: Action,
    sent_us: u64,
    response: Option<(u64, Verdict)>,
}

impl Ack {
    fn confirmed_us(&self) -> Option<u64> {
        self.response.filter(|(_, verdict)| *verdict == Verdict::Confirmed).map(|(us, _)| us)
    }

    fn may_have_applied(&self) -> bool {
        self.response.is_none_or(|(_, verdict)| verdict == Verdict::Confirmed)
    }
}

/// All that the history has about one offset.
#[derive(Default)]
struct Facts<'a> {
    /// The records that were acknowledged to their producers at this offset.
    written: Vec<Number>,
    deliveries: Vec<Delivery<'a>>,
    acks: Vec<Ack>,
    dead_letters: Vec<(DeadLetter, OpId)>,
    /// What the final read returned.
    in_log: Option<(Number, OpId)>,
}

impl Facts<'_> {
    /// The records that consumers received from this offset, each with its operation.
    fn reads(&self) -> impl Iterator<Item = (Number, OpId)> {
        let copies = self.dead_letters.iter().filter_map(|(it, op)| Some((it.number?, *op)));
        self.deliveries.iter().map(|it| (it.number, it.op)).chain(copies).chain(self.in_log)
    }

    fn number(&self) -> Option<Number> {
        self.written.first().copied().or_else(|| Some(self.reads().next()?.0))
    }

    fn confirmed(&self, action: Action) -> Option<&Ack> {
        self.acks.iter().find(|ack| ack.action == action && ack.confirmed_us().is_some())
    }

    fn may_have(&self, action: Action) -> bool {
        self.acks.iter().any(|ack| ack.action == action && ack.may_have_applied())
    }
}

/// A history, indexed for the checks.
struct Index<'a> {
    ops: &'a [Op],
    leaders: Leaders,
    writes: BTreeMap<Number, Write>,
    offsets: BTreeMap<(Partition, i64), Facts<'a>>,
    ends: BTreeMap<Partition, (PartitionEnd, OpId)>,
}

impl<'a> Index<'a> {
    fn new(ops: &'a [Op]) -> Self {
        let mut index = Self {
            ops,
            leaders: Leaders::of(ops),
            writes: BTreeMap::new(),
            offsets: BTreeMap::new(),
            ends: BTreeMap::new(),
        };
        for (id, op) in ops.iter().enumerate() {
            index.add_writes(id, op);
            index.add_reads(id, op);
        }
        index
    }

    fn at(&mut self, partition: Partition, offset: i64) -> &mut Facts<'a> {
        self.offsets.entry((partition, offset)).or_default()
    }

    fn add_writes(&mut self, id: OpId, op: &Op) {
        let mut add = |number, partition, offset: Option<i64>, outcome, visible_us| {
            let offset = offset.filter(|offset| *offset >= 0);
            if let Some(offset) = offset {
                self.at(partition, offset).written.push(number);
            }
            self.writes.insert(number, Write { op: id, partition, offset, outcome, visible_us });
        };
        match &op.what {
            What::Send { partition, number, outcome, .. } => {
                let (offset, outcome) = match outcome {
                    Outcome::Acknowledged(offset) => (Some(*offset), TransactionOutcome::Committed),
                    Outcome::NotWritten(_) => (None, TransactionOutcome::Aborted),
                    _ => (None, TransactionOutcome::Unknown),
                };
                add(*number, *partition, offset, outcome, op.began_us);
            }
            What::Transaction(transaction) => {
                let visible_us = transaction.commit_us.unwrap_or(u64::MAX);
                for send in &transaction.sends {
                    add(send.number, send.partition, send.offset, transaction.outcome, visible_us);
                }
            }
            _ => {}
        }
    }

    fn add_reads(&mut self, id: OpId, op: &'a Op) {
        let What::ReadCommitted(read) = &op.what else { return };
        let (partition, process) = (read.partition, op.process);
        match &read.queue {
            None => {
                for (offset, number) in &read.records {
                    self.at(partition, *offset).in_log = Some((*number, id));
                }
            }
            Some(QueueRead::Acquired(acquisition)) => {
                let counts = acquisition.delivery_counts.iter().copied();
                for ((offset, number), count) in read.records.iter().copied().zip(counts) {
                    self.at(partition, offset).deliveries.push(Delivery {
                        op: id,
                        process,
                        number,
                        count,
                        sent_us: op.began_us,
                        received_us: op.ended_us.unwrap_or(u64::MAX),
                        acquisition,
                    });
                }
                for &Acknowledgement { offset, action, sent_us, response } in
                    &acquisition.acknowledgements
                {
                    let ack = Ack { op: id, process, action, sent_us, response };
                    self.at(partition, offset).acks.push(ack);
                }
            }
            Some(QueueRead::DeadLetters(letters)) => {
                for letter in letters {
                    self.at(partition, letter.offset).dead_letters.push((*letter, id));
                }
            }
            Some(QueueRead::End(end)) => drop(self.ends.insert(partition, (*end, id))),
        }
    }

    fn anomalies(&self) -> Vec<Anomaly> {
        let mut anomalies = values::check(self);
        anomalies.extend(locks::check(self));
        anomalies.extend(outcomes::check(self));
        anomalies
    }
}

/// Whether the history is of the queue workload.
pub(super) fn applies(ops: &[Op]) -> bool {
    ops.iter().any(|op| matches!(&op.what, What::ReadCommitted(read) if read.queue.is_some()))
}

/// If the run broke off, the checks that need the final read skip the partitions without one.
pub(super) fn check(ops: &[Op], broke_off: bool) -> Vec<Anomaly> {
    let index = Index::new(ops);
    let mut anomalies = index.anomalies();
    if !broke_off {
        anomalies.extend(summary::idle(&index));
    }
    anomalies
}

#[cfg(test)]
mod tests {
    //! Each check rejects a bad history, and accepts the legal ones that are closest to it.

    use super::*;
    use crate::{
        check::Kind,
        history::{
            CommittedRead, History, Reading,
            queue::{
                Action::{Accept, Reject, Release, Renew},
                Verdict::{Confirmed, NotHeld, Refused},
            },
        },
    };

    /// A record whose key no other has, and two records that share a key.
    const UNIQUE: Number = 2;
    const SHARED: [Number; 2] = [1, 9];
    const END: PartitionEnd = PartitionEnd {
        log_start_offset: 0,
        high_watermark: 10,
        start_offset: 10,
        retained_from: 0,
        is_compacted: false,
    };

    /// Times are in milliseconds, and all operations are in partition 0.
    fn op(process: Process, [from_ms, to_ms]: [u64; 2], what: What) -> Op {
        Op { process, began_us: from_ms * 1_000, ended_us: Some(to_ms * 1_000), what }
    }

    fn send(number: Number, outcome: Outcome) -> Op {
        op(1, [0, 1], What::Send { partition: 0, number, due_us: 0, by: None, outcome })
    }

    fn sent(number: Number, offset: i64) -> Op {
        send(number, Outcome::Acknowledged(offset))
    }

    /// A transaction of one record. Unless it aborts, its commit is requested at 5 ms.
    fn transaction(number: Number, offset: i64, outcome: TransactionOutcome) -> Op {
        let mut history = History::default();
        let id = history.begin_transaction(2, "a");
        history.send_in(id, 0, None);
        let transaction = history.transaction(id);
        (transaction.sends[0].number, transaction.sends[0].offset) = (number, Some(offset));
        transaction.commit_us = (outcome != TransactionOutcome::Aborted).then_some(5_000);
        transaction.outcome = outcome;
        op(2, [0, 6], What::Transaction(transaction.clone()))
    }

    fn read(reading: Reading, records: &[(i64, Number)], queue: Option<QueueRead>) -> What {
        What::ReadCommitted(CommittedRead {
            queue,
            ..CommittedRead::new(reading, 0, records.to_vec())
        })
    }

    /// A delivery of offset 0.
    #[derive(Clone)]
    struct Fetch {
        process: Process,
        times_ms: [u64; 2],
        number: Number,
        acquisition: Acquisition,
    }

    fn fetch(process: Process, times_ms: [u64; 2]) -> Fetch {
        let acquisition =
            Acquisition { by: 1, delivery_counts: vec![1], acknowledgements: Vec::new() };
        Fetch { process, times_ms, number: UNIQUE, acquisition }
    }

    impl Fetch {
        fn of(self, number: Number) -> Self {
            Self { number, ..self }
        }

        fn by(mut self, broker: i32) -> Self {
            self.acquisition.by = broker;
            self
        }

        fn count(mut self, count: i16) -> Self {
            self.acquisition.delivery_counts = vec![count];
            self
        }

        /// The verdict arrives after 5 ms.
        fn ack(
            mut self,
            action: Action,
            sent_ms: u64,
            verdict: impl Into<Option<Verdict>>,
        ) -> Self {
            let sent_us = sent_ms * 1_000;
            let response = verdict.into().map(|verdict| (sent_us + 5_000, verdict));
            let request = Acknowledgement { offset: 0, action, sent_us, response };
            self.acquisition.acknowledgements.push(request);
            self
        }

        fn op(self) -> Op {
            let queue = Some(QueueRead::Acquired(self.acquisition));
            op(self.process, self.times_ms, read(Reading::InGroup, &[(0, self.number)], queue))
        }
    }

    fn first() -> Fetch {
        fetch(3, [10, 20])
    }

    fn at_end(records: &[(i64, Number)], queue: Option<QueueRead>) -> Op {
        op(0, [9_000, 9_000], read(Reading::AtTheEnd, records, queue))
    }

    fn dead_letter(delivery_count: i16, number: Option<Number>) -> Op {
        at_end(
            &[],
            Some(QueueRead::DeadLetters(vec![DeadLetter { offset: 0, delivery_count, number }])),
        )
    }

    /// A report of node 1.
    fn told(at_ms: u64, leader: i32, epoch: i32) -> Op {
        let (topics, leaders, replicas) = (BTreeMap::new(), vec![(0, leader, epoch)], Vec::new());
        op(
            9,
            [at_ms, at_ms + 1],
            What::Told { node: 1, controller: None, topics, leaders, replicas },
        )
    }

    fn kinds(ops: &[Op]) -> Vec<Kind> {
        Index::new(ops).anomalies().into_iter().map(|anomaly| anomaly.kind).collect()
    }

    /// The anomalies of a history with a final read.
    fn ended(ops: &[Op], log: &[(i64, Number)], end: PartitionEnd) -> Vec<Kind> {
        kinds(&[ops, &[at_end(log, None), at_end(&[], Some(QueueRead::End(end)))]].concat())
    }

    /// The same for one acknowledged record, which is still in the log.
    fn drained(ops: &[Op]) -> Vec<Kind> {
        ended(&[&[sent(UNIQUE, 0)], ops].concat(), &[(0, UNIQUE)], END)
    }

    /// The anomalies of deliveries between two reports of the same leader epoch.
    fn under_one_leader(fetches: &[Fetch]) -> Vec<Kind> {
        let mut ops = vec![sent(UNIQUE, 0), told(1, 1, 7), told(8_000, 1, 7)];
        ops.extend(fetches.iter().cloned().map(Fetch::op));
        kinds(&ops)
    }

    #[test]
    fn a_committed_record_must_be_delivered() {
        assert_eq!(drained(&[]), [Kind::GroupSkip]);
        assert_eq!(drained(&[first().ack(Accept, 30, Confirmed).op()]), []);
        // The responses of all its deliveries were lost.
        assert_eq!(drained(&[dead_letter(3, Some(UNIQUE))]), []);
    }

    #[test]
    fn a_record_with_an_unknown_outcome_must_be_delivered_only_if_it_committed() {
        let unknown = transaction(UNIQUE, 0, TransactionOutcome::Unknown);
        for write in [[send(UNIQUE, Outcome::Doubtful)], [unknown]] {
            assert_eq!(ended(&write, &[(0, UNIQUE)], END), [Kind::GroupSkip]);
            assert_eq!(ended(&write, &[], END), []);
        }
        assert_eq!(ended(&[transaction(UNIQUE, 0, TransactionOutcome::Aborted)], &[], END), []);
    }

    #[test]
    fn an_acknowledged_record_must_stay_in_the_log() {
        assert_eq!(ended(&[sent(UNIQUE, 0)], &[], END), [Kind::LostWrite]);
        assert_eq!(ended(&[sent(UNIQUE, -1)], &[], END), [Kind::LostWrite]);
        let accepted = [sent(UNIQUE, -1), first().ack(Accept, 30, Confirmed).op()];
        assert_eq!(ended(&accepted, &[(0, UNIQUE)], END), []);
    }

    #[test]
    fn retention_excuses_only_the_offsets_that_it_may_have_removed() {
        let end = PartitionEnd { retained_from: 1, ..END };
        assert_eq!(ended(&[sent(UNIQUE, 0)], &[], end), []);
        // The group skipped it under a leader that had already removed it.
        assert_eq!(ended(&[sent(UNIQUE, 0)], &[(0, UNIQUE)], end), []);
        assert_eq!(ended(&[sent(UNIQUE, 1)], &[(1, UNIQUE)], end), [Kind::GroupSkip]);
    }

    #[test]
    fn compaction_excuses_only_a_record_with_a_successor() {
        let [old, new] = SHARED;
        // The successor is not yet due, so only the first record is judged.
        let end = PartitionEnd { is_compacted: true, start_offset: 1, high_watermark: 1, ..END };
        let with =
            |number, successor: Op, log: &[_], end| ended(&[sent(number, 0), successor], log, end);
        assert_eq!(with(old, sent(new, 1), &[(1, new)], end), []);
        assert_eq!(with(old, sent(new, 1), &[(0, old), (1, new)], end), []);
        assert_eq!(with(old, send(new, Outcome::Doubtful), &[], end), []);
        let aborted = transaction(new, 1, TransactionOutcome::Aborted);
        assert_eq!(with(old, aborted, &[(0, old)], end), [Kind::GroupSkip]);
        assert_eq!(with(UNIQUE, sent(new, 1), &[(0, UNIQUE), (1, new)], end), [Kind::GroupSkip]);
        let plain = PartitionEnd { is_compacted: false, ..end };
        assert_eq!(with(old, sent(new, 1), &[(0, old), (1, new)], plain), [Kind::GroupSkip]);
    }

    #[test]
    fn a_delivered_record_must_be_finished() {
        assert_eq!(drained(&[first().op()]), [Kind::GroupSkip]);
        assert_eq!(drained(&[first().ack(Release, 30, Confirmed).op()]), [Kind::GroupSkip]);
        assert_eq!(drained(&[first().ack(Accept, 30, NotHeld).op()]), [Kind::GroupSkip]);
        assert_eq!(drained(&[first().ack(Accept, 30, Refused).op()]), [Kind::GroupSkip]);
        assert_eq!(drained(&[first().ack(Accept, 30, None).op()]), []);
    }

    #[test]
    fn a_confirmed_accept_or_reject_is_final() {
        let again = |action, verdict: Option<Verdict>, sent_ms| {
            let later = fetch(4, [sent_ms, 5_000]).by(2);
            kinds(&[sent(UNIQUE, 0), first().ack(action, 30, verdict).op(), later.op()])
        };
        for action in [Accept, Reject] {
            assert_eq!(again(action, Some(Confirmed), 36), [Kind::ProcessedTwice]);
            // The fetch was in flight, so it may have been served first.
            assert_eq!(again(action, Some(Confirmed), 34), []);
            assert_eq!(again(action, Some(NotHeld), 36), []);
            assert_eq!(again(action, None, 36), []);
        }
        assert_eq!(again(Release, Some(Confirmed), 36), []);
        assert_eq!(again(Renew, Some(Confirmed), 36), []);
    }

    #[test]
    fn the_delivery_count_stays_within_the_limit() {
        assert_eq!(kinds(&[sent(UNIQUE, 0), first().count(3).op()]), []);
        assert_eq!(kinds(&[sent(UNIQUE, 0), first().count(4).op()]), [Kind::ProcessedTwice]);
    }

    #[test]
    fn one_leader_does_not_deliver_a_locked_record() {
        let holder = first().ack(Accept, 500, NotHeld);
        assert_eq!(under_one_leader(&[holder.clone(), fetch(4, [100, 110])]), [Kind::TwoOwners]);
        // A fetch that was already waiting must itself be shown to hold the record afterwards.
        let waiting = fetch(4, [5, 110]);
        let acknowledged = waiting.clone().ack(Accept, 120, Confirmed);
        assert_eq!(under_one_leader(&[holder.clone(), acknowledged]), [Kind::TwoOwners]);
        assert_eq!(under_one_leader(&[holder, waiting]), []);
    }

    #[test]
    fn a_lock_may_expire_while_its_response_is_delayed() {
        let delayed = fetch(3, [10, 1_500]).ack(Accept, 1_600, NotHeld);
        let next = |received_ms| fetch(4, [20, received_ms]).ack(Accept, 1_700, None);
        assert_eq!(
            under_one_leader(&[delayed.clone(), next(1_020).ack(Renew, 1_800, NotHeld)]),
            []
        );
        assert_eq!(under_one_leader(&[delayed, next(1_550)]), []);
        let late = first().ack(Accept, 1_600, NotHeld);
        assert_eq!(under_one_leader(&[late.clone(), fetch(4, [900, 1_020])]), []);
        assert_eq!(under_one_leader(&[late, fetch(4, [900, 950])]), [Kind::TwoOwners]);
    }

    #[test]
    fn a_lock_may_end_with_a_release_or_with_its_session() {
        let next = || fetch(4, [100, 110]);
        let released = first().ack(Release, 105, None).ack(Renew, 500, NotHeld);
        assert_eq!(under_one_leader(&[released, next()]), []);
        assert_eq!(under_one_leader(&[first(), next()]), []);
        assert_eq!(under_one_leader(&[first().ack(Accept, 500, None), next()]), []);
        assert_eq!(under_one_leader(&[first().ack(Accept, 500, Refused), next()]), []);
        // The release of an expired lock reached the broker after the consumer's next acquisition.
        let expired = first().ack(Release, 2_000, Confirmed);
        let again = fetch(3, [1_990, 2_010]).ack(Accept, 2_500, NotHeld);
        assert_eq!(under_one_leader(&[expired, again, fetch(4, [2_100, 2_110])]), []);
    }

    #[test]
    fn only_a_renewal_that_is_confirmed_in_time_extends_a_lock() {
        let renewed = |sent_ms, verdict: Option<Verdict>| {
            let holder = first().ack(Renew, sent_ms, verdict).ack(Accept, 1_600, NotHeld);
            under_one_leader(&[holder, fetch(4, [1_200, 1_210])])
        };
        assert_eq!(renewed(800, Some(Confirmed)), [Kind::TwoOwners]);
        assert_eq!(renewed(100, Some(Confirmed)), []);
        assert_eq!(renewed(800, None), []);
        assert_eq!(renewed(1_300, Some(Confirmed)), []);
    }

    #[test]
    fn another_leader_may_deliver_a_locked_record() {
        let with = |broker, reports: &[Op]| {
            let holder = first().ack(Accept, 500, NotHeld);
            let ops = [sent(UNIQUE, 0), holder.op(), fetch(4, [100, 110]).by(broker).op()];
            kinds(&[&ops, reports].concat())
        };
        assert_eq!(with(1, &[told(1, 1, 7), told(200, 1, 7)]), [Kind::TwoOwners]);
        assert_eq!(with(2, &[told(1, 1, 7), told(200, 1, 7)]), []);
        // The broker may have lost and regained the partition.
        assert_eq!(with(1, &[told(1, 1, 7), told(200, 1, 9)]), []);
        assert_eq!(with(1, &[told(1, 1, 7), told(105, 1, 7)]), []);
        assert_eq!(with(1, &[told(15, 1, 7), told(200, 1, 7)]), []);
        assert_eq!(with(1, &[told(1, 2, 7), told(200, 2, 7)]), []);
    }

    #[test]
    fn a_delivery_has_the_record_of_its_offset() {
        assert_eq!(kinds(&[first().op()]), [Kind::Invented]);
        assert_eq!(kinds(&[sent(UNIQUE, 1), first().op()]), [Kind::Disagreement]);
        let doubtful = [send(UNIQUE, Outcome::Doubtful), first().op()];
        assert_eq!(kinds(&doubtful), []);
        assert_eq!(kinds(&[&doubtful[..], &[sent(4, 0)]].concat()), [Kind::Disagreement]);
        let other = [send(4, Outcome::Doubtful), fetch(4, [30, 40]).of(4).op()];
        assert_eq!(kinds(&[doubtful, other].concat()), [Kind::Disagreement]);
        assert_eq!(
            drained(&[send(4, Outcome::Doubtful), dead_letter(3, Some(4))]),
            [Kind::Disagreement]
        );
    }

    #[test]
    fn the_group_receives_only_committed_records() {
        let with = |outcome, read: Op| kinds(&[transaction(UNIQUE, 0, outcome), read]);
        assert_eq!(with(TransactionOutcome::Aborted, first().op()), [Kind::AbortedRead]);
        assert_eq!(with(TransactionOutcome::Aborted, dead_letter(3, None)), [Kind::AbortedRead]);
        for outcome in [TransactionOutcome::Committed, TransactionOutcome::Unknown] {
            assert_eq!(with(outcome, fetch(3, [1, 4]).op()), [Kind::UncommittedRead]);
            assert_eq!(with(outcome, fetch(3, [1, 5]).op()), []);
        }
    }

    #[test]
    fn a_rejected_or_exhausted_record_has_a_dead_letter() {
        let rejected = || first().ack(Reject, 30, Confirmed).op();
        let letter = |count| dead_letter(count, Some(UNIQUE));
        assert_eq!(drained(&[rejected()]), [Kind::LostRead]);
        assert_eq!(drained(&[rejected(), letter(1)]), []);
        assert_eq!(drained(&[rejected(), letter(1), letter(1)]), []);
        assert_eq!(drained(&[first().count(3).op()]), [Kind::LostRead]);
        assert_eq!(drained(&[first().count(3).op(), letter(3)]), []);
        assert_eq!(drained(&[first().count(3).ack(Accept, 30, None).op()]), []);
        // The reject was lost, and the next delivery accepted.
        let next = fetch(4, [50, 60]).ack(Accept, 70, Confirmed);
        assert_eq!(drained(&[first().ack(Reject, 30, None).op(), next.op()]), []);
    }

    #[test]
    fn no_other_record_has_a_dead_letter() {
        let with = |fetch: Fetch, count| drained(&[fetch.op(), dead_letter(count, Some(UNIQUE))]);
        assert_eq!(with(first().ack(Accept, 30, None), 3), []);
        assert_eq!(with(first().ack(Reject, 30, NotHeld), 1), [Kind::Invented]);
        assert_eq!(with(first().ack(Reject, 30, None), 1), []);
    }

    #[test]
    fn only_an_acknowledgement_within_the_lock_decides_about_the_dead_letter() {
        let with = |action, sent_ms, epoch, other: Op| {
            let holder = first().ack(action, sent_ms, Confirmed).op();
            drained(&[told(1, 1, 7), told(8_000, 1, epoch), holder, other])
        };
        let letter = || dead_letter(3, Some(UNIQUE));
        let accepted = || fetch(4, [15, 25]).by(2).ack(Accept, 26, None).op();
        assert_eq!(with(Accept, 30, 7, letter()), [Kind::ProcessedTwice]);
        assert_eq!(with(Reject, 30, 7, accepted()), [Kind::LostRead]);
        // After an expiry or a leader change, another consumer may have finished the record first.
        for (sent_ms, epoch) in [(1_100, 7), (30, 8)] {
            assert_eq!(with(Accept, sent_ms, epoch, letter()), []);
            assert_eq!(with(Reject, sent_ms, epoch, accepted()), []);
        }
    }

    #[test]
    fn a_rejected_record_has_a_dead_letter_even_if_retention_removed_it() {
        let with = |sent_ms| {
            let rejected = first().ack(Reject, sent_ms, Confirmed).op();
            let ops = [sent(UNIQUE, 0), told(1, 1, 7), told(8_000, 1, 7), rejected];
            ended(&ops, &[], PartitionEnd { retained_from: 1, ..END })
        };
        assert_eq!(with(30), [Kind::LostRead]);
        assert_eq!(with(1_100), []);
    }

    #[test]
    fn the_queue_must_drain() {
        let stuck = PartitionEnd { start_offset: 0, ..END };
        assert_eq!(ended(&[sent(UNIQUE, 0)], &[(0, UNIQUE)], stuck), [Kind::Unread]);
    }

    #[test]
    fn a_run_that_checked_nothing_fails_unless_it_already_broke_off() {
        let all =
            |ops: &[Op]| crate::check::check(ops).iter().map(|it| it.kind).collect::<Vec<_>>();
        assert_eq!(all(&[at_end(&[], Some(QueueRead::End(END)))]), [Kind::NoWork]);
        let broken_off = op(0, [99, 99], What::BrokenOff { reason: "node 1 exited".to_owned() });
        let mut ops = vec![sent(UNIQUE, 0), first().ack(Accept, 30, Confirmed).op(), broken_off];
        assert_eq!(all(&ops), []);
        ops.push(fetch(4, [50, 60]).op());
        assert_eq!(all(&ops), [Kind::ProcessedTwice]);
    }

    #[test]
    fn the_operations_survive_the_history_file() {
        let delivery = first().ack(Renew, 30, Confirmed).ack(Accept, 40, None).op();
        for op in [delivery, dead_letter(1, None), at_end(&[], Some(QueueRead::End(END)))] {
            let line = serde_json::to_string(&op).unwrap();
            assert_eq!(serde_json::from_str::<Op>(&line).unwrap(), op);
        }
    }
}
