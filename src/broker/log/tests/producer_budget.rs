//! Producer state at the limit of its budget.

use super::*;
use crate::{
    base::SystemClock,
    budget::{Budget, Budgets, Kind},
    protocol::batch::Header,
    security::Principal,
};

const DAY_MS: i64 = 86_400_000;
const OWNERS: &str = "t-0/ottla-producer-owners";

/// A directory with a budget for 40 producers.
fn limited(dir: &SimDir) -> (LogDirectory, Arc<Budget>) {
    let budgets = Budgets::limiting(Kind::Producers, 40 * PRODUCER_BYTES);
    let (directory, budget) = (directory(dir), budgets.of(Kind::Producers));
    directory.set_producer_budget(budget);
    (directory, Arc::clone(budget))
}

fn batch_at(producer: i64, base_sequence: i32, timestamp_ms: i64) -> Bytes {
    let producer = Producer { id: ProducerId(producer), epoch: ProducerEpoch(0), base_sequence };
    build(BatchOptions { producer, ..BatchOptions::default() }, &[vec![1]], timestamp_ms)
}

/// Appends as a leader does. `None` if the batch is rejected.
fn produce(log: &Log, user: &str, batch: Bytes) -> Option<Appended> {
    log.admit_batch(&Header::parse(&batch).unwrap(), &Principal::user(user), &SystemClock).ok()?;
    Some(log.append(&[batch], client()).unwrap())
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

    log.expire_producers(i64::MAX);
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
    assert_eq!((log.active_producers().len(), budget.evicted()), (21 + 1 + 100, 379));
    assert_eq!(budget.used(), 122 * PRODUCER_BYTES);
    assert!(log.producer(ProducerId(999)).unwrap().txn_first_offset.is_some());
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
                log.roll(log.log_end_offset(), NOW_MS).unwrap();
                // Recovery then starts from the new segment's snapshot.
                produce(&log, "alice", batch_at(450, 1, NOW_MS)).unwrap();
                log.flush().unwrap();
                directory.checkpoint().unwrap();
            }
        }
        let (directory, budget) = limited(&dir);
        let (log, _) = directory.load("t-0", Arc::default(), NOW_MS).unwrap();
        assert_eq!((log.active_producers().len(), budget.evicted()), (122, 0));
        let retry = batch_at(399, 0, NOW_MS - 2 * DAY_MS);
        assert_eq!(produce(&log, "alice", retry.clone()), None);
        log.expire_producers(NOW_MS + DAY_MS);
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

    log.expire_producers(i64::MAX);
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
    let copy = Append { origin: Origin::Replication, ..client() };
    let slice = leader.read(Offset::ZERO, leader.log_end_offset(), 1 << 20, true).unwrap().unwrap();
    let mut bytes = vec![0; slice.len_bytes as usize];
    slice.read_at(0, &mut bytes).unwrap();
    for batch in Batches::parse_stored(bytes.into()).unwrap() {
        log.append_batches(&[batch.bytes().clone()], copy, is_backlog).unwrap();
    }
    (directory, log, budget)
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
