//! Compaction: what is newest stays where it is, through crashes; what is deleted goes in the end.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

const TRANSACTIONAL: i64 = 9;

fn config() -> Arc<LogConfig> {
    Arc::new(LogConfig {
        segment_bytes: 1500,
        index_interval_bytes: 256,
        compact: true,
        delete: false,
        delete_retention_ms: 100,
        ..LogConfig::default()
    })
}

type Row = (u8, Option<Vec<u8>>);

fn keyed(rows: &[Row], producer: Option<(i64, i32)>, codec: u8) -> Bytes {
    let mut options = BatchOptions {
        codec: ottla_core::protocol::compression::Compression::ALL[codec as usize].into(),
        ..BatchOptions::default()
    };
    if let Some((id, base_sequence)) = producer {
        options.producer = Producer { id: ProducerId(id), epoch: ProducerEpoch(0), base_sequence };
        options.attributes = Attributes(0).with_transactional(id == TRANSACTIONAL);
    }
    let mut builder = BatchBuilder::new(options);
    for (key, value) in rows {
        builder.push(&NewRecord {
            timestamp_ms: NOW_MS,
            key: Some(&[*key]),
            value: value.as_deref(),
            headers: &[(b"h", Some(b"v"))],
        });
    }
    builder.build().unwrap().bytes().clone()
}

/// Offsets, keys and values of all data records in the log.
fn rows(log: &Log) -> Vec<(i64, Row)> {
    let (mut next, end) = (log.log_start_offset(), log.log_end_offset());
    let mut found = Vec::new();
    while next < end {
        let slice = log.read(next, end, 700, true).unwrap().expect("a log can be read to its end");
        for batch in batches(&slice) {
            assert!(batch.last_offset() >= next, "a batch came twice");
            next = batch.last_offset().plus(1);
            if !batch.is_control() {
                found.extend(batch.records(Default::default()).unwrap().map(|record| {
                    let record = record.unwrap();
                    assert_eq!((record.timestamp_ms, record.headers.len()), (NOW_MS, 1));
                    let value = record.value.map(|value| value.to_vec());
                    (record.offset.0, (record.key.unwrap()[0], value))
                }));
            }
        }
    }
    found
}

fn batches(slice: &FileSlice) -> Vec<ottla_core::protocol::batch::Batch> {
    let mut bytes = vec![0; slice.len_bytes as usize];
    assert_eq!(slice.file.read_at(slice.position, &mut bytes).unwrap(), bytes.len());
    Batches::parse_stored(bytes.into()).unwrap()
}

fn begin(log: &Arc<Log>, now_ms: i64, max_map_bytes: usize) -> Compaction {
    let end = log.log_end_offset();
    let stable_offset = log.producers().first_unstable_offset(end).unwrap_or(end);
    Compaction::begin(log, Compact { now_ms, stable_offset, max_map_bytes }).unwrap()
}

fn finish(mut compaction: Compaction) -> Result<Compacted, CompactError> {
    loop {
        if let Some(done) = compaction.step()?.done {
            return Ok(done);
        }
    }
}

fn compact(log: &Arc<Log>, now_ms: i64, max_map_bytes: usize) -> Compacted {
    finish(begin(log, now_ms, max_map_bytes)).unwrap()
}

#[derive(Debug, Clone)]
enum Step {
    Append { rows: Vec<(u8, Option<u8>)>, producer: Option<i64>, codec: u8 },
    End { commit: bool },
    Flush,
    Commit,
    Checkpoint,
    Compact { max_map_bytes: usize, later_ms: i64 },
    CompactWithoutSpaceFor { segment: usize },
    CrashWhileCompacting { after: u32, sync: bool, seed: u64 },
    Crash { seed: u64 },
    Kill,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let row = (0..6u8, prop::option::weighted(0.8, any::<u8>()));
    let producer = prop::option::of(prop::sample::select(vec![1, 2, TRANSACTIONAL]));
    prop_oneof![
        12 => (prop::collection::vec(row, 1..6), producer, 0..5u8)
            .prop_map(|(rows, producer, codec)| Step::Append { rows, producer, codec }),
        3 => any::<bool>().prop_map(|commit| Step::End { commit }),
        1 => Just(Step::Flush),
        5 => Just(Step::Commit),
        1 => Just(Step::Checkpoint),
        4 => (prop_oneof![Just(1usize), Just(300), Just(1 << 20)], 0..200i64)
            .prop_map(|(max_map_bytes, later_ms)| Step::Compact { max_map_bytes, later_ms }),
        2 => (0..4usize).prop_map(|segment| Step::CompactWithoutSpaceFor { segment }),
        2 => (0..20u32, prop::bool::weighted(0.8), any::<u64>()).prop_map(|(after, sync, seed)| {
            Step::CrashWhileCompacting { after, sync, seed }
        }),
        1 => any::<u64>().prop_map(|seed| Step::Crash { seed }),
        1 => Just(Step::Kill),
        1 => Just(Step::Restart),
    ]
}

/// What was appended, by offset; `None` for a marker's row.
#[derive(Default)]
struct Model {
    rows: Vec<(Option<Row>, Option<i64>, bool)>,
    flushed: usize,
}

impl Model {
    /// Rows by offset with whether their transaction was aborted.
    fn data(&self) -> BTreeMap<i64, (Row, bool)> {
        let mut data = BTreeMap::new();
        let mut open = Vec::new();
        for (at, (row, producer, commit)) in self.rows.iter().enumerate() {
            let at = at as i64;
            match row {
                Some(row) => {
                    data.insert(at, (row.clone(), false));
                    if *producer == Some(TRANSACTIONAL) {
                        open.push(at);
                    }
                }
                None => {
                    for at in open.drain(..) {
                        data.get_mut(&at).unwrap().1 = !commit;
                    }
                }
            }
        }
        data
    }
}

struct World {
    dir: SimDir,
    directory: Option<LogDirectory>,
    log: Arc<Log>,
    model: Model,
    now_ms: i64,
}

impl World {
    fn new() -> Self {
        let dir = SimDir::new();
        let directory = directory(&dir);
        let log = create(&directory, config());
        let (model, now_ms) = (Model::default(), NOW_MS);
        Self { dir, directory: Some(directory), log, model, now_ms }
    }

    fn sequence(&self, id: i64) -> i32 {
        let active = self.log.producers().active();
        let held = active.iter().find(|producer| producer.producer_id.0 == id);
        held.map_or(0, |producer| producer.last_sequence + 1)
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Append { rows, producer, codec } => {
                let rows: Vec<Row> = rows
                    .iter()
                    .map(|(key, value)| (*key, value.map(|value| vec![value; value as usize])))
                    .collect();
                let id = producer.map(|id| (id, self.sequence(id)));
                self.log.append(&[keyed(&rows, id, *codec)], client()).unwrap();
                self.model.rows.extend(rows.into_iter().map(|row| (Some(row), *producer, false)));
            }
            Step::End { commit } => {
                let how = Append { origin: Origin::Coordinator, ..client() };
                self.log.append(&[marker(TRANSACTIONAL, *commit)], how).unwrap();
                self.model.rows.push((None, Some(TRANSACTIONAL), *commit));
            }
            Step::Flush => {
                self.log.flush().unwrap();
                self.model.flushed = self.model.rows.len();
            }
            Step::Commit => {
                commit_and_buffer(self.directory.as_ref().unwrap(), &self.log).unwrap();
                self.model.flushed = self.model.rows.len();
            }
            Step::Checkpoint => self.directory.as_ref().unwrap().checkpoint().unwrap(),
            Step::Compact { max_map_bytes, later_ms } => {
                self.now_ms += later_ms;
                compact(&self.log, self.now_ms, *max_map_bytes);
            }
            Step::CompactWithoutSpaceFor { segment } => {
                let index = segment % self.log.segments().count();
                let base = self.log.state.read().segments[index].base;
                let path_contains = format!("{:020}.log.cleaned", base.0);
                let (operation, errno) = (SimOperation::Write, full::ENOSPC);
                self.dir.inject(SimFault { operation, path_contains, after: 0, errno });
                // The second compaction comes after any delete horizon that the first has set.
                for _ in 0..2 {
                    self.now_ms += 200;
                    match finish(begin(&self.log, self.now_ms, 1 << 20)) {
                        Ok(_) => {}
                        Err(CompactError::Log(error)) if error.is_no_space() => {}
                        Err(error) => panic!("{error}"),
                    }
                }
                self.dir.clear_faults();
                self.directory.as_ref().unwrap().poll_space(None);
            }
            Step::CrashWhileCompacting { after, sync, seed } => {
                use SimOperation::{Sync, Write};
                let operation = if *sync { Sync } else { Write };
                let path_contains = String::new();
                let fault = SimFault { operation, path_contains, after: *after, errno: 5 };
                self.dir.inject(fault);
                drop(finish(begin(&self.log, self.now_ms, 1 << 20)));
                self.crash(*seed);
            }
            Step::Crash { seed } => self.crash(*seed),
            Step::Kill => {
                self.directory = None;
                self.dir.kill();
                self.reopen();
            }
            Step::Restart => {
                self.directory.as_ref().unwrap().close().unwrap();
                self.model.flushed = self.model.rows.len();
                self.directory = None;
                self.reopen();
            }
        }
    }

    fn crash(&mut self, seed: u64) {
        self.directory = None;
        self.dir.crash(seed);
        self.reopen();
    }

    fn reopen(&mut self) {
        let directory = directory(&self.dir);
        self.log = match directory.found().first().cloned() {
            Some(name) => directory.load(&name, config(), NOW_MS).unwrap().0,
            None => create(&directory, config()),
        };
        create(&directory, config());
        assert_undamaged(&directory);
        self.directory = Some(directory);
        let end = self.log.log_end_offset().0 as usize;
        assert!(end >= self.model.flushed, "flushed records are lost");
        self.model.rows.truncate(end);
    }

    fn check(&self) {
        let data = self.model.data();
        let found: BTreeMap<i64, Row> = rows(&self.log).into_iter().collect();
        for (offset, row) in &found {
            assert_eq!(data.get(offset).map(|(row, _)| row), Some(row), "a record changed");
        }
        let mut newest = BTreeMap::new();
        for (offset, ((key, value), aborted)) in &data {
            if !aborted {
                newest.insert(*key, (*offset, value));
            }
        }
        for (offset, value) in newest.values() {
            assert!(value.is_none() || found.contains_key(offset), "a newest value is gone");
        }
        let aborted = self.log.aborted_transactions(Offset::ZERO, self.log.log_end_offset());
        let aborted = aborted.unwrap();
        for (offset, (key, _)) in &found {
            if data[offset].1 {
                let hides =
                    |txn: &AbortedTxn| (txn.first_offset.0..txn.last_offset.0).contains(offset);
                assert!(aborted.iter().any(hides), "an aborted record has outlived its marker");
            } else {
                assert!(found.contains_key(&newest[key].0), "a record has outlived its tombstone");
            }
        }
        let clean_to = self.directory.as_ref().unwrap().cleaner_point("t-0").unwrap_or_default();
        let mut keys = BTreeSet::new();
        for (offset, (key, _)) in found.range(..clean_to.0) {
            assert!(keys.insert(*key), "a key is twice in what is clean");
            assert!(!data[offset].1, "data of an aborted transaction is left in what is clean");
        }
        let before = self.log.producers().active();
        assert_eq!(replayed(&self.log).active(), before, "the producers are not a replay");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn the_newest_of_each_key_stays_through_crashes(
        steps in prop::collection::vec(step(), 1..80),
    ) {
        let mut world = World::new();
        for step in &steps {
            world.step(step);
            if !matches!(step, Step::Append { .. } | Step::End { .. }) {
                world.check();
            }
        }
        world.check();
    }
}

/// Appends enough under other keys that everything before lies in closed segments.
fn push_out(log: &Arc<Log>) {
    for key in 100..104 {
        log.append(&[keyed(&[(key, Some(vec![0; 700]))], None, 0)], client()).unwrap();
    }
    log.flush().unwrap();
}

#[test]
fn a_tombstone_goes_after_the_horizon_and_not_before() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, config());
    log.append(&[keyed(&[(1, Some(vec![1])), (2, Some(vec![2]))], None, 4)], client()).unwrap();
    log.append(&[keyed(&[(1, None)], None, 0)], client()).unwrap();
    let of_key = |key: u8| -> Vec<(i64, Option<Vec<u8>>)> {
        let all = rows(&log).into_iter();
        all.filter(|(_, row)| row.0 == key).map(|(at, row)| (at, row.1)).collect()
    };
    let mut now_ms = NOW_MS;
    for _ in 0..2 {
        push_out(&log);
        compact(&log, now_ms, 1 << 20);
        assert_eq!(of_key(1), [(2, None)]);
        now_ms += 99;
    }
    push_out(&log);
    compact(&log, now_ms, 1 << 20);
    assert_eq!(of_key(1), []);
    assert_eq!(of_key(2), [(1, Some(vec![2]))]);
}

#[test]
fn a_distrusted_clock_neither_sets_nor_passes_the_horizon_of_a_marker() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, config());
    log.append(&[keyed(&[(1, Some(vec![1]))], Some((TRANSACTIONAL, 0)), 0)], client()).unwrap();
    let how = Append { origin: Origin::Coordinator, ..client() };
    log.append(&[marker(TRANSACTIONAL, false)], how).unwrap();
    log.producers().expire(i64::MAX);
    let has_marker_after = |now_ms, is_trusted| {
        push_out(&log);
        let mut compaction = begin(&log, now_ms, 1 << 20);
        compaction.set_clock_trusted(is_trusted);
        finish(compaction).unwrap();
        let slice = log.read(Offset::ZERO, log.log_end_offset(), 1 << 20, true).unwrap().unwrap();
        batches(&slice).iter().any(|batch| batch.is_control() && batch.count() > 0)
    };
    assert!(has_marker_after(0, false));
    assert!(has_marker_after(NOW_MS, true));
    assert!(has_marker_after(2 * NOW_MS, false));
    assert!(!has_marker_after(2 * NOW_MS, true));
}

#[test]
fn a_reader_goes_on_with_the_old_file() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, config());
    for value in 0..3 {
        log.append(&[keyed(&[(1, Some(vec![value]))], None, 0)], client()).unwrap();
    }
    push_out(&log);
    let held = log.read(Offset(0), log.log_end_offset(), 300, true).unwrap().unwrap();
    let before = batches(&held);
    let done = compact(&log, NOW_MS, 1 << 20);
    assert!(done.written_bytes < done.read_bytes);
    assert_eq!(batches(&held), before);
    assert_eq!(rows(&log)[0], (2, (1, Some(vec![2]))));
}

#[test]
fn a_log_is_due_until_it_is_clean() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, config());
    let is_due = |now_ms| {
        let dirtiness = log.dirtiness(now_ms, log.log_end_offset());
        dirtiness.is_some_and(|dirtiness| dirtiness.is_due(&log.config()))
    };
    assert!(!is_due(NOW_MS));
    push_out(&log);
    assert!(is_due(NOW_MS));
    assert_eq!(log.dirtiness(NOW_MS, Offset::ZERO), None);
    compact(&log, NOW_MS, 1 << 20);
    assert!(!is_due(NOW_MS));
    let lag = LogConfig {
        max_compaction_lag_ms: 10,
        min_cleanable_dirty_ratio: 1.0,
        ..(*config()).clone()
    };
    log.set_config(Arc::new(lag));
    push_out(&log);
    assert!(!is_due(NOW_MS + 10));
    assert!(is_due(NOW_MS + 11));
}

#[test]
fn what_took_the_place_of_a_cut_record_is_kept() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, config());
    let fill = |keys: &mut dyn Iterator<Item = u8>, value| {
        while log.segments().count() == 1 {
            let row = (keys.next().unwrap(), Some(vec![value; 100]));
            log.append(&[keyed(&[row], None, 0)], client()).unwrap();
        }
        log.log_end_offset()
    };
    let end = fill(&mut (0..), 1);
    let mut compaction = begin(&log, NOW_MS, 1 << 20);
    // It knows of the key 5 at offset 5.
    for _ in 0..2 {
        assert_eq!(compaction.step().unwrap().done, None);
    }
    log.truncate_to(Offset(3)).unwrap();
    assert_eq!(fill(&mut [5].into_iter().chain(100..), 2), end);
    finish(compaction).unwrap();
    assert_eq!(rows(&log)[3], (3, (5, Some(vec![2; 100]))));
    assert_eq!(directory.cleaner_point("t-0"), None);
}

fn files(dir: &SimDir, suffix: &str) -> Vec<String> {
    let entries = dir.list("t-0").unwrap().into_iter().map(|entry| entry.name);
    entries.filter(|name| name.ends_with(suffix)).collect()
}

#[test]
fn a_log_is_compacted_once_at_a_time_and_a_compaction_may_be_given_up() {
    let dir = SimDir::new();
    let directory = directory(&dir);
    let log = create(&directory, config());
    for value in 0..3 {
        log.append(&[keyed(&[(1, Some(vec![value]))], None, 0)], client()).unwrap();
    }
    push_out(&log);
    let before = rows(&log);
    let mut compaction = begin(&log, NOW_MS, 1 << 20);
    let how = Compact { now_ms: NOW_MS, stable_offset: Offset(9), max_map_bytes: 1 };
    assert!(Compaction::begin(&log, how).is_none());
    while files(&dir, ".cleaned").is_empty() {
        assert_eq!(compaction.step().unwrap().done, None);
    }
    compaction.abandon();
    assert_eq!(files(&dir, ".cleaned"), Vec::<String>::new());
    assert_eq!(rows(&log), before);
    compact(&log, NOW_MS, 1 << 20);
    assert_ne!(rows(&log), before);
}

#[test]
fn a_compaction_does_not_fill_the_disk() {
    let dir = SimDir::new();
    let directory = directory(&dir);
    let log = create(&directory, config());
    push_out(&log);
    dir.set_capacity(Some(0));
    let refused = finish(begin(&log, NOW_MS, 1 << 20)).unwrap_err();
    assert!(matches!(refused, CompactError::NoRoom { usable_bytes: 0, .. }), "{refused}");
    assert!(directory.failure().is_none());
    dir.set_capacity(None);
    assert!(compact(&log, NOW_MS, 1 << 20).clean_to > Offset::ZERO);
}

#[test]
fn a_volume_that_reports_no_size_is_compacted() {
    let dir = SimDir::new();
    dir.hide_size();
    let directory = directory(&dir);
    let log = create(&directory, config());
    for value in 0..3 {
        log.append(&[keyed(&[(1, Some(vec![value]))], None, 0)], client()).unwrap();
    }
    log.appender().roll(log.log_end_offset(), NOW_MS).unwrap();
    compact(&log, NOW_MS, 1 << 20);
    assert_eq!(rows(&log), [(2, (1, Some(vec![2])))]);
}

#[test]
fn a_full_disk_compacts_the_segments_after_one_that_does_not_fit() {
    let dir = SimDir::new();
    let directory = directory(&dir);
    let log =
        create(&directory, Arc::new(LogConfig { segment_bytes: 3 << 20, ..(*config()).clone() }));
    let append = |key, value| log.append(&[keyed(&[(key, value)], None, 0)], client()).unwrap();
    // The first segment keeps nearly all of its records, and each later one a tenth.
    for at in 0..140 {
        let key = if at < 30 || at % 10 == 0 { at } else { u8::MAX };
        append(key, Some(vec![at; 100_000]));
        if at == 50 {
            append(1, None);
        }
    }
    log.flush().unwrap();
    let of_deleted_key = || rows(&log).iter().filter(|(_, (key, _))| *key == 1).count();
    dir.set_capacity(Some(full::used_bytes(&dir) + 1_300_000));
    directory.poll_space(Some(12 << 20));
    let done = compact(&log, NOW_MS, 1 << 20);
    assert!(log.segments().size_bytes() < 6 << 20, "{done:?}");
    assert_eq!((done.clean_to, of_deleted_key()), (Offset::ZERO, 2));

    // The tombstone's retention starts only when the older record is gone.
    for (later_ms, expected) in [(1_000, 1), (1_099, 1), (1_100, 0)] {
        let mut compaction = begin(&log, NOW_MS + later_ms, 1 << 20);
        compaction.force(Offset::ZERO, true);
        assert!(finish(compaction).unwrap().clean_to > Offset(120));
        assert_eq!(of_deleted_key(), expected, "{later_ms}");
    }
}

#[test]
fn damage_stops_a_compaction_and_nothing_else() {
    let dir = SimDir::new();
    let directory = directory(&dir);
    let log = create(&directory, config());
    push_out(&log);
    dir.corrupt("t-0/00000000000000000000.log", 200, 1);
    let refused = finish(begin(&log, NOW_MS, 1 << 20)).unwrap_err();
    let text = refused.to_string();
    assert!(text.contains("/t-0/00000000000000000000.log is corrupt at byte 0"), "{text}");
    assert!(directory.failure().is_none());
    push_out(&log);
}

#[test]
fn consumers_are_not_given_batches_without_records_alone() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, config());
    (0..4).for_each(|_| push_out(&log));
    compact(&log, NOW_MS, 1 << 20);
    let first = |slice: Option<FileSlice>| batches(&slice.unwrap())[0].clone();
    let end = log.log_end_offset();
    let empty = first(log.read(Offset(0), end, 1, true).unwrap());
    assert_eq!(empty.count(), 0, "followers need it");
    let found = first(log.read_records(Offset(0), end, 1, true).unwrap());
    assert!(found.count() > 0 && found.base_offset() > empty.last_offset());
    // They are all that is committed: who reads to the end gets there.
    let next = empty.last_offset().plus(1);
    assert_eq!(first(log.read_records(Offset(0), next, 1, true).unwrap()).count(), 0);
}

#[test]
fn records_that_a_client_numbered_wrongly_are_not_compacted() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, config());
    let mut bytes = keyed(&[(1, None), (2, None), (3, None)], None, 0).to_vec();
    // The second record says that it is the first, too.
    let second = 61 + 1 + usize::from(bytes[61] / 2);
    assert_eq!(std::mem::replace(&mut bytes[second + 3], 0), 2);
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    log.append(&[bytes.into()], client()).unwrap();
    log.append(&[keyed(&[(3, None)], None, 0)], client()).unwrap();
    push_out(&log);
    finish(begin(&log, NOW_MS, 1 << 20)).unwrap_err();
    assert!(directory.failure().is_none());
}

/// Appends more than a segment of updates of one key.
fn overwrite(log: &Log, key: u8) {
    for _ in 0..12 {
        log.append(&[keyed(&[(key, Some(vec![0; 100]))], None, 0)], client()).unwrap();
    }
}

#[test]
fn an_expired_tombstone_is_removed_only_below_the_floor() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, config());
    log.append(&[keyed(&[(1, None), (2, None)], None, 0)], client()).unwrap();
    overwrite(&log, 3);
    compact(&log, NOW_MS, 1 << 20);
    for floor in 0..=2 {
        let mut compaction = begin(&log, NOW_MS + 1_000, 1 << 20);
        compaction.limit_removal(Offset(floor));
        compaction.force(Offset::ZERO, true);
        while compaction.step().unwrap().done.is_none() {}
        let tombstones = rows(&log).into_iter().filter(|(_, (_, value))| value.is_none());
        assert!(tombstones.map(|(offset, _)| offset).eq(floor..2));
        assert_eq!(compaction.is_held(), floor < 2);
    }
}

#[test]
fn compaction_reports_damage_and_rewrites_nothing() {
    // The base offset, the leader epoch and a record.
    for (position, max_map_bytes) in [(7, 1), (15, 1), (15, 1 << 20), (100, 1 << 20)] {
        let dir = SimDir::new();
        let directory = directory(&dir);
        let log = create(&directory, config());
        (0..3).for_each(|key| overwrite(&log, key));
        log.flush().unwrap();
        let base = log.state.read().segments[1].base;
        let size = log.segments().size_bytes();
        dir.corrupt(&format!("t-0/{:020}.log", base.0), position, 2);
        finish(begin(&log, NOW_MS, max_map_bytes)).unwrap_err();
        assert_eq!(log.segments().damaged_ranges()[0].offsets.start, base);
        assert_eq!(log.dirtiness(NOW_MS, log.log_end_offset()), None);
        assert_eq!((log.segments().size_bytes(), log.is_offline()), (size, false));
    }
}

#[test]
fn a_patch_may_come_from_a_replica_that_has_compacted_more_or_less() {
    let latest =
        |log: &Log| -> BTreeMap<_, _> { rows(log).into_iter().map(|(_, row)| row).collect() };
    for compacted in 0..2 {
        let dirs = [SimDir::new(), SimDir::new()];
        let logs = dirs.each_ref().map(|dir| create(&directory(dir), config()));
        for (log, at) in logs.iter().flat_map(|log| (0..40).map(move |at| (log, at))) {
            let key = if at % 9 == 0 { 100 + at } else { at % 3 };
            log.append(&[keyed(&[(key, Some(vec![at; 150]))], None, 0)], client()).unwrap();
        }
        logs[0].flush().unwrap();
        compact(&logs[compacted], NOW_MS, 1 << 20);
        let reopen = || {
            dirs[0].kill();
            directory(&dirs[0]).load("t-0", config(), NOW_MS).unwrap().0
        };
        dirs[0].remove("t-0/00000000000000000000.log");
        let log = reopen();
        let range = log.segments().damaged_ranges().remove(0).offsets;
        let mut patch = Patch::begin(&log, range, NOW_MS).unwrap();
        // The source has nothing for the end of the range if it has merged its segments.
        let slice = logs[1].read(Offset(0), patch.missing().end.plus(-1), 1 << 20, true).unwrap();
        let copied: Vec<_> = batches(&slice.unwrap()).iter().map(|it| it.bytes().clone()).collect();
        patch.append(&copied).unwrap();
        patch.commit().unwrap();
        let log = reopen();
        assert_eq!((log.segments().is_damaged(), log.clean_to()), (false, Offset(0)));
        assert_eq!(latest(&log), latest(&logs[1]));
    }
}
