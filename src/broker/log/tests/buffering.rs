//! Write buffers: they save writes, stay bounded, and hide neither records nor damage.

use super::{
    damage::{END, Replica, Stop},
    *,
};

const SEGMENT: &str = "t-0/00000000000000000000.log";

fn buffering(dir: &SimDir, journal_bytes: u64) -> (LogDirectory, Arc<Log>) {
    let directory = directory(dir);
    directory.enable_journal(journal_bytes, 1).unwrap();
    let log = create(&directory, Arc::default());
    log.flush().unwrap();
    set_buffering(&directory, &log, true).unwrap();
    (directory, log)
}

fn append(log: &Log, value: &[u8]) {
    log.append(&[batch(&[value.to_vec()], None)], client()).unwrap();
}

fn file_bytes(dir: &SimDir) -> u64 {
    dir.open(SEGMENT, Open::Existing).unwrap().len_bytes().unwrap()
}

#[test]
fn small_appends_are_readable_and_durable_before_one_write_stores_them_all() {
    let dir = SimDir::new();
    let (directory, log) = buffering(&dir, 16 << 20);
    let reads = dir.operations(SimOperation::Read);
    for number in 0..100 {
        append(&log, &[number; 100]);
        assert_eq!(directory.commit(std::slice::from_ref(&log)).unwrap(), [true]);
    }
    assert_eq!((file_bytes(&dir), dir.operations(SimOperation::Read)), (0, reads));
    let records = read_all(&log);
    assert_eq!(records.len(), 100);

    let killed = SimDir::new();
    killed.restore(&dir.backup(), "");
    let (replayed, _) = super::directory(&killed).load("t-0", Arc::default(), NOW_MS).unwrap();
    assert_eq!(read_all(&replayed), records);

    let writes = dir.operations(SimOperation::Write);
    log.segments().write_buffer().unwrap();
    assert_eq!(dir.operations(SimOperation::Write), writes + 1);
    assert_eq!((file_bytes(&dir), read_all(&log)), (log.segments().size_bytes(), records));
}

#[test]
fn the_buffers_of_many_logs_stay_within_their_budget() {
    let dir = SimDir::new();
    let (directory, _) = buffering(&dir, 1 << 20);
    let create = |index| {
        let topic = TopicId(uuid::Uuid::from_u128(7));
        directory.create("t", PartitionIndex(index), topic, Arc::default(), NOW_MS).unwrap()
    };
    let logs: Vec<_> = (0..50).map(create).collect();
    let budget = &directory.disk.buffering.budget;
    let mut most_bytes = 0;
    for log in logs.iter().cycle().take(500) {
        log.set_flushes_each_append(true);
        append(log, &[1; 1_000]);
        most_bytes = most_bytes.max(budget.used_bytes());
    }
    assert!((60 << 10..=64 << 10).contains(&most_bytes), "{most_bytes}");
    assert!(logs.iter().all(|log| read_all(log).len() == 10));
    directory.set_buffering(false).unwrap();
    assert_eq!(budget.used_bytes(), 0);
}

#[test]
fn only_a_busy_directory_buffers_and_only_appends_that_a_flush_follows() {
    let dir = SimDir::new();
    let (directory, log) = buffering(&dir, 16 << 20);
    let after = |appends| {
        (0..appends).for_each(|_| append(&log, b"a"));
        let change = directory.adapt_buffering();
        change.inspect(|buffers| directory.set_buffering(*buffers).unwrap())
    };
    assert_eq!([after(100), after(99), after(99)], [None, Some(false), None]);
    assert_eq!(file_bytes(&dir), log.segments().size_bytes());
    assert_eq!([after(100), after(100)], [Some(true), None]);
    assert!(file_bytes(&dir) < log.segments().size_bytes());
    log.set_flushes_each_append(false);
    append(&log, b"a");
    assert_eq!(file_bytes(&dir), log.segments().size_bytes());
}

#[test]
fn large_appends_make_only_a_followers_directory_busy() {
    for (origin, change) in [(Origin::Replication, None), (Origin::Client, Some(false))] {
        let (directory, log) = buffering(&SimDir::new(), 16 << 20);
        for _ in 0..4 {
            let batch = as_replicated(&log, &batch(&[vec![1; 128 << 10]], None), LeaderEpoch(1));
            log.append(&[batch], Append { origin, ..client() }).unwrap();
        }
        assert_eq!(directory.adapt_buffering(), change, "{origin:?}");
    }
}

#[test]
fn a_journal_that_is_damaged_after_a_kill_leaves_a_lost_tail_only_if_records_were_buffered() {
    for is_buffered in [true, false] {
        let dir = SimDir::new();
        let (directory, log) = buffering(&dir, 16 << 20);
        for value in [b"a", b"b"] {
            append(&log, value);
            commit(&directory, &log).unwrap();
        }
        directory.set_buffering(is_buffered).unwrap();
        dir.kill();
        dir.remove("ottla-journal.0");
        let (log, _) = super::directory(&dir).load("t-0", Arc::default(), NOW_MS).unwrap();
        let expected = if is_buffered { (0, true) } else { (2, false) };
        assert_eq!((read_all(&log).len(), log.lost_tail().is_some()), expected);
    }
}

#[test]
fn a_full_disk_keeps_the_buffer_and_the_journal_until_there_is_space() {
    let dir = SimDir::new();
    let (directory, log) = buffering(&dir, 16 << 20);
    append(&log, &[1; 5_000]);
    commit(&directory, &log).unwrap();
    dir.set_capacity(Some(0));
    for outcome in [directory.reclaim_journal(), directory.set_buffering(false)] {
        assert!(outcome.is_err_and(|error| error.is_no_space()));
    }
    assert_eq!((read_all(&log).len(), directory.adapt_buffering()), (1, Some(false)));
    dir.set_capacity(None);
    directory.reclaim_journal().unwrap();
    dir.crash(1);
    let (log, _) = super::directory(&dir).load("t-0", Arc::default(), NOW_MS).unwrap();
    assert_eq!(read_all(&log), [(Offset(0), vec![1; 5_000])]);
}

#[test]
fn a_response_uses_sendfile_only_for_batches_that_are_in_the_file() {
    let root = tempfile::tempdir().unwrap();
    let directory = LogDirectory::open(Arc::new(StdDir::create(root.path()).unwrap())).unwrap();
    directory.enable_journal(16 << 20, 1).unwrap();
    let log = create(&directory, Arc::default());
    append(&log, b"written");
    set_buffering(&directory, &log, true).unwrap();
    append(&log, b"buffered");
    let slice = |end| ResponseSlice::from(log.read(Offset(0), end, 999, true).unwrap().unwrap());
    assert!(slice(Offset(1)).descriptor().is_some());
    let both = slice(Offset(2));
    let mut bytes = vec![0; both.len_bytes() as usize];
    assert!(both.descriptor().is_none() && both.read_cached_at(0, &mut bytes));
    log.segments().write_buffer().unwrap();
    assert_eq!(bytes, std::fs::read(root.path().join(SEGMENT)).unwrap());
}

#[test]
fn damage_to_a_segment_with_a_buffer_is_noticed_and_repaired() {
    let damages: [fn(&SimDir, &str); 3] = [
        |dir, path| dir.corrupt(path, 100, 1),
        |dir, path| dir.truncate(path, 100),
        |dir, path| dir.remove(path),
    ];
    let peer = Replica::peer();
    for (damage, stop) in damages.iter().flat_map(|it| [(it, None), (it, Some(Stop::Kill))]) {
        let mut replica = Replica::open(&SimDir::new());
        replica.fill(0..END.0 - 2);
        replica.directory.enable_journal(16 << 20, 1).unwrap();
        set_buffering(&replica.directory, &replica.log, true).unwrap();
        let how = Append { origin: Origin::Replication, ..client() };
        replica.log.append(&peer.batches(END.plus(-2)..END), how).unwrap();
        commit(&replica.directory, &replica.log).unwrap();
        let active = Arc::clone(replica.log.state.read().active());
        assert!(active.buffer.start() > Some(100));

        damage(&replica.dir, &replica.place(END.0 - 1).0);
        replica.directory.disk.forget(active.id);
        if let Some(stop) = stop {
            replica = replica.restart(stop, |_| {});
        }
        let is_read =
            (0..END.0).all(|at| at < replica.log.log_end_offset().0 && replica.batch(at).is_ok());
        assert!(
            !is_read && (replica.log.segments().is_damaged() || replica.log.lost_tail().is_some())
        );
        replica.heal(&peer);
    }
}
