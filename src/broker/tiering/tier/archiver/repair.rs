//! Uploads the records of a damaged chunk, a damaged page or a gap again, and replaces the entries.
//!
//! Invariant: a replacement is downloaded before its commit, because a follower may be evicting its
//! records on the strength of the old chunk. Afterwards it is verified like any other.

use std::ops::Range;

use ottla_core::base::Offset;

use super::{Action, Archiver, Depth, InFlight, Inputs, Outcome, Step, Upload};
use crate::tier::{chunk::Chunk, keys::ObjectId, policy::Now, read_back::Purpose};

/// One attempt. If it fails, the next starts with a read, because an operator may have restored the
/// object. It shares the backoff of [`Purpose::Damaged`].
#[derive(Debug)]
pub(super) struct Repair {
    offsets: Range<Offset>,
    /// The new chunks so far, and the log offset below which those are decided.
    fresh: Vec<Chunk>,
    decided: Offset,
    /// The new chunk that is not read back yet.
    unread: Option<Chunk>,
}

/// The action whose outcome is awaited.
#[derive(Debug)]
pub(super) enum Pending {
    Upload { object: ObjectId, decided: Offset },
    Read,
}

impl<V: Clone> Archiver<V> {
    pub(super) fn begin_repair(&mut self, offsets: Range<Offset>) {
        self.abandon_repair();
        self.repair =
            Some(Repair { offsets, fresh: Vec::new(), decided: Offset::ZERO, unread: None });
    }

    pub(super) fn abandon_repair(&mut self) {
        let (place, fresh) = (self.place, self.repair.take().into_iter().flat_map(|it| it.fresh));
        self.collector.abandon(fresh.map(|chunk| chunk.object.chunk_key(place)));
    }

    pub(super) fn postpone_repair(&mut self, now: Now) {
        self.reads[Purpose::Damaged].retry.fail(&mut self.random, now);
    }

    fn fail_repair(&mut self, now: Now) -> Step<V> {
        self.abandon_repair();
        self.postpone_repair(now);
        Ok(None)
    }

    pub(super) fn continue_repair(&mut self, local_start: Offset, inputs: Inputs<'_>) -> Step<V> {
        let Inputs { log, policy, now } = inputs;
        if self.repair.as_ref().is_some_and(|repair| repair.offsets.start < local_start) {
            self.abandon_repair();
        }
        let is_due = self.reads[Purpose::Damaged].retry.deadline(now).is_none();
        let Some(repair) = self.repair.as_ref().filter(|_| is_due) else { return Ok(None) };
        if let Some(chunk) = repair.unread {
            let (offsets, depth) = (chunk.offsets(), Depth::Download);
            let action = Action::Verify { chunk: Box::new(chunk), offsets, depth };
            return Ok(Some(self.start(InFlight::Repair(Pending::Read), action)));
        }
        let (fresh, decided, end) = (repair.fresh.clone(), repair.decided, repair.offsets.end);
        let from = fresh.last().map_or(repair.offsets.start, |last| last.end_offset);
        if from < end {
            let is_decided = self.has_caught_up(log)
                && end <= log.stable
                && self.manifest.stable_offset == self.manifest.end_offset;
            if !policy.uploads || !is_decided {
                return self.fail_repair(now);
            }
            let (object, offsets, max_bytes) = (self.new_name(), from..end, policy.upload_bytes);
            let upload =
                Upload { object, offsets, max_bytes, is_copy: false, must_be_dense: false };
            let pending = Pending::Upload { object, decided: log.high_watermark };
            return Ok(Some(self.start(InFlight::Repair(pending), Action::Upload(upload))));
        }
        let (mut next, page) = (self.next_revision(), self.new_name());
        let Some(written) = next.splice(&fresh, decided, &self.pages, page, now.wall_ms)? else {
            return self.fail_repair(now);
        };
        let chunks = fresh.iter().map(|chunk| chunk.object.chunk_key(self.place)).collect();
        let action = self.begin_commit_with(next, written, chunks, inputs)?;
        self.repair = None;
        Ok(Some(action))
    }

    pub(super) fn handle_repair(&mut self, pending: Pending, outcome: Outcome<V>, now: Now) {
        let Some(repair) = &mut self.repair else { return };
        match (pending, outcome) {
            (Pending::Upload { decided, .. }, Outcome::Uploaded(chunk)) => {
                repair.fresh.push(chunk);
                (repair.decided, repair.unread) = (decided, Some(chunk));
                return;
            }
            (Pending::Read, Outcome::Done) => {
                repair.unread = None;
                return;
            }
            (Pending::Read, Outcome::Damaged) => self.abandon_repair(),
            (Pending::Read, _) => {}
            (Pending::Upload { object, .. }, outcome) => {
                self.repair.take_if(|repair| repair.fresh.is_empty());
                if matches!(outcome, Outcome::Unknown) {
                    self.collector.abandon_if_few(object.chunk_key(self.place));
                }
            }
        }
        self.postpone_repair(now);
    }
}
