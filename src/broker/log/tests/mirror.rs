//! The log of a mirror partition: copied offsets, producer state, and confirmed truncations.

use ottla_core::{
    link::{MirrorPartition, Phase, Truncation},
    protocol::batch::{HEADER_BYTES, Header},
};
use proptest::prelude::*;

use super::*;
use crate::partition::Appended;

const FAR: i64 = 5 << 32;
const COPYING: MirrorPartition =
    MirrorPartition { since_epoch: LeaderEpoch(0), phase: Phase::Copying, truncation: None };

const fn writable(epoch: i32) -> MirrorPartition {
    let phase = Phase::Writable {
        writable_epoch: LeaderEpoch(epoch),
        copied_end: Offset::ZERO,
        aborted_transactions: 0,
    };
    MirrorPartition { phase, ..COPYING }
}

const fn truncated(offset: i64, epoch: i32) -> MirrorPartition {
    let truncation = Some(Truncation { offset: Offset(offset), epoch: LeaderEpoch(epoch) });
    MirrorPartition { truncation, ..COPYING }
}

/// A batch with a changed header, and the CRC for it.
fn changed(batch: &Bytes, change: impl FnOnce(&mut Header)) -> Bytes {
    let (mut header, body) = (Header::parse(batch).unwrap(), &batch[HEADER_BYTES..]);
    change(&mut header);
    header.crc = header.crc_with(body);
    [&header.encode()[..], body].concat().into()
}

/// A batch as a source's leader of epoch 77 stored it.
fn at(offset: i64, batch: &Bytes) -> Bytes {
    changed(batch, |it| (it.base_offset, it.leader_epoch) = (Offset(offset), LeaderEpoch(77)))
}

fn plain(offset: i64, records: usize) -> Bytes {
    at(offset, &batch(&vec![vec![7; 600]; records], None))
}

fn idempotent(producer: i64, sequence: i32) -> Bytes {
    batch(&[vec![7; 1500]], Some((producer, sequence)))
}

fn transactional(producer: i64, sequence: i32) -> Bytes {
    changed(&idempotent(producer, sequence), |it| {
        it.attributes = it.attributes.with_transactional(true);
    })
}

/// The batch as compaction leaves it.
fn emptied(batch: &Bytes) -> Bytes {
    changed(&batch.slice(..HEADER_BYTES), |it| (it.count, it.batch_length) = (0, 49))
}

fn copy_in(log: &Log, epoch: i32, batches: &[Bytes]) -> Result<Appended, AppendError> {
    let how = Append { origin: Origin::Mirror, leader_epoch: LeaderEpoch(epoch), ..client() };
    let how = Append { log_append_time_ms: Some(5), ..how };
    log.append_mirrored(batches, how).map(|(appended, _)| appended)
}

fn produce(log: &Log, epoch: i32, batch: Bytes) -> Appended {
    log.append(&[batch], Append { leader_epoch: LeaderEpoch(epoch), ..client() }).unwrap()
}

fn bytes(slice: &FileSlice) -> Bytes {
    let mut bytes = vec![0; slice.len_bytes as usize];
    slice.read_at(0, &mut bytes).unwrap();
    bytes.into()
}

fn stored(log: &Log) -> Vec<Bytes> {
    let (mut next, mut batches) = (log.log_start_offset(), Vec::new());
    while let Some(slice) = log.read(next, log.log_end_offset(), 0, true).unwrap() {
        batches.push(bytes(&slice));
        next = Header::parse(&bytes(&slice)).unwrap().next_offset();
    }
    batches
}

/// Each known producer, with the first offset of its open transaction.
fn producers(log: &Log) -> Vec<(i64, Option<i64>)> {
    let active = log.producers().active().into_iter();
    active.map(|it| (it.producer_id.0, it.txn_first_offset.map(|first| first.0))).collect()
}

fn open(dir: &SimDir) -> (LogDirectory, Arc<Log>) {
    let directory = directory(dir);
    for name in directory.found() {
        directory.load(&name, small(), NOW_MS).unwrap();
    }
    let log = create(&directory, small());
    (directory, log)
}

fn mirror(dir: &SimDir) -> (LogDirectory, Arc<Log>) {
    let (directory, log) = open(dir);
    log.prepare_mirror_with(&COPYING, None).unwrap();
    (directory, log)
}

#[test]
fn copied_batches_change_only_their_leader_epoch_and_fill_whole_segments() {
    let (_directory, log) = mirror(&SimDir::new());
    let mut batches: Vec<_> = (0..12).map(|n| plain(10 + 3 * n, 2)).collect();
    batches.push(plain(50, 10));
    batches.push(changed(&emptied(&plain(70, 3)), |it| it.max_timestamp_ms = i64::MIN));
    let appended = copy_in(&log, 2, &batches).unwrap();
    assert_eq!((appended.first_offset, appended.last_offset), (Offset(10), Offset(72)));
    assert_eq!(appended.log_append_time_ms, None);
    let local = |batch| changed(batch, |it| it.leader_epoch = LeaderEpoch(2));
    assert_eq!(stored(&log), batches.iter().map(local).collect::<Vec<_>>());
    // Three batches fit a segment, and the one that exceeds `segment.bytes` has its own.
    assert_eq!(log.segments().count(), 6);
    copy_in(&log, 2, &[changed(&plain(73, 1), |it| it.max_timestamp_ms = NOW_MS)]).unwrap();
}

#[test]
fn malformed_batches_are_rejected_whole() {
    let (_directory, log) = mirror(&SimDir::new());
    copy_in(&log, 0, &[plain(0, 2)]).unwrap();
    let mut flipped = plain(9, 1).to_vec();
    flipped[100] ^= 1;
    let control = |it: &mut Header| it.attributes = it.attributes.with_control(true);
    for (case, bad) in [
        flipped.into(),
        plain(9, 1).slice(..100),
        plain(5, 1),
        plain(-9, 1),
        plain(i64::MAX - 1, 1),
        plain(i64::MAX, 2),
        changed(&plain(9, 1), |it| it.count = 2),
        changed(&at(9, &transactional(1, 0)), control),
        changed(&at(9, &marker(1, true)), |it| it.count = 0),
    ]
    .into_iter()
    .enumerate()
    {
        let error = copy_in(&log, 0, &[plain(4, 2), bad]).unwrap_err();
        assert!(matches!(error, AppendError::Damaged(_)), "case {case}: {error}");
    }
    assert!(matches!(copy_in(&log, 0, &[plain(1, 2)]), Err(AppendError::Damaged(_))));
    assert_eq!((log.log_end_offset(), log.is_offline()), (Offset(2), false));
}

#[test]
fn an_empty_log_takes_a_batch_that_holds_its_start_offset() {
    let (_directory, log) = mirror(&SimDir::new());
    log.truncate_fully_and_start_at(Offset(50)).unwrap();
    copy_in(&log, 1, &[plain(47, 3)]).unwrap_err();
    copy_in(&log, 1, &[plain(48, 3)]).unwrap();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (Offset(50), Offset(51)));
    assert_eq!(read_all(&log).len(), 1);
}

#[test]
fn large_gaps_survive_restarts_replication_and_moves() {
    let offsets = [FAR, FAR + 1, FAR + (1 << 31) + 5, 2 * FAR, 2 * FAR + 9];
    let timed = |(n, offset)| at(offset, &build(Default::default(), &[vec![7; 300]], NOW_MS + n));
    let batches: Vec<_> = (0..).zip(offsets).map(timed).collect();
    let check = |log: &Log| {
        assert_eq!(read_all(log).iter().map(|(at, _)| at.0).collect::<Vec<_>>(), offsets);
        for (n, offset) in (0..).zip(offsets) {
            let found = log.batch_for_timestamp(NOW_MS + n, Offset::ZERO).unwrap().unwrap();
            assert_eq!(found.last_offset.0, offset);
            let before = |offset| {
                let slice = log.batch_before(Offset(offset)).unwrap()?;
                Some(Header::parse(&bytes(&slice)).unwrap().base_offset.0)
            };
            assert_eq!(before(offset + 1), Some(offset));
            assert_eq!(before(offset), offsets.into_iter().rfind(|earlier| *earlier < offset));
        }
        assert_eq!(log.segments().max_timestamp().unwrap().offset.0, offsets[4]);
    };
    let dir = SimDir::new();
    let (directory, log) = mirror(&dir);
    for batch in batches.chunks(3) {
        copy_in(&log, 1, batch).unwrap();
        commit(&directory, &log).unwrap();
    }
    check(&log);
    dir.crash(1);
    let (directory, log) = open(&dir);
    check(&log);
    directory.close().unwrap();
    let (from, log) = open(&dir);
    check(&log);

    let (_directory, follower) = mirror(&SimDir::new());
    follower.append(&stored(&log), Append { origin: Origin::Replication, ..client() }).unwrap();
    check(&follower);

    let to = super::directory(&SimDir::new());
    let future = to.begin_future(&log, small(), NOW_MS).unwrap();
    let moved = swap((&log, &from), (&future, &to), NOW_MS, |_| {}).unwrap();
    check(&moved);
    assert!(moved.mirror_epochs().is_prepared_for(&COPYING));

    moved.truncate_to(Offset(2 * FAR - 1)).unwrap();
    assert_eq!(moved.log_end_offset().0, offsets[2] + 1);
    to.close().unwrap();
}

#[test]
fn the_largest_timestamp_keeps_its_offset_after_a_large_gap() {
    let dir = SimDir::new();
    let (directory, log) = mirror(&dir);
    copy_in(&log, 1, &[plain(FAR, 1), emptied(&plain(FAR + 1, 1))]).unwrap();
    directory.close().unwrap();
    assert_eq!(open(&dir).1.segments().max_timestamp().unwrap().offset, Offset(FAR));
}

#[test]
fn a_local_producer_is_not_confused_with_a_mirrored_one() {
    let dir = SimDir::new();
    let (_directory, log) = mirror(&dir);
    let fencing = changed(&idempotent(2, 0), |it| it.producer_epoch = ProducerEpoch(9));
    let batches = [idempotent(1, 0), fencing, transactional(3, 0), transactional(4, 0)];
    let batches: Vec<_> = (0..).zip(&batches).map(|(offset, it)| at(offset, it)).collect();
    copy_in(&log, 0, &batches).unwrap();
    copy_in(&log, 0, &[emptied(&at(4, &marker(3, true)))]).unwrap();
    assert_eq!(producers(&log), [(3, Some(2)), (4, Some(3))]);
    copy_in(&log, 1, &[at(5, &marker(3, false)), at(6, &marker(4, true))]).unwrap();
    let aborted = log.aborted_transactions(Offset(0), Offset(7)).unwrap();
    assert!(matches!(aborted[..], [AbortedTxn { first_offset: Offset(2), .. }]));
    assert_eq!(producers(&log), []);

    log.prepare_mirror_with(&writable(2), None).unwrap();
    assert!(!produce(&log, 2, idempotent(1, 0)).duplicate);
    log.flush().unwrap();
    dir.crash(3);
    let (_directory, log) = open(&dir);
    assert_eq!(producers(&log), [(1, None)]);
    assert_eq!(produce(&log, 2, idempotent(1, 0)).first_offset, Offset(7));
    assert_eq!(produce(&log, 2, idempotent(2, 0)).first_offset, Offset(8));
    assert_eq!([0, 1, 2, 3].map(|it| log.epochs().end_before(LeaderEpoch(it)).0), [0, 5, 7, 9]);

    // Without its file the log opens with the source's producers, until the metadata is applied.
    dir.remove_file("t-0/ottla-mirror").unwrap();
    dir.kill();
    let (_directory, log) = open(&dir);
    log.prepare_mirror_with(&writable(2), None).unwrap();
    assert_eq!(producers(&log), [(1, None), (2, None)]);
}

#[test]
fn a_truncation_below_the_log_start_is_applied_once() {
    let dir = SimDir::new();
    let (directory, log) = mirror(&dir);
    let empty_at = |log: &Log, epoch, end| {
        copy_in(log, epoch, &[emptied(&plain(end - 1, 1))]).unwrap();
        log.delete_records(Offset(end), Offset(end)).unwrap();
        log.apply_retention(NOW_MS, Offset(end)).unwrap();
    };
    empty_at(&log, 0, 200);
    log.prepare_mirror_with(&truncated(50, 1), None).unwrap();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (Offset(50), Offset(50)));
    // No batch is left that shows the later epoch.
    empty_at(&log, 1, 300);
    directory.close().unwrap();
    let (_directory, log) = open(&dir);
    assert!(log.mirror_epochs().is_prepared_for(&truncated(50, 1)));
    log.prepare_mirror_with(&truncated(900, 2), None).unwrap();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (Offset(300), Offset(300)));
}

#[test]
fn an_adoption_completes_after_a_crash_at_any_sync() {
    let adopted = MirrorPartition { since_epoch: LeaderEpoch(2), ..truncated(5, 2) };
    for (after, seed) in (0..).flat_map(|after| (0..4).map(move |seed| (after, seed))) {
        let dir = SimDir::new();
        let (directory, log) = open(&dir);
        produce(&log, 1, transactional(1, 0));
        for sequence in 0..7 {
            produce(&log, 1, idempotent(2, sequence));
        }
        log.append(&[marker(1, true)], Append { origin: Origin::Coordinator, ..client() }).unwrap();
        log.flush().unwrap();
        directory.checkpoint().unwrap();
        let (operation, path_contains) = (SimOperation::Sync, String::new());
        dir.inject(SimFault { operation, path_contains, after, errno: 5 });
        let is_done = log.prepare_mirror_with(&adopted, None).is_ok();
        dir.crash(seed);

        let (_directory, log) = open(&dir);
        assert!(!is_done || log.mirror_epochs().is_prepared_for(&adopted));
        log.prepare_mirror_with(&adopted, None).unwrap();
        assert_eq!((log.log_end_offset(), producers(&log)), (Offset(5), vec![(1, Some(0))]));
        copy_in(&log, 2, &[at(5, &marker(1, false))]).unwrap();
        log.prepare_mirror_with(&MirrorPartition { phase: writable(3).phase, ..adopted }, None)
            .unwrap();
        log.flush().unwrap();
        dir.crash(seed);

        let (_directory, log) = open(&dir);
        assert_eq!((log.log_end_offset(), producers(&log)), (Offset(6), vec![]));
        assert_eq!(log.aborted_transactions(Offset(0), Offset(6)).unwrap().len(), 1);
        assert!(!produce(&log, 3, idempotent(2, 3)).duplicate);
        if is_done {
            return assert!(after > 5);
        }
    }
}

#[test]
fn a_deleted_mirror_leaves_no_file() {
    let dir = SimDir::new();
    let (directory, _log) = mirror(&dir);
    directory.delete("t", PartitionIndex(0)).unwrap();
    directory.ownership().sweep().unwrap();
    assert!(dir.list("").unwrap().iter().all(|entry| !entry.is_dir));
}

#[derive(Debug, Clone)]
enum Step {
    /// Pairs of the gap before a batch and its kind. A writable log has no gaps.
    Append(Vec<(i64, u8)>),
    /// Promotes a mirror, or adopts a writable log.
    Switch,
    /// A confirmed truncation of this many batches.
    Truncate(usize),
    Commit,
    Checkpoint,
    Crash(u64),
    Restart,
    Move,
}

fn step() -> impl Strategy<Value = Step> {
    let gap = prop_oneof![6 => Just(0), 2 => 1..9i64, 1 => Just(1 << 31), 1 => Just(FAR)];
    prop_oneof![
        8 => prop::collection::vec((gap, 0..8u8), 1..5).prop_map(Step::Append),
        2 => Just(Step::Switch),
        1 => (0..6usize).prop_map(Step::Truncate),
        3 => Just(Step::Commit),
        1 => Just(Step::Checkpoint),
        2 => any::<u64>().prop_map(Step::Crash),
        1 => Just(Step::Restart),
        1 => Just(Step::Move),
    ]
}

struct World {
    dir: SimDir,
    directory: LogDirectory,
    log: Arc<Log>,
    state: MirrorPartition,
    epoch: i32,
    /// The batches that the log should have, and how many of them are durable.
    batches: Vec<Bytes>,
    flushed: usize,
}

impl World {
    fn step(&mut self, step: &Step) {
        match step {
            Step::Append(batches) => self.append(batches),
            Step::Switch => {
                let is_mirror = self.state.phase == Phase::Copying;
                self.state.phase = if is_mirror { writable(self.epoch + 1) } else { COPYING }.phase;
                self.next_epoch();
            }
            Step::Truncate(count) => {
                let kept = self.batches.len().saturating_sub(*count);
                let base = |batch: &Bytes| Header::parse(batch).unwrap().base_offset.0;
                self.state =
                    truncated(self.batches.get(kept).map_or(1 << 60, base), self.epoch + 1);
                self.next_epoch();
                self.batches.truncate(kept);
                self.flushed = self.flushed.min(kept);
            }
            Step::Commit => {
                commit_and_buffer(&self.directory, &self.log).unwrap();
                self.flushed = self.batches.len();
            }
            Step::Checkpoint => self.directory.checkpoint().unwrap(),
            Step::Crash(seed) => {
                self.dir.crash(*seed);
                (self.directory, self.log) = open(&self.dir);
                self.batches.truncate(stored(&self.log).len().max(self.flushed));
            }
            Step::Restart => {
                self.directory.close().unwrap();
                (self.directory, self.log) = open(&self.dir);
            }
            Step::Move => {
                let dir = SimDir::new();
                let to = directory(&dir);
                let future = to.begin_future(&self.log, small(), NOW_MS).unwrap();
                let from = (&*self.log, &self.directory);
                self.log = swap(from, (&future, &to), NOW_MS, |_| {}).unwrap();
                (self.dir, self.directory) = (dir, to);
            }
        }
    }

    fn next_epoch(&mut self) {
        self.epoch += 1;
        self.log.prepare_mirror_with(&self.state, None).unwrap();
        self.log.epochs().assign(LeaderEpoch(self.epoch));
    }

    fn append(&mut self, kinds: &[(i64, u8)]) {
        let is_mirror = self.state.phase == Phase::Copying;
        let mut next = self.log.log_end_offset().0;
        let mut batch = |&(gap, kind): &(i64, u8)| {
            let producer = i64::from(kind % 2);
            let batch = match kind / 2 {
                0 => idempotent(producer + 2, 0),
                1 => transactional(producer, 0),
                _ => marker(producer, kind / 2 == 2),
            };
            next += 1 + if is_mirror { gap } else { 0 };
            changed(&at(next - 1, &batch), |it| it.leader_epoch = LeaderEpoch(self.epoch))
        };
        let batches: Vec<_> = kinds.iter().map(&mut batch).collect();
        let origin = if is_mirror { Origin::Mirror } else { Origin::Replication };
        let how = Append { origin, leader_epoch: LeaderEpoch(self.epoch), ..client() };
        self.log.append(&batches, how).unwrap();
        self.batches.extend(batches);
    }

    fn check(&self) {
        assert!(self.log.mirror_epochs().is_prepared_for(&self.state), "the mirror state was lost");
        assert!(stored(&self.log) == self.batches, "the log has other batches");
        let mut expected = std::collections::BTreeMap::new();
        for header in self.batches.iter().map(|batch| Header::parse(batch).unwrap()) {
            let id = header.producer_id.0;
            let open = expected.remove(&id).flatten().or(Some(header.base_offset.0));
            let open = open.filter(|_| header.is_transactional() && !header.is_control());
            let is_local = matches!(self.state.phase, Phase::Writable { writable_epoch, .. }
                if header.leader_epoch >= writable_epoch);
            if is_local || open.is_some() {
                expected.insert(id, open);
            }
        }
        assert_eq!(producers(&self.log), Vec::from_iter(expected));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn batches_and_producers_survive_crashes(steps in prop::collection::vec(step(), 1..40)) {
        let dir = SimDir::new();
        let (directory, log) = mirror(&dir);
        log.flush().unwrap();
        let (state, batches) = (COPYING, Vec::new());
        let mut world = World { dir, directory, log, state, epoch: 0, batches, flushed: 0 };
        for step in &steps {
            world.step(step);
            world.check();
        }
    }
}

#[test]
fn a_damaged_mirror_file_is_restored_from_the_manifest() {
    let (dir, file) = (SimDir::new(), "t-0/ottla-mirror");
    let (_directory, log) = open(&dir);
    log.prepare_mirror_with(&COPYING, None).unwrap();
    let older = dir.backup();
    log.prepare_mirror_with(&writable(4), None).unwrap();
    let intact = dir.backup();
    let faults: [&dyn Fn(); 5] = [
        &|| dir.remove(file),
        &|| dir.corrupt(file, 4, 1),
        &|| dir.truncate(file, 3),
        &|| dir.fail_reads(file, 0..usize::MAX),
        &|| dir.restore(&older, file),
    ];
    for fault in faults {
        dir.kill();
        fault();
        assert!(open(&dir).1.mirror_epochs().is_prepared_for(&writable(4)));
        assert_eq!(dir.backup().content(file), intact.content(file));
    }
}
