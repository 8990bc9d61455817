//! Direct writes: a torn one harms no flushed record, and padding neither stays nor hides damage.

use std::io::IoSlice;

use super::{damage::Case, *};

const SEGMENT: &str = "t-0/00000000000000000000.log";
const BLOCK: usize = 4_096;
const BUDGET_BYTES: usize = 256 << 10;

/// A busy follower, whose direct writes have 256 bytes to 8 KiB.
struct Follower {
    directory: LogDirectory,
    log: Arc<Log>,
    /// What its segments must hold.
    bytes: Vec<u8>,
}

impl Follower {
    fn new(directory: LogDirectory) -> Self {
        directory.enable_journal(1 << 20, 1).unwrap();
        directory.enable_direct_writes(BUDGET_BYTES as u64);
        let log = create(&directory, Arc::default());
        log.flush().unwrap();
        log.set_unread(true);
        set_buffering(&directory, &log, true).unwrap();
        Self { directory, log, bytes: Vec::new() }
    }

    /// Has flushed one record of each size.
    fn flushed(dir: &SimDir, sizes: &[usize]) -> Self {
        let mut follower = Self::new(directory(dir));
        for size in sizes {
            follower.append(*size);
            follower.log.flush().unwrap();
            assert!(content(dir) == follower.padded(), "after {size} bytes");
        }
        follower
    }

    fn append(&mut self, size: usize) {
        let value = vec![self.log.log_end_offset().0 as u8 + 1; size];
        let batch = as_replicated(&self.log, &batch(&[value], None), LeaderEpoch(1));
        self.bytes.extend_from_slice(&batch);
        self.log.append(&[batch], Append { origin: Origin::Replication, ..client() }).unwrap();
    }

    fn padded(&self) -> Vec<u8> {
        let mut padded = self.bytes.clone();
        padded.resize(padded.len().next_multiple_of(BLOCK), 0);
        padded
    }

    fn buffered_bytes(&self) -> usize {
        self.directory.buffered_bytes()
    }
}

fn content(dir: &SimDir) -> Vec<u8> {
    dir::read_all(dir, SEGMENT).unwrap()
}

/// The number of records after a restart, which must find no damage.
fn recovered(dir: &SimDir) -> usize {
    let directory = directory(dir);
    let (log, _) = directory.load("t-0", Arc::default(), NOW_MS).unwrap();
    assert_undamaged(&directory);
    read_all(&log).len()
}

#[test]
fn a_flush_takes_one_write_and_one_sync_and_its_appends_take_none() {
    let dir = SimDir::new();
    let mut follower = Follower::flushed(&dir, &[1_000]);
    let kinds = [SimOperation::Read, SimOperation::Write, SimOperation::Sync];
    let count = || kinds.map(|kind| dir.operations(kind));
    let [reads, writes, syncs] = count();
    (0..3).for_each(|_| follower.append(2_000));
    assert_eq!(count(), [reads, writes, syncs]);
    follower.log.flush().unwrap();
    assert_eq!((count(), follower.buffered_bytes()), ([reads, writes + 1, syncs + 1], 0));
    assert_eq!(follower.directory.direct_writes(), 2);
}

#[test]
fn no_torn_rewrite_of_a_partly_filled_block_harms_its_flushed_records() {
    let dir = SimDir::new();
    let mut follower = Follower::flushed(&dir, &[5_000, 1_500]);
    follower.directory.checkpoint().unwrap();
    let before = dir.backup();
    follower.append(2_000);
    follower.log.flush().unwrap();
    let after = content(&dir);
    assert_eq!((before.content(SEGMENT).unwrap().len(), after.len()), (2 * BLOCK, 3 * BLOCK));
    // Sector 11 has only flushed bytes, sector 12 has both, and the new batch ends in sector 17.
    for written in 0..128 {
        let (torn, _case) = (SimDir::new(), Case(format!("sectors {written:07b}")));
        torn.restore(&before, "");
        let file = torn.open(SEGMENT, Open::Existing).unwrap();
        for at in (0..7).filter(|bit| written & (1 << bit) != 0).map(|bit| (11 + bit) * 512) {
            file.write_at(at as u64, &mut [IoSlice::new(&after[at..at + 512])]).unwrap();
        }
        let is_whole = content(&torn).starts_with(&follower.bytes);
        assert_eq!(recovered(&torn), 2 + usize::from(is_whole));
    }
}

#[test]
fn a_roll_and_a_clean_shutdown_remove_the_padding_durably() {
    let endings: [fn(&Follower); 2] = [
        |it| it.log.appender().roll(it.log.log_end_offset(), NOW_MS).unwrap(),
        |it| it.directory.close().unwrap(),
    ];
    for (end, seed) in endings.iter().flat_map(|end| (0..12).map(move |seed| (end, seed))) {
        let dir = SimDir::new();
        let follower = Follower::flushed(&dir, &[300, 20_000, 300]);
        if seed % 2 == 1 {
            // A quiet directory removes it too, but without a sync.
            follower.directory.set_buffering(false).unwrap();
            assert!(content(&dir) == follower.bytes);
        }
        end(&follower);
        dir.crash(seed);
        assert!(content(&dir) == follower.bytes);
        assert_eq!(recovered(&dir), 3);
    }
}

#[test]
fn on_a_real_file_system_reads_and_changes_of_role_see_every_direct_write() {
    let root = tempfile::tempdir().unwrap();
    let directory = LogDirectory::open(Arc::new(StdDir::create(root.path()).unwrap())).unwrap();
    let mut follower = Follower::new(directory);
    for (count, size) in (1..=20).zip([300, 20_000, 700, 5_000].into_iter().cycle()) {
        follower.log.set_unread(count % 3 != 0);
        follower.append(size);
        follower.log.flush().unwrap();
        assert_eq!(read_all(&follower.log).len(), count);
    }
    assert_undamaged(&follower.directory);
    follower.directory.close().unwrap();
    assert!(std::fs::read(root.path().join(SEGMENT)).unwrap() == follower.bytes);
}

#[test]
fn a_journaled_log_keeps_its_batches_in_the_buffer_until_the_budget_is_full() {
    let dir = SimDir::new();
    let mut follower = Follower::flushed(&dir, &[]);
    follower.append(3_000);
    follower.append(7_000);
    commit(&follower.directory, &follower.log).unwrap();
    assert!(content(&dir).is_empty() && follower.buffered_bytes() > 10_000);
    for _ in 0..20 {
        follower.append(20_000);
        commit(&follower.directory, &follower.log).unwrap();
        assert!(follower.buffered_bytes() <= BUDGET_BYTES);
    }
    dir.crash(1);
    assert_eq!(recovered(&dir), 22);
}

#[test]
fn a_flush_succeeds_if_only_the_padding_lacks_space() {
    let dir = SimDir::new();
    let mut follower = Follower::flushed(&dir, &[]);
    follower.append(5_000);
    let space = dir.space().unwrap();
    let used_bytes = space.total_bytes - space.usable_bytes;
    dir.set_quota(Some(used_bytes + 4_500));
    assert!(follower.log.flush().unwrap_err().is_no_space());
    dir.set_quota(Some(used_bytes + 6_000));
    assert_eq!(follower.log.flush().unwrap(), Offset(1));
    follower.log.write_buffer().unwrap();
    assert!(content(&dir) == follower.bytes);
}

#[test]
fn a_file_that_has_replaced_the_segment_gets_no_direct_write() {
    let dir = SimDir::new();
    let mut follower = Follower::flushed(&dir, &[1_000]);
    dir::replace(&dir, SEGMENT, b"another file").unwrap();
    follower.append(10_000);
    // As if the file were replaced just after a flush has checked it.
    follower.log.flusher().flush().unwrap();
    assert_eq!(content(&dir), b"another file");
    follower.log.flush().unwrap();
    assert!(content(&dir).starts_with(&follower.bytes));
}

#[test]
fn padding_does_not_disguise_a_flipped_bit_as_a_torn_write() {
    let dir = SimDir::new();
    let start = Follower::flushed(&dir, &[300, 300]).bytes.len() / 2;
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
