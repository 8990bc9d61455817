//! Removes records from either end of a log: truncation, DeleteRecords and retention.

use std::sync::Arc;

use ottla_core::base::Offset;

use super::{
    journal::ALL_SEGMENTS,
    locks::{LockedFiles, Truncator},
};
use crate::{
    cleanup::compact::RECLAIM_MIN_BYTES,
    config::LogConfig,
    directory::space::unless_no_space,
    error::{Damage, LogError, Operation},
    fs::disk::Disk,
    integrity::{damage::unless_corrupt, patch::survey::Survey, suspect::SuspectFile},
    partition::{Log, State},
    producers::undo::Undo,
    segment::{Kind, Segment},
};

impl Log {
    /// Removes the records from `offset` on, and the leader epochs that start there or later. A
    /// batch that contains `offset` is removed whole.
    ///
    /// # Errors
    /// If the disk fails, or the log is closed.
    pub fn truncate_to(&self, offset: Offset) -> Result<(), LogError> {
        self.truncator()?.truncate(offset, false)
    }

    /// Like [`Self::truncate_to`], but keeps the removed records in `*.discarded` files. Only an
    /// operator removes such files.
    pub fn discard_from(&self, offset: Offset) -> Result<(), LogError> {
        self.truncator()?.truncate(offset, true)
    }

    /// Drops all records; the next one gets `offset`.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn truncate_fully_and_start_at(&self, offset: Offset) -> Result<(), LogError> {
        self.truncator()?.start_over(offset, false)
    }

    /// Like [`Self::truncate_fully_and_start_at`], but renames the segments to `*.discarded` instead
    /// of deleting them. Only an operator removes such files.
    pub fn discard_and_start_at(&self, offset: Offset) -> Result<(), LogError> {
        self.truncator()?.start_over(offset, true)
    }

    /// Raises the log start offset (DeleteRecords) and removes the segments below it.
    ///
    /// The new start survives a restart once the directory's checkpoints were written.
    ///
    /// # Errors
    /// `OffsetOutOfRange` if `to` is beyond `high_watermark`, or the failure of the disk.
    pub fn delete_records(&self, to: Offset, high_watermark: Offset) -> Result<Offset, LogError> {
        let files = self.lock_files();
        self.check_open()?;
        {
            let mut state = self.state.write();
            let end = high_watermark.min(state.log_end_offset);
            if to > end {
                let start = state.log_start_offset;
                return Err(LogError::OffsetOutOfRange { offset: to, start, end });
            }
            state.log_start_offset = state.log_start_offset.max(to);
        }
        files.remove_below(Offset::ZERO)?;
        Ok(self.log_start_offset())
    }

    /// Raises the log start offset, at most to the log's end. The next [`Self::apply_retention`]
    /// removes the segments below it.
    pub fn raise_start(&self, to: Offset) {
        let mut state = self.state.write();
        state.log_start_offset = to.min(state.log_end_offset).max(state.log_start_offset);
    }

    /// Removes old segments by `retention.ms` and `retention.bytes`, never beyond `high_watermark`.
    /// Returns their number.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn apply_retention(&self, now_ms: i64, high_watermark: Offset) -> Result<usize, LogError> {
        self.apply_retention_with(now_ms, true, high_watermark)
    }

    /// Like [`Self::apply_retention`], but ignores `retention.ms` unless `by_time` is set.
    pub fn apply_retention_with(
        &self,
        now_ms: i64,
        by_time: bool,
        high_watermark: Offset,
    ) -> Result<usize, LogError> {
        self.maintain_arrivals(now_ms, by_time)?;
        if let Some(config) = by_time.then(|| self.config()).filter(|config| config.delete) {
            let checks_all = config.retention_bytes >= 0;
            self.confirm_ages(now_ms, config.retention_ms, high_watermark, checks_all)?;
        }
        let files = self.lock_files();
        self.check_open()?;
        // It reads a segment, so it runs before appends are blocked.
        self.segments().measure_deleted();
        let appender = self.appender();
        self.check_open()?;
        let config = self.config();
        let before = self.segments().count();
        if config.delete {
            let expired =
                self.state.read().expired(&config, by_time.then_some(now_ms), high_watermark);
            if expired > 0 {
                let end = self.log_end_offset();
                if expired == before {
                    // The active segment has expired too: an empty one takes its place.
                    appender.roll(end, now_ms)?;
                }
                let mut state = self.state.write();
                let start = state.segments[expired].base;
                state.log_start_offset = state.log_start_offset.max(start);
            }
        }
        let (end, has_dead_records) = {
            let state = self.state.read();
            let is_empty = state.log_start_offset == state.log_end_offset;
            let active = state.active().state.lock();
            let is_mostly_deleted =
                active.deleted_bytes >= RECLAIM_MIN_BYTES.max(active.size_bytes / 2);
            (state.log_end_offset, active.size_bytes > 0 && (is_empty || is_mostly_deleted))
        };
        if has_dead_records {
            // Only a closed segment can be removed, now or by the next deletion.
            appender.roll(end, now_ms)?;
        }
        // Appends continue while the segments are synced and removed.
        drop(appender);
        files.remove_below(Offset::ZERO)
    }
}

impl Truncator<'_> {
    /// See [`Log::truncate_to`] and [`Log::discard_from`].
    pub(crate) fn truncate(&self, offset: Offset, keep_files: bool) -> Result<(), LogError> {
        let (segments, start, end) = {
            let state = self.state.read();
            (state.segments.clone(), state.log_start_offset, state.log_end_offset)
        };
        if offset >= end {
            // An epoch in which nothing was written may begin at the end.
            let mut state = self.state.write();
            if state.epochs.truncate_from_end(offset) {
                state.durable.truncate(end);
                self.epoch_checkpoint.mark_dirty();
            }
            return Ok(());
        }
        // Outside the critical section, because the buffer may need more space than that can count
        // on. The write is skipped if all records are about to be deleted.
        if offset > start || keep_files {
            self.segments().write_buffer()?;
        }
        let _critical = self.disk.critical()?;
        if offset <= start {
            return self.start_over(offset, keep_files);
        }
        if self.evicted().offsets().is_some_and(|evicted| offset < evicted.end) {
            return self.truncate_history(offset, None, keep_files);
        }
        let at = self.state.read().segment_at(offset);
        // Read before `truncate_state` lowers it.
        let synced = self.recovery_point();
        let segment = &segments[at];
        let discarded_end = keep_files.then_some(end);
        let (position, end) = self.find_cut(segment, offset)?;
        if end <= start {
            // The records before the removed batch are already deleted.
            return self.start_over(start, keep_files);
        }
        // A flush must not open a new segment's files while their names are the damaged one's.
        let flusher = position.is_none().then(|| self.flusher());
        let is_shortened = position.is_some_and(|position| position < segment.size_bytes());
        self.truncate_state(segment, at, position, end);
        // The journal, the manifest and the checkpoints give up the records before any file does.
        // After a crash, replay would otherwise restore them, or recovery would report them as
        // lost.
        self.discard_journaled(if keep_files { &segments } else { &segments[..=at] }, synced)?;
        if self.manifest.reaches_beyond(end) {
            self.write_manifest()?;
        }
        self.disk.lower_checkpoints(&self.key, end)?;
        let is_removed = position.is_none() && end == segment.base;
        if let Some(former_end) = discarded_end.filter(|_| !is_removed) {
            let file = SuspectFile::open(&self.disk, segment.path(Kind::Log))?;
            let to = segment.discarded_path(&self.disk, former_end)?;
            file.save_tail(&self.disk, position.unwrap_or(0).into(), &to)?;
            self.disk.run(Operation::Sync, &self.name, |dir| dir.sync_dir(&self.name))?;
        }
        // Newest first, so that an interrupted truncation leaves no hole.
        for later in segments[at + usize::from(!is_removed)..].iter().rev() {
            self.files.remove_segment(later, discarded_end)?;
        }
        if let Some(position) = position.filter(|_| is_shortened) {
            let truncated = segment.truncate(&self.disk, position, end);
            unless_corrupt(&self.disk, truncated.map_err(|e| segment.blame(&self.disk, e)))?;
        } else if position.is_none() {
            segment.retire(&self.disk);
            self.dir_changes.add();
        }
        let active = Arc::clone(self.state.read().active());
        unless_corrupt(&self.disk, active.file(&self.disk, Kind::Log))?;
        // Later snapshots describe removed batches. The syncs precede the next append, so that a
        // crash cannot bring removed files or bytes back among newer records.
        self.snapshots.remove(|at| at > end)?;
        self.disk.run(Operation::Sync, &self.name, |dir| dir.sync_dir(&self.name))?;
        active.sync_batches(&self.disk)?;
        self.appender.rebuild_producers(self.snapshots.list()?)?;
        if let Some(flusher) = &flusher {
            let producers = self.state.read().producers.snapshot();
            self.snapshots.write(end, producers)?;
            self.manifest.mark_stale();
            flusher.flush()?;
        }
        Ok(())
    }

    /// The size and the end offset of `segment` without the records from `offset` on. A damaged
    /// segment has no such size.
    fn find_cut(
        &self,
        segment: &Segment,
        offset: Offset,
    ) -> Result<(Option<u32>, Offset), LogError> {
        let disk = &*self.disk;
        let found = segment.check_intact().and_then(|()| {
            let cut = segment.locate(disk, offset)?;
            let position = cut.map_or_else(|| segment.size_bytes(), |cut| cut.position as u32);
            // The log ends before a gap, because a start would find no other end.
            let end = segment.end_before(disk, position)?;
            let next = cut.map_or(offset, |cut| cut.header.base_offset);
            // The headers are unverified, and a wrong offset in one would remove committed records.
            if end > offset || (end != next && segment.summary().is_some_and(|it| !it.has_gaps)) {
                let damage = Damage::Offset { found: next, expected: end };
                return Err(segment.corrupt(disk, Kind::Log, position as usize, damage));
            }
            // This batch starts below `offset`, so it is removed only if its CRC confirms its last
            // offset.
            if cut.is_some() && next < offset {
                let checked = segment.scan(disk, position)?.next_batch().map(drop);
                checked.map_err(|failure| failure.into_error(disk, &segment.path(Kind::Log)))?;
            }
            Ok((Some(position), end))
        });
        match found.map_err(|error| segment.blame(disk, error)) {
            Err(LogError::Corrupt { .. }) if segment.damage().is_some() => {
                let end =
                    self.state.read().spans().find(|(_, end)| *end > offset).map(|(_, end)| end);
                Ok((None, Survey::read(self, segment, end.unwrap_or(offset))?.batch_start(offset)))
            }
            found => found,
        }
    }

    /// Shortens the log in memory, so that readers and checkpoints see the new end before any file
    /// changes. The rest of a damaged segment stays damaged, and a new active segment follows it.
    fn truncate_state(&self, segment: &Segment, at: usize, position: Option<u32>, end: Offset) {
        let mut state = self.state.write();
        state.segments.truncate(at + usize::from(position.is_some()));
        if let Some(position) = position {
            segment.shrink(position);
        } else {
            if end > segment.base {
                let newest_ms = segment.max_timestamp().map_or(-1, |(newest_ms, _)| newest_ms);
                let rest = Segment::unknown(&self.disk, &self.name, segment.base, newest_ms);
                rest.state.lock().damage = segment.damage();
                state.segments.push(Arc::new(rest));
            }
            state.segments.push(Arc::new(Segment::empty(&self.disk, &self.name, end)));
        }
        (state.log_end_offset, state.active_bytes) = (end, position.unwrap_or(0));
        state.durable.truncate(end);
        state.recovery_point = state.recovery_point.min(end);
        // Makes concurrent reads retry, and keeps a concurrent flush from raising the recovery
        // point.
        state.generation += 1;
        if state.epochs.truncate_from_end(end) {
            self.epoch_checkpoint.mark_dirty();
        }
    }

    fn start_over(&self, offset: Offset, keep_files: bool) -> Result<(), LogError> {
        if self.evicted().offsets().is_some() {
            return self.drop_history(offset, keep_files);
        }
        if keep_files {
            self.segments().write_buffer()?;
        }
        let _critical = self.disk.critical()?;
        // A flush would open the new segment's files, whose names may still be the old one's.
        let _flusher = self.flusher();
        let end = self.log_end_offset();
        let synced = self.recovery_point();
        let old = {
            let mut state = self.state.write();
            let old = std::mem::take(&mut state.segments);
            let segment = Arc::new(Segment::empty(&self.disk, &self.name, offset));
            state.segments.push(segment);
            state.log_start_offset = offset;
            state.evicted_below = Offset::ZERO;
            (state.log_end_offset, state.active_bytes) = (offset, 0);
            state.durable.truncate(offset);
            state.recovery_point = offset;
            // The old segments still exist. If a checkpoint stored the new recovery point now, a
            // start after a crash would take them for flushed.
            state.is_starting_over = true;
            state.generation += 1;
            state.epochs = Default::default();
            state.producers = Default::default();
            state.undo = Undo::new(offset);
            old
        };
        self.epoch_checkpoint.mark_dirty();
        self.discard_journaled(if keep_files { &old } else { &[] }, synced)?;
        // Without a manifest, recovery would miss the offsets before the first segment.
        if self.manifest.exists() || offset.max(old[0].base) > Offset::ZERO {
            self.write_manifest()?;
        }
        self.disk.lower(&self.disk.recovery_points, &self.key, Offset::ZERO)?;
        self.disk.lower(&self.disk.cleaner_points, &self.key, Offset::ZERO)?;
        self.disk.lower(&self.disk.log_starts, &self.key, offset)?;
        self.disk.lower(&self.disk.high_watermarks, &self.key, offset)?;
        for segment in old.iter().rev() {
            self.files.remove_segment(segment, keep_files.then_some(end))?;
        }
        self.snapshots.remove(|_| true)?;
        let segment = Arc::clone(self.state.read().active());
        segment.file(&self.disk, Kind::Log)?;
        self.disk.run(Operation::Sync, &self.name, |dir| dir.sync_dir(&self.name))?;
        self.state.write().is_starting_over = false;
        Ok(())
    }

    /// Cancels the log's journal entries before a truncation changes its files. The segments in `kept`
    /// that reach beyond the offset `synced` are synced first.
    fn discard_journaled(&self, kept: &[Arc<Segment>], synced: Offset) -> Result<(), LogError> {
        let first = kept.partition_point(|segment| segment.base <= synced).saturating_sub(1);
        self.disk.discard_journaled(&self.name, ALL_SEGMENTS, || {
            kept[first..].iter().try_for_each(|segment| segment.sync_batches(&self.disk))
        })
    }
}

impl LockedFiles<'_> {
    /// Removes the segments that are wholly below the log start offset, evicts those before the one at
    /// `evict_below`, and returns their number.
    pub(crate) fn remove_below(&self, evict_below: Offset) -> Result<usize, LogError> {
        // A power cut can undo the removal. If a segment then returned without its end, recovery would
        // truncate the log there, so only synced segments are removed.
        let (kept_from, kept_base, unsynced) = {
            let state = self.state.read();
            let kept_from = state.segment_at(state.log_start_offset.max(evict_below));
            let first = state.segment_at(state.recovery_point).min(kept_from);
            (kept_from, state.segments[kept_from].base, state.segments[first..kept_from].to_vec())
        };
        let _critical = (kept_from > 0).then(|| self.disk.critical()).transpose()?;
        unsynced.iter().try_for_each(|segment| segment.sync_batches(&self.disk))?;
        if kept_from > 0 && kept_base >= self.recovery_point() {
            // It becomes the only record of the earlier producers, and no later flush syncs it.
            self.snapshots.sync(kept_base)?;
        }
        let (removed, is_evicted_range_shorter) = {
            let mut state = self.state.write();
            state.evicted_below = state.evicted_below.max(evict_below);
            let removed: Vec<_> = state.segments.drain(..kept_from).collect();
            // Readers that meet a removed file start over.
            state.removals += u64::from(!removed.is_empty());
            let start = state.log_start_offset;
            let has_moved = state.epochs.truncate_from_start(start);
            if has_moved {
                // A clean shutdown must leave the same epochs in the manifest and in the checkpoint.
                state.opened_clean_at = None;
                self.epoch_checkpoint.mark_dirty();
            }
            (
                removed,
                has_moved
                    && state.segments[0].base == state.evicted_below
                    && state.evicted_below > Offset::ZERO,
            )
        };
        if removed.is_empty() {
            // No missing segment shows this deletion if the checkpoint is lost.
            if is_evicted_range_shorter {
                unless_no_space(self.write_manifest())?;
            }
            return Ok(0);
        }
        // The manifest stops listing the segments first, or recovery would report them as missing.
        self.write_manifest()?;
        // Oldest first, so that a crash never leaves a hole.
        removed.iter().try_for_each(|segment| self.remove_segment(segment, None))?;
        self.dir_changes.add();
        self.restore_producers()?;
        Ok(removed.len())
    }

    /// Removes a segment's files. With the log's former end, its records are kept as `*.discarded`.
    fn remove_segment(
        &self,
        segment: &Segment,
        discarded_end: Option<Offset>,
    ) -> Result<(), LogError> {
        let is_damaged = segment.damage().is_some();
        if let Some(end) = discarded_end.filter(|_| is_damaged || segment.size_bytes() > 0) {
            segment.retire(&self.disk);
            let (from, to) = (segment.path(Kind::Log), segment.discarded_path(&self.disk, end)?);
            self.disk.run_optional(Operation::Rename, &from, |dir| dir.rename(&from, &to))?;
        }
        if self.evicted().offsets().is_some_and(|evicted| evicted.end == segment.base) {
            // Its snapshot is the only record of the evicted producers.
            segment.remove_files(&self.disk)?;
        } else {
            segment.remove(&self.disk)?;
        }
        if is_damaged {
            self.disk.report_damage(&self.name);
        }
        Ok(())
    }
}

impl State {
    /// The number of segments, from the oldest on, that retention may remove.
    fn expired(&self, config: &LogConfig, now_ms: Option<i64>, high_watermark: Offset) -> usize {
        let mut excess = if config.retention_bytes >= 0 {
            let sizes = self.segments.iter().map(|segment| i64::from(segment.size_bytes()));
            sizes.sum::<i64>() - config.retention_bytes
        } else {
            -1
        };
        let mut expired = 0;
        for (segment, end) in self.spans() {
            let size = i64::from(segment.size_bytes());
            let too_old = config.retention_ms >= 0
                && now_ms
                    .and_then(|now_ms| self.retained_ms(segment, end, now_ms))
                    .is_some_and(|age_ms| age_ms > config.retention_ms);
            // Retention by size never takes the log below `retention.bytes`.
            let too_much = excess >= size;
            // Only a prefix can be removed, so the first segment that stays ends the search.
            if end > high_watermark || end == segment.base || !(too_old || too_much) {
                break;
            }
            excess -= size;
            expired += 1;
        }
        expired
    }
}

impl Segment {
    /// A path that no earlier discard has used.
    fn discarded_path(&self, disk: &Disk, end: Offset) -> Result<String, LogError> {
        let stem = format!("{}.{}", self.path(Kind::Log), end.0);
        let mut path = format!("{stem}.discarded");
        let mut number = 0;
        while SuspectFile::open(disk, path.clone())?.len > 0 {
            number += 1;
            path = format!("{stem}.{number}.discarded");
        }
        Ok(path)
    }
}
