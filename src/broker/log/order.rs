//! Whether the batches of a segment follow each other.
//!
//! A batch's CRC covers neither its base offset nor its leader epoch, which a broker stamps without
//! reading the rest. Damage to these shows only beside other batches: offsets and epochs both rise.
//! What falls behind shows that it or what came before is wrong; which of the two is seen from what
//! came before that, and from the checkpoint of epochs. Where neither tells, both count as wrong.

use super::{
    epochs::{EpochStart, Epochs},
    error::Damage,
    scan::{Found, Scan},
};
use crate::base::{LeaderEpoch, Offset};

/// The first batch of the segment at `base` that cannot be right, and why. Ends in silence where a header does not parse:
/// who reads the batches meets that too.
pub(super) fn first_wrong(base: Offset, batches: Scan, epochs: &Epochs) -> Option<(u64, Damage)> {
    let mut before: Option<Seen> = None;
    for found in batches.map_while(Result::ok) {
        // No leader stamps a negative one, and as the first one it has none before it to fall behind.
        if found.header.leader_epoch < LeaderEpoch(0) {
            let epoch = found.header.leader_epoch;
            let damage = Damage::Epoch { found: epoch, expected: LeaderEpoch(0) };
            return Some((found.position, damage));
        }
        let Some(last) = before else {
            let beyond_gap = (found.header.base_offset > base).then_some(found.position);
            before = Some(Seen { found, beyond_gap, epoch_before: LeaderEpoch(0) });
            continue;
        };
        let (header, end) = (found.header, last.found.header.next_offset());
        if header.base_offset < end {
            let damage = Damage::Offset { found: header.base_offset, expected: end };
            // Compaction leaves gaps, but what lies before one ends before what lies behind it.
            return Some((last.beyond_gap.unwrap_or(found.position), damage));
        }
        let epoch = last.found.header.leader_epoch;
        if header.leader_epoch < epoch {
            let damage = Damage::Epoch { found: header.leader_epoch, expected: epoch };
            let fits_without_last = last.epoch_before <= header.leader_epoch;
            if fits_without_last && epochs.of(last.found.header.base_offset) != Some(epoch) {
                return Some((last.found.position, damage));
            }
            // That the checkpoint ends in this epoch says nothing: it may be older than both batches.
            if !epochs.all().contains(&EpochStart { epoch: header.leader_epoch, start_offset: end })
            {
                return Some((found.position, damage));
            }
        }
        before = Some(Seen {
            found,
            beyond_gap: (header.base_offset > end).then_some(found.position),
            epoch_before: epoch,
        });
    }
    None
}

/// The batch before, and what is to be known of it.
struct Seen {
    found: Found,
    /// Where it begins, if there is a gap before it.
    beyond_gap: Option<u64>,
    /// That of the one before it.
    epoch_before: LeaderEpoch,
}
