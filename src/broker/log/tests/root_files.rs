//! Damage to the files of a log directory that belong to no single log.

use ottla_core::base::{BrokerEpoch, ClusterId, DirectoryId, NodeId};
use ottla_logging::CapturedLogs;
use uuid::Uuid;

use super::*;
use crate::{
    directory::{ownership::KnownTopic, root_files::copies_of},
    integrity::{inspect::inspect_directory, quarantine::QUARANTINE},
};

const TOPIC: TopicId = TopicId(Uuid::from_u128(7));
const MARKER: &str = checkpoint::CLEAN_SHUTDOWN;
const JOURNAL: &str = "ottla-journal.0";
const SEGMENT: &str = "t-0/00000000000000000000.log";
pub(super) const META: MetaProperties = MetaProperties {
    cluster_id: Some(ClusterId(Uuid::from_u128(1))),
    node_id: NodeId(1),
    directory_id: DirectoryId(Uuid::from_u128(1_000)),
};

/// Starts as a node does, with the log `t-0`.
fn try_start(dir: &SimDir) -> Option<(LogDirectory, Arc<Log>)> {
    let directory = LogDirectory::open(Arc::new(dir.clone())).ok()?;
    if directory.found().is_empty() {
        directory.ownership().set_meta(META).ok()?;
    }
    directory.enable_journal(1 << 20, 1).ok()?;
    for name in directory.found() {
        if directory.claim(&name, Some(KnownTopic { id: TOPIC, is_replica: true })).ok()? {
            directory.load(&name, small(), NOW_MS).ok()?;
        }
    }
    directory.ownership().finish_claims().ok()?;
    directory.record_incarnation(Uuid::nil(), None).ok()?;
    let log = directory.create("t", PartitionIndex(0), TOPIC, small(), NOW_MS).ok()?;
    log.flush().ok()?;
    Some((directory, log))
}

fn start(dir: &SimDir) -> (LogDirectory, Arc<Log>) {
    try_start(dir).expect("the directory is online")
}

/// Commits each character as a record.
fn write(directory: &LogDirectory, log: &Arc<Log>, values: &str) -> Option<()> {
    values.bytes().try_for_each(|value| {
        log.append(&[batch(&[vec![value]], None)], client()).ok()?;
        commit(directory, log).ok()
    })
}

fn values(log: &Log) -> String {
    read_all(log).iter().map(|(_, value)| char::from(value[0])).collect()
}

/// Writes four records and changes every checkpoint.
fn advance(directory: &LogDirectory, log: &Arc<Log>) -> Option<()> {
    write(directory, log, "abcd")?;
    let end = log.log_end_offset();
    log.delete_records(end.plus(-3), end).ok()?;
    directory.disk.raise_cleaner_point("t-0", end.plus(-2)).ok()?;
    directory.checkpoint_high_watermarks(|| [("t-0".to_owned(), end.plus(-1))].into()).ok()?;
    directory.reclaim_journal().ok()?;
    directory.set_broker_epoch(BrokerEpoch(end.0));
    directory.checkpoint().ok()
}

const DAMAGES: [&str; 6] = ["flip", "zero", "truncate", "remove", "unreadable", "older"];

/// Applies one of [`DAMAGES`], at `position` if it has one.
fn damage(dir: &SimDir, kind: &str, path: &str, position: usize, older: &SimBackup) {
    match kind {
        "flip" => dir.corrupt(path, position, 1),
        "zero" => dir.zero(path, 0..usize::MAX),
        "truncate" => dir.truncate(path, position),
        "remove" => dir.remove(path),
        "unreadable" => dir.fail_reads(path, position..position + 1),
        _ => dir.restore(older, path),
    }
}

fn copy_of(backup: &SimBackup) -> SimDir {
    let dir = SimDir::new();
    dir.restore(backup, "");
    dir
}

#[test]
fn damage_to_any_root_file_changes_no_value_and_is_repaired() {
    let dir = SimDir::new();
    let [older, newer] = ["u", "v"].map(|moved| {
        let (directory, log) = start(&dir);
        advance(&directory, &log).unwrap();
        directory.create(moved, PartitionIndex(0), TOPIC, small(), NOW_MS).unwrap();
        directory.moved().insert(&format!("{moved}-0"), Offset::ZERO).unwrap();
        directory.close().unwrap();
        dir.backup()
    });
    let files = newer.files().filter(|(path, bytes)| !path.contains('/') && !bytes.is_empty());
    let files: Vec<_> = files.collect();
    assert_eq!(files.len(), 6 * 3 + 2 * 2 + 1);
    for ((path, bytes), kind) in files.iter().flat_map(|file| DAMAGES.map(|kind| (file, kind))) {
        if kind == "older" && older.content(path) == Some(*bytes) {
            continue;
        }
        let (dir, case) = (copy_of(&newer), format!("{kind} {path}"));
        // In a checkpoint, this is the last digit of an offset.
        damage(&dir, kind, path, bytes.len() - 2, &older);
        let reported: Vec<_> = inspect_directory(&dir).into_iter().map(|(file, _)| file).collect();
        assert!(reported == [*path] || (*path, kind) == (MARKER, "remove"), "{case}: {reported:?}");

        let (directory, log) = start(&dir);
        assert_eq!((log.log_start_offset(), &*values(&log)), (Offset(5), "bcd"), "{case}");
        assert_eq!(directory.cleaner_point("t-0"), Some(Offset(6)), "{case}");
        assert_eq!(directory.high_watermark("t-0"), Some(Offset(7)), "{case}");
        assert_eq!((directory.ownership().meta(), log.lost_tail()), (Some(META), None), "{case}");
        assert_eq!(directory.moved().names(), ["u-0", "v-0"], "{case}");
        let clean = (*path != MARKER).then_some(BrokerEpoch(8));
        assert_eq!(directory.clean_broker_epoch(), clean, "{case}");
        assert_eq!(directory.rebuilt_files(), u64::from(*path != MARKER), "{case}");
        assert_eq!(inspect_directory(&dir), [], "{case}");
    }
}

#[test]
fn a_scrub_or_shutdown_rebuilds_a_checkpoint_and_an_unverified_one_is_not_used() {
    let dir = SimDir::new();
    let (directory, log) = start(&dir);
    advance(&directory, &log).unwrap();
    let name = checkpoint::HIGH_WATERMARKS;
    let remove_copies = || copies_of(name).map(|copy| dir.remove(&copy));
    remove_copies();
    directory.scrub_files().unwrap();
    assert_eq!((directory.rebuilt_files(), inspect_directory(&dir)), (2, Vec::new()));
    remove_copies();
    directory.close().unwrap();
    assert_eq!(inspect_directory(&dir), []);
    remove_copies();
    assert_eq!(start(&dir).0.high_watermark("t-0"), None);
}

#[test]
fn no_power_cut_looks_like_damage() {
    let work = |dir: &SimDir| {
        let (directory, log) = try_start(dir)?;
        advance(&directory, &log)?;
        write(&directory, &log, "ef")?;
        log.truncate_to(Offset(5)).ok()?;
        write(&directory, &log, "gh")?;
        dir.kill();
        let (directory, log) = try_start(dir)?;
        write(&directory, &log, "ij")?;
        directory.delete("t", PartitionIndex(0)).ok()?;
        directory.checkpoint().ok()?;
        directory.create("t", PartitionIndex(0), TOPIC, small(), NOW_MS).ok()?;
        directory.close().ok()?;
        try_start(dir).map(drop)
    };
    for seed in 0.. {
        let (dir, after, path_contains) = (SimDir::new(), seed / 4, String::new());
        dir.inject(SimFault { operation: SimOperation::Sync, path_contains, after, errno: 5 });
        let is_done = work(&dir).is_some();
        dir.crash(seed.into());
        assert_eq!(inspect_directory(&dir), [], "seed {seed}");
        let (directory, log) = start(&dir);
        assert_eq!((log.lost_tail(), directory.rebuilt_files()), (None, 0), "seed {seed}");
        assert!(!log.segments().is_damaged() && dir.list(QUARANTINE).is_err(), "seed {seed}");
        if is_done {
            break;
        }
        assert!(after < 1_000, "the work never succeeds");
    }
}

#[test]
fn a_missing_log_or_segment_leaves_a_lost_tail_even_if_the_next_start_crashes() {
    for (path, is_clean) in [("t-0", true), ("t-0", false), (SEGMENT, false)] {
        for after in 0..200 {
            let dir = SimDir::new();
            let (directory, log) = start(&dir);
            write(&directory, &log, "abc").unwrap();
            if is_clean {
                directory.close().unwrap();
            }
            dir.kill();
            dir.remove(path);
            let path_contains = String::new();
            dir.inject(SimFault { operation: SimOperation::Sync, path_contains, after, errno: 5 });
            let is_done = try_start(&dir).is_some();
            dir.crash(after.into());
            let (_directory, log) = start(&dir);
            let reached = log.lost_tail().map(|lost| lost.reached);
            assert_eq!(reached, Some(Offset(3)), "{path}, clean {is_clean}, sync {after}");
            log.clear_lost_tail().unwrap();
            dir.crash(0);
            assert_eq!(start(&dir).1.lost_tail(), None);
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn a_log_that_reuses_a_deleted_name_is_missed() {
    for was_listed in [false, true] {
        let dir = SimDir::new();
        let (directory, log) = start(&dir);
        write(&directory, &log, "abc").unwrap();
        if was_listed {
            directory.checkpoint().unwrap();
        }
        directory.delete("t", PartitionIndex(0)).unwrap();
        let log = create(&directory, small());
        write(&directory, &log, "xy").unwrap();
        dir.kill();
        dir.remove("t-0");
        assert_eq!(start(&dir).1.lost_tail(), Some(LostTail::new(Offset(2), false)));
    }
}

#[test]
fn a_log_that_moved_back_is_missed() {
    let (dir, other) = (SimDir::new(), directory(&SimDir::new()));
    let (home, mut log) = start(&dir);
    write(&home, &log, "ab").unwrap();
    for (from, to) in [(&home, &other), (&other, &home)] {
        let future = to.begin_future(&log, small(), NOW_MS).unwrap();
        log = swap((&log, from), (&future, to), NOW_MS, |_| {}).unwrap();
        from.delete_moved("t-0").unwrap();
    }
    write(&home, &log, "cd").unwrap();
    dir.kill();
    dir.remove("t-0");
    assert!(start(&dir).1.lost_tail().is_some());
}

#[test]
fn a_log_that_was_deleted_moved_or_set_aside_is_not_missed() {
    let removals: [fn(&LogDirectory, &Log); 3] = [
        |directory, _| directory.delete("t", PartitionIndex(0)).unwrap(),
        |directory, log| directory.set_aside(log).unwrap(),
        |from, log| {
            let to = directory(&SimDir::new());
            let future = to.begin_future(log, small(), NOW_MS).unwrap();
            swap((log, from), (&future, &to), NOW_MS, |_| {}).unwrap();
            from.delete_moved("t-0").unwrap();
        },
    ];
    for remove in removals {
        let dir = SimDir::new();
        let (directory, log) = start(&dir);
        write(&directory, &log, "ab").unwrap();
        directory.checkpoint().unwrap();
        remove(&directory, &log);
        dir.crash(0);
        let (_directory, log) = start(&dir);
        assert_eq!((log.lost_tail(), log.log_end_offset()), (None, Offset::ZERO));
    }
}

#[test]
fn a_missing_log_is_noticed_without_the_list_of_logs() {
    let dir = SimDir::new();
    let (directory, log) = start(&dir);
    write(&directory, &log, "abc").unwrap();
    directory.close().unwrap();
    dir.remove("t-0");
    copies_of("logs").iter().for_each(|copy| dir.remove(copy));
    assert_eq!(start(&dir).1.lost_tail(), Some(LostTail::new(Offset(3), false)));
}

#[test]
fn a_log_that_lost_only_its_marker_or_metadata_keeps_its_journaled_records() {
    let dir = SimDir::new();
    let (directory, log) = start(&dir);
    write(&directory, &log, "ab").unwrap();
    directory.checkpoint().unwrap();
    dir.truncate(SEGMENT, 0);
    let backup = dir.backup();
    let (marker, _) = backup.files().find(|(path, _)| path.contains("ottla-owner")).unwrap();
    let cases = DAMAGES[..5].iter().map(|kind| (*kind, "t-0/partition.metadata"));
    for (kind, path) in cases.chain([("remove", marker)]) {
        let dir = copy_of(&backup);
        // A flip here leaves a valid topic ID.
        damage(&dir, kind, path, 41, &backup);
        let (directory, log) = start(&dir);
        let found = (&*values(&log), log.lost_tail(), directory.rebuilt_files());
        assert_eq!(found, ("ab", None, 1), "{kind} {path}");
        assert_eq!(dir.backup().content(path), backup.content(path));
    }
}

#[test]
fn a_lost_discard_entry_never_brings_back_truncated_records() {
    for (kind, is_power_cut) in DAMAGES.iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let dir = SimDir::new();
        let (directory, log) = start(&dir);
        write(&directory, &log, "abc").unwrap();
        let older = dir.backup();
        log.truncate_to(Offset(1)).unwrap();
        write(&directory, &log, "x").unwrap();
        if is_power_cut {
            dir.crash(0);
        } else {
            dir.kill();
        }
        // The discard entry is the last frame.
        damage(&dir, kind, JOURNAL, 4 * 4_096 + 20, &older);
        assert_eq!(inspect_directory(&dir).len(), 1, "{kind}");
        let (directory, log) = start(&dir);
        assert_eq!((&*values(&log), log.lost_tail().is_some()), ("ax", is_power_cut), "{kind}");
        assert_eq!(directory.quarantined_bytes() > 0, *kind != "remove", "{kind}");
    }
}

#[test]
fn a_damaged_journal_leaves_a_damaged_range_only_if_records_are_missing() {
    // The header, and the frame of the second record.
    for (position, kept, is_damaged) in [(9, 0, false), (8_212, 2, false), (8_212, 0, true)] {
        let dir = SimDir::new();
        let (directory, log) = start(&dir);
        write(&directory, &log, "abc").unwrap();
        dir.truncate(SEGMENT, kept * log.segments().size_bytes() as usize / 3);
        dir.sync_all().unwrap();
        dir.crash(0);
        dir.corrupt(JOURNAL, position, 1);
        let (_directory, log) = start(&dir);
        assert_eq!((log.log_end_offset(), log.lost_tail()), (Offset(3), None));
        assert_eq!(log.segments().is_damaged(), is_damaged);
        assert!(is_damaged || values(&log) == "abc");
    }
}

#[test]
fn a_restart_after_a_failed_sync_does_not_rely_on_the_page_cache() {
    for path in [JOURNAL, "ottla-copy.0.state", "ottla-copy.1.log-start", checkpoint::CLEANER] {
        let dir = SimDir::new();
        let (directory, log) = start(&dir);
        write(&directory, &log, "a").unwrap();
        dir.fail_next_sync(path);
        assert_eq!(advance(&directory, &log), None, "{path}");
        dir.kill();
        let (directory, log) = start(&dir);
        advance(&directory, &log).unwrap();
        dir.crash(0);
        assert_eq!(inspect_directory(&dir), [], "{path}");
        let (_directory, log) = start(&dir);
        assert_eq!((&*values(&log), log.lost_tail()), ("bcd", None), "{path}");
    }
}

#[test]
fn the_high_watermark_never_covers_records_that_replace_a_lost_tail() {
    let dir = SimDir::new();
    let (directory, log) = start(&dir);
    write(&directory, &log, "a").unwrap();
    directory.checkpoint_high_watermarks(|| [("t-0".to_owned(), Offset(3))].into()).unwrap();
    dir.crash(0);
    let (directory, log) = start(&dir);
    write(&directory, &log, "xy").unwrap();
    dir.crash(0);
    assert_eq!(start(&dir).0.high_watermark("t-0"), Some(Offset(1)));
}

#[test]
fn every_sign_of_lost_records_is_logged() {
    let warnings = |change: &dyn Fn(&SimDir)| {
        let dir = SimDir::new();
        let (directory, log) = start(&dir);
        write(&directory, &log, "abc").unwrap();
        directory.checkpoint_high_watermarks(|| [("t-0".to_owned(), Offset(3))].into()).unwrap();
        dir.kill();
        change(&dir);
        let captured = CapturedLogs::warnings_of("ottla_log");
        let directory = super::directory(&dir);
        assert!(!directory.detect_rollback(BrokerEpoch(1), Uuid::nil()));
        for name in directory.found() {
            directory.load(&name, small(), NOW_MS).unwrap();
        }
        directory.record_incarnation(Uuid::nil(), None).unwrap();
        captured.text()
    };
    assert_eq!(warnings(&|_| {}), "");
    let text = warnings(&|dir| {
        dir.truncate(SEGMENT, 0);
        dir.corrupt(JOURNAL, 3 * 4_096 + 20, 1);
    });
    assert!(text.contains("the journal is damaged") && text.contains("lost its newest"), "{text}");
    let text = warnings(&|dir| copies_of("state").iter().for_each(|copy| dir.remove(copy)));
    assert!(text.contains("cannot confirm that a log directory is current"), "{text}");
    let text = warnings(&|dir| dir.remove("t-0"));
    assert!(text.contains("re-creating it from the journal"), "{text}");
    let text = warnings(&|dir| dir.remove(SEGMENT));
    assert!(text.contains("a segment is missing or truncated"), "{text}");
    let text = warnings(&|dir| {
        start(dir).0.close().unwrap();
        dir.remove("t-0");
    });
    assert!(text.contains("was not re-created there"), "{text}");
    let text = warnings(&|dir| {
        dir.remove(JOURNAL);
        dir.open("t-0/00000000000000000000.index", Open::OrCreate).unwrap();
        dir.remove(SEGMENT);
    });
    assert!(text.contains("indexes without their segment"), "{text}");
}

#[test]
fn failed_starts_do_not_look_like_a_rollback() {
    let (directory, _) = start(&SimDir::new());
    for incarnation in 1..100 {
        directory.record_incarnation(Uuid::from_u128(incarnation), Some(BrokerEpoch(5))).unwrap();
    }
    let detect = |epoch, id| directory.detect_rollback(BrokerEpoch(epoch), Uuid::from_u128(id));
    assert_eq!([detect(5, 0), detect(6, 98), detect(6, 100)], [false, false, true]);
}

#[test]
fn the_quarantine_removes_its_oldest_files_and_no_others() {
    let dir = SimDir::new();
    let add = |path: &str, len_bytes| {
        let directory = directory(&dir);
        directory.set_quarantine_bytes(25).unwrap();
        directory.disk.replace(path, &vec![0; len_bytes]).unwrap();
        directory.disk.quarantine(path).unwrap();
        dir.crash(0);
        directory.quarantined_bytes()
    };
    assert_eq!(add(&"a".repeat(250), 10), 10);
    dir::replace(&dir, &format!("{QUARANTINE}/1_notes.damaged"), &[0; 100]).unwrap();
    assert_eq!([add("c", 10), add("b", 10), add("huge", 26)], [20; 3]);
    directory(&dir).set_quarantine_bytes(25).unwrap();
    let names: Vec<_> = dir.list(QUARANTINE).unwrap().into_iter().map(|file| file.name).collect();
    assert_eq!(names, ["0000000002_c.damaged", "0000000003_b.damaged", "1_notes.damaged"]);
}
