//! Checks of the tiered workload, beyond those of records and transactions.
//!
//! A read may fail with a retriable error at any time. It never returns a wrong record or skips one,
//! and a record disappears only as far as retention or an unclean election allows.

use std::{collections::BTreeMap, fmt};

use super::{
    Anomaly, Kind,
    log::{Log, in_words},
};
use crate::history::{
    Number, Op, OpId, Outcome, Partition, Reading, TieredOp, TransactionSummary, What,
    tiered::{EXPIRING, Event, RETENTION_BYTES, UNCLEAN, is_lossy, is_transactional},
};

/// The size of a batch with one record of [`EXPIRING`]. Records that share a batch need less.
const RECORD_MAX_BYTES: i64 = 83;

struct Sent<'a> {
    id: OpId,
    op: &'a Op,
    partition: Partition,
    /// The acknowledged offset, if the producer learned it.
    offset: Option<i64>,
}

/// A history, indexed for the checks.
struct Index<'a> {
    sent: BTreeMap<Number, Sent<'a>>,
    /// When each record of [`EXPIRING`] was sent, in order.
    expiring_us: Vec<u64>,
    /// The final read of the topics without transactions.
    log: BTreeMap<(Partition, i64), (Number, OpId)>,
    /// The unclean elections, with their leader epochs.
    elections: Vec<(&'a Op, i32)>,
}

fn events(ops: &[Op]) -> impl Iterator<Item = (OpId, &TieredOp, Event)> {
    ops.iter().enumerate().filter_map(|(id, op)| match &op.what {
        What::Tiered(read) => Some((id, read, read.event)),
        _ => None,
    })
}

fn ended_us(op: &Op) -> u64 {
    op.ended_us.unwrap_or(u64::MAX)
}

fn overlap(one: &Op, other: &Op) -> bool {
    one.began_us <= ended_us(other) && other.began_us <= ended_us(one)
}

pub(super) fn check(ops: &[Op], log: &Log) -> Vec<Anomaly> {
    let has_lossy =
        |op: &Op| matches!(op.what, What::Send { partition, .. } if is_lossy(partition));
    if events(ops).next().is_none() && !ops.iter().any(has_lossy) {
        return Vec::new();
    }
    let index = Index::new(ops, log);
    let mut anomalies = Vec::new();
    let mut expired_below = 0;
    for (id, read, event) in events(ops) {
        let partition = read.partition;
        let log_start = match event {
            Event::LogStart { offset } => Some(offset),
            Event::OutOfRange { offset } if partition == EXPIRING => Some(offset + 1),
            _ => None,
        };
        if partition == EXPIRING {
            expired_below = expired_below.max(log_start.unwrap_or(0));
        }
        let problem = match (event, log_start) {
            (_, Some(log_start)) => index.judge_start(&ops[id], partition, log_start),
            (Event::Fetch { from, leader_epoch, .. }, _) if !is_transactional(partition) => {
                index.judge_fetch(read, from, leader_epoch)
            }
            (Event::OutOfRange { offset }, _) => {
                let mut elections = index.elections.iter().filter(|_| partition == UNCLEAN);
                let says = format!("a fetch at offset {offset} returned OFFSET_OUT_OF_RANGE");
                (!elections.any(|it| overlap(it.0, &ops[id]))).then_some((Kind::LostRead, says))
            }
            (Event::Lookup { timestamp_ms, offset, before_ms, found_ms }, _) => {
                let is_late = offset.is_none() || before_ms.is_some_and(|ms| ms >= timestamp_ms);
                let is_early = found_ms.is_some_and(|ms| ms < timestamp_ms);
                let says = format!(
                    "a lookup of time {timestamp_ms} returned offset {offset:?}, whose timestamp is \
                     {found_ms:?} and follows {before_ms:?}"
                );
                let kind = if is_late { Kind::PollSkip } else { Kind::PollBackwards };
                (is_late || is_early).then_some((kind, says))
            }
            _ => None,
        };
        anomalies.extend(problem.map(|(kind, says)| Anomaly::at(kind, partition, says, &[id])));
    }
    for (number, sent, offset) in index.missing() {
        let is_expired = sent.partition == EXPIRING && offset < expired_below;
        if !is_expired && !index.may_be_lost(sent, i32::MIN) {
            let found = in_words(index.log.get(&(sent.partition, offset)).copied());
            let says = format!(
                "record {number} was acknowledged at offset {offset}, but the final log has {found}"
            );
            anomalies.push(Anomaly::at(Kind::LostWrite, sent.partition, says, &[sent.id]));
        }
    }
    anomalies
}

impl<'a> Index<'a> {
    fn new(ops: &'a [Op], log: &Log) -> Self {
        let log = log.records().map(|(partition, at, number, id)| ((partition, at), (number, id)));
        let (sent, log) = (BTreeMap::new(), log.collect());
        let mut index = Self { sent, expiring_us: Vec::new(), log, elections: Vec::new() };
        for (id, op) in ops.iter().enumerate() {
            let What::Send { partition, number, outcome, .. } = &op.what else { continue };
            let offset = match outcome {
                Outcome::Acknowledged(offset @ 0..) => Some(*offset),
                _ => None,
            };
            index.sent.insert(*number, Sent { id, op, partition: *partition, offset });
            index.expiring_us.extend((*partition == EXPIRING).then_some(op.began_us));
        }
        for (id, read, event) in events(ops) {
            if let Event::UncleanElection { leader_epoch } = event {
                index.elections.push((&ops[id], leader_epoch));
            }
            for (offset, number) in
                read.records.iter().filter(|_| read.reading == Reading::AtTheEnd)
            {
                index.log.insert((read.partition, *offset), (*number, id));
            }
        }
        index
    }

    /// The acknowledged records of the lossy partitions that the final log lacks, with their offsets.
    fn missing(&self) -> impl Iterator<Item = (Number, &Sent<'a>, i64)> {
        self.sent.iter().filter_map(|(number, sent)| {
            let offset = sent.offset.filter(|_| is_lossy(sent.partition))?;
            let found = self.log.get(&(sent.partition, offset));
            found.is_none_or(|it| it.0 != *number).then_some((*number, sent, offset))
        })
    }

    /// Whether an unclean election after `leader_epoch` may have removed a record.
    fn may_be_lost(&self, sent: &Sent<'_>, leader_epoch: i32) -> bool {
        let removes = |(op, epoch): &(&Op, i32)| *epoch > leader_epoch && overlap(op, sent.op);
        sent.partition == UNCLEAN && self.elections.iter().any(removes)
    }

    /// The first wrong record of a fetch.
    fn judge_fetch(&self, read: &TieredOp, from: i64, epoch: i32) -> Option<(Kind, String)> {
        let partition = read.partition;
        read.records.iter().zip(from..).find_map(|(&(offset, number), expected)| {
            if offset != expected {
                let kind = if offset > expected { Kind::PollSkip } else { Kind::PollBackwards };
                return Some((kind, format!("read offset {offset}, expected {expected}")));
            }
            let problem = |kind, but: &str| {
                Some((kind, format!("record {number} was read at offset {offset}, but {but}")))
            };
            let Some(sent) = self.sent.get(&number).filter(|it| it.partition == partition) else {
                return problem(Kind::Invented, "was never sent to this partition");
            };
            match self.log.get(&(partition, offset)).copied() {
                // The other producers are idempotent, so each record has one offset.
                _ if partition != UNCLEAN && sent.offset.is_some_and(|at| at != offset) => {
                    problem(Kind::Disagreement, "was acknowledged at another")
                }
                Some((kept, _)) if kept == number => None,
                None if partition == EXPIRING => None,
                _ if self.may_be_lost(sent, epoch) => None,
                found => {
                    let kind = if found.is_some() { Kind::Disagreement } else { Kind::LostRead };
                    problem(kind, &format!("the final log has {}", in_words(found)))
                }
            }
        })
    }

    /// Checks a log start offset that `op` has seen.
    fn judge_start(&self, op: &Op, partition: Partition, start: i64) -> Option<(Kind, String)> {
        let sent = self.expiring_us.partition_point(|sent_us| *sent_us <= ended_us(op)) as i64;
        let left_bytes = (sent - start) * RECORD_MAX_BYTES;
        let but = match partition {
            EXPIRING if left_bytes >= RETENTION_BYTES => return None,
            EXPIRING => format!("that leaves at most {left_bytes} of {RETENTION_BYTES} bytes"),
            _ => "none of its records has expired".to_owned(),
        };
        Some((Kind::LostWrite, format!("the log starts at offset {start} or later, but {but}")))
    }
}

/// What a run did.
#[derive(Default)]
struct Summary {
    /// The fetches of evicted records from the plain, transactional, expiring and unclean topics.
    remote_fetches: [usize; 4],
    lookups: usize,
    storage_errors: usize,
    expired: i64,
    outages: usize,
    damaged: usize,
    elections: usize,
}

impl Summary {
    fn of(ops: &[Op]) -> Self {
        let mut summary = Self::default();
        for (_, read, event) in events(ops) {
            match event {
                Event::Fetch { is_remote, .. } => {
                    let topic = match read.partition {
                        UNCLEAN => 3,
                        EXPIRING => 2,
                        partition => usize::from(is_transactional(partition)),
                    };
                    summary.remote_fetches[topic] += usize::from(is_remote);
                }
                Event::Lookup { found_ms, .. } => {
                    summary.lookups += usize::from(found_ms.is_some());
                }
                Event::StorageError => summary.storage_errors += 1,
                Event::LogStart { offset } => summary.expired = summary.expired.max(offset),
                Event::Outage => summary.outages += 1,
                Event::Damage => summary.damaged += 1,
                Event::UncleanElection { .. } => summary.elections += 1,
                Event::OutOfRange { .. } => {}
            }
        }
        summary
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { remote_fetches, lookups, storage_errors, expired, outages, damaged, elections } =
            self;
        write!(
            f,
            "remote fetches by topic: {remote_fetches:?}, lookups by time: {lookups}, storage \
             errors: {storage_errors}, expired records: {expired}, outages: {outages}, damaged \
             objects: {damaged}, unclean elections: {elections}"
        )
    }
}

/// The counts of the tiered workload, if the history has any.
#[must_use]
pub fn tiered_summary(ops: &[Op]) -> Option<String> {
    events(ops).next().map(|_| Summary::of(ops).to_string())
}

/// Reports a run that did too little for its checks to mean anything. Each count rises for as long as
/// the clients and the store's faults continue, or is certain after the scenario.
pub(crate) fn idle(ops: &[Op]) -> Option<Anomaly> {
    let (summary, transactions) = (Summary::of(ops), TransactionSummary::of(ops));
    let Summary { remote_fetches, lookups, expired, outages, damaged, elections, .. } = summary;
    let TransactionSummary { committed, aborted, .. } = transactions;
    let is_idle = remote_fetches.contains(&0)
        || [lookups, expired as usize, outages, damaged, elections].contains(&0)
        || [committed, aborted].contains(&0);
    let says = format!("the run did too little work to check: {summary}; {transactions}");
    is_idle.then(|| Anomaly::of_cluster(Kind::NoWork, says))
}

#[cfg(test)]
mod tests {
    //! Histories that the checks of the tiered workload must accept or reject.

    use super::*;
    use crate::history::tiered::TRANSACTIONAL;

    /// A history whose operations take one microsecond each.
    #[derive(Default)]
    struct Run(Vec<Op>);

    impl Run {
        fn did(mut self, what: What) -> Self {
            let now = self.0.len() as u64;
            self.0.push(Op { process: 1, began_us: now, ended_us: Some(now), what });
            self
        }

        fn sent(self, partition: Partition, records: &[(i64, Number)]) -> Self {
            records.iter().fold(self, |run, &(offset, number)| {
                let outcome = Outcome::Acknowledged(offset);
                run.did(What::Send { partition, number, due_us: 0, by: None, outcome })
            })
        }

        fn event(self, partition: Partition, event: Event) -> Self {
            self.did(event.with(Reading::Along, partition, Vec::new()))
        }

        /// Lets the last operation begin with the operation `id`.
        fn since(mut self, id: u64) -> Self {
            self.0.last_mut().unwrap().began_us = id;
            self
        }

        fn fetched(
            self,
            partition: Partition,
            from: i64,
            epoch: i32,
            read: &[(i64, Number)],
        ) -> Self {
            let event = Event::Fetch { from, leader_epoch: epoch, is_remote: true };
            self.did(event.with(Reading::Along, partition, read.to_vec()))
        }

        fn ends_with(self, partition: Partition, read: &[(i64, Number)]) -> Vec<Kind> {
            let event = Event::Fetch { from: read[0].0, leader_epoch: 9, is_remote: true };
            let run = self.did(event.with(Reading::AtTheEnd, partition, read.to_vec()));
            run.kinds()
        }

        fn kinds(self) -> Vec<Kind> {
            crate::check::check(&self.0).into_iter().map(|anomaly| anomaly.kind).collect()
        }
    }

    /// Record 1 is written while the follower is down, and record 2 takes its offset.
    fn elected() -> Run {
        let run = Run::default().sent(UNCLEAN, &[(0, 0), (1, 1)]);
        run.event(UNCLEAN, Event::UncleanElection { leader_epoch: 5 })
            .since(1)
            .sent(UNCLEAN, &[(1, 2)])
    }

    const KEPT: [(i64, Number); 2] = [(0, 0), (1, 2)];

    #[test]
    fn an_unclean_election_loses_only_records_that_were_written_during_it() {
        assert_eq!(elected().ends_with(UNCLEAN, &KEPT), []);
        assert_eq!(elected().ends_with(UNCLEAN, &[(0, 0), (1, 1)]), [Kind::LostWrite]);
        assert_eq!(elected().ends_with(UNCLEAN, &[(1, 2)]), [Kind::LostWrite]);
    }

    #[test]
    fn only_an_earlier_leader_may_serve_a_record_that_an_election_removed() {
        let served =
            |epoch| elected().fetched(UNCLEAN, 1, epoch, &[(1, 1)]).ends_with(UNCLEAN, &KEPT);
        assert_eq!(served(4), []);
        assert_eq!(served(5), [Kind::Disagreement]);
    }

    #[test]
    fn a_fetch_returns_the_sent_records_from_its_offset() {
        let served = |read| elected().fetched(UNCLEAN, 0, 5, read).ends_with(UNCLEAN, &KEPT);
        assert_eq!(served(&KEPT), []);
        assert_eq!(served(&[(1, 2)]), [Kind::PollSkip]);
        assert_eq!(served(&[(0, 7)]), [Kind::Invented]);
    }

    #[test]
    fn an_offset_is_out_of_range_only_during_an_unclean_election() {
        let rejected = || elected().event(UNCLEAN, Event::OutOfRange { offset: 2 });
        assert_eq!(rejected().since(2).ends_with(UNCLEAN, &KEPT), []);
        assert_eq!(rejected().ends_with(UNCLEAN, &KEPT), [Kind::LostRead]);
        let run = Run::default().event(TRANSACTIONAL, Event::OutOfRange { offset: 0 });
        assert_eq!(run.kinds(), [Kind::LostRead]);
    }

    #[test]
    fn retention_leaves_its_bytes() {
        let all: Vec<_> = (0..120).map(|offset| (offset, offset as Number)).collect();
        let run = || Run::default().sent(EXPIRING, &all);
        let expired =
            |event, from: usize| run().event(EXPIRING, event).ends_with(EXPIRING, &all[from..]);
        assert_eq!(expired(Event::LogStart { offset: 21 }, 21), []);
        assert_eq!(expired(Event::LogStart { offset: 22 }, 22), [Kind::LostWrite]);
        assert_eq!(expired(Event::OutOfRange { offset: 21 }, 22), [Kind::LostWrite]);
        assert_eq!(expired(Event::LogStart { offset: 20 }, 21), [Kind::LostWrite]);
        let moved = run().fetched(EXPIRING, 0, 0, &[(0, 1)]);
        assert_eq!(moved.ends_with(EXPIRING, &all), [Kind::Disagreement]);
        assert_eq!(
            Run::default().event(0, Event::LogStart { offset: 1 }).kinds(),
            [Kind::LostWrite]
        );
    }

    #[test]
    fn a_lookup_returns_the_first_record_at_or_after_its_time() {
        let found = |offset, before_ms, found_ms| {
            let event = Event::Lookup { timestamp_ms: 10, offset, before_ms, found_ms };
            Run::default().event(0, event).kinds()
        };
        assert_eq!(found(Some(3), Some(9), Some(10)), []);
        assert_eq!(found(Some(3), Some(10), Some(10)), [Kind::PollSkip]);
        assert_eq!(found(None, None, None), [Kind::PollSkip]);
        assert_eq!(found(Some(3), Some(8), Some(9)), [Kind::PollBackwards]);
    }

    #[test]
    fn a_run_without_remote_reads_is_idle() {
        assert_eq!(idle(&elected().0).map(|anomaly| anomaly.kind), Some(Kind::NoWork));
    }
}
