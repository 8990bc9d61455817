//! A crashed follower of release 0.4.0 leaves its active segment padded with zeros to a whole block.

use std::io::IoSlice;

use super::{damage::Case, *};

const SEGMENT: &str = "t-0/00000000000000000000.log";
const BLOCK_BYTES: usize = 4_096;

fn append(log: &Log, size: usize) {
    log.append(&[batch(&[vec![7; size]], None)], client()).unwrap();
}

/// Pads the segment as that release does, and returns the size of its batches.
fn pad(dir: &SimDir) -> usize {
    let file = dir.open(SEGMENT, Open::Existing).unwrap();
    let len_bytes = file.len_bytes().unwrap() as usize;
    let zeros = vec![0; len_bytes.next_multiple_of(BLOCK_BYTES) - len_bytes];
    file.write_at(len_bytes as u64, &mut [IoSlice::new(&zeros)]).unwrap();
    file.sync_data().unwrap();
    len_bytes
}

#[test]
fn a_padded_segment_opens_with_its_synced_and_its_journaled_records() {
    for (journaled, seed) in (0..3).flat_map(|count| (0..8).map(move |seed| (count, seed))) {
        let (dir, _case) = (SimDir::new(), Case(format!("{journaled} journaled, seed {seed}")));
        let crashed = directory(&dir);
        let log = create(&crashed, Arc::default());
        append(&log, 5_000);
        log.flush().unwrap();
        pad(&dir);
        crashed.enable_journal(1 << 20, 1).unwrap();
        set_buffering(&crashed, &log, true).unwrap();
        // The first fits in the padding, and the second extends the file.
        for _ in 0..journaled {
            append(&log, 2_000);
            commit(&crashed, &log).unwrap();
        }
        dir.crash(seed);

        let restarted = directory(&dir);
        let (log, _) = restarted.load("t-0", Arc::default(), NOW_MS).unwrap();
        assert_undamaged(&restarted);
        let len_bytes = dir::read_all(&dir, SEGMENT).unwrap().len();
        assert_eq!(len_bytes, log.state.read().active().size_bytes() as usize);
        append(&log, 300);
        assert_eq!(read_all(&log).len(), journaled + 2);
    }
}

#[test]
fn padding_does_not_disguise_a_flipped_bit_as_a_torn_write() {
    let dir = SimDir::new();
    let crashed = directory(&dir);
    let log = create(&crashed, Arc::default());
    (0..2).for_each(|_| append(&log, 300));
    log.flush().unwrap();
    let start = pad(&dir) / 2;
    let backup = dir.backup();
    // Nothing contradicts a higher epoch in the last batch.
    for byte in (0..80).filter(|byte| !(12..16).contains(byte)) {
        let (dir, _case) = (SimDir::new(), Case(format!("byte {byte}")));
        dir.restore(&backup, "");
        dir.corrupt(SEGMENT, start + byte, 2);
        let (log, _) = directory(&dir).load("t-0", Arc::default(), NOW_MS).unwrap();
        assert_eq!((log.log_end_offset(), log.lost_tail().is_some()), (Offset(1), true));
    }
}
