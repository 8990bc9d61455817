//! Where each leader epoch begins in a log (KIP-101), and `leader-epoch-checkpoint`.
//!
//! Invariants:
//! - Epochs and their start offsets both rise from entry to entry.
//! - The marks of [`EpochCheckpoint`] are cleared only by a write of the file, under the `Flusher`.

use std::sync::atomic::{AtomicBool, Ordering};

use ottla_core::{
    base::{LeaderEpoch, Offset},
    protocol::batch::Header,
};

use super::{
    checkpoint::LEADER_EPOCHS,
    error::{Damage, LogError},
    fs::disk::Disk,
    integrity::small_files::Stored,
    invariants::StateLock,
    partition::Log,
    write::flush::Flusher,
};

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

/// How `leader-epoch-checkpoint` differs from the epochs in memory.
#[derive(Debug, Default)]
pub(crate) struct EpochCheckpoint {
    /// Whether the file may be wrong.
    is_dirty: AtomicBool,
    /// Whether it only lacks epochs, which recovery finds in the segments that it checks.
    is_behind: AtomicBool,
}

impl EpochCheckpoint {
    pub(crate) fn is_dirty(&self) -> bool {
        self.is_dirty.load(Ordering::Acquire)
    }

    pub(crate) fn mark_dirty(&self) {
        self.is_dirty.store(true, Ordering::Release);
    }

    pub(crate) fn mark_behind(&self) {
        self.is_behind.store(true, Ordering::Release);
    }
}

impl Flusher<'_> {
    /// Writes the leader epochs, if they have changed.
    pub(crate) fn write_epochs(&self) -> Result<(), LogError> {
        let EpochCheckpoint { is_dirty, is_behind } = &self.epoch_checkpoint;
        // Cleared before the epochs are read, so that a concurrent change sets them again. A write
        // that lacks space can be repeated, so a failure restores them.
        let [dirty, behind] = [is_dirty, is_behind].map(|is| is.swap(false, Ordering::AcqRel));
        if !dirty && !behind {
            return Ok(());
        }
        let epochs = self.epochs().with_records();
        let path = format!("{}/{LEADER_EPOCHS}", self.name);
        self.disk.replace(&path, epochs.encode().as_bytes()).inspect_err(|_| {
            is_dirty.fetch_or(dirty, Ordering::AcqRel);
            is_behind.fetch_or(behind, Ordering::AcqRel);
        })
    }
}

/// The leader epochs of an open log. It holds no lock between calls.
pub struct LeaderEpochs<'a> {
    state: &'a StateLock,
    checkpoint: &'a EpochCheckpoint,
}

impl Log {
    pub const fn epochs(&self) -> LeaderEpochs<'_> {
        LeaderEpochs { state: &self.state, checkpoint: &self.epoch_checkpoint }
    }
}

impl LeaderEpochs<'_> {
    /// The leader epochs, oldest first.
    #[must_use]
    pub fn all(&self) -> Vec<EpochStart> {
        self.state.read().epochs.all().to_vec()
    }

    /// The newest leader epoch that the log knows.
    #[must_use]
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.state.read().epochs.latest().map(|latest| latest.epoch)
    }

    /// The largest epoch not above `epoch` and its end offset (KIP-101, KIP-279).
    #[must_use]
    pub fn end_offset(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let state = self.state.read();
        state.epochs.end_offset(epoch, state.log_end_offset)
    }

    /// Records that a leader epoch starts at the log's end. The caller must not append meanwhile.
    /// The epoch becomes durable with the flush of its first record, before which no reader can
    /// have seen it.
    pub fn assign(&self, epoch: LeaderEpoch) {
        let mut state = self.state.write();
        let end = state.log_end_offset;
        state.epochs.assign(epoch, end);
    }

    /// Forgets a leader epoch without records, as a restart does. The caller must not append
    /// meanwhile.
    pub fn forget_empty(&self) {
        let mut state = self.state.write();
        let end = state.log_end_offset;
        state.epochs.truncate_from_end(end);
    }

    /// The leader epochs and the log end offset at one moment.
    pub fn all_and_end(&self) -> (Vec<EpochStart>, Offset) {
        let state = self.state.read();
        (state.epochs.all().to_vec(), state.log_end_offset)
    }

    /// The leader epoch of the record at `offset`. It is known in damaged ranges too.
    pub fn at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let state = self.state.read();
        state.epochs.of(offset).filter(|_| offset < state.log_end_offset)
    }

    /// The end of the batches whose leader epoch is below `epoch`. If they are all deleted, this may
    /// be the log start offset.
    pub fn end_before(&self, epoch: LeaderEpoch) -> Offset {
        let state = self.state.read();
        let first = state.epochs.all().iter().find(|entry| entry.epoch >= epoch);
        first.map_or(state.log_end_offset, |entry| entry.start_offset)
    }

    pub(crate) fn has_batches_since(&self, epoch: LeaderEpoch) -> bool {
        // In this order, so that a concurrent append cannot make it true.
        let end = self.state.read().log_end_offset;
        self.end_before(epoch) < end
    }

    /// Whether leader epochs have started since [`Log::checkpoint_epochs`].
    pub fn needs_checkpoint(&self) -> bool {
        self.checkpoint.is_behind.load(Ordering::Acquire)
    }

    /// An epoch without records is not stored, because records of the previous one may still follow.
    pub(crate) fn with_records(&self) -> Epochs {
        let state = self.state.read();
        let mut epochs = state.epochs.clone();
        epochs.truncate_from_end(state.log_end_offset);
        epochs
    }

    /// Rewrites the checkpoint of a log that was just opened, if `stored` differs from its epochs.
    pub(crate) fn recover_checkpoint(
        &self,
        disk: &Disk,
        log: &str,
        stored: &Stored<Epochs>,
        was_clean: bool,
    ) -> Result<(), LogError> {
        let epochs = self.with_records();
        let is_unneeded = *stored == Stored::Missing && epochs.latest().is_none();
        if is_unneeded || stored.valid() == Some(&epochs) {
            return Ok(());
        }
        // Kafka also stores an epoch that has no records.
        let is_wrong = stored.valid().is_none_or(|stored| !stored.all().starts_with(epochs.all()));
        let file = format!("{log}/{LEADER_EPOCHS}");
        stored.rewrite(disk, &file, epochs.encode(), was_clean && is_wrong)
    }
}
