//! The log of a partition that is, or was, a cluster link's mirror.
//!
//! Recovery runs without metadata, so the file `ottla-mirror` stores what the log has applied of it
//! ([`MirrorEpochs`]). Other logs have no such file.
//!
//! Invariants:
//! - The file is durable before a batch of a leader epoch that it affects is appended.
//! - It is written after the truncation that it records, so a crash only repeats the truncation.
//! - Batches below `mirrored_below` leave no producer state but open transactions, neither in memory
//!   nor in a snapshot.

use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset},
    link::{MirrorPartition, Phase, Truncation},
    protocol::{
        batch::{HEADER_BYTES, Header},
        compression::Compression,
    },
};
use tracing::warn;

use super::{
    checkpoint::{MIRROR, parse_lines},
    error::{AppendError, Damage, LogError, Operation},
    integrity::{manifest::Manifest, small_files::Stored},
    partition::{Append, Appended, Log, StampedHeader},
    producers::{Producers, undo::Undo},
    remote::history::OpenTransactions,
    segment::{header::EndMarker, path},
    write::locks::Truncator,
};

/// The highest log end offset that a source can cause. Local writes cannot overflow from there.
const END_MAX: Offset = Offset(1 << 62);
/// [`MirrorEpochs::mirrored_below`] while the partition is read-only.
pub(super) const ALL_EPOCHS: LeaderEpoch = LeaderEpoch(i32::MAX);

/// The contents of `ottla-mirror`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MirrorEpochs {
    /// Batches of earlier leader epochs may have the producer IDs of another cluster.
    pub mirrored_below: LeaderEpoch,
    /// The epoch of the last [`Truncation`] that was applied. The batches cannot show this, because
    /// retention may delete all of them.
    pub truncated_in: LeaderEpoch,
}

impl MirrorEpochs {
    /// Whether [`Log::prepare_mirror_with`] has nothing to do.
    pub fn is_prepared_for(self, mirror: &MirrorPartition) -> bool {
        self == self.after(mirror)
    }

    /// Of a log that was never a mirror.
    pub const NONE: Self =
        Self { mirrored_below: LeaderEpoch::NONE, truncated_in: LeaderEpoch::NONE };

    fn after(self, mirror: &MirrorPartition) -> Self {
        let mirrored_below = match mirror.phase {
            Phase::Copying | Phase::Stopping { .. } => ALL_EPOCHS,
            Phase::Writable { writable_epoch, .. } => writable_epoch,
        };
        let truncated_in = self.due(mirror).map_or(self.truncated_in, |due| due.epoch);
        Self { mirrored_below, truncated_in }
    }

    fn due(self, mirror: &MirrorPartition) -> Option<Truncation> {
        mirror.truncation.filter(|truncation| truncation.epoch > self.truncated_in)
    }

    pub(super) fn encode(self) -> String {
        format!("0\n1\n{} {}\n", self.mirrored_below, self.truncated_in)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Damage> {
        let [line] = parse_lines(bytes)?[..] else { return Err(Damage::Format) };
        let (below, truncated) = line.split_once(' ').ok_or(Damage::Format)?;
        let epoch = |text: &str| text.parse().map(LeaderEpoch).map_err(|_| Damage::Format);
        Ok(Self { mirrored_below: epoch(below)?, truncated_in: epoch(truncated)? })
    }
}

impl Log {
    /// The offset of the mirror's due truncation, if that keeps some evicted records but not all.
    pub fn evicted_truncation(&self, mirror: &MirrorPartition) -> Option<Offset> {
        let Truncation { offset, epoch } = self.mirror_epochs().due(mirror)?;
        (self.evicted().truncation_point(offset) < offset
            && !self.epochs().has_batches_since(epoch))
        .then_some(offset)
    }

    /// Applies a mirror's truncation and phase, durably. The replica must call this before it leads
    /// or follows in an epoch with that state, and must not append meanwhile. An
    /// [`Self::evicted_truncation`] empties the log unless it gets the transactions that are `open`
    /// there. Blocks.
    pub fn prepare_mirror_with(
        &self,
        mirror: &MirrorPartition,
        open: Option<OpenTransactions>,
    ) -> Result<(), LogError> {
        let stored = self.mirror_epochs();
        let _critical = self.disk.critical()?;
        let truncated = stored.due(mirror).map_or(Ok(()), |due| self.discard_tail(due, open));
        let prepared = truncated.and_then(|()| self.set_mirror_epochs(stored.after(mirror)));
        // An offline directory makes the controller elect another leader.
        prepared.map_err(|error| match error {
            LogError::Corrupt { .. } => self.disk.fail(error),
            error => error,
        })
    }

    fn discard_tail(
        &self,
        Truncation { offset, epoch }: Truncation,
        open: Option<OpenTransactions>,
    ) -> Result<(), LogError> {
        let offset = offset.max(Offset::ZERO);
        let end = self.log_end_offset();
        if offset >= end || self.epochs().has_batches_since(epoch) {
            return Ok(());
        }
        let is_evicted = |offset| self.evicted().truncation_point(offset) < offset;
        match open.filter(|open| open.offset <= offset && is_evicted(open.offset)) {
            Some(open) => {
                self.truncator()?.truncate_history(open.offset, Some(open.producers), false)?;
            }
            None => self.truncate_to(self.evicted().truncation_point(offset))?,
        }
        let log = self.name();
        let from = self.log_end_offset();
        warn!(log, %from, to = %end, "discarded a mirror's records, as an administrator confirmed");
        Ok(())
    }

    pub fn mirror_epochs(&self) -> MirrorEpochs {
        self.state.read().mirror
    }

    /// Stores `epochs`, and drops the producer state that they exclude.
    pub(super) fn set_mirror_epochs(&self, epochs: MirrorEpochs) -> Result<(), LogError> {
        let former = self.mirror_epochs();
        if former == epochs {
            return Ok(());
        }
        let truncator = self.truncator()?;
        let _critical = self.disk.critical()?;
        let has_moved = former.mirrored_below != epochs.mirrored_below;
        // Only if the file was removed. The state then mixes local and mirrored producers.
        let needs_replay = has_moved && self.epochs().has_batches_since(epochs.mirrored_below);
        if needs_replay {
            self.snapshots.remove(|_| true)?;
            self.disk.run(Operation::Sync, &self.name, |dir| dir.sync_dir(&self.name))?;
        } else if has_moved && former.mirrored_below != ALL_EPOCHS {
            truncator.forget_local_producers()?;
        }
        // A concurrent flush would write the former epochs to the manifest.
        let flusher = self.flusher();
        let changed = || Manifest { mirror: epochs, ..self.describe(false) };
        self.manifest.write(&self.disk, &self.name, changed)?;
        self.disk.replace(&format!("{}/{MIRROR}", self.name), epochs.encode().as_bytes())?;
        let mut state = self.state.write();
        state.mirror = epochs;
        state.opened_clean_at = None;
        drop(flusher);
        if !needs_replay {
            return Ok(());
        }
        // An undo log that reaches no offset forces a full replay. No snapshot is left to shorten
        // it.
        state.undo = Undo::new(Offset(i64::MAX));
        drop(state);
        truncator.appender.rebuild_producers(Vec::new())
    }

    /// [`Self::append_stamped`] for `Origin::Mirror`. If the log is empty, the first batch may start
    /// below the log end offset. Only the partition's writer calls this.
    pub fn append_mirrored(
        &self,
        batches: &[Bytes],
        how: Append,
    ) -> Result<(Appended, Vec<StampedHeader>), AppendError> {
        let (found, end) = match self.append_stamped(batches, how) {
            Err(AppendError::UnexpectedOffset { found, end }) => (found, end),
            outcome => return outcome,
        };
        let first = batches.first().and_then(|first| Header::parse(first).ok());
        if self.log_start_offset() < end || first.is_none_or(|first| first.last_offset() < end) {
            return Err(AppendError::Damaged(Damage::Offset { found, expected: end }));
        }
        // The log is empty and the first batch spans its end. A batch is stored whole, so the log
        // restarts at the batch's base offset, and the start offset then hides the earlier records.
        self.truncate_fully_and_start_at(found)?;
        let appended = self.append_stamped(batches, how)?;
        self.raise_start(end);
        Ok(appended)
    }
}

impl Truncator<'_> {
    /// Reduces the producer state and every snapshot to the open transactions.
    fn forget_local_producers(&self) -> Result<(), LogError> {
        for at in self.snapshots.list()? {
            let file = path(&self.name, at, ".snapshot");
            // A replay skips a damaged snapshot too.
            let stored = Stored::read(&self.disk, &file, Producers::decode)?;
            let Some(mut producers) = stored.valid().cloned() else { continue };
            producers.keep_open_transactions();
            if stored.valid() != Some(&producers) {
                self.disk.replace(&file, &producers.encode())?;
            }
        }
        let mut state = self.state.write();
        state.producers.keep_open_transactions();
        state.undo = Undo::new(state.log_end_offset);
        Ok(())
    }
}

/// Rejects the batches of a source that followers, recovery or compaction could not handle.
pub(super) fn validate(headers: &[Header], batches: &[Bytes]) -> Result<(), Damage> {
    let mut end = Offset::ZERO;
    for (header, batch) in headers.iter().zip(batches) {
        if header.base_offset < end {
            return Err(Damage::Offset { found: header.base_offset, expected: end });
        }
        end = header.next_offset();
        if end > END_MAX {
            return Err(Damage::Counts);
        }
        header.check_crc(batch)?;
        if header.is_control() && header.has_producer() && !is_marker(header, batch) {
            return Err(Damage::Records);
        }
    }
    Ok(())
}

/// Whether a control batch is a transaction marker, or one that compaction has emptied.
fn is_marker(header: &Header, batch: &Bytes) -> bool {
    let has_marker = EndMarker::parse(&batch.slice(HEADER_BYTES..)).is_some();
    match header.count {
        0 => !has_marker,
        _ => has_marker && header.compression == Compression::None,
    }
}
