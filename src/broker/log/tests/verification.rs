//! Damage to the files of a log is never served, and is attributed to the right file.

use ottla_core::protocol::batch::HEADER_BYTES;

use super::*;
use crate::{fs::dir::read_all as read_file, integrity::offline, segment::Kind};

const DERIVED: [Kind; 3] = [Kind::Index, Kind::TimeIndex, Kind::TxnIndex];

/// A log of several segments and epochs, whose transactions overlap and span segments.
struct Fixture {
    dir: SimDir,
    directory: LogDirectory,
    log: Arc<Log>,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Flip(usize),
    Zero,
    Truncate(usize),
    Remove,
    Unreadable,
}

/// Where the log's knowledge of its segments comes from when the fault happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum History {
    Running,
    Restarted,
    /// Converted from the old layout, so without summaries.
    Upgraded,
}

const HISTORIES: [History; 3] = [History::Running, History::Restarted, History::Upgraded];
const STOPPED: [History; 2] = [History::Restarted, History::Upgraded];

fn config() -> Arc<LogConfig> {
    Arc::new(LogConfig {
        segment_bytes: 800,
        index_interval_bytes: 100,
        retention_ms: 1_000,
        ..LogConfig::default()
    })
}

impl Fixture {
    /// Batches are `step` offsets apart.
    fn write(step: i64) -> Self {
        let dir = SimDir::new();
        let directory = directory(&dir);
        let log = create(&directory, config());
        for n in 0..36 {
            let producer =
                Producer { id: ProducerId(n % 2), epoch: ProducerEpoch(0), base_sequence: 0 };
            let attributes = Attributes(0).with_transactional(true);
            let options = BatchOptions { producer, attributes, ..BatchOptions::default() };
            let mut batch = match n % 6 {
                4 | 1 if n > 1 => marker(n % 2, n % 12 == 10).to_vec(),
                _ => build(options, &[vec![n as u8; 10]], NOW_MS + n).to_vec(),
            };
            batch[..8].copy_from_slice(&(n * step).to_be_bytes());
            batch[12..16].copy_from_slice(&(n as i32 / 7 * 4).to_be_bytes());
            log.append(&[batch.into()], Append { origin: Origin::Replication, ..client() })
                .unwrap();
        }
        log.flush().unwrap();
        assert_eq!(log.segments().count(), 4);
        Self { dir, directory, log }
    }

    fn new(step: i64, history: History) -> Self {
        let written = Self::write(step);
        if history == History::Running { written } else { Self::open(written.close_for(history)) }
    }

    fn open(dir: SimDir) -> Self {
        let directory = directory(&dir);
        let (log, _) = directory.load("t-0", config(), NOW_MS).unwrap();
        Self { dir, directory, log }
    }

    fn close(self) -> SimDir {
        self.directory.close().unwrap();
        self.dir
    }

    /// The files that the next start finds.
    fn close_for(self, history: History) -> SimDir {
        let dir = self.close();
        if history == History::Upgraded {
            dir.revert_to_old_layout();
        }
        dir
    }

    fn path(&self, segment: usize, kind: Kind) -> String {
        self.log.state.read().segments[segment].path(kind)
    }

    fn damage(&self, segment: usize, kind: Kind, fault: Fault) {
        fault.apply(&self.dir, &self.path(segment, kind));
    }

    fn damaged(&self) -> Vec<usize> {
        assert!(!self.log.is_offline());
        let segments = &self.log.state.read().segments;
        (0..segments.len()).filter(|at| segments[*at].damage().is_some()).collect()
    }

    /// A `read_committed` fetch of each batch and a lookup of each timestamp. `None` if it fails.
    fn observe(&self, step: i64) -> Vec<Option<(Vec<u8>, Vec<AbortedTxn>)>> {
        let bytes = |slice: Option<FileSlice>| {
            let mut bytes = vec![0; slice.as_ref().map_or(0, |slice| slice.len_bytes as usize)];
            slice.inspect(|slice| slice.read_at(0, &mut bytes).unwrap());
            bytes
        };
        let end = self.log.log_end_offset();
        let fetches = (0..36).map(|n| self.log.read_committed(Offset(n * step), end, 1, true));
        let lookups = (0..36).map(|n| self.log.batch_for_timestamp(NOW_MS + n, Offset::ZERO));
        let lookups = lookups.map(|found| Ok((found?.map(|it| it.slice), Vec::new())));
        fetches.chain(lookups).map(|read| read.ok().map(|(slice, it)| (bytes(slice), it))).collect()
    }

    fn scrub(&self) -> u64 {
        let done = Scrub::begin(&self.directory).step(&self.directory, u64::MAX, NOW_MS);
        done.unwrap().bytes
    }
}

impl Fault {
    /// `unit` is the size of a batch or an entry.
    fn kinds(unit: usize) -> [Self; 6] {
        [
            Self::Zero,
            Self::Truncate(0),
            Self::Truncate(unit),
            Self::Truncate(unit + 1),
            Self::Remove,
            Self::Unreadable,
        ]
    }

    fn apply(self, dir: &SimDir, path: &str) {
        match self {
            Self::Flip(position) => dir.corrupt(path, position, 1),
            Self::Zero => dir.zero(path, 0..16),
            Self::Truncate(len) => dir.truncate(path, len),
            Self::Remove => dir.remove(path),
            Self::Unreadable => dir.fail_reads(path, 0..usize::MAX),
        }
    }
}

const BATCH_BYTES: usize = 78;

fn entry_bytes(kind: Kind) -> usize {
    [BATCH_BYTES, 8, 12, 34][kind as usize]
}

/// The files of `t-0` that the offline check reports.
fn reported(dir: &SimDir) -> Vec<String> {
    let found = offline::inspect(Arc::new(dir.clone()), Some("t-0")).unwrap();
    found.problems.keys().map(|file| file.display().to_string()).collect()
}

#[test]
fn a_damaged_segment_fails_its_reads_and_never_changes_a_result() {
    let cases = HISTORIES.map(|history| (1, history)).into_iter();
    for (step, history) in cases.chain([(4, History::Running), (4, History::Restarted)]) {
        let right = Fixture::new(step, history).observe(step);
        assert!(right.iter().all(Option::is_some));
        // Offset, length, epoch, magic, CRC, last offset, timestamp and record.
        let fields = [2, 7, 9, 11, 15, 16, 20, 24, 26, 42, HEADER_BYTES + 8];
        let flips =
            [0, 3, 4, 9].map(|batch| fields.map(|at| Fault::Flip(batch * BATCH_BYTES + at)));
        for &fault in flips.iter().flatten().chain(&Fault::kinds(BATCH_BYTES)) {
            let fixture = Fixture::new(step, history);
            fixture.damage(1, Kind::Log, fault);
            fixture.log.disk.forget(fixture.log.state.read().segments[1].id);
            let (found, case) = (fixture.observe(step), (step, history, fault));
            for (n, (found, right)) in found.iter().zip(&right).enumerate() {
                assert!(
                    found == right || found.is_none() && !(20..36).contains(&n),
                    "{case:?} {n}"
                );
            }
            assert_eq!(fixture.damaged(), [1], "{case:?}");
            let exists = fixture.dir.open(&fixture.path(1, Kind::Log), Open::Existing).is_ok();
            assert_eq!(exists, !matches!(fault, Fault::Remove));
        }
    }
}

#[test]
fn a_wrong_derived_file_changes_no_result_and_is_rebuilt() {
    let right = Fixture::new(1, History::Running).observe(1);
    for (history, kind) in HISTORIES.into_iter().flat_map(|it| DERIVED.map(|kind| (it, kind))) {
        let flips = (1..2 * entry_bytes(kind)).step_by(2).map(Fault::Flip);
        for fault in flips.chain(Fault::kinds(entry_bytes(kind))) {
            let (mut fixture, case) = (Fixture::write(1), (history, kind, fault));
            let file = fixture.path(1, kind);
            let content = read_file(&fixture.dir, &file).unwrap();
            // Without a summary, a shorter offset index is only a sparser one.
            let is_valid = (history, kind) == (History::Upgraded, Kind::Index)
                && matches!(fault, Fault::Truncate(8));
            if history == History::Running {
                fault.apply(&fixture.dir, &file);
            } else {
                let dir = fixture.close_for(history);
                fault.apply(&dir, &file);
                if history == History::Restarted || matches!(fault, Fault::Flip(_)) {
                    assert_eq!(reported(&dir), [file.as_str()], "{case:?}");
                }
                fixture = Fixture::open(dir);
            }
            assert!(fixture.observe(1) == right, "{case:?}");
            fixture.scrub();
            assert!(fixture.damaged().is_empty(), "{case:?}");
            assert!(is_valid || read_file(&fixture.dir, &file).unwrap() == content, "{case:?}");
        }
    }
}

#[test]
fn aborts_are_rebuilt_without_snapshots_and_in_the_active_segment() {
    let fixture = Fixture::new(1, History::Running);
    let right = fixture.observe(1);
    fixture.log.snapshots.remove(|_| true).unwrap();
    (1..4).for_each(|segment| fixture.damage(segment, Kind::TxnIndex, Fault::Flip(17)));
    assert!(fixture.observe(1) == right);
    assert_eq!(fixture.directory.rebuilt_files(), 3);
    fixture
        .log
        .append(
            &[marker(1, false)],
            Append { origin: Origin::Coordinator, leader_epoch: LeaderEpoch(20), ..client() },
        )
        .unwrap();
    assert_eq!(fixture.log.aborted_transactions(Offset(35), Offset(36)).unwrap().len(), 1);
    assert!(reported(&fixture.close()).is_empty());
}

#[test]
fn unknown_aborts_fail_only_the_reads_that_depend_on_them() {
    let fixture = Fixture::new(1, History::Running);
    fixture.damage(1, Kind::Log, Fault::Zero);
    fixture.damage(1, Kind::TxnIndex, Fault::Zero);
    let found = fixture.observe(1);
    assert!(found[0].is_some() && found[9].is_none() && found[20].is_some());
    assert!(fixture.log.read(Offset(9), Offset(36), 1, true).is_ok());
}

#[test]
fn a_wrong_time_index_expires_nothing_early() {
    for (history, fault) in
        STOPPED.into_iter().flat_map(|it| [(it, Fault::Truncate(12)), (it, Fault::Remove)])
    {
        let dir = Fixture::write(1).close_for(history);
        fault.apply(&dir, "t-0/00000000000000000000.timeindex");
        let fixture = Fixture::open(dir);
        assert_eq!(fixture.log.apply_retention(NOW_MS + 1_009, Offset(36)).unwrap(), 0);
        assert_eq!(fixture.log.apply_retention(NOW_MS + 1_010, Offset(36)).unwrap(), 1);
    }
}

#[test]
fn the_scrub_finds_damage_in_closed_and_active_segments() {
    let faults = Fault::kinds(BATCH_BYTES).into_iter().chain([7, 15, 70].map(Fault::Flip));
    for (fault, history) in faults.flat_map(|fault| HISTORIES.map(|history| (fault, history))) {
        let fixture = Fixture::new(1, history);
        fixture.damage(1, Kind::Log, fault);
        fixture.damage(3, Kind::Log, fault);
        if matches!(fault, Fault::Remove) {
            // A file that is still open would be restored.
            fixture.log.state.read().segments.iter().for_each(|it| fixture.log.disk.forget(it.id));
        }
        fixture.scrub();
        assert_eq!(fixture.damaged(), [1, 3], "{fault:?} {history:?}");
    }
}

#[test]
fn the_scrub_gives_old_segments_a_summary() {
    let fixture = Fixture::new(4, History::Upgraded);
    assert_eq!(fixture.scrub(), fixture.log.segments().size_bytes());
    assert_eq!((fixture.damaged().len(), fixture.directory.rebuilt_files()), (0, 0));
    let (file, dir) = (fixture.path(1, Kind::Log), fixture.close());
    // The batch moves within its gap.
    Fault::Flip(BATCH_BYTES + 7).apply(&dir, &file);
    assert_eq!(reported(&dir), [file]);
    assert!(Fixture::open(dir).observe(4)[11].is_none());
}

#[test]
fn the_scrub_continues_within_a_segment_after_a_restart() {
    let (mut fixture, mut bytes) = (Fixture::new(1, History::Running), 0);
    let is_done = (0..20).any(|_| {
        let mut scrub = Scrub::begin(&fixture.directory);
        let steps = [(); 5].map(|()| scrub.step(&fixture.directory, 1, NOW_MS).unwrap());
        bytes += steps.iter().map(|step| step.bytes).sum::<u64>();
        scrub.save(&fixture.directory);
        fixture.dir.kill();
        fixture = Fixture::open(fixture.dir.clone());
        steps[4].is_done
    });
    assert!(is_done);
    assert_eq!(bytes, fixture.log.segments().size_bytes());
    assert_eq!(Scrub::begin(&fixture.directory).completed_ms, NOW_MS);
}

#[test]
fn a_change_of_the_log_during_a_scrub_is_not_damage() {
    for (steps, history) in (0..44).flat_map(|it| [(it, History::Running), (it, History::Upgraded)])
    {
        let fixture = Fixture::new(4, history);
        let Fixture { directory, log, .. } = &fixture;
        let mut scrub = Scrub::begin(directory);
        (0..steps).for_each(|_| assert!(!scrub.step(directory, 1, NOW_MS).unwrap().is_done));
        log.truncate_to(Offset(60)).unwrap();
        for _ in 0..9 {
            log.append(
                &[batch(&[vec![1; 99]], None)],
                Append { leader_epoch: LeaderEpoch(99), ..client() },
            )
            .unwrap();
        }
        log.delete_records(Offset(41), Offset(60)).unwrap();
        scrub.step(directory, u64::MAX, NOW_MS).unwrap();
        assert_eq!(fixture.scrub(), log.segments().size_bytes());
        assert_eq!((fixture.damaged().len(), directory.rebuilt_files()), (0, 0), "{steps}");
    }
}

#[test]
fn reads_that_race_with_truncations_report_no_damage() {
    let fixture = Fixture::new(4, History::Running);
    let log = &fixture.log;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0..300 {
                log.truncate_to(Offset(50)).unwrap();
                let how = Append { leader_epoch: LeaderEpoch(99 + round), ..client() };
                for _ in 0..9 {
                    log.append(&[batch(&[vec![1; round as usize % 50]], None)], how).unwrap();
                }
            }
        });
        while !writer.is_finished() {
            (40..58).for_each(|from| drop(log.read_committed(Offset(from), Offset(99), 300, true)));
            fixture.scrub();
        }
    });
    assert_eq!((fixture.damaged().len(), fixture.directory.rebuilt_files()), (0, 0));
}

#[test]
fn only_batches_of_the_last_second_are_fresh() {
    let log = create(&directory(&SimDir::new()), Arc::default());
    for ms in [0, 400, 800, 1_200] {
        log.append(&[batch(&[vec![0]], None)], Append { now_ms: NOW_MS + ms, ..client() }).unwrap();
    }
    let limits = ReadLimits { upper_bound: Offset(4), max_bytes: 999, at_least_one: true };
    let is_fresh = |from, ms| match log.read_cached(Offset(from), limits, false).unwrap() {
        CachedRead::Batches(found) => found.age.is_fresh(NOW_MS + ms),
        other => panic!("{other:?}"),
    };
    assert!(is_fresh(2, 1_200) && is_fresh(3, 1_700));
    assert!(!is_fresh(0, 1_200) && !is_fresh(3, 2_200) && !is_fresh(3, 0));
}

#[test]
fn a_large_batch_is_verified_in_parts_and_again_if_a_response_reads_it_from_disk() {
    let dir = SimDir::new();
    let log = create(&directory(&dir), Arc::default());
    log.append(&[batch(&[vec![7; 300_000]], None)], client()).unwrap();
    let read = || log.read(Offset::ZERO, Offset(1), 1, true);
    let response = ResponseSlice::from(read().unwrap().unwrap());
    dir.corrupt("t-0/00000000000000000000.log", 299_000, 1);
    assert!(response.read_at(0, &mut [0; 9]).is_err() && read().is_err());
}

#[test]
fn the_offline_check_finds_missing_records_and_wrong_epochs() {
    let faults = [Fault::Remove, Fault::Truncate(0), Fault::Truncate(BATCH_BYTES), Fault::Flip(15)];
    for (fault, history) in faults.into_iter().flat_map(|fault| STOPPED.map(|it| (fault, it))) {
        let segments = [0, 10, 30].map(|base| format!("t-0/{base:020}.log"));
        for file in segments.into_iter().chain(["t-0/leader-epoch-checkpoint".to_owned()]) {
            let dir = Fixture::write(1).close_for(history);
            assert!(reported(&dir).is_empty());
            if file.ends_with(".log") || !matches!(fault, Fault::Truncate(BATCH_BYTES)) {
                fault.apply(&dir, &file);
                assert!(!reported(&dir).is_empty(), "{file} {fault:?} {history:?}");
            }
        }
    }
}
