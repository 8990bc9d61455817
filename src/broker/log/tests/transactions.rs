//! `read_committed` against a reference, through every operation that changes a log.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::protocol::batch::Batch;
use proptest::prelude::*;

use super::*;

/// An offset, a key, and whether the record is a tombstone.
type Row = (i64, u8, bool);

fn config() -> Arc<LogConfig> {
    Arc::new(LogConfig {
        segment_bytes: 500,
        index_interval_bytes: 128,
        compact: true,
        delete: true,
        retention_ms: -1,
        retention_bytes: 2_500,
        delete_retention_ms: 0,
        ..LogConfig::default()
    })
}

/// Epochs are checked, but not sequences.
fn coordinator() -> Append {
    Append { origin: Origin::Coordinator, ..client() }
}

/// A batch of keys and tombstone flags, in a transaction if it has a producer.
fn data(producer: Option<i64>, records: &[(u8, bool)]) -> Bytes {
    let mut options = BatchOptions::default();
    if let Some(id) = producer {
        options.producer =
            Producer { id: ProducerId(id), epoch: ProducerEpoch(0), base_sequence: 0 };
        options.attributes = Attributes(0).with_transactional(true);
    }
    let mut builder = BatchBuilder::new(options);
    for (key, is_tombstone) in records {
        let (key, value) = (Some(&[*key][..]), (!is_tombstone).then_some(&b"value"[..]));
        builder.push(&NewRecord { timestamp_ms: NOW_MS, key, value, headers: &[] });
    }
    builder.build().unwrap().bytes().clone()
}

fn batches(slice: &FileSlice) -> Vec<Batch> {
    let mut bytes = vec![0; slice.len_bytes as usize];
    slice.read_at(0, &mut bytes).unwrap();
    Batches::parse_stored(bytes.into()).unwrap()
}

/// Reads as the Java consumer does, which keeps no state between fetches.
fn consume(log: &Log, mut position: Offset, stable: Offset, max_bytes: u32) -> Vec<Row> {
    let mut rows = Vec::new();
    while position < stable {
        let (slice, mut aborted) = log.read_committed(position, stable, max_bytes, true).unwrap();
        // Compaction may have removed all that is left below the stable offset.
        let Some(slice) = slice else { break };
        let mut skipped = BTreeSet::new();
        for batch in batches(&slice) {
            let started = aborted.extract_if(.., |txn| txn.first_offset <= batch.last_offset());
            skipped.extend(started.map(|txn| txn.producer_id));
            for record in batch.records(Default::default()).unwrap() {
                let (record, producer) = (record.unwrap(), batch.producer_id());
                let key = record.key.unwrap();
                if batch.is_control() {
                    skipped.retain(|id| *id != producer || key[3] == 1);
                } else if record.offset >= position && !skipped.contains(&producer) {
                    rows.push((record.offset.0, key[0], record.value.is_none()));
                }
            }
            position = batch.last_offset().plus(1);
        }
    }
    rows
}

fn stable_offset(log: &Log, high_watermark: Offset) -> Offset {
    log.producers()
        .first_unstable_offset(high_watermark)
        .unwrap_or(high_watermark)
        .min(high_watermark)
}

fn compact(log: &Arc<Log>, how: Compact, keeps_markers: bool) {
    let mut compaction = Compaction::begin(log, how).unwrap();
    if keeps_markers {
        compaction.limit_removal(Offset::ZERO);
    }
    while compaction.step().unwrap().done.is_none() {}
}

#[derive(Debug, Clone)]
enum Write {
    /// `commits` decides the outcome if this batch opens a transaction.
    Data {
        producer: Option<i64>,
        records: Vec<(u8, bool)>,
        commits: bool,
    },
    Marker {
        producer: i64,
    },
}

#[derive(Debug, Clone)]
enum Step {
    Append(Vec<Write>),
    /// Raises the high watermark to this many batches before the log's end.
    Commit(usize),
    /// Removes up to this many uncommitted batches.
    Truncate(usize),
    DeleteRecords(i64),
    Retention,
    Compact {
        max_map_bytes: usize,
    },
    ExpireProducers,
    Crash(u64),
    Restart {
        loses_index: Option<usize>,
    },
    Move,
    /// A new replica copies the log from its start, in appends of this size, and takes over.
    Replace(u32),
    ReplaceCopy,
    /// A segment's file is lost, and the live records of the bucket's copy replace it.
    RepairFromCopy {
        segment: usize,
        max_key_bytes: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let records = prop::collection::vec((0..8u8, prop::bool::weighted(0.15)), 1..4);
    let write = prop_oneof![
        2 => (prop::option::weighted(0.8, 0..4i64), records, any::<bool>())
            .prop_map(|(producer, records, commits)| Write::Data { producer, records, commits }),
        2 => (0..4i64).prop_map(|producer| Write::Marker { producer }),
    ];
    prop_oneof![
        20 => prop::collection::vec(write, 1..5).prop_map(Step::Append),
        8 => (0..3usize).prop_map(Step::Commit),
        3 => (1..8usize).prop_map(Step::Truncate),
        1 => (0..30i64).prop_map(Step::DeleteRecords),
        1 => Just(Step::Retention),
        4 => prop_oneof![Just(200usize), Just(1 << 20)]
            .prop_map(|max_map_bytes| Step::Compact { max_map_bytes }),
        1 => Just(Step::ExpireProducers),
        2 => any::<u64>().prop_map(Step::Crash),
        2 => prop::option::of(0..8usize).prop_map(|loses_index| Step::Restart { loses_index }),
        1 => Just(Step::Move),
        1 => (1..600u32).prop_map(Step::Replace),
        1 => Just(Step::ReplaceCopy),
        3 => (0..8usize, prop_oneof![Just(200usize), Just(1 << 20)])
            .prop_map(|(segment, max_key_bytes)| Step::RepairFromCopy { segment, max_key_bytes }),
    ]
}

/// A batch of the reference log. A marker has no rows.
#[derive(Debug)]
struct Written {
    base: i64,
    producer: Option<i64>,
    rows: Vec<Row>,
    /// The coordinator's decision, which does not change if the marker is truncated.
    commits: bool,
}

struct World {
    dir: SimDir,
    directory: Option<LogDirectory>,
    log: Arc<Log>,
    written: Vec<Written>,
    high_watermark: Offset,
    truncated_to: Offset,
    compacts: bool,
    /// Snapshots and new replicas lack some first offsets, which can only raise the stable offset.
    is_exact: bool,
    /// The bucket's copy, which grows before each compaction, and its end.
    copy: Vec<Batch>,
    copy_end: Offset,
}

impl World {
    fn new(compacts: bool) -> Self {
        let dir = SimDir::new();
        let directory = directory(&dir);
        let log = create(&directory, config());
        log.flush().unwrap();
        let (directory, written) = (Some(directory), Vec::new());
        Self {
            dir,
            directory,
            log,
            written,
            high_watermark: Offset::ZERO,
            truncated_to: Offset::ZERO,
            compacts,
            is_exact: true,
            copy: Vec::new(),
            copy_end: Offset::ZERO,
        }
    }

    /// The first batch of each transaction that has no marker before `end`.
    fn open_at(&self, end: i64) -> BTreeMap<i64, &Written> {
        let mut open = BTreeMap::new();
        for batch in self.written.iter().take_while(|batch| batch.base < end) {
            let Some(producer) = batch.producer else { continue };
            if batch.rows.is_empty() {
                open.remove(&producer);
            } else {
                open.entry(producer).or_insert(batch);
            }
        }
        open
    }

    /// The base offset of the batch `back` from the end, but at least the high watermark.
    fn boundary(&self, back: usize) -> Offset {
        let batch = self.written.get(self.written.len().saturating_sub(back));
        batch.map_or(self.log.log_end_offset(), |it| Offset(it.base)).max(self.high_watermark)
    }

    fn append(&mut self, writes: &[Write]) {
        let (mut base, mut batches) = (self.log.log_end_offset().0, Vec::new());
        for write in writes {
            let decided = |id| self.open_at(i64::MAX).get(&id).map(|first| first.commits);
            let batch = match *write {
                Write::Data { producer, ref records, commits } => {
                    batches.push(data(producer, records));
                    let commits = producer.is_none_or(|id| decided(id).unwrap_or(commits));
                    let rows = (base..).zip(records).map(|(at, it)| (at, it.0, it.1)).collect();
                    Written { base, producer, rows, commits }
                }
                Write::Marker { producer } => {
                    let commits = decided(producer).unwrap_or(false);
                    batches.push(marker(producer, commits));
                    Written { base, producer: Some(producer), rows: Vec::new(), commits }
                }
            };
            base += batch.rows.len().max(1) as i64;
            self.written.push(batch);
        }
        self.log.append(&batches, coordinator()).unwrap();
    }

    fn step(&mut self, step: &Step) {
        let (log, committed) = (Arc::clone(&self.log), self.high_watermark);
        match *step {
            Step::Append(ref writes) => self.append(writes),
            Step::Commit(back) => {
                log.flush().unwrap();
                self.high_watermark = self.boundary(back);
            }
            Step::Truncate(back) => {
                let to = self.boundary(back);
                // The undo log starts at the last truncation; before that, a snapshot is used.
                self.is_exact &= to > log.log_start_offset() && to >= self.truncated_to;
                log.truncate_to(to).unwrap();
                self.truncated_to = to;
            }
            Step::DeleteRecords(back) => {
                log.delete_records(committed.plus(-back), committed).unwrap();
                self.directory.as_ref().unwrap().checkpoint().unwrap();
            }
            Step::Retention => {
                log.apply_retention(NOW_MS, committed).unwrap();
                self.directory.as_ref().unwrap().checkpoint().unwrap();
            }
            Step::Compact { max_map_bytes } if self.compacts => {
                self.upload();
                let stable_offset = stable_offset(&log, committed);
                compact(&log, Compact { now_ms: NOW_MS, stable_offset, max_map_bytes }, false);
            }
            Step::RepairFromCopy { segment, max_key_bytes } if self.compacts => {
                self.repair_from_copy(segment, max_key_bytes);
            }
            Step::Compact { .. } | Step::RepairFromCopy { .. } => {}
            Step::ReplaceCopy => {
                (self.copy, self.copy_end) = (Vec::new(), Offset::ZERO);
                self.upload();
            }
            Step::ExpireProducers => log.producers().expire(2 * NOW_MS),
            Step::Crash(seed) => {
                self.directory = None;
                self.dir.crash(seed);
                self.reopen();
            }
            Step::Restart { loses_index } => self.restart(loses_index),
            Step::Move => {
                let dir = SimDir::new();
                let to = directory(&dir);
                let future = to.begin_future(&log, config(), NOW_MS).unwrap();
                let from = self.directory.as_ref().unwrap();
                self.log = swap((&log, from), (&future, &to), NOW_MS, |_| {}).unwrap();
                (self.dir, self.directory, self.is_exact) = (dir, Some(to), false);
            }
            Step::Replace(max_bytes) => self.replace(max_bytes),
        }
        let end = self.log.log_end_offset();
        assert!(end >= self.high_watermark, "committed records are lost");
        self.written.retain(|batch| batch.base < end.0);
        self.log.producers().high_watermark_moved(self.high_watermark);
        self.is_exact |= self.high_watermark == end && self.open_at(end.0).is_empty();
    }

    fn read(&self, offsets: std::ops::Range<Offset>) -> Vec<Batch> {
        let (mut from, mut read) = (offsets.start.max(self.log.log_start_offset()), Vec::new());
        while from < offsets.end
            && let Some(slice) = self.log.read(from, offsets.end, 1 << 20, true).unwrap()
        {
            read.extend(batches(&slice));
            from = read.last().unwrap().last_offset().plus(1);
        }
        read
    }

    fn upload(&mut self) {
        self.copy.extend(self.read(self.copy_end..self.high_watermark));
        self.copy_end = self.high_watermark;
    }

    fn repair_from_copy(&mut self, segment: usize, max_key_bytes: usize) {
        let spans: Vec<_> = self.log.state.read().spans().map(|(it, end)| it.base..end).collect();
        let closed = &spans[..spans.len() - 1];
        let start = self.log.log_start_offset();
        let copied: Vec<_> =
            closed.iter().filter(|it| start < it.end && it.end <= self.copy_end).collect();
        let Some(lost) = copied.get(segment % copied.len().max(1)) else { return };
        let tail = self.read(self.copy_end..self.log.log_end_offset());
        self.directory.take().unwrap().close().unwrap();
        self.dir.remove(&format!("t-0/{:020}.log", lost.start.0));
        self.reopen();
        let mut patch = Patch::begin(&self.log, (*lost).clone(), NOW_MS).unwrap();
        let mut left = patch.missing();
        while !left.is_empty() {
            let mut scan =
                LiveScan::new(left.clone(), max_key_bytes, &self.log.producers().active());
            let later = self.copy.iter().filter(|batch| batch.last_offset() >= left.start);
            later.clone().chain(&tail).for_each(|batch| scan.push(batch).unwrap());
            let live = scan.finish(self.high_watermark);
            let kept = live.filter_all(later.map(|batch| batch.bytes().clone()).collect());
            patch.append(&kept.unwrap()).unwrap();
            left.start = live.end;
        }
        patch.commit().unwrap();
    }

    fn restart(&mut self, loses_index: Option<usize>) {
        self.directory.take().unwrap().close().unwrap();
        let files = self.dir.list("t-0").unwrap();
        let mut indexes = files.iter().filter(|file| file.name.ends_with(".timeindex"));
        if let Some(lost) = loses_index.and_then(|at| indexes.nth(at)) {
            self.dir.remove_file(&format!("t-0/{}", lost.name)).unwrap();
        }
        self.reopen();
    }

    fn reopen(&mut self) {
        let directory = directory(&self.dir);
        self.log = directory.load("t-0", config(), NOW_MS).unwrap().0;
        (self.directory, self.is_exact) = (Some(directory), false);
    }

    fn replace(&mut self, max_bytes: u32) {
        let dir = SimDir::new();
        let directory = directory(&dir);
        let follower = create(&directory, config());
        let (start, end) = (self.log.log_start_offset(), self.log.log_end_offset());
        follower.truncate_fully_and_start_at(start).unwrap();
        let how = Append { origin: Origin::Replication, ..client() };
        while let Some(slice) =
            self.log.read(follower.log_end_offset(), end, max_bytes, true).unwrap()
        {
            let batches = batches(&slice);
            if batches[0].base_offset() < follower.log_end_offset() {
                follower.truncate_fully_and_start_at(batches[0].base_offset()).unwrap();
            }
            let batches: Vec<_> = batches.iter().map(|batch| batch.bytes().clone()).collect();
            follower.append(&batches, how).unwrap();
        }
        follower.raise_start(start);
        follower.flush().unwrap();
        directory.checkpoint().unwrap();
        (self.dir, self.directory) = (dir, Some(directory));
        (self.log, self.is_exact) = (follower, false);
    }

    fn check(&self, max_bytes: u32) {
        let (start, committed) = (self.log.log_start_offset(), self.high_watermark);
        let stable = stable_offset(&self.log, committed);
        let first_open = self.open_at(committed.0).values().map(|first| first.base).min();
        let exact = first_open.map_or(committed, Offset).max(start);
        assert!(stable >= exact, "the stable offset is stuck at {stable}, below {exact}");
        assert!(stable == exact || !self.is_exact, "the stable offset {stable} exceeds {exact}");

        let open = self.open_at(i64::MAX);
        let is_decided = |batch: &Written| {
            batch.producer.and_then(|id| open.get(&id)).is_none_or(|first| batch.base < first.base)
        };
        let rows = |batch: &Written| batch.rows.clone();
        let committing = || self.written.iter().filter(|batch| batch.commits);
        let newest: BTreeMap<u8, i64> =
            committing().flat_map(rows).map(|(at, key, _)| (key, at)).collect();
        let visible: Vec<Row> = committing().filter(|it| is_decided(it)).flat_map(rows).collect();
        for from in [start, Offset(start.0.midpoint(stable.0))] {
            let found = consume(&self.log, from, stable, max_bytes);
            let mut expected = visible.clone();
            expected.retain(|row| (from.0..stable.0).contains(&row.0));
            if self.compacts {
                let deleted = expected.iter().filter(|row| row.2 && !found.contains(row));
                for (at, key, _) in deleted {
                    let is_older = |row: &Row| row.1 == *key && row.0 < *at && !row.2;
                    assert!(!found.iter().any(is_older), "key {key} outlives its tombstone");
                }
                expected.retain(|row| found.contains(row) || !row.2 && newest[&row.1] == row.0);
            }
            assert_eq!(found, expected, "from offset {from}");
        }
    }
}

fn run(steps: &[Step], compacts: bool, max_bytes: u32) {
    let mut world = World::new(compacts);
    for step in steps {
        world.step(step);
        if !matches!(step, Step::Append(_)) {
            world.check(max_bytes);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, max_shrink_time: 20_000, ..ProptestConfig::default() })]

    #[test]
    fn read_committed_returns_exactly_the_committed_records(
        steps in prop::collection::vec(step(), 1..120),
        compacts in any::<bool>(),
        max_bytes in 1..600u32,
    ) {
        run(&steps, compacts, max_bytes);
    }
}

mod long {
    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1_500, max_shrink_time: 20_000, ..ProptestConfig::default() })]

        #[test]
        #[ignore = "slow"]
        fn read_committed_returns_exactly_the_committed_records(
            steps in prop::collection::vec(step(), 1..200),
            compacts in any::<bool>(),
            max_bytes in 1..600u32,
        ) {
            run(&steps, compacts, max_bytes);
        }
    }
}

#[test]
fn markers_in_one_append_do_not_hide_an_older_aborted_transaction() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, small());
    for producer in [1, 2] {
        log.append(&[data(Some(producer), &[(0, false)])], coordinator()).unwrap();
    }
    log.append(&[marker(2, false), marker(1, false)], coordinator()).unwrap();
    let aborted = log.aborted_transactions(Offset(0), Offset(1)).unwrap();
    assert_eq!(aborted.iter().map(|txn| txn.producer_id.0).collect::<Vec<_>>(), [1]);
}

#[test]
fn a_read_lists_only_the_aborted_transactions_of_its_batches() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, Arc::new(LogConfig::default()));
    for _ in 0..700 {
        log.append(&[data(Some(1), &[(0, false)]), marker(1, false)], coordinator()).unwrap();
    }
    for from in (0..1_400).step_by(2).map(Offset) {
        let (_, aborted) = log.read_committed(from, log.log_end_offset(), 1, true).unwrap();
        assert_eq!(aborted.iter().map(|txn| txn.first_offset).collect::<Vec<_>>(), [from]);
    }
}

/// A log whose first transaction spans two segments, after three compactions.
fn compacted(keeps_markers: bool) -> World {
    let mut world = World::new(true);
    let write = |producer| Write::Data { producer, records: vec![(0, false)], commits: false };
    (0..8).for_each(|_| world.append(&[write(Some(1))]));
    world.append(&[Write::Marker { producer: 1 }]);
    world.step(&Step::ExpireProducers);
    for _ in 0..3 {
        (0..8).for_each(|_| world.append(&[write(None)]));
        world.step(&Step::Commit(0));
        let stable_offset = world.high_watermark;
        let how = Compact { now_ms: NOW_MS, stable_offset, max_map_bytes: 1 << 20 };
        compact(&world.log, how, keeps_markers);
    }
    world
}

#[test]
fn a_marker_stays_while_a_replica_may_need_it() {
    for keeps_markers in [true, false] {
        let log = compacted(keeps_markers).log;
        let slice = log.read(Offset(8), log.log_end_offset(), 1, true).unwrap().unwrap();
        assert_eq!(batches(&slice)[0].is_control(), keeps_markers);
    }
}

#[test]
fn a_transaction_stays_ended_after_compaction_removed_its_marker() {
    for loses_index in 0..3 {
        let mut world = compacted(false);
        world.restart(Some(loses_index));
        assert_eq!(world.log.producers().first_unstable_offset(world.high_watermark), None);
    }
}
