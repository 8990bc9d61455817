//! Reads the end of each chunk whose records are still local, so that a lost one is uploaded again
//! while that is possible. A pass runs once per scrub interval, and after the loss of the manifest.
//!
//! It allows no eviction, which needs a whole and recent read.

use std::ops::Range;

use super::{Action, Archiver, InFlight, Inputs, Outcome, Step};
use crate::{
    base::Offset,
    tier::{manifest::Part, policy::Now},
};

impl<V: Clone> Archiver<V> {
    pub(super) fn spot_check(&mut self, local_start: Offset, inputs: Inputs<'_>) -> Step<V> {
        while let Some(from) = self.spot_check_from.map(|from| from.max(local_start)) {
            let part = self.manifest.parts_from(from).next();
            let chunk = match part {
                None => break,
                Some(Part::Chunk(chunk)) => *chunk,
                Some(Part::Page(page)) => match self.pages.chunks(page)? {
                    Some(chunks) => chunks[chunks.partition_point(|it| it.end_offset <= from)],
                    None if page.offsets().start.max(self.manifest.start_offset) >= local_start => {
                        let offsets = page.offsets().start.max(local_start)..page.end_offset;
                        return self.handle_unlisted(offsets, inputs.now);
                    }
                    // The entries of evicted records cannot be written again, which is reported.
                    None => {
                        self.spot_check_from = Some(page.end_offset);
                        continue;
                    }
                },
            };
            let end = chunk.end_offset;
            let in_flight = InFlight::SpotCheck(chunk.start_offset.max(local_start)..end);
            let action = Action::Verify { chunk: Box::new(chunk), offsets: end.plus(-1)..end };
            return Ok(Some(self.start(in_flight, action)));
        }
        let load = if self.manifest.revision > 0 { self.start_pass(inputs) } else { None };
        self.spot_check_from = load.is_some().then_some(Offset::ZERO);
        Ok(load)
    }

    /// `local` are the chunk's offsets that the log has.
    pub(super) fn handle_spot_check(
        &mut self,
        local: Range<Offset>,
        outcome: &Outcome<V>,
        now: Now,
    ) {
        match outcome {
            Outcome::Done => {
                self.spot_check_from = Some(local.end);
                return self.verification.handle_present(&local);
            }
            Outcome::Damaged => {
                self.verification.handle_damage(local);
                // A later leader may have deleted the chunk.
                self.needs_load = true;
            }
            _ => {}
        }
        self.verification.retry.fail(&mut self.random, now);
    }
}
