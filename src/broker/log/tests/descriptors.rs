//! Running out of file descriptors fails no operation, and responses pin a bounded number of files.

use std::{collections::BTreeMap, io};

use rustix::io::Errno;

use super::*;

const INDEX: PartitionIndex = PartitionIndex(0);

/// The files of a directory and its subdirectories, with their contents.
fn tree(dir: &SimDir, path: &str) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in dir.list(path).unwrap() {
        let path = if path.is_empty() { entry.name } else { format!("{path}/{}", entry.name) };
        if entry.is_dir {
            files.extend(tree(dir, &path));
        } else {
            files.insert(path.clone(), dir::read_all(dir, &path).unwrap());
        }
    }
    files
}

fn append_keyed(log: &Log, count: u8) {
    for n in 0..count {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&NewRecord {
            timestamp_ms: NOW_MS,
            key: Some(&[n % 16]),
            value: Some(&[n; 400]),
            ..NewRecord::default()
        });
        log.append(&[builder.build().unwrap().bytes().clone()], client()).unwrap();
    }
}

/// Runs every kind of operation on a log, and returns the records at the end.
fn exercise([first, second]: &[SimDir; 2]) -> Vec<(Offset, Vec<u8>)> {
    let config = Arc::new(LogConfig { compact: true, ..LogConfig::clone(&small()) });
    let from = directory(first);
    let log = create(&from, Arc::clone(&config));
    append_keyed(&log, 60);
    log.flush().unwrap();
    from.checkpoint().unwrap();
    log.truncate_to(Offset(45)).unwrap();
    append_keyed(&log, 30);
    log.delete_records(Offset(12), log.log_end_offset()).unwrap();
    assert!(log.batch_for_timestamp(NOW_MS, Offset::ZERO).unwrap().is_some());

    let how = Compact { now_ms: NOW_MS, stable_offset: Offset(75), max_map_bytes: 1 << 20 };
    let size_before = log.segments().size_bytes();
    let mut compaction = Compaction::begin(&log, how).unwrap();
    while compaction.step().unwrap().done.is_none() {}
    assert!(log.segments().size_bytes() < size_before);
    from.checkpoint().unwrap();
    let records = read_all(&log);
    drop((compaction, log, from));

    first.crash(1);
    let (from, to) = (directory(first), directory(second));
    assert!(from.claim("t-0", None).unwrap());
    let (log, _) = from.load("t-0", Arc::clone(&config), NOW_MS).unwrap();
    assert_eq!(read_all(&log), records);

    let future = to.begin_future(&log, Arc::clone(&config), NOW_MS).unwrap();
    let moved = swap((&log, &from), (&future, &to), NOW_MS, |_| ()).unwrap();
    from.delete_moved("t-0").unwrap();
    let other = from.create("other", INDEX, TopicId::NONE, Arc::clone(&config), NOW_MS).unwrap();
    other.truncate_fully_and_start_at(Offset(5)).unwrap();
    from.delete("other", INDEX).unwrap();
    assert_eq!(from.ownership().sweep().unwrap(), 2);
    for directory in [&from, &to] {
        directory.close().unwrap();
        assert!(directory.failure().is_none());
    }
    drop((log, future, moved, from, to));

    let (log, _) = directory(second).load("t-0", config, NOW_MS).unwrap();
    assert_eq!(read_all(&log), records);
    records
}

#[test]
fn a_shortage_at_every_operation_changes_neither_records_nor_files() {
    let undisturbed = [SimDir::new(), SimDir::new()];
    let records = exercise(&undisturbed);
    assert!(!records.is_empty());
    // The second attempt follows at once, and the third after a pause.
    for (errno, attempts) in [(Errno::MFILE, 1), (Errno::NFILE, 2)] {
        let dirs = [SimDir::new(), SimDir::new()];
        dirs.iter().for_each(|dir| dir.set_descriptor_shortage(errno.raw_os_error(), attempts));
        assert_eq!(exercise(&dirs), records);
        for (dir, expected) in dirs.iter().zip(&undisturbed) {
            assert!(dir.descriptor_failures() > 20);
            dir.set_descriptor_shortage(0, 0);
            assert!(tree(dir, "") == tree(expected, ""), "the files differ after {errno}");
        }
    }
}

/// Creates `count` logs with one record each, and returns a response's slices for all of them.
fn slices(directory: &LogDirectory, count: u8) -> Vec<ResponseSlice> {
    let slice = |n: u8| {
        let (index, topic) = (PartitionIndex(n.into()), TopicId(uuid::Uuid::from_u128(7)));
        let log = directory.create("t", index, topic, small(), NOW_MS).unwrap();
        log.append(&[batch(&[vec![n; 10]], None)], client()).unwrap();
        log.read(Offset::ZERO, Offset(1), 1 << 20, true).unwrap().unwrap().into()
    };
    (0..count).map(slice).collect()
}

fn value_of(slice: &ResponseSlice) -> io::Result<Bytes> {
    let mut bytes = vec![0; slice.len_bytes() as usize];
    slice.read_at(0, &mut bytes)?;
    let batch = Batches::parse_stored(bytes.into()).unwrap().remove(0);
    let record = batch.records(Default::default()).unwrap().next().unwrap().unwrap();
    Ok(record.value.unwrap())
}

#[test]
fn responses_pin_a_bounded_number_of_files_and_serve_every_record() {
    let dir = SimDir::new();
    dir.set_open_files_max(Some(256));
    let directory = directory(&dir);
    let slices = slices(&directory, 200);
    for (n, slice) in (0u8..).zip(&slices) {
        assert_eq!(value_of(slice).unwrap(), vec![n; 10]);
        assert!(dir.open_files() <= 256 / 16 + 256 / 32, "{} files are open", dir.open_files());
    }
    assert_eq!(dir.descriptor_failures(), 0);
}

#[test]
fn an_unpinned_slice_never_reads_the_log_that_replaced_its_own() {
    let dir = SimDir::new();
    dir.set_open_files_max(Some(32));
    let directory = directory(&dir);
    let old = slices(&directory, 2);
    directory.delete_all(&[("t", PartitionIndex(0)), ("t", PartitionIndex(1))]).unwrap();
    directory.ownership().sweep().unwrap();
    drop(slices(&directory, 2));
    assert_eq!(value_of(&old[0]).unwrap(), vec![0; 10]);
    assert_eq!(value_of(&old[1]).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    assert!(directory.failure().is_none());

    // Dropping the slices returns their pin.
    drop(old);
    let new = slices(&directory, 1);
    directory.delete("t", PartitionIndex(0)).unwrap();
    assert_eq!(value_of(&new[0]).unwrap(), vec![0; 10]);
}
