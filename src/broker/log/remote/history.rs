//! What a log knows of the offsets that it has evicted, and how another log starts from that.
//!
//! Invariant: after a crash, a log has either all of an installed history or none of it. It never
//! starts at the history's end, which would declare the evicted records deleted.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use ottla_core::{
    base::{LeaderEpoch, Offset},
    protocol::batch::Batch,
};

use crate::{
    epochs::{EpochStart, Epochs},
    error::{Damage, LogError, Operation},
    integrity::manifest::Manifest,
    mirror::{ALL_EPOCHS, MirrorEpochs},
    partition::Log,
    producers::{Producers, undo::Undo},
    segment::{Kind, Segment, path},
    write::{journal::ALL_SEGMENTS, locks::Truncator},
};

/// The state of a log at its local start offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    start: Offset,
    end: Offset,
    /// Those that start below `end`.
    epochs: Epochs,
    producers: Producers,
    mirror: MirrorEpochs,
    incarnation: u64,
}

impl History {
    /// The history of the offsets in `start..end`. `producers` is the state at `end`, as in
    /// [`crate::Exported`], or empty. `epochs` must not decrease. It may repeat an epoch, and reach
    /// beyond the range on both sides.
    pub fn new(
        start: Offset,
        end: Offset,
        epochs: &[EpochStart],
        producers: &[u8],
        mirror: MirrorEpochs,
    ) -> Result<Self, Damage> {
        if start < Offset::ZERO || end < start {
            return Err(Damage::Offset { found: end, expected: start.max(Offset::ZERO) });
        }
        let mut known = Epochs::default();
        for &EpochStart { epoch, start_offset } in epochs {
            let expected = known.latest().map_or(LeaderEpoch::NONE, |latest| latest.epoch);
            if epoch != expected && !known.push(epoch, start_offset) {
                return Err(Damage::Epoch { found: epoch, expected });
            }
        }
        known.truncate_from_start(start);
        known.truncate_from_end(end);
        let producers =
            if producers.is_empty() { Producers::default() } else { Producers::decode(producers)? };
        Ok(Self { start, end, epochs: known, producers, mirror, incarnation: 0 })
    }

    /// Sets the [`crate::StoredCopy::incarnation`] that has the records.
    pub fn with_incarnation(self, incarnation: u64) -> Self {
        Self { incarnation, ..self }
    }

    /// Of a log that knows nothing before `offset`.
    fn none(offset: Offset) -> Self {
        let (epochs, producers) = Default::default();
        Self {
            start: offset,
            end: offset,
            epochs,
            producers,
            mirror: MirrorEpochs::NONE,
            incarnation: 0,
        }
    }

    /// The log start offset.
    #[must_use]
    pub const fn start(&self) -> Offset {
        self.start
    }

    /// The local start offset.
    #[must_use]
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// The form in which a leader sends it. The producers come last and have a checksum.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_i64(self.start.0);
        out.put_i64(self.end.0);
        out.put_u64(self.incarnation);
        out.put_i32(self.mirror.mirrored_below.0);
        out.put_i32(self.mirror.truncated_in.0);
        out.put_u32(self.epochs.all().len() as u32);
        for entry in self.epochs.all() {
            out.put_i32(entry.epoch.0);
            out.put_i64(entry.start_offset.0);
        }
        out.extend(self.producers.encode());
        out.into()
    }

    /// Reverses [`Self::encode`].
    ///
    /// # Errors
    /// If the bytes are incomplete or inconsistent.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, Damage> {
        let rest = &mut bytes;
        let offset = |rest: &mut &[u8]| rest.try_get_i64().map(Offset).or(Err(Damage::Format));
        let epoch = |rest: &mut &[u8]| rest.try_get_i32().map(LeaderEpoch).or(Err(Damage::Format));
        let (start, end) = (offset(rest)?, offset(rest)?);
        let incarnation = rest.try_get_u64().or(Err(Damage::Format))?;
        let mirror = MirrorEpochs { mirrored_below: epoch(rest)?, truncated_in: epoch(rest)? };
        let mut epochs = Vec::new();
        for _ in 0..rest.try_get_u32().or(Err(Damage::Format))? {
            epochs.push(EpochStart { epoch: epoch(rest)?, start_offset: offset(rest)? });
        }
        if rest.is_empty() {
            return Err(Damage::Format);
        }
        Ok(Self::new(start, end, &epochs, rest, mirror)?.with_incarnation(incarnation))
    }
}

/// The transactions that are open at an evicted offset, rebuilt from the stored records.
#[derive(Debug)]
pub struct OpenTransactions {
    pub(crate) offset: Offset,
    pub(crate) producers: Producers,
}

impl OpenTransactions {
    /// `producers` is the state at `offset`, as in [`crate::Exported`], or empty.
    pub fn new(offset: Offset, producers: &[u8]) -> Result<Self, Damage> {
        let mut producers =
            if producers.is_empty() { Producers::default() } else { Producers::decode(producers)? };
        producers.keep_open_transactions();
        Ok(Self { offset, producers })
    }

    pub const fn offset(&self) -> Offset {
        self.offset
    }

    /// Moves on to `end`, past all batches before it.
    pub fn advance(&mut self, batches: &[Batch], end: Offset, now_ms: i64) {
        // A mirrored batch changes nothing but its transaction.
        let mirror = MirrorEpochs { mirrored_below: ALL_EPOCHS, ..MirrorEpochs::NONE };
        for batch in batches {
            self.producers.apply(batch.header(), batch.bytes(), mirror, None, now_ms);
        }
        self.producers.high_watermark_moved(end);
        self.offset = end;
    }
}

impl Log {
    /// The state at the local start offset. `None` if no records are evicted. Blocks, but waits
    /// for no writer.
    ///
    /// # Errors
    /// If the log is closed or its directory is offline.
    pub fn history(&self) -> Result<Option<History>, LogError> {
        loop {
            self.check_open()?;
            let (mut history, version) = {
                let state = self.state.read();
                let Some(evicted) = state.evicted() else { return Ok(None) };
                let epochs = state.epochs.clone();
                let mirror = state.mirror;
                let history =
                    History { start: evicted.start, epochs, mirror, ..History::none(evicted.end) };
                (history.with_incarnation(state.evicted_to), (state.generation, state.removals))
            };
            history.epochs.truncate_from_start(history.start);
            history.epochs.truncate_from_end(history.end);
            // The file is read without a lock. If an eviction or a truncation has moved the local
            // start meanwhile, the version differs and the loop repeats.
            let producers = self.snapshots.read(history.end);
            self.check_open()?;
            let state = self.state.read();
            if version != (state.generation, state.removals) {
                continue;
            }
            if producers.is_none() {
                tracing::warn!(
                    log = self.name(), offset = %history.end,
                    "the producer snapshot at the local start offset is missing or damaged; a new \
                     replica knows only the producers of the local records"
                );
            }
            history.producers = producers.unwrap_or_default();
            return Ok(Some(history));
        }
    }

    /// Drops all records, and durably starts the log at the end of `history`, with the offsets
    /// before that evicted. A log that has a mirror state keeps it, because that came from the
    /// cluster's metadata. Nothing may append meanwhile. Blocks.
    ///
    /// # Errors
    /// If the disk fails or the log is closed.
    pub fn install_history(&self, history: &History) -> Result<(), LogError> {
        let _critical = self.disk.critical()?;
        // At the start, not the end: after a crash here, the evicted offsets must not look deleted.
        self.truncate_fully_and_start_at(history.start)?;
        if self.mirror_epochs() == MirrorEpochs::NONE {
            self.set_mirror_epochs(history.mirror)?;
        }
        let truncator = self.truncator()?;
        let mut history = history.clone();
        let mirrored_below = self.mirror_epochs().mirrored_below;
        if history.epochs.latest().is_some_and(|latest| latest.epoch < mirrored_below) {
            history.producers.keep_open_transactions();
        }
        truncator.restart_with(history)
    }
}

impl Truncator<'_> {
    /// Empties a log that has evicted records, and starts it at `offset` without a history.
    pub(crate) fn drop_history(&self, offset: Offset, keep_files: bool) -> Result<(), LogError> {
        self.truncate(self.local_start_offset(), keep_files)?;
        self.restart_with(History::none(offset))
    }

    /// Truncates the log to `offset`, which is evicted. Without the `producers` at that offset, only
    /// the transactions that are still open at the local start are known.
    pub(crate) fn truncate_history(
        &self,
        offset: Offset,
        producers: Option<Producers>,
        keep_files: bool,
    ) -> Result<(), LogError> {
        self.truncate(self.local_start_offset(), keep_files)?;
        let mut history = {
            let state = self.state.read();
            let epochs = state.epochs.clone();
            let producers = producers.unwrap_or_else(|| state.producers.clone());
            History { start: state.log_start_offset, epochs, producers, ..History::none(offset) }
                .with_incarnation(state.evicted_to)
        };
        history.start = history.start.min(offset);
        history.epochs.truncate_from_end(offset);
        history.producers.forget_from(offset);
        self.restart_with(history)
    }

    /// Moves a log without local records to the end of `history`. Writing the manifest is the commit
    /// point: a log without segments opens at its manifest's local start.
    fn restart_with(&self, history: History) -> Result<(), LogError> {
        let History { start, end, epochs, producers, incarnation, .. } = history;
        assert!(start <= end, "a history must not end before its start");
        let (disk, name) = (&*self.disk, &*self.name);
        let _critical = disk.critical()?;
        let flusher = self.flusher();
        let snapshot = (start < end || producers.len() > 0).then(|| producers.encode());
        let evicted_below = if start < end { end } else { Offset::ZERO };
        let manifest = Manifest {
            start,
            end,
            evicted_below,
            evicted_to: incarnation,
            epochs: epochs.clone(),
            lost_tail: self.lost_tail(),
            ..Manifest::empty(self.topic_id(), self.mirror_epochs())
        };
        // First, so that no checkpoint stores the former offsets again after they are lowered.
        let segment = Arc::new(Segment::empty(disk, &self.name, end));
        let old = {
            let mut state = self.state.write();
            (state.log_start_offset, state.evicted_below) = (start, evicted_below);
            (state.evicted_to, state.evicted_newest_ms) = (incarnation, None);
            state.log_end_offset = end;
            state.recovery_point = end;
            state.active_bytes = 0;
            state.durable.truncate(end);
            state.is_starting_over = true;
            state.opened_clean_at = None;
            state.generation += 1;
            state.epochs = epochs;
            state.producers = producers;
            state.undo = Undo::new(end);
            self.producer_charges.charge_unowned(&state.producers);
            std::mem::replace(&mut state.segments, vec![Arc::clone(&segment)])
        };
        self.epoch_checkpoint.mark_dirty();
        // Otherwise a replay after a crash could write the former batches again.
        disk.discard_journaled(&self.name, ALL_SEGMENTS, || Ok(()))?;
        disk.lower_checkpoints(&self.key, start)?;
        disk.lower(&disk.recovery_points, &self.key, Offset::ZERO)?;
        disk.lower(&disk.log_starts, &self.key, start)?;
        old.iter().try_for_each(|old| old.remove_files(disk))?;
        // Both arms sync the directory, so the removals and the snapshot are durable before the
        // manifest commits the new start.
        let sync = || disk.run(Operation::Sync, name, |dir| dir.sync_dir(name));
        match &snapshot {
            Some(bytes) => disk.replace(&path(name, end, ".snapshot"), bytes)?,
            None => sync()?,
        }
        self.manifest.write(disk, name, || manifest)?;
        self.snapshots.remove(|at| at != end || snapshot.is_none())?;
        segment.file(disk, Kind::Log)?;
        self.dir_changes.add();
        // Readers of the snapshot start again, because it may not have existed yet.
        let mut state = self.state.write();
        state.is_starting_over = false;
        state.generation += 1;
        drop(state);
        flusher.flush().map(drop)
    }
}
