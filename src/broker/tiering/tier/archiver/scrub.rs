//! Reads a copy back after each upload, and as a whole once per scrub interval. Of a tiered
//! partition, a pass reads the manifest and starts the spot checks.
//!
//! The log has everything that a copy needs, so a damaged copy is replaced. A new leader starts its
//! first whole pass at a random time, so that a failover downloads nothing.

use std::ops::Range;

use rand::RngExt;

use super::{Action, Archiver, Backoff, InFlight, Inputs, Outcome, Step};
use crate::{
    base::Offset,
    tier::{
        keys::ObjectId,
        manifest::{Garbage, Manifest, Part},
        policy::{Now, Policy, ScrubPolicy},
        status::Problem,
    },
};

/// Damage counts once it was read this many times in a row, because it can happen in transit.
pub(super) const CONFIRMING_READS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Scrub {
    /// The chunks below this offset need no read. `None` until this leader has seen the manifest.
    end: Option<Offset>,
    /// When the last whole pass started, as a time that may precede this process.
    started_ms: Option<i64>,
    /// The damage that was found last, until its offsets are read back.
    damaged: Option<Range<Offset>>,
    damaged_page: Option<ObjectId>,
    /// Consecutive reads that found one chunk damaged.
    reads: u32,
    /// The same, including the reads of the copies that it has replaced.
    reads_total: u32,
    pub(super) retry: Backoff,
}

impl Scrub {
    /// Reads the whole copy now.
    pub(super) const fn restart(&mut self) {
        self.end = Some(Offset::ZERO);
    }

    /// For a manifest that lists only new chunks.
    pub(super) fn handle_replacement(&mut self, next: &mut Manifest) {
        (self.end, self.reads) = (Some(Offset::ZERO), 0);
        // Its chunks are unknown, so they stay until the topic is purged.
        let page = self.damaged_page.take();
        for dropped in &mut next.dropped {
            if let Garbage::PageAndChunks(listed) = dropped.garbage
                && Some(listed.object) == page
            {
                dropped.garbage = Garbage::Page(listed.object);
            }
        }
    }

    pub(super) const fn is_confirmed(&self) -> bool {
        self.reads >= CONFIRMING_READS
    }
}

impl<V: Clone> Archiver<V> {
    /// A large copy takes longer than the configured interval, so that it keeps to the scrub's rate.
    fn scrub_interval_ms(&self, policy: &Policy) -> Option<u64> {
        let ScrubPolicy { interval_ms, bytes_per_second } = policy.scrub?;
        let bytes = if self.manifest.is_copy { self.manifest.bytes() } else { 0 };
        let read_ms = bytes.saturating_mul(1_000).checked_div(bytes_per_second)?;
        Some(interval_ms.max(read_ms).max(1))
    }

    pub(super) fn scrub_due_ms(&self, policy: &Policy) -> Option<u64> {
        let due_ms =
            self.scrub.started_ms?.saturating_add_unsigned(self.scrub_interval_ms(policy)?);
        Some(due_ms.max(0).unsigned_abs())
    }

    /// Damage is a problem if it outlasts the first attempt to replace the copy.
    pub(super) fn scrub_problem(&self) -> Option<Problem> {
        let Scrub { damaged, reads_total, .. } = &self.scrub;
        let is_failing = self.scrub.is_confirmed() && self.retry.failures > 0;
        let is_lasting = is_failing || *reads_total > CONFIRMING_READS;
        damaged.clone().filter(|_| is_lasting && self.manifest.is_copy).map(Problem::DamagedCopy)
    }

    pub(super) fn scrub(&mut self, inputs: Inputs<'_>) -> Step<V> {
        let Inputs { log, policy, now } = inputs;
        let end = *self.scrub.end.get_or_insert(self.manifest.end_offset);
        if self.manifest.revision == 0 || self.scrub.retry.deadline(now).is_some() {
            return Ok(None);
        }
        if self.scrub.is_confirmed() && policy.uploads && !log.is_damaged() {
            self.replace(false);
            return Ok(self.pause(log));
        }
        let from = end.max(self.manifest.start_offset);
        let part = self.manifest.parts_from(from).next();
        let chunk = match part {
            None => return Ok(self.start_pass(inputs)),
            Some(Part::Chunk(chunk)) => *chunk,
            Some(Part::Page(page)) => match self.pages.chunks(page)? {
                Some(chunks) => chunks[chunks.partition_point(|it| it.end_offset <= from)],
                None => {
                    self.scrub.damaged_page = Some(page.object);
                    self.handle_scrubbed(page.offsets(), &Outcome::Damaged, now);
                    return Ok(None);
                }
            },
        };
        let offsets = from.max(chunk.start_offset)..chunk.end_offset;
        let action = Action::Verify { chunk: Box::new(chunk), offsets: offsets.clone() };
        Ok(Some(self.start(InFlight::Scrub(offsets), action)))
    }

    /// Ends a pass that found everything intact, and starts the next with the manifest if it is due.
    pub(super) fn start_pass(
        &mut self,
        Inputs { policy, now, .. }: Inputs<'_>,
    ) -> Option<Action<V>> {
        let (interval_ms, now_ms) =
            (self.scrub_interval_ms(policy), now.monotonic_ms.cast_signed());
        let started_ms = self.scrub.started_ms.or_else(|| {
            Some(now_ms.saturating_sub_unsigned(self.random.random_range(0..interval_ms?)))
        });
        self.scrub = Scrub { end: self.scrub.end, started_ms, ..Scrub::default() };
        self.scrub_due_ms(policy).filter(|due_ms| *due_ms <= now.monotonic_ms)?;
        (self.scrub.end, self.scrub.started_ms) = (Some(Offset::ZERO), Some(now_ms));
        self.needs_load = true;
        Some(self.start(InFlight::LoadManifest, Action::LoadManifest))
    }

    pub(super) fn handle_scrubbed(
        &mut self,
        offsets: Range<Offset>,
        outcome: &Outcome<V>,
        now: Now,
    ) {
        let scrub = &mut self.scrub;
        match outcome {
            Outcome::Done => {
                (scrub.end, scrub.reads) = (Some(offsets.end), 0);
                if scrub.damaged.take_if(|damaged| damaged.end <= offsets.end).is_some() {
                    scrub.reads_total = 0;
                }
                if scrub.damaged.is_none() {
                    scrub.retry = Backoff::default();
                }
                return;
            }
            Outcome::Damaged => {
                scrub.damaged = Some(offsets);
                scrub.reads = scrub.reads.saturating_add(1);
                scrub.reads_total = scrub.reads_total.saturating_add(1);
                // A later leader may have deleted the chunk.
                self.needs_load = true;
            }
            _ => {}
        }
        self.scrub.retry.fail(&mut self.random, now);
    }
}
