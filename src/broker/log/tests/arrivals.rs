//! Retention counts from a record's arrival, whatever happens to its log afterwards.

use super::*;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;

/// Keeps records for a day, each batch of [`backfill`] in a segment of its own.
fn tracking() -> Arc<LogConfig> {
    let config = LogConfig { retention_ms: DAY_MS, tracks_arrivals: true, ..LogConfig::default() };
    Arc::new(LogConfig { segment_bytes: 300, ..config })
}

fn old_batch() -> Bytes {
    build(BatchOptions::default(), &[vec![0; 200]], NOW_MS - 8 * DAY_MS)
}

fn backfill(log: &Log, now_ms: i64) {
    log.append(&[old_batch()], Append { now_ms, ..client() }).unwrap();
}

fn replicate(log: &Log, now_ms: i64) {
    let batch = as_replicated(log, &old_batch(), LeaderEpoch(1));
    log.append(&[batch], Append { origin: Origin::Replication, now_ms, ..client() }).unwrap();
}

/// The log start offset after a retention pass.
fn start_at(log: &Log, now_ms: i64) -> i64 {
    log.apply_retention(now_ms, log.log_end_offset()).unwrap();
    log.log_start_offset().0
}

fn after_crash(dir: &SimDir, now_ms: i64) -> (LogDirectory, Arc<Log>) {
    dir.crash(1);
    let reopened = directory(dir);
    let (log, _) = reopened.load("t-0", tracking(), now_ms).unwrap();
    (reopened, log)
}

#[test]
fn a_segment_expires_by_the_later_of_its_arrival_and_its_timestamps() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, tracking());
    backfill(&log, NOW_MS);
    backfill(&log, NOW_MS + 5);
    let ahead = build(BatchOptions::default(), &[vec![0; 200]], NOW_MS + HOUR_MS);
    log.append(&[ahead], Append { now_ms: NOW_MS + 5, ..client() }).unwrap();
    for (after_ms, start) in [(0, 0), (1, 1), (6, 2), (HOUR_MS, 2), (HOUR_MS + 1, 3)] {
        assert_eq!(start_at(&log, NOW_MS + DAY_MS + after_ms), start, "{after_ms}");
    }
}

#[test]
fn records_from_before_the_upgrade_expire_by_their_timestamps_on_every_replica() {
    let directories = [SimDir::new(), SimDir::new()].map(|dir| directory(&dir));
    let untracked = LogConfig { tracks_arrivals: false, ..(*tracking()).clone() };
    let leader = create(&directories[0], Arc::new(untracked));
    backfill(&leader, NOW_MS);
    assert!(leader.arrivals().local().is_empty());
    leader.set_config(tracking());
    backfill(&leader, NOW_MS);
    let follower = create(&directories[1], tracking());
    follower.arrivals().adopt(leader.arrivals().local());
    replicate(&follower, NOW_MS + HOUR_MS);
    replicate(&follower, NOW_MS + HOUR_MS);
    for log in [leader, follower] {
        assert_eq!(start_at(&log, NOW_MS + HOUR_MS), 1);
        assert_eq!(start_at(&log, NOW_MS + DAY_MS + 1), 2);
    }
}

#[test]
fn a_crash_delays_only_the_times_that_were_not_stored() {
    let dir = SimDir::new();
    let first = directory(&dir);
    let log = create(&first, tracking());
    backfill(&log, NOW_MS);
    assert_eq!(start_at(&log, NOW_MS + HOUR_MS), 0);
    log.set_config(Arc::new(LogConfig { segment_bytes: 4096, ..(*tracking()).clone() }));
    let stored = log.arrivals().local();
    backfill(&log, NOW_MS + 2 * HOUR_MS);
    log.flush().unwrap();
    let leaders = log.arrivals().local();

    let (_directory, log) = after_crash(&dir, NOW_MS + 5 * HOUR_MS);
    assert_eq!(log.arrivals().local().slice(Offset(0)..Offset(1)), stored);
    assert!(log.arrivals().local().latest_ms(Offset(1)..Offset(2)) >= Some(NOW_MS + 2 * HOUR_MS));
    log.arrivals().adopt(leaders.clone());
    assert_eq!(log.arrivals().local(), leaders);
}

#[test]
fn records_that_replace_truncated_ones_do_not_get_their_time() {
    let dir = SimDir::new();
    let first = directory(&dir);
    let log = create(&first, tracking());
    (0..3).for_each(|_| backfill(&log, NOW_MS));
    log.flush().unwrap();
    log.truncate_to(Offset(1)).unwrap();
    backfill(&log, NOW_MS + HOUR_MS);
    log.flush().unwrap();
    assert_eq!(log.arrivals().local().latest_ms(Offset(1)..Offset(2)), Some(NOW_MS + HOUR_MS));
    let (_directory, log) = after_crash(&dir, NOW_MS + HOUR_MS);
    assert_eq!(start_at(&log, NOW_MS + DAY_MS + 1), 1);
}

#[test]
fn a_move_to_another_directory_keeps_the_times() {
    let [from, to] = [SimDir::new(), SimDir::new()].map(|dir| directory(&dir));
    let log = create(&from, tracking());
    backfill(&log, NOW_MS);
    backfill(&log, NOW_MS + 5);
    let later_ms = NOW_MS + 9 * HOUR_MS;
    let future = to.begin_future(&log, tracking(), later_ms).unwrap();
    let expected = log.arrivals().local();
    let moved = swap((&log, &from), (&future, &to), later_ms, |_| {}).unwrap();
    assert_eq!(moved.arrivals().local(), expected);
}

#[test]
fn a_time_from_a_wrong_clock_does_not_keep_records_indefinitely() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, tracking());
    backfill(&log, NOW_MS + 1_000 * DAY_MS);
    assert_eq!(start_at(&log, NOW_MS), 0);
    assert_eq!(start_at(&log, NOW_MS + HOUR_MS + DAY_MS + 1), 1);
}

#[test]
fn a_second_crash_does_not_delay_the_same_records_again() {
    let dir = SimDir::new();
    let first = directory(&dir);
    let log = create(&first, tracking());
    backfill(&log, NOW_MS);
    log.flush().unwrap();
    let (_second, log) = after_crash(&dir, NOW_MS + 1_000);
    assert_eq!(start_at(&log, NOW_MS + 2_000), 0);
    let (_third, log) = after_crash(&dir, NOW_MS + 9 * HOUR_MS);
    assert_eq!(start_at(&log, NOW_MS + DAY_MS + 1_001), 1);
}
