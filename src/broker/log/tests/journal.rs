//! The journal: committed records of many logs survive crashes at any point, and nothing returns that
//! was truncated or deleted.

use std::io::IoSlice;

use proptest::prelude::*;

use super::*;

const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(7));
const LOGS: usize = 3;
const JOURNAL: &str = "ottla-journal.0";
const SEGMENT: &str = "t-0/00000000000000000000.log";

fn config() -> Arc<LogConfig> {
    Arc::new(LogConfig { segment_bytes: 8 << 10, ..LogConfig::default() })
}

fn open(dir: &SimDir, journal_bytes: u64) -> LogDirectory {
    let directory = directory(dir);
    directory.enable_journal(journal_bytes, 1).unwrap();
    for name in directory.found() {
        directory.load(&name, config(), NOW_MS).unwrap();
    }
    directory
}

fn log(directory: &LogDirectory, index: usize) -> Result<Arc<Log>, CreateError> {
    directory.create("t", PartitionIndex(index as i32), TOPIC, config(), NOW_MS)
}

fn append(log: &Log, value: &[u8]) {
    log.append(&[batch(&[value.to_vec()], None)], client()).unwrap();
}

fn values(log: &Log) -> Vec<Vec<u8>> {
    read_all(log).into_iter().map(|(_, value)| value).collect()
}

/// One log whose records are only in the journal, each in a frame of its own.
fn journaled(dir: &SimDir, records: &[&[u8]]) {
    let directory = open(dir, 1 << 20);
    let log = log(&directory, 0).unwrap();
    log.flush().unwrap();
    for record in records {
        append(&log, record);
        assert_eq!(directory.commit(std::slice::from_ref(&log)).unwrap(), [true]);
    }
    dir.kill();
    dir.open(SEGMENT, Open::Truncated).unwrap();
}

#[derive(Debug, Clone)]
enum Step {
    Append(usize, usize),
    Commit,
    Reclaim,
    Checkpoint,
    /// What a node does every second.
    Check,
    Buffer(bool),
    /// The logs become followers with larger buffers, or leaders.
    Follow(bool),
    /// A sync of one log's segments, as the background does it.
    Sync(usize),
    /// The process dies, and the page cache survives.
    Kill,
    Truncate(usize, usize),
    Recreate(usize),
    /// The disk fails after this many writes or syncs, and then loses power.
    Fault(bool, u32),
    Crash(u64),
    /// The next start loses power after this many writes or syncs.
    CrashTwice(u64, bool, u32),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        14 => (0..LOGS, 1..900usize).prop_map(|(log, size)| Step::Append(log, size)),
        10 => Just(Step::Commit),
        2 => Just(Step::Reclaim),
        1 => Just(Step::Checkpoint),
        2 => Just(Step::Check),
        4 => prop::bool::weighted(0.8).prop_map(Step::Buffer),
        2 => prop::bool::weighted(0.7).prop_map(Step::Follow),
        5 => (0..LOGS).prop_map(Step::Sync),
        1 => Just(Step::Kill),
        2 => (0..LOGS, 1..6usize).prop_map(|(log, back)| Step::Truncate(log, back)),
        1 => (0..LOGS).prop_map(Step::Recreate),
        1 => (any::<bool>(), 0..12u32).prop_map(|(sync, after)| Step::Fault(sync, after)),
        1 => any::<u64>().prop_map(Step::Crash),
        1 => (any::<u64>(), any::<bool>(), 0..8u32)
            .prop_map(|(seed, sync, after)| Step::CrashTwice(seed, sync, after)),
        1 => Just(Step::Restart),
    ]
}

#[derive(Debug, Default, Clone)]
struct Model {
    records: Vec<Vec<u8>>,
    durable: usize,
}

struct World {
    dir: SimDir,
    directory: LogDirectory,
    models: [Model; LOGS],
    written: u16,
    follows: bool,
}

impl World {
    fn fail_after(&self, sync: bool, after: u32) {
        let operation = if sync { SimOperation::Sync } else { SimOperation::Write };
        self.dir.inject(SimFault { operation, path_contains: String::new(), after, errno: 5 });
    }

    /// `None` if the disk failed.
    fn step(&mut self, step: &Step) -> Option<()> {
        let logs: Vec<_> =
            (0..LOGS).map(|at| log(&self.directory, at).ok()).collect::<Option<_>>()?;
        if self.follows {
            self.directory.buffering().set_memory(u64::MAX);
        }
        logs.iter().for_each(|log| log.page_cache().set_unread(self.follows));
        match *step {
            Step::Append(at, size) => {
                self.written += 1;
                let value = self.written.to_be_bytes().repeat(size);
                self.models[at].records.push(value.clone());
                logs[at].set_flushes_each_append(true);
                let batch = as_replicated(&logs[at], &batch(&[value], None), LeaderEpoch(1));
                let origin = if self.follows { Origin::Replication } else { Origin::Client };
                logs[at].append(&[batch], Append { origin, ..client() }).ok()?;
                assert_eq!(values(&logs[at]), self.models[at].records);
            }
            Step::Commit => {
                let is_durable = self.directory.commit(&logs).ok()?;
                for ((log, model), is_durable) in logs.iter().zip(&mut self.models).zip(is_durable)
                {
                    if !is_durable {
                        log.flush().ok()?;
                    }
                    assert_eq!(log.flushed_offset(), log.log_end_offset());
                    model.durable = model.records.len();
                }
            }
            Step::Reclaim => self.directory.reclaim_journal().ok()?,
            Step::Checkpoint => self.directory.checkpoint().ok()?,
            Step::Check => {
                let rebuilt = self.directory.rebuilt_files();
                self.directory.check_journal().ok()?;
                assert_eq!(self.directory.rebuilt_files(), rebuilt);
            }
            Step::Buffer(buffers) => self.directory.set_buffering(buffers).ok()?,
            Step::Follow(follows) => self.follows = follows,
            Step::Sync(at) => {
                logs[at].flush().ok()?;
                self.models[at].durable = self.models[at].records.len();
            }
            Step::Kill => {
                self.dir.kill();
                self.dir.clear_faults();
                self.reopen();
            }
            Step::Truncate(at, back) => {
                let model = &mut self.models[at];
                let end = model.records.len().saturating_sub(back);
                model.durable = model.durable.min(end);
                logs[at].truncate_to(Offset(end as i64)).ok()?;
                model.records.truncate(end);
            }
            Step::Recreate(at) => {
                self.models[at].durable = 0;
                self.directory.delete("t", PartitionIndex(at as i32)).ok()?;
                self.models[at].records.clear();
            }
            Step::Fault(sync, after) => self.fail_after(sync, after),
            Step::Crash(seed) => self.crash(seed),
            Step::CrashTwice(seed, sync, after) => {
                self.dir.crash(seed);
                self.fail_after(sync, after);
                drop(LogDirectory::open(Arc::new(self.dir.clone())));
                self.crash(!seed);
            }
            Step::Restart => {
                self.directory.close().ok()?;
                self.models.iter_mut().for_each(|model| model.durable = model.records.len());
                self.crash(0);
            }
        }
        Some(())
    }

    fn crash(&mut self, seed: u64) {
        self.dir.crash(seed);
        self.reopen();
    }

    fn reopen(&mut self) {
        self.directory = open(&self.dir, 48 << 10);
        for (at, model) in self.models.iter_mut().enumerate() {
            let log = log(&self.directory, at).unwrap();
            assert_eq!(log.lost_tail(), None, "a crash looks like damage in log {at}");
            let found = values(&log);
            assert!(found.len() >= model.durable, "log {at} lost committed records");
            assert!(
                model.records.starts_with(&found),
                "log {at} has records that it must not have"
            );
            // Recovery syncs what it keeps.
            *model = Model { durable: found.len(), records: found };
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn committed_records_survive_and_removed_ones_stay_removed(
        steps in prop::collection::vec(step(), 1..100),
        seed in any::<u64>(),
    ) {
        let dir = SimDir::new();
        let directory = open(&dir, 48 << 10);
        let mut world = World { dir, directory, models: Default::default(), written: 0, follows: false };
        for step in &steps {
            if world.step(step).is_none() {
                world.crash(seed);
            }
        }
        world.crash(seed);
    }
}

#[test]
fn a_thousand_logs_share_one_sync_for_their_creation_and_one_for_each_commit() {
    let dir = SimDir::new();
    let directory = open(&dir, 1 << 20);
    let logs: Vec<_> = (0..1_000).map(|at| log(&directory, at).unwrap()).collect();
    let syncs_of = |work: &dyn Fn()| {
        let before = dir.operations(SimOperation::Sync);
        logs.iter().for_each(|log| append(log, b"value"));
        work();
        assert!(logs.iter().all(|log| log.flushed_offset() == log.log_end_offset()));
        dir.operations(SimOperation::Sync) - before
    };
    let commit = || assert_eq!(directory.commit(&logs).unwrap(), [true; 1_000]);
    assert_eq!(syncs_of(&|| drop(directory.flush_all(&logs))), 1);
    assert_eq!(syncs_of(&commit), 6, "the first commit also creates and anchors the file");
    assert_eq!(syncs_of(&commit), 1);

    dir.crash(1);
    let directory = open(&dir, 0);
    assert!((0..1_000).all(|at| values(&log(&directory, at).unwrap()).len() == 3));
}

#[test]
fn a_large_append_or_a_full_journal_leaves_the_sync_to_the_segment() {
    let directory = directory(&SimDir::new());
    directory.enable_journal(16 << 10, 1).unwrap();
    let logs = [create(&directory, Arc::new(LogConfig::default()))];
    let commits = |bytes: usize| {
        logs[0].flush().unwrap();
        append(&logs[0], &vec![1; bytes]);
        directory.commit(&logs).unwrap()[0]
    };
    assert!(!commits(1 << 20));
    assert_eq!([commits(1), commits(1), commits(1)], [true, true, false]);
    assert!(directory.journal().has_retired());
    directory.reclaim_journal().unwrap();
    assert!(commits(1));
}

#[test]
fn a_clean_shutdown_and_a_replay_both_remove_the_journal() {
    let dir = SimDir::new();
    let has_journal = || dir.list("").unwrap().iter().any(|entry| entry.name.contains("journal"));
    journaled(&dir, &[b"a"]);
    assert!(has_journal());
    let directory = open(&dir, 1 << 20);
    assert!(!has_journal());
    let log = log(&directory, 0).unwrap();
    append(&log, b"b");
    commit(&directory, &log).unwrap();
    assert!(has_journal());
    directory.close().unwrap();
    assert!(!has_journal());
    assert_eq!(log.recovery_point(), Offset(2));
}

#[test]
fn in_the_old_layout_damage_before_the_last_frame_is_an_error_and_a_torn_last_frame_is_not() {
    for (position, is_torn) in [(9, false), (4_096 + 20, false), (2 * 4_096 + 20, true)] {
        let dir = SimDir::new();
        journaled(&dir, &[b"a", b"b"]);
        dir.revert_to_old_layout();
        dir.corrupt(JOURNAL, position, 1);
        match LogDirectory::open(Arc::new(dir.clone())) {
            Ok(directory) if is_torn => {
                assert_eq!(values(&directory.load("t-0", config(), NOW_MS).unwrap().0), [b"a"]);
            }
            Err(OpenError::Log(error)) if !is_torn => {
                assert!(
                    matches!(error, LogError::Corrupt { damage: Damage::Journal, .. }),
                    "{error}"
                );
                assert!(dir.open(JOURNAL, Open::Existing).is_ok(), "the file is kept");
            }
            other => panic!("byte {position}: {other:?}"),
        }
    }
}

#[test]
fn replay_leaves_a_log_alone_that_an_operator_put_in_place() {
    let dir = SimDir::new();
    journaled(&dir, &[b"a"]);
    let metadata = checkpoint::encode_partition_metadata(TopicId(uuid::Uuid::from_u128(8)));
    let file = dir.open("t-0/partition.metadata", Open::Truncated).unwrap();
    file.write_at(0, &mut [IoSlice::new(metadata.as_bytes())]).unwrap();
    directory(&dir);
    assert_eq!(dir.open(SEGMENT, Open::Existing).unwrap().len_bytes().unwrap(), 0);
}

#[test]
fn a_journal_on_the_real_file_system_is_replayed() {
    let root = tempfile::tempdir().unwrap();
    let open = || LogDirectory::open(Arc::new(StdDir::create(root.path()).unwrap())).unwrap();
    let directory = open();
    let log = create(&directory, config());
    log.flush().unwrap();
    let records: Vec<_> = (0..20).map(|number| vec![number; 100]).collect();
    directory.enable_journal(1 << 20, 1).unwrap();
    for record in &records {
        append(&log, record);
        commit(&directory, &log).unwrap();
    }
    drop((log, directory));
    std::fs::write(root.path().join(SEGMENT), b"").unwrap();
    assert_eq!(values(&open().load("t-0", config(), NOW_MS).unwrap().0), records);
}

/// Pins version 1 of the format, which every later release must replay.
#[test]
fn a_journal_of_format_version_1_is_replayed() {
    let dir = SimDir::new();
    journaled(&dir, &[]);
    let file = dir.open(JOURNAL, Open::Truncated).unwrap();
    let write = |position, parts: &[&[u8]]| {
        file.write_at(position, &mut [IoSlice::new(&parts.concat())]).unwrap();
    };
    let salt = 0x0102_0304_0506_0708_u64.to_be_bytes();
    let header = [&b"OTTLAJNL\0\0\0\x01"[..], &[0; 8], &salt, &[0; 8]].concat();
    write(0, &[&header, &crc32c::crc32c(&header).to_be_bytes()]);
    let append = |value: &[u8]| {
        let mut batch = batch(&[value.to_vec()], None).to_vec();
        batch[12..16].copy_from_slice(&1_i32.to_be_bytes());
        let length = (batch.len() as u32).to_be_bytes();
        [&b"\x01\x03t-0"[..], TOPIC.0.as_bytes(), &[0; 12], &length, &batch].concat()
    };
    let discard = [&b"\x02\x03t-0"[..], &i64::MAX.to_be_bytes()].concat();
    let frames =
        [append(b"a longer record that was truncated"), [discard, append(b"kept")].concat()];
    for (block, entries) in (1..).zip(frames) {
        let (length, crc) = (entries.len() as u32, crc32c::crc32c(&entries));
        write(block * 4_096, &[&salt, &length.to_be_bytes(), &crc.to_be_bytes(), &entries]);
    }
    let (log, recovery) = directory(&dir).load("t-0", config(), NOW_MS).unwrap();
    assert_eq!((values(&log), recovery.cut), (vec![b"kept".to_vec()], None));
}

/// The journal's entries for a removed segment can be freed before the removal is durable.
#[test]
fn a_segment_is_synced_before_it_is_removed() {
    let dir = SimDir::new();
    let directory = open(&dir, 1 << 20);
    let log = log(&directory, 0).unwrap();
    log.flush().unwrap();
    append(&log, &[1; 5_000]);
    commit(&directory, &log).unwrap();
    append(&log, &[2; 5_000]);
    let path_contains = SEGMENT.to_owned();
    dir.inject(SimFault { operation: SimOperation::Sync, path_contains, after: 0, errno: 5 });
    log.delete_records(Offset(1), Offset(2)).unwrap_err();
    assert!(dir.open(SEGMENT, Open::Existing).is_ok());
}
