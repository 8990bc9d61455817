//! Producer state at the limit of its budget.

use ottla_core::{base::TopicPartition, protocol::batch::Header, security::Principal};
use ottla_limits::budget::{Account, Budget, Budgets, Kind, Owner};

use super::*;
use crate::partition::Appended;
use crate::producers::producer_budget::PRODUCER_BYTES;

pub(super) const DAY_MS: i64 = 86_400_000;
const OWNERS: &str = "t-0/ottla-producer-owners";

/// Budgets in which only producers have a limit.
fn producer_budgets(limit_bytes: u64) -> Budgets {
    let budgets = Budgets::default();
    budgets.of(Kind::Producers).set_limit(limit_bytes);
    budgets
}

/// A directory with a budget for 40 producers.
fn limited(dir: &SimDir) -> (LogDirectory, Arc<Budget>) {
    let budgets = producer_budgets(40 * PRODUCER_BYTES);
    let (directory, budget) = (directory(dir), budgets.of(Kind::Producers));
    directory.set_producer_budget(budget);
    (directory, Arc::clone(budget))
}

/// Gives `directory` a budget that is more than half used for as long as the result lives.
pub(super) fn apply_pressure(directory: &LogDirectory) -> Account {
    let budgets = producer_budgets(1_000 * PRODUCER_BYTES);
    directory.set_producer_budget(budgets.of(Kind::Producers));
    let mut account = budgets.account(Kind::Producers);
    account.set(Owner::UNKNOWN, 600 * PRODUCER_BYTES);
    account
}

pub(super) fn is_admitted(log: &Log, user: &str, header: &Header) -> bool {
    let principal = &Principal::user(user);
    log.producers()
        .admit_batch(header, || true, || Admission { principal, replicas: 1, now_ms: NOW_MS })
        .is_ok()
}

fn batch_at(producer: i64, base_sequence: i32, timestamp_ms: i64) -> Bytes {
    let producer = Producer { id: ProducerId(producer), epoch: ProducerEpoch(0), base_sequence };
    build(BatchOptions { producer, ..BatchOptions::default() }, &[vec![1]], timestamp_ms)
}

/// Appends as a leader does. `None` if the batch is rejected.
fn produce(log: &Log, user: &str, batch: Bytes) -> Option<Appended> {
    let is_admitted = is_admitted(log, user, &Header::parse(&batch).unwrap());
    is_admitted.then(|| log.append(&[batch], client()).unwrap())
}

#[test]
fn known_producers_and_their_retries_work_when_no_new_one_fits() {
    let (directory, budget) = limited(&SimDir::new());
    let log = create(&directory, small());
    let admitted = (0..400).filter_map(|id| produce(&log, "alice", batch_at(id, 0, NOW_MS)));
    assert_eq!((admitted.count(), budget.used()), (30, 30 * PRODUCER_BYTES));
    assert!(produce(&log, "alice", batch_at(0, 0, NOW_MS)).unwrap().duplicate);
    assert!(!produce(&log, "alice", batch_at(0, 1, NOW_MS)).unwrap().duplicate);
    assert!(produce(&log, "bob", batch_at(400, 0, NOW_MS)).is_some());

    log.producers().expire(i64::MAX);
    assert_eq!(budget.used(), 0);
    assert!(produce(&log, "alice", batch_at(401, 0, NOW_MS)).is_some());
    directory.delete("t", PartitionIndex(0)).unwrap();
    assert_eq!(budget.used(), 0);
}

/// 400 producers that have expired, an open transaction that is as old, and 100 live producers.
fn history(dir: &SimDir) -> (LogDirectory, Arc<Log>) {
    let directory = directory(dir);
    let log = create(&directory, Arc::default());
    let old_ms = NOW_MS - 2 * DAY_MS;
    let open = BatchOptions {
        producer: Producer { id: ProducerId(999), epoch: ProducerEpoch(0), base_sequence: 0 },
        attributes: Attributes(0).with_transactional(true),
        ..BatchOptions::default()
    };
    let batches = (0..400).map(|id| batch_at(id, 0, old_ms));
    let batches = batches.chain([build(open, &[vec![1]], old_ms)]);
    for batch in batches.chain((400..500).map(|id| batch_at(id, 0, NOW_MS))) {
        log.append(&[batch], client()).unwrap();
    }
    log.flush().unwrap();
    (directory, log)
}

#[track_caller]
fn assert_skipped_only_expired_producers(log: &Log, budget: &Budget) {
    assert_eq!((log.producers().active().len(), budget.evicted()), (21 + 1 + 100, 379));
    assert_eq!(budget.used(), 122 * PRODUCER_BYTES);
    assert!(log.producers().find(ProducerId(999)).unwrap().txn_first_offset.is_some());
    assert!(produce(log, "alice", batch_at(450, 0, NOW_MS)).unwrap().duplicate);
    // This producer may be alive after all, so its retry must not be appended again.
    assert_eq!(produce(log, "alice", batch_at(399, 0, NOW_MS - 2 * DAY_MS)), None);
    assert!(produce(log, "alice", batch_at(500, 0, NOW_MS)).is_some());
}

#[test]
fn recovery_does_not_revive_more_expired_producers_than_fit() {
    let dir = SimDir::new();
    drop(history(&dir));
    let (directory, budget) = limited(&dir);
    let (log, _) = directory.load("t-0", Arc::default(), NOW_MS).unwrap();
    assert_skipped_only_expired_producers(&log, &budget);
}

#[test]
fn retries_of_skipped_producers_are_rejected_after_further_restarts() {
    for is_clean in [true, false] {
        let dir = SimDir::new();
        drop(history(&dir));
        {
            let (directory, _) = limited(&dir);
            let (log, _) = directory.load("t-0", Arc::default(), NOW_MS).unwrap();
            if is_clean {
                directory.close().unwrap();
            } else {
                log.appender().roll(log.log_end_offset(), NOW_MS).unwrap();
                // Recovery then starts from the new segment's snapshot.
                produce(&log, "alice", batch_at(450, 1, NOW_MS)).unwrap();
                log.flush().unwrap();
                directory.checkpoint().unwrap();
            }
        }
        let (directory, budget) = limited(&dir);
        let (log, _) = directory.load("t-0", Arc::default(), NOW_MS).unwrap();
        assert_eq!((log.producers().active().len(), budget.evicted()), (122, 0));
        let retry = batch_at(399, 0, NOW_MS - 2 * DAY_MS);
        assert_eq!(produce(&log, "alice", retry.clone()), None);
        log.producers().expire(NOW_MS + DAY_MS);
        assert!(produce(&log, "alice", retry).is_some());
    }
}

/// Admits as many producers with old timestamps as fit, and then crashes.
fn fill_and_crash(dir: &SimDir) {
    let (directory, _) = limited(dir);
    let log = create(&directory, Arc::default());
    for id in 0..30 {
        produce(&log, "alice", batch_at(id, 0, NOW_MS - 2 * DAY_MS)).unwrap();
        assert_eq!(directory.has_unsaved_producer_owners(), id >= 2);
        directory.save_producer_owners();
    }
    log.flush().unwrap();
}

#[test]
fn recovery_keeps_the_admitted_producers_and_their_owners() {
    let dir = SimDir::new();
    fill_and_crash(&dir);
    let (directory, budget) = limited(&dir);
    let (log, _) = directory.load("t-0", Arc::default(), NOW_MS).unwrap();
    assert_eq!((budget.used(), budget.evicted()), (30 * PRODUCER_BYTES, 0));
    assert!(produce(&log, "alice", batch_at(29, 0, NOW_MS - 2 * DAY_MS)).unwrap().duplicate);
    assert_eq!(produce(&log, "alice", batch_at(30, 0, NOW_MS)), None);
    assert!(produce(&log, "bob", batch_at(30, 0, NOW_MS)).is_some());
    assert_undamaged(&directory);

    log.producers().expire(i64::MAX);
    directory.save_producer_owners();
    assert_eq!((budget.used(), directory.disk.read_optional(OWNERS).unwrap()), (0, None));
}

#[test]
fn a_torn_owner_file_duplicates_no_retry_and_is_rewritten() {
    let dir = SimDir::new();
    fill_and_crash(&dir);
    let (directory, _) = limited(&dir);
    let stored = || directory.disk.read_optional(OWNERS).unwrap().unwrap();
    let intact = stored();
    let kept = &intact[..intact.len() / 2];
    directory.disk.replace(OWNERS, &[kept, &[0; 100]].concat()).unwrap();
    let (log, _) = directory.load("t-0", Arc::default(), NOW_MS).unwrap();
    for id in 0..30 {
        let retried = produce(&log, "alice", batch_at(id, 0, NOW_MS - 2 * DAY_MS));
        assert_eq!(retried.map(|it| it.duplicate), (id < 15).then_some(true));
    }
    directory.save_producer_owners();
    assert_eq!(stored(), kept);
}

/// A follower that has copied [`history`].
fn follower(is_backlog: bool) -> (LogDirectory, Arc<Log>, Arc<Budget>) {
    let (_source, leader) = history(&SimDir::new());
    let (directory, budget) = limited(&SimDir::new());
    let log = create(&directory, Arc::default());
    copy(&leader, &log, is_backlog);
    (directory, log, budget)
}

fn copy(leader: &Log, follower: &Log, is_backlog: bool) {
    let how = Append { origin: Origin::Replication, ..client() };
    let end = leader.log_end_offset();
    while follower.log_end_offset() < end {
        let slice = leader.read(follower.log_end_offset(), end, 1 << 20, true).unwrap().unwrap();
        let mut bytes = vec![0; slice.len_bytes as usize];
        slice.read_at(0, &mut bytes).unwrap();
        for batch in Batches::parse_stored(bytes.into()).unwrap() {
            follower.append_batches(&[batch.bytes().clone()], how, is_backlog).unwrap();
        }
    }
}

#[test]
fn a_new_follower_does_not_revive_more_expired_producers_than_fit() {
    let (_directory, log, budget) = follower(true);
    assert_skipped_only_expired_producers(&log, &budget);
}

#[test]
fn an_in_sync_follower_keeps_producers_with_old_timestamps() {
    let (_directory, log, budget) = follower(false);
    assert_eq!(budget.evicted(), 0);
    assert!(produce(&log, "alice", batch_at(399, 0, NOW_MS - 2 * DAY_MS)).unwrap().duplicate);
}

/// A new replica that has caught up with `leader` while it was short of memory.
fn caught_up(leader: &Log) -> (LogDirectory, Arc<Log>) {
    let directory = directory(&SimDir::new());
    let _pressure = apply_pressure(&directory);
    let log = create(&directory, leader.config());
    copy(leader, &log, true);
    (directory, log)
}

#[test]
fn a_retry_is_rejected_if_its_log_append_time_looks_expired() {
    let source = directory(&SimDir::new());
    let leader = create(&source, Arc::default());
    let how = Append { log_append_time_ms: Some(NOW_MS - 2 * DAY_MS), ..client() };
    for id in [5, 1_005] {
        leader.append(&[batch_at(id, 0, NOW_MS)], how).unwrap();
    }
    let (_directory, log) = caught_up(&leader);
    assert_eq!(produce(&log, "alice", batch_at(5, 0, NOW_MS)), None);
    assert!(produce(&log, "alice", batch_at(6, 0, NOW_MS - 3 * DAY_MS)).is_some());
}

/// A batch with one key for each timestamp.
fn keyed(producer: i64, timestamps_ms: &[i64]) -> Bytes {
    let producer = Producer { id: ProducerId(producer), epoch: ProducerEpoch(0), base_sequence: 0 };
    let mut builder = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
    for (key, &timestamp_ms) in (0..).zip(timestamps_ms) {
        let key = Some(&[key][..]);
        builder.push(&NewRecord { timestamp_ms, key, value: key, ..NewRecord::default() });
    }
    builder.build().unwrap().bytes().clone()
}

/// Appends `batch`, and compacts everything up to its end.
fn append_and_compact(log: &Arc<Log>, batch: Bytes) {
    log.append(&[batch], client()).unwrap();
    let stable_offset = log.log_end_offset();
    log.appender().roll(stable_offset, NOW_MS).unwrap();
    log.flush().unwrap();
    let how = Compact { now_ms: NOW_MS, stable_offset, max_map_bytes: 1 << 20 };
    let mut compaction = Compaction::begin(log, how).unwrap();
    while compaction.step().unwrap().done.is_none() {}
}

#[test]
fn compaction_does_not_let_a_retry_be_appended_again() {
    let source = directory(&SimDir::new());
    let config = LogConfig { compact: true, delete: false, ..LogConfig::default() };
    let leader = create(&source, Arc::new(config));
    let original = keyed(1, &[NOW_MS, NOW_MS - 2 * DAY_MS]);
    leader.append(std::slice::from_ref(&original), client()).unwrap();
    append_and_compact(&leader, keyed(2, &[NOW_MS]));
    assert_eq!(read_all(&leader).len(), 2);
    let (_directory, second) = caught_up(&leader);
    assert_eq!(produce(&second, "alice", original.clone()), None);

    // The next replica can only learn of the producer from the batches.
    append_and_compact(&second, keyed(3, &[NOW_MS, NOW_MS]));
    assert_eq!(read_all(&second).len(), 2);
    let (_directory, third) = caught_up(&second);
    assert!(produce(&third, "alice", original).is_none_or(|it| it.duplicate));
}

#[test]
fn a_partly_skipped_producer_continues_but_cannot_repeat_a_batch() {
    let source = directory(&SimDir::new());
    let leader = create(&source, Arc::default());
    let old = Append { log_append_time_ms: Some(NOW_MS - 2 * DAY_MS), ..client() };
    leader.append(&[batch_at(1, i32::MAX, NOW_MS)], old).unwrap();
    leader.append(&[batch_at(1, 0, NOW_MS)], client()).unwrap();
    let (_directory, log) = caught_up(&leader);
    let admits = |epoch, base_sequence| {
        let header = Header::parse(&batch_at(1, base_sequence, NOW_MS)).unwrap();
        is_admitted(&log, "alice", &Header { producer_epoch: ProducerEpoch(epoch), ..header })
    };
    // A batch is admitted before the ones ahead of it are appended.
    assert_eq!([i32::MAX, 0, 1, 3].map(|sequence| admits(0, sequence)), [false, true, true, true]);
    assert!(!admits(1, 0), "after a rejection, a client resends its other batches in a new epoch");
    for sequence in 1..5 {
        produce(&log, "alice", batch_at(1, sequence, NOW_MS)).unwrap();
    }
    assert!(admits(1, 0));
}

#[test]
fn a_skipped_producer_can_start_a_transaction_that_its_coordinator_verifies() {
    let (_directory, log, _) = follower(true);
    let header = Header::parse(&batch_at(399, 0, NOW_MS)).unwrap();
    let header = Header { attributes: header.attributes.with_transactional(true), ..header };
    let admission = Admission { principal: &Principal::user("alice"), replicas: 1, now_ms: NOW_MS };
    let admits =
        |is_verified| log.producers().admit_batch(&header, || is_verified, || admission).is_ok();
    assert_eq!([false, true].map(admits), [false, true]);
}

#[test]
fn a_reservation_survives_a_crash_and_lasts_until_the_remote_entry_has_expired() {
    let reserve = |log: &Log, id, now_ms| {
        let at = TopicPartition { topic: TopicId::NONE, partition: PartitionIndex(0) };
        let admission = Admission { principal: &Principal::user("alice"), replicas: 10, now_ms };
        log.producers().reserve(ProducerId(id), ("remote", at), admission).is_ok()
    };
    let dir = SimDir::new();
    {
        let (directory, _) = limited(&dir);
        assert!(reserve(&create(&directory, Arc::default()), 1, NOW_MS));
        directory.save_producer_owners();
    }
    let (directory, budget) = limited(&dir);
    let (log, _) = directory.load("t-0", Arc::default(), NOW_MS).unwrap();
    assert_eq!([2, 3, 4].map(|id| reserve(&log, id, NOW_MS)), [true, true, false]);
    assert!(reserve(&log, 1, NOW_MS + 1));
    log.producers().expire(NOW_MS + DAY_MS);
    assert_eq!(budget.used(), PRODUCER_BYTES);
    log.producers().expire(NOW_MS + DAY_MS + 1);
    assert_eq!(budget.used(), 0);
}
