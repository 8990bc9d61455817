//! A directory from below metadata level 4 is converted once, whatever interrupts that.

use ottla_core::base::BrokerEpoch;
use uuid::Uuid;

use super::{damage::Case, root_files::META, *};
use crate::{
    directory::ownership::{KnownTopic, MARKED},
    integrity::inspect::inspect_directory,
};

const TOPIC: TopicId = TopicId(Uuid::from_u128(7));
const EPOCH: BrokerEpoch = BrokerEpoch(5);
/// `t-0` has several segments, and `t-1` has one.
const ENDS: [i64; 2] = [40, 3];

/// Starts as a node does.
fn try_start(dir: &SimDir) -> Option<LogDirectory> {
    let directory = LogDirectory::open(Arc::new(dir.clone())).ok()?;
    assert!(!directory.detect_rollback(EPOCH, Uuid::nil()));
    for name in directory.found() {
        assert!(directory.claim(&name, Some(KnownTopic { id: TOPIC, is_replica: true })).ok()?);
        let sole = Redundancy::Sole { flushes_each_append: true };
        directory.load_without_expiry(&name, small(), sole, NOW_MS).ok()?;
    }
    directory.ownership().finish_claims().ok()?;
    directory.record_incarnation(Uuid::nil(), Some(EPOCH)).ok()?;
    Some(directory)
}

/// The offsets and bytes of one log's records.
type Records = Vec<(Offset, Vec<u8>)>;

fn contents(directory: &LogDirectory) -> Vec<Records> {
    directory.logs().iter().map(|log| read_all(log)).collect()
}

/// A stopped directory, and the records of its logs. After a crash, only the journal has those of `t-1`.
fn written(is_clean: bool) -> (SimDir, Vec<Records>) {
    let dir = SimDir::new();
    let directory = directory(&dir);
    directory.ownership().set_meta(META).unwrap();
    directory.set_broker_epoch(EPOCH);
    directory.enable_journal(1 << 20, 1).unwrap();
    let logs = [0, 1].map(PartitionIndex);
    let logs = logs.map(|index| directory.create("t", index, TOPIC, small(), NOW_MS).unwrap());
    let append = |log: &Log, at: i64| {
        log.append(&[batch(&[vec![at as u8; 500]], None)], client()).unwrap();
    };
    (0..ENDS[0]).for_each(|at| append(&logs[0], at));
    for log in &logs {
        log.flush().unwrap();
    }
    directory.checkpoint().unwrap();
    // After a crash, no checkpoint shows that the oldest segments were deleted deliberately.
    logs[0].set_config(Arc::new(LogConfig { retention_bytes: 9_000, ..(*small()).clone() }));
    assert!(logs[0].apply_retention(NOW_MS, Offset(ENDS[0])).unwrap() > 0);
    for at in 0..ENDS[1] {
        append(&logs[1], at);
        assert_eq!(directory.commit(&logs[1..]).unwrap(), [true]);
    }
    let records = contents(&directory);
    if is_clean {
        directory.close().unwrap();
    }
    dir.kill();
    if !is_clean {
        dir.truncate("t-1/00000000000000000000.log", 0);
    }
    dir.sync_all().unwrap();
    (dir, records)
}

#[test]
fn opening_keeps_the_old_layout() {
    for is_clean in [true, false] {
        let (dir, _) = written(is_clean);
        dir.revert_to_old_layout();
        let before = dir.backup();
        let directory = directory(&dir);
        directory.ownership().set_meta(META).unwrap();
        directory.suspect_rollback().unwrap();
        assert_eq!(directory.clean_broker_epoch(), is_clean.then_some(EPOCH));
        for (path, _) in dir.backup().files() {
            assert!(before.content(path).is_some(), "{path} is new");
        }
    }
}

#[test]
fn a_conversion_that_is_cut_at_any_write_or_sync_loses_nothing_and_leaves_no_damage() {
    for (is_clean, has_markers) in [(true, true), (false, true), (true, false), (false, false)] {
        let (dir, records) = written(is_clean);
        dir.revert_to_old_layout();
        if !has_markers {
            dir.remove_matching(&["ottla-owner.", MARKED]);
        }
        let old = dir.backup();
        // Without a seed, only the process dies.
        let seeds = [None, Some(0), Some(1), Some(2)];
        let operations = [SimOperation::Write, SimOperation::Sync];
        for (operation, seed) in operations.into_iter().flat_map(|it| seeds.map(|seed| (it, seed)))
        {
            for after in 0.. {
                let case = format!("{is_clean} {has_markers} {operation:?} {after} {seed:?}");
                let (dir, _case) = (SimDir::new(), Case(case));
                dir.restore(&old, "");
                dir.inject(SimFault { operation, path_contains: String::new(), after, errno: 5 });
                let is_done = try_start(&dir).is_some();
                match seed {
                    Some(seed) => dir.crash(seed + u64::from(after)),
                    None => dir.kill(),
                }
                dir.clear_faults();
                assert_eq!(inspect_directory(&dir), []);
                // The second start finds a converted directory.
                for _ in 0..2 {
                    let directory = try_start(&dir).expect("the directory is online");
                    assert!(
                        contents(&directory) == records && directory.disk.state().has_all_copies
                    );
                    assert_undamaged(&directory);
                    dir.kill();
                }
                if is_done {
                    break;
                }
                assert!(after < 1_000, "the conversion never succeeds");
            }
        }
    }
}

#[test]
fn the_first_start_finds_records_that_an_old_directory_has_lost() {
    let (dir, _) = written(true);
    dir.revert_to_old_layout();
    dir.truncate("t-1/00000000000000000000.log", 0);
    let log = try_start(&dir).unwrap().log("t", PartitionIndex(1)).unwrap();
    assert_eq!(log.lost_tail().map(|lost| lost.reached), Some(Offset(ENDS[1])));
}

#[test]
fn a_converted_directory_without_its_copies_is_not_taken_for_an_old_one() {
    // What remains are the manifests, or the receipts.
    for (is_clean, lost) in [(true, "ottla-receipts."), (false, "ottla-manifest")] {
        let (dir, _) = written(is_clean);
        dir.remove_matching(&["ottla-copy.", lost]);
        let directory = directory(&dir);
        assert!(!directory.disk.has_old_layout() && !directory.was_clean());
    }
}

#[test]
fn the_manifest_of_a_foreign_log_does_not_end_the_old_layout() {
    let (dir, _) = written(true);
    let converted = dir.backup();
    dir.revert_to_old_layout();
    dir.restore(&converted, "t-0");
    dir.remove_matching(&["t-0/ottla-owner."]);
    assert!(directory(&dir).disk.has_old_layout());
}
