//! Eviction and installed histories: no crash or lost file turns evicted offsets into deleted ones.

use ottla_core::protocol::batch::Header;
use proptest::prelude::*;

use super::*;

const EIO: i32 = 5;

/// The only batch of producer `offset`, with one record. Four fill a segment.
fn batch_at(offset: i64) -> Bytes {
    batch(&[vec![offset as u8; 900]], Some((offset, 0)))
}

/// Offset `n` has leader epoch `n / 5`.
fn fill(log: &Log, end: i64) {
    for offset in log.log_end_offset().0..end {
        let how = Append { leader_epoch: LeaderEpoch(offset as i32 / 5), ..client() };
        log.append(&[batch_at(offset)], how).unwrap();
    }
}

fn copy_until(end: i64) -> StoredCopy {
    StoredCopy { end: Offset(end), last_epoch: LeaderEpoch((end as i32 - 1) / 5), incarnation: 3 }
}

pub(super) fn evict(log: &Log, end: Offset) -> Result<u64, LogError> {
    let last_epoch = log.epochs().at(end.plus(-1)).unwrap_or(LeaderEpoch::NONE);
    log.evict(StoredCopy { end, last_epoch, incarnation: 3 }, None, end, NOW_MS)
}

/// A flushed log of offsets 2 to 19, whose offsets below 12 are evicted.
fn evicted(dir: &SimDir) -> (LogDirectory, Arc<Log>) {
    let directory = directory(dir);
    let log = create(&directory, small());
    fill(&log, 20);
    log.delete_records(Offset(2), Offset(20)).unwrap();
    log.flush().unwrap();
    assert!(log.evict(copy_until(14), None, Offset(20), NOW_MS).unwrap() > 12 * 900);
    directory.checkpoint().unwrap();
    (directory, log)
}

fn reopen(dir: &SimDir) -> (LogDirectory, Arc<Log>) {
    let directory = directory(dir);
    if directory.found().iter().any(|name| name == "t-0") {
        directory.load("t-0", small(), NOW_MS).unwrap();
    }
    let log = create(&directory, small());
    (directory, log)
}

fn offsets(log: &Log) -> [i64; 3] {
    [log.log_start_offset().0, log.local_start_offset().0, log.log_end_offset().0]
}

/// The log has the epochs and producers of all its offsets, and the records of the local ones.
#[track_caller]
fn assert_complete(log: &Log) {
    let [start, local_start, end] = offsets(log);
    for offset in start..end {
        assert_eq!(
            log.epochs().at(Offset(offset)),
            Some(LeaderEpoch(offset as i32 / 5)),
            "{offset}"
        );
        assert!(
            log.producers().is_duplicate(&Header::parse(&batch_at(offset)).unwrap()),
            "{offset}"
        );
        let read = log.read(Offset(offset), Offset(end), 1, true);
        match read.map_err(|error| error.evicted()) {
            Ok(slice) => assert!(offset >= local_start && slice.is_some()),
            Err(evicted) => assert_eq!(evicted.unwrap().local_start, Offset(local_start)),
        }
    }
    assert_eq!(log.evicted().incarnation(), (start < local_start).then_some(3));
}

/// Fails `change` at each of its writes and syncs, crashes, and checks the recovered log.
fn crash_within(
    setup: impl Fn(&SimDir) -> (LogDirectory, Arc<Log>),
    change: impl Fn(&Log) -> Result<(), LogError>,
    check: impl Fn(&Log, bool),
) {
    for operation in [SimOperation::Write, SimOperation::Sync] {
        for attempt in 0u32.. {
            let after = attempt / 3;
            let dir = SimDir::new();
            let (directory, log) = setup(&dir);
            dir.inject(SimFault { operation, path_contains: String::new(), after, errno: EIO });
            let is_done = change(&log).is_ok();
            drop((directory, log));
            dir.clear_faults();
            if attempt % 3 == 2 {
                dir.kill();
            } else {
                dir.crash(attempt.into());
            }
            let (directory, log) = reopen(&dir);
            assert_eq!((log.segments().damaged_ranges(), log.lost_tail()), (Vec::new(), None));
            assert_eq!(directory.quarantined_bytes(), 0);
            check(&log, is_done);
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn the_estimate_of_free_space_includes_an_eviction_immediately() {
    let dir = SimDir::new();
    dir.set_capacity(Some(8 << 20));
    let directory = directory(&dir);
    let log = create(&directory, small());
    fill(&log, 20);
    log.flush().unwrap();
    directory.poll_space(Some(0));
    let free_bytes = || directory.volume().total_and_free_bytes().unwrap().1;
    let free_bytes_before = free_bytes();

    let evicted_bytes = evict(&log, Offset(14)).unwrap();
    // The eviction also writes a manifest and a snapshot.
    assert!(free_bytes() > free_bytes_before + evicted_bytes / 2, "{evicted_bytes}");
}

#[test]
fn evicted_offsets_are_neither_deleted_nor_readable() {
    let (_directory, log) = evicted(&SimDir::new());
    assert_eq!(offsets(&log), [2, 12, 20]);
    assert_complete(&log);
    let deleted = log.read(Offset(1), Offset(20), 1, true).unwrap_err();
    assert!(matches!(deleted, LogError::OffsetOutOfRange { .. }) && !log.is_offline());
    let size = batch_at(0).len() as u64;
    assert_eq!(log.segments().bytes_from(Offset(2)), 8 * size);
    let first = LocalSegment {
        offsets: Offset(12)..Offset(16),
        size_bytes: 4 * size,
        newest_ms: Some(NOW_MS),
        written_ms: Some(NOW_MS),
        retention_start_ms: Some(NOW_MS),
        is_damaged: false,
    };
    assert_eq!(log.segments().describe(NOW_MS + 9)[0], first);
}

#[test]
fn only_a_matching_current_copy_of_committed_records_allows_eviction() {
    let (_directory, log) = evicted(&SimDir::new());
    let evict = |copy, committed| log.evict(copy, None, Offset(committed), NOW_MS).unwrap();
    assert_eq!(evict(StoredCopy { last_epoch: LeaderEpoch(9), ..copy_until(20) }, 20), 0);
    assert_eq!(evict(StoredCopy { incarnation: 2, ..copy_until(20) }, 20), 0);
    assert_eq!(evict(copy_until(21), 21) + evict(copy_until(20), 15), 0);
    evict(StoredCopy { incarnation: 4, ..copy_until(20) }, 20);
    // The active segment was rolled, and the earlier incarnation's records are deleted.
    assert_eq!((offsets(&log), log.segments().size_bytes()), ([12, 20, 20], 0));
    assert!(!log.evicted().forget_copies_before(4) && log.evicted().forget_copies_before(5));
    assert_eq!(offsets(&log), [20, 20, 20]);
    fill(&log, 25);
    assert_eq!(evict(StoredCopy { incarnation: 4, ..copy_until(25) }, 25), 0);
}

#[test]
fn a_lost_checkpoint_or_manifest_does_not_delete_evicted_offsets() {
    for lost in [&["log-start"][..], &["t-0/ottla-manifest"], &["log-start", "t-0/ottla-manifest"]]
    {
        let dir = SimDir::new();
        let (directory, log) = evicted(&dir);
        log.delete_records(Offset(6), Offset(20)).unwrap();
        directory.close().unwrap();
        drop((directory, log));
        assert!(offline::inspect(Arc::new(dir.clone()), Some("t-0")).unwrap().problems.is_empty());
        let backup = dir.backup();
        for (path, _) in backup.files().filter(|(path, _)| !path.contains(".evicted-")) {
            if lost.iter().any(|name| path.contains(name)) {
                dir.remove(path);
            }
        }
        let (_directory, log) = reopen(&dir);
        assert_eq!((offsets(&log), log.segments().is_damaged()), ([6, 12, 20], false), "{lost:?}");
        assert_complete(&log);
    }
}

#[test]
fn a_lost_segment_is_damage_that_eviction_can_pass() {
    let dir = SimDir::new();
    evicted(&dir).0.close().unwrap();
    dir.remove("t-0/00000000000000000012.log");
    let (_directory, log) = reopen(&dir);
    assert_eq!(log.segments().damaged_ranges()[0].offsets, Offset(12)..Offset(16));
    assert!(log.segments().damage_at(Offset(11)).is_none());
    evict(&log, Offset(16)).unwrap();
    assert_eq!((offsets(&log), log.segments().is_damaged()), ([2, 16, 20], false));
    assert_complete(&log);
}

#[test]
fn a_crash_during_eviction_keeps_every_offset() {
    let check = |log: &Log, is_done: bool| {
        assert!(offsets(log) == [2, 20, 20] || !is_done && offsets(log) == [2, 12, 20]);
        assert_complete(log);
    };
    crash_within(evicted, |log| evict(log, Offset(20)).map(drop), check);
}

#[test]
fn a_crash_leaves_all_of_a_history_or_none() {
    let (_directory, leader) = evicted(&SimDir::new());
    evict(&leader, Offset(20)).unwrap();
    let bytes = leader.history().unwrap().unwrap().encode();
    assert!((0..bytes.len()).step_by(7).all(|len| History::decode(&bytes[..len]).is_err()));
    let history = History::decode(&bytes).unwrap();
    let check = |log: &Log, is_done: bool| {
        assert!(log.log_start_offset() <= Offset(2), "{:?}", offsets(log));
        assert!(!is_done || offsets(log) == [2, 20, 20]);
        assert_complete(log);
    };
    crash_within(reopen, |log| log.install_history(&history), check);
    crash_within(evicted, |log| log.install_history(&history), check);
}

#[test]
fn a_crash_during_truncation_keeps_the_earlier_offsets() {
    for (to, expected) in [(12, [2, 12, 12]), (7, [2, 7, 7]), (1, [1, 1, 1])] {
        let check = |log: &Log, is_done: bool| {
            let [start, _, end] = offsets(log);
            assert!(start <= 2 && end >= to && (!is_done || offsets(log) == expected));
            assert_complete(log);
            assert!(log.producers().find(ProducerId(end)).is_none());
        };
        crash_within(evicted, |log| log.truncate_to(Offset(to)), check);
    }
}

#[test]
fn a_move_carries_the_evicted_offsets() {
    for evicted_later in [12, 16, 20] {
        let (from, log) = evicted(&SimDir::new());
        let dir = SimDir::named("second");
        let to = directory(&dir);
        let future = to.begin_future(&log, small(), NOW_MS).unwrap();
        copy(&log, &future, 1, NOW_MS).unwrap();
        evict(&log, Offset(evicted_later)).unwrap();
        let moved = swap((&log, &from), (&future, &to), NOW_MS, |_| {}).unwrap();
        assert_eq!(offsets(&moved), [2, evicted_later, 20]);
        drop((to, future, moved));
        dir.crash(1);
        let (_directory, log) = reopen(&dir);
        assert_eq!(offsets(&log), [2, evicted_later, 20]);
        assert_complete(&log);
    }
}

fn run(steps: &[(u8, i64)]) {
    let dir = SimDir::new();
    let (mut directory, mut log) = reopen(&dir);
    // The log start offset is never above `deleted`, and the end never below `flushed`.
    let (mut deleted, mut flushed) = (0, 0);
    for &(step, n) in steps {
        let [start, _, end] = offsets(&log);
        match step {
            0..=2 => fill(&log, end + n),
            3 => {
                commit_and_buffer(&directory, &log).unwrap();
                flushed = end;
            }
            4 | 5 => drop(evict(&log, Offset(end - n + 1)).unwrap()),
            6 => {
                deleted = deleted.max((start + n / 3).min(flushed));
                log.delete_records(Offset(deleted), Offset(end)).unwrap();
            }
            7 if end - n > deleted => {
                log.truncate_to(Offset(end - n)).unwrap();
                flushed = flushed.min(end - n);
            }
            7 | 8 => directory.checkpoint().unwrap(),
            _ => {
                flushed = flushed.max(log.local_start_offset().0);
                if n == 1 {
                    directory.close().unwrap();
                }
                drop((directory, log));
                if n == 2 {
                    dir.kill();
                } else {
                    dir.crash((end + n) as u64);
                }
                (directory, log) = reopen(&dir);
                assert_undamaged(&directory);
            }
        }
        let [start, _, end] = offsets(&log);
        assert!(start <= deleted && end >= flushed, "{:?}", offsets(&log));
        assert_complete(&log);
    }
}

fn steps() -> impl Strategy<Value = Vec<(u8, i64)>> {
    prop::collection::vec((0..11u8, 1..9i64), 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    #[test]
    fn evicted_offsets_survive_random_crashes(steps in steps()) {
        run(&steps);
    }
}

mod long {
    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

        #[test]
        #[ignore = "slow"]
        fn evicted_offsets_survive_random_crashes(steps in steps()) {
            run(&steps);
        }
    }
}

#[test]
fn the_age_of_evicted_records_survives_a_crash_until_an_eviction_does_not_know_it() {
    let dir = SimDir::new();
    drop(evicted(&dir));
    for (end, newest_ms) in [(16, Some(7)), (20, None)] {
        let (directory, log) = reopen(&dir);
        assert!(log.evict(copy_until(end), newest_ms, Offset(20), NOW_MS).unwrap() > 0);
        drop((directory, log));
        dir.crash(0);
        assert_eq!(reopen(&dir).1.evicted().newest_ms(), newest_ms);
    }
}
