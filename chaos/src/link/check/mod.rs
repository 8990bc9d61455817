//! The checks of a run with a link. Each reports at most one anomaly per partition.
//!
//! `copies` compares the logs of the two clusters and the link's reports. `history` compares a
//! cluster's logs with the operations of the clients.

mod copies;
mod history;

use std::{collections::BTreeMap, fmt::Display};

use ottla_client::Partition;

pub(super) use self::{
    copies::{
        colliding_producers, divergent_offsets, failback_plan, failed_over_offsets, failover,
        isolation, open_transactions, prefixes, promoted_offsets, promotion, report,
    },
    history::{
        client_failures, group_gaps, group_progress, group_repeats, has_worked, mirror_reads,
        source_ends, writes,
    },
};
use super::logs::{Batch, Content};
use crate::{
    check::{Anomaly, Kind},
    history::Number,
};

fn anomaly(kind: Kind, partition: &Partition, message: impl Display) -> Anomaly {
    Anomaly::of_cluster(kind, format!("{partition}: {message}"))
}

/// What the markers in a log decide, computed without the broker's transaction index.
#[derive(Default)]
struct Decided {
    /// The records that are committed or not transactional, by offset.
    visible: BTreeMap<i64, Number>,
    /// The records of the open transactions, by producer ID.
    open: BTreeMap<i64, Vec<(i64, Number)>>,
}

impl Decided {
    fn of(batches: &[Batch]) -> Self {
        let Self { mut visible, mut open } = Self::default();
        for Batch { producer_id, content, records, .. } in batches {
            match content {
                Content::Records => visible.extend(records.iter().copied()),
                Content::TransactionalRecords => {
                    open.entry(*producer_id).or_default().extend(records);
                }
                Content::CommitMarker => {
                    visible.extend(open.remove(producer_id).unwrap_or_default());
                }
                Content::AbortMarker => drop(open.remove(producer_id)),
            }
        }
        Self { visible, open }
    }
}

#[cfg(test)]
mod tests {
    //! Each check accepts a correct run and rejects the incorrect ones that it exists for.

    use ottla_core::link::admin::{Cutover, CutoverPartition, Plan, PlannedTopic};

    use super::*;
    use crate::{
        history::{
            CommittedRead, Op, Outcome, Process, Reading, Transaction, TransactionOutcome,
            TransactionalSend, What,
        },
        link::{
            clients::Role,
            logs::{Log, Logs, Offsets},
        },
    };

    const TOPIC: &str = "t";

    /// One partition with a batch per word. `r7` is record 7, `t1:7` is that record in a transaction of
    /// producer 1, `c1` and `a1` are its markers, and `-` is a gap.
    fn logs(words: &str) -> Logs {
        let mut log = Log::default();
        for (offset, word) in (0..).zip(words.split_whitespace()) {
            log.high_watermark = offset + 1;
            let (content, producer, number) = match word.split_at(1) {
                ("r", number) => (Content::Records, "-1", number),
                ("t", rest) => {
                    let (producer, number) = rest.split_once(':').unwrap();
                    (Content::TransactionalRecords, producer, number)
                }
                ("c", producer) => (Content::CommitMarker, producer, ""),
                ("a", producer) => (Content::AbortMarker, producer, ""),
                _ => continue,
            };
            log.batches.push(Batch {
                offsets: offset..offset + 1,
                producer_id: producer.parse().unwrap(),
                content,
                records: number.parse().map(|number| (offset, number)).into_iter().collect(),
                bytes: word.into(),
            });
        }
        let Decided { mut visible, open } = Decided::of(&log.batches);
        let first_open = open.values().map(|records| records[0].0).min();
        log.last_stable_offset = first_open.unwrap_or(log.high_watermark);
        visible.retain(|offset, _| *offset < log.last_stable_offset);
        log.committed = visible;
        Logs::from([(Partition::new(TOPIC, 0), log)])
    }

    fn changed(words: &str, change: impl FnOnce(&mut Log)) -> Logs {
        let mut logs = logs(words);
        change(logs.values_mut().next().unwrap());
        logs
    }

    fn at(offset: i64) -> Offsets {
        Offsets::from([(Partition::new(TOPIC, 0), offset)])
    }

    fn kinds(anomalies: impl IntoIterator<Item = Anomaly>) -> Vec<Kind> {
        anomalies.into_iter().map(|anomaly| anomaly.kind).collect()
    }

    fn op(process: Process, what: What) -> Op {
        Op { process, began_us: 1_000, ended_us: Some(1_000), what }
    }

    fn send(process: Process, number: Number, outcome: Outcome) -> Op {
        op(process, What::Send { partition: 0, number, due_us: 0, by: None, outcome })
    }

    fn acknowledged(generation: u32, number: Number, offset: i64) -> Op {
        send(Role::IdempotentProducer.process(generation), number, Outcome::Acknowledged(offset))
    }

    fn transaction(generation: u32, numbers: &[Number], outcome: TransactionOutcome) -> Op {
        let send = |&number| TransactionalSend { partition: 0, number, offset: None, input: None };
        let transaction = Transaction {
            transactional_id: "id".to_owned(),
            sends: numbers.iter().map(send).collect(),
            offsets: Vec::new(),
            commit_us: (outcome != TransactionOutcome::Aborted).then_some(500),
            zombie: false,
            outcome,
            error: None,
        };
        op(Role::FirstTransactionalProducer.process(generation), What::Transaction(transaction))
    }

    fn read(role: Role, generation: u32, records: &[(i64, Number)]) -> Op {
        let (reading, partition, records) = (Reading::Along, 0, records.to_vec());
        let what = match role {
            Role::CommittedMirrorReader => {
                What::ReadCommitted(CommittedRead::new(reading, partition, records))
            }
            _ => {
                What::Poll { reading, partition, records, epochs: Vec::new(), high_watermark: None }
            }
        };
        op(role.process(generation), what)
    }

    #[test]
    fn markers_decide_only_their_own_producers_records() {
        let log = logs("t1:1 t2:2 r3 a1 t1:4 c2 c1 t2:5").into_values().next().unwrap();
        let decided = Decided::of(&log.batches);
        assert_eq!(decided.visible, BTreeMap::from([(1, 2), (2, 3), (4, 4)]));
        assert_eq!(decided.open, BTreeMap::from([(2, vec![(7, 5)])]));
    }

    #[test]
    fn a_mirror_must_be_a_prefix_and_the_first_difference_is_named() {
        let source = logs("r1 t1:2 c1 r3");
        assert_eq!(prefixes(&source, &logs("r1 t1:2 a1"), &at(2)), []);
        for (mirror, end, offset) in [
            (logs("r1 t1:2 - r3"), 4, 2),
            (logs("r1 t1:2 a1"), 3, 2),
            (logs("r1 r1 t1:2"), 3, 1),
            (logs("r1"), 2, 1),
            (logs("r1 t1:2 c1 r3 r4"), 5, 4),
            (changed("r1", |log| log.batches[0].bytes.push(0)), 1, 0),
        ] {
            let found = prefixes(&source, &mirror, &at(end));
            assert_eq!(kinds(found.clone()), [Kind::Diverged]);
            assert!(found[0].says.contains(&format!("differ at offset {offset}:")), "{found:?}");
        }
        assert_eq!(kinds(prefixes(&source, &source, &at(5))), [Kind::Diverged]);
    }

    #[test]
    fn read_committed_must_follow_the_markers() {
        const LOG: &str = "r1 t1:2 a1 t1:3 c1 t2:4 r5";
        assert_eq!(isolation(&logs(LOG)), []);
        let found = |change: fn(&mut Log)| kinds(isolation(&changed(LOG, change)));
        assert_eq!(found(|log| log.committed.extend([(1, 2)])), [Kind::AbortedRead]);
        assert_eq!(found(|log| log.committed.extend([(5, 4)])), [Kind::AbortedRead]);
        assert_eq!(found(|log| log.committed.retain(|offset, _| *offset != 3)), [Kind::PollSkip]);
    }

    #[test]
    fn a_promotion_must_copy_every_record_and_add_none() {
        let found = |source, mirror: Logs, end| kinds(promotion(&logs(source), &mirror, &at(end)));
        assert_eq!(found("t1:1 c1 a2", logs("t1:1 c1 a3"), 2), []);
        assert_eq!(found("r1 r2", logs("r1"), 1), [Kind::LostWrite]);
        assert_eq!(found("r1", logs("r1 r2"), 1), [Kind::Invented]);
        assert_eq!(found("t1:1 c1", logs("t1:1 a1"), 1), [Kind::Diverged]);
        assert_eq!(found("t1:1 c1", logs("t1:1"), 1), [Kind::HangingTransaction]);
    }

    #[test]
    fn a_failover_must_abort_exactly_the_open_transactions() {
        let found = |mirror: Logs| kinds(failover(&mirror, &at(3)));
        assert_eq!(found(logs("t1:1 t2:2 r3 a2 a1")), []);
        assert_eq!(open_transactions(&logs("t1:1 t2:2 r3 a2 a1"), &at(3)), 2);
        assert_eq!(found(logs("t1:1 t2:2 r3 a2")), [Kind::HangingTransaction]);
        assert_eq!(found(logs("t1:1 t2:2 r3 a2 c1")), [Kind::Invented]);
        assert_eq!(found(logs("t1:1 t2:2 r3 a2 a1 a1")), [Kind::Invented]);
        let forgotten = changed("t1:1 r2 r3", |log| log.last_stable_offset = 3);
        assert_eq!(found(forgotten), [Kind::HangingTransaction]);
        let stuck = changed("t1:1 r2 r3 a1", |log| log.last_stable_offset = 0);
        assert_eq!(found(stuck), [Kind::HangingTransaction]);
    }

    fn cutover(change: impl FnOnce(&mut CutoverPartition)) -> Cutover {
        let mut entry = CutoverPartition {
            topic: TOPIC.to_owned(),
            partition: 0,
            is_writable: true,
            copied_end_offset: Some(2),
            source_end_offset: Some(3),
            source_seen_ms: Some(10_000),
            missing_offsets: Some(1),
            aborted_transactions: 1,
        };
        change(&mut entry);
        Cutover { partitions: vec![entry], ..Cutover::default() }
    }

    #[test]
    fn a_cutover_report_must_agree_with_the_logs() {
        let found = |change: fn(&mut CutoverPartition)| {
            kinds(report(&cutover(change), &logs("r1 t1:2 r3 r4"), &logs("r1 t1:2 a1"), &at(2)))
        };
        assert_eq!(found(|_| {}), []);
        assert_eq!(found(|it| (it.source_end_offset, it.missing_offsets) = (None, None)), []);
        let errors: [fn(&mut CutoverPartition); 6] = [
            |it| it.partition = 1,
            |it| it.copied_end_offset = Some(3),
            |it| it.aborted_transactions = 0,
            |it| (it.source_end_offset, it.missing_offsets) = (Some(5), Some(3)),
            |it| it.missing_offsets = Some(0),
            |it| it.missing_offsets = None,
        ];
        for error in errors {
            assert_eq!(found(error), [Kind::WrongReport]);
        }
    }

    #[test]
    fn a_reported_source_end_must_cover_earlier_acknowledgements() {
        let found = |offset, started_ms| {
            kinds(source_ends(
                TOPIC,
                &[acknowledged(0, 1, offset)],
                0,
                started_ms,
                &cutover(|_| {}),
            ))
        };
        assert_eq!(found(2, 0), []);
        assert_eq!(found(3, 9_500), []);
        assert_eq!(found(3, 0), [Kind::WrongReport]);
    }

    #[test]
    fn a_failback_must_announce_its_truncation() {
        let found = |truncated_offsets| {
            let topic =
                PlannedTopic { name: TOPIC.to_owned(), truncated_offsets, ..Default::default() };
            let plan = Plan { topics: vec![topic], ..Plan::default() };
            kinds(failback_plan(&plan, &logs("r1 r2 r3"), &at(1)))
        };
        assert_eq!(found(Some(2)), []);
        assert_eq!(found(Some(1)), [Kind::WrongReport]);
        assert_eq!(found(None), [Kind::WrongReport]);
    }

    #[test]
    fn acknowledged_records_must_be_present_once() {
        let ops = [acknowledged(0, 1, 0), acknowledged(0, 2, 1)];
        let found = |log| kinds(writes(TOPIC, &ops, &logs(log), None));
        assert_eq!(found("r1 r2"), []);
        assert_eq!(found("r1"), [Kind::LostWrite]);
        assert_eq!(found("r1 - r2"), [Kind::LostWrite]);
        assert_eq!(found("r1 r2 r2"), [Kind::Duplicate]);
        assert_eq!(found("r1 r2 r3"), [Kind::Invented]);
        let plain = [send(Role::PlainProducer.process(1), 1, Outcome::Acknowledged(1))];
        assert_eq!(writes(TOPIC, &plain, &logs("r1 r1"), None), []);
    }

    #[test]
    fn transactions_must_be_atomic() {
        use TransactionOutcome::{Aborted, Committed, Unknown};
        let found = |outcome, log| {
            kinds(writes(TOPIC, &[transaction(0, &[1, 2], outcome)], &logs(log), None))
        };
        for (outcome, log, expected) in [
            (Committed, "t1:1 t1:2 c1", None),
            (Unknown, "t1:1 t1:2 c1", None),
            (Unknown, "t1:1 a1", None),
            (Aborted, "t1:1 a1", None),
            (Committed, "t1:1 t1:2 a1", Some(Kind::LostTransaction)),
            (Unknown, "t1:1 c1", Some(Kind::TornTransaction)),
            (Aborted, "t1:1 t1:2 c1", Some(Kind::AbortedRead)),
            (Committed, "t1:1 t1:2 t1:2 c1", Some(Kind::Duplicate)),
        ] {
            assert_eq!(found(outcome, log), Vec::from_iter(expected), "{outcome:?} {log}");
        }
    }

    #[test]
    fn a_failover_excuses_only_earlier_writes_beyond_the_copy() {
        let found = |op| kinds(writes(TOPIC, &[op], &logs("- -"), Some(&at(1))));
        assert_eq!(found(acknowledged(0, 1, 1)), []);
        assert_eq!(found(transaction(0, &[1], TransactionOutcome::Committed)), []);
        assert_eq!(found(acknowledged(0, 1, 0)), [Kind::LostWrite]);
        assert_eq!(found(acknowledged(1, 1, 1)), [Kind::LostWrite]);
        assert_eq!(
            found(transaction(1, &[1], TransactionOutcome::Committed)),
            [Kind::LostTransaction]
        );
    }

    #[test]
    fn a_mirror_must_show_only_what_the_source_committed() {
        let found = |ops: &[Op], source, mirror| {
            kinds(mirror_reads(TOPIC, ops, 0, &logs(source), &logs(mirror)))
        };
        let uncommitted = [read(Role::MirrorReader, 0, &[(0, 1)])];
        assert_eq!(found(&uncommitted, "t1:1", "t1:1 a1"), []);
        assert_eq!(found(&uncommitted, "r2", "r1"), [Kind::LostRead]);
        assert_eq!(found(&uncommitted, "r1", ""), [Kind::LostRead]);
        let mut committed = [
            transaction(0, &[1], TransactionOutcome::Committed),
            read(Role::CommittedMirrorReader, 0, &[(0, 1)]),
        ];
        assert_eq!(found(&committed, "t1:1 c1", "t1:1 c1"), []);
        assert_eq!(found(&committed, "t1:1 a1", "t1:1 c1"), [Kind::AbortedRead]);
        committed[1].began_us = 100;
        assert_eq!(found(&committed, "t1:1 c1", "t1:1 c1"), [Kind::UncommittedRead]);
    }

    #[test]
    fn copied_group_offsets_must_not_skip_and_after_a_promotion_not_repeat() {
        assert_eq!(promoted_offsets(&at(2), &at(2)), []);
        assert_eq!(kinds(promoted_offsets(&at(2), &at(3))), [Kind::GroupSkip]);
        assert_eq!(kinds(promoted_offsets(&at(2), &at(1))), [Kind::CommitBack]);
        assert_eq!(kinds(promoted_offsets(&at(2), &Offsets::new())), [Kind::CommitBack]);
        let found =
            |source, mirror| kinds(failed_over_offsets(&at(source), &at(mirror), &logs("r1 r2")));
        assert_eq!(found(5, 2), []);
        assert_eq!(found(5, 3), [Kind::GroupSkip]);
        assert_eq!(found(1, 2), [Kind::GroupSkip]);
    }

    #[test]
    fn the_group_must_receive_every_record_across_clusters() {
        let (log, member) =
            (logs("r1 r2 r3"), |generation, records| read(Role::GroupMember, generation, records));
        let complete = [member(0, &[(0, 1)]), member(1, &[(1, 2), (2, 3)])];
        assert_eq!(group_gaps(TOPIC, &complete, &log), []);
        assert_eq!(group_progress(TOPIC, &complete, &log), None);
        assert!(group_progress(TOPIC, &complete[..1], &log).is_some());
        assert_eq!(group_repeats(TOPIC, &complete, 1, &at(1)), []);
        assert_eq!(kinds(group_repeats(TOPIC, &complete, 1, &at(2))), [Kind::PollBackwards]);
        // Offset 1 held another record before the failover.
        let skipped = [member(0, &[(0, 1), (1, 9)]), member(1, &[(2, 3)])];
        assert_eq!(kinds(group_gaps(TOPIC, &skipped, &log)), [Kind::GroupSkip]);
    }

    #[test]
    fn a_failed_or_idle_producer_fails_the_run() {
        let busy = [acknowledged(1, 1, 0), transaction(1, &[2], TransactionOutcome::Committed)];
        assert_eq!(client_failures(TOPIC, &busy), None);
        assert!(has_worked(&busy, 1) && !has_worked(&busy[..1], 1) && !has_worked(&busy, 2));
        let failed = [send(1, 1, Outcome::GivenUp("out of order".to_owned()))];
        assert_eq!(kinds(client_failures(TOPIC, &failed)), [Kind::GivenUp]);
        assert_eq!(colliding_producers(&logs("t1:1 t2:2 r3 a2 c1 t1:4 r5"), &at(3)), 1);
    }
}
