//! Exported ranges: exact bytes, transactions and producer state, however the log is divided.

use super::{eviction::evict, producers::Producers, *};

fn transactional(id: i64, base_sequence: i32) -> Bytes {
    let options = BatchOptions {
        producer: Producer { id: ProducerId(id), epoch: ProducerEpoch(0), base_sequence },
        attributes: Attributes(0).with_transactional(true),
        ..BatchOptions::default()
    };
    build(options, &[vec![1; 900]], NOW_MS)
}

fn count(batches: &Bytes) -> usize {
    let mut rest = batches.clone();
    std::iter::from_fn(|| ottla_core::protocol::batch::Batch::split_from(&mut rest).ok()).count()
}

/// Producer 1 aborts at offset 6, producer 2 commits at 8, and producer 3 is open from 10 on. Returns
/// the producer state after each offset.
fn fill(log: &Log) -> Vec<Vec<u8>> {
    let plain = || batch(&[vec![0; 900]], None);
    let batches = [
        plain(),
        transactional(1, 0),
        transactional(2, 0),
        batch(&[vec![0; 900]], Some((9, 0))),
        plain(),
        transactional(1, 1),
        marker(1, false),
        plain(),
        marker(2, true),
        plain(),
        transactional(3, 0),
    ];
    let append = |(at, batch): (i32, Bytes)| {
        let origin = if at == 6 || at == 8 { Origin::Coordinator } else { Origin::Client };
        log.append(&[batch], Append { origin, leader_epoch: LeaderEpoch(at / 4), ..client() })
            .unwrap();
        log.state.read().producers.encode()
    };
    (0..).zip(batches).map(append).collect()
}

fn request(from: i64, max_bytes: u32) -> ExportRequest {
    let offsets = Offset(from)..Offset(i64::MAX);
    ExportRequest {
        offsets,
        max_bytes,
        is_copy: false,
        now_ms: NOW_MS,
        buffers: Default::default(),
    }
}

fn export(log: &Log, request: &ExportRequest) -> Result<Option<Exported>, LogError> {
    log.export(request, &ExportCursor::default(), log.log_end_offset())
}

#[test]
fn ranges_of_any_size_add_up_to_the_stable_log() {
    let dir = SimDir::new();
    let directory = directory(&dir);
    let log = create(&directory, small());
    let states = fill(&log);
    let backup = dir.backup();
    let mut files: Vec<_> = backup.files().filter(|(path, _)| path.ends_with(".log")).collect();
    files.sort_unstable();
    let stored: Vec<u8> = files.iter().flat_map(|(_, content)| content.iter().copied()).collect();
    for max_bytes in [0, 2000, 5000, 1 << 20] {
        let (mut from, mut cursor, mut bytes) = (0, ExportCursor::default(), Vec::new());
        while let Some(range) = log.export(&request(from, max_bytes), &cursor, Offset(11)).unwrap()
        {
            let end = range.offsets.end.0;
            assert!(count(&range.batches) == 1 || range.batches.len() <= max_bytes as usize);
            assert_eq!(range.producers, states[end as usize - 1]);
            let replayed = export(&log, &request(from, max_bytes)).unwrap().unwrap();
            assert_eq!(replayed.producers, range.producers);
            assert_eq!(range.offsets.start.0, from);
            let aborted: Vec<_> = range.aborted.iter().map(|txn| txn.last_offset.0).collect();
            assert_eq!(aborted, if from <= 6 && end > 1 { vec![6] } else { vec![] });
            bytes.extend_from_slice(&range.batches);
            (from, cursor) = (end, range.cursor);
        }
        assert_eq!(from, 10);
        assert!(bytes == stored[..stored.len() - transactional(3, 0).len()]);
    }
    let copy = export(&log, &ExportRequest { is_copy: true, ..request(0, 1 << 20) });
    assert!(copy.unwrap().unwrap().batches == stored);
}

#[test]
fn a_cursor_is_used_only_in_its_own_history() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, small());
    let states = fill(&log);
    let none = Producers::default().encode();
    let producers_after = |epoch| {
        let cursor = ExportCursor::resume(Offset(7), LeaderEpoch(epoch), &none, MirrorEpochs::NONE);
        log.export(&request(7, 0), &cursor.unwrap(), Offset(11)).unwrap().unwrap().producers
    };
    assert_eq!(producers_after(1), none);
    assert_eq!(producers_after(0), states[7]);
}

#[test]
fn gaps_belong_to_a_range_and_a_split_batch_is_exported_whole() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, small());
    for base_offset in [5i64, 20] {
        let mut bytes = batch(&[vec![1], vec![2]], None).to_vec();
        bytes[..8].copy_from_slice(&base_offset.to_be_bytes());
        bytes[12..16].fill(0);
        log.append(&[bytes.into()], Append { origin: Origin::Replication, ..client() }).unwrap();
    }
    let range = |from, until| {
        let request = ExportRequest { offsets: Offset(from)..Offset(until), ..request(0, 1 << 20) };
        export(&log, &request).unwrap().map(|it| (it.offsets.end.0, count(&it.batches)))
    };
    let ranges = [range(0, 10), range(8, 15), range(6, 21), range(20, 21), range(6, 99)];
    assert_eq!(ranges, [Some((10, 1)), Some((15, 0)), Some((7, 1)), None, Some((22, 2))]);
}

#[test]
fn damaged_and_evicted_records_are_never_exported() {
    // A base offset, a leader epoch and a record.
    for position in [7, 15, 100] {
        let dir = SimDir::new();
        let directory = directory(&dir);
        let log = create(&directory, small());
        let states = fill(&log);
        dir.corrupt("t-0/00000000000000000000.log", position, 1);
        let damaged = export(&log, &request(0, 1 << 20));
        assert!(matches!(damaged, Err(LogError::Corrupt { .. })) && log.segments().is_damaged());
        evict(&log, Offset(4)).unwrap();
        assert!(export(&log, &request(3, 0)).unwrap_err().evicted().is_some());
        assert_eq!(export(&log, &request(5, 0)).unwrap().unwrap().producers, states[5]);
    }
}
