//! A volume without space, inodes or quota never fails a directory, and loses nothing.

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::*;

const MIB: u64 = 1 << 20;
pub(super) const ENOSPC: i32 = 28;

fn append(log: &Log, value: Vec<u8>) -> Result<Offset, LogError> {
    match log.append(&[batch(&[value], None)], client()) {
        Ok(appended) => Ok(appended.first_offset),
        Err(AppendError::Log(error)) => Err(error),
        Err(error) => panic!("{error}"),
    }
}

pub(super) fn used_bytes(dir: &SimDir) -> u64 {
    dir.set_capacity(None);
    let space = dir.space().unwrap();
    space.total_bytes - space.usable_bytes
}

/// Another program takes all free space.
fn fill(dir: &SimDir, file: &str) {
    dir.allocate(file, dir.space().unwrap().usable_bytes).unwrap();
}

#[test]
fn a_partial_append_is_rolled_back_durably() {
    for seed in 0..16 {
        let dir = SimDir::new();
        let directory = directory(&dir);
        let log = create(&directory, small());
        append(&log, vec![1; 100]).unwrap();
        log.flush().unwrap();
        // Two of the three batches fit.
        dir.set_capacity(Some(used_bytes(&dir) + 400));
        let rejected = log.append(&vec![batch(&[vec![2; 100]], None); 3], client());
        assert!(matches!(rejected, Err(AppendError::Log(error)) if error.is_no_space()));
        assert_eq!(append(&log, vec![3; 100]).unwrap(), Offset(1));
        dir.set_capacity(None);
        commit(&directory, &log).unwrap();
        dir.crash(seed);
        let (log, recovery) = super::directory(&dir).load("t-0", small(), NOW_MS).unwrap();
        assert_eq!(recovery.cut, None);
        assert_eq!(read_all(&log), [(Offset(0), vec![1; 100]), (Offset(1), vec![3; 100])]);
    }
}

/// Runs a random operation. `records` has the log's records, of which those below `durable` must
/// survive a crash.
fn operate(
    (directory, log): (&LogDirectory, &Arc<Log>),
    (records, durable): (&mut Vec<(Offset, Vec<u8>)>, &mut Offset),
    leader_epoch: LeaderEpoch,
    rng: &mut SmallRng,
) -> Result<(), LogError> {
    let (start, end) = (log.log_start_offset(), log.log_end_offset());
    let within = Offset(rng.random_range(start.0..=end.0));
    match rng.random_range(0..22) {
        0..10 => {
            let value = vec![rng.random(); rng.random_range(1..900)];
            let batches = [batch(std::slice::from_ref(&value), None)];
            match log.append(&batches, Append { leader_epoch, ..client() }) {
                Ok(appended) => records.push((appended.first_offset, value)),
                Err(AppendError::Log(error)) => return Err(error),
                Err(error) => panic!("{error}"),
            }
        }
        10..15 => {
            if !directory.commit(std::slice::from_ref(log))?[0] {
                log.flush()?;
            }
            *durable = end;
        }
        15 => {
            log.truncate_to(within)?;
            records.retain(|(offset, _)| *offset < within);
            *durable = within.min(*durable);
        }
        16 => drop(log.delete_records(within.min(*durable), end)?),
        17 => drop(log.apply_retention(NOW_MS, *durable)?),
        18 => directory.reclaim_journal()?,
        19 => directory.checkpoint()?,
        _ => set_buffering(directory, log, rng.random_bool(0.7))?,
    }
    Ok(())
}

#[test]
fn every_operation_survives_a_full_disk_and_a_crash() {
    let mut rejected = 0;
    for seed in 0..150 {
        let (dir, mut rng) = (SimDir::new(), SmallRng::seed_from_u64(seed));
        let directory = directory(&dir);
        directory.enable_journal(32 << 10, seed).unwrap();
        let log = create(&directory, small());
        let (mut records, mut durable) = (Vec::new(), Offset::ZERO);
        for step in 0..rng.random_range(20..200) {
            if rng.random_bool(0.25) {
                let used_bytes = used_bytes(&dir);
                dir.set_inodes(None);
                match rng.random_range(0..6) {
                    0 => dir.set_capacity(Some(0)),
                    1 => dir.set_inodes(Some(0)),
                    // Enough for partial writes, but not for a critical section to start.
                    2 => dir
                        .set_capacity(Some(used_bytes + rng.random_range(0..used_bytes / 256 + 1))),
                    _ => directory.poll_space(Some(0)),
                }
            }
            if let Err(error) = operate(
                (&directory, &log),
                (&mut records, &mut durable),
                LeaderEpoch(step / 15),
                &mut rng,
            ) {
                assert!(error.is_no_space(), "seed {seed}: {error}");
                rejected += 1;
            }
            assert!(directory.failure().is_none(), "seed {seed}");
        }
        records.retain(|(offset, _)| *offset >= log.log_start_offset());
        assert_eq!(read_all(&log), records, "seed {seed}");
        let start = log.log_start_offset();
        if rng.random_bool(0.3) {
            assert!(directory.close().err().is_none_or(|error| error.is_no_space()), "seed {seed}");
        }
        dir.crash(seed);
        dir.set_capacity(None);
        dir.set_inodes(None);
        let directory = super::directory(&dir);
        let mut found = Vec::new();
        if !directory.found().is_empty() && directory.claim("t-0", None).unwrap() {
            found = read_all(&directory.load("t-0", small(), NOW_MS).unwrap().0);
        }
        found.retain(|(offset, _)| *offset >= start);
        let acknowledged = records.iter().filter(|(offset, _)| *offset < durable).count();
        assert!(records.starts_with(&found) && found.len() >= acknowledged, "seed {seed}");
        assert_undamaged(&directory);
    }
    assert!(rejected > 1_000, "{rejected}");
}

#[test]
fn the_ballast_lets_a_directory_open_and_delete_after_another_program_fills_its_volume() {
    let dir = SimDir::new();
    dir.set_capacity(Some(128 * MIB));
    let directory = directory(&dir);
    directory.poll_space(None);
    let log = create(&directory, small());
    for _ in 0..50 {
        append(&log, vec![1; 500]).unwrap();
        commit(&directory, &log).unwrap();
    }
    fill(&dir, "other-1");
    directory.poll_space(None);
    assert!(log.admit(Writer::Producer, 1).is_err_and(|error| error.is_no_space()));
    dir.kill();

    let directory = super::directory(&dir);
    fill(&dir, "other-2");
    let (log, _) = directory.load("t-0", small(), NOW_MS).unwrap();
    assert_eq!(read_all(&log).len(), 50);
    fill(&dir, "other-3");
    log.delete_records(Offset(40), Offset(50)).unwrap();
    directory.checkpoint().unwrap();
    assert!(log.segments().count() < 4);

    dir.remove_file("other-1").unwrap();
    directory.poll_space(None);
    assert_eq!(directory.volume().shortage(), None);
    assert_eq!(dir.list("ottla-ballast").unwrap().len(), 64);
}

#[test]
fn one_ballast_file_is_enough_if_the_volume_frees_deleted_files_late() {
    let dir = SimDir::new();
    dir.set_capacity(Some(256 * MIB));
    let directory = directory(&dir);
    directory.poll_space(None);
    dir.sync_all().unwrap();
    dir.defer_freeing();
    fill(&dir, "other");
    directory.disk.check_space().unwrap();
    assert_eq!(dir.list("ottla-ballast").unwrap().len(), 63);
}

#[test]
fn a_disk_quota_stops_producers_until_it_is_raised() {
    let dir = SimDir::new();
    dir.set_capacity(Some(128 * MIB));
    dir.set_quota(Some(9 * MIB));
    let directory = directory(&dir);
    directory.poll_space(None);
    let log = create(&directory, Arc::new(LogConfig::default()));
    let produce =
        || log.admit(Writer::Producer, 100_000).and_then(|()| append(&log, vec![1; 100_000]));
    let accepted = (0..100).take_while(|_| produce().is_ok()).count();
    assert!((10..15).contains(&accepted), "{accepted}");
    directory.poll_space(None);
    assert!(produce().is_err_and(|error| error.is_no_space()));
    log.flush().unwrap();
    directory.checkpoint().unwrap();
    dir.set_quota(None);
    directory.poll_space(None);
    produce().unwrap();
}

#[test]
fn a_volume_that_reports_no_size_recovers_from_a_shortage() {
    let dir = SimDir::new();
    dir.hide_size();
    let directory = directory(&dir);
    let log = create(&directory, small());
    dir.set_quota(Some(0));
    assert!(append(&log, vec![1; 100]).is_err_and(|error| error.is_no_space()));
    directory.poll_space(None);
    assert!(log.volume().is_full());
    assert_eq!(directory.space_limit().unwrap().room_bytes(), 0);
    dir.set_quota(None);
    directory.poll_space(None);
    assert_eq!(directory.volume().shortage(), None);
    assert!(directory.space_limit().unwrap().room_bytes() > 0);
    assert_eq!(append(&log, vec![1; 100]).unwrap(), Offset::ZERO);
}

#[test]
fn deleting_a_log_needs_no_space() {
    let dir = SimDir::new();
    let directory = directory(&dir);
    let log = create(&directory, small());
    append(&log, vec![1; 3_000]).unwrap();
    directory.checkpoint().unwrap();
    let before = used_bytes(&dir);
    dir.set_capacity(Some(0));
    directory.delete("t", PartitionIndex(0)).unwrap();
    assert!(directory.ownership().needs_sweep());
    assert_eq!(directory.ownership().sweep().unwrap(), 1);
    assert!(used_bytes(&dir) + 3_000 < before && !directory.ownership().needs_sweep());
}

#[test]
fn a_change_that_has_started_waits_for_space() {
    let dir = SimDir::new();
    let directory = directory(&dir);
    let log = create(&directory, small());
    for _ in 0..20 {
        append(&log, vec![1; 500]).unwrap();
    }
    log.flush().unwrap();
    let (operation, path_contains) = (SimOperation::Write, "ottla-manifest".to_owned());
    dir.inject(SimFault { operation, path_contains, after: 0, errno: ENOSPC });
    let writes = dir.operations(SimOperation::Write);
    std::thread::scope(|scope| {
        let truncation = scope.spawn(|| log.truncate_to(Offset(3)));
        while dir.operations(SimOperation::Write) < writes + 3 && !truncation.is_finished() {
            std::thread::yield_now();
        }
        dir.clear_faults();
        truncation.join().unwrap().unwrap();
    });
    assert_eq!(read_all(&log).len(), 3);
    assert_undamaged(&directory);
}

#[test]
fn a_sync_without_space_is_repeated_only_for_a_temporary_file() {
    let dir = SimDir::new();
    let directory = directory(&dir);
    let log = create(&directory, small());
    let fail_sync = |suffix: &str| {
        let (operation, path_contains) = (SimOperation::Sync, suffix.to_owned());
        dir.inject(SimFault { operation, path_contains, after: 0, errno: ENOSPC });
    };
    fail_sync(".tmp");
    assert!(directory.checkpoint().is_err_and(|error| error.is_no_space()));
    dir.clear_faults();
    directory.checkpoint().unwrap();

    append(&log, vec![1; 100]).unwrap();
    fail_sync(".log");
    let error = log.flush().unwrap_err();
    assert!(!error.is_no_space() && error.remedy().contains("free some space"), "{error}");
    dir.clear_faults();
    assert!(matches!(log.flush(), Err(LogError::Offline { .. })));
}
