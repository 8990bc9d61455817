//! Where each leader epoch begins in a log (KIP-101), and `leader-epoch-checkpoint`.
//!
//! Invariant: epochs and their start offsets both rise from entry to entry.

use ottla_core::{
    base::{LeaderEpoch, Offset},
    protocol::batch::Header,
};

use super::error::Damage;

/// A leader epoch and the first offset written in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochStart {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// The log end offset when it began.
    pub start_offset: Offset,
}

/// The leader epochs of a log, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Epochs(Vec<EpochStart>);

impl Epochs {
    /// Records that `epoch` starts at `start_offset`. Returns false if that offset has this epoch
    /// already, or the epoch is negative.
    ///
    /// Only the entries that contradict it are dropped: later epochs, and starts at or beyond it.
    pub(crate) fn assign(&mut self, epoch: LeaderEpoch, start_offset: Offset) -> bool {
        if epoch.0 < 0 || self.of(start_offset) == Some(epoch) {
            return false;
        }
        self.0.retain(|entry| entry.epoch <= epoch && entry.start_offset < start_offset);
        if self.latest().is_none_or(|latest| latest.epoch < epoch) {
            self.0.push(EpochStart { epoch, start_offset });
        }
        true
    }

    /// Adds an entry if it follows the latest one, and returns whether it does.
    pub(super) fn push(&mut self, epoch: LeaderEpoch, start_offset: Offset) -> bool {
        let follows =
            |latest: EpochStart| latest.epoch < epoch && latest.start_offset < start_offset;
        let is_valid = epoch.0 >= 0 && self.latest().is_none_or(follows);
        self.0.extend(is_valid.then_some(EpochStart { epoch, start_offset }));
        is_valid
    }

    /// Fails if the batch has another epoch than the one that is known for its offsets.
    pub(super) fn check(&self, header: &Header) -> Result<(), Damage> {
        let found = header.leader_epoch;
        let expected = self.of(header.last_offset()).unwrap_or(found);
        if found == expected { Ok(()) } else { Err(Damage::Epoch { found, expected }) }
    }

    /// Whether the entries are right for a batch. They need not reach below `log_start`.
    pub(super) fn describes(&self, header: &Header, log_start: Offset) -> bool {
        let (epoch, last) = (header.leader_epoch, header.last_offset());
        let first = log_start.clamp(header.base_offset, last);
        match self.of(last) {
            Some(known) => known == epoch && self.of(first) == Some(epoch),
            None => epoch.0 < 0 || (last < log_start && !self.0.is_empty()),
        }
    }

    /// Whether the newest epoch begins at `offset`.
    pub(crate) fn begins_at(&self, offset: Offset) -> bool {
        self.latest().is_some_and(|latest| latest.start_offset == offset)
    }

    pub(crate) fn latest(&self) -> Option<EpochStart> {
        self.0.last().copied()
    }

    pub(crate) fn all(&self) -> &[EpochStart] {
        &self.0
    }

    /// The largest epoch that is not above `epoch`, and its end offset. `None` if `epoch` is
    /// negative or above the latest one, or if there are no epochs.
    pub(crate) fn end_offset(
        &self,
        epoch: LeaderEpoch,
        log_end_offset: Offset,
    ) -> Option<(LeaderEpoch, Offset)> {
        let latest = self.latest()?;
        if epoch == latest.epoch {
            return Some((epoch, log_end_offset));
        }
        if epoch > latest.epoch || epoch.0 < 0 {
            return None;
        }
        // `epoch` is below the latest one here, so `above` is the index of an entry.
        let above = self.0.partition_point(|entry| entry.epoch <= epoch);
        match above.checked_sub(1) {
            Some(at) => Some((self.0[at].epoch, self.0[above].start_offset)),
            // An epoch before all known ones ends where the first one starts.
            None => Some((epoch, self.0[0].start_offset)),
        }
    }

    /// The epoch of a record.
    pub(crate) fn of(&self, offset: Offset) -> Option<LeaderEpoch> {
        let above = self.0.partition_point(|entry| entry.start_offset <= offset);
        above.checked_sub(1).map(|at| self.0[at].epoch)
    }

    /// Drops the epochs that start at or after `offset`. Returns whether there were any.
    pub(crate) fn truncate_from_end(&mut self, offset: Offset) -> bool {
        let before = self.0.len();
        self.0.retain(|entry| entry.start_offset < offset);
        self.0.len() != before
    }

    /// Drops epochs that end before `offset`, which becomes the start of the oldest that is left.
    pub(crate) fn truncate_from_start(&mut self, offset: Offset) -> bool {
        let above = self.0.partition_point(|entry| entry.start_offset <= offset);
        let Some(first) = above.checked_sub(1) else { return false };
        if first == 0 && self.0[0].start_offset == offset {
            return false;
        }
        self.0.drain(..first);
        self.0[0].start_offset = offset;
        true
    }

    pub(crate) fn encode(&self) -> String {
        let mut text = format!("0\n{}\n", self.0.len());
        for entry in &self.0 {
            text.push_str(&format!("{} {}\n", entry.epoch, entry.start_offset));
        }
        text
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Damage> {
        let mut epochs = Self::default();
        for line in super::checkpoint::parse_lines(bytes)? {
            let (epoch, offset) = line.split_once(' ').ok_or(Damage::Format)?;
            let entry = epoch.parse().ok().zip(offset.parse().ok());
            if !entry.is_some_and(|(epoch, at)| epochs.push(LeaderEpoch(epoch), Offset(at))) {
                return Err(Damage::Format);
            }
        }
        Ok(epochs)
    }
}
