//! Volumes on which `syncfs` does not reach the disk, or hides errors.

use super::*;
use crate::fs::disk::SYNCED_EACH;

/// Writes to more logs than are synced one by one, runs `sync`, and cuts the power.
fn assert_durable_after(sync: impl Fn(&LogDirectory, &[String])) {
    let dir = SimDir::new();
    dir.ignore_sync_all();
    let directory = directory(&dir);
    let (topic, mut names) = (TopicId(uuid::Uuid::from_u128(7)), Vec::new());
    for index in (0..).take(SYNCED_EACH + 1) {
        let log = directory.create("t", PartitionIndex(index), topic, small(), NOW_MS).unwrap();
        log.append(&[batch(&[b"a".to_vec()], None)], client()).unwrap();
        names.push(format!("t-{index}"));
    }
    sync(&directory, &names);
    dir.crash(1);
    for name in names {
        let segment = dir.open(&format!("{name}/{:020}.log", 0), Open::Existing).unwrap();
        let mut bytes = vec![0; segment.len_bytes().unwrap() as usize];
        segment.read_at(0, &mut bytes).unwrap();
        assert_eq!(Batches::parse_stored(bytes.into()).unwrap().len(), 1, "{name}");
    }
}

#[test]
fn a_clean_shutdown_syncs_each_log() {
    assert_durable_after(|directory, _| directory.close().unwrap());
}

#[test]
fn logs_that_another_process_wrote_are_synced_file_by_file() {
    assert_durable_after(|directory, names| directory.disk.sync_logs(names).unwrap());
}
