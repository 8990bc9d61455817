//! Decides for each segment whether it is trusted, validated, damaged or truncated.

use std::sync::Arc;

use ottla_core::base::{LeaderEpoch, Offset};

use super::{
    Opening,
    files::Slot,
    torn,
    walk::{Stop, Walk},
};
use crate::{
    error::{Damage, LogError, Operation},
    integrity::{
        damage::{LostTail, unless_corrupt},
        manifest::Manifest,
        summary::SegmentSummary,
        suspect::SuspectFile,
    },
    segment::{Kind, Segment, path},
};

/// A segment that is about to be opened.
#[derive(Clone, Copy)]
struct Candidate {
    base: Offset,
    slot: Slot,
    /// The base offset of the next segment.
    next: Option<Offset>,
    /// What the whole file must contain.
    summary: Option<SegmentSummary>,
}

impl Opening<'_> {
    pub(super) fn load_segments(&mut self) -> Result<(), LogError> {
        let mut slots = self.files.segments.iter().peekable();
        self.end = slots.peek().map_or(self.start, |(base, _)| **base);
        while let Some((&base, &slot)) = slots.next() {
            if self.recovery.cut.is_none() && base > self.end {
                self.handle_gap(base)?;
            }
            // Nothing after a truncation can stay, because the log would have a hole.
            if self.recovery.cut.is_some() {
                self.set_aside(base, slot)?;
                continue;
            }
            let next = slots.peek().map(|(next, _)| **next);
            // The manifest may have listed the segment while it was still growing.
            let is_whole = |summary: &SegmentSummary| match next {
                Some(next) => summary.end == next,
                None => slot.lengths[0] == Some(summary.size_bytes.into()),
            };
            let summary = slot.listed.and_then(|listed| listed.summary).filter(is_whole);
            let candidate = Candidate { base, slot, next, summary };
            match unless_corrupt(self.disk, self.open_trusted(&candidate))?.flatten() {
                Some((segment, end)) => self.push(segment, end),
                None => self.validate(&candidate)?,
            }
        }
        self.check_end(None)?;
        self.reject_restored();
        // A log always has an active segment, and a damaged one takes no appends.
        if self.segments.last().is_none_or(|last| last.damage().is_some()) {
            let segment = Segment::empty(self.disk, self.name, self.end);
            segment.file(self.disk, Kind::Log)?;
            self.push(segment, self.end);
        }
        Ok(())
    }

    /// A backup's closed segments may have keys whose tombstones were removed from the newer ones.
    fn reject_restored(&mut self) {
        let Some(end) = self.files.restored_end.filter(|_| self.config.compact) else { return };
        let closed = self.segments.len().saturating_sub(1);
        let count = self.segments[..closed].partition_point(|segment| segment.base <= end);
        self.validated.retain(|at| *at >= count);
        for segment in &mut self.segments[..count] {
            *segment = Arc::new(Segment::unknown(self.disk, self.name, segment.base, self.now_ms));
            let path = self.disk.absolute(&segment.path(Kind::Log));
            let cause =
                format!("{path} may predate a compaction, as the log's manifest is an older copy");
            let error = segment.corrupt(self.disk, Kind::Log, 0, Damage::Counts);
            segment.mark_damaged(self.disk, error, cause);
        }
    }

    fn push(&mut self, segment: Segment, end: Offset) {
        self.segments.push(Arc::new(segment));
        self.end = end;
    }

    /// Whether a crash may have affected the segment that ends at `next`. If that is the recovery
    /// point, its batches were synced, but its indexes may not have been.
    pub(super) fn must_check(&self, next: Option<Offset>) -> bool {
        !self.checkpointed.clean && next.is_none_or(|next| next >= self.checkpointed.recovery_point)
    }

    /// Whether a segment that ends at `end` was flushed, and its epochs are known without its batches.
    fn is_sealed(&self, end: Offset) -> bool {
        let is_checkpointed = end < self.files.stamped_end || !self.must_check(Some(end));
        self.files.tolerates_damage
            && (end <= self.files.manifest.end || (is_checkpointed && self.has_checkpointed_epochs))
    }

    /// Whether the segments from `end` on are kept, although the epochs of the missing offsets before
    /// them are unknown.
    fn may_skip_to(&self, end: Offset) -> bool {
        self.checkpointed.is_sole && end <= self.flushed
    }

    /// Opens a segment without validating its batches, and returns it with its end offset. `None` if
    /// anything suggests that it has changed.
    fn open_trusted(&self, candidate: &Candidate) -> Result<Option<(Segment, Offset)>, LogError> {
        let Candidate { base, slot, next, summary } = *candidate;
        let is_suspect = slot.lengths[0].is_none()
            || slot.listed.is_some_and(|listed| listed.is_damaged)
            || summary.is_some_and(|it| slot.lengths[0] != Some(it.size_bytes.into()));
        if is_suspect || self.must_check(next) {
            return Ok(None);
        }
        let Some(segment) = Segment::open(self.disk, self.name, base, slot.lengths)? else {
            return Ok(None);
        };
        if let Some(summary) = summary {
            segment.expect(summary);
            if next.is_some() {
                return Ok(Some((segment, summary.end)));
            }
        }
        let end = segment.rescan_tail(self.disk)?.unwrap_or(base);
        let is_complete = end == next.unwrap_or(self.flushed) || !self.files.tolerates_damage;
        let is_trusted = is_complete && self.has_right_epochs(&segment, end)?;
        Ok(is_trusted.then_some((segment, next.unwrap_or(end))))
    }

    /// Epochs only rise, so it suffices to read the batches on both sides of each boundary.
    fn has_right_epochs(&self, segment: &Segment, end: Offset) -> Result<bool, LogError> {
        let offsets = segment.base.max(self.files.manifest.end).max(self.start)..end;
        let starts = self.epochs.all().iter().map(|entry| entry.start_offset);
        let sides = starts.chain([offsets.start, end]).flat_map(|start| [start.plus(-1), start]);
        for offset in sides.filter(|offset| offsets.contains(offset)) {
            let found = segment.locate(self.disk, offset)?;
            if found.is_some_and(|found| !self.epochs.describes(&found.header, self.start)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// A roll uses the log end offset as the base, so records are missing before the segment at `next`.
    fn handle_gap(&mut self, next: Offset) -> Result<(), LogError> {
        let damage = Damage::Offset { found: next, expected: self.end };
        if self.is_sealed(next) || self.may_skip_to(next) {
            let base = self.end;
            let slot = Slot::default();
            let missing = Candidate { base, slot, next: Some(next), summary: None };
            self.push_damaged(&missing, next, (0, damage), false);
            return Ok(());
        }
        self.check_end(self.checkpointed.clean.then_some(next))?;
        self.recovery.cut = Some((self.end, damage));
        Ok(())
    }

    /// Reads every batch of a segment, and rebuilds its indexes if it is intact or merely torn.
    fn validate(&mut self, candidate: &Candidate) -> Result<(), LogError> {
        let Candidate { base, slot, next, summary } = *candidate;
        let segment = Segment::empty(self.disk, self.name, base);
        let file = SuspectFile::open(self.disk, segment.path(Kind::Log))?;
        let mut walk = Walk::new(self, &file, base, next);
        let limits = self.config.index_limits();
        let failure = walk.run(|header| _ = segment.publish(header, limits));
        let failure = failure.or(file.is_unreadable(self.disk)?.then_some(Damage::Torn));
        let valid_bytes = walk.position;
        let differs = summary.zip(segment.summary()).is_some_and(|(a, b)| !a.has_same_batches(&b));
        let known_end = next.or(summary.map(|summary| summary.end));
        // Nothing can show that it is not a copy from before a compaction.
        let stays_damaged = self.config.compact && summary.is_none() && slot.was_damaged;
        let is_kept =
            |end: &Offset| self.is_sealed(*end) || (file.len == 0 && self.may_skip_to(*end));
        // If its end is known without its batches, a bad segment becomes a damaged range and the
        // later segments are kept.
        if let Some(end) = known_end.filter(is_kept)
            && (failure.is_some() || differs || stays_damaged || valid_bytes == 0)
        {
            let short = (walk.end < end).then_some(Damage::Short { end: walk.end, flushed: end });
            let damage = failure.or(short).unwrap_or(Damage::Counts);
            self.push_damaged(
                candidate,
                end,
                (valid_bytes, damage),
                file.is_unreadable(self.disk)?,
            );
            return Ok(());
        }
        // A failed read can succeed when it is retried. A file that cannot be opened has no length.
        let unread = failure.filter(|_| valid_bytes == 0 || valid_bytes < file.len);
        let stop = unread.map_or(Ok(None), |damage| walk.skip_damage(damage))?;
        let Walk { position, end, flushed_bytes, epochs, .. } = walk;
        self.has_checkpointed_epochs &= epochs == self.epochs;
        self.end = end;
        self.epochs = epochs;
        self.recovery.checked_bytes += position;
        let is_unreadable = file.is_unreadable(self.disk)?;
        if let Some(stop) = stop.filter(|_| Some(end) != next || !self.files.tolerates_damage) {
            self.cut(&file, position, stop)?;
        }
        // After a failed sync, Linux keeps the unwritten pages in its cache and marks them clean.
        // They pass validation, but only a new write makes a sync store them.
        file.rewrite(self.disk, flushed_bytes..position)?;
        match failure {
            Some(_) if is_unreadable && position == 0 => self.set_aside(base, slot),
            // The file stays as it is until it is replaced.
            Some(damage) if is_unreadable || position > valid_bytes => {
                self.push_damaged(candidate, end, (valid_bytes, damage), is_unreadable);
                self.segments[self.segments.len() - 1].sync_batches(self.disk)
            }
            _ => self.push_validated(segment, file.len),
        }
    }

    fn push_validated(&mut self, segment: Segment, file_bytes: u64) -> Result<(), LogError> {
        let file = segment.file(self.disk, Kind::Log)?;
        let size_bytes = u64::from(segment.size_bytes());
        if size_bytes < file_bytes {
            self.disk
                .run(Operation::Truncate, &segment.path(Kind::Log), |_| file.set_len(size_bytes))?;
        }
        Segment::empty(self.disk, self.name, segment.base).reset(self.disk)?;
        segment.finish(self.disk)?;
        self.validated.push(self.segments.len());
        self.push(segment, self.end);
        Ok(())
    }

    fn push_damaged(
        &mut self,
        candidate: &Candidate,
        end: Offset,
        (position, damage): (u64, Damage),
        is_unreadable: bool,
    ) {
        let segment = Segment::unknown(self.disk, self.name, candidate.base, self.now_ms);
        if self.checkpointed.is_sole && self.epochs.latest().is_none() {
            self.epochs.assign(LeaderEpoch(0), candidate.base);
        }
        if let Some(summary) = candidate.summary {
            segment.expect(summary);
        }
        let path = self.disk.absolute(&segment.path(Kind::Log));
        let error = LogError::Corrupt { path: path.clone(), position, damage };
        let cause = match candidate.slot.lengths[0] {
            None => format!("{path} is missing"),
            Some(_) if is_unreadable => format!("{path} cannot be read"),
            Some(len) if len == position && damage == Damage::Counts => {
                format!("{path} has other batches than the log's manifest lists")
            }
            Some(_) => error.to_string(),
        };
        segment.mark_damaged(self.disk, error, cause);
        self.push(segment, end);
    }

    /// Ends the log at `position` of `file`. What follows is saved unless it is a plain torn write.
    fn cut(&mut self, file: &SuspectFile, position: u64, stop: Stop) -> Result<(), LogError> {
        if !self.files.tolerates_damage && (self.checkpointed.clean || self.end < self.flushed) {
            return Err(self.disk.corrupt(&file.path, position, stop.damage));
        }
        let is_loss = stop.is_corruption && self.files.tolerates_damage;
        self.check_end(is_loss.then(|| stop.intact_end.unwrap_or(self.end.plus(1))))?;
        // An unreadable file is kept whole instead.
        if (is_loss || stop.intact_end.is_some()) && !file.is_unreadable(self.disk)? {
            let aside = format!("{}.{position}.torn", file.path);
            file.save_tail(self.disk, position, &aside)?;
            self.recovery.set_aside = Some(self.disk.absolute(&aside));
        }
        self.is_padding_cut = !stop.is_corruption && position >= torn::padding_start(file);
        self.recovery.cut_bytes += file.len - position;
        self.recovery.cut = Some((self.end, stop.damage));
        Ok(())
    }

    /// Durably records a lost tail if the log ends before the flushed offset or before `seen`. This
    /// precedes every step that destroys the evidence.
    fn check_end(&mut self, seen: Option<Offset>) -> Result<(), LogError> {
        let end = self.end;
        let reached = self.flushed.max(seen.unwrap_or_default());
        if reached <= end || self.lost_tail.is_some() {
            return Ok(());
        }
        if !self.files.tolerates_damage {
            return Err(self.disk.corrupt(self.name, 0, Damage::Short { end, flushed: reached }));
        }
        // After a crash, the log may have reached further than any file records.
        let is_exact = self.checkpointed.clean && reached == self.checkpointed.recovery_point;
        // All of the missing records were deleted already.
        if is_exact && reached <= self.start {
            return Ok(());
        }
        let manifest = &self.files.manifest;
        self.lost_tail = Some(LostTail { reached, is_exact }.merge(manifest.lost_tail));
        tracing::error!(
            log = &**self.name, %end, %reached,
            "the log has lost its newest records; they are copied from the leader, and \
             `ottla topic damage` shows the progress"
        );
        let marked = || Manifest { lost_tail: self.lost_tail, ..manifest.clone() };
        self.files.manifest_file.write(self.disk, self.name, marked)
    }

    /// Takes a segment beyond the end out of the log, and keeps its batches in a `.torn` file.
    fn set_aside(&mut self, base: Offset, slot: Slot) -> Result<(), LogError> {
        let len = slot.lengths[0].unwrap_or_default();
        self.recovery.cut_bytes += len;
        if len > 0 {
            let from = path(self.name, base, Kind::Log.suffix());
            let to = format!("{from}.torn");
            self.disk.run(Operation::Rename, &from, |dir| dir.rename(&from, &to))?;
            self.recovery.set_aside = Some(self.disk.absolute(&to));
        }
        Segment::empty(self.disk, self.name, base).remove(self.disk)
    }
}
