//! Syncs the files of logs: flushes that bypass the journal, and the clean shutdown.

use std::{
    ops::Deref,
    sync::{Arc, atomic::Ordering},
};

use ottla_core::base::Offset;
use parking_lot::MutexGuard;

use super::{durable::LogEnd, locks::Halted};
use crate::{
    directory::{LogDirectory, space::unless_no_space},
    error::{LogError, Operation},
    fs::disk::Disk,
    partition::{Log, State},
    producers::snapshots::Snapshots,
    segment::{Kind, Segment},
};

/// The exclusive right to sync a log's files. See `locks` for the order.
pub(crate) struct Flusher<'a> {
    pub(super) log: &'a Log,
    pub(super) _guard: MutexGuard<'a, ()>,
}

impl Deref for Flusher<'_> {
    type Target = Log;

    fn deref(&self) -> &Log {
        self.log
    }
}

impl Flusher<'_> {
    /// See [`Log::flush`].
    pub(crate) fn flush(&self) -> Result<Offset, LogError> {
        // Appends continue during the syncs, so only the end that is read here counts as flushed.
        let (unsynced, end, generation) = {
            let state = self.state.read();
            if state.recovery_point == state.log_end_offset
                && !self.epoch_checkpoint.is_dirty()
                && self.dir_changes.unsynced().is_none()
                && !self.manifest.is_stale(state.segments.len())
            {
                return Ok(state.log_end_offset);
            }
            // The segment that ends at the recovery point was closed after it was flushed.
            let from = state.segment_at(state.recovery_point.plus(-1));
            let unsynced = state.segments[from..].to_vec();
            (unsynced, state.end(), state.generation)
        };
        // Recovery finds the active segment's epochs in its batches. So a new leader's first writes
        // wait for one sync, and not for three.
        if unsynced.len() > 1 || self.epoch_checkpoint.is_dirty() {
            self.write_epochs()?;
        }
        for (at, segment) in unsynced.iter().enumerate() {
            let synced = if at + 1 == unsynced.len() {
                segment.sync_batches(&self.disk)
            } else {
                segment.sync_closed(&self.disk, &self.snapshots, unsynced[at + 1].base)
            };
            if let Err(error) = synced {
                // A segment that was truncated away, deleted or replaced meanwhile needs no sync.
                if self.has_segment(segment) || self.disk.failure().is_some() {
                    return Err(error);
                }
            }
        }
        // The count is read before the sync, so a change during the sync stays unsynced.
        if let Some(changes) = self.dir_changes.unsynced() {
            self.disk.sync_log_entries(&self.name)?;
            self.dir_changes.synced(changes);
        }
        if let Some((active, closed)) = unsynced.split_last() {
            self.page_cache.release(&self.disk, &self.config, closed, active, end.position);
        }
        let flushed = self.state.write().advance_recovery_point(&end, generation);
        if unsynced.len() > 1 || self.manifest.is_stale(self.segments().count()) {
            // It stays stale, and listing less than the log has is safe.
            unless_no_space(self.write_manifest())?;
        }
        Ok(flushed)
    }

    fn has_segment(&self, segment: &Arc<Segment>) -> bool {
        self.state.read().segments.iter().any(|one| Arc::ptr_eq(one, segment))
    }
}

impl Segment {
    /// Makes the given files durable.
    pub(crate) fn sync(&self, disk: &Disk, kinds: &[Kind]) -> Result<(), LogError> {
        let _turn = self.syncing.lock();
        for kind in kinds {
            let file = self.file(disk, *kind)?;
            // The sync that held the lock before may have failed. Another one could then succeed
            // although the kernel has dropped the pages.
            disk.check()?;
            file.sync_data()
                .map_err(|error| disk.failed(Operation::Sync, &self.path(*kind), error))?;
        }
        Ok(())
    }

    pub(crate) fn sync_closed(
        &self,
        disk: &Disk,
        snapshots: &Snapshots,
        next_base: Offset,
    ) -> Result<(), LogError> {
        self.sync_batches(disk)?;
        self.sync_beside(disk, snapshots, next_base)
    }

    /// Syncs the indexes, and the producer snapshot at the segment's end.
    fn sync_beside(
        &self,
        disk: &Disk,
        snapshots: &Snapshots,
        next_base: Offset,
    ) -> Result<(), LogError> {
        self.sync(disk, &[Kind::Index, Kind::TimeIndex])?;
        if self.has_aborted() {
            self.sync(disk, &[Kind::TxnIndex])?;
        }
        snapshots.sync(next_base)
    }
}

impl State {
    /// Records that the log's files are synced up to `end`, and returns the recovery point.
    fn advance_recovery_point(&mut self, end: &LogEnd, generation: u64) -> Offset {
        // Records that have replaced truncated ones since then are not synced.
        if self.generation == generation {
            self.recovery_point = self.recovery_point.max(end.offset);
            self.durable.advance_synced(end);
        }
        self.recovery_point
    }
}

impl Log {
    /// Makes the log's current records durable, and returns their end offset.
    ///
    /// Appends and reads continue meanwhile. A failure takes the directory offline, because the
    /// state of the files is then unknown.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn flush(&self) -> Result<Offset, LogError> {
        self.reattach(self.recovery_point())?;
        let flusher = self.flusher();
        self.check_open()?;
        flusher.flush()
    }

    /// Whether segments were closed since the last flush, or the manifest is outdated.
    pub fn has_unflushed_segments(&self) -> bool {
        let state = self.state.read();
        state.recovery_point < state.active().base || self.manifest.is_stale(state.segments.len())
    }

    /// Prepares a sync of the whole volume, and returns the state that it makes durable. `None` if the
    /// log needs a flush of its own.
    fn before_volume_sync(&self) -> Option<(LogEnd, u64, Option<u64>)> {
        self.reattach(self.recovery_point()).ok()?;
        let _flusher = self.flusher();
        let (before, active) = {
            let state = self.state.read();
            // Closed segments and wrong epochs need files to be written, which only `flush` does.
            let is_simple = !state.closed
                && state.segment_at(state.recovery_point.plus(-1)) + 1 == state.segments.len()
                && !self.epoch_checkpoint.is_dirty();
            let before = (state.end(), state.generation, self.dir_changes.unsynced());
            (is_simple.then_some(before)?, Arc::clone(state.active()))
        };
        // A sync of the volume covers only the bytes that have reached the file.
        active.write_buffer(&self.disk).ok().map(|()| before)
    }

    /// Updates `leader-epoch-checkpoint`. A flush does that only if recovery needs it.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn checkpoint_epochs(&self) -> Result<(), LogError> {
        // The epochs that a truncation in progress has removed may return after a crash.
        let (_files, flusher) = (self.lock_files(), self.flusher());
        self.check_open()?;
        flusher.write_epochs()
    }

    /// False only if the log was opened after a clean shutdown and has not changed since.
    pub(crate) fn is_changed(&self) -> bool {
        let state = self.state.read();
        // A truncated log may have grown back to its former end.
        state.generation > 0
            || state.opened_clean_at != Some(state.log_end_offset)
            || self.epoch_checkpoint.is_dirty()
            || self.dir_changes.unsynced().is_some()
            || self.manifest.is_stale(state.segments.len())
            || state.segments.iter().any(|segment| segment.damage().is_some())
    }

    /// Writes the files that let the next start skip recovery, and closes the log. Without `sync`,
    /// the caller makes them durable. Returns whether there was anything to write.
    ///
    /// # Errors
    /// If the disk fails. The next start then recovers the log.
    pub(crate) fn finish(&self, sync: bool) -> Result<bool, LogError> {
        self.reattach(Offset::ZERO)?;
        let halted = self.halt();
        self.check_open()?;
        self.producer_charges.save_owners()?;
        if !self.is_changed() {
            halted.discard();
            return Ok(false);
        }
        let (active, end) = {
            let state = self.state.read();
            (Arc::clone(state.active()), state.log_end_offset)
        };
        active.finish(&self.disk)?;
        let producers = self.state.read().producers.snapshot();
        self.snapshots.write(end, producers)?;
        // A log that never had a record has nothing that a manifest could protect.
        let has_manifest = self.manifest.exists() || end > Offset::ZERO;
        halted.flusher.write_epochs()?;
        if sync {
            // Each sync delays the disk's other writers. Most records are synced already.
            halted.flusher.flush()?;
            active.sync_beside(&self.disk, &self.snapshots, end)?;
            if has_manifest {
                self.manifest.write(&self.disk, &self.name, || self.describe(true))?;
            } else {
                self.disk.run(Operation::Sync, &self.name, |dir| dir.sync_dir(&self.name))?;
            }
        } else if !self.disk.syncs_together(usize::MAX) {
            // The journal is about to be removed, and a volume sync is not trusted with its records.
            halted.flusher.flush()?;
        }
        if has_manifest && !sync {
            self.manifest.stage(&self.disk, &self.name, &self.describe(true))?;
        }
        halted.discard();
        Ok(true)
    }

    /// Records that all records, and the files that [`Self::finish`] wrote, are durable.
    pub(crate) fn finished(&self) {
        // A failure takes the directory offline, which fails the rest of the shutdown.
        drop(self.manifest.commit(&self.disk, &self.name));
        let mut state = self.state.write();
        state.recovery_point = state.log_end_offset;
    }
}

impl Halted<'_> {
    /// Closes the log and releases its files. In-flight operations can no longer open a file by
    /// name, because the name may belong to another log by then.
    pub(crate) fn discard(&self) {
        let log = self.flusher.log;
        let segments = {
            let mut state = log.state.write();
            state.closed = true;
            state.segments.clone()
        };
        log.producer_charges.clear();
        for segment in &segments {
            segment.retire(&log.disk);
        }
    }
}

impl LogDirectory {
    /// Whether [`Self::flush_all`] flushes this many logs with one sync of the volume.
    pub fn flushes_together(&self, logs: usize) -> bool {
        self.disk.syncs_together(logs)
    }

    /// Sets the most logs that are synced one by one instead of with their volume.
    pub fn set_synced_each_max(&self, logs: usize) {
        self.disk.synced_each_max.store(logs, Ordering::Relaxed);
    }

    /// [`Log::flush`] for each of `logs`, with one sync of the volume if there are many.
    pub fn flush_all(&self, logs: &[Arc<Log>]) -> Vec<Result<(), LogError>> {
        if !self.flushes_together(logs.len()) {
            return logs.iter().map(|log| log.flush().map(drop)).collect();
        }
        // All ends are read before the sync starts, because it need not cover later appends.
        let before = logs.iter().map(|log| log.before_volume_sync().filter(|_| self.stores(log)));
        let before: Vec<_> = before.collect();
        let synced = self.disk.sync_volume();
        let flush = |(log, before): (&Arc<Log>, Option<_>)| {
            let Some((end, generation, changes)) = before else { return log.flush().map(drop) };
            synced.clone()?;
            log.dir_changes.synced(Option::unwrap_or(changes, 0));
            log.state.write().advance_recovery_point(&end, generation);
            let active = Arc::clone(log.state.read().active());
            log.page_cache.release(&log.disk, &log.config, &[], &active, end.position);
            Ok(())
        };
        logs.iter().zip(before).map(flush).collect()
    }
}
