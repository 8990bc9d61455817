//! Validates the batches of a segment, and finds where they continue after a damaged one.

use std::sync::Arc;

use ottla_core::{
    base::{LeaderEpoch, Offset},
    protocol::batch::Header,
};

use super::{Opening, torn};
use crate::{
    epochs::Epochs,
    error::{Damage, LogError},
    integrity::{
        order::{Order, Wrong},
        suspect::SuspectFile,
    },
    mirror::MirrorEpochs,
    segment::scan::{Found, ScanFailure},
};

/// In a compacted log, a smaller gap looks like a flipped bit too often.
const COMPACTED_GAP_MIN: i64 = 1 << 10;

/// A pass over one `.log` file. Changes no file.
pub(super) struct Walk<'a> {
    opening: &'a Opening<'a>,
    file: &'a Arc<SuspectFile>,
    /// The base offset of the next segment.
    next: Option<Offset>,
    /// The position and the offset after the last valid batch.
    pub(super) position: u64,
    pub(super) end: Offset,
    /// The position after the last batch that is known to be flushed.
    pub(super) flushed_bytes: u64,
    /// The log's epochs, corrected by the valid batches.
    pub(super) epochs: Epochs,
    has_gaps: bool,
}

/// Why a walk cannot continue.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stop {
    pub(super) damage: Damage,
    /// Whether a crash cannot explain it.
    pub(super) is_corruption: bool,
    /// The end offset of the next intact batch.
    pub(super) intact_end: Option<Offset>,
}

impl<'a> Walk<'a> {
    pub(super) fn new(
        opening: &'a Opening<'a>,
        file: &'a Arc<SuspectFile>,
        base: Offset,
        next: Option<Offset>,
    ) -> Self {
        let epochs = opening.epochs.clone();
        Self {
            opening,
            file,
            next,
            position: 0,
            end: base,
            flushed_bytes: 0,
            epochs,
            has_gaps: false,
        }
    }

    /// Visits the valid batches from the current position on. Returns why they end before the file.
    pub(super) fn run(&mut self, mut visit: impl FnMut(&Header)) -> Option<Damage> {
        let known = self.epochs.clone();
        let is_first = self.opening.segments.is_empty() && self.position == 0;
        let mut order = Order::new(&known, self.end, is_first);
        let mut scan = self.file.scan(self.position..self.file.len);
        // A batch is accepted only after the next one had the chance to contradict it.
        let mut pending = None;
        let failure = loop {
            let header = match scan.next_batch() {
                Ok(Some((found, _))) => found.header,
                Ok(None) => break None,
                Err(ScanFailure::Damaged { damage, .. }) => break Some(damage),
                Err(ScanFailure::Io(_)) => break Some(Damage::Torn),
            };
            match order.check(&header).and_then(|()| self.check(&header).map_err(Wrong::This)) {
                Err(Wrong::This(damage)) => break Some(damage),
                Err(Wrong::Previous(damage)) => return Some(damage),
                Ok(()) => {}
            }
            if let Some(previous) = pending.replace(header) {
                self.accept(&previous, &mut visit);
            }
        };
        if let Some(last) = pending {
            if let Err(damage) = self.check_last(&last) {
                return Some(damage);
            }
            self.accept(&last, &mut visit);
        }
        failure
    }

    /// Compares a batch with the next segment and with the manifest.
    fn check(&self, header: &Header) -> Result<(), Damage> {
        if let Some(next) = self.next.filter(|next| *next < header.next_offset()) {
            return Err(Damage::Offset { found: next, expected: header.next_offset() });
        }
        let manifest = &self.opening.files.manifest;
        if header.base_offset < manifest.end { manifest.epochs.check(header) } else { Ok(()) }
    }

    /// Checks the fields outside the CRC of a batch that no later batch confirms.
    fn check_last(&self, header: &Header) -> Result<(), Damage> {
        let opening = self.opening;
        // A complete checkpoint is believed if it has no trace of an epoch that starts here, and no
        // earlier batch contradicts it.
        let is_complete = opening.has_checkpointed_epochs && !opening.must_check(self.next);
        let mut entries = self.epochs.all().iter();
        let has_trace = entries
            .any(|entry| entry.epoch == header.leader_epoch || entry.start_offset == self.end);
        if is_complete && !has_trace && self.epochs == opening.epochs {
            self.epochs.check(header)?;
        }
        let gap_min = if opening.config.compact { COMPACTED_GAP_MIN } else { 1 };
        // The base offset is outside the CRC. One that differs from the expected offset in a single
        // bit counts as damage, unless something else makes a gap plausible.
        let is_flipped = (header.base_offset.0 ^ self.end.0).count_ones() == 1
            && header.base_offset.since(self.end) >= gap_min;
        let is_plausible = self.has_gaps
            || header.count == 0
            || [self.next, Some(opening.flushed)].contains(&Some(header.next_offset()))
            || opening.files.manifest.mirror != MirrorEpochs::NONE;
        if is_flipped && !is_plausible && opening.files.tolerates_damage {
            return Err(Damage::Offset { found: header.base_offset, expected: self.end });
        }
        Ok(())
    }

    fn accept(&mut self, header: &Header, visit: &mut impl FnMut(&Header)) {
        visit(header);
        if !self.epochs.describes(header, self.opening.start) {
            self.epochs.truncate_from_end(self.end);
            self.epochs.assign(header.leader_epoch, self.end);
        }
        self.has_gaps |= header.base_offset > self.end;
        self.position += header.size_bytes() as u64;
        self.end = header.next_offset();
        if self.end <= self.opening.flushed {
            self.flushed_bytes = self.position;
        }
    }

    /// Continues after each stretch that is damaged rather than torn, if its offsets and leader epochs
    /// are certain. `damage` is at the current position. Returns `None` at the end of the file.
    pub(super) fn skip_damage(&mut self, mut damage: Damage) -> Result<Option<Stop>, LogError> {
        let (opening, file) = (self.opening, self.file);
        loop {
            let offsets = self.end.plus(1)..self.next.unwrap_or(Offset(i64::MAX));
            let mut intact = file.next_intact(self.position, &offsets);
            let resumes = intact.map_or(file.len, |found| found.position);
            let corrupted = torn::corrupted_until(file, (self.position, self.end), damage, resumes);
            let is_certain = file.is_unreadable(opening.disk)? || self.end < opening.flushed;
            let stop = Stop {
                damage,
                is_corruption: is_certain || corrupted.is_some(),
                intact_end: intact.map(|found| found.header.next_offset()),
            };
            let is_one_batch = corrupted == Some(resumes);
            let mut stated_epoch = self.stated_epoch().filter(|_| is_one_batch);
            if let Damage::Epoch { found, .. } = damage {
                // If the next batch was the one out of order, either of the two may be wrong.
                if intact.is_some_and(|next| next.header.leader_epoch == found)
                    && self.end >= opening.files.manifest.end
                {
                    intact = file.next_intact(resumes, &offsets);
                }
                stated_epoch = None;
            }
            let may_skip = opening.files.tolerates_damage && (is_certain || is_one_batch);
            let Some(next) = intact.filter(|_| may_skip) else { return Ok(Some(stop)) };
            if !self.assign_skipped_epochs(&next, stated_epoch) {
                return Ok(Some(stop));
            }
            let before = (self.position, self.end);
            (self.position, self.end) = (next.position, next.header.base_offset);
            let Some(further) = self.run(|_| {}) else { return Ok(None) };
            // The walk accepted no batch after the damage, so the log ends before it.
            if self.position == next.position {
                (self.position, self.end) = before;
                return Ok(Some(stop));
            }
            damage = further;
        }
    }

    /// The leader epoch field of the bad batch at the current position.
    fn stated_epoch(&self) -> Option<LeaderEpoch> {
        // It follows the base offset (8 bytes) and the length (4 bytes).
        let field = self.file.read(self.position + 12..self.position + 16);
        Some(LeaderEpoch(i32::from_be_bytes(field.try_into().ok()?)))
    }

    /// Establishes the epochs of the offsets up to `next`. Returns false if they are uncertain.
    fn assign_skipped_epochs(&mut self, next: &Found, stated: Option<LeaderEpoch>) -> bool {
        let Header { base_offset, leader_epoch: after, .. } = next.header;
        let known_end = self.end.max(self.opening.files.manifest.end);
        if base_offset <= known_end {
            return true;
        }
        let before = self.epochs.of(known_end.plus(-1)).unwrap_or(LeaderEpoch(0));
        let stated = stated.filter(|stated| (before..=after).contains(stated));
        // Epochs only rise, so equal epochs on both sides also hold in between.
        let certain = stated.or((before == after).then_some(after));
        let is_checkpointed =
            self.epochs.of(self.end).is_some() && self.epochs.of(base_offset) == Some(after);
        // With the earlier epoch, no consumer's position appears to be truncated.
        let may_assume = self.opening.checkpointed.is_sole && before < after && !is_checkpointed;
        let Some(epoch) = certain.or(may_assume.then_some(before)) else { return is_checkpointed };
        self.epochs.truncate_from_end(known_end);
        self.epochs.assign(epoch, known_end);
        true
    }
}
