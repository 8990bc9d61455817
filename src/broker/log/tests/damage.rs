//! Every kind of damage to every file of a log is noticed and repaired, and no crash looks like it.

use std::ops::Range;

use super::*;

pub(super) const END: Offset = Offset(70);
const ALL: Range<usize> = 0..usize::MAX;

/// A log with its own directory.
pub(super) struct Replica {
    pub(super) dir: SimDir,
    pub(super) directory: LogDirectory,
    pub(super) log: Arc<Log>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    Clean,
    /// A kill without a checkpointed recovery point.
    Kill,
    /// A power cut after a checkpoint.
    PowerCut,
}

impl Replica {
    pub(super) fn open(dir: &SimDir) -> Self {
        let directory = directory(dir);
        for name in directory.found() {
            directory.load(&name, small(), NOW_MS).unwrap();
        }
        let log = create(&directory, small());
        Self { dir: dir.clone(), directory, log }
    }

    pub(super) fn filled() -> Self {
        let replica = Self::open(&SimDir::new());
        replica.fill(0..END.0);
        replica
    }

    /// Has the same batches in other segments.
    pub(super) fn peer() -> Self {
        let peer = Self::open(&SimDir::new());
        peer.log.set_config(Arc::new(LogConfig { segment_bytes: 5555, ..(*small()).clone() }));
        peer.fill(0..END.0);
        peer
    }

    /// Appends one batch per offset, in transactions of six records and a marker. Every other one
    /// aborts, starting with the first. The leader epoch changes every 22 offsets.
    pub(super) fn fill(&self, offsets: Range<i64>) {
        for at in offsets {
            let base_sequence = (at - at / 7) as i32;
            let producer = Producer { id: ProducerId(1), epoch: ProducerEpoch(0), base_sequence };
            let attributes = Attributes(0).with_transactional(true);
            let options = BatchOptions { producer, attributes, ..BatchOptions::default() };
            let batch = match at % 7 {
                6 => marker(1, at / 7 % 2 == 1),
                _ => build(options, &[vec![at as u8 + 1; 300]], NOW_MS + at),
            };
            let leader_epoch = LeaderEpoch(1 + at as i32 / 22);
            self.log.append(&[batch], Append { leader_epoch, ..client() }).unwrap();
        }
        self.log.flush().unwrap();
    }

    pub(super) fn stop(self, stop: Stop) -> SimDir {
        match stop {
            Stop::Clean => self.directory.close().unwrap(),
            Stop::Kill => self.dir.kill(),
            Stop::PowerCut => {
                self.directory.checkpoint().unwrap();
                self.dir.sync_dir("t-0").unwrap();
                self.dir.crash(1);
            }
        }
        self.dir
    }

    /// Stops, applies `damage` and opens the log again.
    pub(super) fn restart(self, stop: Stop, damage: impl FnOnce(&SimDir)) -> Self {
        let dir = self.stop(stop);
        damage(&dir);
        Self::open(&dir)
    }

    pub(super) fn bases(&self) -> Vec<Offset> {
        self.log.state.read().segments.iter().map(|segment| segment.base).collect()
    }

    pub(super) fn damaged(&self) -> Vec<Range<Offset>> {
        self.log.segments().damaged_ranges().into_iter().map(|range| range.offsets).collect()
    }

    pub(super) fn batch(&self, offset: i64) -> Result<Bytes, LogError> {
        let slice = self.log.read(Offset(offset), Offset(i64::MAX), 1, true)?.unwrap();
        let mut bytes = vec![0; slice.len_bytes as usize];
        slice.read_at(0, &mut bytes).unwrap();
        Ok(bytes.into())
    }

    pub(super) fn batches(&self, offsets: Range<Offset>) -> Vec<Bytes> {
        (offsets.start.0..offsets.end.0).map(|at| self.batch(at).unwrap()).collect()
    }

    /// The file and the bytes of the batch at `offset`.
    pub(super) fn place(&self, offset: i64) -> (String, Range<usize>) {
        let slice = self.log.read(Offset(offset), END, 1, true).unwrap().unwrap();
        let start = slice.position as usize;
        (file(slice.segment.base, ".log"), start..start + slice.len_bytes as usize)
    }

    /// Reads every batch, and does what repair and replication would do. Returns how many batches the
    /// patches needed.
    pub(super) fn heal(&self, peer: &Self) -> usize {
        let (log, mut copied) = (&self.log, 0);
        for at in log.log_start_offset().0..log.log_end_offset().0 {
            assert_eq!(log.epochs().at(Offset(at)), peer.log.epochs().at(Offset(at)), "at {at}");
            match self.batch(at) {
                Ok(batch) => assert_eq!(batch, peer.batch(at).unwrap()),
                Err(error) => {
                    assert!(log.segments().damage_at(Offset(at)).is_some(), "at {at}: {error}");
                }
            }
        }
        for range in self.damaged() {
            let mut patch = Patch::begin(log, range, NOW_MS).unwrap();
            let batches = peer.batches(patch.missing());
            copied += batches.len();
            patch.append(&batches).unwrap();
            patch.commit().unwrap();
        }
        for batch in peer.batches(log.log_end_offset()..peer.log.log_end_offset()) {
            log.append(&[batch], Append { origin: Origin::Replication, ..client() }).unwrap();
        }
        log.flush().unwrap();
        log.clear_lost_tail().unwrap();
        self.assert_equals(peer);
        copied
    }

    pub(super) fn assert_equals(&self, peer: &Self) {
        let view = |log: &Log| {
            let end = log.log_end_offset();
            let producers = log.producers().active().into_iter();
            let producers: Vec<_> =
                producers.map(|it| (it.last_sequence, it.txn_first_offset)).collect();
            let aborted = log.aborted_transactions(log.log_start_offset(), end).unwrap();
            let state =
                (log.epochs().all(), log.producers().first_unstable_offset(end), log.topic_id());
            (log.segments().damaged_ranges(), log.lost_tail(), state, producers, aborted)
        };
        assert_eq!(view(&self.log), view(&peer.log));
        assert!(read_all(&self.log) == read_all(&peer.log), "the records differ");
    }
}

pub(super) fn file(base: Offset, suffix: &str) -> String {
    segment::path("t-0", base, suffix)
}

/// Names the case in which a test panics.
pub(super) struct Case(pub(super) String);

impl Drop for Case {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("in the case {}", self.0);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Flip,
    FlipNearEnd,
    Zero,
    Halve,
    Empty,
    Remove,
    Unreadable,
    Older,
}

fn check_every_file(stop: Stop) {
    use Fault::*;
    let (peer, replica) = (Replica::peer(), Replica::open(&SimDir::new()));
    let mut older = Vec::new();
    for offsets in [0..5, 5..15, 15..65, 65..END.0] {
        older.push(replica.dir.backup());
        replica.fill(offsets);
    }
    let (bases, intact) = (replica.bases(), replica.stop(stop));
    let (backup, active) = (intact.backup(), file(bases[bases.len() - 1], ".log"));
    for entry in intact.list("t-0").unwrap() {
        let (path, len) = (format!("t-0/{}", entry.name), entry.len_bytes as usize);
        // The oldest, one inner and the active segment stand for all.
        if bases[2..bases.len() - 1].iter().any(|base| path.starts_with(&file(*base, ""))) {
            continue;
        }
        let older = older.iter().find(|older| older.content(&path).is_some());
        for fault in [Flip, FlipNearEnd, Zero, Halve, Empty, Remove, Unreadable, Older] {
            let (dir, _case) = (SimDir::new(), Case(format!("{path} {fault:?}")));
            dir.restore(&backup, "");
            match (fault, older) {
                (Remove, _) => dir.remove(&path),
                _ if len < 2 => continue,
                (Flip, _) => dir.corrupt(&path, len / 2, 1),
                (FlipNearEnd, _) => dir.corrupt(&path, len - 2, 1),
                (Zero, _) => dir.zero(&path, 0..len.min(512)),
                (Halve, _) => dir.truncate(&path, len / 2),
                (Empty, _) => dir.truncate(&path, 0),
                (Unreadable, _) => dir.fail_reads(&path, ALL),
                (Older, Some(older)) => dir.restore(older, &path),
                (Older, None) => continue,
            }
            // What the first start finds must survive the second.
            let replica = Replica::open(&dir).restart(Stop::Kill, |_| {});
            let (end, lost_tail) = (replica.log.log_end_offset(), replica.log.lost_tail());
            if path != active || fault == Flip {
                assert_eq!((end, lost_tail), (END, None));
            } else if stop != Stop::Kill && end < END {
                assert_eq!(lost_tail, Some(LostTail::new(END, stop == Stop::Clean)));
            } else if end < Offset(65) || matches!(fault, FlipNearEnd | Unreadable) {
                assert_eq!(lost_tail.is_some(), end < END);
            }
            assert!(replica.damaged().len() <= usize::from(path.ends_with(".log")));
            let copied = replica.heal(&peer);
            assert!(copied <= 1 || !matches!(fault, Flip | FlipNearEnd), "copied {copied}");
            replica.restart(stop, |_| {}).assert_equals(&peer);
        }
    }
}

#[test]
fn every_file_is_repaired_after_a_clean_shutdown() {
    check_every_file(Stop::Clean);
}

#[test]
fn every_file_is_repaired_after_a_kill() {
    check_every_file(Stop::Kill);
}

#[test]
fn every_file_is_repaired_after_a_power_cut() {
    check_every_file(Stop::PowerCut);
}

#[test]
fn a_flipped_header_bit_in_a_log_without_a_manifest_costs_one_batch() {
    let [peer, replica] = [(); 2].map(|()| Replica::open(&SimDir::new()));
    peer.fill(0..8);
    replica.fill(0..8);
    let (places, backup) = ([3, 7].map(|at| (at, replica.place(at))), replica.dir.backup());
    for (offset, (path, bytes)) in places {
        // Nothing contradicts a higher epoch in the last batch.
        for byte in (0..62).filter(|byte| offset == 3 || !(12..16).contains(byte)) {
            let (dir, _case) = (SimDir::new(), Case(format!("byte {byte} of {offset}")));
            dir.restore(&backup, "");
            dir.corrupt(&path, bytes.start + byte, 1);
            let replica = Replica::open(&dir);
            assert_eq!(replica.log.lost_tail().is_some(), offset == 7);
            assert_eq!(replica.log.log_end_offset().0, if offset == 7 { 7 } else { 8 });
            assert_eq!(replica.heal(&peer), usize::from(offset == 3));
        }
    }
}

/// Interrupts `operation` at each write and sync, with a kill and with power cuts.
pub(super) fn interrupt_everywhere(
    backup: &SimBackup,
    operation: impl Fn(&Replica) -> bool,
    check: impl Fn(Replica),
) {
    for kind in [SimOperation::Sync, SimOperation::Write] {
        let completes = |after| {
            let outcomes = [None, Some(0), Some(1), Some(2)].map(|seed| {
                let (dir, _case) = (SimDir::new(), Case(format!("{kind:?} {after} {seed:?}")));
                dir.restore(backup, "");
                let replica = Replica::open(&dir);
                dir.inject(SimFault {
                    operation: kind,
                    path_contains: String::new(),
                    after,
                    errno: 5,
                });
                let is_complete = operation(&replica);
                dir.clear_faults();
                seed.map_or_else(|| dir.kill(), |seed| dir.crash(seed + 3 * u64::from(after)));
                check(Replica::open(&dir));
                is_complete
            });
            outcomes[0]
        };
        assert!((0..200).any(completes), "the operation never completes");
    }
}

#[test]
fn no_interrupted_operation_looks_like_damage() {
    let backup = Replica::filled().stop(Stop::Clean).backup();
    let later = Append { leader_epoch: LeaderEpoch(9), ..client() };
    let grow = |it: &Replica| it.log.append(&[batch(&[vec![1; 3000]], None)], later).is_ok();
    let check = |kept: Range<i64>, operation: &dyn Fn(&Replica) -> bool| {
        let operation = |it: &Replica| operation(it) && grow(it) && it.directory.close().is_ok();
        interrupt_everywhere(&backup, operation, |replica| {
            assert_undamaged(&replica.directory);
            replica.batches(Offset(kept.start)..Offset(kept.end));
        });
    };
    check(0..30, &|it| it.log.truncate_to(Offset(30)).is_ok());
    check(0..30, &|it| it.log.discard_from(Offset(30)).is_ok());
    check(30..END.0, &|it| it.log.delete_records(Offset(30), END).is_ok());
    check(0..0, &|it| grow(it) && it.log.apply_retention(i64::MAX, END.plus(1)).is_ok());
    check(0..0, &|it| it.log.truncate_fully_and_start_at(Offset(500)).is_ok());
    check(0..0, &|it| it.log.truncate_to(Offset(0)).is_ok());
}

#[test]
fn an_older_manifest_does_not_miss_what_was_removed_deliberately() {
    let replica = Replica::filled();
    let older = replica.dir.backup();
    replica.log.delete_records(Offset(30), END).unwrap();
    replica.log.truncate_to(Offset(50)).unwrap();
    let replica = replica.restart(Stop::Kill, |dir| dir.restore(&older, "t-0/ottla-manifest"));
    assert_eq!((replica.damaged(), replica.log.lost_tail()), (Vec::new(), None));
    assert_eq!(replica.directory.rebuilt_files(), 1);
    replica.batches(Offset(30)..Offset(50));
}

#[test]
fn a_read_error_that_hides_no_batch_is_no_lost_tail() {
    let replica = Replica::open(&SimDir::new());
    replica.log.set_config(Arc::default());
    // An unreadable block reads as zeros, so this is like a read that succeeds when it is retried.
    replica.log.append(&[batch(&[vec![0; 20_000]], None)], client()).unwrap();
    replica.log.flush().unwrap();
    let path = file(Offset::ZERO, ".log");
    let replica = replica.restart(Stop::Kill, |dir| dir.fail_reads(&path, 9_000..9_001));
    assert_eq!((replica.log.log_end_offset(), replica.log.lost_tail()), (Offset(1), None));
    assert!(replica.log.segments().is_damaged());
}

#[test]
fn missing_segments_are_noticed_without_the_manifest() {
    let replica = Replica::filled();
    let bases = replica.bases();
    let replica = replica.restart(Stop::Kill, |dir| {
        dir.remove("t-0/ottla-manifest");
        dir.remove(&file(bases[0], ".log"));
        dir.remove(&file(bases[2], ".log"));
    });
    assert_eq!(replica.damaged(), [bases[0]..bases[1], bases[2]..bases[3]]);
    replica.heal(&Replica::peer());
}

#[test]
fn a_log_of_the_old_layout_adopts_a_manifest_and_gets_its_epochs_back() {
    let (peer, epochs) = (Replica::peer(), "t-0/leader-epoch-checkpoint");
    let dir = Replica::filled().stop(Stop::Clean);
    dir.revert_to_old_layout();
    let backup = dir.backup();
    let len = backup.content(epochs).unwrap().len();
    for byte in 0..=len + 1 {
        let (dir, _case) = (SimDir::new(), Case(format!("byte {byte}")));
        dir.restore(&backup, "");
        if byte < len {
            dir.corrupt(epochs, byte, 1);
        } else if byte == len {
            dir.remove(epochs);
        }
        let replica = Replica::open(&dir);
        replica.assert_equals(&peer);
        assert_eq!(replica.directory.rebuilt_files(), u64::from(byte <= len));
        let replica = replica.restart(Stop::Kill, |dir| dir.remove(&file(Offset(0), ".log")));
        assert_eq!(replica.damaged()[0].start, Offset(0));
    }
}

#[test]
fn the_scrub_rewrites_small_files() {
    let replica = Replica::filled();
    let (dir, before) = (&replica.dir, replica.dir.backup());
    replica.log.lock_files().scrub().unwrap();
    assert_undamaged(&replica.directory);
    let snapshot = file(replica.bases()[2], ".snapshot");
    let files = ["t-0/leader-epoch-checkpoint", "t-0/partition.metadata", &snapshot];
    files.iter().chain(&["t-0/ottla-manifest"]).for_each(|path| dir.corrupt(path, 10, 1));
    assert_eq!(manifest::inspect(dir, "t-0", false).1.len(), 1);
    replica.log.lock_files().scrub().unwrap();
    assert_eq!(replica.directory.rebuilt_files(), 4);
    assert!(manifest::inspect(dir, "t-0", false).1.is_empty());
    for path in files {
        assert_eq!(dir.backup().content(path), before.content(path), "{path}");
    }
}

#[test]
fn a_new_log_with_one_segment_needs_no_manifest() {
    let replica = Replica::open(&SimDir::new());
    replica.fill(0..5);
    replica.log.truncate_to(Offset(3)).unwrap();
    replica.fill(3..5);
    assert!(replica.dir.backup().files().all(|(path, _)| !path.contains("manifest")));
}

#[test]
fn records_after_a_failed_sync_survive_the_loss_of_the_page_cache() {
    let dir = SimDir::new();
    let failing = Replica::open(&dir);
    failing.fill(0..1);
    failing.log.set_config(Arc::default());
    failing.log.append(&[batch(&[vec![1; 20_000]], None)], client()).unwrap();
    dir.fail_next_sync(".log");
    failing.log.flush().unwrap_err();
    dir.kill();
    let restarted = Replica::open(&dir);
    restarted.fill(1..3);
    let acknowledged = read_all(&restarted.log);
    dir.crash(1);
    assert!(read_all(&Replica::open(&dir).log) == acknowledged);
}

#[test]
fn the_oldest_segment_is_missed_without_the_manifest_and_its_stamp() {
    for stop in [Stop::Clean, Stop::Kill, Stop::PowerCut] {
        for start in [0, 3, 30].map(Offset) {
            let _case = Case(format!("{stop:?} from {start}"));
            let (peer, replica) = (Replica::peer(), Replica::filled());
            for log in [&peer.log, &replica.log] {
                log.delete_records(start, END).unwrap();
            }
            replica.directory.checkpoint().unwrap();
            let oldest = file(replica.bases()[0], ".log");
            let replica = replica.restart(stop, |dir| {
                let files = dir.list("t-0").unwrap().into_iter().map(|entry| entry.name);
                for name in files.filter(|name| name.starts_with("ottla-manifest")) {
                    dir.remove(&format!("t-0/{name}"));
                }
                dir.remove(&oldest);
            });
            assert_eq!(replica.log.log_start_offset(), start);
            for range in replica.damaged() {
                let mut patch = Patch::begin(&replica.log, range, NOW_MS).unwrap();
                patch.append(&peer.batches(patch.missing())).unwrap();
                patch.commit().unwrap();
            }
            assert_eq!(replica.batches(start..END), peer.batches(start..END));
        }
    }
}

#[test]
fn a_log_that_started_over_misses_nothing() {
    let replica = Replica::open(&SimDir::new());
    replica.directory.checkpoint().unwrap();
    replica.log.truncate_fully_and_start_at(END).unwrap();
    let replica = replica.restart(Stop::Kill, |_| {});
    assert_eq!((replica.log.log_start_offset(), replica.damaged()), (END, vec![]));
}

#[test]
fn a_directory_that_is_removed_from_an_open_log_affects_no_other_log() {
    let (peer, replica) = (Replica::peer(), Replica::open(&SimDir::new()));
    replica.directory.ownership().set_meta(root_files::META).unwrap();
    replica.fill(0..30);
    replica.dir.remove("t-0");
    // The segments that are still open are restored without a peer.
    replica.log.disk.forget(replica.log.state.read().segments[0].id);
    replica.fill(30..END.0);
    let directory = &replica.directory;
    Scrub::begin(directory).step(directory, u64::MAX, NOW_MS).unwrap();
    assert!(replica.log.segments().damage_at(Offset::ZERO).is_some());
    replica.heal(&peer);

    let replica = replica.restart(Stop::PowerCut, |_| {});
    replica.assert_equals(&peer);
    replica.dir.remove("t-0");
    replica.directory.delete("t", PartitionIndex(0)).unwrap();
    assert_eq!(replica.directory.ownership().sweep().unwrap(), 1);
    assert!(replica.dir.list("t-0").is_err());
}

#[test]
fn a_segment_of_another_log_is_not_served() {
    let [own, other] = [1, 2].map(|number: u8| {
        let replica = Replica::open(&SimDir::new());
        for _ in 0..END.0 {
            let at_ms = NOW_MS + i64::from(number);
            let batch = build(BatchOptions::default(), &[vec![number; 300]], at_ms);
            replica.log.append(&[batch], client()).unwrap();
        }
        replica
    });
    let base = own.bases()[1];
    let own = own.restart(Stop::Clean, |dir| dir.restore(&other.dir.backup(), &file(base, ".log")));
    own.batch(base.0).unwrap_err();
    let range = own.damaged().remove(0);
    assert_eq!(Patch::begin(&own.log, range.clone(), NOW_MS).unwrap().missing(), range);
}

/// Copies a backup over the log, which keeps its newer files.
fn overlaid(compact: bool) -> Replica {
    let replica = Replica::open(&SimDir::new());
    replica.fill(0..15);
    let dir = replica.stop(Stop::Clean);
    let (backup, files) = (dir.backup(), dir.list("t-0").unwrap());
    let replica = Replica::open(&dir);
    replica.fill(15..END.0);
    replica.stop(Stop::Clean);
    files.iter().for_each(|file| dir.restore(&backup, &format!("t-0/{}", file.name)));
    let (directory, config) = (directory(&dir), LogConfig { compact, ..(*small()).clone() });
    let (log, _) = directory.load("t-0", Arc::new(config), NOW_MS).unwrap();
    Replica { dir, directory, log }
}

#[test]
fn a_backup_that_is_copied_over_a_log_supplies_no_epochs_for_later_offsets() {
    overlaid(false).heal(&Replica::peer());
}

/// They may have keys whose tombstones the newer segments have lost to compaction.
#[test]
fn the_segments_of_a_backup_that_is_copied_over_a_compacted_log_are_replaced() {
    let replica = overlaid(true);
    let range = Offset::ZERO..replica.bases()[1];
    assert_eq!(Patch::begin(&replica.log, range.clone(), NOW_MS).unwrap().missing(), range);
}
