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

    fn fetched(self, partition: Partition, from: i64, epoch: i32, read: &[(i64, Number)]) -> Self {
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
    run.event(UNCLEAN, Event::UncleanElection { leader_epoch: 5 }).since(1).sent(UNCLEAN, &[(1, 2)])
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
    let served = |epoch| elected().fetched(UNCLEAN, 1, epoch, &[(1, 1)]).ends_with(UNCLEAN, &KEPT);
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
    assert_eq!(Run::default().event(0, Event::LogStart { offset: 1 }).kinds(), [Kind::LostWrite]);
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
