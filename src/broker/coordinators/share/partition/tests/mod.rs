mod simulation;

use std::sync::Arc;

use ottla_core::protocol::ResponseError;

use super::*;

pub(super) const GAP: i8 = 0;
pub(super) const ACCEPT: i8 = 1;
pub(super) const RELEASE: i8 = 2;
pub(super) const REJECT: i8 = 3;
pub(super) const RENEW: i8 = 4;

const SETTINGS: Settings = Settings {
    delivery_limit: 5,
    max_locks: 2_000,
    lock_ms: 30_000,
    allows_renewal: true,
    has_dead_letters: false,
    backlog_ranges: 4,
    letter_timeout_ms: Some(1_000),
};
const WITH_DEAD_LETTERS: Settings = Settings { has_dead_letters: true, ..SETTINGS };

/// A first offset, a last offset and a delivery count.
type Got = Vec<(i64, i64, i16)>;

fn stored(start_offset: i64, batches: &[(i64, i64, DeliveryState, i16)]) -> StoredState {
    let batches = batches.iter().map(|&(first_offset, last_offset, state, delivery_count)| {
        StateBatch { first_offset, last_offset, state, delivery_count }
    });
    let batches = batches.collect();
    StoredState {
        state_epoch: 1,
        leader_epoch: 2,
        start_offset,
        delivery_complete_count: 0,
        batches,
    }
}

struct Fixture {
    core: SharePartition,
    log: Vec<LogBatch>,
    now_ms: u64,
}

impl Fixture {
    /// A log of `batches` batches with `len` records each.
    fn new(settings: Settings, batches: i64, len: i64) -> Self {
        Self::resume(settings, &stored(0, &[]), batches, len)
    }

    fn resume(settings: Settings, state: &StoredState, batches: i64, len: i64) -> Self {
        let batch = |at| LogBatch {
            first: at * len,
            end: (at + 1) * len,
            size_bytes: 100,
            is_deliverable: true,
        };
        let core = SharePartition::new(state, 2, 7, settings);
        Self { core, log: (0..batches).map(batch).collect(), now_ms: 0 }
    }

    fn fetch(&mut self, member: &str, max_records: i64) -> Got {
        self.fetch_with(member, |request| request.max_records = max_records)
    }

    fn fetch_exactly(&mut self, member: &str, max_records: i64) -> Got {
        self.fetch_with(member, |it| (it.max_records, it.is_exact) = (max_records, true))
    }

    fn fetch_with(&mut self, member: &str, change: impl FnOnce(&mut Acquire<'_>)) -> Got {
        let mut request = Acquire {
            member: &Arc::from(member),
            max_records: i64::MAX,
            max_bytes: usize::MAX,
            batch_size: i64::MAX,
            is_exact: false,
            at_least_one: true,
            has_records: false,
        };
        change(&mut request);
        let Some(from) = self.core.next_offset(0) else { return Vec::new() };
        let batches = &self.log[self.log.partition_point(|batch| batch.end <= from)..];
        let ranges = self.core.acquire(&request, from, batches, self.now_ms).ranges;
        ranges.iter().map(|it| (it.offsets.start, it.offsets.end - 1, it.delivery_count)).collect()
    }

    fn try_ack(&mut self, member: &str, batches: &[(i64, i64, &[i8])]) -> Result<bool, AckError> {
        let parsed = Acknowledgements::parse(batches.iter().copied(), true)?;
        self.core.acknowledge(member, &parsed, self.now_ms)
    }

    fn ack(&mut self, member: &str, first: i64, last: i64, kind: i8) -> StoredState {
        assert_eq!(self.try_ack(member, &[(first, last, &[kind])]), Ok(true));
        self.commit()
    }

    fn commit(&mut self) -> StoredState {
        let write = self.core.poll_write().expect("there are changes");
        self.core.handle_write(true);
        write
    }

    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.core.handle_time(self.now_ms);
    }
}

#[test]
fn the_limits_round_up_to_a_batch_unless_they_are_exact() {
    let mut it = Fixture::new(SETTINGS, 20, 10);
    assert_eq!(it.fetch("a", 15), [(0, 19, 1)]);
    assert_eq!(it.fetch_exactly("b", 13), [(20, 32, 1)]);
    assert_eq!(it.fetch("c", 1), [(33, 39, 1)]);
    let split = it.fetch_with("a", |it| (it.max_records, it.batch_size) = (50, 15));
    assert_eq!(split, [(40, 59, 1), (60, 79, 1), (80, 89, 1)]);
    assert_eq!(it.fetch_with("a", |it| it.max_bytes = 250), [(90, 109, 1)]);
    assert_eq!(it.fetch_with("a", |it| it.max_bytes = 1), [(110, 119, 1)]);
    assert_eq!(it.fetch_with("a", |it| (it.max_bytes, it.at_least_one) = (1, false)), []);
    assert_eq!(it.core.poll_write(), None, "an acquisition is not stored");
}

#[test]
fn the_lock_limit_is_a_window_from_the_oldest_unfinished_offset() {
    let mut it = Fixture::new(SETTINGS, 30, 100);
    assert_eq!(it.fetch_exactly("slow", 1), [(0, 0, 1)]);
    assert_eq!(it.fetch("a", i64::MAX), [(1, 1_999, 1)]);
    let write = it.ack("a", 1, 1_999, ACCEPT);
    assert_eq!((write.start_offset, write.delivery_complete_count), (0, 1_999));
    assert_eq!(it.fetch("a", 1), []);
    it.ack("slow", 0, 0, RELEASE);
    assert_eq!(it.fetch("a", 500), [(0, 0, 2)]);
    let write = it.ack("a", 0, 0, ACCEPT);
    assert_eq!(
        (write.start_offset, write.delivery_complete_count, write.batches),
        (2_000, 0, vec![])
    );
    assert_eq!(it.fetch("a", 1), [(2_000, 2_099, 1)]);
}

#[test]
fn a_huge_batch_is_split_so_that_its_state_can_be_stored() {
    let mut it = Fixture::new(SETTINGS, 1, 1_000_000);
    assert_eq!(it.fetch("a", 1), [(0, acquire::OFFSETS_MAX - 1, 1)]);
    assert_eq!(it.fetch("b", 1), []);
}

#[test]
fn closing_a_session_releases_its_records_once_that_is_stored() {
    let mut it = Fixture::new(SETTINGS, 2, 5);
    it.fetch("a", 5);
    it.fetch("b", 5);
    assert!(it.core.release("a") && !it.core.release("a"));
    assert_eq!(it.fetch("c", 5), []);
    assert_eq!(it.commit().batches, stored(0, &[(0, 4, DeliveryState::Available, 1)]).batches);
    assert_eq!(it.fetch("c", 10), [(0, 4, 2)]);
}

#[test]
fn a_lock_expires_unless_it_is_renewed() {
    let mut it = Fixture::new(SETTINGS, 1, 4);
    it.fetch("a", 4);
    it.pass(29_999);
    assert_eq!(it.try_ack("a", &[(0, 1, &[RENEW])]), Ok(false));
    it.pass(1);
    it.commit();
    assert_eq!(it.core.next_deadline_ms(), Some(59_999));
    assert_eq!(it.try_ack("a", &[(2, 3, &[ACCEPT])]), Err(AckError::NotHeld));
    assert_eq!(it.fetch("b", 4), [(2, 3, 2)]);
    it.core.handle_settings(Settings { allows_renewal: false, ..SETTINGS });
    assert_eq!(it.try_ack("a", &[(0, 1, &[RENEW])]), Err(AckError::RenewalDisabled));
    let counts = it.core.poll_counts();
    let events = [Event::Acquired, Event::Redelivered, Event::Renewed, Event::LockExpired];
    assert_eq!(events.map(|event| counts.of(event)), [6, 2, 2, 2]);
}

#[test]
fn late_attempts_isolate_a_poison_record() {
    let (mut it, mut sizes) = (Fixture::new(SETTINGS, 1, 8), Vec::new());
    while let [(first, last, _)] = it.fetch("a", 500)[..] {
        sizes.push(last - first + 1);
        it.ack("a", first, last, RELEASE);
    }
    assert_eq!(sizes, [8, 8, 8, 4, 1, 1, 1, 1, 4, 1, 1, 1, 1]);
    assert_eq!((it.core.spans.start(), it.core.poll_counts().of(Event::Exhausted)), (8, 8));
}

#[test]
fn isolated_records_share_a_response_with_no_others() {
    let state = stored(0, &[(2, 5, DeliveryState::Available, 3)]);
    let mut it = Fixture::resume(SETTINGS, &state, 1, 8);
    let responses: Vec<_> = (0..4).map(|_| it.fetch("a", 500)).collect();
    assert_eq!(responses, [[(0, 1, 1)], [(2, 3, 4)], [(4, 5, 4)], [(6, 7, 1)]]);
}

#[test]
fn invalid_acknowledgements_change_nothing() {
    use ResponseError::{InvalidRecordState, InvalidRequest};
    let mut it = Fixture::new(SETTINGS, 3, 10);
    it.fetch("a", 10);
    it.fetch("b", 10);
    let before = format!("{:?}", it.core);
    type Range = (i64, i64, &'static [i8]);
    let cases: [(Range, ResponseError); 10] = [
        ((3, 6, &[ACCEPT]), InvalidRequest),
        ((0, 1, &[ACCEPT]), InvalidRequest),
        ((4, 6, &[ACCEPT]), InvalidRecordState),
        ((7, 6, &[ACCEPT]), InvalidRequest),
        ((5, 6, &[]), InvalidRequest),
        ((5, 7, &[ACCEPT, GAP]), InvalidRequest),
        ((5, 6, &[5]), InvalidRequest),
        ((9, 10, &[ACCEPT]), InvalidRecordState),
        ((20, 20, &[ACCEPT]), InvalidRequest),
        ((5, i64::MAX, &[ACCEPT]), InvalidRequest),
    ];
    for (second, code) in cases {
        let outcome = it.try_ack("a", &[(2, 4, &[ACCEPT]), second]);
        assert_eq!(outcome.map_err(AckError::code), Err(code), "{second:?}");
    }
    assert_eq!(format!("{:?}", it.core), before);
    let renewal = Acknowledgements::parse([(0, 0, &[RENEW][..])], false);
    assert_eq!(renewal.err(), Some(AckError::Types));
}

#[test]
fn each_offset_can_have_its_own_type() {
    use DeliveryState::*;
    let mut it = Fixture::new(SETTINGS, 1, 6);
    it.fetch("a", 6);
    it.try_ack("a", &[(0, 5, &[ACCEPT, RELEASE, REJECT, GAP, ACCEPT, ACCEPT])]).unwrap();
    let expected = stored(1, &[(1, 1, Available, 1), (2, 3, Archived, 1), (4, 5, Acknowledged, 1)]);
    assert_eq!(it.commit(), StoredState { delivery_complete_count: 4, ..expected });
}

/// KAFKA-18494 and KAFKA-19954.
#[test]
fn after_a_failover_the_gaps_between_stored_ranges_are_delivered_once() {
    use DeliveryState::*;
    let state =
        stored(3, &[(5, 11, Acknowledged, 1), (14, 15, Available, 2), (18, 21, Archived, 1)]);
    let mut it = Fixture::resume(SETTINGS, &state, 3, 10);
    assert_eq!(it.fetch("a", 500), [(3, 4, 1), (12, 13, 1), (14, 15, 3), (16, 17, 1), (22, 29, 1)]);
    assert_eq!(it.fetch("b", 500), []);
}

/// KAFKA-17351.
#[test]
fn compacted_batches_markers_and_aborted_records_do_not_hold_the_window() {
    let mut it = Fixture::new(SETTINGS, 5, 1_000);
    it.fetch("a", 1);
    it.ack("a", 0, 999, RELEASE);
    it.log.drain(..2);
    it.log[0].is_deliverable = false;
    assert_eq!(it.fetch("a", 1), []);
    assert_eq!(it.commit().start_offset, 3_000);
    assert_eq!(it.fetch("a", 1), [(3_000, 3_999, 1)]);
}

#[test]
fn the_log_start_can_move_into_held_and_available_records() {
    let mut it = Fixture::new(SETTINGS, 400, 10);
    it.fetch("a", 10);
    it.fetch("b", 10);
    it.ack("b", 10, 19, RELEASE);
    it.core.handle_log_start(15);
    assert_eq!(it.fetch("b", 1), [(15, 19, 2)]);
    it.core.handle_log_start(3_005);
    assert_eq!(it.fetch("c", 1), [(3_005, 3_009, 1)]);
    it.ack("a", 0, 9, ACCEPT);
    assert_eq!(it.ack("b", 15, 19, RELEASE).start_offset, 3_005);
    assert_eq!(it.core.poll_counts().of(Event::Deleted), 2_995);
}

#[test]
fn nothing_is_delivered_before_the_start_offset_is_stored() {
    let mut it = Fixture::resume(SETTINGS, &stored(-1, &[]), 1, 10);
    assert_eq!(it.core.poll_write().map(|write| write.start_offset), Some(7));
    assert_eq!(it.fetch("a", 1), []);
    it.core.handle_write(true);
    assert_eq!(it.fetch("a", 1), [(7, 9, 1)]);
}

#[test]
fn a_failed_write_pauses_delivery_and_is_repeated_with_later_changes() {
    let mut it = Fixture::new(SETTINGS, 2, 10);
    it.fetch("a", 10);
    it.try_ack("a", &[(0, 0, &[ACCEPT]), (2, 3, &[ACCEPT])]).unwrap();
    it.core.poll_write().unwrap();
    it.try_ack("a", &[(4, 5, &[ACCEPT])]).unwrap();
    assert_eq!(it.core.poll_write(), None);
    it.core.handle_write(false);
    assert_eq!(it.fetch("b", 1), []);
    assert_eq!(it.try_ack("a", &[(0, 0, &[ACCEPT])]), Ok(true), "a retry waits for the write");
    assert_eq!(it.commit().batches, stored(1, &[(2, 5, DeliveryState::Acknowledged, 1)]).batches);
    assert_eq!(it.try_ack("a", &[(0, 0, &[ACCEPT])]), Ok(false));
    assert_eq!(it.fetch("b", 1), [(10, 19, 1)]);
}

#[test]
fn a_dead_letter_stays_pending_through_a_failover_and_retention() {
    let mut it = Fixture::new(WITH_DEAD_LETTERS, 1, 3);
    it.fetch("a", 3);
    it.try_ack("a", &[(0, 2, &[REJECT, REJECT, ACCEPT])]).unwrap();
    assert_eq!(it.core.poll_dead_letters(), []);
    let state = it.commit();
    assert_eq!((state.start_offset, state.delivery_complete_count), (0, 1));

    let mut next = Fixture::resume(WITH_DEAD_LETTERS, &state, 1, 3);
    next.core.handle_log_start(3);
    let letters = next.core.poll_dead_letters();
    assert_eq!(letters, [Undeliverable { offsets: 0..2, delivery_count: 1, is_rejected: true }]);
    assert!(next.fetch("a", 3).is_empty() && !next.core.is_idle());
    next.core.handle_dead_letters(&letters, &[]);
    assert_eq!(next.commit().start_offset, 3);

    it.core.handle_settings(SETTINGS);
    assert_eq!(it.commit().start_offset, 3, "the group no longer has a dead-letter topic");
}

#[test]
fn a_reset_is_recognized_also_under_the_same_state_epoch() {
    let mut it = Fixture::new(SETTINGS, 1, 10);
    it.fetch("a", 10);
    let state = it.ack("a", 0, 4, ACCEPT);
    assert!(it.core.continues(&state));
    assert!(!it.core.continues(&StoredState { state_epoch: 2, ..state }));
    it.ack("a", 7, 7, ACCEPT);
    assert!([-1, 0, 5, 6].iter().all(|start| !it.core.continues(&stored(*start, &[]))));
}

#[test]
fn a_pause_extends_the_locks_of_one_member_by_its_length() {
    let mut it = Fixture::new(SETTINGS, 2, 1);
    assert_eq!((it.fetch("a", 1), it.fetch("b", 1)), (vec![(0, 0, 1)], vec![(1, 1, 1)]));
    for pause_ms in [1_000..41_000, 2_000..3_000, 2_000..51_000] {
        it.core.pause_locks("a", &pause_ms);
    }
    it.pass(30_000);
    assert_eq!((it.core.in_flight(), it.core.next_deadline_ms()), (1, Some(80_000)));

    assert_eq!(it.try_ack("a", &[(0, 0, &[RENEW])]), Ok(false));
    assert_eq!(it.core.next_deadline_ms(), Some(81_000), "a renewal keeps the pause");
    it.core.pause_locks("a", &(81_000..90_000));
    it.pass(51_000);
    assert_eq!(it.core.in_flight(), 0, "a pause does not revive a lock");
}

#[test]
fn a_throttled_member_keeps_its_locks_only_while_it_acknowledges() {
    let mut it = Fixture::new(SETTINGS, 2, 100);
    assert_eq!((it.fetch("a", 1), it.fetch("b", 1)), (vec![(0, 99, 1)], vec![(100, 199, 1)]));
    for offset in 0..99 {
        for member in ["a", "b"] {
            it.core.pause_locks(member, &(it.now_ms..it.now_ms + 10_000));
        }
        it.pass(10_000);
        it.ack("a", offset, offset, ACCEPT);
        let abandoned = if it.now_ms < 330_000 { 100 } else { 0 };
        assert_eq!(it.core.in_flight(), 99 - offset + abandoned, "at {} ms", it.now_ms);
    }
}

#[test]
fn delivery_passes_a_failing_dead_letter_without_adding_ranges() {
    let mut it = Fixture::new(Settings { max_locks: 2, ..WITH_DEAD_LETTERS }, 100, 2);
    it.fetch("a", 2);
    it.ack("a", 0, 1, REJECT);
    assert_eq!(it.fetch("a", 2), [], "letters that are being written hold the window");
    it.core.handle_dead_letter_failure(0);
    for first in (2..200).step_by(2) {
        assert_eq!(it.fetch("a", 9), [(first, first + 1, 1)]);
        it.try_ack("a", &[(first, first + 1, &[GAP, ACCEPT])]).unwrap();
        let joined = stored(0, &[(2, first + 1, DeliveryState::Acknowledged, 1)]);
        assert_eq!(it.commit().batches, joined.batches);
        assert!(it.core.poll_overflow(u64::MAX).is_empty());
    }
    let letters = it.core.poll_dead_letters();
    it.core.handle_dead_letters(&letters, &[]);
    assert_eq!((it.commit().start_offset, it.core.poll_counts().of(Event::DeadLettered)), (200, 2));
}

#[test]
fn a_full_backlog_stops_delivery_until_its_timeout_and_then_loses_its_oldest_letters() {
    let settings = Settings { max_locks: 4, ..WITH_DEAD_LETTERS };
    let mut it = Fixture::new(settings, 9, 4);
    for first in [0, 4] {
        assert_eq!(it.fetch("a", 4), [(first, first + 3, 1)]);
        it.try_ack("a", &[(first, first + 3, &[REJECT, ACCEPT, REJECT, ACCEPT])]).unwrap();
        it.commit();
        it.core.handle_dead_letter_failure(first.unsigned_abs());
    }
    assert!(it.core.poll_overflow(999).is_empty() && it.fetch("a", 4).is_empty());
    it.core.handle_settings(Settings { letter_timeout_ms: None, ..settings });
    assert!(it.core.poll_overflow(u64::MAX).is_empty());
    it.core.handle_settings(settings);
    assert_eq!(it.core.poll_overflow(1_000), [0..1, 2..3]);
    assert_eq!((it.fetch("a", 4), it.core.pending_dead_letters()), (vec![(8, 11, 1)], 2));
}

#[test]
fn only_an_acknowledgement_whose_write_failed_can_be_repeated() {
    let mut it = Fixture::new(SETTINGS, 1, 7);
    it.fetch("a", 7);
    it.ack("a", 6, 6, ACCEPT);
    let failed = [ACCEPT, ACCEPT, RELEASE, REJECT];
    assert_eq!(it.try_ack("a", &[(1, 4, &failed)]), Ok(true));
    assert!(it.core.poll_write().is_some());
    it.core.handle_write(false);
    assert_eq!(it.try_ack("a", &[(1, 4, &failed)]), Ok(true));
    it.commit();
    assert_eq!(it.fetch("b", 7), [(3, 3, 2)]);

    // A client merges its retry with newer acknowledgements.
    let merged = [ACCEPT, ACCEPT, RELEASE, REJECT, ACCEPT];
    assert_eq!(it.try_ack("a", &[(1, 5, &merged)]), Ok(true));
    assert_eq!(it.commit().batches, stored(0, &[(5, 5, DeliveryState::Acknowledged, 1)]).batches);
    assert_eq!((it.core.in_flight(), it.core.poll_counts().of(Event::Accepted)), (2, 4));
    for (member, offset, kind) in [("b", 1, ACCEPT), ("a", 1, REJECT), ("a", 6, ACCEPT)] {
        assert_eq!(it.try_ack(member, &[(offset, offset, &[kind])]), Err(AckError::NotHeld));
    }
}
