//! Checks that the batches of a segment follow each other.
//!
//! A batch's CRC covers neither its base offset nor its leader epoch. Both rise within a log, so if one
//! falls, either this batch or the previous one is wrong. The earlier batches and the known epochs
//! show which. If they do not, both count as wrong.

use ottla_core::{
    base::{LeaderEpoch, Offset},
    protocol::batch::Header,
};

use crate::{
    epochs::{EpochStart, Epochs},
    error::Damage,
};

/// The first batch that cannot be right.
pub(crate) enum Wrong {
    This(Damage),
    Previous(Damage),
}

/// See the module.
pub(crate) struct Order<'a> {
    epochs: &'a Epochs,
    /// The end and the epoch of the previous batch.
    end: Offset,
    epoch: LeaderEpoch,
    /// Whether the previous batch follows a gap.
    follows_gap: bool,
    /// The epoch before the previous batch.
    epoch_before: LeaderEpoch,
}

impl<'a> Order<'a> {
    /// For the batches from offset `from` on. `is_first` is set at the start of the log.
    pub(crate) fn new(epochs: &'a Epochs, from: Offset, is_first: bool) -> Self {
        // No leader stamps a negative epoch.
        let epoch = epochs.of(from.plus(-1)).filter(|_| !is_first).unwrap_or(LeaderEpoch(0));
        Self { epochs, end: from, epoch, follows_gap: false, epoch_before: epoch }
    }

    pub(crate) fn check(&mut self, header: &Header) -> Result<(), Wrong> {
        let (base, epoch) = (header.base_offset, header.leader_epoch);
        if base < self.end {
            let damage = Damage::Offset { found: base, expected: self.end };
            // A base offset that was raised looks like a gap, until the next batch overlaps it.
            return Err(if self.follows_gap {
                Wrong::Previous(damage)
            } else {
                Wrong::This(damage)
            });
        }
        if epoch < self.epoch {
            let damage = Damage::Epoch { found: epoch, expected: self.epoch };
            // The previous batch is the outlier if its neighbours are in order without it, and the
            // known epochs do not confirm it.
            if self.epoch_before <= epoch && self.epochs.of(self.end.plus(-1)) != Some(self.epoch) {
                return Err(Wrong::Previous(damage));
            }
            // A checkpoint that merely ends in this epoch may be older than both batches.
            if !self.epochs.all().contains(&EpochStart { epoch, start_offset: self.end }) {
                return Err(Wrong::This(damage));
            }
        }
        self.follows_gap = base > self.end;
        self.end = header.next_offset();
        (self.epoch_before, self.epoch) = (self.epoch, epoch);
        Ok(())
    }
}
