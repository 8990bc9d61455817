//! A busy sole replica keeps every record that survives, and reports the others.

use std::ops::Range;

use uuid::Uuid;

use super::{root_files::META, *};
use crate::{directory::ownership::KnownTopic, integrity::inspect::inspect_directory};

const TOPIC: TopicId = TopicId(Uuid::from_u128(7));
const JOURNAL: &str = "ottla-journal.0";
const RECEIPTS: &str = "ottla-receipts.0";
const SEGMENT: &str = "t-0/00000000000000000000.log";
const BLOCK: usize = 4_096;

/// Two log directories. `t-0` is written to, and `t-1` is idle.
struct Node {
    directories: Vec<LogDirectory>,
    logs: Vec<Arc<Log>>,
}

impl Node {
    fn try_start(dirs: &[SimDir; 2]) -> Option<Self> {
        let opened = LogDirectory::open_all(&dirs.clone().map(|dir| Arc::new(dir) as Arc<dyn Dir>));
        let directories = opened.ok()?.into_iter().collect::<Result<Vec<_>, _>>().ok()?;
        for directory in &directories {
            directory.ownership().set_meta(META).ok()?;
            directory.enable_journal(4 << 20, 1).ok()?;
            for name in directory.found() {
                assert!(
                    directory
                        .claim(&name, Some(KnownTopic { id: TOPIC, is_replica: true }))
                        .ok()?
                );
                let sole = Redundancy::Sole { flushes_each_append: true };
                directory.load_without_expiry(&name, small(), sole, NOW_MS).ok()?;
            }
        }
        let mut logs = Vec::new();
        for index in [0, 1].map(PartitionIndex) {
            let home = directories.iter().find(|it| it.log("t", index).is_some());
            let home = home.unwrap_or(&directories[0]);
            let log = home.create("t", index, TOPIC, small(), NOW_MS).ok()?;
            log.flush().ok()?;
            set_buffering(home, &log, true).ok()?;
            logs.push(log);
        }
        for directory in &directories {
            drop(directory.inventory().release(
                directory.inventory().unopened_logs().into_iter().map(|it| it.0).collect(),
            ));
            directory.record_incarnation(Uuid::nil(), None).ok()?;
        }
        Some(Self { directories, logs })
    }

    fn start(dirs: &[SimDir; 2]) -> Self {
        Self::try_start(dirs).expect("the directories are online")
    }

    /// Commits each offset in a frame of its own.
    fn write(&self, offsets: Range<u8>) {
        let log = &self.logs[0];
        for offset in offsets {
            log.append(&[batch(&[vec![offset]], None)], client()).unwrap();
            commit(self.directories.iter().find(|it| it.stores(log)).unwrap(), log).unwrap();
        }
    }

    /// Accepts the damaged ranges of `t-0`, and checks that it has all other records below its end.
    fn outcome(&self) -> Outcome {
        let (log, mut lost) = (&self.logs[0], Vec::new());
        for range in log.segments().damaged_ranges() {
            let mut patch = Patch::begin(log, range.offsets, NOW_MS).unwrap();
            let gaps = patch.salvage(patch.missing()).unwrap();
            lost.extend(gaps.into_iter().flat_map(|gap| gap.start.0..gap.end.0));
            patch.commit().unwrap();
        }
        let end = log.log_end_offset().0;
        let kept = (log.log_start_offset().0..end).filter(|at| !lost.contains(at));
        assert_eq!(read_all(log), kept.map(|at| (Offset(at), vec![at as u8])).collect::<Vec<_>>());
        let reached = log.lost_tail().map(|tail| tail.reached.0);
        Outcome { end, lost, reached, is_idle_suspected: self.logs[1].lost_tail().is_some() }
    }
}

#[derive(Debug, Default, PartialEq)]
struct Outcome {
    end: i64,
    lost: Vec<i64>,
    reached: Option<i64>,
    is_idle_suspected: bool,
}

fn complete(end: i64) -> Outcome {
    Outcome { end, ..Outcome::default() }
}

/// A node whose records are only in the journal and in its write buffer.
fn busy(records: u8) -> ([SimDir; 2], Node) {
    let dirs = [SimDir::named("-a"), SimDir::named("-b")];
    let node = Node::start(&dirs);
    node.write(0..records);
    (dirs, node)
}

fn killed(records: u8) -> [SimDir; 2] {
    let (dirs, _node) = busy(records);
    dirs.iter().for_each(SimDir::kill);
    dirs
}

fn after_power_cut(dirs: &[SimDir; 2], seed: u32) -> Outcome {
    dirs.iter().for_each(|dir| dir.crash(seed.into()));
    Node::start(dirs).outcome()
}

fn move_log(from: &SimDir, to: &SimDir) {
    to.restore(&from.backup(), "t-0");
    from.remove("t-0");
}

/// Puts a new file with the content in `backup` in the place of `path`.
fn replace(dir: &SimDir, backup: &SimBackup, path: &str) {
    dir.remove(path);
    dir.restore(backup, path);
}

#[test]
fn a_damaged_frame_costs_only_its_own_records() {
    for frame in 0..8 {
        let dirs = killed(8);
        dirs[0].corrupt(JOURNAL, (frame as usize + 1) * BLOCK + 30, 1);
        assert_eq!(inspect_directory(&dirs[0]).len(), 1, "frame {frame}");
        let expected = match frame {
            7 => Outcome { reached: Some(8), ..complete(7) },
            _ => Outcome { lost: vec![frame], ..complete(8) },
        };
        assert_eq!(Node::start(&dirs).outcome(), expected);
    }
}

#[test]
fn the_loss_of_the_newest_frames_is_reported_for_their_logs() {
    for kind in ["truncate", "zero", "older", "remove"] {
        for is_power_cut in [false, true] {
            let (dirs, node) = busy(2);
            let older = dirs[0].backup();
            node.write(2..8);
            node.directories[0].check_journal().unwrap();
            dirs.iter().for_each(|dir| if is_power_cut { dir.crash(0) } else { dir.kill() });
            match kind {
                "truncate" => dirs[0].truncate(JOURNAL, 3 * BLOCK),
                "zero" => dirs[0].zero(JOURNAL, 3 * BLOCK..usize::MAX),
                "older" => dirs[0].restore(&older, JOURNAL),
                _ => dirs[0].remove(JOURNAL),
            }
            assert_eq!(inspect_directory(&dirs[0]).len(), 1, "{kind}");
            let end = if kind == "remove" { 0 } else { 2 };
            // After a power cut, later receipts may be missing too.
            let expected =
                Outcome { reached: Some(8), is_idle_suspected: is_power_cut, ..complete(end) };
            assert_eq!(Node::start(&dirs).outcome(), expected, "{kind}");
        }
    }
}

#[test]
fn a_truncation_beyond_the_synced_receipts_is_noticed_by_the_length() {
    for (blocks, reached) in [(7, Some(6)), (9, None)] {
        let (dirs, node) = busy(5);
        let synced = dirs[0].backup();
        node.write(5..7);
        dirs[0].restore(&synced, RECEIPTS);
        dirs[0].truncate(JOURNAL, blocks * BLOCK);
        assert_eq!(after_power_cut(&dirs, 0).reached, reached);
    }
}

#[test]
fn damaged_receipts_cost_nothing_alone_and_hide_no_loss() {
    for len in (0..250).step_by(7) {
        let dirs = killed(5);
        dirs[0].truncate(RECEIPTS, len);
        assert_eq!(Node::start(&dirs).outcome(), complete(5));
        let dirs = killed(5);
        dirs[0].truncate(RECEIPTS, len);
        dirs[0].remove(JOURNAL);
        let outcome = Node::start(&dirs).outcome();
        assert!(outcome.reached.is_some() && outcome.is_idle_suspected, "{len}: {outcome:?}");
    }
}

#[test]
fn a_receipt_stands_in_for_a_lost_discard_entry() {
    let (dirs, node) = busy(4);
    node.logs[0].truncate_to(Offset(1)).unwrap();
    dirs.iter().for_each(SimDir::kill);
    dirs[0].corrupt(JOURNAL, 5 * BLOCK + 20, 1);
    assert_eq!(Node::start(&dirs).outcome(), complete(1));
}

#[test]
fn a_commit_with_a_receipt_takes_one_sync() {
    let (dirs, node) = busy(1);
    let before = dirs[0].operations(SimOperation::Sync);
    node.write(1..41);
    assert_eq!(dirs[0].operations(SimOperation::Sync) - before, 40);
}

#[test]
fn a_moved_log_gets_its_entries_and_its_losses_even_if_the_start_crashes() {
    for (is_truncated, failing) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        for after in 0.. {
            let (dirs, node) = busy(8);
            // Otherwise the power cut can remove the receipts, and with them all evidence.
            node.directories[0].check_journal().unwrap();
            dirs.iter().for_each(SimDir::kill);
            move_log(&dirs[0], &dirs[1]);
            if is_truncated {
                dirs[0].truncate(JOURNAL, 3 * BLOCK);
            }
            let (operation, path_contains) = (SimOperation::Sync, String::new());
            dirs[failing].inject(SimFault { operation, path_contains, after, errno: 5 });
            let is_done = Node::try_start(&dirs).is_some();
            let Outcome { end, lost, reached, .. } = after_power_cut(&dirs, after);
            let case = format!("truncated {is_truncated}, sync {after} of directory {failing}");
            assert_eq!((end, lost), (if is_truncated { 2 } else { 8 }, vec![]), "{case}");
            // A start that loses either directory suspects the log.
            if is_truncated || is_done {
                assert_eq!(reached, is_truncated.then_some(8), "{case}");
            }
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn a_log_that_is_moved_back_by_hand_gets_only_the_newer_journal() {
    let (dirs, mut node) = busy(6);
    let (from, to, log) = (&node.directories[0], &node.directories[1], &node.logs[0]);
    let future = to.begin_future(log, small(), NOW_MS).unwrap();
    let moved = swap((log, from), (&future, to), NOW_MS, |_| {}).unwrap();
    from.delete_moved("t-0").unwrap();
    moved.truncate_to(Offset(1)).unwrap();
    set_buffering(to, &moved, true).unwrap();
    node.logs[0] = moved;
    node.write(1..4);
    dirs.iter().for_each(SimDir::kill);
    move_log(&dirs[1], &dirs[0]);
    assert_eq!(Node::start(&dirs).outcome(), complete(4));
}

#[test]
fn the_journal_restores_what_it_has_of_a_destroyed_segment_or_log() {
    // 70 records fill more than a segment.
    for (synced, kind) in [(3, "truncate"), (3, "segment"), (3, "log"), (70, "log")] {
        let (dirs, node) = busy(synced);
        node.directories[0].reclaim_journal().unwrap();
        node.write(synced..synced + 4);
        dirs.iter().for_each(SimDir::kill);
        match kind {
            "truncate" => dirs[0].truncate(SEGMENT, 0),
            "segment" => dirs[0].remove(SEGMENT),
            _ => dirs[0].remove("t-0"),
        }
        let (lost, end) = ((0..synced.into()).collect(), i64::from(synced) + 4);
        let expected = Outcome { lost, reached: Some(end), ..complete(end) };
        assert_eq!(Node::start(&dirs).outcome(), expected, "{kind}");
    }
}

#[test]
fn replay_does_not_restore_a_deleted_segment() {
    let (dirs, node) = busy(70);
    node.logs[0].delete_records(Offset(68), Offset(70)).unwrap();
    assert_eq!(after_power_cut(&dirs, 0), complete(70));
    assert!(dirs[0].open(SEGMENT, Open::Existing).is_err());
}

#[test]
fn a_log_that_ends_below_its_high_watermark_has_a_lost_tail() {
    let (dirs, node) = busy(4);
    let directory = &node.directories[0];
    directory.reclaim_journal().unwrap();
    directory.checkpoint_high_watermarks(|| [("t-0".to_owned(), Offset(4))].into()).unwrap();
    dirs[0].truncate(SEGMENT, node.logs[0].segments().size_bytes() as usize / 2);
    assert_eq!(after_power_cut(&dirs, 0), Outcome { reached: Some(4), ..complete(2) });
}

#[test]
fn a_running_node_replaces_a_journal_that_was_taken_from_it() {
    for kind in ["remove", "rename", "replace", "truncate", "overwrite"] {
        for is_idle in [false, true] {
            let (dirs, node) = busy(5);
            let (directory, older) = (&node.directories[0], dirs[0].backup());
            node.write(5..7);
            directory.check_journal().unwrap();
            match kind {
                "remove" => dirs[0].remove(JOURNAL),
                "rename" => dirs[0].rename(JOURNAL, "elsewhere").unwrap(),
                "replace" => replace(&dirs[0], &dirs[0].backup(), JOURNAL),
                "truncate" => dirs[0].truncate(JOURNAL, 2 * BLOCK),
                _ => dirs[0].restore(&older, JOURNAL),
            }
            let end = if is_idle { 7 } else { 12 };
            node.write(7..end);
            if is_idle || kind == "overwrite" {
                directory.check_journal().unwrap();
            }
            assert_eq!(directory.rebuilt_files(), 1, "{kind}");
            assert_eq!(after_power_cut(&dirs, 0), complete(end.into()), "{kind}");
        }
    }
}

#[test]
fn a_running_node_restores_open_segments_that_were_taken_from_it() {
    let triggers: [fn(&LogDirectory); 3] = [
        |directory| directory.reclaim_journal().unwrap(),
        |directory| _ = Scrub::begin(directory).step(directory, u64::MAX, NOW_MS).unwrap(),
        |directory| directory.close().unwrap(),
    ];
    for (path, records) in [(SEGMENT, 5), ("t-0", 5), ("t-0", 70)] {
        for (trigger, is_replaced) in triggers.iter().flat_map(|it| [(it, false), (it, true)]) {
            let (dirs, node) = busy(2);
            let older = dirs[0].backup();
            node.write(2..records);
            node.directories[0].reclaim_journal().unwrap();
            if is_replaced {
                replace(&dirs[0], &older, path);
            } else {
                dirs[0].remove(path);
            }
            node.write(records..records + 3);
            trigger(&node.directories[0]);
            assert!(node.directories[0].rebuilt_files() > 0);
            let expected = complete(i64::from(records) + 3);
            assert_eq!(after_power_cut(&dirs, 0), expected, "{path}, replaced {is_replaced}");
        }
    }
}
