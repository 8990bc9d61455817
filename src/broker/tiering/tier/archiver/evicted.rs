//! Investigates a failed read of evicted records: reads the manifest, and then their object.
//!
//! This leader cannot upload those records again. It reports the loss until the object is back or
//! the records are deleted. It follows the lowest known loss, and the next failed read reveals another.

use std::ops::Range;

use super::{
    Action, Archiver, Backoff, InFlight, Inputs, Outcome, RETRY_MAX_MS, Step,
    scrub::CONFIRMING_READS,
};
use crate::{
    base::Offset,
    tier::{manifest::Part, policy::Now, status::Problem},
};

/// The pause after a check that found nothing, because the reads may keep failing.
const PAUSE_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct EvictedCheck {
    /// The first of these that is not deleted is read next.
    offsets: Option<Range<Offset>>,
    /// Whether the manifest was read for this attempt.
    has_loaded: bool,
    /// The same for the page. An attempt requests it once, so that its failures delay no upload.
    has_requested_page: bool,
    damaged_reads: u32,
    retry: Backoff,
}

impl EvictedCheck {
    pub(super) fn problem(&self) -> Option<Problem> {
        let is_confirmed = self.damaged_reads >= CONFIRMING_READS;
        self.offsets.clone().filter(|_| is_confirmed).map(Problem::LostObject)
    }

    pub(super) fn deadline(&self, now: Now) -> Option<u64> {
        self.retry.deadline(now).filter(|_| self.offsets.is_some())
    }

    /// Reads the manifest again later, because an operator may put back one that lists `offset`.
    pub(super) fn watch_unlisted(&mut self, offset: Offset, now: Now) {
        if self.offsets.is_none() {
            (self.offsets, self.retry.until_ms) =
                (Some(offset..offset.plus(1)), now.after(RETRY_MAX_MS));
        }
    }

    fn finish(&mut self, now: Now) {
        let retry = Backoff { failures: 0, until_ms: now.after(PAUSE_MS) };
        *self = Self { retry, ..Self::default() };
    }
}

impl<V: Clone> Archiver<V> {
    /// A read has found the object of `offset` damaged, missing or unlisted.
    pub(crate) fn handle_failed_read(&mut self, offset: Offset) {
        match &mut self.evicted.offsets {
            Some(lost) if self.evicted.damaged_reads > 0 => lost.start = offset.min(lost.start),
            offsets => *offsets = Some(offset..offset.plus(1)),
        }
    }

    pub(super) fn check_evicted(&mut self, Inputs { log, now, .. }: Inputs<'_>) -> Step<V> {
        let Some(offsets) = self.evicted.offsets.clone() else { return Ok(None) };
        let from = offsets.start.max(log.start).max(self.manifest.start_offset);
        if from >= offsets.end.min(log.local_start) {
            self.evicted = EvictedCheck::default();
            return Ok(None);
        }
        if self.evicted.deadline(now).is_some() {
            return Ok(None);
        }
        if !std::mem::replace(&mut self.evicted.has_loaded, true) {
            self.needs_load = true;
            return Ok(Some(self.start(InFlight::LoadManifest, Action::LoadManifest)));
        }
        let chunk = match self.manifest.find(from) {
            None => None,
            Some(Part::Chunk(chunk)) => Some(*chunk),
            Some(Part::Page(page)) => match self.pages.chunks(page) {
                Err(needed) if !std::mem::replace(&mut self.evicted.has_requested_page, true) => {
                    return Err(needed);
                }
                Err(_) => {
                    self.handle_evicted_check(offsets, &Outcome::Failed, now);
                    return Ok(None);
                }
                Ok(Some(chunks)) => chunks.iter().find(|it| it.offsets().contains(&from)).copied(),
                Ok(None) => {
                    let offsets = from..page.end_offset.min(log.local_start);
                    self.handle_evicted_check(offsets, &Outcome::Damaged, now);
                    return Ok(None);
                }
            },
        };
        let Some(chunk) = chunk else {
            // A gap is a problem of its own.
            self.evicted.finish(now);
            return Ok(None);
        };
        let in_flight = InFlight::EvictedCheck(from..chunk.end_offset.min(log.local_start));
        let action = Action::Verify { chunk: Box::new(chunk), offsets: from..from.plus(1) };
        Ok(Some(self.start(in_flight, action)))
    }

    /// `offsets` reach from the one that was read to the end of its object's evicted records.
    pub(super) fn handle_evicted_check(
        &mut self,
        offsets: Range<Offset>,
        outcome: &Outcome<V>,
        now: Now,
    ) {
        let check = &mut self.evicted;
        match outcome {
            Outcome::Done => return check.finish(now),
            Outcome::Damaged => {
                check.offsets = Some(offsets);
                check.damaged_reads = check.damaged_reads.saturating_add(1);
            }
            _ => {}
        }
        (check.has_loaded, check.has_requested_page) = (false, false);
        check.retry.fail(&mut self.random, now);
    }
}
