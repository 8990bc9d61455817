//! A bit that flips while a node is away, as it starts again.

use ottla_core::protocol::batch::HEADER_BYTES;
use proptest::prelude::*;

use super::*;

/// Where a batch has its leader epoch, which its CRC does not cover, as its base offset.
const LEADER_EPOCH: std::ops::Range<usize> = 12..16;
const FILE: &str = "t-0/00000000000000000000.log";

/// The bytes of the only segment.
fn bytes(dir: &SimDir) -> Vec<u8> {
    let file = dir.open(FILE, Open::Existing).unwrap();
    let mut bytes = vec![0; file.len_bytes().unwrap() as usize];
    let read = file.read_at(0, &mut bytes).unwrap();
    bytes.truncate(read);
    bytes
}

fn epoch_of(batch: &[u8]) -> u32 {
    u32::from_be_bytes(batch[LEADER_EPOCH].try_into().unwrap())
}

/// How many batches of these epochs are kept where the last one's has lost `bit`, and the checkpoint knows
/// only of the first.
fn kept_of(epochs: &[i32], bit: u8) -> i64 {
    let dir = SimDir::new();
    let directory = directory(&dir);
    let log = create(&directory, Arc::default());
    let mut last = 0;
    for epoch in epochs {
        last = bytes(&dir).len();
        let append = Append { leader_epoch: LeaderEpoch(*epoch), ..client() };
        log.append(&[batch(&[vec![0]], None)], append).unwrap();
        if last == 0 {
            log.checkpoint_epochs().unwrap();
        }
    }
    log.flush().unwrap();
    drop((log, directory));
    dir.kill();
    dir.corrupt(FILE, last + LEADER_EPOCH.end - 1, bit);
    let (log, _) = super::directory(&dir).load("t-0", Arc::default(), NOW_MS).unwrap();
    log.log_end_offset().0
}

#[test]
fn an_old_checkpoint_does_not_vouch_for_a_batch_that_falls_back_to_its_epoch() {
    assert_eq!(kept_of(&[1, 3, 3, 3], 2), 3);
}

#[test]
fn a_batch_that_falls_behind_two_others_is_cut_alone() {
    assert_eq!(kept_of(&[2, 3, 3], 2), 2);
}

proptest! {
    /// What the CRC covers and what it does not: unless the segment is marked as damaged, the rest of
    /// the log is a part of what was there, to the byte.
    #[test]
    fn a_flipped_bit_is_never_taken_for_what_was_written(
        epochs in prop::collection::vec((0..3u32, 1..4usize), 2..12),
        flipped in any::<prop::sample::Index>(),
        header_only in any::<bool>(),
        checkpointed in 0..12usize,
        bit in 0..8u32,
    ) {
        let dir = SimDir::new();
        let directory = directory(&dir);
        let log = create(&directory, Arc::default());
        let (mut epoch, mut ends) = (1, vec![0]);
        for (step, records) in &epochs {
            epoch += *step as i32;
            let append = Append { leader_epoch: LeaderEpoch(epoch), ..client() };
            let values = vec![b"value".to_vec(); *records];
            log.append(&[batch(&values, None)], append).unwrap();
            if ends.len() <= checkpointed {
                log.checkpoint_epochs().unwrap();
            }
            ends.push(bytes(&dir).len());
        }
        log.flush().unwrap();
        drop((log, directory));
        dir.kill();
        let written = bytes(&dir);

        // The last batch has none after it that it could contradict.
        let all = ends[ends.len() - 2];
        let (at, of) = if header_only {
            let headers = (ends.len() - 2) * HEADER_BYTES;
            let (of, at) = (flipped.index(headers) / HEADER_BYTES, flipped.index(headers));
            (ends[of] + at % HEADER_BYTES, of)
        } else {
            let at = flipped.index(all);
            (at, ends.partition_point(|end| *end <= at) - 1)
        };
        dir.corrupt(FILE, at, 1 << bit);
        let rotten = bytes(&dir);
        let mut first_cut = of;
        if LEADER_EPOCH.contains(&(at - ends[of])) {
            let back = |by| of.checked_sub(by).map_or(0, |one| epoch_of(&written[ends[one]..]));
            let (found, after) = (epoch_of(&rotten[ends[of]..]), epoch_of(&written[ends[of + 1]..]));
            // One that lies between those around it may be right.
            prop_assume!(!(back(1)..=after).contains(&found));
            // The log would be in order without the batch before, too, of which the checkpoint knows nothing.
            if (back(2)..back(1)).contains(&found) && of > checkpointed {
                first_cut -= 1;
            }
        }

        let directory = super::directory(&dir);
        let (log, recovery) = directory.load("t-0", Arc::default(), NOW_MS).unwrap();
        if log.segments().is_damaged() {
            prop_assert!(log.read(Offset::ZERO, log.log_end_offset(), 1, true).is_err());
            return Ok(());
        }
        let kept = bytes(&dir);
        prop_assert!(written.starts_with(&kept), "byte {at} of batch {of} was taken");
        prop_assert!(recovery.cut.is_some());
        prop_assert!(log.log_end_offset() < Offset(epochs.iter().map(|it| it.1 as i64).sum()));
        prop_assert_eq!(kept.len(), ends[first_cut]);
    }
}
