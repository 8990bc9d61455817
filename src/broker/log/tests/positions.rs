//! Cached batch positions: they save file reads, and never change what a read returns.

use std::{
    io::{self, IoSlice},
    sync::Weak,
};

use proptest::prelude::*;

use super::*;
use crate::segment::{Kind, Segment};

fn append(log: &Log, records: usize, value_bytes: usize) -> u32 {
    let batch = batch(&vec![vec![0; value_bytes]; records], None);
    log.append(std::slice::from_ref(&batch), client()).unwrap();
    batch.len() as u32
}

fn limits(upper_bound: Offset, max_bytes: u32) -> ReadLimits {
    ReadLimits { upper_bound, max_bytes, at_least_one: true }
}

#[test]
fn cost_of_a_sequential_read_is_one_index_block_one_header_and_its_batches() {
    let dir = SimDir::new();
    let log = create(&directory(&dir), Arc::default());
    let size = (0..3_000).map(|_| append(&log, 1, 4_100)).max().unwrap();
    let end = log.log_end_offset();
    // Two readers alternate in one segment.
    let read = |step: i64| {
        for start in [0, 1_000] {
            let slice = log.read(Offset(start + 50 * step), end, 50 * size + 9, true).unwrap();
            assert_eq!(slice.unwrap().len_bytes, 50 * size);
        }
    };
    read(0);
    let before = dir.reads();
    (1..=10).for_each(read);
    assert_eq!(dir.reads() - before, 2 * 10 * (2 + 2), "50 batches are verified in two reads");
}

#[test]
fn cost_of_a_tail_read_is_no_file_read_once_the_cache_covers_the_lag() {
    let dir = SimDir::new();
    let log = create(&directory(&dir), Arc::default());
    let mut misses = 0;
    for _ in 0..20 {
        let from = log.log_end_offset();
        let size = (0..60).map(|_| append(&log, 1, 10)).max().unwrap();
        let (upper_bound, before) = (from.plus(55), dir.reads());
        match log.read_cached(from, limits(upper_bound, 1 << 20), true).unwrap() {
            CachedRead::Batches(found) => assert_eq!(found.slice.len_bytes(), 55 * size),
            _ => misses += 1,
        }
        assert_eq!(dir.reads(), before);
        log.read(from, upper_bound, 1 << 20, true).unwrap();
    }
    assert_eq!(misses, 3, "each miss doubles the cache, from 8 to 64 batches");
}

#[test]
fn a_committed_read_misses_only_if_an_abort_may_concern_it() {
    let log = create(&directory(&SimDir::new()), Arc::default());
    let producer = Producer { id: ProducerId(1), epoch: ProducerEpoch(0), base_sequence: 0 };
    let attributes = Attributes(0).with_transactional(true);
    let options = BatchOptions { producer, attributes, ..BatchOptions::default() };
    let how = Append { origin: Origin::Coordinator, ..client() };
    log.append(&[build(options, &[vec![0]], NOW_MS)], client()).unwrap();
    log.append(&[marker(1, false)], how).unwrap();
    append(&log, 1, 1);
    let misses = |from, needs_aborted| {
        let read = log.read_cached(Offset(from), limits(Offset(3), 1 << 20), needs_aborted);
        matches!(read.unwrap(), CachedRead::Miss)
    };
    assert!(misses(0, true) && misses(1, true));
    assert!(!misses(2, true) && !misses(0, false));
}

/// Fails the test if it is used while its segment's state is locked.
#[derive(Debug)]
struct Unlocked(Arc<dyn File>, Weak<Segment>);

impl Unlocked {
    fn file(&self) -> &dyn File {
        assert!(!self.1.upgrade().unwrap().state.is_locked());
        &*self.0
    }
}

impl File for Unlocked {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.file().write_at(position, parts)
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file().read_at(position, buffer)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        self.file().len_bytes()
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.file().set_len(len_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file().sync_data()
    }

    fn is_cached(&self, position: u64, length: usize) -> bool {
        self.file().is_cached(position, length)
    }
}

#[test]
fn a_segment_is_not_locked_during_file_io() {
    let config = Arc::new(LogConfig { index_interval_bytes: 0, ..LogConfig::default() });
    let log = create(&directory(&SimDir::new()), config);
    let segment = Arc::clone(log.state.read().active());
    let files = Kind::ALL.map(|kind| -> Arc<dyn File> {
        let file = segment.unbuffered_file(&log.disk, kind).unwrap();
        Arc::new(Unlocked(file, Arc::downgrade(&segment)))
    });
    segment.pin(files);
    for _ in 0..300 {
        append(&log, 1, 1);
    }
    let [first_offset, last_offset, last_stable_offset] = [200, 201, 202].map(Offset);
    let txn =
        AbortedTxn { producer_id: ProducerId(1), first_offset, last_offset, last_stable_offset };
    segment.add_aborted(&log.disk, txn).unwrap();
    log.truncate_to(Offset(100)).unwrap();
    assert_eq!((read_all(&log).len(), segment.aborted_count()), (100, 0));
}

/// A batch in the model: its offsets, size and segment.
type Stored = (std::ops::Range<i64>, u32, Offset);

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn reads_match_a_model_through_appends_truncations_and_deletions(
        steps in prop::collection::vec((0..20u8, 0..1_000i64, 0..1_000i64, 0..3_000u32), 1..200),
    ) {
        let log = create(&directory(&SimDir::new()), small());
        let mut model: Vec<Stored> = Vec::new();
        for (kind, a, b, max_bytes) in steps {
            let (start, end) = (log.log_start_offset().0, log.log_end_offset().0);
            let [from, upper] = [a, b].map(|n| end - n % (end - start + 1));
            match kind {
                0..10 => {
                    let size = append(&log, 1 + a as usize % 3, b as usize % 60);
                    model.push((end..log.log_end_offset().0, size, log.state.read().active().base));
                }
                10 => {
                    log.truncate_to(Offset(from.max(upper))).unwrap();
                    let (end, is_empty) = (log.log_end_offset().0, log.segments().size_bytes() == 0);
                    model.retain(|(offsets, ..)| offsets.end <= end && !is_empty);
                }
                11 => drop(log.delete_records(Offset(from.min(upper)), Offset(end)).unwrap()),
                _ => {
                    let visible = |(offsets, ..): &&Stored| from < offsets.end && offsets.end <= upper;
                    let visible: Vec<_> = model.iter().filter(visible).collect();
                    let mut expected = 0;
                    for (_, size, segment) in &visible {
                        if expected > 0 && (expected + size > max_bytes || *segment != visible[0].2) {
                            break;
                        }
                        expected += size;
                    }
                    let (from, upper) = (Offset(from), Offset(upper));
                    match log.read_cached(from, limits(upper, max_bytes), false).unwrap() {
                        CachedRead::Miss => {}
                        CachedRead::Nothing => prop_assert_eq!(expected, 0),
                        CachedRead::Batches(found) => {
                            prop_assert_eq!(found.slice.len_bytes(), expected);
                            prop_assert_eq!(found.base_offset.0, visible[0].0.start);
                        }
                    }
                    let slice = log.read(from, upper, max_bytes, true).unwrap();
                    prop_assert_eq!(slice.as_ref().map_or(0, |slice| slice.len_bytes), expected);
                    if let Some(slice) = slice {
                        let mut bytes = vec![0; expected as usize];
                        slice.read_at(0, &mut bytes).unwrap();
                        let batches = Batches::parse_stored(bytes.into()).unwrap();
                        prop_assert_eq!(batches[0].base_offset().0, visible[0].0.start);
                        prop_assert!(slice.is_cut || batches.len() == visible.len());
                    }
                }
            }
        }
    }
}
