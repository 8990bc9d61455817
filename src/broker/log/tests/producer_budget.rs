//! Producer state at the limit of its budget.

use super::*;
use crate::{
    base::SystemClock,
    budget::{Budget, Budgets, Kind},
    protocol::batch::Header,
    security::Principal,
};

const DAY_MS: i64 = 86_400_000;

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
fn a_new_follower_does_not_revive_more_expired_producers_than_fit() {
    let (_source, leader) = history(&SimDir::new());
    let (directory, budget) = limited(&SimDir::new());
    let log = create(&directory, Arc::default());
    let copy = Append { origin: Origin::Replication, ..client() };
    let slice = leader.read(Offset::ZERO, leader.log_end_offset(), 1 << 20, true).unwrap().unwrap();
    let mut bytes = vec![0; slice.len_bytes as usize];
    slice.read_at(0, &mut bytes).unwrap();
    for batch in Batches::parse_stored(bytes.into()).unwrap() {
        log.append(&[batch.bytes().clone()], copy).unwrap();
    }
    assert_skipped_only_expired_producers(&log, &budget);
}
