//! A cut takes back what the batches that go did to their producers.

use proptest::prelude::*;

use super::*;

/// Takes any sequence numbers, and several batches at once.
fn unchecked() -> Append {
    Append { origin: Origin::Coordinator, ..client() }
}

#[test]
fn to_cut_off_what_is_not_committed_reads_only_the_end_of_the_log() {
    let dir = SimDir::new();
    let directory = directory(&dir);
    let log = create(&directory, Arc::default());
    let append = |sequence| log.append(&[batch(&[vec![0; 4096]], Some((1, sequence)))], client());
    for sequence in 0..500 {
        append(sequence).unwrap();
    }
    log.producers().high_watermark_moved(Offset(490));
    let path_contains = ".log".to_owned();
    dir.inject(SimFault { operation: SimOperation::Read, path_contains, after: 20, errno: 5 });
    log.truncate_to(Offset(492)).unwrap();
    assert!(append(487).unwrap().duplicate, "the last five are known");
    assert!(!append(492).unwrap().duplicate);
}

#[test]
fn more_can_be_cut_off_than_is_remembered() {
    let directory = directory(&SimDir::new());
    let log = create(&directory, Arc::default());
    let batches: Vec<_> = (0..3_000).map(|id| batch(&[vec![0]], Some((id, 0)))).collect();
    for batches in batches.chunks(1_500) {
        log.append(batches, unchecked()).unwrap();
    }
    log.truncate_to(Offset(1_600)).unwrap();
    assert_eq!(log.producers().active().len(), 1_600);
}

#[derive(Debug, Clone)]
enum Step {
    Append(Vec<Bytes>),
    Commit { back: i64 },
    Cut { back: i64 },
}

fn any_batch() -> impl Strategy<Value = Bytes> {
    let values = || [vec![0; 100], vec![1; 100]];
    let transactional = move |(id, base_sequence)| {
        let producer = Producer { id: ProducerId(id), epoch: ProducerEpoch(0), base_sequence };
        let attributes = Attributes(0).with_transactional(true);
        build(BatchOptions { producer, attributes, ..BatchOptions::default() }, &values(), NOW_MS)
    };
    prop_oneof![
        prop::option::of((0..2i64, 0..100)).prop_map(move |producer| batch(&values(), producer)),
        (2..4i64, 0..100).prop_map(transactional),
        (2..4i64, any::<bool>()).prop_map(|(id, committed)| marker(id, committed)),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => prop::collection::vec(any_batch(), 1..5).prop_map(Step::Append),
        1 => (0..20i64).prop_map(|back| Step::Commit { back }),
        1 => (1..20i64).prop_map(|back| Step::Cut { back }),
    ]
}

proptest! {
    #[test]
    fn after_any_cut_the_producers_are_a_replay(steps in prop::collection::vec(step(), 1..60)) {
        let directory = directory(&SimDir::new());
        let log = create(&directory, small());
        for step in steps {
            let before_end = |back: i64| log.log_end_offset().plus(-back).max(Offset::ZERO);
            match step {
                Step::Append(batches) => drop(log.append(&batches, unchecked()).unwrap()),
                Step::Commit { back } => _ = log.producers().high_watermark_moved(before_end(back)),
                Step::Cut { back } => log.truncate_to(before_end(back)).unwrap(),
            }
            let (replayed, end) = (replayed(&log), log.log_end_offset());
            prop_assert_eq!(log.state.read().producers.encode(), replayed.encode());
            prop_assert_eq!(log.producers().first_unstable_offset(end), replayed.first_unstable_offset(end));
        }
    }
}
