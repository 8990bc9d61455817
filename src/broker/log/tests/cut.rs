//! What is relied on when a log is cut or deleted beside other work.

use std::{
    io::{self, IoSlice},
    sync::Arc,
};

use parking_lot::Mutex;

use super::*;

#[test]
fn an_epoch_without_records_goes_with_a_cut_at_the_end() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, small());
    log.append(&[batch(&[b"a".to_vec()], None)], client()).unwrap();
    log.epochs().assign(LeaderEpoch(5));
    assert_eq!(log.epochs().latest(), Some(LeaderEpoch(5)));
    log.truncate_to(Offset(1)).unwrap();
    assert_eq!(log.epochs().latest(), Some(LeaderEpoch(1)));
    assert_eq!(log.log_end_offset(), Offset(1));
}

#[test]
fn a_flush_does_not_answer_for_records_that_took_the_place_of_cut_ones() {
    let hooked = Hooked::default();
    let directory = hooked.directory();
    let log = create(&directory, small());
    for _ in 0..4 {
        log.append(&[batch(&[b"a".to_vec()], None)], client()).unwrap();
    }
    let replace = {
        let log = Arc::clone(&log);
        move || {
            log.truncate_to(Offset(1)).unwrap();
            for _ in 0..5 {
                log.append(&[batch(&[b"b".to_vec()], None)], client()).unwrap();
            }
        }
    };
    *hooked.after_sync.lock() = Some(Box::new(replace));
    assert_eq!(log.flush().unwrap(), Offset(0));
    assert_eq!(log.recovery_point(), Offset(0));
    assert_eq!(log.flush().unwrap(), Offset(6));
}

#[test]
fn a_flush_goes_on_where_retention_takes_what_it_syncs() {
    let hooked = Hooked::default();
    let directory = hooked.directory();
    let log = create(&directory, small());
    let append = |log: &Log, count| {
        for _ in 0..count {
            log.append(&[batch(&[vec![1; 500]], None)], client()).unwrap();
        }
    };
    append(&log, 20);
    let (before, end) = (log.segments().count(), log.log_end_offset());
    assert!(before > 2);
    let retain = {
        let log = Arc::clone(&log);
        move || {
            // All but the active one have reached the high watermark.
            let config = LogConfig { retention_bytes: 0, ..(*small()).clone() };
            log.set_config(Arc::new(config));
            let committed = log.log_end_offset().plus(-1);
            assert_eq!(log.apply_retention(NOW_MS, committed).unwrap(), before - 1);
            append(&log, 1);
        }
    };
    *hooked.after_sync.lock() = Some(Box::new(retain));
    assert_eq!(log.flush().unwrap(), end, "what was appended meanwhile is not on disk");
    let held = read_all(&log);
    assert_eq!(log.flush().unwrap(), end.plus(1));
    drop(directory);
    hooked.dir.crash(1);
    let (log, _) = super::directory(&hooked.dir).load("t-0", small(), NOW_MS).unwrap();
    assert_eq!(read_all(&log), held);
}

#[test]
fn a_deleted_log_leaves_the_files_of_its_successor_alone() {
    let dir = SimDir::new();
    let directory = directory(&dir);
    let former = create(&directory, small());
    for _ in 0..20 {
        former.append(&[batch(&[vec![1; 500]], None)], client()).unwrap();
    }
    assert!(former.segments().count() > 2);
    directory.delete("t", PartitionIndex(0)).unwrap();
    let id = TopicId(uuid::Uuid::from_u128(8));
    let log = directory.create("t", PartitionIndex(0), id, small(), NOW_MS).unwrap();
    for _ in 0..20 {
        log.append(&[batch(&[vec![2; 500]], None)], client()).unwrap();
    }
    log.flush().unwrap();
    let held = read_all(&log);
    let week_later = NOW_MS + 8 * 24 * 3600 * 1000;
    let refusals = [
        former.truncate_to(Offset(3)).unwrap_err(),
        former.truncate_fully_and_start_at(Offset(5)).unwrap_err(),
        former.delete_records(Offset(19), Offset(20)).unwrap_err(),
        former.apply_retention(week_later, Offset(20)).unwrap_err(),
        former.flush().unwrap_err(),
        former.read(Offset(0), Offset(20), 100, true).unwrap_err(),
    ];
    for refusal in refusals {
        assert!(matches!(refusal, LogError::Closed(_)), "{refusal}");
    }
    drop(directory);
    dir.kill();
    let directory = super::directory(&dir);
    let (log, _) = directory.load("t-0", small(), NOW_MS).unwrap();
    assert_eq!((read_all(&log), held.len()), (held, 20));
}

#[test]
fn a_deletion_beside_a_flush_or_a_read_leaves_the_directory_online() {
    for of_read in [false, true] {
        let hooked = Hooked::default();
        let directory = Arc::new(hooked.directory());
        let log = create(&directory, small());
        for _ in 0..20 {
            log.append(&[batch(&[vec![1; 500]], None)], client()).unwrap();
        }
        let delete = {
            let directory = Arc::clone(&directory);
            move || in_a_thread(move || directory.delete("t", PartitionIndex(0)).unwrap())
        };
        let hook = if of_read { &hooked.after_read } else { &hooked.after_sync };
        *hook.lock() = Some(Box::new(delete));
        if of_read {
            // Without cached positions, the lookup must read the file.
            log.state.read().segments[0].state.lock().positions.handle_truncation();
            let refused = log.read(Offset(0), Offset(20), 100, true).unwrap_err();
            assert!(matches!(refused, LogError::Closed(_)), "{refused}");
        } else {
            drop(log.flush());
        }
        assert!(directory.failure().is_none(), "{:?}", directory.failure());
    }
}

#[test]
fn checkpoints_beside_a_cut_do_not_call_flushed_what_goes() {
    let hooked = Hooked::default();
    let directory = Arc::new(hooked.directory());
    let log = create(&directory, small());
    for _ in 0..10 {
        log.append(&[batch(&[vec![1; 50]], None)], client()).unwrap();
    }
    log.flush().unwrap();
    directory.checkpoint().unwrap();
    directory.checkpoint_high_watermarks(|| [("t-0".to_owned(), Offset(10))].into()).unwrap();
    let seen = Arc::new(Mutex::new(None));
    let look = {
        let (directory, log, seen) = (Arc::clone(&directory), Arc::clone(&log), Arc::clone(&seen));
        move || {
            directory.checkpoint().unwrap();
            *seen.lock() = Some((log.log_end_offset(), log.segments().size_bytes()));
        }
    };
    *hooked.before_truncation.lock() = Some(Box::new(look));
    log.truncate_to(Offset(5)).unwrap();
    // Whoever reads meanwhile must not come upon what is being cut.
    assert_eq!(seen.lock().take(), Some((Offset(5), log.segments().size_bytes())));
    drop((log, directory));
    hooked.dir.kill();
    let (log, _) = super::directory(&hooked.dir).load("t-0", small(), NOW_MS).unwrap();
    assert_eq!((log.log_end_offset(), log.lost_tail()), (Offset(5), None));
}

#[test]
fn a_log_that_starts_over_may_end_at_any_moment() {
    for seed in 0..20 {
        let hooked = Hooked::default();
        let directory = Arc::new(hooked.directory());
        let log = create(&directory, small());
        for _ in 0..10 {
            log.append(&[batch(&[vec![1; 500]], None)], client()).unwrap();
        }
        log.flush().unwrap();
        directory.checkpoint().unwrap();
        let end = {
            let (directory, dir) = (Arc::clone(&directory), hooked.dir.clone());
            move || {
                directory.checkpoint().unwrap();
                let (operation, path_contains) = (SimOperation::Sync, String::new());
                dir.inject(SimFault { operation, path_contains, after: 0, errno: 5 });
            }
        };
        *hooked.before_removal.lock() = Some(Box::new(end));
        log.truncate_fully_and_start_at(Offset(500)).unwrap_err();
        drop((log, directory));
        hooked.dir.clear_faults();
        hooked.dir.crash(seed);
        let (log, _) = super::directory(&hooked.dir).load("t-0", small(), NOW_MS).unwrap();
        assert!(log.log_end_offset() <= Offset(500));
        assert!(!log.segments().is_damaged() && log.lost_tail().is_none());
    }
}

#[test]
fn a_flush_beside_a_new_beginning_leaves_the_new_files_their_names() {
    let hooked = Hooked::default();
    let directory = hooked.directory();
    let log = create(&directory, small());
    log.append(&[batch(&[vec![1]], None)], client()).unwrap();
    let flush = {
        let log = Arc::clone(&log);
        move || in_a_thread(move || drop(log.flush()))
    };
    *hooked.before_removal.lock() = Some(Box::new(flush));
    log.truncate_to(Offset(0)).unwrap();
    log.append(&[batch(&[vec![2]], None)], client()).unwrap();
    log.flush().unwrap();
    drop((log, directory));
    hooked.dir.kill();
    let (log, _) = super::directory(&hooked.dir).load("t-0", small(), NOW_MS).unwrap();
    assert_eq!(read_all(&log), [(Offset(0), vec![2])]);
}

#[test]
fn a_cut_within_a_gap_ends_where_a_start_finds_the_end() {
    let dir = SimDir::new();
    let directory = directory(&dir);
    let log = create(&directory, small());
    // As from a leader that has compacted what was between.
    for base in [0i64, 6] {
        let mut stored = batch(&vec![vec![1]; 3], None).to_vec();
        stored[..8].copy_from_slice(&base.to_be_bytes());
        let how = Append { origin: Origin::Replication, ..client() };
        log.append(&[stored.into()], how).unwrap();
    }
    log.truncate_to(Offset(6)).unwrap();
    assert_eq!(log.log_end_offset(), Offset(3));
    directory.close().unwrap();
    drop((log, directory));
    let (log, _) = super::directory(&dir).load("t-0", small(), NOW_MS).unwrap();
    assert_eq!(log.log_end_offset(), Offset(3));
}

/// Does it in another thread, which may wait for what it meets.
fn in_a_thread(run: impl FnOnce() + Send + 'static) {
    let (done, is_done) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        run();
        let _ = done.send(());
    });
    is_done.recv_timeout(std::time::Duration::from_millis(200)).ok();
}

type Hook = Arc<Mutex<Option<Box<dyn FnOnce() + Send>>>>;

/// A disk that does something else once it has synced or read a segment, or before it truncates
/// one or removes a file.
#[derive(Clone, Default)]
struct Hooked {
    dir: SimDir,
    after_sync: Hook,
    after_read: Hook,
    before_truncation: Hook,
    before_removal: Hook,
}

impl Hooked {
    fn directory(&self) -> LogDirectory {
        LogDirectory::open(Arc::new(self.clone())).unwrap()
    }
}

fn call(hook: &Hook) {
    let hook = hook.lock().take();
    if let Some(hook) = hook {
        hook();
    }
}

impl std::fmt::Debug for Hooked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.dir.fmt(f)
    }
}

struct HookedFile {
    file: Arc<dyn File>,
    disk: Option<Hooked>,
}

impl HookedFile {
    fn call(&self, hook: impl Fn(&Hooked) -> &Hook) {
        if let Some(disk) = &self.disk {
            call(hook(disk));
        }
    }
}

impl std::fmt::Debug for HookedFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.file.fmt(f)
    }
}

impl Dir for Hooked {
    fn open(&self, path: &str, open: Open) -> io::Result<Arc<dyn File>> {
        let file = self.dir.open(path, open)?;
        let disk = path.ends_with(".log").then(|| self.clone());
        Ok(Arc::new(HookedFile { file, disk }))
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.dir.create_dir(path)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.dir.rename(from, to)
    }

    fn remove_file(&self, path: &str) -> io::Result<()> {
        call(&self.before_removal);
        self.dir.remove_file(path)
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.dir.remove_dir(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<Entry>> {
        self.dir.list(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.dir.sync_dir(path)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.dir.sync_all()
    }

    fn lock(&self) -> io::Result<Box<dyn Lock>> {
        self.dir.lock()
    }

    fn space(&self) -> io::Result<Space> {
        self.dir.space()
    }

    fn location(&self) -> String {
        self.dir.location()
    }
}

impl File for HookedFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.file.write_at(position, parts)
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(position, buffer);
        self.call(|disk| &disk.after_read);
        read
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.file.len_bytes()
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.call(|disk| &disk.before_truncation);
        self.file.set_len(len_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()?;
        self.call(|disk| &disk.after_sync);
        Ok(())
    }

    fn is_cached(&self, position: u64, length: usize) -> bool {
        self.file.is_cached(position, length)
    }
}
